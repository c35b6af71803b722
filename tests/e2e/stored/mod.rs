//! Opens what earlier releases have stored, and compares it with what they answered themselves.
//!
//! `samples/COMMIT.tar.gz` has a broker's files after a clean stop and after a kill, each with its object store, and
//! `samples/COMMIT.json` has the answers. A sample never changes. To add one for a release, run this as root, and list it below:
//!
//! `RINGLOG_TEST_BINARY=PROGRAM RINGLOG_RECORD=COMMIT cargo test --test e2e stored::this_build`
#![expect(clippy::disallowed_methods, reason = "the test packs and unpacks the files of a stopped broker")]

mod answers;
mod workload;

use crate::broker::{Launch, TestDir, binary};
use crate::commands::Cluster;
use answers::{Answers, Scope};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How the broker has ended. These are the folders of a sample.
const ENDS: [&str; 2] = ["stopped", "killed"];

#[test]
fn the_data_of_0_3_0_opens_whole() {
    open_sample("79d2a9f7");
}

#[test]
fn the_data_of_0_4_0_opens_whole() {
    open_sample("f9f700b0");
}

#[test]
fn this_build_opens_what_it_stores() {
    let commit = std::env::var("RINGLOG_RECORD").ok();
    // A sample must not name anybody's working copy, and its mirror must not call a port that somebody uses.
    let (top, source_port) =
        if commit.is_some() { ("/var/tmp", 1) } else { (env!("CARGO_TARGET_TMPDIR"), 0) };
    let place = |name| TestDir::under(Path::new(top), name);
    let (sample, scratch) = (TestDir::new("stored-own"), place("ringlog-stored"));
    let has_disks = run(Command::new(binary()).args(["config", "explain"])).contains("log.dirs");
    for folder in ["store", "a", "b"].into_iter().take(if has_disks { 3 } else { 2 }) {
        fs::create_dir_all(scratch.0.join(folder)).expect("a folder for the test");
    }
    let keep = |scratch: &TestDir, end| {
        // A container may forbid copying a socket.
        _ = fs::remove_file(scratch.0.join("a/admin.sock"));
        run(Command::new("cp").args(["-R", "--sparse=always"]).arg(&scratch.0).arg(sample.0.join(end)));
    };

    let cluster = start(scratch, &|launch| launch);
    workload::begin(&cluster, place("ringlog-source"), source_port);
    let before_stop = answers::ask(&cluster);
    let scratch = cluster.stop();
    keep(&scratch, ENDS[0]);

    let cluster = start(scratch, &|launch| launch);
    workload::go_on(&cluster);
    let answers = [before_stop, answers::ask(&cluster)];
    keep(&cluster.kill(), ENDS[1]);

    match commit {
        Some(commit) => record(&sample, &answers, &commit),
        None => open(&sample, &answers),
    }
}

fn sample_path(commit: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/e2e/stored/samples/{commit}.{extension}"))
}

fn record(sample: &TestDir, answers: &[Answers; 2], commit: &str) {
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--sort=name", "--exclude=broker.log", "--exclude=admin.sock", "-czf"]);
    run(tar.arg(sample_path(commit, "tar.gz")).arg("-C").arg(&sample.0).args(ENDS));
    let text = serde_json::to_string(answers).expect("JSON") + "\n";
    fs::write(sample_path(commit, "json"), text).expect("the answers can be written");
}

fn open_sample(commit: &str) {
    let sample = TestDir::new(&format!("stored-{commit}"));
    run(Command::new("tar")
        .arg("--no-same-owner")
        .arg("-xzf")
        .arg(sample_path(commit, "tar.gz"))
        .arg("-C")
        .arg(&sample.0));
    let text = fs::read_to_string(sample_path(commit, "json")).expect("the sample has answers");
    open(&sample, &serde_json::from_str(&text).expect("the answers are JSON"));
}

fn open(sample: &TestDir, answers: &[Answers; 2]) {
    for (end, answers) in ENDS.into_iter().zip(answers) {
        let scratch = TestDir(sample.0.join(end));
        restore(&scratch.0.join("store"), TestDir(sample.0.join("restored")), answers);
        run(Command::new(binary()).args(["log", "verify"]).env("RINGLOG_LOG_DIRS", log_dirs(&scratch.0)));

        let cluster = start(scratch, &|launch| launch);
        answers::compare(&cluster, answers, Scope::All);
        // The second start reads what the first has converted.
        cluster.expect("cluster version --raise", "");
        let cluster = start(cluster.stop(), &|launch| launch);
        answers::compare(&cluster, answers, Scope::All);
        workload::finish(&cluster);
        assert!(!cluster.broker.launch.output().contains(" ERROR "));

        let with_logins =
            |launch: Launch| launch.set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT");
        workload::log_in(&start(cluster.stop(), &with_logins));
    }
}

/// Makes a new cluster from a copy of the store.
fn restore(store: &Path, scratch: TestDir, answers: &Answers) {
    fs::create_dir_all(&scratch.0).expect("a folder for the test");
    run(Command::new("cp").arg("-R").arg(store).arg(&scratch.0));
    let url = format!("remote.storage.url={}", store_url(&scratch.0));
    run(Command::new(binary()).args(["store", "verify", "--set", &url]));
    let mut restore = Command::new(binary());
    restore.args(["restore", "--take-over", "--verify", "--set", &url, "--set", FOR_EVER]);
    run(restore.arg("--data-dir").arg(scratch.0.join("a")));
    answers::compare(&start(scratch, &|launch| launch), answers, Scope::Store);
}

/// Samples are opened years after they were written.
const FOR_EVER: &str = "offsets.retention.minutes=2147483647";

/// Starts a broker on the disks and the store in `scratch`.
fn start(scratch: TestDir, adapt: &dyn Fn(Launch) -> Launch) -> Cluster {
    let top = scratch.0.clone();
    Cluster::start_in(scratch, &|mut launch| {
        launch.log = top.join("broker.log");
        launch.args[1] = top.join("a").display().to_string();
        if top.join("b").exists() {
            launch = launch.set("log.dirs", log_dirs(&top));
        }
        let settings = [
            FOR_EVER,
            "log.retention.ms=-1",
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
            "transaction.remove.expired.transaction.cleanup.interval.ms=2147483647",
            "offsets.topic.num.partitions=2",
            "transaction.state.log.num.partitions=2",
            "remote.upload.interval.ms=300",
            "log.retention.check.interval.ms=200",
            "log.cleaner.backoff.ms=200",
        ];
        let launch = settings.into_iter().fold(launch, |launch, it| launch.arg("--set").arg(it));
        adapt(launch.set("remote.storage.url", store_url(&top)))
    })
}

fn log_dirs(top: &Path) -> String {
    let dirs = ["a", "b"].map(|name| top.join(name)).into_iter().filter(|it| it.exists());
    Vec::from_iter(dirs.map(|it| it.display().to_string())).join(",")
}

fn store_url(top: &Path) -> String {
    format!("file://{}/store", top.display())
}

/// Runs a program that must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let ran = command.output().expect("the program starts");
    let [said, errors] = [&ran.stdout, &ran.stderr].map(|it| String::from_utf8_lossy(it).into_owned());
    assert!(ran.status.success(), "{command:?}: {said}{errors}");
    said
}

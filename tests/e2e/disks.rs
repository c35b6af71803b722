//! A broker with several log directories, as its operator sees it.

use crate::broker::{Launch, TestDir, binary};
use crate::commands::Cluster;
use ringlog_base::TopicPartition;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

const PARTITIONS: usize = 6;

/// Starts a broker on these folders of `scratch`.
fn start(scratch: TestDir, names: &[&str]) -> Cluster {
    let dirs: Vec<String> = names.iter().map(|name| scratch.0.join(name).display().to_string()).collect();
    Cluster::start_in(scratch, &|launch| launch.set("log.dirs", dirs.join(",")))
}

fn fill(cluster: &Cluster) {
    cluster.expect(&format!("topic create t --partitions {PARTITIONS}"), "");
    for index in 0..PARTITIONS {
        cluster.expect(&format!("produce t --partition {index}"), &format!("{index}\n"));
    }
}

fn assert_complete(cluster: &Cluster) {
    let read = cluster.expect("consume t --stop-at-end", "");
    assert_eq!(read.lines().count(), PARTITIONS);
    assert!((0..PARTITIONS).all(|index| read.lines().any(|line| line == index.to_string())), "{read}");
}

#[test]
fn a_disk_is_added_filled_and_then_replaces_the_first() {
    let cluster = Cluster::start("disks-replace");
    fill(&cluster);
    let scratch = cluster.stop();
    let [old, new] = ["data", "new"].map(|name| scratch.0.join(name).display().to_string());
    let cluster = start(scratch, &["data", "new"]);
    assert_eq!(cluster.json("disk balance 1")["moved"], PARTITIONS / 2);
    assert_eq!(cluster.json("disk balance 1")["moved"], 0);
    cluster.expect(&format!("disk cordon 1 {new}"), "");
    assert!(cluster.refused(&format!("disk balance 1 --drain {old}")).contains("no other log directory"));
    cluster.expect(&format!("disk uncordon 1 {new}"), "");
    assert_eq!(cluster.json(&format!("disk balance 1 --drain {old}"))["moved"], PARTITIONS / 2);
    assert_complete(&start(cluster.stop(), &["new"]));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test takes a folder from a stopped broker")]
fn a_drain_fails_and_names_the_replica_that_it_leaves_behind() {
    let cluster = start(TestDir::new("disks-left-behind"), &["a", "b"]);
    fill(&cluster);
    let scratch = cluster.stop();
    let drained = scratch.0.join("b");
    let mut entries =
        fs::read_dir(drained.join("log")).expect("it was used").map(|it| it.expect("it is readable").path());
    let key_of = |path: &Path| path.file_name()?.to_str()?.parse::<TopicPartition>().ok();
    let (key, folder) = entries.find_map(|path| Some((key_of(&path)?, path))).expect("the disk has a log");
    fs::rename(folder, scratch.0.join("away")).expect("the folder exists");
    let output =
        start(scratch, &["a", "b"]).run(&format!("disk balance 1 --drain {}", drained.display()), "");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success()
            && said.contains(&format!("1 replica (t-{}) can't be opened", key.partition.0)),
        "{output:?}"
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test unmounts and swaps the disks of a stopped broker")]
fn an_empty_mount_point_stays_unused_and_swapped_disks_do_no_harm() {
    let cluster = start(TestDir::new("disks-mounts"), &["a", "b"]);
    fill(&cluster);
    let scratch = cluster.stop();
    let [a, b, away] = ["a", "b", "away"].map(|name| scratch.0.join(name));
    let rename = |from: &Path, to: &Path| fs::rename(from, to).expect("the folder exists");
    rename(&a, &away);
    fs::create_dir(&a).expect("the name is free");
    let cluster = start(scratch, &["a", "b"]);
    let refusal = cluster.refused(&format!("disk balance 1 --drain {}", a.display()));
    assert!(refusal.contains("is offline"), "{refusal}");
    let scratch = cluster.stop();
    assert_eq!(fs::read_dir(&a).expect("the folder exists").count(), 0);
    rename(&b, &a);
    rename(&away, &b);
    assert_complete(&start(scratch, &["a", "b"]));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test unmounts the disks of a stopped broker")]
fn a_single_broker_does_not_choose_between_disks_that_have_run_without_each_other() {
    let mut scratch = start(TestDir::new("disks-fork"), &["a", "b"]).stop();
    for (missing, topic) in [("a", "on-b"), ("b", "on-a")] {
        let [place, away] = [missing, "away"].map(|name| scratch.0.join(name));
        fs::rename(&place, &away).expect("the folder exists");
        let cluster = start(scratch, &["a", "b"]);
        cluster.expect(&format!("topic create {topic}"), "");
        scratch = cluster.stop();
        fs::rename(&away, &place).expect("the folder exists");
    }
    let launch = Launch::new(&scratch).set("log.dirs", format!("{0}/a,{0}/b", scratch.0.display()));
    assert!(!launch.spawn().wait().expect("it ends").success());
    assert!(launch.output().contains("has run with each of them"), "{}", launch.output());
    for name in ["a/metadata.journal", "a/metadata.journal.copy"] {
        fs::remove_file(scratch.0.join(name)).expect("the file exists");
    }
    let topics = start(scratch, &["a", "b"]).expect("topic list", "");
    assert!(topics.contains("on-b") && !topics.contains("on-a"), "{topics}");
}

#[test]
fn log_verify_reads_all_disks_and_misses_only_what_none_of_them_has() {
    let cluster = start(TestDir::new("disks-verify"), &["a", "b"]);
    fill(&cluster);
    // A directory that is busy at the moment gets fewer new replicas.
    cluster.expect("disk balance 1", "");
    let scratch = cluster.stop();
    let [a, b] = ["a", "b"].map(|name| scratch.0.join(name).display().to_string());
    let run = |command: &str, dirs: &str| {
        let mut program = Command::new(binary());
        let ran =
            program.args(["log", command, "--json"]).env("RINGLOG_LOG_DIRS", dirs).output().expect("it runs");
        (ran.status.success(), serde_json::from_slice::<Value>(&ran.stdout).expect("valid JSON"))
    };
    let verify = |dirs: &str| {
        let (is_intact, report) = run("verify", dirs);
        (is_intact, report["records"].clone())
    };
    let both = format!("{a},{b}");
    assert_eq!(verify(&both), (true, PARTITIONS.into()));
    assert_eq!(verify(&b), (true, (PARTITIONS / 2).into()));
    assert_eq!(verify(&format!("{b},{a}-unmounted")), (false, (PARTITIONS / 2).into()));
    let folder = run("list", &both).1["partitions"][0]["folder"].clone();
    fs::remove_dir_all(folder.as_str().expect("a path")).expect("the folder exists");
    assert!(!verify(&both).0);
}

#[test]
fn a_data_directory_on_the_command_line_does_not_drop_the_configured_disks() {
    let scratch = TestDir::new("disks-flag");
    let mut launch = Launch::new(&scratch);
    launch.env.push(("RINGLOG_LOG_DIRS".into(), scratch.0.join("a").display().to_string()));
    assert!(!launch.spawn().wait().expect("it ends").success());
    assert!(launch.output().contains("--data-dir would replace"), "{}", launch.output());
}

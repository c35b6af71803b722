//! Runs every subcommand of the load generator against a real broker, with small loads.
#![expect(clippy::disallowed_methods, reason = "the test starts programs and reads their files")]
#![expect(clippy::disallowed_types, reason = "the test looks for a free port and waits until it answers")]

use ringlog_load::report::{Exit, PhaseOutcome, RunOutcome};
use std::io::Read as _;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

const DURATIONS: [&str; 7] = ["1s", "2s", "4s", "8s", "16s", "32s", "64s"];

/// A broker with its own port and data folder. It is killed when dropped.
pub(crate) struct Broker {
    process: Child,
    protocol: &'static str,
    pub(crate) address: String,
    dir: PathBuf,
}

impl Broker {
    pub(crate) fn start(name: &str) -> Broker {
        Self::start_protocol(name, "PLAINTEXT")
    }

    /// Starts a broker whose clients use this security protocol. User alice may do everything.
    fn start_protocol(name: &str, protocol: &'static str) -> Broker {
        let dir = std::env::temp_dir().join(format!("ringlog-load-test-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("a folder for the test");
        let port =
            TcpListener::bind("127.0.0.1:0").expect("a free port").local_addr().expect("its number").port();
        let address = format!("127.0.0.1:{port}");
        if protocol.starts_with("SASL_") {
            add_user(&dir);
        }
        let process = start(protocol, &address, &dir);
        let mut broker = Broker { process, protocol, address, dir };
        while !is_serving(&broker.address) {
            assert!(broker.process.try_wait().expect("its state").is_none(), "the broker has ended");
            std::thread::sleep(Duration::from_millis(20));
        }
        broker
    }

    /// Runs the load generator against this broker.
    pub(crate) fn load(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringlog-load"));
        let (first, rest) = arguments.split_first().expect("a subcommand");
        command.arg(first).args(["--bootstrap", &self.address, "--allow-saturated"]).args(rest);
        command.output().expect("the load generator starts")
    }

    /// Runs the load generator with `--out`, and returns the outcome that it wrote.
    pub(crate) fn outcome(&self, name: &str, arguments: &[&str]) -> RunOutcome {
        let out = self.path(name);
        let mut all = arguments.to_vec();
        all.extend(["--out", &out]);
        let ran = self.load(&all);
        let outcome = RunOutcome::read(&format!("{out}.json"));
        outcome.unwrap_or_else(|error| panic!("{error}\n{}", output_of(&ran)))
    }

    /// Like `outcome`, for a run that lasts a given time. A busy machine may do too little in that time, so the run is
    /// repeated with twice the time until its last phase `is_enough`.
    fn outcome_with_enough(
        &self,
        arguments: &[&str],
        is_enough: impl Fn(&PhaseOutcome) -> bool,
    ) -> RunOutcome {
        self.outcome_until(arguments, |outcome| is_enough(outcome.phases.last().expect("a phase")))
    }

    /// Repeats a run with twice the duration until `is_enough` accepts its outcome.
    fn outcome_until(&self, arguments: &[&str], is_enough: impl Fn(&RunOutcome) -> bool) -> RunOutcome {
        let mut outcomes = DURATIONS.iter().map(|duration| {
            self.outcome("timed", &[arguments, &["--duration", duration, "--warmup", "0s"]].concat())
        });
        let enough = outcomes.find(is_enough);
        enough.unwrap_or_else(|| panic!("{arguments:?} did too little even in a minute"))
    }

    fn wait_for_records(&self, topic: &str, count: &str, generator: &mut Child) {
        let read = ["consume", topic, "--from", "earliest", "-n", count, "--bootstrap", &self.address];
        while !ringlog().args(read).output().expect("the command starts").status.success() {
            assert!(generator.try_wait().expect("its state").is_none_or(|status| status.success()));
        }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.join(name).to_string_lossy().into_owned()
    }

    /// Kills the broker and starts it again on the same data.
    fn kill_and_restart(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        self.process = start(self.protocol, &self.address, &self.dir);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Whether the broker has finished starting. A successful connect proves too little, because the port is bound before
/// the admin socket exists. So the probe half-closes its connection, and waits for the broker to close the other half.
fn is_serving(address: &str) -> bool {
    let hang_up = |mut socket: TcpStream| socket.shutdown(Shutdown::Write).and(socket.read(&mut [0]));
    TcpStream::connect(address).and_then(hang_up).is_ok()
}

/// The broker's program.
pub(crate) fn ringlog() -> Command {
    let binary = Path::new(env!("CARGO_BIN_EXE_ringlog-load")).with_file_name("ringlog");
    assert!(binary.exists(), "there is no {}: run `cargo build` before this test", binary.display());
    Command::new(binary)
}

/// Creates the user alice, whose password is "secret", before the broker starts.
fn add_user(dir: &Path) {
    let password = dir.join("password");
    write_private(&password, "secret");
    let mut command = ringlog();
    command.args(["user", "add", "alice", "--password-file"]).arg(password).arg("--data-dir");
    let added = command.arg(dir.join("data")).output().expect("the broker's program starts");
    assert!(added.status.success(), "{}", output_of(&added));
}

fn write_private(path: &Path, content: &str) {
    std::fs::write(path, content).expect("a file for the test");
    assert!(Command::new("chmod").arg("600").arg(path).status().expect("chmod runs").success());
}

fn start(protocol: &str, address: &str, dir: &Path) -> Child {
    ringlog()
        .args(["start", "--shards", "1", "--set", "group.initial.rebalance.delay.ms=0"])
        .args(["--set", "super.users=User:alice", "--set"])
        .args(["sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", "--set"])
        .args([&format!("listeners={protocol}://{address}"), "--data-dir"])
        .arg(dir.join("data"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the broker starts")
}

/// The exit status and output of a program, for failure messages.
pub(crate) fn output_of(ran: &Output) -> String {
    format!(
        "{}\n{}{}",
        ran.status,
        String::from_utf8_lossy(&ran.stdout),
        String::from_utf8_lossy(&ran.stderr)
    )
}

/// Runs the load generator without a broker.
pub(crate) fn run_load_generator(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ringlog-load"))
        .args(arguments)
        .output()
        .expect("the load generator starts")
}

#[test]
fn produce_sends_what_it_was_told_and_writes_its_files() {
    let broker = Broker::start("produce");
    let outcome =
        broker.outcome("a/run", &["produce", "--records", "3000", "--partitions", "3", "--seed", "7"]);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert_eq!((phase.acked.records, phase.acked.bytes, outcome.seed), (3000, 3000 * 1024, 7));
    assert_eq!((outcome.exit, phase.failures), (Exit::Good, 0));
    for name in ["service", "ack"] {
        assert_eq!(phase.latencies[name].count, 3000, "{name}");
    }
    assert!(!outcome.host.kernel.is_empty() && !outcome.cluster.versions.is_empty());
    let read = |ending: &str| std::fs::read_to_string(broker.path(&format!("a/run.{ending}"))).expect(ending);
    assert!(read("html").contains("<svg"));
    assert!(read("hlog").contains("Tag=ack,"));
    assert!(read("ack.hgrm").contains("Total count    =         3000"));
}

#[test]
fn every_way_of_sending_arrives_as_it_was_sent() {
    let broker = Broker::start("ways");
    let ways: [&[&str]; 7] = [
        &["--batch", "0", "--size", "100", "--producers", "5"],
        &["--keys", "zipf 100 0.99", "--size", "50..500", "--partitions", "4"],
        &["--compression", "lz4", "--ratio", "3"],
        &["--compression", "zstd", "--rate", "poisson 2k", "--linger", "2ms"],
        &["--rate", "2k", "--topics", "2", "--partitions", "2", "--threads", "2", "--producers", "4"],
        &["--rate", "burst 500..4k every 200ms for 50ms", "--acks", "1", "--in-flight", "20"],
        &["--rate", "ramp 100..300k", "--duration", "5m", "--consumers", "2", "--partitions", "3"],
    ];
    for (nth, way) in ways.iter().enumerate() {
        let mut arguments = vec!["produce", "--records", "1000", "--verify", "--warmup", "0s"];
        arguments.extend(*way);
        let outcome = broker.outcome(&format!("way{nth}"), &arguments);
        let found = outcome.verification.expect("it was verified");
        assert!(found.good && found.failed.is_none(), "{way:?}: {found:?}");
        assert_eq!((found.acknowledged, found.received), (1000, 1000), "{way:?}");
        assert_eq!(outcome.exit, Exit::Good, "{way:?}");
    }
}

#[test]
fn end_to_end_latency_is_measured_and_gates_have_their_exit_codes() {
    let broker = Broker::start("e2e");
    let junit = broker.path("junit.xml");
    let run = ["e2e", "--rate", "500", "--interval", "250ms", "--junit", &junit];
    let good = [&run[..], &["--gate", "e2e.p99<10m", "--gate", "loss=0"]].concat();
    let outcome =
        broker.outcome_with_enough(&good, |phase| phase.intervals.len() >= 4 && phase.acked.records > 0);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert_eq!(phase.latencies["e2e"].count, phase.latencies["ack"].count);
    assert!(phase.latencies["e2e"].p50_ns >= phase.latencies["service"].p50_ns);
    assert_eq!((outcome.exit, outcome.gates.len()), (Exit::Good, 2));
    assert!(std::fs::read_to_string(&junit).expect("JUnit").contains("failures=\"0\""));

    let ran =
        broker.load(&[&run[..], &["--records", "100", "--gate", "p50<1us", "--gate", "errors=0"]].concat());
    assert_eq!(ran.status.code(), Some(Exit::Gate as i32), "{}", output_of(&ran));
    assert!(std::fs::read_to_string(&junit).expect("JUnit").contains("failures=\"1\""));
}

#[test]
fn a_generator_that_stalls_until_after_the_end_still_measures_every_record() {
    let broker = Broker::start("stalled");
    // After the stall, the producer races with the task that ends the phase, so the test tries four times.
    for topic in ["a", "b", "c", "d"] {
        let (mut command, out) = (Command::new(env!("CARGO_BIN_EXE_ringlog-load")), broker.path(topic));
        command.args(["produce", "--bootstrap", &broker.address, "--allow-saturated", "--topic", topic]);
        command.args(["--rate", "100", "--duration", "600ms", "--warmup", "0s", "--out", &out, "--quiet"]);
        let mut running = command.spawn().expect("the load generator starts");
        broker.wait_for_records(topic, "1", &mut running);
        let stall = format!("kill -STOP {0}; sleep 0.6; kill -CONT {0}", running.id());
        Command::new("sh").args(["-c", &stall]).status().expect("a shell");
        running.wait().expect("it ends");
        let outcome = RunOutcome::read(&format!("{out}.json")).expect("its result");
        assert_eq!(outcome.phases[0].latencies["ack"].count, 60);
    }
}

#[test]
fn a_broker_that_is_killed_meanwhile_has_kept_its_word() {
    let mut broker = Broker::start("killed");
    let out = broker.path("killed");
    // A busy machine may kill the broker only when a short run is over.
    for records in [4000, 16_000, 64_000] {
        let (topic, count) = (format!("killed-{records}"), records.to_string());
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringlog-load"));
        command.args(["produce", "--bootstrap", &broker.address, "--allow-saturated", "--topic", &topic]);
        command.args(["--rate", "2k", "--size", "200", "--producers", "3", "--partitions", "3", "--verify"]);
        command.args(["--records", &count, "--out", &out, "--quiet"]);
        let mut running = command.spawn().expect("the load generator starts");
        broker.wait_for_records(&topic, "200", &mut running);
        broker.kill_and_restart();
        running.wait().expect("it ends");
        let outcome = RunOutcome::read(&format!("{out}.json")).expect("its result");
        let found = outcome.verification.as_ref().expect("it was verified");
        assert!(found.good && found.acknowledged == records, "{found:?}");
        if outcome.phases[0].disconnects > 0 {
            return;
        }
    }
    panic!("no connection was lost");
}

#[test]
fn topics_are_read_once_or_again_and_again() {
    let broker = Broker::start("consume");
    let sent = broker.load(&["produce", "--topic", "kept", "--partitions", "3", "--records", "5000"]);
    assert!(sent.status.success(), "{}", output_of(&sent));
    let once = broker.outcome("once", &["consume", "--topic", "kept", "--until", "end", "--check", "crc"]);
    assert_eq!(once.judged_phases().next().expect("one phase").received.records, 5000);
    let again = ["consume", "--topic", "kept", "--consumers", "2"];
    broker.outcome_with_enough(&again, |phase| phase.received.records > 5000);
    for (arguments, hint) in
        [(vec!["consume"], "--topic"), (vec!["consume", "--topic", "nope"], "\"nope\", doesn't exist")]
    {
        let ran = broker.load(&arguments);
        assert_eq!(ran.status.code(), Some(Exit::Failed as i32));
        assert!(output_of(&ran).contains(hint), "{}", output_of(&ran));
    }
}

#[test]
fn a_consumer_fails_if_its_broker_stops_answering() {
    let broker = Broker::start("frozen");
    assert!(broker.load(&["produce", "--topic", "t", "--records", "100"]).status.success());
    let (mut command, out) = (Command::new(env!("CARGO_BIN_EXE_ringlog-load")), broker.path("frozen"));
    command.args([
        "consume",
        "--bootstrap",
        &broker.address,
        "--allow-saturated",
        "--topic",
        "t",
        "--out",
        &out,
    ]);
    command
        .args(["--duration", "1h", "--warmup", "0s", "--interval", "100ms"])
        .stderr(Stdio::piped())
        .stdout(Stdio::null());
    let mut running = command.spawn().expect("the load generator starts");
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(running.stderr.take().expect("a pipe")))
        .map_while(Result::ok);
    lines.find(|line| line.contains("measure "));
    let freeze = format!("kill -STOP {}; sleep 2; kill -TERM {}", broker.process.id(), running.id());
    Command::new("sh").args(["-c", &freeze]).status().expect("a shell");
    lines.for_each(drop);
    running.wait().expect("it ends");
    let phase = RunOutcome::read(&format!("{out}.json")).expect("its result").phases.remove(0);
    assert!(phase.unfinished == 1 && phase.latencies["service"].max_ns > 1_500_000_000, "{phase:?}");
}

#[test]
fn backlogs_are_drained_and_connections_come_and_go() {
    let broker = Broker::start("drain");
    let run = ["drain", "--backlog", "5MB", "--rate", "500", "--partitions", "2"];
    let outcome = broker.outcome_until(&run, |outcome| {
        let [fill, alone, drain] = &outcome.phases[..] else { panic!("{:?}", outcome.phases) };
        let has_written = [fill, alone, drain].iter().all(|phase| phase.acked.records > 0);
        // The consumer also reads the records that are produced meanwhile. Up to 250 may still be in flight at the end.
        let live = drain.acked.records.saturating_sub(250);
        has_written && drain.received.records >= fill.acked.records + alone.acked.records + live
    });
    let names: Vec<&str> = outcome.phases.iter().map(|phase| phase.name.as_str()).collect();
    assert_eq!(names, ["fill", "alone", "drain"]);
    for ask in ["versions", "metadata", "produce"] {
        let run = ["churn", "--connections", "50", "--ask", ask];
        let outcome = broker.outcome_with_enough(&run, |phase| phase.churned >= 45);
        assert_eq!(outcome.phases[0].failures, 0, "{ask}: {:?}", outcome.phases);
    }
}

#[test]
fn transactions_are_committed_and_aborted_as_they_should_be() {
    let broker = Broker::start("transact");
    let run = ["transact", "--producers", "6", "--partitions", "3", "--batches", "2", "--abort-every", "4"];
    let outcome = broker.outcome_with_enough(&run, |phase| phase.aborted > 0);
    let phase = outcome.judged_phases().next().expect("one phase");
    assert!(phase.failures == 0, "{phase:?}");
    // Each producer aborts every fourth transaction.
    assert!(phase.committed >= 3 * phase.aborted, "{phase:?}");
    let all = phase.committed + phase.aborted;
    // All EndTxn requests are timed, including those that producers had in flight when the time was over.
    assert!((all..=all + 6).contains(&phase.latencies["service"].count), "{phase:?}");
    assert!(phase.acked.records >= 2 * all, "two batches of one record each, and those of open transactions");
}

#[test]
fn jobs_run_from_files_and_results_are_compared() {
    let broker = Broker::start("job");
    let job = broker.path("job.toml");
    let text = "about = \"two phases\"\nsize = 200\nwarmup = \"0s\"\n[[phase]]\nname = \"first\"\nrecords = 500\n\
                [[phase]]\nname = \"second\"\nrate = 1000\nrecords = 1000\nconsumers = 1\nverify = true\n";
    std::fs::write(&job, text).expect("the job");
    let a = broker.outcome("a", &["run", &job, "--label", "one"]);
    assert_eq!((a.job.contains("job.toml"), a.about.as_str(), a.phases.len()), (true, "two phases", 2));
    assert!(
        a.verification.as_ref().is_some_and(|found| found.good && found.acknowledged == 1500),
        "{:?}",
        a.verification
    );
    broker.outcome("b", &["run", &job, "--set", "second.rate=500"]);
    let (a, b) = (broker.path("a.json"), broker.path("b.json"));
    let ran = run_load_generator(&["compare", &a, &b, "--out", &broker.path("ab")]);
    assert!(ran.status.success() && output_of(&ran).contains("ack p99"), "{}", output_of(&ran));
    assert!(Path::new(&broker.path("ab.html")).exists());
    let both = run_load_generator(&[
        "compare",
        &broker.address,
        &broker.address,
        "--rounds",
        "1",
        "--records",
        "200",
        "--quiet",
        "--allow-saturated",
    ]);
    assert!(both.status.success() && output_of(&both).contains("records/s"), "{}", output_of(&both));
    let again = run_load_generator(&["report", &a]);
    assert!(again.status.success() && output_of(&again).contains("second"), "{}", output_of(&again));
}

#[test]
fn the_highest_rate_is_found() {
    let broker = Broker::start("max");
    let out = broker.path("max");
    let goal = ["--goal", "p99<10m", "--upper", "400", "--precision", "50%", "--warmup", "0s", "--out", &out];
    // A pause of a busy machine costs a short run more than the 2 % of its rate that it may miss.
    let mut outputs = DURATIONS
        .iter()
        .map(|it| output_of(&broker.load(&[&["find-max", "--duration", it], &goal[..]].concat())));
    assert!(outputs.any(|output| output.contains("meets p99<10m; no higher rate was tried")));
    let impossible =
        ["find-max", "--duration", "300ms", "--warmup", "0s", "--goal", "p50<1us", "--upper", "50"];
    let ran = broker.load(&impossible);
    assert_ne!(ran.status.code(), Some(0), "{}", output_of(&ran));
    assert!(output_of(&ran).contains("no rate"), "{}", output_of(&ran));
}

#[test]
fn help_suffices_and_mistakes_are_explained() {
    let help = run_load_generator(&["--help"]);
    for part in ["produce", "find-max", "compare", "Try it:", "Exit codes"] {
        assert!(output_of(&help).contains(part), "{part}");
    }
    assert!(output_of(&run_load_generator(&["produce", "--help"])).contains("[default: 16KiB]"));
    assert!(output_of(&run_load_generator(&["jobs"])).contains("small-requests"));
    assert!(output_of(&run_load_generator(&["jobs", "durable"])).contains("verify = true"));
    for (arguments, part) in [
        (&["produce", "--rate", "fast"][..], "50k | 100MB/s"),
        (&["produce", "--acks", "2"], "must be one of all, 1, 0"),
        (&["produce", "--gate", "p99"], "write"),
        (&["produce", "--acks", "0", "--verify"], "acks=0"),
        (&["run", "nowhere.toml"], "built-in jobs"),
        (&["compare", "a.json", "127.0.0.1:9"], "on both sides"),
    ] {
        let ran = run_load_generator(arguments);
        assert_eq!(ran.status.code(), Some(Exit::Usage as i32), "{}", output_of(&ran));
        assert!(output_of(&ran).contains(part), "{}", output_of(&ran));
    }
    let nobody = run_load_generator(&["produce", "--bootstrap", "127.0.0.1:1"]);
    assert_eq!(nobody.status.code(), Some(Exit::Failed as i32));
    assert!(output_of(&nobody).contains("127.0.0.1:1 can't be reached"), "{}", output_of(&nobody));
}

#[test]
fn clients_authenticate_as_their_file_says() {
    let broker = Broker::start_protocol("sasl", "SASL_PLAINTEXT");
    let run = |mechanism: &str, password: &str| {
        let path = broker.path("client.properties");
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
        let login = format!("{module} required username=alice password={password};");
        let settings = format!("sasl.mechanism={mechanism}\nsasl.jaas.config={login}\n");
        write_private(Path::new(&path), &format!("security.protocol=SASL_PLAINTEXT\n{settings}"));
        let load = ["produce", "--records", "1000", "--partitions", "2", "--verify", "--command-config"];
        broker.load(&[&load[..], &[&path]].concat())
    };
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let ran = run(mechanism, "secret");
        assert_eq!(ran.status.code(), Some(Exit::Good as i32), "{mechanism}: {}", output_of(&ran));
    }
    let refused = run("SCRAM-SHA-512", "wrong");
    assert_eq!(refused.status.code(), Some(Exit::Failed as i32));
    assert!(output_of(&refused).contains("SASL_AUTHENTICATION_FAILED"), "{}", output_of(&refused));
}

#[test]
fn members_of_groups_come_and_go() {
    let broker = Broker::start("groups");
    let run = ["churn", "--connections", "5", "--groups", "2", "--members", "3"];
    // Each of the six members joins once. When one leaves and comes back, the other two members of its group rejoin.
    let outcome = broker.outcome_with_enough(&run, |phase| phase.rejoined > 6);
    let phase = outcome.judged_phases().next().expect("one phase");
    // A join that ends after the measured time has a latency but isn't counted. Each member may have one late join.
    assert!((phase.rejoined..=phase.rejoined + 6).contains(&phase.latencies["e2e"].count), "{phase:?}");
    assert_eq!((phase.failures, outcome.exit), (0, Exit::Good), "{:?}", phase.errors);
}

#[test]
fn ringlog_tells_where_its_time_goes() {
    let broker = Broker::start("stages");
    let socket = broker.path("data/admin.sock");
    let run = ["e2e", "--rate", "2k", "--interval", "250ms", "--broker-metrics", &socket];
    let has_both = |phase: &PhaseOutcome| {
        ["produce", "fetch"].iter().all(|api| phase.stages.iter().any(|it| it.api == *api))
    };
    let outcome = broker.outcome_with_enough(&run, |phase| has_both(phase) && phase.intervals.len() >= 3);
    let phase = outcome.judged_phases().next().expect("one phase");
    let stage_times = |api: &str, stage: &str| {
        phase
            .stages
            .iter()
            .find(|found| found.api == api && found.stage == stage)
            .cloned()
            .unwrap_or_default()
    };
    let (flush, whole) = (stage_times("produce", "flush"), stage_times("produce", "total"));
    assert!(flush.count > 0 && flush.sum_ns > 0 && flush.sum_ns < whole.sum_ns, "{:?}", phase.stages);
    assert!(stage_times("fetch", "send").count > 0, "{:?}", phase.stages);
    let html = std::fs::read_to_string(broker.path("timed.html")).expect("the page");
    assert!(html.contains("Where the broker's time goes: produce") && html.contains("class=\"area a0\""));
    let nobody = broker.load(&["produce", "--records", "1", "--broker-metrics", "127.0.0.1:1"]);
    assert_eq!(nobody.status.code(), Some(Exit::Failed as i32));
    assert!(output_of(&nobody).contains("admin.sock"), "{}", output_of(&nobody));
}

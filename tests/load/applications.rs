//! Runs the loads that imitate applications: groups, backlogs, payloads, client files, workloads and several machines.
#![expect(clippy::disallowed_methods, reason = "the test starts programs and reads their files")]

use crate::runs::{Broker, output_of, ringlog, run_load_generator};
use ringlog_load::report::{Exit, RunOutcome};
use std::time::{SystemTime, UNIX_EPOCH};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn printed(broker: &Broker, line: &str) -> String {
    let ran = ringlog().args(words(line)).args(["--bootstrap", &broker.address]).output().expect("it starts");
    assert!(ran.status.success(), "{}", output_of(&ran));
    String::from_utf8_lossy(&ran.stdout).into_owned()
}

#[test]
fn each_subscription_reads_every_record_and_commits_it() {
    let broker = Broker::start("subscriptions");
    let line = "e2e --topic t --topics 2 --per-topic --partitions 3 --subscriptions 2 --consumers 2 --threads 2 --records 900";
    let outcome = broker.outcome("groups", &[&words(line)[..], &["--verify"]].concat());
    let phase = &outcome.phases[0];
    assert_eq!(
        (outcome.exit, phase.latencies["e2e"].count),
        (Exit::Good, 1800),
        "{:?}",
        outcome.verification
    );
    let groups = printed(&broker, "group list");
    let names = Vec::from_iter(groups.split_whitespace().filter(|word| word.starts_with("ringlog-load-")));
    assert_eq!(names.len(), 4, "{groups}");
    for name in names {
        let group = printed(&broker, &format!("group describe {name} --json")).replace([' ', '\n'], "");
        assert!(group.matches("\"lag\":").count() >= 3, "{group}");
        assert_eq!(group.matches("\"lag\":").count(), group.matches("\"lag\":0").count(), "{group}");
    }
}

#[test]
fn consumers_that_are_held_back_drain_their_backlog() {
    let broker = Broker::start("held");
    let line = "e2e --rate 2k --hold-back 3MiB --warmup 0s --duration 200ms --interval 100ms";
    let outcome = broker.outcome("held", &words(line));
    let (phase, e2e) = (&outcome.phases[0], &outcome.phases[0].latencies["e2e"]);
    assert_eq!((outcome.exit, e2e.count), (Exit::Good, phase.latencies["ack"].count));
    assert!(e2e.max_ns >= 1_500_000_000, "3,072 records take 1.5 s to pile up: {}", e2e.max_ns);
}

#[test]
fn a_consumer_from_the_end_doesnt_reread_the_log() {
    let broker = Broker::start("tail");
    broker.outcome("sent", &words("produce --topic t --records 100"));
    let outcome = broker
        .outcome("read", &words("consume --topic t --from end --duration 1s --warmup 0s --fetch-wait 10ms"));
    assert_eq!(outcome.phases[0].received.records, 0);
}

#[test]
fn payloads_and_a_clients_properties_shape_the_records() {
    let broker = Broker::start("payload");
    let (lines, properties) = (broker.path("lines"), broker.path("client.properties"));
    std::fs::write(&lines, "\u{feff}{\"a\":1}\r\n\r\n{\"b\":22}\r\n").unwrap();
    std::fs::write(&properties, "compression.type=lz4\nlinger.ms=7\nacks=1\nretries=5\n").unwrap();
    let (mut run, payload) =
        (words("produce --topic t --records 200 --acks all --keys"), format!("lines {lines}"));
    run.extend(["cycle 50", "--payload", &payload, "--command-config", &properties]);
    let outcome = broker.outcome("sent", &run);
    let (phase, shapes) = (&outcome.phases[0], outcome.phases[0].shapes.clone().unwrap());
    assert_eq!(
        [&phase.settings["linger"], &phase.settings["acks"], &shapes.compression],
        ["7ms", "all", "lz4"]
    );
    assert_eq!((shapes.value_bytes[0], shapes.value_bytes[3], shapes.distinct_keys), (7, 8, 50));
    assert!(outcome.cluster.notes.concat().contains("retries has no effect"));
    let read = printed(&broker, "consume t --from earliest -n 200");
    assert_eq!(read.matches("{\"a\":1}\n").count() + read.matches("{\"b\":22}\n").count(), 200, "{read}");
}

#[test]
fn a_workload_runs_with_its_driver_and_gets_that_tools_result() {
    let broker = Broker::start("workload");
    let (workload, driver) = (broker.path("w.yaml"), broker.path("d.yaml"));
    let text = "name: two topics\ntopics: 2\npartitionsPerTopic: 2\nmessageSize: 64\npayloadFile: value\nproducersPerTopic: 1\n\
                subscriptionsPerTopic: 1\nconsumerPerSubscription: 1\nproducerRate: 400\ntestDurationMinutes: 5\n";
    std::fs::write(&workload, text).unwrap();
    std::fs::write(broker.path("value"), [7; 64]).unwrap();
    std::fs::write(
        &driver,
        "name: local\ndriverClass: KafkaBenchmarkDriver\nproducerConfig: |\n  linger.ms=1\n",
    )
    .unwrap();
    let outcome =
        broker.outcome("w", &["run", &workload, "--driver", &driver, "--duration", "1s", "--warmup", "0s"]);
    assert_eq!((outcome.phases[0].latencies["e2e"].count, &*outcome.job), (400, "two topics"));
    let result: serde_json::Value =
        serde_json::from_slice(&std::fs::read(broker.path("w.omb.json")).unwrap()).unwrap();
    assert_eq!((&result["driver"], &result["messageSize"]), (&"local".into(), &64.into()));
    assert_eq!(result["endToEndLatency99pct"].as_array().map(Vec::len), Some(1));
}

#[test]
fn machines_share_a_run_and_a_missing_one_fails_it() {
    let broker = Broker::start("machines");
    let run = |delay: u64| {
        let start = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + delay;
        let line = format!(
            "e2e --topic t --partitions 4 --producers 2 --rate 600 --warmup 0s --duration 1s --verify --start-at {start}"
        );
        let machine = |nth: u32| {
            let (machine, out) = (format!("{nth}/3"), broker.path(&format!("m{nth}")));
            broker.load(&[&words(&line)[..], &["--machine", &machine, "--out", &out]].concat())
        };
        std::thread::scope(|scope| {
            [1, 2, 3].map(|nth| scope.spawn(move || machine(nth))).map(|it| it.join().unwrap())
        })
    };
    // A busy machine may need longer until the clients are ready.
    let is_late = |ran: &std::process::Output| output_of(ran).contains("start-at had passed");
    let ran = [2, 10, 60].into_iter().map(run).find(|all| !all.iter().any(is_late)).unwrap();
    let (files, out) = (["m1.json", "m2.json", "m3.json"].map(|name| broker.path(name)), broker.path("all"));
    let merge = || {
        let merged = run_load_generator(&[
            "merge",
            &files[0],
            &files[1],
            &files[2],
            "--out",
            &out,
            "--gate",
            "e2e.max<1h",
        ]);
        (RunOutcome::read(&format!("{out}.json")).unwrap(), output_of(&merged))
    };
    let (all, text) = merge();
    assert_eq!(
        (all.phases[0].latencies["ack"].count, all.phases[0].latencies["e2e"].count),
        (600, 600),
        "{text}{}",
        output_of(&ran[2])
    );
    assert!(
        all.verification.unwrap().received == 600 && all.gates[0].holds && text.contains("no uncertainty"),
        "{text}"
    );
    std::fs::remove_file(&files[1]).unwrap();
    let (rest, text) = merge();
    assert!(rest.exit == Exit::Failed && text.contains("machine 2 has left no result"), "{text}");
}

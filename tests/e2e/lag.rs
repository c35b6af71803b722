//! The commands, the console and the metrics show the same lag: the records that wait.

use crate::broker::client::{PRODUCE, now_ms, produce_request};
use crate::broker::{TestDir, wait_for};
use crate::commands::{Cluster, Transaction};
use ringlog_base::ErrorCode;
use ringlog_rt::{PageLogin, get_page};
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::ProduceResponse;
use serde_json::Value;
use std::time::Duration;

const HOUR_MS: i64 = 3_600_000;

fn page(cluster: &Cluster, path: &str) -> String {
    let address = cluster.broker.admin_address();
    get_page(&address, path, &PageLogin::default(), Duration::from_secs(30)).expect("a page")
}

fn metric(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Waits until everything shows this exact lag for group g in topic t. Returns the console's row for partition 0.
fn expect_lag(cluster: &Cluster, records: i32) -> Value {
    wait_for(&format!("a lag of {records}"), || {
        let shown: Value = serde_json::from_slice(&cluster.run("group lag g --json", "").stdout).ok()?;
        (shown["lag"] == records && shown["estimated"] == false).then_some(())
    });
    assert_eq!(cluster.json("group list")["groups"][0]["lag"], records);
    let text = page(cluster, "/group/lag/g");
    assert!(text.contains(&format!("\n{records} records behind")), "{text}");
    let metrics = page(cluster, "/metrics");
    for series in [
        r#"ringlog_group_lag_records{group="g",topic="t",partition="0"}"#,
        r#"kafka_consumergroup_lag{consumergroup="g",topic="t",partition="0"}"#,
        r#"kafka_consumergroup_lag_sum{consumergroup="g",topic="t"}"#,
    ] {
        assert_eq!(metric(&metrics, series), Some(records.into()), "{series}");
    }
    // The console shares an answer for some seconds, unless the query differs.
    let console = page(cluster, &format!("/api/lag?group=g&at={}", now_ms()));
    let console: Value = serde_json::from_str(&console).expect("JSON");
    assert_eq!((&console["records"], &console["estimated"]), (&records.into(), &false.into()));
    console["partitions"][0].clone()
}

fn commit(cluster: &Cluster, offset: i64) {
    cluster.expect(&format!("group reset g --topic t --to {offset}"), "");
}

/// Writes one compressed batch, with a record for each key and its age in hours.
fn write(cluster: &Cluster, records: &[(&str, i64)]) {
    let now = now_ms();
    let batch = records.iter().fold(BatchBuilder::new(Codec::Zstd, now), |batch, (key, hours)| {
        batch.record(now - hours * HOUR_MS, Some(key.as_bytes()), Some(b"v"))
    });
    let request = produce_request("t", 0, batch.build(), -1);
    let written: ProduceResponse = cluster.broker.client().call(PRODUCE, &request).expect("a response");
    assert_eq!(written.responses[0].partition_responses[0].error_code, 0);
}

#[test]
fn markers_and_aborted_records_never_wait() {
    let mut cluster = Cluster::start("lag-transactions");
    cluster.expect("topic create t", "");
    commit(&cluster, 0);
    let mut producer = Transaction::new(&cluster, "pay");
    for committed in [true, false, true, false] {
        producer.write_to("t", "x");
        cluster.expect("produce t", if committed { "" } else { "between\n" });
        producer.write_to("t", "y");
        assert_eq!(producer.end(committed), ErrorCode::None);
    }
    expect_lag(&cluster, 6);
    cluster.expect("config alter --group jobs --set share.isolation.level=read_committed", "");
    cluster.expect("config alter --group jobs --set share.auto.offset.reset=earliest", "");
    cluster.expect("consume t --share jobs -n 1", "");
    // A queue gets aborted records unless it is told otherwise.
    for (level, records) in [("read_committed", 5), ("read_uncommitted", 9), ("read_committed", 5)] {
        cluster.expect(&format!("config alter --group jobs --set share.isolation.level={level}"), "");
        wait_for("the queue's lag", || {
            let shown: Value =
                serde_json::from_slice(&cluster.run("group lag jobs --json", "").stdout).ok()?;
            (shown["lag"] == records && shown["estimated"] == false).then_some(())
        });
        expect_lag(&cluster, 6);
    }
    cluster.expect("group delete jobs", "");
    // The records of an open transaction wait until it is aborted.
    commit(&cluster, 12);
    producer.write_to("t", "open");
    expect_lag(&cluster, 1);
    wait_for("the verdict", || (expect_lag(&cluster, 1)["pace"] == "waits for a transaction").then_some(()));
    assert_eq!(producer.end(false), ErrorCode::None);
    assert_eq!(expect_lag(&cluster, 0)["ms"], 0);
    for end in [Cluster::stop, Cluster::kill] {
        cluster = Cluster::start_in(end(cluster), &|launch| launch);
        for (offset, records) in [(2, 4), (9, 1), (12, 0)] {
            commit(&cluster, offset);
            expect_lag(&cluster, records);
        }
    }
}

#[test]
fn the_lag_of_a_queue_is_marked_if_the_backlog_is_too_large_to_count() {
    let cluster = Cluster::start("lag-queue-estimate");
    cluster.expect("topic create t", "");
    cluster.expect("config alter --group jobs --set share.auto.offset.reset=earliest", "");
    cluster.expect("produce t", "first\n");
    cluster.expect("consume t --share jobs -n 1", "");
    let (mut producer, value) = (Transaction::new(&cluster, "pay"), "x".repeat(1_000_000) + "\n");
    for _ in 0..3 {
        producer.write_to("t", "x");
        cluster.expect("produce t", &value.repeat(35));
        assert_eq!(producer.end(true), ErrorCode::None);
    }
    let series = r#"ringlog_share_lag_estimated{group="jobs",topic="t",partition="0"}"#;
    let expect = |is_estimate: bool| {
        wait_for("the mark", || (cluster.json("group lag jobs")["estimated"] == is_estimate).then_some(()));
        assert_eq!(cluster.json("group describe jobs")["offsets"][0]["estimated"], is_estimate);
        for command in ["group describe jobs", "group records jobs"] {
            assert_eq!(cluster.expect(command, "").contains("about "), is_estimate, "{command}");
        }
        assert_eq!(metric(&page(&cluster, "/metrics"), series), Some(is_estimate.into()));
        assert_eq!(page(&cluster, "/group/lag/jobs").matches("about ").count(), 2 * usize::from(is_estimate));
    };
    expect(true);
    cluster.expect("topic delete-records t:0 --before 100", "");
    expect(false);
    assert_eq!(cluster.json("group lag jobs")["lag"], 11);
}

#[test]
fn delayed_jobs_that_compaction_has_removed_do_not_wait() {
    let cluster = Cluster::start("lag-queue-compacted");
    cluster.expect("topic create t --set cleanup.policy=compact --set min.compaction.lag.ms=1h", "");
    let settings = "--set share.auto.offset.reset=earliest --set share.delay=header";
    cluster.expect(&format!("config alter --group jobs {settings}"), "");
    let later = format!("produce t --separator = -H deliver-at={}", now_ms() + HOUR_MS);
    cluster.expect(&later, &"k=later\n".repeat(20));
    cluster.expect("produce t --separator =", "other=now\n");
    cluster.expect("consume t --share jobs -n 1", "");
    let expect = |records: i32, is_estimate: bool| {
        wait_for("the queue's lag", || {
            let shown = cluster.json("group lag jobs");
            (shown["lag"] == records && shown["estimated"] == is_estimate).then_some(())
        });
    };
    expect(20, false);
    cluster.expect("topic alter t --set min.compaction.lag.ms=0 --set max.compaction.lag.ms=1 --yes", "");
    // The finished record lies among the delayed ones.
    expect(2, true);
}

#[test]
fn the_age_is_that_of_the_first_waiting_record_also_after_a_restart() {
    let cluster = Cluster::start("lag-age");
    cluster.expect("topic create t", "");
    write(&cluster, &[("a", 5), ("b", 3), ("c", 1)]);
    commit(&cluster, 1);
    let cluster = Cluster::start_in(cluster.stop(), &|launch| launch);
    let row = expect_lag(&cluster, 2);
    let seconds = metric(
        &page(&cluster, "/metrics"),
        r#"ringlog_group_lag_seconds{group="g",topic="t",partition="0"}"#,
    );
    let ages =
        [row["ms"].as_f64(), cluster.json("group lag g")["oldest"].as_f64(), seconds.map(|it| it * 1000.0)];
    assert!(ages.iter().all(|ms| ms.is_some_and(|ms| (3.0..3.5).contains(&(ms / 3.6e6)))), "{ages:?}");
    assert_eq!((&row["at_least"], &row["pace"]), (&false.into(), &"no member reads".into()));
}

#[test]
fn compacted_records_do_not_wait() {
    let cluster =
        Cluster::start_in(TestDir::new("lag-compaction"), &|it| it.set("log.cleaner.backoff.ms", 50));
    cluster.expect("topic create t --set cleanup.policy=compact --set min.compaction.lag.ms=1d", "");
    write(&cluster, &[("a", 0), ("b", 0), ("x", 0), ("a", 0), ("y", 0), ("b", 0)]);
    write(&cluster, &[("a", 0), ("b", 0)]);
    commit(&cluster, 1);
    expect_lag(&cluster, 7);
    let eager =
        "--set min.compaction.lag.ms=0 --set max.compaction.lag.ms=1 --set min.cleanable.dirty.ratio=0";
    cluster.expect(&format!("topic alter t {eager} --yes"), "");
    expect_lag(&cluster, 4);
    write(&cluster, &[("z", 0)]);
    expect_lag(&cluster, 5);
    commit(&cluster, 3);
    expect_lag(&cluster, 4);
}

#[test]
fn the_metrics_of_kafka_exporter_are_there() {
    let cluster = Cluster::start("lag-exporter");
    cluster.expect("topic create t --partitions 2", "");
    cluster.expect("produce t -p 1", "1\n2\n3\n4\n");
    cluster.expect("topic delete-records t:1 --before 1", "");
    cluster.expect("group reset g --topic t:1 --to 3", "");
    let metrics = page(&cluster, "/metrics");
    let partition = |name| format!(r#"kafka_topic_partition_{name}{{topic="t",partition="1"}}"#);
    let group = |name, labels| format!(r#"kafka_consumergroup_{name}{{consumergroup="g"{labels}}}"#);
    for (series, value) in [
        ("kafka_brokers".to_owned(), 1),
        (r#"kafka_topic_partitions{topic="t"}"#.to_owned(), 2),
        (partition("oldest_offset"), 1),
        (partition("current_offset"), 4),
        (partition("replicas"), 1),
        (partition("in_sync_replica"), 1),
        (partition("leader_is_preferred"), 1),
        (partition("under_replicated_partition"), 0),
        (group("current_offset", r#",topic="t",partition="0""#), -1),
        (group("current_offset", r#",topic="t",partition="1""#), 3),
        (group("current_offset_sum", r#",topic="t""#), 3),
        (group("lag_sum", r#",topic="t""#), 1),
        (group("members", ""), 0),
    ] {
        assert_eq!(metric(&metrics, &series), Some(value.into()), "{series}");
    }
}

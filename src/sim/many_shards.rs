//! Tests what a broker promises as a whole, on a server with so many shards that most have one partition of a topic, or none.

use super::admin::create_with;
use super::broker::ProcessEnd;
use super::client::PRODUCE;
use super::exec::Exec;
use super::mounts::mount_point;
use super::moves::{begin_move, wait_for_moves};
use super::producer::request;
use super::workload::{SimRun, topic_name};
use ringlog_base::shared_names::DIR_MOVE_RATE_KEY;
use ringlog_cluster::{Command, ConfigEdit, ConfigTarget};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::ProduceResponse;
use std::rc::Rc;
use std::time::Duration;

const SHARDS: u16 = 16;
/// The limit for moves and for compaction, in bytes per second.
const RATE: u64 = 100_000;
const RECORD_BYTES: usize = 10_000;
const RECORDS: u64 = 160;

fn server(seed: u64) -> Rc<SimRun> {
    let mut layers = ConfigLayers::default();
    for (key, value) in [
        ("memory.bytes", 128 << 20),
        ("log.cleaner.io.max.bytes.per.second", RATE),
        ("log.cleaner.backoff.ms", 10),
    ] {
        layers.set(key, &value.to_string(), ValueSource::Flag("the test".to_owned()));
    }
    let run = SimRun::new(&Exec::new(seed), layers);
    run.node.shards.set(SHARDS);
    run
}

/// Creates a topic, and divides the records among its partitions. Each record has a key of its own.
async fn fill(run: &SimRun, partitions: i32) {
    let settings = [("segment.ms", "1".to_owned()), ("retention.ms", "-1".to_owned())];
    create_with(run, &topic_name(0), partitions, &settings).await;
    let client = run.client().await;
    for (key, partition) in (0..RECORDS).zip((0..partitions).cycle()) {
        let batch = BatchBuilder::new(Codec::None, 1)
            .record(1, Some(&key.to_be_bytes()), Some(&[0; RECORD_BYTES]))
            .build();
        let response: ProduceResponse =
            client.call(PRODUCE, &request((0, partition), &batch, -1)).await.expect("a response");
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
}

async fn set(run: &SimRun, target: ConfigTarget, (key, value): (&str, &str)) {
    let edits = vec![(key.to_owned(), ConfigEdit::Set(value.to_owned()))];
    let shard = run.node.first_shard().expect("it serves");
    shard.command(Command::EditConfigs { target, edits }).await;
}

#[test]
fn a_new_topic_is_spread_over_an_old_disk_and_an_empty_one() {
    Seeds::new(2, 12).run(|seed| {
        let run = server(seed);
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, "old", 64, &[]).await;
            run.node.end(ProcessEnd::Stop).await;
            run.node.add_disks(1);
            run.node.start().await;
            create_with(&run, "new", SHARDS.into(), &[]).await;
            let logs = wait_for_moves(&run.exec, &run.node).await;
            let on_old = logs.iter().filter(|it| it.place.0 == "new" && it.dir == mount_point(0)).count();
            assert!((5..=8).contains(&on_old), "the old disk has {on_old} of {SHARDS} new replicas");
        });
    });
}

#[test]
fn moves_use_the_limit_of_the_broker_however_many_shards_have_one() {
    Seeds::new(2, 12).run(|seed| {
        let run = server(seed);
        run.node.add_disks(1);
        run.run_to_end(async {
            run.node.start().await;
            fill(&run, if seed % 2 == 0 { 1 } else { 4 }).await;
            set(&run, ConfigTarget::Brokers, (DIR_MOVE_RATE_KEY, &RATE.to_string())).await;
            let began = run.exec.now();
            for log in wait_for_moves(&run.exec, &run.node).await {
                let other = mount_point(usize::from(log.dir == mount_point(0)));
                assert_eq!(begin_move(&run.exec, &run.node, &log.place, &other).await, Some(0));
            }
            wait_for_moves(&run.exec, &run.node).await;
            assert_near_rate(RECORDS * RECORD_BYTES as u64, run.exec.now() - began);
        });
    });
}

#[test]
fn compaction_uses_the_limit_of_the_disk_however_many_shards_compact() {
    Seeds::new(2, 12).run(|seed| {
        let (run, partitions) = (server(seed), if seed % 2 == 0 { 1 } else { 4 });
        run.run_to_end(async {
            run.node.start().await;
            fill(&run, partitions).await;
            let topic = run.node.logs().first().expect("the topic has logs").topic;
            set(&run, ConfigTarget::Topic(topic), ("cleanup.policy", "compact")).await;
            let bytes = || {
                run.node.total(|it| {
                    it.compaction_read_bytes_total.get() + it.compaction_written_bytes_total.get()
                })
            };
            let began = run.exec.now();
            while run.node.total(|it| it.compactions_total.get()) < partitions.unsigned_abs().into() {
                assert!(run.exec.now() < began + Duration::from_secs(120), "compaction doesn't end");
                run.exec.sleep(Duration::from_millis(100)).await;
            }
            assert_near_rate(bytes(), run.exec.now() - began);
        });
    });
}

fn assert_near_rate(bytes: u64, time: Duration) {
    let rate = bytes * 1000 / u64::try_from(time.as_millis()).expect("a short time");
    assert!((RATE * 3 / 4..RATE * 5 / 4).contains(&rate), "{bytes} bytes took {time:?}");
}

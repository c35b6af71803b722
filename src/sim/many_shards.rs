//! Tests what a broker promises as a whole, on a server with so many shards that most have one partition of a topic, or none.

use super::admin::create_with;
use super::broker::ProcessEnd;
use super::client::{FETCH, PRODUCE};
use super::disk::DiskFault;
use super::exec::Exec;
use super::fetch_check::next_offset;
use super::mounts::mount_point;
use super::moves::{begin_move, locate, wait_for_moves};
use super::producer::request;
use super::workload::{SimRun, fetch_request, topic_name};
use ringlog_base::shared_names::DIR_MOVE_RATE_KEY;
use ringlog_base::{ShardId, join_all};
use ringlog_cluster::{Command, ConfigEdit, ConfigTarget};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::{FetchResponse, ProduceResponse};
use std::ops::Range;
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

/// Creates a topic with small segments.
async fn create(run: &SimRun, partitions: i32) {
    let settings = [("segment.ms", "1".to_owned()), ("retention.ms", "-1".to_owned())];
    create_with(run, &topic_name(0), partitions, &settings).await;
}

/// Creates a topic, and divides the records among its partitions. Each record has a key of its own.
async fn fill(run: &SimRun, partitions: i32) {
    create(run, partitions).await;
    for (key, partition) in (0..RECORDS).zip((0..partitions).cycle()) {
        assert_eq!(append(run, partition, key..key + 1, RECORD_BYTES).await, 0);
    }
}

/// Appends a batch with a record for each key, and returns the error code.
async fn append(run: &SimRun, partition: i32, keys: Range<u64>, value_bytes: usize) -> i16 {
    let mut batch = BatchBuilder::new(Codec::None, 1);
    for key in keys {
        batch = batch.record(1, Some(&key.to_be_bytes()), Some(&vec![0; value_bytes]));
    }
    let request = request((0, partition), &batch.build(), -1);
    let response: ProduceResponse = run.client().await.call(PRODUCE, &request).await.expect("a response");
    response.responses[0].partition_responses[0].error_code
}

/// The partitions on the first disk.
async fn on_first_disk(run: &SimRun) -> Vec<i32> {
    let logs = wait_for_moves(&run.exec, &run.node).await;
    logs.iter().filter(|it| it.dir == mount_point(0)).map(|it| it.place.1).collect()
}

async fn wait_for_compactions(run: &SimRun, count: u64) {
    let until = run.exec.now() + Duration::from_secs(120);
    while run.node.total(|it| it.compactions_total.get()) < count {
        assert!(run.exec.now() < until, "compaction doesn't end");
        run.exec.sleep(Duration::from_millis(100)).await;
    }
}

async fn enable_compaction(run: &SimRun) {
    let topic = run.node.logs().first().expect("the topic has logs").topic;
    set(run, ConfigTarget::Topic(topic), ("cleanup.policy", "compact")).await;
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
            enable_compaction(&run).await;
            let began = run.exec.now();
            wait_for_compactions(&run, partitions.unsigned_abs().into()).await;
            let bytes = run
                .node
                .total(|it| it.compaction_read_bytes_total.get() + it.compaction_written_bytes_total.get());
            assert_near_rate(bytes, run.exec.now() - began);
        });
    });
}

#[test]
fn one_compaction_run_gets_more_memory_for_keys_than_a_sixteenth() {
    const KEYS: u64 = 10_000;
    Seeds::new(1, 4).run(|seed| {
        let run = server(seed);
        run.run_to_end(async {
            run.node.start().await;
            create(&run, 1).await;
            for first in (0..KEYS).step_by(1000) {
                assert_eq!(append(&run, 0, first..first + 1000, 1).await, 0);
                run.exec.sleep(Duration::from_millis(5)).await;
            }
            enable_compaction(&run).await;
            wait_for_compactions(&run, 1).await;
            run.exec.sleep(Duration::from_secs(30)).await;
            assert_eq!(run.node.total(|it| it.compactions_total.get()), 1);
        });
    });
}

#[test]
fn a_disk_has_two_moves_at_a_time() {
    Seeds::new(1, 8).run(|seed| {
        let run = server(seed);
        run.node.add_disks(2);
        run.run_to_end(async {
            run.node.start().await;
            fill(&run, SHARDS.into()).await;
            set(&run, ConfigTarget::Brokers, (DIR_MOVE_RATE_KEY, &RATE.to_string())).await;
            for (nth, partition) in on_first_disk(&run).await.into_iter().enumerate() {
                let (place, target) = ((topic_name(0), partition), mount_point(1 + nth % 2));
                assert_eq!(begin_move(&run.exec, &run.node, &place, &target).await, Some(0));
            }
            run.exec.sleep(Duration::from_millis(700)).await;
            let dirs = run.node.log_dirs();
            let has_copied =
                |shard: &u16| dirs.all().iter().any(|dir| dir.share(ShardId(*shard)).moved_bytes.get() > 0);
            assert_eq!((0..SHARDS).filter(has_copied).count(), 2);
            assert!(on_first_disk(&run).await.is_empty());
        });
    });
}

#[test]
fn moves_to_a_hung_disk_do_not_hold_up_the_moves_between_healthy_disks() {
    Seeds::new(1, 8).run(|seed| {
        let run = server(seed);
        run.node.add_disks(2);
        run.run_to_end(async {
            run.node.start().await;
            fill(&run, SHARDS.into()).await;
            set(&run, ConfigTarget::Brokers, (DIR_MOVE_RATE_KEY, &RATE.to_string())).await;
            let partitions = on_first_disk(&run).await;
            for (&partition, dir) in partitions.iter().zip([2, 2, 1]) {
                let place = (topic_name(0), partition);
                assert_eq!(begin_move(&run.exec, &run.node, &place, &mount_point(dir)).await, Some(0));
                run.exec.sleep(Duration::from_millis(50)).await;
            }
            run.node.disks()[2].inject_fault(0, DiskFault::Stalls);
            run.exec.sleep(Duration::from_secs(15)).await;
            let logs = locate(&run.exec, &run.node).await.expect("the broker serves");
            assert!(
                logs.iter()
                    .any(|it| it.place.1 == partitions[2] && it.dir == mount_point(1) && !it.is_future)
            );
        });
    });
}

#[test]
fn a_small_log_is_compacted_while_large_logs_wait_for_each_other() {
    Seeds::new(1, 4).run(|seed| {
        let run = server(seed);
        run.run_to_end(async {
            run.node.start().await;
            create(&run, 3).await;
            for key in 0..2 * RECORDS {
                assert_eq!(append(&run, (key % 2 == 0).into(), key..key + 1, RECORD_BYTES).await, 0);
            }
            enable_compaction(&run).await;
            for _ in 0..2 {
                run.exec.sleep(Duration::from_secs(1)).await;
                assert_eq!(append(&run, 2, 0..1, 1).await, 0);
            }
            run.exec.sleep(Duration::from_secs(5)).await;
            assert_eq!(run.node.total(|it| it.compactions_total.get()), 1);
            wait_for_compactions(&run, 3).await;
        });
    });
}

#[test]
fn a_hang_that_one_shard_has_found_holds_for_all() {
    Seeds::new(1, 8).run(|seed| {
        let run = server(seed);
        run.node.add_disks(1);
        run.run_to_end(async {
            run.node.start().await;
            fill(&run, SHARDS.into()).await;
            let partitions = on_first_disk(&run).await;
            run.exec.sleep(Duration::from_secs(5)).await;
            run.node.disk().inject_fault(0, DiskFault::Stalls);
            assert_ne!(append(&run, partitions[0], 0..1, 1).await, 0);
            run.exec.sleep(Duration::from_millis(1500)).await;
            let began = run.exec.now();
            for &partition in &partitions {
                assert_ne!(append(&run, partition, 0..1, 1).await, 0);
            }
            assert!(run.exec.now() - began < Duration::from_millis(100), "each producer has waited again");
            run.node.disk().clear_fault();
            run.exec.sleep(Duration::from_secs(5)).await;
            for &partition in &partitions {
                assert_eq!(append(&run, partition, 0..1, 1).await, 0);
            }
        });
    });
}

#[test]
fn a_slow_disk_that_ends_the_commits_of_other_shards_does_not_hang() {
    Seeds::new(1, 8).run(|seed| {
        let run = server(seed);
        run.node.add_disks(1);
        run.run_to_end(async {
            run.node.start().await;
            create_with(&run, &topic_name(0), SHARDS.into(), &[]).await;
            for partition in 0..SHARDS.into() {
                assert_eq!(append(&run, partition, 0..1, 1).await, 0);
            }
            let produce = async |(nth, partition): (u32, i32)| {
                run.exec.sleep(nth * Duration::from_millis(300)).await;
                for _ in 0..3 {
                    assert_eq!(append(&run, partition, 0..1, 1).await, 0);
                    // Flushes slow down only now. A first flush of 3 s would count as a hang, because no shard commits meanwhile.
                    run.node.disk().slow_down_flushes(Duration::from_secs(3));
                }
            };
            let partitions = on_first_disk(&run).await;
            run.node.disk().slow_down_flushes(Duration::from_secs(2));
            join_all((0..).zip(partitions).map(produce)).await;
        });
    });
}

fn assert_near_rate(bytes: u64, time: Duration) {
    let rate = bytes * 1000 / u64::try_from(time.as_millis()).expect("a short time");
    assert!((RATE * 3 / 4..RATE * 5 / 4).contains(&rate), "{bytes} bytes took {time:?}");
}

#[test]
fn a_busy_partition_borrows_the_cache_of_idle_shards() {
    let run = server(0);
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        let equal_share = run.node.conf().memory.tail_cache_bytes / usize::from(SHARDS);
        let records = (equal_share / RECORD_BYTES) as u64;
        for key in 0..records {
            assert_eq!(append(&run, 0, key..key + 1, RECORD_BYTES).await, 0);
            run.exec.sleep(Duration::from_millis(50)).await;
        }
        let (client, before, mut offset) = (run.client().await, run.node.disk().read_bytes(), 0);
        while offset < records.cast_signed() {
            let fetch = fetch_request(&run.exec, &topic_name(0), 0, offset);
            let response: FetchResponse = client.call(FETCH, &fetch).await.expect("a response");
            offset = next_offset(&response.responses[0].partitions[0]).unwrap_or(offset);
        }
        assert_eq!(run.node.disk().read_bytes(), before);
    });
}

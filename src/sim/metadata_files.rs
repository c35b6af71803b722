//! A node flushes the files of its metadata before it relies on them, and notices their damage. `disk::flushes` explains
//! the patterns.

use super::admin::create_with;
use super::broker::ProcessEnd;
use super::disk::{Disk, DiskFault};
use super::exec::Exec;
use super::workload::{SimRun, topic_name};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_io::FileSystem;
use std::path::Path;
use std::time::Duration;

/// Checks the first start of a single broker. Then kills the broker, removes a file, and checks the next start.
fn start_twice(durability: &str, removed: &str, first: impl Fn(&Disk), second: impl Fn(&Disk)) {
    let (exec, mut layers) = (Exec::new(1), ConfigLayers::default());
    layers.set("durability", durability, ValueSource::Flag("the run".to_owned()));
    let run = SimRun::new(&exec, layers);
    let (node, disk) = (&run.node, run.node.disk());
    let start = async || {
        disk.record_steps();
        node.start().await;
        exec.sleep(Duration::from_millis(100)).await;
    };
    run.run_to_end(async {
        start().await;
        first(&disk);
        node.end_now(ProcessEnd::Kill);
        disk.remove(Path::new(removed)).await.unwrap();
        disk.forget_flushes("./metadata.journal*");
        start().await;
        second(&disk);
    });
}

#[test]
fn a_node_flushes_its_metadata_before_it_relies_on_it() {
    let first = |disk: &Disk| {
        disk.before("create ./metadata.history.new").assert_lacks("name of ./metadata.journal*");
        disk.unflushed().assert_lacks("* ./metadata.*");
    };
    start_twice("durable", "./metadata.history", first, |disk| {
        disk.before("write ./metadata.*").assert_lacks("* ./metadata.journal*");
        disk.before("rename ./metadata.history.new");
        disk.unflushed().assert_lacks("* ./metadata.*");
    });
}

/// A single broker stores its epoch only with `durability = replicated`.
#[test]
fn a_broker_flushes_its_epoch() {
    let is_flushed = |disk: &Disk| {
        disk.before("create ./broker.epoch");
        disk.unflushed().assert_lacks("* ./broker.epoch");
    };
    start_twice("replicated", "./broker.epoch", is_flushed, is_flushed);
}

/// The storage engine flushes the same directory first, but only if it has room for its manifest.
#[test]
fn a_node_with_a_full_disk_flushes_the_names_of_its_metadata() {
    let exec = Exec::new(1);
    let run = SimRun::new(&exec, ConfigLayers::default());
    let (node, disk) = (&run.node, run.node.disk());
    run.run_to_end(async {
        node.start().await;
        node.end_now(ProcessEnd::Kill);
        disk.forget_flushes("");
        disk.record_steps();
        disk.inject_fault(0, DiskFault::Full(u64::MAX));
        or(node.start(), exec.sleep(Duration::from_secs(1))).await;
        disk.before("write ./metadata.journal*").assert_lacks("name of ./metadata.journal*");
    });
}

/// Runs a test on a broker with one shard and one topic. The disk records its operations from the start of the test.
fn with_topic(test: impl AsyncFnOnce(&SimRun, &Disk)) {
    let run = SimRun::new(&Exec::new(1), ConfigLayers::default());
    run.node.shards.set(1);
    run.run_to_end(async {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        run.exec.sleep(Duration::from_secs(1)).await;
        run.node.disk().record_steps();
        test(&run, &run.node.disk()).await;
    });
}

async fn first_block(disk: &Disk, path: &str) -> Bytes {
    disk.open(Path::new(path)).await.unwrap().read(0, BLOCK_BYTES).await.unwrap()
}

/// Flips a bit near the start of a file. Returns the first block as it was before.
async fn flip_bit(disk: &Disk, path: &str) -> Bytes {
    let (sound, mut block) = (first_block(disk, path).await, disk.alloc(BLOCK_BYTES));
    block.bytes_mut().copy_from_slice(&sound);
    block.bytes_mut()[13] ^= 1;
    disk.open(Path::new(path)).await.unwrap().write_durable(0, &block.seal(BLOCK_BYTES)).await.unwrap();
    sound
}

#[test]
fn a_running_node_repairs_one_copy_of_its_metadata_before_the_other_is_damaged() {
    with_topic(async |run, disk| {
        flip_bit(disk, "./metadata.journal.copy").await;
        run.exec.sleep(Duration::from_secs(60)).await;
        disk.unflushed().assert_lacks("name of ./metadata.journal*");
        run.node.end_now(ProcessEnd::Kill);
        disk.remove(Path::new("./metadata.journal")).await.unwrap();
        disk.before("rename ./metadata.journal*");
        run.node.start().await;
        assert_eq!(run.node.replicas().len(), 1);
    });
}

#[test]
fn a_damaged_history_is_written_again() {
    with_topic(async |run, disk| {
        run.node.end_now(ProcessEnd::Kill);
        let sound = flip_bit(disk, "./metadata.history").await;
        or(run.node.start(), run.exec.sleep(Duration::from_secs(10))).await;
        run.exec.sleep(Duration::from_secs(1)).await;
        assert_eq!(first_block(disk, "./metadata.history").await, sound);
    });
}

/// A log without a mark passes for one that was never created, so its loss wouldn't be reported.
#[test]
fn the_marks_of_created_logs_are_durable_before_they_count() {
    with_topic(async |run, disk| {
        create_with(run, &topic_name(1), 1, &[]).await;
        run.exec.sleep(Duration::from_secs(1)).await;
        disk.before("create ./created/*");
        disk.unflushed().assert_lacks("name of ./created/*");
        run.node.end_now(ProcessEnd::Kill);
        disk.remove_dir(Path::new("./created")).await.unwrap();
        disk.record_steps();
        run.node.start().await;
        disk.before("create ./created/*/complete").assert_lacks("name of ./created/*/*");
    });
}

#[test]
fn the_marks_do_not_count_as_complete_if_one_has_found_no_space() {
    let mut failed_marks = 0;
    for operations in 0..16 {
        with_topic(async |run, disk| {
            disk.inject_fault(operations, DiskFault::Full(1));
            create_with(run, &topic_name(1), 1, &[]).await;
            run.exec.sleep(Duration::from_secs(5)).await;
            let mut names = disk.list(Path::new("./created/0-of-1")).await.unwrap();
            let is_complete = names.extract_if(.., |name| name == "complete").count() == 1;
            assert_eq!((run.node.logs().len(), is_complete), (2, names.len() == 2), "{operations}");
            disk.unflushed().assert_lacks("name of ./created/*");
            failed_marks += u32::from(!is_complete);
        });
    }
    assert!(failed_marks > 0);
}

//! A node flushes the files of its metadata before it relies on them. `disk::flushes` explains the patterns.

use super::broker::ProcessEnd;
use super::disk::{Disk, DiskFault};
use super::exec::Exec;
use super::workload::SimRun;
use futures_lite::future::or;
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_io::Files;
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
        first(disk);
        node.end_now(ProcessEnd::Kill);
        disk.remove(Path::new(removed)).await.unwrap();
        disk.forget_flushes("./metadata.journal*");
        start().await;
        second(disk);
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

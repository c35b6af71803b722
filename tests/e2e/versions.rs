//! A broker refuses a cluster whose `metadata.version` is too low. `ci/ops/upgrade` tests the supported upgrade.
#![expect(clippy::disallowed_methods, reason = "the test edits the files of a stopped broker")]

use crate::broker::{Launch, TestDir, wait_for};
use ringlog_base::NodeId;
use ringlog_quorum::{LogContent, LogEntry, encode_log, read_log};

/// The code of `MetadataRecord::Version`.
const VERSION: u8 = 40;

#[test]
fn a_cluster_of_version_33_is_refused_until_its_version_is_raised() {
    let scratch = TestDir::new("old-version");
    let (launch, dir) = (Launch::new(&scratch).shards(1), scratch.0.join("data"));
    launch.start().stop();
    let files = ["metadata.journal", "metadata.journal.copy", "clean-shutdown"].map(|name| dir.join(name));
    let read = || files.each_ref().map(|file| std::fs::read(file).unwrap());
    let write = |log: &LogContent| {
        files[..2].iter().for_each(|file| std::fs::write(file, encode_log(log, NodeId(1))).unwrap());
    };
    let mut log = read_log(&read()[0].clone().into(), NodeId(1)).unwrap();
    let first = log.entries.iter_mut().find(|entry| !entry.data.is_empty()).unwrap();
    // An entry begins with the number of its records plus one.
    let mut records = first.data.to_vec();
    assert_eq!(records[1..4], [VERSION, 0, 36]);
    records[3] = 33;
    first.data = records.into();
    write(&log);

    let (before, mut child) = (read(), launch.spawn());
    wait_for("the refusal", || child.try_wait().unwrap());
    assert!(!child.wait().unwrap().success());
    assert!(launch.output().contains("the cluster has metadata.version 33"), "{}", launch.output());
    assert!(read() == before, "the refused start has changed a file");

    let (index, data) = (log.entries.last().unwrap().index + 1, vec![2, VERSION, 0, 34].into());
    log.entries.push(LogEntry { index, term: log.term, data, members: None });
    write(&log);
    launch.start().stop();
    let log = read_log(&read()[0].clone().into(), NodeId(1)).unwrap();
    let next = log.entries.iter().find(|entry| entry.index > index && !entry.data.is_empty()).unwrap();
    assert_eq!(next.data[1..4], [VERSION, 0, 35], "version 34 is raised before any other change");
}

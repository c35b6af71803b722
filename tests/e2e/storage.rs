//! `ringlog cluster erase` and `give-up`, judged by the files of a real broker.

use crate::broker::{Launch, TestDir, wait_for};
use crate::commands::Cluster;
use ringlog_base::ErrorCode;
use ringlog_wire::generated::{ListGroupsRequest, ListGroupsResponse};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MARKER: &str = "a-record-to-find-on-the-disk";

fn files_with_marker(dir: &Path) -> Vec<PathBuf> {
    let found =
        Command::new("grep").args(["-rlaF", MARKER]).arg(dir.join("data")).output().expect("grep runs");
    String::from_utf8_lossy(&found.stdout).lines().map(PathBuf::from).collect()
}

fn with_admin(cluster: &Cluster, command: &str) -> String {
    format!("{command} --admin {}", cluster.broker.admin_address())
}

#[test]
fn erase_succeeds_only_when_no_file_has_a_deleted_record() {
    let scratch = TestDir::new("erase");
    let (dir, cluster) = (scratch.0.clone(), Cluster::start_in(scratch, &|launch| launch));
    for (topic, value) in [("deleted", MARKER), ("kept", "one"), ("trimmed", MARKER)] {
        cluster.expect(&format!("topic create {topic} --partitions 1"), "");
        cluster.expect(&format!("produce {topic}"), &format!("{value}\ntwo\n"));
    }
    cluster.expect("topic delete deleted", "");
    cluster.expect("topic delete-records trimmed --before 1", "");
    let said = cluster.refused(&with_admin(&cluster, "cluster erase 1 2"));
    assert!(
        said.contains("the oldest segment of trimmed-0") && said.contains("broker 2 doesn't run"),
        "{said}"
    );
    assert!(!files_with_marker(&dir).is_empty());
    cluster.expect("produce trimmed", MARKER);
    cluster.expect("topic delete-records trimmed --before latest", "");
    cluster.expect(&with_admin(&cluster, "cluster erase"), "");
    assert_eq!(files_with_marker(&dir), [] as [PathBuf; 0]);
    assert_eq!(cluster.expect("consume kept --stop-at-end", ""), "one\ntwo\n");
    assert!(!cluster.expect("config describe --broker 1", "").contains("storage.erase"));
    cluster.expect("config alter --broker 1 --unset storage.erase.request", "");
    assert!(
        cluster.refused("config alter --broker 1 --set storage.erase.request=1").contains("storage.erase")
    );
}

#[test]
fn only_the_operator_gives_up_the_records_of_a_missing_file() {
    let scratch = TestDir::new("give-up");
    let (dir, cluster) = (scratch.0.clone(), Cluster::start_in(scratch, &|launch| launch));
    cluster.expect("topic create t --partitions 1", "");
    cluster.expect("produce t", &format!("{MARKER}\ntwo\n"));
    assert!(cluster.refused(&with_admin(&cluster, "cluster give-up 1")).contains("no missing file"));
    let scratch = cluster.stop();
    let file = files_with_marker(&dir).remove(0);
    #[expect(clippy::disallowed_methods, reason = "the test takes a file from a stopped broker")]
    fs::remove_file(&file).expect("the file exists");
    let cluster = Cluster::start_in(scratch, &|launch| launch);
    let doctor =
        || String::from_utf8(cluster.run(&with_admin(&cluster, "doctor --json"), "").stdout).expect("text");
    wait_for("the file's name", || doctor().contains(file.file_name()?.to_str()?).then_some(()));
    let preview = cluster.expect(&with_admin(&cluster, "cluster give-up 1 --dry-run"), "");
    assert!(preview.contains("offsets 0 to 1 of t-0") && !doctor().contains("records_lost"), "{preview}");
    cluster.expect(&with_admin(&cluster, "cluster give-up 1"), "");
    assert!(doctor().contains("Records are lost: offsets 0 to 1 of t-0"));
    cluster.expect("produce t", "three\n");
    cluster.expect("group reset g --topic t --to earliest", "");
    assert_eq!(cluster.json("group lag g")["lag"], 1, "lost records don't wait");
    assert_eq!(cluster.expect("consume t --stop-at-end", ""), "three\n");
}

#[test]
fn no_list_passes_for_complete_while_a_log_of_groups_is_missing() {
    let scratch = TestDir::new("missing-groups");
    let one_partition = |launch: Launch| launch.set("offsets.topic.num.partitions", 1);
    let (dir, cluster) = (scratch.0.clone(), Cluster::start_in(scratch, &one_partition));
    cluster.expect("topic create t --partitions 1", "");
    cluster.expect("produce t", "one\n");
    cluster.expect(&format!("consume t --group {MARKER} --from earliest -n 1"), "");
    let scratch = cluster.stop();
    let folder = files_with_marker(&dir).into_iter().find(|it| it.extension().is_some_and(|it| it == "seg"));
    let folder = folder.expect("a stop sorts a small journal").with_file_name("");
    #[expect(clippy::disallowed_methods, reason = "the test takes a folder from a stopped broker")]
    fs::rename(folder, dir.join("away")).expect("the folder exists");
    let cluster = Cluster::start_in(scratch, &one_partition);
    assert!(cluster.refused("cluster health").contains("1 of 2 partitions need attention"));
    let listed: ListGroupsResponse =
        cluster.broker.client().call((16, 0), &ListGroupsRequest::default()).expect("an answer");
    assert_eq!(listed.error_code, ErrorCode::CoordinatorNotAvailable.code());
}

#[test]
fn commands_that_erase_at_the_same_time_both_succeed() {
    let cluster = Cluster::start("erase-twice");
    let erase = || cluster.expect(&with_admin(&cluster, "cluster erase"), "");
    std::thread::scope(|scope| {
        scope.spawn(erase);
        erase();
    });
}

//! Runs a real broker with a folder as its object store. `ci/faults/tiering` has the tests with servers.
#![expect(clippy::disallowed_methods, reason = "the test damages an object of the store")]

use crate::broker::{Launch, TestDir, binary, wait_for};
use crate::commands::Cluster;
use ringlog_base::ErrorCode;
use std::process::Command;

const EARLIEST_LOCAL: i64 = -4;

struct Store(TestDir);

impl Store {
    fn url(&self) -> String {
        format!("file://{}", self.0.0.display())
    }

    fn start(&self, scratch: TestDir) -> Cluster {
        Cluster::start_in(scratch, &|launch: Launch| {
            launch
                .set("remote.storage.url", self.url())
                .set("remote.upload.interval.ms", 200)
                .set("offsets.topic.num.partitions", 1)
        })
    }

    /// Returns the command's output, or its error output if it fails.
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let ran = Command::new(binary())
            .args(arguments)
            .args(["--set", &format!("remote.storage.url={}", self.url())])
            .output()
            .expect("the command starts");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if ran.status.success() { Ok(text(ran.stdout)) } else { Err(text(ran.stderr)) }
    }
}

#[test]
fn a_file_that_is_silent_about_tiering_leaves_it_on() {
    let (store, files) = (Store(TestDir::new("tiering-apply-store")), TestDir::new("tiering-apply-files"));
    let cluster = Cluster::start_in(TestDir::new("tiering-apply"), &|launch: Launch| {
        launch.set("remote.storage.url", store.url()).set("remote.storage.new.topics", true)
    });
    let file = files.0.join("cluster.toml");
    std::fs::write(&file, "[[topic]]\nname = 't'\n").unwrap();
    assert_eq!(
        [(); 2].map(|()| cluster.json(&format!("apply {}", file.display()))["applied"].clone()),
        [1, 0]
    );
    assert!(cluster.expect("export", "").contains("remote.storage.enable"));
}

#[test]
fn records_that_have_left_the_disk_are_read_and_restored() {
    let (store, new) = (Store(TestDir::new("tiering-store")), TestDir::new("tiering-new"));
    assert!(store.run(&["store", "check"]).unwrap().contains("no cluster owns"));
    let old = store.start(TestDir::new("tiering-old"));
    old.expect(
        "topic create t --partitions 1 --set remote.storage.enable=true --set local.retention.ms=1",
        "",
    );
    old.expect("produce t", "one\ntwo\n");
    let mut client = old.broker.client();
    wait_for("the disk is freed", || (client.list_offset("t", 0, EARLIEST_LOCAL).ok()?.1 == 2).then_some(()));
    assert_eq!(
        [-2, -1, 0].map(|it| client.list_offset("t", 0, it).unwrap()),
        [0, 2, 0].map(|it| (ErrorCode::None, it))
    );
    assert_eq!(old.expect("consume t --from earliest --stop-at-end", ""), "one\ntwo\n");
    for (setting, why) in [
        ("remote.storage.enable=false", "delete.on.disable"),
        ("remote.log.copy.disable=true", "must be -2"),
        ("local.retention.ms=-1", "must not be more"),
        ("cleanup.policy=compact", "as a whole"),
    ] {
        assert!(old.refused(&format!("config alter --topic t --set {setting}")).contains(why), "{setting}");
    }

    let off = "config alter --topic t --set remote.storage.enable=false --set remote.log.delete.on.disable=true --dry-run";
    assert!(old.expect(off, "").contains("in the object store, including the only copy of"));

    assert!(old.expect("topic delete t --dry-run", "").contains("in the object store"));

    let dir = new.0.join("data").display().to_string();
    assert!(store.run(&["restore", "--data-dir", &dir]).unwrap_err().contains("still runs"));
    old.broker.kill();
    store.run(&["restore", "--rehearse", "--max-age", "1h"]).unwrap();
    assert!(store.run(&["restore", "--rehearse", "--max-age", "0s"]).unwrap_err().contains("older than"));
    store.run(&["restore", "--take-over", "--data-dir", &dir]).unwrap();
    let new = store.start(new);
    let mut client = new.broker.client();
    wait_for("the topic is back", || (client.list_offset("t", 0, -1).ok()?.1 == 2).then_some(()));
    new.expect("produce t", "three\n");
    assert_eq!(new.expect("consume t --from earliest --stop-at-end", ""), "one\ntwo\nthree\n");
    new.broker.stop();

    store.run(&["store", "verify"]).unwrap();
    std::fs::remove_dir_all(store.0.0.join("data")).unwrap();
    assert!(store.run(&["store", "verify"]).unwrap_err().contains("t-0, the index: the store lacks"));
}

#[test]
fn a_large_block_with_a_changed_byte_is_uploaded_again_before_its_segment_goes() {
    let store = Store(TestDir::new("tiering-changed-store"));
    let cluster = store.start(TestDir::new("tiering-changed"));
    let value = format!("{}\n", "x".repeat(500_000));
    cluster.expect("topic create t --partitions 1 --set remote.storage.enable=true", "");
    cluster.expect("produce t", &value);
    let (path, mut bytes) = wait_for("the block is uploaded", || {
        let paths = std::fs::read_dir(store.0.0.join("data")).ok()?.flatten().map(|it| it.path());
        let mut objects = paths.filter_map(|path| Some((std::fs::read(&path).ok()?, path)));
        let (bytes, path) =
            objects.find(|(it, path)| it.len() > value.len() && !path.to_string_lossy().contains('#'))?;
        Some((path, bytes))
    });
    bytes[250_000] ^= 1;
    std::fs::write(path, bytes).unwrap();
    cluster.expect("config alter --topic t --set local.retention.ms=1 --yes", "");
    let mut client = cluster.broker.client();
    wait_for("the disk is freed", || (client.list_offset("t", 0, EARLIEST_LOCAL).ok()?.1 == 1).then_some(()));
    assert!(cluster.expect("consume t --from earliest --stop-at-end", "") == value);
}

#[cfg(not(feature = "cloud"))]
#[test]
fn a_build_without_the_clouds_names_its_flag_and_touches_nothing() {
    let dir = TestDir::new("tiering-no-cloud");
    let data = dir.0.join("data");
    for command in [&["start"][..], &["check"], &["store", "check"]] {
        let mut program = Command::new(binary());
        program.args(command).args(["--set", "remote.storage.url=s3://logs/prod", "--data-dir"]).arg(&data);
        let ran = program.output().expect("the command starts");
        let names_flag = String::from_utf8_lossy(&ran.stderr).contains("--features cloud");
        assert!(names_flag && !ran.status.success() && !data.exists(), "{ran:?}");
    }
}

#[cfg(feature = "slow-tests")]
#[test]
fn the_registry_lists_nothing_until_a_restore_is_complete() {
    use crate::registry::{Client, with_registry};
    let (store, new) = (Store(TestDir::new("tiering-halfway-store")), TestDir::new("tiering-halfway-new"));
    let old = store.start(TestDir::new("tiering-halfway-old"));
    old.expect("topic create t --partitions 1 --set remote.storage.enable=true", "");
    wait_for("the backup", || store.run(&["restore", "--rehearse"]).ok());
    old.kill();
    let dir = new.0.join("data").display().to_string();
    #[expect(clippy::disallowed_types, reason = "a plain socket finds a free port")]
    let peer = std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).unwrap();
    let settings = [
        format!("--set=peer.listen={peer}"),
        format!("--set=coordinator.voters=1@{peer}"),
        "--set=cluster.id=R8bQ1lFhTSmZ0gqYc2m4Zw".to_owned(),
    ];
    let settings = settings.each_ref().map(String::as_str);
    store
        .run(&[&["restore", "--take-over", "--brokers", "2", "--data-dir", &dir], &settings[..]].concat())
        .unwrap();
    let new = Cluster::start_in(new, &|launch| {
        settings.into_iter().fold(with_registry(launch), Launch::arg).set("remote.storage.url", store.url())
    });
    assert_eq!(Client::new(&new.broker).call("GET /subjects", &serde_json::Value::Null).0, 503);
}

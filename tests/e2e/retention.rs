//! What the commands say about tiered topics and copies, and which new topics are tiered.

use crate::broker::{Launch, TestDir, wait_for};
use crate::commands::Cluster;
use ringlog_wire::generated::alter_configs_request::AlterConfigsResource;
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::{AlterConfigsRequest, AlterConfigsResponse, MetadataRequest, MetadataResponse};
use serde_json::Value;

fn tiering_all(name: &str) -> Cluster {
    Cluster::start_in(TestDir::new(name), &|launch: Launch| {
        launch.set("remote.storage.new.topics", true).set("remote.upload.interval.ms", 200)
    })
}

/// Waits until the description of a topic meets a condition.
fn described(cluster: &Cluster, topic: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let describe =
        || serde_json::from_slice(&cluster.run(&format!("topic describe {topic} --json"), "").stdout).ok();
    wait_for("the description", || describe().filter(&holds))
}

#[test]
fn each_way_to_delete_tiered_records_says_how_much_the_store_loses() {
    let cluster = tiering_all("retention-losses");
    cluster.expect("topic create t --partitions 1 --set local.retention.ms=1", "");
    cluster.expect("produce t", "one\ntwo\n");
    let topic = described(&cluster, "t", |it| it["partitions"][0]["first_local_offset"] == 2);
    let bytes = topic["in_store"].as_i64().filter(|bytes| *bytes > 0).expect("a size");
    assert_eq!(cluster.json("topic list")["topics"][0]["in_store"], bytes);
    let check = |command: &str| {
        let said = cluster.expect(&format!("{command} --dry-run"), "");
        assert!(
            said.contains(" 2 records") && said.contains(&format!(" {bytes} B in the object store")),
            "{command}: {said}"
        );
    };
    check("topic delete t");
    check("topic delete-records t --before latest");
    check("topic alter t --set retention.ms=1");
    check("topic alter t --set retention.bytes=0");
    check("topic alter t --unset remote.storage.enable --set remote.log.delete.on.disable=true");
    check("config alter --all-brokers --set log.retention.ms=1");
    check("config alter --broker 1 --set log.retention.bytes=0");
    assert!(
        cluster
            .expect("topic alter t --set local.retention.bytes=0 --dry-run", "")
            .contains("store keeps them")
    );
    cluster.expect("topic alter t --set retention.ms=-1", "");
    cluster.expect("config alter --all-brokers --set log.retention.ms=1", "");
    check("topic alter t --unset retention.ms");
    cluster.expect("topic alter t --set cleanup.policy= --unset retention.ms", "");
    check("topic alter t --set cleanup.policy=delete");
}

#[test]
fn new_topics_are_tiered_unless_they_are_internal_or_decline() {
    let cluster = tiering_all("retention-new");
    cluster.expect("topic create older", "");
    cluster.expect("config alter --all-brokers --set log.cleanup.policy=compact", "");
    cluster.expect("topic create plain --set remote.storage.enable=false", "");
    cluster.expect("topic create __transaction_state", "");
    cluster.expect("topic create table", "");
    let topics = Some(vec![MetadataRequestTopic { name: Some("auto".into()), ..Default::default() }]);
    let mut client = cluster.broker.client();
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    client.call::<MetadataResponse>((3, 9), &request).expect("a response");
    let resources = ["table", "older"]
        .map(|name| AlterConfigsResource {
            resource_type: 2,
            resource_name: name.into(),
            configs: Vec::new(),
        })
        .into();
    let replaced = client
        .call::<AlterConfigsResponse>((33, 1), &AlterConfigsRequest { resources, validate_only: false });
    let responses = replaced.expect("a response").responses;
    assert_eq!(responses[0].error_code, 0);
    assert!(responses[1].error_message.as_ref().is_some_and(|it| it.contains("Set its own cleanup.policy")));
    for (name, is_tiered) in
        [("auto", true), ("table", true), ("plain", false), ("__transaction_state", false)]
    {
        let topic = described(&cluster, name, |it| it["settings"][0]["value"] == "compact");
        assert_eq!(
            [topic["in_store"].is_i64(), topic["settings"][0]["source"] == "topic"],
            [is_tiered; 2],
            "{topic}"
        );
    }
}

#[test]
fn a_copy_is_marked_and_a_failover_says_what_expires_and_begins_the_uploads() {
    let source = Cluster::start_in(TestDir::new("retention-source"), &|it| {
        it.set("log.retention.check.interval.ms", 3_600_000)
    });
    let copy = tiering_all("retention-copy");
    for (topic, ms) in [("kept", -1), ("short", 1)] {
        source.expect(&format!("topic create {topic} --partitions 1 --set retention.ms={ms}"), "");
    }
    source.expect("produce kept", "one\n");
    copy.expect(&format!("mirror create m --source {}", source.broker.address), "");
    let has_record = |it: &Value| it["partitions"][0]["end_offset"] == 1;
    assert_eq!(described(&copy, "kept", has_record)["copied_by_mirror"], "m");
    // The source's next check of the retention is an hour away.
    source.expect("produce short", "one\n");
    described(&copy, "short", has_record);
    drop(source);
    assert_eq!(copy.json("topic list")["topics"][0]["copied_by_mirror"], "m");
    assert!(copy.expect("mirror delete m --delete-topics --dry-run", "").contains("kept: 1 record"));
    let said = copy.expect("mirror failover m --dry-run", "");
    assert!(said.contains("in topic short: records older than 1ms, which are now 1 record"), "{said}");
    assert!(
        copy.expect("mirror failover m --keep-expired", "").contains("the limits of topic short are removed")
    );
    described(&copy, "short", |it| it["in_store"].as_i64() > Some(0));
    assert_eq!(copy.expect("consume short --from earliest -n 1", ""), "one\n");
    assert!(described(&copy, "kept", |it| it["in_store"].as_i64() > Some(0))["copied_by_mirror"].is_null());
}

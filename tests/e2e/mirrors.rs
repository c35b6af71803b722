//! Runs `ringlog mirror` with two real brokers. `ci/compat/mirror` has the tests with Apache Kafka.

use crate::broker::wait_for;
use crate::commands::Cluster;
use serde_json::{Value, json};

/// A source with two records in the topic `t`, of which the group `g` has read one, and a cluster that has copied them.
fn pair(name: &str) -> (Cluster, Cluster) {
    let (source, copy) = (Cluster::start(&format!("{name}-source")), Cluster::start(name));
    for topic in ["t", "other"] {
        source.expect(&format!("topic create {topic} --partitions 1 --set retention.ms=30d"), "");
    }
    source.expect("produce t", "one\ntwo\n");
    source.expect("consume t --group g --from earliest -n 1", "");
    let definition = format!("m --source {} --exclude-topics other", source.broker.address);
    let plan = copy.json(&format!("mirror plan {definition}"));
    assert_eq!(
        plan["copies"],
        json!([{"would_copy": "topic", "name": "t"}, {"would_copy": "group", "name": "g"}])
    );
    assert!(plan["size"].as_i64() > Some(0) && plan["topics"][0]["replicas"] == 1, "{plan}");
    assert_eq!(copy.json("mirror status")["mirrors"], json!([]));
    copy.expect(&format!("mirror create {definition}"), "");
    wait_for("the copy", || (status(&copy)["partitions"][0]["copied_end"] == 2).then_some(()));
    (source, copy)
}

fn status(copy: &Cluster) -> Value {
    serde_json::from_slice(&copy.run("mirror status m --partitions --json", "").stdout).expect("valid JSON")
}

#[test]
fn a_promoted_topic_takes_writes_and_late_records_of_the_source_are_reported() {
    let (source, copy) = pair("mirror-promote");
    let refusal = String::from_utf8(copy.run("produce t", "early\n").stderr).expect("text");
    assert!(refusal.contains("read-only copy until the mirror m promotes it"), "{refusal}");
    assert!(copy.refused("config alter --topic t --set retention.ms=1h").contains("follow the source"));
    assert!(copy.refused("mirror delete m").contains("isn't promoted"));
    assert_eq!(copy.json("mirror verify m")["topics"][0]["equal_records"], 2);
    source.expect("consume t --group gone --from earliest -n 1", "");
    let has_offset = || String::from_utf8_lossy(&copy.run("group lag gone", "").stdout).contains("\nt ");
    wait_for("the offset is copied", || has_offset().then_some(()));
    source.expect("group delete gone", "");
    source.expect("topic create new --partitions 1", "");
    assert_eq!(copy.json("mirror promote m --quiet 10ms --timeout 4m")["promoted"], json!(["new", "t"]));
    assert!(!has_offset(), "the source has deleted the group");
    copy.expect("produce t", "three\n");
    assert_eq!(copy.expect("consume t --group g --stop-at-end", ""), "two\nthree\n");
    source.expect("produce t", "late\n");
    assert!(copy.refused("mirror verify m").contains("only the source has the offsets 2 to 2"));
    let is_reported = || status(&copy)["findings"].to_string().contains("came after the copy had ended");
    wait_for("the late record is reported", || is_reported().then_some(()));
    source.expect("topic alter t --partitions 2 --yes", "");
    let is_reported = || status(&copy)["findings"].to_string().contains("has added 1 partition");
    wait_for("the late partition is reported", || is_reported().then_some(()));
    copy.expect("mirror delete m", "");
    assert!(copy.expect("topic describe t", "").contains("30d"));
}

#[test]
fn no_command_succeeds_over_an_incomplete_copy() {
    let (source, copy) = pair("mirror-incomplete");
    assert_eq!(copy.json("mirror verify m --timeout 4m")["equal_groups"], 1);
    copy.expect("mirror pause m", "");
    wait_for("the pause", || status(&copy)["lag"].is_null().then_some(()));
    source.expect("produce t", "three\n");
    assert!(copy.refused("mirror verify m").contains("only the source has the offsets 2 to 2"));
    copy.expect("mirror resume m", "");
    copy.expect("topic create other --partitions 1", "");
    copy.expect("mirror alter m --exclude-topics none", "");
    wait_for("the omission", || {
        status(&copy)["other_subjects"].to_string().contains("left out").then_some(())
    });
    assert!(status(&copy)["lag"].is_null());
    copy.refused("mirror verify m --timeout 1s");
    for command in ["status m", "failover m", "promote m --quiet 10ms --timeout 1s"] {
        assert!(copy.refused(&format!("mirror {command}")).contains("--accept 'topic other'"), "{command}");
    }
    copy.expect("mirror alter m --exclude-topics other", "");
    copy.expect("mirror promote m --quiet 10ms --timeout 4m", "");

    let again = format!("mirror create m --source {} --exclude-topics other", source.broker.address);
    copy.refused(&again);
    assert_eq!(copy.json("mirror delete m --delete-topics")["promoted_topics_that_stay"], json!(["t"]));
    assert!(copy.refused(&again).contains("--accept 'topic t'"));
}

#[test]
fn without_its_source_a_mirror_can_only_fail_over() {
    let (source, copy) = pair("mirror-failover");
    let own = copy.run(&format!("mirror alter m --source {}", copy.broker.address), "");
    assert!(String::from_utf8_lossy(&own.stdout).contains("leads to this cluster"));
    drop(source);
    copy.expect("mirror alter m --throttle 1MB", "");
    assert!(copy.refused("mirror promote m --quiet 10ms --timeout 1s").contains("nothing was promoted"));
    assert!(copy.expect("mirror failover m --dry-run", "").contains("may be missing"));
    assert_eq!(status(&copy)["topics"][0]["state"], "copying");
    copy.expect("mirror failover m", "");
    copy.expect("produce t", "three\n");
    assert_eq!(copy.expect("consume t --from earliest --stop-at-end", ""), "one\ntwo\nthree\n");
}

#[test]
fn a_reversal_names_the_records_that_it_cuts_and_refuses_the_wrong_direction() {
    let (old, new) = pair("mirror-reverse");
    let reverse = |source: &Cluster| format!("mirror reverse m --source {}", source.broker.address);
    let refusal =
        |at: &Cluster, source| String::from_utf8(at.run(&reverse(source), "").stdout).expect("text");
    let records = |at: &Cluster| at.expect("consume t --from earliest --stop-at-end", "");
    assert!(refusal(&old, &new).contains("read-only copy at the source"));
    assert!(new.refused("mirror failover m").contains("the failover is refused"));
    new.expect("mirror failover m --force", "");
    old.expect("produce t", "lost\nlost too\n");
    old.expect("consume t --group g --stop-at-end", "");
    new.expect("produce t", "three\n");
    new.expect("consume t --group g --from earliest --stop-at-end", "");
    assert!(refusal(&new, &old).contains("hasn't taken it over"));
    let cuts =
        json!([{"topic": "t", "partition": 0, "first_lost": 2, "lost_offsets": 2, "copied_anew": null}]);
    assert_eq!(old.json(&format!("{} --dry-run", reverse(&new)))["cuts"], cuts);
    assert_eq!(records(&old), "one\ntwo\nlost\nlost too\n");
    let done = old.run(&reverse(&new), "");
    assert!(
        done.status.success() && String::from_utf8_lossy(&done.stderr).contains("t-0: 2 offsets (2 to 3)")
    );
    assert_eq!(old.json(&reverse(&new))["reversed"], json!([]), "the command can be repeated");
    new.expect("produce t", "four\n");
    old.expect("mirror promote m --quiet 10ms --timeout 4m", "");
    assert_eq!(records(&old), "one\ntwo\nthree\nfour\n");
    assert_eq!(old.expect("consume t --group g --stop-at-end", ""), "four\n");
    assert_eq!(new.json(&reverse(&old))["cuts"], json!([]));
    old.expect("produce t", "five\n");
    wait_for("the standby", || (status(&new)["partitions"][0]["copied_end"] == 5).then_some(()));
}

#[test]
fn a_replay_on_the_standby_changes_nothing() {
    let (source, copy) = pair("mirror-replay");
    source.expect("config alter --topic t --set errors.deadletterqueue.group.enable=true", "");
    source.expect("config alter --group w --set share.auto.offset.reset=earliest --set errors.deadletterqueue.topic.name=t", "");
    source.expect("consume t --share w -n 1", "");
    wait_for("the group is copied", || copy.run("group letters w", "").status.success().then_some(()));
    for command in ["group replay w", "group skip-letters w t:0@0"] {
        assert!(copy.refused(command).contains("t is a copy of the mirror m"), "{command}");
    }
    assert!(!copy.expect("group list", "").contains("w.replay"));
}

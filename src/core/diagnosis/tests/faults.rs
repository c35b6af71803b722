//! Faults of disks, brokers, clients and layouts that each have one rule.

use super::*;
use ringlog_metrics::condition::RACK_SETTING;

#[test]
fn a_condition_of_a_broker_names_the_broker_and_what_to_do() {
    let memory = Condition::MemoryFull { pool: "groups".into(), limit_bytes: GB };
    let unusable = Condition::DirUnusable { dir: "/d".into(), why: "read-only".into() };
    let refused = Condition::NotRegistered { why: "its ID is taken".into() };
    for (condition, kind, level, words) in [
        (Condition::DamageFound, Kind::Damage, Level::Warning, "replace the disk"),
        (Condition::LogDamaged { partition: "t-0".into() }, Kind::Damage, Level::Error, "t-0 on broker 2"),
        (Condition::CompactionStopped { logs: 3 }, Kind::CompactionStopped, Level::Warning, "3 logs"),
        (unusable, Kind::DiskFailed, Level::Error, "/d: read-only"),
        (memory, Kind::Memory, Level::Error, "group delete"),
        (refused, Kind::OutOfService, Level::Error, "its ID is taken"),
        (Condition::Starting, Kind::OutOfService, Level::Warning, "Broker 2 is starting"),
        (Condition::Stopping, Kind::OutOfService, Level::Warning, "Broker 2 is stopping"),
    ] {
        assert_eq!(only(&with(healthy(), 2, condition), kind, level, &[words]).brokers, [2]);
    }
}

#[test]
fn a_full_disk_is_worse_than_a_filling_one() {
    let free = |percent: u64| {
        with(
            healthy(),
            1,
            Condition::Disk { dir: "/d".into(), total_bytes: 100 * GB, free_bytes: percent * GB },
        )
    };
    assert_eq!(kinds(&free(10)), []);
    only(&free(9), Kind::DiskSpace, Level::Warning, &["almost full", "9 %"]);
    only(&free(4), Kind::DiskSpace, Level::Error, &["almost full", "4 %"]);
}

#[test]
fn a_broker_that_is_down_says_how_many_more_voters_may_fail() {
    let mut facts = down(healthy(), 3);
    only(&facts, Kind::NodeDown, Level::Warning, &["If one more voter fails"]);
    facts.layout.voters = vec![1, 2, 3, 4, 5];
    facts.nodes.extend([(4, Vec::new()), (5, Vec::new())]);
    only(&facts, Kind::NodeDown, Level::Warning, &["can lose 1 more"]);
}

#[test]
fn waiting_is_not_the_only_advice_if_all_brokers_of_a_leaderless_partition_run() {
    let mut facts = healthy();
    let partition = &mut facts.layout.topics[0].partitions[0];
    (partition.leader, partition.in_sync) = (None, Vec::new());
    only(&facts, Kind::NoLeader, Level::Error, &["t-0", "wait for the election", "elect --unclean"]);
}

#[test]
fn nodes_with_different_versions_are_listed() {
    let running = |last: &str| {
        let versions = (1..).zip(["1.0", "1.0", last]);
        versions.fold(healthy(), |facts, (id, version)| with(facts, id, Condition::Version(version.into())))
    };
    assert_eq!(kinds(&running("1.0")), []);
    only(&running("1.1"), Kind::Versions, Level::Warning, &["1.0 on nodes 1 and 2", "1.1 on node 3"]);
}

#[test]
fn a_group_that_rebalances_for_long_is_named() {
    let long = with(healthy(), 1, Condition::LongRebalance { group: "g".into(), for_ms: 90_000 });
    only(&long, Kind::GroupRebalancing, Level::Warning, &["rebalancing for 1m 30s", "group why g"]);
}

#[test]
fn a_failed_login_is_a_warning_when_it_repeats() {
    let key = IncidentKey { host: "10.0.0.7", what: "a wrong password", ..IncidentKey::default() };
    let failed =
        |times| with(healthy(), 1, incident(IncidentKind::LoginFailed, key, times, Pause::default()));
    only(&failed(1), Kind::ClientLogin, Level::Note, &[]);
    only(&failed(3), Kind::ClientLogin, Level::Warning, &["10.0.0.7", "can't log in: a wrong password"]);
}

#[test]
fn a_topic_that_needs_all_its_replicas_is_found_unless_it_has_only_one() {
    assert_eq!(kinds(&cluster(&[&[1]])), []);
    only(&cluster(&[&[1, 2]]), Kind::TopicSettings, Level::Note, &["alter t --set min.insync.replicas=1"]);
}

#[test]
fn replicas_in_one_rack_are_found_only_if_there_is_another_rack() {
    let in_racks = |racks: [&str; 3]| {
        let mut facts = cluster(&[&[1, 2], &[2, 3]]);
        facts.layout.topics[0].min_in_sync = 1;
        let rack = |value: &str| Condition::Setting { name: RACK_SETTING.into(), value: value.into() };
        (1..).zip(racks).fold(facts, |facts, (id, value)| with(facts, id, rack(value)))
    };
    assert_eq!([kinds(&in_racks(["a", "a", "a"])), kinds(&in_racks(["a", "b", "a"]))], [[], []]);
    only(&in_racks(["a", "a", "b"]), Kind::Racks, Level::Warning, &["of t-0 are in one rack"]);
}

#[test]
fn one_large_partition_among_small_ones_is_found() {
    let sized = |sizes: [u64; 3]| {
        let mut facts = cluster(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]);
        facts.layout.topics[0].partitions.iter_mut().zip(sizes).for_each(|(it, bytes)| it.bytes = bytes);
        facts
    };
    assert_eq!([kinds(&sized([GB, 2 * GB, GB])), kinds(&sized([0, 1000, 0]))], [[], []]);
    only(&sized([GB, 4 * GB, GB]), Kind::Uneven, Level::Warning, &["Partition 1 of topic t has 4 GB"]);
}

#[test]
fn a_new_broker_without_replicas_is_found() {
    let mut facts = cluster(&[&[1][..], &[2]].repeat(9));
    for id in 1..=3 {
        facts = with(facts, id, Condition::Setting { name: RACK_SETTING.into(), value: String::new() });
    }
    only(&facts, Kind::Uneven, Level::Warning, &["broker 3 only 0", "cluster balance"]);
}

#[test]
fn an_outdated_list_of_voters_is_reported() {
    let findings = |list: &str| {
        judge(&with(
            healthy(),
            3,
            Condition::Setting { name: "coordinator.voters".into(), value: list.into() },
        ))
    };
    assert!(findings("1,2,3").is_empty() && findings("1,2").is_empty());
    for list in ["3", "1,2,3,4"] {
        assert!(findings(list)[0].problem.contains("coordinator.voters is outdated on node 3"), "{list}");
    }
}

use super::*;
use crate::call::PartitionReport;
use crate::omissions::{self, RoundEvidence};
use ringlog_base::{LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicPartition};
use ringlog_cluster::{MetadataRecord, MirrorRules, MirrorSource, MirroredTopic, PartitionEntry};
use ringlog_conf::BrokerConf;

const TOPIC: TopicId = TopicId([1; 16]);

/// A cluster with a copy of one compacted topic.
fn cluster(phase: Phase) -> (ClusterState, Mirror) {
    let source = MirrorSource { bootstrap: Vec::new(), tls: None, login: None };
    let mirror = Mirror {
        name: "m".into(),
        source_cluster: "s".into(),
        source,
        rules: MirrorRules::default(),
        acls: Vec::new(),
        retired: Vec::new(),
    };
    let configs = [("cleanup.policy", "compact"), ("delete.retention.ms", "800000")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let entry = MirroredTopic {
        mirror: "m".into(),
        phase,
        skips_deleted: false,
        tombstones_after_ms: 0,
        partitions: vec![Default::default()],
    };
    let records = [
        MetadataRecord::Mirror(Box::new(mirror.clone())),
        MetadataRecord::Topic { id: TOPIC, name: "t".into(), configs },
        MetadataRecord::Partition {
            topic: TOPIC,
            entry: PartitionEntry::new(vec![NodeId(1)], vec![NodeId(1)]),
        },
        MetadataRecord::MirroredTopic { topic: TOPIC, entry },
    ];
    let mut state = ClusterState::new("c");
    records.iter().for_each(|it| state.apply(it));
    (state, mirror)
}

#[test]
fn a_failover_needs_a_report_that_the_backlog_is_copied() {
    let (mut state, mut mirror) = cluster(Phase::Copying);
    let mut entry = state.mirrored(TOPIC).unwrap().clone();
    (entry.partitions[0].backlog_end, mirror.rules.groups) = (5, ".*".into());
    state.apply(&MetadataRecord::Mirror(Box::new(mirror)));
    state.apply(&MetadataRecord::MirroredTopic { topic: TOPIC, entry });
    let errors = |log_end: Option<i64>| {
        let report = |(key, it)| Some((key, PartitionReport { log_end: log_end?, ..it }));
        let (reports, mut findings) =
            (reports(0).into_iter().filter_map(report).collect(), Findings::default());
        crate::holdback::find_unfinished_backlog(&state, "m", &reports, &mut findings);
        findings.into_list().len()
    };
    assert_eq!([None, Some(4), Some(5)].map(errors), [1, 1, 0]);
}

fn reports(tombstones_after_ms: i64) -> Reports {
    let partition = TopicPartition { topic: TOPIC, partition: PartitionIndex(0) };
    let report = PartitionReport {
        partition,
        leader_epoch: LeaderEpoch(0),
        log_end: 0,
        replicated_end: 0,
        source_end: 0,
        lag_ms: 0,
        tombstones_after_ms,
        last_producer: ProducerId(-1),
        open_transactions: Vec::new(),
        problem: None,
    };
    [(partition, report)].into()
}

fn errors(subjects: &[&str]) -> Findings {
    let mut found = Findings::default();
    subjects.iter().for_each(|it| found.error(it, "why"));
    found
}

#[test]
fn an_error_lasts_if_two_rounds_in_a_row_find_it() {
    let (cluster, mirror) = &cluster(Phase::Copying);
    let mut it = Supervision::new(cluster, mirror);
    assert_eq!(it.findings(), [not_compared()]);
    let mut round = |subjects| {
        it.publish(cluster, errors(subjects), &reports(0));
        Vec::from_iter(it.lasting_errors().map(|(it, is_stop)| format!("{} {is_stop}", it.subject)))
    };
    assert!(round(&["group a", "topic absent"]).is_empty());
    assert_eq!(round(&["group a", "group b", "topic absent"]), ["group a false", "topic absent true"]);
    assert_eq!(round(&["group b"]), ["group b false"]);
    assert_eq!((it.count(&[State::Unknown]), it.count(&[State::LeftOut, State::Complete])), (1, 0));
}

#[test]
fn a_group_that_fails_for_long_is_proposed_as_an_omission() {
    let (cluster, mirror) = &cluster(Phase::Copying);
    let mut it = Supervision::new(cluster, mirror);
    let proposes = |minutes| {
        let round = it.end_round(cluster, &mut errors(&["group a"]), Duration::from_mins(minutes));
        omissions::command(cluster, "m".into(), &[], &round, &RoundEvidence::default()).is_some()
    };
    assert_eq!([1, 15, 16].map(proposes), [false, false, true]);
}

#[test]
fn only_a_complete_round_lengthens_the_pause() {
    let (cluster, mirror) = &cluster(Phase::Copying);
    let it = Supervision::new(cluster, mirror);
    let pause = |subjects, seconds| {
        pause_after(&it.assess(cluster, errors(subjects)), Duration::from_secs(seconds)).as_secs()
    };
    assert_eq!([pause(&[], 0), pause(&[], 3), pause(&[], 99), pause(&["source"], 99)], [2, 15, 60, 2]);
}

#[test]
fn new_rules_need_a_new_supervisor_but_a_retired_topic_does_not() {
    let (cluster, mut mirror) = cluster(Phase::Copying);
    let it = Supervision::new(&cluster, &mirror);
    mirror.retired.push((TOPIC, "old".into()));
    assert!(it.works_for(&cluster, &mirror));
    mirror.rules.copies_acls = true;
    assert!(!it.works_for(&cluster, &mirror));
}

#[test]
fn a_proposal_ends_with_the_topic_that_fills_it() {
    let topic = |count| SourceTopic {
        name: "t".into(),
        id: TOPIC,
        replication_factor: 1,
        configs: SortedMap::new(),
        skips_deleted: false,
        partitions: vec![(LeaderEpoch(0), 0); count],
    };
    let changed = [1999, 5, 5000, 1000, 1000, 1].map(topic).into();
    assert_eq!(Vec::from_iter(proposals(changed).map(|it| it.len())), [2, 1, 2, 1]);
}

#[test]
fn tombstones_are_noted_in_steps_and_only_if_all_leaders_report() {
    let (cluster, _) = &cluster(Phase::Copying);
    let settings = EffectiveConf {
        startup: &BrokerConf::defaults(),
        all_brokers: &SortedMap::new(),
        this_broker: &SortedMap::new(),
    };
    let commands = |reports| tombstone_commands(cluster, &settings, &[TOPIC], &reports);
    assert_eq!((commands(Reports::new()), commands(reports(99_999))), (vec![], vec![]));
    assert_eq!(
        commands(reports(100_000)),
        [MirrorCommand::NoteTombstones { topic: TOPIC, after_ms: 100_000 }]
    );
}

#[test]
fn only_a_topic_that_has_left_its_source_is_watched_for_late_records() {
    let watched = |phase| promoted(&cluster(phase).0, "m", &SourceView::default());
    assert_eq!(
        (watched(Phase::Paused), watched(Phase::Promoted { is_failover: true })),
        (vec![], vec![TOPIC])
    );
}

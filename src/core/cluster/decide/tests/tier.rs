//! Tests of the decisions about the object store.

use super::*;
use crate::{Claim, Location, Summary, TierChange, TierCommand, TierHead, TierStatus};
use ringlog_base::TopicPartition;
use ringlog_wire::{Reader, Writer};

const KEY: TopicPartition = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(0) };

fn tiered() -> ClusterState {
    let (mut state, configs) = (cluster(), [("remote.storage.enable".to_owned(), "true".to_owned())].into());
    let new = NewTopic { id: KEY.topic, configs, ..topic("t") };
    assert_eq!(create_code(&mut state, new), ErrorCode::None);
    set_status(&mut state, |it| it.claim = Some(Claim { generation: 0, random: 7 }));
    state
}

/// Runs a command as in a cluster, where it and the state are encoded. Returns the offsets in the store.
fn tier(state: &mut ClusterState, command: TierCommand) -> Option<std::ops::Range<i64>> {
    let mut writer = Writer::new();
    Command::Tier(command).encode(&mut writer);
    run(state, Command::decode(&mut Reader::new(writer.into_pieces().concat().into())).unwrap());
    assert_eq!(ClusterState::decode(state.encode()).unwrap(), *state);
    state.tier().head(KEY).map(|it| it.start..it.end())
}

fn set_status(state: &mut ClusterState, change: fn(&mut TierStatus)) {
    let (from, mut to) = (state.tier().status(), state.tier().status());
    change(&mut to);
    tier(state, TierCommand::SetStatus { from, to });
}

/// An upload of epoch 0 that continues the tier from one end to another.
fn upload(leader_epoch: i32, from: u32, to: u32) -> TierCommand {
    let manifest = |position| (position > 0).then(|| Location { position, ..Location::default() });
    let head = TierHead {
        all: Summary::empty(to.into()),
        manifest: manifest(to),
        restorable_end: 99,
        ..TierHead::empty(0)
    };
    let change =
        TierChange { partition: KEY, leader_epoch: LeaderEpoch(leader_epoch), base: manifest(from), head };
    TierCommand::Commit { epoch: 0, changes: vec![change] }
}

#[test]
fn an_upload_counts_only_from_the_leader_on_the_current_manifest_and_in_time() {
    let state = &mut tiered();
    assert_eq!(tier(state, upload(0, 0, 10)), Some(0..10));
    assert_eq!(tier(state, upload(0, 0, 5)), Some(0..10));
    run(state, Command::RegisterBroker(broker(1, 2)));
    assert_eq!(tier(state, upload(0, 10, 20)), Some(0..10));
    tier(state, TierCommand::DeleteRecords { partition: KEY, leader_epoch: LeaderEpoch(1), before: 4 });
    assert_eq!(tier(state, upload(1, 10, 20)), Some(4..20), "an upload brings no deleted record back");
    set_status(state, |it| it.epoch_min = 1);
    assert_eq!(tier(state, upload(1, 20, 30)), Some(4..20), "a sweep may have deleted its objects");
}

#[test]
fn no_upload_counts_while_its_topic_is_frozen() {
    let state = &mut tiered();
    tier(state, upload(0, 0, 10));
    state.apply(&MetadataRecord::Frozen { topic: KEY.topic, until_ms: Some(5) });
    assert_eq!(tier(state, upload(0, 10, 20)), Some(0..10));
    state.apply(&MetadataRecord::Frozen { topic: KEY.topic, until_ms: None });
    assert_eq!(tier(state, upload(0, 10, 20)), Some(0..20));
}

#[test]
fn only_what_was_committed_before_a_saved_epoch_began_may_leave_the_disks() {
    let state = &mut tiered();
    tier(state, upload(0, 0, 10));
    set_status(state, |it| it.epoch = 1);
    tier(state, upload(0, 10, 20));
    assert_eq!(state.tier().head(KEY).unwrap().restorable_end, 0);
    set_status(state, |it| it.saved_epoch = 1);
    assert_eq!(state.tier().head(KEY).unwrap().restorable_end, 10);
}

#[test]
fn only_an_empty_cluster_is_restored_and_it_takes_no_other_topic_meanwhile() {
    let begin = TierCommand::BeginRestore { claim: Claim { generation: 1, random: 8 }, brokers: 1 };
    let (old, new) = (&mut tiered(), &mut cluster());
    tier(old, upload(0, 0, 10));
    assert_eq!(error_of(run(old, Command::Tier(begin.clone()))), ErrorCode::TopicAlreadyExists);
    tier(new, begin);
    assert_eq!(create_code(new, topic("t")), ErrorCode::RequestTimedOut);
    let restore = TierCommand::RestoreTopic {
        topic: old.topic("t").unwrap().clone(),
        heads: vec![old.tier().head(KEY)],
    };
    assert_eq!([tier(new, restore.clone()), tier(new, restore)], [Some(0..10), Some(0..10)]);
    assert_eq!(new.partition(KEY).unwrap().leader_epoch.0, 5000);
}

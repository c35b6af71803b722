//! Decides which uploads count, and how tiering is switched on and off.

use super::{Decided, refuse, topics};
use crate::tier::{ENABLE_KEY, is_set, sets_compaction};
use crate::{
    Claim, ClusterState, CommandError, CommandOutcome, EPOCH_LEAD, MetadataRecord, NewTopic, TierChange,
    TierCommand, TierHead, TierStatus, Topic, is_internal_topic,
};
use ringlog_base::{ErrorCode, LeaderEpoch, PartitionIndex, SortedMap, TopicId, TopicPartition};

/// A restore raises the leader epochs by this much. Several restores must not add up to the lead by which a reversal
/// recognizes the newer cluster.
const RESTORE_LEAD: i32 = EPOCH_LEAD / 20;

type Configs = SortedMap<String, String>;

pub(super) fn decide(state: &ClusterState, command: TierCommand) -> Decided {
    let status = state.tier().status();
    let records = match command {
        TierCommand::SetStatus { from, to } if from == status => vec![MetadataRecord::TierStatus(to)],
        TierCommand::SetStatus { .. } => {
            return refuse(ErrorCode::InvalidUpdateVersion, "another broker has changed the status");
        }
        TierCommand::Commit { epoch, .. } if epoch < status.epoch_min => {
            return refuse(
                ErrorCode::InvalidUpdateVersion,
                "the upload has expired, because the broker that saves the metadata hasn't heard of it",
            );
        }
        TierCommand::Commit { changes, .. } => {
            // A reversal relies on the heads that it has compared.
            let unfrozen = changes.iter().filter(|it| !state.frozen().contains_key(&it.partition.topic));
            unfrozen.filter_map(|change| commit(state, change)).collect()
        }
        TierCommand::DeleteRecords { partition, leader_epoch, before }
            if leads(state, partition, leader_epoch) =>
        {
            vec![record(
                partition,
                state.tier().head(partition).unwrap_or(TierHead::empty(before)).starting_at(before),
            )]
        }
        TierCommand::DeleteRecords { .. } => {
            return refuse(ErrorCode::NotLeaderOrFollower, "the partition has changed");
        }
        TierCommand::BeginRestore { claim, brokers } => begin_restore(state, claim, brokers)?,
        TierCommand::RestoreTopic { topic, heads } => restore_topic(state, topic, heads)?,
        TierCommand::RestoreSchemas(_) if status.restore_brokers == 0 => Vec::new(),
        TierCommand::RestoreSchemas(edits) => {
            state.check_registry().or_else(|why| refuse(ErrorCode::UnsupportedVersion, why))?;
            edits.into_iter().map(MetadataRecord::Schemas).collect()
        }
    };
    Ok((records, CommandOutcome::Done))
}

fn record(partition: TopicPartition, head: TierHead) -> MetadataRecord {
    MetadataRecord::TierHead { partition, head: Box::new(head) }
}

fn leads(state: &ClusterState, key: TopicPartition, epoch: LeaderEpoch) -> bool {
    state.is_tiered(key.topic) && state.partition(key).is_some_and(|entry| entry.leader_epoch == epoch)
}

/// An old and a new leader upload at the same time, and commands arrive late or twice. Only a change of the current head by
/// the current leader counts.
fn commit(state: &ClusterState, change: &TierChange) -> Option<MetadataRecord> {
    let now = state.tier().head(change.partition).unwrap_or(TierHead::empty(change.head.start));
    let is_current = leads(state, change.partition, change.leader_epoch) && now.manifest == change.base;
    let head = TierHead { epoch_end: now.epoch_end, restorable_end: now.restorable_end, ..change.head };
    // DeleteRecords may have moved the start meanwhile.
    is_current.then(|| record(change.partition, head.starting_at(now.start)))
}

fn begin_restore(
    state: &ClusterState,
    claim: Claim,
    restore_brokers: u16,
) -> Result<Vec<MetadataRecord>, CommandError> {
    if state.tier().status().claim == Some(claim) {
        return Ok(Vec::new());
    }
    if let Some(topic) = state.topics().next() {
        return refuse(
            ErrorCode::TopicAlreadyExists,
            format!("only a new cluster can be restored, and this one has the topic {}", topic.name),
        );
    }
    if !state.registry().is_empty() {
        return refuse(
            ErrorCode::InvalidRequest,
            "only a new cluster can be restored, and this one has schemas",
        );
    }
    let epoch = claim.first_epoch();
    let status = TierStatus {
        claim: Some(claim),
        is_owner: false,
        epoch,
        saved_epoch: epoch,
        epoch_min: epoch,
        restore_brokers,
    };
    Ok(vec![MetadataRecord::TierStatus(status)])
}

fn restore_topic(
    state: &ClusterState,
    old: Topic,
    heads: Vec<Option<TierHead>>,
) -> Result<Vec<MetadataRecord>, CommandError> {
    if state.tier().status().restore_brokers == 0 || state.topic_by_id(old.id).is_some() {
        return Ok(Vec::new());
    }
    let Topic { name, id, configs, partitions } = old;
    let factor =
        partitions.first().map_or(1, |first| first.before_reassignment().len()).min(state.brokers().count());
    let (count, replication_factor) =
        (i32::try_from(partitions.len()).unwrap_or(0), i16::try_from(factor).unwrap_or(1));
    let new =
        NewTopic { name, id, partitions: count, replication_factor, assignment: SortedMap::new(), configs };
    let (mut records, _) = topics::create(state, new)?;
    for (record, old) in records[1..].iter_mut().zip(&partitions) {
        if let MetadataRecord::Partition { entry, .. } = record {
            // Clients ignore a lower epoch than they hold, and the old cluster may have elected leaders after its snapshot.
            entry.leader_epoch = LeaderEpoch(old.leader_epoch.0.saturating_add(RESTORE_LEAD));
            entry.isr = vec![entry.leader];
        }
    }
    let key = |index| TopicPartition { topic: id, partition: PartitionIndex(index) };
    records.extend((0..count).zip(heads).filter_map(|(index, head)| Some(record(key(index), head?))));
    Ok(records)
}

fn check_enabling(name: &str, configs: &Configs) -> Result<(), CommandError> {
    if is_set(configs, ENABLE_KEY) && is_internal_topic(name) {
        return refuse(
            ErrorCode::InvalidConfig,
            "Internal topics can't be tiered. Groups' offsets are uploaded beside any tiered topic.",
        );
    }
    Ok(())
}

pub(super) fn check_new_topic(state: &ClusterState, topic: &NewTopic) -> Result<(), CommandError> {
    // A client that is early would create an empty topic in the place of a restored one. All clients retry this error.
    if state.tier().status().restore_brokers > 0 {
        return refuse(ErrorCode::RequestTimedOut, "The cluster is being restored.");
    }
    check_enabling(&topic.name, &topic.configs)
}

/// Refuses the settings of a mirror's source if they would compact a copy whose records may have left the disks.
pub(super) fn check_followed(state: &ClusterState, copy: &Topic, new: &Configs) -> Result<(), CommandError> {
    if sets_compaction(new) && !sets_compaction(&copy.configs) && state.tier().has_records(copy.id) {
        let why = "The source has become compacted, which a tiered topic can't. Delete the topic here to copy it again.";
        return refuse(ErrorCode::InvalidConfig, why);
    }
    Ok(())
}

/// Refuses new settings if the topic can't be tiered, or if the records in the store would be lost.
pub(super) fn check_change(
    state: &ClusterState,
    id: TopicId,
    now: &Configs,
    new: &Configs,
) -> Result<(), CommandError> {
    let why = match (is_set(now, ENABLE_KEY), is_set(new, ENABLE_KEY)) {
        (false, _) => {
            return check_enabling(state.topic_by_id(id).map_or("", |topic| &topic.name), new);
        }
        (true, false)
            if state.read_only(id).is_some() && !sets_compaction(now) && state.tier().has_records(id) =>
        {
            "A mirrored topic stays tiered until it is promoted, because the mirror wouldn't copy the deleted records again."
        }
        (true, false) if !is_set(new, "remote.log.delete.on.disable") => {
            "It is invalid to disable remote storage without deleting remote data. To keep the remote records and stop \
             uploading, set remote.log.copy.disable=true. To delete them, also set remote.log.delete.on.disable=true."
        }
        (true, true) if sets_compaction(new) && !sets_compaction(now) => {
            "A tiered topic can't become compacted, because compaction needs all records on the disk."
        }
        (true, _) => return Ok(()),
    };
    refuse(ErrorCode::InvalidConfig, why)
}

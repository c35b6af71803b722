//! Decides on the registration, fencing, shutdown and removal of brokers.

use super::{Decided, refuse};
use crate::change::{Election, StateOverrides};
use crate::command::{CommandError, CommandOutcome, LastRun, Registration};
use crate::entry::{BrokerEntry, BrokerFlags, PartitionEntry, without};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use crate::version::MetadataVersion;
use ringlog_base::shared_names::MAINTENANCE_KEY;
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Order, PartitionEpoch, TopicPartition};

/// Registers a broker. It starts fenced: it is not in any ISR and leads nothing until it has sent heartbeats and caught
/// up with the metadata. If a process dies and is restarted, the new registration is rejected until the old one is
/// fenced. The leaders then know that the replica positions of the old process do not hold for the new one.
pub(super) fn register(state: &ClusterState, registration: Registration) -> Decided {
    let standalone = registration.peer.is_empty();
    let was = state.broker(registration.id);
    if let Some(was) = was {
        if was.incarnation == registration.incarnation {
            return Ok(register_again(registration, was));
        }
        if !was.fenced && !was.is_standalone() && !standalone {
            let why = "Another broker is registered with that broker id.";
            return refuse(ErrorCode::DuplicateBrokerRegistration, why);
        }
    }
    let id = registration.id;
    let last_run = registration.last_run.filter(|run| was.is_some_and(|was| is_latest(was, run.epoch())));
    let is_complete = matches!(last_run, Some(LastRun::Complete(_)));
    let disk = match (last_run, registration.last_run) {
        (Some(_), _) => Disk::Kept,
        (None, Some(_)) => Disk::Earlier,
        (None, None) => Disk::Empty,
    };
    let lost_nothing = is_complete || standalone || was.is_some_and(BrokerEntry::is_standalone);
    let epoch = BrokerEpoch(i64::try_from(state.applied() + 1).unwrap_or(i64::MAX));
    let entry = BrokerEntry {
        epoch,
        incarnation: registration.incarnation,
        endpoints: registration.endpoints,
        peer: registration.peer.detached(),
        rack: registration.rack.map(|rack| rack.detached()),
        shards: registration.shards,
        fenced: !standalone,
        shutting_down: false,
        resumed_epoch: last_run.map(LastRun::epoch),
    };
    let mut records = vec![MetadataRecord::Broker { id, entry }];
    // A restart may have been the repair. The new process is judged by its own work.
    records.extend(state.demotion_record(id, None));
    if standalone {
        records.extend(raise_leader_epochs(state, id));
        records.extend(elect_leaderless(state, id));
    } else if !lost_nothing {
        records.extend(drop_lossy_replica(state, id, disk));
    } else if state.is_active(id) {
        // The broker was a standalone node until now. Its old process must have ended, or the new process couldn't use
        // the data directory.
        records.extend(remove_from_isr(state, id));
    }
    Ok((records, CommandOutcome::Registered { epoch }))
}

/// Whether a data directory that was last used under `epoch` is the directory of the registration `was`.
fn is_latest(was: &BrokerEntry, epoch: BrokerEpoch) -> bool {
    epoch == was.epoch || Some(epoch) == was.resumed_epoch
}

/// Handles a repeated registration by the same process: the first response was lost, or the broker's address has
/// changed.
fn register_again(registration: Registration, was: &BrokerEntry) -> (Vec<MetadataRecord>, CommandOutcome) {
    let entry = BrokerEntry {
        endpoints: registration.endpoints,
        peer: registration.peer.detached(),
        rack: registration.rack.map(|rack| rack.detached()),
        shards: registration.shards,
        ..was.clone()
    };
    let records =
        if entry == *was { Vec::new() } else { vec![MetadataRecord::Broker { id: registration.id, entry }] };
    (records, CommandOutcome::Registered { epoch: was.epoch })
}

/// Starts a new leader epoch for the partitions of a standalone node. This distinguishes records from before the
/// restart from those after it. In a cluster, partitions get a new leader epoch because the leader changes when the
/// broker is fenced.
fn raise_leader_epochs(state: &ClusterState, id: NodeId) -> Vec<MetadataRecord> {
    let led = state.partitions().filter(|(_, _, entry)| entry.leader == id);
    let again = led.map(|(topic, partition, entry)| {
        let entry = PartitionEntry {
            leader_epoch: LeaderEpoch(entry.leader_epoch.0 + 1),
            partition_epoch: PartitionEpoch(entry.partition_epoch.0 + 1),
            ..entry.clone()
        };
        MetadataRecord::PartitionChange { topic: topic.id, partition, entry }
    });
    again.collect()
}

/// Fences or unfences a broker, or begins its controlled shutdown.
pub(super) fn set_state(state: &ClusterState, id: NodeId, epoch: BrokerEpoch, flags: BrokerFlags) -> Decided {
    let was = find_broker_with_epoch(state, id, epoch)?;
    if was.flags() == flags {
        return Ok((Vec::new(), CommandOutcome::Done));
    }
    let BrokerFlags { fenced, shutting_down } = flags;
    let mut records = vec![MetadataRecord::BrokerState { id, fenced, shutting_down }];
    match (was.is_active(), !fenced && !shutting_down) {
        (true, false) => records.extend(remove_from_isr(state, id)),
        (false, true) => records.extend(elect_leaderless(state, id)),
        _ => {}
    }
    Ok((records, CommandOutcome::Done))
}

/// Fences several brokers in one step, so that no leader sees an ISR from which only some of them were removed.
pub(super) fn fence_all(state: &ClusterState, brokers: &[(NodeId, BrokerEpoch)]) -> Vec<MetadataRecord> {
    let is_current =
        |(id, epoch): &&(NodeId, BrokerEpoch)| find_broker_with_epoch(state, *id, *epoch).is_ok();
    let ids: Vec<NodeId> = brokers.iter().filter(is_current).map(|(id, _)| *id).collect();
    let fenced = ids.iter().map(|&id| MetadataRecord::BrokerState { id, fenced: true, shutting_down: false });
    fenced.chain(remove_all_from_isr(state, &ids)).collect()
}

fn find_broker(state: &ClusterState, id: NodeId) -> Result<&BrokerEntry, CommandError> {
    let why = || format!("Broker ID {id} is not currently registered");
    state.broker(id).ok_or_else(|| CommandError::new(ErrorCode::BrokerIdNotRegistered, why()))
}

/// Returns the broker if it is registered with this epoch.
pub(super) fn find_broker_with_epoch(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
) -> Result<&BrokerEntry, CommandError> {
    let why = |was: &BrokerEntry| format!("the broker's epoch is {}, not {epoch}", was.epoch);
    let was = find_broker(state, id)?;
    if was.epoch == epoch { Ok(was) } else { refuse(ErrorCode::StaleBrokerEpoch, why(was)) }
}

/// Removes a broker's damaged replica from the ISR and the ELR. The request is rejected if no other replica is in
/// either set, because the damaged replica may then hold the only copy of acknowledged records.
pub(super) fn remove_damaged_replica(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
    key: TopicPartition,
) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    let (Some(topic), Some(entry)) = (state.topic_by_id(key.topic), state.partition(key)) else {
        return refuse(ErrorCode::UnknownTopicOrPartition, "the partition doesn't exist");
    };
    if !entry.isr.iter().chain(&entry.elr).any(|node| *node != id) {
        let why = "no other replica is known to have all acknowledged records";
        return refuse(ErrorCode::EligibleLeadersNotAvailable, why);
    }
    let overrides = StateOverrides { lossy: Some(id), ..StateOverrides::none(Election::Keep) };
    let changed = state.partition_change(topic, key.partition, entry.clone(), &overrides);
    Ok((changed.into_iter().collect(), CommandOutcome::Done))
}

/// Takes a broker's replicas out of the ISR because they can't append. The last in-sync replica stays, and serves
/// reads.
pub(super) fn leave_isr(
    state: &ClusterState,
    id: NodeId,
    epoch: BrokerEpoch,
    mut partitions: Vec<TopicPartition>,
) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    partitions.order();
    partitions.dedup();
    let leave = |key: TopicPartition| {
        let entry = state.partition(key).filter(|entry| entry.can_leave_isr(id))?;
        let wish = PartitionEntry { isr: without(&entry.isr, &[id]), ..entry.clone() };
        let overrides = StateOverrides::none(Election::Keep);
        state.partition_change(state.topic_by_id(key.topic)?, key.partition, wish, &overrides)
    };
    Ok((partitions.into_iter().filter_map(leave).collect(), CommandOutcome::Done))
}

/// Removes a broker's registration. The broker stays in the replica lists of its partitions, in case it comes back. Its
/// maintenance ends, because another broker may get its ID.
pub(super) fn unregister(state: &ClusterState, id: NodeId) -> Decided {
    find_broker(state, id)?;
    let mut records = if state.is_active(id) { remove_from_isr(state, id) } else { Vec::new() };
    records.push(MetadataRecord::RemoveBroker { id });
    if state.is_in_maintenance(id) {
        let mut configs = state.node_configs(id).clone();
        configs.remove(MAINTENANCE_KEY);
        records.push(MetadataRecord::NodeConfigs { id, configs });
    }
    Ok((records, CommandOutcome::Done))
}

/// Removes a broker from every ISR and elects new leaders for the partitions that it led.
fn remove_from_isr(state: &ClusterState, id: NodeId) -> Vec<MetadataRecord> {
    remove_all_from_isr(state, &[id])
}

fn remove_all_from_isr(state: &ClusterState, ids: &[NodeId]) -> Vec<MetadataRecord> {
    let active = |node: NodeId| !ids.contains(&node) && state.is_active(node);
    let overrides = StateOverrides { active: Some(&active), ..StateOverrides::none(Election::OnlyIfNeeded) };
    let is_concerned =
        |entry: &PartitionEntry| ids.iter().any(|id| entry.leader == *id || entry.isr.contains(id));
    let concerned = state.partitions().filter(|(_, _, entry)| is_concerned(entry));
    let changed = concerned.filter_map(|(topic, partition, entry)| {
        let isr = without(&entry.isr, ids);
        state.partition_change(topic, partition, PartitionEntry { isr, ..entry.clone() }, &overrides)
    });
    changed.collect()
}

/// Elects leaders for leaderless partitions that a newly active broker may lead.
fn elect_leaderless(state: &ClusterState, id: NodeId) -> Vec<MetadataRecord> {
    let active = |node: NodeId| node == id || state.is_active(node);
    let overrides = StateOverrides { active: Some(&active), ..StateOverrides::none(Election::Keep) };
    let leaderless =
        state.partitions().filter(|(_, _, entry)| !entry.has_leader() && entry.replicas.contains(&id));
    leaderless
        .filter_map(|(topic, partition, entry)| {
            state.partition_change(topic, partition, entry.clone(), &overrides)
        })
        .collect()
}

/// The disk with which a broker registers that may have lost acknowledged records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disk {
    /// That of its last process, without what that process hadn't flushed.
    Kept,
    /// One that an earlier process has used: an older copy, or a disk that was away.
    Earlier,
    /// A new disk, or a mount point without its disk.
    Empty,
}

/// Removes a broker that may have lost acknowledged records from every ISR and ELR. It stays eligible in these cases, while
/// no replica is in sync:
///
/// - It has kept its disk, and is the last eligible replica. No complete replica is left to wait for. After its election it
///   compares its log with the others, and the longest log leads (`docs/internals/design/replication.md`).
/// - Its disk is empty. The replica is marked as offline, so it can't lead before the broker has found its log.
/// - It has an earlier disk, and the replica is offline. This may be the disk that the replica has waited for.
fn drop_lossy_replica(state: &ClusterState, id: NodeId, disk: Disk) -> Vec<MetadataRecord> {
    // An older program would begin an empty log, and report the replica as online.
    let may_wait = state.metadata_version() >= MetadataVersion::V0_5;
    let is_complete = |entry: &PartitionEntry| entry.isr.contains(&id) || entry.elr.contains(&id);
    let concerned = state
        .partitions()
        .filter(|(_, _, entry)| is_complete(entry) || disk != Disk::Kept && entry.departed.contains(&id));
    let change = |(topic, partition, was): (_, _, &PartitionEntry)| {
        let (mut wish, mut lossy) = (was.clone(), None);
        wish.departed.retain(|node| *node != id || disk == Disk::Kept);
        match disk {
            _ if !is_complete(was) => {}
            Disk::Kept if was.isr.is_empty() && was.elr == [id] => return None,
            Disk::Kept => lossy = Some(id),
            _ if !may_wait || !was.isr.is_empty() => lossy = Some(id),
            _ if was.offline.contains(&id) => return None,
            Disk::Empty => wish.offline.push(id),
            // Even an only replica waits for an unclean election, because the later disk may return.
            Disk::Earlier => wish.elr = without(&was.elr, &[id]),
        }
        let overrides = StateOverrides { lossy, ..StateOverrides::none(Election::OnlyIfNeeded) };
        let mut record = state.partition_change(topic, partition, wish, &overrides)?;
        if let MetadataRecord::PartitionChange { entry, .. } = &mut record {
            // A replica without its disk is the worst candidate for an unclean election.
            entry.last_known_elr.order_by_key(|node| *node == id && disk != Disk::Kept);
        }
        Some(record)
    };
    concerned.filter_map(change).collect()
}

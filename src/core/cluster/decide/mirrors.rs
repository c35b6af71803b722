//! Decides on mirrors and their topics.

use super::{Decided, refuse, reversal, shares, topics};
use crate::mirror::{
    EPOCH_LEAD, Mirror, MirrorCommand, MirrorScope, MirroredPartition, MirroredTopic, Phase, SourceTopic,
    is_followed_setting,
};
use crate::{
    ClusterState, CommandError, CommandOutcome, MetadataRecord, NewTopic, OMISSIONS_MAX, Omission,
    OmittedSubject, PartitionEntry, Topic,
};
use ringlog_base::{
    ErrorCode, LeaderEpoch, Offset, PartitionEpoch, PartitionIndex, SortedMap, SortedSet, TopicId,
};
use ringlog_security::acl::AclBinding;
use ringlog_wire::Str;

/// Each mirror has tasks and connections on every shard.
const MIRRORS_MAX: usize = 64;

pub(super) type Records = Result<Vec<MetadataRecord>, CommandError>;

pub(super) fn decide(state: &ClusterState, command: MirrorCommand) -> Decided {
    let records = match command {
        MirrorCommand::Create(mirror) => create(state, mirror)?,
        MirrorCommand::Update { name, source, rules } => {
            let now = find_mirror(state, &name)?;
            let source = source.map_or_else(|| now.source.clone(), |source| *source);
            let reopens = rules.topics != now.rules.topics;
            let mut records = change_scope(state, &name, |it| it.expects_topics |= reopens);
            records.push(MetadataRecord::Mirror(Box::new(Mirror { source, rules: *rules, ..now.clone() })));
            records
        }
        MirrorCommand::Accept { mirror, subjects } => accept(state, &mirror, &subjects)?,
        MirrorCommand::NoteOmissions { mirror, omissions, .. } => {
            change_scope(state, &find_mirror(state, &mirror)?.name, |it| it.omissions = omissions)
        }
        MirrorCommand::Delete { name, deletes_topics } => delete(state, name, deletes_topics)?,
        MirrorCommand::Follow { mirror, topic, now_ms } => {
            let is_retired = find_mirror(state, &mirror)?.has_retired(topic.id);
            match state.topic_by_id(topic.id) {
                None if is_retired || state.has_mirror_ended(&mirror) => Vec::new(),
                Some(local) => follow(state, &mirror, local, *topic)?,
                None => create_topic(state, mirror, *topic, now_ms)?,
            }
        }
        MirrorCommand::FollowAcls { mirror, acls } => follow_acls(state, find_mirror(state, &mirror)?, acls),
        MirrorCommand::FollowGroup { group, from, to, topic, is_final } => {
            follow_group(state, group, (&from, to), (topic, is_final))?
        }
        MirrorCommand::SetPhase { topics, phase } => {
            let all: Result<Vec<_>, _> =
                topics.iter().map(|(id, from, ends)| set_phase(state, *id, (*from, phase), ends)).collect();
            let ended = topics.iter().filter(|(_, from, _)| from.follows_source() && !phase.follows_source());
            [all?.concat(), note_ends(state, &ended.map(|it| it.0).collect())].concat()
        }
        MirrorCommand::Stop { partition, leader_epoch, reason } => {
            if state.partition(partition).is_none_or(|entry| entry.leader_epoch != leader_epoch) {
                return refuse(ErrorCode::FencedLeaderEpoch, "the partition has another leader");
            }
            change(state, partition.topic, |topic| {
                topic.partitions[partition.partition.0.unsigned_abs() as usize].stop = Some(reason);
            })
        }
        MirrorCommand::Freeze { topics, until_ms } => reversal::freeze(state, &topics, until_ms)?,
        MirrorCommand::Thaw { due_ms } => reversal::thaw(state, due_ms),
        MirrorCommand::Reverse { mirror, topics, now_ms } => {
            reversal::reverse(state, mirror, &topics, now_ms)?
        }
        MirrorCommand::Retry { topic } => {
            change(state, topic, |topic| topic.partitions.iter_mut().for_each(|it| it.stop = None))
        }
        MirrorCommand::NoteTombstones { topic, after_ms } => {
            change(state, topic, |topic| topic.tombstones_after_ms = topic.tombstones_after_ms.max(after_ms))
        }
        MirrorCommand::ForgetDeletedTopics { applied } => {
            let kept: Vec<_> = state.deleted_topics().filter(|(_, at)| *at > applied).collect();
            let is_fewer = kept.len() < state.deleted_topics().count();
            Vec::from_iter(is_fewer.then_some(MetadataRecord::DeletedTopics(kept)))
        }
    };
    Ok((records, CommandOutcome::Done))
}

/// Refuses a client's change of a topic that only its mirror may make.
pub(super) fn check_not_mirrored(
    state: &ClusterState,
    topic: TopicId,
    what: &str,
) -> Result<(), CommandError> {
    let Some(MirroredTopic { mirror, .. }) = state.read_only(topic) else { return Ok(()) };
    let why =
        format!("The mirror {mirror} copies this topic, and {what} follow the source until it is promoted.");
    refuse(ErrorCode::PolicyViolation, why)
}

/// Finds the mirror that a request names.
///
/// # Errors
/// The mirror doesn't exist.
pub fn find_mirror<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Mirror, CommandError> {
    let missing = || CommandError::new(ErrorCode::InvalidRequest, format!("There is no mirror {name}."));
    state.mirror(name).ok_or_else(missing)
}

pub(super) fn create(state: &ClusterState, mirror: Box<Mirror>) -> Records {
    if let Some(Mirror { name, source_cluster, source, rules, .. }) = state.mirror(&mirror.name) {
        if (source_cluster, source, rules) == (&mirror.source_cluster, &mirror.source, &mirror.rules) {
            return Ok(Vec::new());
        }
        let why = format!("There is a mirror {name} already, with another source or other rules.");
        return refuse(ErrorCode::InvalidRequest, why);
    }
    if state.mirrors().count() >= MIRRORS_MAX {
        return refuse(ErrorCode::PolicyViolation, format!("A cluster may have {MIRRORS_MAX} mirrors."));
    }
    Ok(vec![MetadataRecord::Mirror(mirror)])
}

fn delete(state: &ClusterState, name: Str, deletes_topics: bool) -> Records {
    find_mirror(state, &name)?;
    let mut records = Vec::new();
    for (topic, mirrored) in state.topics_of_mirror(&name) {
        if !mirrored.phase.is_promoted() && !deletes_topics {
            let why =
                format!("The topic {} isn't promoted. Promote it, or delete it with the mirror.", topic.name);
            return refuse(ErrorCode::InvalidRequest, why);
        }
        records.extend(
            (!mirrored.phase.is_promoted()).then_some(MetadataRecord::RemoveTopic { topic: topic.id }),
        );
    }
    records.push(MetadataRecord::RemoveMirror { name });
    Ok(records)
}

/// The record that changes a mirror's scope, if the change has an effect and all nodes can read it.
pub(super) fn change_scope(
    state: &ClusterState,
    name: &Str,
    change: impl FnOnce(&mut MirrorScope),
) -> Vec<MetadataRecord> {
    let mut scope = state.mirror_scope(name).clone();
    change(&mut scope);
    let is_due = scope != *state.mirror_scope(name);
    Vec::from_iter(is_due.then(|| state.scope_record(name, scope)))
}

fn accept(state: &ClusterState, mirror: &Str, subjects: &[String]) -> Records {
    find_mirror(state, mirror)?;
    let all = state.mirror_scope(mirror).accepted.iter().chain(subjects);
    let accepted: SortedSet<String> = all.rev().take_while(|it| !it.is_empty()).cloned().collect();
    if accepted.len() > OMISSIONS_MAX {
        let why = format!("A mirror may accept {OMISSIONS_MAX} subjects. Exclude others with a pattern.");
        return refuse(ErrorCode::PolicyViolation, why);
    }
    Ok(change_scope(state, mirror, |it| it.accepted = Vec::from_iter(accepted)))
}

/// Notes whether a mirror goes on after the copy of these topics has ended.
fn note_ends(state: &ClusterState, ended: &SortedSet<TopicId>) -> Vec<MetadataRecord> {
    let Some(MirroredTopic { mirror, .. }) = ended.first().and_then(|id| state.mirrored(*id)) else {
        return Vec::new();
    };
    let mut others = state.topics_of_mirror(mirror).filter(|(topic, _)| !ended.contains(&topic.id));
    change_scope(state, mirror, |it| {
        let lacks_copy = |name: &str| state.topic(name).is_none_or(|it| state.mirrored(it.id).is_none());
        let is_awaited = |Omission { subject, .. }: &Omission| {
            matches!(subject, OmittedSubject::Topic(name) if lacks_copy(name))
                && !it.accepted.contains(&subject.to_string())
        };
        it.expects_topics =
            others.any(|(_, it)| it.phase.follows_source()) || it.omissions.iter().any(is_awaited);
    })
}

/// The record that changes a topic which follows its source, if the change has an effect.
fn change(
    state: &ClusterState,
    topic: TopicId,
    change: impl FnOnce(&mut MirroredTopic),
) -> Vec<MetadataRecord> {
    let Some(before) = state.mirrored(topic).filter(|it| it.phase.follows_source()) else {
        return Vec::new();
    };
    let mut entry = before.clone();
    change(&mut entry);
    Vec::from_iter((entry != *before).then_some(MetadataRecord::MirroredTopic { topic, entry }))
}

/// Returns the leader epoch for a copy, which is `EPOCH_LEAD` above the source's.
pub(super) fn epoch_above(source: LeaderEpoch) -> Result<LeaderEpoch, CommandError> {
    if source.0 > i32::MAX - 10 * EPOCH_LEAD {
        let why = format!("The source's leader epoch {} leaves no room for higher ones.", source.0);
        return refuse(ErrorCode::InvalidRequest, why);
    }
    Ok(LeaderEpoch(source.0.max(0) + EPOCH_LEAD))
}

/// Gives the new partitions in `records` their leader epochs, and returns their entries for the mirror.
fn adopt(
    records: &mut [MetadataRecord],
    source: &[(LeaderEpoch, Offset)],
) -> Result<Vec<MirroredPartition>, CommandError> {
    let entries = records.iter_mut().filter_map(|record| match record {
        MetadataRecord::Partition { entry, .. } => Some(entry),
        _ => None,
    });
    let adopt = |(entry, &(epoch, backlog_end)): (&mut PartitionEntry, _)| {
        entry.leader_epoch = epoch_above(epoch)?;
        Ok(MirroredPartition { backlog_end, ..MirroredPartition::default() })
    };
    entries.zip(source).map(adopt).collect()
}

/// Checks whether a topic of a source could be created here, apart from waiting for brokers.
///
/// # Errors
/// Why the topic would be refused.
pub fn check_new_mirrored_topic(state: &ClusterState, source: &SourceTopic) -> Result<(), CommandError> {
    shares::check_replicas(state, &source.name, &topics::create(state, new_topic(source))?.0)
}

fn new_topic(source: &SourceTopic) -> NewTopic {
    let SourceTopic { name, id, replication_factor, configs, .. } = source.clone();
    let partitions = i32::try_from(source.partitions.len()).unwrap_or(i32::MAX);
    NewTopic { name, id, partitions, replication_factor, assignment: SortedMap::new(), configs }
}

fn create_topic(state: &ClusterState, mirror: Str, source: SourceTopic, now_ms: i64) -> Records {
    let SourceTopic { id, skips_deleted, .. } = source;
    // A broker that hasn't applied the deletion would take its old log for a replica of the new topic.
    if state.was_deleted(id) {
        let why = "A topic with this ID was deleted here, and not all brokers have removed its records yet. If this lasts, \
                   start the brokers that are down, or unregister them.";
        return refuse(ErrorCode::BrokerNotAvailable, why);
    }
    let (mut records, _) = topics::create(state, new_topic(&source))?;
    shares::check_replicas(state, &source.name, &records)?;
    let partitions = adopt(&mut records, &source.partitions)?;
    let entry = MirroredTopic {
        mirror,
        phase: Phase::Copying,
        skips_deleted,
        tombstones_after_ms: now_ms,
        partitions,
    };
    records.push(MetadataRecord::MirroredTopic { topic: id, entry });
    Ok(records)
}

fn follow(state: &ClusterState, mirror: &Str, local: &Topic, source: SourceTopic) -> Records {
    if !state.mirrored(local.id).is_some_and(|it| it.mirror == *mirror && it.phase.follows_source()) {
        return refuse(
            ErrorCode::TopicAlreadyExists,
            format!("The mirror doesn't copy topic {}.", local.name),
        );
    }
    let (mut records, mut added) = (Vec::new(), Vec::new());
    if let Some(new) = source.partitions.get(local.partitions.len()..).filter(|new| !new.is_empty()) {
        let count = i32::try_from(source.partitions.len()).unwrap_or(i32::MAX);
        (records, _) = topics::add_partitions(state, &local.name, count, None)?;
        added = adopt(&mut records, new)?;
    }
    for ((index, entry), (epoch, _)) in (0..).zip(&local.partitions).zip(&source.partitions) {
        if entry.needs_higher_epoch(*epoch) {
            records.push(raise_epoch(local.id, index, entry, epoch_above(*epoch)?));
        }
    }
    let own = local.configs.clone().into_iter().filter(|(name, _)| !is_followed_setting(name));
    let configs =
        source.configs.into_iter().filter(|(name, _)| is_followed_setting(name)).chain(own).collect();
    // A command from before a pause must not undo the retention that an operator has set since.
    if configs != local.configs && state.mirrored(local.id).is_some_and(|it| it.phase.is_fetching()) {
        super::tier::check_followed(state, local, &configs)?;
        records.push(MetadataRecord::TopicConfigs { topic: local.id, configs });
    }
    records.extend(change(state, local.id, |topic| {
        topic.skips_deleted = source.skips_deleted;
        topic.partitions.extend(added);
    }));
    Ok(records)
}

fn follow_group(
    state: &ClusterState,
    group: Str,
    (from, to): (&SortedMap<String, String>, SortedMap<String, String>),
    (topic, is_final): (TopicId, bool),
) -> Records {
    let target = crate::ConfigTarget::Group(group.clone());
    let now = state.configs_of(&target);
    if now == Some(&to) {
        return Ok(Vec::new());
    }
    if now != Some(from) || !state.mirrored(topic).is_some_and(|it| it.phase.takes_groups(is_final)) {
        return refuse(ErrorCode::InvalidRequest, "The settings or the mirror have changed meanwhile.");
    }
    super::check_config_change(state, &target, from, &to)?;
    let has_author = state.metadata_version() >= crate::MetadataVersion::V0_5
        && !to.is_empty()
        && state.changes_letters(&group, &to);
    let author = has_author.then(|| MetadataRecord::Author {
        subject: crate::Authored::Letters(group.clone()),
        author: crate::Author { user: crate::Author::OF_MIRROR.into(), host: Str::EMPTY },
        amount: 0,
    });
    Ok([MetadataRecord::GroupConfigs { group, configs: to }].into_iter().chain(author).collect())
}

pub(super) fn raise_epoch(
    topic: TopicId,
    index: i32,
    entry: &PartitionEntry,
    leader_epoch: LeaderEpoch,
) -> MetadataRecord {
    let partition_epoch = PartitionEpoch(entry.partition_epoch.0 + 1);
    let entry = PartitionEntry { leader_epoch, partition_epoch, ..entry.clone() };
    MetadataRecord::PartitionChange { topic, partition: PartitionIndex(index), entry }
}

fn set_phase(state: &ClusterState, id: TopicId, (from, phase): (Phase, Phase), ends: &[Offset]) -> Records {
    let Some((topic, mirrored)) = state.topic_by_id(id).zip(state.mirrored(id)) else {
        return refuse(ErrorCode::UnknownTopicId, "A topic was deleted meanwhile.");
    };
    // The command was sent twice, or another command has reached this phase. The recorded end offsets must not change.
    if mirrored.phase == phase {
        return Ok(Vec::new());
    }
    let is_allowed = match (from, phase) {
        (Phase::Closing { is_failover: false }, Phase::Closing { is_failover: true }) => true,
        (Phase::Closing { is_failover }, _) => phase == Phase::Promoted { is_failover },
        (_, Phase::Closing { .. }) => from.follows_source() && ends.len() == topic.partitions.len(),
        _ => from.follows_source() && phase.follows_source(),
    };
    if mirrored.phase != from || !is_allowed {
        let why =
            format!("The topic {} has changed meanwhile, and is {}.", topic.name, mirrored.phase.name());
        return refuse(ErrorCode::InvalidRequest, why);
    }
    let (mut entry, mut records) = (MirroredTopic { phase, ..mirrored.clone() }, Vec::new());
    if from.follows_source() && !phase.follows_source() {
        entry.partitions.iter_mut().zip(ends).for_each(|(partition, end)| partition.final_end = *end);
        // The leader writes batches of its own only from the new leader epoch on. That epoch also fences any former
        // leader that is still copying.
        let raise = |(index, it): (i32, &PartitionEntry)| {
            raise_epoch(id, index, it, LeaderEpoch(it.leader_epoch.0 + 1))
        };
        records.extend((0..).zip(&topic.partitions).map(raise));
    }
    records.push(MetadataRecord::MirroredTopic { topic: id, entry });
    Ok(records)
}

/// Makes `acls` the mirror's ACLs. Those that exist already are adopted.
fn follow_acls(state: &ClusterState, mirror: &Mirror, acls: Vec<AclBinding>) -> Vec<MetadataRecord> {
    // The command predates the last promotion. The source's ACLs may since have been changed to fence it.
    if state.has_mirror_ended(&mirror.name) {
        return Vec::new();
    }
    let others = state.mirrors().filter(|it| it.name != mirror.name).flat_map(|it| &it.acls);
    let needed: SortedSet<&AclBinding> = acls.iter().chain(others).collect();
    let gone = mirror.acls.iter().filter(|acl| !needed.contains(acl) && state.acls().contains(acl));
    let new: SortedSet<_> = acls.iter().filter(|acl| !state.acls().contains(acl)).cloned().collect();
    let mut records: Vec<_> = new.into_iter().map(|acl| MetadataRecord::Acl { acl }).collect();
    records.extend(gone.map(|acl| MetadataRecord::RemoveAcl { acl: acl.clone() }));
    if acls != mirror.acls {
        records.push(MetadataRecord::Mirror(Box::new(Mirror { acls, ..mirror.clone() })));
    }
    records
}

//! The decisions of the active controller. `decide` is pure: the same state and command give the same records.
//!
//! A broker sends a command again if the active controller changes before it answers, so a command may find its own result.
//! A command that can recognize that result succeeds without records.

mod acls;
mod brokers;
mod demotion;
mod election;
mod isr;
mod mirrors;
mod offline;
mod quotas;
mod reassign;
mod reversal;
mod schemas;
mod shares;
mod stamps;
mod succession;
mod tier;
mod tokens;
mod topics;
mod users;
mod versions;

pub(super) use election::imbalanced;
pub use mirrors::{check_new_mirrored_topic, find_mirror};
pub use schemas::registry_outcome;

use super::change::{Election, MIN_ISR, StateOverrides};
use super::command::{Command, CommandError, CommandOutcome};
use super::configs::{self, ConfigTarget, apply_edit};
use super::entry::BrokerFlags;
use super::record::MetadataRecord;
use super::state::{ClusterState, OWN_PRODUCER_IDS};
use ringlog_base::memory::name_hash;
use ringlog_base::shared_names::METADATA_ENTRIES_KEY;
use ringlog_base::{ErrorCode, NodeId, PartitionIndex, SortedMap};

/// The records that carry out a command and the outcome to report once they are committed, or why the command is
/// rejected.
type Decided = Result<(Vec<MetadataRecord>, CommandOutcome), CommandError>;

fn refuse<T>(code: ErrorCode, why: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::new(code, why))
}

/// Refuses one more of something that `metadata.max.entries` limits.
fn refuse_entry<T>(state: &ClusterState, what: &str) -> Result<T, CommandError> {
    let why = format!(
        "The cluster has too many {what}. {METADATA_ENTRIES_KEY} is {}; raise it for all brokers.",
        state.entries_max()
    );
    refuse(ErrorCode::PolicyViolation, why)
}

/// Decides one command. Returns the records that carry it out, and the outcome to report once they are committed. The
/// records can always be applied, in order, to the state that they were decided on.
#[must_use]
#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub fn decide(state: &ClusterState, command: Command) -> (Vec<MetadataRecord>, CommandOutcome) {
    let done = |records| Ok((records, CommandOutcome::Done));
    let decided = match command {
        Command::FoundCluster { history } => versions::found(state, history),
        Command::RaiseVersion { version, validate_only } => versions::raise(state, version, validate_only),
        Command::RegisterBroker(registration) => brokers::register(state, registration),
        Command::SetBrokerState { broker, epoch, fenced, shutting_down } => {
            brokers::set_state(state, broker, epoch, BrokerFlags { fenced, shutting_down })
        }
        Command::FenceBrokers { brokers } => done(brokers::fence_all(state, &brokers)),
        Command::YieldLeadership { leader, successions } => {
            done(succession::yield_leadership(state, leader, &successions))
        }
        Command::DemoteBroker { broker, epoch, demotion } => demotion::demote(state, broker, epoch, demotion),
        Command::RemoveFollower { leader, follower } => {
            done(demotion::remove_follower(state, leader, follower))
        }
        Command::UnregisterBroker { id } => brokers::unregister(state, id),
        Command::AlterIsr { broker, broker_epoch, changes } => {
            isr::alter(state, broker, broker_epoch, &changes)
        }
        Command::RemoveDamagedReplica { broker, broker_epoch, partition } => {
            brokers::remove_damaged_replica(state, broker, broker_epoch, partition)
        }
        Command::ElectLeaders { partitions, unclean } => Ok(election::elect(state, partitions, unclean)),
        Command::LeaveIsr { broker, broker_epoch, partitions } => {
            brokers::leave_isr(state, broker, broker_epoch, partitions)
        }
        Command::ReportReplicas { broker, broker_epoch, replicas } => {
            offline::report(state, broker, broker_epoch, replicas)
        }
        Command::StampDirs { broker, broker_epoch, stamps } => {
            stamps::note(state, broker, broker_epoch, stamps)
        }
        Command::NoteLoss { partition, loss } => done(Vec::from_iter(state.loss_record(partition, loss))),
        Command::BalanceLeaders => done(election::balance(state)),
        Command::HandOverLeaders => done(election::hand_over(state)),
        Command::Reassign { moves, factor_may_change } => {
            Ok(reassign::reassign(state, &moves, factor_may_change))
        }
        Command::CreateTopic { topic, validate_only } => {
            create_topic(state, topic).map(unless(validate_only))
        }
        Command::DeleteTopic { topic } => topics::delete(state, topic),
        Command::AddPartitions { name, count, assignment, validate_only } => {
            add_partitions(state, &name, count, assignment).map(unless(validate_only))
        }
        Command::LimitReplicas { broker, count } => {
            done(vec![MetadataRecord::ReplicasMax { id: broker, count }])
        }
        Command::LimitSchemas { broker, bytes } => {
            done(vec![MetadataRecord::SchemasMax { id: broker, bytes }])
        }
        Command::DeclareUsers { broker, users } => done(users::declare(state, broker, users)),
        Command::Erase { broker, request } => {
            done(vec![state.storage_record(broker, |it| it.erase = request)])
        }
        Command::GiveUp { broker, tokens } => {
            done(vec![state.storage_record(broker, |it| it.give_up = tokens)])
        }
        Command::ForUser { author, command } => shares::decide_for(state, &author, *command),
        Command::SetConfigs { target, configs } => {
            configure(state, target, |now| replace_settings(now, configs))
        }
        Command::EditConfigs { target, edits } => {
            let release = shares::release_letters(state, &target, &edits)
                .or_else(|| state.cancel_erasure(&target, &edits));
            let edit = |now: &mut _| edits.iter().for_each(|(name, change)| apply_edit(now, name, change));
            configure(state, target, edit)
                .map(|(records, outcome)| (records.into_iter().chain(release).collect(), outcome))
        }
        Command::CreateAcls { acls } => acls::create(state, acls),
        Command::DeleteAcls { filters } => acls::delete(state, &filters),
        Command::AlterUser { name, change } => users::alter(state, name, change),
        Command::CreateToken { token, users } => tokens::create(state, token, &users),
        Command::SetTokenExpiry { id, expires_ms } => tokens::set_expiry(state, id, expires_ms),
        Command::RemoveExpiredTokens { now_ms } => Ok(tokens::remove_expired(state, now_ms)),
        Command::AlterQuotas(change) => quotas::alter(state, change),
        Command::Mirror(command) => mirrors::decide(state, command),
        Command::Tier(command) => tier::decide(state, command),
        Command::Schemas(proposal) => schemas::decide(state, &proposal),
        Command::AllocateProducerIds { count } => Ok(allocate_producer_ids(state, count)),
        Command::AddVoter { .. } | Command::RemoveVoter { .. } => {
            refuse(ErrorCode::InvalidRequest, "a change of the voters must be the only command of a request")
        }
        Command::DescribeQuorum => refuse(ErrorCode::UnknownServerError, "the metadata has no quorum state"),
    };
    decided.unwrap_or_else(|refusal| (Vec::new(), CommandOutcome::Refused(refusal)))
}

/// Drops the records of a command that only asks whether it would succeed.
fn unless(
    validate_only: bool,
) -> impl Fn((Vec<MetadataRecord>, CommandOutcome)) -> (Vec<MetadataRecord>, CommandOutcome) {
    move |(records, outcome)| (if validate_only { Vec::new() } else { records }, outcome)
}

fn create_topic(state: &ClusterState, topic: crate::NewTopic) -> Decided {
    tier::check_new_topic(state, &topic)?;
    let (name, (records, outcome)) = (topic.name.clone(), topics::create(state, topic)?);
    shares::check_replicas(state, &name, &records).map(|()| (records, outcome))
}

fn add_partitions(
    state: &ClusterState,
    name: &str,
    count: i32,
    assignment: Option<Vec<Vec<NodeId>>>,
) -> Decided {
    state.topic(name).map_or(Ok(()), |it| mirrors::check_not_mirrored(state, it.id, "its partitions"))?;
    topics::add_partitions(state, name, count, assignment)
}

/// Replaces all settings, except those that brokers keep for themselves.
fn replace_settings(now: &mut SortedMap<String, String>, configs: SortedMap<String, String>) {
    let kept = crate::INTERNAL_KEYS.map(|key| now.remove_entry(key));
    *now = configs;
    now.extend(kept.into_iter().flatten());
}

fn allocate_producer_ids(state: &ClusterState, count: i64) -> (Vec<MetadataRecord>, CommandOutcome) {
    let mut first = state.next_producer_id;
    // Apache Kafka counts from 0, and a mirrored partition that took two producers for one would drop records as
    // duplicates.
    if first < OWN_PRODUCER_IDS.start {
        let history = u128::from_be_bytes(state.history().unwrap_or_default().0);
        // A cluster that has begun without a history ID has only its cluster ID to tell it from others.
        let random = history ^ u128::from(name_hash(state.cluster_id())) << 20;
        let room = OWN_PRODUCER_IDS.end - OWN_PRODUCER_IDS.start;
        first = OWN_PRODUCER_IDS.start
            + i64::try_from(random % u128::from(room.unsigned_abs())).expect("below `room`");
    }
    (vec![MetadataRecord::ProducerIds { next: first + count }], CommandOutcome::ProducerIds { first, count })
}

fn configure(
    state: &ClusterState,
    target: ConfigTarget,
    change: impl FnOnce(&mut SortedMap<String, String>),
) -> Decided {
    let Some(now) = state.configs_of(&target) else {
        return refuse(ErrorCode::UnknownTopicOrPartition, "the topic doesn't exist");
    };
    let mut configs = now.clone();
    change(&mut configs);
    if configs == *now {
        return Ok((Vec::new(), CommandOutcome::Done));
    }
    check_config_change(state, &target, now, &configs)?;
    let min_isr = configs.get(MIN_ISR);
    let elrs =
        (min_isr != now.get(MIN_ISR)).then(|| update_elrs(state, &target, min_isr.map(String::as_str)));
    let mut records = vec![configs::record(target, configs)];
    records.extend(elrs.unwrap_or_default());
    Ok((records, CommandOutcome::Done))
}

/// Checks a change of settings against the cluster's state. The values themselves aren't checked.
///
/// # Errors
/// The change conflicts with a mirror, with tiering, with validation, with `metadata.max.entries` or with eligible leader replicas (ELR).
pub fn check_config_change(
    state: &ClusterState,
    target: &ConfigTarget,
    now: &SortedMap<String, String>,
    new: &SortedMap<String, String>,
) -> Result<(), CommandError> {
    let differs = |name: &str| now.get(name) != new.get(name);
    match *target {
        ConfigTarget::Topic(id) => {
            // Retention begins with a failover, so operators must be able to raise it before.
            let is_paused = state.mirrored(id).is_some_and(|it| it.phase == crate::Phase::Paused);
            let follows = |name: &str| {
                crate::is_followed_setting(name) && !(is_paused && name.starts_with("retention."))
            };
            if now.keys().chain(new.keys()).any(|name| follows(name) && differs(name)) {
                mirrors::check_not_mirrored(state, id, "its settings")?;
            }
            schemas::check_settings(state, new)?;
            tier::check_change(state, id, now, new)
        }
        ConfigTarget::Group(_)
            if now.is_empty() && !new.is_empty() && state.group_configs().len() >= state.entries_max() =>
        {
            refuse_entry(state, "groups with settings")
        }
        // A leader with a lower `min.insync.replicas` than the controller's could acknowledge records that the eligible
        // leader replicas don't have.
        ConfigTarget::Broker(_) if differs(MIN_ISR) => {
            let why = "Broker-level min.insync.replicas cannot be altered while ELR is enabled.";
            refuse(ErrorCode::InvalidConfig, why)
        }
        ConfigTarget::Group(_) | ConfigTarget::Broker(_) | ConfigTarget::Brokers => Ok(()),
    }
}

/// Updates the ELR of all partitions that a new `min.insync.replicas` applies to. Where the ISR is now large enough,
/// the ELR becomes empty.
fn update_elrs(state: &ClusterState, target: &ConfigTarget, number: Option<&str>) -> Vec<MetadataRecord> {
    let number = |inherited: usize| number.and_then(|text| text.parse().ok()).unwrap_or(inherited);
    let inherited = state.broker_configs.get(MIN_ISR).and_then(|text| text.parse().ok()).unwrap_or(1);
    let mut records = Vec::new();
    for topic in state.topics() {
        let min_isr = match target {
            ConfigTarget::Topic(id) if *id == topic.id => number(inherited),
            ConfigTarget::Brokers if !topic.configs.contains_key(MIN_ISR) => number(1),
            _ => continue,
        };
        let overrides =
            StateOverrides { min_isr: Some(min_isr), ..StateOverrides::none(Election::OnlyIfNeeded) };
        for (index, entry) in (0i32..).zip(&topic.partitions) {
            records.extend(state.partition_change(topic, PartitionIndex(index), entry.clone(), &overrides));
        }
    }
    records
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

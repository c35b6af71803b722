//! Changes of the schema registry, whose rules are in `ringlog-registry`.

use super::{Decided, refuse};
use crate::demand::Validation;
use crate::{ClusterState, CommandError, CommandOutcome, MetadataRecord, MetadataVersion};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_conf::share::takes_letters;
use ringlog_conf::topic::SCHEMA_KEYS;
use ringlog_registry::{Edit, Proposal, Refusal, SchemaKey};

impl ClusterState {
    /// Checks that all nodes know `Command::Schemas`. An older controller would close the connection that brings it.
    ///
    /// # Errors
    /// A sentence that names the missing step of the upgrade.
    pub fn check_registry(&self) -> Result<(), String> {
        if self.metadata_version() >= MetadataVersion::V0_5 {
            return Ok(());
        }
        Err(format!(
            "The schema registry needs metadata.version {}. Upgrade all nodes, and run `ringlog cluster version --raise`.",
            MetadataVersion::V0_5
        ))
    }
}

pub(super) fn decide(state: &ClusterState, proposal: &Proposal) -> Decided {
    state.check_registry().or_else(|why| refuse(ErrorCode::UnsupportedVersion, why))?;
    if state.tier().status().restore_brokers > 0 {
        return refuse(
            ErrorCode::NotController,
            "The cluster is being restored, and may still lack schemas.",
        );
    }
    match state.registry().decide(proposal).and_then(|edits| check_removals(state, &edits).map(|()| edits)) {
        Ok(edits) => Ok((edits.into_iter().map(MetadataRecord::Schemas).collect(), CommandOutcome::Done)),
        Err(Refusal::Stale) => refuse(ErrorCode::InvalidUpdateVersion, "The subject has changed meanwhile."),
        Err(Refusal::Conflict(why)) => refuse(ErrorCode::InvalidRequest, why),
        Err(Refusal::Full(why)) => refuse(ErrorCode::PolicyViolation, why),
        Err(Refusal::Unavailable(why)) => refuse(ErrorCode::NotController, why),
    }
}

/// A topic that demands valid records may hold any ID that it accepts, so it must accept that ID after the edits too.
fn check_removals(state: &ClusterState, edits: &[Edit]) -> Result<(), Refusal> {
    let mut removed = SortedMap::<&str, Vec<SchemaKey>>::new();
    for edit in edits {
        if let Edit::RemoveVersion { subject, number } = edit
            && let Some(version) = state.registry().version(subject, *number)
        {
            removed.entry(subject).or_default().push(SchemaKey::of(subject, version.id));
        }
    }
    if removed.is_empty() {
        return Ok(());
    }
    let mut after = state.registry().clone();
    edits.iter().for_each(|edit| after.apply(edit));
    for topic in state.topics() {
        for demand in topic.demands().iter().flatten().filter(|it| it.refuses()) {
            let mut held =
                removed.iter().filter(|(subject, _)| demand.covers(subject)).flat_map(|(_, keys)| keys);
            if let Some(key) = held.find(|key| !demand.accepts(&after, key)) {
                // Rights on a subject say nothing about a topic that has chosen it by a prefix, so that one isn't named.
                let which = match topic.subject_prefix() {
                    Some(prefix) => format!("A topic with {}={prefix}", SCHEMA_KEYS[2]),
                    None => format!("The topic {}", topic.name),
                };
                return Err(Refusal::Conflict(format!(
                    "{which} may hold records with the ID {}. Delete the topic first, or turn its {} off.",
                    key.id, demand.setting
                )));
            }
        }
    }
    Ok(())
}

/// Checks a topic's settings for validation.
pub(super) fn check_settings(
    state: &ClusterState,
    configs: &SortedMap<String, String>,
) -> Result<(), CommandError> {
    let Some(name) = SCHEMA_KEYS.iter().find(|name| configs.contains_key(**name)) else { return Ok(()) };
    // An older broker would accept any record, and stop deleting and compacting the topic.
    state
        .check_registry()
        .or_else(|why| refuse(ErrorCode::InvalidConfig, format!("{name} can't be set. {why}")))?;
    match SCHEMA_KEYS[..2].iter().find(|name| Validation::of(configs, name).is_some()) {
        Some(name) if takes_letters(configs) => refuse(
            ErrorCode::InvalidConfig,
            format!("A topic with {name} can't take dead letters, because they may be invalid records."),
        ),
        _ => Ok(()),
    }
}

/// What the outcome of `Command::Schemas` means for the registry.
///
/// # Errors
/// The command was refused.
pub fn registry_outcome(outcome: CommandOutcome) -> Result<(), Refusal> {
    let CommandOutcome::Refused(CommandError { error, message }) = outcome else { return Ok(()) };
    Err(match error {
        ErrorCode::InvalidUpdateVersion => Refusal::Stale,
        ErrorCode::InvalidRequest => Refusal::Conflict(message),
        ErrorCode::PolicyViolation => Refusal::Full(message),
        _ => Refusal::Unavailable(message),
    })
}

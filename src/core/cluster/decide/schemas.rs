//! Changes of the schema registry, whose rules are in `ringlog-registry`.

use super::{Decided, refuse};
use crate::{ClusterState, CommandError, CommandOutcome, MetadataRecord, MetadataVersion};
use ringlog_base::ErrorCode;
use ringlog_registry::{Proposal, Refusal};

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
    match state.registry().decide(proposal) {
        Ok(edits) => Ok((edits.into_iter().map(MetadataRecord::Schemas).collect(), CommandOutcome::Done)),
        Err(Refusal::Stale) => refuse(ErrorCode::InvalidUpdateVersion, "The subject has changed meanwhile."),
        Err(Refusal::Conflict(why)) => refuse(ErrorCode::InvalidRequest, why),
        Err(Refusal::Full(why)) => refuse(ErrorCode::PolicyViolation, why),
        Err(Refusal::Unavailable(why)) => refuse(ErrorCode::NotController, why),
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

//! Decides on changes of `metadata.version`. The active controller's shard has already checked that the nodes support
//! the version, because only that shard knows their versions.

use super::{Decided, refuse};
use crate::{
    ClusterState, CommandOutcome, HistoryId, MetadataRecord, MetadataVersion, MirrorScope, Omission,
};
use ringlog_base::ErrorCode;

/// Writes the first records of a new cluster.
pub(super) fn found(state: &ClusterState, history: HistoryId) -> Decided {
    if state.history().is_some() {
        return refuse(ErrorCode::InvalidRequest, "the cluster has metadata already");
    }
    let records = vec![MetadataRecord::Version(MetadataVersion::NEWEST), MetadataRecord::History(history)];
    Ok((records, CommandOutcome::Done))
}

/// Raises `metadata.version`. Downgrades are rejected, because the metadata may contain records that need the current
/// version.
pub(super) fn raise(state: &ClusterState, version: MetadataVersion, validate_only: bool) -> Decided {
    let current = state.metadata_version();
    if version < current {
        return refuse(
            ErrorCode::InvalidUpdateVersion,
            format!("The level is {current}, and can't be lowered."),
        );
    }
    if version == current || validate_only {
        return Ok((Vec::new(), CommandOutcome::Done));
    }
    let mut records = vec![MetadataRecord::Version(version)];
    if current < MetadataVersion::OLDEST && version >= MetadataVersion::OLDEST {
        // Share groups weren't copied so far, and the source may be gone before they are.
        for mirror in
            state.mirrors().filter(|it| !it.rules.groups.is_empty() && !state.has_mirror_ended(&it.name))
        {
            let scope =
                MirrorScope { omissions: vec![Omission::POSITIONS_PENDING], ..MirrorScope::default() };
            records.push(state.scope_record(&mirror.name, scope));
        }
    }
    Ok((records, CommandOutcome::Done))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, decide};

    fn run(state: &mut ClusterState, command: Command) -> bool {
        let (records, outcome) = decide(state, command);
        records.iter().for_each(|record| state.apply(record));
        assert_eq!(ClusterState::decode(state.encode()).as_ref(), Ok(&*state));
        outcome == CommandOutcome::Done
    }

    #[test]
    fn a_cluster_is_founded_once_with_the_newest_version() {
        let (mut state, history) = (ClusterState::new("c"), HistoryId([7; 16]));
        assert!(run(&mut state, Command::FoundCluster { history }));
        assert!(!run(&mut state, Command::FoundCluster { history: HistoryId([8; 16]) }));
        assert_eq!((state.metadata_version(), state.history()), (MetadataVersion::NEWEST, Some(history)));
    }

    #[test]
    fn the_version_rises_on_request_and_never_falls() {
        let (mut state, next) =
            (ClusterState::new("c"), MetadataVersion(MetadataVersion::NEWEST.level() + 1));
        let records =
            |state: &_, version, validate_only| raise(state, version, validate_only).ok().map(|it| it.0);
        assert_eq!(records(&state, next, true), Some(Vec::new()));
        assert_eq!(records(&state, next, false), Some(vec![MetadataRecord::Version(next)]));
        state.apply(&MetadataRecord::Version(next));
        assert_eq!(records(&state, MetadataVersion::NEWEST, false), None);
        assert!(ClusterState::decode(state.encode()).is_err(), "this build can't read the next version");
    }
}

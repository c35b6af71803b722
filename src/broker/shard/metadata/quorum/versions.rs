//! Tracks the metadata versions that other nodes support, and refuses commands that some node couldn't apply
//! (`docs/internals/design/metadata.md`).

use super::{MetadataQuorum, State, decode_records};
use crate::random_id;
use ringlog_base::{ErrorCode, NodeId, SortedMap, SortedSet};
use ringlog_cluster::{ClusterState, Command, CommandError, HistoryId, MetadataVersion, VersionRange};
use ringlog_peer::NodeProfile;
use ringlog_quorum::LogContent;

/// Maximum number of nodes whose handshake profile is kept. This is far more than a cluster has.
const PROFILES_MAX: usize = 4096;

/// No node of this build can serve before this command, so it doesn't wait until all nodes have named their versions.
pub(super) const MIGRATION: Command =
    Command::RaiseVersion { version: MetadataVersion::OLDEST, validate_only: false };

/// The profile (supported versions and history ID) that each node sent in its last handshake with this node. Includes
/// this node's own profile.
#[derive(Default)]
pub(super) struct NodeProfiles(SortedMap<NodeId, NodeProfile>);

impl NodeProfiles {
    pub(super) fn insert(&mut self, node: NodeId, profile: NodeProfile) {
        if self.0.len() < PROFILES_MAX || self.0.contains_key(&node) {
            self.0.insert(node, profile);
        }
    }

    fn versions(&self, node: NodeId) -> Option<VersionRange> {
        self.0.get(&node).map(|profile| profile.versions)
    }

    /// Whether any node has reported a history ID.
    pub(super) fn know_history(&self) -> bool {
        self.0.values().any(|profile| profile.history.is_some())
    }

    /// Whether a node has reported a history ID that differs from `own`, this node's ID.
    pub(super) fn is_foreign(&self, node: NodeId, own: Option<HistoryId>) -> bool {
        self.0.get(&node).is_some_and(|profile| profile.is_foreign(own))
    }
}

impl MetadataQuorum {
    /// Stores another node's profile. A node that restarts with another version reconnects, so the last profile always
    /// describes its running process.
    pub(crate) fn take_profile(&self, node: NodeId, profile: NodeProfile) {
        let version = {
            let mut state = self.state.borrow_mut();
            state.profiles.insert(node, profile);
            state.cluster.history().map(|_| state.cluster.metadata_version())
        };
        let misfit = || version.and_then(|version| lacks_version(node, profile.versions, version));
        if let Some(why) = profile.conflict(self.profile.history()).or_else(misfit)
            && let Some(suppressed) = self.node.may_log("misfit node")
        {
            tracing::warn!(%node, why, suppressed, "another node can't be a part of this cluster");
        }
        self.stop_if_outnumbered();
    }

    /// Initializes the metadata of a new cluster, or brings that of 0.3.0 to the oldest version of this build, before any
    /// other command is executed.
    pub(super) fn found_cluster(&self) {
        let mut state = self.state.borrow_mut();
        let command = match state.cluster.history() {
            _ if state.controller.is_founding() => return,
            None => Command::FoundCluster { history: HistoryId(random_id(&self.node)) },
            Some(_) if state.cluster.metadata_version() == MetadataVersion::V0_3 => MIGRATION,
            Some(_) => return,
        };
        state.controller.propose_first(vec![command]);
    }
}

impl State {
    /// Returns the refusal of a command that conflicts with the versions that the nodes support.
    pub(super) fn check_versions(&self, command: &Command) -> Option<CommandError> {
        let current = self.cluster.metadata_version();
        let joins = |id: NodeId| {
            let why = lacks_version(id, self.profiles.versions(id)?, current)?;
            Some(CommandError::new(
                ErrorCode::UnsupportedVersion,
                format!("{why} The cluster has that version."),
            ))
        };
        match command {
            Command::RegisterBroker(registration) => joins(registration.id),
            Command::AddVoter { id, .. } => joins(*id),
            Command::RaiseVersion { version, .. } if *version > current.max(MetadataVersion::OLDEST) => {
                let obstacle = |id: NodeId| match self.profiles.versions(id) {
                    Some(versions) => lacks_version(id, versions, *version),
                    None => Some(format!(
                        "Node {id} hasn't told the active controller which versions it speaks; start it, or remove it \
                         from the cluster."
                    )),
                };
                let obstacles: Vec<String> = self.nodes().into_iter().filter_map(obstacle).collect();
                (!obstacles.is_empty())
                    .then(|| CommandError::new(ErrorCode::InvalidUpdateVersion, obstacles.join(" ")))
            }
            _ => None,
        }
    }

    /// All brokers, fenced or not, and all members of the quorum.
    fn nodes(&self) -> SortedSet<NodeId> {
        let members = self.voter.iter().flat_map(|voter| &voter.machine().members().all);
        self.cluster.brokers().map(|(id, _)| id).chain(members.map(|member| member.id)).collect()
    }
}

/// Returns the operator's error message if the cluster's version is lower than this build can open.
pub(super) fn too_old(cluster: &ClusterState) -> Option<String> {
    let (version, oldest) = (cluster.metadata_version(), MetadataVersion::V0_3);
    (cluster.history().is_some() && version < oldest).then(|| {
        format!(
            "the cluster has metadata.version {version}, and this program needs {oldest}; run Ringlog 0.3.0 on all \
             nodes, and `ringlog cluster version --raise`, before you upgrade"
        )
    })
}

/// Like `too_old`, for the metadata at the end of a log. Unreadable records are reported later, when they are committed.
pub(super) fn log_too_old(log: &LogContent) -> Option<String> {
    let mut cluster = match &log.snapshot {
        Some(snapshot) => ClusterState::decode(snapshot.data.clone()).ok()?,
        None => ClusterState::default(),
    };
    for entry in &log.entries {
        // The version never falls.
        if cluster.metadata_version() >= MetadataVersion::V0_3 {
            break;
        }
        decode_records(entry).ok()?.iter().for_each(|record| cluster.apply(record));
    }
    too_old(&cluster)
}

/// Builds the error message for a node that doesn't support a metadata version.
fn lacks_version(id: NodeId, versions: VersionRange, version: MetadataVersion) -> Option<String> {
    (!versions.contains(version))
        .then(|| format!("Node {id} speaks metadata.version {versions}, not {version}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::encode_records;
    use ringlog_cluster::MetadataRecord;
    use ringlog_quorum::{LogEntry, Snapshot};

    #[test]
    fn a_log_is_refused_if_it_has_records_and_ends_below_the_oldest_version() {
        let [old, raised] = [MetadataVersion::default(), MetadataVersion::V0_3].map(MetadataRecord::Version);
        let other = MetadataRecord::ProducerIds { next: 1 };
        for (records, is_refused) in [
            (vec![], false),
            (vec![&other], true),
            (vec![&old, &other], true),
            (vec![&old, &other, &raised], false),
            (vec![&raised, &other], false),
        ] {
            for compacted in 0..=records.len() {
                let mut cluster = ClusterState::new("c");
                records[..compacted].iter().for_each(|record| cluster.apply(record));
                let entry = |(index, record)| LogEntry {
                    index,
                    term: 1,
                    data: encode_records(std::slice::from_ref(record)),
                    members: None,
                };
                let snapshot = Snapshot {
                    index: compacted as u64,
                    term: 1,
                    data: cluster.encode(),
                    members: Default::default(),
                };
                let log = LogContent {
                    snapshot: (compacted > 0).then_some(snapshot),
                    entries: (1..).zip(records.iter().copied()).skip(compacted).map(entry).collect(),
                    ..LogContent::default()
                };
                assert_eq!(log_too_old(&log).is_some(), is_refused, "{records:?}, {compacted}");
            }
        }
    }
}

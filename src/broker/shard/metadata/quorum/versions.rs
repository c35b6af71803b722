//! Tracks the metadata versions that other nodes support, and refuses commands that some node couldn't apply
//! (`docs/adr/0028-upgrades.md`).

use super::{MetadataQuorum, State};
use crate::random_id;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::{ClusterState, Command, CommandError, HistoryId, MetadataVersion, VersionRange};
use ringlog_peer::NodeProfile;
use ringlog_share::STATE_TOPIC;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of nodes whose handshake profile is kept. This is far more than a cluster has.
const PROFILES_MAX: usize = 4096;

/// The profile (supported versions and history ID) that each node sent in its last handshake with this node. Includes
/// this node's own profile.
#[derive(Default)]
pub(super) struct NodeProfiles(BTreeMap<NodeId, NodeProfile>);

impl NodeProfiles {
    pub(super) fn insert(&mut self, node: NodeId, profile: NodeProfile) {
        if self.0.len() < PROFILES_MAX || self.0.contains_key(&node) {
            self.0.insert(node, profile);
        }
    }

    fn versions(&self, node: NodeId) -> Option<VersionRange> {
        self.0.get(&node).map(|profile| profile.versions)
    }

    /// Refuses `__share_group_state` for a node that can't work with it, or hasn't said whether it can.
    fn check_share_coordinator(&self, node: NodeId) -> Option<CommandError> {
        let why = || format!("Node {node} isn't known to be newer than 0.2.0, which {STATE_TOPIC} needs.");
        let has_it = self.0.get(&node).is_some_and(|profile| profile.has_share_coordinator);
        (!has_it).then(|| CommandError::new(ErrorCode::UnsupportedVersion, why()))
    }

    /// Refuses a command after which `__share_group_state` would exist beside a serving broker that can't work with it.
    fn check_state_topic(&self, cluster: &ClusterState, command: &Command) -> Option<CommandError> {
        let serves = |id: NodeId| {
            cluster.topic(STATE_TOPIC).and(self.versions(id))?;
            self.check_share_coordinator(id)
        };
        match command {
            Command::RegisterBroker(registration) => serves(registration.id),
            // A broker that was only cut off returns without a new registration.
            Command::SetBrokerState { broker, fenced: false, .. } => serves(*broker),
            _ if creates_state_topic(command) => {
                // A broker that has long been down must not keep the topic away. It is checked when it returns.
                let mut known =
                    cluster.brokers().filter(|(id, it)| !it.fenced || self.versions(*id).is_some());
                known.find_map(|(id, _)| self.check_share_coordinator(id))
            }
            _ => None,
        }
    }

    fn all_speak(&self, version: MetadataVersion) -> bool {
        self.0.values().all(|profile| profile.versions.contains(version))
    }

    /// Whether a node has reported a history ID that differs from `own`, this node's ID.
    pub(super) fn is_foreign(&self, node: NodeId, own: Option<HistoryId>) -> bool {
        self.0.get(&node).is_some_and(|profile| profile.is_foreign(own))
    }

    /// Checks that the active controller `to` is new enough for the commands.
    pub(super) fn check_receiver(&self, to: NodeId, commands: &[Command]) -> Option<CommandError> {
        // An older controller would create the topic without a check.
        commands.iter().any(creates_state_topic).then(|| self.check_share_coordinator(to))?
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

    /// Initializes the metadata of a new cluster, before any other command is executed. If a known node doesn't support
    /// the newest version, no version record is written, just as if that node had initialized the cluster.
    pub(super) fn found_cluster(&self) {
        let mut state = self.state.borrow_mut();
        let all_speak = state.profiles.all_speak(MetadataVersion::NEWEST);
        if state.cluster.history().is_none() && all_speak {
            let commands = vec![Command::FoundCluster { history: HistoryId(random_id(&self.node)) }];
            state.controller.propose_first(commands);
        }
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
        let refusal = match command {
            Command::RegisterBroker(registration) => joins(registration.id),
            Command::AddVoter { id, .. } => joins(*id),
            Command::RaiseVersion { version, .. } if *version > current => {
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
        };
        refusal.or_else(|| self.profiles.check_state_topic(&self.cluster, command))
    }

    /// All brokers, fenced or not, and all members of the quorum.
    fn nodes(&self) -> BTreeSet<NodeId> {
        let members = self.voter.iter().flat_map(|voter| &voter.machine().members().all);
        self.cluster.brokers().map(|(id, _)| id).chain(members.map(|member| member.id)).collect()
    }
}

fn creates_state_topic(command: &Command) -> bool {
    matches!(command, Command::CreateTopic { topic, .. } if topic.name.as_str() == STATE_TOPIC)
}

/// Builds the error message for a node that doesn't support a metadata version.
fn lacks_version(id: NodeId, versions: VersionRange, version: MetadataVersion) -> Option<String> {
    (!versions.contains(version))
        .then(|| format!("Node {id} speaks metadata.version {versions}, not {version}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{BrokerEpoch, TopicId};
    use ringlog_cluster::MetadataRecord;

    #[test]
    fn an_old_broker_that_was_only_cut_off_stays_fenced_once_the_state_topic_exists() {
        let (old, new) = (NodeId(1), NodeId(2));
        let (mut cluster, mut profiles) = (ClusterState::new("c"), NodeProfiles::default());
        profiles.insert(old, NodeProfile::UNNAMED);
        profiles.insert(new, NodeProfile { has_share_coordinator: true, ..NodeProfile::UNNAMED });
        let refusal = |cluster: &ClusterState, broker, fenced| {
            let command =
                Command::SetBrokerState { broker, epoch: BrokerEpoch(1), fenced, shutting_down: false };
            profiles.check_state_topic(cluster, &command).map(|it| it.error)
        };
        assert_eq!(refusal(&cluster, old, false), None);
        let (id, name) = (TopicId([1; 16]), STATE_TOPIC.into());
        cluster.apply(&MetadataRecord::Topic { id, name, configs: Default::default() });
        assert_eq!(refusal(&cluster, old, false), Some(ErrorCode::UnsupportedVersion));
        assert_eq!([refusal(&cluster, old, true), refusal(&cluster, new, false)], [None; 2]);
    }
}

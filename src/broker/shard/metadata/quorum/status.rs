//! Describes the state of the quorum, for DescribeQuorum and for log messages.

use super::{MetadataQuorum, State};
use crate::logging::Obstacle;
use ringlog_base::NodeId;
use ringlog_cluster::{QuorumInfo, QuorumReplicaInfo};
use ringlog_quorum::{MemberStatus, QuorumMember};
use ringlog_wire::Str;
use std::time::Duration;

/// A node that wasn't heard of for this long, or for three election timeouts, counts as unreachable.
const SILENCE: Duration = Duration::from_secs(3);

impl MetadataQuorum {
    /// The voters that this node waits for, if it knows no active controller.
    pub(crate) fn obstacle(&self, now: Duration) -> Option<Obstacle> {
        let silence = SILENCE.max(self.node.conf().cluster.election_timeout * 3);
        let wall_ms = self.node.world().wall_ms();
        let state = self.state.borrow();
        let Some(voter) = state.voter.as_ref().filter(|voter| voter.votes()) else {
            let is_heard = self.locator.silence(now) < silence;
            let voters = || state.cluster.voters().iter().map(|voter| voter.id);
            let configured = || self.node.conf().cluster.voters.iter().map(|voter| voter.id);
            let voters: Vec<NodeId> =
                if state.cluster.voters().is_empty() { configured().collect() } else { voters().collect() };
            return (!is_heard).then(|| Obstacle::NoController { silent: voters.clone(), voters });
        };
        if state.role.leader.is_some() {
            return None;
        }
        let silence_ms = i64::try_from(silence.as_millis()).unwrap_or(i64::MAX);
        let is_silent = |id: &NodeId| {
            let heard_ms = voter.heard_ms(*id).unwrap_or(0);
            *id != self.node.id() && wall_ms.saturating_sub(heard_ms) > silence_ms
        };
        let voters: Vec<NodeId> = voter.machine().members().voters().collect();
        Some(Obstacle::NoController { silent: voters.iter().copied().filter(is_silent).collect(), voters })
    }
}

impl State {
    /// What this node knows about the quorum. Only the active controller knows everything.
    pub(super) fn quorum_facts(&self, this: NodeId, now_ms: i64) -> QuorumInfo {
        let Some(voter) = &self.voter else {
            let (voters, observers) = (Vec::new(), Vec::new());
            return QuorumInfo { leader: NodeId(-1), term: -1, committed: 0, voters, observers };
        };
        let standing = voter.machine().status();
        let facts = |id: NodeId, end: Option<u64>, member: Option<&QuorumMember>| {
            let (host, port) = peer_address(member);
            let directory = member.map_or([0; 16], |member| member.directory);
            let heard_ms = if id == this { now_ms } else { voter.heard_ms(id).unwrap_or(-1) };
            let end = end.unwrap_or(0);
            let caught_up_ms =
                if end >= standing.committed { heard_ms } else { voter.caught_up_ms(id).unwrap_or(-1) };
            QuorumReplicaInfo { id, host, port, directory, end, heard_ms, caught_up_ms }
        };
        let of_member = |it: &MemberStatus| facts(it.member.id, it.last, Some(&it.member));
        let (voters, learners): (Vec<_>, Vec<_>) = standing.members.iter().partition(|it| it.member.is_voter);
        let is_member = |id: NodeId| standing.members.iter().any(|it| it.member.id == id);
        let others = self.cluster.brokers().filter(|(id, _)| !is_member(*id));
        let others = others.map(|(id, _)| facts(id, Some(standing.committed), None));
        QuorumInfo {
            leader: standing.leader.unwrap_or(NodeId(-1)),
            term: i32::try_from(standing.term).unwrap_or(i32::MAX),
            committed: standing.committed,
            voters: voters.into_iter().map(of_member).collect(),
            observers: learners.into_iter().map(of_member).chain(others).collect(),
        }
    }
}

/// The address at which other nodes reach a member. Empty for a broker that isn't a member.
fn peer_address(member: Option<&QuorumMember>) -> (Str, u16) {
    let address = member.and_then(|member| member.address.rsplit_once(':'));
    let (host, port) = address.unwrap_or_default();
    (host.trim_matches(['[', ']']).into(), port.parse().unwrap_or(0))
}

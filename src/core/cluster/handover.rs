//! Decides whether commands must wait for leaders to hand over their logs (`docs/internals/design/failover.md`).

use crate::command::Command;
use crate::decide::decide;
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::{LeaderEpoch, NodeId, SortedMap, SortedSet, TopicPartition};
use ringlog_metrics::condition::DemotionReason;
use std::time::Duration;

/// The time limit if the leader can't do its work, so that producers wait for the election.
const URGENT: Duration = Duration::from_millis(400);
/// The time limit if a caller waits. It is below the timeout of a call between nodes, and the default `drain.timeout.ms`.
const AWAITED: Duration = Duration::from_secs(2);
/// The time limit if nobody waits. By default, an in-sync follower may lag for this long.
const UNHURRIED: Duration = Duration::from_secs(30);
/// A confirmation counts for this long after its announcement. The leader acknowledges alone again after twice this time, which
/// leaves the other half for committing the election.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(5);

/// An election that the active controller is about to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderMove {
    pub partition: TopicPartition,
    /// The leader epoch that the election ends.
    pub leader_epoch: LeaderEpoch,
    pub successor: NodeId,
}

/// What to do next with the commands of a proposal.
#[derive(Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// Execute the commands. The `late` leaders may have acknowledged records that their successors lack.
    Execute { late: Vec<NodeId> },
    /// Announce the moves to their leaders, and take the next step after the replies, or at `until`.
    Ask { moves: SortedMap<NodeId, Vec<LeaderMove>>, until: Duration },
    /// The commands have become wrong while they waited.
    Discard,
}

/// The progress of the handover for one proposal.
#[derive(Debug, Default)]
pub struct Handover {
    until: Option<Duration>,
    /// The time of the last `HandoverStep::Ask`.
    asked_at: Duration,
    /// The confirmed moves, each with the time at which its confirmation expires.
    confirmed: SortedMap<LeaderMove, Duration>,
}

impl Handover {
    /// Each step tries the commands on the current state, because leaders and successors may change during the wait.
    pub fn step(&mut self, now: Duration, state: &ClusterState, commands: &[Command]) -> HandoverStep {
        if self.until.is_some() && commands.iter().any(|command| would_unfence(state, command)) {
            return HandoverStep::Discard;
        }
        let Some(limit) = commands.iter().filter_map(time_limit).min() else {
            return HandoverStep::Execute { late: Vec::new() };
        };
        let moves = moves_by_leader(state, commands);
        self.confirmed.retain(|_, expiry| now < *expiry);
        let open = moves.iter().filter(|(_, moves)| moves.iter().any(|it| !self.confirmed.contains_key(it)));
        let late: Vec<NodeId> = open.map(|(leader, _)| *leader).collect();
        let until = *self.until.get_or_insert(now + limit);
        // Confirmed moves are announced again, because a leader forgets an election that doesn't come.
        if late.is_empty() || now >= until {
            HandoverStep::Execute { late }
        } else {
            self.asked_at = now;
            HandoverStep::Ask { moves, until }
        }
    }

    /// Notes that the successors have all acknowledged records, and that the leader no longer acknowledges alone.
    pub fn confirm(&mut self, moves: Vec<LeaderMove>) {
        let expiry = self.asked_at + CONFIRMATION_LIFETIME;
        self.confirmed.extend(moves.into_iter().map(|it| (it, expiry)));
    }
}

/// Whether commands propose an ISR for a partition whose earlier proposal is still `waiting`. They must get no verdict: a
/// leader takes a rejection to mean that no copy of its proposal will succeed, and stops waiting for the new follower.
pub fn overtakes<'a>(commands: &[Command], waiting: impl Iterator<Item = &'a Command>) -> bool {
    fn altered(command: &Command) -> impl Iterator<Item = TopicPartition> {
        let changes = if let Command::AlterIsr { changes, .. } = command { &changes[..] } else { &[] };
        changes.iter().map(|change| change.partition)
    }
    let own: SortedSet<_> = commands.iter().flat_map(altered).collect();
    !own.is_empty() && waiting.flat_map(altered).any(|key| own.contains(&key))
}

/// How long a command may wait. A fencing never waits, because its broker is silent or has lost its disk.
fn time_limit(command: &Command) -> Option<Duration> {
    match command {
        Command::DemoteBroker { demotion: Some(demotion), .. } => {
            Some(if demotion.reason == DemotionReason::Stalls { AWAITED } else { URGENT })
        }
        Command::LeaveIsr { .. } | Command::RemoveDamagedReplica { .. } | Command::RemoveFollower { .. } => {
            Some(URGENT)
        }
        Command::SetBrokerState { fenced: false, shutting_down: true, .. }
        | Command::UnregisterBroker { .. }
        | Command::ElectLeaders { .. }
        | Command::Reassign { .. }
        | Command::AlterIsr { .. } => Some(AWAITED),
        Command::BalanceLeaders | Command::HandOverLeaders => Some(UNHURRIED),
        _ => None,
    }
}

fn would_unfence(state: &ClusterState, command: &Command) -> bool {
    matches!(command, Command::SetBrokerState { broker, .. } if state.broker(*broker).is_some_and(|it| it.fenced))
}

fn moves_by_leader(state: &ClusterState, commands: &[Command]) -> SortedMap<NodeId, Vec<LeaderMove>> {
    let mut moves: SortedMap<NodeId, Vec<LeaderMove>> = SortedMap::new();
    for record in commands.iter().flat_map(|command| decide(state, command.clone()).0) {
        let MetadataRecord::PartitionChange { topic, partition, entry } = record else { continue };
        let (partition, successor) = (TopicPartition { topic, partition }, entry.leader);
        let Some(was) = state.partition(partition) else { continue };
        if was.has_leader() && entry.has_leader() && was.leader != successor {
            moves.entry(was.leader).or_default().push(LeaderMove {
                partition,
                leader_epoch: was.leader_epoch,
                successor,
            });
        }
    }
    moves
}

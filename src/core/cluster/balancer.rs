//! Gives the internal topics the replicas that they lack, and moves replicas to brokers that have far fewer than their share,
//! such as new brokers (`auto.balance`). It is a pure state machine of the active controller that reads the metadata and
//! returns reassignments.
//!
//! Only a few partitions move at a time, and the next moves start when those are complete. The balancer pauses while
//! replicas are out of sync or someone else's reassignment runs, and for a while afterwards. Its state isn't
//! replicated: a new active controller continues from the metadata.

use super::command::{Command, Reassignment};
use super::entry::{PartitionEntry, Topic, without};
use super::growth::InternalReplicas;
use super::state::ClusterState;
use ringlog_balance::{Broker, Change, Load, Partition, Placements};
use ringlog_base::{NodeId, PartitionIndex, SortedMap, TopicPartition};
use std::time::Duration;

/// Maximum number of partitions that move at the same time.
const BALANCE_MOVES_AT_ONCE: usize = 5;

/// Time between two checks of the cluster while nothing has to move.
const LOOK_PAUSE: Duration = Duration::from_secs(5);

/// Time between two rounds of partition moves.
const STEP_PAUSE: Duration = Duration::from_secs(1);

/// How long all replicas must have been in sync, with no other reassignments, before the balancer acts. A shorter quiet
/// period may be just a pause in a manual reassignment or a rolling restart.
const CALM_MIN: Duration = Duration::from_secs(30);

/// How long the balancer moves nothing after somebody has cancelled or changed one of its moves.
const CANCELLED_PAUSE: Duration = Duration::from_mins(10);

/// Balancing begins when a broker is a fifth below its share, and then evens out the brokers as far as possible. This
/// tolerance keeps a few new or deleted topics from triggering moves.
const TOLERANCE_DIVISOR: usize = 5;

/// A broker that has too few replicas or leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub broker: NodeId,
    pub kind: ShortageKind,
    pub has: usize,
    pub share: usize,
}

/// What a broker has too few of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortageKind {
    Replicas,
    /// The broker is the preferred leader of too few partitions.
    Leaders,
}

/// The next partitions to move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalanceStep {
    pub moves: Vec<Reassignment>,
    pub cause: MoveCause,
    /// A change of settings that goes with the moves.
    pub settings: Option<Command>,
}

/// Why partitions move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveCause {
    /// An internal topic has fewer replicas than configured.
    Growth,
    /// Has the broker that is furthest below its share; `None` if all brokers are close to their shares.
    Uneven(Option<Shortage>),
}

impl BalanceStep {
    #[must_use]
    pub fn commands(self) -> Vec<Command> {
        let reassign =
            Command::Reassign { moves: self.moves, factor_may_change: self.cause == MoveCause::Growth };
        [reassign].into_iter().chain(self.settings).collect()
    }
}

/// What a balancer works towards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BalanceGoals {
    pub internal: InternalReplicas,
    /// The setting `auto.balance`.
    pub evens_brokers: bool,
}

/// The reason why no replicas may move now.
enum Obstacle {
    /// The balancer's previous moves aren't complete.
    OwnMoves,
    /// Replicas are out of sync, or somebody else is moving replicas.
    Disturbance,
    /// Someone has cancelled or changed one of the balancer's latest moves.
    Cancelled,
}

#[derive(Clone, Debug, Default)]
pub struct Balancer {
    goals: BalanceGoals,
    next_look: Duration,
    /// The start of the current period without disturbances.
    calm_since: Option<Duration>,
    /// The partitions of the last step, and their new replicas.
    moving: SortedMap<TopicPartition, Vec<NodeId>>,
    /// Whether balancing is in progress: a broker was far below its share, and the brokers aren't even yet.
    is_balancing: bool,
    /// The brokers' replica and leader counts when balancing last stopped because rack constraints allowed no further
    /// move.
    final_shares: Option<Vec<Shortage>>,
    /// The total number of replicas by which brokers are below their shares.
    missing: usize,
    /// `ClusterState::applied` at the last check whose result only a change of the metadata can alter. A check visits
    /// every partition.
    settled_at: Option<u64>,
}

impl Balancer {
    #[must_use]
    pub fn new(goals: BalanceGoals) -> Self {
        Balancer { goals, ..Balancer::default() }
    }

    #[must_use]
    pub fn goals(&self) -> BalanceGoals {
        self.goals
    }

    /// The number of replicas that still have to move.
    #[must_use]
    pub fn missing(&self) -> usize {
        if self.is_balancing { self.missing } else { 0 }
    }

    /// Returns the partitions to move now. Call this often, with the committed metadata.
    pub fn tick(&mut self, now: Duration, state: &ClusterState) -> Option<BalanceStep> {
        if now < self.next_look {
            return None;
        }
        self.next_look = now + if self.moving.is_empty() { LOOK_PAUSE } else { STEP_PAUSE };
        let applied = Some(state.applied());
        if self.settled_at == applied {
            return None;
        }
        if !self.goals.evens_brokers && self.goals.internal.lacking(state).is_none() {
            (self.calm_since, self.settled_at) = (None, applied);
            self.moving.clear();
            return None;
        }
        match self.obstacle(state) {
            Some(Obstacle::OwnMoves) => {
                self.settled_at = applied;
                return None;
            }
            Some(Obstacle::Disturbance) => {
                (self.calm_since, self.settled_at) = (None, applied);
                return None;
            }
            Some(Obstacle::Cancelled) => {
                (self.calm_since, self.next_look) = (None, now + CANCELLED_PAUSE);
                self.moving.clear();
                return None;
            }
            None => {}
        }
        if now.saturating_sub(*self.calm_since.get_or_insert(now)) < CALM_MIN {
            return None;
        }
        let step = self.begin_step(state);
        if step.is_some() {
            self.next_look = now + STEP_PAUSE;
        } else {
            self.settled_at = applied;
        }
        step
    }

    /// Returns cancellations for the balancer's moves in progress. Used when `auto.balance` is switched off, because
    /// the moves would no longer be throttled.
    #[must_use]
    pub fn cancel(&self, state: &ClusterState) -> Vec<Reassignment> {
        let moving = state.partitions().filter(|(topic, partition, entry)| {
            let key = TopicPartition { topic: topic.id, partition: *partition };
            entry.is_reassigning() && self.moving.get(&key).is_some_and(|target| is_target(entry, target))
        });
        let cancel = |(topic, partition, _): (&Topic, _, _)| Reassignment {
            topic: topic.name.clone(),
            partition,
            replicas: None,
        };
        moving.map(cancel).collect()
    }

    fn obstacle(&self, state: &ClusterState) -> Option<Obstacle> {
        let mut has_own = false;
        for (topic, partition, entry) in state.partitions() {
            let is_missing = |id: &NodeId| !entry.isr.contains(id) && !entry.adding.contains(id);
            let target = self.moving.get(&TopicPartition { topic: topic.id, partition });
            let is_own = target.is_some_and(|target| is_target(entry, target));
            if target.is_some() && !is_own {
                return Some(Obstacle::Cancelled);
            }
            if !entry.has_leader()
                || entry.replicas.iter().any(is_missing)
                || entry.is_reassigning() && !is_own
            {
                return Some(Obstacle::Disturbance);
            }
            has_own |= entry.is_reassigning();
        }
        has_own.then_some(Obstacle::OwnMoves)
    }

    fn begin_step(&mut self, state: &ClusterState) -> Option<BalanceStep> {
        self.moving.clear();
        let partitions = Vec::from_iter(state.partitions());
        let placements = placements(state, &partitions);
        let (changes, cause, settings) = if let Some((topic, factor)) = self.goals.internal.lacking(state) {
            let is_short = |index: &usize| {
                let (of, _, entry) = partitions[*index];
                of.id == topic.id && entry.replicas.len() < factor
            };
            let short = (0..partitions.len()).filter(is_short).take(BALANCE_MOVES_AT_ONCE);
            let settings = self.goals.internal.raise_min_isr(state, topic, factor);
            (placements.set_factor(short, factor).ok()?, MoveCause::Growth, settings)
        } else {
            let (changes, shortage) = self.even_out(state, placements)?;
            (changes, MoveCause::Uneven(shortage), None)
        };
        let reassignment = |(index, replicas): Change| {
            let (topic, partition, _) = partitions[index];
            let replicas: Vec<NodeId> = replicas.into_iter().map(NodeId).collect();
            self.moving.insert(TopicPartition { topic: topic.id, partition }, replicas.clone());
            Reassignment { topic: topic.name.clone(), partition, replicas: Some(replicas) }
        };
        Some(BalanceStep { moves: changes.into_iter().map(reassignment).collect(), cause, settings })
    }

    /// The next changes that even out the brokers, and the broker that needs them most.
    fn even_out(
        &mut self,
        state: &ClusterState,
        placements: Placements,
    ) -> Option<(Vec<Change>, Option<Shortage>)> {
        let shares = Shares::of(state, placements.loads());
        (self.is_balancing, self.missing) = (self.is_balancing || shares.is_far_off(), shares.missing());
        if !self.is_balancing || self.final_shares.as_ref() == Some(&shares.all) {
            self.is_balancing = false;
            return None;
        }
        let changes = placements.balance(BALANCE_MOVES_AT_ONCE);
        if changes.is_empty() {
            (self.is_balancing, self.final_shares) = (false, Some(shares.all));
            return None;
        }
        Some((changes, shares.worst()))
    }
}

/// Whether a partition has these replicas, or will have them when its move ends.
fn is_target(entry: &PartitionEntry, target: &[NodeId]) -> bool {
    without(&entry.replicas, &entry.removing) == target
}

fn placements(state: &ClusterState, partitions: &[(&Topic, PartitionIndex, &PartitionEntry)]) -> Placements {
    let active = state.brokers().filter(|(_, broker)| broker.is_active());
    let brokers = active.map(|(id, broker)| Broker {
        id: id.0,
        rack: broker.rack.as_deref().map(str::to_owned),
        is_balanced: state.takes_moved_replicas(id),
    });
    let topics = partitions.chunk_by(|one, next| one.0.id == next.0.id).enumerate();
    let partitions = topics.flat_map(|(topic, partitions)| {
        partitions.iter().map(move |(.., entry)| Partition {
            topic,
            replicas: entry.replicas.iter().map(|id| id.0).collect(),
            ..Partition::default()
        })
    });
    Placements::new(brokers.collect(), partitions.collect())
}

/// Each broker's actual and fair share. Brokers in maintenance don't count.
struct Shares {
    all: Vec<Shortage>,
}

impl Shares {
    fn of(state: &ClusterState, loads: &SortedMap<i32, Load>) -> Self {
        let takes_part = |id: NodeId| state.is_active(id) && !state.is_in_maintenance(id);
        let loads: Vec<(NodeId, Load)> =
            loads.iter().map(|(id, load)| (NodeId(*id), *load)).filter(|(id, _)| takes_part(*id)).collect();
        let share = |of: fn(&Load) -> usize| {
            loads.iter().map(|(_, load)| of(load)).sum::<usize>() / loads.len().max(1)
        };
        let (replicas, leaders) = (share(|load| load.replicas), share(|load| load.leaders));
        let both = |(broker, load): &(NodeId, Load)| {
            let one = |kind, has, share| Shortage { broker: *broker, kind, has, share };
            [
                one(ShortageKind::Replicas, load.replicas, replicas),
                one(ShortageKind::Leaders, load.leaders, leaders),
            ]
        };
        Shares { all: loads.iter().flat_map(both).collect() }
    }

    fn is_far_off(&self) -> bool {
        self.all.iter().any(|it| it.lacks() > (it.share / TOLERANCE_DIVISOR).max(1))
    }

    fn missing(&self) -> usize {
        self.all.iter().filter(|it| it.kind == ShortageKind::Replicas).map(Shortage::lacks).sum()
    }

    /// The broker with the largest shortage. A shortage of replicas takes priority over a shortage of leaders, because
    /// replicas are balanced first.
    fn worst(&self) -> Option<Shortage> {
        let short = self.all.iter().filter(|it| it.lacks() > 0);
        short.max_by_key(|it| (it.kind == ShortageKind::Replicas, it.lacks())).copied()
    }
}

impl Shortage {
    fn lacks(&self) -> usize {
        self.share.saturating_sub(self.has)
    }
}

#[cfg(test)]
mod tests;

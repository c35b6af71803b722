//! The active controller's log messages about the cluster: which brokers go out of service and come back, and which
//! leaders move.

use super::{LogLine, list};
use ringlog_base::{NodeId, SortedMap, TopicPartition};
use ringlog_cluster::{ClusterState, FenceReason, MetadataRecord, NO_LEADER, PartitionEntry};
use ringlog_metrics::condition::DemotionReason;
use ringlog_shard_context::log_format::{HumanDuration, PartitionList};
use std::time::Duration;

/// A broker's status in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The broker isn't registered.
    Unknown,
    Fenced,
    ShuttingDown,
    InService,
}

impl Standing {
    fn of(state: &ClusterState, id: NodeId) -> Self {
        match state.broker(id) {
            None => Standing::Unknown,
            Some(broker) if broker.fenced => Standing::Fenced,
            Some(broker) if broker.shutting_down => Standing::ShuttingDown,
            Some(_) => Standing::InService,
        }
    }
}

/// The part of the earlier metadata that is needed to describe a change.
#[derive(Debug, Default)]
pub(crate) struct EarlierState {
    brokers: SortedMap<NodeId, Standing>,
    /// For each broker whose settings have changed, whether it was in maintenance before, and whether it was demoted.
    maintenance: SortedMap<NodeId, bool>,
    demoted: SortedMap<NodeId, bool>,
    leaders: SortedMap<TopicPartition, NodeId>,
}

impl EarlierState {
    /// Saves the state that a record overwrites. Call this before the record is applied.
    pub(crate) fn note(&mut self, state: &ClusterState, record: &MetadataRecord) {
        if let Some(id) = record.broker() {
            self.brokers.entry(id).or_insert_with(|| Standing::of(state, id));
        }
        if let MetadataRecord::NodeConfigs { id, .. } = record {
            self.maintenance.entry(*id).or_insert_with(|| state.is_in_maintenance(*id));
            self.demoted.entry(*id).or_insert_with(|| state.demotion(*id).is_some());
        }
        if let Some((key, entry)) = record.partition().and_then(|key| Some((key, state.partition(key)?))) {
            self.leaders.entry(key).or_insert(entry.leader);
        }
    }
}

/// The leader changes that one metadata change has caused.
#[derive(Debug, Default)]
struct Moves {
    /// Partitions by the leader that they had before.
    lost: SortedMap<NodeId, LostLeaders>,
    /// Partitions that had no leader, grouped by their new leader.
    regained: SortedMap<NodeId, PartitionList>,
}

/// The partitions whose leadership one broker has lost.
#[derive(Debug, Default)]
struct LostLeaders {
    /// Partitions that their preferred replica leads now.
    preferred: PartitionList,
    /// Partitions whose new leader isn't the preferred replica.
    other: PartitionList,
    leaderless: PartitionList,
    /// Whether a leaderless partition has replicas on other brokers.
    has_other_replicas: bool,
}

impl LostLeaders {
    fn add(&mut self, topic: &str, key: TopicPartition, entry: &PartitionEntry) {
        let list = if !entry.has_leader() {
            self.has_other_replicas |= entry.replicas.len() > 1;
            &mut self.leaderless
        } else if entry.leader == entry.preferred() {
            &mut self.preferred
        } else {
            &mut self.other
        };
        list.add(topic, key.partition);
    }

    /// Describes, for a log message, what happened to the partitions when their leader went out of service.
    fn outcome(&self) -> String {
        let (moved, leaderless) = (self.preferred.count() + self.other.count(), &self.leaderless);
        let moved_text = match moved {
            0 => String::new(),
            1 => "1 partition has a new leader".to_owned(),
            _ => format!("{moved} partitions have new leaders"),
        };
        match (moved, leaderless.count()) {
            (0, 0) => "it led no partitions".to_owned(),
            (_, 0) => moved_text,
            (0, _) => format!("{} no leader: {leaderless}", leaderless.have()),
            (_, count) => format!(
                "{moved_text}, {count} {} none: {leaderless}",
                if count == 1 { "has" } else { "have" }
            ),
        }
    }
}

impl Moves {
    fn between(earlier: &EarlierState, state: &ClusterState) -> Self {
        let mut moves = Moves::default();
        for (&key, &before) in &earlier.leaders {
            // A topic may have been deleted by the same change.
            let Some((topic, entry)) = state.topic_by_id(key.topic).zip(state.partition(key)) else {
                continue;
            };
            if before == NO_LEADER && entry.has_leader() {
                moves.regained.entry(entry.leader).or_default().add(&topic.name, key.partition);
            } else if before != entry.leader {
                moves.lost.entry(before).or_default().add(&topic.name, key, entry);
            }
        }
        moves
    }
}

/// Builds the message that tells operators which node is the active controller, and so logs the cluster's events.
pub(crate) fn other_controller(id: NodeId, term: u64) -> LogLine {
    let text =
        format!("node {id} is the active controller (term {term}); its log has what happens in the cluster");
    LogLine::info("controller", text)
}

/// Describes what happens in the cluster while this node is the active controller.
#[derive(Debug, Default)]
pub(crate) struct ClusterLogger {
    /// Whether the whole cluster is starting. If so, brokers that are missing aren't reported as failed.
    is_start: bool,
    /// When each broker went out of service; `None` if that happened before this node became the active controller.
    out_since: SortedMap<NodeId, Option<Duration>>,
}

impl ClusterLogger {
    /// Creates the logger when this node becomes the active controller. Also returns a message that summarizes the
    /// cluster's state.
    pub(crate) fn begin(state: &ClusterState, term: u64, is_start: bool) -> (Self, LogLine) {
        let mut text = format!("this node is the active controller (term {term})");
        let (active, missing): (Vec<_>, Vec<_>) =
            state.brokers().map(|(id, _)| id).partition(|id| state.is_active(*id));
        let mut out_since = SortedMap::new();
        if !is_start && !active.is_empty() {
            out_since.extend(missing.iter().map(|id| (*id, None)));
            if !missing.is_empty() {
                text.push_str(&format!("; brokers out of service: {}", list(&missing)));
            }
            let mut leaderless = PartitionList::default();
            let all = state.partitions().filter(|(_, _, entry)| !entry.has_leader());
            all.for_each(|(topic, partition, _)| leaderless.add(&topic.name, partition));
            if leaderless.count() > 0 {
                text.push_str(&format!("; {} no leader: {leaderless}", leaderless.have()));
            }
        }
        (ClusterLogger { is_start, out_since }, LogLine::info("controller", text))
    }

    /// Describes a change. `reason` is why the active controller has fenced a broker.
    pub(crate) fn describe(
        &mut self,
        now: Duration,
        earlier: &EarlierState,
        state: &ClusterState,
        reason: impl Fn(NodeId) -> Option<FenceReason>,
    ) -> Vec<LogLine> {
        let mut moves = Moves::between(earlier, state);
        let mut lines = Vec::new();
        for (&id, &before) in &earlier.brokers {
            let after = Standing::of(state, id);
            if before == Standing::InService && after != Standing::InService {
                self.out_since.insert(id, Some(now));
                let lost = moves.lost.remove(&id).unwrap_or_default();
                lines.push(self.departure(state, id, after, reason(id), &lost));
            } else if before != Standing::InService && after == Standing::InService {
                let again = match self.out_since.remove(&id) {
                    Some(Some(since)) => format!(" again after {}", HumanDuration(now.saturating_sub(since))),
                    Some(None) => " again".to_owned(),
                    None => String::new(),
                };
                lines.push(arrival(id, &again, moves.regained.remove(&id)));
            }
        }
        for (&id, _) in earlier.demoted.iter().filter(|(id, was)| **was != state.demotion(**id).is_some()) {
            lines.push(demotion(id, state.demotion(id), &moves.lost.remove(&id).unwrap_or_default()));
        }
        let maintained =
            earlier.maintenance.iter().map(|(id, was)| (*id, *was, state.is_in_maintenance(*id)));
        lines.extend(maintained.filter(|(_, was, is)| was != is).map(|(id, _, is)| maintenance(id, is)));
        lines.extend(moves.describe());
        lines
    }

    fn departure(
        &self,
        state: &ClusterState,
        id: NodeId,
        standing: Standing,
        reason: Option<FenceReason>,
        lost: &LostLeaders,
    ) -> LogLine {
        let unreachable = |time| format!("is unreachable (no heartbeat for {})", HumanDuration(time));
        let (event, cause) = match (standing, reason) {
            (Standing::ShuttingDown, _) => ("is stopping".to_owned(), Cause::Operator),
            (Standing::Unknown, _) => ("was removed from the cluster".to_owned(), Cause::Operator),
            (_, Some(FenceReason::NeverHeard(_))) if self.is_start => {
                ("hasn't started yet".to_owned(), Cause::Start)
            }
            (_, Some(FenceReason::NeverHeard(time) | FenceReason::Silent(time))) => {
                (unreachable(time), Cause::Failure)
            }
            (_, Some(FenceReason::Requested)) => (
                "has asked to be out of service, because of its disk or its peer port".to_owned(),
                Cause::Failure,
            ),
            (_, None) => ("is out of service".to_owned(), Cause::Failure),
        };
        // No other broker could have taken over if the stopping broker is the last broker, or has the only replica.
        let is_avoidable = lost.has_other_replicas && state.brokers().any(|(id, _)| state.is_active(id));
        let text = format!("broker {id} {event}: {}", lost.outcome());
        match cause {
            Cause::Start => LogLine::info("broker stops", text),
            Cause::Operator if !is_avoidable => LogLine::info("broker stops", text),
            Cause::Operator | Cause::Failure => LogLine::warning("broker lost", text),
        }
    }
}

/// Why a broker goes out of service.
enum Cause {
    /// The cluster has just started, and the broker isn't up yet.
    Start,
    Operator,
    Failure,
}

fn maintenance(id: NodeId, begins: bool) -> LogLine {
    let text = match begins {
        true => {
            format!("broker {id} is in maintenance: other brokers lead its partitions, as far as they can")
        }
        false => format!("broker {id} is no longer in maintenance"),
    };
    LogLine::info("maintenance", text)
}

fn demotion(id: NodeId, reason: Option<DemotionReason>, lost: &LostLeaders) -> LogLine {
    let Some(reason) = reason else {
        return LogLine::info("demotion ends", format!("broker {id} is no longer demoted"));
    };
    let moved = match lost.preferred.count() + lost.other.count() {
        0 => String::new(),
        _ => format!(": {}", lost.outcome()),
    };
    LogLine::warning("broker demoted", format!("broker {id} is demoted, because {reason}{moved}"))
}

fn arrival(id: NodeId, again: &str, regained: Option<PartitionList>) -> LogLine {
    let mut text = format!("broker {id} is in service{again}");
    if let Some(regained) = regained {
        text.push_str(&format!(": {} a leader again: {regained}", regained.have()));
    }
    LogLine::info("broker back", text)
}

impl Moves {
    /// Describes the leader changes that weren't caused by a broker leaving or joining.
    fn describe(self) -> Vec<LogLine> {
        let mut lines = Vec::new();
        for (id, LostLeaders { preferred, other, leaderless, .. }) in self.lost {
            if preferred.count() > 0 {
                let text =
                    format!("{} moved from broker {id} back to the preferred leader", preferred.have());
                lines.push(LogLine::info("leaders balanced", text));
            }
            if other.count() > 0 {
                let text = format!("{} moved from broker {id} to another leader: {other}", other.have());
                lines.push(LogLine::info("leaders moved", text));
            }
            if leaderless.count() > 0 {
                let text = format!("{} lost the leader, broker {id}: {leaderless}", leaderless.have());
                lines.push(LogLine::warning("leaders lost", text));
            }
        }
        for (id, regained) in self.regained {
            let text = format!("{} a leader again, broker {id}: {regained}", regained.have());
            lines.push(LogLine::info("leaders back", text));
        }
        lines
    }
}

#[cfg(test)]
mod tests;

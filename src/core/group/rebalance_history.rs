//! The history of recent rebalances of a coordinator's groups, for operators who ask why consumption stopped: which
//! member caused a rebalance and why, which partitions moved, and for how long partitions had no reader. The history is
//! kept in memory only.

use super::settings::Now;
use ringlog_base::limits::{
    REBALANCE_CAUSES_MAX, REBALANCE_HISTORIES_MAX, REBALANCE_MOVES_MAX, REBALANCES_KEPT_MAX,
};
use ringlog_base::memory::tree_bytes;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_wire::Str;
use std::collections::VecDeque;

/// Why a rebalance began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebalanceReason {
    /// A new member joined.
    Joined,
    /// A known member rejoined: it changed its subscription, it leads the group and asked for a new rebalance, or it is
    /// a static member that restarted.
    Rejoined,
    /// A member changed its subscription, or the assignor that the group prefers.
    SubscriptionChanged,
    /// A member left.
    Left,
    /// A member sent no heartbeat for its session timeout.
    SessionTimedOut,
    /// A member didn't rejoin, sync or revoke partitions within its rebalance timeout.
    RebalanceTimedOut,
    /// Subscribed topics were created or deleted, or their number of partitions changed.
    TopicsChanged,
    /// The group changed between the classic and the consumer protocol.
    ProtocolChanged,
    /// The group had more members than `group.max.size` when its coordinator loaded it.
    TooManyMembers,
    /// A member of a streams group has the state of a task that it is to take over.
    WarmedUp,
}

impl RebalanceReason {
    /// The text that operators see.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            RebalanceReason::Joined => "joined",
            RebalanceReason::Rejoined => "rejoined",
            RebalanceReason::SubscriptionChanged => "changed its subscription",
            RebalanceReason::Left => "left",
            RebalanceReason::SessionTimedOut => "sent no heartbeat for its session timeout",
            RebalanceReason::RebalanceTimedOut => "did not rejoin, sync or revoke partitions in time",
            RebalanceReason::TopicsChanged => "subscribed topics changed",
            RebalanceReason::ProtocolChanged => "the group changed its protocol",
            RebalanceReason::TooManyMembers => "the group had more members than allowed",
            RebalanceReason::WarmedUp => "has warmed up a task",
        }
    }
}

/// One cause of a rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebalanceCause {
    pub reason: RebalanceReason,
    /// The member's ID. Empty if no member caused the rebalance.
    pub member: Str,
    /// The group instance ID of a static member.
    pub instance: Option<Str>,
    pub client_id: Str,
    pub client_host: Str,
}

impl RebalanceCause {
    /// Creates a cause that no member is responsible for.
    pub(super) fn without_member(reason: RebalanceReason) -> Self {
        RebalanceCause {
            reason,
            member: Str::EMPTY,
            instance: None,
            client_id: Str::EMPTY,
            client_host: Str::EMPTY,
        }
    }
}

/// Topic name and partition number.
pub type TopicNamePartition = (Str, i32);

/// The member ID of each partition's reader.
pub(super) type PartitionOwners = SortedMap<TopicNamePartition, Str>;

/// A partition that changed its reader in a rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMove {
    pub partition: TopicNamePartition,
    /// The member that read the partition before, if any.
    pub from: Option<Str>,
    /// The member that reads the partition now, if any.
    pub to: Option<Str>,
}

/// One rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// The generation or group epoch that the rebalance ended with, or has reached so far.
    pub epoch: i32,
    /// Wall clock time of the first cause.
    pub began_ms: i64,
    /// Time from the first cause until every member had its assignment. `None` while the rebalance is in progress.
    pub duration_ms: Option<u64>,
    /// The first `REBALANCE_CAUSES_MAX` causes.
    pub causes: Vec<RebalanceCause>,
    /// The total number of causes, including causes that weren't kept.
    pub causes_total: usize,
    /// The first `REBALANCE_MOVES_MAX` partitions that changed their reader.
    pub moves: Vec<PartitionMove>,
    /// The number of all partitions that changed their reader.
    pub moves_total: usize,
    /// The number of partitions that lost their reader during the rebalance. Once it is finished, partitions that no
    /// member subscribes to any more aren't counted.
    pub paused_total: usize,
    /// The longest time that one of these partitions was without a reader.
    pub pause_ms_max: u64,
}

/// A group that has recently rebalanced several times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestlessGroup {
    pub group: Str,
    /// The number of rebalances. Only the last `REBALANCES_KEPT_MAX` are counted.
    pub rebalances: usize,
    /// The latest cause from the client that triggered the most rebalances, and the number of rebalances it triggered.
    pub cause: Option<(RebalanceCause, usize)>,
}

/// The rebalance history of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct RebalanceHistory {
    /// The member that read each partition after the last finished rebalance.
    owners: PartitionOwners,
    /// Finished rebalances, oldest first.
    finished: VecDeque<Rebalance>,
    current: Option<CurrentRebalance>,
    /// Approximate memory of the history.
    bytes: usize,
}

/// The rebalance in progress.
#[derive(Clone, Debug)]
struct CurrentRebalance {
    rebalance: Rebalance,
    began_mono_ms: u64,
    /// Partitions that lost their reader in this rebalance.
    pauses: SortedMap<TopicNamePartition, Pause>,
}

/// The time that a partition was without a reader.
#[derive(Clone, Debug)]
struct Pause {
    /// When the partition lost its reader. `None` if it has a reader again.
    since_ms: Option<u64>,
    longest_ms: u64,
}

/// The state of a group after a step.
pub(super) struct GroupProgress {
    pub(super) epoch: i32,
    /// Every member has its assignment, or the group has no members.
    pub(super) is_settled: bool,
    /// The member that reads each partition; `None` if the coordinator can't know that.
    pub(super) owners: Option<PartitionOwners>,
}

impl RebalanceHistory {
    /// The history of a group whose partitions have these readers.
    fn with_owners(owners: PartitionOwners) -> Self {
        let mut history = RebalanceHistory { owners, ..RebalanceHistory::default() };
        history.recount();
        history
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn recount(&mut self) {
        let pauses = self.current.as_ref().map_or(0, |current| current.pauses.len());
        let current = self.current.as_ref().map(|current| &current.rebalance);
        // Count each topic name once, because all partitions of a topic share one string.
        let mut last_topic = None;
        let topics = self.owners.keys().filter(|(topic, _)| last_topic.replace(topic) != Some(topic));
        self.bytes = 2 * size_of::<(Str, Self)>()
            + topics.map(|(topic, _)| topic.len() + 32).sum::<usize>()
            + tree_bytes(self.owners.len(), size_of::<(TopicNamePartition, Str)>())
            + tree_bytes(pauses, size_of::<(TopicNamePartition, Pause)>())
            + self.finished.capacity() * size_of::<Rebalance>()
            + self.finished.iter().chain(current).map(Rebalance::bytes).sum::<usize>();
    }

    pub(super) fn is_rebalancing(&self) -> bool {
        self.current.is_some()
    }

    /// Records the outcome of one step of the group.
    pub(super) fn record_step(&mut self, causes: Vec<RebalanceCause>, progress: GroupProgress, now: Now) {
        if !causes.is_empty() && self.current.is_none() {
            self.current = Some(CurrentRebalance::begin(now));
        }
        let Some(current) = &mut self.current else { return };
        let rebalance = &mut current.rebalance;
        rebalance.epoch = progress.epoch;
        rebalance.causes_total += causes.len();
        let room = REBALANCE_CAUSES_MAX.saturating_sub(rebalance.causes.len());
        rebalance.causes.extend(causes.into_iter().take(room));
        if let Some(owners) = &progress.owners {
            current.track_pauses(&self.owners, owners, now.mono_ms);
        }
        if progress.is_settled {
            self.finish_rebalance(progress.owners.unwrap_or_default(), now.mono_ms);
        }
        self.recount();
    }

    fn finish_rebalance(&mut self, owners: PartitionOwners, now_ms: u64) {
        let Some(mut current) = self.current.take() else { return };
        // Partitions that still have no reader are no longer subscribed, so consumption of them wasn't interrupted.
        current.pauses.retain(|partition, _| owners.contains_key(partition));
        current.count_pauses();
        let mut rebalance = current.rebalance;
        rebalance.duration_ms = Some(now_ms - current.began_mono_ms);
        let all: SortedSet<&TopicNamePartition> = self.owners.keys().chain(owners.keys()).collect();
        for partition in all {
            let (from, to) = (self.owners.get(partition), owners.get(partition));
            if from == to {
                continue;
            }
            rebalance.moves_total += 1;
            if rebalance.moves.len() < REBALANCE_MOVES_MAX {
                let (from, to) = (from.cloned(), to.cloned());
                rebalance.moves.push(PartitionMove { partition: partition.clone(), from, to });
            }
        }
        self.owners = owners;
        if self.finished.len() == REBALANCES_KEPT_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back(rebalance);
    }

    /// The remembered rebalances, oldest first. A rebalance in progress comes last.
    pub(super) fn rebalances(&self) -> Vec<Rebalance> {
        self.finished.iter().chain(self.current.as_ref().map(|current| &current.rebalance)).cloned().collect()
    }

    /// Summarizes the rebalances since a wall-clock time. `None` if there were fewer than `least` rebalances.
    fn restless(&self, group: &Str, since_ms: i64, least: usize) -> Option<RestlessGroup> {
        let current = self.current.as_ref().map(|current| &current.rebalance);
        let recent = self.finished.iter().chain(current).filter(|it| it.began_ms >= since_ms);
        let recent: Vec<&Rebalance> = recent.collect();
        if recent.len() < least {
            return None;
        }
        // A member that restarts has a new ID each time, but the same client ID and address.
        let mut clients: SortedMap<(&str, &str), (&RebalanceCause, usize)> = SortedMap::new();
        for rebalance in &recent {
            let mut counted = SortedSet::new();
            for cause in &rebalance.causes {
                let client = (cause.client_id.as_str(), cause.client_host.as_str());
                let (last, count) = clients.entry(client).or_insert((cause, 0));
                // Why a member was lost says more than that it came back.
                if !matches!(cause.reason, RebalanceReason::Joined | RebalanceReason::Rejoined) {
                    *last = cause;
                }
                *count += usize::from(counted.insert(client));
            }
        }
        let cause = clients.into_values().max_by_key(|(_, count)| *count);
        let cause = cause.map(|(cause, count)| (cause.clone(), count));
        Some(RestlessGroup { group: group.clone(), rebalances: recent.len(), cause })
    }

    /// The wall-clock time at which the last rebalance ended. `None` if no rebalance is remembered.
    pub(super) fn last_end_ms(&self) -> Option<i64> {
        let last = self.finished.back()?;
        Some(last.began_ms.saturating_add_unsigned(last.duration_ms.unwrap_or(0)))
    }

    /// When the last rebalance began; `i64::MIN` if the group has never rebalanced.
    fn last_began_ms(&self) -> i64 {
        let current = self.current.as_ref().map(|current| current.rebalance.began_ms);
        current.or_else(|| self.finished.back().map(|rebalance| rebalance.began_ms)).unwrap_or(i64::MIN)
    }
}

impl Rebalance {
    /// Approximate memory of the causes and the moves. Their strings count too, because they outlive the members.
    fn bytes(&self) -> usize {
        let len = |text: &Option<Str>| text.as_deref().map_or(0, str::len);
        let cause = |it: &RebalanceCause| it.member.len() + len(&it.instance) + it.client_id.len() + 128;
        // Consecutive moves usually share their strings, so a repeated string is counted once.
        let moved = |text: fn(&PartitionMove) -> Option<&Str>| {
            let mut last = None;
            self.moves
                .iter()
                .filter_map(text)
                .filter(|text| last.replace(*text) != Some(*text))
                .map(|text| text.len())
                .sum::<usize>()
        };
        self.causes.capacity() * size_of::<RebalanceCause>()
            + self.moves.capacity() * size_of::<PartitionMove>()
            + self.causes.iter().map(cause).sum::<usize>()
            + moved(|it| Some(&it.partition.0))
            + moved(|it| it.from.as_ref())
            + moved(|it| it.to.as_ref())
    }
}

impl CurrentRebalance {
    fn begin(now: Now) -> Self {
        let rebalance = Rebalance {
            epoch: 0,
            began_ms: now.wall_ms,
            duration_ms: None,
            causes: Vec::new(),
            causes_total: 0,
            moves: Vec::new(),
            moves_total: 0,
            paused_total: 0,
            pause_ms_max: 0,
        };
        CurrentRebalance { rebalance, began_mono_ms: now.mono_ms, pauses: SortedMap::new() }
    }

    /// Records which partitions have lost their reader and which have a reader again.
    fn track_pauses(&mut self, before: &PartitionOwners, after: &PartitionOwners, now_ms: u64) {
        for (partition, owner) in before {
            let reader = after.get(partition);
            match self.pauses.get_mut(partition) {
                None if reader != Some(owner) => {
                    self.pauses.insert(partition.clone(), Pause { since_ms: Some(now_ms), longest_ms: 0 });
                }
                Some(pause) if reader.is_none() => {
                    pause.since_ms.get_or_insert(now_ms);
                }
                _ => {}
            }
        }
        for (partition, pause) in &mut self.pauses {
            let Some(since_ms) = pause.since_ms else { continue };
            pause.longest_ms = pause.longest_ms.max(now_ms - since_ms);
            if after.contains_key(partition) {
                pause.since_ms = None;
            }
        }
        self.count_pauses();
    }

    fn count_pauses(&mut self) {
        self.rebalance.paused_total = self.pauses.len();
        self.rebalance.pause_ms_max = self.pauses.values().map(|pause| pause.longest_ms).max().unwrap_or(0);
    }
}

/// The histories of a coordinator's groups.
#[derive(Debug, Default)]
pub(super) struct RebalanceHistories(SortedMap<Str, RebalanceHistory>);

impl RebalanceHistories {
    pub(super) fn get(&self, group: &str) -> Option<&RebalanceHistory> {
        self.0.get(group)
    }

    /// Starts the history of a group that was loaded from the log. If the group has no readers, or the history doesn't
    /// fit into the table or into memory, the history starts with the group's next rebalance instead.
    pub(super) fn begin(
        &mut self,
        group: &Str,
        owners: Option<PartitionOwners>,
        fits: impl FnOnce(usize) -> bool,
    ) {
        if let Some(history) = owners.filter(|owners| !owners.is_empty()).map(RebalanceHistory::with_owners)
            && self.0.len() < REBALANCE_HISTORIES_MAX
            && fits(history.bytes)
        {
            self.0.entry(group.clone()).or_insert(history);
        }
    }

    pub(super) fn put(&mut self, group: &Str, history: RebalanceHistory) {
        self.0.insert(group.clone(), history);
        if self.0.len() > REBALANCE_HISTORIES_MAX {
            // Drop the history whose last rebalance is the oldest.
            let oldest = self.0.iter().min_by_key(|(_, history)| history.last_began_ms());
            if let Some(group) = oldest.map(|(group, _)| group.clone()) {
                self.0.remove(&group);
            }
        }
    }

    /// The groups that have had at least `least` rebalances since the wall-clock time `since_ms`.
    pub(super) fn restless(&self, since_ms: i64, least: usize) -> impl Iterator<Item = RestlessGroup> {
        self.0.iter().filter_map(move |(group, history)| history.restless(group, since_ms, least))
    }

    /// The groups that are rebalancing, each with the monotonic time at which its rebalance began.
    pub(super) fn in_progress(&self) -> impl Iterator<Item = (&Str, u64)> {
        self.0.iter().filter_map(|(group, history)| Some((group, history.current.as_ref()?.began_mono_ms)))
    }

    pub(super) fn remove(&mut self, group: &str) -> Option<RebalanceHistory> {
        self.0.remove(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(list: &[(i32, &str)]) -> Option<PartitionOwners> {
        Some(list.iter().map(|(partition, owner)| (("t".into(), *partition), (*owner).into())).collect())
    }

    fn at(ms: u64) -> Now {
        Now { mono_ms: ms, wall_ms: i64::try_from(ms).expect("small") }
    }

    fn progress(is_settled: bool, list: &[(i32, &str)]) -> GroupProgress {
        GroupProgress { epoch: 7, is_settled, owners: owners(list) }
    }

    #[test]
    fn a_rebalance_is_told_with_its_cause_its_moves_and_its_pause() {
        let mut history = RebalanceHistory::with_owners(owners(&[(0, "a"), (1, "a")]).expect("two"));
        let joined =
            RebalanceCause { member: "b".into(), ..RebalanceCause::without_member(RebalanceReason::Joined) };
        history.record_step(vec![joined.clone()], progress(false, &[(0, "a"), (1, "a")]), at(100));
        history.record_step(Vec::new(), progress(false, &[(0, "a")]), at(130));
        assert!(history.is_rebalancing());
        assert_eq!(history.rebalances()[0].duration_ms, None);
        for ms in [180, 190] {
            history.record_step(Vec::new(), progress(false, &[(0, "a"), (1, "b")]), at(ms));
        }
        history.record_step(Vec::new(), progress(true, &[(0, "a"), (1, "b")]), at(200));
        let list = history.rebalances();
        let moved =
            PartitionMove { partition: ("t".into(), 1), from: Some("a".into()), to: Some("b".into()) };
        assert_eq!(list.len(), 1);
        assert_eq!((list[0].epoch, list[0].began_ms, list[0].duration_ms), (7, 100, Some(100)));
        assert_eq!((&list[0].causes, &list[0].moves), (&vec![joined], &vec![moved]));
        assert_eq!((list[0].paused_total, list[0].pause_ms_max), (1, 50));
    }

    #[test]
    fn partitions_without_subscribers_are_not_paused() {
        let mut history = RebalanceHistory::with_owners(owners(&[(0, "a"), (1, "a")]).expect("two"));
        let cause = RebalanceCause::without_member(RebalanceReason::TopicsChanged);
        history.record_step(vec![cause], progress(false, &[]), at(100));
        history.record_step(Vec::new(), progress(false, &[(0, "b")]), at(130));
        history.record_step(Vec::new(), progress(true, &[(0, "b")]), at(300));
        let last = &history.rebalances()[0];
        assert_eq!((last.paused_total, last.pause_ms_max), (1, 30), "no member subscribes to partition 1");
        assert_eq!(last.moves_total, 2);
    }

    #[test]
    fn a_group_is_restless_because_of_the_client_that_restarts() {
        let cause = |member: &str, client: &str, reason| RebalanceCause {
            member: member.into(),
            client_id: client.into(),
            ..RebalanceCause::without_member(reason)
        };
        let mut history = RebalanceHistory::default();
        let steady = cause("s", "steady", RebalanceReason::Joined);
        history.record_step(vec![steady], progress(true, &[(0, "s")]), at(1000));
        for round in 2..6 {
            let member = format!("m-{round}");
            let joined = cause(&member, "restarting", RebalanceReason::Joined);
            let left = cause(&member, "restarting", RebalanceReason::Left);
            history.record_step(vec![joined, left], progress(true, &[(0, "s")]), at(round * 1000));
        }
        let mut all = RebalanceHistories::default();
        all.put(&"g".into(), history);
        let found: Vec<RestlessGroup> = all.restless(1000, 5).collect();
        let (worst, count) = found[0].cause.as_ref().expect("a client");
        assert_eq!((found[0].rebalances, worst.client_id.as_str(), *count), (5, "restarting", 4));
        assert_eq!(worst.reason, RebalanceReason::Left);
        assert_eq!(all.restless(1001, 5).count(), 0, "the first one is too old");
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut history = RebalanceHistory::default();
        for round in 0..3 * REBALANCES_KEPT_MAX {
            let causes = vec![
                RebalanceCause::without_member(RebalanceReason::TopicsChanged);
                2 * REBALANCE_CAUSES_MAX
            ];
            let owner = if round % 2 == 0 { "a" } else { "b" };
            let count = i32::try_from(2 * REBALANCE_MOVES_MAX).expect("small");
            let list: Vec<(i32, &str)> = (0..count).map(|partition| (partition, owner)).collect();
            history.record_step(causes, progress(true, &list), at(1));
        }
        let list = history.rebalances();
        assert_eq!(list.len(), REBALANCES_KEPT_MAX);
        assert_eq!(list[0].causes.len(), REBALANCE_CAUSES_MAX);
        assert_eq!(
            (list[0].moves.len(), list[0].moves_total),
            (REBALANCE_MOVES_MAX, 2 * REBALANCE_MOVES_MAX)
        );
        let mut all = RebalanceHistories::default();
        for group in 0..REBALANCE_HISTORIES_MAX + 3 {
            all.put(&format!("{group}").into(), RebalanceHistory::default());
        }
        assert_eq!(all.0.len(), REBALANCE_HISTORIES_MAX);
    }
}

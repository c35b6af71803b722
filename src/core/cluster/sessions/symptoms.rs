//! Decides which brokers are half broken, from what their heartbeats report about real work
//! (`docs/internals/design/failover.md`).
//!
//! One node judges all reports, so two brokers can't accuse each other in turn. A symptom counts only if it singles a broker
//! out: moving leaders doesn't help if all disks are slow, or all links are bad.

use super::Heartbeat;
use crate::command::Command;
use crate::demotion::Demotion;
use crate::slack::DELAY_MIN;
use crate::state::ClusterState;
use ringlog_base::{BrokerEpoch, NodeId, SortedMap, SortedSet};
use ringlog_metrics::condition::DemotionReason;
use std::collections::VecDeque;
use std::time::Duration;

/// The times below hold for a `broker.session.timeout.ms` up to this one. A longer timeout delays each verdict.
const USUAL_SESSION_TIMEOUT: Duration = Duration::from_millis(1500);

/// A disk hangs if no commit has ended for this long.
const DISK_HANG: Duration = Duration::from_millis(2500);
/// A disk that has waited for the first time within the second time is slow. It keeps its broker demoted, and excuses others.
const DISK_SLOW: Duration = Duration::from_secs(1);
const DISK_SLOW_MEMORY: Duration = Duration::from_secs(5);

/// Gaps between heartbeats are added up over this time.
const GAP_WINDOW: Duration = Duration::from_secs(60);
/// A broker is busy if a heartbeat was late within this time before a gap.
const BUSY_MEMORY: Duration = Duration::from_secs(1);

/// How long a single stuck link is watched before its follower leaves the ISR. If the leader is at fault, its other
/// followers report within this time.
const LINK_PATIENCE: Duration = Duration::from_millis(1200);
/// Reports about a broker that has been in service for less time may stem from its absence.
const SETTLING: Duration = Duration::from_secs(4);

/// A demoted broker counts as a working follower again after this time without a slow disk or a stuck fetch.
const RECOVERY: Duration = Duration::from_secs(5);
/// A demotion ends after this time without a symptom. The time doubles with each relapse, because some faults show only in
/// a leader.
const PROBATION: Duration = Duration::from_secs(15);
const DOUBLINGS_MAX: u32 = 6;
/// A demotion is a relapse if the last one has ended within this time.
const RELAPSE: Duration = Duration::from_mins(30);

/// Time between two repetitions of a command.
const REPEAT: Duration = Duration::from_secs(1);

/// What a broker reports about the progress of its work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// The longest time for which a shard has had records to write and hasn't completed a commit.
    pub disk_wait: Duration,
    pub stuck_fetches: Vec<StuckFetch>,
}

/// A leader from which no byte has arrived for seconds, although a response is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StuckFetch {
    pub leader: NodeId,
    /// Whether the fetch is for in-sync replicas, so that producers wait. Other fetches may pause on a link that they fill.
    pub is_in_sync: bool,
}

/// What is known about one process of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    epoch: BrokerEpoch,
    /// When this controller has last heard the process. A silent broker is fenced, and not demoted.
    heard_at: Option<Duration>,
    /// A broker that is short of processor time also commits and answers late, so these verdicts wait this much longer.
    slack: Duration,
    disk_wait: Duration,
    disk_slow_at: Option<Duration>,
    /// Each report with the time at which it first came.
    stuck: SortedMap<StuckFetch, Duration>,
    /// The end and the length of recent gaps between heartbeats.
    gaps: VecDeque<(Duration, Duration)>,
    /// When a heartbeat last came late.
    late_at: Option<Duration>,
    /// From this time on, reports about the broker count.
    settled_at: Duration,
    last_symptom: Duration,
    /// When records last didn't reach the broker's disk.
    blocked_at: Option<Duration>,
    relapses: u32,
    restored_at: Option<Duration>,
    repeat_at: Duration,
}

impl Record {
    fn new(epoch: BrokerEpoch, now: Duration) -> Self {
        Record {
            epoch,
            heard_at: None,
            slack: Duration::ZERO,
            disk_wait: Duration::ZERO,
            disk_slow_at: None,
            stuck: SortedMap::new(),
            gaps: VecDeque::new(),
            late_at: None,
            settled_at: now,
            last_symptom: now,
            blocked_at: None,
            relapses: 0,
            restored_at: None,
            repeat_at: now,
        }
    }

    fn has_slow_disk(&self, now: Duration) -> bool {
        self.disk_slow_at.is_some_and(|at| now < at + DISK_SLOW_MEMORY)
    }
}

/// The symptoms of all brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Examiner {
    session_timeout: Duration,
    /// See `Sessions::common_slack`. A broker's own slack excuses no gap, or a broker that stalls alone would stay.
    common_slack: Duration,
    records: SortedMap<NodeId, Record>,
    remove_followers_at: Duration,
}

impl Examiner {
    pub(super) fn new(session_timeout: Duration) -> Self {
        let session_timeout = session_timeout.max(USUAL_SESSION_TIMEOUT);
        Examiner {
            session_timeout,
            common_slack: Duration::ZERO,
            records: SortedMap::new(),
            remove_followers_at: Duration::ZERO,
        }
    }

    pub(super) fn set_slack(&mut self, common: Duration, of_broker: impl Fn(NodeId) -> Duration) {
        self.common_slack = common;
        for (id, record) in &mut self.records {
            record.slack = of_broker(*id);
        }
    }

    fn record(&mut self, id: NodeId, epoch: BrokerEpoch, now: Duration) -> &mut Record {
        let record = self.records.entry(id).or_insert_with(|| Record::new(epoch, now));
        if record.epoch != epoch {
            // A new process may be in service before any tick has seen it fenced.
            *record = Record { settled_at: now + SETTLING, ..Record::new(epoch, now) };
        }
        record
    }

    /// Takes a heartbeat. `delay` is how much later it has come than it should.
    pub(super) fn observe(&mut self, now: Duration, beat: &Heartbeat, delay: Duration) {
        let symptoms = &beat.symptoms;
        let is_gap = delay >= self.gap_min(beat.broker, now.saturating_sub(delay));
        let record = self.record(beat.broker, beat.epoch, now);
        record.heard_at = Some(now);
        if delay >= DELAY_MIN {
            record.late_at = Some(now);
        }
        if is_gap {
            record.gaps.push_back((now, delay));
        }
        record.disk_wait = symptoms.disk_wait;
        if symptoms.disk_wait >= DISK_SLOW {
            (record.disk_slow_at, record.blocked_at) = (Some(now), Some(now));
        }
        if is_gap || symptoms.disk_wait >= DISK_SLOW {
            record.last_symptom = now;
        }
        let since = |fetch: &StuckFetch| (*fetch, record.stuck.get(fetch).copied().unwrap_or(now));
        record.stuck = symptoms.stuck_fetches.iter().map(since).collect();
    }

    /// The shortest delay that counts as a stall. It is twice as long for a broker that was busy when the delay `began`, because
    /// the load would follow the partitions to their next leader.
    fn gap_min(&self, id: NodeId, began: Duration) -> Duration {
        let late_at = self.records.get(&id).and_then(|it| it.late_at);
        let is_busy = late_at.is_some_and(|at| began < at + BUSY_MEMORY);
        self.common_slack + if is_busy { self.session_timeout } else { self.session_timeout / 2 }
    }

    /// Forgets the gaps that have ended since `began`, because the active controller itself stood still.
    pub(super) fn excuse_gaps(&mut self, began: Duration) {
        self.records.values_mut().for_each(|record| record.gaps.retain(|(end, _)| *end < began));
    }

    /// Returns the commands to decide now. A demotion ends only for a broker that `is_informed` of it.
    pub(super) fn tick(
        &mut self,
        now: Duration,
        state: &ClusterState,
        is_informed: impl Fn(NodeId) -> bool,
    ) -> Vec<Command> {
        self.update_records(now, state);
        let links = self.stuck_links(now, state);
        let verdict = |id: &NodeId| match state.demotion(*id) {
            None => (*id, self.judge(now, state, *id, &links)),
            demotion => (*id, demotion),
        };
        let verdicts: Vec<_> = self.records.keys().map(verdict).collect();
        let mut commands = Vec::new();
        for (broker, reason) in verdicts {
            let record = self.records.get_mut(&broker).filter(|it| reason.is_some() && now >= it.repeat_at);
            let Some(record) = record else { continue };
            record.repeat_at = now + REPEAT;
            if state.demotion(broker).is_none() {
                // The demotion waits for a handover. Meanwhile the broker's stuck links must not count against its followers.
                self.remove_followers_at = now + REPEAT;
                record.last_symptom = now;
                record.blocked_at = (reason != Some(DemotionReason::Stalls)).then_some(now);
                if let Some(at) = record.restored_at.take() {
                    record.relapses =
                        if now < at + RELAPSE { (record.relapses + 1).min(DOUBLINGS_MAX) } else { 0 };
                }
            }
            let is_over =
                now >= record.last_symptom + PROBATION * (1 << record.relapses) && is_informed(broker);
            if is_over {
                record.restored_at = Some(now);
                record.gaps.clear();
            }
            let can_follow = record.blocked_at.is_none_or(|at| now >= at + RECOVERY);
            let demotion = reason.filter(|_| !is_over).map(|reason| Demotion { reason, can_follow });
            commands.push(Command::DemoteBroker { broker, epoch: record.epoch, demotion });
        }
        if commands.is_empty() && now >= self.remove_followers_at {
            // A silent leader may be dead, and then its followers must stay in the ISR to succeed it.
            let is_alive = |id: NodeId, since: Duration| {
                self.records.get(&id).is_some_and(|it| it.heard_at >= Some(since))
            };
            let lasting = links
                .iter()
                .filter(|(ends, since)| now >= **since + LINK_PATIENCE && is_alive(ends.1, **since));
            commands
                .extend(lasting.map(|(&(follower, leader), _)| Command::RemoveFollower { leader, follower }));
            self.remove_followers_at = if commands.is_empty() { now } else { now + REPEAT };
        }
        commands
    }

    fn update_records(&mut self, now: Duration, state: &ClusterState) {
        self.records.retain(|id, _| state.broker(*id).is_some());
        for (id, entry) in state.brokers() {
            let record = self.record(id, entry.epoch, now);
            record.gaps.retain(|(end, _)| now < *end + GAP_WINDOW);
            if !entry.is_active() {
                (record.settled_at, record.disk_wait) = (now + SETTLING, Duration::ZERO);
            }
            if record.stuck.keys().any(|fetch| state.is_active(fetch.leader)) {
                record.blocked_at = Some(now);
            }
        }
        let ends = self.records.iter().flat_map(|(id, it)| it.stuck.keys().map(|fetch| [*id, fetch.leader]));
        let ends: Vec<NodeId> =
            ends.filter(|ends| ends.iter().all(|id| state.is_active(*id))).flatten().collect();
        // A stuck link counts only against an end that is known for its bad network.
        for id in ends.into_iter().filter(|id| state.demotion(*id) == Some(DemotionReason::Network)) {
            self.records.entry(id).and_modify(|it| (it.last_symptom, it.blocked_at) = (now, Some(now)));
        }
    }

    fn extra_patience(&self, id: NodeId) -> Duration {
        let slack = self.records.get(&id).map_or(Duration::ZERO, |it| it.slack);
        slack + self.session_timeout.saturating_sub(USUAL_SESSION_TIMEOUT)
    }

    /// The links that make producers wait, as (follower, leader), each with the time from which it counts. A demoted broker
    /// is the known cause of its links' trouble, so these links are left out.
    fn stuck_links(&self, now: Duration, state: &ClusterState) -> SortedMap<(NodeId, NodeId), Duration> {
        let counts = |id: NodeId| {
            state.demotion(id).is_none() && self.records.get(&id).is_some_and(|it| now >= it.settled_at)
        };
        let mut links = SortedMap::new();
        for (&follower, record) in &self.records {
            for (&StuckFetch { leader, is_in_sync }, &since) in &record.stuck {
                let since = since + self.extra_patience(follower).max(self.extra_patience(leader));
                if is_in_sync && now >= since && leader != follower && counts(follower) && counts(leader) {
                    links.insert((follower, leader), since);
                }
            }
        }
        links
    }

    /// Why a broker has to be demoted, if it has to.
    fn judge(
        &self,
        now: Duration,
        state: &ClusterState,
        id: NodeId,
        links: &SortedMap<(NodeId, NodeId), Duration>,
    ) -> Option<DemotionReason> {
        let record = self.records.get(&id).filter(|it| it.heard_at.is_some() && state.is_active(id))?;
        let is_rare = |has_symptom: &dyn Fn(&Record) -> bool| {
            let others =
                || self.records.iter().filter(|(other, _)| **other != id && state.is_active(**other));
            2 * others().filter(|(_, other)| has_symptom(other)).count() < others().count()
        };
        if record.disk_wait >= DISK_HANG + self.extra_patience(id) && is_rare(&|it| it.has_slow_disk(now)) {
            return Some(DemotionReason::Disk);
        }
        let own = partners(links, id);
        if own.len() >= 2 && own.iter().all(|other| partners(links, *other).len() < own.len()) {
            return Some(DemotionReason::Network);
        }
        let lost: Duration = record.gaps.iter().map(|(_, length)| *length).sum();
        let keeps_stalling = record.gaps.len() >= 2 && lost >= 2 * self.session_timeout;
        (keeps_stalling && is_rare(&|it| !it.gaps.is_empty())).then_some(DemotionReason::Stalls)
    }
}

/// The brokers with which a broker has a stuck link, in either direction.
fn partners(links: &SortedMap<(NodeId, NodeId), Duration>, id: NodeId) -> SortedSet<NodeId> {
    let other = |&(follower, leader): &(NodeId, NodeId)| match (follower == id, leader == id) {
        (true, _) => Some(leader),
        (_, true) => Some(follower),
        _ => None,
    };
    links.keys().filter_map(other).collect()
}

//! The heartbeat sessions of the brokers, as the active controller sees them. A pure state machine: heartbeats go in,
//! commands come out. Sessions are not replicated. A new active controller has received no heartbeats yet, so it begins
//! a full session for every broker.

mod symptoms;

pub use symptoms::{StuckFetch, Symptoms};

use super::command::Command;
use super::decide::imbalanced;
use super::entry::{BrokerEntry, BrokerFlags};
use super::slack::Slack;
use super::state::ClusterState;
use ringlog_base::limits::LEADERS_MOVED_AT_ONCE_MAX;
use ringlog_base::{BrokerEpoch, ErrorCode, NodeId, Order, SortedMap};
use ringlog_metrics::condition::DemotionReason;
use std::time::Duration;
use symptoms::Examiner;

/// Pause between two steps in which leaders move. Clients get time to find the moved leaders before more leaders move.
const BALANCE_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRules {
    /// A broker that sends no heartbeat for this long is fenced (`broker.session.timeout.ms`).
    pub timeout: Duration,
    /// The longest time between two punctual heartbeats (`broker.heartbeat.interval.ms`).
    pub heartbeat_interval: Duration,
    /// Interval between checks for leaders to move back to the preferred replicas
    /// (`leader.imbalance.check.interval.seconds`); `None` if that is disabled (`auto.leader.rebalance.enable`).
    pub balance_every: Option<Duration>,
}

/// A broker's periodic message to the active controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub broker: NodeId,
    pub epoch: BrokerEpoch,
    /// The number of metadata records that all shards of the broker have applied (`ClusterState::applied`).
    pub applied: u64,
    /// The broker asks to be fenced: it is recovering its logs, or its disk is broken.
    pub wants_fence: bool,
    /// The broker asks for a controlled shutdown: it stops once other brokers lead its partitions.
    pub wants_shutdown: bool,
    /// Counts the heartbeats of a process from 1, because they take two connections and may overtake each other.
    pub sequence: u64,
    pub symptoms: Symptoms,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// `ErrorCode::None` if the heartbeat was accepted; otherwise the broker has to register again.
    pub error: ErrorCode,
    pub fenced: bool,
    /// The broker leads nothing any more, and all active brokers know the new leaders.
    pub may_shut_down: bool,
    /// The broker has applied the metadata at least up to its own registration, and to its last fencing or demotion.
    pub caught_up: bool,
    pub demotion: Option<DemotionReason>,
}

/// Why the active controller fences a broker that hasn't asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReason {
    /// The broker has sent no heartbeat for this long.
    Silent(Duration),
    /// The broker's session has expired, and this active controller has never had a heartbeat from it.
    NeverHeard(Duration),
    /// The broker has asked to be fenced (`Heartbeat::wants_fence`).
    Requested,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session {
    epoch: BrokerEpoch,
    /// When the last heartbeat came, plus the stalls of the active controller since then.
    last_heartbeat: Duration,
    /// When the last heartbeat came.
    heard_at: Duration,
    /// What the late heartbeats of this broker have earned.
    earned: Slack,
    /// The extension of the timeout, as of the last `tick`.
    slack: Duration,
    /// There was evidence since the last heartbeat that the process has ended.
    has_ended: bool,
    probed_at: Duration,
    sequence: u64,
    applied: u64,
    /// Whether a heartbeat was received in this session. Until then the broker keeps its state, unless the session
    /// expires.
    has_heartbeat: bool,
    wants_fence: bool,
    wants_shutdown: bool,
    /// The value of `ClusterState::applied` when the broker's leaderships had moved.
    leaders_moved_at: Option<u64>,
    /// The last proposed state, and when to propose it again if it has not been applied.
    proposed: Option<(BrokerFlags, Duration)>,
    /// Whether the broker was fenced when its entry was last read. A fenced broker's session has no deadline.
    fenced: bool,
    is_demoted: bool,
    /// The value of `ClusterState::applied` when the broker was last fenced or demoted. With older metadata, the broker
    /// takes itself for the leader of partitions that it has lost.
    lost_partitions_at: u64,
}

impl Session {
    /// A fenced broker gets no slack, or growing slack would unfence it without a heartbeat.
    fn has_slack(&self) -> bool {
        !self.fenced && !self.has_ended && !self.slack.is_zero()
    }

    fn expiry(&self, timeout: Duration) -> Duration {
        let slack = if self.has_slack() { self.slack } else { Duration::ZERO };
        self.last_heartbeat.max(self.heard_at + slack) + timeout
    }
}

/// The sessions of all brokers. Call `handle_heartbeat` for each heartbeat, then `tick`, and call `tick` again when the
/// deadline has passed. Decide the returned commands in order, each on a state that includes the effects of the
/// previous ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions {
    rules: SessionRules,
    sessions: SortedMap<NodeId, Session>,
    examiner: Examiner,
    /// The slack of the active controller's own process.
    own_slack: Duration,
    next_balance: Option<Duration>,
    /// When to look again for partitions that brokers in maintenance lead.
    next_hand_over: Duration,
    /// `ClusterState::applied` when a visit of all partitions last found no leader to move back, and none to hand over.
    balanced_at: Option<u64>,
    handed_over_at: Option<u64>,
    /// The brokers that were in maintenance when `tick` was last called.
    in_maintenance: Vec<NodeId>,
    /// A heartbeat requires a command, so `tick` is due at once.
    due: bool,
}

impl Sessions {
    /// Begins a session for every broker.
    #[must_use]
    pub fn new(state: &ClusterState, now: Duration, rules: SessionRules) -> Self {
        let next_balance = rules.balance_every.map(|every| now + every);
        let mut sessions = Sessions {
            rules,
            sessions: SortedMap::new(),
            examiner: Examiner::new(rules.timeout),
            own_slack: Duration::ZERO,
            next_balance,
            next_hand_over: now,
            balanced_at: None,
            handed_over_at: None,
            in_maintenance: Vec::new(),
            due: false,
        };
        sessions.update_sessions(now, state);
        sessions
    }

    pub fn handle_heartbeat(
        &mut self,
        now: Duration,
        state: &ClusterState,
        beat: &Heartbeat,
    ) -> HeartbeatReply {
        self.update_sessions(now, state);
        let silent = HeartbeatReply {
            error: ErrorCode::BrokerIdNotRegistered,
            fenced: true,
            may_shut_down: false,
            caught_up: false,
            demotion: None,
        };
        let Some(entry) = state.broker(beat.broker) else { return silent };
        let Some(session) = self.sessions.get_mut(&beat.broker).filter(|_| entry.epoch == beat.epoch) else {
            return HeartbeatReply { error: ErrorCode::StaleBrokerEpoch, ..silent };
        };
        if beat.sequence >= session.sequence {
            let due = session.last_heartbeat + self.rules.heartbeat_interval;
            let delay = if session.has_heartbeat { now.saturating_sub(due) } else { Duration::ZERO };
            self.examiner.observe(now, beat, delay);
            // If a heartbeat in between is missing, the broker has run, and the network is at fault.
            if session.has_heartbeat && beat.sequence - session.sequence == 1 {
                session.earned.observe(due, now);
            }
            (session.heard_at, session.has_ended) = (now, false);
            (session.last_heartbeat, session.sequence, session.has_heartbeat) = (now, beat.sequence, true);
            session.applied = session.applied.max(beat.applied);
            (session.wants_fence, session.wants_shutdown) = (beat.wants_fence, beat.wants_shutdown);
        }
        let caught_up = has_caught_up(session);
        // A fencing that waits for its turn takes place despite this heartbeat, which therefore must renew no lease.
        let is_being_fenced = session.proposed.is_some_and(|(flags, _)| flags.fenced);
        self.due |= self.wanted_flags(now, state, beat.broker, entry) != entry.flags();
        HeartbeatReply {
            error: ErrorCode::None,
            fenced: entry.fenced || is_being_fenced,
            may_shut_down: beat.wants_shutdown && self.may_stop(state, beat.broker, entry),
            caught_up,
            demotion: state.demotion(beat.broker),
        }
    }

    /// Returns the commands to decide now.
    pub fn tick(&mut self, now: Duration, state: &ClusterState) -> Vec<Command> {
        self.update_sessions(now, state);
        self.update_slack(now);
        self.due = false;
        let mut commands = Vec::new();
        for (id, entry) in state.brokers() {
            let wanted = self.wanted_flags(now, state, id, entry);
            let retry_after = self.rules.timeout / 4;
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            if wanted == entry.flags() {
                session.proposed = None;
                continue;
            }
            if session.proposed.is_some_and(|(proposed, until)| proposed == wanted && now < until) {
                continue;
            }
            session.proposed = Some((wanted, now + retry_after));
            let BrokerFlags { fenced, shutting_down } = wanted;
            commands.push(Command::SetBrokerState { broker: id, epoch: entry.epoch, fenced, shutting_down });
        }
        // A broker that is being fenced must not be judged, or be elected in place of a demoted one.
        if commands.is_empty() {
            commands = self.examiner.tick(now, state, |id| self.sessions.get(&id).is_some_and(has_caught_up));
        }
        self.update_maintenance(now, state);
        commands.extend(self.hand_over(now, state));
        commands.extend(self.balance(now, state));
        commands
    }

    /// When to call `tick` again at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        if self.due {
            return Some(Duration::ZERO);
        }
        let silence = self.sessions.values().filter_map(|session| {
            let silent = (!session.fenced).then(|| session.expiry(self.rules.timeout));
            // The proposed state may have been applied in the meantime, so `session.fenced` may be out of date. `tick`
            // checks again at the retry time, even if no heartbeat arrives.
            silent.max(session.proposed.map(|(_, until)| until))
        });
        silence.chain(self.next_balance).min()
    }

    /// The longest time that the active controller may sleep. With longer sleeps it couldn't detect that its own
    /// process has stalled.
    #[must_use]
    pub fn watch_interval(&self) -> Duration {
        self.rules.timeout / 8
    }

    /// Extends all sessions by the time for which the active controller itself didn't run. It couldn't receive
    /// heartbeats then, so that time says nothing about the brokers.
    pub fn excuse_stall(&mut self, now: Duration, stall: Duration) {
        // Don't extend a session that expired before the stall, or its broker would be unfenced without a heartbeat.
        let began = now.saturating_sub(stall);
        self.examiner.excuse_gaps(began);
        for session in self.sessions.values_mut().filter(|it| began < it.expiry(self.rules.timeout)) {
            session.last_heartbeat = now.min(session.last_heartbeat + stall);
        }
    }

    /// Sets the slack of the active controller's own process for the next `tick`.
    pub fn set_own_slack(&mut self, slack: Duration) {
        self.own_slack = slack;
    }

    /// Gives a broker the slack that it has earned as the previous active controller, until its heartbeats arrive.
    pub fn inherit_slack(&mut self, id: NodeId, earned: Slack) {
        if let Some(session) = self.sessions.get_mut(&id).filter(|it| !it.has_heartbeat) {
            session.earned = earned;
        }
    }

    /// The slack that every broker gets: what the active controller or a majority of the brokers has earned.
    #[must_use]
    pub fn common_slack(&self, now: Duration) -> Duration {
        let unfenced = || self.sessions.values().filter(|it| !it.fenced);
        let mut late: Vec<Duration> =
            unfenced().map(|it| it.earned.at(now)).filter(|it| !it.is_zero()).collect();
        late.order();
        let of_majority = late.iter().rev().nth(unfenced().count() / 2);
        of_majority.copied().unwrap_or_default().max(self.own_slack)
    }

    /// Returns the silent brokers that slack would keep in service. The caller tries to connect to them, and reports a refused
    /// connection to `note_ended`.
    pub fn take_suspects(&mut self, now: Duration) -> Vec<NodeId> {
        let mut suspects = Vec::new();
        for (id, session) in &mut self.sessions {
            if session.has_slack() && now >= session.heard_at.max(session.probed_at) + self.rules.timeout / 2
            {
                session.probed_at = now;
                suspects.push(*id);
            }
        }
        suspects
    }

    /// Takes evidence that a broker's process has ended. The broker has no slack until its next heartbeat.
    pub fn note_ended(&mut self, id: NodeId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.has_ended = true;
        }
    }

    fn update_slack(&mut self, now: Duration) {
        let common = self.common_slack(now);
        self.sessions.values_mut().for_each(|it| it.slack = it.earned.at(now).max(common));
        self.examiner.set_slack(common, |id| self.sessions.get(&id).map_or(common, |it| it.slack));
    }

    /// The number of metadata records that all brokers are known to have applied, including the fenced brokers.
    #[must_use]
    pub fn applied_by_all(&self) -> Option<u64> {
        self.sessions.values().map(|session| session.applied).min()
    }

    /// Why a broker is fenced, according to its session.
    #[must_use]
    pub fn fence_reason(&self, now: Duration, id: NodeId) -> Option<FenceReason> {
        let session = self.sessions.get(&id)?;
        let silence = now.saturating_sub(session.last_heartbeat);
        match (silence >= self.rules.timeout, session.has_heartbeat) {
            (true, true) => Some(FenceReason::Silent(silence)),
            (true, false) => Some(FenceReason::NeverHeard(silence)),
            (false, _) => session.wants_fence.then_some(FenceReason::Requested),
        }
    }

    /// Begins sessions for newly registered brokers and ends those of removed brokers. A standalone node has no
    /// session, because no other broker could take over its partitions.
    fn update_sessions(&mut self, now: Duration, state: &ClusterState) {
        self.sessions.retain(|id, _| state.broker(*id).is_some_and(|entry| !entry.is_standalone()));
        for (id, entry) in state.brokers().filter(|(_, entry)| !entry.is_standalone()) {
            let fresh = || Session {
                epoch: entry.epoch,
                last_heartbeat: now,
                heard_at: now,
                earned: Slack::default(),
                slack: Duration::ZERO,
                has_ended: false,
                probed_at: now,
                sequence: 0,
                applied: 0,
                has_heartbeat: false,
                wants_fence: false,
                wants_shutdown: false,
                leaders_moved_at: None,
                proposed: None,
                fenced: false,
                is_demoted: false,
                lost_partitions_at: 0,
            };
            let session = self.sessions.entry(id).or_insert_with(fresh);
            if session.epoch != entry.epoch {
                *session = fresh();
            }
            let is_demoted = state.demotion(id).is_some();
            if entry.fenced && !session.fenced || is_demoted && !session.is_demoted {
                session.lost_partitions_at = state.applied();
            }
            (session.fenced, session.is_demoted) = (entry.fenced, is_demoted);
            if !entry.shutting_down {
                session.leaders_moved_at = None;
            } else if session.leaders_moved_at.is_none() {
                session.leaders_moved_at = Some(state.applied());
            }
        }
    }

    /// The state that a broker should have, by its last heartbeat and the session timeout.
    fn wanted_flags(
        &self,
        now: Duration,
        state: &ClusterState,
        id: NodeId,
        entry: &BrokerEntry,
    ) -> BrokerFlags {
        let Some(session) = self.sessions.get(&id) else { return entry.flags() };
        if now >= session.expiry(self.rules.timeout) {
            return BrokerFlags { fenced: true, ..entry.flags() };
        }
        if !session.has_heartbeat {
            return entry.flags();
        }
        if session.wants_shutdown {
            let fenced = entry.fenced || self.may_stop(state, id, entry);
            return BrokerFlags { fenced, shutting_down: entry.shutting_down || !entry.fenced };
        }
        if session.wants_fence {
            return BrokerFlags { fenced: true, ..entry.flags() };
        }
        if entry.fenced && has_caught_up(session) {
            return BrokerFlags { fenced: false, shutting_down: false };
        }
        entry.flags()
    }

    /// Whether a broker may stop: it leads no partition, and every other active broker has applied the leader changes.
    fn may_stop(&self, state: &ClusterState, id: NodeId, entry: &BrokerEntry) -> bool {
        if entry.fenced {
            return true;
        }
        let Some(leaders_moved_at) = self.sessions.get(&id).and_then(|session| session.leaders_moved_at)
        else {
            return false;
        };
        let known = self.sessions.iter().filter(|(other, _)| **other != id && state.is_active(**other));
        let all_know = known.map(|(_, session)| session.applied).all(|applied| applied >= leaders_moved_at);
        entry.shutting_down && all_know
    }

    /// Tracks which brokers are in maintenance. When a broker's maintenance ends, its leaderships return at once
    /// instead of at the next periodic leader balancing.
    fn update_maintenance(&mut self, now: Duration, state: &ClusterState) {
        let current: Vec<NodeId> = state.brokers_in_maintenance().collect();
        if self.in_maintenance.iter().any(|id| !current.contains(id)) {
            self.next_balance = self.next_balance.map(|next| next.min(now));
        }
        self.in_maintenance = current;
    }

    /// Proposes to move some leaderships away from brokers in maintenance. Their heartbeats make `tick` run often
    /// enough for the next step.
    fn hand_over(&mut self, now: Duration, state: &ClusterState) -> Option<Command> {
        if self.in_maintenance.is_empty() || now < self.next_hand_over {
            return None;
        }
        self.next_hand_over = now + BALANCE_PAUSE;
        let is_done =
            self.handed_over_at == Some(state.applied()) || state.led_in_maintenance().next().is_none();
        self.handed_over_at = is_done.then(|| state.applied());
        (!is_done).then_some(Command::HandOverLeaders)
    }

    /// Proposes to move some leaderships back to the preferred replicas, if that is due. If more remain, the next step
    /// follows after a short pause.
    fn balance(&mut self, now: Duration, state: &ClusterState) -> Option<Command> {
        let every = self.rules.balance_every?;
        if self.next_balance.is_some_and(|next| now < next) {
            return None;
        }
        let count = match self.balanced_at == Some(state.applied()) {
            true => 0,
            false => imbalanced(state).take(LEADERS_MOVED_AT_ONCE_MAX + 1).count(),
        };
        self.balanced_at = (count == 0).then(|| state.applied());
        let pause = if count > LEADERS_MOVED_AT_ONCE_MAX { BALANCE_PAUSE.min(every) } else { every };
        self.next_balance = Some(now + pause);
        (count > 0).then_some(Command::BalanceLeaders)
    }
}

/// See `HeartbeatReply::caught_up`.
fn has_caught_up(session: &Session) -> bool {
    i64::try_from(session.applied).is_ok_and(|applied| applied >= session.epoch.0)
        && session.applied >= session.lost_partitions_at
}

#[cfg(test)]
mod tests;

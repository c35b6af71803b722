//! One replica of a partition. It passes each event to the parts that own its state, and commits what they allow.
//!
//! Rules: rows 38 to 58 and rules R3 to R9 of `docs/internals/kafka-behaviour.md`. The metadata decides whether a
//! replica leads or follows. `query` has the questions that the shard asks.

use crate::comparison::Comparison;
use crate::event::{Assignment, Awaited, ReplicaEffects, ReplicaEvent, WaitingFetch, Writer};
use crate::following::Following;
use crate::isr::Isr;
use crate::log::{Accepted, ReplicaLog};
use crate::rules::{AppendRejection, Rules};
use crate::standing::Standing;
use crate::waiting::{AckLimits, AckRequest, WaitingAcks, WaitingFetches};
use ringlog_base::{ErrorCode, LeaderEpoch, NodeId, Offset, SortedMap};
use ringlog_log::history::Eviction;
use ringlog_log::state::RecoveredState;

const WHY_WITHDRAWN: &str = "this broker gets no metadata, and another one has probably taken over";

/// A leader acknowledges alone again if an announced election hasn't come for this long.
const ELECTION_WAIT_MS: i64 = 10_000;

/// An election that the active controller has announced (`docs/internals/design/failover.md`).
#[derive(Clone, Copy, Debug)]
struct ComingElection {
    leader_epoch: LeaderEpoch,
    successor: NodeId,
    announced_ms: i64,
}

#[derive(Debug)]
pub(crate) enum Role {
    /// The replica accepts appends from clients and decides what is committed. See `Assignment` for `is_withdrawn`.
    Leader { isr: Isr, comparison: Comparison, is_withdrawn: bool },
    /// The replica copies the leader's log, if the partition has a leader.
    Follower(Following),
}

/// One replica of one partition. Lives on the shard that owns the partition.
#[derive(Debug)]
pub struct Replica {
    me: NodeId,
    role: Role,
    log: ReplicaLog,
    standing: Standing,
    acks: WaitingAcks,
    fetches: WaitingFetches,
    election: Option<ComingElection>,
    /// Whether another broker can take over without this replica's knowledge (`docs/internals/design/failover.md`).
    needs_lease: bool,
}

impl Replica {
    /// Creates a replica from its recovered log. It neither leads nor follows before the first `Assigned` event.
    #[must_use]
    pub fn new(me: NodeId, rules: Rules, recovered: RecoveredState) -> Self {
        let (role, log) = (Role::Follower(Following::default()), ReplicaLog::new(rules, recovered));
        let (standing, acks, fetches) = Default::default();
        Replica { me, role, log, standing, acks, fetches, election: None, needs_lease: false }
    }

    /// The log's offsets, producers and epochs, which only the replica changes.
    #[must_use]
    pub fn log(&self) -> &ReplicaLog {
        &self.log
    }

    pub(crate) fn role(&self) -> &Role {
        &self.role
    }

    pub(crate) fn standing(&self) -> &Standing {
        &self.standing
    }

    /// The end of the records that this process has acknowledged with acks=1. A truncation below it loses records.
    #[must_use]
    pub fn acknowledged_end(&self) -> Offset {
        self.acks.acknowledged_end()
    }

    /// Whether the election that `ReplicaEvent::HandOver` has announced would lose no acknowledged record.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.handed_over_end().is_none_or(|end| end >= self.acknowledged_end())
    }

    /// The end of the records that survive the coming election. `None` unless this replica leads and expects an election.
    fn handed_over_end(&self) -> Option<Offset> {
        let successor = self.election?.successor;
        Some(self.isr()?.flushed_by_candidates(successor).max(self.log.high_watermark()))
    }

    /// From now on, `step` acknowledges only committed records. The others need `acknowledge_under_lease`.
    pub fn require_lease(&mut self) {
        self.needs_lease = true;
    }

    /// Whether `acknowledge_under_lease` would answer a producer.
    #[must_use]
    #[inline]
    pub fn awaits_lease(&self) -> bool {
        self.acks
            .first_for_leader()
            .is_some_and(|upto| upto <= self.leased_limits().leader && self.is_serving())
    }

    /// Answers acks=1 without waiting for the followers. The caller has just seen that the broker holds its lease.
    pub fn acknowledge_under_lease(&mut self, out: &mut ReplicaEffects) {
        self.acks.release(self.leased_limits(), out);
    }

    fn ack_limits(&self) -> AckLimits {
        let AckLimits { leader, all } = self.leased_limits();
        AckLimits { leader: if self.needs_lease { leader.min(all) } else { leader }, all }
    }

    fn leased_limits(&self) -> AckLimits {
        let leader = self.log.ack_limit().min(self.handed_over_end().unwrap_or(Offset::MAX));
        AckLimits { leader, all: self.log.high_watermark() }
    }

    /// Ignores a delayed announcement for an earlier leader epoch.
    fn expect_election(&mut self, election: ComingElection) {
        if election.leader_epoch >= self.election.map_or(self.log.epoch(), |known| known.leader_epoch) {
            self.election = Some(election);
        }
    }

    /// Processes one event and adds the resulting effects to `out`.
    pub fn step(&mut self, event: ReplicaEvent, out: &mut ReplicaEffects) {
        match event {
            ReplicaEvent::Assigned { assignment, now_ms } => self.assign(*assignment, now_ms, out),
            ReplicaEvent::Produce { reply_to, origin, acks, meta, bytes, contents, now_ms, deadline_ms } => {
                let allowed = self.check_append_allowed(acks == -1);
                let result = allowed.and_then(|()| self.log.append(origin, &meta, &contents, bytes, now_ms));
                self.answer_append(result, AckRequest { reply_to, acks, deadline_ms }, out);
            }
            ReplicaEvent::Mark { reply_to, meta, marker, raised, now_ms } => {
                let allowed = self.check_leader(true).and_then(|()| self.check_writer(Writer::Markers));
                let result = allowed.and_then(|()| self.log.append_marker(&meta, marker, raised, now_ms));
                // The marker has no deadline: the transaction coordinator can't proceed without it, and sends it again
                // after a restart.
                self.answer_append(result, AckRequest { reply_to, acks: -1, deadline_ms: i64::MAX }, out);
            }
            ReplicaEvent::Sealed { upto } => self.seal(upto, out),
            ReplicaEvent::Durable { upto } => {
                self.seal(upto.0, out);
                self.log.set_durable(upto);
                self.commit_and_acknowledge(out);
            }
            ReplicaEvent::FetchWaiting { fetch, beyond } => self.add_waiting_fetch(fetch, beyond, out),
            ReplicaEvent::FetchAnswered { fetch } => self.fetches.remove(fetch),
            ReplicaEvent::LogStart { offset } => {
                self.log.advance_start(offset);
                // A woken follower fetches again and learns the new log start offset.
                self.fetches.wake_all(Awaited::Appended, out);
            }
            ReplicaEvent::NoSpace => {
                let why = "the broker can't write for now; the record may still become durable";
                self.reject_producers(ErrorCode::KafkaStorageError, why, out, |_| true);
            }
            ReplicaEvent::Truncated { to } => self.end_truncation(|log| log.truncate(to)),
            ReplicaEvent::Restarted { at } => {
                self.end_truncation(|log| log.restart(at));
                // The leader of a mirrored partition may have readers, which have to learn the new offsets.
                out.high_watermark_advanced = true;
                self.fetches.wake_all(Awaited::Committed, out);
                self.fetches.wake_all(Awaited::Appended, out);
            }
            ReplicaEvent::Copied { ref meta, marker, now_ms } if self.is_copying_source() => {
                out.append = self.log.append_copy(meta, marker, now_ms);
                self.publish_unflushed(out);
            }
            ReplicaEvent::Tiered { offsets } => {
                let earliest = self.log.earliest();
                self.log.set_tier(offsets);
                if self.log.earliest() != earliest {
                    self.fetches.wake_all(Awaited::Appended, out);
                }
            }
            ReplicaEvent::Continued { prior } => self.log.set_prior_state(*prior),
            ReplicaEvent::Restored { ref meta, marker, now_ms } => {
                assert!(!self.has_leader(), "nothing else appends to a log that is being restored");
                out.append = self.log.append_copy(meta, marker, now_ms);
                self.log.commit(self.log.log_end());
            }
            ReplicaEvent::Downloaded => self.fetches.wake_all(Awaited::Committed, out),
            ReplicaEvent::HandOver { leader_epoch, successor, now_ms } => {
                self.expect_election(ComingElection { leader_epoch, successor, announced_ms: now_ms });
            }
            ReplicaEvent::Tick { now_ms } => self.tick(now_ms, out),
            ReplicaEvent::FollowerLog { .. }
            | ReplicaEvent::ReplicaFetch { .. }
            | ReplicaEvent::IsrProposalAnswered { .. } => self.step_leader(&event, out),
            ReplicaEvent::Copied { .. }
            | ReplicaEvent::LeaderProgress { .. }
            | ReplicaEvent::Diverged { .. }
            | ReplicaEvent::Questioned { .. }
            | ReplicaEvent::CompactedAhead { .. }
            | ReplicaEvent::OutOfRange { .. } => self.step_follower(&event, out),
        }
    }

    /// Processes what followers and the active controller tell a leader. A follower ignores it.
    fn step_leader(&mut self, event: &ReplicaEvent, out: &mut ReplicaEffects) {
        let is_serving = self.is_serving();
        let Role::Leader { isr, comparison, .. } = &mut self.role else { return };
        let may_commit = match *event {
            ReplicaEvent::FollowerLog { ref log, now_ms } => {
                comparison.compare(log, &self.log, isr, &mut self.standing, out);
                return self.review_comparison(now_ms, out);
            }
            ReplicaEvent::ReplicaFetch { ref read, offset, now_ms } => {
                isr.update_follower((read, offset), is_serving, &self.log, now_ms, out)
            }
            ReplicaEvent::IsrProposalAnswered { partition_epoch, result } => {
                isr.take_answer(partition_epoch, result)
            }
            _ => unreachable!("`step` passes only a leader's events"),
        };
        if may_commit {
            self.commit_and_acknowledge(out);
        }
    }

    /// Processes the leader's answer to a fetch. A replica that has stopped fetching ignores it.
    fn step_follower(&mut self, event: &ReplicaEvent, out: &mut ReplicaEffects) {
        let Replica { role: Role::Follower(following), log, standing, .. } = self else { return };
        match *event {
            _ if !following.is_fetching() => {}
            ReplicaEvent::Copied { ref meta, marker, now_ms } => {
                let Some(append) = log.append_copy(meta, marker, now_ms) else { return };
                out.append = Some(append);
                self.publish_unflushed(out);
            }
            ReplicaEvent::LeaderProgress { high_watermark, log_start } => {
                self.advance_high_watermark(high_watermark.min(self.log.log_end()), out);
                self.log.track_leader(high_watermark, log_start);
            }
            ReplicaEvent::Diverged { epoch, end_offset } => {
                following.truncate_diverged(epoch, end_offset, log, standing, out)
            }
            ReplicaEvent::Questioned { epoch, end_offset } => {
                following.state_shared_end(epoch, end_offset, log)
            }
            ReplicaEvent::CompactedAhead { newest_ms, log_start, now_ms } => {
                following.restart_if_deletions_expired(now_ms.saturating_sub(newest_ms), log_start, log, out)
            }
            ReplicaEvent::OutOfRange { log_start } => following.restart_if_out_of_range(log_start, log, out),
            _ => unreachable!("`step` passes only a follower's events"),
        }
    }

    /// Tells a leader when a fetch of each broker last waited for records. Call this before each `Tick`, or the time in
    /// which the partition was quiet counts as the lag of its followers.
    pub fn credit_waiting(&mut self, waited_ms: &SortedMap<NodeId, i64>) {
        if let Role::Leader { isr, .. } = &mut self.role {
            isr.credit_waiting(waited_ms);
        }
    }

    /// Whether a replica that has just had a `Tick` needs further ones. If not, a tick does nothing before the next event.
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        let Role::Leader { isr, comparison, .. } = &self.role else { return false };
        !self.acks.is_empty()
            || self.election.is_some()
            || !comparison.allows_serving()
            || isr.needs_ticks(&self.log)
    }

    /// Changes the settings. They apply from the next batch on.
    pub fn set_rules(&mut self, rules: Rules) {
        self.log.set_rules(rules);
    }

    /// Forgets the producers that have no open transaction and haven't written for `idle_ms`.
    pub fn forget_idle_producers(&mut self, now_ms: i64, idle_ms: i64) {
        self.log.forget_idle_producers(now_ms, idle_ms);
    }

    pub fn evict_producers(&mut self, eviction: Eviction) {
        self.log.evict_producers(eviction);
    }

    /// Forgets aborted transactions whose markers lie below an offset. Compaction has removed all their records.
    pub fn forget_aborted(&mut self, below: Offset) {
        self.log.forget_aborted(below);
    }

    /// Rejects all waiting requests because the partition was deleted.
    pub fn reject_all_as_deleted(&mut self, out: &mut ReplicaEffects) {
        self.reject_all(ErrorCode::UnknownTopicOrPartition, "the partition was deleted", out);
    }

    /// Rejects all waiting requests because the log failed. Their records will never be acknowledged.
    pub fn reject_all_as_failed(&mut self, out: &mut ReplicaEffects) {
        self.reject_all(ErrorCode::KafkaStorageError, "the log directory failed", out);
    }

    fn reject_all(&mut self, error: ErrorCode, why: &'static str, out: &mut ReplicaEffects) {
        self.reject_producers(error, why, out, |_| true);
        self.fetches.wake_all(Awaited::Committed, out);
        self.fetches.wake_all(Awaited::Appended, out);
    }

    fn reject_producers(
        &mut self,
        error: ErrorCode,
        why: &'static str,
        out: &mut ReplicaEffects,
        is_rejected: impl Fn(&AckRequest) -> bool,
    ) {
        self.acks.reject(&AppendRejection::of(error, why).reply(self.log.earliest()), out, is_rejected);
    }

    fn assign(&mut self, mut assignment: Assignment, now_ms: i64, out: &mut ReplicaEffects) {
        if assignment.leader_epoch < self.log.epoch() {
            return;
        }
        if !assignment.registered {
            assignment.leader = None;
        }
        self.election.take_if(|it| it.leader_epoch < assignment.leader_epoch);
        self.log.set_writer(assignment.writer);
        self.standing.update(self.me, &assignment);
        if assignment.leader == Some(self.me) {
            return self.lead(&assignment, now_ms, out);
        }
        let has_led = self.is_leading();
        if has_led {
            self.reject_all(ErrorCode::NotLeaderOrFollower, "another broker leads the partition now", out);
            self.role = Role::Follower(Following::default());
        }
        if let Role::Follower(following) = &mut self.role {
            following.set_leader(assignment.leader, assignment.leader_epoch != self.log.epoch());
        }
        self.log.follow(assignment.leader_epoch, has_led);
    }

    /// Becomes the leader, or remains it under changed metadata.
    fn lead(&mut self, assignment: &Assignment, now_ms: i64, out: &mut ReplicaEffects) {
        let was_withdrawn = match &mut self.role {
            Role::Leader { isr, comparison, is_withdrawn } if assignment.leader_epoch == self.log.epoch() => {
                isr.assign(assignment);
                comparison.set_followers(isr);
                std::mem::replace(is_withdrawn, assignment.is_withdrawn)
            }
            _ => {
                self.log.lead(assignment.leader_epoch);
                let isr = Isr::new(self.me, assignment, self.log.log_end(), now_ms);
                let comparison = Comparison::new(&isr, &self.log, &self.standing, now_ms);
                self.role = Role::Leader { isr, comparison, is_withdrawn: assignment.is_withdrawn };
                false
            }
        };
        if assignment.is_withdrawn && !was_withdrawn {
            self.reject_all(ErrorCode::NotLeaderOrFollower, WHY_WITHDRAWN, out);
        }
        out.began_serving |= was_withdrawn && !assignment.is_withdrawn;
        if !self.has_min_isr() {
            let why = "replicas fell out of sync after the append; the record may still be committed";
            self.reject_producers(ErrorCode::NotEnoughReplicasAfterAppend, why, out, |ack| ack.acks == -1);
        }
        self.commit_and_acknowledge(out);
    }

    /// Checks whether the replica accepts producers' batches. `for_all` stands for acks=all, which needs enough in-sync
    /// replicas.
    pub(crate) fn check_append_allowed(&self, for_all: bool) -> Result<(), AppendRejection> {
        self.check_leader(for_all).and_then(|()| self.check_writer(Writer::Clients))
    }

    /// Checks that the partition takes the batches of clients, or at least those of `enough`. All clients retry the error.
    fn check_writer(&self, enough: Writer) -> Result<(), AppendRejection> {
        if [Writer::Clients, enough].contains(&self.log.writer()) {
            return Ok(());
        }
        Err(AppendRejection::of(
            ErrorCode::NotEnoughReplicas,
            "the topic is a mirror that isn't promoted yet, or is about to become one",
        ))
    }

    fn check_leader(&self, for_all: bool) -> Result<(), AppendRejection> {
        let not_leader = |why| Err(AppendRejection::of(ErrorCode::NotLeaderOrFollower, why));
        match &self.role {
            Role::Follower(_) => not_leader("another broker leads the partition"),
            Role::Leader { is_withdrawn: true, .. } => not_leader(WHY_WITHDRAWN),
            Role::Leader { comparison, .. } if !comparison.allows_serving() => {
                not_leader("the leader is checking whether another replica has more records")
            }
            Role::Leader { isr, .. } if for_all && !isr.has_min_size(&self.log) => {
                let why = "fewer replicas are in sync than min.insync.replicas demands";
                Err(AppendRejection::of(ErrorCode::NotEnoughReplicas, why))
            }
            Role::Leader { .. } => Ok(()),
        }
    }

    fn answer_append(
        &mut self,
        result: Result<Accepted, AppendRejection>,
        ack: AckRequest,
        out: &mut ReplicaEffects,
    ) {
        match result {
            Ok(Accepted { append, upto, reply }) => {
                out.append = append;
                self.publish_unflushed(out);
                self.acks.add(upto, ack, reply, self.ack_limits(), out);
            }
            Err(rejection) => out.replies.push((ack.reply_to, rejection.reply(self.log.earliest()))),
        }
    }

    /// Offers appended records to followers and commits what can be committed, if the `Durability` waits for no flush.
    fn publish_unflushed(&mut self, out: &mut ReplicaEffects) {
        if self.log.ack_limit() > self.log.sealed() {
            self.seal(self.log.ack_limit(), out);
            self.commit_and_acknowledge(out);
        }
    }

    fn seal(&mut self, upto: Offset, out: &mut ReplicaEffects) {
        if self.log.seal(upto) {
            self.fetches.wake(Awaited::Appended, upto, out);
        }
    }

    /// Advances the high watermark as far as possible, and replies to the producers that waited for it.
    fn commit_and_acknowledge(&mut self, out: &mut ReplicaEffects) {
        if let Some(isr) = self.isr().filter(|_| self.is_serving()) {
            self.advance_high_watermark(self.log.ack_limit().min(isr.replication_limit(&self.log)), out);
            self.acks.release(self.ack_limits(), out);
        }
        self.log.finalize_committed();
    }

    fn advance_high_watermark(&mut self, offset: Offset, out: &mut ReplicaEffects) {
        if self.log.commit(offset) {
            out.high_watermark_advanced = true;
            self.fetches.wake(Awaited::Committed, offset, out);
        }
    }

    fn add_waiting_fetch(&mut self, fetch: WaitingFetch, beyond: Offset, out: &mut ReplicaEffects) {
        self.fetches.remove(fetch);
        let needs_no_wait = match fetch.awaited {
            Awaited::Committed => self.log.high_watermark() > beyond,
            Awaited::Appended => self.log.sealed() > beyond || !self.is_leading(),
        };
        if needs_no_wait { out.wakes.push(fetch) } else { self.fetches.add(fetch, beyond) }
    }

    fn end_truncation(&mut self, cut: impl FnOnce(&mut ReplicaLog)) {
        cut(&mut self.log);
        self.acks.truncate(self.log.log_end());
        if let Role::Follower(following) = &mut self.role {
            following.resume();
        }
    }

    fn review_comparison(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        let Role::Leader { isr, comparison, .. } = &mut self.role else { return };
        if comparison.review(&self.log, isr, &mut self.standing, now_ms, out) {
            out.began_serving = true;
            // A woken follower fetches again, which lets it join the ISR.
            self.fetches.wake_all(Awaited::Appended, out);
            self.commit_and_acknowledge(out);
        }
    }

    fn tick(&mut self, now_ms: i64, out: &mut ReplicaEffects) {
        // The wall clock may have jumped in either direction.
        self.election
            .take_if(|it| now_ms.saturating_sub(it.announced_ms).saturating_abs() >= ELECTION_WAIT_MS);
        let why = "not all required replicas stored the record in time; it may still become durable";
        self.reject_producers(ErrorCode::RequestTimedOut, why, out, |ack| ack.deadline_ms <= now_ms);
        self.review_comparison(now_ms, out);
        let Role::Leader { isr, comparison, .. } = &mut self.role else { return };
        // The last request to elect the successor may have been lost.
        out.successor = comparison.successor().or(out.successor);
        if !isr.followers().is_empty() {
            isr.check_followers(&self.log, now_ms, out);
            if isr.has_idle_candidate() {
                // A woken session repeats the follower's last report, which lets the follower join the ISR.
                self.fetches.wake_all(Awaited::Appended, out);
            }
            self.commit_and_acknowledge(out);
        }
    }
}

#[cfg(test)]
mod tests;

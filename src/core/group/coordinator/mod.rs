//! The coordinator's state machine for one partition of `__consumer_offsets`. It passes each event to the group
//! concerned, and holds responses back until the records that they depend on are durable.

mod admin;
mod commit;
mod consumer;
mod fetch;
mod groups;
mod idle;
mod member;
mod memory;
mod migrate;
mod mirrored;
mod operator_queries;
mod retention;
mod reversed;
mod share;
mod streams;
#[cfg(test)]
mod tests;
mod transactional;
mod uncommitted;

use super::call::{GroupOp, GroupReply, ReplyTo};
use super::classic::{ClassicGroup, Join};
use super::consumer::{ConsumerGroup, ConsumerHeartbeat, Topics};
use super::job::GroupJob;
use super::offsets::CommittedOffsets;
use super::rebalance_history::{RebalanceCause, RebalanceHistories, RebalanceHistory};
use super::record::{DecodedRecord, GroupRecord, decode_record};
use super::settings::{GroupSettings, Now};
use super::streams::StreamsGroup;
use super::timers::{Timer, Timers};
use bytes::Bytes;
use groups::{Group, Groups};
pub use operator_queries::{Activity, CommittedOffset, Listing};
use ringlog_base::memory::Ledger;
use ringlog_base::{CoordinatorEffects, CoordinatorEvent, ErrorCode, Offset};
use ringlog_wire::{DecodeError, Str};
use std::collections::VecDeque;

/// Changes of topics. Only group coordinators receive these events.
#[derive(Clone, Debug)]
pub enum TopicChange {
    /// The cluster's topics have changed.
    Updated(Topics),
    /// These topics were deleted. Their committed offsets are deleted too.
    Deleted(Vec<Str>),
}

/// An event for the coordinator. After `Close`, JoinGroup and SyncGroup requests are rejected, including pending ones.
pub type GroupEvent = CoordinatorEvent<GroupOp, TopicChange>;

/// What the shard has to do after a step.
pub type GroupEffects = CoordinatorEffects<GroupRecord, GroupReply, GroupJob>;

/// The output of one step.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) records: Vec<GroupRecord>,
    pub(super) replies: Vec<(ReplyTo, GroupReply)>,
    pub(super) jobs: Vec<GroupJob>,
    /// The causes of rebalances that occurred while a group was stepped.
    pub(super) causes: Vec<RebalanceCause>,
    /// A group that was refused something which a higher `GroupSettings::record_bytes_max` would allow.
    pub(super) oversized: Option<Str>,
    /// Share groups that have expired.
    expired: Vec<Str>,
}

/// What a group can access while it handles an event.
pub(super) struct StepContext<'a> {
    pub(super) now: Now,
    pub(super) settings: &'a GroupSettings,
    pub(super) topics: &'a Topics,
    /// The memory that is charged for each group, as of the start of this step.
    pub(super) ledger: &'a Ledger<Str>,
    pub(super) timers: &'a mut Timers,
    pub(super) out: &'a mut Output,
}

impl StepContext<'_> {
    /// Sends a response once everything appended so far, including this step's records, is durable.
    pub(super) fn reply(&mut self, reply_to: ReplyTo, reply: GroupReply) {
        self.out.replies.push((reply_to, reply));
    }

    /// Whether a group's record fits into the log. The operator is told of a group whose record doesn't.
    pub(super) fn record_fits(&mut self, group: &Str, bytes: usize) -> bool {
        let fits = bytes <= self.settings.record_bytes_max;
        if !fits {
            self.out.oversized = Some(group.clone());
        }
        fits
    }
}

/// The coordinator of all groups of one partition of `__consumer_offsets`. It lives on the shard that owns the
/// partition.
#[derive(Debug)]
pub struct GroupCoordinator {
    settings: GroupSettings,
    groups: Groups,
    topics: Topics,
    offsets: CommittedOffsets,
    /// The recent rebalances of each group since this coordinator was loaded.
    rebalance_histories: RebalanceHistories,
    /// The memory that is charged for each group.
    ledger: Ledger<Str>,
    /// The groups that may be packed, by the time of their last use. A group may have got members since.
    idle: ringlog_base::Timers<Str>,
    removal: retention::Removal,
    timers: Timers,
    /// The output of the step in progress.
    output: Output,
    /// Responses that wait until the log is durable up to their offset, in order.
    pending_replies: VecDeque<(Offset, ReplyTo, GroupReply)>,
    /// The broker is shutting down.
    is_closing: bool,
    /// The log end offset.
    appended: Offset,
    durable: Offset,
}

impl GroupCoordinator {
    /// An empty coordinator. `replay` passes it the records of the log, and `loaded` puts it into service.
    #[must_use]
    pub fn new(settings: GroupSettings) -> Self {
        GroupCoordinator {
            ledger: Ledger::new(settings.memory.clone()),
            settings,
            groups: Groups::default(),
            topics: Topics::default(),
            offsets: CommittedOffsets::default(),
            rebalance_histories: RebalanceHistories::default(),
            idle: ringlog_base::Timers::default(),
            removal: retention::Removal::default(),
            timers: Timers::default(),
            output: Output::default(),
            pending_replies: VecDeque::new(),
            is_closing: false,
            appended: 0,
            durable: 0,
        }
    }

    /// Applies one record of the log, in order.
    ///
    /// # Errors
    /// The record doesn't match the schema of its type. It is skipped, and the caller may go on with the next one.
    pub fn replay(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), DecodeError> {
        match decode_record(key, value)? {
            DecodedRecord::Group { group, value: None } => {
                if self.groups.classic(&group).is_some() {
                    self.groups.remove(&group);
                }
            }
            DecodedRecord::Group { group, value: Some(value) } => {
                self.groups.insert(Group::Classic(ClassicGroup::from_record(group.detached(), value)));
            }
            DecodedRecord::Offset { group, topic, partition, value: None } => {
                self.offsets.remove(&group, &topic, partition);
            }
            DecodedRecord::Offset { group, topic, partition, value: Some(value) } => {
                self.groups.ensure_exists(&group, value.commit_timestamp);
                self.offsets.put(&group, &topic, partition, (&value).into());
                self.offsets.pack_replayed();
            }
            DecodedRecord::Consumer(kept) => {
                let known = self.groups.remove_consumer(&kept.group);
                // The tombstone is for something that is already gone.
                if known.is_none() && kept.is_tombstone {
                    return Ok(());
                }
                let id = kept.group.detached();
                // Offsets that were replayed earlier created a classic group of that name.
                self.groups.remove(&id);
                let mut group = known.unwrap_or_else(|| ConsumerGroup::new(id));
                if group.replay(kept) {
                    group.shrink_if_empty();
                    self.groups.insert(Group::Consumer(group));
                }
            }
            DecodedRecord::Share(record) => self.groups.replay_share(record),
            DecodedRecord::Streams(record) => self.groups.replay_streams(*record),
            DecodedRecord::Other => {}
        }
        Ok(())
    }

    /// Ends the replay. The log is read up to `end`, which is durable. Requests are accepted from now on.
    pub fn loaded(&mut self, end: Offset, now: Now, out: &mut GroupEffects) {
        (self.appended, self.durable) = (end, end);
        self.offsets.pack_grown();
        for id in self.groups.ids() {
            self.step_group(&id, now, Group::start);
            self.open_account(&id);
        }
        // Start the rebalance histories last, so that they only use memory that the groups and offsets leave free.
        for id in self.groups.ids() {
            let owners = self.groups.get(&id).and_then(|group| group.owners(&self.topics));
            self.rebalance_histories.begin(&id, owners, |bytes| idle::can_spare(&self.ledger, &id, bytes));
            self.settle(&id);
        }
        self.timers.set(Timer::Retention, now.mono_ms + self.settings.retention_check_ms);
        self.flush_output(out);
    }

    /// Replaces the settings. They take effect with the next event.
    pub fn set_settings(&mut self, settings: GroupSettings) {
        self.settings = settings;
    }

    pub fn set_record_bytes_max(&mut self, bytes: usize) {
        self.settings.record_bytes_max = bytes;
    }

    /// The last group that was refused for its size, since the previous call.
    pub fn take_oversized_group(&mut self) -> Option<Str> {
        self.output.oversized.take()
    }

    /// When the next `Tick` is due, by the monotonic clock.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.timers.next_deadline_ms()
    }

    /// Handles one event.
    pub fn step(&mut self, now: Now, event: GroupEvent, out: &mut GroupEffects) {
        match event {
            GroupEvent::Request { reply_to, op } => {
                let claim = op.claim().map(|(id, user)| (id.clone(), user));
                if let Some((id, user)) = &claim {
                    if !self.groups.contains(id) {
                        self.pack_idle(now.mono_ms);
                    }
                    self.ledger.bill(id, *user);
                }
                self.request(reply_to, *op, now);
                if let Some((id, _)) = &claim {
                    self.settle(id);
                    self.note_use(id, now.mono_ms);
                }
            }
            GroupEvent::Durable { upto } => self.durable = self.durable.max(upto),
            GroupEvent::Tick => self.tick(now),
            GroupEvent::Specific(TopicChange::Updated(topics)) => self.topics = topics,
            GroupEvent::Specific(TopicChange::Deleted(topics)) => self.delete_topic_offsets(&topics, now),
            GroupEvent::Stalled => return self.fail_pending_replies(ErrorCode::CoordinatorNotAvailable, out),
            GroupEvent::Close => {
                self.is_closing = true;
                self.fail_pending_requests(ErrorCode::NotCoordinator, now);
            }
            GroupEvent::Resign(error) => return self.resign(error, now, out),
        }
        self.pack_after_growth(now.mono_ms);
        self.flush_output(out);
    }

    /// Applies the result of a background job that a group requested. Like `step`, this may produce records and
    /// responses.
    pub fn finish_job(&mut self, now: Now, mut job: GroupJob, out: &mut GroupEffects) {
        let id = job.group().clone();
        self.end_sources_at_commits(&id, job.lookups().unwrap_or_default());
        self.step_group(&id, now, |group, context| group.finish_job(job, context));
        self.flush_output(out);
    }

    /// Must be called after this step's records were appended. `end` is the new log end offset, and the step's
    /// responses wait until the log is durable up to it.
    pub fn placed(&mut self, end: Offset, out: &mut GroupEffects) {
        assert!(end >= self.appended, "a log only grows");
        self.appended = end;
        self.queue_replies();
        self.send_durable_replies(out);
    }

    /// Passes this step's records to the shard, and queues the responses unless they have to wait for `placed`.
    fn flush_output(&mut self, out: &mut GroupEffects) {
        out.records.append(&mut self.output.records);
        out.orders.append(&mut self.output.jobs);
        if out.records.is_empty() {
            self.queue_replies();
            self.send_durable_replies(out);
        }
    }

    fn queue_replies(&mut self) {
        let upto = self.appended;
        self.pending_replies
            .extend(self.output.replies.drain(..).map(|(reply_to, reply)| (upto, reply_to, reply)));
    }

    fn send_durable_replies(&mut self, out: &mut GroupEffects) {
        while self.pending_replies.front().is_some_and(|(upto, ..)| *upto <= self.durable) {
            let (_, reply_to, reply) = self.pending_replies.pop_front().expect("it has a front");
            out.replies.push((reply_to, reply));
        }
    }

    fn request(&mut self, reply_to: ReplyTo, op: GroupOp, now: Now) {
        if self.is_closing && matches!(op, GroupOp::Join { .. } | GroupOp::Sync(_)) {
            return self.answer(reply_to, GroupReply::Failed(ErrorCode::NotCoordinator));
        }
        match op {
            GroupOp::Join { request, version, client, uuid } => {
                let join = Join { reply_to, request: &request, version, client: &client, uuid: &uuid };
                self.join(&join, now);
            }
            GroupOp::Sync(request) => self.sync(reply_to, &request, now),
            GroupOp::Heartbeat(request) => self.heartbeat(reply_to, &request, now),
            GroupOp::Leave(request) => self.leave(reply_to, &request, now),
            GroupOp::Commit { request, version, .. } => self.commit(reply_to, &request, version, now),
            GroupOp::CommitMirrored { request, reversed_ms, .. } => {
                self.commit_mirrored(reply_to, &request, &reversed_ms, now)
            }
            GroupOp::Rewind(topics) => self.rewind(reply_to, &topics, now),
            GroupOp::RaiseMirrored { is_final, log_starts } => {
                self.raise_mirrored(reply_to, is_final, &log_starts, now)
            }
            GroupOp::KeepMirrored(topics) => self.keep_mirrored(reply_to, &topics, now),
            GroupOp::ListMirroredShares => self.list_mirrored_shares(reply_to),
            GroupOp::FindMoved(groups) => self.find_moved(reply_to, &groups),
            GroupOp::CommitInTransaction { request, version, .. } => {
                self.commit_in_transaction(reply_to, &request, version, now);
            }
            GroupOp::Fetch { request, stable } => self.fetch(reply_to, request, stable),
            GroupOp::Describe { group, version } => self.describe(reply_to, &group, version),
            GroupOp::List { states, types } => self.list(reply_to, &states, &types),
            GroupOp::Delete { group } => self.delete(reply_to, &group),
            GroupOp::ConsumerHeartbeat { request, version, client, uuid } => {
                let member = if request.member_id.is_empty() { uuid } else { request.member_id.clone() };
                let heartbeat = ConsumerHeartbeat { request: &request, version, client: &client, member };
                self.consumer_heartbeat(reply_to, &heartbeat, now);
            }
            GroupOp::ConsumerDescribe { group } => self.consumer_describe(reply_to, &group),
            GroupOp::Share(op) => self.step_share(reply_to, &op, now),
            GroupOp::StreamsHeartbeat(heartbeat) => self.streams_heartbeat(reply_to, &heartbeat, now),
            GroupOp::StreamsDescribe { group } => self.streams_describe(reply_to, &group),
            GroupOp::DeleteOffsets(request) => self.delete_offsets(reply_to, &request),
        }
    }

    fn tick(&mut self, now: Now) {
        while let Some(timer) = self.timers.take_due(now.mono_ms) {
            match timer {
                Timer::Session(id, member) => {
                    self.step_group(&id, now, |group, context| group.session_timed_out(&member, context));
                    self.downgrade_if_classic(&id, now);
                }
                Timer::Rebalance(id, member) => {
                    self.step_group(&id, now, |group, context| group.rebalance_timed_out(&member, context));
                    self.downgrade_if_classic(&id, now);
                }
                Timer::Join(id) => {
                    self.step_classic(&id, now, |group, context| group.join_timed_out(context));
                }
                Timer::Sync(id) => {
                    self.step_classic(&id, now, |group, context| group.sync_timed_out(context));
                }
                Timer::Retention => self.remove_expired(now),
                Timer::DeletedTopics => self.continue_topic_deletion(now),
                Timer::Packing => self.packing_timer_fired(now.mono_ms),
            }
        }
    }

    /// Fails all pending requests, so that the clients look for the new coordinator.
    fn resign(&mut self, error: ErrorCode, now: Now, out: &mut GroupEffects) {
        // Waiting responses may depend on records that will never become durable. The last step's responses may even
        // depend on records that the log has rejected.
        self.queue_replies();
        self.fail_pending_replies(error, out);
        self.fail_pending_requests(error, now);
        out.replies.append(&mut self.output.replies);
        self.output.records.clear();
    }

    fn fail_pending_replies(&mut self, error: ErrorCode, out: &mut GroupEffects) {
        let pending_replies =
            self.pending_replies.drain(..).map(|(_, reply_to, _)| (reply_to, GroupReply::Failed(error)));
        out.replies.extend(pending_replies);
    }

    fn fail_pending_requests(&mut self, error: ErrorCode, now: Now) {
        for id in self.groups.ids() {
            self.step_group(&id, now, |group, context| group.fail_pending_requests(error, context));
        }
    }

    fn answer(&mut self, reply_to: ReplyTo, reply: GroupReply) {
        self.output.replies.push((reply_to, reply));
    }

    /// Runs an operation on a group, and adds the outcome to the group's rebalance history. `None` if the group doesn't
    /// exist.
    fn step_group<T>(
        &mut self,
        id: &str,
        now: Now,
        handle: impl FnOnce(&mut Group, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        let GroupCoordinator {
            groups,
            settings,
            topics,
            timers,
            output: out,
            rebalance_histories: histories,
            ledger,
            ..
        } = self;
        let (result, is_abandoned) = groups.change(id, |group| {
            let (records, was_used) = (out.records.len(), !group.is_unused());
            let result = handle(group, &mut StepContext { now, settings, topics, ledger, timers, out });
            if group.end_step(out.records.len() != records)
                && (!out.causes.is_empty() || histories.get(id).is_some_and(RebalanceHistory::is_rebalancing))
            {
                let mut history = histories.remove(id).unwrap_or_default();
                let before = history.bytes();
                history.record_step(std::mem::take(&mut out.causes), group.progress(topics), now);
                if history.bytes() <= before || idle::can_spare(ledger, id, history.bytes() - before) {
                    histories.put(group.id(), history);
                }
            }
            (result, was_used && group.is_unused())
        })?;
        self.settle(id);
        if is_abandoned {
            self.note_use(id, now.mono_ms);
        }
        Some(result)
    }

    /// Like `step_group`, for an operation that only classic groups have.
    fn step_classic<T>(
        &mut self,
        id: &str,
        now: Now,
        handle: impl FnOnce(&mut ClassicGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.step_group(id, now, |group, context| match group {
            Group::Classic(group) => Some(handle(group, context)),
            _ => None,
        })?
    }

    /// Like `step_group`, for an operation that only consumer groups have.
    fn step_consumer<T>(
        &mut self,
        id: &str,
        now: Now,
        handle: impl FnOnce(&mut ConsumerGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.step_group(id, now, |group, context| match group {
            Group::Consumer(group) => Some(handle(group, context)),
            _ => None,
        })?
    }

    /// Like `step_group`, for an operation that only streams groups have.
    fn step_streams<T>(
        &mut self,
        id: &str,
        now: Now,
        handle: impl FnOnce(&mut StreamsGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        self.step_group(id, now, |group, context| match group {
            Group::Streams(group) => Some(handle(group, context)),
            _ => None,
        })?
    }

    /// Removes a group, and writes its tombstones.
    fn delete_group(&mut self, id: &str) {
        self.output.records.extend(self.groups.remove(id).iter().flat_map(Group::tombstones));
        self.settle(id);
    }
}

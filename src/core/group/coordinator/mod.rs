//! The coordinator's state machine for one partition of `__consumer_offsets`. It passes each event to the group
//! concerned, and holds responses back until the records that they depend on are durable.
//!
//! The coordinator owns the state, and lends each part what that part needs.
//!
//! | part | gets | duty |
//! |---|---|---|
//! | `classic`, `consumer`, `streams`, `share` | `Membership` | the requests of one protocol |
//! | `migrate`, `commit` | `Membership` | changes a group's protocol; checks who may commit |
//! | `offsets` | `OffsetStore` | commits, deletes and packs offsets |
//! | `view` | `GroupView` | lists for clients and operators |
//! | `retention` | the coordinator | removes what has expired, in short steps |

mod classic;
mod commit;
mod consumer;
mod groups;
mod membership;
mod memory;
mod migrate;
mod offsets;
mod replies;
mod retention;
mod share;
mod streams;
#[cfg(test)]
mod tests;
mod view;

use super::call::{GroupOp, GroupReply, ReplyTo};
use super::classic::{ClassicGroup, Join};
use super::consumer::{ConsumerGroup, ConsumerHeartbeat, Topics};
use super::job::GroupJob;
use super::offsets::{CommittedOffsets, OffsetKey};
use super::rebalance_history::RebalanceCause;
use super::record::{DecodedRecord, GroupRecord, decode_record};
use super::settings::{GroupSettings, Now};
use super::timers::{Timer, Timers};
use bytes::Bytes;
use groups::{Group, Groups};
use memory::Accounts;
use replies::PendingReplies;
use ringlog_base::memory::Ledger;
use ringlog_base::{Call, CoordinatorEffects, CoordinatorEvent, ErrorCode, Offset, ProducerId, SortedSet};
use ringlog_share::call::{ShareGroupReply, ShareRequest};
use ringlog_wire::generated::delete_groups_response::DeletableGroupResult;
use ringlog_wire::{DecodeError, Str};
pub use view::{Activity, CommittedOffset, GroupView, Listing};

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
pub struct GroupCoordinator {
    settings: GroupSettings,
    groups: Groups,
    topics: Topics,
    offsets: CommittedOffsets,
    accounts: Accounts,
    removal: retention::Removal,
    timers: Timers,
    /// The output of the step in progress.
    out: Output,
    replies: PendingReplies,
    /// The broker is shutting down.
    is_closing: bool,
}

impl GroupCoordinator {
    /// An empty coordinator. `replay` passes it the records of the log, and `loaded` puts it into service.
    #[must_use]
    pub fn new(settings: GroupSettings) -> Self {
        GroupCoordinator {
            accounts: Accounts {
                ledger: Ledger::new(settings.memory.clone()),
                histories: Default::default(),
                idle: Default::default(),
            },
            settings,
            groups: Groups::default(),
            topics: Topics::default(),
            offsets: CommittedOffsets::default(),
            removal: retention::Removal::default(),
            timers: Timers::default(),
            out: Output::default(),
            replies: PendingReplies::default(),
            is_closing: false,
        }
    }

    #[must_use]
    pub fn view(&self) -> GroupView<'_> {
        let GroupCoordinator { settings, topics, groups, offsets, accounts, .. } = self;
        GroupView { settings, topics, groups, offsets, histories: &accounts.histories }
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
        (self.replies.log_end, self.replies.durable) = (end, end);
        self.offsets.pack_grown();
        for id in self.groups.ids() {
            self.members(now).step(&id, Group::start);
            // A loaded group is charged even if that exceeds the limit.
            let bytes = self.accounts.bytes_of(&id, &self.groups, &self.offsets);
            self.accounts.ledger.load(id.as_str(), bytes.unwrap_or(0));
        }
        // Start the rebalance histories last, so that they only use memory that the groups and offsets leave free.
        for id in self.groups.ids() {
            let owners = self.groups.get(&id).and_then(|group| group.owners(&self.topics));
            let Accounts { histories, ledger, .. } = &mut self.accounts;
            histories.begin(&id, owners, |bytes| memory::can_spare(ledger, &id, bytes));
            self.members(now).settle(&id);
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
        self.out.oversized.take()
    }

    /// The share groups that have expired since the previous call.
    pub fn take_expired_groups(&mut self) -> Vec<Str> {
        std::mem::take(&mut self.out.expired)
    }

    /// The calls that keep the states of share groups loaded on their leaders.
    pub fn share_refreshes(&mut self, now: Now) -> Vec<Call<ShareRequest>> {
        share::refreshes(&mut self.members(now))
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
                        self.offset_store(now).pack_idle();
                    }
                    self.accounts.ledger.bill(id, *user);
                }
                let reply = self.request(reply_to, *op, now);
                self.out.replies.extend(reply.map(|reply| (reply_to, reply)));
                if let Some((id, _)) = &claim {
                    self.members(now).settle(id);
                    self.accounts.note_use(id, now.mono_ms, &self.groups, &self.offsets, &mut self.timers);
                }
            }
            GroupEvent::Durable { upto } => self.replies.durable = self.replies.durable.max(upto),
            GroupEvent::Tick => self.tick(now),
            GroupEvent::Specific(TopicChange::Updated(topics)) => self.topics = topics,
            GroupEvent::Specific(TopicChange::Deleted(topics)) => self.delete_topic_offsets(&topics, now),
            GroupEvent::Stalled => {
                return self.replies.fail(ErrorCode::CoordinatorNotAvailable, Vec::new(), &mut out.replies);
            }
            GroupEvent::Close => {
                self.is_closing = true;
                self.fail_pending_requests(ErrorCode::NotCoordinator, now);
            }
            GroupEvent::Resign(error) => return self.resign(error, now, out),
        }
        self.offset_store(now).pack_after_growth();
        self.flush_output(out);
    }

    /// Applies the result of a background job that a group requested. Like `step`, this may produce records and
    /// responses.
    pub fn finish_job(&mut self, now: Now, mut job: GroupJob, out: &mut GroupEffects) {
        let id = job.group().clone();
        streams::end_sources_at_commits(&self.offsets, &id, job.lookups().unwrap_or_default());
        self.members(now).step(&id, |group, context| group.finish_job(job, context));
        self.flush_output(out);
    }

    /// Must be called after this step's records were appended. `end` is the new log end offset, and the step's
    /// responses wait until the log is durable up to it.
    pub fn placed(&mut self, end: Offset, out: &mut GroupEffects) {
        self.replies.note_appended(end);
        self.replies.release(&mut self.out.replies, &mut out.replies);
    }

    /// Must be called after a marker of a producer's transaction was appended. `end` is the new log end offset.
    pub fn transaction_ended(&mut self, producer: ProducerId, committed: bool, end: Offset, wall_ms: i64) {
        // Later responses may depend on the marker, so they wait until it is durable.
        self.replies.note_appended(end);
        for group in self.end_transaction(producer, committed, wall_ms) {
            self.accounts.settle(&group, &self.groups, &self.offsets);
        }
    }

    /// Returns the groups for which the transaction had offsets.
    fn end_transaction(&mut self, producer: ProducerId, committed: bool, wall_ms: i64) -> SortedSet<Str> {
        let groups = self.offsets.end_transaction(producer, committed);
        if committed {
            groups.iter().for_each(|group| self.groups.ensure_exists(group, wall_ms));
        }
        groups
    }

    /// Applies one record of a transaction's batch, in order.
    ///
    /// # Errors
    /// The record doesn't match the schema of its type.
    pub fn replay_in_transaction(
        &mut self,
        producer: ProducerId,
        key: Bytes,
        value: Option<Bytes>,
    ) -> Result<(), DecodeError> {
        if let DecodedRecord::Offset { group, topic, partition, value: Some(value) } =
            decode_record(key, value)?
        {
            self.groups.ensure_exists(&group, value.commit_timestamp);
            let key = OffsetKey { group, topic, partition };
            self.offsets.put_pending(producer, &key, (&value).into());
        }
        Ok(())
    }

    /// Applies the marker of a transaction, in order.
    pub fn replay_marker(&mut self, producer: ProducerId, committed: bool, wall_ms: i64) {
        self.end_transaction(producer, committed, wall_ms);
        self.offsets.pack_replayed();
    }

    /// Passes this step's records to the shard, and queues the responses unless they have to wait for `placed`.
    fn flush_output(&mut self, out: &mut GroupEffects) {
        out.records.append(&mut self.out.records);
        out.orders.append(&mut self.out.jobs);
        if out.records.is_empty() {
            self.replies.release(&mut self.out.replies, &mut out.replies);
        }
    }

    /// Passes a request to its part. Returns `None` if a classic group responds itself, perhaps in a later step.
    fn request(&mut self, reply_to: ReplyTo, op: GroupOp, now: Now) -> Option<GroupReply> {
        Some(match op {
            GroupOp::Join { .. } | GroupOp::Sync(_) if self.is_closing => {
                GroupReply::Failed(ErrorCode::NotCoordinator)
            }
            GroupOp::Join { request, version, client, uuid } => {
                let join = Join { reply_to, request: &request, version, client: &client, uuid: &uuid };
                GroupReply::Join(classic::join(&mut self.members(now), &join)?)
            }
            GroupOp::Sync(it) => GroupReply::Sync(classic::sync(&mut self.members(now), reply_to, &it)?),
            GroupOp::Heartbeat(it) => GroupReply::Heartbeat(classic::heartbeat(&mut self.members(now), &it)),
            GroupOp::Leave(it) => GroupReply::Leave(classic::leave(&mut self.members(now), &it)),
            GroupOp::Describe { group, version } => {
                GroupReply::Described(classic::describe(&self.groups, &group, version))
            }
            GroupOp::ConsumerHeartbeat { request, version, client, uuid } => {
                let member = if request.member_id.is_empty() { uuid } else { request.member_id.clone() };
                let heartbeat = ConsumerHeartbeat { request: &request, version, client: &client, member };
                GroupReply::ConsumerHeartbeat(consumer::heartbeat(&mut self.members(now), &heartbeat))
            }
            GroupOp::ConsumerDescribe { group } => {
                GroupReply::ConsumerDescribed(consumer::describe(&self.groups, &self.topics, &group))
            }
            GroupOp::StreamsHeartbeat(it) => {
                GroupReply::StreamsHeartbeat(Box::new(streams::heartbeat(&mut self.members(now), &it)))
            }
            GroupOp::StreamsDescribe { group } => {
                GroupReply::StreamsDescribed(Box::new(streams::describe(&self.groups, &group)))
            }
            GroupOp::Share(op) => GroupReply::Share(share::step(&mut self.members(now), &op)),
            GroupOp::ListMirroredShares => {
                let all = self.groups.shares().flat_map(|it| it.mirrored().map(|key| (it.id.clone(), key)));
                GroupReply::Mirrored(all.collect())
            }
            GroupOp::Commit { request, version, .. } => {
                let checked = commit::check(self.members(now), &request, version);
                self.offset_store(now).commit(&request, checked)
            }
            GroupOp::CommitInTransaction { request, version, .. } => {
                let checked = commit::check_in_transaction(self.members(now), &request, version);
                self.offset_store(now).commit_in_transaction(&request, checked)
            }
            GroupOp::CommitMirrored { request, reversed_ms, .. } => {
                let exists = commit::ensure_group(&mut self.members(now), &request.group_id);
                self.offset_store(now).commit_mirrored(&request, &reversed_ms, exists)
            }
            GroupOp::Rewind(topics) => self.offset_store(now).rewind(&topics),
            GroupOp::RaiseMirrored { is_final, log_starts } => {
                self.offset_store(now).raise_mirrored(is_final, &log_starts)
            }
            GroupOp::KeepMirrored(topics) => self.offset_store(now).keep_mirrored(&topics),
            GroupOp::DeleteOffsets(request) => self.offset_store(now).delete(&request),
            GroupOp::Fetch { request, stable } => {
                GroupReply::Fetch(offsets::fetch(self.view(), request, stable))
            }
            GroupOp::FindMoved(groups) => GroupReply::Moved(self.view().find_moved(&groups)),
            GroupOp::List { states, types } => GroupReply::Listed(self.view().list(&states, &types)),
            GroupOp::Delete { group } => self.delete(group, now),
        })
    }

    /// Deletes a group with its offsets, or with its share states.
    fn delete(&mut self, id: Str, now: Now) -> GroupReply {
        let error = match self.groups.get(&id) {
            None => ErrorCode::GroupIdNotFound,
            Some(group) if group.has_members() => ErrorCode::NonEmptyGroup,
            Some(Group::Share(_)) => {
                let states = share::delete_states(&mut self.members(now), &id, &|_, _| true);
                self.members(now).delete(&id);
                return GroupReply::Share(ShareGroupReply::States(states));
            }
            Some(_) => {
                self.offset_store(now).delete_all(&id);
                self.members(now).delete(&id);
                ErrorCode::None
            }
        };
        let error_code = error.code();
        GroupReply::Deleted(DeletableGroupResult { group_id: id, error_code, ..Default::default() })
    }

    fn tick(&mut self, now: Now) {
        while let Some(timer) = self.timers.take_due(now.mono_ms) {
            let members = &mut self.members(now);
            match timer {
                Timer::Session(id, member) => {
                    members.step(&id, |group, context| group.session_timed_out(&member, context));
                    migrate::downgrade_if_classic(members, &id);
                }
                Timer::Rebalance(id, member) => {
                    members.step(&id, |group, context| group.rebalance_timed_out(&member, context));
                    migrate::downgrade_if_classic(members, &id);
                }
                Timer::Join(id) => _ = members.step_classic(&id, ClassicGroup::join_timed_out),
                Timer::Sync(id) => _ = members.step_classic(&id, ClassicGroup::sync_timed_out),
                Timer::Retention => self.remove_expired(now),
                Timer::DeletedTopics => self.continue_topic_deletion(now),
                Timer::Packing => self.offset_store(now).packing_timer_fired(),
            }
        }
    }

    /// Fails all pending requests, so that the clients look for the new coordinator.
    fn resign(&mut self, error: ErrorCode, now: Now, out: &mut GroupEffects) {
        // Waiting responses may depend on records that will never become durable. The last step's responses may even
        // depend on records that the log has rejected.
        self.replies.fail(error, std::mem::take(&mut self.out.replies), &mut out.replies);
        self.fail_pending_requests(error, now);
        out.replies.append(&mut self.out.replies);
        self.out.records.clear();
    }

    fn fail_pending_requests(&mut self, error: ErrorCode, now: Now) {
        for id in self.groups.ids() {
            self.members(now).step_classic(&id, |group, context| group.fail_pending_requests(error, context));
        }
    }
}

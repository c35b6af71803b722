//! Lets one client at a time change the offsets of a group that has no consumers.
//!
//! The holder is the group's only static member (KIP-848), without a subscription. The coordinator refuses a second member
//! with its instance ID, and the commits of everybody else. The lock of a client that dies ends with its session.

use super::{Operation, Place, Recipient, api, groups};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use std::time::Duration;

const INSTANCE_ID: &str = "ringlog-lock";

/// The epochs with which a member joins and leaves.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

const REBALANCE_TIMEOUT_MS: i32 = 60_000;

/// The holder renews its lock before it acts, if the last renewal is this old.
const RENEWAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct GroupLock {
    group: String,
    member: String,
    epoch: i32,
    renewed_at: Duration,
}

impl GroupLock {
    /// A lock that isn't held yet. No other client may have the same `random`.
    #[must_use]
    pub fn new(group: String, random: u64) -> Self {
        GroupLock {
            group,
            member: format!("{INSTANCE_ID}-{random:016x}"),
            epoch: JOIN,
            renewed_at: Duration::ZERO,
        }
    }

    /// Tries to take the lock. The result is the epoch for `note_held`, or `None` while another client holds the lock.
    pub fn take(&self) -> Operation<Option<i32>> {
        let request = ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            subscribed_topic_names: Some(Vec::new()),
            topic_partitions: Some(Vec::new()),
            ..self.heartbeat(JOIN)
        };
        self.send(
            request,
            |it| (it.error_code == ErrorCode::UnreleasedInstanceId.code()).then_some(None),
            Some,
        )
    }

    /// The request that keeps the lock, if it is due. It fails if the lock is lost. The result is the epoch for `note_held`.
    #[must_use]
    pub fn renew(&self, now: Duration) -> Option<Operation<i32>> {
        (now >= self.renewed_at + RENEWAL)
            .then(|| self.send(self.heartbeat(self.epoch), |_| None, |epoch| epoch))
    }

    /// `sent_at` is a time before the request was sent.
    pub fn note_held(&mut self, epoch: i32, sent_at: Duration) {
        (self.epoch, self.renewed_at) = (epoch, sent_at);
    }

    pub fn release(&self) -> Operation<()> {
        self.send(self.heartbeat(LEAVE), |_| None, drop)
    }

    /// Commits an offset with its metadata. It fails if the lock is lost.
    pub fn commit(&self, place: &Place, offset: i64, metadata: &str) -> Operation<()> {
        let offsets = SortedMap::from([(place.clone(), offset)]);
        groups::commit_with_metadata(&self.group, &offsets, Some((&self.member, self.epoch)), metadata)
    }

    fn heartbeat(&self, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: self.group.as_str().into(),
            member_id: self.member.as_str().into(),
            instance_id: Some(INSTANCE_ID.into()),
            member_epoch,
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    /// `expected` has the result for an error that is no failure, and `of_epoch` the result for a success.
    fn send<T: 'static>(
        &self,
        request: ConsumerGroupHeartbeatRequest,
        expected: fn(&ConsumerGroupHeartbeatResponse) -> Option<T>,
        of_epoch: fn(i32) -> T,
    ) -> Operation<T> {
        let subject = format!("group {}", self.group);
        let read = move |it: ConsumerGroupHeartbeatResponse, reply: &super::Reply| match expected(&it) {
            Some(result) => Ok(result),
            None => reply
                .check(&subject, it.error_code, it.error_message.as_ref())
                .map(|()| of_epoch(it.member_epoch)),
        };
        Operation::new(api::CONSUMER_GROUP_HEARTBEAT, Recipient::group(&self.group), request, read)
    }
}

//! Holds responses back until the records that they depend on are durable.

use crate::call::{GroupReply, ReplyTo};
use ringlog_base::{ErrorCode, Offset};
use std::collections::VecDeque;

type Replies = Vec<(ReplyTo, GroupReply)>;

#[derive(Debug, Default)]
pub(super) struct PendingReplies {
    /// Responses that wait until the log is durable up to their offset, in order.
    queue: VecDeque<(Offset, ReplyTo, GroupReply)>,
    pub(super) log_end: Offset,
    pub(super) durable: Offset,
}

impl PendingReplies {
    pub(super) fn note_appended(&mut self, end: Offset) {
        assert!(end >= self.log_end, "a log only grows");
        self.log_end = end;
    }

    /// Queues new responses behind the log's end, and sends those that are due.
    pub(super) fn release(&mut self, new: &mut Replies, out: &mut Replies) {
        self.queue.extend(new.drain(..).map(|(reply_to, reply)| (self.log_end, reply_to, reply)));
        while self.queue.front().is_some_and(|(upto, ..)| *upto <= self.durable) {
            let (_, reply_to, reply) = self.queue.pop_front().expect("it has a front");
            out.push((reply_to, reply));
        }
    }

    /// Sends an error instead of each waiting response, and of each `new` one.
    pub(super) fn fail(&mut self, error: ErrorCode, new: Replies, out: &mut Replies) {
        let all = self.queue.drain(..).map(|(_, reply_to, _)| reply_to).chain(new.into_iter().map(|it| it.0));
        out.extend(all.map(|reply_to| (reply_to, GroupReply::Failed(error))));
    }
}

//! The requests that wait for a replica's log to advance: producers and fetches.

use crate::call::Produced;
use crate::event::{Awaited, ReplicaEffects, WaitingFetch};
use ringlog_base::{Offset, ReplyTo};
use std::collections::VecDeque;

/// Which acknowledgement a producer waits for, and how long.
#[derive(Debug)]
pub(crate) struct AckRequest {
    pub(crate) reply_to: ReplyTo,
    /// The request's `acks`: -1 (all), 0 or 1.
    pub(crate) acks: i16,
    pub(crate) deadline_ms: i64,
}

/// Replies that are held until the records below an offset may be acknowledged. Each queue is sorted by that offset.
#[derive(Debug, Default)]
pub(crate) struct WaitingAcks {
    /// Producers that wait for the leader only (acks=1).
    leader: VecDeque<(Offset, AckRequest, Produced)>,
    /// Producers that wait for all in-sync replicas (acks=all).
    all: VecDeque<(Offset, AckRequest, Produced)>,
    /// The end of the records that this process has acknowledged with acks=1.
    acknowledged_end: Offset,
}

/// The offsets below which records may be acknowledged with acks=1, and with acks=all.
#[derive(Clone, Copy)]
pub(crate) struct AckLimits {
    pub(crate) leader: Offset,
    pub(crate) all: Offset,
}

impl WaitingAcks {
    pub(crate) fn is_empty(&self) -> bool {
        self.leader.is_empty() && self.all.is_empty()
    }

    /// The end of the first records that wait for the leader only.
    pub(crate) fn first_for_leader(&self) -> Option<Offset> {
        self.leader.front().map(|(upto, ..)| *upto)
    }

    pub(crate) fn acknowledged_end(&self) -> Offset {
        self.acknowledged_end
    }

    /// Forgets the acknowledgements of records that were removed from the log.
    pub(crate) fn truncate(&mut self, log_end: Offset) {
        self.acknowledged_end = self.acknowledged_end.min(log_end);
    }

    /// Replies now, or as soon as the records below `upto` may be acknowledged.
    pub(crate) fn add(
        &mut self,
        upto: Offset,
        ack: AckRequest,
        reply: Produced,
        limits: AckLimits,
        out: &mut ReplicaEffects,
    ) {
        let (queue, limit) = match ack.acks {
            -1 => (&mut self.all, limits.all),
            _ => (&mut self.leader, limits.leader),
        };
        if ack.acks == 0 || upto <= limit {
            if ack.acks == 1 {
                self.acknowledged_end = self.acknowledged_end.max(upto);
            }
            out.replies.push((ack.reply_to, reply));
        } else {
            queue.insert(queue.partition_point(|(other, ..)| *other <= upto), (upto, ack, reply));
        }
    }

    /// Sends the replies whose records may be acknowledged now.
    pub(crate) fn release(&mut self, limits: AckLimits, out: &mut ReplicaEffects) {
        for (queue, limit) in [(&mut self.leader, limits.leader), (&mut self.all, limits.all)] {
            while let Some((upto, ack, reply)) = queue.pop_front_if(|(upto, ..)| *upto <= limit) {
                if ack.acks == 1 {
                    self.acknowledged_end = self.acknowledged_end.max(upto);
                }
                out.replies.push((ack.reply_to, reply));
            }
        }
    }

    /// Rejects the requests that `is_rejected` selects, all with the same reply.
    pub(crate) fn reject(
        &mut self,
        reply: &Produced,
        out: &mut ReplicaEffects,
        is_rejected: impl Fn(&AckRequest) -> bool,
    ) {
        for queue in [&mut self.leader, &mut self.all] {
            queue.retain(|(_, ack, _)| {
                let is_rejected = is_rejected(ack);
                out.replies.extend(is_rejected.then(|| (ack.reply_to, reply.clone())));
                !is_rejected
            });
        }
    }
}

/// Fetches that wait for records beyond an offset.
#[derive(Debug, Default)]
pub(crate) struct WaitingFetches {
    consumers: Vec<(WaitingFetch, Offset)>,
    followers: Vec<(WaitingFetch, Offset)>,
}

impl WaitingFetches {
    fn list(&mut self, awaited: Awaited) -> &mut Vec<(WaitingFetch, Offset)> {
        match awaited {
            Awaited::Committed => &mut self.consumers,
            Awaited::Appended => &mut self.followers,
        }
    }

    pub(crate) fn add(&mut self, fetch: WaitingFetch, beyond: Offset) {
        self.list(fetch.awaited).push((fetch, beyond));
    }

    pub(crate) fn remove(&mut self, fetch: WaitingFetch) {
        self.list(fetch.awaited).retain(|(other, _)| *other != fetch);
    }

    /// Wakes the fetches that have something to read below `reached`.
    pub(crate) fn wake(&mut self, awaited: Awaited, reached: Offset, out: &mut ReplicaEffects) {
        let woken = self.list(awaited).extract_if(.., |(_, beyond)| reached > *beyond);
        out.wakes.extend(woken.map(|(fetch, _)| fetch));
    }

    pub(crate) fn wake_all(&mut self, awaited: Awaited, out: &mut ReplicaEffects) {
        out.wakes.extend(self.list(awaited).drain(..).map(|(fetch, _)| fetch));
    }
}

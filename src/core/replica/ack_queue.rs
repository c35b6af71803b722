//! Producers that wait for their acknowledgements.

use super::call::Produced;
use ringlog_base::{Offset, ReplyTo};
use std::collections::VecDeque;

#[derive(Debug)]
struct WaitingProducer {
    upto: Offset,
    reply_to: ReplyTo,
    produced: Produced,
    deadline_ms: i64,
}

/// Replies that are held until the records below an offset may be acknowledged. Sorted by offset.
#[derive(Debug, Default)]
pub(super) struct AckQueue(VecDeque<WaitingProducer>);

impl AckQueue {
    pub(super) fn insert(&mut self, upto: Offset, reply_to: ReplyTo, produced: Produced, deadline_ms: i64) {
        let at = self.0.partition_point(|waiting| waiting.upto <= upto);
        self.0.insert(at, WaitingProducer { upto, reply_to, produced, deadline_ms });
    }

    /// Releases the replies up to an offset.
    pub(super) fn release(&mut self, ack_limit: Offset, out: &mut Vec<(ReplyTo, Produced)>) {
        while self.0.front().is_some_and(|waiting| waiting.upto <= ack_limit) {
            let waiting = self.0.pop_front().expect("it has a front");
            out.push((waiting.reply_to, waiting.produced));
        }
    }

    /// Rejects all waiting requests with the same reply.
    pub(super) fn reject_all(&mut self, rejected: &Produced, out: &mut Vec<(ReplyTo, Produced)>) {
        out.extend(self.0.drain(..).map(|waiting| (waiting.reply_to, rejected.clone())));
    }

    /// Rejects the requests whose deadline has passed.
    pub(super) fn expire(&mut self, now_ms: i64, late: &Produced, out: &mut Vec<(ReplyTo, Produced)>) {
        self.0.retain(|waiting| {
            let due = waiting.deadline_ms <= now_ms;
            if due {
                out.push((waiting.reply_to, late.clone()));
            }
            !due
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

//! Events and effects that all kinds of coordinators share.
//!
//! A coordinator is a pure machine over one partition that holds its log. It takes events, and returns records to
//! append and replies. A reply, or an order to others, leaves the machine only when all records before it are durable.

use super::{ErrorCode, Offset, ReplyTo};

/// What happens to a coordinator. `Specific` is the event type of one kind of coordinator.
#[derive(Clone, Debug)]
pub enum CoordinatorEvent<Op, Specific> {
    Request {
        reply_to: ReplyTo,
        op: Box<Op>,
    },
    /// Records below this offset survive a power cut, on every replica that must have them.
    Durable {
        upto: Offset,
    },
    Tick,
    /// Appended records can't be made durable for now. Requests that wait for that get an error and may be sent again.
    Stalled,
    /// The broker stops: no request may wait for another client any more.
    Close,
    /// The partition isn't led here any more: all requests that wait get this error.
    Resign(ErrorCode),
    Specific(Specific),
}

/// What the shard has to do. Reused from step to step; the shard drains it.
#[derive(Debug)]
pub struct CoordinatorEffects<Record, Reply, Order> {
    /// Records to append, in order. If there are any, the coordinator's `placed` must follow before its next step.
    pub records: Vec<Record>,
    pub replies: Vec<(ReplyTo, Reply)>,
    /// What has to be done elsewhere.
    pub orders: Vec<Order>,
}

impl<Record, Reply, Order> Default for CoordinatorEffects<Record, Reply, Order> {
    fn default() -> Self {
        CoordinatorEffects { records: Vec::new(), replies: Vec::new(), orders: Vec::new() }
    }
}

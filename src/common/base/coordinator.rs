//! Events and effects that all kinds of coordinators share.
//!
//! A coordinator is a state machine without I/O, whose log is one partition. It takes events, and returns replies and
//! records to append. A reply, or a command to another component, is released only when all earlier records are
//! durable.

use super::{ErrorCode, Offset, ReplyTo};

/// An input to a group or transaction coordinator. `Specific` has the events that only one kind of coordinator gets.
#[derive(Clone, Debug)]
pub enum CoordinatorEvent<Op, Specific> {
    Request {
        reply_to: ReplyTo,
        op: Box<Op>,
    },
    /// Records below this offset are durable on all required replicas.
    Durable {
        upto: Offset,
    },
    Tick,
    /// Appended records can't be made durable for now. Requests that wait for them get an error, and may be retried.
    Stalled,
    /// The broker is stopping, so requests must no longer wait for other clients, such as the other members of a group.
    Close,
    /// This broker no longer leads the partition. All waiting requests get this error.
    Resign(ErrorCode),
    Specific(Specific),
}

/// The work that a coordinator gives its shard. The shard drains the lists after each step, and reuses them.
#[derive(Debug)]
pub struct CoordinatorEffects<Record, Reply, Order> {
    /// Records to append, in order. If the list isn't empty, the shard must call the coordinator's `placed` before the
    /// next step.
    pub records: Vec<Record>,
    pub replies: Vec<(ReplyTo, Reply)>,
    /// Work for other parts of the broker, such as writing transaction markers.
    pub orders: Vec<Order>,
}

impl<Record, Reply, Order> Default for CoordinatorEffects<Record, Reply, Order> {
    fn default() -> Self {
        CoordinatorEffects { records: Vec::new(), replies: Vec::new(), orders: Vec::new() }
    }
}

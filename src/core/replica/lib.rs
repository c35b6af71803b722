//! The partition machine decides what one replica of a partition does, as leader or as follower. It does no I/O.
//!
//! The shard that owns the partition steps its machine with events and performs the effects. `step` releases an
//! acknowledgement or advances the high watermark only after events have reported that the bytes are
//! durable, on this replica and on every other replica that must have them. The machine therefore decides the order of
//! disk writes and replies; the shard doesn't.

mod ack_queue;
pub mod call;
mod ends;
mod event;
mod machine;
#[cfg(test)]
mod model;
mod query;
mod rules;

pub use ends::DurableEnd;
pub use event::{
    AssignedReplica, Assignment, Awaited, FetchPosition, Finding, IsrProposal, ReplicaEffects, ReplicaEvent,
    Successor, WaitingFetch,
};
pub use machine::{AppendOrigin, FollowerFacts, FollowerLog, Replica, SlowCopies};
pub use query::{AnsweredBy, ReadBounds};
pub use ringlog_log::state::{Append, RecoveredState};
pub use rules::{Durability, Rules};

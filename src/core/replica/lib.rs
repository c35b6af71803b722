//! The partition machine decides what one replica of a partition does, as leader or as follower. It does no I/O.
//!
//! The shard that owns the partition steps its machine with events and performs the effects. `step` releases an
//! acknowledgement or advances the high watermark only after events have reported that the bytes are
//! durable, on this replica and on every other replica that must have them. The machine therefore decides the order of
//! disk writes and replies; the shard doesn't.

pub mod call;
mod comparison;
mod event;
mod following;
mod isr;
mod log;
mod machine;
#[cfg(test)]
mod model;
mod query;
mod rules;
mod standing;
mod transactions;
mod waiting;

pub use comparison::FollowerLog;
pub use event::{
    AssignedReplica, Assignment, Awaited, DurableEnd, FetchPosition, Finding, IsrProposal, ReplicaEffects,
    ReplicaEvent, Successor, WaitingFetch, Writer,
};
pub use isr::{FollowerFacts, SlowCopies};
pub use log::ReplicaLog;
pub use machine::Replica;
pub use query::{AnsweredBy, ReadBounds};
pub use ringlog_log::state::{Append, RecoveredState};
pub use rules::{Durability, Rules};
pub use transactions::AppendOrigin;

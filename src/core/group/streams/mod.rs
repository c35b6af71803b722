//! Streams groups (KIP-1071): groups of Kafka Streams whose tasks the coordinator assigns. `ringlog-streams` has the
//! topology and the assignor. Members move to their targets as those of consumer groups do (`crate::reconcile`).
//!
//! | file | duty |
//! |---|---|
//! | `request` | checks a heartbeat, and reads its tasks and offsets |
//! | `group` | the group's state, and all changes of it |
//! | `heartbeat` | decides on a heartbeat, and builds the response |
//! | `restart` | instances that return with another topology, or without their state |
//! | `member` | one member, and its next step towards its target |
//! | `assigning` | the input of the assignor, for a background job |
//! | `describe` | what tools and commits see of the group |
//! | `endpoints` | what interactive queries see of the group |
//! | `records` | the group in `__consumer_offsets` |
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 138 and 139.

mod assigning;
mod describe;
mod endpoints;
mod group;
mod heartbeat;
mod member;
mod records;
mod request;
mod restart;

pub(crate) use assigning::AssigningTasks;
pub(crate) use group::StreamsGroup;
pub(crate) use records::StreamsRecord;
pub use request::{StreamsHeartbeat, StreamsHeartbeatReply};
use ringlog_base::ErrorCode;

/// Why a heartbeat is rejected: the error code and the error message.
pub(crate) type Refusal = (ErrorCode, String);

const SHORT_ID_BYTES: usize = 255;

/// Cuts an ID for a message. Clients may choose IDs of 32 KiB.
pub(crate) fn short(id: &str) -> &str {
    &id[..id.floor_char_boundary(SHORT_ID_BYTES)]
}

//! Share groups (KIP-932), as pure state machines. `docs/adr/0047-share-groups.md` has the design.
//!
//! | type | runs on | decides |
//! |---|---|---|
//! | `SharePartition` | the leader of a partition | which member gets which record, and when a record is finished |
//! | `ShareGroup` | the group's coordinator | members and assignments; it also stores what is unfinished |
//! | `ShareSessions` | any broker | the partitions that a member fetches from this broker |
//!
//! Invariant: a record is finished only if a member has accepted it, the log no longer has it, or it is given up. A record
//! is given up if it was rejected or has used up its deliveries, and only after its dead letter is durable, if the group
//! has a topic for those.

pub mod acknowledgement;
pub mod call;
mod dead_letter;
mod group;
mod partition;
mod scan;
mod session;

pub use dead_letter::{DeadLetterJob, DeadRecords, Letters};
pub use group::{GroupContext, ShareGroup, ShareRecord, StateRecord};
pub use partition::{
    Acquired, Acquisition, BatchSpan, Demand, LogBounds, MemberKey, ShareCounts, SharePartition,
    ShareProgress,
};
pub use ringlog_conf::share::ShareSettings;
pub use scan::{DELAY_MS_MAX, ScanJob, Scanned};
pub use session::{SessionRequest, ShareSessions};

use ringlog_base::ErrorCode;

/// An error for a client, with its message.
pub type Refusal = (ErrorCode, &'static str);

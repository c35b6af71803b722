//! Share groups (KIP-932), as pure state machines. `docs/internals/design/groups.md` has the design.
//!
//! | type | runs on | decides |
//! |---|---|---|
//! | `SharePartition` | the leader of a partition | which records a member gets, and when a record is finished |
//! | `WaitingRoom` | each shard that leads partitions of a group | which member is called when records are ready |
//! | `ShareSessions` | any broker | the partitions that a member fetches from this broker |
//! | `ShareGroup` | the group's coordinator | members and assignments, and where the group begins in each partition |
//! | `ShareCoordinator` | a leader of `__share_group_state` | nothing: it stores what is unfinished |
//!
//! Invariant: a record is finished only if a member has accepted it, the log no longer has it, or it is given up. A record
//! is given up if it was rejected or has used up its deliveries, and only after its dead letter is durable, if the group
//! has a topic for those.

pub mod acknowledgement;
pub mod call;
mod coordinator;
mod dead_letter;
mod group;
mod partition;
mod records;
pub mod replay;
mod rewind;
mod scan;
mod session;
mod split;
mod state;
mod waiting_room;

pub use coordinator::{ShareCoordinator, ShareEffects, state_partition};
pub use dead_letter::{DeadLetterJob, DeadRecords, LetterFormat};
pub use group::{GroupContext, ShareGroup};
pub use partition::{
    Acquired, Acquisition, BatchSpan, Demand, LogBounds, LogEpochs, MemberKey, RecordState, SharePartition,
};
pub use records::{ShareRecord, StateRecord};
pub use rewind::ShareRewind;
pub use ringlog_conf::share::ShareSettings;
pub use scan::{ScanJob, Scanned};
pub use session::{SessionRequest, ShareSessions, session_home};
pub use split::{SplitCache, SplitEntry, SplitJob};
pub use waiting_room::{Calls, Rivals, Supply, WaitingRoom};

use ringlog_base::ErrorCode;

/// The topic in which share coordinators store the unfinished records.
pub const STATE_TOPIC: &str = "__share_group_state";

/// An error for a client, with its message.
pub type Refusal = (ErrorCode, &'static str);

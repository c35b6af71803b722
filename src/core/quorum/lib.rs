//! The replicated log of the metadata quorum, as a pure state machine. It implements Raft with the `raft` crate, which
//! no other folder uses (`docs/internals/design/metadata.md`).
//!
//! `QuorumNode` processes inputs (a tick, a message, a proposal, a completed write) and fills `QuorumEffects`: frames
//! to write, messages to send, committed entries. It knows nodes and bytes, but no clock, no files and no metadata.
//! `log_file` is the file format of the log, `copies` reads it from two files, `message` is the encoding of messages,
//! `members` the list of voters, and `change` the way to change it.
//!
//! **Invariant:** a message that promises something to another voter (a vote, "I have these entries") is sent only once
//! the write that it depends on is durable. The simulated network in `tests` checks this.

mod announce;
mod change;
mod copies;
mod effects;
mod empty_log;
mod engine;
mod extension;
mod guard;
mod log_file;
mod log_recovery;
mod mem_log;
mod members;
mod message;
mod node;
mod status;
mod writes;

pub use copies::{MergedLog, extend_crc, read_copies};
pub use effects::{
    LogEntry, LogWrite, MembershipChange, MembershipChangeError, MembershipChangeResult, ProposalResult,
    QuorumEffects, QuorumInput, QuorumRole, Snapshot,
};
pub use log_file::{Damage, LogContent, LogFileError, encode_log, read_log};
pub use members::{QuorumMember, QuorumMembers};
pub use message::check as check_message;
pub use node::{QuorumConf, QuorumNode};
pub use status::{MemberStatus, QuorumStatus};

use ringlog_base::NodeId;

/// The node ID that the `raft` crate uses, where 0 means no node.
fn raft_id(node: NodeId) -> u64 {
    u64::try_from(node.0).map_or(0, |id| id + 1)
}

/// Converts an ID of the `raft` crate to a node ID.
fn node_id(raft_id: u64) -> Option<NodeId> {
    i32::try_from(raft_id.checked_sub(1)?).ok().map(NodeId)
}

#[cfg(test)]
mod tests;

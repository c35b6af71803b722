//! What the audit log says (`docs/guide/audit.md`). `ringlog-node` has its files.
//!
//! | file | duty |
//! |---|---|
//! | `entry` | one line, and the interface through which shards write it |
//! | `commands` | the entries for changes of the metadata |
//! | `bursts` | counts what clients can repeat at will |

mod bursts;
mod commands;
mod entry;

pub use bursts::Bursts;
pub use commands::{Entries, of_acl, of_command, with_codes, with_outcome};
pub use entry::{AuditLog, Author, Entry, PATIENCE, Page, Stream, Written};
pub use serde_json::{Value, json};

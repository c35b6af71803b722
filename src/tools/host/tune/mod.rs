//! Changes settings of this machine that `judge` finds wrong, and puts them back, for `ringlog tune`.
//!
//! | file | duty |
//! |---|---|
//! | `snapshot` | reads what the plan needs to know |
//! | `plan` | decides what to change, without I/O |
//! | `change` | one change of a setting or a file: makes it, and undoes it |
//! | `record` | remembers the former values |
//! | `report` | plans and their outcomes as text |
//!
//! All functions take the folder that has `/proc`, `/sys`, `/etc` and `/var`, so that tests change nothing else.

mod change;
mod plan;
mod record;
mod report;
mod snapshot;
#[cfg(test)]
mod tests;

pub use change::{Change, Outcome};
pub use plan::{BrokerUser, Plan, Proposal, plan};
pub use record::{apply, undo, undoable};
pub use report::{outcomes_to_text, plan_to_text, undo_to_text};
pub use snapshot::Snapshot;

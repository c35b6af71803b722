//! Keeps the node's `ExpiryClock` up to date (`docs/internals/design/disks.md`).

mod file;
mod judge;
mod keeper;

pub use file::{CLOCK_FILE, clock_file_at};
pub(super) use keeper::ClockKeeper;

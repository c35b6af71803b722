//! How far the log of a replica is appended and flushed. Each of these ends has its own type, because an
//! acknowledgement that relies on the wrong one could lose records.

use ringlog_base::Offset;

/// End of the records that were appended to the log in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AppendedEnd(pub(super) Offset);

/// End of the records that were flushed. They survive a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurableEnd(pub Offset);

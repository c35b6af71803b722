//! The log's logic without I/O: the formats of the journal, of segments and of their indexes, producer state and
//! transactions, leader epochs, recovery and repair, retention, compaction, the counting of waiting records, and the
//! planning of background work.

pub mod census;
pub mod checkpoint;
mod codec;
pub mod compact;
pub mod damage;
pub mod dirs;
pub mod epochs;
pub mod history;
pub mod journal;
pub mod layout;
pub mod lost_markers;
pub mod plan;
pub mod producers;
pub mod read_ahead;
pub mod retention;
pub mod rope;
pub mod scan;
pub mod scheduler;
pub mod segment;
pub mod state;
pub mod transactions;

//! The log's logic without I/O: segment format, index, producer state and transactions, leader epochs, recovery and
//! repair, retention, and compaction.

pub mod checkpoint;
pub mod compact;
pub mod damage;
pub mod epochs;
pub mod index;
pub mod journal;
pub mod producers;
pub mod retention;
pub mod scan;
pub mod scheduler;
pub mod segment;
pub mod state;
pub mod transactions;

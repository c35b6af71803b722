//! The open replicas of a shard. `partitions` serves requests with them, and `tiering` uploads them.
//!
//! | file | duty |
//! |---|---|
//! | `replicas`, `partition` | the table of replicas, and one replica |
//! | `tracked`, `ticker`, `totals` | which replicas are active; their timers; sums and deadlines of all replicas |
//! | `effects` | the messages that result from steps of the state machines |
//! | `roles`, `comparison`, `losses` | makes replicas leaders and followers; acts on logs that have lost their end; reports that end |
//! | `verification` | batches that wait until their transaction is verified |
//! | `flushes` | the times of flushes whose records still wait for followers |
//! | `busy_topics` | the traffic of the topics that clients use |
//! | `tier`, `bootstrap`, `remote` | what a tiered replica may delete; whether it must begin at the tier's end; reads of the tier |

pub mod bootstrap;
pub mod busy_topics;
mod comparison;
pub mod effects;
mod flushes;
mod lease;
pub mod losses;
mod partition;
pub mod remote;
mod replicas;
pub mod roles;
#[cfg(test)]
mod tests;
mod ticker;
pub mod tier;
mod totals;
mod tracked;
pub mod verification;
mod watchers;

pub use partition::Partition;
pub use replicas::{Needs, Replicas, Table, move_log_start};
pub use totals::Totals;

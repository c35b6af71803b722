//! Judges whether a broker will start and run well on this machine, for `ringlog check`, and changes what settings can
//! correct, for `ringlog tune`.
//!
//! | file | duty |
//! |---|---|
//! | `facts` | what counts, and how to read it from the texts of the kernel |
//! | `gather` | collects the facts of this machine, without needing root |
//! | `judge` | evaluates facts: what is wrong or slow, and what to change |
//! | `report` | the result as text and as JSON |
//! | `tune` | changes settings that are wrong, and puts them back, for `ringlog tune` |

mod facts;
mod gather;
mod judge;
mod report;
pub mod tune;

pub use facts::{DirectIo, DiskFacts, Facts, Limits, SwapFacts};
pub use gather::{BrokerNeeds, gather, gather_below};
pub use judge::{Finding, Level, judge};
pub use report::{to_json, to_text, worst};

//! Judges whether a broker will start and run well on this machine, for `ringlog check`.
//!
//! | file | duty |
//! |---|---|
//! | `facts` | what counts, and how to read it from the texts of the kernel |
//! | `gather` | collects the facts of this machine, without needing root |
//! | `judge` | evaluates facts: what is wrong or slow, and what to change |
//! | `network` | the facts about the network card and the socket buffers |
//! | `remedy` | the commands with which an administrator changes a setting |
//! | `report` | the result as text and as JSON |

mod facts;
mod gather;
mod judge;
mod network;
mod remedy;
mod report;

pub use facts::{DirectIo, DiskFacts, Facts, Limits, Options, SwapFacts};
pub use gather::{BrokerNeeds, gather};
pub use judge::{Finding, Level, judge};
pub use network::{CardFacts, NetworkFacts};
pub use remedy::Remedy;
pub use report::{to_json, to_text, worst};

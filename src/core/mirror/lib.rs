//! The decisions of mirroring: copying another cluster's topics with their offsets, and taking them over
//! (`docs/adr/0053-mirrors.md`). This package does no I/O. The metadata of mirrors is in `ringlog-cluster`.
//!
//! | file | duty |
//! |---|---|
//! | `source` | the source's brokers, topics and leaders |
//! | `copy` | one partition: what its leader fetches, and whether the answer continues its log |
//! | `session`, `lanes` | the fetch requests to one broker of the source, and the connections that they use |
//! | `selection`, `topics`, `acls` | which topics, groups and ACLs are copied, and with which settings |
//! | `tiering` | whether a copy is tiered |
//! | `offsets` | which offsets of groups may be stored here |
//! | `shares`, `group_settings` | where share groups start here, and which settings groups get |
//! | `promotion` | what stands in the way of a promotion, and what a failover may lose |
//! | `call` | what brokers ask each other about a mirror |
//! | `request`, `status`, `finding` | what administrators ask for, and what they are told |

pub mod acls;
pub mod call;
mod copy;
mod finding;
pub mod group_settings;
mod lanes;
pub mod offsets;
pub mod promotion;
pub mod request;
mod selection;
mod session;
pub mod shares;
mod source;
pub mod status;
pub mod tiering;
pub mod topics;

pub use copy::{Batch, CopyRules, LocalLog, PartitionCopy, Position, Step};
pub use finding::{Finding, Findings, Problem};
pub use lanes::LaneLoads;
pub use selection::Selection;
pub use session::{FetchSession, FetchSize, Wanted};
pub use source::SourceView;

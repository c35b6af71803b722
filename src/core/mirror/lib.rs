//! The decisions of mirroring: copying another cluster's topics with their offsets, and taking them over
//! (`docs/internals/design/mirrors.md`). This package does no I/O. The metadata of mirrors is in `ringlog-cluster`.
//!
//! | file | duty |
//! |---|---|
//! | `source` | the source's brokers, topics and leaders |
//! | `copy` | one partition: what its leader fetches, and whether the answer continues its log |
//! | `session`, `lanes` | the fetch requests to one broker of the source, and the connections that they use |
//! | `selection`, `topics`, `acls` | which topics, groups and ACLs are copied, and with which settings |
//! | `tiering` | whether a copy is tiered |
//! | `offsets`, `holdback`, `absences` | which offsets of groups may be stored or deleted here, and when |
//! | `coverage`, `omissions` | whether all that is selected is copied, and the lasting list of what is left out |
//! | `supervision` | what a supervisor keeps of its rounds, how it paces them, and what it proposes |
//! | `shares`, `group_settings` | where share groups start here, and which settings groups get |
//! | `promotion` | what stands in the way of a promotion, and what a failover may lose |
//! | `reversal` | where the logs of a former primary are cut, so that they become copies |
//! | `call` | what brokers ask each other about a mirror |
//! | `request`, `status`, `finding` | what administrators ask for, and what they are told |

pub mod absences;
pub mod acls;
mod backlogs;
pub mod call;
mod copy;
pub mod coverage;
mod finding;
pub mod group_settings;
pub mod holdback;
mod lanes;
pub mod offsets;
pub mod omissions;
pub mod promotion;
pub mod request;
pub mod reversal;
pub mod schemas;
mod selection;
mod session;
pub mod shares;
mod source;
pub mod status;
pub mod supervision;
pub mod tiering;
pub mod topics;

pub use backlogs::Backlogs;
pub use copy::{
    Batch, CopyRules, LocalLog, PartitionCopy, Position, Step, lag_of_complete, why_not_copyable,
};
pub use finding::{Finding, Findings, Problem};
pub use lanes::LaneLoads;
pub use selection::Selection;
pub use session::{FetchSession, FetchSize, Wanted};
pub use source::SourceView;

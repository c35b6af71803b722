//! Access control lists (ACLs): what a principal may do with a resource.
//!
//! The cluster's metadata has the ACLs, in an `AclIndex`. An `Authorizer` decides what a client may do.

mod authorizer;
mod binding;
mod host;
mod index;
mod sight;
#[cfg(test)]
mod tests;
mod types;

pub use authorizer::Authorizer;
pub use binding::{AclBinding, AclFilter, CLUSTER_NAME, PatternFilter};
pub use host::AclHost;
pub use index::AclIndex;
pub use sight::Sight;
pub use types::{AclOperation, PatternType, Permission, ResourceType};

//! Access control lists (ACLs): what a principal may do with a resource.
//!
//! The cluster's metadata has the ACLs, in an `AclIndex`. An `Authorizer` decides what a client may do.

mod authorizer;
mod binding;
mod host;
mod index;
#[cfg(test)]
mod tests;
mod types;

pub use authorizer::Authorizer;
pub use binding::{AclBinding, AclFilter, CLUSTER_NAME, PatternFilter};
pub use host::AclHost;
pub use index::AclIndex;
pub use types::{AclOperation, PatternType, Permission, ResourceType};

use ringlog_wire::generated::DescribeAclsRequest;

/// The request for all ACLs of a cluster.
#[must_use]
pub fn describe_all() -> DescribeAclsRequest {
    /// The code that matches every value in a filter.
    const ANY: i8 = 1;
    DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    }
}

//! The APIs that manage ACLs. An ACL or a filter with an invalid part is rejected with a message.

pub(crate) mod k29_describe_acls;
pub(crate) mod k30_create_acls;
pub(crate) mod k31_delete_acls;

use super::{Api, Context, Plan};
use ringlog_base::ErrorCode;
use ringlog_cluster::CommandError;
use ringlog_security::acl::{AclFilter, AclOperation, PatternFilter, Permission, ResourceType};
use ringlog_wire::Str;

/// The code that makes a field of an ACL filter match any value.
const ANY: i8 = 1;

/// Checks that the client may perform an operation on the cluster, and then that there is an authorizer: without one,
/// ACLs would have no effect.
fn check_access(
    context: &Context<'_>,
    operation: AclOperation,
    no_authorizer: &str,
) -> Result<(), CommandError> {
    super::authorize_cluster(context, operation)?;
    match context.conf.authorizer {
        Some(_) => Ok(()),
        None => Err(CommandError::new(ErrorCode::SecurityDisabled, no_authorizer)),
    }
}

/// The numeric fields of an ACL filter, as sent in a request.
struct FilterCodes {
    resource: i8,
    pattern: i8,
    operation: i8,
    permission: i8,
}

/// Reads a filter. `texts` are the name of the resource, the principal and the host.
fn read_filter(codes: &FilterCodes, texts: [Option<Str>; 3]) -> Result<AclFilter, CommandError> {
    fn part<T>(code: i8, from_code: fn(i8) -> Option<T>, unknown: &str) -> Result<Option<T>, CommandError> {
        let value = if code == ANY { Some(None) } else { from_code(code).map(Some) };
        value.ok_or_else(|| CommandError::new(ErrorCode::InvalidRequest, unknown))
    }
    let (pattern, entry) = ("Unknown patternFilter.", "Unknown entryFilter.");
    let [name, principal, host] = texts;
    Ok(AclFilter {
        resource: part(codes.resource, ResourceType::from_code, pattern)?,
        pattern: part(codes.pattern, PatternFilter::from_code, pattern)?.unwrap_or_default(),
        name,
        principal,
        host,
        operation: part(codes.operation, AclOperation::from_code, entry)?,
        permission: part(codes.permission, Permission::from_code, entry)?,
    })
}

#[cfg(test)]
mod tests;

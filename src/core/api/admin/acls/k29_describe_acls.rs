//! DescribeAcls (key 29), versions 1 to 3: returns the ACLs that a filter selects, by resource.
//!
//! Deviation from Apache Kafka: a filter with an unknown code is error 42. Kafka closes the connection, or finds
//! nothing.

use super::{Api, Context, FilterCodes, Plan, check_access, read_filter};
use ringlog_cluster::CommandError;
use ringlog_security::acl::{AclBinding, AclOperation, PatternType, ResourceType};
use ringlog_wire::generated::describe_acls_response::{AclDescription, DescribeAclsResource};
use ringlog_wire::generated::{DescribeAclsRequest, DescribeAclsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};
use std::collections::BTreeMap;

pub(crate) const API: Api = Api { key: 29, name: "DescribeAcls", min: 1, served_min: 1, max: 3, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = DescribeAclsRequest::decode(&mut body, context.header.version)?;
    let response = match describe(context, request) {
        Ok(resources) => DescribeAclsResponse { resources, ..Default::default() },
        Err(refusal) => DescribeAclsResponse {
            error_code: refusal.error.code(),
            error_message: Some(refusal.message.into()),
            ..Default::default()
        },
    };
    Ok(context.respond(&response))
}

fn describe(
    context: &Context<'_>,
    request: DescribeAclsRequest,
) -> Result<Vec<DescribeAclsResource>, CommandError> {
    check_access(context, AclOperation::Describe, "No Authorizer is configured on the broker")?;
    let codes = FilterCodes {
        resource: request.resource_type_filter,
        pattern: request.pattern_type_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    let texts = [request.resource_name_filter, request.principal_filter, request.host_filter];
    let filter = read_filter(&codes, texts)?;
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for AclBinding { resource, pattern, name, principal, host, operation, permission } in
        context.cluster.acls().select(&filter)
    {
        resources.entry((resource, name, pattern)).or_default().push(AclDescription {
            principal,
            host: host.text().clone(),
            operation: operation.code(),
            permission_type: permission.code(),
        });
    }
    let resource = |((resource, resource_name, pattern), acls)| DescribeAclsResource {
        resource_type: ResourceType::code(resource),
        resource_name,
        pattern_type: PatternType::code(pattern),
        acls,
    };
    Ok(resources.into_iter().map(resource).collect())
}

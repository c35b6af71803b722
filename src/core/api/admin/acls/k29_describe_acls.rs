//! DescribeAcls (key 29), versions 1 to 3: returns the ACLs that a filter selects, by resource.
//!
//! Deviation from Apache Kafka: a filter with an unknown code is error 42. Kafka closes the connection, or finds
//! nothing.

use super::{Api, Context, FilterCodes, Plan, check_access, read_filter};
use crate::steps;
use ringlog_base::Order;
use ringlog_cluster::CommandError;
use ringlog_security::acl::{AclBinding, AclFilter, AclOperation, PatternType, ResourceType};
use ringlog_wire::generated::describe_acls_response::{AclDescription, DescribeAclsResource};
use ringlog_wire::generated::{DescribeAclsRequest, DescribeAclsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 29, name: "DescribeAcls", min: 1, served_min: 1, max: 3, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeAclsRequest::decode(body, context.header.version)?;
    let filter = match read(context, request) {
        Ok(filter) => filter,
        Err(refusal) => {
            let (error_code, error_message) = (refusal.error.code(), Some(refusal.message.into()));
            return Ok(context.respond(&DescribeAclsResponse {
                error_code,
                error_message,
                ..Default::default()
            }));
        }
    };
    Ok(steps::list_metadata(
        context,
        context.cluster.acls().len(),
        move |context| by_resource(context.cluster.acls().select(&filter).collect()),
        |_, resource, entries| entries.push(resource),
        |_, _| DescribeAclsResponse::default(),
    ))
}

fn read(context: &Context<'_>, request: DescribeAclsRequest) -> Result<AclFilter, CommandError> {
    check_access(context, AclOperation::Describe, "No Authorizer is configured on the broker")?;
    let codes = FilterCodes {
        resource: request.resource_type_filter,
        pattern: request.pattern_type_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    let texts = [request.resource_name_filter, request.principal_filter, request.host_filter];
    read_filter(&codes, texts)
}

fn by_resource(acls: Vec<AclBinding>) -> Vec<DescribeAclsResource> {
    fn key(acl: &AclBinding) -> (ResourceType, &str, PatternType) {
        (acl.resource, &acl.name, acl.pattern)
    }
    let mut sorted: Vec<&AclBinding> = acls.iter().collect();
    sorted.order_by_key(|acl| key(acl));
    let description = |acl: &&AclBinding| AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.text().clone(),
        operation: acl.operation.code(),
        permission_type: acl.permission.code(),
    };
    let resource = |same: &[&AclBinding]| DescribeAclsResource {
        resource_type: same[0].resource.code(),
        resource_name: same[0].name.clone(),
        pattern_type: same[0].pattern.code(),
        acls: same.iter().map(description).collect(),
    };
    sorted.chunk_by(|one, other| key(one) == key(other)).map(resource).collect()
}

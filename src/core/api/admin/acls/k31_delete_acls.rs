//! DeleteAcls (key 31), versions 1 to 3: deletes the ACLs that filters select, and returns them for each filter.
//!
//! Deviations from Apache Kafka: a request may have at most `ACL_FILTERS_MAX` filters. A filter with an unknown code is
//! always error 42; Kafka closes the connection for some.

use super::{Api, Context, FilterCodes, Plan, check_access, read_filter};
use ringlog_base::ErrorCode;
use ringlog_cluster::{Command, CommandError, CommandOutcome};
use ringlog_security::acl::{AclBinding, AclFilter, AclOperation};
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use ringlog_wire::generated::{DeleteAclsRequest, DeleteAclsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 31, name: "DeleteAcls", min: 1, served_min: 1, max: 3, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = DeleteAclsRequest::decode(&mut body, context.header.version)?;
    let access = check_access(context, AclOperation::Alter, "No Authorizer is configured.");
    let mut filters = Vec::new();
    let checked: Vec<Result<(), CommandError>> = request
        .filters
        .into_iter()
        .map(|filter| {
            access.clone()?;
            filters.push(read(filter)?);
            Ok(())
        })
        .collect();
    if filters.is_empty() {
        let results = checked.into_iter().map(|valid| valid.map(|()| Vec::new())).collect();
        return Ok(respond(context, results));
    }
    Ok(Plan::Cluster(
        vec![Command::DeleteAcls { filters }],
        Box::new(move |context, outcomes| {
            let (mut deleted, refusal) = match outcomes.into_iter().next() {
                Some(CommandOutcome::DeletedAcls(deleted)) => (deleted.into_iter(), None),
                Some(CommandOutcome::Refused(refusal)) => (Vec::new().into_iter(), Some(refusal)),
                _ => (Vec::new().into_iter(), None),
            };
            let missing = refusal.unwrap_or_else(|| CommandError::new(ErrorCode::UnknownServerError, ""));
            let mut result = || deleted.next().ok_or_else(|| missing.clone());
            respond(context, checked.into_iter().map(|valid| valid.and_then(|()| result())).collect())
        }),
    ))
}

fn read(filter: DeleteAclsFilter) -> Result<AclFilter, CommandError> {
    let codes = FilterCodes {
        resource: filter.resource_type_filter,
        pattern: filter.pattern_type_filter,
        operation: filter.operation,
        permission: filter.permission_type,
    };
    read_filter(&codes, [filter.resource_name_filter, filter.principal_filter, filter.host_filter])
}

fn respond(context: &Context<'_>, results: Vec<Result<Vec<AclBinding>, CommandError>>) -> Plan {
    let result = |result: Result<Vec<AclBinding>, CommandError>| match result {
        Ok(deleted) => DeleteAclsFilterResult {
            error_code: 0,
            error_message: None,
            matching_acls: deleted.into_iter().map(matching).collect(),
        },
        Err(refusal) => DeleteAclsFilterResult {
            error_code: refusal.error.code(),
            error_message: Some(refusal.message.into()),
            matching_acls: Vec::new(),
        },
    };
    let filter_results = results.into_iter().map(result).collect();
    context.respond(&DeleteAclsResponse { throttle_time_ms: 0, filter_results })
}

fn matching(acl: AclBinding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_code: 0,
        error_message: None,
        resource_type: acl.resource.code(),
        resource_name: acl.name,
        pattern_type: acl.pattern.code(),
        principal: acl.principal,
        host: acl.host.text().clone(),
        operation: acl.operation.code(),
        permission_type: acl.permission.code(),
    }
}

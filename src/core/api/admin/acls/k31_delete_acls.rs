//! DeleteAcls (key 31), versions 1 to 3: deletes the ACLs that filters select, and returns them for each filter.
//!
//! Deviations from Apache Kafka: a request may have at most `ACL_FILTERS_MAX` filters. A filter with an unknown code is
//! always error 42; Kafka closes the connection for some.
//! In a cluster with many ACLs the filters are applied in several steps, and an ACL isn't listed again for a filter of a
//! later step.

use super::{Api, Context, FilterCodes, Plan, check_access, read_filter};
use crate::steps;
use ringlog_base::ErrorCode;
use ringlog_base::limits::ACL_FILTERS_MAX;
use ringlog_cluster::{Command, CommandError, CommandOutcome};
use ringlog_security::acl::{AclBinding, AclFilter, AclOperation};
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use ringlog_wire::generated::{DeleteAclsRequest, DeleteAclsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 31, name: "DeleteAcls", min: 1, served_min: 1, max: 3, plan };

/// Limit on the work of one controller command: the number of its filters times the number of ACLs in the cluster.
const COMPARISONS_PER_COMMAND_MAX: usize = 25_000;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DeleteAclsRequest::decode(body, context.header.version)?;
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
    let per_command = match filters.len() {
        // Too many filters aren't split into several commands, so that the controller rejects the request.
        count if count > ACL_FILTERS_MAX => count,
        _ => (COMPARISONS_PER_COMMAND_MAX / context.cluster.acls().len().max(1)).clamp(1, ACL_FILTERS_MAX),
    };
    let commands = filters.chunks(per_command).map(|some| Command::DeleteAcls { filters: some.to_vec() });
    let then = move |context: &Context<'_>, outcomes: Vec<CommandOutcome>| {
        let unknown = || CommandError::new(ErrorCode::UnknownServerError, "");
        let mut deleted = outcomes.into_iter().flat_map(|outcome| match outcome {
            CommandOutcome::DeletedAcls(deleted) => deleted.into_iter().map(Ok).collect(),
            CommandOutcome::Refused(refusal) => vec![Err(refusal); per_command],
            _ => vec![Err(unknown()); per_command],
        });
        let mut result = || deleted.next().unwrap_or_else(|| Err(unknown()));
        respond(context, checked.into_iter().map(|valid| valid.and_then(|()| result())).collect())
    };
    Ok(Plan::Cluster(commands.collect(), Box::new(then)))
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
    let result = |result: &Result<Vec<AclBinding>, CommandError>| match result {
        Ok(deleted) => DeleteAclsFilterResult {
            error_code: 0,
            error_message: None,
            matching_acls: deleted.iter().cloned().map(matching).collect(),
        },
        Err(refusal) => DeleteAclsFilterResult {
            error_code: refusal.error.code(),
            error_message: Some(refusal.message.as_str().into()),
            matching_acls: Vec::new(),
        },
    };
    steps::list(
        context,
        results,
        move |_, deleted, entries| entries.push(&result(deleted)),
        |_, _| DeleteAclsResponse::default(),
    )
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

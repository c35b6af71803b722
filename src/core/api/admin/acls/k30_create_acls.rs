//! CreateAcls (key 30), versions 1 to 3: creates ACLs. Creating an ACL that already exists succeeds.
//!
//! The response is sent when every shard of this broker has the ACLs.
//!
//! Deviations from Apache Kafka:
//! - An ACL for an operation, a pattern or a permission that only filters may use is error 42. Kafka rejects the whole
//!   request with -1.
//! - `metadata.max.entries` limits the number of ACLs.

use super::{Api, Context, Plan, check_access};
use crate::steps;
use ringlog_base::ErrorCode;
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_cluster::{Command, CommandError, CommandOutcome};
use ringlog_security::acl::{AclBinding, AclHost, AclOperation, PatternType, Permission, ResourceType};
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::create_acls_response::AclCreationResult;
use ringlog_wire::generated::{CreateAclsRequest, CreateAclsResponse};
use ringlog_wire::{DecodeError, Reader};

pub(crate) const API: Api = Api { key: 30, name: "CreateAcls", min: 1, served_min: 1, max: 3, plan };

/// Maximum number of ACLs that the controller creates in one step. A larger request becomes several commands.
const ACLS_PER_COMMAND_MAX: usize = 1000;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: CreateAclsRequest) -> Plan {
    let access = check_access(context, AclOperation::Alter, "No Authorizer is configured.");
    let read = move |_: &Context<'_>, creation: AclCreation| {
        access.clone()?;
        read_acl(&creation).map_err(|why| CommandError::new(ErrorCode::InvalidRequest, why))
    };
    let text_bytes = |acl: &AclCreation| acl.resource_name.len() + acl.principal.len() + acl.host.len();
    steps::map(context, request.creations, text_bytes, read, create)
}

/// Creates the valid ACLs.
fn create(context: &Context<'_>, read: Vec<Result<AclBinding, CommandError>>) -> Plan {
    let mut acls = Vec::new();
    let checked: Vec<_> = read.into_iter().map(|read| read.map(|acl| acls.push(acl))).collect();
    if acls.is_empty() {
        return respond(context, checked);
    }
    let count = acls.len();
    let commands = acls.chunks(ACLS_PER_COMMAND_MAX).map(|acls| Command::CreateAcls { acls: acls.to_vec() });
    let then = move |context: &Context<'_>, outcomes: Vec<CommandOutcome>| {
        let created = |nth: usize| match outcomes.get(nth / ACLS_PER_COMMAND_MAX) {
            Some(CommandOutcome::Done) => Ok(()),
            Some(CommandOutcome::Refused(refusal)) => Err(refusal.clone()),
            _ => Err(CommandError::new(ErrorCode::UnknownServerError, "")),
        };
        let mut created = (0..count).map(created);
        let result = |valid: Result<(), CommandError>| valid.and_then(|()| created.next().unwrap_or(Ok(())));
        respond(context, checked.into_iter().map(result).collect())
    };
    if count > RECORDS_PER_PROPOSAL_MAX {
        return then(context, vec![CommandOutcome::excessive(); commands.len()]);
    }
    Plan::Cluster(commands.collect(), Box::new(then))
}

fn respond(context: &Context<'_>, results: Vec<Result<(), CommandError>>) -> Plan {
    let result = |result: Result<(), CommandError>| match result {
        Ok(()) => AclCreationResult::default(),
        Err(refusal) => AclCreationResult {
            error_code: refusal.error.code(),
            error_message: Some(refusal.message.into()),
        },
    };
    let results = results.into_iter().map(result).collect();
    context.respond(&CreateAclsResponse { throttle_time_ms: 0, results })
}

/// Reads an ACL. The error is Kafka's message.
fn read_acl(creation: &AclCreation) -> Result<AclBinding, String> {
    fn part<T>(code: i8, from_code: fn(i8) -> Option<T>, what: &str) -> Result<T, String> {
        from_code(code).ok_or_else(|| format!("Invalid {what} {code}"))
    }
    let resource = part(creation.resource_type, ResourceType::from_code, "resourceType")?;
    AclBinding::check_names(resource, &creation.resource_name, &creation.principal)?;
    Ok(AclBinding {
        resource,
        pattern: part(creation.resource_pattern_type, PatternType::from_code, "patternType")?,
        name: creation.resource_name.detached(),
        principal: creation.principal.detached(),
        host: AclHost::parse(creation.host.detached())?,
        operation: part(creation.operation, AclOperation::from_code, "operation")?,
        permission: part(creation.permission_type, Permission::from_code, "permissionType")?,
    })
}

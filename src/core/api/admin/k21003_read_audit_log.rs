//! ReadAuditLog (key 21003), version 0: a page of this broker's audit log. This API is Ringlog's own
//! (`docs/guide/audit.md`). The log names everything, so reading it needs Alter on the cluster, with which a user can
//! grant any right.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use ringlog_base::ErrorCode;
use ringlog_cluster::CommandError;
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{ReadAuditLogRequest, ReadAuditLogResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 21_003, name: "ReadAuditLog", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let ReadAuditLogRequest { cursor, since_ms } = Decode::decode(body, context.header.version)?;
    if let Err(refusal) = authorize_cluster(context, AclOperation::Alter) {
        return Ok(refuse(context, refusal));
    }
    let then = |context: &Context<'_>, page: ringlog_audit::Page| match page {
        Ok((lines, next)) => context.respond(&ReadAuditLogResponse {
            lines: lines.into(),
            next: next.map(Into::into),
            ..Default::default()
        }),
        Err(why) => refuse(context, CommandError::new(ErrorCode::InvalidRequest, why)),
    };
    Ok(Plan::ReadAudit { cursor: cursor.to_string(), since_ms, then: Box::new(then) })
}

fn refuse(context: &Context<'_>, refusal: CommandError) -> Plan {
    let (error, error_message) = error_and_message(Some(refusal));
    context.respond(&ReadAuditLogResponse { error_code: error.code(), error_message, ..Default::default() })
}

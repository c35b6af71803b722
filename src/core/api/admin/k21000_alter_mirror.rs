//! AlterMirror (key 21000), version 0: creates, changes, promotes and deletes a mirror. The API is Ringlog's own
//! (`docs/guide/mirrors.md`). It needs Alter on the cluster, because a mirror creates topics, offsets and ACLs.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 21_000, name: "AlterMirror", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AlterMirrorRequest::decode(body, context.header.version)?;
    if let Err(refusal) = authorize_cluster(context, AclOperation::Alter) {
        let (error, error_message) = error_and_message(Some(refusal));
        return Ok(context.respond(&AlterMirrorResponse {
            error_code: error.code(),
            error_message,
            ..Default::default()
        }));
    }
    Ok(Plan::AlterMirror(Box::new(request), Box::new(|context, response| context.respond(&*response))))
}

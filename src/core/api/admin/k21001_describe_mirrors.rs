//! DescribeMirrors (key 21001), version 0: the settings of mirrors without their credentials, and the lag and the
//! problems of their topics. The API is Ringlog's own (`docs/guide/mirrors.md`). It needs Describe on the cluster.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{DescribeMirrorsRequest, DescribeMirrorsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 21_001, name: "DescribeMirrors", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeMirrorsRequest::decode(body, context.header.version)?;
    if let Err(refusal) = authorize_cluster(context, AclOperation::Describe) {
        let (error, error_message) = error_and_message(Some(refusal));
        return Ok(context.respond(&DescribeMirrorsResponse {
            error_code: error.code(),
            error_message,
            ..Default::default()
        }));
    }
    Ok(Plan::DescribeMirrors(request, Box::new(|context, response| context.respond(&*response))))
}

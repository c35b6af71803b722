//! RenewDelegationToken (key 39), versions 1 and 2: postpones a token's expiry. The client must be the token's owner or
//! one of its renewers.

use super::{Api, Context, Plan, after, change_expiry, check_not_expired, check_renewer, find};
use ringlog_base::ErrorCode;
use ringlog_cluster::Command;
use ringlog_wire::generated::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 39, name: "RenewDelegationToken", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = RenewDelegationTokenRequest::decode(body, context.header.version)?;
    let respond = |error_code, expiry_timestamp_ms| RenewDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        throttle_time_ms: 0,
    };
    Ok(change_expiry(context, renew(context, &request), respond))
}

fn renew(context: &Context<'_>, request: &RenewDelegationTokenRequest) -> Result<(Command, i64), ErrorCode> {
    let token = find(context, &request.hmac)?;
    check_not_expired(context, token)?;
    check_renewer(context, token)?;
    let period_max = context.conf.delegation_tokens.expiry_ms;
    let time = after(context, request.renew_period_ms, period_max).min(token.max_ms);
    Ok((Command::SetTokenExpiry { id: token.id.clone(), expires_ms: Some(time) }, time))
}

//! ExpireDelegationToken (key 40), versions 1 and 2: changes when a token expires. A negative period removes it at
//! once, even if it has expired already. The client must be its owner or one of its renewers.

use super::{Api, Context, Plan, change_expiry, check_not_expired, check_renewer, find};
use ringlog_base::ErrorCode;
use ringlog_cluster::Command;
use ringlog_wire::generated::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 40, name: "ExpireDelegationToken", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = ExpireDelegationTokenRequest::decode(body, context.header.version)?;
    let respond = |error_code, expiry_timestamp_ms| ExpireDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        throttle_time_ms: 0,
    };
    Ok(change_expiry(context, expire(context, &request), respond))
}

fn expire(
    context: &Context<'_>,
    request: &ExpireDelegationTokenRequest,
) -> Result<(Command, i64), ErrorCode> {
    let token = find(context, &request.hmac)?;
    check_renewer(context, token)?;
    let (id, period) = (token.id.clone(), request.expiry_time_period_ms);
    if period < 0 {
        return Ok((Command::SetTokenExpiry { id, expires_ms: None }, context.now_ms));
    }
    check_not_expired(context, token)?;
    let time = context.now_ms.saturating_add(period).min(token.max_ms);
    Ok((Command::SetTokenExpiry { id, expires_ms: Some(time) }, time))
}

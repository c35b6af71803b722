//! The APIs of delegation tokens (KIP-48). `ringlog_security::delegation` says what a token is.

pub(crate) mod k38_create_delegation_token;
pub(crate) mod k39_renew_delegation_token;
pub(crate) mod k40_expire_delegation_token;
pub(crate) mod k41_describe_delegation_token;

use super::{Api, Context, Plan, command_result};
use ringlog_base::ErrorCode;
use ringlog_cluster::Command;
use ringlog_security::Principal;
use ringlog_security::delegation::{DelegationToken, IssuedTokens};
use ringlog_wire::Encode;

/// The timestamp in the response to a failed request.
const NO_TIME: i64 = -1;

/// The only principal type that a client can have.
const USER: &str = "User";

/// Checks that the client may use the token APIs: it must have authenticated, and not with a delegation token.
fn check_client(context: &Context<'_>) -> Result<(), ErrorCode> {
    let client = &context.header.client;
    let is_known = client.principal != Principal::ANONYMOUS && !client.has_delegation_token;
    if is_known { Ok(()) } else { Err(ErrorCode::DelegationTokenRequestNotAllowed) }
}

/// Returns the issued tokens. Fails if the broker has no token secret configured.
fn issued<'a>(context: &Context<'a>) -> Result<IssuedTokens<'a>, ErrorCode> {
    let secret = context.conf.delegation_tokens.secret.as_ref();
    let secret = secret.ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    Ok(IssuedTokens { secret, tokens: context.cluster.delegation_tokens() })
}

/// Looks up a token by the HMAC that the client sent.
fn find<'a>(context: &Context<'a>, hmac: &[u8]) -> Result<&'a DelegationToken, ErrorCode> {
    check_client(context)?;
    issued(context)?.find(hmac).ok_or(ErrorCode::DelegationTokenNotFound)
}

fn check_renewer(context: &Context<'_>, token: &DelegationToken) -> Result<(), ErrorCode> {
    let may_renew = token.may_be_renewed_by(&context.header.client.principal);
    if may_renew { Ok(()) } else { Err(ErrorCode::DelegationTokenOwnerMismatch) }
}

fn check_not_expired(context: &Context<'_>, token: &DelegationToken) -> Result<(), ErrorCode> {
    if token.is_expired(context.now_ms) { Err(ErrorCode::DelegationTokenExpired) } else { Ok(()) }
}

/// Returns the time `chosen` milliseconds from now. Uses `period_max` instead if `chosen` exceeds it or isn't positive.
fn after(context: &Context<'_>, chosen: i64, period_max: i64) -> i64 {
    let period = if chosen > 0 { chosen.min(period_max) } else { period_max };
    context.now_ms.saturating_add(period)
}

/// Changes when a token expires. `respond` makes the response from the error and the new time.
fn change_expiry<R: Encode + 'static>(
    context: &Context<'_>,
    change: Result<(Command, i64), ErrorCode>,
    respond: fn(i16, i64) -> R,
) -> Plan {
    let (command, time) = match change {
        Ok(change) => change,
        Err(error) => return context.respond(&respond(error.code(), NO_TIME)),
    };
    Plan::Cluster(
        vec![command],
        Box::new(move |context, outcomes| {
            let (error, _) = command_result(outcomes);
            context.respond(&respond(error.code(), if error.is_ok() { time } else { NO_TIME }))
        }),
    )
}

#[cfg(test)]
mod tests;

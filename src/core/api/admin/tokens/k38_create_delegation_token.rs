//! CreateDelegationToken (key 38), versions 1 to 3: creates a token for the client, or from version 3 on for another
//! user (KIP-48, KIP-373). For another user, the client needs the permission CREATE_TOKENS on the resource USER.
//!
//! Deviations from Apache Kafka: the owner's principal type must be `User`, because clients of the token act as its
//! owner. The number and the size of tokens are limited.

use super::{Api, Context, NO_TIME, Plan, USER, after, check_client, command_result, issued};
use ringlog_base::ErrorCode;
use ringlog_cluster::Command;
use ringlog_conf::Secret;
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_security::delegation::{DelegationToken, TokenKeys, token_hmac};
use ringlog_security::sasl::ScramCredential;
use ringlog_wire::generated::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 38, name: "CreateDelegationToken", min: 1, served_min: 1, max: 3, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = CreateDelegationTokenRequest::decode(body, context.header.version)?;
    let response = response_without_token(context, &request);
    Ok(match check(context, &request, &response) {
        Ok(secret) => create(context, &request, response, secret),
        Err(error) => {
            context.respond(&CreateDelegationTokenResponse { error_code: error.code(), ..response })
        }
    })
}

/// Builds a response with the owner and the requester filled in, but no token.
fn response_without_token(
    context: &Context<'_>,
    request: &CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let user = || (Str::from_static(USER), Str::from(context.header.client.principal.name()));
    let owner = request.owner_principal_name.clone().filter(|name| !name.is_empty());
    let owner = owner.map(|name| (request.owner_principal_type.clone().unwrap_or_default(), name));
    let (principal_type, principal_name) = owner.unwrap_or_else(user);
    let (token_requester_principal_type, token_requester_principal_name) =
        if context.header.version >= 3 { user() } else { Default::default() };
    CreateDelegationTokenResponse {
        principal_type,
        principal_name,
        token_requester_principal_type,
        token_requester_principal_name,
        issue_timestamp_ms: NO_TIME,
        expiry_timestamp_ms: NO_TIME,
        max_timestamp_ms: NO_TIME,
        ..Default::default()
    }
}

/// Checks a request in Apache Kafka's order. Returns the secret with which to issue the token.
fn check<'a>(
    context: &Context<'a>,
    request: &CreateDelegationTokenRequest,
    response: &CreateDelegationTokenResponse,
) -> Result<&'a Secret, ErrorCode> {
    check_client(context)?;
    let owner = format!("{}:{}", response.principal_type, response.principal_name);
    let is_himself = owner == context.header.client.principal.as_str();
    if !is_himself && !context.allows(AclOperation::CreateTokens, ResourceType::User, &owner) {
        return Err(ErrorCode::DelegationTokenAuthorizationFailed);
    }
    let mut types = request.renewers.iter().map(|renewer| &renewer.principal_type);
    if response.principal_type != USER || types.any(|name| *name != USER) {
        return Err(ErrorCode::InvalidPrincipalType);
    }
    let secret = issued(context)?.secret;
    // The controller checks this limit too. Checking it here avoids deriving keys for a token that would be refused.
    let has_room = context.cluster.has_room_for_token(&context.header.client.principal, context.now_ms);
    if has_room { Ok(secret) } else { Err(ErrorCode::PolicyViolation) }
}

fn create(
    context: &Context<'_>,
    request: &CreateDelegationTokenRequest,
    response: CreateDelegationTokenResponse,
    secret: &Secret,
) -> Plan {
    let (settings, id) = (&context.conf.delegation_tokens, new_id(context));
    let max_ms = after(context, request.max_lifetime_ms, settings.lifetime_max_ms);
    let expires_ms = max_ms.min(after(context, 0, settings.expiry_ms));
    let hmac = token_hmac(secret, &id);
    let (owner, requester) =
        (Principal::user(&response.principal_name), context.header.client.principal.clone());
    let renewers = request.renewers.iter().map(|renewer| Principal::user(&renewer.principal_name)).collect();
    let issued_ms = context.now_ms;
    let users = [&owner, &requester].into_iter().filter_map(|user| credential_of(context, user)).collect();
    let response = CreateDelegationTokenResponse { hmac: hmac.clone(), token_id: id.clone(), ..response };
    let then = move |_: &Context<'_>, keys: TokenKeys| {
        add(
            DelegationToken { id, owner, requester, renewers, issued_ms, expires_ms, max_ms, keys },
            users,
            response,
        )
    };
    Plan::DeriveTokenKeys { hmac, then: Box::new(then) }
}

/// Generates a random token ID in Apache Kafka's format. The ID never begins with a hyphen, which command-line tools
/// would parse as an option.
fn new_id(context: &Context<'_>) -> Str {
    let mut id = context.new_topic_id();
    id.0[0] &= 0x7f;
    id.to_string().into()
}

/// A user's name and one of its credentials, by which the active controller notices that the user was removed during
/// the request. `None` for a user without a password.
fn credential_of(context: &Context<'_>, user: &Principal) -> Option<(Str, ScramCredential)> {
    let (name, credentials) = context.cluster.users().get_key_value(user.name())?;
    Some((name.clone(), credentials.values().next()?.as_ref().clone()))
}

fn add(
    token: DelegationToken,
    users: Vec<(Str, ScramCredential)>,
    response: CreateDelegationTokenResponse,
) -> Plan {
    let times = (token.issued_ms, token.expires_ms, token.max_ms);
    let respond = move |context: &Context<'_>, outcomes| {
        let (error, _) = command_result(outcomes);
        if !error.is_ok() {
            return refuse(context, error, response);
        }
        let (issue_timestamp_ms, expiry_timestamp_ms, max_timestamp_ms) = times;
        context.respond(&CreateDelegationTokenResponse {
            issue_timestamp_ms,
            expiry_timestamp_ms,
            max_timestamp_ms,
            ..response
        })
    };
    Plan::Cluster(vec![Command::CreateToken { token, users }], Box::new(respond))
}

/// Responds with an error, and without the token's ID and HMAC.
fn refuse(context: &Context<'_>, error: ErrorCode, response: CreateDelegationTokenResponse) -> Plan {
    let (token_id, hmac) = Default::default();
    context.respond(&CreateDelegationTokenResponse { error_code: error.code(), token_id, hmac, ..response })
}

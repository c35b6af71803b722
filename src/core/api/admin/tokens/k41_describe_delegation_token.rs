//! DescribeDelegationToken (key 41), versions 1 to 3: lists the tokens that the client may see, with their HMACs.
//!
//! The owner, the requester and the renewers may see a token. So may clients with the permission DESCRIBE on the
//! resource DELEGATION_TOKEN, or DESCRIBE_TOKENS on the owner as a resource USER. The request can ask for tokens that
//! concern certain users. An empty list of them selects nothing.

use super::{Api, Context, Plan, USER, check_client, issued};
use crate::steps::{self, Entries};
use bytes::Bytes;
use ringlog_base::SortedSet;
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_security::delegation::DelegationToken;
use ringlog_wire::generated::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use ringlog_wire::generated::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 41, name: "DescribeDelegationToken", min: 1, served_min: 1, max: 3, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeDelegationTokenRequest::decode(body, context.header.version)?;
    if let Err(error) = check_client(context).and_then(|()| issued(context)) {
        let error_code = error.code();
        return Ok(context.respond(&DescribeDelegationTokenResponse { error_code, ..Default::default() }));
    }
    let users = request.owners.map(|users| {
        let users = users.iter().filter(|user| user.principal_type == USER);
        users.map(|user| Principal::user(&user.principal_name)).collect::<SortedSet<_>>()
    });
    let add = move |context: &Context<'_>, id: &Str, entries: &mut Entries| {
        let is_asked = |token: &DelegationToken| {
            users.as_ref().is_none_or(|users| token.users().any(|user| users.contains(user)))
        };
        if let Ok(issued) = issued(context)
            && let Some(token) =
                issued.tokens.get(id).filter(|token| is_asked(token) && may_see(context, token))
            && let Some(hmac) = issued.hmac(token)
        {
            entries.push(&described(token, hmac, context.header.version));
        }
    };
    Ok(steps::list_metadata(
        context,
        context.cluster.delegation_tokens().len(),
        |context| context.cluster.delegation_tokens().keys().cloned().collect(),
        add,
        |_, _| DescribeDelegationTokenResponse::default(),
    ))
}

fn may_see(context: &Context<'_>, token: &DelegationToken) -> bool {
    token.users().any(|user| *user == context.header.client.principal)
        || context.would_allow(AclOperation::Describe, ResourceType::DelegationToken, &token.id)
        || context.would_allow(AclOperation::DescribeTokens, ResourceType::User, token.owner.as_str())
}

fn described(token: &DelegationToken, hmac: Bytes, version: i16) -> DescribedDelegationToken {
    let user = |user: &Principal| (Str::from_static(USER), Str::from(user.name()));
    let (principal_type, principal_name) = user(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) =
        if version >= 3 { user(&token.requester) } else { Default::default() };
    let renewer = |renewer: &Principal| {
        let (principal_type, principal_name) = user(renewer);
        DescribedDelegationTokenRenewer { principal_type, principal_name }
    };
    DescribedDelegationToken {
        principal_type,
        principal_name,
        token_requester_principal_type,
        token_requester_principal_name,
        issue_timestamp: token.issued_ms,
        expiry_timestamp: token.expires_ms,
        max_timestamp: token.max_ms,
        token_id: token.id.clone(),
        hmac,
        renewers: token.renewers.iter().map(renewer).collect(),
    }
}

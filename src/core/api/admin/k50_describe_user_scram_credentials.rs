//! DescribeUserScramCredentials (key 50), version 0: lists users with the mechanisms that they can authenticate with
//! (KIP-554). PLAIN isn't listed, because every user may use it. Secrets are never returned.
//!
//! Without a list of users, or with an empty one, all users are returned. Deviations from Apache Kafka: Apache Kafka
//! doesn't answer a request for all users if the client isn't authorized.

use super::{Api, Context, Plan};
use crate::steps;
use ringlog_base::{ErrorCode, Order};
use ringlog_security::acl::AclOperation;
use ringlog_security::sasl::ScramCredential;
use ringlog_wire::generated::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use ringlog_wire::generated::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 50, name: "DescribeUserScramCredentials", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeUserScramCredentialsRequest::decode(body, context.header.version)?;
    if let Err(refusal) = super::authorize_cluster(context, AclOperation::Describe) {
        let (error_code, error_message) = (refusal.error.code(), Some(refusal.message.into()));
        let response =
            DescribeUserScramCredentialsResponse { error_code, error_message, ..Default::default() };
        return Ok(context.respond(&response));
    }
    let mut names: Vec<Str> = request.users.into_iter().flatten().map(|user| user.name).collect();
    if names.is_empty() {
        names = context.cluster.users().keys().cloned().collect();
    }
    names.order();
    Ok(steps::list(
        context,
        names.chunk_by(Str::eq).map(|same| (same[0].clone(), same.len())).collect(),
        |context, (user, times), entries| entries.push(&describe(context, user.clone(), *times)),
        |_, _| DescribeUserScramCredentialsResponse::default(),
    ))
}

fn describe(context: &Context<'_>, user: Str, times: usize) -> DescribeUserScramCredentialsResult {
    let failed = |error: ErrorCode, why: &str| DescribeUserScramCredentialsResult {
        error_code: error.code(),
        error_message: Some(format!("{why}: {user}").into()),
        user: user.clone(),
        ..Default::default()
    };
    if times > 1 {
        let why = "Cannot describe SCRAM credentials for the same user twice in a single request";
        return failed(ErrorCode::DuplicateResource, why);
    }
    let Some(credentials) = context.cluster.users().get(&user) else {
        let why = "Attempt to describe a user credential that does not exist";
        return failed(ErrorCode::ResourceNotFound, why);
    };
    let info = |credential: &ScramCredential| CredentialInfo {
        mechanism: credential.mechanism.code(),
        iterations: credential.iterations.get().cast_signed(),
    };
    let credential_infos = credentials.values().map(Box::as_ref).map(info).collect();
    DescribeUserScramCredentialsResult { user, credential_infos, ..Default::default() }
}

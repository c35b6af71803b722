//! Lists and changes the SCRAM credentials of users (KIP-554).

use super::{Operation, Recipient, api};
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_security::sasl::{ITERATIONS_DEFAULT, ScramMechanism};
use ringlog_wire::generated::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ringlog_wire::generated::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};

/// The users, each with the mechanisms for which it has a credential.
pub fn list() -> Operation<SortedMap<String, Vec<&'static str>>> {
    let (api, request) =
        (api::DESCRIBE_USER_SCRAM_CREDENTIALS, DescribeUserScramCredentialsRequest { users: None });
    Operation::new(api, Recipient::Controller, request, |it: DescribeUserScramCredentialsResponse, reply| {
        reply.check("the users", it.error_code, it.error_message.as_ref())?;
        let mut users = SortedMap::new();
        for user in &it.results {
            reply.check(&user.user, user.error_code, user.error_message.as_ref())?;
            let has = |mechanism: &ScramMechanism| {
                user.credential_infos.iter().any(|it| it.mechanism == mechanism.code())
            };
            let mechanisms = ScramMechanism::ALL.into_iter().filter(has).map(ScramMechanism::name);
            users.insert(user.user.to_string(), mechanisms.collect());
        }
        Ok(users)
    })
}

/// The request that gives a user a password for one mechanism. `salt` must be random.
#[must_use]
pub fn setting(
    name: &str,
    mechanism: ScramMechanism,
    password: &str,
    salt: Bytes,
) -> AlterUserScramCredentialsRequest {
    let salted_password = mechanism.salt_password(password.as_bytes(), &salt, ITERATIONS_DEFAULT).into();
    let (mechanism, iterations) = (mechanism.code(), ITERATIONS_DEFAULT.get().cast_signed());
    let upsertions =
        vec![ScramCredentialUpsertion { name: name.into(), mechanism, iterations, salt, salted_password }];
    AlterUserScramCredentialsRequest { upsertions, ..Default::default() }
}

/// The request that removes a user's credential for one mechanism.
#[must_use]
pub fn removal(name: &str, mechanism: ScramMechanism) -> AlterUserScramCredentialsRequest {
    let deletions = vec![ScramCredentialDeletion { name: name.into(), mechanism: mechanism.code() }];
    AlterUserScramCredentialsRequest { deletions, ..Default::default() }
}

/// Sets or removes the credentials that the request names.
pub fn alter(request: AlterUserScramCredentialsRequest) -> Operation<()> {
    let api = api::ALTER_USER_SCRAM_CREDENTIALS;
    Operation::new(api, Recipient::Controller, request, |it: AlterUserScramCredentialsResponse, reply| {
        it.results.iter().try_for_each(|it| reply.check(&it.user, it.error_code, it.error_message.as_ref()))
    })
}

//! `ringlog user` for a running cluster: lists and changes the SCRAM credentials of users (KIP-554).

use super::acl;
use super::advice::check;
use super::confirm::{ConfirmFlags, counted};
use super::report::{Report, Table};
use super::session::Session;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_security::sasl::ScramMechanism;
use ringlog_wire::generated::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use std::collections::BTreeMap;

/// The users of a cluster, each with the mechanisms for which it has a credential.
async fn users(session: &mut Session) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
    let (what, request) =
        (api::DESCRIBE_USER_SCRAM_CREDENTIALS, DescribeUserScramCredentialsRequest { users: None });
    let code = |answer: &DescribeUserScramCredentialsResponse| answer.error_code;
    let (answer, broker) = session.call_controller(what, &request, code).await?;
    check(what, &broker, "the users", answer.error_code, answer.error_message.as_deref())?;
    let mut users = BTreeMap::new();
    for user in &answer.results {
        check(what, &broker, &user.user, user.error_code, user.error_message.as_deref())?;
        let has = |mechanism: &ScramMechanism| {
            user.credential_infos.iter().any(|it| it.mechanism == mechanism.code())
        };
        let mechanisms = ScramMechanism::ALL.into_iter().filter(has).map(ScramMechanism::name);
        users.insert(user.user.to_string(), mechanisms.collect());
    }
    Ok(users)
}

pub(crate) async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let mut table = Table::new("users", &["user", "mechanisms"]);
    for (name, mechanisms) in users(session).await? {
        table.row([name.into(), mechanisms[..].into()]);
    }
    Ok(Report::default().table(table))
}

pub(crate) async fn remove(
    session: &mut Session,
    name: &str,
    requests: &[AlterUserScramCredentialsRequest],
    confirm: &ConfirmFlags,
) -> Result<Report, ClientError> {
    let Some(mechanisms) = users(session).await?.remove(name) else {
        return Err(ClientError::Missing { what: "user", why: format!("there is no user {name}") });
    };
    let mut loss = format!("user {name}: {}", counted(mechanisms.len(), "credential"));
    // A new user with the same name would get these rights. A cluster without an authorizer refuses the request.
    let (acls, principal) = (acl::all(session).await.unwrap_or_default(), format!("User:{name}"));
    if let count @ 1.. = acls.iter().filter(|acl| acl.principal == principal).count() {
        loss += &format!(", but not its {}, which `ringlog acl remove` removes", counted(count, "ACL"));
    }
    match confirm.review(session, &format!("user {name}"), &[loss]).await? {
        Some(preview) => Ok(preview),
        None => alter(session, name, requests).await,
    }
}

/// Sends one request for each mechanism, because a user may appear only once in a request.
pub(crate) async fn alter(
    session: &mut Session,
    name: &str,
    requests: &[AlterUserScramCredentialsRequest],
) -> Result<Report, ClientError> {
    let what = api::ALTER_USER_SCRAM_CREDENTIALS;
    let code =
        |answer: &AlterUserScramCredentialsResponse| answer.results.first().map_or(0, |it| it.error_code);
    let mut changed = 0_usize;
    for request in requests {
        let (mut answer, broker) = session.call_controller(what, request, code).await?;
        match code(&answer) {
            0 => changed += 1,
            // Removing a credential that doesn't exist isn't an error: a user needn't have one for every mechanism.
            code if code == ErrorCode::ResourceNotFound.code() => {}
            code => {
                let message = answer.results.swap_remove(0).error_message.map(|text| text.to_string());
                return Err(ClientError::Refused {
                    broker,
                    api: what.name,
                    subject: name.to_owned(),
                    code,
                    message,
                });
            }
        }
    }
    if changed == 0 {
        return Err(ClientError::Missing { what: "user", why: format!("there is no user {name}") });
    }
    Ok(Report::default().fact("user", name).fact("credentials changed", changed))
}

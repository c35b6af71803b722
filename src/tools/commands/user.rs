//! `ringlog user` for a running cluster: lists and changes the SCRAM credentials of users (KIP-554).

use super::confirm::{ConfirmFlags, counted};
use super::report::{Report, Table};
use super::session::Session;
use ringlog_admin::{acls, users};
use ringlog_base::ErrorCode;
use ringlog_client::ClientError;
use ringlog_wire::generated::AlterUserScramCredentialsRequest;

pub(crate) async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let mut table = Table::new("users", &["user", "mechanisms"]);
    for (name, mechanisms) in session.run(users::list()).await? {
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
    let Some(mechanisms) = session.run(users::list()).await?.remove(name) else {
        return Err(ClientError::Missing { what: "user", why: format!("there is no user {name}") });
    };
    let mut loss = format!("user {name}: {}", counted(mechanisms.len(), "credential"));
    // A new user with the same name would get these rights. A cluster without an authorizer refuses the request.
    let (acls, principal) = (session.run(acls::list(None)).await.unwrap_or_default(), format!("User:{name}"));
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
    let mut changed = 0_usize;
    for request in requests {
        match session.run(users::alter(request.clone()).catching()).await? {
            Ok(()) => changed += 1,
            // Removing a credential that doesn't exist isn't an error: a user needn't have one for every mechanism.
            Err(refusal) if refusal.code == ErrorCode::ResourceNotFound.code() => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
    if changed == 0 {
        return Err(ClientError::Missing { what: "user", why: format!("there is no user {name}") });
    }
    Ok(Report::default().fact("user", name).fact("credentials changed", changed))
}

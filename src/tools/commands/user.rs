//! `ringlog user` with `--bootstrap`: changes the SCRAM credentials of a user in a running cluster (KIP-554).

use super::report::Report;
use super::session::Session;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_wire::generated::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};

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

//! Authenticates a connection by SASL: sends SaslHandshake with the mechanism, and then exchanges the mechanism's
//! messages (KIP-43, KIP-152).

use super::connection::BrokerConnection;
use super::error::ClientError;
use ringlog_admin::api;
use ringlog_security::sasl::{ClientExchange, ClientLogin};
use ringlog_wire::Str;
use ringlog_wire::generated::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use std::cell::RefCell;
use std::rc::Rc;

/// The credentials of several connections, which share the keys derived from the password.
#[derive(Clone)]
pub(super) struct SharedLogin(Rc<RefCell<ClientLogin>>);

impl SharedLogin {
    pub(super) fn new(login: ClientLogin) -> Self {
        SharedLogin(Rc::new(RefCell::new(login)))
    }
}

/// Authenticates as the login's user.
///
/// # Errors
/// The broker rejects the client, or the client doesn't trust the broker.
pub(super) async fn authenticate(
    connection: &mut BrokerConnection,
    SharedLogin(login): &SharedLogin,
) -> Result<(), ClientError> {
    let mechanism = login.borrow().mechanism();
    let request = SaslHandshakeRequest { mechanism: Str::from_static(mechanism) };
    let answer: SaslHandshakeResponse = connection.call(api::SASL_HANDSHAKE, &request).await?;
    if answer.error_code != 0 {
        let why = match &answer.mechanisms[..] {
            [] => "its listener has no SASL".to_owned(),
            some => format!("it has {}", some.join(", ")),
        };
        return Err(connection.refused(api::SASL_HANDSHAKE, mechanism, answer.error_code, Some(&why)));
    }
    let mut next = Some(ClientExchange::begin(&login.borrow(), connection.world().secret()));
    while let Some((exchange, auth_bytes)) = next {
        let request = SaslAuthenticateRequest { auth_bytes };
        let answer: SaslAuthenticateResponse = connection.call(api::SASL_AUTHENTICATE, &request).await?;
        if answer.error_code != 0 {
            let (user, message) = (login.borrow().user().to_owned(), answer.error_message.as_deref());
            return Err(connection.refused(api::SASL_AUTHENTICATE, &user, answer.error_code, message));
        }
        let taken = exchange.take(&mut login.borrow_mut(), &answer.auth_bytes);
        next = taken
            .map_err(|fault| ClientError::Untrusted { broker: connection.broker().to_owned(), fault })?;
    }
    Ok(())
}

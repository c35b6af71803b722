//! Authenticates HTTP clients like the clients of one Kafka listener, using that listener's certificates and SASL
//! mechanisms.

use ringlog_conf::{HttpListener, HttpLoginSettings, Listener};
use ringlog_http::{Credentials, LoginError, Logins, ServerTls, User};
use ringlog_peer::query::{NodeHandle, OperatorProof, OperatorRefusal};
use ringlog_rt::TlsConfig;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, PoisonError};

/// The TLS configuration, and the channel on which updates arrive.
pub(crate) type TlsUpdates = (TlsConfig, Receiver<TlsConfig>);

pub(crate) struct ListenerLogins {
    node: Arc<dyn NodeHandle>,
    at: HttpListener,
    settings: HttpLoginSettings,
    /// Whether the listener uses SASL. If so, SASL determines the principal, regardless of the client's certificate.
    has_sasl: bool,
    tls: Option<Mutex<TlsUpdates>>,
}

impl ListenerLogins {
    pub(crate) fn new(
        node: Arc<dyn NodeHandle>,
        at: HttpListener,
        settings: HttpLoginSettings,
        listeners: &[Listener],
        tls: Option<TlsUpdates>,
    ) -> Self {
        let has_sasl = listeners[settings.listener].sasl.is_some();
        ListenerLogins { node, at, settings, has_sasl, tls: tls.map(Mutex::new) }
    }

    /// Returns the error that tells a client without valid credentials how to log in.
    fn demand(&self, accepts_password: bool) -> LoginError {
        if accepts_password {
            LoginError::Challenge(ringlog_http::PASSWORD_CHALLENGE)
        } else if self.settings.accepts_tokens {
            LoginError::Challenge(r#"Bearer realm="Ringlog""#)
        } else if self.has_sasl {
            forbidden("Logins need a listener with TLS, because HTTP sends the password itself.")
        } else {
            forbidden("This page needs the certificate of a user of this cluster.")
        }
    }
}

fn forbidden(why: &str) -> LoginError {
    LoginError::Forbidden(why.to_owned())
}

impl Logins for ListenerLogins {
    fn tls(&self) -> Option<ServerTls> {
        let (current, newer) = &mut *self.tls.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        newer.try_iter().for_each(|config| *current = config);
        Some(current.server_config())
    }

    fn log_in(&self, credentials: Credentials) -> Result<User, LoginError> {
        let Credentials { address, is_encrypted, is_local, authorization, certificate } = credentials;
        if self.tls.is_some() && !is_encrypted && !is_local {
            // A challenge would make a browser send the password unencrypted.
            return Err(forbidden("This page needs a login. Use https:// with the same port."));
        }
        let accepts_password =
            self.settings.accepts_passwords || is_local && self.settings.accepts_local_passwords;
        let is_token = |header: &String| header.get(..7).is_some_and(|it| it.eq_ignore_ascii_case("Bearer "));
        let authorization = authorization.filter(|header| accepts_password || is_token(header));
        let can_sign_out = self.has_sasl && !authorization.as_ref().is_some_and(is_token);
        let proof = match self.has_sasl {
            true => authorization.map(OperatorProof::Header),
            false => certificate.map(OperatorProof::Certificate),
        };
        match self.node.log_in(self.at, proof.ok_or_else(|| self.demand(accepts_password))?, address) {
            Ok((principal, sight)) => {
                Ok(User { principal: principal.to_string(), address, sight, can_sign_out })
            }
            Err(OperatorRefusal::Unknown(_)) => Err(self.demand(accepts_password)),
            Err(OperatorRefusal::Unavailable) => Err(LoginError::Unavailable),
        }
    }
}

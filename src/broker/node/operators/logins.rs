//! Lets operators log in like the clients of one listener: with its certificates, and by its mechanisms.
#![expect(clippy::disallowed_types, reason = "no shard runs on the threads of pages")]

use super::OperatorCalls;
use crate::certificates::{self, Certificates};
use ringlog_conf::{AdminLogin, Listener};
use ringlog_http::{Credentials, LoginError, Logins, ServerTls, User};
use ringlog_rt::TlsConfig;
use ringlog_shard::{OperatorProof, OperatorRefusal};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, PoisonError};

pub(crate) struct ListenerLogins {
    calls: OperatorCalls,
    settings: AdminLogin,
    /// With SASL, a client is who it says there, whatever its certificate says.
    has_sasl: bool,
    /// The configuration, and newer ones.
    tls: Option<Mutex<(TlsConfig, Receiver<TlsConfig>)>>,
}

impl ListenerLogins {
    /// # Errors
    /// What is wrong with the listener's certificates, for the operator.
    pub(crate) fn new(
        settings: AdminLogin,
        listeners: &[Listener],
        calls: OperatorCalls,
    ) -> Result<Self, String> {
        let listener = Listener { name: "admin.listen".to_owned(), ..listeners[settings.listener].clone() };
        let ((files, tls), (updates, newer)) = (Certificates::load(&listener)?.unzip(), channel());
        certificates::watch(files.map(|files| (files, updates)).into_iter().collect())?;
        let tls = tls.map(|tls| Mutex::new((tls, newer)));
        Ok(ListenerLogins { calls, settings, has_sasl: listener.sasl.is_some(), tls })
    }

    /// Tells a client without valid credentials which it needs.
    fn demand(&self) -> LoginError {
        if self.settings.accepts_passwords {
            LoginError::Challenge(r#"Basic realm="Ringlog", charset="UTF-8""#)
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
        let Credentials { address, is_encrypted, authorization, certificate } = credentials;
        if self.tls.is_some() && !is_encrypted {
            // A challenge would make a browser send the password unencrypted.
            return Err(forbidden("This page needs a login. Use https:// with the same port."));
        }
        let proof = match self.has_sasl {
            true => authorization.map(OperatorProof::Header),
            false => certificate.map(OperatorProof::Certificate),
        };
        match self.calls.log_in(proof.ok_or_else(|| self.demand())?, address) {
            Ok(principal) => Ok(User { principal: principal.to_string(), address }),
            Err(OperatorRefusal::Unknown(_)) => Err(self.demand()),
            Err(OperatorRefusal::Denied(user)) => {
                Err(forbidden(&format!("{user} needs an ACL that allows Describe on the cluster.")))
            }
            Err(OperatorRefusal::Unavailable) => Err(LoginError::Unavailable),
        }
    }
}

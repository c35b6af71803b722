//! Who sends a request to the registry. Every request carries its credentials, so a login that a shard has checked is
//! remembered for a while.

use crate::logins::ListenerLogins;
use ringlog_base::SortedMap;
use ringlog_base::digest::DigestKey;
use ringlog_cluster::ClusterState;
use ringlog_conf::{ClientAuth, Listener};
use ringlog_http::{Credentials, LoginError, Logins, ServerTls, User};
use ringlog_peer::query::NodeHandle;
use ringlog_rt::random_secret;
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use ringlog_security::sasl::HttpLogin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a login is remembered, and so how long a token outlives its end. A change of its user ends it at once.
const KEPT: Duration = Duration::from_secs(5);
const REMEMBERED_MAX: usize = 4096;

pub(super) struct RememberedLogins {
    node: Arc<dyn NodeHandle>,
    logins: ListenerLogins,
    has_tls: bool,
    has_sasl: bool,
    requires_certificate: bool,
    key: DigestKey,
    /// The logins by the digest of their credentials.
    remembered: Mutex<SortedMap<u128, Login>>,
}

struct Login {
    principal: String,
    /// The digest of what the metadata had about the user, if the login is a password.
    account: Option<u128>,
    end: Instant,
}

impl RememberedLogins {
    pub(super) fn new(node: Arc<dyn NodeHandle>, logins: ListenerLogins, listener: &Listener) -> Self {
        let word = || u64::from_ne_bytes(*random_secret().first_chunk().expect("a secret is longer"));
        RememberedLogins {
            node,
            logins,
            has_tls: listener.tls.is_some(),
            has_sasl: listener.sasl.is_some(),
            requires_certificate: listener
                .tls
                .as_ref()
                .is_some_and(|it| it.client_auth == ClientAuth::Required),
            key: DigestKey::new([word(), word()]),
            remembered: Mutex::default(),
        }
    }

    fn remembered(&self) -> MutexGuard<'_, SortedMap<u128, Login>> {
        self.remembered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn digest_of(&self, credentials: &Credentials) -> u128 {
        let Credentials { is_local, authorization, certificate, .. } = credentials;
        let proof =
            if self.has_sasl { authorization.as_deref().map(str::as_bytes) } else { certificate.as_deref() };
        let mut digest = self.key.begin();
        digest.update(&[u8::from(*is_local)]);
        digest.update(proof.unwrap_or_default());
        digest.end()
    }

    fn account_of(&self, metadata: &ClusterState, principal: &str) -> u128 {
        let name = principal.strip_prefix("User:").unwrap_or(principal);
        let mut digest = self.key.begin();
        digest.update(&[u8::from(metadata.is_user_limited(name))]);
        for credential in metadata.users().get(name).into_iter().flat_map(|it| it.values()) {
            digest.update(&credential.stored_key);
        }
        digest.end()
    }
}

/// The registry asks the ACLs for each request, and never reads `sight`.
fn user(principal: &str, credentials: &Credentials) -> User {
    User {
        principal: principal.to_owned(),
        address: credentials.address,
        sight: Sight::default(),
        can_sign_out: false,
    }
}

impl Logins for RememberedLogins {
    fn tls(&self) -> Option<ServerTls> {
        self.logins.tls()
    }

    fn log_in_at_once(&self, credentials: &Credentials) -> Option<Result<User, LoginError>> {
        if self.has_tls && !credentials.is_encrypted {
            return Some(Err(LoginError::Forbidden("Use https:// with the same port.".to_owned())));
        }
        if !self.has_sasl && !self.requires_certificate && credentials.certificate.is_none() {
            return Some(Ok(user(Principal::ANONYMOUS.as_str(), credentials)));
        }
        let (metadata, remembered) = (self.node.metadata()?, self.remembered());
        let Login { principal, account, end } = remembered.get(&self.digest_of(credentials))?;
        let holds =
            Instant::now() < *end && account.is_none_or(|it| it == self.account_of(&metadata, principal));
        holds.then(|| Ok(user(principal, credentials)))
    }

    fn log_in(&self, credentials: Credentials) -> Result<User, LoginError> {
        // Another connection may have logged in while this one waited for its turn.
        if let Some(outcome) = self.log_in_at_once(&credentials) {
            return outcome;
        }
        // The account is read first, so that a change during the check ends the login.
        let account = self.node.metadata().and_then(|metadata| {
            match HttpLogin::read(credentials.authorization.as_ref()?, Some(metadata.users()), None, 0) {
                Ok(HttpLogin::Password(user, _)) if self.has_sasl => {
                    Some(self.account_of(&metadata, user.as_str()))
                }
                _ => None,
            }
        });
        let (digest, end) = (self.digest_of(&credentials), Instant::now() + KEPT);
        let user = self.logins.log_in(credentials)?;
        let login = Login { principal: user.principal.clone(), account, end };
        let mut remembered = self.remembered();
        if remembered.len() >= REMEMBERED_MAX {
            let now = Instant::now();
            remembered.retain(|_, it| now < it.end);
        }
        if remembered.len() < REMEMBERED_MAX {
            remembered.insert(digest, login);
        }
        Ok(user)
    }
}

//! PLAIN: the client sends its password (RFC 4616).

use super::Refusal;
use super::credential::{ScramCredential, Users};
use super::recent_logins::LoginFingerprint;
use ringlog_wire::Str;
use std::fmt;

/// The content of a client's message, `[authzid] NUL authcid NUL passwd`.
pub(super) struct PlainLogin<'a> {
    authorization_id: Str,
    pub(super) user: Str,
    password: &'a [u8],
}

impl<'a> PlainLogin<'a> {
    pub(super) fn read(token: &'a [u8]) -> Result<Self, Refusal> {
        let refuse = |why: &str| Err(Refusal::Explained(why.to_owned()));
        // Stop splitting at four parts: any message with more than three parts is invalid.
        let parts: Vec<&[u8]> = token.splitn(4, |byte| *byte == 0).collect();
        let &[authorization_id, user, password] = &parts[..] else {
            return refuse(&format!("Invalid SASL/PLAIN response: expected 3 tokens, got {}", parts.len()));
        };
        if user.is_empty() {
            return refuse("Authentication failed: username not specified");
        }
        if password.is_empty() {
            return refuse("Authentication failed: password not specified");
        }
        let text = |bytes| Str::from(&*String::from_utf8_lossy(bytes));
        Ok(PlainLogin { authorization_id: text(authorization_id), user: text(user), password })
    }

    /// Prepares the comparison with the user's credential. For an unknown user, the password is compared with another
    /// user's credential and then refused, so that the timing reveals nothing. `None` if there are no users at all.
    pub(super) fn check(self, users: &Users) -> Option<PasswordCheck> {
        let known = users.get(&self.user);
        let credentials = known.or_else(|| users.values().next())?;
        let (_, credential) = credentials.first_key_value()?;
        Some(PasswordCheck {
            authorization_id: self.authorization_id,
            user: self.user,
            password: self.password.to_vec(),
            credential: ScramCredential::clone(credential),
            is_known: known.is_some(),
        })
    }
}

/// The comparison of a password with a user's credential. It takes a millisecond or more, so it must run on a helper
/// thread.
pub struct PasswordCheck {
    authorization_id: Str,
    user: Str,
    password: Vec<u8>,
    credential: ScramCredential,
    is_known: bool,
}

impl PasswordCheck {
    /// The user name that the client has sent. The user may not exist.
    #[must_use]
    pub fn user(&self) -> &Str {
        &self.user
    }

    /// Whether the user exists and has this password.
    #[must_use]
    pub fn run(&self) -> bool {
        self.credential.matches_password(&self.password) && self.is_known
    }

    /// The key of this login in the cache `RecentLogins`. `None` if the user doesn't exist.
    #[must_use]
    pub fn fingerprint(&self, key: &[u8]) -> Option<LoginFingerprint> {
        self.is_known.then(|| LoginFingerprint::new(key, &self.credential, &self.password))
    }

    /// The user that has authenticated, given whether the password was right.
    pub(super) fn conclude(self, matches: bool) -> Result<Str, Refusal> {
        if !matches {
            return Err(wrong_password());
        }
        let is_himself = self.authorization_id.is_empty() || self.authorization_id == self.user;
        if is_himself { Ok(self.user) } else { Err(Refusal::other_authorization_id()) }
    }
}

pub(super) fn wrong_password() -> Refusal {
    Refusal::Explained("Authentication failed: Invalid username or password".to_owned())
}

/// Leaves out the password.
impl fmt::Debug for PasswordCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordCheck").field("user", &self.user).finish_non_exhaustive()
    }
}

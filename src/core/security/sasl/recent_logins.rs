//! A cache of successful password logins, so that a reconnecting client doesn't need another expensive password check.

use super::credential::{ScramCredential, ScramMechanism};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of remembered logins. Each takes 48 bytes, and a search takes a few microseconds.
const LOGINS_MAX: usize = 1024;

/// How long a login is remembered.
const KEPT: Duration = Duration::from_secs(300);

/// A keyed digest of a password and of the credential that it matches. If the user gets another password, or is
/// deleted, no login has this fingerprint any more.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LoginFingerprint([u8; 32]);

impl LoginFingerprint {
    pub(super) fn new(key: &[u8], credential: &ScramCredential, password: &[u8]) -> Self {
        // The mechanism determines the length of the stored key, so the concatenation is unambiguous.
        let data = [&[credential.mechanism as u8][..], &credential.stored_key, password].concat();
        let tag = ScramMechanism::Sha256.hmac(key, &data);
        LoginFingerprint(tag.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// The logins of the last minutes, the oldest first.
pub struct RecentLogins {
    /// A key that only this process knows. Without the key, the digests can't be used to guess passwords.
    key: [u8; 32],
    logins: VecDeque<(Duration, LoginFingerprint)>,
}

impl RecentLogins {
    #[must_use]
    pub fn new(key: [u8; 32]) -> Self {
        RecentLogins { key, logins: VecDeque::new() }
    }

    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether this login has succeeded recently.
    pub fn contains(&mut self, login: LoginFingerprint, now: Duration) -> bool {
        while self.logins.front().is_some_and(|(at, _)| *at + KEPT <= now) {
            self.logins.pop_front();
        }
        self.logins.iter().any(|(_, other)| *other == login)
    }

    /// Remembers a login that has succeeded. If there are too many, the oldest is forgotten.
    pub fn insert(&mut self, login: LoginFingerprint, now: Duration) {
        if self.logins.len() == LOGINS_MAX {
            self.logins.pop_front();
        }
        self.logins.push_back((now, login));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_forgotten_after_a_while_and_when_there_are_too_many() {
        let login = |number: usize| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&number.to_be_bytes());
            LoginFingerprint(bytes)
        };
        let mut logins = RecentLogins::new([0; 32]);
        logins.insert(login(0), Duration::ZERO);
        assert!(
            logins.contains(login(0), KEPT - Duration::from_millis(1)) && !logins.contains(login(0), KEPT)
        );
        (0..=LOGINS_MAX).for_each(|number| logins.insert(login(number), KEPT));
        assert!(!logins.contains(login(0), KEPT) && logins.contains(login(1), KEPT));
        assert_eq!(logins.logins.len(), LOGINS_MAX);
    }
}

//! SCRAM credentials, which the broker stores instead of passwords (RFC 5802, section 3).

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_wire::Str;
use std::fmt;
use std::num::NonZeroU32;

/// The fewest iterations that Apache Kafka accepts, as RFC 7677 recommends.
pub const ITERATIONS_MIN: NonZeroU32 = NonZeroU32::new(4096).expect("not zero");

/// The most iterations that Apache Kafka accepts. The client has to compute all iterations at each login.
pub const ITERATIONS_MAX: NonZeroU32 = NonZeroU32::new(16384).expect("not zero");

/// Iterations for users that are created on the command line.
pub const ITERATIONS_DEFAULT: NonZeroU32 = NonZeroU32::new(8192).expect("not zero");

/// The credentials of all users, by name. A user has one credential for each SCRAM mechanism that the user may use.
/// A credential is boxed because a map has room for at least four values, and a user has one or two.
pub type Users = SortedMap<Str, SortedMap<ScramMechanism, Box<ScramCredential>>>;

/// A variant of SCRAM, with its code in Apache Kafka's protocol (KIP-554).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum ScramMechanism {
    Sha256 = 1,
    Sha512 = 2,
}

impl ScramMechanism {
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    #[must_use]
    pub fn code(self) -> i8 {
        self as i8
    }

    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    fn digest_algorithm(self) -> &'static digest::Algorithm {
        match self {
            ScramMechanism::Sha256 => &digest::SHA256,
            ScramMechanism::Sha512 => &digest::SHA512,
        }
    }

    /// Size of this mechanism's keys.
    #[must_use]
    pub fn key_bytes(self) -> usize {
        self.digest_algorithm().output_len()
    }

    pub(super) fn hash(self, data: &[u8]) -> digest::Digest {
        digest::digest(self.digest_algorithm(), data)
    }

    pub(super) fn hmac(self, key: &[u8], data: &[u8]) -> hmac::Tag {
        let algorithm = match self {
            ScramMechanism::Sha256 => hmac::HMAC_SHA256,
            ScramMechanism::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), data)
    }

    /// Applies salt and iterations to a password. Takes a millisecond or more.
    #[must_use]
    pub fn salt_password(self, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let algorithm = match self {
            ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted_password = vec![0; self.key_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted_password);
        salted_password
    }

    /// The key with which a client proves that it knows the password.
    pub(super) fn client_key(self, salted_password: &[u8]) -> hmac::Tag {
        self.hmac(salted_password, b"Client Key")
    }
}

/// The stored form of a user's password for one mechanism. It isn't enough to log in, but it allows guessing the
/// password, so it must stay secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    pub mechanism: ScramMechanism,
    pub iterations: NonZeroU32,
    pub salt: Bytes,
    pub stored_key: Bytes,
    pub server_key: Bytes,
}

impl ScramCredential {
    /// Derives the credential from a password. Takes a millisecond or more.
    #[must_use]
    pub fn derive(mechanism: ScramMechanism, password: &[u8], salt: Bytes, iterations: NonZeroU32) -> Self {
        let salted_password = mechanism.salt_password(password, &salt, iterations);
        Self::from_salted_password(mechanism, &salted_password, salt, iterations)
    }

    /// The credential of a password to which salt and iterations were applied already, as in AlterUserScramCredentials.
    #[must_use]
    pub fn from_salted_password(
        mechanism: ScramMechanism,
        salted_password: &[u8],
        salt: Bytes,
        iterations: NonZeroU32,
    ) -> Self {
        let client_key = mechanism.client_key(salted_password);
        let server_key = mechanism.hmac(salted_password, b"Server Key");
        ScramCredential {
            mechanism,
            iterations,
            salt,
            stored_key: Bytes::copy_from_slice(mechanism.hash(client_key.as_ref()).as_ref()),
            server_key: Bytes::copy_from_slice(server_key.as_ref()),
        }
    }

    /// Whether the credential was derived from this password. Takes as long as `derive`.
    pub(super) fn matches_password(&self, password: &[u8]) -> bool {
        let other = Self::derive(self.mechanism, password, self.salt.clone(), self.iterations);
        constant_time::verify_slices_are_equal(&other.stored_key, &self.stored_key).is_ok()
    }
}

/// Leaves out the secrets.
impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ScramCredential { mechanism, iterations, .. } = self;
        f.debug_struct("ScramCredential")
            .field("mechanism", mechanism)
            .field("iterations", iterations)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_matches() {
        for mechanism in ScramMechanism::ALL {
            let credential =
                ScramCredential::derive(mechanism, b"pencil", Bytes::from_static(b"salt"), ITERATIONS_MIN);
            assert!(credential.matches_password(b"pencil"));
            assert!(!credential.matches_password(b"Pencil") && !credential.matches_password(b""));
        }
    }

    #[test]
    fn secrets_are_not_shown() {
        let key = Bytes::from_static(b"secret");
        let (salt, stored_key, server_key) = (key.clone(), key.clone(), key);
        let (mechanism, iterations) = (ScramMechanism::Sha256, ITERATIONS_MIN);
        let credential = ScramCredential { mechanism, iterations, salt, stored_key, server_key };
        assert_eq!(format!("{credential:?}"), "ScramCredential { mechanism: Sha256, iterations: 4096, .. }");
    }
}

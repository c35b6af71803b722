//! Delegation tokens (KIP-48). A token lets a client act as the token's owner without knowing the owner's password,
//! until the token expires.
//!
//! A token is a random ID and the HMAC of that ID, which only brokers with the same secret can compute. Clients
//! authenticate by SCRAM: the ID is their name and the HMAC their password. The cluster's metadata contains neither the
//! secret nor any HMAC, only keys derived from the HMAC. Changing the brokers' secret invalidates all earlier tokens.

use crate::Principal;
use crate::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_conf::Secret;
use ringlog_wire::Str;
use std::fmt;

/// All tokens of a cluster, by ID.
pub type DelegationTokens = SortedMap<Str, DelegationToken>;

/// A token without its HMAC. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationToken {
    pub id: Str,
    /// Clients that authenticate by the token act as this user.
    pub owner: Principal,
    /// The user that has requested the token.
    pub requester: Principal,
    /// Users that may renew the token, besides its owner.
    pub renewers: Vec<Principal>,
    pub issued_ms: i64,
    pub expires_ms: i64,
    /// The token can't be renewed beyond this time.
    pub max_ms: i64,
    pub keys: TokenKeys,
}

impl DelegationToken {
    #[must_use]
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.expires_ms <= now_ms
    }

    /// Whether a user may renew or expire the token.
    #[must_use]
    pub fn may_be_renewed_by(&self, user: &Principal) -> bool {
        self.owner == *user || self.renewers.contains(user)
    }

    /// The users that may see the token: its owner, its requester and its renewers.
    pub fn users(&self) -> impl Iterator<Item = &Principal> {
        [&self.owner, &self.requester].into_iter().chain(&self.renewers)
    }
}

/// The keys that are derived from a token's HMAC. They verify a login, but nobody can log in with them.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenKeys {
    /// SHA-256 of the HMAC, used to look the token up: renewal requests identify a token by its HMAC.
    pub digest: Bytes,
    pub credentials: SortedMap<ScramMechanism, ScramCredential>,
}

impl TokenKeys {
    /// Derives the keys, which takes a few milliseconds.
    #[must_use]
    pub fn derive(hmac: &[u8]) -> Self {
        let password = BASE64_STANDARD.encode(hmac);
        let digest = sha256(hmac);
        let credential = |mechanism| {
            // No two tokens have the same digest, so it can be the salt.
            let salt = digest.clone();
            (mechanism, ScramCredential::derive(mechanism, password.as_bytes(), salt, ITERATIONS_MIN))
        };
        let credentials = SortedMap::from(ScramMechanism::ALL.map(credential));
        TokenKeys { digest, credentials }
    }
}

impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenKeys").finish_non_exhaustive()
    }
}

fn sha256(data: &[u8]) -> Bytes {
    Bytes::copy_from_slice(digest::digest(&digest::SHA256, data).as_ref())
}

/// The HMAC of a token.
#[must_use]
pub fn token_hmac(secret: &Secret, id: &str) -> Bytes {
    let key = hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes());
    Bytes::copy_from_slice(hmac::sign(&key, id.as_bytes()).as_ref())
}

/// The tokens that were issued with this broker's secret.
#[derive(Clone, Copy)]
pub struct IssuedTokens<'a> {
    pub secret: &'a Secret,
    /// All tokens, including those that were issued with another secret.
    pub tokens: &'a DelegationTokens,
}

impl<'a> IssuedTokens<'a> {
    /// The HMAC of a token. `None` if the token was issued with another secret.
    #[must_use]
    pub fn hmac(&self, token: &DelegationToken) -> Option<Bytes> {
        Some(token_hmac(self.secret, &token.id)).filter(|hmac| sha256(hmac) == token.keys.digest)
    }

    /// The token with this HMAC.
    #[must_use]
    pub fn find(&self, hmac: &[u8]) -> Option<&'a DelegationToken> {
        // A client may send megabytes, which would take long to hash.
        let digest = (hmac.len() == digest::SHA512_OUTPUT_LEN).then(|| sha256(hmac))?;
        self.tokens.values().find(|token| token.keys.digest == digest && self.hmac(token).is_some())
    }

    /// The token with this ID, if clients can authenticate by it now.
    pub(super) fn valid(&self, id: &str, now_ms: i64) -> Option<&'a DelegationToken> {
        self.tokens.get(id).filter(|token| !token.is_expired(now_ms) && self.hmac(token).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::{ClientExchange, ClientLogin, LoginContext, SaslOutcome, SaslSession, SaslStep, Users};
    use ringlog_conf::SaslSettings;
    use std::time::Duration;

    fn token(secret: &Secret, id: &str) -> (Str, DelegationToken) {
        let user = Principal::user;
        let token = DelegationToken {
            id: id.into(),
            owner: user("owner"),
            requester: user("requester"),
            renewers: vec![user("renewer")],
            issued_ms: 1000,
            expires_ms: 2000,
            max_ms: 3000,
            keys: TokenKeys::derive(&token_hmac(secret, id)),
        };
        (id.into(), token)
    }

    #[test]
    fn the_hmac_is_the_one_of_apache_kafka() {
        // The expected value comes from Apache Kafka 4.4.0 with the same secret.
        let hmac = token_hmac(&Secret::new("mysecretkey").unwrap(), "ubg8yCitQwCqYumthc9kEA");
        let expected =
            "6BtUgIcFfNm0GTcAr9Rpye/WBpqGrUPIr97Q7G9C0GbXHExDSiwupw1r05XY7i70uppr6wbbqMznkU2W5Vjxzg==";
        assert_eq!(BASE64_STANDARD.encode(hmac), expected);
    }

    #[test]
    fn a_token_is_found_only_with_the_secret_that_issued_it() {
        let [old, new] = ["old", "new"].map(|text| Secret::new(text).unwrap());
        let tokens = DelegationTokens::from([token(&old, "a"), token(&new, "b")]);
        let issued = IssuedTokens { secret: &new, tokens: &tokens };
        let find = |secret, id| issued.find(&token_hmac(secret, id)).map(|token| token.id.as_str());
        assert_eq!(
            [find(&new, "b"), find(&new, "a"), find(&old, "a"), find(&old, "b")],
            [Some("b"), None, None, None]
        );
        let is_valid = |id, now_ms| issued.valid(id, now_ms).is_some();
        assert_eq!([is_valid("b", 1999), is_valid("b", 2000), is_valid("a", 1999)], [true, false, false]);
    }

    #[test]
    fn requesters_see_a_token_but_only_owners_and_renewers_renew_it() {
        let (_, token) = token(&Secret::new("x").unwrap(), "a");
        let rights = |name| {
            let user = Principal::user(name);
            (token.users().any(|other| *other == user), token.may_be_renewed_by(&user))
        };
        assert_eq!(["owner", "renewer"].map(rights), [(true, true); 2]);
        assert_eq!(["requester", "other"].map(rights), [(true, false), (false, false)]);
    }

    #[test]
    fn a_session_ends_with_its_token() {
        let secret = Secret::new("secret").unwrap();
        let tokens = DelegationTokens::from([token(&secret, "a")]);
        let context = LoginContext {
            is_barred: &|_| false,
            users: &Users::new(),
            tokens: None,
            delegation_tokens: Some(IssuedTokens { secret: &secret, tokens: &tokens }),
            random: [0; 32],
            now: Duration::ZERO,
            wall_ms: 1600,
        };
        let name = "SCRAM-SHA-256";
        let password = BASE64_STANDARD.encode(token_hmac(&secret, "a"));
        let mut login = ClientLogin::new(name, "a".to_owned(), password).unwrap();
        let (begun, _) = ClientExchange::begin(&login, [1; 32]);
        let ClientExchange::Challenge { mechanism, nonce, first_bare } = begun else { panic!("it is SCRAM") };
        let first_bare = format!("{first_bare},tokenauth=true");
        let mechanisms = vec![name.to_owned()];
        let mut session = SaslSession::new(&SaslSettings::new(mechanisms, |_| None));
        session.shake_hands(name, 1);
        let step = session.take(format!("n,,{first_bare}").as_bytes(), &context);
        let SaslStep::Outcome(SaslOutcome::Continue(challenge)) = step else { panic!("{step:?}") };
        let exchange = ClientExchange::Challenge { mechanism, nonce, first_bare };
        let (_, proof) = exchange.take(&mut login, &challenge).unwrap().unwrap();
        let step = session.take(&proof, &context);
        let SaslStep::Outcome(SaslOutcome::Authenticated { lifetime, .. }) = step else { panic!("{step:?}") };
        assert_eq!(lifetime, Some(Duration::from_millis(400)));
        assert_eq!(session.principal(), Some(Principal::user("owner")));
        assert!(session.has_delegation_token());
    }
}

//! Verifies bearer tokens: JSON Web Tokens (RFC 7519) that an authorization server has signed.
//!
//! The rules are those of Apache Kafka's `BrokerJwtValidator` (KIP-768), except that spaces around a user name aren't
//! trimmed. Users who may choose their own names could otherwise impersonate other users.

use super::key_set::{KeySet, UNKNOWN_KEY};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringlog_base::SortedSet;
use ringlog_conf::{KeySource, TokenSettings};
use ringlog_wire::Str;
use serde_json::Value;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

/// Maximum size of a token. A token that lists two hundred groups takes about 12 KB.
pub const TOKEN_BYTES_MAX: usize = 60 * 1024;

/// Maximum size of the user name in a token. It may be a URL or a distinguished name.
const NAME_BYTES_MAX: usize = 1024;

const MALFORMED: &str = "it isn't a JSON Web Token";

/// Verifies the tokens of one listener.
pub struct TokenVerifier {
    settings: TokenSettings,
    keys: KeySet,
    /// The channel that requests a refresh of the key set when a token refers to an unknown key. `None` if the keys
    /// come from a file.
    key_wanted: Option<SyncSender<()>>,
}

/// The user and the remaining lifetime from a valid token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TokenUser {
    pub(super) name: Str,
    /// How long the token is still valid.
    pub(super) time_left: Duration,
}

impl TokenVerifier {
    /// Creates a verifier. `keys` is the JSON Web Key Set from the source that the settings specify.
    ///
    /// # Errors
    /// The key set is invalid. The message is for the operator.
    pub fn new(settings: TokenSettings, keys: &[u8]) -> Result<Self, String> {
        Ok(TokenVerifier { settings, keys: KeySet::parse(keys)?, key_wanted: None })
    }

    /// A verifier that rejects all signed tokens, until there are keys.
    #[must_use]
    pub fn without_keys(settings: TokenSettings) -> Self {
        TokenVerifier { settings, keys: KeySet::default(), key_wanted: None }
    }

    /// Sets the channel that is notified when a token refers to an unknown key. If the channel is full, a refresh is
    /// already pending.
    #[must_use]
    pub fn wanting_keys_from(self, fetcher: SyncSender<()>) -> Self {
        TokenVerifier { key_wanted: Some(fetcher), ..self }
    }

    /// Verifies a token, at a time in milliseconds since 1970. That takes less than a millisecond for each key, so shards
    /// do it themselves. The error says what is wrong with the token, and isn't for the client.
    pub(super) fn verify(&self, token: &str, wall_ms: i64) -> Result<TokenUser, &'static str> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("it is too long");
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signed.split_once('.').ok_or(MALFORMED)?;
        let header = read_json(header)?;
        if header.get("crit").is_some() {
            return Err("it has an extension that must be understood");
        }
        let text = |name: &str| header.get(name).and_then(Value::as_str);
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).map_err(|_| MALFORMED)?;
        let signed_by = (text("alg").unwrap_or_default(), text("kid"));
        if self.settings.keys == KeySource::Unsigned && signed_by.0 == "none" && signature.is_empty() {
            return self.check_claims(&read_json(claims)?, wall_ms);
        }
        let verified = self.keys.verify(signed_by, signed.as_bytes(), &signature);
        if let (Err(UNKNOWN_KEY), Some(fetcher)) = (verified, &self.key_wanted) {
            let _ = fetcher.try_send(());
        }
        verified?;
        self.check_claims(&read_json(claims)?, wall_ms)
    }

    fn check_claims(&self, claims: &Value, wall_ms: i64) -> Result<TokenUser, &'static str> {
        let TokenSettings { issuer, audiences, subject_claim, scope_claim, clock_skew, .. } = &self.settings;
        let expires = date_ms(claims, "exp")?.ok_or("it has no expiration time (exp)")?;
        // The time of issue is required, but only `nbf` says from when a token is valid (RFC 7519, section 4.1.5).
        date_ms(claims, "iat")?.ok_or("it has no time of issue (iat)")?;
        let valid_from = date_ms(claims, "nbf")?;
        let skew = i64::try_from(clock_skew.as_millis()).unwrap_or(i64::MAX);
        if expires <= wall_ms.saturating_sub(skew) {
            return Err("it has expired");
        }
        if valid_from.is_some_and(|from| from > wall_ms.saturating_add(skew)) {
            return Err("it isn't valid yet");
        }
        if issuer.as_deref().is_some_and(|issuer| claims.get("iss").and_then(Value::as_str) != Some(issuer)) {
            return Err("it has another issuer (iss)");
        }
        let is_expected = |name: &&str| audiences.iter().any(|own| own == *name);
        if !audiences.is_empty() && !texts(claims, "aud").unwrap_or_default().iter().any(is_expected) {
            return Err("it isn't for an expected audience (aud)");
        }
        let scopes = texts(claims, scope_claim).unwrap_or_default();
        let distinct: SortedSet<&str> = scopes.iter().map(|scope| scope.trim()).collect();
        if distinct.contains("") || distinct.len() < scopes.len() {
            return Err("its scopes are empty or repeated");
        }
        let name = claims.get(subject_claim).and_then(Value::as_str).unwrap_or_default();
        if name.trim().is_empty() || name.len() > NAME_BYTES_MAX {
            return Err("it has no user name, or one that is too long");
        }
        let left_ms = u64::try_from(expires.saturating_sub(wall_ms)).unwrap_or(0);
        Ok(TokenUser { name: name.into(), time_left: Duration::from_millis(left_ms) })
    }
}

fn read_json(part: &str) -> Result<Value, &'static str> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED)?;
    serde_json::from_slice(&json).map_err(|_| MALFORMED)
}

/// Reads a date claim as milliseconds since 1970. In the token, dates are seconds, possibly with a fraction.
fn date_ms(claims: &Value, name: &str) -> Result<Option<i64>, &'static str> {
    let Some(claim) = claims.get(name).filter(|claim| !claim.is_null()) else { return Ok(None) };
    let seconds = claim.as_f64().ok_or("one of its dates isn't a number")?;
    Ok(Some((seconds * 1000.0) as i64))
}

/// Reads a claim that is a string or a list of strings. `None` if the claim is missing or of another type. In a list,
/// other values count as empty strings.
fn texts<'a>(claims: &'a Value, name: &str) -> Option<Vec<&'a str>> {
    match claims.get(name)? {
        Value::Array(list) => Some(list.iter().map(|item| item.as_str().unwrap_or_default()).collect()),
        single => Some(vec![single.as_str()?]),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Issuer, NOW_MS, settings};
    use super::*;
    use serde_json::json;

    #[test]
    fn tokens_of_every_accepted_algorithm_are_verified() {
        let issuer = Issuer::new();
        let verifier = issuer.verifier();
        for algorithm in
            ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]
        {
            let token = issuer.sign(&issuer.header(algorithm), &issuer.claims());
            let user = TokenUser { name: "alice".into(), time_left: Duration::from_secs(60) };
            assert_eq!(verifier.verify(&token, NOW_MS), Ok(user), "{algorithm}");
        }
    }

    #[test]
    fn only_a_listener_without_keys_takes_unsigned_tokens() {
        let issuer = Issuer::new();
        let signed = issuer.sign(&json!({ "alg": "none" }), &issuer.claims());
        let token = format!("{}.", signed.rsplit_once('.').unwrap().0);
        let verifier = TokenVerifier::without_keys(TokenSettings { keys: KeySource::Unsigned, ..settings() });
        assert!(verifier.verify(&token, NOW_MS).is_ok() && verifier.verify(&token, 2 * NOW_MS).is_err());
        assert!(TokenVerifier::without_keys(settings()).verify(&token, NOW_MS).is_err());
    }

    #[test]
    fn an_unknown_key_is_asked_for_and_a_wrong_signature_is_not() {
        let issuer = Issuer::new();
        let (sender, wanted) = std::sync::mpsc::sync_channel(1);
        let verifier = issuer.verifier().wanting_keys_from(sender.clone());
        let token = issuer.sign(&issuer.header("ES256"), &issuer.claims());
        assert!(verifier.verify(&token, NOW_MS).is_ok() && wanted.try_recv().is_err());
        let (signed, _) = token.rsplit_once('.').unwrap();
        assert!(verifier.verify(&format!("{signed}.AAAA"), NOW_MS).is_err() && wanted.try_recv().is_err());
        let empty = TokenVerifier::without_keys(settings()).wanting_keys_from(sender);
        assert!(empty.verify(&token, NOW_MS).is_err() && empty.verify(&token, NOW_MS).is_err());
        assert!(wanted.try_recv().is_ok() && wanted.try_recv().is_err());
    }

    #[test]
    fn wrong_signatures_are_rejected() {
        let issuer = Issuer::new();
        let verifier = issuer.verifier();
        let unaccepted = "its signature has an algorithm that isn't accepted";
        let unknown = "its header doesn't name one of the known keys";
        for (header, why) in [
            (json!({ "alg": "none" }), unaccepted),
            (json!({ "alg": "None", "kid": "RS256" }), unaccepted),
            (json!({ "kid": "RS256" }), unaccepted),
            // The issuer signs this with its public RSA key as the secret.
            (json!({ "alg": "HS256", "kid": "RS256" }), unaccepted),
            (json!({ "alg": "RS256", "kid": "other" }), unknown),
            (json!({ "alg": "ES256", "kid": "RS256" }), unknown),
            (json!({ "alg": "RS256", "kid": "ES256" }), unknown),
            (
                json!({ "alg": "RS256", "kid": "RS256", "crit": ["x"] }),
                "it has an extension that must be understood",
            ),
        ] {
            let token = issuer.sign(&header, &issuer.claims());
            assert_eq!(verifier.verify(&token, NOW_MS), Err(why), "{header}");
        }
        let forged = Issuer::new().sign(&issuer.header("RS256"), &issuer.claims());
        assert_eq!(verifier.verify(&forged, NOW_MS), Err("its signature is wrong"));
    }

    #[test]
    fn any_change_makes_a_token_invalid() {
        let issuer = Issuer::new();
        let verifier = issuer.verifier();
        let token = issuer.sign(&issuer.header("ES256"), &issuer.claims());
        assert!(verifier.verify(&token, NOW_MS).is_ok());
        for position in 0..token.len() {
            assert!(verifier.verify(&token[..position], NOW_MS).is_err(), "{position}");
            let mut changed = token.clone().into_bytes();
            changed[position] ^= 1;
            let changed = String::from_utf8(changed).unwrap();
            assert!(verifier.verify(&changed, NOW_MS).is_err(), "{changed}");
        }
        assert_eq!(verifier.verify(&"a".repeat(TOKEN_BYTES_MAX + 1), NOW_MS), Err("it is too long"));
    }

    /// Changes one claim of a valid token.
    fn verify_with(issuer: &Issuer, claim: &str, value: Value) -> Result<TokenUser, &'static str> {
        let mut claims = issuer.claims();
        claims[claim] = value;
        issuer.verifier().check_claims(&claims, NOW_MS)
    }

    #[test]
    fn every_claim_is_checked() {
        let issuer = Issuer::new();
        let now = NOW_MS / 1000;
        for (claim, value, why) in [
            ("exp", json!(now - 30), "it has expired"),
            ("exp", json!(-1e300), "it has expired"),
            ("exp", json!("2030"), "one of its dates isn't a number"),
            ("nbf", json!(now + 31), "it isn't valid yet"),
            ("nbf", json!(1e300), "it isn't valid yet"),
            ("exp", Value::Null, "it has no expiration time (exp)"),
            ("iss", json!("other"), "it has another issuer (iss)"),
            ("iss", Value::Null, "it has another issuer (iss)"),
            ("aud", json!("other"), "it isn't for an expected audience (aud)"),
            ("aud", json!([]), "it isn't for an expected audience (aud)"),
            ("aud", json!({ "kafka": 1 }), "it isn't for an expected audience (aud)"),
            ("scope", json!(["read", " read"]), "its scopes are empty or repeated"),
            ("scope", json!(" "), "its scopes are empty or repeated"),
            ("sub", json!(""), "it has no user name, or one that is too long"),
            ("sub", json!(7), "it has no user name, or one that is too long"),
            ("sub", json!("a".repeat(NAME_BYTES_MAX + 1)), "it has no user name, or one that is too long"),
        ] {
            assert_eq!(verify_with(&issuer, claim, value.clone()), Err(why), "{claim}: {value}");
        }
        for (claim, value) in [
            ("exp", json!(1e300)),
            ("nbf", json!(now + 30)),
            ("iat", json!(now as f64 - 0.5)),
            ("iat", json!(now + 120)),
            ("nbf", Value::Null),
            ("scope", Value::Null),
            ("scope", json!({ "read": true })),
            ("sub", json!("a".repeat(300))),
            ("aud", json!(["other", "test"])),
            ("scope", json!(["read", "write"])),
        ] {
            assert!(verify_with(&issuer, claim, value.clone()).is_ok(), "{claim}: {value}");
        }
        for needed in ["exp", "iat", "iss", "aud", "sub"] {
            let mut claims = issuer.claims();
            claims.as_object_mut().unwrap().remove(needed);
            assert!(issuer.verifier().check_claims(&claims, NOW_MS).is_err(), "{needed}");
        }
    }

    #[test]
    fn a_token_counts_as_long_as_the_clocks_may_differ() {
        let issuer = Issuer::new();
        let left = |seconds| {
            let user = verify_with(&issuer, "exp", json!(NOW_MS / 1000 + seconds));
            user.map(|user| user.time_left.as_secs())
        };
        assert_eq!((left(1), left(-29), left(-30)), (Ok(1), Ok(0), Err("it has expired")));
    }

    #[test]
    fn the_issuer_and_the_audience_need_not_be_verified() {
        let issuer = Issuer::new();
        let settings = TokenSettings { audiences: Vec::new(), issuer: None, ..settings() };
        let verifier = TokenVerifier::new(settings, issuer.keys().to_string().as_bytes()).ok().unwrap();
        let mut claims = issuer.claims();
        assert!(verifier.check_claims(&claims, NOW_MS).is_ok());
        claims.as_object_mut().unwrap().remove("aud");
        assert!(verifier.check_claims(&claims, NOW_MS).is_ok());
    }
}

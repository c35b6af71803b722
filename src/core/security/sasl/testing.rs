//! An authorization server for tests.

use super::TokenVerifier;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING,
    EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512,
    RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringlog_conf::{KeySource, TokenSettings};
use serde_json::{Value, json};
use std::time::Duration;

/// The wall-clock time at which the tests verify tokens.
pub(super) const NOW_MS: i64 = 1_700_000_000_000;

/// The position of the modulus in the encoding of a 2048-bit RSA public key (RFC 8017, appendix A.1.1).
const MODULUS: std::ops::Range<usize> = 9..265;

/// What the listener expects of tokens.
pub(super) fn settings() -> TokenSettings {
    TokenSettings {
        keys: KeySource::File("/keys.json".to_owned()),
        issuer: Some("https://login.example".to_owned()),
        audiences: vec!["kafka".to_owned(), "test".to_owned()],
        subject_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        clock_skew: Duration::from_secs(30),
    }
}

pub(super) struct Issuer {
    rsa: RsaKeyPair,
    p256: EcdsaKeyPair,
    p384: EcdsaKeyPair,
    p521: EcdsaKeyPair,
    ed25519: Ed25519KeyPair,
}

impl Issuer {
    pub(super) fn new() -> Self {
        Issuer {
            rsa: RsaKeyPair::generate(KeySize::Rsa2048).unwrap(),
            p256: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap(),
            p384: EcdsaKeyPair::generate(&ECDSA_P384_SHA384_FIXED_SIGNING).unwrap(),
            p521: EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap(),
            ed25519: Ed25519KeyPair::generate().unwrap(),
        }
    }

    /// The JSON Web Key Set. Each key's ID is the name of an algorithm that the key supports.
    pub(super) fn keys(&self) -> Value {
        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let ec = |id: &str, curve: &str, key: &EcdsaKeyPair| {
            let (x, y) = key.public_key().as_ref()[1..].split_at(key.public_key().as_ref().len() / 2);
            json!({ "kty": "EC", "kid": id, "crv": curve, "x": text(x), "y": text(y) })
        };
        let modulus = text(&self.rsa.public_key().as_ref()[MODULUS]);
        json!({ "keys": [
            { "kty": "RSA", "kid": "RS256", "use": "sig", "n": modulus, "e": "AQAB" },
            ec("ES256", "P-256", &self.p256),
            ec("ES384", "P-384", &self.p384),
            ec("ES512", "P-521", &self.p521),
            { "kty": "OKP", "kid": "EdDSA", "crv": "Ed25519", "x": text(self.ed25519.public_key().as_ref()) },
        ] })
    }

    pub(super) fn verifier(&self) -> TokenVerifier {
        TokenVerifier::new(settings(), self.keys().to_string().as_bytes()).ok().unwrap()
    }

    pub(super) fn header(&self, algorithm: &str) -> Value {
        let key = if algorithm.starts_with('E') { algorithm } else { "RS256" };
        json!({ "alg": algorithm, "kid": key, "typ": "JWT" })
    }

    /// The claims of a valid token, which has a minute left.
    pub(super) fn claims(&self) -> Value {
        let now = NOW_MS / 1000;
        json!({ "sub": "alice", "iss": "https://login.example", "aud": "kafka", "iat": now - 60, "exp": now + 60 })
    }

    /// Signs a token with the algorithm and key that `header` specifies, even if the combination is invalid.
    pub(super) fn sign(&self, header: &Value, claims: &Value) -> String {
        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let signed =
            format!("{}.{}", text(header.to_string().as_bytes()), text(claims.to_string().as_bytes()));
        let (message, random) = (signed.as_bytes(), SystemRandom::new());
        let rsa = |encoding: &dyn RsaEncoding| {
            let mut signature = vec![0; self.rsa.public_modulus_len()];
            self.rsa.sign(encoding, &random, message, &mut signature).unwrap();
            signature
        };
        let signature = match header["alg"].as_str() {
            Some("RS256") => rsa(&RSA_PKCS1_SHA256),
            Some("RS384") => rsa(&RSA_PKCS1_SHA384),
            Some("RS512") => rsa(&RSA_PKCS1_SHA512),
            Some("PS256") => rsa(&RSA_PSS_SHA256),
            Some("PS384") => rsa(&RSA_PSS_SHA384),
            Some("PS512") => rsa(&RSA_PSS_SHA512),
            Some("ES256") => self.p256.sign(&random, message).unwrap().as_ref().to_vec(),
            Some("ES384") => self.p384.sign(&random, message).unwrap().as_ref().to_vec(),
            Some("ES512") => self.p521.sign(&random, message).unwrap().as_ref().to_vec(),
            Some("EdDSA") => self.ed25519.sign(message).as_ref().to_vec(),
            Some("HS256") => {
                let secret = hmac::Key::new(hmac::HMAC_SHA256, self.rsa.public_key().as_ref());
                hmac::sign(&secret, message).as_ref().to_vec()
            }
            _ => Vec::new(),
        };
        format!("{signed}.{}", text(&signature))
    }
}

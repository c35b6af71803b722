//! The public keys of an authorization server, as a JSON Web Key Set (RFC 7517).

use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED, ED25519,
    ED25519_PUBLIC_KEY_LEN, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::Value;
use std::ops::RangeInclusive;

/// Maximum number of keys in a set. Servers publish only a few: the current key, the next key, and recent keys.
const KEYS_MAX: usize = 100;

/// Maximum number of keys that are tried for one token. Each attempt blocks the shard for up to half a millisecond, and
/// any unauthenticated client can trigger the attempts.
const ATTEMPTS_MAX: usize = 5;

/// Bytes of the modulus of an RSA key: 2048 to 8192 bits.
const MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;

/// The first byte of an elliptic curve point in uncompressed form (SEC 1, section 2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

/// The error for a token whose key is unknown, perhaps because the key is newer than the set.
pub(super) const UNKNOWN_KEY: &str = "its header doesn't name one of the known keys";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyType {
    Rsa,
    P256,
    P384,
    P521,
    Ed25519,
}

/// The accepted algorithms (RFC 7518, section 3.1, and RFC 8037), and the type of key that each needs. HMAC algorithms
/// must never be added: anybody could then sign tokens by using a public key as the shared secret.
const ALGORITHMS: [(&str, KeyType, &dyn VerificationAlgorithm); 10] = [
    ("RS256", KeyType::Rsa, &RSA_PKCS1_2048_8192_SHA256),
    ("RS384", KeyType::Rsa, &RSA_PKCS1_2048_8192_SHA384),
    ("RS512", KeyType::Rsa, &RSA_PKCS1_2048_8192_SHA512),
    ("PS256", KeyType::Rsa, &RSA_PSS_2048_8192_SHA256),
    ("PS384", KeyType::Rsa, &RSA_PSS_2048_8192_SHA384),
    ("PS512", KeyType::Rsa, &RSA_PSS_2048_8192_SHA512),
    ("ES256", KeyType::P256, &ECDSA_P256_SHA256_FIXED),
    ("ES384", KeyType::P384, &ECDSA_P384_SHA384_FIXED),
    ("ES512", KeyType::P521, &ECDSA_P521_SHA512_FIXED),
    ("EdDSA", KeyType::Ed25519, &ED25519),
];

#[derive(PartialEq, Eq)]
struct PublicKey {
    id: Option<String>,
    /// The only algorithm that the key may be used with; `None` for all that fit its type.
    algorithm: Option<String>,
    key_type: KeyType,
    /// The key in the encoding that `UnparsedPublicKey` takes.
    encoded: Vec<u8>,
}

#[derive(Default)]
pub(super) struct KeySet(Vec<PublicKey>);

impl KeySet {
    /// Reads a set. As RFC 7517 recommends, keys that can't be used are left out.
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        let set: Value = serde_json::from_slice(json).map_err(|error| format!("it isn't JSON: {error}"))?;
        let keys = set.get("keys").and_then(Value::as_array).ok_or("it isn't a JSON Web Key Set")?;
        if keys.len() > KEYS_MAX {
            return Err(format!("it has more than {KEYS_MAX} keys"));
        }
        let mut distinct = Vec::new();
        for key in keys.iter().filter_map(PublicKey::read) {
            if !distinct.contains(&key) {
                distinct.push(key);
            }
        }
        if distinct.is_empty() {
            return Err(
                "it has no key for signatures by RSA (2048 bits or more), P-256, P-384, P-521 or Ed25519"
                    .to_owned(),
            );
        }
        Ok(KeySet(distinct))
    }

    /// Verifies a token's signature with the algorithm and key that the token's header specifies. If the header fits
    /// several keys, because it has no key ID for example, each of them is tried.
    pub(super) fn verify(
        &self,
        (algorithm, key_id): (&str, Option<&str>),
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), &'static str> {
        let known = ALGORITHMS.into_iter().find(|(name, ..)| *name == algorithm);
        let (_, key_type, verification) =
            known.ok_or("its signature has an algorithm that isn't accepted")?;
        let fits = |key: &&PublicKey| {
            key.key_type == key_type
                && key.algorithm.as_ref().is_none_or(|only| only == algorithm)
                && (key_id.is_none() || key.id.as_deref() == key_id)
        };
        let fitting: Vec<&PublicKey> = self.0.iter().filter(fits).collect();
        let has_signed = |key: &&PublicKey| {
            UnparsedPublicKey::new(verification, &key.encoded).verify(message, signature).is_ok()
        };
        match fitting.len() {
            0 => Err(UNKNOWN_KEY),
            1..=ATTEMPTS_MAX if fitting.iter().any(has_signed) => Ok(()),
            1..=ATTEMPTS_MAX => Err("its signature is wrong"),
            _ => Err("its header fits too many keys; the authorization server must name the key (kid)"),
        }
    }
}

impl PublicKey {
    /// Parses one JSON Web Key. `None` if the key isn't for signatures, has an unknown type or is invalid.
    fn read(json: &Value) -> Option<Self> {
        let text = |name: &str| json.get(name).and_then(Value::as_str);
        // Some servers use the padding or the alphabet of ordinary base64, which Kafka accepts.
        let url_safe = |text: &str| text.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let number = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(url_safe(text(name)?)).ok();
        let operations = json.get("key_ops").and_then(Value::as_array);
        if text("use").is_some_and(|usage| usage != "sig")
            || operations.is_some_and(|allowed| !allowed.iter().any(|operation| operation == "verify"))
        {
            return None;
        }
        let point = || Some([vec![UNCOMPRESSED_POINT], number("x")?, number("y")?].concat());
        let (key_type, encoded) = match (text("kty")?, text("crv")) {
            ("RSA", _) => (KeyType::Rsa, encode_rsa(number("n")?, number("e")?)?),
            ("EC", Some("P-256")) => (KeyType::P256, point()?),
            ("EC", Some("P-384")) => (KeyType::P384, point()?),
            ("EC", Some("P-521")) => (KeyType::P521, point()?),
            ("OKP", Some("Ed25519")) => {
                (KeyType::Ed25519, number("x").filter(|x| x.len() == ED25519_PUBLIC_KEY_LEN)?)
            }
            _ => return None,
        };
        let (.., verification) = ALGORITHMS.into_iter().find(|(_, fits, _)| *fits == key_type)?;
        ParsedPublicKey::new(verification, &encoded).ok()?;
        let owned = |name| text(name).map(str::to_owned);
        Some(PublicKey { id: owned("kid"), algorithm: owned("alg"), key_type, encoded })
    }
}

fn encode_rsa(modulus: Vec<u8>, exponent: Vec<u8>) -> Option<Vec<u8>> {
    // Some servers prefix the modulus with a zero byte (RFC 7518, section 6.3.1.1).
    let n: Vec<u8> = modulus.into_iter().skip_while(|byte| *byte == 0).collect();
    let is_accepted = MODULUS_BYTES.contains(&n.len());
    let key: PublicKeyX509Der<'_> = RsaPublicKeyComponents { n, e: exponent }.as_der().ok()?;
    is_accepted.then(|| key.as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::super::testing::Issuer;
    use super::*;
    use base64::prelude::BASE64_STANDARD;
    use serde_json::json;

    /// The key of RFC 7515, appendix A.3.1.
    fn example() -> Value {
        json!({
            "kty": "EC",
            "crv": "P-256",
            "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
            "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
        })
    }

    fn parse(keys: &[Value]) -> Result<KeySet, String> {
        KeySet::parse(json!({ "keys": keys }).to_string().as_bytes())
    }

    fn with(mut key: Value, name: &str, value: &str) -> Value {
        key[name] = value.into();
        key
    }

    #[test]
    fn the_example_of_the_rfc_is_verified() {
        let keys = parse(&[example()]).ok().unwrap();
        let message = "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNv\
                       bS9pc19yb290Ijp0cnVlfQ";
        let signature =
            "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).unwrap();
        assert_eq!(keys.verify(("ES256", None), message.as_bytes(), &signature), Ok(()));
        let several = parse(&[Issuer::new().keys()["keys"][1].clone(), example()]).ok().unwrap();
        assert_eq!(several.verify(("ES256", None), message.as_bytes(), &signature), Ok(()));
        assert!(keys.verify(("ES256", None), &message.as_bytes()[1..], &signature).is_err());
    }

    #[test]
    fn only_a_few_keys_that_fit_the_header_are_tried() {
        let verify = |keys: &[Value], header| parse(keys).ok().unwrap().verify(header, b"", b"").unwrap_err();
        let (a, b) = (with(example(), "kid", "a"), with(example(), "kid", "b"));
        let many: Vec<_> = (0..=ATTEMPTS_MAX).map(|id| with(example(), "kid", &id.to_string())).collect();
        let (found, not_found) = ("its signature is wrong", "its header doesn't name one of the known keys");
        for (keys, header, expected) in [
            (vec![a.clone(), b.clone()], ("ES256", Some("b")), found),
            (vec![a.clone(), b.clone()], ("ES256", Some("c")), not_found),
            (vec![a.clone(), b], ("ES256", None), found),
            (vec![a.clone(); 20], ("ES256", Some("a")), found),
            (many[1..].to_vec(), ("ES256", None), found),
            (
                many,
                ("ES256", None),
                "its header fits too many keys; the authorization server must name the key (kid)",
            ),
            (vec![example()], ("ES256", Some("a")), not_found),
            (vec![a.clone()], ("ES256", None), found),
            (vec![a.clone()], ("ES384", Some("a")), not_found),
            (vec![a.clone()], ("RS256", Some("a")), not_found),
            (vec![with(a, "alg", "ES384")], ("ES256", Some("a")), not_found),
        ] {
            assert_eq!(verify(&keys, header), expected, "{header:?} {keys:?}");
        }
    }

    #[test]
    fn unusable_keys_are_left_out() {
        let rsa = Issuer::new().keys()["keys"][0].clone();
        let padded = [&[0][..], &BASE64_URL_SAFE_NO_PAD.decode(rsa["n"].as_str().unwrap()).unwrap()].concat();
        assert!(parse(&[with(rsa.clone(), "n", &BASE64_URL_SAFE_NO_PAD.encode(&padded))]).is_ok());
        assert!(parse(&[with(rsa.clone(), "n", &BASE64_STANDARD.encode(&padded[1..]))]).is_ok());
        let for_operation = |operation: &str| {
            let mut key = example();
            key["key_ops"] = json!([operation]);
            key
        };
        assert!(parse(&[for_operation("verify")]).is_ok());
        let weak = BASE64_URL_SAFE_NO_PAD.encode(&padded[padded.len() - 128..]);
        for unusable in [
            with(rsa.clone(), "n", &weak),
            with(rsa.clone(), "n", "AA"),
            with(rsa.clone(), "e", ""),
            with(rsa, "use", "enc"),
            with(example(), "y", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a1"),
            with(example(), "x", ""),
            with(example(), "crv", "P-384"),
            for_operation("encrypt"),
            json!({ "kty": "OKP", "crv": "X25519", "x": example()["x"] }),
            json!({ "kty": "oct", "k": "c2VjcmV0" }),
            json!([]),
        ] {
            assert!(
                parse(std::slice::from_ref(&unusable)).err().unwrap().contains("no key for signatures"),
                "{unusable}"
            );
            assert_eq!(parse(&[unusable, example()]).ok().unwrap().0.len(), 1);
        }
        assert!(parse(&vec![example(); KEYS_MAX + 1]).is_err());
        for wrong in ["", "[]", "{\"keys\": 1}", &"[".repeat(100_000)] {
            assert!(KeySet::parse(wrong.as_bytes()).is_err());
        }
    }
}

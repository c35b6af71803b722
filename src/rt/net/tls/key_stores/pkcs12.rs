//! PKCS#12 (RFC 7292): the default format of `keytool` since Java 9, and the output of `openssl pkcs12 -export`.

use super::asn1::Element;
use super::passwords::{self, Password, Purpose};
use super::{Entries, KeyStoreError, StoredKey};
use aws_lc_rs::hmac;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::num::NonZeroU32;

const VERSION: u32 = 3;

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";

const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const X509_CERTIFICATE: &str = "1.2.840.113549.1.9.22.1";

/// The attribute of a certificate that belongs to a private key.
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// The attribute with which Java marks a trusted certificate.
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";

pub(super) fn is_pkcs12(bytes: &[u8]) -> bool {
    Element::read(bytes).and_then(|key_store| key_store.at(0)?.number()) == Ok(VERSION)
}

/// Reads a key store. As in Java, the key store's integrity is only checked if there is a password.
pub(super) fn read(bytes: &[u8], password: &Password<'_>) -> Result<Entries, KeyStoreError> {
    let key_store = Element::read(bytes)?;
    let safes = content_of(key_store.at(1)?, password)?;
    if let Some(mac) = key_store.children()?.get(2).filter(|_| !password.text.is_empty()) {
        verify_mac(*mac, &safes, password)?;
    }
    let mut entries = Entries::default();
    for safe in Element::read(&safes)?.children()? {
        for bag in Element::read(&content_of(safe, password)?)?.children()? {
            add_bag(&mut entries, bag)?;
        }
    }
    // `openssl pkcs12 -export -nokeys` marks no certificate as trusted, but its output can only be a trust store.
    if entries.keys.is_empty() && entries.trusted.is_empty() {
        entries.trusted = std::mem::take(&mut entries.chains);
    }
    Ok(entries)
}

/// The plaintext of a `ContentInfo` (RFC 2315, sections 7, 8 and 13).
fn content_of(info: Element<'_>, password: &Password<'_>) -> Result<Vec<u8>, KeyStoreError> {
    let content = info.at(1)?.at(0)?;
    match info.kind()?.as_str() {
        DATA => content.bytes(),
        ENCRYPTED_DATA => {
            let encrypted = content.at(1)?;
            passwords::decrypt(encrypted.at(1)?, &encrypted.at(2)?.bytes()?, password)
        }
        other => Err(KeyStoreError::Unsupported(format!("the content type {other}"))),
    }
}

/// Verifies the `MacData` of a key store (RFC 7292, section 4).
fn verify_mac(mac: Element<'_>, content: &[u8], password: &Password<'_>) -> Result<(), KeyStoreError> {
    let algorithm = match mac.at(0)?.at(0)?.kind()?.as_str() {
        "1.3.14.3.2.26" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "2.16.840.1.101.3.4.2.1" => hmac::HMAC_SHA256,
        "2.16.840.1.101.3.4.2.2" => hmac::HMAC_SHA384,
        "2.16.840.1.101.3.4.2.3" => hmac::HMAC_SHA512,
        "2.16.840.1.101.3.4.2.4" => hmac::HMAC_SHA224,
        other => return Err(KeyStoreError::Unsupported(format!("the integrity check {other}"))),
    };
    let (salt, hash) = (mac.at(1)?.bytes()?, algorithm.digest_algorithm());
    let rounds = mac.at(2).map_or(Ok(NonZeroU32::MIN), |count| password.spend(count))?;
    let key = passwords::derive_pkcs12(hash, Purpose::Mac, password.text, (&salt, rounds), hash.output_len());
    let expected = mac.at(0)?.at(1)?.bytes()?;
    hmac::verify(&hmac::Key::new(algorithm, &key), content, &expected)
        .map_err(|_| KeyStoreError::WrongPassword)
}

/// Adds a `SafeBag`. Java trusts the marked certificates and the certificate of each private key, but not the rest of a
/// key's chain. Trusting more would admit clients that Kafka refuses.
fn add_bag(entries: &mut Entries, bag: Element<'_>) -> Result<(), KeyStoreError> {
    let value = bag.at(1)?.at(0)?;
    match bag.kind()?.as_str() {
        KEY_BAG => entries.keys.push(StoredKey::Plain(PrivateKeyDer::Pkcs8(value.encoded.to_vec().into()))),
        ENCRYPTED_KEY_BAG => entries.keys.push(StoredKey::Encrypted(value.encoded.to_vec())),
        CERTIFICATE_BAG if value.kind()? == X509_CERTIFICATE => {
            let certificate = CertificateDer::from(value.at(1)?.at(0)?.bytes()?);
            let attributes = bag.at(2).and_then(Element::children).unwrap_or_default();
            let has = |wanted: &str| attributes.iter().any(|found| found.kind().is_ok_and(|id| id == wanted));
            if has(TRUSTED_KEY_USAGE) || has(LOCAL_KEY_ID) {
                entries.trusted.push(certificate.clone());
            }
            if !has(TRUSTED_KEY_USAGE) || has(LOCAL_KEY_ID) {
                entries.chains.push(certificate);
            }
        }
        // TLS has no use for secret keys, and lists of revoked certificates aren't supported.
        _ => {}
    }
    Ok(())
}

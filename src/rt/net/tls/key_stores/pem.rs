//! PEM (RFC 7468). The parser of rustls isn't enough: it skips encrypted keys, and it needs the line breaks that a
//! value in a Java properties file has lost.

use super::super::certificate::elements;
use super::cipher::Cipher;
use super::{Entries, KeyStoreError, StoredKey, passwords};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use der::{Reader, SliceReader, Tag, TagNumber, Tagged};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The header that names the cipher and the initialization vector of a traditional key (RFC 1421, section 4.6.1.3).
const CIPHER_HEADER: &str = "DEK-Info:";

/// A key that is encrypted in OpenSSL's traditional way, as by `openssl rsa -aes256` before version 3.
pub(super) struct TraditionalKey {
    /// The value of `CIPHER_HEADER`: `NAME,HEX`.
    cipher: String,
    encrypted: Vec<u8>,
    is_rsa: bool,
}

pub(super) fn is_pem(bytes: &[u8]) -> bool {
    contains(bytes, BEGIN)
}

/// Encodes one section (RFC 7468).
pub(super) fn write(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

pub(super) fn has_private_key(bytes: &[u8]) -> bool {
    contains(bytes, "PRIVATE KEY-----")
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Reads all keys and certificates. Text between the sections, and sections of other kinds, are skipped.
pub(super) fn read(bytes: &[u8]) -> Result<Entries, KeyStoreError> {
    let (text, mut entries) = (ringlog_conf::text::decode(bytes), Entries::default());
    for (label, body) in sections(&text)? {
        let key = match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                entries.trusted.push(decode(body)?.into());
                continue;
            }
            "TRUSTED CERTIFICATE" => {
                entries.trusted.extend(unless_rejected(&decode(body)?)?);
                continue;
            }
            "PRIVATE KEY" => StoredKey::Plain(PrivateKeyDer::Pkcs8(decode(body)?.into())),
            "ENCRYPTED PRIVATE KEY" => StoredKey::Encrypted(decode(body)?),
            "RSA PRIVATE KEY" => traditional_key(body, true)?,
            "EC PRIVATE KEY" => traditional_key(body, false)?,
            _ => continue,
        };
        entries.keys.push(key);
    }
    Ok(entries)
}

/// The certificate of OpenSSL's `TRUSTED CERTIFICATE`, which trust settings follow (`X509_CERT_AUX`). `None` if they
/// reject a use of it, because systems list distrusted authorities in this way.
fn unless_rejected(der: &[u8]) -> der::Result<Option<CertificateDer<'static>>> {
    const REJECTED_USES: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
    let mut reader = SliceReader::new(der)?;
    let certificate = reader.tlv_bytes()?.to_vec();
    let settings = if reader.is_finished() { Vec::new() } else { elements(reader.decode()?)? };
    Ok(settings.iter().all(|setting| setting.tag() != REJECTED_USES).then(|| certificate.into()))
}

/// The label and the body of each section.
fn sections(text: &str) -> Result<Vec<(&str, &str)>, KeyStoreError> {
    let (mut rest, mut found) = (text, Vec::new());
    while let Some((_, after)) = rest.split_once(BEGIN) {
        rest = after;
        // Skip a section that the operator has commented out to stop trusting a CA.
        let line = text[..text.len() - after.len()].rsplit('\n').next().unwrap_or_default().trim_start();
        if ["#", ";", "//"].iter().any(|mark| line.starts_with(mark)) {
            continue;
        }
        let (label, after) = after.split_once(DASHES).ok_or(KeyStoreError::Damaged)?;
        let (body, after) =
            after.split_once(&format!("-----END {label}{DASHES}")).ok_or(KeyStoreError::Damaged)?;
        found.push((label, body));
        rest = after;
    }
    Ok(found)
}

fn decode(body: &str) -> Result<Vec<u8>, KeyStoreError> {
    BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| KeyStoreError::Damaged)
}

fn traditional_key(body: &str, is_rsa: bool) -> Result<StoredKey, KeyStoreError> {
    let Some((_, rest)) = body.split_once(CIPHER_HEADER) else {
        return Ok(StoredKey::Plain(plain_key(decode(body)?, is_rsa)));
    };
    let (cipher, body) = rest.trim_start().split_once(char::is_whitespace).ok_or(KeyStoreError::Damaged)?;
    Ok(StoredKey::Traditional(TraditionalKey { cipher: cipher.to_owned(), encrypted: decode(body)?, is_rsa }))
}

fn plain_key(der: Vec<u8>, is_rsa: bool) -> PrivateKeyDer<'static> {
    if is_rsa { PrivateKeyDer::Pkcs1(der.into()) } else { PrivateKeyDer::Sec1(der.into()) }
}

impl TraditionalKey {
    pub(super) fn decrypt(&self, password: &str) -> Result<PrivateKeyDer<'static>, KeyStoreError> {
        let (name, hex) = self.cipher.split_once(',').ok_or(KeyStoreError::Damaged)?;
        let cipher = match name {
            "AES-128-CBC" => Cipher::Aes128,
            "AES-192-CBC" => Cipher::Aes192,
            "AES-256-CBC" => Cipher::Aes256,
            "DES-CBC" => Cipher::Des,
            "DES-EDE3-CBC" => Cipher::TripleDes,
            other => return Err(KeyStoreError::Unsupported(format!("the cipher {other}"))),
        };
        let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let iv: Vec<u8> =
            (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>().ok_or(KeyStoreError::Damaged)?;
        // The beginning of the initialization vector is also the salt.
        let (key, _) = cipher.derive_with_md5(password, iv.first_chunk().ok_or(KeyStoreError::Damaged)?, 1);
        Ok(plain_key(passwords::checked(cipher.decrypt(&key, &iv, &self.encrypted))?, self.is_rsa))
    }
}

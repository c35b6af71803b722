//! JKS, Java's own format, and the default of `keytool` up to Java 8. All numbers are big-endian. A text has its length
//! in 2 bytes, and a key or a certificate in 4 bytes.
//!
//! ```text
//! store       = magic(4) version(4) count(4) entry* checksum(20)
//! entry       = 1(4) alias time(8) encrypted-key count(4) certificate*
//!             | 2(4) alias time(8) certificate
//! certificate = type-as-text DER
//! ```

use super::passwords::wide;
use super::{Entries, KeyStoreError, StoredKey};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use rustls::pki_types::CertificateDer;

/// The magic number, and the version that Java has written since 1.2.
const HEADER: [u8; 8] = [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2];

const KEY_ENTRY: usize = 1;
const TRUSTED_ENTRY: usize = 2;

/// The format's constant between the password and the content in the checksum's input.
const CHECKSUM_PHRASE: &[u8] = b"Mighty Aphrodite";

pub(super) fn is_jks(bytes: &[u8]) -> bool {
    bytes.starts_with(&HEADER)
}

/// Whether a key store has the format JCEKS, a variant of JKS for secret keys.
pub(super) fn is_jceks(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0xce; 4])
}

/// Reads a key store. As in Java, the key store's integrity is only checked if there is a password.
pub(super) fn read(bytes: &[u8], password: &str) -> Result<Entries, KeyStoreError> {
    let (content, checksum) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(KeyStoreError::Damaged)?;
    let mut fields = Fields(content);
    fields.take(HEADER.len())?;
    let mut entries = Entries::default();
    for _ in 0..fields.number(4)? {
        let (kind, _alias, _time) = (fields.number(4)?, fields.sized(2)?, fields.take(8)?);
        match kind {
            TRUSTED_ENTRY => entries.trusted.push(fields.certificate()?),
            KEY_ENTRY => {
                entries.keys.push(StoredKey::Encrypted(fields.sized(4)?.to_vec()));
                let first = entries.chains.len();
                for _ in 0..fields.number(4)? {
                    entries.chains.push(fields.certificate()?);
                }
                // Java trusts the certificate of a private key, but not the rest of its chain.
                entries.trusted.extend(entries.chains.get(first).cloned());
            }
            _ => return Err(KeyStoreError::Damaged),
        }
    }
    let is_intact = password.is_empty() || sha1(&[&wide(password), CHECKSUM_PHRASE, content]) == checksum;
    if is_intact { Ok(entries) } else { Err(KeyStoreError::WrongPassword) }
}

/// Decrypts a private key, which is stored between a salt and a checksum. The key stream is a chain of SHA-1 hashes
/// that begins with the salt. `None` if the password is wrong.
pub(super) fn decrypt_key(stored: &[u8], password: &str) -> Option<Vec<u8>> {
    let (salt, rest) = stored.split_first_chunk::<SHA1_OUTPUT_LEN>()?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;
    let (password, mut stream, mut key) = (wide(password), salt.to_vec(), Vec::new());
    for block in encrypted.chunks(SHA1_OUTPUT_LEN) {
        stream = sha1(&[&password, &stream]);
        key.extend(block.iter().zip(&stream).map(|(byte, mask)| byte ^ mask));
    }
    (sha1(&[&password, &key]) == checksum).then_some(key)
}

fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, &parts.concat()).as_ref().to_vec()
}

/// The unread part of a key store.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], KeyStoreError> {
        self.0.split_off(..length).ok_or(KeyStoreError::Damaged)
    }

    fn number(&mut self, width: usize) -> Result<usize, KeyStoreError> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a field that begins with its length, in `width` bytes.
    fn sized(&mut self, width: usize) -> Result<&'a [u8], KeyStoreError> {
        let length = self.number(width)?;
        self.take(length)
    }

    fn certificate(&mut self) -> Result<CertificateDer<'static>, KeyStoreError> {
        let (_type, der) = (self.sized(2)?, self.sized(4)?);
        Ok(der.to_vec().into())
    }
}

//! Decrypts with a password. These are the defaults of the usual tools:
//!
//! | scheme | used by |
//! |---|---|
//! | PBES2 with PBKDF2 and AES (RFC 8018) | OpenSSL 3; `keytool` since Java 8u301, 11.0.12 and 17 |
//! | SHA-1 with triple DES and RC2 (RFC 7292) | PKCS#12 files of OpenSSL 1.1 and of older versions of Java |
//! | PBES1 with MD5 and DES (RFC 8018) | `openssl pkcs8` before version 1.1 |
//! | Sun's key protector | JKS |

use super::asn1::Element;
use super::cipher::Cipher;
use super::{KeyStoreError, jks};
use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY};
use aws_lc_rs::pbkdf2;
use der::Tag;
use std::cell::Cell;
use std::num::NonZeroU32;

/// Maximum number of iterations of all key derivations in one store. A damaged store must not delay a start for hours.
/// Java allows 5 million each for the integrity check, the certificates and the key.
pub(super) const ROUNDS_MAX: u32 = 15_000_000;

/// A password, and the iterations of key derivations that may still be spent on it.
pub(super) struct Password<'a> {
    pub(super) text: &'a str,
    rounds_left: Cell<u32>,
}

impl<'a> Password<'a> {
    pub(super) fn new(text: &'a str, rounds_max: u32) -> Self {
        Password { text, rounds_left: Cell::new(rounds_max) }
    }

    /// Reads the number of iterations of a key derivation, and subtracts it from those that are left.
    pub(super) fn spend(&self, count: Element<'_>) -> Result<NonZeroU32, KeyStoreError> {
        let rounds = NonZeroU32::new(count.number()?).ok_or(KeyStoreError::Damaged)?;
        let too_many = || KeyStoreError::Unsupported(format!("more than {ROUNDS_MAX} iterations"));
        self.rounds_left.set(self.rounds_left.get().checked_sub(rounds.get()).ok_or_else(too_many)?);
        Ok(rounds)
    }

    fn salt_and_rounds(&self, parameters: Element<'_>) -> Result<(Vec<u8>, NonZeroU32), KeyStoreError> {
        Ok((parameters.at(0)?.bytes()?, self.spend(parameters.at(1)?)?))
    }
}

/// What the key derivation of PKCS#12 produces (RFC 7292, appendix B.3).
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Key = 1,
    InitializationVector = 2,
    Mac = 3,
}

/// Decrypts an ASN.1 sequence. `algorithm` is the `AlgorithmIdentifier` of the scheme.
pub(super) fn decrypt(
    algorithm: Element<'_>,
    encrypted: &[u8],
    password: &Password<'_>,
) -> Result<Vec<u8>, KeyStoreError> {
    let pkcs12 = |cipher: Cipher| {
        let (salt, rounds) = password.salt_and_rounds(algorithm.at(1)?)?;
        let derive = |purpose, length| {
            derive_pkcs12(&SHA1_FOR_LEGACY_USE_ONLY, purpose, password.text, (&salt, rounds), length)
        };
        let (key_bytes, iv_bytes) = cipher.sizes();
        let (key, iv) = (derive(Purpose::Key, key_bytes), derive(Purpose::InitializationVector, iv_bytes));
        Ok::<_, KeyStoreError>(cipher.decrypt(&key, &iv, encrypted))
    };
    checked(match algorithm.kind()?.as_str() {
        "1.2.840.113549.1.5.13" => decrypt_pbes2(algorithm.at(1)?, encrypted, password)?,
        "1.2.840.113549.1.12.1.3" => pkcs12(Cipher::TripleDes)?,
        "1.2.840.113549.1.12.1.5" => pkcs12(Cipher::Rc2With128Bits)?,
        "1.2.840.113549.1.12.1.6" => pkcs12(Cipher::Rc2With40Bits)?,
        "1.2.840.113549.1.5.3" => {
            let (salt, rounds) = password.salt_and_rounds(algorithm.at(1)?)?;
            let salt = salt.try_into().map_err(|_| KeyStoreError::Damaged)?;
            let (key, iv) = Cipher::Des.derive_with_md5(password.text, &salt, rounds.get());
            Cipher::Des.decrypt(&key, &iv, encrypted)
        }
        "1.3.6.1.4.1.42.2.17.1.1" => jks::decrypt_key(encrypted, password.text),
        other => return Err(KeyStoreError::Unsupported(format!("the encryption scheme {other}"))),
    })
}

/// Checks that the plaintext is one ASN.1 sequence, because one wrong password in 256 results in valid padding.
pub(super) fn checked(plain: Option<Vec<u8>>) -> Result<Vec<u8>, KeyStoreError> {
    let is_sequence = |plain: &Vec<u8>| {
        Element::read(plain).is_ok_and(|all| all.tag() == Tag::Sequence && all.encoded.len() == plain.len())
    };
    plain.filter(is_sequence).ok_or(KeyStoreError::WrongPassword)
}

/// RFC 8018, section 6.2.2 and appendix A.2.
fn decrypt_pbes2(
    parameters: Element<'_>,
    encrypted: &[u8],
    password: &Password<'_>,
) -> Result<Option<Vec<u8>>, KeyStoreError> {
    let (derivation, encryption) = (parameters.at(0)?, parameters.at(1)?);
    let unsupported = |what: &str, id: &str| Err(KeyStoreError::Unsupported(format!("the {what} {id}")));
    match derivation.kind()?.as_str() {
        "1.2.840.113549.1.5.12" => {}
        "1.3.6.1.4.1.11591.4.11" => return unsupported("key derivation", "scrypt"),
        other => return unsupported("key derivation", other),
    }
    let cipher = match encryption.kind()?.as_str() {
        "2.16.840.1.101.3.4.1.2" => Cipher::Aes128,
        "2.16.840.1.101.3.4.1.22" => Cipher::Aes192,
        "2.16.840.1.101.3.4.1.42" => Cipher::Aes256,
        "1.2.840.113549.3.7" => Cipher::TripleDes,
        other => return unsupported("cipher", other),
    };
    // The salt and the rounds may be followed by the key's length, and by the hash function unless it is SHA-1.
    let named = derivation.at(1)?.children()?.into_iter().skip(2).find(|field| field.tag() == Tag::Sequence);
    let function = match named.map(Element::kind).transpose()?.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return unsupported("hash function", other),
    };
    let (salt, rounds) = password.salt_and_rounds(derivation.at(1)?)?;
    let mut key = vec![0; cipher.sizes().0];
    pbkdf2::derive(function, rounds, &salt, password.text.as_bytes(), &mut key);
    Ok(cipher.decrypt(&key, &encryption.at(1)?.bytes()?, encrypted))
}

/// A password in the encoding of JKS and PKCS#12: UTF-16, big-endian.
pub(super) fn wide(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// The key derivation of RFC 7292, appendix B.2.
pub(super) fn derive_pkcs12(
    hash: &'static digest::Algorithm,
    purpose: Purpose,
    password: &str,
    (salt, rounds): (&[u8], NonZeroU32),
    length: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let fill_blocks = |bytes: &[u8]| -> Vec<u8> {
        bytes.iter().copied().cycle().take(bytes.len().next_multiple_of(block)).collect()
    };
    let password = wide(&format!("{password}\0"));
    let mut input = [vec![purpose as u8; block], fill_blocks(salt), fill_blocks(&password)].concat();
    let mut derived = Vec::new();
    while derived.len() < length {
        let mut hashed = digest::digest(hash, &input);
        for _ in 1..rounds.get() {
            hashed = digest::digest(hash, hashed.as_ref());
        }
        derived.extend_from_slice(hashed.as_ref());
        // Each block after the first is a big-endian number, to which the repeated hash and 1 are added.
        let addend = fill_blocks(hashed.as_ref());
        for number in input[block..].chunks_mut(block) {
            let mut carry = 1;
            for (digit, added) in number.iter_mut().zip(&addend).rev() {
                [carry, *digit] = (u16::from(*digit) + u16::from(*added) + u16::from(carry)).to_be_bytes();
            }
        }
    }
    derived.truncate(length);
    derived
}

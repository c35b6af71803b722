//! Key stores and trust stores in the formats that Kafka installations have: PEM, PKCS#12 and JKS
//! (`docs/internals/design/security.md`). The format is recognised by the content.
//!
//! | file | duty |
//! |---|---|
//! | `pem`, `pkcs12`, `jks` | the formats |
//! | `passwords`, `cipher` | decryption with a password; the ciphers of AWS-LC |
//! | `chain` | which certificate belongs to the private key, and which others are sent with it |
//! | `asn1` | reading nested ASN.1 values |

mod asn1;
mod chain;
mod cipher;
mod jks;
mod passwords;
mod pem;
mod pkcs12;
#[cfg(test)]
mod tests;

use super::certificate::CertificateFields;
use crate::private_file::read_private_file;
use passwords::{Password, ROUNDS_MAX};
use ringlog_conf::{KeyStoreSettings, KeyStoreSource, Secret};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::path::Path;
use std::sync::Arc;

/// Maximum size of a file with a private key.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

const JCEKS: &str =
    "the format JCEKS isn't supported; convert it with `keytool -importkeystore -deststoretype PKCS12`";

const UNKNOWN_FORMAT: &str = "it isn't a complete file in the format PEM, PKCS12 or JKS; if it is a single \
                              certificate, convert it with `openssl x509 -inform DER`";

/// The content of a key store or a trust store, not yet decoded. Comparing two stores shows whether the files have
/// changed.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyStore {
    settings: KeyStoreSettings,
    bytes: Vec<u8>,
    /// The PEM text of the separate private key; empty if the settings name no separate key.
    key_bytes: Vec<u8>,
    /// Maximum number of iterations of the key derivations, once for the key store and once for its private keys.
    rounds_max: u32,
}

/// The decoded content of a key store.
#[derive(Default)]
struct Entries {
    keys: Vec<StoredKey>,
    /// The certificates that are stored with a private key.
    chains: Vec<CertificateDer<'static>>,
    /// The certificates that count if the key store is used as a trust store.
    trusted: Vec<CertificateDer<'static>>,
}

/// A private key. Keys are decrypted on demand, because a trust store may have keys whose passwords aren't known.
enum StoredKey {
    Plain(PrivateKeyDer<'static>),
    /// An `EncryptedPrivateKeyInfo` (RFC 5958, section 3).
    Encrypted(Vec<u8>),
    Traditional(pem::TraditionalKey),
}

/// Why a key store can't be decoded.
#[derive(Debug, PartialEq, Eq)]
enum KeyStoreError {
    Damaged,
    WrongPassword,
    /// The key store uses this algorithm or format, which isn't implemented.
    Unsupported(String),
}

const NO_CERTIFICATE: &str =
    "there is no certificate in it, except those that are commented out or marked as rejected";

impl From<der::Error> for KeyStoreError {
    fn from(_: der::Error) -> Self {
        KeyStoreError::Damaged
    }
}

impl KeyStore {
    /// Reads the files of a key store. A file that may have a private key must be private, even if it is encrypted:
    /// whoever can read the file can try out passwords.
    ///
    /// # Errors
    /// A message for the operator: a file can't be read, or isn't private.
    pub fn read_key_store(settings: &KeyStoreSettings) -> Result<Self, String> {
        let mut bytes = read(&settings.source, false)?;
        if !pem::is_pem(&bytes) || pem::has_private_key(&bytes) {
            bytes = read(&settings.source, true)?;
        }
        let key_bytes = settings.key.as_ref().map(|key| read(key, true)).transpose()?;
        Ok(KeyStore {
            settings: settings.clone(),
            bytes,
            key_bytes: key_bytes.unwrap_or_default(),
            rounds_max: ROUNDS_MAX,
        })
    }

    /// Reads the file of a trust store.
    ///
    /// # Errors
    /// A message for the operator: the file can't be read.
    pub fn read_trust_store(settings: &KeyStoreSettings) -> Result<Self, String> {
        let bytes = read(&settings.source, false)?;
        Ok(KeyStore { settings: settings.clone(), bytes, key_bytes: Vec::new(), rounds_max: ROUNDS_MAX })
    }

    /// A key store without a password. `name` is for error messages.
    #[must_use]
    pub fn from_bytes(name: &str, bytes: Vec<u8>) -> Self {
        KeyStore {
            settings: KeyStoreSettings::file(name),
            bytes,
            key_bytes: Vec::new(),
            rounds_max: ROUNDS_MAX,
        }
    }

    /// Decodes any bytes as a key store, with few iterations, for the fuzzer. Returns the length of the key's chain.
    ///
    /// # Errors
    /// A message for the operator: the key store is invalid.
    pub fn try_out(
        bytes: &[u8],
        password: &str,
        key_password: &str,
        rounds_max: u32,
    ) -> Result<usize, String> {
        let mut key_store = KeyStore { rounds_max, ..KeyStore::from_bytes("input", bytes.to_vec()) };
        key_store.settings.password = Secret::new(password);
        key_store.settings.key_password = Secret::new(key_password);
        key_store.certified_key().map(|own| own.cert.len())
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether this trust store and `other` have a certificate in common.
    ///
    /// # Errors
    /// One of the stores is invalid.
    pub fn shares_certificates(&self, other: &KeyStore) -> Result<bool, String> {
        let (own, theirs) = (self.trusted()?, other.trusted()?);
        Ok(own.iter().any(|certificate| theirs.contains(certificate)))
    }

    /// The beginning and the end of this key store's own certificate, in seconds since 1970. `None` if the key store is
    /// invalid.
    #[must_use]
    pub fn certificate_validity(&self) -> Option<(i64, i64)> {
        let own = self.certified_key().ok()?;
        let fields = CertificateFields::read(own.cert.first()?).ok()?;
        // A beginning before 1970 can't be decoded.
        let [begin, end] = [fields.not_before().unwrap_or_default(), fields.not_after().ok()?];
        Some((i64::try_from(begin.as_secs()).ok()?, i64::try_from(end.as_secs()).ok()?))
    }

    /// Whether this key store's certificate is valid for a host, by the rule of current clients.
    #[must_use]
    pub fn names_host(&self, host: &str) -> bool {
        let check = || {
            let (own, host) = (self.certified_key().ok()?, host.trim_matches(['[', ']']).try_into().ok()?);
            webpki::EndEntityCert::try_from(own.cert.first()?)
                .ok()?
                .verify_is_valid_for_subject_name(&host)
                .ok()
        };
        check().is_some()
    }

    /// The authorities that this machine trusts, as a trust store. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
    #[must_use]
    pub fn of_machine() -> Self {
        let mut all = rustls_native_certs::load_native_certs().certs;
        all.retain(|it| super::trust::TrustStore::of(vec![it.clone()], "this machine").is_ok());
        let pem = String::from_iter(all.iter().map(|it| pem::write("CERTIFICATE", it)));
        KeyStore::from_bytes("this machine's certificate authorities", pem.into_bytes())
    }

    /// The path or the setting from which the key store comes.
    pub(super) fn name(&self) -> &str {
        self.settings.source.name()
    }

    pub(crate) fn problem(&self, why: &str) -> String {
        format!("{}: {why}", self.name())
    }

    /// The certificates of this trust store.
    pub(crate) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let Entries { trusted, .. } = self.entries()?;
        if trusted.is_empty() { Err(self.problem(NO_CERTIFICATE)) } else { Ok(trusted) }
    }

    pub(super) fn trusted_as_pem(&self) -> Result<String, String> {
        Ok(self.trusted()?.iter().map(|certificate| pem::write("CERTIFICATE", certificate)).collect())
    }

    /// The result of `certified_key` as PEM, with the private key not encrypted.
    pub(super) fn identity_as_pem(&self) -> Result<String, String> {
        let (own, (keys, _)) = (self.certified_key()?, self.keys_and_certificates()?);
        let fits =
            |key: &PrivateKeyDer<'_>| chain::certified_key(vec![key.clone_key()], &own.cert[..1]).is_ok();
        let key = keys.into_iter().find(fits).expect("`certified_key` has chosen one of the keys");
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let chain = own.cert.iter().map(|certificate| pem::write("CERTIFICATE", certificate));
        Ok(chain.chain([pem::write(label, key.secret_der())]).collect())
    }

    /// The private key of this key store, with its certificate first and the issuers after it.
    pub(super) fn certified_key(&self) -> Result<CertifiedKey, String> {
        let (keys, certificates) = self.keys_and_certificates()?;
        let key_source = self.settings.key.as_ref().unwrap_or(&self.settings.source).name();
        chain::certified_key(keys, &certificates).map_err(|why| format!("{key_source}: {why}"))
    }

    /// The decrypted keys of this key store, and all its certificates. Neither list is empty.
    fn keys_and_certificates(
        &self,
    ) -> Result<(Vec<PrivateKeyDer<'static>>, Vec<CertificateDer<'static>>), String> {
        let Entries { mut keys, mut chains, trusted } = self.entries()?;
        chains.extend(trusted);
        if chains.is_empty() {
            return Err(self.problem(NO_CERTIFICATE));
        }
        let KeyStoreSettings { prefix, source, key, password, key_password, .. } = &self.settings;
        let key_setting = |name: &str| format!("{}.{name}", prefix.trim_end_matches("store"));
        let key_source = key.as_ref().unwrap_or(source).name();
        let key_problem = |error| match password.is_some() && key_password.is_none() {
            true if error == KeyStoreError::WrongPassword => format!(
                "{key_source}: the private key has a password of its own; set {}",
                key_setting("password")
            ),
            _ => explain(error, key_source, &key_setting("password"), key_password.is_some()),
        };
        keys.extend(pem::read(&self.key_bytes).map_err(key_problem)?.keys);
        if keys.is_empty() {
            let advice = format!("if the key has a file of its own, set {}", key_setting("location"));
            let advice = if key.is_some() { "the key must be in PEM format" } else { &advice };
            return Err(format!("{key_source}: there is no private key in it; {advice}"));
        }
        let password = Password::new(text_of(key_password.as_ref().or(password.as_ref())), self.rounds_max);
        let keys: Result<Vec<_>, _> = keys.into_iter().map(|key| key.decrypt(&password)).collect();
        Ok((keys.map_err(key_problem)?, chains))
    }

    /// Like `certified_key`, in the form that a configuration of rustls takes.
    pub(super) fn resolver(&self) -> Result<Arc<SingleCertAndKey>, String> {
        Ok(Arc::new(self.certified_key()?.into()))
    }

    fn entries(&self) -> Result<Entries, String> {
        let KeyStoreSettings { prefix, source, is_pem, password, .. } = &self.settings;
        let (bytes, text) = (&self.bytes[..], text_of(password.as_ref()));
        let (format, entries) = match bytes {
            _ if jks::is_jks(bytes) => ("JKS", jks::read(bytes, text)),
            _ if pem::is_pem(bytes) => ("PEM", pem::read(bytes)),
            _ if pkcs12::is_pkcs12(bytes) => {
                ("PKCS12", pkcs12::read(bytes, &Password::new(text, self.rounds_max)))
            }
            _ if jks::is_jceks(bytes) => return Err(self.problem(JCEKS)),
            _ => return Err(self.problem(UNKNOWN_FORMAT)),
        };
        if is_pem.is_some_and(|is_pem| is_pem != (format == "PEM")) {
            return Err(
                self.problem(&format!("its format is {format}; set {prefix}.type to that, or remove it"))
            );
        }
        entries
            .map_err(|error| explain(error, source.name(), &format!("{prefix}.password"), password.is_some()))
    }
}

impl StoredKey {
    fn decrypt(self, password: &Password<'_>) -> Result<PrivateKeyDer<'static>, KeyStoreError> {
        match self {
            StoredKey::Plain(key) => Ok(key),
            StoredKey::Traditional(key) => key.decrypt(password.text),
            StoredKey::Encrypted(bytes) => {
                let info = asn1::Element::read(&bytes)?;
                Ok(PrivateKeyDer::Pkcs8(
                    passwords::decrypt(info.at(0)?, &info.at(1)?.bytes()?, password)?.into(),
                ))
            }
        }
    }
}

fn text_of(password: Option<&Secret>) -> &str {
    password.map_or("", Secret::as_str)
}

/// The message for an error in `file`. `setting` names the setting for the file's password, and `is_set` says whether
/// that setting has a value.
fn explain(error: KeyStoreError, file: &str, setting: &str, is_set: bool) -> String {
    match error {
        KeyStoreError::Damaged => format!("{file}: it is damaged or incomplete"),
        KeyStoreError::WrongPassword if is_set => {
            format!("{file}: {setting} is wrong, or the file is damaged")
        }
        KeyStoreError::WrongPassword => format!("{file}: it is encrypted; set {setting}"),
        KeyStoreError::Unsupported(what) => format!(
            "{file}: it uses {what}, which isn't supported; write it again with the defaults of `keytool \
             -importkeystore`, `openssl pkcs12 -export` or `openssl pkcs8 -topk8`"
        ),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "stores are read at the start and by helper threads, never by a shard"
)]
fn read(source: &KeyStoreSource, is_private: bool) -> Result<Vec<u8>, String> {
    match source {
        KeyStoreSource::Text { text, .. } => Ok(text.as_bytes().to_vec()),
        KeyStoreSource::File(path) if is_private => read_private_file(Path::new(path), KEY_FILE_BYTES_MAX),
        KeyStoreSource::File(path) => std::fs::read(path).map_err(|error| format!("{path}: {error}")),
    }
}

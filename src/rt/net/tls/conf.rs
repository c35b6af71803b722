//! The TLS configuration of a listener: its private key, its certificate, and the CAs for client certificates.

use super::trust::{ClientRule, TrustStore};
use super::verifier::Verifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite as suites, default_provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{Error, InconsistentKeys, SupportedCipherSuite, SupportedProtocolVersion};
use std::sync::Arc;

/// The ciphers, the preferred ones first. Most clients would choose AES-256, which takes a fifth more time than AES-128
/// and makes no practical difference to security.
const CIPHER_SUITES: [SupportedCipherSuite; 9] = [
    suites::TLS13_AES_128_GCM_SHA256,
    suites::TLS13_AES_256_GCM_SHA384,
    suites::TLS13_CHACHA20_POLY1305_SHA256,
    suites::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    suites::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    suites::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    suites::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    suites::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    suites::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// A file with certificates or keys, in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFile {
    /// The file's path, for error messages.
    pub path: String,
    pub bytes: Vec<u8>,
}

/// The files and settings from which a listener's TLS configuration is built.
#[derive(Clone, Copy)]
pub struct TlsSources<'a> {
    /// The private key and its certificate chain, in any order.
    pub key_store: &'a PemFile,
    /// The CAs that must have issued the clients' certificates; `None` if clients don't use certificates.
    pub trust_store: Option<&'a PemFile>,
    /// Whether every client needs a certificate.
    pub requires_certificate: bool,
    /// Whether TLS 1.2 (first) and TLS 1.3 (second) are accepted.
    pub versions: (bool, bool),
}

/// A validated TLS configuration of a listener. Clones share the configuration and its cache of resumable sessions.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    config: Arc<ServerConfig>,
    is_optional: bool,
}

impl TlsConfig {
    /// Builds the configuration, and validates the certificates and keys.
    ///
    /// # Errors
    /// A message for the operator that says which certificate or key is invalid.
    pub fn new(sources: &TlsSources) -> Result<Self, String> {
        let provider = provider();
        let (chain, key) = (sources.key_store.certificates()?, sources.key_store.private_key()?);
        let (with_12, with_13) = sources.versions;
        let versions: &[&SupportedProtocolVersion] = match (with_12, with_13) {
            (true, true) => &[&TLS13, &TLS12],
            (true, false) => &[&TLS12],
            _ => &[&TLS13],
        };
        let builder = ServerConfig::builder_with_provider(provider.clone());
        let builder = builder.with_protocol_versions(versions).map_err(|error| error.to_string())?;
        let builder = match sources.trust_store {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let verifier = client_verifier(file, sources.requires_certificate, provider)?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let mut config =
            builder.with_single_cert(chain, key).map_err(|error| sources.key_store.key_problem(error))?;
        config.ignore_client_order = true;
        Ok(TlsConfig::from_server_config(config, false))
    }

    /// Returns this configuration with kernel TLS turned on, for kernels that support it.
    #[must_use]
    pub fn in_kernel(mut self) -> Self {
        Arc::make_mut(&mut self.config).enable_secret_extraction = true;
        self
    }

    pub(super) fn uses_kernel(&self) -> bool {
        self.config.enable_secret_extraction
    }

    /// The rustls configuration, for a server that drives rustls itself.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Wraps a rustls configuration. With `is_optional`, peers may connect without TLS.
    pub(crate) fn from_server_config(config: ServerConfig, is_optional: bool) -> Self {
        TlsConfig { config: Arc::new(config), is_optional }
    }

    pub(crate) fn is_optional(&self) -> bool {
        self.is_optional
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { cipher_suites: CIPHER_SUITES.to_vec(), ..default_provider() })
}

impl PemFile {
    pub(crate) fn problem(&self, why: &str) -> String {
        format!("{}: {why}", self.path)
    }

    /// Whether this file and `other` have a certificate in common.
    ///
    /// # Errors
    /// One of them isn't a valid PEM file.
    pub fn shares_certificates(&self, other: &PemFile) -> Result<bool, String> {
        let (own, theirs) = (self.certificates()?, other.certificates()?);
        Ok(own.iter().any(|certificate| theirs.contains(certificate)))
    }

    /// Converts an error about this file's key or certificates to a message for the operator.
    pub(crate) fn key_problem(&self, error: Error) -> String {
        self.problem(&match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                "the private key doesn't belong to the first certificate".to_owned()
            }
            Error::InvalidCertificate(why) => format!("the first certificate can't be used: {why}"),
            other => other.to_string(),
        })
    }

    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found = CertificateDer::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>();
        let found = found.map_err(|error| self.problem(&format!("not a valid PEM file: {error}")))?;
        if found.is_empty() { Err(self.problem("there is no certificate in it")) } else { Ok(found) }
    }

    pub(crate) fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        // "ENCRYPTED" appears in the PEM label of an encrypted PKCS #8 key, and in a header of the older formats.
        let is_encrypted = self.bytes.windows(9).any(|word| word == b"ENCRYPTED");
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|_| {
            self.problem(match is_encrypted {
                true => "the private key is encrypted; `openssl pkey` writes it without a password",
                false => "there is no private key in it",
            })
        })
    }
}

fn client_verifier(
    file: &PemFile,
    requires_certificate: bool,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let (trust, algorithms) = (TrustStore::read(file)?, provider.signature_verification_algorithms);
    let builder = WebPkiClientVerifier::builder_with_provider(trust.authorities(), provider);
    // Java and Go clients send a certificate only if the broker lists its issuer in the handshake.
    let builder = builder.add_root_hint_subjects(trust.subjects());
    let builder = if requires_certificate { builder } else { builder.allow_unauthenticated() };
    let webpki = builder.build().map_err(|error| file.problem(&error.to_string()))?;
    Ok(Arc::new(Verifier { rule: ClientRule { webpki, trust }, algorithms }))
}

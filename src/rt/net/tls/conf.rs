//! The TLS configuration of a listener: its private key, its certificate, and the CAs for client certificates.

use super::key_stores::KeyStore;
use super::trust::{ClientRule, TrustStore};
use super::verifier::Verifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite as suites, default_provider};
use rustls::server::ServerConfig;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};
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

/// The files and settings from which a listener's TLS configuration is built.
#[derive(Clone, Copy)]
pub struct TlsSources<'a> {
    /// The private key and its certificate chain, in any order.
    pub key_store: &'a KeyStore,
    /// The CAs that must have issued the clients' certificates; `None` if clients don't use certificates.
    pub trust_store: Option<&'a KeyStore>,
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
        let own = sources.key_store.resolver()?;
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
            Some(trust_store) => {
                let rule = ClientRule::new(TrustStore::read(trust_store)?, sources.requires_certificate);
                let algorithms = provider.signature_verification_algorithms;
                builder.with_client_cert_verifier(Arc::new(Verifier { rule, algorithms }))
            }
        };
        let mut config = builder.with_cert_resolver(own);
        config.ignore_client_order = true;
        Ok(TlsConfig::from_server_config(config, false))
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
    let provider = CryptoProvider { cipher_suites: CIPHER_SUITES.to_vec(), ..default_provider() };
    // AWS-LC collects entropy for 30 to 60 ms when a process first asks for random bytes. Without this call, a shard
    // would stall that long in its first handshake. A failure would show in the handshake too.
    let _ = provider.secure_random.fill(&mut [0]);
    Arc::new(provider)
}

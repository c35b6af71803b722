//! The TLS configuration of outgoing connections: the trusted CAs, and the client's own certificate.

use super::conf::provider;
use super::key_stores::KeyStore;
use super::trust::TrustStore;
use super::verifier::{CertificateRule, PeerCertificate, Verifier};
use ringlog_base::ClientTls;
use rustls::Error;
use rustls::SupportedProtocolVersion;
use rustls::client::{ClientConfig, verify_server_name};
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use std::sync::Arc;
use webpki::KeyUsage;

/// The files from which a client's TLS configuration is built.
#[derive(Clone, Copy)]
pub struct TlsClientSources<'a> {
    /// The CAs that must have issued the servers' certificates, or the servers' certificates themselves.
    pub trust_store: &'a KeyStore,
    /// The private key and its certificate chain, in any order; `None` if servers don't require a client certificate.
    pub key_store: Option<&'a KeyStore>,
    /// Whether a server's certificate has to name the host.
    pub verifies_host: bool,
}

impl TlsClientSources<'_> {
    /// Decrypts the stores, and converts them to PEM. Of the key store, only the key that is used and its chain remain.
    ///
    /// # Errors
    /// As for `TlsClientConfig::new`.
    pub fn to_pem(&self) -> Result<ClientTls, String> {
        let identity = self.key_store.map(KeyStore::identity_as_pem).transpose()?.unwrap_or_default();
        Ok(ClientTls {
            trusted: self.trust_store.trusted_as_pem()?,
            identity,
            verifies_host: self.verifies_host,
        })
    }
}

/// A validated TLS client configuration. Clones share the configuration and its cache of resumable sessions.
#[derive(Clone, Debug)]
pub struct TlsClientConfig(Arc<ClientConfig>);

impl TlsClientConfig {
    /// Builds the configuration, and validates the certificates and keys.
    ///
    /// # Errors
    /// A message for the operator that says which certificate or key is invalid.
    pub fn new(sources: &TlsClientSources) -> Result<Self, String> {
        Self::with_versions(sources, rustls::DEFAULT_VERSIONS)
    }

    /// Like `new`, for a client that refuses TLS 1.2.
    ///
    /// # Errors
    /// As for `new`.
    pub fn only_tls_1_3(sources: &TlsClientSources) -> Result<Self, String> {
        Self::with_versions(sources, &[&rustls::version::TLS13])
    }

    fn with_versions(
        sources: &TlsClientSources,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<Self, String> {
        let rule = ServerRule {
            trust: TrustStore::read(sources.trust_store)?,
            verifies_host: sources.verifies_host,
        };
        Self::build(rule, sources.key_store, versions)
    }

    pub(crate) fn trusting(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let rule =
            ServerRule { trust: TrustStore::of(certificates, "the trust store")?, verifies_host: true };
        Self::build(rule, None, rustls::DEFAULT_VERSIONS)
    }

    fn build(
        rule: ServerRule,
        key_store: Option<&KeyStore>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<Self, String> {
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(versions).map_err(|error| error.to_string())?;
        let builder =
            builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { rule, algorithms }));
        let config = match key_store {
            None => builder.with_no_client_auth(),
            Some(key_store) => builder.with_client_cert_resolver(key_store.resolver()?),
        };
        Ok(TlsClientConfig::from_client_config(config))
    }

    pub(crate) fn from_pem(
        ClientTls { trusted, identity, verifies_host }: &ClientTls,
    ) -> Result<Self, String> {
        let from_pem = |name, pem: &String| KeyStore::from_bytes(name, pem.clone().into_bytes());
        let key_store = (!identity.is_empty()).then(|| from_pem("the key store", identity));
        Self::new(&TlsClientSources {
            trust_store: &from_pem("the trust store", trusted),
            key_store: key_store.as_ref(),
            verifies_host: *verifies_host,
        })
    }

    pub(crate) fn from_client_config(config: ClientConfig) -> Self {
        TlsClientConfig(Arc::new(config))
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0)
    }
}

/// Accepts the certificates of servers that the trust store allows.
#[derive(Debug)]
struct ServerRule {
    trust: TrustStore,
    verifies_host: bool,
}

impl CertificateRule for ServerRule {
    fn check(&self, peer: &PeerCertificate) -> Result<(), Error> {
        self.trust.verify(peer, KeyUsage::server_auth())?;
        match peer.host {
            Some(host) if self.verifies_host => {
                verify_server_name(&ParsedCertificate::try_from(peer.readable())?, host)
            }
            _ => Ok(()),
        }
    }
}

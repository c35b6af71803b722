//! TLS between the nodes of a cluster. Both ends of a connection present a certificate, which must be issued by a CA in
//! the trust store and contain the name of a node. So a client can't act as a node, even with a certificate from the
//! same CA.
//!
//! Session resumption is disabled: connections are few and long-lived, and every new connection should verify the
//! certificate again.

use super::client_conf::TlsClientConfig;
use super::conf::{TlsConfig, provider};
use super::errors::certificate_problem;
use super::key_stores::KeyStore;
use super::refusals::NEW_NAMES;
use super::trust::TrustStore;
use super::verifier::{CertificateRule, PeerCertificate, Verifier};
use rustls::client::Resumption;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, OtherError, ServerConfig};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage};

/// Maximum number of a refused certificate's names that an error message lists.
const NAMES_TOLD_MAX: usize = 5;

/// The files and settings from which the TLS configuration between nodes is built.
#[derive(Clone, Copy)]
pub struct PeerTlsSources<'a> {
    /// This node's private key and its certificate chain, in any order.
    pub key_store: &'a KeyStore,
    /// The CAs that issue the nodes' certificates.
    pub trust_store: &'a KeyStore,
    /// The allowed node names: host names, addresses, `*.DOMAIN` for all names one level below a domain, or `*` if the
    /// CAs issue certificates only to nodes.
    pub names: &'a [String],
    /// Whether nodes without TLS are rejected.
    pub is_required: bool,
}

/// A validated TLS configuration for both incoming and outgoing connections between nodes.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// The configuration for incoming connections from other nodes.
    pub called: TlsConfig,
    /// The configuration for connections that this node opens.
    pub caller: TlsClientConfig,
}

impl PeerTls {
    /// Builds the configuration. This node's own certificate must pass the check that other nodes will apply. Its
    /// validity period isn't checked, because the clock may still be wrong when a machine starts.
    ///
    /// # Errors
    /// A message for the operator that says which certificate or key is invalid.
    pub fn new(sources: &PeerTlsSources) -> Result<Self, String> {
        let PeerTlsSources { key_store, trust_store, names, is_required } = *sources;
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let rule = NodeRule { trust: TrustStore::read(trust_store)?, names: NodeNames(names.to_vec()) };
        let verifier = Arc::new(Verifier { rule, algorithms });
        let own = key_store.certified_key()?;
        if let Err(error) = verifier.check(&own.cert[0], &own.cert[1..], None, UnixTime::now())
            && !concerns_time(&error)
        {
            let why = match &error {
                Error::InvalidCertificate(problem) => certificate_problem(problem),
                other => format!("can't be read: {other}"),
            };
            return Err(key_store.problem(&format!("other nodes would refuse this certificate: it {why}")));
        }
        let own = Arc::new(SingleCertAndKey::from(own));

        let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|error| error.to_string())?.with_client_cert_verifier(verifier.clone());
        let mut called = builder.with_cert_resolver(own.clone());
        called.ignore_client_order = true;
        called.session_storage = Arc::new(NoServerSessionStorage {});
        called.send_tls13_tickets = 0;

        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|error| error.to_string())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut caller = builder.with_client_cert_resolver(own);
        caller.resumption = Resumption::disabled();
        caller.enable_sni = false;
        Ok(PeerTls {
            called: TlsConfig::from_server_config(called, !is_required),
            caller: TlsClientConfig::from_client_config(caller),
        })
    }
}

fn concerns_time(error: &Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
    )
}

/// The names that nodes have in their certificates.
#[derive(Debug)]
struct NodeNames(Vec<String>);

impl NodeNames {
    fn check(&self, certificate: &EndEntityCert) -> Result<(), ForeignName> {
        let mut own = certificate.valid_dns_names();
        let has_address =
            |address| certificate.verify_is_valid_for_subject_name(&ServerName::IpAddress(address)).is_ok();
        let is_node = self.0.iter().any(|node| match node.parse::<IpAddr>() {
            Ok(address) => has_address(address.into()),
            Err(_) => node == "*" || certificate.valid_dns_names().any(|name| names(node, name)),
        });
        if is_node {
            return Ok(());
        }
        let found = own.by_ref().take(NAMES_TOLD_MAX).map(str::to_owned).collect();
        Err(ForeignName { found, has_more: own.next().is_some(), nodes: self.0.clone() })
    }
}

/// Whether an allowed node name, which may be `*.DOMAIN`, matches a name in a certificate. A wildcard certificate
/// matches only the same wildcard, because wildcard certificates are often shared with other services.
fn names(node: &str, name: &str) -> bool {
    let is_below =
        |domain: &str| name.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain));
    node.eq_ignore_ascii_case(name) || node.strip_prefix("*.").is_some_and(is_below)
}

/// The error for a certificate that belongs to no node. Its text can follow "the certificate".
#[derive(Debug)]
struct ForeignName {
    found: Vec<String>,
    has_more: bool,
    nodes: Vec<String>,
}

impl fmt::Display for ForeignName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.found.is_empty() {
            true => f.write_str("names no host")?,
            false => write!(f, "is for {}", self.found.join(", "))?,
        }
        f.write_str(if self.has_more { " and others" } else { "" })?;
        write!(f, ", and the nodes are {}", self.nodes.join(", "))?;
        if self.found.is_empty() { write!(f, "; {NEW_NAMES}") } else { Ok(()) }
    }
}

impl std::error::Error for ForeignName {}

/// Verifies the certificates of nodes, at both ends of a connection. A certificate must be valid for server
/// authentication. It needn't also be valid for client authentication, although a node has both roles.
#[derive(Debug)]
struct NodeRule {
    trust: TrustStore,
    names: NodeNames,
}

impl CertificateRule for NodeRule {
    fn check(&self, peer: &PeerCertificate) -> Result<(), Error> {
        self.trust.verify(peer, KeyUsage::server_auth())?;
        let parsed = EndEntityCert::try_from(peer.readable()).map_err(|_| CertificateError::BadEncoding)?;
        self.names
            .check(&parsed)
            .map_err(|foreign| CertificateError::Other(OtherError(Arc::new(foreign))).into())
    }
}

//! The certificates of a trust store. Usually they are CA certificates, and a peer's certificate must be issued by one
//! of these CAs.
//!
//! As in Java, a peer's certificate is also accepted if it is itself in the trust store. rustls alone would refuse it
//! if it is marked as a CA, as certificates from `openssl req -x509` are. The certificate must still be within its
//! validity period, and the handshake proves that the peer has its key.
//!
//! Only certificates marked as a CA may sign other certificates. Otherwise a client whose own certificate is in the
//! trust store could issue certificates for any name.

use super::certificate::CertificateFields;
use super::conf::PemFile;
use super::verifier::{CertificateRule, PeerCertificate};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct TrustStore {
    authorities: Arc<RootCertStore>,
    certificates: Vec<CertificateDer<'static>>,
    /// Whether the store contains no authority, so that a peer must present one of the listed certificates.
    /// `authorities` still holds the certificates, because rustls rejects an empty store.
    is_list: bool,
}

/// Whether a certificate may sign other certificates. X.509 version 1 has no CA flag, so version 1 certificates may
/// sign, as in Java.
fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    CertificateFields::read(certificate).is_ok_and(|fields| fields.is_version_1 || fields.is_ca)
}

/// The expiry time of the first certificate in a file, in seconds since 1970. `None` if the certificate can't be read.
#[must_use]
pub fn certificate_end(file: &PemFile) -> Option<i64> {
    let certificates = file.certificates().ok()?;
    let fields = CertificateFields::read(certificates.first()?).ok()?;
    i64::try_from(fields.not_after().ok()?.as_secs()).ok()
}

impl TrustStore {
    pub(super) fn read(file: &PemFile) -> Result<Self, String> {
        let certificates = file.certificates()?;
        let mut authorities = RootCertStore::empty();
        let is_list = !certificates.iter().any(is_authority);
        for certificate in certificates.iter().filter(|certificate| is_list || is_authority(certificate)) {
            authorities.add(certificate.clone()).map_err(|error| file.problem(&error.to_string()))?;
        }
        Ok(TrustStore { authorities: Arc::new(authorities), certificates, is_list })
    }

    pub(super) fn authorities(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.authorities)
    }

    /// Verifies the certificate of a server, but not its names.
    pub(super) fn verify_server(&self, peer: &PeerCertificate) -> Result<(), Error> {
        let PeerCertificate { certificate, intermediates, now, algorithms, .. } = *peer;
        let parsed = ParsedCertificate::try_from(certificate)?;
        let (authorities, algorithms) = (&self.authorities, algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, authorities, intermediates, now, algorithms)
            .or_else(|error| self.accept_own(certificate, error))?;
        self.check_list(certificate)
    }

    /// The subjects of the trusted certificates that aren't CA certificates.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        let mut others = RootCertStore::empty();
        let single = self.certificates.iter().filter(|certificate| !is_authority(certificate));
        others.add_parsable_certificates(single.cloned());
        others.subjects()
    }

    fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|own| own == certificate)
    }

    /// Refuses a certificate whose issuer is in the trust store, but isn't an authority.
    fn check_list(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        match self.is_list && !self.has(certificate) {
            true => Err(CertificateError::UnknownIssuer.into()),
            false => Ok(()),
        }
    }

    /// Accepts a certificate that is in the trust store, although rustls has refused it with this error.
    fn accept_own(&self, certificate: &CertificateDer<'_>, error: Error) -> Result<(), Error> {
        if concerns_issuer(&error) && self.has(certificate) { Ok(()) } else { Err(error) }
    }
}

/// Accepts the certificates of clients that the trust store allows.
#[derive(Debug)]
pub(super) struct ClientRule {
    /// Verifies certificates against the authorities only.
    pub(super) webpki: Arc<dyn ClientCertVerifier>,
    pub(super) trust: TrustStore,
}

impl CertificateRule for ClientRule {
    fn check(&self, peer: &PeerCertificate) -> Result<(), Error> {
        let verified = self.webpki.verify_client_cert(peer.certificate, peer.intermediates, peer.now);
        verified.map(drop).or_else(|error| self.trust.accept_own(peer.certificate, error))?;
        self.trust.check_list(peer.certificate)
    }

    fn requires_certificate(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn named_authorities(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }
}

/// Whether a certificate was refused only because of its issuer. rustls checks the validity period before the issuer.
fn concerns_issuer(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

//! rustls has one trait for verifying a server's certificate, and another for a client's. `Verifier` implements both
//! with the same rule, and leaves the signatures of the handshake to rustls.

use super::refusals;
use super::version_1::Upgraded;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::fmt::Debug;

/// `rsa_pss_pss_sha256`, `_sha384` and `_sha512` (RFC 8446, section 4.2.3). RSA-PSS keys aren't supported. A server
/// offers these schemes all the same, because a client would otherwise withhold its certificate, and the log couldn't
/// say what is wrong with it.
const RSA_PSS_KEY_SCHEMES: [u16; 3] = [0x0809, 0x080a, 0x080b];

/// The certificate of a peer, and what is needed to check it.
pub(super) struct PeerCertificate<'a> {
    pub(super) certificate: &'a CertificateDer<'a>,
    /// `certificate` in the form of version 3, if it has version 1.
    pub(super) upgraded: Option<&'a Upgraded>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
    /// The host name that was used to connect to the server. `None` if the peer is a client.
    pub(super) host: Option<&'a ServerName<'a>>,
    pub(super) now: UnixTime,
    pub(super) algorithms: &'a WebPkiSupportedAlgorithms,
}

impl<'a> PeerCertificate<'a> {
    /// The certificate in a form that webpki can read.
    pub(super) fn readable(&self) -> &'a CertificateDer<'a> {
        readable(self.certificate, self.upgraded)
    }
}

fn readable<'a>(
    certificate: &'a CertificateDer<'a>,
    upgraded: Option<&'a Upgraded>,
) -> &'a CertificateDer<'a> {
    upgraded.map_or(certificate, |upgraded| &upgraded.certificate)
}

/// Decides which peer certificates are accepted.
pub(super) trait CertificateRule: Debug + Send + Sync {
    fn check(&self, peer: &PeerCertificate) -> Result<(), Error>;

    /// Whether a client without a certificate is refused.
    fn requires_certificate(&self) -> bool {
        true
    }

    /// The CAs that a server announces to its clients. The list is empty by default, so that unauthenticated peers
    /// don't learn which CAs are trusted.
    fn named_authorities(&self) -> &[DistinguishedName] {
        &[]
    }
}

#[derive(Debug)]
pub(super) struct Verifier<R> {
    pub(super) rule: R,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl<R: CertificateRule> Verifier<R> {
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        refusals::check_key(certificate)?;
        self.rule.check(&PeerCertificate {
            certificate,
            upgraded: Upgraded::of(certificate).as_ref(),
            intermediates,
            host,
            now,
            algorithms: &self.algorithms,
        })
    }
}

impl<R: CertificateRule> ServerCertVerifier for Verifier<R> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate, intermediates, Some(host), now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let upgraded = Upgraded::of(certificate);
        verify_tls12_signature(message, readable(certificate, upgraded.as_ref()), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let upgraded = Upgraded::of(certificate);
        verify_tls13_signature(message, readable(certificate, upgraded.as_ref()), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl<R: CertificateRule> ClientCertVerifier for Verifier<R> {
    fn client_auth_mandatory(&self) -> bool {
        self.rule.requires_certificate()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.rule.named_authorities()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate, intermediates, None, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        // Offer the unsupported RSA-PSS schemes only if a certificate is required. Otherwise a client with such a key
        // should omit its certificate, and can still log in by other means.
        if self.client_auth_mandatory() {
            schemes.extend(RSA_PSS_KEY_SCHEMES.map(SignatureScheme::from));
        }
        schemes
    }
}

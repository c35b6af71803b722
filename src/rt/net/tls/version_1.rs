//! Certificates of X.509 version 1, which `openssl x509 -req` writes before OpenSSL 3.2 unless it gets extensions. Most
//! guides for Kafka use that command.
//!
//! webpki reads only version 3. A version 1 certificate means the same as a version 3 certificate without extensions, so
//! webpki gets a copy with the version number inserted, and applies all its rules to that copy. The issuer's signature
//! is verified over the original bytes. This is only for a peer's own certificate: version 1 can't mark an authority,
//! so such a certificate never counts as an intermediate one.

use super::certificate::elements;
use der::asn1::AnyRef;
use der::{Decode, Encode, Tag, Tagged};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

/// The encoded field `version` with the value for version 3 (RFC 5280, section 4.1).
const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];

/// The number of signed fields in version 1, from the serial number to the public key.
const SIGNED_FIELDS: usize = 6;

/// A version 1 certificate in the form of version 3.
#[derive(Debug)]
pub(super) struct Upgraded {
    pub(super) certificate: CertificateDer<'static>,
    /// The signed part of `certificate`.
    signed: Vec<u8>,
    /// The bytes that the issuer has really signed.
    original_signed: Vec<u8>,
}

impl Upgraded {
    /// Converts a version 1 certificate to version 3. `None` unless it has exactly the fields of version 1.
    pub(super) fn of(certificate: &[u8]) -> Option<Self> {
        let [original, algorithm, signature] = elements(AnyRef::from_der(certificate).ok()?).ok()?[..] else {
            return None;
        };
        let fields = elements(original).ok()?;
        if fields.len() != SIGNED_FIELDS || fields[0].tag() != Tag::Integer {
            return None;
        }
        let sequence = |parts: &[&[u8]]| AnyRef::new(Tag::Sequence, &parts.concat()).ok()?.to_der().ok();
        let signed = sequence(&[&VERSION_3, original.value()])?;
        let certificate = sequence(&[&signed, &algorithm.to_der().ok()?, &signature.to_der().ok()?])?;
        Some(Upgraded { certificate: certificate.into(), signed, original_signed: original.to_der().ok()? })
    }
}

/// A signature algorithm that verifies the original bytes when webpki passes those of the upgraded certificate.
#[derive(Debug)]
pub(super) struct OverOriginal<'a> {
    pub(super) algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub(super) upgraded: &'a Upgraded,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if message == self.upgraded.signed { &self.upgraded.original_signed } else { message };
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

//! Finds the certificate of a private key, and puts its issuers after it. A key store may have its certificates in any
//! order, several times, and beside unrelated ones, but TLS needs the key's own certificate first.

use super::super::certificate::{CertificateFields, canonical_name};
use super::super::conf::provider;
use super::super::refusals::{NEW_KEY, private_key_defect};
use der::Encode;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// Maximum length of a chain. Java's clients accept 10 certificates, and the search for issuers must end soon.
const CHAIN_MAX: usize = 32;

/// A certificate and its fields.
type Parsed<'a> = (&'a CertificateDer<'static>, CertificateFields<'a>);

/// Chooses the first usable key that has a certificate. A CA's key is tried last, because people who sign their
/// certificates with `keytool` keep the CA's key in the same key store.
///
/// # Errors
/// No key is usable. The error describes the problem of the first key.
pub(super) fn certified_key(
    keys: Vec<PrivateKeyDer<'static>>,
    certificates: &[CertificateDer<'static>],
) -> Result<CertifiedKey, String> {
    let parse = |certificate| CertificateFields::read(certificate).map_err(|_| "a certificate is damaged");
    let mut parsed = Vec::new();
    for certificate in certificates {
        parsed.push((certificate, parse(certificate)?));
    }
    let candidates = keys.into_iter().map(|key| with_chain(key, &parsed));
    let best = candidates.min_by_key(|candidate| match candidate {
        Ok(own) => u8::from(CertificateFields::read(&own.cert[0]).is_ok_and(|fields| fields.is_ca)),
        Err(_) => 2,
    });
    best.expect("the caller has checked that there is a key")
}

fn with_chain(key: PrivateKeyDer<'static>, certificates: &[Parsed<'_>]) -> Result<CertifiedKey, String> {
    if let Some(defect) = private_key_defect(&key) {
        return Err(format!("the private key is {defect}; {NEW_KEY}"));
    }
    let key = provider().key_provider.load_private_key(key);
    let key = key.map_err(|_| format!("the private key is damaged, or of an unknown type; {NEW_KEY}"))?;
    let public = key.public_key().map(|public| public.to_vec());
    let own =
        certificates.iter().filter(|(_, fields)| public.is_some() && fields.key.to_der().ok() == public);
    // After a renewal with the same key, the file may still have the old certificate.
    let own =
        own.min_by_key(|(_, fields)| (fields.is_self_issued(), std::cmp::Reverse(fields.not_after().ok())));
    let mut chain = vec![own.ok_or("the private key doesn't belong to any of the certificates")?];
    // A cross-signed CA has several certificates. The chain includes them all, and the peer picks a path.
    let mut next = 0;
    while let Some((_, fields)) = chain.get(next).copied() {
        next += 1;
        if fields.is_self_issued() {
            continue;
        }
        let issuer = canonical_name(fields.issuer);
        for candidate in certificates.iter().filter(|(_, other)| canonical_name(other.subject) == issuer) {
            if chain.len() < CHAIN_MAX && chain.iter().all(|(added, _)| *added != candidate.0) {
                chain.push(candidate);
            }
        }
    }
    let chain = chain.into_iter().map(|(certificate, _)| (*certificate).clone()).collect();
    Ok(CertifiedKey::new(chain, key))
}

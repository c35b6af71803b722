//! Finds out why a certificate or a key is refused, and says how to make a new one. webpki's errors often hide the
//! cause: it reports a weak key as a wrong signature, for example. Nothing here makes a certificate acceptable.

use super::certificate::{CertificateFields, elements};
use der::asn1::{AnyRef, BitStringRef, ObjectIdentifier, UintRef};
use der::{Decode, Tagged};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, OtherError};
use std::fmt;
use std::sync::Arc;

pub(super) const NEW_KEY: &str = "make a new key and certificate with `openssl req -newkey rsa:2048` or `keytool \
                                  -genkeypair -keyalg RSA -keysize 2048`";

pub(super) const NEW_NAMES: &str = "issue it again with the extension `subjectAltName=DNS:HOST` (`openssl x509 -req \
                                    -extfile`), or with `keytool -ext SAN=dns:HOST`";

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const ELLIPTIC_CURVE: &str = "1.2.840.10045.2.1";

/// P-256, P-384 and P-521.
const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];

/// The extensions that webpki understands: key usage, alternative names, basic constraints, name constraints, CRL
/// distribution points and extended key usage.
const KNOWN_EXTENSIONS: [&str; 6] =
    ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.31", "2.5.29.37"];

/// Maximum number of issuers that are examined. webpki accepts six intermediate certificates.
const ISSUERS_MAX: usize = 7;

/// The reason for a refusal, in words that can follow "the certificate".
#[derive(Debug)]
struct Reason(String);

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Reason {}

fn because(reason: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Reason(reason))))
}

/// Refuses a certificate whose public key is too weak or unsupported, because no handshake could succeed with it.
pub(super) fn check_key(certificate: &[u8]) -> Result<(), CertificateError> {
    let defect = CertificateFields::read(certificate).ok().and_then(|fields| key_defect(&fields));
    defect.map_or(Ok(()), |defect| Err(because(defect)))
}

/// Converts an error of webpki. `others` has the certificates that may have issued `certificate`.
pub(super) fn refusal(
    error: webpki::Error,
    certificate: &[u8],
    others: &[&CertificateDer<'_>],
) -> CertificateError {
    use webpki::Error;
    let find = |defect: &dyn Fn(&CertificateFields<'_>) -> Option<String>| {
        chain(certificate, others).iter().enumerate().find_map(|(depth, fields)| match depth {
            0 => defect(fields).map(because),
            _ => Some(because(format!("comes from an authority whose certificate {}", defect(fields)?))),
        })
    };
    let found = match &error {
        Error::CertExpired { time, not_after } => {
            Some(CertificateError::ExpiredContext { time: *time, not_after: *not_after })
        }
        Error::CertNotValidYet { time, not_before } => {
            Some(CertificateError::NotValidYetContext { time: *time, not_before: *not_before })
        }
        Error::UnknownIssuer => {
            let is_intermediate =
                |issuer: &CertificateFields<'_>| issuer.is_version_1 && !issuer.is_self_issued();
            let is_old = chain(certificate, others).iter().skip(1).any(is_intermediate);
            Some(if is_old { because(OLD_INTERMEDIATE.to_owned()) } else { CertificateError::UnknownIssuer })
        }
        Error::InvalidSignatureForPublicKey | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            find(&key_defect).or(Some(CertificateError::BadSignature))
        }
        Error::UnsupportedSignatureAlgorithmContext(context) => find(&key_defect)
            .or_else(|| {
                find(&|fields| {
                    (fields.algorithm.value() == context.signature_algorithm_id)
                        .then(|| signature_defect(fields))
                })
            })
            .or(Some(CertificateError::BadSignature)),
        Error::UnsupportedCriticalExtension => find(&critical_extension),
        Error::CaUsedAsEndEntity => Some(because(AUTHORITY_AS_PEER.to_owned())),
        Error::RequiredEkuNotFoundContext(context) => {
            find(&|fields| has_uses(fields, &context.present)?.then(|| WRONG_USE.to_owned()))
                .or(Some(CertificateError::InvalidPurpose))
        }
        Error::NameConstraintViolation => Some(because(NAME_CONSTRAINTS.to_owned())),
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => Some(CertificateError::BadEncoding),
        _ => None,
    };
    found.unwrap_or_else(|| because(format!("is refused: {error}")))
}

const OLD_INTERMEDIATE: &str = "comes from an intermediate authority whose certificate has X.509 version 1, which \
                                can't mark an authority; issue that certificate again with the extension \
                                `basicConstraints=critical,CA:TRUE`";

const AUTHORITY_AS_PEER: &str = "is that of an authority, and isn't itself in the trust store; issue it again with \
                                 the extension `basicConstraints=critical,CA:FALSE` (CaUsedAsEndEntity)";

pub(super) const WRONG_USE: &str = "has an extended key usage that doesn't allow this role; issue it again with \
                                    `extendedKeyUsage=serverAuth,clientAuth`";

const NAME_CONSTRAINTS: &str = "comes from an authority whose name constraints exclude it, or that has constraints on \
                                directory names, which can't be checked here; issue it again with permitted names, or \
                                the authority's certificate without `dirName` in `nameConstraints`";

/// Whether a certificate's extended key usage has exactly these object identifiers. `None` if it has none.
fn has_uses(fields: &CertificateFields<'_>, uses: &[Vec<usize>]) -> Option<bool> {
    let is_usage = |extension: &AnyRef<'_>| kind(*extension).is_some_and(|id| id == "2.5.29.37");
    let extension = elements(fields.extensions?).ok()?.into_iter().find(is_usage)?;
    let own = elements(AnyRef::from_der(elements(extension).ok()?.last()?.value()).ok()?).ok()?;
    let text = |id: &Vec<usize>| Some(id.iter().map(usize::to_string).collect::<Vec<_>>().join("."));
    Some(own.into_iter().map(dotted).eq(uses.iter().map(text)))
}

/// Builds a certificate's chain of issuers by matching names, without verifying signatures.
fn chain<'a>(certificate: &'a [u8], others: &[&'a CertificateDer<'a>]) -> Vec<CertificateFields<'a>> {
    let others: Vec<_> = others.iter().filter_map(|other| CertificateFields::read(other).ok()).collect();
    let issuer = |fields: &CertificateFields<'a>| {
        others.iter().find(|other| other.subject == fields.issuer && !fields.is_self_issued()).copied()
    };
    std::iter::successors(CertificateFields::read(certificate).ok(), issuer).take(1 + ISSUERS_MAX).collect()
}

fn dotted(id: AnyRef<'_>) -> Option<String> {
    Some(id.decode_as::<ObjectIdentifier>().ok()?.to_string())
}

/// The object identifier with which a sequence begins.
fn kind(sequence: AnyRef<'_>) -> Option<String> {
    dotted(*elements(sequence).ok()?.first()?)
}

fn signature_defect(fields: &CertificateFields<'_>) -> String {
    let broken = |hash: &str| {
        format!(
            "is signed with {hash}, for which signatures can be forged; sign it again with `openssl x509 -req -sha256` \
             or `keytool -gencert -sigalg SHA256withRSA`"
        )
    };
    match kind(fields.algorithm).unwrap_or_default().as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.2.840.10040.4.3" | "1.3.14.3.2.29" => broken("SHA-1"),
        "1.2.840.113549.1.1.4" => broken("MD5"),
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" => {
            "is signed with SHA-224, which isn't supported; sign it again with `openssl x509 -req -sha256`".to_owned()
        }
        RSA_PSS => "is signed with RSA-PSS, which is only supported with SHA-256, SHA-384 or SHA-512 and a salt as long \
                    as the hash; sign it again with `openssl x509 -req -sha256 -sigopt rsa_padding_mode:pss -sigopt \
                    rsa_pss_saltlen:digest`"
            .to_owned(),
        other => format!(
            "is signed with the algorithm {other}, which isn't supported; sign it again with `openssl x509 -req -sha256`"
        ),
    }
}

fn critical_extension(fields: &CertificateFields<'_>) -> Option<String> {
    let unknown = |extension: AnyRef<'_>| {
        let is_critical = elements(extension).ok()?.get(1)?.decode_as::<bool>() == Ok(true);
        kind(extension).filter(|id| is_critical && !KNOWN_EXTENSIONS.contains(&id.as_str()))
    };
    let id = elements(fields.extensions?).ok()?.into_iter().find_map(unknown)?;
    let name = match id.as_str() {
        "2.5.29.32" => "certificatePolicies",
        "2.5.29.36" => "policyConstraints",
        other => other,
    };
    Some(format!(
        "has the critical extension {name}, whose rules can't be checked here; issue it again without the word \
         `critical` in that extension"
    ))
}

fn key_defect(fields: &CertificateFields<'_>) -> Option<String> {
    let [algorithm, key] = elements(fields.key).ok()?[..] else { return None };
    let modulus = || integer(key.decode_as::<BitStringRef<'_>>().ok()?.raw_bytes(), 0);
    Some(format!("has {}; {NEW_KEY}", type_defect(algorithm, modulus())?))
}

/// Describes a private key that is weak or isn't supported, such as "an RSA key of 1024 bits, which is too weak".
pub(super) fn private_key_defect(key: &PrivateKeyDer<'_>) -> Option<String> {
    let fields = elements(AnyRef::from_der(key.secret_der()).ok()?).ok()?;
    match (key, &fields[..]) {
        (PrivateKeyDer::Pkcs1(_), _) => size_defect(integer(key.secret_der(), 1)?),
        (PrivateKeyDer::Sec1(_), [_, _, curve, ..]) if curve.tag().number().0 == 0 => {
            curve_defect(AnyRef::from_der(curve.value()).ok()?)
        }
        (PrivateKeyDer::Pkcs8(_), [_, algorithm, inner, ..]) => {
            type_defect(*algorithm, integer(inner.value(), 1))
        }
        _ => None,
    }
}

/// An unsigned integer in a sequence, without leading zeros.
fn integer(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let field = *elements(AnyRef::from_der(sequence).ok()?).ok()?.get(index)?;
    Some(field.decode_as::<UintRef<'_>>().ok()?.as_bytes())
}

/// Describes why a key's type or size is refused. `modulus` is only needed for RSA. Unknown types are left to rustls,
/// which may support them.
fn type_defect(algorithm: AnyRef<'_>, modulus: Option<&[u8]>) -> Option<String> {
    let name = match kind(algorithm)?.as_str() {
        RSA => return size_defect(modulus?),
        ELLIPTIC_CURVE => return curve_defect(*elements(algorithm).ok()?.get(1)?),
        RSA_PSS => "an RSA-PSS key",
        "1.2.840.10040.4.1" => "a DSA key",
        "1.3.101.113" => "an Ed448 key",
        _ => return None,
    };
    Some(format!("{name}, which isn't supported"))
}

fn size_defect(modulus: &[u8]) -> Option<String> {
    match modulus.len() * 8 - modulus.first()?.leading_zeros() as usize {
        bits @ ..2048 => Some(format!("an RSA key of {bits} bits, which is too weak")),
        2048..=8192 => None,
        bits => Some(format!("an RSA key of {bits} bits, and at most 8192 are supported")),
    }
}

/// A curve that is given by its parameters instead of its name is left to rustls.
fn curve_defect(curve: AnyRef<'_>) -> Option<String> {
    let id = dotted(curve).filter(|id| !CURVES.contains(&id.as_str()))?;
    Some(format!("a key on the curve {id}, and only P-256, P-384 and P-521 are supported"))
}

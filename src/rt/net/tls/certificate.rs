//! Reads the few fields of an X.509 certificate (RFC 5280, section 4.1) that rustls doesn't expose. Nothing is verified
//! here.

use der::asn1::{AnyRef, GeneralizedTime, ObjectIdentifier, OctetStringRef, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, TagNumber, Tagged};
use std::time::Duration;

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");

#[derive(Clone, Copy)]
pub(super) struct CertificateFields<'a> {
    pub(super) is_version_1: bool,
    /// Whether the "basic constraints" extension marks the certificate as a CA certificate.
    pub(super) is_ca: bool,
    /// The algorithm of the issuer's signature.
    pub(super) algorithm: AnyRef<'a>,
    pub(super) issuer: AnyRef<'a>,
    pub(super) subject: AnyRef<'a>,
    /// The public key with its type (`SubjectPublicKeyInfo`).
    pub(super) key: AnyRef<'a>,
    pub(super) extensions: Option<AnyRef<'a>>,
    /// The validity period, decoded on demand: `der` rejects years before 1970, and an unusual date must not affect
    /// `is_ca`.
    validity: AnyRef<'a>,
}

impl<'a> CertificateFields<'a> {
    pub(super) fn read(certificate: &'a [u8]) -> der::Result<Self> {
        let signed = SliceReader::new(AnyRef::from_der(certificate)?.value())?.decode::<AnyRef<'a>>()?;
        let fields = elements(signed)?;
        let (version, fields) = match fields.split_first() {
            Some((first, rest)) if first.tag() == VERSION => (u8::from_der(first.value())?, rest),
            _ => (0, &fields[..]),
        };
        let &[_serial, algorithm, issuer, validity, subject, key, ref optional @ ..] = fields else {
            return Err(Tag::Sequence.length_error().into());
        };
        let extensions = optional.iter().find(|field| field.tag() == EXTENSIONS);
        let extensions = extensions.map(|field| AnyRef::from_der(field.value())).transpose()?;
        let (is_version_1, is_ca) = (version == 0, extensions.map_or(Ok(false), marks_authority)?);
        Ok(CertificateFields { is_version_1, is_ca, algorithm, issuer, subject, key, extensions, validity })
    }

    /// Whether the certificate names itself as its issuer, as the certificate of a root authority does.
    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// The beginning of the validity period, as time since the Unix epoch.
    pub(super) fn not_before(&self) -> der::Result<Duration> {
        self.validity_time(0)
    }

    /// The end of the validity period, as time since the Unix epoch.
    pub(super) fn not_after(&self) -> der::Result<Duration> {
        self.validity_time(1)
    }

    fn validity_time(&self, index: usize) -> der::Result<Duration> {
        match elements(self.validity)?.get(index) {
            Some(time) if time.tag() == Tag::UtcTime => Ok(time.decode_as::<UtcTime>()?.to_unix_duration()),
            Some(time) => Ok(time.decode_as::<GeneralizedTime>()?.to_unix_duration()),
            None => Err(Tag::Sequence.length_error().into()),
        }
    }
}

fn marks_authority(extensions: AnyRef<'_>) -> der::Result<bool> {
    for extension in elements(extensions)? {
        // The flag "critical" may lie between the ID and the value.
        if let [id, .., value] = elements(extension)?[..]
            && id.value() == BASIC_CONSTRAINTS.as_bytes()
        {
            let constraints = elements(AnyRef::from_der(value.decode_as::<&OctetStringRef>()?.as_bytes())?)?;
            // DER omits the `cA` flag if it is false.
            return Ok(constraints.first().is_some_and(|flag| flag.decode_as::<bool>() == Ok(true)));
        }
    }
    Ok(false)
}

/// The canonical form of a distinguished name. Like Java and OpenSSL when they look for an issuer, it ignores the ASN.1
/// string types and letter case.
pub(super) fn canonical_name(name: AnyRef<'_>) -> Vec<Vec<u8>> {
    let parts = || {
        let mut parts = Vec::new();
        for component in elements(name)? {
            let mut attributes = SliceReader::new(component.value())?;
            while !attributes.is_finished() {
                parts.extend(
                    elements(attributes.decode()?)?.iter().map(|part| part.value().to_ascii_lowercase()),
                );
            }
        }
        Ok::<_, der::Error>(parts)
    };
    parts().unwrap_or_else(|_| vec![name.value().to_vec()])
}

pub(super) fn elements(sequence: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    sequence.tag().assert_eq(Tag::Sequence)?;
    let mut reader = SliceReader::new(sequence.value())?;
    let mut found = Vec::new();
    while !reader.is_finished() {
        found.push(reader.decode()?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use der::Encode;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    fn certificate(is_ca: IsCa, end_year: i32) -> Vec<u8> {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        (params.is_ca, params.not_after) = (is_ca, date_time_ymd(end_year, 1, 1));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn only_the_flag_in_the_basic_constraints_marks_an_authority() {
        for (is_ca, expected) in [
            (IsCa::Ca(BasicConstraints::Unconstrained), true),
            (IsCa::Ca(BasicConstraints::Constrained(0)), true),
            (IsCa::ExplicitNoCa, false),
            (IsCa::NoCa, false),
        ] {
            let bytes = certificate(is_ca, 2040);
            let fields = CertificateFields::read(&bytes).unwrap();
            assert_eq!((fields.is_version_1, fields.is_ca), (false, expected));
        }
    }

    /// X.509 encodes years before 2050 as UTCTime, and later years as GeneralizedTime.
    #[test]
    fn the_end_is_read_in_both_encodings() {
        for (year, seconds) in [(2049, 2_493_072_000), (2050, 2_524_608_000)] {
            let bytes = certificate(IsCa::NoCa, year);
            assert_eq!(CertificateFields::read(&bytes).unwrap().not_after().unwrap().as_secs(), seconds);
        }
    }

    #[test]
    fn a_certificate_without_a_version_has_version_1() {
        let sequence = |content: &[u8]| AnyRef::new(Tag::Sequence, content).unwrap().to_der().unwrap();
        let newer = certificate(IsCa::NoCa, 2049);
        let fields = elements(elements(AnyRef::from_der(&newer).unwrap()).unwrap()[0]).unwrap();
        let required: Vec<u8> = fields[1..7].iter().flat_map(|field| field.to_der().unwrap()).collect();
        let bytes = sequence(&sequence(&required));
        let fields = CertificateFields::read(&bytes).unwrap();
        assert_eq!((fields.is_version_1, fields.is_ca), (true, false));
        assert_eq!(fields.not_after().unwrap().as_secs(), 2_493_072_000);
        assert!(CertificateFields::read(&sequence(&sequence(&[]))).is_err(), "it has no fields at all");
    }

    #[test]
    fn a_truncated_certificate_is_an_error() {
        let bytes = certificate(IsCa::Ca(BasicConstraints::Unconstrained), 2040);
        assert!((0..bytes.len()).all(|end| CertificateFields::read(&bytes[..end]).is_err()));
    }
}

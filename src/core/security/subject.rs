//! Formats the subject of a client's certificate as an RFC 2253 string. The string must be exactly what Java prints,
//! because ACLs refer to it.
//!
//! Java (`sun.security.x509.AVA.toRFC2253String`) differs from the RFC in some ways. It uses only the attribute names
//! in `KEYWORDS`, escapes `=` and `#` everywhere, and decodes most ASN.1 string types as UTF-8, whatever their real
//! encoding.

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Decode, Encode, Reader, SliceReader, Tag, TagNumber};
use std::fmt::Write;

/// The attributes that have a name in RFC 2253.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The subject of a certificate in DER. `None` if it isn't a certificate.
pub(super) fn subject(certificate: &[u8]) -> Option<String> {
    name_text(subject_der(certificate).ok()?).ok()
}

/// Skips the fields before the subject (RFC 5280, section 4.1). Only the structure is checked, because the TLS library
/// has verified the certificate.
fn subject_der(certificate: &[u8]) -> der::Result<&[u8]> {
    let mut certificate = SliceReader::new(AnyRef::from_der(certificate)?.value())?;
    let mut fields = SliceReader::new(certificate.decode::<AnyRef<'_>>()?.value())?;
    let version = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
    let before_subject = if Tag::peek(&fields)? == version { 5 } else { 4 };
    for _ in 0..before_subject {
        fields.tlv_bytes()?;
    }
    fields.tlv_bytes()
}

/// Formats a name with its last component first, as RFC 2253 requires.
fn name_text(name: &[u8]) -> der::Result<String> {
    let mut components = SliceReader::new(AnyRef::from_der(name)?.value())?;
    let mut texts = Vec::new();
    while !components.is_finished() {
        let mut attributes = SliceReader::new(components.decode::<AnyRef<'_>>()?.value())?;
        let mut parts = Vec::new();
        while !attributes.is_finished() {
            parts.push(attributes.sequence(attribute_text)?);
        }
        texts.push(parts.join("+"));
    }
    texts.reverse();
    Ok(texts.join(","))
}

fn attribute_text(attribute: &mut SliceReader<'_>) -> der::Result<String> {
    let (id, value) =
        (attribute.decode::<ObjectIdentifier>()?.to_string(), attribute.decode::<AnyRef<'_>>()?);
    let is_text = matches!(
        value.header().tag(),
        Tag::PrintableString
            | Tag::TeletexString
            | Tag::Ia5String
            | Tag::GeneralString
            | Tag::BmpString
            | Tag::Utf8String
    );
    Ok(match KEYWORDS.iter().find(|(known, _)| *known == id) {
        Some((_, keyword)) if is_text => {
            format!("{keyword}={}", escaped(&String::from_utf8_lossy(value.value())))
        }
        found => {
            let mut text = format!("{}=#", found.map_or(&*id, |(_, keyword)| keyword));
            value
                .to_der()?
                .iter()
                .for_each(|byte| write!(text, "{byte:02x}").expect("a string takes everything"));
            text
        }
    })
}

fn escaped(value: &str) -> String {
    let is_blank = |c: char| c == ' ' || c == '\r';
    let begin = value.len() - value.trim_start_matches(is_blank).len();
    let end = value.trim_end_matches(is_blank).len();
    let mut text = String::with_capacity(value.len());
    for (at, c) in value.char_indices() {
        if c == '\0' {
            text.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(c) || at < begin || at >= end {
            text.push('\\');
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats a name whose DER bytes are given as hex digits.
    fn text(name: &str) -> String {
        let digits = |at: usize| u8::from_str_radix(&name[at..at + 2], 16).unwrap();
        name_text(&(0..name.len()).step_by(2).map(digits).collect::<Vec<_>>()).unwrap()
    }

    /// The texts come from `X500Principal.getName()` of OpenJDK 17.
    #[test]
    fn names_are_written_as_java_writes_them() {
        for (name, java) in [
            ("3000", ""),
            ("300b3109300706035504030c00", "CN="),
            ("300c310a300806035504030c0120", "CN=\\ "),
            ("30123110300e06035504030c0720206120206220", "CN=\\ \\ a  b\\ "),
            (
                "301e311c301a06035504030c13612c623d632b643c653e6623673b6822695c6a",
                "CN=a\\,b\\=c\\+d\\<e\\>f\\#g\\;h\\\"i\\\\j",
            ),
            ("300f310d300b06035504030c040d20610a", "CN=\\\r\\ a\n"),
            ("300e310c300a06035504030c03610062", "CN=a\\00b"),
            ("300d310b300906035504030c025c20", "CN=\\\\\\ "),
            ("301a3118301606035504030c0f4ac3bc7267656e20e282acf09f9880", "CN=Jürgen €😀"),
            ("300e310c300a06035504030c03ff61c3", "CN=\u{fffd}a\u{fffd}"),
            ("300f310d300b06035504031e0400610062", "CN=\\00a\\00b"),
            ("300d310b3009060355040314024afc", "CN=J\u{fffd}"),
            ("300d310b3009060355040312023132", "CN=#12023132"),
            ("300c310a3008060355040c0c0178", "2.5.4.12=#0c0178"),
            ("30133111300f060a0992268993f22c6401190c0178", "DC=x"),
            ("30123110300e06092a864886f70d0109010c0178", "1.2.840.113549.1.9.1=#0c0178"),
            (
                "302d310b3009060355040613024445311e300a06035504030c03626f623010060a0992268993f22c6401010c027531",
                "CN=bob+UID=u1,C=DE",
            ),
            ("3020311e3010060a0992268993f22c6401010c027531300a06035504030c03626f62", "UID=u1+CN=bob"),
        ] {
            assert_eq!(text(name), java);
        }
    }

    #[test]
    fn the_subject_is_found_with_and_without_a_version() {
        let (name, field) = ("300c310a300806035504030c0178", "020101");
        let issuer = "3000";
        for version in ["", "a003020102"] {
            let fields = format!("{version}{field}{issuer}{issuer}{issuer}{name}{issuer}");
            let fields = format!("30{:02x}{fields}", fields.len() / 2);
            let certificate = format!("30{:02x}{fields}", fields.len() / 2);
            let digits = |at: usize| u8::from_str_radix(&certificate[at..at + 2], 16).unwrap();
            let der: Vec<u8> = (0..certificate.len()).step_by(2).map(digits).collect();
            assert_eq!(subject(&der).as_deref(), Some("CN=x"));
            (0..der.len()).for_each(|end| assert_eq!(subject(&der[..end]), None));
        }
    }
}

//! Reads nested ASN.1 values. PKCS#12 allows BER, and Bouncy Castle and NSS make use of that: a value may end with a
//! marker instead of having a length, and a string may come in pieces.

use super::KeyStoreError;
use der::asn1::ObjectIdentifier;
use der::{Decode, EncodingRules, Header, Reader, SliceReader, Tag};

/// The marker at the end of a value that has no length (X.690, section 8.1.5).
const END_OF_CONTENTS: [u8; 2] = [0, 0];

#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    header: Header,
    content: &'a [u8],
    /// The header and the content.
    pub(super) encoded: &'a [u8],
}

impl<'a> Element<'a> {
    /// Reads the first value in `bytes`.
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, KeyStoreError> {
        let mut reader = SliceReader::new_with_encoding_rules(bytes, EncodingRules::Ber)?;
        let header = Header::decode(&mut reader)?;
        let start = usize::try_from(reader.position())?;
        let encoded = bytes.get(..start + usize::try_from(header.length())?).ok_or(KeyStoreError::Damaged)?;
        Ok(Element { header, content: &encoded[start..], encoded })
    }

    pub(super) fn tag(self) -> Tag {
        self.header.tag()
    }

    /// The values inside this value.
    pub(super) fn children(self) -> Result<Vec<Self>, KeyStoreError> {
        if !self.header.is_constructed() {
            return Err(KeyStoreError::Damaged);
        }
        let (mut rest, mut children) = (self.content, Vec::new());
        while !rest.is_empty() && rest != END_OF_CONTENTS {
            let child = Self::read(rest)?;
            rest = &rest[child.encoded.len()..];
            children.push(child);
        }
        Ok(children)
    }

    pub(super) fn at(self, index: usize) -> Result<Self, KeyStoreError> {
        self.children()?.get(index).copied().ok_or(KeyStoreError::Damaged)
    }

    /// The content of a string, whose pieces are joined.
    pub(super) fn bytes(self) -> Result<Vec<u8>, KeyStoreError> {
        match self.header.is_constructed() {
            true => Ok(self.children()?.iter().flat_map(|piece| piece.content).copied().collect()),
            false => Ok(self.content.to_vec()),
        }
    }

    /// The object identifier with which this sequence begins, in dotted notation.
    pub(super) fn kind(self) -> Result<String, KeyStoreError> {
        Ok(<ObjectIdentifier>::from_der(self.at(0)?.encoded)?.to_string())
    }

    pub(super) fn number(self) -> Result<u32, KeyStoreError> {
        Ok(u32::from_der(self.encoded)?)
    }
}

//! Confluent's wire format. A schema's ID is a zero and a number of four bytes, or a one and a GUID. It precedes the
//! payload or, since Confluent Platform 8.0, may be the value of a header.

use std::borrow::Cow;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Number(i32),
    Guid(u128),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Number(number) => write!(f, "{number}"),
            SchemaId::Guid(guid) => ringlog_registry::Guid(guid.to_be_bytes()).fmt(f),
        }
    }
}

impl From<SchemaId> for serde_json::Value {
    fn from(id: SchemaId) -> Self {
        match id {
            SchemaId::Number(number) => number.into(),
            SchemaId::Guid(_) => id.to_string().into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RecordPart::Key => "key",
            RecordPart::Value => "value",
        }
    }
}

/// A key or value that seems to have a schema. Other bytes may begin in the same way, so only decoding tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Framed<'a> {
    pub id: SchemaId,
    /// What follows the ID in a header: for Protobuf, the message indexes. Without a header, these begin the payload.
    pub indexes: Cow<'a, [u8]>,
    pub payload: Cow<'a, [u8]>,
}

impl<'a> Framed<'a> {
    /// Finds the ID of the schema. As in Confluent's deserializers, the last header with the right name comes first.
    #[inline]
    pub fn find(
        part: RecordPart,
        bytes: &'a [u8],
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Option<Self> {
        let wanted: &[u8] = match part {
            RecordPart::Key => b"__key_schema_id",
            RecordPart::Value => b"__value_schema_id",
        };
        let header = headers.filter(|(name, _)| *name == wanted).last().and_then(|(_, value)| value);
        let (id, indexes, payload) = match header.and_then(|value| numbered(value).or_else(|| guid(value))) {
            Some((id, indexes)) => (id, indexes, bytes),
            // No serializer puts a GUID before the payload, and too many other values begin with a one.
            None => numbered(bytes).map(|(id, payload)| (id, &[][..], payload))?,
        };
        Some(Framed { id, indexes: indexes.into(), payload: payload.into() })
    }

    /// The bytes that `into_owned` copies.
    #[must_use]
    pub fn size(&self) -> usize {
        self.indexes.len() + self.payload.len()
    }

    #[must_use]
    pub fn into_owned(self) -> Framed<'static> {
        let Framed { id, indexes, payload } = self;
        Framed { id, indexes: indexes.into_owned().into(), payload: payload.into_owned().into() }
    }
}

/// IDs begin at 1, so small numbers of eight bytes aren't mistaken for this format.
#[inline]
fn numbered(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, rest) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((SchemaId::Number(id), rest))
}

fn guid(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (guid, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
    Some((SchemaId::Guid(u128::from_be_bytes(*guid)), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_id_follows_a_zero() {
        let find = |bytes| Framed::find(RecordPart::Value, bytes, std::iter::empty());
        let found = find(b"\0\0\0\x01\x02{}").unwrap();
        assert_eq!((found.id, &*found.payload), (SchemaId::Number(258), &b"{}"[..]));
        let (small, negative) = (7i64.to_be_bytes(), b"\0\xff\0\0\x07x");
        for other in [&[1; 20][..], b"\0\0\0\x07", &small, negative] {
            assert_eq!(find(other), None);
        }
    }

    #[test]
    fn a_header_comes_before_the_prefix_of_its_own_part() {
        let header =
            [&[1][..], &0x0011_2233_4455_6677_8899_aabb_ccdd_eeff_u128.to_be_bytes(), &[2, 4]].concat();
        let find = |part| {
            let headers = [&b"\0\0\0\0\x09"[..], &header].map(|value| (&b"__key_schema_id"[..], Some(value)));
            let found = Framed::find(part, b"\0\0\0\0\x07x", headers.into_iter()).unwrap();
            (found.id.to_string(), found.indexes.to_vec(), found.payload.len())
        };
        assert_eq!(find(RecordPart::Key), ("00112233-4455-6677-8899-aabbccddeeff".into(), vec![2, 4], 6));
        assert_eq!(find(RecordPart::Value), ("7".into(), vec![], 1));
    }
}

//! Records of `__consumer_offsets` in Kafka's formats. A key starts with two bytes for the record type and a value with
//! two bytes for its version. A message of that schema follows.

use super::consumer::{ConsumerGroupRecord, decode_consumer_record};
use super::streams::StreamsRecord;
use bytes::Bytes;
use ringlog_share::ShareRecord;
use ringlog_wire::generated::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey, GroupMetadataKey,
    GroupMetadataValue, OffsetCommitKey, OffsetCommitValue,
};
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Str, Writer};

/// A record to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    pub key: Bytes,
    /// The record's value; `None` for a tombstone.
    pub value: Option<Bytes>,
}

impl GroupRecord {
    /// An upper bound of the bytes that the record takes in a batch.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD
    }
}

/// The most bytes that a record's length, attributes, deltas, key and value lengths and header count can take.
const RECORD_OVERHEAD: usize = 32;

/// The record types. Every record key starts with its type (the schema's `apiKey`).
const LEGACY_OFFSET: i16 = 0;
const OFFSET: i16 = 1;
const GROUP: i16 = 2;

/// The version in which offset values are written, as by Kafka 4.
const OFFSET_VALUE_VERSION: i16 = 4;
/// The only version that has an expiry time, for old clients that set a retention time in OffsetCommit.
const EXPIRING_OFFSET_VALUE_VERSION: i16 = 1;
const GROUP_VALUE_VERSION: i16 = 3;

/// A record read back from the log. Values of `None` are tombstones.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum DecodedRecord {
    /// A committed offset.
    Offset {
        group: Str,
        topic: Str,
        partition: i32,
        value: Option<OffsetCommitValue>,
    },
    /// A group of the classic protocol.
    Group {
        group: Str,
        value: Option<GroupMetadataValue>,
    },
    /// A record of a group of the consumer protocol.
    Consumer(ConsumerGroupRecord),
    Share(ShareRecord),
    Streams(Box<StreamsRecord>),
    /// A record type that this version doesn't use.
    Other,
}

/// Encodes a record type or version, followed by the message.
pub(super) fn encode_versioned(kind: i16, message: &dyn Encode, version: i16) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(kind);
    message.encode(&mut writer, version).expect("this version has every field that is set");
    writer.into_pieces().concat().into()
}

/// The tombstone of a record of a consumer group or streams group. All their keys have one of two layouts: the group's ID,
/// or that ID and a name, which is a member ID or a regular expression.
pub(super) fn tombstone(kind: i16, group: &Str, name: Option<&Str>) -> GroupRecord {
    let group_id = group.clone();
    let key = match name.cloned() {
        None => encode_versioned(kind, &GroupKey { group_id }, 0),
        Some(member_id) => encode_versioned(kind, &MemberKey { group_id, member_id }, 0),
    };
    GroupRecord { key, value: None }
}

/// Decodes the rest of such a key. The name is empty if the key has none.
pub(super) fn decode_key(key: &mut Reader, has_name: bool) -> Result<(Str, Str), DecodeError> {
    if has_name {
        return MemberKey::decode(key, 0).map(|it| (it.group_id, it.member_id));
    }
    Ok((GroupKey::decode(key, 0)?.group_id, Str::EMPTY))
}

fn offset_key(group: &Str, topic: &Str, partition: i32) -> Bytes {
    let key = OffsetCommitKey { group: group.clone(), topic: topic.clone(), partition };
    encode_versioned(OFFSET, &key, 0)
}

pub(super) fn offset(group: &Str, topic: &Str, partition: i32, value: &OffsetCommitValue) -> GroupRecord {
    let version =
        if value.expire_timestamp == -1 { OFFSET_VALUE_VERSION } else { EXPIRING_OFFSET_VALUE_VERSION };
    let value = encode_versioned(version, value, version);
    GroupRecord { key: offset_key(group, topic, partition), value: Some(value) }
}

pub(super) fn offset_tombstone(group: &Str, topic: &Str, partition: i32) -> GroupRecord {
    GroupRecord { key: offset_key(group, topic, partition), value: None }
}

fn group_key(group: &Str) -> Bytes {
    encode_versioned(GROUP, &GroupMetadataKey { group: group.clone() }, 0)
}

pub(super) fn group(group: &Str, value: &GroupMetadataValue) -> GroupRecord {
    let value = encode_versioned(GROUP_VALUE_VERSION, value, GROUP_VALUE_VERSION);
    GroupRecord { key: group_key(group), value: Some(value) }
}

pub(super) fn group_tombstone(group: &Str) -> GroupRecord {
    GroupRecord { key: group_key(group), value: None }
}

/// Whether a record with this key has a committed offset, in the current format.
#[must_use]
pub fn is_offset_key(key: &[u8]) -> bool {
    key.starts_with(&OFFSET.to_be_bytes())
}

/// Decodes a value in the version that it starts with.
pub(super) fn decode_value<T: Decode>(value: Option<Bytes>) -> Result<Option<T>, DecodeError> {
    let Some(bytes) = value else { return Ok(None) };
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    T::decode(&mut reader, version).map(Some)
}

/// Decodes a record.
///
/// # Errors
/// The key or the value doesn't match the schema of its record type.
pub(super) fn decode_record(key: Bytes, bytes: Option<Bytes>) -> Result<DecodedRecord, DecodeError> {
    let mut reader = Reader::new(key);
    Ok(match reader.i16()? {
        LEGACY_OFFSET | OFFSET => {
            let OffsetCommitKey { group, topic, partition } = Decode::decode(&mut reader, 0)?;
            DecodedRecord::Offset { group, topic, partition, value: decode_value(bytes)? }
        }
        GROUP => {
            let GroupMetadataKey { group } = Decode::decode(&mut reader, 0)?;
            DecodedRecord::Group { group, value: decode_value(bytes)? }
        }
        kind => {
            if let Some(record) = ShareRecord::decode(kind, &mut reader, bytes.clone())? {
                DecodedRecord::Share(record)
            } else if let Some(record) = StreamsRecord::decode(kind, &mut reader, bytes.clone())? {
                DecodedRecord::Streams(Box::new(record))
            } else {
                decode_consumer_record(kind, &mut reader, bytes)?
                    .map_or(DecodedRecord::Other, DecodedRecord::Consumer)
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_kafkas_bytes() {
        let value = OffsetCommitValue {
            offset: 5,
            leader_epoch: 1,
            metadata: "m".into(),
            commit_timestamp: 9,
            ..Default::default()
        };
        let record = offset(&"g".into(), &"t".into(), 2, &value);
        assert_eq!(&record.key[..], b"\0\x01\0\x01g\0\x01t\0\0\0\x02");
        assert_eq!(
            record.value.as_deref(),
            Some(&b"\0\x04\0\0\0\0\0\0\0\x05\0\0\0\x01\x02m\0\0\0\0\0\0\0\x09\0"[..])
        );
        let expiring = OffsetCommitValue { expire_timestamp: 10, ..value };
        assert_eq!(
            offset(&"g".into(), &"t".into(), 2, &expiring).value.as_deref(),
            Some(&b"\0\x01\0\0\0\0\0\0\0\x05\0\x01m\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x0a"[..])
        );
        assert_eq!(group_tombstone(&"g".into()).key, &b"\0\x02\0\x01g"[..]);
    }

    #[test]
    fn what_is_written_is_read_back() {
        let value = OffsetCommitValue { offset: 7, metadata: "".into(), ..Default::default() };
        let GroupRecord { key, value: bytes } = offset(&"g".into(), &"t".into(), 3, &value);
        let read = decode_record(key, bytes).unwrap();
        let expected =
            DecodedRecord::Offset { group: "g".into(), topic: "t".into(), partition: 3, value: Some(value) };
        assert_eq!(read, expected);
        let GroupRecord { key, value: bytes } = group_tombstone(&"g".into());
        assert_eq!(decode_record(key, bytes), Ok(DecodedRecord::Group { group: "g".into(), value: None }));
        assert_eq!(decode_record(Bytes::from_static(b"\0\x09zz"), None), Ok(DecodedRecord::Other));
        assert!(decode_record(Bytes::from_static(b"\0\x01"), None).is_err());
    }
}

//! The records of share groups in `__consumer_offsets`. Their types are far above Apache Kafka's, whose tools skip them.
//!
//! | type | key, after the type and the group | value, after its version (0) |
//! |---|---|---|
//! | 1000 | | the group's epoch |
//! | 1001 | member ID | client ID, host, rack, session timeout, subscribed topics |
//! | 1002 | topic ID, partition | state epoch, leader epoch, version, start, end |
//! | 1003 | topic ID, partition, slot | the chunk's number, and its bytes |
//!
//! Strings and arrays have the lengths of flexible versions. Assignments aren't stored, because they grant nothing.

use super::Profile;
use crate::call::StateEpoch;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::collections::array;
use ringlog_wire::{DecodeError, Reader, Str, Writer};

const GROUP: i16 = 1000;
const MEMBER: i16 = 1001;
const STATE_HEADER: i16 = 1002;
const STATE_SLOT: i16 = 1003;

/// A record to append: its key, and its value or `None` for a tombstone.
pub type StateRecord = (Bytes, Option<Bytes>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateHeader {
    pub(super) epoch: StateEpoch,
    /// The highest leader epoch that has loaded the state.
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) version: i64,
    pub(super) start: Offset,
    pub(super) end: Offset,
}

/// Encodes the records of one group.
pub(super) struct Records<'a> {
    pub(super) group: &'a str,
    pub(super) out: &'a mut Vec<StateRecord>,
}

type Encoder<'a> = &'a dyn Fn(&mut Writer);

impl Records<'_> {
    fn add(&mut self, kind: i16, key: Encoder<'_>, value: Option<Encoder<'_>>) {
        let encode = |first: i16, rest: Encoder<'_>| {
            let mut writer = Writer::new();
            writer.i16(first);
            rest(&mut writer);
            Bytes::from(writer.into_pieces().concat())
        };
        let key = encode(kind, &|w| {
            w.string(self.group, true);
            key(w);
        });
        self.out.push((key, value.map(|value| encode(0, value))));
    }

    pub(super) fn group(&mut self, epoch: Option<i32>) {
        let value = epoch.map(|epoch| move |w: &mut Writer| w.i32(epoch));
        self.add(GROUP, &|_| {}, value.as_ref().map(|it| it as _));
    }

    pub(super) fn member(&mut self, id: &str, profile: Option<&Profile>) {
        let value = profile.map(|it| {
            move |w: &mut Writer| {
                w.string(&it.client_id, true);
                w.string(&it.client_host, true);
                w.nullable_string(it.rack.as_deref(), true);
                w.i64(it.session_ms.cast_signed());
                w.array_len(Some(it.topics.len()), true);
                it.topics.iter().for_each(|topic| w.string(topic, true));
            }
        });
        self.add(MEMBER, &|w| w.string(id, true), value.as_ref().map(|it| it as _));
    }

    pub(super) fn state_header(&mut self, partition: TopicPartition, header: Option<&StateHeader>) {
        let value = header.map(|it| {
            move |w: &mut Writer| {
                w.i64(it.epoch.0);
                w.i32(it.leader_epoch.0);
                [it.version, it.start, it.end].into_iter().for_each(|number| w.i64(number));
            }
        });
        self.add(STATE_HEADER, &|w| put_partition(w, partition), value.as_ref().map(|it| it as _));
    }

    pub(super) fn state_slot(&mut self, partition: TopicPartition, slot: i32, chunk: Option<(i64, &Bytes)>) {
        let key = |w: &mut Writer| {
            put_partition(w, partition);
            w.i32(slot);
        };
        let value = chunk.map(|(number, bytes)| {
            move |w: &mut Writer| {
                w.i64(number);
                w.raw(bytes);
            }
        });
        self.add(STATE_SLOT, &key, value.as_ref().map(|it| it as _));
    }
}

fn put_partition(w: &mut Writer, key: TopicPartition) {
    w.uuid(&key.topic.0);
    w.i32(key.partition.0);
}

fn read_partition(r: &mut Reader) -> Result<TopicPartition, DecodeError> {
    Ok(TopicPartition { topic: TopicId(r.uuid()?), partition: PartitionIndex(r.i32()?) })
}

/// A record that was read back from the log.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareRecord {
    pub group: Str,
    pub is_tombstone: bool,
    pub(super) content: Content,
}

/// `None` stands for a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Content {
    Group(Option<i32>),
    Member(Str, Option<Profile>),
    StateHeader(TopicPartition, Option<StateHeader>),
    StateSlot(TopicPartition, i32, Option<(i64, Bytes)>),
}

impl ShareRecord {
    /// Decodes a record whose type was read from its key. `None` if the type isn't one of share groups.
    ///
    /// # Errors
    /// The key or the value is malformed, or the value has a newer version.
    pub fn decode(kind: i16, key: &mut Reader, value: Option<Bytes>) -> Result<Option<Self>, DecodeError> {
        if !(GROUP..=STATE_SLOT).contains(&kind) {
            return Ok(None);
        }
        let (group, is_tombstone, mut value) = (key.string(true)?, value.is_none(), value.map(Reader::new));
        if value.as_mut().map(Reader::i16).transpose()?.is_some_and(|version| version != 0) {
            return Err(DecodeError::Value);
        }
        let value = value.as_mut();
        let content = match kind {
            GROUP => Content::Group(value.map(Reader::i32).transpose()?),
            MEMBER => Content::Member(key.string(true)?.detached(), value.map(read_profile).transpose()?),
            STATE_HEADER => Content::StateHeader(read_partition(key)?, value.map(read_header).transpose()?),
            _ => {
                let chunk = value.map(|r| r.i64().map(|number| (number, r.rest()))).transpose()?;
                Content::StateSlot(read_partition(key)?, key.i32()?, chunk)
            }
        };
        Ok(Some(ShareRecord { group, is_tombstone, content }))
    }
}

fn read_profile(r: &mut Reader) -> Result<Profile, DecodeError> {
    Ok(Profile {
        client_id: r.string(true)?.detached(),
        client_host: r.string(true)?.detached(),
        rack: r.nullable_string(true)?.as_ref().map(Str::detached),
        session_ms: r.i64()?.unsigned_abs(),
        topics: array(r, true, |r| Ok(r.string(true)?.detached()))?,
    })
}

fn read_header(r: &mut Reader) -> Result<StateHeader, DecodeError> {
    let (epoch, leader_epoch) = (StateEpoch(r.i64()?), LeaderEpoch(r.i32()?));
    Ok(StateHeader { epoch, leader_epoch, version: r.i64()?, start: r.i64()?, end: r.i64()? })
}

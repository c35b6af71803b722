//! The records of share groups. Their types are far above Apache Kafka's, whose tools skip them.
//!
//! | type | key, after the type and the group | value, after its version (0) |
//! |---|---|---|
//! | 1000 | | the group's epoch; since when it has had no members, if that was noticed |
//! | 1001 | member ID | client ID, host, rack, session timeout, subscribed topics |
//! | 1002 | topic ID, partition | state epoch, leader epoch, version, start, end; in `__share_group_state` also the generation; for a mirrored state the byte 1 |
//! | 1003 | topic ID, partition, slot | the chunk's number, and its bytes |
//!
//! `__consumer_offsets` has groups, members, and the state with which each partition begins. `__share_group_state` has the
//! states from then on.
//!
//! Strings and arrays have the lengths of flexible versions. Assignments aren't stored, because they grant nothing.

use crate::call::StateEpoch;
use crate::group::Profile;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_wire::collections::array;
use ringlog_wire::{DecodeError, Reader, Str, Writer};

const GROUP: i16 = 1000;
const MEMBER: i16 = 1001;
const STATE_HEADER: i16 = 1002;
const STATE_SLOT: i16 = 1003;

/// A record to append: its key, and its value or `None` for a tombstone.
pub type StateRecord = (Bytes, Option<Bytes>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    pub(crate) epoch: i32,
    /// When the coordinator first found the group without members, by the wall clock.
    pub(crate) empty_since_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateHeader {
    pub(crate) epoch: StateEpoch,
    /// The highest leader epoch that has loaded the state.
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) version: i64,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// `None` on a group's coordinator, and while the state is replaced.
    pub(crate) generation: Option<StateEpoch>,
    /// Whether a mirror has stored the state, and no leader has opened it since.
    pub(crate) is_mirrored: bool,
}

/// Encodes the records of one group.
pub(crate) struct Records<'a> {
    pub(crate) group: &'a str,
    pub(crate) out: &'a mut Vec<StateRecord>,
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

    pub(crate) fn group(&mut self, header: Option<GroupHeader>) {
        let value = header.map(|it| {
            move |w: &mut Writer| {
                w.i32(it.epoch);
                it.empty_since_ms.into_iter().for_each(|since_ms| w.i64(since_ms));
            }
        });
        self.add(GROUP, &|_| {}, value.as_ref().map(|it| it as _));
    }

    pub(crate) fn member(&mut self, id: &str, profile: Option<&Profile>) {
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

    pub(crate) fn state_header(&mut self, partition: TopicPartition, header: Option<&StateHeader>) {
        let value = header.map(|it| {
            move |w: &mut Writer| {
                w.i64(it.epoch.0);
                w.i32(it.leader_epoch.0);
                [it.version, it.start, it.end].into_iter().for_each(|number| w.i64(number));
                it.generation.into_iter().for_each(|generation| w.i64(generation.0));
                if it.is_mirrored {
                    w.bool(true);
                }
            }
        });
        self.add(STATE_HEADER, &|w| w.topic_partition(partition), value.as_ref().map(|it| it as _));
    }

    pub(crate) fn state_slot(&mut self, partition: TopicPartition, slot: i32, chunk: Option<(i64, &Bytes)>) {
        let key = |w: &mut Writer| {
            w.topic_partition(partition);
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

/// A record that was read back from the log.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareRecord {
    pub group: Str,
    pub is_tombstone: bool,
    pub(crate) content: Content,
}

/// `None` stands for a tombstone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    Group(Option<GroupHeader>),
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
            GROUP => Content::Group(value.map(read_group).transpose()?),
            MEMBER => Content::Member(key.string(true)?.detached(), value.map(read_profile).transpose()?),
            STATE_HEADER => Content::StateHeader(key.topic_partition()?, value.map(read_header).transpose()?),
            _ => {
                let chunk = value.map(|r| r.i64().map(|number| (number, r.rest()))).transpose()?;
                Content::StateSlot(key.topic_partition()?, key.i32()?, chunk)
            }
        };
        Ok(Some(ShareRecord { group, is_tombstone, content }))
    }
}

/// Reads a last field that a value may lack.
fn optional(r: &mut Reader) -> Result<Option<i64>, DecodeError> {
    (r.remaining() > 0).then(|| r.i64()).transpose()
}

fn read_group(r: &mut Reader) -> Result<GroupHeader, DecodeError> {
    Ok(GroupHeader { epoch: r.i32()?, empty_since_ms: optional(r)? })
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
    let (version, start, end) = (r.i64()?, r.i64()?, r.i64()?);
    let is_mirrored = r.remaining() == 1 && r.bool()?;
    Ok(StateHeader {
        epoch,
        leader_epoch,
        version,
        start,
        end,
        generation: optional(r)?.map(StateEpoch),
        is_mirrored,
    })
}

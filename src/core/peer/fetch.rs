//! Replica fetches. One request covers many partitions that one shard of a follower replicates from another broker.

use bytes::Bytes;
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, ShardId, TopicPartition};
use ringlog_wire::collections::array;
use ringlog_wire::{DecodeError, Reader, Writer};
use std::time::Duration;

/// The tag numbers of the tagged fields in a fetch response.
const SERVICE_TIME_TAG: u32 = 0;
const LEFT_OUT_TAG: u32 = 1;
const SESSION_REPLY_TAG: u32 = 2;

/// The size of a partition's fields in a request. A response has fewer bytes.
const PARTITION_BYTES: usize = 64;

/// Fewer bytes of a partition are copied into the response, which costs less than two more slices to send.
const SHARED_BYTES_MIN: usize = 2048;

/// The tag of a request's `shared_end` fields: pairs of an index into `partitions` and an offset.
const SHARED_ENDS_TAG: u32 = 10;
const SESSION_TAG: u32 = 11;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFetch {
    pub replica: NodeId,
    pub shard: ShardId,
    /// Identifies one of the sessions on a connection. A fetch that doesn't continue this session ends it, and its
    /// waiting fetches are answered at once.
    pub lane: i8,
    /// The follower's broker epoch. Fetches from before its current registration don't count for the ISR (KIP-903).
    pub broker_epoch: BrokerEpoch,
    /// How long the response may wait for `min_bytes`.
    pub max_wait_ms: i32,
    pub min_bytes: i32,
    /// Limit for all partitions together. The first batch may exceed it. A fetch with a limit of 0 gets an empty
    /// response at once.
    pub max_bytes: i32,
    pub partitions: Vec<ReplicaRead>,
    /// `None` in a ping, which gets no records.
    pub session: Option<FetchSession>,
}

/// The place of a fetch in its session (`docs/internals/design/replication.md`). The leader keeps sending the
/// partitions that earlier fetches have named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSession {
    /// Grows with each fetch of the follower's shard, in any of its sessions. Never 0.
    pub number: u64,
    /// The number of the session's last fetch; 0 begins a session.
    pub previous: u64,
    /// So many of the first partitions only report progress, and the leader goes on after the records that it has sent.
    /// The others are read from their `offset`.
    pub continued: usize,
    /// The partitions that leave the session.
    pub forgotten: Vec<TopicPartition>,
}

/// The place of a response in its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionReply {
    /// The number of the last fetch whose changes the response takes into account. It may be later than the fetch that
    /// is answered.
    pub applied: u64,
    /// For each partition of the response, the follower's log end offset to which its data applies.
    pub offsets: Vec<Offset>,
}

/// A follower's position in one partition, and what it wants to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRead {
    pub partition: TopicPartition,
    /// The leader epoch in which the follower expects the receiver to lead.
    pub leader_epoch: LeaderEpoch,
    /// The follower's log end offset, from which it continues to read.
    pub offset: Offset,
    /// The offset up to which the follower's log is durable. The leader computes the high watermark from it.
    pub flushed: Offset,
    /// The leader epoch of the follower's last batch. It shows whether the follower's log is a prefix of the leader's.
    pub last_epoch: LeaderEpoch,
    pub log_start: Offset,
    /// The leader's high watermark as the follower knows it. The response omits partitions in which nothing has
    /// changed.
    pub high_watermark: Offset,
    pub max_bytes: i32,
    /// Set if the follower's log diverges and the follower awaits the leader's decision before it truncates. The logs
    /// have nothing in common from this offset on.
    pub shared_end: Option<Offset>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaFetchReply {
    /// The partitions that have something new to report. An error or a divergence takes a partition out of its session.
    pub partitions: Vec<ReplicaData>,
    /// How long the leader held the request; the rest of the call's time was spent in the network.
    pub service_time: Option<Duration>,
    /// The first partition that has more records than this response.
    pub left_out: Option<TopicPartition>,
    /// `None` if the leader doesn't have the session. The follower must then name all partitions again.
    pub session: Option<SessionReply>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaData {
    pub partition: TopicPartition,
    pub error: ErrorCode,
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// Set if the logs diverge: the largest leader epoch in the leader's log that is not above the follower's, and its
    /// end offset. With `OffsetNotAvailable`, the follower doesn't truncate but answers with `shared_end`.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whole batches, in order.
    pub records: Vec<Bytes>,
}

impl ReplicaFetch {
    /// Creates a fetch without partitions, which every node answers at once. It ends the session with the same `lane`.
    #[must_use]
    pub fn empty(replica: NodeId, shard: ShardId, lane: i8) -> Self {
        ReplicaFetch {
            replica,
            shard,
            lane,
            broker_epoch: BrokerEpoch(-1),
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: 0,
            partitions: Vec::new(),
            session: None,
        }
    }

    /// Creates a request that a node of any version answers at once, and that ends no session.
    #[must_use]
    pub fn ping(replica: NodeId, shard: ShardId) -> Self {
        Self::empty(replica, shard, -1)
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        w.i32(self.replica.0);
        w.u16(self.shard.0);
        w.i8(self.lane);
        w.i64(self.broker_epoch.0);
        w.i32(self.max_wait_ms);
        w.i32(self.min_bytes);
        w.i32(self.max_bytes);
        w.reserve((self.partitions.len() + 1) * PARTITION_BYTES);
        w.array_len(Some(self.partitions.len()), true);
        for read in &self.partitions {
            w.topic_partition(read.partition);
            w.i32(read.leader_epoch.0);
            w.i64(read.offset);
            w.i64(read.flushed);
            w.i32(read.last_epoch.0);
            w.i64(read.log_start);
            w.i64(read.high_watermark);
            w.i32(read.max_bytes);
        }
        let has_shared_ends = self.partitions.iter().any(|read| read.shared_end.is_some());
        w.uvarint(u32::from(has_shared_ends) + u32::from(self.session.is_some()));
        if has_shared_ends {
            self.put_shared_ends(w);
        }
        if let Some(FetchSession { number, previous, continued, forgotten }) = &self.session {
            put_tagged(w, SESSION_TAG, |w| {
                w.i64(number.cast_signed());
                w.i64(previous.cast_signed());
                w.uvarint(u32::try_from(*continued).expect("a frame is below 2 GiB"));
                w.array_len(Some(forgotten.len()), true);
                forgotten.iter().for_each(|key| w.topic_partition(*key));
            });
        }
    }

    fn put_shared_ends(&self, w: &mut Writer) {
        let ends = (0..).zip(&self.partitions).filter_map(|(index, read)| Some((index, read.shared_end?)));
        put_tagged(w, SHARED_ENDS_TAG, |w| {
            for (index, shared_end) in ends {
                w.i32(index);
                w.i64(shared_end);
            }
        });
    }

    fn read_session(&mut self, r: &mut Reader) -> Result<(), DecodeError> {
        let (number, previous) = (r.i64()?.cast_unsigned(), r.i64()?.cast_unsigned());
        let continued = usize::try_from(r.uvarint()?).ok().filter(|count| *count <= self.partitions.len());
        let (continued, forgotten) =
            (continued.ok_or(DecodeError::Value)?, array(r, true, Reader::topic_partition)?);
        self.session = Some(FetchSession { number, previous, continued, forgotten });
        Ok(())
    }

    fn read_shared_ends(&mut self, r: &mut Reader) -> Result<(), DecodeError> {
        while r.remaining() > 0 {
            let index = usize::try_from(r.i32()?).map_err(|_| DecodeError::Value)?;
            self.partitions.get_mut(index).ok_or(DecodeError::Value)?.shared_end = Some(r.i64()?);
        }
        Ok(())
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let mut fetch = ReplicaFetch {
            replica: NodeId(r.i32()?),
            shard: ShardId(r.u16()?),
            lane: r.i8()?,
            broker_epoch: BrokerEpoch(r.i64()?),
            max_wait_ms: r.i32()?,
            min_bytes: r.i32()?,
            max_bytes: r.i32()?,
            partitions: array(r, true, |r| {
                Ok(ReplicaRead {
                    partition: r.topic_partition()?,
                    leader_epoch: LeaderEpoch(r.i32()?),
                    offset: r.i64()?,
                    flushed: r.i64()?,
                    last_epoch: LeaderEpoch(r.i32()?),
                    log_start: r.i64()?,
                    high_watermark: r.i64()?,
                    max_bytes: r.i32()?,
                    shared_end: None,
                })
            })?,
            session: None,
        };
        r.tagged_fields(|tag, r| match tag {
            SHARED_ENDS_TAG => fetch.read_shared_ends(r).map(|()| true),
            SESSION_TAG => fetch.read_session(r).map(|()| true),
            _ => Ok(false),
        })?;
        Ok(fetch)
    }
}

impl ReplicaData {
    /// The size of the records, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }
}

impl ReplicaFetchReply {
    /// The total size of the records of all partitions, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.partitions.iter().map(ReplicaData::bytes).sum()
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        let copied = self.partitions.iter().map(ReplicaData::bytes).filter(|bytes| *bytes < SHARED_BYTES_MIN);
        w.reserve((self.partitions.len() + 1) * PARTITION_BYTES + copied.sum::<usize>());
        w.array_len(Some(self.partitions.len()), true);
        for data in &self.partitions {
            w.topic_partition(data.partition);
            w.i16(data.error.code());
            w.i64(data.high_watermark);
            w.i64(data.log_start);
            w.bool(data.diverging.is_some());
            if let Some((epoch, end)) = data.diverging {
                w.i32(epoch.0);
                w.i64(end);
            }
            if data.bytes() < SHARED_BYTES_MIN {
                w.uvarint(data.bytes() as u32 + 1);
                data.records.iter().for_each(|slice| w.raw(slice));
            } else {
                w.records(Some(&data.records), true);
            }
        }
        let tags = [self.service_time.is_some(), self.left_out.is_some(), self.session.is_some()];
        w.uvarint(tags.into_iter().map(u32::from).sum());
        if let Some(time) = self.service_time {
            w.uvarint(SERVICE_TIME_TAG);
            w.uvarint(8);
            w.i64(u64::try_from(time.as_micros()).unwrap_or(u64::MAX).cast_signed());
        }
        if let Some(partition) = self.left_out {
            put_tagged(w, LEFT_OUT_TAG, |w| w.topic_partition(partition));
        }
        if let Some(SessionReply { applied, offsets }) = &self.session {
            put_tagged(w, SESSION_REPLY_TAG, |w| {
                w.i64(applied.cast_signed());
                offsets.iter().for_each(|offset| w.i64(*offset));
            });
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let mut reply = ReplicaFetchReply { partitions: array(r, true, read_data)?, ..Self::default() };
        r.tagged_fields(|tag, r| {
            match tag {
                SERVICE_TIME_TAG => {
                    reply.service_time = Some(Duration::from_micros(r.i64()?.cast_unsigned()))
                }
                LEFT_OUT_TAG => reply.left_out = Some(r.topic_partition()?),
                SESSION_REPLY_TAG => {
                    let applied = r.i64()?.cast_unsigned();
                    let offsets = reply.partitions.iter().map(|_| r.i64()).collect::<Result<_, _>>()?;
                    reply.session = Some(SessionReply { applied, offsets });
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(reply)
    }
}

pub(super) fn put_tagged(w: &mut Writer, tag: u32, put: impl FnOnce(&mut Writer)) {
    let written = w.tagged_field(tag, |w| {
        put(w);
        Ok(())
    });
    written.expect("numbers can always be encoded");
}

fn read_data(r: &mut Reader) -> Result<ReplicaData, DecodeError> {
    Ok(ReplicaData {
        partition: r.topic_partition()?,
        error: ErrorCode::from_code(r.i16()?).ok_or(DecodeError::Value)?,
        high_watermark: r.i64()?,
        log_start: r.i64()?,
        diverging: if r.bool()? { Some((LeaderEpoch(r.i32()?), r.i64()?)) } else { None },
        records: Some(r.bytes(true)?).into_iter().filter(|records| !records.is_empty()).collect(),
    })
}

//! The encoding of calls about share groups (`ringlog_share::call`). 0.2.0 knows the calls with codes up to 4. The others
//! are made only if `__share_group_state` exists.

use super::reply::read_error;
use ringlog_base::{Call, LeaderEpoch, TopicPartition};
use ringlog_share::MemberKey;
use ringlog_share::call::{
    Chunk, LoadedState, Refresh, ShareReply, ShareRequest, StateEpoch, StateOp, StateWrite, StoreCall,
    StoreOp,
};
use ringlog_wire::collections::array;
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Str, Writer};

/// How long a call may wait for a flush, and for followers.
pub(super) const WAIT_MS: i32 = 5000;

fn put_chunks(chunks: &[Chunk], w: &mut Writer) {
    w.array_len(Some(chunks.len()), true);
    for (number, bytes) in chunks {
        w.i64(*number);
        w.nullable_bytes(Some(bytes), true);
    }
}

fn read_chunks(r: &mut Reader) -> Result<Vec<Chunk>, DecodeError> {
    array(r, true, |r| Ok((r.i64()?, r.bytes(true)?)))
}

fn put_state(LoadedState { epoch, end, chunks }: &LoadedState, w: &mut Writer) {
    w.i64(epoch.0);
    w.i64(*end);
    put_chunks(chunks, w);
}

fn read_state(r: &mut Reader) -> Result<LoadedState, DecodeError> {
    Ok(LoadedState { epoch: StateEpoch(r.i64()?), end: r.i64()?, chunks: read_chunks(r)? })
}

fn put_write(StateWrite { epoch, version, start, end, replaces_from, chunks }: &StateWrite, w: &mut Writer) {
    [epoch.0, *version, *start, *end, *replaces_from].into_iter().for_each(|it| w.i64(it));
    put_chunks(chunks, w);
}

fn read_write(r: &mut Reader) -> Result<StateWrite, DecodeError> {
    let (epoch, version, start, end) = (StateEpoch(r.i64()?), r.i64()?, r.i64()?, r.i64()?);
    Ok(StateWrite { epoch, version, start, end, replaces_from: r.i64()?, chunks: read_chunks(r)? })
}

/// Begins a call about the state of a share partition.
fn put_subject<'a>(code: i8, group: &str, partition: TopicPartition, w: &'a mut Writer) -> &'a mut Writer {
    w.i8(code);
    w.string(group, true);
    w.topic_partition(partition);
    w
}

pub(super) fn encode_calls(calls: &[Call<ShareRequest>], w: &mut Writer) {
    w.array_len(Some(calls.len()), true);
    for call in calls {
        w.topic_partition(call.partition);
        match &call.op {
            ShareRequest::State { group, partition, op } => match op {
                StateOp::Load(leader_epoch) => put_subject(1, group, *partition, w).i32(leader_epoch.0),
                StateOp::Write(write) => put_write(write, put_subject(2, group, *partition, w)),
                StateOp::Open(start) => put_subject(6, group, *partition, w).i64(*start),
                StateOp::Verify(generation) => put_subject(7, group, *partition, w).i64(generation.0),
            },
            ShareRequest::Store(StoreCall { group, partition, op }) => match op {
                StoreOp::Load { leader_epoch, origin } => {
                    put_subject(8, group, *partition, w).i32(leader_epoch.0);
                    put_state(origin, w);
                }
                StoreOp::Write(write) => put_write(write, put_subject(9, group, *partition, w)),
                StoreOp::Describe(generation) => put_subject(10, group, *partition, w).i64(generation.0),
                StoreOp::Delete(generation) => put_subject(11, group, *partition, w).i64(generation.0),
            },
            ShareRequest::Refresh(Refresh { group, generation, is_started, has_members, listed }) => {
                w.i8(if *listed == 0 { 3 } else { 5 });
                w.string(group, true);
                w.i64(generation.0);
                w.bool(*is_started);
                w.bool(*has_members);
                (*listed > 0).then(|| w.i16(listed.cast_signed()));
            }
            ShareRequest::Append(batch) => {
                w.i8(4);
                w.nullable_bytes(Some(batch), true);
            }
        }
    }
}

pub(super) fn decode_call(r: &mut Reader) -> Result<Call<ShareRequest>, DecodeError> {
    let (partition, code) = (r.topic_partition()?, r.i8()?);
    let op = match code {
        1 | 2 | 6 | 7 => ShareRequest::State {
            group: r.string(true)?.detached(),
            partition: r.topic_partition()?,
            op: match code {
                1 => StateOp::Load(LeaderEpoch(r.i32()?)),
                2 => StateOp::Write(read_write(r)?),
                6 => StateOp::Open(r.i64()?),
                _ => StateOp::Verify(StateEpoch(r.i64()?)),
            },
        },
        8..=11 => ShareRequest::Store(StoreCall {
            group: r.string(true)?.detached(),
            partition: r.topic_partition()?,
            op: match code {
                8 => StoreOp::Load { leader_epoch: LeaderEpoch(r.i32()?), origin: read_state(r)? },
                9 => StoreOp::Write(read_write(r)?),
                10 => StoreOp::Describe(StateEpoch(r.i64()?)),
                _ => StoreOp::Delete(StateEpoch(r.i64()?)),
            },
        }),
        3 | 5 => ShareRequest::Refresh(Refresh {
            group: r.string(true)?.detached(),
            generation: StateEpoch(r.i64()?),
            is_started: r.bool()?,
            has_members: r.bool()?,
            listed: if code == 5 { r.i16()?.cast_unsigned() } else { 0 },
        }),
        4 => ShareRequest::Append(r.bytes(true)?),
        _ => return Err(DecodeError::Value),
    };
    Ok(Call { partition, op })
}

pub(super) fn encode_recall(members: &[(Str, MemberKey)], w: &mut Writer) {
    w.array_len(Some(members.len()), true);
    for (group, member) in members {
        w.string(group, true);
        w.i64(member.0.cast_signed());
    }
}

pub(super) fn decode_recalled(r: &mut Reader) -> Result<(Str, MemberKey), DecodeError> {
    Ok((r.string(true)?, MemberKey(r.i64()?.cast_unsigned())))
}

pub(super) fn encode_replies(replies: &[ShareReply], w: &mut Writer) {
    w.array_len(Some(replies.len()), true);
    for reply in replies {
        match reply {
            ShareReply::Failed(error) => {
                w.i8(0);
                w.i16(error.code());
            }
            ShareReply::Done => w.i8(1),
            ShareReply::Loaded(state) => {
                w.i8(2);
                put_state(state, w);
            }
            ShareReply::Position { start, lag, details } => {
                w.i8(3);
                w.i64(*start);
                w.i64(*lag);
                details.encode(w, 0).expect("every version has all fields");
            }
        }
    }
}

pub(super) fn decode_reply(r: &mut Reader) -> Result<ShareReply, DecodeError> {
    Ok(match r.i8()? {
        0 => ShareReply::Failed(read_error(r)?),
        1 => ShareReply::Done,
        2 => ShareReply::Loaded(read_state(r)?),
        3 => {
            ShareReply::Position { start: r.i64()?, lag: r.i64()?, details: Box::new(Decode::decode(r, 0)?) }
        }
        _ => return Err(DecodeError::Value),
    })
}

/// One call and one reply of each kind.
#[cfg(test)]
pub(super) fn examples() -> (Vec<Call<ShareRequest>>, Vec<ShareReply>) {
    use ringlog_base::{ErrorCode, PartitionIndex, TopicId};
    let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };
    let (epoch, chunks) = (StateEpoch(3), vec![(4, "runs".into())]);
    let write = StateWrite { epoch, version: 5, start: 6, end: 7, replaces_from: 8, chunks: chunks.clone() };
    let state = |op| ShareRequest::State { group: "g".into(), partition, op };
    let store = |op| ShareRequest::Store(StoreCall { group: "g".into(), partition, op });
    let refresh = |listed| {
        ShareRequest::Refresh(Refresh {
            group: "g".into(),
            generation: epoch,
            is_started: true,
            has_members: false,
            listed,
        })
    };
    let ops = [
        state(StateOp::Load(LeaderEpoch(9))),
        state(StateOp::Write(write.clone())),
        refresh(0),
        ShareRequest::Append("batch".into()),
        refresh(20),
        state(StateOp::Open(5)),
        state(StateOp::Verify(epoch)),
        store(StoreOp::Load {
            leader_epoch: LeaderEpoch(9),
            origin: LoadedState { epoch, end: 7, chunks: chunks.clone() },
        }),
        store(StoreOp::Write(write)),
        store(StoreOp::Describe(epoch)),
        store(StoreOp::Delete(epoch)),
    ];
    let replies = vec![
        ShareReply::Failed(ErrorCode::FencedStateEpoch),
        ShareReply::Done,
        ShareReply::Loaded(LoadedState { epoch, end: 7, chunks }),
        ShareReply::Position { start: 6, lag: 1, details: Box::default() },
    ];
    let partition = TopicPartition { partition: PartitionIndex(10), ..partition };
    (ops.map(|op| Call { partition, op }).into(), replies)
}

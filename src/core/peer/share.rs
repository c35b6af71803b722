//! The encoding of calls about share groups (`ringlog_share::call`).

use super::reply::read_error;
use super::txn_request::{put_key, read_key};
use ringlog_base::{Call, LeaderEpoch};
use ringlog_share::call::{Chunk, LoadedState, ShareReply, ShareRequest, StateEpoch, StateOp, StateWrite};
use ringlog_wire::collections::array;
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Writer};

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

pub(super) fn encode_calls(calls: &[Call<ShareRequest>], w: &mut Writer) {
    w.array_len(Some(calls.len()), true);
    for call in calls {
        put_key(w, call.partition);
        match &call.op {
            ShareRequest::State { group, partition, op } => {
                w.i8(if matches!(op, StateOp::Load(_)) { 1 } else { 2 });
                w.string(group, true);
                put_key(w, *partition);
                match op {
                    StateOp::Load(leader_epoch) => w.i32(leader_epoch.0),
                    StateOp::Write(StateWrite { epoch, version, start, end, replaces_from, chunks }) => {
                        [epoch.0, *version, *start, *end, *replaces_from]
                            .into_iter()
                            .for_each(|it| w.i64(it));
                        put_chunks(chunks, w);
                    }
                }
            }
            ShareRequest::Refresh { group, epoch, is_started, has_members } => {
                w.i8(3);
                w.string(group, true);
                w.i64(epoch.0);
                w.bool(*is_started);
                w.bool(*has_members);
            }
            ShareRequest::Append(batch) => {
                w.i8(4);
                w.nullable_bytes(Some(batch), true);
            }
        }
    }
}

pub(super) fn decode_call(r: &mut Reader) -> Result<Call<ShareRequest>, DecodeError> {
    let partition = read_key(r)?;
    let op = match r.i8()? {
        kind @ (1 | 2) => ShareRequest::State {
            group: r.string(true)?.detached(),
            partition: read_key(r)?,
            op: match kind {
                1 => StateOp::Load(LeaderEpoch(r.i32()?)),
                _ => StateOp::Write(StateWrite {
                    epoch: StateEpoch(r.i64()?),
                    version: r.i64()?,
                    start: r.i64()?,
                    end: r.i64()?,
                    replaces_from: r.i64()?,
                    chunks: read_chunks(r)?,
                }),
            },
        },
        3 => ShareRequest::Refresh {
            group: r.string(true)?.detached(),
            epoch: StateEpoch(r.i64()?),
            is_started: r.bool()?,
            has_members: r.bool()?,
        },
        4 => ShareRequest::Append(r.bytes(true)?),
        _ => return Err(DecodeError::Value),
    };
    Ok(Call { partition, op })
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
            ShareReply::Loaded(LoadedState { epoch, end, chunks }) => {
                w.i8(2);
                w.i64(epoch.0);
                w.i64(*end);
                put_chunks(chunks, w);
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
        2 => ShareReply::Loaded(LoadedState {
            epoch: StateEpoch(r.i64()?),
            end: r.i64()?,
            chunks: read_chunks(r)?,
        }),
        3 => {
            ShareReply::Position { start: r.i64()?, lag: r.i64()?, details: Box::new(Decode::decode(r, 0)?) }
        }
        _ => return Err(DecodeError::Value),
    })
}

/// One call and one reply of each kind.
#[cfg(test)]
pub(super) fn examples() -> (Vec<Call<ShareRequest>>, Vec<ShareReply>) {
    use ringlog_base::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
    let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };
    let (epoch, chunks) = (StateEpoch(3), vec![(4, "runs".into())]);
    let write = StateWrite { epoch, version: 5, start: 6, end: 7, replaces_from: 8, chunks: chunks.clone() };
    let state = |op| ShareRequest::State { group: "g".into(), partition, op };
    let ops = [
        state(StateOp::Load(LeaderEpoch(9))),
        state(StateOp::Write(write)),
        ShareRequest::Refresh { group: "g".into(), epoch, is_started: true, has_members: false },
        ShareRequest::Append("batch".into()),
    ];
    let replies = vec![
        ShareReply::Failed(ErrorCode::FencedStateEpoch),
        ShareReply::Done,
        ShareReply::Loaded(LoadedState { epoch, end: 7, chunks }),
        ShareReply::Position { start: 6, lag: 1, details: Box::default() },
    ];
    (ops.map(|op| Call { partition, op }).into(), replies)
}

//! The encoding of calls about share groups (`ringlog_share::call`).

use crate::codec::{Detached, Peer};
use ringlog_base::{Call, LeaderEpoch, TopicPartition};
use ringlog_share::MemberKey;
use ringlog_share::call::{
    Intervention, LoadedState, PersistCall, PersistOp, Presence, RecordAction, Refresh, ShareReply,
    ShareRequest, StateEpoch, StateOp, StateWrite,
};
use ringlog_wire::generated::describe_share_group_offsets_response::ShareDetails;
use ringlog_wire::layout::{Absent, Codec, Decoded};
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Writer, enums, structs, values};

/// How long a call may wait for a flush, and for followers.
pub(super) const WAIT_MS: i32 = 5000;

enums! {
    Peer;
    ShareReply {
        0 Failed(error),
        1 Done,
        2 Loaded(state),
        3 Position { start, lag, details },
        20 Members(presences),
        21 Changed(count),
    }
    Presence {
        0 Member,
        1 Left,
        2 TimedOut,
        3 Unknown,
    }
    RecordAction {
        0 Release,
        1 Remove,
        2 ReleaseParked,
    }
}

structs! {
    Peer;
    Call<ShareRequest> { partition, op }
    LoadedState { epoch, end, chunks }
    StateWrite { epoch, version, start, end, replaces_from, chunks }
    Refresh { group: Detached, generation, is_started, has_members, listed: Absent }
    Intervention { group: Detached, generation, action, from, upto }
}

values! {
    Peer;
    StateEpoch: |w, it| w.i64(it.0), |r| r.i64().map(StateEpoch);
    MemberKey: |w, it| Peer::put(w, &it.0), |r| Peer::get(r).map(MemberKey);
    ShareDetails: |w, it| it.encode(w, 0).expect("every version has all fields"), |r| Decode::decode(r, 0);
    // `enums!` can't state this layout, because one code names both the request and its operation.
    ShareRequest: |w, it| put_request(w, it), |r| read_request(r);
}

/// Begins a call about the state of a share partition.
fn put_subject<'a>(code: i8, group: &str, partition: TopicPartition, w: &'a mut Writer) -> &'a mut Writer {
    w.i8(code);
    w.string(group, true);
    w.topic_partition(partition);
    w
}

fn put_request(w: &mut Writer, request: &ShareRequest) {
    match request {
        ShareRequest::State { group, partition, op } => match op {
            StateOp::FindMembers(members) => Peer::put(put_subject(20, group, *partition, w), members),
            StateOp::Open(start) => put_subject(6, group, *partition, w).i64(*start),
            StateOp::Verify(generation) => put_subject(7, group, *partition, w).i64(generation.0),
        },
        ShareRequest::Persist(PersistCall { group, partition, op }) => match op {
            PersistOp::Load { leader_epoch, origin } => {
                put_subject(8, group, *partition, w).i32(leader_epoch.0);
                Peer::put(w, origin);
            }
            PersistOp::Write(write) => Peer::put(put_subject(9, group, *partition, w), write),
            PersistOp::Describe(generation) => put_subject(10, group, *partition, w).i64(generation.0),
            PersistOp::Delete(generation) => put_subject(11, group, *partition, w).i64(generation.0),
        },
        ShareRequest::Refresh(refresh) => {
            w.i8(if refresh.listed == 0 { 3 } else { 5 });
            Peer::put(w, refresh);
            (refresh.listed > 0).then(|| w.u16(refresh.listed));
        }
        ShareRequest::Intervene(intervention) => {
            w.i8(21);
            Peer::put(w, intervention);
        }
        ShareRequest::Append(batch) => {
            w.i8(4);
            w.nullable_bytes(Some(batch), true);
        }
    }
}

fn read_request(r: &mut Reader) -> Decoded<ShareRequest> {
    let code = r.i8()?;
    Ok(match code {
        6 | 7 | 20 => ShareRequest::State {
            group: r.string(true)?.detached(),
            partition: r.topic_partition()?,
            op: match code {
                6 => StateOp::Open(r.i64()?),
                20 => StateOp::FindMembers(Peer::get(r)?),
                _ => StateOp::Verify(StateEpoch(r.i64()?)),
            },
        },
        8..=11 => ShareRequest::Persist(PersistCall {
            group: r.string(true)?.detached(),
            partition: r.topic_partition()?,
            op: match code {
                8 => PersistOp::Load { leader_epoch: LeaderEpoch(r.i32()?), origin: Peer::get(r)? },
                9 => PersistOp::Write(Peer::get(r)?),
                10 => PersistOp::Describe(StateEpoch(r.i64()?)),
                _ => PersistOp::Delete(StateEpoch(r.i64()?)),
            },
        }),
        3 => ShareRequest::Refresh(Peer::get(r)?),
        5 => {
            let (refresh, listed) = Peer::get(r)?;
            ShareRequest::Refresh(Refresh { listed, ..refresh })
        }
        4 => ShareRequest::Append(r.bytes(true)?),
        21 => ShareRequest::Intervene(Peer::get(r)?),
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
    let persist = |op| ShareRequest::Persist(PersistCall { group: "g".into(), partition, op });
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
        refresh(0),
        ShareRequest::Append("batch".into()),
        refresh(20),
        state(StateOp::Open(5)),
        state(StateOp::Verify(epoch)),
        persist(PersistOp::Load {
            leader_epoch: LeaderEpoch(9),
            origin: LoadedState { epoch, end: 7, chunks: chunks.clone() },
        }),
        persist(PersistOp::Write(write)),
        persist(PersistOp::Describe(epoch)),
        persist(PersistOp::Delete(epoch)),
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

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    fn bytes_of<T: PartialEq + std::fmt::Debug>(value: &T) -> Vec<u8>
    where
        Peer: Codec<T>,
    {
        let mut w = Writer::new();
        Peer::put(&mut w, value);
        let bytes = w.into_pieces().concat();
        assert_eq!(Peer::get(&mut Reader::new(bytes.clone().into())).as_ref(), Ok(value));
        bytes
    }

    #[test]
    fn calls_about_locks_keep_their_bytes() {
        let long = i64::to_be_bytes;
        let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };
        let find = ShareRequest::State {
            group: "g".into(),
            partition,
            op: StateOp::FindMembers(vec![MemberKey(3)]),
        };
        assert_eq!(bytes_of(&find), [&[20, 2, b'g'][..], &[1; 16], &[0, 0, 0, 2, 2], &long(3)].concat());
        let (generation, action) = (StateEpoch(3), RecordAction::Remove);
        let remove =
            ShareRequest::Intervene(Intervention { group: "g".into(), generation, action, from: 4, upto: 5 });
        assert_eq!(bytes_of(&remove), [&[21, 2, b'g'][..], &long(3), &[1], &long(4), &long(5)].concat());
        let all = vec![Presence::Member, Presence::Left, Presence::TimedOut, Presence::Unknown];
        assert_eq!(bytes_of(&ShareReply::Members(all)), [20, 5, 0, 1, 2, 3]);
        assert_eq!(bytes_of(&ShareReply::Changed(6)), [&[21][..], &long(6)].concat());
    }
}

//! The fuzz target for what share groups store, and the seeds for their calls between brokers.

use bytes::Bytes;
use ringlog_base::{Call, Now, PartitionIndex, TopicId, TopicPartition};
use ringlog_share::call::{
    Chunk, GroupAction, Heartbeat, LoadedState, NOT_STARTED, PersistCall, PersistOp, Refresh,
    ShareGroupReply, ShareReply, ShareRequest, StateEpoch, StateOp, StateWrite,
};
use ringlog_share::{
    GroupContext, LogEpochs, ShareGroup, SharePartition, ShareRecord, ShareSettings, StateRecord,
};
use ringlog_wire::Reader;
use ringlog_wire::generated::ShareGroupHeartbeatRequest;
use std::sync::LazyLock;

const PARTITION: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(0) };
const EPOCH: StateEpoch = StateEpoch(9);

/// With these settings, a share partition keeps all kinds of stored records.
static SETTINGS: LazyLock<ShareSettings> = LazyLock::new(|| ShareSettings {
    is_ordered: true,
    dead_letter_topic: Some("dead".to_owned()),
    ..ShareSettings::default()
});

fn step(group: &mut ShareGroup, action: &GroupAction) -> (ShareGroupReply, Vec<StateRecord>) {
    let mut context = GroupContext {
        is_reversed: &|_| false,
        now_ms: 0,
        log_end: EPOCH.0,
        topic: &|_| Some((PARTITION.topic, 1)),
        topic_name: &|_| Some("t".into()),
        leader: &|_| ringlog_base::NodeId(1),
        has_room: &|_| true,
        record_bytes_max: usize::MAX,
        records: Vec::new(),
    };
    (group.step(action, &mut context), context.records)
}

/// Records of `__consumer_offsets`, each after a byte for the length of its key and one for that of its value. The
/// coordinator replays them, and a leader loads each state.
pub fn share_state(mut data: &[u8]) {
    let mut group = ShareGroup::new("g".into());
    while let [key, value, rest @ ..] = data
        && let Some((key, rest)) = rest.split_at_checked((*key).into())
        && let Some((value, rest)) = rest.split_at_checked((*value).into())
    {
        let mut key = Reader::new(Bytes::copy_from_slice(key));
        let value = Some(Bytes::copy_from_slice(value)).filter(|value| !value.is_empty());
        if let Ok(Some(record)) = key.i16().and_then(|kind| ShareRecord::decode(kind, &mut key, value)) {
            group.replay(record);
        }
        data = rest;
    }
    group.start();
    for state in group.summaries().collect::<Vec<_>>() {
        let load = GroupAction::State(state.partition, StateOp::Open(NOT_STARTED));
        let (ShareGroupReply::State(ShareReply::Loaded(state)), _) = step(&mut group, &load) else {
            panic!("a listed state can be loaded")
        };
        let load =
            |state| SharePartition::load(Now::default(), SETTINGS.clone(), state, 0, LogEpochs::default());
        let Ok((mut partition, _)) = load(&state) else { continue };
        partition.tick(u64::MAX / 2);
        if let Some(write) = partition.begin_write(Now::default()) {
            // The coordinator takes an empty chunk as a deletion, and doesn't store it.
            let chunks = write.chunks.into_iter().filter(|(_, bytes)| !bytes.is_empty()).collect();
            let written = LoadedState { epoch: write.epoch, end: write.end, chunks };
            SharePartition::load(Now::default(), SETTINGS.clone(), &written, 0, LogEpochs::default())
                .expect("what a leader writes can be loaded");
        }
    }
}

/// Records that wait, are held, are out of deliveries, and are rejected; with due times and notes.
fn chunks() -> Vec<Chunk> {
    let runs = [&[0, 2, 0, 1][..], &[1, 1, 1, 0], &[5; 8], &[0, 3, 2, 5], &[9, 1, 3, 1]].concat();
    let (times, notes) =
        ([&[0, 0, 0, 0, 0, 0, 9, 0][..], &[0, 2, 7]].concat(), [&[1, 1][..], &[0; 12]].concat());
    vec![(-1, times.into()), (0, runs.clone().into()), (2, runs.into()), (i64::MAX, notes.into())]
}

fn write() -> PersistOp {
    PersistOp::Write(StateWrite {
        epoch: EPOCH,
        version: 1,
        start: 0,
        end: 3000,
        replaces_from: 0,
        chunks: chunks(),
    })
}

/// A group with a member and a state.
#[must_use]
pub fn seed() -> Vec<u8> {
    let (mut group, topics) = (ShareGroup::new("g".into()), Some(vec!["t".into()]));
    let request = ShareGroupHeartbeatRequest {
        member_id: "m".into(),
        subscribed_topic_names: topics,
        ..Default::default()
    };
    let joins =
        Heartbeat { request, client_id: "c".into(), client_host: "h".into(), settings: SETTINGS.clone() };
    let actions =
        [GroupAction::Heartbeat(Box::new(joins)), GroupAction::State(PARTITION, StateOp::Open(3000))];
    let encode = |(key, value): StateRecord| {
        let value = value.unwrap_or_default();
        let lengths = [key.len(), value.len()].map(|bytes| u8::try_from(bytes).expect("a short record"));
        [&lengths[..], &key, &value].concat()
    };
    actions.iter().flat_map(|action| step(&mut group, action).1).flat_map(encode).collect()
}

#[must_use]
pub fn calls() -> Vec<Call<ShareRequest>> {
    let state = |op| ShareRequest::State { group: "g".into(), partition: PARTITION, op };
    let refresh = ShareRequest::Refresh(Refresh {
        group: "g".into(),
        generation: EPOCH,
        is_started: true,
        has_members: true,
        listed: 1,
    });
    let ops = [
        state(StateOp::Open(1)),
        ShareRequest::Persist(PersistCall { group: "g".into(), partition: PARTITION, op: write() }),
        refresh,
        ShareRequest::Append("batch".into()),
    ];
    ops.map(|op| Call { partition: PARTITION, op }).into()
}

#[must_use]
pub fn replies() -> Vec<ShareReply> {
    let loaded = LoadedState { epoch: EPOCH, end: 3000, chunks: chunks() };
    vec![
        ShareReply::Done,
        ShareReply::Loaded(loaded),
        ShareReply::Position { start: 1, lag: 2, details: Box::default() },
    ]
}

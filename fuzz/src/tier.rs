//! What a broker reads from an object store.

use bytes::Bytes;
use ringlog_base::{LeaderEpoch, PartitionIndex, ProducerId, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, Location, ObjectId, Summary, TierHead};
use ringlog_log::state::PriorState;
use ringlog_tier::contents::{Contents, Label, erase, with_table};
use ringlog_tier::{
    Aborted, Block, Entry, Index, Manifest, Snapshot, Takeover, decode_prior_state, encode_prior_state,
};
use ringlog_wire::batch::BatchMeta;
use std::time::Duration;

/// A blob or a snapshot. The magic number selects the decoder.
pub fn blob(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(block) = Block::decode(bytes.clone()) {
        let (batches, _) = block.read(block.offsets.clone(), 100, true);
        assert!(batches.len() as u64 <= block.summary().bytes);
        Manifest::default().note_transactions(&block);
    }
    if let Ok(mut manifest) = Manifest::decode(bytes.clone()) {
        if manifest.index.summary().is_some() {
            let head = manifest.head(Location::default(), TierHead::empty(i64::MIN));
            assert!(head.start < head.end());
        }
        assert_eq!(Manifest::decode(manifest.encode(data)), Ok(manifest));
    }
    if let Ok(page) = Index::decode_page(bytes.clone()) {
        assert!(page.entries().iter().all(|it| page.from(it.start)[0] == *it));
    }
    _ = decode_prior_state(bytes.clone());
    _ = Takeover::decode(&bytes);
    let id = ObjectId::default();
    for contents in Contents::from_table(id, &bytes).into_iter().chain([Contents::from_object(id, &bytes, 0)])
    {
        let blocks: Vec<_> = contents.labels.iter().map(|it| it.entry.location).collect();
        assert_eq!(erase(id, &bytes, &blocks).len(), bytes.len());
    }
    // The checksum stays wrong, because `ClusterState` trusts committed records. The target `record` has their decoder.
    _ = Snapshot::decode(&bytes);
}

/// `batch` has the offsets 0 to 2.
pub(super) fn seeds(batch: &Bytes) -> Vec<Vec<u8>> {
    let key = TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(0) };
    let aborted = Aborted { producer: ProducerId(1), first_offset: 0, marker_offset: 9 };
    let (decoded, block) = Block::new(key, 0..3, &[aborted], std::slice::from_ref(batch));
    let object =
        with_table(ObjectId::default(), vec![block.clone(), Label::of(&decoded, &block, 0).encode()]);
    let PriorState { mut producers, mut epochs } = PriorState::default();
    producers.apply(&BatchMeta::read(batch).expect("the batch is valid"), 0, 0);
    epochs.assign(LeaderEpoch(1), 0);
    let state = encode_prior_state(&producers, 2, &epochs, 3);
    let manifest = |blocks| {
        let (mut manifest, location) = (Manifest::default(), Location::default());
        for start in 0..blocks {
            manifest.index.insert(Entry {
                start,
                summary: Summary::empty(start + 1),
                height: 0,
                merges: 0,
                location,
            });
        }
        manifest
    };
    let (_, page) = manifest(200).index.due_pages().remove(0);
    let snapshot = Snapshot::encode(&ClusterState::default(), &[], 1, Duration::from_secs(60));

    [block, object.concat().into(), manifest(2).encode(&state), page, state, snapshot].map(Vec::from).into()
}

//! Lowers groups' offsets to the restored ends. A group whose offset stayed beyond the end would skip the first new records.

use crate::blobs::{damaged, read_sound};
use bytes::Bytes;
use ringlog_base::{Offset, PartitionIndex, SortedMap, TopicPartition};
use ringlog_group::{GroupRecord, lower_commit};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::cover::Part;
use ringlog_tier::{Block, Snapshot};
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, Codec, records};

/// The batches to append to a partition of `__consumer_offsets`, each with its group.
pub(super) async fn lowered_commits(
    store: &dyn ObjectStore,
    &Snapshot { ref state, written_ms: ms, .. }: &Snapshot,
    parts: &[Part],
    ends: &SortedMap<TopicPartition, Offset>,
) -> Result<Vec<(Str, Bytes)>, ObjectError> {
    let end_of = |topic: &str, index| {
        let key =
            state.topic(topic).map(|it| TopicPartition { topic: it.id, partition: PartitionIndex(index) });
        key.and_then(|key| ends.get(&key).copied()).unwrap_or(0)
    };
    let mut lowered = SortedMap::new();
    for (offsets, location) in parts.iter().filter_map(|it| Some((&it.offsets, it.block?.location))) {
        let block = read_sound(store, location, Block::decode).await?;
        let batches =
            block.batches_from(offsets.start).take_while(|(meta, _)| meta.base_offset < offsets.end);
        for (_, batch) in batches.filter(|(meta, _)| !meta.is_control() && !block.is_aborted(meta)) {
            for record in records(batch).map_err(|error| damaged(location, error))? {
                let Some(key) = record.key.map(Bytes::from) else { continue };
                lowered.remove(&key);
                let commit = lower_commit(
                    GroupRecord { key: key.clone(), value: record.value.map(Bytes::from) },
                    &end_of,
                );
                lowered.extend(commit.map_err(|error| damaged(location, error))?.map(|it| (key, it)));
            }
        }
    }
    let batch = |it: GroupRecord| {
        BatchBuilder::new(Codec::None, ms).record(ms, Some(&it.key), it.value.as_deref()).build()
    };
    Ok(lowered.into_values().map(|(group, it)| (group, batch(it))).collect())
}

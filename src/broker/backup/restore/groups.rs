//! Fits the groups' positions to the restored records.

use crate::blobs::{damaged, read_sound};
use crate::place::{Place, Saved};
use ringlog_base::{PartitionIndex, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::Topic;
use ringlog_group::{Adjustment, GroupRecord, Restored, Rewind};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::cover::Part;
use ringlog_tier::restore::{Options, Planned};
use ringlog_tier::{Block, ResultTime, Snapshot};
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, Codec, records};

/// The time before which the restored partitions have the results of all applications; 0 if there is none. The heads of
/// `saved` must have the restored times.
pub(super) async fn results_ms(
    store: &dyn ObjectStore,
    place: &Place,
    Saved { snapshot, epoch, .. }: &Saved,
) -> Result<i64, ObjectError> {
    let time = ResultTime::of(snapshot);
    if time.is_known() {
        return Ok(time.ms(None));
    }
    Ok(time.ms(place.find_before(store, *epoch, &|it| time.precedes_unknown(it)).await?.as_ref()))
}

/// Gives the partitions of the groups' topics their further batches. Returns the groups that they change.
pub(super) async fn adjust_groups(
    store: &dyn ObjectStore,
    snapshot: &Snapshot,
    partitions: &mut SortedMap<TopicPartition, Planned>,
    before_ms: i64,
    options: &Options,
) -> Result<SortedSet<(Str, Adjustment)>, ObjectError> {
    let (state, ms, mut adjusted) = (&snapshot.state, snapshot.written_ms, SortedSet::new());
    let offsets: SortedMap<_, _> = partitions.iter().map(|(key, it)| (*key, it.offsets())).collect();
    let retention_ms = [snapshot.offsets_retention_ms(), options.offsets_retention_ms];
    let known_ms = retention_ms[0].or(retention_ms[1]).unwrap_or(i64::MAX);
    let restored = Restored {
        key_of: &|topic, index| {
            Some(TopicPartition { topic: state.topic(topic)?.id, partition: PartitionIndex(index) })
        },
        offsets_of: &|key| offsets.get(&key).cloned().unwrap_or(0..0),
        now_ms: options.now_ms,
        old_retention_ms: known_ms,
        new_retention_ms: retention_ms[1].unwrap_or(known_ms),
    };
    let batch = |it: &GroupRecord| {
        BatchBuilder::new(Codec::None, ms).record(ms, Some(&it.key), it.value.as_deref()).build()
    };
    let has_groups = |key: &TopicPartition| state.topic_by_id(key.topic).is_some_and(Topic::has_group_state);
    for (_, planned) in partitions.iter_mut().filter(|(key, _)| has_groups(key)) {
        let rewind = replay(store, &planned.rebuilt.cover.parts, before_ms).await?;
        planned.groups.clone_from(rewind.groups());
        let records = rewind.finish(&restored, &mut |group, why| _ = adjusted.insert((group.clone(), why)));
        planned.commits = records.iter().map(batch).collect();
    }
    Ok(adjusted)
}

async fn replay(store: &dyn ObjectStore, parts: &[Part], before_ms: i64) -> Result<Rewind, ObjectError> {
    let mut rewind = Rewind::new(before_ms);
    for Part { offsets, block, .. } in parts {
        let Some(location) = block.map(|it| it.location) else {
            rewind.end_transactions();
            continue;
        };
        let block = read_sound(store, location, Block::decode).await?;
        let batches =
            block.batches_from(offsets.start).take_while(|(meta, _)| meta.base_offset < offsets.end);
        for (meta, batch) in batches.filter(|(meta, _)| meta.is_control() || !block.is_aborted(meta)) {
            let records = records(batch).map_err(|error| damaged(location, error))?;
            rewind.take(&meta, records).map_err(|error| damaged(location, error))?;
        }
    }
    Ok(rewind)
}

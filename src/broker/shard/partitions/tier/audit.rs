//! Checks the store's copy of each compacted log, and triggers a new upload from the disk if the copy is damaged.
//! The check runs periodically, because an idle partition never reads its index.

use super::upload::{can_replace_copy, uploadable_end};
use crate::BrokerRuntime;
use crate::partitions::partition::Partition;
use crate::partitions::replicas::Replicas;
use ringlog_backup::{Blocks, read_blob};
use ringlog_base::TopicPartition;
use ringlog_cluster::{Location, Topic};
use ringlog_io::{ObjectError, ObjectStore, TimeSlice, World};
use ringlog_tier::{Manifest, names};
use std::rc::Rc;

/// The upload intervals between two audits.
const PAUSE_INTERVALS: u32 = 60;
/// Bytes can be damaged on their way, so a copy counts as lost only if this many further reads fail in the same way.
const REREADS: usize = 5;

pub(super) async fn audit_task<B: BrokerRuntime>(replicas: Rc<Replicas<B>>) {
    let (node, world) = (replicas.node(), replicas.node().world());
    while !node.is_draining() {
        world.sleep(PAUSE_INTERVALS * node.conf().remote.upload_interval).await;
        let slice = TimeSlice::begin(world);
        for key in replicas.keys() {
            if let Some(epoch) = replicas.leads(key)
                && let Some(loss) = confirmed_loss(&replicas, key).await
                && let Some(mut partition) = replicas.get_mut(key)
            {
                partition.tier_mut().copy_lost_in = Some(epoch);
                let what = "the object store has lost a part of a compacted log, which is now uploaded again";
                tracing::error!(partition = %node.name_of(key), %loss, "{what}");
            }
            slice.yield_if_over(world).await;
        }
    }
}

async fn confirmed_loss<B: BrokerRuntime>(
    replicas: &Replicas<B>,
    key: TopicPartition,
) -> Option<ObjectError> {
    let (node, loss) = (replicas.node(), find_loss(replicas, key).await?);
    for _ in 0..REREADS {
        find_loss(replicas, key).await.filter(|again| *again == loss)?;
    }
    // A bucket that is missing as a whole may come back.
    let claim = node.view().read().tier().status().claim?;
    node.objects().get(names::claim(claim), None).await.ok().map(|_| loss)
}

/// Reads nothing unless the log is compacted, and this replica could upload all of it.
async fn find_loss<B: BrokerRuntime>(replicas: &Replicas<B>, key: TopicPartition) -> Option<ObjectError> {
    let node = replicas.node();
    let head = node.view().read().tier().head(key)?;
    let can_repair = |it: &Partition| can_replace_copy(it, &head) && uploadable_end(it) >= head.end();
    let at = head.manifest.filter(|_| replicas.with(key, can_repair) == Some(true))?;
    // The logs of other topics may be too large to download so often.
    let has_groups = node.view().read().topic_by_id(key.topic).is_some_and(Topic::has_group_state);
    read_copy(node.objects(), at, has_groups && !head.has_gap()).await.err().filter(ObjectError::is_loss)
}

async fn read_copy(store: &dyn ObjectStore, at: Location, with_blocks: bool) -> Result<(), ObjectError> {
    let manifest = read_blob(store, at, Manifest::decode).await?;
    read_blob(store, manifest.state_location(at), Ok).await?;
    let mut blocks = Blocks::new(store, manifest.roots());
    while let entries @ [_, ..] = &blocks.next(&mut |_| ()).await?[..] {
        for entry in entries.iter().filter(|_| with_blocks) {
            read_blob(store, entry.location, Ok).await?;
        }
    }
    Ok(())
}

//! Uploads a compacted log anew if the store has lost its index. The disk has all records of that log, and nobody could switch
//! the tiering of the groups' offsets off and on. A quiet partition never reads its index, so a task has to look.

use super::upload::uploadable_end;
use crate::BrokerRuntime;
use crate::partitions::partition::Partition;
use crate::partitions::replicas::Replicas;
use ringlog_backup::{Blocks, read_blob};
use ringlog_base::TopicPartition;
use ringlog_cluster::{Location, TierChange, TierCommand, TierHead};
use ringlog_io::{ObjectError, ObjectStore, TimeSlice, World};
use ringlog_tier::{Manifest, names};
use std::rc::Rc;

/// The upload intervals between two audits.
const PAUSE_INTERVALS: u32 = 60;
/// Bytes can be damaged on their way, so an index counts as lost only if this many further reads fail too.
const REREADS: usize = 5;

pub(super) async fn audit_task<B: BrokerRuntime>(replicas: Rc<Replicas<B>>) {
    let (node, world) = (replicas.node(), replicas.node().world());
    while !node.is_draining() {
        world.sleep(PAUSE_INTERVALS * node.conf().remote.upload_interval).await;
        let slice = TimeSlice::begin(world);
        for key in replicas.keys() {
            if let Some(loss) = give_up_lost_index(&replicas, key).await {
                let what =
                    "the object store has lost the index of a compacted log, which is now uploaded again";
                tracing::error!(partition = %node.name_of(key), %loss, "{what}");
            }
            slice.yield_if_over(world).await;
        }
    }
}

/// Empties the head if its index is lost, and returns the store's error then.
async fn give_up_lost_index<B: BrokerRuntime>(
    replicas: &Replicas<B>,
    key: TopicPartition,
) -> Option<ObjectError> {
    let (node, change) = (replicas.node(), emptied_head(replicas, key)?);
    let find_loss =
        async || read_index(node.objects(), change.base?).await.err().filter(ObjectError::is_loss);
    let loss = find_loss().await?;
    for _ in 0..REREADS {
        find_loss().await?;
    }
    // A bucket that is missing as a whole may come back.
    let status = node.view().read().tier().status();
    node.objects().get(names::claim(status.claim.filter(|_| status.is_owner)?), None).await.ok()?;
    let changes = vec![emptied_head(replicas, key).filter(|it| *it == change)?];
    node.tier_command(TierCommand::Commit { epoch: u64::MAX, changes }).await.ok().map(|()| loss)
}

/// `None` unless this replica leads a compacted log, and could upload all of it.
fn emptied_head<B: BrokerRuntime>(replicas: &Replicas<B>, key: TopicPartition) -> Option<TierChange> {
    let (head, leader_epoch) = (replicas.node().view().read().tier().head(key)?, replicas.leads(key)?);
    let is_whole = |it: &Partition| {
        let log = it.replica().log();
        log.rules().compacted && log.log_start() <= head.start && uploadable_end(it) >= head.end()
    };
    let change =
        TierChange { partition: key, leader_epoch, base: head.manifest, head: TierHead::empty(head.start) };
    replicas.with(key, is_whole)?.then_some(change)
}

async fn read_index(store: &dyn ObjectStore, at: Location) -> Result<(), ObjectError> {
    let manifest = read_blob(store, at, Manifest::decode).await?;
    let mut blocks = Blocks::new(store, manifest.roots());
    while !blocks.next(&mut |_| ()).await?.is_empty() {}
    Ok(())
}

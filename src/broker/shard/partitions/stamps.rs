//! Stamps the log directories, so that an older copy of one is recognized (`docs/internals/design/failover.md`).
//!
//! A stamp is a directory's random ID and a number. The first shard raises the number on the disk, and only then in the
//! metadata. So no crash and no missed write leaves a directory with a lower number than the metadata has.

use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_cluster::{Command, CommandOutcome, MetadataVersion, PartitionEntry};
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{BlockFlush, DataDir, EveryDir};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The file in each directory. Its single block begins with the ID, the number, and the complements of both.
const FILE: &str = "stamp";
/// The time between two stamps while the logs change. In a large cluster it is a second for each broker, because each stamp
/// is a commit of the quorum.
const INTERVAL: Duration = Duration::from_secs(5);
/// A stamp waits this long after another broker's change, so that it doesn't delay a failover.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    id: u64,
    number: u64,
}

impl Stamp {
    fn encode(self) -> Vec<u8> {
        [self.id, self.number, !self.id, !self.number].map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [id, number] = bytes.as_chunks().0.first_chunk()?.map(u64::from_be_bytes);
        Some(Stamp { id, number }).filter(|it| bytes.starts_with(&it.encode()))
    }
}

pub(super) struct Stamps {
    node: Rc<NodeContext>,
    dirs: EveryDir,
    /// The stamp that each directory has. `None` if it has none, or a damaged one.
    stamps: Rc<[Cell<Option<Stamp>>]>,
    is_due: Cell<bool>,
    due: Notify,
}

impl Stamps {
    pub(super) fn new(node: &Rc<NodeContext>, dirs: &Rc<[DataDir]>) -> Rc<Self> {
        let (stamps, (is_due, due)) = (dirs.iter().map(|_| Cell::default()).collect(), Default::default());
        Rc::new(Stamps { node: node.clone(), dirs: EveryDir::new(node.world(), dirs), stamps, is_due, due })
    }

    /// A standalone broker has its metadata on its only disk, so both would be put back together.
    fn have_witness(&self) -> bool {
        self.node.conf().cluster.has_peers() || self.node.info().log_dirs.are_several()
    }

    /// Reads the stamps. Returns the indexes of the directories that are older copies.
    pub(super) async fn read(&self) -> Vec<usize> {
        for (dir, block) in self.dirs.read_blocks(FILE).await {
            self.stamps[dir].set(Stamp::decode(&block));
        }
        (0..self.stamps.len()).filter(|dir| self.is_outdated(*dir)).collect()
    }

    fn known(&self, stamp: Stamp) -> u64 {
        self.node.view().read().dir_stamp(self.node.id(), stamp.id)
    }

    fn is_outdated(&self, dir: usize) -> bool {
        self.stamps[dir].get().is_some_and(|stamp| stamp.number < self.known(stamp))
    }

    /// Call this when a broker has come or gone. This one may be the last that is in sync now, or about to stop.
    pub(super) fn renew_soon(&self) {
        self.is_due.set(true);
        self.due.notify();
    }

    /// Stamps the directories once the broker serves, and again while their logs change. Runs on the first shard.
    pub(super) async fn renew_task(self: Rc<Self>) {
        let (node, world) = (&self.node, self.node.world());
        let sizes = || node.info().log_dirs.all().iter().map(|dir| dir.sum(|it| it.record_bytes.get()));
        // All shards have to read the stamps first.
        while !node.has_started() {
            world.sleep(PAUSE / 10).await;
        }
        let mut stamped = Vec::new();
        while self.have_witness() {
            if self.is_due.take() || !sizes().eq(stamped.iter().copied()) {
                stamped = sizes().collect();
                if !self.renew().await {
                    stamped.clear();
                }
            }
            let brokers = Duration::from_secs(node.view().read().brokers().count() as u64);
            or(world.sleep(INTERVAL.max(brokers)), self.due.until(|| self.is_due.get())).await;
            if node.view().read().is_active(node.id()) {
                world.sleep(PAUSE).await;
            }
        }
    }

    /// Returns false if that has to be repeated later.
    async fn renew(&self) -> bool {
        let (node, broker) = (&self.node, self.node.id());
        if node.view().read().metadata_version() < MetadataVersion::V0_5 {
            return false;
        }
        // An older copy keeps its stamp while replicas wait, or a restart would trust it, and doubt the later disk.
        let waits = |it: &PartitionEntry| {
            it.offline.contains(&broker) || !it.has_leader() && it.replicas.contains(&broker)
        };
        let is_waiting = (0..self.stamps.len()).any(|dir| self.is_outdated(dir))
            && node.view().read().partitions().any(|(_, _, entry)| waits(entry));
        let written = Rc::new(RefCell::new(Vec::new()));
        let begin = |dir: &DataDir| {
            if is_waiting && self.is_outdated(dir.index) {
                return None;
            }
            let stamp = match self.stamps[dir.index].get() {
                Some(last) => Stamp { number: last.number.max(self.known(last)) + 1, ..last },
                None => Stamp { id: node.world().random(), number: 1 },
            };
            let (dir, stamps, written) = (dir.clone(), self.stamps.clone(), written.clone());
            Some(Box::pin(async move {
                let flush = stamps[dir.index].get().map_or(BlockFlush::BlockAndName, |_| BlockFlush::Block);
                dir.write_block(FILE, &stamp.encode(), flush).await?;
                stamps[dir.index].set(Some(stamp));
                written.borrow_mut().push((stamp.id, stamp.number));
                Ok(())
            }) as _)
        };
        let (Ok(()), Some(broker_epoch)) = (self.dirs.write(&begin).await, node.broker_epoch()) else {
            return false;
        };
        let outcome =
            node.command(vec![Command::StampDirs { broker, broker_epoch, stamps: written.take() }]).await;
        outcome == [CommandOutcome::Done] && !is_waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::limits::BLOCK_BYTES;

    #[test]
    fn a_damaged_stamp_is_no_lower_stamp() {
        let stamp = Stamp { id: 7, number: 300 };
        assert_eq!(Stamp::decode(&stamp.encode()), Some(stamp));
        for bit in 0..256 {
            let mut damaged = stamp.encode();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Stamp::decode(&damaged), None);
        }
        assert_eq!(Stamp::decode(&[0; BLOCK_BYTES]), None);
    }
}

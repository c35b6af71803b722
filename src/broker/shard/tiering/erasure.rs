//! Finds the partitions whose index still leads to deleted records: to values that compaction has removed, or to the front of a
//! block that the log start offset has passed. Their next upload replaces those blocks, and a sweep then erases the old ones.
//! A compacted copy that isn't trusted is replaced in the same way.

use super::downloads::Downloads;
use super::uploads::Uploads;
use ringlog_base::{LeaderEpoch, Offset, SortedMap, TopicPartition};
use ringlog_cluster::Location;
use ringlog_io::TimeSlice;
use std::rc::Rc;

const PAUSE_INTERVALS: u32 = 2;
/// A compacted log is uploaded again at about this many bytes in an interval, unless `remote.erase.ms` demands more.
const REWRITTEN_BYTES_PER_INTERVAL: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// The index had no deleted record with this leader, log start offset and dirty point.
    Clean(LeaderEpoch, Offset, Offset),
    /// This first block had deleted records. A start that moves quickly passes the block before it is worth a cut.
    Trimmed(Location),
}

pub(super) async fn erasure_task(downloads: Rc<Downloads>, uploads: Rc<Uploads>) {
    let (node, world, mut seen) = (downloads.node(), downloads.node().world(), SortedMap::new());
    while !node.is_draining() {
        world.sleep(PAUSE_INTERVALS * node.conf().remote.upload_interval).await;
        let (slice, before) = (TimeSlice::begin(world), std::mem::take(&mut seen));
        for key in uploads.tiered() {
            seen.extend(review(&downloads, key, before.get(&key).copied()).await.map(|it| (key, it)));
            slice.yield_if_over(world).await;
        }
    }
}

async fn review(downloads: &Rc<Downloads>, key: TopicPartition, before: Option<Seen>) -> Option<Seen> {
    let (replicas, node, conf) = (downloads.replicas(), downloads.node(), &downloads.node().conf().remote);
    let head = node.view().read().tier().head(key)?;
    let (at, epoch) = (head.manifest?, replicas.leads(key)?);
    let first_dirty = replicas.reader().marks(key).first_dirty;
    let is_compacted = replicas.with(key, |it| it.replica().log().rules().compacted)?;
    let clean = Some(Seen::Clean(epoch, head.start, first_dirty));
    if before == clean || head.start == 0 && !is_compacted {
        return clean;
    }
    let manifest = downloads.wait(&|| downloads.manifest(key, at)).await.ok()?;
    let mut partition = replicas.get_mut(key)?;
    let is_stale = is_compacted && manifest.copy.is_stale(head.start, first_dirty);
    let intervals = u32::try_from(head.all.bytes / REWRITTEN_BYTES_PER_INTERVAL).unwrap_or(u32::MAX);
    let pause = conf.upload_interval.saturating_mul(intervals).min(conf.erase_step());
    let age_ms = node.world().wall_ms().abs_diff(manifest.copy.begun_ms);
    let is_due = !manifest.copy.is_trusted || u128::from(age_ms) >= pause.as_millis();
    let trimmed = manifest
        .index
        .entries()
        .first()
        .filter(|it| it.start < head.start && !it.is_missing())
        .map(|it| Seen::Trimmed(it.location));
    let state = partition.tier_mut();
    // The manifest may have a rewrite that another leader has left unfinished.
    state.is_copy_stale |= is_stale && is_due && !state.is_rewriting;
    state.cuts_first_block = trimmed.is_some() && trimmed == before;
    trimmed.or(clean.filter(|_| !is_stale))
}

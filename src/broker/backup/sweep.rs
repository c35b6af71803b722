//! Deletes the objects that nothing leads to: expired records, deleted topics, old manifests, and the uploads that were
//! never committed. It also has deleted records erased from the objects that stay.
//!
//! A sweep judges by a snapshot that the store has. A later head leads only to objects to which that snapshot leads, or
//! whose epoch is at least its `epoch_min`. So a sweep is safe however late it runs, also beside another one.

use crate::aside::SetAside;
use crate::blobs::{Blocks, REQUESTS_AT_ONCE, SMALL_REQUESTS_AT_ONCE, check_blob, read_extent, retrying};
use crate::scan::data_objects;
use crate::{Erasure, Place};
use ringlog_base::{Offset, Order, SortedMap, TopicPartition, join_all};
use ringlog_cluster::{Location, Tier, TierStatus};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::Label;
use ringlog_tier::{Entry, LiveObjects, Manifest, checksum, generation_of, names};
use std::cell::RefCell;

/// The objects in one call.
const DELETED_AT_ONCE: usize = 200;
/// The manifests in this part of an object are read at once, so that quiet partitions don't cost a request each.
const EXTENT_BYTES: u32 = 256 << 10;

/// What a sweep needs of a snapshot.
pub struct Sweep {
    status: TierStatus,
    manifests: Vec<(Location, TopicPartition)>,
    /// The start of each partition without a manifest.
    empty: Vec<(TopicPartition, Offset)>,
    blocks: u64,
}

/// How much work a sweep puts into objects that have both deleted and live records.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    pub now_ms: i64,
    /// The sweep erases all deleted records if no sweep has done so for this time.
    pub period_ms: u64,
    /// Otherwise it spends about this many reads.
    pub reads: u64,
}

/// What the indexes of a snapshot say.
struct Marks {
    live: LiveObjects,
    /// The offset at which each index begins, and the offset below which records were trimmed or compacted away.
    deleted: SortedMap<TopicPartition, (Offset, Offset)>,
    aside: SetAside,
    reads: u32,
}

impl Marks {
    /// A block that was merely uploaded again has no deleted record, and isn't worth a write.
    fn is_deleted(&self, label: &Label) -> bool {
        let Entry { start, summary, location, .. } = label.entry;
        let (first, below) =
            self.deleted.get(&label.partition).copied().unwrap_or((Offset::MAX, Offset::MAX));
        let is_deleted = summary.end <= first || start < below && self.live.is_dead_block(location);
        is_deleted && !self.aside.has_block(label)
    }
}

impl Sweep {
    #[must_use]
    pub fn of(tier: &Tier) -> Self {
        Sweep {
            status: tier.status(),
            manifests: tier.heads().filter_map(|(key, head)| Some((head.manifest?, key))).collect(),
            empty: tier
                .heads()
                .filter(|(_, head)| head.manifest.is_none())
                .map(|(key, head)| (key, head.start))
                .collect(),
            blocks: tier.heads().map(|(_, head)| head.all.blocks + 1).sum(),
        }
    }

    /// The epoch of the snapshot.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.status.epoch
    }

    /// Returns the number of reads and listings that it has taken to find the garbage.
    ///
    /// # Errors
    /// The store fails. If any index can't be read, nothing is deleted.
    pub async fn run(
        &self,
        store: &dyn ObjectStore,
        salt: u64,
        erasure: &mut Erasure,
        effort: Effort,
    ) -> Result<u32, ObjectError> {
        let (mut marks, place) = (self.mark(store, salt).await?, Place::read(store).await?);
        let generation = generation_of(self.status.epoch);
        // A later owner may have rebuilt an index from objects to which this snapshot doesn't lead.
        if place.claims.last().is_none_or(|it| it.generation != generation) {
            return Ok(marks.reads);
        }
        marks.aside.add_takeovers(store, &place, generation).await?.map_or(Ok(()), Err)?;

        let old =
            place.snapshots.range(..self.status.epoch).filter(|epoch| !marks.aside.has_snapshot(**epoch));
        store.delete(old.map(|epoch| names::snapshot(*epoch)).collect()).await?;
        let is_full = !place.erasures.iter().any(|ms| ms.abs_diff(effort.now_ms) < effort.period_ms);
        let deleted = marks.deleted.iter().fold(0, |sum, (key, (first, below))| {
            checksum(
                &[&u32::to_be_bytes(sum)[..], &key.topic.0, &first.to_be_bytes(), &below.to_be_bytes()]
                    .concat(),
            )
        });
        erasure.begin(deleted, self.status, (!is_full).then_some(effort.reads));
        // A store that refuses to overwrite must not keep the garbage too.
        let (mut listing, mut erased) = (store.list(names::DATA), Ok(()));
        while let page @ [_, ..] = &listing.next().await?[..] {
            let objects: Vec<_> = data_objects(page).collect();
            let mut garbage = objects.iter().copied().filter(|(id, _)| marks.live.is_garbage(*id)).collect();
            let aside = marks.aside.take_from(store, &mut garbage).await?;
            for some in garbage.chunks(DELETED_AT_ONCE) {
                store.delete(some.iter().map(|(id, _)| names::object(*id)).collect()).await?;
            }
            let mut kept = erasure.unvisited(&objects).to_vec();
            kept.retain(|it| !marks.live.is_garbage(it.0) || aside.contains(it));
            kept.retain(|(id, bytes)| marks.live.may_have_dead_block(*id, *bytes));
            for some in kept.chunks(if is_full { SMALL_REQUESTS_AT_ONCE } else { REQUESTS_AT_ONCE }) {
                if erased.is_ok() {
                    erased = erasure.visit(store, some, &|label| marks.is_deleted(label)).await;
                }
            }
            marks.reads += 1;
        }
        erased?;
        erasure.end();
        if is_full {
            let text = "The records that were deleted before the time in this name are erased.\n";
            store.put(names::erasure(effort.now_ms), vec![text.into()]).await?;
            store.delete(place.erasures.iter().map(|ms| names::erasure(*ms)).collect()).await?;
        }
        Ok(marks.reads)
    }

    /// The number and the bytes of the objects that stay only because a restore has set them aside.
    ///
    /// # Errors
    /// The store fails, or an index or the record of a restore can't be read.
    pub async fn set_aside(
        mut self,
        store: &dyn ObjectStore,
        place: &Place,
    ) -> Result<(u64, u64), ObjectError> {
        self.status.epoch_min = u64::MAX;
        let (live, mut aside) = (self.mark(store, 0).await?.live, SetAside::default());
        aside.add_takeovers(store, place, u16::MAX).await?.map_or(Ok(()), Err)?;
        let mut garbage = crate::scan::list_objects(store)
            .await?
            .into_iter()
            .filter(|(id, _)| live.is_garbage(*id))
            .collect();
        let kept = aside.take_from(store, &mut garbage).await?;
        Ok((kept.len() as u64, kept.iter().map(|(_, bytes)| bytes).sum()))
    }

    async fn mark(&self, store: &dyn ObjectStore, salt: u64) -> Result<Marks, ObjectError> {
        let live = LiveObjects::new(self.blocks, self.status.epoch_min, salt);
        let deleted = self.empty.iter().map(|(key, start)| (*key, (*start, *start))).collect();
        let marks = RefCell::new(Marks { live, deleted, aside: SetAside::default(), reads: 0 });
        let mut manifests = self.manifests.clone();
        manifests.order();
        let extents: Vec<_> = manifests
            .chunk_by(|(a, _), (b, _)| {
                (a.object, a.position / EXTENT_BYTES) == (b.object, b.position / EXTENT_BYTES)
            })
            .collect();
        for extents in extents.chunks(REQUESTS_AT_ONCE) {
            join_all(extents.iter().map(|extent| mark_extent(store, extent, &marks)))
                .await
                .into_iter()
                .try_for_each(|it| it)?;
        }
        Ok(marks.into_inner())
    }
}

/// Marks what some neighbouring manifests lead to.
async fn mark_extent(
    store: &dyn ObjectStore,
    extent: &[(Location, TopicPartition)],
    marks: &RefCell<Marks>,
) -> Result<(), ObjectError> {
    let read = async || {
        let bytes = read_extent(store, extent[0].0, extent[extent.len() - 1].0).await?;
        let within = |position: u32| bytes.len().min((position - extent[0].0.position) as usize);
        let decode = |at: Location| {
            check_blob(at, bytes.slice(within(at.position)..within(at.position + at.len)), Manifest::decode)
        };
        extent.iter().map(|(at, _)| decode(*at)).collect::<Result<Vec<_>, _>>()
    };
    marks.borrow_mut().reads += 1;
    for (&(at, key), manifest) in extent.iter().zip(retrying(read).await?) {
        let first = manifest.roots().map(|it| it.start).min().unwrap_or(0);
        let below = first.max(manifest.copy.compacted_below);
        marks.borrow_mut().deleted.insert(key, (first, below));
        for location in manifest.states(at) {
            marks.borrow_mut().live.insert_manifest(location.object);
        }
        let mut keep = |entry: &Entry| {
            let marks = &mut *marks.borrow_mut();
            marks.reads += u32::from(entry.is_page());
            marks.live.insert_entry(entry, entry.start < below);
            if entry.is_missing() {
                marks.aside.add_lost(key, entry.offsets(), u64::MAX);
            }
        };
        let mut blocks = Blocks::new(store, manifest.roots());
        while let entries @ [_, ..] = &blocks.next(&mut keep).await?[..] {
            entries.iter().for_each(&mut keep);
        }
    }
    Ok(())
}

//! Deletes the objects that nothing leads to: expired records, deleted topics, old manifests, and the uploads that were
//! never committed.
//!
//! A sweep judges by a snapshot that the store has. A later head leads only to objects to which that snapshot leads, or
//! whose epoch is at least its `epoch_min`. So a sweep is safe however late it runs, also beside another one.

use crate::Place;
use crate::blobs::{Blocks, REQUESTS_AT_ONCE, check_blob, read_span};
use ringlog_base::join_all;
use ringlog_cluster::{Location, ObjectId, Tier, TierStatus};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::{LiveObjects, Manifest, names};
use std::cell::RefCell;

/// The objects in one call.
const DELETED_AT_ONCE: usize = 200;
/// The manifests in this part of an object are read at once, so that quiet partitions don't cost a request each.
const SPAN_BYTES: u32 = 256 << 10;

/// What a sweep needs of a snapshot.
pub struct Sweep {
    status: TierStatus,
    manifests: Vec<Location>,
    blocks: u64,
}

impl Sweep {
    #[must_use]
    pub fn of(tier: &Tier) -> Self {
        let manifests = tier.heads().filter_map(|(_, head)| head.manifest).collect();
        Sweep {
            status: tier.status(),
            manifests,
            blocks: tier.heads().map(|(_, head)| head.all.blocks + 1).sum(),
        }
    }

    /// The epoch of the snapshot.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.status.epoch
    }

    /// Returns the number of reads and listings that it has taken.
    ///
    /// # Errors
    /// The store fails. If any index can't be read, nothing is deleted.
    pub async fn run(&self, store: &dyn ObjectStore, salt: u64) -> Result<u32, ObjectError> {
        let (live, mut requests) =
            (RefCell::new(LiveObjects::new(self.blocks, self.status.epoch_min, salt)), 0);
        let keep = |id| live.borrow_mut().insert(id);
        let mut manifests = self.manifests.clone();
        manifests.sort_unstable();
        let spans: Vec<_> = manifests
            .chunk_by(|a, b| (a.object, a.position / SPAN_BYTES) == (b.object, b.position / SPAN_BYTES))
            .collect();
        for spans in spans.chunks(REQUESTS_AT_ONCE) {
            for marked in join_all(spans.iter().map(|span| mark(store, span, &keep))).await {
                requests += marked?;
            }
        }
        // A restore must not fall back to a snapshot whose objects are gone.
        let place = Place::read(store).await?;
        store
            .delete(place.snapshots.range(..self.status.epoch).map(|epoch| names::snapshot(*epoch)).collect())
            .await?;
        let (live, mut listing) = (live.into_inner(), store.list(names::DATA));
        while let page @ [_, ..] = &listing.next().await?[..] {
            let ids = page.iter().filter_map(|(name, _)| names::parse_object(name));
            let garbage: Vec<String> = ids.filter(|id| live.is_garbage(*id)).map(names::object).collect();
            for some in garbage.chunks(DELETED_AT_ONCE) {
                store.delete(some.to_vec()).await?;
            }
            requests += 1;
        }
        Ok(requests)
    }
}

/// Calls `keep` for the objects to which some neighbouring manifests lead. Returns the number of reads.
async fn mark(
    store: &dyn ObjectStore,
    span: &[Location],
    keep: &dyn Fn(ObjectId),
) -> Result<u32, ObjectError> {
    let (bytes, mut reads) = (read_span(store, span[0], span[span.len() - 1]).await?, 1);
    for at in span {
        let within = |position: u32| bytes.len().min((position - span[0].position) as usize);
        let manifest = check_blob(
            *at,
            bytes.slice(within(at.position)..within(at.position + at.len)),
            Manifest::decode,
        )?;
        keep(at.object);
        let mut blocks = Blocks::new(store, manifest.roots());
        let mut on_page = |page: &ringlog_tier::Entry| {
            keep(page.location.object);
            reads += 1;
        };
        while let entries @ [_, ..] = &blocks.next(&mut on_page).await?[..] {
            entries.iter().for_each(|it| keep(it.location.object));
        }
    }
    Ok(reads)
}

//! Erases deleted records from the objects that other records keep alive.
//!
//! The object is written again under its name, with zeros in their place. So no index changes, no leader takes part, and a
//! tool that is copying the store finds the other records where they were.

use crate::blobs::{read_twice, retrying};
use crate::scan::read_contents;
use ringlog_cluster::{ObjectId, TierStatus};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::{Label, erase};
use ringlog_tier::names;

/// A write counts as this many reads, and as one more for each `BYTES_PER_READ`.
const READS_PER_WRITE: u64 = 20;
const BYTES_PER_READ: u64 = 32 << 10;

/// What the sweeps of one broker know about deleted records that may be left.
#[derive(Clone, Copy, Debug, Default)]
pub struct Erasure {
    /// A checksum of what is deleted.
    deleted: Option<u32>,
    /// Objects up to this epoch may have deleted records.
    pending: Option<u64>,
    /// The last object that a sweep has visited before its budget ended. The next sweep goes on after it.
    cursor: Option<ObjectId>,
    /// Whether the current sweep has come to the cursor.
    is_past_cursor: bool,
    /// The `epoch_min` of the sweep that has begun the pass over all objects.
    pass_epoch_min: u64,
    /// The reads that the current sweep may still spend. At 0 it may have left work undone.
    budget: u64,
}

impl Erasure {
    /// Begins a sweep. Without a `budget`, the sweep erases everything that is deleted.
    pub(crate) fn begin(&mut self, deleted: u32, status: TierStatus, budget: Option<u64>) {
        if self.deleted.replace(deleted) != Some(deleted) {
            self.pending = Some(status.epoch);
        }
        self.budget = budget.map_or(u64::MAX, |it| if self.pending.is_some() { it } else { 0 });
        self.cursor = self.cursor.filter(|_| budget.is_some());
        self.is_past_cursor = self.cursor.is_none();
        if self.is_past_cursor {
            self.pass_epoch_min = status.epoch_min;
        }
    }

    /// The part of a listing's page that follows the cursor. Stores list in an order of their own, which rarely changes.
    pub(crate) fn unvisited<'a>(&mut self, page: &'a [(ObjectId, u64)]) -> &'a [(ObjectId, u64)] {
        let cursor = page.iter().position(|(id, _)| Some(*id) == self.cursor);
        let first = if self.is_past_cursor { 0 } else { cursor.map_or(page.len(), |it| it + 1) };
        self.is_past_cursor |= cursor.is_some();
        &page[first..]
    }

    pub(crate) fn end(&mut self) {
        if self.budget > 0 {
            self.cursor = None;
            self.pending.take_if(|epoch| *epoch < self.pass_epoch_min && self.is_past_cursor);
        }
    }

    pub(crate) async fn visit(
        &mut self,
        store: &dyn ObjectStore,
        objects: &[(ObjectId, u64)],
        is_deleted: &dyn Fn(&Label) -> bool,
    ) -> Result<(), ObjectError> {
        if self.budget == 0 {
            return Ok(());
        }
        for (&(id, bytes), contents) in objects.iter().zip(read_contents(store, objects, 0).await?) {
            let blocks: Vec<_> =
                contents.labels.iter().filter(|it| is_deleted(it)).map(|it| it.entry.location).collect();
            // A damaged object stays as it is, for whoever wants to recover it.
            if !blocks.is_empty() && !contents.is_partial {
                let erased = erase(id, &read_twice(store, id).await?, &blocks);
                retrying(async || store.put(names::object(id), vec![erased.clone()]).await).await?;
                self.budget = self.budget.saturating_sub(READS_PER_WRITE + bytes / BYTES_PER_READ);
            }
            // An object of 0.3.0 has no table, and was read as a whole.
            let has_table = contents.labels.iter().any(|it| it.tier.is_some());
            self.budget = self.budget.saturating_sub(1 + if has_table { 0 } else { bytes / BYTES_PER_READ });
            self.cursor = Some(id);
            if self.budget == 0 {
                break;
            }
        }
        Ok(())
    }
}

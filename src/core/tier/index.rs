//! The index of a partition's blocks: a tree whose pages never change.
//!
//! The manifest has the root. New blocks are added at its end, and old entries move from there into pages. Retention
//! replaces the first page by its entries. So the root stays small, and no page is written twice.
//!
//! Even a small root can be a hundred times as large as a quiet partition's upload. Its middle, which rarely changes, then moves
//! into a page of its own, the *bundle*.

use crate::codec::{Decoded, encode, read_list, reader};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_cluster::{Location, Summary};
use ringlog_wire::{Reader, Writer};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"RINGPAG1";
/// The number of entries in a page.
const PAGE_ENTRIES: usize = 64;
/// This many small blocks are uploaded again as one.
const MERGED_BLOCKS: usize = 16;
/// The height of a bundle, whose entries have any heights.
const BUNDLE_HEIGHT: i8 = 64;
/// The entries that stay before the bundle, for retention, and the further entries for which a new bundle is written.
const BEFORE_BUNDLE: usize = 12;
const BUNDLE_STEP: usize = 8;
/// A partition whose last block has this size needs no bundle.
const BUSY_BLOCK_BYTES: u64 = 64 << 10;

/// A block, or a page of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub start: Offset,
    pub summary: Summary,
    /// 0 for a block. A page is one higher than its entries.
    pub height: i8,
    /// How often the batches of a block have been merged, or `GIVEN_UP`.
    pub merges: i8,
    pub location: Location,
}

impl Entry {
    /// Marks the block that a restore has written in the place of lost records.
    pub const GIVEN_UP: i8 = -1;

    /// Stands for offsets whose blocks are unknown. It leads to the lost manifest, so every read of it fails.
    #[must_use]
    pub fn missing(offsets: Range<Offset>, max_timestamp: i64, manifest: Location) -> Self {
        let summary = Summary { max_timestamp, ..Summary::empty(offsets.end) };
        Entry { start: offsets.start, summary, height: 0, merges: 0, location: manifest }
    }

    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.summary.blocks == 0
    }

    #[must_use]
    pub fn is_given_up(&self) -> bool {
        self.merges == Entry::GIVEN_UP
    }

    #[must_use]
    pub fn is_bundle(&self) -> bool {
        self.height == BUNDLE_HEIGHT
    }

    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.start..self.summary.end
    }

    pub(crate) fn encode(&self, w: &mut Writer) {
        w.i64(self.start);
        self.summary.encode(w);
        w.i8(self.height);
        w.i8(self.merges);
        self.location.encode(w);
    }

    pub(crate) fn decode(r: &mut Reader) -> Decoded<Self> {
        Ok(Entry {
            start: r.i64()?,
            summary: Summary::decode(r)?,
            height: r.i8()?,
            merges: r.i8()?,
            location: Location::decode(r)?,
        })
    }

    #[must_use]
    pub fn is_page(&self) -> bool {
        self.height > 0
    }
}

/// The root or a page. Each entry begins where the one before it ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index(Vec<Entry>);

fn summary_of(entries: &[Entry]) -> Option<Summary> {
    entries.iter().map(|it| it.summary).reduce(Summary::followed_by)
}

/// A page, and its entry without the location.
fn page_of(entries: &[Entry], height: i8) -> (Entry, Bytes) {
    let summary = summary_of(entries).expect("a page has entries");
    (
        Entry { summary, height, merges: 0, ..entries[0] },
        encode(MAGIC, |w| w.list(entries, |w, it| it.encode(w))).into(),
    )
}

impl Index {
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// The entries that have an offset, or later ones.
    #[must_use]
    pub fn from(&self, offset: Offset) -> &[Entry] {
        &self.0[self.0.partition_point(|it| it.summary.end <= offset)..]
    }

    /// `None` if the index is empty.
    #[must_use]
    pub fn summary(&self) -> Option<Summary> {
        summary_of(&self.0)
    }

    /// Adds an entry at the end, or in the place of the entries that it covers.
    pub fn insert(&mut self, entry: Entry) {
        let first = self.0.partition_point(|it| it.start < entry.start);
        let after = self.0.partition_point(|it| it.summary.end <= entry.summary.end);
        assert!(
            self.0[..first].last().is_none_or(|it| it.summary.end == entry.start),
            "no gap or overlap before an entry"
        );
        assert!(
            self.0.get(after).is_none_or(|it| it.start == entry.summary.end),
            "no gap or overlap after an entry"
        );
        self.0.splice(first..after, [entry]);
    }

    /// Replaces the first entry by the entries of its page, or by nothing.
    pub fn replace_first(&mut self, by: &[Entry]) {
        self.0.splice(..1, by.iter().copied());
    }

    /// The pages that should be written now, each with its entry, whose location isn't known yet. The first and the last
    /// entries stay in the root, for retention and for merges.
    #[must_use]
    pub fn due_pages(&self) -> Vec<(Entry, Bytes)> {
        let mut pages = Vec::new();
        for run in self.0.get(PAGE_ENTRIES / 2..).unwrap_or_default().chunk_by(|a, b| a.height == b.height) {
            let kept = if run[0].is_page() { 0 } else { PAGE_ENTRIES };
            for entries in run[..run.len().saturating_sub(kept)].chunks_exact(PAGE_ENTRIES) {
                pages.push(page_of(entries, entries[0].height + 1));
            }
        }
        pages
    }

    /// The entries for a bundle. Recent blocks from `mergeable_from` on stay in the root.
    fn middle(&self, mergeable_from: Offset) -> &[Entry] {
        let may_merge = |it: &&Entry| !it.is_page() && it.start >= mergeable_from;
        let recent = self.0.iter().rev().take(3 * MERGED_BLOCKS).take_while(may_merge).count();
        self.0.get(BEFORE_BUNDLE..self.0.len() - recent).unwrap_or_default()
    }

    /// Whether the root should get a new bundle. The caller first opens the old one.
    #[must_use]
    pub fn needs_bundle(&self, mergeable_from: Offset) -> bool {
        self.middle(mergeable_from).len() > BUNDLE_STEP
            && self.0.last().is_some_and(|it| it.summary.bytes < BUSY_BLOCK_BYTES)
    }

    /// Replaces the bundle by its entries.
    pub fn open_bundle(&mut self, bundle: &Index) {
        let at = self.0.iter().position(Entry::is_bundle).expect("the caller has read the bundle");
        self.0.splice(at..=at, bundle.0.iter().copied());
    }

    /// The due pages or, if there are none, a due bundle.
    #[must_use]
    pub fn due_pages_or_bundle(&self, mergeable_from: Offset) -> Vec<(Entry, Bytes)> {
        let mut pages = self.due_pages();
        if pages.is_empty() && self.needs_bundle(mergeable_from) && !self.0.iter().any(Entry::is_bundle) {
            pages.push(page_of(self.middle(mergeable_from), BUNDLE_HEIGHT));
        }
        pages
    }

    /// The last blocks as one entry, if they should be uploaded again together. A quiet partition would otherwise need a
    /// request for each minute of its history. A block expires as a whole, so it must not span more than `span_ms`.
    #[must_use]
    pub fn due_merge(&self, local: Range<Offset>, bytes_max: u64, span_ms: i64) -> Option<Entry> {
        let last = self.0.last_chunk::<MERGED_BLOCKS>()?;
        let (first, summary) = (last[0], summary_of(last)?);
        let are_alike = last.iter().all(|it| !it.is_page() && it.merges == first.merges);
        let is_small = summary.bytes <= bytes_max
            && summary.max_timestamp.saturating_sub(first.summary.max_timestamp) <= span_ms;
        (are_alike && is_small && local.contains(&first.start)).then_some(Entry {
            summary,
            merges: first.merges + 1,
            ..first
        })
    }

    /// # Errors
    /// The bytes aren't a page of this version.
    pub fn decode_page(bytes: Bytes) -> Decoded<Self> {
        Index::decode(&mut reader(MAGIC, bytes)?)
    }

    /// The length of the page with which some bytes begin.
    pub(crate) fn page_bytes(bytes: Bytes) -> Decoded<usize> {
        let (total, r) = (bytes.len(), &mut reader(MAGIC, bytes)?);
        Index::decode(r).map(|_| total - r.remaining())
    }

    pub(crate) fn encode(&self, w: &mut Writer) {
        w.list(&self.0, |w, it| it.encode(w));
    }

    pub(crate) fn decode(r: &mut Reader) -> Decoded<Self> {
        let mut entries = read_list(r, Entry::decode)?;
        entries.shrink_to_fit();
        let is_continuous = entries.is_sorted_by(|a, b| a.summary.end == b.start)
            && entries.iter().all(|it| it.start < it.summary.end);
        if is_continuous { Ok(Index(entries)) } else { Err(ringlog_wire::DecodeError::Value) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A block with one offset, which is also its timestamp.
    pub(crate) fn entry(start: Offset) -> Entry {
        let summary = Summary { end: start + 1, bytes: 100, blocks: 1, max_timestamp: start };
        Entry { start, summary, height: 0, merges: 0, location: Location::default() }
    }

    #[test]
    fn the_root_stays_small_and_leads_to_every_block_while_the_log_grows_and_expires() {
        for kept in [100, 150, 5000, 20_000] {
            let (mut root, mut pages) = (Index::default(), Vec::new());
            for offset in 0..20_000 {
                for (mut page, bytes) in if offset % 4 == 0 { root.due_pages() } else { Vec::new() } {
                    page.location.position = u32::try_from(pages.len()).unwrap();
                    pages.push(Index::decode_page(bytes).unwrap());
                    root.insert(page);
                }
                root.insert(entry(offset));
                while let Some(first) = root.0.first().filter(|it| it.is_page() || it.start <= offset - kept)
                {
                    root.replace_first(if first.is_page() {
                        &pages[first.location.position as usize].0
                    } else {
                        &[]
                    });
                }
                assert!(root.0.len() <= 6 * PAGE_ENTRIES);
            }
            assert!(pages.len() <= 2 * 20_000 / PAGE_ENTRIES, "{} pages for {kept}", pages.len());
            assert_eq!(root.summary().unwrap().blocks, kept.unsigned_abs());
            for offset in 20_000 - kept..20_000 {
                let mut found = root.from(offset)[0];
                while found.is_page() {
                    found = pages[found.location.position as usize].from(offset)[0];
                }
                assert_eq!(found, entry(offset));
            }
        }
    }

    #[test]
    fn a_quiet_partition_that_can_not_merge_writes_little_of_its_index_in_each_upload() {
        let (mut root, mut pages, mut bytes) = (Index::default(), Vec::<Index>::new(), 0);
        for minute in 0..20_000 {
            if let Some(bundle) = root.0.iter().find(|it| it.is_bundle() && root.needs_bundle(minute)) {
                root.open_bundle(&pages[bundle.location.position as usize]);
            }
            for (mut page, encoded) in root.due_pages_or_bundle(minute) {
                (page.location.position, bytes) =
                    (u32::try_from(pages.len()).unwrap(), bytes + encoded.len());
                pages.push(Index::decode_page(encoded).unwrap());
                root.insert(page);
            }
            root.insert(entry(minute));
            while let Some(first) = root.0.first().filter(|it| it.is_page() || it.start <= minute - 10_080) {
                root.replace_first(if first.is_page() {
                    &pages[first.location.position as usize].0
                } else {
                    &[]
                });
            }
            bytes += page_of(&root.0, 1).1.len();
        }
        assert_eq!(root.summary().unwrap().blocks, 10_080);
        assert!(bytes / 20_000 < 3300, "{} bytes for each upload", bytes / 20_000);
    }

    #[test]
    fn a_week_of_a_quiet_partition_has_few_blocks_and_is_uploaded_a_few_times() {
        let (mut root, mut uploaded) = (Index::default(), 0);
        for minute in 0..10_080 {
            let new = entry(minute);
            let merged = root.due_merge(0..minute, 1 << 20, i64::MAX);
            let new = merged.map_or(new, |it| Entry {
                summary: Summary { blocks: 1, ..it.summary.followed_by(new.summary) },
                ..it
            });
            uploaded += new.summary.bytes;
            root.insert(new);
        }
        assert!(root.0.len() < 50 && uploaded < 4 * 1_008_000, "{} blocks, {uploaded} bytes", root.0.len());
        let fresh = Index((0..16).map(entry).collect());
        assert_eq!(
            [(0, 1600, 15), (1, 1600, 15), (0, 1599, 15), (0, 1600, 14)]
                .map(|(start, bytes, ms)| fresh.due_merge(start..16, bytes, ms).is_some()),
            [true, false, false, false]
        );
    }
}

//! One partition's upload: its new blocks, its next manifest, and its next head. The caller reads and writes what the
//! methods name, in the order of this file.
//!
//! An upload goes on at the head's end, whatever the leader's segments are.

use crate::contents::Label;
use crate::packing::Lifetime;
use crate::schedule::{Progress, needs_rewrite};
use crate::{Block, Entry, Index, LogCopy, Manifest, Retention, Rewrite};
use bytes::Bytes;
use ringlog_base::expiry::CLOCK_TOLERANCE_MS;
use ringlog_base::{LeaderEpoch, Offset, TopicId, TopicPartition};
use ringlog_cluster::{Location, TierChange, TierHead};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::retention::RetentionCandidate;
use std::ops::Range;

/// Blocks are merged up to this size, and up to this part of the retention time.
const MERGED_BYTES_MAX: usize = 1 << 20;
const MERGED_PARTS_OF_RETENTION: i64 = 8;
/// About the size of one producer's state.
const PRODUCER_BYTES: usize = 160;

/// The leader's log at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderLog {
    pub start: Offset,
    pub high_watermark: Offset,
    /// Only records whose outcome is known go up.
    pub uploadable_end: Offset,
    pub is_compacted: bool,
    pub segment_bytes: usize,
    pub producers: usize,
}

impl LeaderLog {
    /// Whether the store has a copy of a compacted log, and the local log reaches back to the copy's start.
    #[must_use]
    pub fn can_replace_copy(&self, head: &TierHead) -> bool {
        self.is_compacted && self.start <= head.start && head.manifest.is_some()
    }

    /// A compacted log merges no blocks, because it may have lost a tombstone whose value is in an older block.
    fn mergeable_from(&self) -> Offset {
        if self.is_compacted { Offset::MAX } else { self.start }
    }
}

/// What a leader knows when an upload begins.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The committed head.
    pub base: Option<TierHead>,
    pub progress: Progress,
    /// The partition's share of the round, if it is part of a backlog.
    pub step_bytes: Option<usize>,
    pub local_bytes: u64,
    /// The total retention and the time, as far as other brokers confirm them.
    pub confirmed_limits: (Option<i64>, Option<u64>),
    pub confirmed_ms: i64,
    /// The limits by which records will go. The records of a mirror's copy go when the source deletes them.
    pub expected_limits: (Option<i64>, Option<u64>),
    /// The store's copy of a compacted log is stale, or its rewrite has begun.
    pub wants_rewrite: bool,
    /// An audit has found damage, so the old manifest isn't used.
    pub is_copy_lost: bool,
    pub cuts_first_block: bool,
}

/// A blob, and bytes that have to follow it.
pub struct NewBlob {
    pub topic: TopicId,
    pub lifetime: Lifetime,
    pub buffers: Vec<Bytes>,
}

impl NewBlob {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.buffers.iter().map(Bytes::len).sum()
    }
}

/// A block to read: about `bytes_max` from the start of `offsets`, and further than `beyond`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRead {
    pub offsets: Range<Offset>,
    pub beyond: Offset,
    pub bytes_max: usize,
}

pub struct Upload {
    key: TopicPartition,
    epoch: LeaderEpoch,
    /// Its flags say what this upload does.
    facts: Facts,
    is_compacted: bool,
    needs_store: bool,
    /// The next head. It is valid at every stage, and has the new start from the beginning.
    head: TierHead,
    manifest: Manifest,
    /// The offsets that are left to read, for the index or for its rewrite.
    unread: Range<Offset>,
    block_bytes: usize,
    /// What is left of `Facts::step_bytes`.
    left_bytes: usize,
    /// The blocks that the next one replaces.
    merge: Option<Entry>,
    /// The copy that gets the next blocks, if that is the rewrite.
    rewritten: Option<LogCopy>,
    /// The entries that the manifest gets when their blobs are written. `true` marks those of the rewrite.
    entries: Vec<(Entry, bool)>,
    blobs: Vec<NewBlob>,
}

impl Upload {
    /// `segments` lists the leader's segments that end after an offset.
    pub fn new<S: Iterator<Item = (Offset, RetentionCandidate)>>(
        key: TopicPartition,
        epoch: LeaderEpoch,
        log: &LeaderLog,
        mut facts: Facts,
        segments: impl Fn(Offset) -> S,
    ) -> Self {
        let mut head = facts.base.unwrap_or(TierHead::empty(0));
        if head.manifest.is_none() {
            head = head.starting_at(log.start);
        }
        // The store has records of a compacted log that don't count any more.
        let counted = if log.is_compacted { TierHead::empty(head.start) } else { head };
        let retention = Retention::new(
            facts.confirmed_limits,
            facts.confirmed_ms,
            counted.end(),
            segments(counted.end()),
        );
        head = head.starting_at(retention.start(&counted, log.high_watermark));
        let can_replace = log.can_replace_copy(&head);
        facts.is_copy_lost &= can_replace;
        facts.wants_rewrite = can_replace
            && (facts.wants_rewrite || facts.is_copy_lost || needs_rewrite(&head, facts.local_bytes));
        // A gap is filled before new records go up, so that the manifest learns of the transactions in their order.
        let upto = if facts.is_copy_lost || can_replace && head.has_gap() { 0 } else { log.uploadable_end };
        let mut it = Upload {
            key,
            epoch,
            facts,
            is_compacted: log.is_compacted,
            needs_store: false,
            head,
            manifest: Manifest::default(),
            unread: head.end()..upto,
            block_bytes: 0,
            left_bytes: 0,
            merge: None,
            rewritten: None,
            entries: Vec::new(),
            blobs: Vec::new(),
        };
        it.needs_store = !it.unread.is_empty()
            || it.facts.cuts_first_block && head.manifest.is_some()
            || it.facts.wants_rewrite
            || it.retention(segments).is_due(&head);
        it
    }

    #[must_use]
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// If not, the upload only commits its `change`.
    #[must_use]
    pub fn needs_store(&self) -> bool {
        self.needs_store
    }

    /// The manifest that has to be passed to `resume`, if the upload builds on one.
    pub fn begin(&mut self) -> Option<Location> {
        let at = self.head.manifest?;
        if self.facts.is_copy_lost {
            self.manifest = Manifest::of_gap(&self.head, at);
            return None;
        }
        Some(at)
    }

    /// Returns the bundle to open in `index_mut`, if a new one is due. The upload can go on without that.
    pub fn resume(&mut self, manifest: Manifest, log: &LeaderLog) -> Option<Location> {
        self.manifest = manifest;
        let index = &self.manifest.index;
        let bundle = index.entries().iter().find(|it| it.is_bundle())?;
        index.needs_bundle(log.mergeable_from()).then_some(bundle.location)
    }

    pub fn index_mut(&mut self) -> &mut Index {
        &mut self.manifest.index
    }

    /// Sizes the new blocks. Returns the first block if it has to be passed to `cut_first_block`.
    pub fn begin_blocks(
        &mut self,
        log: &LeaderLog,
        block_bytes_max: usize,
        new_copy: LogCopy,
    ) -> Option<Location> {
        self.block_bytes = block_bytes_max.min(log.segment_bytes);
        self.left_bytes = self.facts.step_bytes.unwrap_or(usize::MAX);
        // Merging during a catch-up would read the backlog from the disk twice.
        if self.facts.step_bytes.is_none() {
            self.merge = self.manifest.index.due_merge(
                log.mergeable_from().max(self.head.start)..self.unread.end,
                self.block_bytes.min(MERGED_BYTES_MAX) as u64,
                self.facts.expected_limits.0.map_or(i64::MAX, |ms| ms / MERGED_PARTS_OF_RETENTION),
            );
        }
        if self.head.manifest.is_none() {
            self.manifest.copy = new_copy;
        }
        let first = self.manifest.index.entries().first()?;
        let has_deleted_front = first.start < self.head.start && self.head.start < first.summary.end;
        (self.facts.cuts_first_block && has_deleted_front).then_some(first.location)
    }

    /// Replaces the first block by its records from the log start offset on. Returns the bytes that this takes.
    pub fn cut_first_block(&mut self, whole: &Block, now_ms: i64) -> usize {
        let first = self.manifest.index.entries()[0];
        let (block, bytes) = whole.cut(self.head.start..first.summary.end);
        let len = bytes.len();
        let entry = self.add_labelled(&block, bytes, first.merges, now_ms);
        self.manifest.index.replace_first(&[entry]);
        len
    }

    /// Adds the pages that are due. Returns the bytes that they take.
    pub fn add_pages(&mut self, log: &LeaderLog) -> usize {
        let pages = self.manifest.index.due_pages_or_bundle(log.mergeable_from());
        let len = pages.iter().map(|(_, bytes)| bytes.len()).sum();
        pages.into_iter().for_each(|(entry, bytes)| self.add_blob(entry, vec![bytes]));
        len
    }

    /// The next block to pass to `add_block`. The caller may stop earlier.
    #[must_use]
    pub fn next_read(&self) -> Option<BlockRead> {
        let Range { start: beyond, end } = self.unread;
        let has_share =
            self.rewritten.is_some() || self.left_bytes > self.facts.step_bytes.unwrap_or(usize::MAX) / 4;
        let offsets = self.merge.map_or(beyond, |it| it.start)..end;
        (beyond < end && has_share).then_some(BlockRead {
            offsets,
            beyond,
            bytes_max: self.block_bytes.min(self.left_bytes),
        })
    }

    /// Whether a block may begin at `from` although the local log begins later. That loses records, so the committed head
    /// must confirm that the tier ends there.
    #[must_use]
    pub fn may_skip(&self, from: Offset, committed: Option<TierHead>) -> bool {
        from == self.head.end() && committed.is_some_and(|it| it.start <= from && it.end() == from)
    }

    pub fn add_block(&mut self, block: &Block, bytes: Bytes, now_ms: i64) {
        if self.rewritten.is_none() || self.fills_gap() {
            self.manifest.note_transactions(block);
        }
        self.unread.start = block.offsets.end;
        self.left_bytes = self.left_bytes.saturating_sub(bytes.len());
        let merges = self.merge.take().map_or(0, |it| it.merges);
        self.add_labelled(block, bytes, merges, now_ms);
    }

    /// Ends the new blocks. If the upload rewrites the log, `next_read` then names the blocks of the new copy. An earlier
    /// rewrite goes on only if compaction `was_paused` since then.
    pub fn begin_rewrite(&mut self, was_paused: bool, new_copy: LogCopy) {
        let (earlier, end) = (self.manifest.rewrite.take(), self.unread.start);
        (self.unread, self.merge, self.left_bytes) = (end..end, None, usize::MAX);
        if !self.facts.wants_rewrite {
            return;
        }
        let goes_on = |it: &Rewrite| {
            was_paused
                && it.leader_epoch == self.epoch
                && it.index.summary().is_some_and(|it| it.end > self.head.start)
        };
        let new = Rewrite { leader_epoch: self.epoch, copy: new_copy, index: Index::default() };
        let rewrite = earlier.filter(goes_on).unwrap_or(new);
        self.rewritten = Some(rewrite.copy);
        rewrite.index.due_pages().into_iter().for_each(|(entry, bytes)| self.add_blob(entry, vec![bytes]));
        self.unread.start = rewrite.index.summary().map_or(self.head.start, |it| it.end);
        if self.fills_gap() && self.unread.start == self.head.start {
            self.manifest.open.clear();
        }
        self.manifest.rewrite = Some(rewrite);
    }

    fn fills_gap(&self) -> bool {
        self.facts.is_copy_lost || self.head.has_gap()
    }

    fn add_labelled(&mut self, block: &Block, bytes: Bytes, merges: i8, now_ms: i64) -> Entry {
        let own = Label::of(block, &bytes, now_ms);
        let end = block.offsets.end;
        let label = Label {
            entry: Entry { merges, ..own.entry },
            leader_epoch: self.epoch,
            tier: Some(self.head.start..self.head.end()),
            complete_ms: if end < self.head.end() { 0 } else { self.complete_ms(end, now_ms) },
            copy: self.rewritten.unwrap_or(self.manifest.copy).id,
            ..own
        };
        self.add_blob(label.entry, vec![bytes, label.encode()]);
        label.entry
    }

    fn add_blob(&mut self, entry: Entry, buffers: Vec<Bytes>) {
        let (ms, bytes) = self.facts.expected_limits;
        let lifetime = if entry.is_bundle() {
            Lifetime::Manifest
        } else {
            Lifetime::of(ms, self.is_compacted || bytes.is_some())
        };
        self.entries.push((entry, self.rewritten.is_some()));
        self.blobs.push(NewBlob { topic: self.key.topic, lifetime, buffers });
    }

    /// The blobs to write, and about the size of the manifest that will follow them.
    pub fn take_blobs(&mut self, log: &LeaderLog) -> (Vec<NewBlob>, usize) {
        let manifest_bytes =
            log.producers * PRODUCER_BYTES + self.manifest.roots().count() * size_of::<Entry>();
        (std::mem::take(&mut self.blobs), manifest_bytes)
    }

    /// Takes the locations of the blobs. Returns the end of the index, and by how many bytes it has grown.
    pub fn place_blobs(&mut self, locations: &mut dyn Iterator<Item = Location>) -> (Offset, u64) {
        let manifest = &mut self.manifest;
        let old_bytes = manifest.index.summary().map_or(0, |it| it.bytes);
        for ((entry, is_rewrite), location) in self.entries.drain(..).zip(locations) {
            let index = match &mut manifest.rewrite {
                Some(rewrite) if is_rewrite => &mut rewrite.index,
                _ => &mut manifest.index,
            };
            index.insert(Entry { location, ..entry });
        }
        manifest.end_rewrite_if_complete();
        manifest
            .index
            .summary()
            .map_or((self.head.end(), 0), |it| (it.end, it.bytes.saturating_sub(old_bytes)))
    }

    /// The retention in the store. The blocks of a compacted log go only when the start has passed them.
    pub fn retention<S: Iterator<Item = (Offset, RetentionCandidate)>>(
        &self,
        segments: impl Fn(Offset) -> S,
    ) -> Retention {
        let limits = if self.is_compacted { (None, None) } else { self.facts.confirmed_limits };
        let end = self.manifest.index.summary().map_or(self.head.end(), |it| it.end);
        Retention::new(limits, self.facts.confirmed_ms, end, segments(end))
    }

    /// Removes the blocks that have expired. If that returns a page, the caller has to replace it in `index_mut` by its
    /// entries, and call again.
    pub fn trim(&mut self, retention: &Retention) -> Option<Location> {
        retention.trim(&mut self.manifest.index, self.head.start).map(|it| it.location)
    }

    /// Takes the result of `place_blobs`. Returns the manifest to write, and the leader epoch of its last offset. `None`
    /// if no block is left, and the head is complete.
    pub fn encode_manifest(
        &mut self,
        (end, new_bytes): (Offset, u64),
        defaults: Vec<String>,
        producers: &ProducerStates,
        dense_from: Offset,
        epochs: &EpochCache,
    ) -> Option<(NewBlob, LeaderEpoch)> {
        if self.manifest.index.entries().is_empty() {
            self.head = self.head.starting_at(end);
            return None;
        }
        self.manifest.defaults = defaults;
        let before = (!self.facts.wants_rewrite).then_some(&self.head);
        let state = self.manifest.next_state(before, new_bytes, producers, dense_from, epochs);
        let buffers = vec![self.manifest.encode(&state), state];
        let last_epoch = epochs.epoch_at(end - 1).max(Some(self.head.last_epoch)).unwrap_or_default();
        Some((NewBlob { topic: self.key.topic, lifetime: Lifetime::Manifest, buffers }, last_epoch))
    }

    /// Completes the head. Returns the location of the manifest that it had, and the new manifest.
    pub fn place_manifest(&mut self, at: Location, last_epoch: LeaderEpoch) -> (Option<Location>, Manifest) {
        let (old, manifest) = (self.head.manifest, std::mem::take(&mut self.manifest));
        self.facts.wants_rewrite = manifest.rewrite.is_some();
        self.head = TierHead { last_epoch, ..manifest.head(at, self.head) };
        (old, manifest)
    }

    #[must_use]
    pub fn has_new_manifest(&self) -> bool {
        self.head.manifest.is_some() && self.head.manifest != self.facts.base.and_then(|it| it.manifest)
    }

    /// `TierHead::complete_ms` for a tier with this end.
    fn complete_ms(&self, end: Offset, now_ms: i64) -> i64 {
        // A new leader restarts the rewrite of a first copy only if `complete_ms` is 0, so it stays 0 until the rewrite ends.
        let is_unfinished = self.head.complete_ms == 0 && self.facts.wants_rewrite;
        let times =
            [self.head.complete_ms, if is_unfinished { 0 } else { self.facts.progress.complete_ms(end) }];
        // A time from a clock that was ahead would vouch for records that aren't written yet.
        times.into_iter().filter(|ms| *ms <= now_ms + CLOCK_TOLERANCE_MS).max().unwrap_or(0)
    }

    /// What is to be committed. Even an upload that has failed may have moved the start.
    #[must_use]
    pub fn change(&self, now_ms: i64) -> Option<TierChange> {
        let head = TierHead { complete_ms: self.complete_ms(self.head.end(), now_ms), ..self.head };
        let base = self.facts.base.and_then(|it| it.manifest);
        (Some(head) != self.facts.base).then_some(TierChange {
            partition: self.key,
            leader_epoch: self.epoch,
            base,
            head,
        })
    }

    /// Whether a committed head has this upload.
    #[must_use]
    pub fn is_in(&self, committed: &TierHead) -> bool {
        committed.manifest == self.head.manifest && committed.end() >= self.head.end()
    }
}

#[cfg(test)]
mod tests;

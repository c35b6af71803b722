//! Makes a partition's index anew from what is left of it, and from the labels of its blocks. A restore and a leader both
//! do that. A restore also adds the blocks that are newer than its snapshot.

use crate::blobs::{Blocks, REQUESTS_AT_ONCE, read_prior_state, read_sound, retrying, unless_lost};
use crate::probe::{Depth, probe_block};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition, join_all};
use ringlog_cluster::{Location, ObjectId, TierHead};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::{Label, measure, with_table};
use ringlog_tier::cover::{Evidence, Part, Reach, Rebuilt};
use ringlog_tier::replay::{Gap, Replay, at_offsets};
use ringlog_tier::{Block, Entry, Index, LogCopy, Manifest, decode_prior_state, encode_prior_state, names};
use std::ops::Range;

/// This many blocks are read around each gap and before the end, for their producers and transactions. Consumers need
/// no marker, because each block lists its aborted transactions.
const REPLAYED_BLOCKS: usize = 8;
const PAGES_PER_OBJECT: usize = 1000;
const ADDED_BATCHES_PER_BLOCK: usize = 4000;

/// What can be read of a partition's index.
#[derive(Default)]
pub struct Remains {
    pub manifest: Option<Manifest>,
    /// The blocks with records that aren't deleted.
    pub blocks: Vec<Entry>,
    /// The first part of the index that is missing or damaged.
    pub loss: Option<ObjectError>,
    epochs: Vec<(LeaderEpoch, Offset)>,
}

impl Remains {
    /// # Errors
    /// The store fails.
    pub async fn read(store: &dyn ObjectStore, head: &TierHead) -> Result<Self, ObjectError> {
        let mut it = Remains::default();
        let Some(at) = head.manifest else { return Ok(it) };
        it.epochs.push((head.last_epoch, head.end() - 1));
        let Some(manifest) = note_loss(&mut it.loss, read_sound(store, at, Manifest::decode).await)? else {
            return Ok(it);
        };
        for state in manifest.states(at) {
            let state = note_loss(&mut it.loss, read_sound(store, state, decode_prior_state).await)?;
            it.epochs.extend(state.iter().flat_map(|it| it.epochs.entries()));
        }
        let rewritten = manifest.rewrite.as_ref().map_or(&[][..], |it| it.index.entries());
        for (roots, counts) in [(manifest.index.entries(), true), (rewritten, false)] {
            let mut blocks = Blocks::new(store, roots);
            while !blocks.is_done() {
                let entries = note_loss(&mut it.loss, blocks.next(&mut |_| ()).await)?.unwrap_or_default();
                it.blocks.extend(entries.iter().filter(|it| counts && it.summary.end > head.start));
            }
        }
        Ok(Remains { manifest: Some(manifest), ..it })
    }

    /// Checks a first block whose front is deleted. A cluster that has had the place meanwhile may have replaced it.
    ///
    /// # Errors
    /// The store fails.
    pub async fn with_checked_front(
        mut self,
        store: &dyn ObjectStore,
        head: &TierHead,
    ) -> Result<Self, ObjectError> {
        if let Some(first) =
            self.blocks.first().copied().filter(|it| it.start < head.start && !it.is_missing())
            && note_loss(&mut self.loss, read_sound(store, first.location, Ok).await)?.is_none()
        {
            self.blocks.remove(0);
        }
        Ok(self)
    }

    /// Leaves out the blocks with some offsets that the store has lost, and the entries of earlier gaps there.
    ///
    /// # Errors
    /// The store fails.
    pub async fn without_lost(
        mut self,
        store: &dyn ObjectStore,
        offsets: Range<Offset>,
        depth: Depth,
    ) -> Result<Self, ObjectError> {
        for some in std::mem::take(&mut self.blocks).chunks(REQUESTS_AT_ONCE) {
            let probes = some.iter().map(async |it| {
                let is_concerned = it.start < offsets.end && offsets.start < it.summary.end;
                if is_concerned { probe_block(store, it, depth).await } else { Ok(()) }
            });
            for (entry, outcome) in some.iter().zip(join_all(probes).await) {
                self.blocks.extend(note_loss(&mut self.loss, outcome)?.map(|()| entry));
            }
        }
        Ok(self)
    }

    /// Whether the readable entries leave some of the head's offsets without a block.
    #[must_use]
    pub fn has_gap(&self, head: &TierHead) -> bool {
        let known = self.blocks.iter().filter(|it| !it.is_missing());
        known.map(|it| it.summary.end - it.start.max(head.start)).sum::<Offset>() < head.end() - head.start
    }
}

fn note_loss<T>(
    first: &mut Option<ObjectError>,
    outcome: Result<T, ObjectError>,
) -> Result<Option<T>, ObjectError> {
    *first = first.take().or_else(|| outcome.as_ref().err().cloned());
    unless_lost(outcome)
}

/// How to rebuild a partition.
pub struct Rebuild<'a> {
    pub store: &'a dyn ObjectStore,
    pub key: TopicPartition,
    pub head: TierHead,
    pub labels: &'a [Label],
    /// Whether a block counts, as far as that is known without reading it.
    pub is_usable: &'a dyn Fn(&Entry) -> bool,
    pub is_compacted: bool,
    /// Every block from this offset on is read, which finds changed bytes.
    pub reads_from: Offset,
    pub reach: Reach,
    pub now_ms: i64,
}

impl Rebuild<'_> {
    /// Only reads the store.
    ///
    /// # Errors
    /// The store fails.
    pub async fn run(&self, remains: &Remains) -> Result<Rebuilt, ObjectError> {
        let (head, old, mut damaged) = (self.head, remains.manifest.clone().unwrap_or_default(), Vec::new());
        // The blocks of 0.3.0 don't name their copy of a compacted log, so they replace no block of a sound index.
        let may_be_foreign = |it: &Label| {
            self.is_compacted && it.copy == 0 && remains.loss.is_none() && it.entry.start < head.end()
        };
        loop {
            let counts =
                |it: &Entry| !it.is_missing() && (self.is_usable)(it) && !damaged.contains(&it.location);
            let indexed: Vec<_> = remains.blocks.iter().copied().filter(counts).collect();
            let labels: Vec<_> =
                self.labels.iter().filter(|it| counts(&it.entry) && !may_be_foreign(it)).cloned().collect();
            let cover = Evidence {
                offsets: head.start..head.end(),
                indexed: &indexed,
                copy: remains.manifest.as_ref().map(|it| it.copy.id),
                labels: &labels,
                epochs: &remains.epochs,
                is_compacted: self.is_compacted,
                reach: self.reach,
            }
            .cover();
            let same = cover
                .parts
                .iter()
                .zip(&remains.blocks)
                .take_while(|(part, entry)| part.block == Some(**entry));
            let kept = Some(same.count())
                .filter(|it| *it == remains.blocks.len() && remains.loss.is_none())
                .unwrap_or(0);
            let is_unchanged =
                kept == cover.parts.len() && old.open.is_empty() && self.reads_from >= head.end();
            let mut rebuilt = Rebuilt {
                key: self.key,
                head,
                cover,
                manifest: old.clone(),
                kept,
                state: None,
                gaps: Vec::new(),
            };
            let known = damaged.len();
            if !is_unchanged {
                let replay = self.replay(remains, &rebuilt.cover.parts, &mut damaged).await?;
                let (state, open, gaps) = replay.finish(rebuilt.end());
                (rebuilt.state, rebuilt.manifest.open, rebuilt.gaps) = (Some(state), open, gaps);
            }
            if damaged.len() == known {
                return Ok(rebuilt);
            }
        }
    }

    /// Adds the blocks that turn out to be lost to `damaged`.
    async fn replay(
        &self,
        remains: &Remains,
        parts: &[Part],
        damaged: &mut Vec<Location>,
    ) -> Result<Replay, ObjectError> {
        let (mut replay, mut saved, end) = (Replay::default(), None, self.head.end());
        // The manifest of a lost copy hasn't seen all transactions.
        if let Some((manifest, at)) = remains.manifest.as_ref().zip(self.head.manifest)
            && parts.iter().any(|it| it.offsets.end == end)
            && !self.head.has_gap()
        {
            let state = unless_lost(read_prior_state(self.store, manifest, at, self.now_ms).await)?;
            saved = state.map(|it| (it, &manifest.open));
        }
        let unsaved_from = if saved.is_some() { end } else { Offset::MIN };
        let read = async |index: usize| {
            let near =
                &parts[index.saturating_sub(REPLAYED_BLOCKS)..parts.len().min(index + 1 + REPLAYED_BLOCKS)];
            let is_last =
                index + REPLAYED_BLOCKS >= parts.len() && parts[index].offsets.start >= unsaved_from;
            let is_wanted = parts[index].offsets.end > self.reads_from
                || is_last
                || parts[index].needs_copy
                || near.iter().any(|it| it.block.is_none());
            Some(
                read_sound(self.store, parts[index].block.filter(|_| is_wanted)?.location, Block::decode)
                    .await,
            )
        };
        for first in (0..parts.len()).step_by(REQUESTS_AT_ONCE) {
            let blocks = join_all((first..parts.len()).take(REQUESTS_AT_ONCE).map(&read)).await;
            for (part, block) in parts[first..].iter().zip(blocks) {
                match (part.block, block.map(unless_lost).transpose()?) {
                    (None, _) => replay.lose(part.offsets.clone()),
                    (Some(_), None) => replay.skip(),
                    (Some(_), Some(Some(block))) => replay.read(&block, part.offsets.clone(), self.now_ms),
                    (Some(entry), Some(None)) => damaged.push(entry.location),
                }
                if let Some((state, open)) = saved.take_if(|_| part.offsets.end == end) {
                    replay.resume(state, open, end);
                }
            }
        }
        Ok(replay)
    }
}

/// Writes objects under new names.
pub struct ObjectWriter<'a> {
    pub store: &'a dyn ObjectStore,
    pub epoch: u64,
    pub random: &'a dyn Fn() -> u64,
    pub now_ms: i64,
    /// A rehearsal does everything but send the objects.
    pub is_rehearsal: bool,
}

impl ObjectWriter<'_> {
    /// Returns the location of the first buffer.
    async fn put(&self, buffers: Vec<Bytes>) -> Result<Location, ObjectError> {
        let object = ObjectId { epoch: self.epoch, random: (self.random)() };
        let (location, buffers) = (Location { object, ..measure(&buffers) }, with_table(object, buffers));
        if !self.is_rehearsal {
            retrying(async || self.store.put(names::object(object), buffers.clone()).await).await?;
        }
        Ok(location)
    }

    /// Writes a block as an object of its own, with the label that `change` leaves.
    ///
    /// # Errors
    /// The store fails.
    pub async fn put_block(
        &self,
        (block, bytes): (Block, Bytes),
        copy: u64,
        change: impl FnOnce(&mut Label),
    ) -> Result<Entry, ObjectError> {
        let mut label = Label { copy, ..Label::of(&block, &bytes, self.now_ms) };
        change(&mut label);
        Ok(Entry { location: self.put(vec![bytes, label.encode()]).await?, ..label.entry })
    }

    async fn put_pages(&self, index: &mut Index) -> Result<(), ObjectError> {
        while let pages @ [_, ..] = &index.due_pages()[..] {
            for some in pages.chunks(PAGES_PER_OBJECT) {
                let (object, mut position) =
                    (self.put(some.iter().map(|it| it.1.clone()).collect()).await?.object, 0);
                for (entry, bytes) in some {
                    let location = Location { object, position, ..measure(std::slice::from_ref(bytes)) };
                    index.insert(Entry { location, ..*entry });
                    position += location.len;
                }
            }
        }
        Ok(())
    }
}

/// What becomes of a rebuilt log.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// Readers stop at a gap, because its blocks may come back.
    Repair,
    /// Readers skip the gaps. Open transactions get their markers, which these batches of one record each follow.
    Restore(&'a [Bytes]),
}

impl ObjectWriter<'_> {
    /// Returns the new head.
    ///
    /// # Errors
    /// The store fails.
    pub async fn write(&self, rebuilt: &Rebuilt, purpose: Purpose<'_>) -> Result<TierHead, ObjectError> {
        let (mut manifest, copy, mut added) = (rebuilt.manifest.clone(), rebuilt.cover.copy, Vec::new());
        if let Purpose::Restore(batches) = purpose {
            added.extend(
                manifest.open.drain(..).map(|it| it.marker(self.now_ms)).chain(batches.iter().cloned()),
            );
        }
        let has_changed = rebuilt.kept < rebuilt.cover.parts.len() || !added.is_empty();
        let Some(state) = rebuilt.state.as_ref().filter(|_| has_changed) else { return Ok(rebuilt.head) };
        (manifest.rewrite, manifest.earlier_state) = (None, None);
        manifest.copy = LogCopy { id: copy, ..manifest.copy };
        if rebuilt.kept == 0 {
            manifest.index = Index::default();
        }
        let mut gaps = rebuilt.gaps.iter();
        for Part { offsets, block, needs_copy } in rebuilt.cover.parts[rebuilt.kept..].iter().cloned() {
            manifest.index.insert(match block {
                Some(entry) if needs_copy => {
                    let whole = read_sound(self.store, entry.location, Block::decode).await?;
                    self.put_block(whole.cut(offsets), copy, |it| it.entry.merges = entry.merges).await?
                }
                Some(entry) => entry,
                None => {
                    self.fill(rebuilt, offsets, gaps.next().expect("the replay had each gap"), purpose)
                        .await?
                }
            });
        }
        let last_epoch =
            state.epochs.entries().iter().fold(rebuilt.head.last_epoch, |last, it| last.max(it.0));
        let mut end = rebuilt.end();
        for some in added.chunks(ADDED_BATCHES_PER_BLOCK) {
            let start = end;
            end = start.saturating_add_unsigned(some.len() as u64);
            let block = Block::new(
                rebuilt.key,
                start..end,
                &[],
                &at_offsets(some.iter().cloned(), start, last_epoch),
            );
            manifest
                .index
                .insert(self.put_block(block, copy, |it| it.tier = Some(rebuilt.head.start..start)).await?);
        }
        self.put_pages(&mut manifest.index).await?;
        // The state may be a leader's, which knows neither the store's gaps nor the added markers.
        let gaps_end =
            rebuilt.cover.parts.iter().rfind(|it| it.block.is_none()).map_or(0, |it| it.offsets.end);
        let dense_from = if added.is_empty() { state.producers.dense_from().max(gaps_end) } else { end };
        let state = encode_prior_state(&state.producers, dense_from, &state.epochs, end);
        let at = self.put(vec![manifest.encode(&state), state]).await?;
        Ok(TierHead { last_epoch, ..manifest.head(at, rebuilt.head) })
    }

    async fn fill(
        &self,
        rebuilt: &Rebuilt,
        offsets: Range<Offset>,
        gap: &Gap,
        purpose: Purpose<'_>,
    ) -> Result<Entry, ObjectError> {
        // A gap expires with the records after it.
        let next =
            rebuilt.cover.parts.iter().filter(|it| it.offsets.start >= offsets.end).find_map(|it| it.block);
        let max_timestamp = next.map_or(rebuilt.head.all, |it| it.summary).max_timestamp;
        match purpose {
            Purpose::Repair => {
                Ok(Entry::missing(offsets, max_timestamp, rebuilt.head.manifest.unwrap_or_default()))
            }
            Purpose::Restore(_) => {
                let block = Block::new(rebuilt.key, offsets, &[], &gap.batches());
                self.put_block(block, rebuilt.cover.copy, |it| {
                    (it.entry.merges, it.entry.summary.max_timestamp) = (Entry::GIVEN_UP, max_timestamp)
                })
                .await
            }
        }
    }
}

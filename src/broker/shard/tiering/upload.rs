//! One partition's part in a round: its new blocks, its next manifest, and its next head.
//!
//! An upload goes on at the head's end, whatever the leader's segments are.

use super::blocks::LedLog;
use super::downloads::Downloads;
use super::round::NewBlob;
use super::witnesses::Witnesses;
use bytes::Bytes;
use ringlog_base::expiry::CLOCK_TOLERANCE_MS;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::{Location, TierChange, TierHead};
use ringlog_io::TimeSlice;
use ringlog_shard_replicas::Partition;
use ringlog_storage::LogContents;
use ringlog_tier::contents::Label;
use ringlog_tier::packing::Lifetime;
use ringlog_tier::schedule::{Progress, needs_rewrite};
use ringlog_tier::{Block, Entry, Index, LogCopy, Manifest, Retention, Rewrite};
use std::ops::Range;
use std::rc::Rc;

/// Blocks are merged up to this size, and up to this part of the retention time.
const MERGED_BYTES_MAX: usize = 1 << 20;
const MERGED_PARTS_OF_RETENTION: i64 = 8;

/// Only records whose outcome is known go up.
pub(super) fn uploadable_end(partition: &Partition) -> Offset {
    let is_disabled = partition.tier().conf.is_some_and(|it| it.is_copy_disabled);
    if is_disabled { 0 } else { partition.flushed_stable_offset().min(partition.high_watermark()) }
}

/// Whether the store has a copy of a compacted log, and the local log reaches back to the copy's start.
pub(super) fn can_replace_copy(partition: &Partition, head: &TierHead) -> bool {
    let log = partition.replica().log();
    log.rules().compacted && log.log_start() <= head.start && head.manifest.is_some()
}

/// Why a partition has left its round.
pub(super) enum Stop {
    NoRoom,
    /// The leader, the head or the log has changed, or the whole round has failed.
    Outdated,
    /// The text is for the operator.
    Failed(String),
}

/// A new blob with its label, if it is a block, and its entry without the location.
type NewEntry = (Entry, Vec<Bytes>);

enum Stage {
    /// The store is needed, and nothing is done yet.
    Planned,
    /// The manifest, and the entries that it gets when their blobs are written. `true` marks those of the rewrite.
    Building(Manifest, Vec<(Entry, bool)>),
    /// The manifest is being written. The leader epoch is that of its last offset.
    Encoded(Manifest, LeaderEpoch),
    /// `Upload::head` is complete.
    Ready,
    Stopped(Stop),
}

/// The total retention and the time, as far as other brokers confirm them.
#[derive(Clone, Copy, Default)]
struct Expiry {
    limits: (Option<i64>, Option<u64>),
    now_ms: i64,
}

pub(super) struct Upload {
    downloads: Rc<Downloads>,
    key: TopicPartition,
    epoch: LeaderEpoch,
    progress: Progress,
    base: Option<TierHead>,
    /// The next head. It is valid at every stage, and has the new start from the beginning.
    head: TierHead,
    stage: Stage,
    upto: Offset,
    /// The partition's share of the round, if it is part of a backlog.
    step_bytes: Option<usize>,
    lifetime: Lifetime,
    wants_rewrite: bool,
    /// The old manifest isn't used, because an audit has found damage.
    is_copy_lost: bool,
    cuts_first_block: bool,
    expiry: Expiry,
}

impl Upload {
    /// `None` unless the replica still leads in this epoch, and the topic isn't frozen for a reversal.
    pub(super) fn begin(
        downloads: &Rc<Downloads>,
        witnesses: &Witnesses,
        key: TopicPartition,
        epoch: LeaderEpoch,
        progress: Progress,
        step_bytes: Option<usize>,
    ) -> Option<Self> {
        if downloads.node().view().read().frozen().contains_key(&key.topic) {
            return None;
        }
        let (replicas, base) = (downloads.replicas(), downloads.node().view().read().tier().head(key));
        let table = replicas.all();
        let partition = table.get(&key).filter(|it| {
            it.may_be_tiered() && !it.tier().is_being_repaired && replicas.leads(key) == Some(epoch)
        })?;
        let (log, conf) = (partition.replica().log(), partition.tier().conf.unwrap_or_default());
        let limits = witnesses.confirmed_limits(&downloads.node().view().read(), key, conf);
        let expiry = Expiry { limits, now_ms: downloads.node().clock().confirmed_ms(downloads.node().now()) };
        let (is_compacted, mut head) = (log.rules().compacted, base.unwrap_or(TierHead::empty(0)));
        if head.manifest.is_none() {
            head = head.starting_at(log.log_start());
        }
        // The store has records of a compacted log that don't count any more.
        let counted = if is_compacted { TierHead::empty(head.start) } else { head };
        head = head.starting_at(
            retention(downloads, partition, counted.end(), expiry)
                .start(&counted, partition.high_watermark()),
        );
        let can_replace = can_replace_copy(partition, &head);
        let is_copy_lost = can_replace && partition.tier().copy_lost_in == Some(epoch);
        let wants_rewrite = can_replace
            && (is_copy_lost
                || partition.tier().is_rewriting
                || partition.tier().is_copy_stale
                || needs_rewrite(&head, replicas.reader(key).size_bytes()));
        // A gap is filled before new records go up, so that the manifest learns of the transactions in their order.
        let upto = if is_copy_lost || can_replace && head.has_gap() { 0 } else { uploadable_end(partition) };
        let cuts_first_block = partition.tier().cuts_first_block;
        let needs_store = head.end() < upto
            || cuts_first_block && head.manifest.is_some()
            || wants_rewrite
            || remote_retention(downloads, partition, head.end(), expiry).is_due(&head);
        let stage = if needs_store { Stage::Planned } else { Stage::Ready };
        let (retention_ms, retention_bytes) = expected_retention(downloads, partition);
        let lifetime = Lifetime::of(retention_ms, is_compacted || retention_bytes.is_some());
        Some(Upload {
            downloads: downloads.clone(),
            key,
            epoch,
            progress,
            base,
            head,
            stage,
            upto,
            step_bytes,
            lifetime,
            wants_rewrite,
            is_copy_lost,
            cuts_first_block,
            expiry,
        })
    }

    pub(super) fn key(&self) -> TopicPartition {
        self.key
    }

    pub(super) fn needs_store(&self) -> bool {
        matches!(self.stage, Stage::Planned)
    }

    pub(super) fn has_new_manifest(&self) -> bool {
        self.head.manifest.is_some() && self.head.manifest != self.base.and_then(|it| it.manifest)
    }

    fn log(&self) -> LedLog<'_> {
        LedLog { downloads: &self.downloads, key: self.key, epoch: self.epoch }
    }

    fn with_leader<T>(&self, look: impl FnOnce(&Partition) -> T) -> Result<T, Stop> {
        self.log().with(look)
    }

    fn take_building(&mut self) -> Option<(Manifest, Vec<(Entry, bool)>)> {
        match std::mem::replace(&mut self.stage, Stage::Planned) {
            Stage::Building(manifest, entries) => Some((manifest, entries)),
            other => {
                self.stage = other;
                None
            }
        }
    }

    /// Returns whether the upload goes on.
    pub(super) async fn load_manifest(&mut self, has_room: bool) -> bool {
        self.stage = match self.head.manifest {
            _ if !has_room => Stage::Stopped(Stop::NoRoom),
            None => Stage::Building(Manifest::default(), Vec::new()),
            Some(at) if self.is_copy_lost => Stage::Building(Manifest::of_gap(&self.head, at), Vec::new()),
            Some(at) => match self.downloads.wait(&|| self.downloads.manifest(self.key, at)).await {
                Ok(manifest) => Stage::Building(self.with_open_bundle(&manifest).await, Vec::new()),
                Err(error) => Stage::Stopped(Stop::Failed(error.into())),
            },
        };
        matches!(self.stage, Stage::Building(..))
    }

    /// Opens the bundle if a new one is due. The upload goes on even if the bundle can't be read.
    async fn with_open_bundle(&self, manifest: &Manifest) -> Manifest {
        let (mut manifest, from) = (manifest.clone(), self.mergeable_from());
        if let Some(bundle) =
            manifest.index.entries().iter().find(|it| it.is_bundle() && manifest.index.needs_bundle(from))
            && let Ok(bundle) = self.downloads.wait(&|| self.downloads.page(self.key, bundle.location)).await
        {
            manifest.index.open_bundle(&bundle);
        }
        manifest
    }

    /// A compacted log merges no blocks, because it may have lost a tombstone whose value is in an older block.
    fn mergeable_from(&self) -> Offset {
        let start = |it: &Partition| {
            Some(it.replica().log()).filter(|log| !log.rules().compacted).map(|log| log.log_start())
        };
        self.with_leader(start).ok().flatten().unwrap_or(Offset::MAX)
    }

    /// Returns the new blocks and pages, and takes their memory from `room`.
    pub(super) async fn cut(&mut self, room: &mut usize, slice: &TimeSlice) -> Vec<NewBlob> {
        let Some((mut manifest, _)) = self.take_building() else { return Vec::new() };
        let blobs = match self.new_blobs(&mut manifest, room, slice).await {
            Ok(blobs) => blobs,
            Err(stop) => {
                self.stage = Stage::Stopped(stop);
                return Vec::new();
            }
        };
        self.stage = Stage::Building(
            manifest,
            blobs.iter().map(|((entry, _), is_rewrite)| (*entry, *is_rewrite)).collect(),
        );
        blobs
            .into_iter()
            .map(|((entry, pieces), _)| NewBlob {
                topic: self.key.topic,
                lifetime: if entry.is_bundle() { Lifetime::Manifest } else { self.lifetime },
                pieces,
            })
            .collect()
    }

    async fn new_blobs(
        &self,
        manifest: &mut Manifest,
        room: &mut usize,
        slice: &TimeSlice,
    ) -> Result<Vec<(NewEntry, bool)>, Stop> {
        if *room == 0 {
            return Err(Stop::NoRoom);
        }
        let (block_bytes, mut merge, state_bytes) = self.with_leader(|it| self.sizes(it, &manifest.index))?;
        let new_copy = self.new_copy();
        if self.head.manifest.is_none() {
            manifest.copy = new_copy;
        }
        let mut blobs = Vec::from_iter(self.cut_first_block(manifest).await.map(|it| (it, false)));
        let pages = manifest.index.due_pages_or_bundle(self.mergeable_from());
        blobs.extend(pages.into_iter().map(|(entry, bytes)| ((entry, vec![bytes]), false)));
        *room = room.saturating_sub(blobs.iter().map(|((_, pieces), _)| pieces[0].len()).sum());
        let bytes_max = self.step_bytes.unwrap_or(usize::MAX);
        let (mut end, mut left) = (self.head.end(), bytes_max);
        while end < self.upto && *room > 0 && left > bytes_max / 4 {
            let (start, merges) = merge.take().map_or((end, 0), |it| (it.start, it.merges));
            let (block, bytes) = self.read_block(start..self.upto, end, block_bytes.min(left), slice).await?;
            left = left.saturating_sub(bytes.len());
            manifest.note_transactions(&block);
            (end, *room) = (block.offsets.end, room.saturating_sub(bytes.len()));
            blobs.push((self.labelled(&block, bytes, merges, manifest.copy), false));
        }
        let was_rewriting = self.set_rewriting(self.wants_rewrite);
        let goes_on = |it: &Rewrite| {
            was_rewriting
                && it.leader_epoch == self.epoch
                && it.index.summary().is_some_and(|it| it.end > self.head.start)
        };
        let rewrite = manifest.rewrite.take().filter(goes_on).unwrap_or(Rewrite {
            leader_epoch: self.epoch,
            copy: new_copy,
            index: Index::default(),
        });
        if self.wants_rewrite {
            blobs.extend(
                rewrite.index.due_pages().into_iter().map(|(entry, bytes)| ((entry, vec![bytes]), true)),
            );
            let mut from = rewrite.index.summary().map_or(self.head.start, |it| it.end);
            let fills_gap = self.is_copy_lost || self.head.has_gap();
            if fills_gap && from == self.head.start {
                manifest.open.clear();
            }
            while from < end && *room > 0 {
                let (block, bytes) = self.read_block(from..end, from, block_bytes, slice).await?;
                if fills_gap {
                    manifest.note_transactions(&block);
                }
                (from, *room) = (block.offsets.end, room.saturating_sub(bytes.len()));
                blobs.push((self.labelled(&block, bytes, 0, rewrite.copy), true));
            }
            manifest.rewrite = Some(rewrite);
        }
        *room = room.saturating_sub(state_bytes + manifest.roots().count() * size_of::<Entry>());
        Ok(blobs)
    }

    /// The size of a block, the blocks that the next one replaces, and about the size of the producers' state.
    fn sizes(&self, partition: &Partition, index: &Index) -> (usize, Option<Entry>, usize) {
        let log = partition.replica().log();
        let block_bytes = self.downloads.budget().block_bytes.min(log.rules().segment_bytes);
        let span_ms = expected_retention(&self.downloads, partition)
            .0
            .map_or(i64::MAX, |ms| ms / MERGED_PARTS_OF_RETENTION);
        let merge = index.due_merge(
            self.mergeable_from().max(self.head.start)..self.upto,
            block_bytes.min(MERGED_BYTES_MAX) as u64,
            span_ms,
        );
        // Merging during a catch-up would read the backlog from the disk twice.
        let may_merge = self.step_bytes.is_none();
        (block_bytes, merge.filter(|_| may_merge), log.producers().count() * 160)
    }

    fn new_copy(&self) -> LogCopy {
        let (world, log) = (self.downloads.node().world(), self.downloads.replicas().reader(self.key));
        LogCopy { id: world.random(), begun_ms: world.wall_ms(), compacted_below: log.first_dirty() }
    }

    /// Replaces the first block by its records from the log start offset on. A block that can't be read stays.
    async fn cut_first_block(&self, manifest: &mut Manifest) -> Option<NewEntry> {
        let (first, start) = (*manifest.index.entries().first()?, self.head.start);
        (self.cuts_first_block && first.start < start && start < first.summary.end).then_some(())?;
        let whole = self.downloads.wait(&|| self.downloads.block(self.key, first.location)).await.ok()?;
        self.downloads.release_block(first.location);
        let (block, bytes) = whole.cut(start..first.summary.end);
        let new = self.labelled(&block, bytes, first.merges, manifest.copy);
        manifest.index.replace_first(&[new.0]);
        Some(new)
    }

    fn labelled(&self, block: &Block, bytes: Bytes, merges: i8, copy: LogCopy) -> NewEntry {
        let (own, end) =
            (Label::of(block, &bytes, self.downloads.node().agreed_now().wall_ms), block.offsets.end);
        let label = Label {
            entry: Entry { merges, ..own.entry },
            leader_epoch: self.epoch,
            tier: Some(self.head.start..self.head.end()),
            complete_ms: if end < self.head.end() { 0 } else { self.complete_ms(end) },
            copy: copy.id,
            ..own
        };
        (label.entry, vec![bytes, label.encode()])
    }

    /// Pauses or resumes compaction. Returns whether it was paused.
    fn set_rewriting(&self, is_rewriting: bool) -> bool {
        self.downloads
            .replicas()
            .get_mut(self.key)
            .is_some_and(|mut it| std::mem::replace(&mut it.tier_mut().is_rewriting, is_rewriting))
    }

    /// Reads a block of about `bytes_max` from the start of `offsets`. It ends after `beyond`.
    async fn read_block(
        &self,
        offsets: Range<Offset>,
        beyond: Offset,
        bytes_max: usize,
        slice: &TimeSlice,
    ) -> Result<(Block, Bytes), Stop> {
        let (node, key) = (self.downloads.node(), self.key);
        let local_start = self.with_leader(|it| it.replica().log().log_start())?;
        if local_start > offsets.start {
            let now = node.view().read().tier().head(key);
            if offsets.start != self.head.end()
                || now.is_none_or(|it| it.start > offsets.start || it.end() != offsets.start)
            {
                return Err(Stop::Outdated);
            }
            let what = "this replica had deleted records that weren't uploaded; readers skip their offsets";
            tracing::error!(partition = %node.name_of(key), from = offsets.start, upto = local_start, "{what}");
        }
        self.log().read_block(offsets, beyond, bytes_max, slice).await
    }

    /// Takes the locations of the blobs that `cut` has returned, and applies the retention. Returns the manifest to write.
    pub(super) async fn next_manifest(
        &mut self,
        locations: &mut dyn Iterator<Item = Location>,
    ) -> Option<NewBlob> {
        let (mut manifest, entries) = self.take_building()?;
        let old_bytes = manifest.index.summary().map_or(0, |it| it.bytes);
        for ((entry, is_rewrite), location) in entries.into_iter().zip(locations) {
            let rewrite = manifest.rewrite.as_mut().filter(|_| is_rewrite);
            rewrite.map_or(&mut manifest.index, |it| &mut it.index).insert(Entry { location, ..entry });
        }
        manifest.end_rewrite_if_complete();
        let end = manifest.index.summary().map_or(self.head.end(), |it| it.end);
        let new_bytes = manifest.index.summary().map_or(0, |it| it.bytes).saturating_sub(old_bytes);
        let trimmed = self.trim(&mut manifest.index, end).await;
        manifest.defaults = self.downloads.node().retention_defaults().map(|(_, value)| value).into();
        let prior = |it: &Partition| {
            manifest.index.entries().first()?;
            let before = Some(&self.head).filter(|_| !self.wants_rewrite);
            Some((
                manifest.next_state(before, new_bytes, it.producers(), it.epochs()),
                it.epochs().epoch_at(end - 1),
            ))
        };
        match trimmed.and_then(|()| self.with_leader(prior)) {
            Err(stop) => self.stage = Stage::Stopped(stop),
            Ok(None) => (self.head, self.stage) = (self.head.starting_at(end), Stage::Ready),
            Ok(Some((state, last_epoch))) => {
                let pieces = vec![manifest.encode(&state), state];
                self.stage =
                    Stage::Encoded(manifest, last_epoch.max(Some(self.head.last_epoch)).unwrap_or_default());
                return Some(NewBlob { topic: self.key.topic, lifetime: Lifetime::Manifest, pieces });
            }
        }
        None
    }

    async fn trim(&self, index: &mut Index, end: Offset) -> Result<(), Stop> {
        let retention = self.with_leader(|it| remote_retention(&self.downloads, it, end, self.expiry))?;
        while let Some(entry) = retention.trim(index, self.head.start) {
            let page = self.downloads.wait(&|| self.downloads.page(self.key, entry.location)).await;
            index.replace_first(page.map_err(|error| Stop::Failed(error.into()))?.entries());
        }
        Ok(())
    }

    /// Takes the location of the blob that `next_manifest` has returned.
    pub(super) fn note_manifest_written(&mut self, locations: &mut dyn Iterator<Item = Location>) {
        let Stage::Encoded(manifest, last_epoch) = &self.stage else { return };
        let at = locations.next().expect("each blob has a location");
        self.downloads.replace_manifest(self.head.manifest, at, manifest.clone());
        self.wants_rewrite = manifest.rewrite.is_some();
        self.head = TierHead { last_epoch: *last_epoch, ..manifest.head(at, self.head) };
        self.stage = Stage::Ready;
    }

    /// `TierHead::complete_ms` for a tier with this end.
    fn complete_ms(&self, end: Offset) -> i64 {
        // A new leader restarts the rewrite of a first copy only if `complete_ms` is 0, so it stays 0 until the rewrite ends.
        let is_unfinished = self.head.complete_ms == 0 && self.wants_rewrite;
        let times = [self.head.complete_ms, if is_unfinished { 0 } else { self.progress.complete_ms(end) }];
        // A time from a clock that was ahead would vouch for records that aren't written yet.
        let latest_ms = self.downloads.node().agreed_now().wall_ms + CLOCK_TOLERANCE_MS;
        times.into_iter().filter(|ms| *ms <= latest_ms).max().unwrap_or(0)
    }

    /// What is to be committed. Even an upload that has failed may have moved the start.
    pub(super) fn change(&self) -> Option<TierChange> {
        let head = TierHead { complete_ms: self.complete_ms(self.head.end()), ..self.head };
        let change = TierChange {
            partition: self.key,
            leader_epoch: self.epoch,
            base: self.base.and_then(|it| it.manifest),
            head,
        };
        (Some(head) != self.base).then_some(change)
    }

    /// Returns the end of the tier, if the metadata has the new head.
    pub(super) fn end(self) -> Result<Offset, Stop> {
        let now = self.downloads.node().view().read().tier().head(self.key);
        match self.stage {
            Stage::Ready => {
                let head = now
                    .filter(|it| it.manifest == self.head.manifest && it.end() >= self.head.end())
                    .ok_or(Stop::Outdated)?;
                let has_rewritten = self.set_rewriting(self.wants_rewrite);
                if let Some(mut partition) = self.downloads.replicas().get_mut(self.key) {
                    let state = partition.tier_mut();
                    state.copy_lost_in.take_if(|_| self.is_copy_lost);
                    state.is_copy_stale &= !has_rewritten;
                    state.cuts_first_block &= !self.cuts_first_block;
                }
                Ok(head.end())
            }
            Stage::Stopped(stop) => Err(stop),
            Stage::Planned | Stage::Building(..) | Stage::Encoded(..) => Err(Stop::Outdated),
        }
    }
}

/// The limits of time and size by which records will go. The records of a mirror's copy go when the source deletes them.
fn expected_retention(downloads: &Downloads, partition: &Partition) -> (Option<i64>, Option<u64>) {
    let (own, copy) =
        (partition.tier().conf.unwrap_or_default(), downloads.replicas().reader(partition.key()).conf().copy);
    copy.map_or((own.retention_ms, own.retention_bytes), |it| (it.retention_ms, it.retention_bytes))
}

fn retention(downloads: &Downloads, partition: &Partition, tier_end: Offset, expiry: Expiry) -> Retention {
    let local = downloads.replicas().reader(partition.key());
    Retention::new(expiry.limits, expiry.now_ms, tier_end, local.segments_after(tier_end))
}

/// The blocks of a compacted log go only when the start has passed them.
fn remote_retention(
    downloads: &Downloads,
    partition: &Partition,
    tier_end: Offset,
    expiry: Expiry,
) -> Retention {
    let is_compacted = partition.replica().log().rules().compacted;
    retention(downloads, partition, tier_end, if is_compacted { Expiry::default() } else { expiry })
}

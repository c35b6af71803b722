//! One partition's part in a round: its new blocks, its next manifest, and its next head.
//!
//! An upload goes on at the head's end, whatever the leader's segments are, and reads the log as a consumer does: from the
//! cache, the journal or a segment file.

use super::downloads::Downloads;
use super::round::NewBlob;
use crate::BrokerRuntime;
use crate::partitions::partition::Partition;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::{Location, TierChange, TierHead};
use ringlog_io::{TimeSlice, World};
use ringlog_storage::{Batches, LogContents};
use ringlog_tier::packing::Lifetime;
use ringlog_tier::schedule::{Progress, needs_rewrite};
use ringlog_tier::{Aborted, Block, Entry, Index, Manifest, Retention, Rewrite, encode_prior_state};
use std::ops::Range;
use std::rc::Rc;

/// The most that one step reads from the log.
const READ_BYTES: usize = 1 << 20;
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

pub(super) struct Upload<B: BrokerRuntime> {
    downloads: Rc<Downloads<B>>,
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
}

impl<B: BrokerRuntime> Upload<B> {
    /// `None` unless the replica still leads in this epoch.
    pub(super) fn begin(
        downloads: &Rc<Downloads<B>>,
        key: TopicPartition,
        epoch: LeaderEpoch,
        progress: Progress,
        step_bytes: Option<usize>,
    ) -> Option<Self> {
        let (replicas, base) = (downloads.replicas(), downloads.node().view().read().tier().head(key));
        let table = replicas.all();
        let partition =
            table.get(&key).filter(|it| it.may_be_tiered() && replicas.leads(key) == Some(epoch))?;
        let (log, conf) = (partition.replica().log(), partition.tier().conf.unwrap_or_default());
        let (is_compacted, mut head) = (log.rules().compacted, base.unwrap_or(TierHead::empty(0)));
        if head.manifest.is_none() {
            head = head.starting_at(log.log_start());
        }
        // The store has records of a compacted log that don't count any more.
        let counted = if is_compacted { TierHead::empty(head.start) } else { head };
        head = head.starting_at(
            retention(downloads, partition, counted.end()).start(&counted, partition.high_watermark()),
        );
        let can_replace = can_replace_copy(partition, &head);
        let is_copy_lost = can_replace && partition.tier().copy_lost_in == Some(epoch);
        let wants_rewrite = can_replace
            && (is_copy_lost
                || partition.tier().is_rewriting
                || needs_rewrite(&head, replicas.reader(key).size_bytes()));
        // A gap is filled before new records go up, so that the manifest learns of the transactions in their order.
        let upto = if is_copy_lost || can_replace && head.has_gap() { 0 } else { uploadable_end(partition) };
        let needs_store = head.end() < upto
            || wants_rewrite
            || remote_retention(downloads, partition, head.end()).is_due(&head);
        let stage = if needs_store { Stage::Planned } else { Stage::Ready };
        let lifetime = Lifetime::of(conf.retention_ms, is_compacted || conf.retention_bytes.is_some());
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
        })
    }

    pub(super) fn key(&self) -> TopicPartition {
        self.key
    }

    pub(super) fn needs_store(&self) -> bool {
        matches!(self.stage, Stage::Planned)
    }

    fn with_leader<T>(&self, look: impl FnOnce(&Partition) -> T) -> Result<T, Stop> {
        let replicas = self.downloads.replicas();
        replicas
            .leads(self.key)
            .filter(|it| *it == self.epoch)
            .and_then(|_| replicas.with(self.key, look))
            .ok_or(Stop::Outdated)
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
                Ok(manifest) => Stage::Building(Manifest::clone(&manifest), Vec::new()),
                Err(error) => Stage::Stopped(Stop::Failed(error.into())),
            },
        };
        matches!(self.stage, Stage::Building(..))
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
            .map(|((_, bytes), _)| NewBlob {
                topic: self.key.topic,
                lifetime: self.lifetime,
                pieces: vec![bytes],
            })
            .collect()
    }

    async fn new_blobs(
        &self,
        manifest: &mut Manifest,
        room: &mut usize,
        slice: &TimeSlice,
    ) -> Result<Vec<((Entry, Bytes), bool)>, Stop> {
        if *room == 0 {
            return Err(Stop::NoRoom);
        }
        let (block_bytes, mut merge, state_bytes) = self.with_leader(|it| self.sizes(it, &manifest.index))?;
        let mut blobs: Vec<_> = manifest.index.due_pages().into_iter().map(|page| (page, false)).collect();
        let bytes_max = self.step_bytes.unwrap_or(usize::MAX);
        let (mut end, mut left) = (self.head.end(), bytes_max);
        while end < self.upto && *room > 0 && left > bytes_max / 4 {
            let (start, merges) = merge.take().map_or((end, 0), |it| (it.start, it.merges));
            let (block, bytes) = self.read_block(start..self.upto, end, block_bytes.min(left), slice).await?;
            left = left.saturating_sub(bytes.len());
            manifest.note_transactions(&block);
            (end, *room) = (block.offsets.end, room.saturating_sub(bytes.len()));
            blobs.push(((Entry { merges, ..self.entry_of(&block) }, bytes), false));
        }
        let was_rewriting = self.set_rewriting(self.wants_rewrite);
        let goes_on = |it: &Rewrite| {
            was_rewriting
                && it.leader_epoch == self.epoch
                && it.index.summary().is_some_and(|it| it.end > self.head.start)
        };
        let rewrite = manifest
            .rewrite
            .take()
            .filter(goes_on)
            .unwrap_or(Rewrite { leader_epoch: self.epoch, index: Index::default() });
        if self.wants_rewrite {
            blobs.extend(rewrite.index.due_pages().into_iter().map(|page| (page, true)));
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
                blobs.push(((self.entry_of(&block), bytes), true));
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
        let span_ms = partition
            .tier()
            .conf
            .and_then(|it| it.retention_ms)
            .map_or(i64::MAX, |ms| ms / MERGED_PARTS_OF_RETENTION);
        let merge =
            index.due_merge(log.log_start()..self.upto, block_bytes.min(MERGED_BYTES_MAX) as u64, span_ms);
        // A compacted log may have lost a tombstone whose value is in an older block.
        // Merging during a catch-up would read the backlog from the disk twice.
        let may_merge = !log.rules().compacted && self.step_bytes.is_none();
        (block_bytes, merge.filter(|_| may_merge), log.producers().count() * 160)
    }

    /// Records without timestamps expire by the time of their upload.
    fn entry_of(&self, block: &Block) -> Entry {
        let mut summary = block.summary();
        if (i64::MIN + 1..0).contains(&summary.max_timestamp) {
            summary.max_timestamp = self.downloads.node().world().wall_ms();
        }
        Entry { start: block.offsets.start, summary, height: 0, merges: 0, location: Location::default() }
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
        let (replicas, node, key) = (self.downloads.replicas(), self.downloads.node(), self.key);
        let (local_start, compactions) =
            self.with_leader(|it| (it.replica().log().log_start(), it.tier().compactions))?;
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
        let (first, mut pieces, mut bytes) = (offsets.start.max(local_start), Vec::new(), 0);
        let is_unchanged =
            |it: &Partition| it.replica().log().log_start() <= first && it.tier().compactions == compactions;
        let mut next = first;
        while next < offsets.end && (bytes < bytes_max * 7 / 8 || next <= beyond) {
            let wanted = bytes_max.saturating_sub(bytes).min(READ_BYTES);
            let read = self
                .with_leader(|_| replicas.reader(key).plan_read(next, offsets.end, wanted, true))?
                .run()
                .await;
            slice.yield_if_over(node.world()).await;
            self.with_leader(is_unchanged)?.then_some(()).ok_or(Stop::Outdated)?;
            let read = read
                .inspect_err(|error| replicas.store().note_damage(key, error))
                .map_err(|error| Stop::Failed(error.to_string()))?;
            // A read returns nothing only if compaction has removed all batches below its end.
            next = Batches::new(read.clone())
                .headers
                .last()
                .map_or(offsets.end, |(meta, _)| meta.last_offset() + 1);
            bytes += read.iter().map(Bytes::len).sum::<usize>();
            pieces.extend(read);
        }
        let offsets = offsets.start..next.min(offsets.end);
        let aborted: Vec<_> = self.with_leader(|it| {
            let aborted = it.producers().transactions().aborted(offsets.start, offsets.end);
            aborted
                .map(|it| Aborted {
                    producer: it.producer_id,
                    first_offset: it.first_offset,
                    marker_offset: it.last_offset,
                })
                .collect()
        })?;
        let bytes = Block::encode(key, offsets, &aborted, &pieces);
        Ok((
            Block::decode(bytes.clone())
                .map_err(|error| Stop::Failed(format!("the log's batches are invalid: {error}")))?,
            bytes,
        ))
    }

    /// Takes the locations of the blobs that `cut` has returned, and applies the retention. Returns the manifest to write.
    pub(super) async fn next_manifest(
        &mut self,
        locations: &mut dyn Iterator<Item = Location>,
    ) -> Option<NewBlob> {
        let (mut manifest, entries) = self.take_building()?;
        for ((entry, is_rewrite), location) in entries.into_iter().zip(locations) {
            let rewrite = manifest.rewrite.as_mut().filter(|_| is_rewrite);
            rewrite.map_or(&mut manifest.index, |it| &mut it.index).insert(Entry { location, ..entry });
        }
        manifest.end_rewrite_if_complete();
        let end = manifest.index.summary().map_or(self.head.end(), |it| it.end);
        let prior = |it: &Partition| {
            (encode_prior_state(it.producers(), it.epochs(), end), it.epochs().epoch_at(end - 1))
        };
        match self.trim(&mut manifest.index, end).await.and_then(|()| self.with_leader(prior)) {
            Err(stop) => self.stage = Stage::Stopped(stop),
            Ok(_) if manifest.index.entries().is_empty() => {
                (self.head, self.stage) = (self.head.starting_at(end), Stage::Ready)
            }
            Ok((state, last_epoch)) => {
                let pieces = vec![manifest.encode(&state), state];
                self.stage =
                    Stage::Encoded(manifest, last_epoch.max(Some(self.head.last_epoch)).unwrap_or_default());
                return Some(NewBlob { topic: self.key.topic, lifetime: Lifetime::Manifest, pieces });
            }
        }
        None
    }

    async fn trim(&self, index: &mut Index, end: Offset) -> Result<(), Stop> {
        let retention = self.with_leader(|it| remote_retention(&self.downloads, it, end))?;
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

    /// What is to be committed. Even an upload that has failed may have moved the start.
    pub(super) fn change(&self) -> Option<TierChange> {
        // A new leader restarts the rewrite of a first copy only if `complete_ms` is 0, so it stays 0 until the rewrite ends.
        let is_unfinished = self.head.complete_ms == 0 && self.wants_rewrite;
        let reached_ms = if is_unfinished { 0 } else { self.progress.complete_ms(self.head.end()) };
        let head = TierHead { complete_ms: self.head.complete_ms.max(reached_ms), ..self.head };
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
                self.set_rewriting(self.wants_rewrite);
                if let Some(mut partition) =
                    self.downloads.replicas().get_mut(self.key).filter(|_| self.is_copy_lost)
                {
                    partition.tier_mut().copy_lost_in = None;
                }
                Ok(head.end())
            }
            Stage::Stopped(stop) => Err(stop),
            Stage::Planned | Stage::Building(..) | Stage::Encoded(..) => Err(Stop::Outdated),
        }
    }
}

fn retention<B: BrokerRuntime>(
    downloads: &Downloads<B>,
    partition: &Partition,
    tier_end: Offset,
) -> Retention {
    let (conf, local) =
        (partition.tier().conf.unwrap_or_default(), downloads.replicas().reader(partition.key()));
    Retention::new(
        (conf.retention_ms, conf.retention_bytes),
        downloads.node().world().wall_ms(),
        tier_end,
        local.segments_after(tier_end),
    )
}

/// The blocks of a compacted log go only when the start has passed them.
fn remote_retention<B: BrokerRuntime>(
    downloads: &Downloads<B>,
    partition: &Partition,
    tier_end: Offset,
) -> Retention {
    match partition.replica().log().rules().compacted {
        true => Retention::new((None, None), 0, tier_end, std::iter::empty()),
        false => retention(downloads, partition, tier_end),
    }
}

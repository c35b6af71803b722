//! One partition's part in a round. It reads the log and the store for `ringlog_tier::upload`, which decides.

use super::blocks::LedLog;
use super::witnesses::Witnesses;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::Location;
use ringlog_io::TimeSlice;
use ringlog_shard_replicas::Partition;
use ringlog_storage::LogContents;
use ringlog_tier::LogCopy;
use ringlog_tier::schedule::Progress;
use ringlog_tier::upload::{BlockRead, Facts, LeaderLog, NewBlob, Upload};

pub(super) fn leader_log(partition: &Partition) -> LeaderLog {
    let (log, high_watermark) = (partition.replica().log(), partition.high_watermark());
    let is_disabled = partition.tier().conf.is_some_and(|it| it.is_copy_disabled);
    LeaderLog {
        start: log.log_start(),
        high_watermark,
        uploadable_end: if is_disabled { 0 } else { partition.flushed_stable_offset().min(high_watermark) },
        is_compacted: log.rules().compacted,
        segment_bytes: log.rules().segment_bytes,
        producers: log.producers().count(),
    }
}

/// Why a partition has left its round.
pub(super) enum Stop {
    OverBudget,
    /// The leader, the head or the log has changed, or the whole round has failed.
    Outdated,
    /// The text is for the operator.
    Failed(String),
}

enum Stage {
    Building,
    /// The manifest is being written. The leader epoch is that of its last offset.
    Encoded(LeaderEpoch),
    /// The head is complete.
    Ready,
    Stopped(Stop),
}

pub(super) struct Uploader<'a> {
    log: LedLog<'a>,
    upload: Upload,
    stage: Stage,
}

impl<'a> Uploader<'a> {
    /// `None` unless the replica still leads in this epoch, and the topic isn't frozen for a reversal.
    pub(super) fn begin(
        log: LedLog<'a>,
        witnesses: &Witnesses,
        progress: Progress,
        step_bytes: Option<usize>,
    ) -> Option<Self> {
        let LedLog { downloads, key, epoch } = log;
        let (node, replicas) = (downloads.node(), downloads.replicas());
        let (view, table) = (node.view().read(), replicas.all());
        let may_upload = !view.frozen().contains_key(&key.topic) && replicas.leads(key) == Some(epoch);
        let partition =
            table.get(&key).filter(|it| may_upload && it.may_be_tiered() && !it.tier().is_being_repaired)?;
        let (state, local) = (partition.tier(), replicas.reader());
        let conf = state.conf.unwrap_or_default();
        let own_limits = (conf.retention_ms, conf.retention_bytes);
        let facts = Facts {
            base: view.tier().head(key),
            progress,
            step_bytes,
            local_bytes: local.size_bytes(key),
            confirmed_limits: witnesses.confirmed_limits(&view, key, conf),
            confirmed_ms: node.clock().confirmed_ms(node.now()),
            expected_limits: local
                .conf(key)
                .copy
                .map_or(own_limits, |it| (it.retention_ms, it.retention_bytes)),
            wants_rewrite: state.is_rewriting || state.is_copy_stale,
            is_copy_lost: state.copy_lost_in == Some(epoch),
            cuts_first_block: state.cuts_first_block,
        };
        let upload = Upload::new(key, epoch, &leader_log(partition), facts, |end| {
            local.segments_after(key, end).into_iter()
        });
        let stage = if upload.needs_store() { Stage::Building } else { Stage::Ready };
        Some(Uploader { log, upload, stage })
    }

    pub(super) fn key(&self) -> TopicPartition {
        self.log.key
    }

    pub(super) fn upload(&self) -> &Upload {
        &self.upload
    }

    fn stop_on_error<T>(&mut self, outcome: Result<T, Stop>) -> Option<T> {
        outcome.map_err(|stop| self.stage = Stage::Stopped(stop)).ok()
    }

    /// Returns whether the upload goes on.
    pub(super) async fn load_manifest(&mut self, has_budget: bool) -> bool {
        let loaded = if has_budget { self.try_load_manifest().await } else { Err(Stop::OverBudget) };
        self.stop_on_error(loaded).is_some()
    }

    async fn try_load_manifest(&mut self) -> Result<(), Stop> {
        let LedLog { downloads, key, .. } = self.log;
        let Some(at) = self.upload.begin() else { return Ok(()) };
        let manifest =
            downloads.wait(&|| downloads.manifest(key, at)).await.map_err(|it| Stop::Failed(it.into()))?;
        // `cut` notices a change of the leader. Here it would count as a failure of the store.
        let log = self.log.with(leader_log).unwrap_or_default();
        if let Some(at) = self.upload.resume((*manifest).clone(), &log)
            && let Ok(bundle) = downloads.wait(&|| downloads.page(key, at)).await
        {
            self.upload.index_mut().open_bundle(&bundle);
        }
        Ok(())
    }

    /// Returns the new blocks and pages, and takes their bytes from `budget`.
    pub(super) async fn cut(&mut self, budget: &mut usize, slice: &TimeSlice) -> Vec<NewBlob> {
        let Stage::Building = self.stage else { return Vec::new() };
        let outcome = if *budget > 0 { self.try_cut(budget, slice).await } else { Err(Stop::OverBudget) };
        let (blobs, manifest_bytes) =
            self.upload.take_blobs(outcome.as_ref().unwrap_or(&LeaderLog::default()));
        if self.stop_on_error(outcome).is_none() {
            return Vec::new();
        }
        *budget = budget.saturating_sub(manifest_bytes);
        blobs
    }

    async fn try_cut(&mut self, budget: &mut usize, slice: &TimeSlice) -> Result<LeaderLog, Stop> {
        let LedLog { downloads, key, .. } = self.log;
        let (node, log) = (downloads.node(), self.log.with(leader_log)?);
        let compacted_below = downloads.replicas().reader().marks(key).first_dirty;
        let (id, begun_ms) = (node.world().random(), node.world().wall_ms());
        let new_copy = LogCopy { id, begun_ms, compacted_below, is_trusted: true };
        // A first block that can't be read stays.
        if let Some(at) = self.upload.begin_blocks(&log, downloads.budget().block_bytes, new_copy)
            && let Ok(whole) = downloads.wait(&|| downloads.block(key, at)).await
        {
            downloads.release_block(at);
            *budget = budget.saturating_sub(self.upload.cut_first_block(&whole, node.agreed_now().wall_ms));
        }
        *budget = budget.saturating_sub(self.upload.add_pages(&self.log.with(leader_log)?));
        self.read_blocks(budget, slice).await?;
        let was_paused = self.pause_compaction();
        self.upload.begin_rewrite(was_paused, new_copy);
        self.read_blocks(budget, slice).await.map(|()| log)
    }

    async fn read_blocks(&mut self, budget: &mut usize, slice: &TimeSlice) -> Result<(), Stop> {
        let (node, key) = (self.log.downloads.node(), self.log.key);
        while *budget > 0
            && let Some(BlockRead { offsets, beyond, bytes_max }) = self.upload.next_read()
        {
            let local_start = self.log.with(|it| it.replica().log().log_start())?;
            if local_start > offsets.start {
                if !self.upload.may_skip(offsets.start, node.view().read().tier().head(key)) {
                    return Err(Stop::Outdated);
                }
                let what =
                    "this replica had deleted records that weren't uploaded; readers skip their offsets";
                tracing::error!(partition = %node.name_of(key), from = offsets.start, upto = local_start, "{what}");
            }
            let (block, bytes) = self.log.read_block(offsets, beyond, bytes_max, slice).await?;
            *budget = budget.saturating_sub(bytes.len());
            self.upload.add_block(&block, bytes, node.agreed_now().wall_ms);
        }
        Ok(())
    }

    /// Pauses compaction while the upload wants a rewrite, and resumes it otherwise. Returns whether it was paused.
    fn pause_compaction(&self) -> bool {
        let pause = self.upload.facts().wants_rewrite;
        let partition = self.log.downloads.replicas().get_mut(self.log.key);
        partition.is_some_and(|mut it| std::mem::replace(&mut it.tier_mut().is_rewriting, pause))
    }

    /// Takes the locations of the blobs that `cut` has returned, and applies the retention. Returns the manifest to write.
    pub(super) async fn next_manifest(
        &mut self,
        locations: &mut dyn Iterator<Item = Location>,
    ) -> Option<NewBlob> {
        let Stage::Building = self.stage else { return None };
        let placed = self.upload.place_blobs(locations);
        let trimmed = self.trim().await;
        let defaults = self.log.downloads.node().retention_defaults().map(|(_, value)| value).into();
        let encode = |it: &Partition| {
            let dense_from = self.log.downloads.replicas().dense_from(it);
            self.upload.encode_manifest(placed, defaults, it.producers(), dense_from, it.epochs())
        };
        let encoded = trimmed.and_then(|()| self.log.with(encode));
        let (blob, last_epoch) = self.stop_on_error(encoded)?.unzip();
        self.stage = last_epoch.map_or(Stage::Ready, Stage::Encoded);
        blob
    }

    async fn trim(&mut self) -> Result<(), Stop> {
        let LedLog { downloads, key, .. } = self.log;
        let retention = self.log.with(|_| {
            let local = downloads.replicas().reader();
            self.upload.retention(|end| local.segments_after(key, end).into_iter())
        })?;
        while let Some(at) = self.upload.trim(&retention) {
            let page =
                downloads.wait(&|| downloads.page(key, at)).await.map_err(|it| Stop::Failed(it.into()))?;
            self.upload.index_mut().replace_first(page.entries());
        }
        Ok(())
    }

    /// Takes the location of the blob that `next_manifest` has returned.
    pub(super) fn note_manifest_written(&mut self, locations: &mut dyn Iterator<Item = Location>) {
        let Stage::Encoded(last_epoch) = self.stage else { return };
        let at = locations.next().expect("each blob has a location");
        let (old, manifest) = self.upload.place_manifest(at, last_epoch);
        self.log.downloads.replace_manifest(old, at, manifest);
        self.stage = Stage::Ready;
    }

    /// Returns the end of the tier, if the metadata has the new head.
    pub(super) fn end(self) -> Result<Offset, Stop> {
        let LedLog { downloads, key, .. } = self.log;
        let committed = downloads.node().view().read().tier().head(key);
        let end = match (&self.stage, committed) {
            (Stage::Ready, Some(head)) if self.upload.is_in(&head) => head.end(),
            _ => return Err(if let Stage::Stopped(stop) = self.stage { stop } else { Stop::Outdated }),
        };
        let (has_rewritten, done) = (self.pause_compaction(), self.upload.facts());
        if let Some(mut partition) = downloads.replicas().get_mut(key) {
            let state = partition.tier_mut();
            if done.is_copy_lost {
                state.copy_lost_in = None;
            }
            state.is_copy_stale &= !has_rewritten;
            state.cuts_first_block &= !done.cuts_first_block;
        }
        Ok(end)
    }
}

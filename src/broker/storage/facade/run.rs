//! The start and the stop of an engine.

use crate::files::{RETRY_PAUSE, StorageError};
use crate::journal::{ReplayPlan, Replayed, Run, publish, replay};
use crate::log::Work;
use crate::state::Engine;
use crate::tasks::{Checkpointer, HeadWriter, start_journal_tasks};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::journal::STREAMS;
use ringlog_log::plan::Limits;
use std::time::Duration;

/// A start that can read too little of the journal tries again until the disk has had errors for this long.
const START_TIMEOUT: Duration = Duration::from_secs(8);

impl Engine {
    /// Reads what earlier runs have left in the journal, and begins a new run. One engine does this for all shards. It
    /// returns a value for each shard, in order, which that shard's engine needs (`note_replayed`).
    ///
    /// # Errors
    /// A file can't be read or written.
    pub(super) fn replay_journals(&self) -> LocalBoxFuture<'_, Result<Vec<Replayed>, StorageError>> {
        Box::pin(async move {
            let (conf, files) = (&self.dir.conf, self.dir.files());
            let new_id = u64::from_le_bytes(self.dir.world.secret().as_chunks().0[0]);
            let plan = ReplayPlan {
                dir: &conf.dir,
                was_clean: conf.was_clean,
                shards: conf.shards,
                new_id,
                erase_by_ms: self.deadlines.erase_by_ms(),
            };
            let (replayed, damaged) = loop {
                match replay(&self.journal, plan).await {
                    Err(error)
                        if error.is_unreadable() && self.journal.read_errors.spell_time() < START_TIMEOUT =>
                    {
                        self.dir.world.sleep(RETRY_PAUSE).await
                    }
                    Err(error) if error.is_shortage() => {
                        self.dir.reserve.wait_for_room("the start", &error).await
                    }
                    outcome => break outcome?,
                }
            };
            self.dir.metrics.journals_damaged_total.add(damaged);
            loop {
                match publish(files, &conf.dir, &replayed[0].inherited).await {
                    Err(IoError::NoSpace(_)) if self.dir.reserve.shorten().await => {}
                    Err(error) if !error.is_shortage() => return Err(error.into()),
                    // Reads and deletions need no new run, and appends wait for it.
                    _ => return Ok(replayed),
                }
            }
        })
    }

    /// Lets the engine open logs.
    pub(super) fn note_replayed(
        &self,
        Replayed { inherited, logs, dirs, receipts, missing, disk_bytes, is_synced, was_clean }: Replayed,
    ) {
        let conf = &self.dir.conf;
        let (cache_bytes, disk_bytes) =
            (conf.tail_cache_bytes / usize::from(conf.shards), disk_bytes / u64::from(conf.shards));
        let run = Run { inherited, limits: Limits::new(conf.journal_bytes, cache_bytes, disk_bytes) };
        self.journal.streams.begin_run(conf.shard.0, run, &self.journal.files, &self.journal.backlog);
        self.journal.receipts.adopt(receipts);
        self.dir.life.note_replayed(was_clean, is_synced);
        self.waits.note_replayed(missing);
        self.closed.adopt(dirs, logs);
        start_journal_tasks(self);
        self.dir.signals.recovered.notify();
    }

    /// Ends compaction, repairs and scrubbing. Appends go on.
    pub(super) fn begin_stop(&self) {
        self.dir.life.begin_stop();
        self.dir.request_commit();
    }

    /// Makes everything durable, writes all checkpoints and closes the journal. A small journal is sorted first. Returns
    /// false if a step fails or takes longer than `timeout`. Nothing may be appended any more.
    pub(super) fn close(&self, timeout: Duration) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            self.begin_stop();
            if !self.journal.streams.has_begun() {
                return false;
            }
            let mut statuses = self.repairs.unopened_statuses();
            self.logs.for_each(&mut |_, log| statuses.push(log.status().clone()));
            for work in [Work::Compaction, Work::Repair, Work::Truncation] {
                let ended = async {
                    for status in &statuses {
                        status.wait_for(work).await;
                    }
                };
                self.dir.world.within(timeout, ended).await;
            }
            let is_flushed = || self.journal.streams.is_durable();
            self.dir
                .world
                .within(
                    timeout,
                    self.dir.signals.flushed.until(|| is_flushed() || self.dir.life.has_failed()),
                )
                .await;
            let (flushed, checkpointer) = (is_flushed(), Checkpointer::new(self));
            if flushed {
                (0..STREAMS).for_each(|stream| self.journal.streams.chain_mut(stream).set_open(false));
                self.dir.world.within(timeout, self.sort_last()).await;
            }
            self.sorting.end();
            let mut clean = flushed
                && self
                    .dir
                    .world
                    .within(
                        timeout,
                        self.dir
                            .signals
                            .planned
                            .until(|| !self.sorting.is_running() && !self.sorting.is_copying()),
                    )
                    .await;
            clean = clean && checkpointer.checkpoint_all(timeout).await && !self.dir.life.has_failed();
            clean &= self.logs.all(|log| log.is_checkpointed());
            let close = async {
                if let Err(error) = self.close_journal(clean).await {
                    tracing::warn!(%error, "the journal can't be closed: the next start reads it");
                    clean = false;
                }
            };
            let clean = self.dir.world.within(timeout, close).await && clean && !self.dir.life.has_failed();
            if !clean {
                tracing::warn!(
                    flushed,
                    "not everything could be written in time: the next start takes longer"
                );
            }
            clean
        })
    }

    /// Waits until the planner proposes no more rounds, or they get nowhere.
    async fn sort_last(&self) {
        self.sorting.retry();
        self.dir.plan_now().await;
        while !self.sorting.is_idle() && !self.sorting.is_stuck() && !self.dir.life.has_failed() {
            self.dir.signals.planned.until(|| !self.sorting.is_running() || self.dir.life.has_failed()).await;
            self.dir.plan_now().await;
        }
    }

    /// Frees the files that the last checkpoints have given up, and ends the work on the journal's files.
    async fn close_journal(&self, is_clean: bool) -> Result<(), IoError> {
        let streams = &self.journal.streams;
        if is_clean {
            self.dir.plan_now().await;
            let is_head_current =
                || streams.all().iter().all(|stream| stream.chain().oldest() == stream.chain().needed_from());
            self.dir.signals.planned.until(|| is_head_current() || self.dir.life.has_failed()).await;
            self.dir.plan_now().await;
        }
        self.dir.life.begin_close();
        self.dir.signals.files_due.notify();
        self.dir.life.closed().await;
        if is_clean && !self.dir.life.has_failed() {
            HeadWriter::new(self).write_last_head().await
        } else {
            Ok(())
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.dir.life.has_failed()
    }

    /// Follows the other users of the directory if they have seen it fail or hang, publishes its size and load, and adjusts its
    /// share of the cache.
    pub(super) fn tick(&self) {
        if let Some(why) = self.dir.log_dir().failure() {
            self.dir.go_offline(why);
        }
        self.dir.signals.dir_checked.notify();
        self.dir.share().record_bytes.set_signed(self.logs.bytes().cast_signed());
        self.disk.publish_load();
        self.journal.cache.adjust_budget();
    }
}

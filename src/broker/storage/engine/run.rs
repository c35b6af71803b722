//! The start and the stop of an engine.

use super::LogStorage;
use super::checkpoints::Checkpointer;
use super::commit::Committer;
use super::compaction::Compactor;
use super::files::FileKeeper;
use super::head::{head_task, write_last_head};
use super::maintenance::Maintenance;
use super::missing::FileWatcher;
use super::owner::{LogOwner, RepairSource};
use super::planning::Planning;
use super::repair::repair_task;
use super::scrubber::Scrubber;
use super::sorter::Sorter;
use crate::journal::{ReplayPlan, Replayed, Run, publish, replay};
use crate::status::Work;
use crate::{RETRY_PAUSE, StorageError};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::journal::LANES;
use ringlog_log::plan::Limits;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// A start that can read too little of the journal tries again until the disk has had errors for this long.
const START_PATIENCE: Duration = Duration::from_secs(8);

impl LogStorage {
    /// Starts the tasks, which run until the shard ends. Those for the journal's files follow with `note_replayed`.
    pub fn start(&self, owner: Weak<dyn LogOwner>, copies: Rc<dyn RepairSource>) {
        let (engine, world) = (&self.engine, &self.engine.world);
        engine.reporter.connect(owner);
        let maintenance = || Maintenance { engine: engine.clone() };
        world.spawn(Committer::new(engine.clone()).commit_task());
        world.spawn(Sorter { engine: engine.clone() }.sort_task());
        world.spawn(Sorter { engine: engine.clone() }.copy_task());
        world.spawn(maintenance().tick_task());
        // A broker with one disk is demoted as a whole if the disk hangs.
        match engine.dirs.are_several() {
            true => world.spawn(engine.clone().isolate_hang_task()),
            false => world.spawn(engine.clone().watch_disk_task()),
        }
        world.spawn(maintenance().retention_task());
        world.spawn(Compactor::new(engine.clone()).compaction_task());
        world.spawn(engine.clone().shortage_task());
        world.spawn(Checkpointer { engine: engine.clone() }.checkpoint_task());
        world.spawn(FileWatcher::watch_task(engine.clone(), copies.clone()));
        world.spawn(repair_task(engine.clone(), copies));
        Scrubber::start(engine);
    }

    /// Reads what earlier runs have left in the journal, and begins a new run. One engine does this for all shards. It
    /// returns a value for each shard, in order, which that shard's engine needs (`note_replayed`).
    ///
    /// # Errors
    /// A file can't be read or written.
    pub fn replay_journals(&self) -> LocalBoxFuture<'_, Result<Vec<Replayed>, StorageError>> {
        Box::pin(async move {
            let (engine, conf, files) = (&self.engine, &self.engine.conf, self.engine.files());
            let new_id = u64::from_le_bytes(engine.world.secret().as_chunks().0[0]);
            let plan = ReplayPlan {
                dir: &conf.dir,
                was_clean: conf.was_clean,
                shards: conf.shards,
                new_id,
                erase_by_ms: engine.erase_by_ms(),
            };
            let (replayed, damaged) = loop {
                match replay(&engine.journal, plan).await {
                    Err(error)
                        if error.is_unreadable()
                            && engine.journal.read_errors.spell_time() < START_PATIENCE =>
                    {
                        engine.world.sleep(RETRY_PAUSE).await
                    }
                    Err(error) if error.is_shortage() => {
                        engine.reserve.wait_for_room("the start", &error).await
                    }
                    outcome => break outcome?,
                }
            };
            engine.metrics.journals_damaged_total.add(damaged);
            loop {
                match publish(files, &conf.dir, &replayed[0].inherited).await {
                    Err(IoError::NoSpace(_)) if engine.reserve.shorten().await => {}
                    Err(error) if !error.is_shortage() => return Err(error.into()),
                    // Reads and deletions need no new run, and appends wait for it.
                    _ => return Ok(replayed),
                }
            }
        })
    }

    /// Lets the engine open logs.
    pub fn note_replayed(
        &self,
        Replayed { inherited, logs, dirs, receipts, missing, disk_bytes, is_synced, was_clean }: Replayed,
    ) {
        let (engine, conf) = (&self.engine, &self.engine.conf);
        let (cache_bytes, disk_bytes) =
            (conf.tail_cache_bytes / usize::from(conf.shards), disk_bytes / u64::from(conf.shards));
        let run = Run { inherited, limits: Limits::new(conf.journal_bytes, cache_bytes, disk_bytes) };
        engine.journal.lanes.begin_run(conf.shard.0, run, &engine.journal.files, &engine.journal.unwritten);
        engine.journal.receipts.adopt(receipts);
        engine.life.note_replayed(was_clean, is_synced);
        engine.waits.note_replayed(missing);
        engine.closed.adopt(dirs, logs);
        engine.world.spawn(head_task(engine.clone()));
        engine.world.spawn(Planning::new(engine.clone()).planning_task());
        FileKeeper::start(engine);
        engine.signals.recovered.notify();
    }

    /// Ends compaction, repairs and scrubbing. Appends go on.
    pub fn begin_stop(&self) {
        self.engine.life.begin_stop();
        self.engine.request_commit();
    }

    /// Makes everything durable, writes all checkpoints and closes the journal. A small journal is sorted first. Returns
    /// false if a step fails or takes longer than `timeout`. Nothing may be appended any more.
    pub fn close(&self, timeout: Duration) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            let engine = &self.engine;
            self.begin_stop();
            if !engine.journal.lanes.has_begun() {
                return false;
            }
            let mut statuses = engine.repairs.unopened_statuses();
            engine.logs.for_each(&mut |_, log| statuses.push(log.status().clone()));
            for work in [Work::Compaction, Work::Repair, Work::Truncation] {
                let ended = async {
                    for status in &statuses {
                        status.wait_for(work).await;
                    }
                };
                engine.within(timeout, ended).await;
            }
            let is_flushed = || engine.journal.lanes.is_durable();
            engine
                .within(timeout, engine.signals.flushed.until(|| is_flushed() || engine.life.has_failed()))
                .await;
            let (flushed, checkpointer) = (is_flushed(), Checkpointer { engine: engine.clone() });
            if flushed {
                (0..LANES).for_each(|lane| engine.journal.lanes.chain_mut(lane).set_open(false));
                engine.within(timeout, self.sort_last()).await;
            }
            engine.sorting.end();
            let mut clean = flushed
                && engine
                    .within(
                        timeout,
                        engine
                            .signals
                            .planned
                            .until(|| !engine.sorting.is_running() && !engine.sorting.is_copying()),
                    )
                    .await;
            clean = clean && checkpointer.checkpoint_all(timeout).await && !engine.life.has_failed();
            clean &= engine.logs.all(|log| log.is_checkpointed());
            let close = async {
                if let Err(error) = self.close_journal(clean).await {
                    tracing::warn!(%error, "the journal can't be closed: the next start reads it");
                    clean = false;
                }
            };
            let clean = engine.within(timeout, close).await && clean && !engine.life.has_failed();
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
        let engine = &self.engine;
        engine.sorting.retry();
        engine.plan_now().await;
        while !engine.sorting.is_idle() && !engine.sorting.is_stuck() && !engine.life.has_failed() {
            engine.signals.planned.until(|| !engine.sorting.is_running() || engine.life.has_failed()).await;
            engine.plan_now().await;
        }
    }

    /// Frees the files that the last checkpoints have given up, and ends the work on the journal's files.
    async fn close_journal(&self, is_clean: bool) -> Result<(), IoError> {
        let (engine, lanes) = (&self.engine, &self.engine.journal.lanes);
        if is_clean {
            engine.plan_now().await;
            let is_head_current =
                || lanes.all().iter().all(|lane| lane.chain().oldest() == lane.chain().needed_from());
            engine.signals.planned.until(|| is_head_current() || engine.life.has_failed()).await;
            engine.plan_now().await;
        }
        engine.life.begin_close();
        engine.signals.files_due.notify();
        engine.life.closed().await;
        if is_clean && !engine.life.has_failed() { write_last_head(engine).await } else { Ok(()) }
    }
}

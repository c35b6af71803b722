//! Reads all logs continuously at a low rate, so that damage is found while another replica still has a good copy. A
//! second task compares directory listings with the logs' segments, which detects a removed file sooner.

use crate::files::StorageError;
use crate::log::{CheckpointCheck, LogState, NameCheck, PartitionLog, SegmentCheck};
use crate::state::{Dir, DiskState, Engine, OpenLogs, Repairs};
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, TopicPartition, join_all};
use ringlog_io::IoError;
use ringlog_log::plan::Queue;
use ringlog_log::scheduler::Background;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

/// Time from the start to the first pass.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// The pause after a pass is this many times as long as the pass, within the limits below.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_hours(6);

/// The pause is also at least this long for each log. Small logs cost operations and wake-ups, however few bytes they have.
const PAUSE_PER_LOG: Duration = Duration::from_millis(250);

/// A read counts as at least this many bytes. Small batches in the journal may need one read each.
const READ_COST_BYTES: u64 = 32 << 10;

/// This many directories are listed in each second. They are listed together, so that the shard wakes less often.
const LISTINGS_PER_TICK: usize = 4;

/// The scrubber of one shard.
pub(super) struct Scrubber {
    dir: Rc<Dir>,
    logs: Rc<OpenLogs>,
    disk: Rc<DiskState>,
    repairs: Rc<Repairs>,
}

impl Scrubber {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, logs, disk, repairs, .. } = engine.clone();
        Scrubber { dir, logs, disk, repairs }
    }

    fn with_log<T>(&self, key: TopicPartition, look: impl FnOnce(&PartitionLog) -> T) -> Option<T> {
        let log = self.logs.get(key).filter(|log| log.state() != LogState::Offline)?;
        (!self.dir.life.is_stopping()).then(|| look(&log))
    }

    pub(super) async fn scrub_task(self) {
        let world = &self.dir.world;
        self.dir.recovered().await;
        world.sleep(FIRST_PAUSE).await;
        loop {
            let began = world.mono();
            let mut keys: Vec<_> = self.logs.quiet().queue(Queue::Stored).iter().map(|it| it.1).collect();
            self.logs.for_each_active(&mut |key, log| keys.extend(log.has_stored().then_some(key)));
            // Start at a random log, or a broker that restarts often would never reach its last logs.
            let first = usize::try_from(world.random() % keys.len().max(1) as u64).expect("below the length");
            keys.rotate_left(first);
            let for_logs = PAUSE_PER_LOG * u32::try_from(keys.len()).unwrap_or(u32::MAX);
            for key in keys {
                self.scrub(key).await;
            }
            self.dir.metrics.count_scrub_pass(world.wall_ms());
            let pause = for_logs.max((world.mono() - began) * PAUSE_FACTOR);
            world.sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Checks the checkpoint of a log, and the batches that were durable when the check began.
    async fn scrub(&self, key: TopicPartition) {
        let world = &self.dir.world;
        let begin = |log: &PartitionLog| (CheckpointCheck::of(log), log.durable());
        let Some((checkpoint, end)) = self.with_log(key, begin) else { return };
        let mut began = world.mono();
        if let Err(error) = checkpoint.run().await
            && error.is_damage()
            && self.with_log(key, |log| checkpoint.is_current(log)) == Some(true)
            && !self.repairs.is_pending(key)
        {
            self.repairs.begin(key, &error);
        }
        self.pace(0, 1, &mut began).await;
        let mut from: Offset = 0;
        while from < end
            && let Some(Some(check)) = self.with_log(key, |log| SegmentCheck::first_from(log, from))
        {
            let pace = async |bytes: usize, reads: u32| {
                self.dir.metrics.count_scrubbed_bytes(bytes);
                self.pace(bytes, reads, &mut began).await;
                self.is_unchanged(key, &check)
            };
            if let Err(error) = check.run(world, WorkMemory::new(&self.dir.conf.work_memory), pace).await
                && self.is_unchanged(key, &check)
            {
                self.repairs.note_damage(key, &error);
            }
            from = check.next_offset();
        }
    }

    fn is_unchanged(&self, key: TopicPartition, check: &SegmentCheck) -> bool {
        self.with_log(key, |log| check.is_current(log)) == Some(true)
    }

    /// Pauses after a step that began at `began`, and sets `began` to the end of the pause.
    async fn pace(&self, bytes: usize, reads: u32, began: &mut Duration) {
        let world = &self.dir.world;
        let cost_bytes = (bytes as u64).max(u64::from(reads) * READ_COST_BYTES);
        let at_rate = Duration::from_nanos(
            cost_bytes.saturating_mul(1_000_000_000) / self.dir.conf.scrub_bytes_per_second,
        );
        let turn = self.disk.scrub_rate().charge(*began, at_rate);
        let share = self.disk.pause_after(Background::Scrubbing, bytes, reads, *began);
        world.sleep(turn.saturating_sub(world.mono()).max(share.min(PAUSE_MIN))).await;
        *began = world.mono();
    }

    pub(super) async fn listing_task(self) {
        self.dir.recovered().await;
        let mut last = Bound::Unbounded;
        loop {
            self.dir.signals.ticked.notified().await;
            let next = |_| self.logs.next_key(last).inspect(|key| last = Bound::Excluded(*key));
            let keys: Vec<_> = (0..LISTINGS_PER_TICK.min(self.logs.count())).filter_map(next).collect();
            join_all(keys.into_iter().map(|key| self.compare_names(key))).await;
        }
    }

    async fn compare_names(&self, key: TopicPartition) {
        let Some((checks, lost)) =
            self.with_log(key, |log| (NameCheck::all(log), log.lost().ranges().to_vec()))
        else {
            return;
        };
        let dir = self.dir.path_of(key);
        let names = match self.dir.files().list(&dir).await {
            Ok(names) => names,
            Err(IoError::NotFound(_)) => {
                if checks.is_empty() && self.with_log(key, |_| ()).is_some() {
                    self.repairs.note_missing_dir(key, &StorageError::Io(IoError::NotFound(dir)));
                }
                Vec::new()
            }
            Err(_) => return,
        };
        for check in &checks {
            if let Some(Some(error)) = self.with_log(key, |log| check.find_missing(log, &names)) {
                self.repairs.note_damage(key, &error);
            }
        }
        if !lost.is_empty() {
            self.logs.with(key, |log| log.lost_mut().forget_removed(&lost, &names));
        }
    }
}

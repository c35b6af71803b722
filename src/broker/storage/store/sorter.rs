//! Sorts the journal into the segment files, in the background. The oldest entries go first, because only their files
//! can be retired.
//!
//! Sorting uses the time that the disk has to spare, and falls behind while commits need the disk. It becomes urgent,
//! and takes what it needs, if the journal nears one of its limits or has had deleted records for too long.
//! If most records in the oldest entries were deleted, the few others are sorted at any load, because that frees much
//! space with little work.
//!
//! A round covers a stretch of the journal. It is as long as the memory allows, so that each log gets a large write.

use super::engine::Engine;
use super::journal::FILE_AGE_MAX;
use crate::log::{SortJob, sort_unopened};
use crate::status::{LogState, Work};
use crate::{RETRY_PAUSE, StorageError, files::shares_flush};
use ringlog_base::limits::{CHUNK_BYTES_MAX, READ_BYTES_MAX};
use ringlog_base::{TopicPartition, join_all};
use ringlog_io::{IoError, TimeSlice, World};
use ringlog_log::scheduler::{Background, DiskLoad};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// A round is worth its flushes once the logs have this many bytes each.
const BYTES_PER_LOG: u64 = 256 << 10;

/// The pause after a round that only an idle disk has made worthwhile. It limits the flushes for a trickle of records.
const IDLE_PAUSE_PER_LOG: Duration = Duration::from_millis(100);
const IDLE_PAUSE_MIN: Duration = Duration::from_secs(2);

/// The length of a round if the disk is nearly full, and the least length otherwise.
const ROUND_BYTES_MIN: u64 = 256 << 10;

/// A broker that stops sorts its journal if that has at most this many unsorted bytes.
const LAST_BYTES_MAX: u64 = 256 << 20;

/// Sorting is urgent beyond this share of the journal's limits, in percent.
const URGENT_PERCENT: u64 = 75;

/// A busy shard sorts a part of the journal of up to this length if at most a fraction (1/4) of it is still needed, and
/// the journal's oldest needed byte hasn't expired by itself for some time.
const SPARSE_BYTES_MAX: u64 = 256 << 20;
const SPARSE_SHARE: u64 = 4;
const SPARSE_AFTER: Duration = Duration::from_secs(3);

/// A sparse round reads the journal in one pass if it has more than one extent in this many bytes.
const SPARSE_BYTES_PER_READ: u64 = 32 << 10;

/// The longest pause that a commit makes for sorting.
const COMMIT_PAUSE_MAX: Duration = Duration::from_millis(20);

/// The flush of a file that has grown takes about this many operations.
const OPERATIONS_PER_FLUSH: u32 = 3;

/// The logs that are written and then flushed together. Their truncation or removal waits for that.
#[derive(Clone, Copy)]
struct GroupSize {
    logs: usize,
    bytes: u64,
    /// The number of writes at a time.
    writes: usize,
}

const PACED_GROUP: GroupSize = GroupSize { logs: 8, bytes: 4 << 20, writes: 1 };
const FAST_GROUP: GroupSize = GroupSize { logs: 64, bytes: 32 << 20, writes: 8 };

/// What is due for sorting.
#[derive(Default)]
pub(super) struct Sorting {
    /// Logs for which other work waits, each with the address up to which it has to be sorted.
    wanted: RefCell<BTreeMap<TopicPartition, u64>>,
    /// Deadlines for deleted records, each with the address of the newest entry that may have some, in order.
    deletions: RefCell<VecDeque<(Duration, u64)>>,
    /// How long the last urgent round took.
    round_time: Cell<Duration>,
    /// The earliest time for a round that only an idle disk makes worthwhile.
    next_idle_round: Cell<Duration>,
    /// A caller of `flush_to_files` waits until this time at most.
    pub(super) awaited_until: Cell<Duration>,
    /// The last attempt ran out of space.
    pub(super) lacks_space: Cell<bool>,
}

impl<W: World> Engine<W> {
    /// Has the batches that a log has now sorted before all others.
    pub(super) fn request_sort(&self, key: TopicPartition) {
        self.sorting.wanted.borrow_mut().insert(key, self.journal.tail.borrow().end());
        self.signals.sort_due.notify();
    }

    /// Notes that the journal has deleted records, up to the entry with this address.
    pub(super) fn note_deleted(&self, address: Option<u64>) {
        let (mut deletions, deadline) =
            (self.sorting.deletions.borrow_mut(), self.world.mono() + self.conf.erase_within);
        match (address, deletions.back_mut()) {
            (None, _) => {}
            (Some(address), Some(last))
                if address <= last.1 || deadline < last.0 + Duration::from_secs(1) =>
            {
                last.1 = last.1.max(address);
            }
            (Some(address), _) => deletions.push_back((deadline, address)),
        }
    }

    /// The size of the journal from its first byte that a log needs.
    pub(super) fn unsorted_bytes(&self) -> u64 {
        self.journal.durable() - self.needed_from()
    }

    /// How near the journal is to the nearer of its limits, in percent.
    pub(super) fn journal_used_percent(&self) -> u64 {
        let chain = self.journal.chain.borrow();
        (chain.bytes * 100 / self.conf.journal_bytes)
            .max((chain.extents * 100 / self.sizes.extents_max) as u64)
    }

    /// The pause after a commit of `bytes` bytes. Near its limits or on a nearly full disk, the journal must last
    /// until the round in progress frees files. Many short pauses then spare producers a wait for the whole round.
    pub(super) fn pause_for_sorting(&self, bytes: usize) -> Duration {
        let (used_percent, chain) = (self.journal_used_percent(), self.journal.chain.borrow());
        let below_limits = (used_percent > URGENT_PERCENT)
            .then(|| chain.bytes / used_percent * 100_u64.saturating_sub(used_percent));
        let on_disk = (self.is_disk_nearly_full() && chain.closed().nth(1).is_some())
            .then(|| self.space.get().1.unsigned_abs() / u64::from(self.conf.shards));
        let Some(room) = below_limits.into_iter().chain(on_disk).min() else { return Duration::ZERO };
        self.sorting.round_time.get().mul_f64(bytes as f64 / room.max(1) as f64).min(COMMIT_PAUSE_MAX)
    }

    /// Whether a stopping broker has sorted as much as it is going to.
    pub(super) fn is_last_sort_over(&self) -> bool {
        let unsorted = self.unsorted_bytes();
        unsorted == 0 || unsorted > LAST_BYTES_MAX || self.sorting.lacks_space.get() || self.has_failed.get()
    }
}

/// The part of the journal that is being sorted.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    end: u64,
    /// The next address to read ahead; `u64::MAX` if the extents are read one by one.
    preloaded: u64,
    /// When the round began, if it was urgent then.
    urgent_since: Option<Duration>,
    /// Few bytes in the round are still needed.
    is_sparse: bool,
}

/// The task that sorts.
pub(super) struct Sorter<W: World> {
    pub(super) engine: Rc<Engine<W>>,
}

impl<W: World> Sorter<W> {
    /// Sorts until the journal is closed.
    pub(super) async fn sort_task(self) {
        let engine = &self.engine;
        engine.recovered().await;
        // The journal's oldest needed address, and since when it has been that.
        let (mut round, mut oldest) = (Round::default(), (0, Duration::ZERO));
        let mut has_sorted_wanted = false;
        while let Some(claim) = engine.claim_journal() {
            let (from, now) = (engine.needed_from(), engine.world.mono());
            if round.end <= from {
                round.urgent_since.take().inspect(|since| engine.sorting.round_time.set(now - *since));
                engine.journal.drop_preloaded();
            }
            if oldest.0 != from && !round.is_sparse {
                oldest = (from, now);
            }
            // Wanted logs and an urgent round take turns, so that neither starves the other.
            let is_turn_of_round = std::mem::take(&mut has_sorted_wanted) && self.is_urgent();
            let mut jobs = if is_turn_of_round { Vec::new() } else { self.begin_wanted() };
            has_sorted_wanted = !jobs.is_empty();
            if jobs.is_empty() && self.may_write() {
                let is_in_sparse_round = round.is_sparse && round.end > from;
                if self.has_time() && round.end <= from {
                    round = self.plan_round().await;
                } else if !self.has_time() && !is_in_sparse_round && now >= oldest.1 + SPARSE_AFTER {
                    match self.plan_sparse_round().await {
                        Some(sparse) => round = sparse,
                        None => (round.is_sparse, oldest) = (false, (from, now)),
                    }
                }
            }
            if jobs.is_empty() && self.may_write() && (round.is_sparse || self.has_time()) {
                if round.preloaded < round.end.min(engine.journal.cached_from()) {
                    let (began, from) = (engine.world.mono(), round.preloaded);
                    round.preloaded = engine.journal.preload(from).await;
                    self.pace(usize::try_from(round.preloaded - from).unwrap_or(0), 1, began).await;
                    continue;
                }
                if self.sort_unopened(round.end).await {
                    continue;
                }
                jobs = self.begin_group(round.end);
            }
            if jobs.is_empty() && is_turn_of_round {
                continue;
            }
            let is_idle = jobs.is_empty();
            let has_worked = !is_idle && self.run_group(jobs).await;
            drop(claim);
            if is_idle {
                engine.signals.sort_due.notified().await;
            } else if !has_worked {
                engine.world.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The address up to which sorting can't wait for the disk to have time; 0 if nothing is urgent.
    fn urgent_upto(&self) -> u64 {
        let (engine, chain) = (&self.engine, self.engine.journal.chain.borrow());
        let (mut deletions, now) = (engine.sorting.deletions.borrow_mut(), engine.world.mono());
        let first = chain.files.front().map_or(engine.journal.durable(), |first| first.start);
        while deletions.pop_front_if(|(_, address)| *address < first).is_some() {}
        if engine.is_stopping.get() && engine.unsorted_bytes() <= LAST_BYTES_MAX {
            return u64::MAX;
        }
        if engine.journal_used_percent() > URGENT_PERCENT || engine.is_disk_nearly_full() {
            return chain.closed().next_back().map_or(0, |last| last.end);
        }
        let overdue = deletions.iter().take_while(|(deadline, _)| *deadline <= now).last();
        let file = overdue.and_then(|(_, address)| {
            chain.closed().find(|file| file.end > *address).or(chain.closed().next_back())
        });
        file.map_or(0, |file| file.end)
    }

    fn is_urgent(&self) -> bool {
        let engine = &self.engine;
        self.urgent_upto() > engine.needed_from() || engine.world.mono() < engine.sorting.awaited_until.get()
    }

    /// On a full disk, sorting would take the space of the reserve. It frees space only if records were deleted.
    fn may_write(&self) -> bool {
        !self.engine.saves_space() || !self.engine.sorting.deletions.borrow().is_empty()
    }

    fn has_time(&self) -> bool {
        self.is_urgent() || (self.engine.disk_load() != DiskLoad::Busy && !self.engine.is_stopping.get())
    }

    async fn plan_round(&self) -> Round {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        let (from, durable) = (engine.needed_from(), engine.journal.durable());
        let room =
            u64::try_from(engine.space.get().1).unwrap_or(u64::MAX) / 4 / u64::from(engine.conf.shards);
        let bytes_max = engine.sizes.round_bytes.min(room).max(ROUND_BYTES_MIN);
        let logs = engine.table.borrow().unsorted.len() as u64;
        let is_worth_it =
            durable - from >= (logs * BYTES_PER_LOG).min(bytes_max).max(engine.sizes.file_bytes);
        let end = if is_worth_it || self.begins_idle_round(logs, now) {
            durable
        } else {
            let chain = engine.journal.chain.borrow();
            let old = chain.closed().take_while(|file| now >= file.since + FILE_AGE_MAX).last();
            old.map_or(0, |file| file.end)
        };
        let end = end.max(self.urgent_upto()).min(durable).min(from + bytes_max);
        // One pass over the round takes fewer operations than a read for each extent, unless the extents are few. The
        // pass covers only what has left the cache, which may happen while the round waits for the disk to have time.
        let is_dense =
            end > from && self.count_unsorted(end).await.0 * READ_BYTES_MAX as u64 > 2 * (end - from);
        let urgent_since = self.is_urgent().then_some(now);
        Round { end, preloaded: if is_dense { from } else { u64::MAX }, urgent_since, is_sparse: false }
    }

    /// Whether the few bytes of `logs` logs are sorted now, because the disk has nothing else to do.
    fn begins_idle_round(&self, logs: u64, now: Duration) -> bool {
        let (engine, next) = (&self.engine, &self.engine.sorting.next_idle_round);
        let is_idle = engine.disk_load() == DiskLoad::Idle && engine.journal.tail.borrow().is_empty();
        let begins = is_idle && logs > 0 && now >= next.get();
        if begins {
            let pause = IDLE_PAUSE_PER_LOG * u32::try_from(logs).unwrap_or(u32::MAX);
            next.set(now + pause.clamp(IDLE_PAUSE_MIN, FILE_AGE_MAX));
        }
        begins
    }

    /// A round over the oldest files, if few of their bytes are still needed.
    async fn plan_sparse_round(&self) -> Option<Round> {
        let from = self.engine.needed_from();
        let closed = self.engine.journal.chain.borrow().closed().next_back()?.end;
        let end = Some(closed.min(from + SPARSE_BYTES_MAX))
            .filter(|end| *end > from && !self.engine.is_stopping.get())?;
        let (extents, bytes) = self.count_unsorted(end).await;
        let (end_of_round, preloaded) = match extents * SPARSE_BYTES_PER_READ > end - from {
            true => (end.min(from + self.engine.sizes.round_bytes), from),
            false => (end, u64::MAX),
        };
        let is_sparse = bytes <= (end - from) / SPARSE_SHARE;
        is_sparse.then_some(Round { end: end_of_round, preloaded, urgent_since: None, is_sparse })
    }

    /// The extents and the bytes below an address that are only in the journal.
    async fn count_unsorted(&self, upto: u64) -> (u64, u64) {
        let engine = &self.engine;
        let keys: Vec<_> =
            engine.table.borrow().unsorted.iter().take_while(|it| it.0 < upto).map(|it| it.1).collect();
        let (slice, mut sum) = (TimeSlice::begin(&engine.world), (0, 0));
        for key in keys {
            let (extents, bytes) = engine.with_log(key, |log| log.count_unsorted(upto)).unwrap_or_default();
            sum = (sum.0 + extents, sum.1 + bytes);
            slice.yield_if_over(&engine.world).await;
        }
        sum
    }

    fn group_size(&self) -> GroupSize {
        if self.is_urgent() || self.engine.disk_load() == DiskLoad::Idle { FAST_GROUP } else { PACED_GROUP }
    }

    /// Begins the jobs of the logs for which other work waits.
    fn begin_wanted(&self) -> Vec<(TopicPartition, SortJob<W::Files>)> {
        let (engine, table) = (&self.engine, self.engine.table.borrow());
        let mut wanted = engine.sorting.wanted.borrow_mut();
        wanted.retain(|key, upto| {
            table.logs.get(key).is_some_and(|it| it.needed_from.is_some_and(|from| from < *upto))
        });
        let logs = wanted.iter().filter(|_| !engine.saves_space()).map(|(key, upto)| (*key, *upto));
        self.begin_jobs(logs)
    }

    /// Begins the jobs of the logs whose unsorted bytes are oldest.
    fn begin_group(&self, upto: u64) -> Vec<(TopicPartition, SortJob<W::Files>)> {
        let table = self.engine.table.borrow();
        self.begin_jobs(
            table.unsorted.iter().take_while(|(first, _)| *first < upto).map(|(_, key)| (*key, upto)),
        )
    }

    fn begin_jobs(
        &self,
        mut logs: impl Iterator<Item = (TopicPartition, u64)>,
    ) -> Vec<(TopicPartition, SortJob<W::Files>)> {
        let (table, mut jobs) = (self.engine.table.borrow(), Vec::new());
        let GroupSize { logs: logs_max, bytes: mut bytes_left, .. } = self.group_size();
        while jobs.len() < logs_max
            && bytes_left >= CHUNK_BYTES_MAX as u64
            && let Some((key, upto)) = logs.next()
        {
            let stored = table.logs.get(&key).filter(|stored| stored.state() != LogState::Offline);
            if let Some(job) = stored.and_then(|stored| stored.log.begin_sort(upto, bytes_left)) {
                bytes_left = bytes_left.saturating_sub(job.bytes());
                jobs.push((key, job));
            }
        }
        jobs
    }

    /// Pauses after a step, unless sorting is urgent.
    async fn pace(&self, bytes: usize, operations: u32, began: Duration) {
        let engine = &self.engine;
        if engine.commits.lacks_file.get() {
            engine.commits.last_progress.set(engine.world.mono());
        }
        match engine.pause_after(Background::Sorting, bytes, operations, began) {
            pause if pause.is_zero() || self.is_urgent() => engine.world.yield_now().await,
            pause => engine.world.sleep(pause.min(RETRY_PAUSE * 5)).await,
        }
    }

    /// Writes and flushes a group of jobs. Returns false if a job has failed.
    async fn run_group(&self, jobs: Vec<(TopicPartition, SortJob<W::Files>)>) -> bool {
        let (engine, files) = (&self.engine, self.engine.world.files());
        let (waiting, written, failed) =
            (RefCell::new(jobs.into_iter()), RefCell::new(Vec::new()), RefCell::new(Vec::new()));
        let next = || waiting.borrow_mut().next();
        let write_some = |_| async {
            while let Some((key, mut job)) = next() {
                match self.write_job(&mut job).await {
                    Ok(()) => written.borrow_mut().push((key, job)),
                    Err(error) => failed.borrow_mut().push((key, error)),
                }
            }
        };
        join_all((0..self.group_size().writes).map(write_some)).await;
        let (written, mut failed, began) = (written.into_inner(), failed.into_inner(), engine.world.mono());
        let outcomes = match engine.is_stopping.get() && shares_flush(files, written.len()) {
            true => vec![written[0].1.flush_file_system().await; written.len()],
            false => join_all(written.iter().map(|(_, job)| job.flush(files))).await,
        };
        let operations = OPERATIONS_PER_FLUSH * u32::try_from(written.len()).unwrap_or(0);
        for ((key, job), outcome) in written.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => self.end_job(key, job),
                // A flush that has failed may have lost the bytes, but the next attempt writes them again.
                Err(error) => failed.push((key, error)),
            }
        }
        engine.sorting.lacks_space.set(false);
        for (key, error) in &failed {
            self.handle_failure(*key, error).await;
        }
        engine.signals.sorted.notify();
        engine.signals.flushed.notify();
        self.pace(0, operations, began).await;
        failed.is_empty()
    }

    async fn write_job(&self, job: &mut SortJob<W::Files>) -> Result<(), StorageError> {
        loop {
            let step_bytes =
                if self.is_urgent() { CHUNK_BYTES_MAX } else { self.engine.disk.borrow().step_bytes() };
            let began = self.engine.world.mono();
            let Some(bytes) = job.write_step(step_bytes).await? else { return Ok(()) };
            self.engine.metrics.journal_sorted_bytes_total.add(bytes as u64);
            self.pace(bytes, 1, began).await;
        }
    }

    fn end_job(&self, key: TopicPartition, job: SortJob<W::Files>) {
        let engine = &self.engine;
        let end = |log: &mut crate::log::PartitionLog<_>| {
            let was_waiting = log.is_compaction_waiting();
            let damage = log.end_sort(job);
            if was_waiting && !log.is_compaction_waiting() {
                engine.signals.compaction_due.notify();
            }
            if log.is_sorted() && std::mem::take(&mut log.is_expiry_waiting) {
                engine.signals.retention_due.notify();
            }
            (damage, log.has_obsolete_files())
        };
        let Some((damage, has_obsolete_files)) = engine.with_log(key, end) else { return };
        engine.journal_files.has_sorted.set(true);
        engine.track(key);
        damage.iter().for_each(|error| engine.note_damage(key, error));
        if has_obsolete_files {
            engine.request_checkpoint(key);
        }
    }

    /// The batches are durable in the journal and can be read there, so a failure to sort them loses nothing.
    async fn handle_failure(&self, key: TopicPartition, error: &StorageError) {
        let engine = &self.engine;
        match error {
            StorageError::Io(IoError::NotFound(_)) if !engine.awaits_repair(key) => {
                engine.begin_repair(key, error)
            }
            StorageError::Io(IoError::NotFound(_)) => {}
            error if error.is_shortage() => {
                if let Some(suppressed) = engine.may_log("sorting") {
                    let what =
                        "out of space or file descriptors: acknowledged batches stay in the journal for now";
                    tracing::error!(partition = %engine.name_of(key), %error, suppressed, "{what}");
                }
                engine.shortage.note_error(error);
                if matches!(error, StorageError::Io(IoError::NoSpace(_)))
                    && !engine.sorting.lacks_space.replace(true)
                {
                    engine.journal.chain.borrow_mut().close_file();
                    engine.signals.files_due.notify();
                    if !engine.sorting.deletions.borrow().is_empty() {
                        engine.reserve.shorten().await;
                    }
                }
            }
            error => engine.fail_log_dir(error),
        }
    }

    /// Sorts a log below an address that the start has found in the journal, and that isn't open. Returns false if there
    /// is none.
    async fn sort_unopened(&self, upto: u64) -> bool {
        let engine = &self.engine;
        let found = {
            let table = engine.table.borrow();
            let due = table
                .unopened
                .iter()
                .find(|(_, it)| it.needed_from.is_some_and(|from| from < upto) && !it.status.has(Work::Sort));
            due.map(|(key, it)| (*key, it.log.borrow().clone(), it.status.claim(Work::Sort)))
        };
        let Some((key, log, claim)) = found else { return false };
        match sort_unopened(&engine.journal, &engine.dir_of(key), &log, |mark| mark).await {
            Ok(_) => {
                engine
                    .table
                    .borrow()
                    .unopened
                    .get(&key)
                    .iter()
                    .for_each(|it| it.log.borrow_mut().segments.clear());
                engine.track(key);
                engine.signals.flushed.notify();
            }
            Err(error) => {
                drop(claim);
                self.handle_failure(key, &error).await;
                engine.world.sleep(RETRY_PAUSE).await;
            }
        }
        true
    }
}

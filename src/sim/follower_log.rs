//! A follower's log on the simulated disk. Batches are copied, journaled, flushed, truncated and copied again, while
//! the process ends or the power fails at any disk operation. After a restart, the log must be a prefix of what it was,
//! and must not contain truncated batches.

pub(crate) mod damage;

use super::disk::{Disk, DiskFault};
use super::exec::Exec;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_io::FlushScope;
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_seeds::Seeds;
use ringlog_storage::journal::{Journal, ReplayPlan, replay_journals};
use ringlog_storage::log::{
    FlushKind, FlushStart, LogConf, OpenLog, PartitionLog, TailCache, flush_jobs, write_jobs,
};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const PROCESSES: u32 = 4;
const STEPS_MAX: u64 = 10_000_000;
/// The journal is small, so that it wraps around during a run.
const JOURNAL_BYTES: u64 = 256 << 10;
const KEY: TopicPartition = TopicPartition { topic: TopicId([5; 16]), partition: PartitionIndex(0) };

/// The operation in progress that changes the end of the log.
#[derive(Clone, Copy, Debug)]
enum PendingChange {
    Nothing,
    Truncating(Offset),
    Restarting(Offset),
}

/// The expected state of the log.
struct ExpectedLog {
    start: Offset,
    /// The lowest possible end of the log. A truncation may end inside a gap between batches.
    floor: Offset,
    batches: Vec<(BatchMeta, Bytes)>,
    durable: Offset,
    epoch: i32,
    pending: PendingChange,
}

impl ExpectedLog {
    fn empty() -> Self {
        ExpectedLog {
            start: 0,
            floor: 0,
            batches: Vec::new(),
            durable: 0,
            epoch: 1,
            pending: PendingChange::Nothing,
        }
    }

    fn end(&self) -> Offset {
        let last = self.batches.last().map_or(self.start, |(meta, _)| meta.last_offset() + 1);
        last.max(self.floor)
    }

    /// Removes the batches that reach beyond an offset.
    fn truncate(&mut self, to: Offset) {
        self.batches.retain(|(meta, _)| meta.last_offset() < to);
    }

    fn epochs(&self) -> EpochCache {
        let mut epochs = EpochCache::default();
        self.batches.iter().for_each(|(meta, _)| epochs.assign(meta.leader_epoch, meta.base_offset));
        epochs
    }
}

struct RunningLog {
    exec: Exec,
    disk: Disk,
    log: PartitionLog<Disk>,
    journal: Journal<Disk>,
    model: Rc<RefCell<ExpectedLog>>,
}

fn conf() -> LogConf {
    LogConf {
        segment_bytes: 40_000,
        segment_ms: i64::MAX,
        retention_ms: None,
        retention_bytes: None,
        compaction: None,
    }
}

impl RunningLog {
    fn append(&mut self) {
        self.append_after(if self.exec.chance(5) { 1 + self.exec.below(20) } else { 0 });
    }

    /// Appends a batch after a gap of this many offsets.
    fn append_after(&mut self, gap: u64) {
        let mut model = self.model.borrow_mut();
        model.epoch += i32::from(self.exec.chance(10));
        let offset = model.end() + Offset::try_from(gap).unwrap();
        let value = vec![
            u8::try_from(self.exec.below(256)).unwrap();
            usize::try_from(self.exec.below(7000)).unwrap()
        ];
        let mut batch = BatchBuilder::new(Codec::None, 1);
        for _ in 0..=self.exec.below(3) {
            batch = batch.record(1, None, Some(&value));
        }
        let bytes = batch.build_at(offset, LeaderEpoch(model.epoch));
        let meta = BatchMeta::read(&bytes).unwrap();
        self.log.append_copy(&bytes, &meta, 1);
        model.batches.push((meta, bytes));
    }

    /// Makes the new batches durable with a journal entry, if the journal has room.
    async fn write_entry(&mut self) {
        let dirty_bytes = self.log.dirty_bytes();
        self.journal.entry.begin();
        if dirty_bytes == 0 || !self.log.can_be_journaled() || !self.journal.has_room(dirty_bytes) {
            return self.flush(FlushKind::Commit).await;
        }
        let sequence = self.journal.next().sequence;
        let part = self.log.add_to_journal(&mut self.journal.entry, sequence);
        let oldest = self.log.oldest_entry().unwrap_or(sequence);
        let write = self.journal.finish_entry(oldest).expect("there is room");
        write.run().await.unwrap();
        self.journal.end_entry(&write);
        if self.log.end_journaling(&part) {
            self.model.borrow_mut().durable = part.upto;
        }
    }

    async fn flush(&mut self, kind: FlushKind) {
        let FlushStart::Job(job) = self.log.begin_flush(kind) else { return };
        let mut jobs = [job];
        write_jobs(&self.disk, &mut jobs).await.unwrap();
        self.log.note_files(&jobs[0]);
        flush_jobs(&self.disk, &[&jobs[0]]).await.unwrap();
        let [job] = jobs;
        self.model.borrow_mut().durable = job.upto();
        self.log.end_flush(job);
    }

    async fn prepare(&mut self) {
        if let Some(job) = self.log.begin_preallocation() {
            let done = job.run().await.unwrap();
            self.log.end_preallocation(done);
        }
    }

    async fn checkpoint(&mut self) {
        let (epochs, end) = (self.model.borrow().epochs(), self.model.borrow().durable);
        let next_entry = Some(self.journal.next());
        let mut job = self.log.begin_checkpoint(&ProducerStates::default(), &epochs, end, next_entry);
        job.run(&self.disk).await.unwrap();
        self.log.end_checkpoint(&job);
    }

    async fn truncate_log(&mut self) {
        self.flush(FlushKind::Commit).await;
        let (low, high) = (self.model.borrow().start, self.model.borrow().end());
        let to = high - Offset::try_from(self.exec.below((high - low).unsigned_abs().min(60) + 1)).unwrap();
        let _exclusive = self.log.prepare_truncation();
        let place = self.log.plan_truncation(to).run().await.unwrap();
        self.model.borrow_mut().pending = PendingChange::Truncating(place.offset());
        let mut epochs = self.model.borrow().epochs();
        epochs.truncate_end(place.offset());
        let next_entry = Some(self.journal.next());
        let job = self.log.begin_truncation(place, ProducerStates::default(), epochs, 0, next_entry);
        let made = job.run().await.unwrap();
        self.log.end_truncation(place, made, 1);
        let mut model = self.model.borrow_mut();
        model.truncate(to);
        model.floor = place.offset();
        assert!(model.end() <= place.offset() && place.offset() <= to, "cut at a batch's start");
        (model.pending, model.durable) = (PendingChange::Nothing, model.end());
        // The next batches come from a later leader epoch.
        model.epoch += 1;
        if self.exec.chance(80) {
            drop(model);
            self.append();
        }
    }

    async fn begin_restart(&mut self) {
        self.flush(FlushKind::Commit).await;
        let at = self.model.borrow().end() + Offset::try_from(self.exec.below(50)).unwrap();
        let _exclusive = self.log.prepare_truncation();
        self.model.borrow_mut().pending = PendingChange::Restarting(at);
        self.log.begin_restart(at, Some(self.journal.next())).run().await.unwrap();
        self.log.restart_at(at, 1);
        let mut model = self.model.borrow_mut();
        model.batches.clear();
        (model.start, model.floor, model.durable, model.pending) = (at, at, at, PendingChange::Nothing);
    }

    /// Changes the log at random until the process is ended.
    async fn change_until_killed(mut self) {
        loop {
            match self.exec.below(100) {
                0..50 => self.append(),
                50..65 => self.write_entry().await,
                65..70 => self.flush(FlushKind::Commit).await,
                70..75 => self.flush(FlushKind::WriteBehind).await,
                75..80 => self.prepare().await,
                80..88 => self.checkpoint().await,
                88..98 => self.truncate_log().await,
                _ => self.begin_restart().await,
            }
            self.exec.sleep(Duration::from_micros(1)).await;
        }
    }
}

/// Reads a log back, batch by batch.
async fn read_back(log: &PartitionLog<Disk>, start: Offset, end: Offset) -> Vec<Bytes> {
    let (mut from, mut found) = (start, Vec::new());
    while from < end {
        let bytes = Bytes::from(log.plan_read(from, end, 30_000, true).run().await.unwrap().concat());
        let mut at = 0;
        while let Some(meta) = bytes.get(at..).and_then(BatchMeta::read) {
            found.push(bytes.slice(at..at + meta.bytes));
            at += meta.bytes;
            from = meta.last_offset() + 1;
        }
        assert!(at > 0, "there is a batch at {from}, for the log ends at {end}");
    }
    found
}

/// The parameters for opening a log after a crash.
fn open_log(dir: &Path) -> OpenLog<'_> {
    OpenLog {
        dir,
        partition: KEY,
        conf: conf(),
        now_ms: 1,
        epoch_max: LeaderEpoch(i32::MAX),
        is_last_replica: false,
        is_relied_on: false,
        was_clean: false,
        is_synced: false,
        journaled: None,
        has_dir: false,
        first_entry: None,
    }
}

/// Restarts the process and checks the recovered log against the model. The model then takes over the recovered state.
async fn restart(exec: &Exec, disk: &Disk, shared: &Rc<RefCell<ExpectedLog>>, fresh: bool) -> RunningLog {
    let (logs, cache) = (Path::new("./log"), TailCache::new(64 << 10));
    let dir = &logs.join(KEY.to_string());
    let plan = ReplayPlan { dir: logs, was_clean: false, journals: 1, round_bytes: 16 << 10 };
    let replayed = replay_journals(disk, plan, async |_| {}).await.unwrap();
    let journaled = replayed.ends.get(&KEY).copied();
    let open = OpenLog { is_synced: replayed.is_synced, journaled, ..open_log(dir) };
    let recovered = if fresh {
        PartitionLog::create(disk, &cache, open).await
    } else {
        PartitionLog::recover(disk, &cache, open).await
    };
    let recovered = recovered.expect("nothing is damaged");
    let (log, state) = (recovered.log, recovered.state);
    let journal =
        Journal::open(disk, &logs.join("journal-0"), JOURNAL_BYTES, exec.below(u64::MAX)).await.unwrap();
    let (start, end) = (state.log_start, state.log_end);
    let batches = read_back(&log, start, end).await;
    let mut model = shared.borrow_mut();
    let pending = std::mem::replace(&mut model.pending, PendingChange::Nothing);
    let begins_there = matches!(pending, PendingChange::Restarting(at) if [at, model.start].contains(&end));
    // A power failure may reset the start offset of an empty log, until a batch has been flushed to that log.
    if batches.is_empty() && (begins_there || model.durable <= model.start) {
        model.batches.clear();
        (model.start, model.durable) = (end, end);
    }
    model.floor = model.start;
    let least = match pending {
        PendingChange::Nothing => model.durable,
        PendingChange::Truncating(to) => to,
        PendingChange::Restarting(_) => model.start,
    };
    for (found, (meta, wanted)) in batches.iter().zip(&model.batches) {
        assert!(found == wanted, "{pending:?}: {:?} is as copied: {meta:?}", BatchMeta::read(found));
    }
    assert!(batches.len() <= model.batches.len(), "{pending:?}: there are no additional batches");
    model.batches.truncate(batches.len());
    let ends = model.end();
    assert!(
        end >= ends && end >= least.min(ends),
        "{pending:?}: the log ends at {end}, its batches at {ends}"
    );
    assert!(ends >= least || end >= least, "{pending:?}: {least} was flushed, but the log ends at {end}");
    let mut known = state.epochs.clone();
    known.truncate_end(end);
    assert_eq!(known, model.epochs(), "{pending:?}: leader epochs are those of the batches");
    (model.durable, model.floor) = (end, end);
    RunningLog { exec: exec.clone(), disk: disk.clone(), log, journal, model: shared.clone() }
}

pub(crate) fn run(seed: u64) -> usize {
    let exec = Exec::new(seed);
    let scope = if exec.chance(50) { FlushScope::Device } else { FlushScope::File };
    let disk = Disk::new(exec.clone(), scope);
    let model = Rc::new(RefCell::new(ExpectedLog::empty()));
    let mut batches = 0;
    exec.run(
        async {
            for life in 0..PROCESSES {
                let alive = restart(&exec, &disk, &model, life == 0).await;
                disk.inject_fault(exec.below(60), DiskFault::Hangs);
                or(alive.change_until_killed(), exec.sleep(Duration::from_millis(80))).await;
                batches += model.borrow().batches.len();
                if exec.chance(50) { disk.cut_power() } else { disk.end_process() }
            }
            restart(&exec, &disk, &model, false).await;
        },
        STEPS_MAX,
    );
    batches
}

#[test]
fn a_copied_log_survives_every_crash_and_stays_truncated() {
    Seeds::new(40, 400).run(run).assert_mean_above(20.0, "batches", |batches| *batches as u64);
}

#[test]
fn old_records_that_are_copied_at_once_expire_by_their_own_times() {
    let exec = Exec::new(1);
    let (disk, model) =
        (Disk::new(exec.clone(), FlushScope::File), Rc::new(RefCell::new(ExpectedLog::empty())));
    let copy = async {
        let mut running = restart(&exec, &disk, &model, true).await;
        running.log.set_conf(LogConf { segment_ms: 1_500, retention_ms: Some(20_000), ..conf() });
        for offset in 0..20 {
            let time_ms = 81_000 + offset * 1_000;
            let batch = BatchBuilder::new(Codec::None, time_ms).record(time_ms, None, Some(b"x"));
            let bytes = batch.build_at(offset, LeaderEpoch(1));
            running.log.append_copy(&bytes, &BatchMeta::read(&bytes).unwrap(), 100_000);
        }
        running.flush(FlushKind::Commit).await;
        assert_eq!(running.log.apply_retention(110_500, 20), Some(10));
    };
    exec.run(copy, STEPS_MAX);
}

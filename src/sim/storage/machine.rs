//! A simulated machine with the storage engines of some shards, and a model of their logs.

use super::model::{ExpectedLog, Model};
use crate::disk::Disk;
use crate::exec::{Exec, TaskGroup};
use crate::net::{Host, Network};
use crate::workload::EndTasksOnDrop;
use crate::world::SimRuntime;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, ShardId, TopicId, TopicPartition};
use ringlog_base::{ids::owner_shard, join_all};
use ringlog_io::{FileSystem, FlushScope, World};
use ringlog_log::damage::is_placeholder;
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_storage::{
    DataDir, LogConf, LogOpening, OpenError, OpenRequest, ReadRange, Reserve, ShardStorage, SharedDisk,
    StorageConf, StorageError, Truncation,
};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const STEPS_MAX: u64 = 3_000_000;
const HISTORIES_MAX: u64 = 100;

/// How long the tests wait: enough for any operation that isn't blocked by a fault.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The time in which a broker without load has written the head of its journal, and has its files ready.
pub(super) const MOMENT: Duration = Duration::from_millis(200);

pub(super) const LOG_DIR: &str = "./log";

pub(super) const CONF: LogConf = LogConf {
    segment_bytes: 40_000,
    segment_ms: i64::MAX,
    retention_ms: None,
    retention_bytes: None,
    compaction: None,
    is_tiered: false,
    copy: None,
};

/// The last log is of another topic, so that it may get another stream.
pub(super) fn key(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([7 + u8::from(index == 2); 16]), partition: PartitionIndex(index) }
}

/// The logs of a machine.
pub(super) fn keys() -> [TopicPartition; 3] {
    [0, 1, 2].map(key)
}

/// A simulated machine, whose disk outlives restarts of the storage engines.
pub(super) struct Machine {
    pub(super) exec: Exec,
    pub(super) disk: Disk,
    pub(super) model: Rc<Model>,
    /// The settings of the next process.
    pub(super) conf: RefCell<StorageConf>,
    /// The metrics of the current process.
    metrics: RefCell<Arc<ShardMetrics>>,
    storages: RefCell<Vec<Rc<ShardStorage>>>,
    process: Cell<u32>,
    /// Whether the operator has had to give up files.
    pub(super) has_given_up: Cell<bool>,
}

impl Machine {
    /// Runs a test. The journal and the cache are small, so that files are used again and reads need the disk.
    pub(super) fn run<T>(seed: u64, test: impl AsyncFnOnce(&Machine) -> T) -> T {
        let exec = Exec::new(seed);
        let scope = if exec.chance(50) { FlushScope::Device } else { FlushScope::File };
        let conf = StorageConf {
            journal_bytes: 512 << 10,
            tail_cache_bytes: 64 << 10,
            scrub_bytes_per_second: 10 << 20,
            ..StorageConf::standalone(LOG_DIR.into())
        };
        let machine = Machine {
            exec: exec.clone(),
            disk: Disk::new(exec.clone(), scope),
            model: Rc::default(),
            conf: RefCell::new(conf),
            metrics: RefCell::default(),
            storages: RefCell::default(),
            process: Cell::new(0),
            has_given_up: Cell::new(false),
        };
        let _end = EndTasksOnDrop(exec.clone());
        exec.run(test(&machine), STEPS_MAX)
    }

    /// Runs histories of a seed until `test` returns something. Random damage often hits bytes that nobody needs, and
    /// such a history alone would prove nothing.
    pub(super) fn run_until_harmed<T>(seed: u64, test: impl AsyncFn(&Machine) -> Option<T>) -> T {
        let mut seeds = seed * HISTORIES_MAX..(seed + 1) * HISTORIES_MAX;
        seeds.find_map(|seed| Machine::run(seed, &test)).expect("some history notices its damage")
    }

    pub(super) fn storage(&self, key: TopicPartition) -> Rc<ShardStorage> {
        let storages = self.storages.borrow();
        let storage = &storages[usize::from(owner_shard(key, u16::try_from(storages.len()).unwrap()).0)];
        storage.catalog().place(&[key], &|_| None, &|_| false);
        storage.clone()
    }

    pub(super) fn metrics(&self) -> Arc<ShardMetrics> {
        self.metrics.borrow().clone()
    }

    pub(super) fn new_process(&self) -> World {
        let (exec, group) = (self.exec.clone(), TaskGroup(self.process.get() + 1));
        self.process.set(group.0);
        Rc::new(SimRuntime {
            network: Network::new(&exec),
            exec,
            group,
            disk: Rc::new(self.disk.clone()),
            host: Host(0),
        })
    }

    /// Starts the engines, but opens no log.
    pub(super) async fn start_engines(&self) {
        let world = self.new_process();
        let conf = self.conf.borrow().clone();
        self.conf.borrow_mut().was_clean = false;
        self.metrics.take();
        let all = LogDirs::new(&[LOG_DIR.to_owned()], conf.shards, Absence::None);
        let disk = SharedDisk::for_node(1, conf.shards).remove(0);
        let start = |shard| {
            let dir = data_dir(&world, &conf, (&all, 0), &disk);
            let conf = StorageConf { shard: ShardId(shard), ..conf.clone() };
            let storage = ShardStorage::new(&world, &conf, &self.metrics(), &[dir]);
            storage.start(&(Rc::downgrade(&self.model) as _), &(self.model.clone() as _));
            Rc::new(storage)
        };
        let storages: Vec<_> = (0..conf.shards).map(start).collect();
        let replayed = storages[0].replay_journals().await.unwrap();
        storages.iter().zip(replayed).for_each(|(storage, replayed)| storage.note_replayed(replayed));
        self.storages.replace(storages);
    }

    /// Starts the engines, and checks that their logs have everything that was reported as durable, no wrong batches
    /// and no damage. Nothing is sorted before `begin_sorting`.
    pub(super) async fn start_without_sorting(&self) {
        self.start_engines().await;
        self.open_logs().await;
        self.exec.sleep(MOMENT).await;
    }

    pub(super) async fn cut_power_and_recover(&self) {
        self.crash(true);
        self.start_without_sorting().await;
    }

    pub(super) async fn open_logs(&self) {
        for key in keys() {
            if self.model.logs.borrow().get(&key).is_none_or(|log| log.is_removed) {
                self.storage(key).catalog().delete(key).await;
                self.create(key).await;
            } else {
                self.open(key, LogOpening::Recover, false).await.expect("nothing is damaged");
                self.check_batches(key).await;
            }
        }
        self.assert_undamaged();
    }

    pub(super) fn begin_sorting(&self) {
        self.storages.borrow().iter().for_each(|storage| storage.catalog().end_recovery());
    }

    /// Starts and checks the engines, and waits until they are idle.
    pub(super) async fn start(&self) {
        self.start_without_sorting().await;
        self.begin_sorting();
    }

    /// Leaves the disk idle until the segment files have all batches, and the checkpoints say so. For one shard.
    pub(super) async fn sort(&self) {
        self.exec.sleep(2 * TIMEOUT).await;
        assert_eq!(self.metrics().journal_unsorted_bytes.get(), 0, "an idle disk is used for sorting");
    }

    /// The size of the files whose names have this ending.
    pub(super) async fn size_of(&self, ending: &str) -> u64 {
        let mut bytes = 0;
        for path in self.files(ending) {
            bytes += self.disk.open(&path).await.unwrap().size().await.unwrap();
        }
        bytes
    }

    pub(super) fn assert_undamaged(&self) {
        let metrics = self.metrics();
        assert_eq!((metrics.journals_damaged_total.get(), metrics.damage_found_total.get()), (0, 0));
    }

    /// Creates an empty log in place of a log that was removed.
    pub(super) async fn create(&self, key: TopicPartition) {
        let opening = match self.exec.chance(50) {
            true => self.storage(key).catalog().create_dirs(&[key]).await.unwrap(),
            false => LogOpening::Create,
        };
        let mut log = ExpectedLog::default();
        log.is_removed = true;
        self.model.logs.borrow_mut().insert(key, log);
        self.open(key, opening, false).await.expect("the log can be created");
        self.change(key, |log| log.is_removed = false);
    }

    pub(super) fn request(&self, key: TopicPartition, opening: LogOpening) -> OpenRequest {
        let (epoch_max, is_last_copy) =
            (self.look(key, |log| LeaderEpoch(log.epoch)), self.model.is_alone.get());
        OpenRequest {
            key,
            opening,
            conf: CONF,
            epoch_max,
            is_last_copy,
            is_only_copy: is_last_copy,
            is_relied_on: true,
        }
    }

    /// Gives up the files that logs wait for. Returns false if no log waits.
    pub(super) fn give_up(&self) -> bool {
        let mut is_waiting = false;
        for storage in self.storages.borrow().iter() {
            let missing = storage.health().missing_files().remove(0);
            storage.health().give_up(missing.token);
            is_waiting |= !missing.logs.is_empty();
        }
        assert!(
            !is_waiting || self.model.is_alone.get(),
            "no log waits for records that another replica has"
        );
        self.has_given_up.update(|before| before || is_waiting);
        is_waiting
    }

    /// Opens a log, after a repair if that is necessary, and checks its offsets. Gives up missing files.
    pub(super) async fn open(
        &self,
        key: TopicPartition,
        opening: LogOpening,
        may_lack_records: bool,
    ) -> Result<(), OpenError> {
        let request = self.request(key, opening);
        let opened = loop {
            match self.storage(key).catalog().open(request.clone()).await {
                Err(OpenError::Repairing) => {
                    self.give_up();
                    self.exec.sleep(Duration::from_millis(10)).await;
                }
                opened => break opened?,
            }
        };
        let lost = self.lost(key);
        self.change(key, |log| {
            log.note_recovered(&opened.state, may_lack_records, &lost);
            log.status = opened.status;
        });
        Ok(())
    }

    /// Reads some batches from an offset on.
    pub(super) async fn read(
        &self,
        key: TopicPartition,
        from: Offset,
    ) -> Result<Vec<(BatchMeta, Bytes)>, StorageError> {
        let (end, max_bytes) = (self.look(key, |log| log.end), 1 << self.exec.below(19));
        let plan = self
            .storage(key)
            .reader()
            .plan_read(key, ReadRange { from, upto: end, max_bytes, first_whole: true });
        Ok(split(plan.run().await?.concat().into()))
    }

    /// The offsets that the engine knows to be lost.
    pub(super) fn lost(&self, key: TopicPartition) -> Vec<Range<Offset>> {
        self.storage(key).health().damaged_logs().remove(&key).unwrap_or_default().lost
    }

    /// Checks that a log has the model's batches, except for batches that it knows to be lost. Returns their size.
    pub(super) async fn check_batches(&self, key: TopicPartition) -> usize {
        let (mut from, end) = self.look(key, |log| (log.start, log.end));
        let (expected, mut found) = (self.look(key, |log| log.batches_from(from).to_vec()), Vec::new());
        while from < end {
            let batches = self.read(key, from).await.expect("the log can be read");
            from = batches.last().expect("the log ends with a batch").0.last_offset() + 1;
            found.extend(batches.into_iter().filter(|(meta, _)| !is_placeholder(meta)));
        }
        let offsets = self.lost(key);
        let is_lost = |meta: &BatchMeta| offsets.iter().any(|it| it.contains(&meta.base_offset));
        let (lost, kept): (Vec<_>, Vec<_>) = expected.into_iter().partition(|(meta, _)| is_lost(meta));
        let bases = |all: &[(BatchMeta, Bytes)]| all.iter().map(|it| it.0.base_offset).collect::<Vec<_>>();
        assert_eq!(bases(&found), bases(&kept), "{key} has lost {offsets:?}");
        assert!(found.iter().zip(&kept).all(|(found, kept)| found.1 == kept.1), "{key} has wrong bytes");
        lost.iter().map(|(meta, _)| meta.bytes).sum()
    }

    pub(super) fn look<T>(&self, key: TopicPartition, look: impl FnOnce(&ExpectedLog) -> T) -> T {
        look(&self.model.logs.borrow()[&key])
    }

    pub(super) fn change<T>(&self, key: TopicPartition, change: impl FnOnce(&mut ExpectedLog) -> T) -> T {
        change(self.model.logs.borrow_mut().get_mut(&key).unwrap())
    }

    /// Appends a batch of a few records that have about this many bytes together.
    pub(super) fn append(&self, key: TopicPartition, bytes: u64) {
        self.append_after(key, 0, bytes);
    }

    /// Appends a batch after a gap of this many offsets. Its bytes differ from place to place.
    pub(super) fn append_after(&self, key: TopicPartition, gap: u64, bytes: u64) {
        let (records, pattern) = (1 + self.exec.below(3), self.exec.below(u64::MAX).to_be_bytes());
        let value = pattern[..7].repeat(usize::try_from(bytes / records / 7).unwrap());
        let mut batch = BatchBuilder::new(Codec::None, 1);
        for _ in 0..records {
            batch = batch.record(1, None, Some(&value));
        }
        self.change(key, |log| log.epoch += i32::from(self.exec.chance(10)));
        self.append_batch(key, gap, batch);
    }

    pub(super) fn append_batch(&self, key: TopicPartition, gap: u64, batch: BatchBuilder) {
        let (end, epoch) = self.look(key, |log| (log.end, LeaderEpoch(log.epoch)));
        self.append_bytes(key, batch.build_at(end + gap.cast_signed(), epoch));
    }

    /// Appends a batch that has its offset and its leader epoch.
    pub(super) fn append_bytes(&self, key: TopicPartition, batch: Bytes) {
        let (storage, meta) = (self.storage(key), BatchMeta::read(&batch).unwrap());
        storage.writer().append_copy(key, &batch, &meta, self.wall_ms());
        storage.writer().commit();
        self.change(key, |log| log.push(meta, batch));
    }

    pub(super) fn wall_ms(&self) -> i64 {
        crate::world::wall_ms(&self.exec)
    }

    pub(super) async fn append_durably(&self, key: TopicPartition, bytes: u64) {
        self.append(key, bytes);
        self.wait_until_durable(key).await;
    }

    pub(super) async fn wait_until_durable(&self, key: TopicPartition) {
        self.storage(key).writer().commits().until(|| self.is_durable(key)).await;
    }

    pub(super) fn is_durable(&self, key: TopicPartition) -> bool {
        self.look(key, |log| log.durable == log.end)
    }

    pub(super) fn truncate(&self, key: TopicPartition, truncation: Truncation) {
        self.change(key, |log| log.truncation = Some(truncation));
        self.storage(key).writer().truncate(key, truncation, Default::default());
    }

    /// Deletes the records below an offset, as DeleteRecords does.
    pub(super) fn delete_records(&self, key: TopicPartition, start: Offset) {
        self.change(key, |log| log.start = start);
        self.storage(key).writer().set_log_start(key, start);
        self.storage(key).writer().request_retention(key);
    }

    /// Closes a log, and waits until its files may be removed.
    pub(super) async fn close_log(&self, key: TopicPartition) {
        self.change(key, |log| log.is_removed = true);
        self.storage(key).catalog().close_logs(&[key]).wait().await;
    }

    /// Closes the engines. Returns whether all were closed cleanly.
    pub(super) async fn close(&self) -> bool {
        let storages = self.storages.borrow().clone();
        let is_clean =
            !join_all(storages.iter().map(|storage| storage.close(TIMEOUT))).await.contains(&false);
        self.conf.borrow_mut().was_clean = is_clean;
        is_clean
    }

    /// Stops the process cleanly, and cuts the power.
    pub(super) async fn stop(&self) {
        assert!(self.close().await && keys().into_iter().all(|key| self.is_durable(key)));
        self.crash(true);
    }

    /// Ends the process, and perhaps cuts the power.
    pub(super) fn crash(&self, cuts_power: bool) {
        for storage in self.storages.take() {
            for (key, log) in self.model.logs.borrow_mut().iter_mut() {
                if storage.catalog().is_open(*key) {
                    log.durable_start = log.durable_start.max(storage.reader().marks(*key).durable_start);
                }
            }
        }
        self.exec.kill(TaskGroup(self.process.get()));
        if cuts_power { self.disk.cut_power() } else { self.disk.end_process() }
    }

    pub(super) fn take_trouble(&self) -> Vec<&'static str> {
        self.model.trouble.take()
    }

    /// The files whose names have this ending. The files of a chain are in their order.
    pub(super) fn files(&self, ending: &str) -> Vec<PathBuf> {
        self.disk.files_ending_in(ending)
    }

    /// The indexes of the journal's files, or else those of segments.
    pub(super) fn indexes(&self, of_journal: bool) -> Vec<PathBuf> {
        let mut all = self.files(".index");
        all.retain(|path| (path.parent() == Some(Path::new(LOG_DIR))) == of_journal);
        all
    }

    /// Durably writes to a file, and fills the last block with zeros. The file is created if it is missing.
    pub(super) async fn overwrite(&self, path: &Path, position: u64, bytes: &[u8]) {
        let len = bytes.len().next_multiple_of(ringlog_base::limits::BLOCK_BYTES);
        let mut buf = self.disk.alloc(len);
        buf.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        buf.bytes_mut()[bytes.len()..].fill(0);
        let file = match self.disk.open(path).await {
            Ok(file) => file,
            Err(_) => self.disk.create(path).await.unwrap(),
        };
        file.write_durable(position, &buf.seal(len)).await.unwrap();
        self.disk.sync_dir(path.parent().unwrap()).await.unwrap();
    }

    pub(super) async fn content(&self, path: &Path) -> Vec<u8> {
        ringlog_storage::read_whole(&self.disk.open(path).await.unwrap()).await.unwrap().into()
    }
}

/// Divides bytes into their batches.
pub(super) fn split(mut bytes: Bytes) -> Vec<(BatchMeta, Bytes)> {
    std::iter::from_fn(|| BatchMeta::read(&bytes).map(|meta| (meta, bytes.split_to(meta.bytes)))).collect()
}

pub(super) fn data_dir(
    world: &World,
    conf: &StorageConf,
    (all, index): (&Arc<LogDirs>, usize),
    disk: &SharedDisk,
) -> DataDir {
    let (files, was_clean) = (world.files().clone(), conf.was_clean);
    let reserve = Reserve::new(world.clone(), files.clone(), Path::new("."), conf.journal_bytes);
    DataDir { index, all: all.clone(), files, path: PathBuf::new(), reserve, disk: disk.clone(), was_clean }
}

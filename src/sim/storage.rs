//! The storage engine on the simulated disk, without a broker. The tests use only `LogStore` and its events.

use super::disk::{Disk, DiskFault};
use super::exec::{Exec, TaskGroup};
use super::net::{Host, Network};
use super::world::World;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_io::FlushScope;
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_seeds::Seeds;
use ringlog_storage::{
    Demand, Fetching, LogConf, LogContents, LogOpening, LogOwner, LogState, LogStatus, LogStore, OpenRequest,
    RepairSource, Reserve, StoreConf, StoreEvent, StoreSetup, Supplied, Truncation, Wanted,
};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const STEPS_MAX: u64 = 10_000_000;
const LOGS: i32 = 3;
/// The journal is small, so that it wraps around during a run.
const JOURNAL_BYTES: u64 = 512 << 10;
/// A `SMALL` batch is written to the journal, and a `LARGE` batch directly to its segment file.
const SMALL: u64 = 500;
const LARGE: u64 = 100_000;
/// How long the tests wait: enough for any operation that isn't blocked by a fault.
const PATIENCE: Duration = Duration::from_secs(5);

const CONF: LogConf = LogConf {
    segment_bytes: 150_000,
    segment_ms: i64::MAX,
    retention_ms: None,
    retention_bytes: None,
    compaction: None,
};

fn key(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(index) }
}

/// The expected content of a log. Each batch has one record, so its index is its offset.
#[derive(Default)]
struct ExpectedLog {
    batches: Vec<Bytes>,
    /// The log's offsets, as the storage engine's events have reported them.
    start: Offset,
    sealed: Offset,
    durable: Offset,
    truncating_to: Option<Offset>,
    status: LogStatus,
    producers: ProducerStates,
    epochs: EpochCache,
}

impl ExpectedLog {
    fn end(&self) -> Offset {
        Offset::try_from(self.batches.len()).unwrap()
    }

    fn cut(&mut self, end: Offset) {
        self.batches.truncate(usize::try_from(end).unwrap());
        self.epochs.truncate_end(end);
        (self.sealed, self.durable, self.truncating_to) = (end, end, None);
    }
}

impl LogContents for ExpectedLog {
    fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    fn epochs(&self) -> &EpochCache {
        &self.epochs
    }

    fn high_watermark(&self) -> Offset {
        self.durable
    }

    fn last_stable_offset(&self) -> Offset {
        self.durable
    }
}

/// The model that receives the engine's events. It outlives the processes, and also serves as the replica for repairs.
#[derive(Default)]
struct Model {
    logs: RefCell<BTreeMap<TopicPartition, ExpectedLog>>,
    /// The events that reported errors or damage, in order.
    trouble: RefCell<Vec<&'static str>>,
}

impl LogOwner for Model {
    fn handle(self: Rc<Self>, event: StoreEvent<'_>) {
        let (mut logs, mut trouble) = (self.logs.borrow_mut(), self.trouble.borrow_mut());
        match event {
            StoreEvent::Sealed(ends) => {
                ends.iter().for_each(|(key, end)| logs.get_mut(key).unwrap().sealed = *end)
            }
            StoreEvent::Durable { ends, .. } => {
                assert!(!trouble.contains(&"failed"), "nothing is acknowledged after a failure");
                for (key, end) in ends {
                    let log = logs.get_mut(key).unwrap();
                    assert!(log.durable < *end && *end <= log.sealed, "only sealed batches become durable");
                    log.durable = *end;
                }
            }
            StoreEvent::Truncated { log, done } => {
                let log = logs.get_mut(&log).unwrap();
                let to = log.truncating_to.unwrap();
                assert_eq!(done, Some(Truncation::To(to)));
                log.cut(to);
            }
            StoreEvent::StartMoved { log, start } => logs.get_mut(&log).unwrap().start = start,
            StoreEvent::Stalled { newly, .. } => trouble.extend(newly.iter().map(|_| "stalled")),
            StoreEvent::Resumed(_) => trouble.push("resumed"),
            StoreEvent::DirFailed => trouble.push("failed"),
            StoreEvent::DiskHangs(hangs) => trouble.push(if hangs { "hangs" } else { "works" }),
            StoreEvent::Space { .. } => {}
            event => panic!("unexpected: {event:?}"),
        }
    }

    fn contents(&self, log: TopicPartition) -> Option<Ref<'_, dyn LogContents>> {
        Ref::filter_map(self.logs.borrow(), |logs| Some(logs.get(&log)? as &dyn LogContents)).ok()
    }

    fn demand(&self, _: TopicPartition) -> Demand {
        Demand::Urgent
    }

    fn name_of(&self, log: TopicPartition) -> String {
        log.to_string()
    }
}

impl RepairSource for Model {
    fn fetch<'a>(&'a self, log: TopicPartition, wanted: &'a Wanted<'a>) -> Fetching<'a> {
        let batch = self.logs.borrow()[&log].batches[usize::try_from(wanted.offsets.start).unwrap()].clone();
        Box::pin(async move { Ok(Supplied::Batches(wanted.select(batch))) })
    }

    fn has_whole_log(&self, _: TopicPartition) -> bool {
        true
    }
}

/// A simulated machine, whose disk outlives restarts of the storage engine.
struct Machine {
    exec: Exec,
    disk: Disk,
    model: Rc<Model>,
    process: Cell<u32>,
}

impl Machine {
    fn run(seed: u64, test: impl AsyncFnOnce(&Machine)) {
        let exec = Exec::new(seed);
        let scope = if exec.chance(50) { FlushScope::Device } else { FlushScope::File };
        let disk = Disk::new(exec.clone(), scope);
        let machine = Machine { exec: exec.clone(), disk, model: Rc::default(), process: Cell::new(0) };
        exec.run(test(&machine), STEPS_MAX);
        exec.end_all_tasks();
    }

    /// Starts an engine, and checks that its logs contain everything that was reported as durable, and no wrong
    /// batches.
    async fn start(&self, was_clean: bool) -> LogStore<World> {
        let (exec, group) = (self.exec.clone(), TaskGroup(self.process.get() + 1));
        self.process.set(group.0);
        let world =
            World { network: Network::new(&exec), exec, group, disk: self.disk.clone(), host: Host(0) };
        let conf = StoreConf {
            was_clean,
            journal_bytes: JOURNAL_BYTES,
            tail_cache_bytes: 64 << 10,
            hang_timeout: Duration::from_secs(2),
            scrub_bytes_per_second: 10 << 20,
            ..StoreConf::standalone("./log".into())
        };
        let reserve = Reserve::new(world.clone(), Path::new("."), JOURNAL_BYTES);
        let store = LogStore::new(StoreSetup { world, conf, metrics: Arc::default(), reserve });
        let owner = Rc::downgrade(&self.model);
        store.start(owner, self.model.clone());
        store.note_replayed(store.replay_journals().await.unwrap());
        for key in (0..LOGS).map(key) {
            self.open(&store, key, if group.0 == 1 { LogOpening::Create } else { LogOpening::Recover }).await;
        }
        store.end_recovery();
        // Wait until the journal is ready.
        self.exec.sleep(Duration::from_millis(200)).await;
        store
    }

    async fn open(&self, store: &LogStore<World>, key: TopicPartition, opening: LogOpening) {
        let epoch_max = LeaderEpoch(1);
        let request =
            OpenRequest { key, opening, conf: CONF, epoch_max, is_last_copy: false, is_relied_on: true };
        let opened = store.open(request).await.expect("nothing is damaged");
        {
            let mut logs = self.model.logs.borrow_mut();
            let (log, end) = (logs.entry(key).or_default(), opened.state.log_end);
            let least = log.truncating_to.unwrap_or(log.durable).min(log.durable);
            assert!(
                (least..=log.end()).contains(&end),
                "{key} ends at {end}, not in {least}..={}",
                log.end()
            );
            assert_eq!(opened.state.log_start, log.start);
            log.cut(end);
            log.status = opened.status;
        }
        self.check_batches(store, key).await;
    }

    async fn check_batches(&self, store: &LogStore<World>, key: TopicPartition) {
        let (start, end) = self.look(key, |log| (log.start, log.end()));
        for offset in start..end {
            let plan = store.reader(key).unwrap().plan_read(offset, end, 0, true);
            let batch = plan.run().await.unwrap().concat();
            let is_right = self.look(key, |log| log.batches[usize::try_from(offset).unwrap()] == batch);
            assert!(is_right, "batch {offset} of {key} is as it was appended");
        }
    }

    fn look<T>(&self, key: TopicPartition, look: impl FnOnce(&ExpectedLog) -> T) -> T {
        look(&self.model.logs.borrow()[&key])
    }

    fn append(&self, store: &LogStore<World>, key: TopicPartition, bytes: u64) {
        let mut logs = self.model.logs.borrow_mut();
        let log = logs.get_mut(&key).unwrap();
        let value =
            vec![self.exec.below(256) as u8; usize::try_from(bytes + self.exec.below(SMALL)).unwrap()];
        let batch = BatchBuilder::new(Codec::None, 1)
            .record(1, None, Some(&value))
            .build_at(log.end(), LeaderEpoch(1));
        store.appender(key).unwrap().append_copy(&batch, &BatchMeta::read(&batch).unwrap(), 1);
        store.commit();
        log.epochs.assign(LeaderEpoch(1), log.end());
        log.batches.push(batch);
    }

    async fn append_durably(&self, store: &LogStore<World>, key: TopicPartition, bytes: u64) {
        self.append(store, key, bytes);
        store.wait_for_commits(|| self.is_durable(key)).await;
    }

    fn is_durable(&self, key: TopicPartition) -> bool {
        self.look(key, |log| log.durable == log.end())
    }

    /// Appends to the logs and truncates them, without waiting for either.
    async fn change_logs(&self, store: &LogStore<World>) {
        loop {
            let key = key(self.exec.below(LOGS as u64) as i32);
            match self.exec.below(100) {
                _ if self.look(key, |log| log.truncating_to.is_some()) => {}
                0..80 => self.append(store, key, SMALL),
                80..92 => self.append(store, key, LARGE),
                _ => {
                    let to = (self.look(key, ExpectedLog::end) - self.exec.below(5) as i64).max(0);
                    self.model.logs.borrow_mut().get_mut(&key).unwrap().truncating_to = Some(to);
                    store.truncate(key, Truncation::To(to));
                }
            }
            self.exec.sleep(self.exec.micros(1, 1500)).await;
        }
    }

    /// Ends the process, and perhaps cuts the power.
    fn crash(&self, cuts_power: bool) {
        self.exec.kill(TaskGroup(self.process.get()));
        if cuts_power {
            self.disk.cut_power()
        } else {
            self.disk.end_process()
        }
        self.disk.clear_fault();
    }

    fn take_trouble(&self) -> Vec<&'static str> {
        self.model.trouble.take()
    }
}

#[test]
fn what_is_reported_as_durable_or_truncated_survives_a_crash() {
    let run = |seed| {
        let mut durable = 0;
        Machine::run(seed, async |machine| {
            for _ in 0..3 {
                let store = machine.start(false).await;
                machine.disk.inject_fault(machine.exec.below(150), DiskFault::Hangs);
                or(machine.change_logs(&store), machine.exec.sleep(Duration::from_millis(50))).await;
                machine.crash(machine.exec.chance(70));
            }
            machine.start(false).await;
            durable += (0..LOGS).map(|index| machine.look(key(index), |log| log.durable)).sum::<Offset>();
        });
        durable.unsigned_abs()
    };
    Seeds::new(20, 200).run(run).assert_mean_above(10.0, "durable batches", |durable| *durable);
}

#[test]
fn appends_to_a_full_disk_stall_and_become_durable_when_there_is_room() {
    Machine::run(1, async |machine| {
        let store = machine.start(false).await;
        machine.disk.leave_free(Some(0));
        machine.append(&store, key(0), LARGE);
        machine.exec.sleep(PATIENCE).await;
        assert_eq!(machine.take_trouble(), ["stalled"]);
        assert_eq!(machine.look(key(0), |log| (log.durable, log.status.state())), (0, LogState::Stalled));
        assert!(store.blocked_logs().into_keys().eq([key(0)]));
        machine.disk.leave_free(None);
        machine.exec.sleep(PATIENCE).await;
        assert_eq!(machine.take_trouble(), ["resumed"]);
        assert!(machine.is_durable(key(0)) && !store.lacks_room());
        machine.crash(true);
        machine.start(false).await;
    });
}

#[test]
fn one_failed_write_takes_all_logs_offline() {
    for bytes in [SMALL, LARGE] {
        Machine::run(2, async |machine| {
            let store = machine.start(false).await;
            machine.disk.inject_fault(0, DiskFault::FailsOnce);
            machine.append(&store, key(0), bytes);
            machine.exec.sleep(Duration::from_millis(300)).await;
            machine.append(&store, key(1), bytes);
            assert!(!store.close(PATIENCE).await);
            assert_eq!(machine.take_trouble().first(), Some(&"failed"));
            for key in (0..LOGS).map(key) {
                assert_eq!(
                    machine.look(key, |log| (log.durable, log.status.state())),
                    (0, LogState::Offline)
                );
            }
        });
    }
}

#[test]
fn a_closed_log_waits_for_its_own_write_and_its_successor_starts_empty() {
    for bytes in [SMALL, LARGE] {
        Machine::run(3, async |machine| {
            let store = machine.start(false).await;
            machine.append_durably(&store, key(0), SMALL).await;
            machine.exec.sleep(PATIENCE).await;
            machine.disk.inject_fault(0, DiskFault::Stalls);
            machine.append(&store, key(0), bytes);
            machine.exec.sleep(PATIENCE).await;
            // This log has no I/O in progress, so closing it doesn't wait for the disk.
            store.close_logs(&[key(1)]).wait().await;
            let relieve = async {
                machine.exec.sleep(PATIENCE).await;
                assert_eq!(machine.take_trouble(), ["hangs"]);
                machine.disk.clear_fault();
                std::future::pending().await
            };
            or(store.close_logs(&[key(0)]).wait(), relieve).await;
            assert!(!machine.disk.has_fault(), "the wait has lasted until the write could end");
            store.delete(key(0)).await;
            machine.model.logs.borrow_mut().remove(&key(0));
            machine.open(&store, key(0), LogOpening::Create).await;
            machine.crash(true);
            machine.start(false).await;
        });
    }
}

#[test]
fn retention_moves_the_start_durably_and_a_clean_stop_keeps_the_rest() {
    Machine::run(4, async |machine| {
        let store = machine.start(false).await;
        for _ in 0..6 {
            machine.append_durably(&store, key(0), LARGE).await;
        }
        store.configure(key(0), LogConf { retention_bytes: Some(2 * LARGE), ..CONF });
        machine.exec.sleep(PATIENCE).await;
        assert_eq!(machine.look(key(0), |log| log.start), 4);
        assert_eq!(machine.disk.files_ending_in(".seg").len(), 2);
        machine.append(&store, key(0), SMALL);
        assert!(store.close(PATIENCE).await && machine.is_durable(key(0)));
        machine.crash(true);
        machine.start(true).await;
    });
}

#[test]
fn the_scrubber_finds_damage_and_a_copy_repairs_it() {
    Machine::run(5, async |machine| {
        let store = machine.start(false).await;
        for _ in 0..4 {
            machine.append_durably(&store, key(0), LARGE).await;
        }
        machine.disk.make_unreadable(&machine.disk.files_ending_in(".seg")[0], 8192..12288);
        machine.exec.sleep(6 * PATIENCE).await;
        assert_eq!(store.damaged_logs(), BTreeMap::new());
        assert!(store.close(PATIENCE).await);
        machine.crash(true);
        // Starting the engine verifies the logs, and so reads every batch from the disk.
        machine.start(true).await;
    });
}

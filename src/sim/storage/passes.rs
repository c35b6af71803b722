//! Counts what readers and rebuilds read of a journal in which the small batches of many logs lie mixed.

use super::machine::{CONF, MOMENT, Machine, TIMEOUT, key, keys, split};
use crate::disk::DiskFault;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, TopicPartition, join_all};
use ringlog_io::FileSystem;
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_storage::{LogConf, LogOpening, ReadRange, ShardStorage, SharedDisk, StorageConf, Truncation};
use ringlog_wire::batch::{BatchBuilder, Codec};

const LOGS: i32 = 64;
const FETCH_BYTES: usize = 1 << 20;

/// One of eight topics, each log with the offset 0.
fn topic(number: i32) -> Vec<(TopicPartition, Offset)> {
    (number..LOGS).step_by(8).map(|index| (key(index), 0)).collect()
}

impl Machine {
    /// Leaves a stopped machine with an unsorted journal, and returns the size of its files.
    async fn fill_journal(&self, batch_bytes: u64, rounds: u64) -> u64 {
        self.conf.replace_with(|it| StorageConf {
            journal_bytes: 2 << 20,
            tail_cache_bytes: 16 << 20,
            ..it.clone()
        });
        self.start_engines().await;
        for key in (0..LOGS).map(key) {
            self.create(key).await;
            self.storage(key).catalog().configure(key, LogConf { segment_bytes: 1 << 30, ..CONF });
        }
        for _ in 0..rounds / 8 {
            // Some logs get several times the batches of others.
            let below = || i32::try_from(self.exec.below(LOGS as u64)).unwrap();
            (0..4 * LOGS)
                .flat_map(|_| [below(), below().min(below())])
                .for_each(|it| self.append(key(it), batch_bytes));
            self.append_durably(key(0), batch_bytes).await;
        }
        self.stop().await;
        assert!(self.files(".seg").is_empty());
        self.size_of(".data").await
    }

    async fn reopen(&self) {
        self.crash(true);
        self.start_engines().await;
        self.disk.take_device_reads();
        for key in (0..LOGS).map(key) {
            self.open(key, LogOpening::Recover, false).await.unwrap();
        }
    }

    /// Reads as a fetch does, and compares the batches with the model. Returns false at the end of all logs.
    async fn fetch(&self, places: &mut [(TopicPartition, Offset)]) -> bool {
        let storage = self.storage(key(0));
        storage.reader().expect_reads(&mut places.iter().map(|(key, from)| (*key, *from, FETCH_BYTES)));
        let mut reads = Vec::new();
        for (key, from) in places.iter_mut().filter(|(key, from)| *from < self.look(*key, |log| log.end)) {
            let plan = storage.reader().plan_read(
                *key,
                ReadRange { from: *from, upto: Offset::MAX, max_bytes: FETCH_BYTES, first_whole: true },
            );
            reads.push(async move {
                let found = split(plan.run().await.unwrap().concat().into());
                self.look(*key, |log| {
                    assert!(log.batches_from(*from).iter().zip(&found).all(|(a, b)| a.1 == b.1))
                });
                *from = found.last().expect("each log gets a batch").0.last_offset() + 1;
            });
        }
        assert!(storage.memory_use().cache_bytes <= self.conf.borrow().tail_cache_bytes);
        !join_all(reads).await.is_empty()
    }

    async fn consume(&self, mut places: Vec<(TopicPartition, Offset)>) {
        while self.fetch(&mut places).await {
            places.rotate_left(1);
        }
    }

    /// Checks the reads since the last check against the percentage of a pass, and against a least average size.
    #[track_caller]
    fn assert_read(&self, journal_bytes: u64, percent: u64, read_bytes_min: u64) {
        let (reads, bytes) = self.disk.take_device_reads();
        println!("{reads} reads, {} % of {journal_bytes} bytes", bytes * 100 / journal_bytes);
        let allowed = journal_bytes * percent / 100;
        assert!(bytes <= allowed && reads <= allowed / read_bytes_min);
    }

    /// Moves a place to some sixteenths of its log.
    fn skip(&self, (key, from): &mut (TopicPartition, Offset), sixteenths: usize) {
        *from = self.look(*key, |log| log.batches[log.batches.len() * sixteenths / 16].0.base_offset);
    }
}

#[test]
fn readers_cost_one_pass_for_any_size_of_batches_and_of_the_cache() {
    for (batch_bytes, rounds) in [(130, 800), (1_000, 240), (16_000, 32)] {
        Machine::run(1, async |machine| {
            let size = machine.fill_journal(batch_bytes, rounds).await;
            let start = async |tail_cache_bytes| {
                machine.conf.borrow_mut().tail_cache_bytes = tail_cache_bytes;
                machine.reopen().await;
                machine.disk.take_device_reads();
            };
            for tail_cache_bytes in [1 << 20, 16 << 20] {
                start(tail_cache_bytes).await;
                machine.consume(topic(1)).await;
                machine.assert_read(size, 110, 40_000);
            }
            // The partitions begin at different places.
            start(2 << 20).await;
            let mut places = topic(2);
            places.iter_mut().enumerate().for_each(|(nth, place)| machine.skip(place, nth));
            machine.consume(places).await;
            machine.assert_read(size, 110, 40_000);
            // Eight consumers read 25/32 of their topics on average.
            start(4 << 20).await;
            let mut all = Vec::from_iter((0..8).map(topic));
            for (nth, places) in all.iter_mut().enumerate() {
                places.iter_mut().for_each(|place| machine.skip(place, nth));
            }
            join_all(all.into_iter().map(|places| machine.consume(places))).await;
            machine.assert_read(8 * size * 25 / 32, 110, 40_000);
            // Consumers at the same place share their pass.
            start(16 << 20).await;
            join_all((0..8).map(|number| machine.consume(topic(number)))).await;
            machine.assert_read(size, 150, 30_000);
            start(16 << 20).await;
            machine.consume((0..8).flat_map(topic).collect()).await;
            machine.assert_read(size, 120, 30_000);
        });
    }
}

#[test]
fn lost_indexes_and_lost_checkpoints_take_one_pass() {
    for (ending, count) in [(".index", 40), ("/checkpoint", 20)] {
        Machine::run(2, async |machine| {
            let size = machine.fill_journal(1_000, 160).await;
            machine.conf.borrow_mut().tail_cache_bytes = 1 << 20;
            machine.model.is_alone.set(true);
            for path in &machine.files(ending)[..count] {
                machine.disk.remove(path).await.unwrap();
                machine.disk.sync_dir(path.parent().unwrap()).await.unwrap();
            }
            machine.reopen().await;
            machine.exec.sleep(TIMEOUT).await;
            machine.assert_read(size, 115, 30_000);
            assert_eq!(machine.metrics().damage_found_total.get(), count as u64);
            assert!(
                machine.storage(key(0)).health().damaged_logs().is_empty()
                    && machine.files(".seg").is_empty()
            );
            machine.conf.borrow_mut().tail_cache_bytes = 16 << 20;
            machine.reopen().await;
            machine.consume((0..8).flat_map(topic).collect()).await;
            machine.assert_undamaged();
        });
    }
}

/// The segments are partly sorted, and their indexes had many short pages.
#[test]
fn a_power_cut_during_the_rebuild_of_indexes_loses_nothing() {
    for operations in (0..48).step_by(3).chain([1_000]) {
        Machine::run(operations, async |machine| {
            machine.model.is_alone.set(true);
            for run in 0..3 {
                machine.start_without_sorting().await;
                for key in keys() {
                    machine.storage(key).catalog().configure(key, LogConf { segment_bytes: 1 << 30, ..CONF });
                }
                machine.append_to_all(15).await;
                if run == 0 {
                    machine.begin_sorting();
                }
                machine.stop().await;
            }
            for path in machine.indexes(false) {
                machine.disk.remove(&path).await.unwrap();
            }
            let (sorted_bytes, open) = (machine.size_of(".seg").await, async || {
                machine.start_engines().await;
                for key in keys() {
                    machine.open(key, LogOpening::Recover, false).await.unwrap();
                }
                machine.exec.sleep(MOMENT).await;
            });
            open().await;
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            machine.exec.sleep(TIMEOUT).await;
            let is_complete = operations == 1_000;
            machine.crash(true);
            open().await;
            for key in keys() {
                // The old checkpoint may count more pages than the new index has.
                for from in machine.look(key, |log| [0, log.end - 1]) {
                    if let Err(error) = machine.read(key, from).await {
                        assert!(!is_complete, "{error}");
                        machine.storage(key).reader().note_damage(key, &error);
                    }
                }
            }
            machine.exec.sleep(TIMEOUT).await;
            for key in keys() {
                assert_eq!(machine.check_batches(key).await, 0);
            }
            assert!(machine.files(".index.new").is_empty());
            assert!(!is_complete || sorted_bytes > 0 && machine.size_of(".seg").await == sorted_bytes);
        });
    }
}

#[test]
fn a_rebuilt_index_has_no_truncated_batch_in_place_of_an_unreadable_entry() {
    Machine::run(3, async |machine| {
        let append = async |key: TopicPartition, value: &[u8]| {
            machine.append_batch(key, 0, BatchBuilder::new(Codec::None, 1).record(1, None, Some(value)));
            machine.wait_until_durable(key).await;
        };
        machine.start_without_sorting().await;
        for key in keys().into_iter().cycle().take(30) {
            append(key, b"old value").await;
        }
        machine.truncate(key(0), Truncation::To(9));
        machine.storage(key(0)).writer().wait_for_truncation(key(0)).await;
        machine.change(key(0), |log| log.epoch += 1);
        append(key(0), b"new value").await;
        for _ in 0..10 {
            append(key(0), b"later").await;
        }
        machine.stop().await;
        let mut zeroed = 0;
        for path in machine.files(".data") {
            if let Some(at) = machine.content(&path).await.windows(9).position(|it| it == b"new value") {
                machine.overwrite(&path, (at - at % BLOCK_BYTES) as u64, &[0; BLOCK_BYTES]).await;
                zeroed += 1;
            }
        }
        assert_eq!((zeroed, machine.indexes(false).len()), (1, 3));
        for path in machine.indexes(false) {
            machine.take_away(&path).await;
        }
        machine.start_engines().await;
        for key in keys() {
            machine.open(key, LogOpening::Recover, false).await.unwrap();
        }
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.metrics().damage_found_total.get(), 3, "no new index is found damaged");
        for key in keys() {
            assert_eq!(machine.check_batches(key).await, 0);
        }
    });
}

#[test]
fn a_fetch_leaves_out_the_directories_that_have_failed_before_their_replay() {
    Machine::run(1, async |machine| {
        let (world, conf) = (machine.new_process(), machine.conf.borrow().clone());
        let (all, disks) =
            (LogDirs::new(&["a".to_owned(), "b".to_owned()], 1, Absence::None), SharedDisk::for_node(2, 1));
        let dirs = [0, 1].map(|index| super::machine::data_dir(&world, &conf, (&all, index), &disks[index]));
        let storage = ShardStorage::new(&world, &conf, &machine.metrics(), &dirs);
        all.all().iter().for_each(|dir| dir.fail("dead".to_owned()));
        storage.tick();
        storage.reader().expect_reads(&mut [(key(0), 0, FETCH_BYTES)].into_iter());
        assert!(storage.health().has_failed());
    });
}

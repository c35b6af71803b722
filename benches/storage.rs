//! Benchmarks of the storage engine on a real disk, without a broker: `cargo bench --profile dist --bench storage`. The files are in
//! Cargo's target directory.
//!
//! Each round appends a batch to every log, and waits until all are durable. Then a new engine reads the logs back:
//! from the journal if the first engine has left a large backlog, and else from the segment files.
#![expect(clippy::disallowed_methods, reason = "a bench creates and removes its own directory")]
#![expect(clippy::print_stdout, reason = "a bench prints its results")]

use ringlog_base::Order;
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_io::Runtime;
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::Append;
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_rt::{RtConf, RtMesh, RtWorld};
use ringlog_storage::{
    DataDir, Demand, Fetching, LogConf, LogContents, LogOpening, LogOwner, OpenRequest, ReadRange,
    RepairError, RepairSource, Reserve, ShardStorage, SharedDisk, StorageConf, StorageEvent, Wanted,
};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::cell::{Cell, Ref, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The number of logs, and the size of a batch.
const CASES: [(i32, usize); 5] =
    [(1, 100), (16, 128 << 10), (256, 1 << 10), (256, 16 << 10), (256, 128 << 10)];
const APPEND_TIME: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 1 << 20;

const CONF: LogConf = LogConf {
    segment_bytes: 1 << 30,
    segment_ms: i64::MAX,
    retention_ms: None,
    retention_bytes: None,
    compaction: None,
    is_tiered: false,
    copy: None,
};

/// The per-log state for the bench: no producers and no leader epochs.
#[derive(Default)]
struct Plain(ProducerStates, EpochCache);

impl LogContents for Plain {
    fn producers(&self) -> &ProducerStates {
        &self.0
    }

    fn epochs(&self) -> &EpochCache {
        &self.1
    }

    fn high_watermark(&self) -> Offset {
        0
    }

    fn last_stable_offset(&self) -> Offset {
        0
    }
}

/// Counts the appends that aren't durable yet. Each log has at most one.
#[derive(Default)]
struct Owner {
    waiting: Cell<usize>,
    contents: RefCell<Plain>,
}

impl LogOwner for Owner {
    fn handle(self: Rc<Self>, event: StorageEvent<'_>) {
        match event {
            StorageEvent::Durable { ends, .. } => self.waiting.update(|waiting| waiting - ends.len()),
            StorageEvent::Sealed(_) | StorageEvent::Moved { .. } => {}
            event => panic!("the disk is in trouble: {event:?}"),
        }
    }

    fn contents(&self, _: TopicPartition) -> Option<Ref<'_, dyn LogContents>> {
        Some(self.contents.borrow())
    }

    fn demand(&self, _: TopicPartition) -> Demand {
        Demand::Urgent
    }

    fn name_of(&self, log: TopicPartition) -> String {
        log.to_string()
    }
}

impl RepairSource for Owner {
    fn fetch<'a>(&'a self, _: TopicPartition, _: &'a Wanted<'a>) -> Fetching<'a> {
        Box::pin(async { Err(RepairError::Unanswered) })
    }

    fn has_whole_log(&self, _: TopicPartition) -> bool {
        false
    }
}

async fn start(
    world: &RtWorld,
    dir: &Path,
    owner: &Rc<Owner>,
    keys: &[TopicPartition],
    was_clean: bool,
) -> ShardStorage {
    let conf = StorageConf::standalone("log".into());
    let reserve = Reserve::new(world.shared(), world.files().clone(), dir, conf.journal_bytes);
    let (all, disk) =
        (LogDirs::new(&[dir.display().to_string()], 1, Absence::None), SharedDisk::for_node(1, 1).remove(0));
    let dir = DataDir {
        index: 0,
        all,
        files: world.files().clone(),
        path: dir.to_owned(),
        reserve,
        disk,
        was_clean,
    };
    let storage = ShardStorage::new(&world.shared(), &conf, &Arc::default(), &[dir]);
    storage.start(&(Rc::downgrade(owner) as _), &(owner.clone() as _));
    storage.note_replayed(storage.replay_journals().await.expect("the journal can be replayed").remove(0));
    let opening = if was_clean { LogOpening::Recover } else { LogOpening::Create };
    for &key in keys {
        let epoch_max = LeaderEpoch(0);
        let request = OpenRequest {
            key,
            opening,
            conf: CONF,
            epoch_max,
            is_last_copy: true,
            is_only_copy: true,
            is_relied_on: true,
        };
        storage.catalog().open(request).await.expect("the log can be opened");
    }
    storage
}

async fn measure(world: RtWorld, dir: PathBuf, logs: i32, bytes: usize) {
    let key = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
    let (keys, owner): (Vec<_>, _) = ((0..logs).map(key).collect(), Rc::new(Owner::default()));
    let storage = start(&world, &dir, &owner, &keys, false).await;
    storage.catalog().end_recovery();
    let writer = storage.writer();
    // Wait until the engine has prepared the journal's first file.
    world.sleep(Duration::from_secs(1)).await;
    let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&vec![7; bytes])).build();
    let meta = BatchMeta::read(&batch).expect("a valid batch");
    let (began, mut times, mut end) = (world.mono(), Vec::new(), 0);
    while world.mono() < began + APPEND_TIME {
        let round_began = world.mono();
        for &key in &keys {
            let how = Append { base_offset: end, leader_epoch: LeaderEpoch(0), timestamps: None };
            writer.append(key, &batch, &meta, how, 1);
        }
        owner.waiting.set(keys.len());
        writer.commit();
        writer.commits().until(|| owner.waiting.get() == 0).await;
        times.push(world.mono() - round_began);
        end += 1;
    }
    let megabytes = (times.len() * keys.len() * batch.len()) as f64 / 1e6;
    let append_rate = megabytes / (world.mono() - began).as_secs_f64();
    assert!(storage.close(CLOSE_TIMEOUT).await, "the engine closes cleanly");

    let storage = start(&world, &dir, &owner, &keys, true).await;
    let began = world.mono();
    for &key in &keys {
        let mut from = 0;
        while from < end {
            let plan = storage
                .reader()
                .plan_read(key, ReadRange { from, upto: end, max_bytes: READ_BYTES, first_whole: true });
            let read: usize =
                plan.run().await.expect("the log can be read").iter().map(|piece| piece.len()).sum();
            from += Offset::try_from(read / batch.len()).expect("a small number");
        }
    }
    let read_rate = megabytes / (world.mono() - began).as_secs_f64();
    times.order();
    let (median, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    println!("{logs:5} {bytes:9} {append_rate:12.1} {median:10.2?} {p99:10.2?} {read_rate:10.1}");
}

fn main() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("storage-bench");
    println!(" logs     batch  append MB/s  round p50  round p99  read MB/s");
    for (logs, bytes) in CASES {
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("the directory can be created");
        let own = dir.clone();
        let shard = move |_, world, _: RtMesh<()>| measure(world, own.clone(), logs, bytes);
        ringlog_rt::run(&RtConf::new(1, &dir), shard).expect("the runtime starts");
    }
    std::fs::remove_dir_all(&dir).expect("the directory can be removed");
}

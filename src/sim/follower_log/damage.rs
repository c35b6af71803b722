//! Damages a segment of a log, and repairs it. With another replica, the log must be restored exactly. Without another
//! replica, it must serve no wrong batch, know exactly what it has lost, and keep later appends.

use super::{ExpectedLog, KEY, PendingChange, RunningLog, STEPS_MAX, open_log, read_back, restart};
use crate::disk::{Damage, Disk};
use crate::exec::Exec;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_io::FlushScope;
use ringlog_log::damage::is_placeholder;
use ringlog_seeds::Seeds;
use ringlog_storage::StorageError;
use ringlog_storage::log::{
    BatchSource, FlushKind, OpenLog, PartitionLog, RecoveredLog, RepairError, RepairJob, Supplied, TailCache,
    Wanted,
};
use ringlog_wire::batch::BatchMeta;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

/// Maximum number of bytes that one injected corruption may cost. A sector spans a few batches, and a wrong offset or
/// leader epoch also makes the neighbouring batch suspect.
const LOST_BYTES_MAX: usize = 70_000;

/// Another replica, which either has all batches or is empty.
struct OtherReplica {
    batches: Vec<(BatchMeta, Bytes)>,
    sent_bytes: Cell<usize>,
}

impl BatchSource for OtherReplica {
    async fn fetch(&self, wanted: &Wanted<'_>) -> Result<Supplied, RepairError> {
        let rest = self.batches.iter().filter(|(meta, _)| meta.last_offset() >= wanted.offsets.start);
        let some: Vec<Bytes> = rest.take(3).map(|(_, batch)| batch.clone()).collect();
        let batches = wanted.select(some.concat().into());
        self.sent_bytes.update(|bytes| bytes + batches.iter().map(|(meta, _)| meta.bytes).sum::<usize>());
        Ok(match some.first().and_then(|first| BatchMeta::read(first)) {
            None => Supplied::Lost(Offset::MAX),
            Some(first) if batches.is_empty() => Supplied::Removed(first.base_offset),
            Some(_) => Supplied::Batches(batches),
        })
    }

    fn is_stopped(&self) -> bool {
        false
    }

    fn has_whole_log(&self) -> bool {
        false
    }
}

/// Opens the log as a broker does, and repairs all that recovery and the scrubber find.
async fn open_and_repair(disk: &Disk, other: &OtherReplica) -> PartitionLog<Disk> {
    let dir = Path::new("./log").join(KEY.to_string());
    let open = OpenLog { is_last_replica: true, ..open_log(&dir) };
    let mut opened = PartitionLog::recover(disk, &TailCache::new(64 << 10), open.clone()).await;
    if let Err(StorageError::NeedsRepair(segment)) = opened {
        let repaired = RepairJob::new(disk, *segment).run(other).await.expect("it can be repaired");
        repaired.segment.rename_into_place().await.unwrap();
        opened = PartitionLog::recover(disk, &TailCache::new(64 << 10), open).await;
    }
    let RecoveredLog { mut log, .. } = opened.expect("one repair is enough");
    for check in log.segment_checks(0).collect::<Vec<_>>() {
        if let Err(error) = check.run(async |_| true).await {
            assert!(log.note_damage(&error), "{error}");
        }
    }
    log.close_damaged_segment(1);
    while let Some(job) = log.repair_job() {
        let repaired = job.run(other).await.expect("it can be repaired");
        let claim = log.begin_replacing(&repaired.segment).expect("the old segments are there");
        repaired.segment.rename_into_place().await.unwrap();
        log.end_replacing(claim, Some(repaired.segment));
        log.note_lost(&repaired.lost);
    }
    assert_eq!(log.damage(), None);
    log
}

/// Checks that the log has the model's batches, except for batches that it knows to be lost. Returns the size of the
/// lost batches.
async fn check(log: &PartitionLog<Disk>, model: &Rc<RefCell<ExpectedLog>>) -> usize {
    let end = model.borrow().end();
    let mut found = read_back(log, 0, end).await;
    found.retain(|batch| !is_placeholder(&BatchMeta::read(batch).unwrap()));
    let is_lost = |meta: &BatchMeta| log.lost().iter().any(|offsets| offsets.contains(&meta.base_offset));
    let model = model.borrow();
    let (lost, kept): (Vec<_>, Vec<_>) = model.batches.iter().partition(|(meta, _)| is_lost(meta));
    let offsets = |batch: &Bytes| BatchMeta::read(batch).map(|meta| (meta.base_offset, meta.leader_epoch));
    assert!(
        found.iter().map(offsets).eq(kept.iter().map(|(_, batch)| offsets(batch))),
        "lost: {:?}",
        log.lost()
    );
    assert!(found.iter().eq(kept.iter().map(|(_, batch)| batch)), "no byte is wrong");
    lost.iter().map(|(meta, _)| meta.bytes).sum()
}

/// Writes a log of several segments, flushes it, and writes a checkpoint.
async fn write_log(mut alive: RunningLog) {
    for _ in 0..5 + alive.exec.below(25) {
        alive.append_after(0);
        if alive.exec.chance(30) {
            alive.flush(FlushKind::Commit).await;
        }
    }
    alive.flush(FlushKind::Commit).await;
    alive.checkpoint().await;
}

/// Runs one seed. Returns the kind of damage.
pub(crate) fn run(seed: u64) -> Damage {
    let exec = Exec::new(seed);
    let disk = Disk::new(exec.clone(), FlushScope::File);
    let (batches, pending) = (Vec::new(), PendingChange::Nothing);
    let model =
        Rc::new(RefCell::new(ExpectedLog { start: 0, floor: 0, batches, durable: 0, epoch: 1, pending }));
    let run = async {
        write_log(restart(&exec, &disk, &model, true).await).await;
        let alive = restart(&exec, &disk, &model, false).await;
        let segments = disk.files_ending_in(".seg");
        let segment = &segments[usize::try_from(exec.below(segments.len() as u64)).unwrap()];
        let (damage, position) = disk.damage(segment);
        println!("{damage:?} at {position} of {}", segment.display());
        let is_alone = exec.chance(50);
        let batches = if is_alone { Vec::new() } else { model.borrow().batches.clone() };
        let other = OtherReplica { batches, sent_bytes: Cell::new(0) };
        let mut alive = RunningLog { log: open_and_repair(&disk, &other).await, ..alive };
        let lost_bytes = check(&alive.log, &model).await;
        assert!(is_alone || alive.log.lost().is_empty(), "the other replica has everything");
        if ![Damage::Truncated, Damage::Missing].contains(&damage) {
            assert!(
                lost_bytes + other.sent_bytes.get() <= LOST_BYTES_MAX,
                "only the damaged batches are concerned"
            );
        }
        alive.append_after(0);
        alive.flush(FlushKind::Commit).await;
        if exec.chance(50) {
            alive.checkpoint().await;
        }
        disk.cut_power();
        let nobody = OtherReplica { batches: Vec::new(), sent_bytes: Cell::new(0) };
        assert_eq!(
            check(&open_and_repair(&disk, &nobody).await, &model).await,
            lost_bytes,
            "after a restart"
        );
        damage
    };
    exec.run(run, STEPS_MAX)
}

#[test]
fn damage_is_repaired_or_its_loss_is_exact() {
    let runs = Seeds::new(100, 1000).run(|seed| format!("{:?}", run(seed)));
    runs.assert_kinds(6);
}

//! Reads a partition's batches, wherever they are: in the cache, the journal, a segment file or the object store.
//!
//! The results tell "not yet" (`ReadError`) from "never" (`Found::Absent`), so no caller has to interpret empty bytes.

use super::disk_reads::{DiskReads, ReadProgress, unreserved_bytes};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::OneShot;
use ringlog_base::{ErrorCode, Offset, TopicPartition};
use ringlog_io::{ObjectError, World};
use ringlog_shard_replicas::remote::{Missing, RemoteLog, RemoteRead};
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::{ColdRead, ReadOutcome, ReadPlan, ReadRange, ReadSource, StorageError};
use ringlog_tier::Aborted;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The batches that a caller asks for.
pub(super) struct Wanted {
    pub(super) offsets: Range<Offset>,
    pub(super) max_bytes: usize,
    /// The first batch may exceed `max_bytes`.
    pub(super) first_whole: bool,
    /// The plan lists the aborted transactions.
    pub(super) read_committed: bool,
}

/// The result of a read.
pub(super) enum Found {
    /// At least one batch. The partition has no other batches from the first wanted offset up to these.
    Batches(Vec<Bytes>),
    /// The partition has no batch with these offsets, which begin with the first wanted offset.
    Absent(Range<Offset>),
    /// No batch fits the limits. The size of the first batch is 0 if it is unknown.
    TooLarge(usize),
}

/// Why batches can't be read now. No variant says anything about their existence.
pub(super) enum ReadError {
    /// The partition's waiting fetches are woken when the download has ended.
    Downloading,
    /// Too many reads wait for the disk, or the log is being changed.
    Busy,
    NoReplica,
    Disk(StorageError),
    Store(ObjectError),
}

impl ReadError {
    /// Clients retry after these errors. After OFFSET_OUT_OF_RANGE they would skip records.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            ReadError::NoReplica => ErrorCode::NotLeaderOrFollower,
            _ => ErrorCode::KafkaStorageError,
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Downloading => f.write_str("the records are being downloaded"),
            ReadError::Busy => f.write_str("the log is busy"),
            ReadError::NoReplica => f.write_str("the replica has left this broker"),
            ReadError::Disk(error) => error.fmt(f),
            ReadError::Store(error) => error.fmt(f),
        }
    }
}

enum Source {
    Memory(Found),
    /// With the offsets that are absent if the read finds nothing.
    Disk(ColdRead, Option<Range<Offset>>),
}

/// A read whose batches are in memory or on the disk.
pub(super) struct Plan {
    source: Source,
    /// The size of the batches, and the offset after them. Both are upper bounds if the disk is needed.
    pub(super) bytes: usize,
    pub(super) next: Offset,
    pub(super) aborted: Vec<Aborted>,
    /// See `ReadPlan::is_shortened`.
    pub(super) is_shortened: bool,
}

impl Plan {
    fn of_download(read: RemoteRead, from: Offset) -> Self {
        let (bytes, found, next, aborted) = match read {
            RemoteRead::Skipped(next) => (0, Found::Absent(from..next), next, Vec::new()),
            RemoteRead::Batches { bytes, next, aborted } => {
                (bytes.len(), interpret(vec![bytes], None), next, aborted)
            }
        };
        Plan { source: Source::Memory(found), bytes, next, aborted, is_shortened: false }
    }

    pub(super) fn needs_disk(&self) -> bool {
        matches!(self.source, Source::Disk(..))
    }

    /// The result, unless the disk is needed.
    pub(super) fn into_found(self) -> Option<Found> {
        if let Source::Memory(found) = self.source { Some(found) } else { None }
    }
}

fn interpret(pieces: Vec<Bytes>, searched: Option<Range<Offset>>) -> Found {
    if pieces.iter().all(Bytes::is_empty) {
        searched.map_or(Found::TooLarge(0), Found::Absent)
    } else {
        Found::Batches(pieces)
    }
}

/// The part of `offsets` below the local log, which only the object store has.
fn only_in_store(partition: &Partition, offsets: &Range<Offset>) -> Option<Range<Offset>> {
    Some(offsets.start..offsets.end.min(partition.replica().log().log_start())).filter(|it| !it.is_empty())
}

/// Counts reads as in progress until it is dropped.
struct Reading<'a> {
    progress: &'a ReadProgress,
    begun: (Duration, Duration),
    world: &'a World,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.progress.end(self.begun, self.world.mono());
    }
}

pub(super) struct Reader {
    replicas: Rc<Replicas>,
    remote: Rc<dyn RemoteLog>,
    /// One for each log directory.
    disks: Vec<(DiskReads, ReadProgress)>,
}

impl Reader {
    pub(super) fn new(replicas: &Rc<Replicas>, remote: Rc<dyn RemoteLog>) -> Rc<Self> {
        let (pool, dirs) =
            (replicas.node().pool(PoolKind::Work), replicas.node().info().log_dirs.all().len());
        let disks = (0..dirs).map(|_| (DiskReads::new(pool.clone(), dirs), ReadProgress::new())).collect();
        Rc::new(Reader { replicas: replicas.clone(), remote, disks })
    }

    /// Plans a read without waiting, and begins the download that it needs. At least one offset must be wanted.
    pub(super) fn plan(&self, partition: &Partition, wanted: &Wanted) -> Result<Plan, ReadError> {
        let Some(stored) = only_in_store(partition, &wanted.offsets) else {
            return Ok(self.plan_local(partition, wanted.offsets.start, wanted));
        };
        match self.remote.read(partition.key(), stored.clone(), wanted.max_bytes, wanted.first_whole) {
            Ok(RemoteRead::Skipped(next)) if (stored.end..wanted.offsets.end).contains(&next) => {
                Ok(self.plan_local(partition, next, wanted))
            }
            Ok(read) => Ok(Plan::of_download(read, stored.start)),
            Err(Missing::Pending) => Err(ReadError::Downloading),
            Err(Missing::Failed(error)) => Err(ReadError::Store(error)),
        }
    }

    /// Like `plan`, but waits for the download.
    pub(super) async fn wait_and_plan(
        &self,
        key: TopicPartition,
        wanted: &Wanted,
    ) -> Result<Plan, ReadError> {
        let local = self.replicas.with(key, |partition| match only_in_store(partition, &wanted.offsets) {
            Some(stored) => Err(stored),
            None => Ok(self.plan_local(partition, wanted.offsets.start, wanted)),
        });
        match local.ok_or(ReadError::NoReplica)? {
            Ok(plan) => Ok(plan),
            Err(stored) => {
                let read = self.remote.wait_and_read(key, stored, wanted.max_bytes, wanted.first_whole).await;
                Ok(Plan::of_download(read.map_err(ReadError::Store)?, wanted.offsets.start))
            }
        }
    }

    /// If a read from an offset would have to wait for a download, returns that wait.
    pub(super) fn download(
        &self,
        key: TopicPartition,
        from: Offset,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let stored = self.replicas.with(key, |it| {
            only_in_store(it, &(from..Offset::MAX)).filter(|_| from >= it.replica().log().earliest())
        })??;
        self.remote.read(key, stored.clone(), 0, false).err()?;
        let remote = self.remote.clone();
        Some(async move { drop(remote.wait_and_read(key, stored, 0, false).await) })
    }

    /// The wanted offsets below `from` are known to be absent.
    fn plan_local(&self, partition: &Partition, from: Offset, wanted: &Wanted) -> Plan {
        let Wanted { max_bytes, first_whole, .. } = *wanted;
        let range = ReadRange { from, upto: wanted.offsets.end, max_bytes, first_whole };
        let ReadPlan { source, bytes, next, gap_end, is_shortened } =
            self.replicas.reader().plan_read(partition.key(), range);
        let mut aborted = Vec::new();
        if wanted.read_committed {
            let listed = partition.replica().log().producers().transactions().aborted(from, next);
            aborted.extend(listed.map(|it| Aborted {
                producer: it.producer_id,
                first_offset: it.first_offset,
                marker_offset: it.last_offset,
            }));
        }
        // An empty result proves something only if any batch would have fitted.
        let gap = wanted.offsets.start..gap_end.min(wanted.offsets.end);
        let searched = (first_whole && !gap.is_empty()).then_some(gap);
        let source = match source {
            ReadSource::Cold(read) => Source::Disk(read, searched),
            ReadSource::Cached(slices) => Source::Memory(interpret(slices, searched)),
        };
        Plan { source, bytes, next, aborted, is_shortened }
    }

    /// See `LogReader::expect_reads`.
    pub(super) fn expect_reads(&self, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {
        self.replicas.reader().expect_reads(reads);
    }

    /// Performs a plan. A first batch that exceeds both the plan's limit and `first_bytes_max` isn't read from the disk.
    /// Damage begins a repair.
    pub(super) async fn run(
        &self,
        key: TopicPartition,
        plan: Plan,
        first_bytes_max: usize,
    ) -> Result<Found, ReadError> {
        let (read, searched) = match plan.source {
            Source::Memory(found) => return Ok(found),
            Source::Disk(read, searched) => (read, searched),
        };
        match read(first_bytes_max).await {
            Ok(ReadOutcome::Read(pieces)) => Ok(interpret(pieces, searched)),
            Ok(ReadOutcome::FirstTooLarge(bytes)) => Ok(Found::TooLarge(bytes)),
            Err(error) => {
                let node = self.replicas.node();
                if error.is_damage() {
                    self.replicas.reader().note_damage(key, &error);
                } else if let Some(suppressed) = node.may_log("read") {
                    tracing::error!(partition = %node.name_of(key), %error, suppressed, "a read failed");
                }
                Err(ReadError::Disk(error))
            }
        }
    }

    /// Performs a client's reads when the reads of other clients leave enough memory. `from_disk` has the partitions
    /// whose plans need the disk. They are in the same directory.
    pub(super) async fn in_turn<T>(
        &self,
        from_disk: &[TopicPartition],
        reads: impl Future<Output = T>,
    ) -> Result<T, ReadError> {
        let Some(first) = from_disk.first() else { return Ok(reads.await) };
        let batch_bytes = self.replicas.with(*first, |it| it.replica().log().rules().max_message_bytes);
        let bytes = unreserved_bytes(from_disk.len(), batch_bytes.unwrap_or_default());
        let ((turns, progress), world) = (&self.disks[self.dir_of(*first)], self.replicas.node().world());
        let _turn = turns.begin(bytes).await.ok_or(ReadError::Busy)?;
        let _reading = Reading { progress, begun: progress.begin(world.mono()), world };
        Ok(reads.await)
    }

    pub(super) fn dir_of(&self, key: TopicPartition) -> usize {
        self.replicas.reader().dir_of(key).unwrap_or(0)
    }

    /// Whether a partition is on one of several disks, and clients shouldn't wait for that disk's reads.
    pub(super) fn is_stalled(&self, key: TopicPartition) -> bool {
        self.disks.len() > 1 && self.time_left(self.dir_of(key)).is_zero()
    }

    fn time_left(&self, dir: usize) -> Duration {
        self.disks[dir].1.time_left(self.replicas.node().world().mono())
    }

    /// Like `in_turn`, but fails if one of several disks stalls. The reads then keep their turn, and end in the background.
    pub(super) async fn unless_stalled<T: 'static>(
        self: &Rc<Self>,
        from_disk: Vec<TopicPartition>,
        reads: impl Future<Output = T> + 'static,
    ) -> Result<T, ReadError> {
        let Some(&first) = from_disk.first().filter(|_| self.disks.len() > 1) else {
            return self.in_turn(&from_disk, reads).await;
        };
        let (world, dir, result) = (self.replicas.node().world(), self.dir_of(first), OneShot::default());
        if self.is_stalled(first) {
            return Err(ReadError::Busy);
        }
        let (this, sender) = (self.clone(), result.clone());
        world.spawn(async move { sender.send(this.in_turn(&from_disk, reads).await) });
        let stalled = async {
            while let Some(time) = Some(self.time_left(dir)).filter(|time| !time.is_zero()) {
                world.sleep(time).await;
            }
            Err(ReadError::Busy)
        };
        or(result.receive(), stalled).await
    }

    /// The first batches within some offsets, for the broker's own work. `None` if all offsets are absent.
    pub(super) async fn first_batches(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
    ) -> Result<Option<Bytes>, ReadError> {
        let mut wanted =
            Wanted { offsets, max_bytes: READ_BYTES_MAX, first_whole: true, read_committed: false };
        while !wanted.offsets.is_empty() {
            match self.run(key, self.wait_and_plan(key, &wanted).await?, usize::MAX).await? {
                Found::Batches(pieces) => return Ok(Some(pieces.concat().into())),
                Found::Absent(gap) => wanted.offsets.start = gap.end,
                Found::TooLarge(_) => return Err(ReadError::Busy),
            }
        }
        Ok(None)
    }

    /// Like `first_batches`, but from the uploaded copy, for the repair of the local log.
    pub(super) async fn first_uploaded_batches(
        &self,
        key: TopicPartition,
        mut offsets: Range<Offset>,
    ) -> Result<Option<Bytes>, ReadError> {
        while !offsets.is_empty() {
            let read = self.remote.wait_and_read(key, offsets.clone(), READ_BYTES_MAX, true).await;
            match read.map_err(ReadError::Store)? {
                RemoteRead::Batches { bytes, .. } => return Ok(Some(bytes)),
                RemoteRead::Skipped(next) => offsets.start = next,
            }
        }
        Ok(None)
    }
}

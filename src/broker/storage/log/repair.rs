//! Repairs a damaged segment by rewriting it (`docs/internals/design/disks.md`). Valid batches come from its own file
//! and the journal, and damaged batches from other replicas. The new file replaces the old file in a single rename.
//!
//! If all batches are restored as they were, the new file equals the original. Otherwise positions in it differ, and it
//! takes the form of a compacted segment, to which neither an older checkpoint nor the journal refers.

use super::PartitionLog;
use super::compaction_writer::CompactedSegment;
use super::loss::{LostRange, record_loss};
use super::markers::Neighbours;
use super::missing::{Gap, find_gaps};
use super::reader::SegmentReader;
use super::rewrite::{Rewrite, Rewritten};
use super::scanner::{Expected, read_header};
use super::source::SegmentSource;
use crate::files::{Awaited, MissingFile, ReadWatch, StorageError, is_unreadable, open_if_present};
use crate::journal::data_file_at;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_io::{Files, IoError};
use ringlog_log::damage::{is_placeholder, loss_file_name};
use ringlog_log::lost_markers::{MarkerSearch, Markers, has_transactions};
use ringlog_log::producers::ProducerStates;
use ringlog_log::scan::Scan;
use ringlog_log::scheduler::Step;
use ringlog_log::segment::{SegmentHeader, SegmentName, UNFINISHED_FILE_NAME};
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The name of a repaired segment until it is complete.
pub(super) const REPAIRED_FILE_NAME: &str = "repaired.new";

/// Space that a repair leaves free.
const SPARE_BYTES: u64 = 8 << 20;

/// A segment that needs a repair, and what is known about its content.
#[derive(Clone)]
pub(super) struct DamagedSegment {
    /// Where the damage was noticed.
    pub(super) position: u64,
    /// The header, if the segment wasn't written by compaction.
    pub(super) header: SegmentHeader,
    /// For a segment that compaction wrote: the end of the offsets that it covers.
    pub(super) compacted_next: Option<Offset>,
    /// The file had the batches below this offset. It may have more.
    pub(super) durable: Offset,
    /// File position after the last batch, if it is known.
    pub(super) end: Option<u64>,
    /// The segment had all bytes below this position.
    pub(super) known_end: u64,
    pub(super) expected: Expected,
    /// The log start offset. Records below it needn't be repaired.
    pub(super) log_start: Offset,
    /// The journal has lost entries, so valid batches may follow zeros.
    pub(super) may_have_holes: bool,
    /// The segment begins at the log start offset, which may lie within a batch.
    pub(super) may_begin_earlier: bool,
    /// Whether the topic is compacted.
    pub(super) is_compacted: bool,
    /// Compaction has removed records from the segment, or may have.
    pub(super) is_cleaned: bool,
    pub(super) neighbours: Neighbours,
    /// `None` if the log is open.
    pub(super) recovery: Option<Rc<PartialRecovery>>,
}

/// How far the recovery of a log has come before it met the damage.
pub(super) struct PartialRecovery {
    /// The state after the batches below `end`.
    pub(super) producers: ProducerStates,
    pub(super) end: Offset,
    /// The checkpoint has the state up to this offset.
    pub(super) checkpointed: Offset,
    /// The files that the start or the recovery couldn't read. They may have batches whose places nobody knows.
    pub(super) unread: Vec<MissingFile>,
}

/// Why a repair ended without a result.
#[derive(Debug, PartialEq, Eq)]
pub enum RepairError {
    Storage(StorageError),
    /// The partition is gone or being truncated, or the broker stops.
    Stopped,
    /// A replica that may have the batches doesn't answer.
    Unanswered,
    /// The other replicas can't replace just the damaged batches: their logs have diverged from this one, or they have
    /// compacted the range in another way. A mixture could bring back deleted or aborted records.
    NeedsWholeLog,
    /// The repair would give up something that may return, or that is the operator's to decide.
    AwaitsFiles,
}

impl<E: Into<StorageError>> From<E> for RepairError {
    fn from(error: E) -> Self {
        RepairError::Storage(error.into())
    }
}

/// The batches that a repair needs next.
pub struct Wanted<'a> {
    pub offsets: Range<Offset>,
    /// An offset next to the damage, with its leader epoch. A replica with another epoch at that offset has diverged.
    /// `None` if the epochs of the wanted batches are known, because they reveal a divergence too.
    pub anchor: Option<(Offset, LeaderEpoch)>,
    pub(super) scan: Scan,
    pub(super) expected: &'a Expected,
}

impl Wanted<'_> {
    /// The batches at the start of another replica's response that belong into this log.
    #[must_use]
    pub fn select(&self, mut bytes: Bytes) -> Vec<(BatchMeta, Bytes)> {
        let (mut scan, mut batches) = (self.scan, Vec::new());
        while let Ok(meta) = scan.take(&bytes, true) {
            if meta.base_offset >= self.offsets.end || is_placeholder(&meta) || !self.expected.admits(&meta) {
                break;
            }
            batches.push((meta, bytes.split_to(meta.bytes)));
        }
        batches
    }
}

/// What the other replicas have for the first wanted offsets.
#[derive(Debug)]
pub enum Supplied {
    /// At least one batch.
    Batches(Vec<(BatchMeta, Bytes)>),
    /// Retention or compaction has removed the records below this offset.
    Removed(Offset),
    /// No replica has the records below this offset.
    Lost(Offset),
}

/// What a repair would give up, although files may return.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loss {
    pub files: Vec<MissingFile>,
    /// Empty if it is unknown which records the files have.
    pub offsets: Vec<Range<Offset>>,
    /// The log learns what these files have only if the journal is replayed again.
    pub needs_replay: bool,
}

/// The other replicas of a partition.
pub(crate) trait BatchSource {
    fn fetch(&self, wanted: &Wanted<'_>) -> impl Future<Output = Result<Supplied, RepairError>>;

    /// Names a missing file to the operator.
    fn note_missing(&self, file: &MissingFile);

    /// Whether the operator has accepted a loss. If not, the job waits for the files from now on.
    fn accept_or_wait(&self, job: &RepairJob, loss: Loss) -> bool;

    /// The producers of the open log, as of its end.
    fn producers(&self) -> Option<ProducerStates>;

    /// Leaves the disk to clients for a while.
    fn pause_after(&self, step: Step) -> impl Future<Output = ()>;

    /// Whether the repair has to end.
    fn is_stopped(&self) -> bool;

    /// Whether another replica is known to have all acknowledged records.
    fn has_whole_log(&self) -> bool;
}

/// The repair of one segment.
#[derive(Clone)]
pub(crate) struct RepairJob {
    /// If the log has the segment's file open, that stays readable even if it was unlinked.
    source: SegmentSource,
    segment: DamagedSegment,
}

/// A repaired segment that is durable under its temporary name.
pub(crate) struct RepairedSegment {
    pub segment: CompactedSegment,
    /// Bytes that came from other replicas.
    pub copied_bytes: u64,
    /// Offsets that no replica has. A file records each range.
    pub lost: Vec<Range<Offset>>,
    /// The offsets of transactions that were aborted, because their markers may be among the lost offsets.
    pub aborted: Vec<Range<Offset>>,
    /// Reads of the old file have failed, so nothing but that file has the lost batches.
    is_old_file_kept: bool,
}

impl RepairJob {
    /// The repair of the oldest damaged segment that waits for no file. `None` while it is active, or some of its batches
    /// aren't durable.
    #[must_use]
    pub(crate) fn next(log: &PartitionLog, is_waiting: &dyn Fn(&Path) -> bool) -> Option<Self> {
        let segment = log.segments.closed().find(|it| it.damaged_at.is_some() && !is_waiting(it.path()))?;
        let reader = SegmentReader::of(segment, log);
        let damaged = DamagedSegment {
            position: segment.damaged_at?,
            header: segment.header(),
            compacted_next: segment.compacted.map(|_| segment.next),
            durable: segment.read_end(),
            end: Some(segment.end),
            known_end: segment.end,
            expected: reader.expected(),
            log_start: log.log_start,
            may_have_holes: false,
            may_begin_earlier: false,
            is_compacted: log.conf.compaction.is_some(),
            is_cleaned: segment.base < log.first_dirty,
            neighbours: Neighbours::of(log.segments.iter(), segment.base),
            recovery: None,
        };
        Some(RepairJob::new(segment.source(&log.journal), damaged))
    }

    pub(super) fn new(source: SegmentSource, segment: DamagedSegment) -> Self {
        RepairJob { source, segment }
    }

    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        self.source.files().data().path()
    }

    /// The damage that is to be repaired.
    pub(crate) fn damage(&self) -> StorageError {
        StorageError::Corrupt { path: self.path().to_owned(), position: self.segment.position }
    }

    fn files(&self) -> &Files {
        &self.source.journal().files
    }

    fn dir(&self) -> &Path {
        self.source.files().dir()
    }

    /// The path that the segment's file has if compaction wrote it, and it was missing at the start.
    fn compacted_path(&self) -> Option<PathBuf> {
        let DamagedSegment { header, durable, compacted_next, end, .. } = self.segment;
        let name = SegmentName { base_offset: header.base_offset, next_offset: Some(durable) };
        let layout = self.source.files().layout();
        let is_possible =
            compacted_next.is_none() && end.is_some() && layout.extents().is_empty() && layout.pages() == 0;
        is_possible.then(|| self.dir().join(name.file_name()))
    }

    /// The header of the file at `compacted_path`, if that file has returned.
    pub(crate) async fn returned_header(&self) -> Result<Option<SegmentHeader>, IoError> {
        let Some(path) = self.compacted_path() else { return Ok(None) };
        let Some(file) = open_if_present(self.files(), &path).await? else { return Ok(None) };
        read_header(&file).await
    }

    async fn gaps(&self) -> Result<Vec<Gap>, IoError> {
        find_gaps(&self.source, self.segment.known_end, self.compacted_path().as_deref()).await
    }

    /// A request that only shows whether another copy has some offsets by now.
    pub(crate) fn probe(&self, offsets: Range<Offset>) -> Wanted<'_> {
        let expected = &self.segment.expected;
        let scan = Scan { has_offset_gaps: true, ..expected.scan_from(offsets.start) };
        Wanted { offsets, anchor: None, scan, expected }
    }

    /// Writes the repaired segment.
    ///
    /// # Errors
    /// The repair isn't possible now. The old file is unchanged.
    pub(crate) async fn run(&self, source: &impl BatchSource) -> Result<RepairedSegment, RepairError> {
        let outcome = self.try_run(source).await;
        if outcome.is_err() {
            // Errors don't matter, because recovery removes the file too.
            let _ = self.files().remove(&self.dir().join(REPAIRED_FILE_NAME)).await;
        }
        outcome
    }

    async fn try_run(&self, source: &impl BatchSource) -> Result<RepairedSegment, RepairError> {
        let watch = self.source.journal().read_errors.watch();
        // The files are measured first, because a copy in progress may pass a hole after the scanner has met it.
        let gaps = self.gaps().await?;
        gaps.iter().for_each(|(file, _)| source.note_missing(file));
        let old = &Rc::new(self.old_bytes().await?);
        let mut new = Rewrite::new(&self.segment, old, source, &Markers::default()).run().await?;
        let markers = self.find_markers(source, &new).await?;
        let mut all_lost: Vec<_> = new.lost.iter().map(|it| it.offsets.clone()).collect();
        let is_restored = |offsets: &Range<Offset>| offsets.clone().all(|at| markers.restored.contains(&at));
        let mut lost = std::mem::take(&mut new.lost);
        lost.retain(|it| !is_restored(&it.offsets));
        let loss = self.loss(&lost, &markers, gaps, &watch).await?;
        let is_old_file_kept =
            loss.files.iter().any(|it| it.path == self.path() && matches!(it.awaited, Awaited::Read(_)));
        if !loss.files.is_empty() && !source.accept_or_wait(self, loss) {
            return Err(RepairError::AwaitsFiles);
        }
        if !markers.batches.is_empty() {
            new = Rewrite::new(&self.segment, old, source, &markers).run().await?;
            if !new.lost.iter().map(|it| &it.offsets).eq(&all_lost) {
                return Err(RepairError::Stopped);
            }
        }
        for it in &lost {
            record_loss(old, it).await?;
        }
        all_lost.retain(|it| !is_restored(it));
        let (Rewritten { segment, copied_bytes, .. }, aborted) = (new, markers.in_doubt);
        Ok(RepairedSegment { segment, copied_bytes, lost: all_lost, aborted, is_old_file_kept })
    }

    async fn find_markers(&self, source: &impl BatchSource, new: &Rewritten) -> Result<Markers, RepairError> {
        if new.lost.is_empty() {
            return Ok(Markers::default());
        }
        let of_open_log;
        let (known, known_end, checkpointed) = match &self.segment.recovery {
            Some(it) => (&it.producers, it.end, it.checkpointed),
            None => {
                of_open_log = source.producers().ok_or(RepairError::Stopped)?;
                (&of_open_log, Offset::MAX, Offset::MAX)
            }
        };
        if !new.has_transactions && !has_transactions(known) {
            return Ok(Markers::default());
        }
        let search = MarkerSearch::new(known, known_end, checkpointed.max(self.segment.header.base_offset));
        let (journal, neighbours) = (self.source.journal(), &self.segment.neighbours);
        Ok(neighbours.find_markers(journal, search, new.segment.segment(), &new.lost).await?)
    }

    /// Describes the loss that needs the operator's consent. If it names no file, the batches are readable but corrupt.
    async fn loss(
        &self,
        lost: &[LostRange],
        markers: &Markers,
        mut gaps: Vec<Gap>,
        watch: &ReadWatch,
    ) -> Result<Loss, IoError> {
        if lost.is_empty() {
            return Ok(Loss::default());
        }
        // A file may also have vanished during the scan.
        gaps.extend(self.gaps().await?);
        // A hole at the end of a short file has no bytes.
        let has_hole = |(_, gap): &Gap| {
            lost.iter().any(|it| {
                it.positions.start < gap.end && gap.start <= it.positions.end - u64::from(it.size.is_some())
            })
        };
        let mut files = self.unreadable(watch);
        let is_readable = |it: &MissingFile| files.iter().all(|other| other.path != it.path);
        let short: Vec<_> =
            gaps.into_iter().filter(has_hole).map(|(file, _)| file).filter(is_readable).collect();
        let unread = self.segment.recovery.as_ref().map_or(&[][..], |it| &it.unread);
        files.extend(short.into_iter().chain(unread.iter().cloned()));
        if !markers.in_doubt.is_empty() {
            files.push(MissingFile { path: self.path().to_owned(), awaited: Awaited::Marker });
        }
        let offsets = lost.iter().map(|it| &it.offsets).chain(&markers.in_doubt).cloned().collect();
        Ok(Loss { files, offsets, needs_replay: !unread.is_empty() })
    }

    /// The files of this segment of which a read has failed.
    fn unreadable(&self, watch: &ReadWatch) -> Vec<MissingFile> {
        let own = self.source.files();
        // The segment's file may still be open under the name with which it was written.
        let is_former_name = |path: &Path| {
            [UNFINISHED_FILE_NAME, REPAIRED_FILE_NAME].iter().any(|it| self.dir().join(it) == path)
        };
        let has_fragments = |id| own.layout().extents().iter().any(|extent| extent.files().contains(&id));
        let mut files = watch.unreadable(&|path| {
            [self.path(), own.index().path()].contains(&path)
                || is_former_name(path)
                || data_file_at(path).is_some_and(has_fragments)
        });
        files
            .iter_mut()
            .filter(|it| is_former_name(&it.path))
            .for_each(|it| self.path().clone_into(&mut it.path));
        files
    }

    /// Makes the next attempt open a file by its name, because the operator may have replaced it by a readable copy.
    pub(crate) fn reopen(&self, path: &Path) {
        let own = self.source.files();
        [own.data(), own.index()].into_iter().filter(|it| it.path() == path).for_each(|it| it.close());
    }

    /// Lets the repaired segment take the place of the old file, durably.
    pub(crate) async fn install(&self, repaired: &RepairedSegment) -> Result<(), StorageError> {
        let kept = repaired.lost.first().filter(|_| repaired.is_old_file_kept);
        let keep = async || match kept {
            Some(offsets) => {
                self.files().rename(self.path(), &self.dir().join(loss_file_name(offsets))).await
            }
            None => Ok(()),
        };
        if repaired.segment.segment().path() == self.path() {
            keep().await?;
            return repaired.segment.rename_into_place().await;
        }
        repaired.segment.rename_into_place().await?;
        keep().await?;
        if kept.is_some() {
            self.files().sync_dir(self.dir()).await?;
        }
        Ok(())
    }

    /// The bytes that the segment still has.
    async fn old_bytes(&self) -> Result<SegmentSource, StorageError> {
        let (DamagedSegment { header: own, end, .. }, mut source) = (&self.segment, self.source.clone());
        if let Some(file) = source.file().await? {
            // The batches of another partition's file would pass every check.
            if read_header(&file).await?.is_some_and(|header| header.partition != own.partition) {
                source.ignore_file();
            } else if end.is_none() {
                let size = file.size().await?;
                source.files().layout_mut().extend_in_file(size);
            }
        }
        let end = end.unwrap_or(source.files().layout().end());
        // A repair that filled the disk would stop the appends of all other partitions.
        if self.files().space().await?.1 < end + SPARE_BYTES {
            return Err(IoError::NoSpace(self.path().to_owned()).into());
        }
        match source.check_index().await {
            Err(error) if is_unreadable(&error) => source = source.without_index().await?,
            checked => checked?,
        }
        Ok(source)
    }
}

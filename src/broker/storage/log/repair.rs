//! Repairs a damaged segment by rewriting it (`docs/adr/0014-damage.md`). Valid batches come from its own file and the journal, and
//! damaged batches from other replicas. The new file replaces the old file in a single rename.
//!
//! If all batches are restored as they were, the new file equals the original. Otherwise positions in it differ, and it
//! takes the form of a compacted segment, to which neither an older checkpoint nor the journal refers.

use super::compact::{CompactedSegment, CompactionWriter};
use super::missing::{Gap, find_gaps};
use super::reader::SegmentReader;
use super::scanner::{Expected, Hole, SegmentScanner, is_unreadable, open_if_present, read_header};
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::files::{MissingFile, write_whole};
use crate::journal::Journal;
use crate::source::{ByteSource, SegmentSource};
use bytes::Bytes;
use ringlog_base::limits::{READ_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_io::{Files, IoError};
use ringlog_log::damage::{is_dense, is_placeholder, loss_file_name, placeholder};
use ringlog_log::layout::IndexEntry;
use ringlog_log::scan::Scan;
use ringlog_log::segment::{SegmentHeader, SegmentName};
use ringlog_wire::batch::BatchMeta;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The name of a repaired segment until it is complete.
pub(super) const REPAIRED_FILE_NAME: &str = "repaired.new";

/// Space that a repair leaves free.
const SPARE_BYTES: u64 = 8 << 20;

/// A segment that needs a repair, and what is known about its content.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// Only a missing file has some of the batches.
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
    scan: Scan,
    expected: &'a Expected,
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
}

/// The other replicas of a partition.
pub(crate) trait BatchSource {
    fn fetch(&self, wanted: &Wanted<'_>) -> impl Future<Output = Result<Supplied, RepairError>>;

    /// Names a missing file to the operator.
    fn note_missing(&self, file: &MissingFile);

    /// Whether the operator has accepted a loss. If not, the job waits for the files from now on.
    fn accept_or_wait(&self, job: &RepairJob, loss: Loss) -> bool;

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
}

/// The state of a repair in progress.
struct Rewrite<'a, S> {
    job: &'a RepairJob,
    source: &'a S,
    scanner: SegmentScanner,
    writer: CompactionWriter,
    /// Whether every batch so far is at the same position as in the original file.
    is_exact: bool,
    copied_bytes: u64,
    /// The lost ranges of offsets, each with its damaged bytes.
    lost: Vec<(Range<Offset>, Bytes)>,
    /// The positions of the lost batches.
    holes: Vec<Range<u64>>,
    gaps: Vec<Gap>,
}

impl RepairJob {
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
            compacted_next.is_none() && end.is_some() && layout.spans().is_empty() && layout.pages() == 0;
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
        let writer = CompactionWriter::new(self.files(), self.dir(), self.segment.header, REPAIRED_FILE_NAME);
        // The files are measured first, because a copy in progress may pass a hole after the scanner has met it.
        let gaps = self.gaps().await?;
        gaps.iter().for_each(|(file, _)| source.note_missing(file));
        let scanner = self.scanner().await?;
        let (lost, holes) = Default::default();
        let rewrite = Rewrite {
            job: self,
            source,
            scanner,
            writer,
            is_exact: true,
            copied_bytes: 0,
            lost,
            holes,
            gaps,
        };
        let outcome = rewrite.run().await;
        if outcome.is_err() {
            // Errors don't matter, because recovery removes the file too.
            let _ = self.files().remove(&self.dir().join(REPAIRED_FILE_NAME)).await;
        }
        outcome
    }

    async fn scanner(&self) -> Result<SegmentScanner, StorageError> {
        let (DamagedSegment { header: own, end, expected, .. }, mut source) =
            (&self.segment, self.source.clone());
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
        Ok(SegmentScanner::new(
            Rc::new(source),
            (own.base_offset, SEGMENT_HEADER_BYTES as u64),
            end,
            expected.clone(),
        ))
    }
}

/// Writes a file that records lost offsets, and returns its name. The file contains the damaged bytes, from which an
/// operator may still recover something. An empty range stands for an unknown number of records at the end of the log.
pub(super) async fn record_loss(
    files: &Files,
    dir: &Path,
    offsets: &Range<Offset>,
    damaged: &[u8],
) -> Result<String, IoError> {
    let name = loss_file_name(offsets);
    write_whole(files, &dir.join(&name), damaged).await?.sync().await?;
    files.sync_dir(dir).await?;
    Ok(name)
}

impl<S: BatchSource> Rewrite<'_, S> {
    async fn run(mut self) -> Result<RepairedSegment, RepairError> {
        let segment = &self.job.segment;
        loop {
            self.copy_valid_batches().await?;
            if segment.end.is_some() && segment.expected.has_offset_gaps && self.scanner.is_at_end() {
                break;
            }
            let hole = self.scanner.skip_damage(segment.durable, segment.may_have_holes).await?;
            let Some(hole) = hole else { break };
            self.fill(hole).await?;
            if hole.after.is_none() {
                break;
            }
        }
        if !self.lost.is_empty() && !self.may_lose().await? {
            return Err(RepairError::AwaitsFiles);
        }
        for (offsets, damaged) in &self.lost {
            record_loss(self.job.files(), self.job.dir(), offsets, damaged).await?;
        }
        let next = segment.compacted_next.unwrap_or(segment.durable).max(self.writer.next_offset());
        let is_original = self.is_exact && next == self.writer.next_offset();
        let finished = match segment.compacted_next {
            None if is_original => self.writer.finish_plain().await?,
            _ => self.writer.finish(next).await?,
        };
        let lost = self.lost.into_iter().map(|(offsets, _)| offsets).collect();
        Ok(RepairedSegment { segment: finished, copied_bytes: self.copied_bytes, lost })
    }

    /// Whether the lost batches may be given up: they are damaged, or the operator has given up their files.
    async fn may_lose(&mut self) -> Result<bool, IoError> {
        // A file may also have vanished during the scan.
        self.gaps.extend(self.job.gaps().await?);
        let has_hole =
            |(_, it): &Gap| self.holes.iter().any(|hole| hole.start < it.end && it.start < hole.end);
        let files: Vec<_> = self.gaps.drain(..).filter(has_hole).map(|(file, _)| file).collect();
        let offsets = self.lost.iter().map(|(offsets, _)| offsets.clone()).collect();
        Ok(files.is_empty() || self.source.accept_or_wait(self.job, Loss { files, offsets }))
    }

    /// Copies batches, and stops at the first invalid batch. Each batch is held back until the batch after it was
    /// checked.
    async fn copy_valid_batches(&mut self) -> Result<(), RepairError> {
        let mut held: Option<Bytes> = None;
        while let Ok((_, batch)) = self.scanner.next().await? {
            if let Some(earlier) = held.replace(batch) {
                self.put(&earlier).await?;
            }
        }
        match held {
            Some(last) if !self.scanner.doubt_previous().await? => self.put(&last).await,
            _ => Ok(()),
        }
    }

    async fn put(&mut self, batch: &[u8]) -> Result<(), RepairError> {
        let written = self.writer.put(batch).await?;
        if written > 0 && self.source.is_stopped() { Err(RepairError::Stopped) } else { Ok(()) }
    }

    /// Writes the other replicas' batches for a damaged range, and moves the scanner past that range.
    async fn fill(&mut self, hole: Hole) -> Result<(), RepairError> {
        let segment = &self.job.segment;
        let hole_end = hole.after.map(|(_, position)| position).or(segment.end);
        let (mut next, mut position) = hole.from;
        let (mut epoch, mut is_whole, mut is_all_dense) = (hole.epoch_before, true, true);
        while next < hole.upto {
            let supplied = self.source.fetch(&self.wanted(&hole, next, epoch)).await?;
            let upto = match supplied {
                Supplied::Batches(batches) => {
                    for (meta, batch) in batches {
                        is_all_dense &= is_dense(&meta) && meta.base_offset <= next;
                        // A batch after an offset gap counts as an exact restoration only if the segment already allows
                        // gaps.
                        self.is_exact &= meta.base_offset == next && meta.count > 0
                            || meta.base_offset >= next && segment.expected.has_offset_gaps;
                        self.put(&batch).await?;
                        self.copied_bytes += meta.bytes as u64;
                        (next, epoch) = (meta.last_offset() + 1, meta.leader_epoch);
                        position += meta.bytes as u64;
                    }
                    continue;
                }
                // Nothing is missing if the batches so far have filled the hole.
                Supplied::Removed(_) if hole_end == Some(position) => break,
                Supplied::Removed(upto) => {
                    is_all_dense &= !segment.is_compacted || upto <= segment.log_start;
                    upto.clamp(next + 1, hole.upto)
                }
                Supplied::Lost(_) if next < segment.log_start => segment.log_start.min(hole.upto),
                Supplied::Lost(upto) => {
                    let upto = upto.clamp(next + 1, hole.upto);
                    let bytes = hole_end.map_or(u64::MAX, |end| end - hole.from.1).min(READ_BYTES_MAX as u64);
                    let bytes = usize::try_from(bytes).expect("limited above");
                    self.holes.push(hole.from.1..hole_end.unwrap_or(u64::MAX));
                    self.lost.push((next..upto, self.scanner.read_raw(hole.from.1, bytes).await?));
                    upto
                }
            };
            is_whole = false;
            epoch = self.put_placeholders(next..upto, epoch).await?;
            next = upto;
        }
        let is_original = is_whole
            && position > hole.from.1
            && (hole_end == Some(position) || is_all_dense && !segment.expected.has_offset_gaps);
        // If compaction has removed records from this log, a replica that still has them must not bring them back.
        let fits = is_original && (!segment.is_cleaned || hole_end == Some(position));
        let differs = !fits && (!is_all_dense || segment.is_cleaned && position > hole.from.1);
        if differs && (self.source.has_whole_log() || segment.is_cleaned && position > hole.from.1) {
            return Err(RepairError::NeedsWholeLog);
        }
        self.is_exact &= is_original && (hole.after.is_some() || hole_end.is_none_or(|end| end == position));
        // The lengths of the restored batches show where the file continues, even if a record's payload looks like a
        // batch.
        let resume = if is_original { Some(position) } else { hole_end };
        self.scanner.seek((next.max(hole.upto), resume.unwrap_or(position)));
        Ok(())
    }

    fn wanted(&self, hole: &Hole, next: Offset, epoch: LeaderEpoch) -> Wanted<'_> {
        let segment = &self.job.segment;
        let after = hole.after.map(|(epoch, _)| epoch);
        let anchor = match after {
            _ if segment.expected.epoch_at(next).is_some() && hole.upto <= segment.expected.epochs_upto => {
                None
            }
            // Two logs are equal up to a record that has the same offset and leader epoch in both.
            Some(after) => (after != hole.epoch_before).then_some((hole.upto, after)),
            None => (hole.epoch_before.0 >= 0).then_some((hole.from.0 - 1, hole.epoch_before)),
        };
        let is_first = segment.may_begin_earlier && self.writer.batch_bytes() == 0;
        let scan = Scan {
            next_offset: if is_first { 0 } else { next },
            epoch,
            epoch_max: after.unwrap_or(segment.expected.epoch_max),
            has_offset_gaps: true,
        };
        Wanted { offsets: next..hole.upto, anchor, scan, expected: &segment.expected }
    }

    /// Covers offsets with batches that have no records, one for each leader epoch. Returns the last epoch.
    async fn put_placeholders(
        &mut self,
        offsets: Range<Offset>,
        mut epoch: LeaderEpoch,
    ) -> Result<LeaderEpoch, RepairError> {
        let expected = &self.job.segment.expected;
        let mut from = offsets.start;
        while from < offsets.end {
            epoch = expected.epoch_at(from).unwrap_or(epoch.max(LeaderEpoch(0)));
            let starts = expected.epochs.entries().iter().map(|(_, start)| *start);
            let upto = starts.filter(|start| *start > from).fold(offsets.end, Offset::min);
            self.put(&placeholder(from..upto, epoch)).await?;
            from = self.writer.next_offset();
        }
        Ok(epoch)
    }
}

impl PartitionLog {
    /// Records that a read has found damage. Returns whether the damage was unknown before.
    pub(crate) fn note_damage(&mut self, error: &StorageError) -> bool {
        let StorageError::Corrupt { path, position } = error else { return false };
        let segment = self.segments.iter_mut().find(|segment| segment.path() == path && !segment.is_empty());
        segment.is_some_and(|segment| segment.damaged_at.replace(*position).is_none())
    }

    /// The damage of the oldest segment that needs a repair.
    #[must_use]
    pub(crate) fn damage(&self) -> Option<StorageError> {
        self.segments.iter().find_map(|segment| {
            segment
                .damaged_at
                .map(|position| StorageError::Corrupt { path: segment.path().to_owned(), position })
        })
    }

    /// Whether a segment needs a repair, other than the segments that wait for files.
    pub(crate) fn needs_repair(&self, is_waiting: &dyn Fn(&Path) -> bool) -> bool {
        self.segments.iter().any(|segment| segment.damaged_at.is_some() && !is_waiting(segment.path()))
    }

    /// Begins a new segment if the active segment is damaged, because only closed segments can be replaced.
    pub(crate) fn close_damaged_segment(&mut self, now_ms: i64) {
        if !self.is_truncating() && self.active().damaged_at.is_some() {
            let next = self.active().next;
            self.push_segment(next, now_ms);
        }
    }

    /// The repair of the oldest damaged segment that waits for no file. `None` while it is active, or some of its batches
    /// aren't durable.
    #[must_use]
    pub(crate) fn repair_job(&self, is_waiting: &dyn Fn(&Path) -> bool) -> Option<RepairJob> {
        let segment = self.closed_segments().find(|it| it.damaged_at.is_some() && !is_waiting(it.path()))?;
        let reader = SegmentReader::of(segment, self);
        let damaged = DamagedSegment {
            position: segment.damaged_at?,
            header: segment.header(),
            compacted_next: segment.compacted.map(|_| segment.next),
            durable: segment.read_end(),
            end: Some(segment.end),
            known_end: segment.end,
            expected: reader.expected(),
            log_start: self.log_start,
            may_have_holes: false,
            may_begin_earlier: false,
            is_compacted: self.is_compacted(),
            is_cleaned: segment.base < self.first_dirty,
        };
        Some(RepairJob::new(segment.source(&self.journal), damaged))
    }

    /// Reads valid batches from an offset on, although the log is damaged.
    pub(crate) fn salvage(
        &self,
        from: Offset,
    ) -> impl Future<Output = Result<Salvaged, StorageError>> + use<> {
        let (journal, segments) = (self.journal.clone(), self.segments.clone());
        async move { salvage(&journal, segments.iter(), from).await }
    }

    /// The offset ranges that this log has lost permanently, except those whose loss files the operator has removed.
    #[must_use]
    pub(crate) fn lost(&self) -> &[Range<Offset>] {
        &self.lost
    }

    pub(crate) fn note_lost(&mut self, lost: &[Range<Offset>]) {
        self.lost.retain(|offsets| !lost.contains(offsets));
        self.lost.extend_from_slice(lost);
    }
}

/// The result of reading a damaged log from some offset on, for the repair of another replica.
#[derive(Debug, PartialEq, Eq)]
pub enum Salvaged {
    Batches(Bytes),
    /// The records below this offset are damaged.
    Damaged(Offset),
    /// The log ends before the offset.
    Absent,
}

/// Reads batches from the segments of a log that is damaged itself. Replicas with damage in different places can then
/// repair each other.
///
/// # Errors
/// A file operation fails for another reason than damage.
pub(super) async fn salvage<'a>(
    journal: &Rc<Journal>,
    segments: impl Iterator<Item = &'a Segment>,
    from: Offset,
) -> Result<Salvaged, StorageError> {
    let segments: Vec<_> = segments.filter(|segment| segment.batch_bytes() > 0).collect();
    let later = segments.partition_point(|segment| segment.base <= from);
    let limit = segments.get(later).map_or(Offset::MAX, |segment| segment.base);
    let rest = if limit == Offset::MAX { Salvaged::Absent } else { Salvaged::Damaged(limit) };
    let Some(segment) = later.checked_sub(1).map(|index| segments[index]) else { return Ok(rest) };
    let mut source = segment.source(journal);
    let start = match source.find(&|it| it.offset <= from).await {
        Err(error) if is_unreadable(&error) => None,
        found => Some(found?),
    };
    if start.is_none() {
        source = source.without_index().await?;
    }
    let IndexEntry { offset, position, .. } = start.unwrap_or(IndexEntry::start(segment.base));
    let expected = Expected::anything(segment.may_have_offset_gaps(), limit);
    let mut scanner = SegmentScanner::new(Rc::new(source), (offset, position), segment.durable.end, expected);
    let mut batches = Vec::new();
    while batches.len() < READ_BYTES_MAX {
        match scanner.next().await? {
            Ok((meta, batch)) if meta.last_offset() >= from => batches.extend_from_slice(&batch),
            Ok(_) => {}
            Err(_) if !batches.is_empty() => break,
            Err(_) => match scanner.skip_damage(0, true).await? {
                Some(hole) if hole.upto > from => return Ok(Salvaged::Damaged(hole.upto)),
                Some(Hole { after: Some(_), .. }) => {}
                _ => return Ok(rest),
            },
        }
    }
    Ok(Salvaged::Batches(batches.into()))
}

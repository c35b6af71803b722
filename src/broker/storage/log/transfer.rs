//! Copies a log to another directory while it is in use (`ringlog_log::dirs` has the steps of a move).
//!
//! The copy has the same segments with the same bytes, all in their files, and gets the original's checkpoint. So it keeps
//! the producers and leader epochs that its remaining batches don't show. Each round brings it up to a snapshot of the
//! original. A segment that was deleted, truncated or rewritten meanwhile is a new segment, and is copied again.

use super::PartitionLog;
use super::append::Appender;
use super::checkpoint::CheckpointJob;
use super::contents::LogContents;
use super::loss::copy_readable;
use super::reader::SegmentReader;
use super::scanner::SegmentScanner;
use super::segment::{Segment, write_header};
use super::source::SegmentSource;
use super::status::Work;
use crate::files::{StorageError, remove_if_exists, write_at};
use crate::journal::Journal;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{File, Files, IoError, World, resize_work_memory};
use ringlog_log::checkpoint::{CHECKPOINTED_FILE_NAME, Checkpoint, SegmentInfo};
use ringlog_log::layout::{Layout, OffsetPosition, PAGE_BYTES, PageId};
use ringlog_log::rope::Rope;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName};
use ringlog_wire::batch::BatchMeta;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

const START: u64 = SEGMENT_HEADER_BYTES as u64;
/// The size of a read and of a write. Commits on both disks wait for them.
const STEP_BYTES: usize = 512 << 10;

/// What a log gets between its last snapshot and its replacement by the copy. The log itself takes it too, for its readers.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    start: Option<Offset>,
    /// Whole batches, with their offsets.
    batches: Vec<Bytes>,
}

impl Departure {
    pub(super) fn keep(&mut self, batches: Bytes) {
        self.batches.push(batches);
    }

    pub(super) fn start_at(&mut self, offset: Offset) {
        self.start = Some(offset);
    }

    /// Whether no other work is changing the segments, or is about to.
    pub(crate) fn may_begin(log: &PartitionLog) -> bool {
        // A follower's start offset may have passed its durable batches, and the checkpoint would then end inside the others.
        let changes = [Work::Compaction, Work::Repair, Work::Truncation, Work::Checkpoint];
        !changes.into_iter().any(|work| log.status.has(work))
            && log.segments.damage().is_none()
            && log.log_start <= log.durable
    }

    /// Begins the last step of a move. Returns the state that the copy has to reach, or `None` if the next commit has to come first.
    pub(crate) fn begin(
        log: &mut PartitionLog,
        contents: &dyn LogContents,
    ) -> Option<(Snapshot, Checkpoint)> {
        let mut departure = Departure::default();
        // Batches stay in memory until they are durable, so a log can also leave a full disk.
        for segment in log.segments.iter().filter(|it| !it.is_durable()) {
            let mut rope = Rope::at(segment.durable.end);
            log.journal.extend_from_memory(&segment.layout(), &mut rope, segment.end);
            // A batch may span two entries of the journal, and the first may have been written and left the cache.
            if rope.end() < segment.end {
                return None;
            }
            departure.keep(rope.slices(segment.durable.end, segment.end).concat().into());
        }

        log.departure = Some(Box::new(departure));
        Some((Snapshot::of(log), log.checkpoint(contents)))
    }

    /// Lets a log stay. Returns whether it was departing.
    pub(crate) fn cancel(log: &mut PartitionLog) -> bool {
        log.departure.take().is_some()
    }

    /// Gives a copy that was just opened what its original has got since the last snapshot.
    pub(crate) fn hand_over(original: &mut PartitionLog, log: &mut PartitionLog, now_ms: i64) {
        let Departure { start, batches } = *original.departure.take().expect("the original is departing");
        start.into_iter().for_each(|at| Appender::of(log).start_at(at, now_ms));
        for mut rest in batches {
            while let Some(meta) = BatchMeta::read(&rest) {
                Appender::of(log).append_copy(&rest.split_to(meta.bytes), &meta, now_ms);
            }
        }
        log.set_log_start(original.log_start);
        log.conf = original.conf.clone();
    }
}

/// The durable part of a segment.
struct Original {
    header: SegmentHeader,
    info: SegmentInfo,
    reader: SegmentReader,
    source: SegmentSource,
}

/// The durable part of a log.
pub(crate) struct Snapshot {
    segments: Vec<Original>,
    /// The small files beside the checkpoint: records of losses, and the note of a cut.
    notes: Vec<PathBuf>,
    files: Files,
}

/// Why a round has ended early.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The original can't be read. That is no damage if its segment has left the log meanwhile.
    Source(StorageError, Rc<RefCell<Layout>>),
    Target(StorageError),
    Interrupted,
}

impl From<IoError> for CopyError {
    fn from(error: IoError) -> Self {
        CopyError::Target(error.into())
    }
}

struct CopiedSegment {
    /// Identifies the original.
    origin: Rc<RefCell<Layout>>,
    name: SegmentName,
    layout: Layout,
    /// Where the next batch begins.
    place: OffsetPosition,
    /// The bytes from a block boundary up to `place`. The file may lack them.
    unwritten: Vec<u8>,
    is_flushed: bool,
}

/// The copy of a log. Nothing reads it before `finish`.
pub(crate) struct LogCopy {
    journal: Rc<Journal>,
    dir: PathBuf,
    key: TopicPartition,
    /// In the order of their offsets.
    segments: Vec<CopiedSegment>,
}

impl LogCopy {
    /// `dir` is an empty folder on the disk of `journal`.
    pub(crate) fn new(journal: &Rc<Journal>, dir: PathBuf, key: TopicPartition) -> Self {
        LogCopy { journal: journal.clone(), dir, key, segments: Vec::new() }
    }

    /// The size of the batches so far, and the offset after them.
    pub(crate) fn progress(&self) -> (u64, Offset) {
        let bytes = self.segments.iter().map(|it| it.place.1 - START).sum();
        (bytes, self.segments.last().map_or(0, |last| last.place.0))
    }

    fn position_of(&self, original: &Original) -> Result<usize, usize> {
        let at =
            self.segments.binary_search_by_key(&original.header.base_offset, |it| it.name.base_offset)?;
        if Rc::ptr_eq(&self.segments[at].origin, original.reader.layout()) { Ok(at) } else { Err(at) }
    }

    /// The bytes that the next round would copy.
    pub(crate) fn lag_bytes(&self, snapshot: &Snapshot) -> u64 {
        let copied = |it: &Original| self.position_of(it).map_or(START, |at| self.segments[at].place.1);
        snapshot.segments.iter().map(|it| it.info.end.saturating_sub(copied(it))).sum()
    }

    /// Makes the copy's segments equal to the snapshot's, durably. `pace` gets the bytes of each step and the offset after
    /// them, and returns whether to go on.
    pub(crate) async fn catch_up(
        &mut self,
        snapshot: Snapshot,
        (world, memory): (&World, &mut WorkMemory),
        pace: &impl AsyncFn(usize, Offset) -> bool,
    ) -> Result<(), CopyError> {
        let files = self.journal.files.clone();
        let kept: Vec<usize> = snapshot.segments.iter().filter_map(|it| self.position_of(it).ok()).collect();
        for at in (0..self.segments.len()).rev().filter(|at| kept.binary_search(at).is_err()) {
            let name = self.segments.remove(at).name;
            for name in [name.file_name(), SegmentName::index_file_name(name.base_offset)] {
                remove_if_exists(&files, &self.dir.join(name)).await?;
            }
        }
        for original in snapshot.segments {
            let at = match self.position_of(&original) {
                Ok(at) => at,
                Err(at) => {
                    self.segments.insert(at, CopiedSegment::create(&files, &self.dir, &original).await?);
                    at
                }
            };
            let copy = &mut self.segments[at];
            if copy.place.1 < original.info.end || !copy.is_flushed {
                let file = files.open(&self.dir.join(copy.name.file_name())).await?;
                copy.extend((&files, &file), &original, (world, memory), pace).await?;
                file.sync().await?;
                copy.write_pages(&self.journal, &self.dir, self.key).await?;
                copy.is_flushed = true;
            }
        }
        for path in snapshot.notes {
            // An operator may have removed the record of a loss.
            let original = snapshot.files.open(&path).await;
            let Some(name) = path.file_name().filter(|_| !matches!(original, Err(IoError::NotFound(_))))
            else {
                continue;
            };
            let copy = files.create(&self.dir.join(name)).await?;
            if let Ok(original) = original {
                copy_readable(&original, &files, &copy).await?;
            }
            copy.sync().await?;
        }
        Ok(())
    }

    /// Makes the copy a log of its own, durably. `checkpoint` is the original's, as of the last round's snapshot.
    pub(crate) async fn finish(&self, mut checkpoint: Checkpoint) -> Result<(), StorageError> {
        assert_eq!(checkpoint.segments.len(), self.segments.len(), "the copy has caught up");
        for (stored, copy) in checkpoint.segments.iter_mut().zip(&self.segments) {
            assert_eq!(stored.info.end, copy.place.1, "the copy has caught up");
            stored.layout = copy.layout.stored(stored.info.end);
        }
        // The journal may have fragments of an earlier log of the partition.
        checkpoint.generation = self.journal.streams.generation_after(Default::default());
        checkpoint.covered = self.journal.streams.settled();
        self.journal.files.create(&self.dir.join(CHECKPOINTED_FILE_NAME)).await?;
        CheckpointJob::of(&self.dir, self.key, &checkpoint).run(&self.journal.files).await
    }
}

impl CopiedSegment {
    async fn create(files: &Files, dir: &std::path::Path, original: &Original) -> Result<Self, IoError> {
        let SegmentHeader { base_offset, compacted, .. } = original.header;
        let name = SegmentName { base_offset, next_offset: compacted.map(|it| it.next_offset) };
        write_header(files, &files.create(&dir.join(name.file_name())).await?, &original.header).await?;
        let (origin, layout) = (original.reader.layout().clone(), Layout::new(base_offset));
        Ok(CopiedSegment {
            origin,
            name,
            layout,
            place: (base_offset, START),
            unwritten: Vec::new(),
            is_flushed: false,
        })
    }

    /// Verifies and writes the batches that the copy lacks.
    async fn extend(
        &mut self,
        (files, file): (&Files, &File),
        Original { reader, source, info, .. }: &Original,
        (world, memory): (&World, &mut WorkMemory),
        pace: &impl AsyncFn(usize, Offset) -> bool,
    ) -> Result<(), CopyError> {
        let unreadable = |error| CopyError::Source(error, reader.layout().clone());
        let mut scanner =
            SegmentScanner::new(Rc::new(source.clone()), self.place, info.end, reader.expected())
                .with_step(STEP_BYTES);
        let mut unpaced = 0;
        self.is_flushed = false;
        while !scanner.is_at_end() {
            resize_work_memory(world, memory, scanner.next_bytes().await.map_err(unreadable)?).await;
            let next = scanner.next().await.map_err(unreadable)?;
            let (meta, batch) = next.map_err(|_| unreadable(reader.corrupt(self.place.1)))?;
            // A segment that compaction wrote has no stored index.
            if self.name.next_offset.is_none() {
                self.layout.extend_in_file(scanner.place().1);
                self.layout.note_batch(&meta, self.place.1);
            }
            self.unwritten.extend_from_slice(&batch);
            (self.place, unpaced) = (scanner.place(), unpaced + batch.len());
            if unpaced >= STEP_BYTES {
                self.write(files, file).await?;
                memory.release();
                if !pace(std::mem::take(&mut unpaced), self.place.0).await {
                    return Err(CopyError::Interrupted);
                }
            }
        }
        self.write(files, file).await?;
        memory.release();
        if pace(unpaced, self.place.0).await { Ok(()) } else { Err(CopyError::Interrupted) }
    }

    /// Writes the batches so far. The last block is written again with the next batches.
    async fn write(&mut self, files: &Files, file: &File) -> Result<(), IoError> {
        let len = self.unwritten.len();
        write_at(files, file, self.place.1 - len as u64, &self.unwritten).await?;
        self.unwritten = self.unwritten[len - len % BLOCK_BYTES..].to_vec();
        Ok(())
    }

    /// Moves the entries of the index to its file, if they are too many for the checkpoint.
    async fn write_pages(
        &mut self,
        journal: &Journal,
        dir: &std::path::Path,
        key: TopicPartition,
    ) -> Result<(), IoError> {
        let (files, first, base_offset) = (&journal.files, self.layout.pages(), self.name.base_offset);
        let id = PageId { partition: key, base_offset, number: 0 };
        let mut stored = self.layout.stored(self.place.1);
        let pages = stored.page_out(id, self.place.1, journal.limits().inline_entries());
        if pages.is_empty() {
            return Ok(());
        }
        let path = dir.join(SegmentName::index_file_name(base_offset));
        let file = if first == 0 { files.create(&path).await? } else { files.open(&path).await? };
        write_at(files, &file, u64::from(first) * PAGE_BYTES as u64, &pages).await?;
        self.layout.note_paged(stored.pages, stored.paged_end);
        self.layout.forget(true, |_| false);
        file.sync().await
    }
}

impl Snapshot {
    pub(crate) fn of(log: &PartitionLog) -> Self {
        let original = |segment: &Segment| {
            let info = segment.stored()?.info;
            let SegmentInfo { next_offset, end, largest_timestamp, .. } = info;
            let compacted = segment.compacted.map(|read_end| CompactionSummary {
                next_offset,
                read_end,
                end,
                largest_timestamp,
            });
            let (reader, source) = (SegmentReader::of(segment, log), segment.source(&log.journal));
            Some(Original { header: SegmentHeader { compacted, ..segment.header() }, info, reader, source })
        };
        let losses = log.lost.files(&log.dir).into_iter();
        let notes = losses.chain(log.cut_epoch.map(|epoch| log.cut_note(epoch))).collect();
        Snapshot {
            segments: log.segments.iter().map_while(original).collect(),
            notes,
            files: log.journal.files.clone(),
        }
    }
}

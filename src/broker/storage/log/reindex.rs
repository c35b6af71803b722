//! Writes a new index file for a segment that has lost nothing else. No batch is copied.

use super::PartitionLog;
use super::scanner::read_header;
use super::segment::Segment;
use super::source::SegmentSource;
use super::status::{Claim, LogState, Work};
use crate::files::{is_unreadable, write_at};
use ringlog_base::Offset;
use ringlog_base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_io::{Files, IoError};
use ringlog_log::journal::{FileId, JournaledFragment};
use ringlog_log::layout::{Extent, IndexRebuild, Needed};
use ringlog_wire::batch::BatchMeta;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The extension of a new index file until it is complete.
pub(super) const REBUILT_EXTENSION: &str = "index.new";

/// The rebuild of one segment's index.
pub(crate) struct IndexJob {
    source: SegmentSource,
    rebuild: IndexRebuild,
    /// The claim keeps sorting from freeing the segment's fragments.
    _claim: Claim,
}

impl IndexJob {
    /// A job for each damaged segment whose index has pages, and whose extents have all their files. `is_wanted` chooses
    /// among the segments by their base offsets and paths.
    pub(crate) fn all(log: &PartitionLog, is_wanted: &dyn Fn(Offset, &Path) -> bool) -> Vec<Self> {
        let may_help = |it: &&Segment| {
            let layout = it.layout();
            it.damaged_at.is_some()
                && is_wanted(it.base, it.path())
                && layout.pages() > 0
                && layout.extents().iter().all(|extent| log.journal.has_files(extent.files()))
        };
        let job = |it: &Segment| IndexJob {
            source: it.source(&log.journal),
            rebuild: IndexRebuild::new(it.files.id(), &it.layout()),
            _claim: log.status.claim(Work::Repair),
        };
        log.segments.iter().filter(may_help).map(job).collect()
    }

    pub(crate) fn base_offset(&self) -> Offset {
        self.source.files().id().base_offset
    }

    pub(crate) fn needed(&self) -> Needed {
        self.rebuild.needed()
    }

    fn files(&self) -> &Files {
        &self.source.journal().files
    }

    fn path(&self) -> PathBuf {
        self.source.files().index().path().with_extension(REBUILT_EXTENSION)
    }

    /// Whether the index is damaged, and the segment has its own file if it needs one.
    pub(crate) async fn is_useful(&self) -> bool {
        let (id, needs_file) = (self.source.files().id(), self.source.files().layout().needs_file());
        let header = async { read_header(&self.source.file().await.ok()??).await.ok()? };
        self.source.check_index().await.is_err_and(|error| is_unreadable(&error))
            && (!needs_file
                || header
                    .await
                    .is_some_and(|it| (it.partition, it.base_offset) == (id.partition, id.base_offset)))
    }

    pub(crate) fn has_extent(&self, is_wanted: &dyn Fn(&Extent) -> bool) -> bool {
        self.source.files().layout().extents().iter().any(is_wanted)
    }

    /// The job has to advance between this call and `note_fragment`.
    pub(crate) fn move_to(&mut self, fragment: &JournaledFragment) {
        self.rebuild.move_to(fragment);
    }

    pub(crate) fn note_fragment(&mut self, fragment: &JournaledFragment) {
        self.rebuild.note_fragment(fragment);
    }

    pub(crate) fn end_file(&mut self, id: FileId) {
        self.rebuild.end_file(id);
    }

    /// Writes the pages that are due, and makes one read for the headers that are needed from the segment's file. Returns
    /// the size of the read, or `None` if no header is needed.
    pub(crate) async fn advance(&mut self) -> Result<Option<usize>, IoError> {
        if let Some((position, pages)) = self.rebuild.take_pages() {
            // Thousands of jobs may run at a time, so none keeps its new file open.
            let (files, path) = (self.files(), self.path());
            let file = if position == 0 { files.create(&path).await? } else { files.open(&path).await? };
            write_at(files, &file, position, &pages).await?;
        }
        let Needed::Header(from) = self.needed() else { return Ok(None) };
        let next_extent =
            self.source.files().layout().extents().iter().map(|it| it.positions.start).find(|it| *it > from);
        let len = next_extent.and_then(|it| usize::try_from(it - from).ok()).unwrap_or(usize::MAX);
        let missing = || IoError::NotFound(self.source.files().data().path().to_owned());
        let file = self.source.file().await?.ok_or_else(missing)?;
        let gate = self.source.journal().read_gate.clone();
        let len = len.min(gate.bytes_max().clamp(BLOCK_BYTES, READ_BYTES_MAX));
        let _admitted = gate.admit(len).await;
        let bytes = file.read(from, len).await?;
        self.rebuild.note_header(BatchMeta::read(&bytes));
        while let Needed::Header(at) = self.needed()
            && let Some(rest) = usize::try_from(at - from).ok().and_then(|at| bytes.get(at..))
            && rest.len() >= BATCH_HEADER_BYTES
        {
            self.rebuild.note_header(BatchMeta::read(rest));
        }
        Ok(Some(len))
    }

    /// Durably replaces the old index file.
    pub(crate) async fn rename_into_place(&self) -> Result<(), IoError> {
        self.files().open(&self.path()).await?.sync().await?;
        self.files().rename(&self.path(), self.source.files().index().path()).await?;
        self.files().sync_dir(self.source.files().dir()).await
    }

    pub(crate) async fn give_up(self) {
        // Errors don't matter, because recovery removes the file too.
        let _ = self.files().remove(&self.path()).await;
    }

    /// The index of a job's segment, unless the segment was replaced or is about to change.
    fn segment_in(&self, log: &PartitionLog) -> Option<usize> {
        let index = log.segments.binary_search_by_key(&self.base_offset(), |it| it.base).ok()?;
        let is_same = Rc::ptr_eq(&log.segments[index].files, self.source.files());
        (is_same && log.state() == LogState::Online && !log.is_truncating()).then_some(index)
    }

    /// Whether the job's segment gets no further pages, and no other task works on it. `None` if the job has to end.
    pub(crate) fn is_settled_in(&self, log: &PartitionLog) -> Option<bool> {
        let index = self.segment_in(log).filter(|index| index + 1 < log.segments.len())?;
        let is_busy =
            [Work::Compaction, Work::Sort, Work::Checkpoint].into_iter().any(|it| log.status.has(it));
        Some(!is_busy && log.checkpointed.durable >= log.segments[index].next)
    }

    /// Keeps the segment in the log while its index is replaced. `None` if the new index doesn't fit.
    pub(crate) fn begin_replacing(&self, log: &PartitionLog) -> Option<Claim> {
        self.rebuild.apply_to(&log.segments[self.segment_in(log)?].layout())?;
        Some(log.status.claim(Work::Replacement))
    }

    /// Lets readers use the new index. Reads in progress keep their own view of the old pages.
    pub(crate) fn end_replacing(&self, log: &mut PartitionLog, _claim: Claim) -> Option<()> {
        assert!(!log.status.has(Work::Checkpoint), "the next checkpoint that ends counts the new pages");
        let segment = log.segments.iter_mut().find(|it| Rc::ptr_eq(&it.files, self.source.files()))?;
        let layout = self.rebuild.apply_to(&segment.layout())?;
        (segment.files, segment.damaged_at) = (segment.files.reopened(&log.dir, layout), None);
        log.checkpointed.has_old_pages = true;
        Some(())
    }
}

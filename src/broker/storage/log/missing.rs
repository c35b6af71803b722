//! Tells the bytes of a segment whose file is missing from the bytes that are damaged
//! (`docs/internals/design/disks.md`).

use super::PartitionLog;
use super::segment::Segment;
use crate::files::{Awaited, MissingFile, size_at};
use crate::read_errors::is_unreadable;
use crate::source::{ByteSource, SegmentSource};
use ringlog_base::SortedMap;
use ringlog_base::limits::{READ_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use ringlog_log::layout::Span;
use ringlog_log::segment::SegmentHeader;
use std::ops::Range;
use std::path::Path;

/// A missing file, and the positions of a segment between which the file had bytes.
pub(super) type Gap = (MissingFile, Range<u64>);

/// The size that a segment's file needs for the bytes below `end` that aren't in the journal.
fn needed_size(source: &SegmentSource, mut end: u64) -> u64 {
    let layout = source.files().layout();
    while let Some(span) = layout.span_at(end - 1) {
        end = span.positions.start;
    }
    if end > SEGMENT_HEADER_BYTES as u64 { end } else { 0 }
}

/// Whether a segment's file is absent, or ends before its sorted bytes below `end`.
pub(super) async fn is_file_short(source: &SegmentSource, end: u64) -> Result<bool, IoError> {
    let needed = needed_size(source, end);
    Ok(needed > 0
        && match source.file().await? {
            Some(file) => file.size().await? < needed,
            None => true,
        })
}

/// Finds the missing files of a segment that is known to reach `end`. Closes the descriptors of short files that were
/// replaced, so that later reads get all bytes which this function has found present.
pub(super) async fn find_gaps(
    source: &SegmentSource,
    end: u64,
    compacted_path: Option<&Path>,
) -> Result<Vec<Gap>, IoError> {
    let (own, mut gaps) = (source.files().data(), Vec::new());
    let size = size_at(&source.journal().files, own.path()).await?;
    if let Some(open) = own.if_open()
        && open.size().await? < size
    {
        own.close();
    }
    let size_min = needed_size(source, end);
    if size < size_min {
        let compacted_path = compacted_path.filter(|_| size == 0).map(Path::to_owned);
        let awaited = Awaited::Size { bytes_min: size_min, compacted_path };
        gaps.push((MissingFile { path: own.path().to_owned(), awaited }, size..size_min));
    }
    let (journal, spans) = (source.journal(), source.files().layout().spans().to_vec());
    for span in spans {
        for (id, (size_min, positions)) in files_of(source, &span).await? {
            let path = journal.path(JournalName::Data(id));
            if size_at(&journal.files, &path).await? < size_min {
                gaps.push((MissingFile::short(path, size_min), positions));
            } else {
                journal.close_for_reads(id);
            }
        }
    }
    Ok(gaps)
}

/// The files with the pieces of a span, each with the size that it needs and the positions of its pieces.
async fn files_of(
    source: &SegmentSource,
    span: &Span,
) -> Result<SortedMap<FileId, (u64, Range<u64>)>, IoError> {
    let mut files = SortedMap::new();
    for at in span.positions.clone().step_by(READ_BYTES_MAX) {
        let pieces = match source.pieces(at..span.positions.end.min(at + READ_BYTES_MAX as u64)).await {
            // Without the index, each file of the span may have any piece.
            Err(error) if is_unreadable(&error) => {
                let (first, last) = span.files().into_inner();
                let ids = (first.number..=last.number).map(|number| first.chain.file(number));
                return Ok(ids.map(|id| (id, (1, span.positions.clone()))).collect());
            }
            pieces => pieces?,
        };
        for (piece, end) in pieces.iter().filter_map(|it| Some((it, it.extent?.end()))) {
            let (size, positions) = files.entry(end.file).or_insert((0, piece.position..piece.end()));
            (*size, positions.end) = (u64::from(end.position), piece.end());
        }
    }
    Ok(files)
}

impl PartitionLog {
    /// Whether the segment with this file still needs a repair.
    pub(crate) fn is_damaged_at(&self, path: &Path) -> bool {
        self.segments.iter().any(|it| it.damaged_at.is_some() && it.path() == path)
    }

    pub(crate) fn has_segment_at(&self, path: &Path) -> bool {
        self.segments.iter().any(|it| it.path() == path)
    }

    /// Lets a damaged segment use the compacted file that was missing at the start. Returns false if the header is
    /// another segment's. The segment stays damaged until a repair has verified the file.
    pub(crate) fn adopt_compacted(&mut self, header: &SegmentHeader) -> bool {
        let Some(summary) = header.compacted.filter(|_| header.partition == self.key) else { return false };
        let fits = |it: &&mut Segment| {
            (it.base, it.next, it.end) == (header.base_offset, summary.next_offset, summary.end)
        };
        let Some(segment) = self.segments.iter_mut().find(fits) else { return false };
        *segment = Segment { damaged_at: Some(0), ..Segment::from_compaction(&self.dir, header, summary) };
        true
    }
}

//! Tells the bytes of a segment whose file is missing from the bytes that are damaged
//! (`docs/internals/design/disks.md`).

use super::source::{ByteSource, SegmentSource};
use crate::files::{Awaited, MissingFile, is_unreadable, size_at};
use ringlog_base::SortedMap;
use ringlog_base::limits::{READ_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use ringlog_log::layout::Extent;
use std::ops::Range;
use std::path::Path;

/// A missing file, and the positions of a segment between which the file had bytes.
pub(super) type Gap = (MissingFile, Range<u64>);

/// The size that a segment's file needs for the bytes below `end` that aren't in the journal.
fn needed_size(source: &SegmentSource, mut end: u64) -> u64 {
    let layout = source.files().layout();
    while let Some(extent) = layout.extent_at(end - 1) {
        end = extent.positions.start;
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
    let (journal, extents) = (source.journal(), source.files().layout().extents().to_vec());
    for extent in extents {
        for (id, (size_min, positions)) in files_of(source, &extent).await? {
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

/// The files with the fragments of an extent, each with the size that it needs and the positions of its fragments.
async fn files_of(
    source: &SegmentSource,
    extent: &Extent,
) -> Result<SortedMap<FileId, (u64, Range<u64>)>, IoError> {
    let mut files = SortedMap::new();
    for at in extent.positions.clone().step_by(READ_BYTES_MAX) {
        let fragments = match source.fragments(at..extent.positions.end.min(at + READ_BYTES_MAX as u64)).await
        {
            // Without the index, each file of the extent may have any fragment.
            Err(error) if is_unreadable(&error) => {
                let (first, last) = extent.files().into_inner();
                let ids = (first.number..=last.number).map(|number| first.chain.file(number));
                return Ok(ids.map(|id| (id, (1, extent.positions.clone()))).collect());
            }
            fragments => fragments?,
        };
        for (fragment, end) in fragments.iter().filter_map(|it| Some((it, it.location?.end()))) {
            let (size, positions) = files.entry(end.file).or_insert((0, fragment.position..fragment.end()));
            (*size, positions.end) = (u64::from(end.position), fragment.end());
        }
    }
    Ok(files)
}

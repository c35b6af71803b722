//! Reads what is valid in a damaged log, for the repair of another replica.

use super::PartitionLog;
use super::scanner::{Expected, Hole, SegmentScanner};
use super::segment::Segment;
use super::source::ByteSource;
use crate::files::{StorageError, is_unreadable};
use crate::journal::Journal;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_log::layout::IndexEntry;
use std::rc::Rc;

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

/// Reads valid batches from an offset on, although the log is damaged.
pub(crate) fn salvage_open(
    log: &PartitionLog,
    from: Offset,
) -> impl Future<Output = Result<Salvaged, StorageError>> + use<> {
    let (journal, segments) = (log.journal.clone(), log.segments.clone());
    async move { salvage(&journal, segments.iter(), from).await }
}

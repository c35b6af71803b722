//! Reads the batches around a loss, so that `MarkerSearch` can tell which transaction markers were among them.

use super::loss::LostRange;
use super::scanner::{Expected, SegmentScanner};
use super::segment::Segment;
use super::source::{SegmentFiles, SegmentSource};
use crate::files::StorageError;
use crate::journal::Journal;
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_log::lost_markers::{MarkerSearch, Markers};
use ringlog_wire::batch::EndMarker;
use std::rc::Rc;

/// Segments are read on each side of a damaged segment until they have this size. No transaction pauses for that long.
const NEIGHBOUR_BYTES: u64 = 1 << 30;

/// The durable part of a segment. It keeps no file open, because a repair may wait for days.
#[derive(Clone)]
struct Neighbour {
    files: Rc<SegmentFiles>,
    end: u64,
    expected: Expected,
}

/// The segments before and after a damaged segment, each in the order of the log.
#[derive(Clone, Default)]
pub(super) struct Neighbours([Vec<Neighbour>; 2]);

fn expected(segment: &Segment) -> Expected {
    Expected::anything(segment.may_have_offset_gaps(), segment.next)
}

/// Takes segments, the nearest first.
fn nearest<'a>(segments: impl Iterator<Item = &'a Segment>) -> Vec<Neighbour> {
    let mut bytes = 0;
    let near = segments.filter(|it| it.has_durable()).take_while(|it| {
        bytes += it.batch_bytes();
        bytes - it.batch_bytes() < NEIGHBOUR_BYTES
    });
    let neighbour = |it: &Segment| Neighbour {
        files: it.files.reopened(it.files.dir(), it.layout().clone()),
        end: it.durable.end,
        expected: expected(it),
    };
    near.map(neighbour).collect()
}

impl Neighbours {
    pub(super) fn of<'a>(
        segments: impl DoubleEndedIterator<Item = &'a Segment> + Clone,
        base: Offset,
    ) -> Self {
        let mut before = nearest(segments.clone().rev().filter(|it| it.base < base));
        before.reverse();
        Neighbours([before, nearest(segments.filter(|it| it.base > base))])
    }

    /// `repaired` has placeholders for the `lost` ranges.
    pub(super) async fn find_markers(
        &self,
        journal: &Rc<Journal>,
        mut search: MarkerSearch<'_>,
        repaired: &Segment,
        lost: &[LostRange],
    ) -> Result<Markers, StorageError> {
        for it in &self.0[0] {
            it.read(journal, &mut search).await?;
        }
        let start = (repaired.base, SEGMENT_HEADER_BYTES as u64);
        let mut scanner =
            SegmentScanner::new(Rc::new(repaired.source(journal)), start, repaired.end, expected(repaired));
        let mut lost = lost.iter().peekable();
        while !scanner.is_at_end() {
            let corrupt = |_| StorageError::Corrupt { path: repaired.path().to_owned(), position: 0 };
            let (meta, batch) = scanner.next().await?.map_err(corrupt)?;
            while let Some(it) = lost.next_if(|it| it.offsets.start <= meta.base_offset) {
                search.note_lost(it.offsets.clone(), &it.first_bytes, it.size);
            }
            search.note_batch(&meta, EndMarker::read(&batch));
        }
        for it in &self.0[1] {
            it.read(journal, &mut search).await?;
        }
        Ok(search.finish())
    }
}

impl Neighbour {
    /// Steps over damage, which gets a repair of its own.
    async fn read(&self, journal: &Rc<Journal>, search: &mut MarkerSearch<'_>) -> Result<(), StorageError> {
        let source =
            SegmentSource::new(journal, self.files.reopened(self.files.dir(), self.files.layout().clone()));
        let start = (self.files.id().base_offset, SEGMENT_HEADER_BYTES as u64);
        let mut scanner = SegmentScanner::new(Rc::new(source), start, self.end, self.expected.clone());
        while !scanner.is_at_end() {
            match scanner.next().await? {
                Ok((meta, batch)) => search.note_batch(&meta, EndMarker::read(&batch)),
                Err(_) if scanner.skip_damage(0, true).await?.is_some_and(|it| it.after.is_some()) => {}
                Err(_) => break,
            }
        }
        Ok(())
    }
}

//! Finds the segments of a log that isn't open, and the places of their bytes: from its checkpoint, from the fragments that
//! follow the checkpoint in the journal, and from its files. Batches are read only if the checkpoint is lost, and no
//! file is changed.

use super::scanner::read_header;
use super::segment::Segment;
use crate::files::{StorageError, read_checkpoint};
use crate::journal::{Journal, search};
use bytes::Bytes;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{Offset, Permit, SortedMap, TopicPartition};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::{CHECKPOINTED_FILE_NAME, Checkpoint, Receipt, StoredSegment};
use ringlog_log::journal::{JournaledFragment, JournaledLog, JournaledSegment};
use ringlog_log::layout::Extent;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName};
use std::path::Path;
use std::rc::Rc;

const START: u64 = SEGMENT_HEADER_BYTES as u64;

/// The suffix of an empty marker file whose name records how far the log was durable. The file exists while the log
/// isn't open, and the journal may forget its newest fragments.
const DURABLE_SUFFIX: &str = ".durable";

pub(super) fn parse_durable_note(name: &str) -> Option<Offset> {
    name.strip_suffix(DURABLE_SUFFIX)?.parse().ok()
}

/// Persists how far a log was durable. A restart would otherwise mistake damage at its end for a torn write.
pub(super) async fn write_durable_note(files: &Files, dir: &Path, durable: Offset) -> Result<(), IoError> {
    files.create(&dir.join(format!("{durable}{DURABLE_SUFFIX}"))).await?;
    files.sync_dir(dir).await
}

/// The state of the file of a segment that the checkpoint doesn't cover to its end.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FoundFile {
    pub(super) size: u64,
    /// `None` if the header is missing or damaged.
    pub(super) header: Option<SegmentHeader>,
}

/// A segment as it was found.
pub(super) struct FoundSegment {
    /// It ends where its checkpoint does. Its layout goes on to the last byte that the journal or the file has.
    pub(super) segment: Segment,
    /// The fragments that follow the checkpoint.
    pub(super) fragments: Vec<JournaledFragment>,
    /// Whether the checkpoint covers the segment up to the start of the next segment.
    pub(super) is_covered: bool,
    /// `None` if the file is missing, or wasn't examined.
    pub(super) file: Option<FoundFile>,
}

/// A log as it was found.
pub(super) struct FoundLog {
    /// An empty checkpoint stands in if the log has none.
    pub(super) checkpoint: Checkpoint,
    /// The checkpoint is missing, damaged, or older than its receipt.
    pub(super) has_lost_checkpoint: bool,
    receipt: Option<Receipt>,
    /// The file names in the log's directory, sorted.
    pub(super) names: Vec<String>,
    pub(super) segments: Vec<FoundSegment>,
    /// The files of segments that were replaced, deleted or truncated.
    pub(super) leftovers: Vec<String>,
    /// Everything below this offset was durable. The checkpoint's offset may be lower.
    pub(super) durable: Offset,
    /// The next log that has lost its checkpoint waits until this log's fragments have left the memory.
    search_turn: Option<Permit>,
}

/// The log to find.
#[derive(Clone, Copy)]
pub(crate) struct LogPlace<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) key: TopicPartition,
    /// What the start has found of the partition in the journal.
    pub(crate) journaled: Option<&'a JournaledLog>,
    /// The previous process has stopped cleanly, and has written the checkpoint of every log that has records.
    pub(crate) was_clean: bool,
    /// The time by the wall clock, for segments whose creation time is lost.
    pub(crate) now_ms: i64,
}

impl FoundLog {
    /// Reads the checkpoint. The segments follow with `with_segments`.
    pub(super) async fn begin(
        journal: &Journal,
        place: LogPlace<'_>,
        names: Vec<String>,
    ) -> Result<Self, StorageError> {
        let has_files = || names.iter().any(|name| SegmentName::parse(name).is_some());
        // A directory that was set aside has an extension, and the receipt is its successor's.
        let receipt = journal.receipts.of(place.key).filter(|_| place.dir.extension().is_none());
        let must_exist = receipt.is_some()
            || names.iter().any(|name| name == CHECKPOINTED_FILE_NAME)
            || (place.was_clean && has_files());
        let (checkpoint, has_lost_checkpoint) =
            match read_checkpoint(&journal.files, place.dir, place.key).await {
                Ok(Some(checkpoint)) if Some(checkpoint.receipt()) < receipt => (Checkpoint::default(), true),
                Ok(Some(checkpoint)) => (checkpoint, false),
                Ok(None) => (Checkpoint::default(), must_exist),
                Err(error) if error.is_damage() => (Checkpoint::default(), true),
                Err(error) => return Err(error),
            };
        let durable =
            names.iter().filter_map(|name| parse_durable_note(name)).fold(checkpoint.durable, Offset::max);
        Ok(FoundLog {
            checkpoint,
            has_lost_checkpoint,
            receipt,
            names,
            segments: Vec::new(),
            leftovers: Vec::new(),
            durable,
            search_turn: None,
        })
    }

    pub(super) async fn with_segments(
        mut self,
        journal: &Rc<Journal>,
        place: LogPlace<'_>,
    ) -> Result<Self, StorageError> {
        let journaled = if self.has_lost_checkpoint {
            let (log, turn) = search(journal, place.dir, place.key).await?;
            self.search_turn = Some(turn);
            self.checkpoint.generation = log.newest_generation().unwrap_or_default();
            if let Some(receipt) = self.receipt.filter(|it| it.generation >= self.checkpoint.generation) {
                (self.checkpoint.generation, self.durable) =
                    (receipt.generation, self.durable.max(receipt.durable));
            }
            self.remaining_segments(&log)
        } else {
            place.journaled.map(|log| log.since(&self.checkpoint)).unwrap_or_default()
        };
        self.durable = journaled.iter().map(|segment| segment.next).fold(self.durable, Offset::max);
        let mut journaled: SortedMap<_, _> =
            journaled.into_iter().map(|it| (it.header.base_offset, it)).collect();
        let names = self.checkpoint.segment_names(&self.names, journaled.keys().copied(), self.durable);
        self.leftovers = self.files_outside(&names);
        for (index, name) in names.iter().enumerate() {
            let (base, next_base) = (name.base_offset, names.get(index + 1).map(|next| next.base_offset));
            let header = SegmentHeader::plain(place.key, base, place.now_ms);
            let stored = self.checkpoint.segment(base);
            let found = match (name.next_offset, stored) {
                (Some(next_offset), _) => {
                    self.find_compacted(journal, place.dir, &header, next_offset).await?
                }
                (None, Some(stored)) if Some(stored.info.next_offset) == next_base => {
                    let segment = Segment::from_checkpoint(place.dir, &header, stored);
                    FoundSegment { segment, fragments: Vec::new(), is_covered: true, file: None }
                }
                (None, _) => {
                    let journaled = journaled.remove(&base);
                    let segment = match stored {
                        Some(stored) => Segment::from_checkpoint(place.dir, &header, stored),
                        None => Segment::new(place.dir, journaled.as_ref().map_or(&header, |it| &it.header)),
                    };
                    self.find_end(journal, segment, journaled.map(|it| it.fragments).unwrap_or_default())
                        .await?
                }
            };
            self.segments.push(found);
        }
        self.release_replaced(journal, &names, &journaled);
        Ok(self)
    }

    /// Has the old batches of segments erased that a compaction or a repair has replaced since the checkpoint. No extent
    /// names these batches any more. `unused` has the fragments that no segment has taken.
    fn release_replaced(
        &self,
        journal: &Journal,
        names: &[SegmentName],
        unused: &SortedMap<Offset, JournaledSegment>,
    ) {
        let is_kept = |stored: &&StoredSegment| has_name(names, SegmentName::plain(stored.info.base_offset));
        let replaced = self.checkpoint.segments.iter().filter(|it| !is_kept(it));
        replaced.flat_map(|it| &it.layout.extents).for_each(|extent| journal.released.add(extent));
        journal
            .released
            .add_files(unused.values().flat_map(|it| &it.fragments).map(|it| it.location.address.file));
    }

    /// The segments that a log still has, of all whose fragments a search of the journal has found.
    fn remaining_segments(&self, log: &JournaledLog) -> Vec<JournaledSegment> {
        let mut segments = log.segments(|_| true);
        // Segments that were deleted have left some of their fragments, among the fragments of other logs.
        let has_file =
            |it: &JournaledSegment| self.has(&SegmentName::plain(it.header.base_offset).file_name());
        let first_file =
            self.names.iter().find_map(|name| SegmentName::parse(name)).map(|name| name.base_offset);
        let is_whole = |it: &JournaledSegment| {
            it.fragments
                .iter()
                .try_fold(START, |at, fragment| (fragment.position == at).then(|| fragment.end()))
                .is_some()
        };
        let kept = segments
            .iter()
            .position(|it| has_file(it) || first_file.is_some_and(|first| first < it.header.base_offset));
        let mut first = kept.unwrap_or(segments.len());
        let mut next = first_file.or(segments.get(first).map(|it| it.header.base_offset));
        while let Some(it) = first.checked_sub(1).map(|earlier| &segments[earlier])
            && next.is_none_or(|next| is_whole(it) && it.next == next)
        {
            (first, next) = (first - 1, Some(it.header.base_offset));
        }
        segments.drain(..first);
        segments
    }

    fn has(&self, name: &str) -> bool {
        self.names.binary_search_by(|other| other.as_str().cmp(name)).is_ok()
    }

    /// The files of segments other than `names`, which must be in order.
    fn files_outside(&self, names: &[SegmentName]) -> Vec<String> {
        let has = |name| has_name(names, name);
        let is_used = |name: &str| match (SegmentName::parse(name), SegmentName::parse_index(name)) {
            (Some(name), _) => has(name),
            (_, Some(base)) => self.checkpoint.segment(base).is_some() && has(SegmentName::plain(base)),
            _ => true,
        };
        self.names.iter().filter(|name| !is_used(name)).cloned().collect()
    }

    /// Opens a segment that compaction or a repair wrote. It was complete and durable before it got its name.
    async fn find_compacted(
        &self,
        journal: &Rc<Journal>,
        dir: &Path,
        plain: &SegmentHeader,
        next_offset: Offset,
    ) -> Result<FoundSegment, IoError> {
        let stored = self
            .checkpoint
            .segment(plain.base_offset)
            .map(|it| it.info)
            .filter(|it| it.next_offset == next_offset);
        let (end, largest_timestamp) = stored.map_or((START, i64::MIN), |it| (it.end, it.largest_timestamp));
        let guess = CompactionSummary { next_offset, read_end: next_offset, end, largest_timestamp };
        let segment = Segment { damaged_at: Some(0), ..Segment::from_compaction(dir, plain, guess) };
        let file = examine(journal, &segment).await?;
        let fits = |(header, compacted): &(SegmentHeader, CompactionSummary)| {
            (header.partition, header.base_offset, compacted.next_offset)
                == (plain.partition, plain.base_offset, next_offset)
                && (plain.base_offset..=next_offset).contains(&compacted.read_end)
                && compacted.end >= START
        };
        let sound = file.and_then(|file| file.header).and_then(|it| Some((it, it.compacted?))).filter(fits);
        let is_covered =
            if sound.is_some() { next_offset <= self.checkpoint.durable } else { stored.is_some() };
        let segment =
            sound.map_or(segment, |(header, compacted)| Segment::from_compaction(dir, &header, compacted));
        Ok(FoundSegment { segment, fragments: Vec::new(), is_covered, file })
    }

    /// Extends the layout of a segment by its fragments, and by what its file has between them and after them.
    async fn find_end(
        &self,
        journal: &Rc<Journal>,
        mut segment: Segment,
        mut fragments: Vec<JournaledFragment>,
    ) -> Result<FoundSegment, IoError> {
        let has_name = self.has(&SegmentName::plain(segment.base).file_name());
        let file = if has_name { examine(journal, &segment).await? } else { None };
        let own = file
            .and_then(|file| file.header)
            .filter(|it| (it.partition, it.base_offset) == (segment.header().partition, segment.base));
        if let Some(own) = own.filter(|_| segment.is_empty() && fragments.is_empty()) {
            (segment.created_ms, segment.has_offset_gaps) = (own.created_ms, own.has_offset_gaps);
        }
        if self.has_lost_checkpoint && own.is_some() {
            drop_replaced(journal, &segment, &mut fragments).await?;
        }
        let mut layout = segment.layout_mut();
        fragments.retain(|fragment| {
            let follows = layout.is_stored() && fragment.position >= layout.end();
            if follows {
                layout.extend_in_file(fragment.position);
                layout.push_beyond(fragment.location, |files| journal.has_files(files));
            }
            follows
        });
        if let Some(file) =
            file.filter(|file| !self.checkpoint.is_truncating && (own.is_some() || file.header.is_none()))
        {
            layout.extend_in_file(file.size);
        }
        drop(layout);
        Ok(FoundSegment { segment, fragments, is_covered: false, file })
    }

    /// Whether a segment lacks a file that it needs, in its directory or in the journal. A file of the journal may be
    /// gone if the segment's own file has taken its place.
    pub(super) async fn lacks_file(&self, journal: &Rc<Journal>, segment: &Segment) -> Result<bool, IoError> {
        let is_listed =
            |path: &Path| path.file_name().and_then(|name| name.to_str()).is_some_and(|name| self.has(name));
        if !segment.needed_paths().all(is_listed) {
            return Ok(true);
        }
        let is_incomplete = |extent: &&Extent| !journal.has_files(extent.files());
        let end = segment.layout().extents().iter().rfind(is_incomplete).map(|extent| extent.positions.end);
        match end {
            Some(end) => Ok(examine(journal, segment).await?.is_none_or(|file| file.size < end)),
            None => Ok(false),
        }
    }
}

/// `names` must be in order.
fn has_name(names: &[SegmentName], name: SegmentName) -> bool {
    names.binary_search_by_key(&name.base_offset, |it| it.base_offset).is_ok_and(|at| names[at] == name)
}

/// Drops the fragments for which a segment's file has other bytes. They were truncated, and their successors were sorted.
async fn drop_replaced(
    journal: &Rc<Journal>,
    segment: &Segment,
    fragments: &mut Vec<JournaledFragment>,
) -> Result<(), IoError> {
    let Some(file) = segment.source(journal).file().await? else { return Ok(()) };
    for fragment in std::mem::take(fragments) {
        let sorted = file.read(fragment.position, fragment.location.len as usize).await.unwrap_or_default();
        // The file has zeros where nothing was sorted.
        let differs =
            |bytes: &Bytes| bytes.iter().zip(&sorted).any(|(own, other)| *other != 0 && own != other);
        if sorted.iter().all(|byte| *byte == 0)
            || !journal.read_fragments(&[fragment.location]).await?.0.iter().flatten().any(differs)
        {
            fragments.push(fragment);
        }
    }
    Ok(())
}

async fn examine(journal: &Rc<Journal>, segment: &Segment) -> Result<Option<FoundFile>, IoError> {
    match segment.source(journal).file().await? {
        Some(file) => Ok(Some(FoundFile { size: file.size().await?, header: read_header(&file).await? })),
        None => Ok(None),
    }
}

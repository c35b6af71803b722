//! Goes through the batches of one log, in its segment files and in the journal.
//!
//! The rules are those of recovery: below the offset that was durable, anything but a valid batch is damage. Above it,
//! the log ends at the first invalid batch, whose write was interrupted.

use super::directory::list_folder;
use super::journal::{Journal, Journals};
use ringlog_base::limits::{BATCH_HEADER_BYTES, FRAME_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint};
use ringlog_log::damage::parse_loss_file_name;
use ringlog_log::journal::JournaledSegment;
use ringlog_log::scan::{Scan, ScanStop};
use ringlog_log::segment::{SegmentHeader, SegmentName, split_superseded};
use ringlog_wire::batch::BatchMeta;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// Minimum size of a read.
const WINDOW_BYTES: usize = 1 << 20;

/// The position of a segment's first batch.
const FIRST_BATCH: u64 = SEGMENT_HEADER_BYTES as u64;

/// Takes a valid batch, and returns whether to go on.
pub(super) type Each<'a> = &'a mut dyn FnMut(&BatchMeta, &[u8]) -> bool;

/// What reading a log has shown.
#[derive(Debug, Default)]
pub(super) struct LogFacts {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) segments: usize,
    /// The size of all batches, and of those bytes that the next start would read from the journal.
    pub(super) bytes: u64,
    pub(super) journal_bytes: u64,
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

pub(super) struct LogReader<'a> {
    dir: PathBuf,
    key: TopicPartition,
    names: Vec<String>,
    checkpoint: Checkpoint,
    /// The segments with bytes in a journal, oldest first.
    unsorted: Vec<(&'a Journal, JournaledSegment)>,
    /// Everything below this offset was durable.
    durable: Offset,
    facts: LogFacts,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(dir: PathBuf, key: TopicPartition, journals: &'a Journals, was_clean: bool) -> Self {
        let mut facts = LogFacts::default();
        let names =
            list_folder(&dir).map_err(|error| facts.problems.push(format!("{}: {error}", dir.display())));
        let names = names.unwrap_or_default();
        let stored = std::fs::read(dir.join(CHECKPOINT_FILE_NAME));
        // A clean stop writes the checkpoint of every log that has records.
        let is_expected = names
            .iter()
            .any(|name| name == CHECKPOINT_FILE_NAME || was_clean && SegmentName::parse(name).is_some());
        let crc = stored.as_deref().map_or(0, Checkpoint::crc_of);
        let checkpoint = stored.ok().and_then(|bytes| Checkpoint::decode(bytes.into()).ok());
        if checkpoint.is_none() && is_expected {
            facts
                .problems
                .push(format!("{} is damaged or missing", dir.join(CHECKPOINT_FILE_NAME).display()));
        }
        if journals.have_lost(key) || names.iter().any(|name| name == "lost-records") {
            facts.problems.push("the journal has lost records of this partition".to_owned());
        }
        for lost in names.iter().filter_map(|name| parse_loss_file_name(name)) {
            facts.notes.push(format!(
                "the offsets {} to {} were lost by earlier damage",
                lost.start,
                lost.end - 1
            ));
        }
        let mut checkpoint = checkpoint.unwrap_or_default();
        let noted = names.iter().filter_map(|name| name.strip_suffix(".durable")?.parse().ok());
        let (mut durable, mut unsorted) = (noted.fold(checkpoint.durable, Offset::max), Vec::new());
        for (journal, log) in journals.of(key) {
            if let Some(summary) = log.summary.as_ref().filter(|summary| summary.checkpoint_crc == crc) {
                checkpoint = Checkpoint::decode(summary.checkpoint.clone()).unwrap_or(checkpoint);
                durable = durable.max(summary.durable).max(checkpoint.durable);
            }
            let valid = log.valid_part(journal.id, checkpoint.first_entry, &checkpoint.cuts);
            durable = valid.end.map_or(durable, |(_, next)| durable.max(next));
            unsorted.extend(valid.segments.into_iter().map(|segment| (journal, segment)));
        }
        LogReader { dir, key, names, checkpoint, unsorted, durable, facts }
    }

    pub(super) fn log_start(&self) -> Offset {
        self.checkpoint.log_start
    }

    /// The segments of the log, without those that retention or compaction has replaced.
    fn segments(&self) -> Vec<SegmentName> {
        let mut names: Vec<_> = self.names.iter().filter_map(|name| SegmentName::parse(name)).collect();
        names.extend(self.unsorted.iter().map(|(_, segment)| SegmentName::plain(segment.header.base_offset)));
        let (mut names, _) = split_superseded(names);
        names.dedup();
        let deleted = names.windows(2).take_while(|pair| pair[1].base_offset <= self.log_start()).count();
        // The segment after the deleted ones has no file while it is empty, but the checkpoint lists it.
        let bases = self.checkpoint.segments.iter().map(|segment| segment.base_offset);
        let oldest = bases.filter(|base| *base <= self.log_start()).max().unwrap_or(Offset::MIN);
        names
            .drain(deleted..)
            .filter(|name| name.next_offset.is_some() || name.base_offset >= oldest)
            .collect()
    }

    /// Calls `each` with the batches from offset `from` on, and perhaps with earlier ones. What the checkpoint says
    /// about the batches below `from` is trusted. The facts are incomplete if `each` has ended the reading.
    pub(super) fn read(mut self, from: Offset, each: Each<'_>) -> LogFacts {
        let names = self.segments();
        // Without a checkpoint, the first segment says where the log starts.
        let first =
            names.first().map(|first| first.base_offset).filter(|_| self.checkpoint == Checkpoint::default());
        self.facts.start = first.filter(|_| !self.facts.problems.is_empty()).unwrap_or(self.log_start());
        self.facts.end = self.facts.start;
        for (index, name) in names.iter().enumerate() {
            if name.base_offset > self.facts.end && !self.note_gap(name.base_offset) {
                break;
            }
            let limit = names.get(index + 1).map_or(Offset::MAX, |next| next.base_offset);
            let mut segment = self.open(*name, limit, from);
            let goes_on = self.read_segment(&mut segment, each);
            let size = segment.position.saturating_sub(FIRST_BATCH);
            self.facts.segments += 1;
            self.facts.bytes += size;
            self.facts.journal_bytes += segment.source.journal_bytes(segment.position);
            self.facts.end = self.facts.end.max(segment.scan.next_offset);
            if !goes_on {
                return self.facts;
            }
        }
        self.note_gap(self.durable);
        self.facts
    }

    /// Reports the offsets between the end so far and `upto` as missing, if they were durable. Returns whether they were.
    fn note_gap(&mut self, upto: Offset) -> bool {
        let (from, upto) = (self.facts.end, upto.min(self.durable));
        if from < upto {
            self.facts.problems.push(format!(
                "the offsets {from} to {} are missing in {}",
                upto - 1,
                self.dir.display()
            ));
        }
        from < upto
    }

    /// Opens a segment, and skips what is known to be below offset `from`. The next segment begins at `limit`.
    fn open(&mut self, name: SegmentName, limit: Offset, from: Offset) -> SegmentScan<'a> {
        let (base, path) = (name.base_offset, self.dir.join(name.file_name()));
        let is_plain = name.next_offset.is_none();
        let unsorted =
            self.unsorted.iter().find(|(_, it)| is_plain && it.header.base_offset == base).cloned();
        let known = self.checkpoint.segment(base).filter(|_| is_plain);
        let file = File::open(&path).ok();
        let mut block = [0; SEGMENT_HEADER_BYTES];
        let header = match &unsorted {
            Some((_, it)) if it.placement.sorted <= FIRST_BATCH => Some(it.header),
            _ => file
                .as_ref()
                .and_then(|file| file.read_exact_at(&mut block, 0).ok())
                .and_then(|()| SegmentHeader::decode(&block)),
        };
        let header = header.filter(|header| (header.partition, header.base_offset) == (self.key, base));
        if header.is_none() && self.durable > base {
            self.facts
                .problems
                .push(format!("{}: the file is missing, or its header is damaged", path.display()));
        }
        let compacted = header.and_then(|header| header.compacted);
        let end = match (&unsorted, compacted) {
            (Some((_, it)), _) => it.placement.end().max(known.map_or(0, |known| known.end)),
            (None, Some(compacted)) => compacted.end,
            (None, None) => file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |it| it.len()),
        };
        let read_end = compacted.map(|compacted| compacted.read_end);
        let skipped = known.map(|known| (known.end, known.next_offset)).or(read_end.map(|next| (end, next)));
        let (position, next_offset) =
            skipped.filter(|(_, next)| *next <= from).unwrap_or((FIRST_BATCH, base));
        let has_offset_gaps = !is_plain
            || header.is_none_or(|it| it.has_offset_gaps)
            || known.is_some_and(|it| it.has_offset_gaps);
        SegmentScan {
            source: Source { file, unsorted, end, window: Vec::new(), start: 0 },
            scan: Scan {
                next_offset,
                epoch: LeaderEpoch(-1),
                epoch_max: LeaderEpoch(i32::MAX),
                has_offset_gaps,
            },
            path,
            position,
            limit: read_end.unwrap_or(limit),
            covered: name.next_offset,
        }
    }

    /// Reads the batches of a segment, and skips damage. Returns false if `each` has ended the reading.
    fn read_segment(&mut self, segment: &mut SegmentScan<'_>, each: Each<'_>) -> bool {
        while segment.scan.next_offset < segment.limit {
            let (next, position) = (segment.scan.next_offset, segment.position);
            let stop = match segment.take() {
                Ok((meta, batch)) if each(&meta, batch) => continue,
                Ok(_) => return false,
                Err(stop) => stop,
            };
            let durable = self.durable.min(segment.limit);
            if next >= durable {
                if stop == ScanStop::Invalid {
                    let note = format!(
                        "the last write was interrupted; the next start cuts it off at offset {next}"
                    );
                    self.facts.notes.push(note);
                }
                break;
            }
            let found = segment.skip_damage(durable);
            let upto = found.unwrap_or(durable);
            let source = &segment.source;
            let in_journal = if source.journal_bytes(position + 1) > source.journal_bytes(position) {
                " (in the journal)"
            } else {
                ""
            };
            let place = format!("byte {position} of {}{in_journal}", segment.path.display());
            self.facts
                .problems
                .push(format!("the offsets {next} to {} are damaged or missing, at {place}", upto - 1));
            segment.scan.next_offset = upto;
            if found.is_none() {
                break;
            }
        }
        segment.scan.next_offset = segment.covered.unwrap_or(segment.scan.next_offset);
        true
    }
}

/// A position in a segment, and what the next batch there must be like.
struct SegmentScan<'a> {
    path: PathBuf,
    source: Source<'a>,
    position: u64,
    scan: Scan,
    /// The segment has no batches from this offset on.
    limit: Offset,
    /// Where the next segment begins, if compaction has written this one.
    covered: Option<Offset>,
}

impl SegmentScan<'_> {
    /// The next batch, if it is valid.
    fn take(&mut self) -> Result<(BatchMeta, &[u8]), ScanStop> {
        let claimed =
            BatchMeta::read(self.source.bytes(self.position, BATCH_HEADER_BYTES)).map(|meta| meta.bytes);
        // Compression by the broker can make a batch somewhat larger than its request.
        let len = claimed.filter(|len| *len <= 2 * FRAME_BYTES_MAX).unwrap_or(BATCH_HEADER_BYTES);
        let bytes = self.source.bytes(self.position, len);
        let meta = self.scan.take(bytes, true)?;
        self.position += meta.bytes as u64;
        Ok((meta, bytes))
    }

    /// Moves on to the next valid batch below offset `upto`, and returns its base offset.
    fn skip_damage(&mut self, upto: Offset) -> Option<Offset> {
        let (damaged_at, expected) = (self.position, self.scan);
        // The epoch of the last batch isn't covered by its checksum, so it may be what is damaged.
        let tolerant = Scan { has_offset_gaps: true, epoch: LeaderEpoch(-1), ..expected };
        for position in damaged_at + 1..self.source.end {
            let meta = BatchMeta::read(self.source.bytes(position, BATCH_HEADER_BYTES));
            let Some(meta) =
                meta.filter(|it| it.magic == 2 && (expected.next_offset + 1..upto).contains(&it.base_offset))
            else {
                continue;
            };
            (self.position, self.scan) = (position, tolerant);
            if self.take().is_ok() {
                (self.position, self.scan) =
                    (position, Scan { has_offset_gaps: expected.has_offset_gaps, ..tolerant });
                return Some(meta.base_offset);
            }
        }
        (self.position, self.scan) = (damaged_at, expected);
        None
    }
}

/// The bytes of a segment, wherever they are.
struct Source<'a> {
    file: Option<File>,
    unsorted: Option<(&'a Journal, JournaledSegment)>,
    end: u64,
    /// The bytes from position `start` on.
    window: Vec<u8>,
    start: u64,
}

impl Source<'_> {
    /// The number of bytes below a position that come from the journal.
    fn journal_bytes(&self, upto: u64) -> u64 {
        self.unsorted
            .as_ref()
            .map_or(0, |(_, it)| upto.min(it.placement.end()).saturating_sub(it.placement.sorted))
    }

    /// `len` bytes from a position on, or fewer at the end. Bytes that can't be read are zeros, which no batch is.
    fn bytes(&mut self, position: u64, len: usize) -> &[u8] {
        let left = usize::try_from(self.end.saturating_sub(position)).unwrap_or(usize::MAX);
        let len = len.min(left);
        if position < self.start || position + len as u64 > self.start + self.window.len() as u64 {
            (self.window, self.start) = (vec![0; len.max(WINDOW_BYTES).min(left)], position);
            self.fill();
        }
        &self.window[index(position - self.start)..][..len]
    }

    fn fill(&mut self) {
        let (start, end) = (self.start, self.start + self.window.len() as u64);
        if let Some(file) = &self.file
            && file
                .read_exact_at(&mut self.window, start)
                .is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof)
        {
            // One bad sector fails the whole read.
            for (block, position) in
                self.window.chunks_mut(SEGMENT_HEADER_BYTES).zip((start..).step_by(SEGMENT_HEADER_BYTES))
            {
                let _ = file.read_exact_at(block, position);
            }
        }
        let Some((journal, segment)) = &self.unsorted else { return };
        for extent in segment.placement.extents(start, end) {
            let into = &mut self.window[index(extent.position - start)..][..extent.len];
            if journal.read_at(into, extent.address).is_err() {
                into.fill(0);
            }
        }
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("a window is small")
}

//! Goes through the batches of one log, in its segment files and in the journal.
//!
//! The rules are those of recovery: below the offset that was durable, anything but a valid batch is damage. Above it,
//! the log ends at the first invalid batch, whose write was interrupted.

use super::directory::list_folder;
use super::journal::{Journal, read_at};
use super::source::{Locations, Source};
use ringlog_base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, FRAME_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, CHECKPOINTED_FILE_NAME, Checkpoint};
use ringlog_log::damage::parse_loss_file_name;
use ringlog_log::journal::JournaledSegment;
use ringlog_log::layout::{PageId, StoredLayout};
use ringlog_log::scan::{Scan, ScanStop};
use ringlog_log::segment::{SegmentHeader, SegmentName};
use ringlog_wire::batch::BatchMeta;
use std::fs::File;
use std::path::PathBuf;

/// The position of a segment's first batch.
const FIRST_BATCH: u64 = SEGMENT_HEADER_BYTES as u64;

/// A block, and the rest of a batch header that begins in it.
static ZEROS: [u8; BLOCK_BYTES + BATCH_HEADER_BYTES] = [0; _];

/// Takes a valid batch, and returns whether to go on.
pub(super) type Each<'a> = &'a mut dyn FnMut(&BatchMeta, &[u8]) -> bool;

/// What reading a log has shown.
#[derive(Debug, Default)]
pub(super) struct LogFacts {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) segments: usize,
    /// The size of all batches, and of those bytes that are in the journal.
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
    journal: &'a Journal,
    /// What the journal has after the checkpoint, oldest first.
    journaled: Vec<JournaledSegment>,
    /// Everything below this offset was durable.
    durable: Offset,
    facts: LogFacts,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(dir: PathBuf, key: TopicPartition, journal: &'a Journal) -> Self {
        let mut facts = LogFacts::default();
        let names =
            list_folder(&dir).map_err(|error| facts.problems.push(format!("{}: {error}", dir.display())));
        let names = names.unwrap_or_default();
        let (path, log) = (dir.join(CHECKPOINT_FILE_NAME), journal.of(key));
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        let stored = std::fs::read(&path).ok().and_then(|bytes| Checkpoint::decode(bytes.into(), key).ok());
        let receipt = journal.receipts.get(&key).copied().filter(|_| dir.extension().is_none());
        let checkpoint = match stored.filter(|it| Some(it.receipt()) >= receipt) {
            None if has(CHECKPOINT_FILE_NAME) || has(CHECKPOINTED_FILE_NAME) || receipt.is_some() => {
                facts.problems.push(format!("{} is damaged, stale or missing", path.display()));
                let generation = log.and_then(|log| log.newest_generation()).unwrap_or_default();
                Checkpoint { generation, ..Checkpoint::default() }
            }
            stored => stored.unwrap_or_default(),
        };
        if names.iter().any(|name| name.starts_with("lost-records"))
            || journal.losses_of(key).any(|end| !checkpoint.covers(end))
        {
            facts.problems.push("the journal has lost records of this partition".to_owned());
        }
        for lost in names.iter().filter_map(|name| parse_loss_file_name(name)) {
            facts.notes.push(match lost.is_empty() {
                true => format!("earlier damage may have taken records from offset {} on", lost.start),
                false => {
                    format!("the offsets {} to {} were lost by earlier damage", lost.start, lost.end - 1)
                }
            });
        }
        let journaled = log.map(|log| log.since(&checkpoint)).unwrap_or_default();
        let noted = names.iter().filter_map(|name| name.strip_suffix(".durable")?.parse().ok());
        let durable =
            noted.chain(journaled.last().map(|last| last.next)).fold(checkpoint.durable, Offset::max);
        LogReader { dir, key, names, checkpoint, journal, journaled, durable, facts }
    }

    pub(super) fn log_start(&self) -> Offset {
        self.checkpoint.log_start
    }

    /// Calls `each` with the batches from offset `from` on, and perhaps with earlier ones. What the checkpoint says
    /// about the batches below `from` is trusted. The facts are incomplete if `each` has ended the reading.
    pub(super) fn read(mut self, from: Offset, each: Each<'_>) -> LogFacts {
        let journaled = self.journaled.iter().map(|it| it.header.base_offset);
        let names = self.checkpoint.segment_names(&self.names, journaled, self.durable);
        // Without a checkpoint, the first segment says where the log starts.
        let first = names.first().map(|first| first.base_offset).filter(|_| self.checkpoint.durable == 0);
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
            self.facts.journal_bytes += segment.source.locations.journal_bytes(0..segment.position);
            self.facts.problems.extend(segment.source.problems());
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
        let journaled = self.journaled.iter().find(|it| is_plain && it.header.base_offset == base);
        let stored = self.checkpoint.segment(base).filter(|_| is_plain);
        let (known, fragments) = (stored.map(|it| it.info), journaled.map_or(&[][..], |it| &it.fragments));
        let locations = Locations::new(
            self.dir.join(SegmentName::index_file_name(base)),
            PageId { partition: self.key, base_offset: base, number: 0 },
            stored.map_or(&StoredLayout::default(), |it| &it.layout),
            fragments,
        );
        let known_end = fragments.last().map(|last| last.end()).or(known.map(|known| known.end));
        let file = File::open(&path).ok();
        let header =
            file.as_ref().and_then(|file| SegmentHeader::decode(&read_at(file, 0, SEGMENT_HEADER_BYTES)?));
        let header = header.filter(|header| (header.partition, header.base_offset) == (self.key, base));
        let needs_file = known_end.is_none_or(|end| locations.journal_bytes(0..end) + FIRST_BATCH < end);
        if header.is_none() && needs_file && self.durable > base {
            let problem = format!("{}: the file is missing, or its header is damaged", path.display());
            self.facts.problems.push(problem);
        }
        let compacted = header.and_then(|header| header.compacted);
        // During a truncation, the file may still have batches after the segment's end.
        let size =
            file.as_ref().and_then(|file| file.metadata().ok()).filter(|_| !self.checkpoint.is_truncating);
        let end = compacted.map(|it| it.end).or(known_end.max(size.map(|it| it.len()))).unwrap_or(0);
        let read_end = compacted.map(|compacted| compacted.read_end);
        let skipped = known.map(|known| (known.end, known.next_offset)).or(read_end.map(|next| (end, next)));
        let (position, next_offset) =
            skipped.filter(|(_, next)| *next <= from).unwrap_or((FIRST_BATCH, base));
        let said = [header, journaled.map(|it| it.header)].map(|header| header.map(|it| it.has_offset_gaps));
        let said = said.into_iter().chain([known.map(|it| it.has_offset_gaps)]).max().flatten();
        let has_offset_gaps = !is_plain || said.unwrap_or(true);
        SegmentScan {
            source: Source::new(self.journal, file, locations, end),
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
            let is_journaled = segment.source.locations.journal_bytes(position..position + 1) > 0;
            let in_journal = if is_journaled { " (in the journal)" } else { "" };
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
        let mut positions = damaged_at + 1..self.source.end;
        while let Some(position) = positions.next() {
            // A missing file reads as zeros, and may be large. No header lies wholly in zeros.
            if position % BLOCK_BYTES as u64 == 0 && self.source.bytes(position, ZEROS.len()) == ZEROS {
                positions.start = position + BLOCK_BYTES as u64;
                continue;
            }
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

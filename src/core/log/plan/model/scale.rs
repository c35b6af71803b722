//! A shard with 10 TB in batches of 16 KiB, which all stay in the journal. Its past is computed, because 600 million
//! appends would take too long. From there on each batch goes through the real layouts and planners.

use super::shard::{CACHE_BYTES, PAGE_ENTRY_BYTES, RECORD_BYTES};
use super::{GIB, MIB, UNLIMITED};
use crate::checkpoint::{Checkpoint, SegmentInfo, StoredSegment};
use crate::journal::*;
use crate::layout::{Extent, IndexEntry, Layout, Location, PAGE_BYTES, Page, PageId, StoredLayout};
use crate::plan::*;
use crate::segment::SegmentHeader;
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

const BATCH_BYTES: u64 = 16 << 10;
const BATCHES_PER_SEGMENT: u64 = GIB / BATCH_BYTES;
const FILE_BYTES: u64 = 256 * MIB;
const BATCHES_PER_FILE: u64 = FILE_BYTES / BATCH_BYTES;
const BATCHES_PER_SECOND: u64 = 8192;
const START: u64 = ringlog_base::limits::SEGMENT_HEADER_BYTES as u64;
const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };

/// Estimates for the structures of the storage engine, which this package can't name.
///
/// A segment: `Segment` (140, in a `VecDeque` that may be half empty), `SegmentFiles` (190), its two paths (2 x 130),
/// `CachedRanges` (100), the `Rc<RefCell>` around its layout (24), and 16 for each of seven allocations.
const SEGMENT_BYTES: usize = 2 * 140 + 190 + 2 * 130 + 100 + 24 + 7 * 16;
/// A file: `ChainFile` (80) and a deadline (20) in trees that are half full, and what `survey` and `plan` keep (64).
const FILE_STATE_BYTES: usize = 2 * (80 + 20) + 64;
/// A log: `StoredLog` in its tree, with its path, status, holds and epochs. Producers have a pool of their own.
const LOG_BYTES: usize = 1500;

/// The address of the shard's batch with this number. The logs get their batches in turn.
fn address(number: u64) -> Address {
    let file = ChainId { run: 1, shard: 0, stream: 1 }.file((number / BATCHES_PER_FILE) as u32);
    file.at((number % BATCHES_PER_FILE * BATCH_BYTES) as u32)
}

fn location(number: u64) -> Location {
    Location { address: address(number), len: BATCH_BYTES as u32, crc: number as u32 }
}

/// The entry of a segment's batch with this index. A batch has 16 records.
fn entry(index: u64, number: u64) -> IndexEntry {
    let (offset, timestamp_before) =
        (number.cast_signed() * 16, 1_800_000_000_000 + number.cast_signed() / 8);
    let (position, location) = (START + index * BATCH_BYTES, Some(location(number)));
    IndexEntry { position, offset, timestamp_before, begins_batch: true, location }
}

/// A segment with this many batches, from the shard's batch `first` on. The last `inline` entries have no page.
fn segment(first: u64, batches: u64, logs: u64, inline: u64) -> StoredSegment {
    let (number, paged) = (|index| first + index * logs, batches.saturating_sub(inline));
    let (last, end) = (entry(batches - 1, number(batches - 1)), START + batches * BATCH_BYTES);
    let extent = Extent {
        positions: START..end,
        addresses: address(first)..last.location.unwrap().end(),
        fragments: batches,
    };
    let layout = StoredLayout {
        extents: vec![extent],
        pages: paged.div_ceil(100) as u32,
        paged_end: if paged > 0 { START + paged * BATCH_BYTES } else { 0 },
        entries: (paged..batches).map(|index| entry(index, number(index))).collect(),
    };
    let (base_offset, time) = (entry(0, first).offset, last.timestamp_before);
    let (next_offset, largest_timestamp, created_ms) = (last.offset + 16, time, time);
    let info =
        SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps: false };
    StoredSegment { info, layout }
}

#[derive(Debug, Default)]
struct Measured {
    files: usize,
    segments: usize,
    /// The sizes of all checkpoints.
    checkpoint_bytes: usize,
    /// The memory of the entries of uncovered fragments at its peak, and of all that grows with the records.
    uncovered_bytes: usize,
    growing_bytes: usize,
    /// The most batches that a start would have replayed.
    replayed: u64,
    pass: Duration,
}

struct LargeShard {
    limits: Limits,
    batches: u64,
    /// The extents of the closed segments.
    extents: Vec<Extent>,
    /// Each log's active segment, and the number of its first uncovered batch.
    active: Vec<(Layout, Option<u64>)>,
    measured: Measured,
}

impl LargeShard {
    /// How many entries a closed segment keeps in its checkpoint, and in memory, depends on where the last checkpoint
    /// before its end was. Every possible number is taken in turn, although most segments have none.
    fn new(bytes: u64, logs: u64) -> Self {
        let (limits, each) = (Limits::new(UNLIMITED, CACHE_BYTES, 2 * bytes), bytes / BATCH_BYTES / logs);
        let (mut extents, mut active, mut it) = (Vec::new(), Vec::new(), Measured::default());
        for log in 0..logs {
            let stored = |index: u64| {
                let (first, inline) =
                    (index * BATCHES_PER_SEGMENT, (log + index) % (limits.inline_entries() as u64 + 1));
                segment(first * logs + log, BATCHES_PER_SEGMENT.min(each - first), logs, inline)
            };
            let segments = (0..each.div_ceil(BATCHES_PER_SEGMENT)).map(stored).collect();
            let checkpoint = Checkpoint { segments, ..Checkpoint::default() };
            it.checkpoint_bytes += checkpoint.encode(KEY).len();
            it.segments += checkpoint.segments.len();
            let restore = |it: &StoredSegment| Layout::restore(0, it.info.end, 0, &it.layout);
            let mut layouts: Vec<Layout> = checkpoint.segments.iter().map(restore).collect();
            active.extend(layouts.pop().map(|last| (last, None)));
            it.growing_bytes += layouts.iter().map(Layout::memory_bytes).sum::<usize>();
            extents.extend(layouts.iter().flat_map(Layout::extents).cloned());
        }
        it.files = (each * logs / BATCHES_PER_FILE) as usize;
        // A `Vec` has room for four extents, and a pass copies them into one that may be half empty.
        let extents_bytes = 4 * size_of::<Extent>() + 2 * size_of::<(Extent, bool)>();
        it.growing_bytes += it.segments * (SEGMENT_BYTES + size_of::<Layout>() + extents_bytes)
            + it.files * (FILE_STATE_BYTES + 2 * size_of::<JournalFile>() + size_of::<FileUse>())
            + active.len() * LOG_BYTES;
        LargeShard { limits, batches: each * logs, extents, active, measured: it }
    }

    fn oldest(&self) -> u64 {
        self.active.iter().filter_map(|(_, first)| *first).min().unwrap_or(self.batches)
    }

    /// Appends for a second, and writes the checkpoints that are due.
    fn step(&mut self, planner: &mut CheckpointPlanner, run_start: u64) {
        let logs = self.active.len() as u64;
        for number in self.batches..self.batches + BATCHES_PER_SECOND {
            let (layout, first) = &mut self.active[(number % logs) as usize];
            layout.push(location(number));
            first.get_or_insert(number);
        }
        self.batches += BATCHES_PER_SECOND;
        let memory = self.active.iter().map(|(layout, _)| layout.memory_bytes()).sum();
        self.measured.uncovered_bytes = self.measured.uncovered_bytes.max(memory);
        self.measured.replayed = self.measured.replayed.max(self.batches - self.oldest());
        let aging = self.active.iter().enumerate().filter_map(|(log, it)| Some((it.1? - run_start, log)));
        for log in planner.due(&self.limits, self.batches - run_start, aging.collect()) {
            // Only the count of pages matters here, and encoding them would take most of the test's time.
            let (layout, first) = &mut self.active[log];
            layout.note_paged(layout.pages() + 1, layout.end());
            layout.forget(true, |_| false);
            *first = None;
        }
    }

    fn plan(&mut self) -> SpacePlan {
        let (oldest, last) = (address(self.oldest()), address(self.batches - 1));
        let file = |number| {
            let id = last.chain().file(number);
            let (state, end) = match id {
                _ if id == last.file => (FileState::Open(Duration::ZERO), last.position + BATCH_BYTES as u32),
                _ if id >= oldest.file => (FileState::Replayed(0), FILE_BYTES as u32),
                _ => (FileState::Covered, FILE_BYTES as u32),
            };
            JournalFile { id, state, end, freed: 0, bytes: FILE_BYTES, erase_by_ms: None, others: None }
        };
        let files: Vec<JournalFile> = (0..=last.file.number).map(file).collect();
        let extents = self.extents.iter().chain(self.active.iter().flat_map(|(layout, _)| layout.extents()));

        let situation = Situation { free_bytes: 1000 * GIB, may_sort: true, ..Situation::default() };
        #[expect(clippy::disallowed_methods, reason = "the time is only shown")]
        let began = std::time::Instant::now();
        let uses = survey(&files, extents.map(|extent| (extent, true)));
        let plan = SpacePlanner::default().plan(&self.limits, &situation, &files, &uses);
        self.measured.pass = began.elapsed();
        plan
    }
}

fn measure(bytes: u64, logs: u64) -> Measured {
    let (mut shard, mut planner) = (LargeShard::new(bytes, logs), CheckpointPlanner::default());
    let run_start = shard.batches;
    while shard.batches < run_start + shard.limits.replay_fragments * 3 / 2 {
        shard.step(&mut planner, run_start);
    }
    let plan = shard.plan();
    assert_eq!(
        plan,
        SpacePlan { space: plan.space, free_pause: plan.free_pause, ..SpacePlan::default() },
        "there is nothing to do"
    );
    assert!(plan.space.live_bytes.abs_diff(shard.batches * BATCH_BYTES) < MIB, "{plan:?}");
    let it = shard.measured;
    println!(
        "{} GB in {logs} logs: {it:?}, a start reads {} MB",
        bytes / 1_000_000_000,
        it.replayed * RECORD_BYTES / 1_000_000
    );
    assert!(it.replayed <= shard.limits.replay_fragments, "{it:?}");
    assert!(it.uncovered_bytes <= Limits::index_bytes(CACHE_BYTES), "{it:?}");
    it
}

#[test]
fn ten_terabytes_fit_into_the_memory_and_a_start_replays_no_more_for_them() {
    for logs in [100, 2000] {
        let (small, large) = (measure(10_000_000_000, logs), measure(10_000_000_000_000, logs));
        assert!(large.replayed <= small.replayed, "{large:?}");
        // No pool counts what grows with the records. It would fit into the cache's share beside the uncovered entries.
        assert!(large.uncovered_bytes + large.growing_bytes <= CACHE_BYTES, "{large:?}");
        // A start also reads each checkpoint, and these do grow with the number of segments.
        assert!(large.checkpoint_bytes <= 500 * large.segments, "{large:?}");
    }
}

#[test]
fn the_model_counts_no_less_than_the_formats_take() {
    let size = |segments| Checkpoint { segments, ..Checkpoint::default() }.encode(KEY).len();
    let [paged, inline] = [0, 32]
        .map(|inline| size(vec![segment(1 << 29, BATCHES_PER_SEGMENT, 2000, inline)]) - size(Vec::new()));
    println!("a segment takes {paged} bytes of a checkpoint, and up to {inline} with entries");
    assert!(paged <= 100);

    let entries: Vec<IndexEntry> = (0..10_000).map(|index| entry(index, index * 100)).collect();
    let pages = Page::encode_all(PageId { partition: KEY, base_offset: 0, number: 0 }, &entries, GIB);
    assert!(pages.len() - PAGE_BYTES <= entries.len() * PAGE_ENTRY_BYTES as usize, "{}", pages.len());

    // An entry of 60 batches for as many logs.
    let batch = BatchBuilder::new(Codec::None, 0).record(0, None, Some(&[0; 16_000])).build();
    let part =
        Part { segment: SegmentHeader::plain(KEY, 0, 0), generation: Generation(0), position: 0, next: None };
    let fragment =
        Fragment { part: 0, begins_batch: true, ends_batch: true, len: batch.len() as u32, crc: 0 };
    let (parts, fragments, previous) = (vec![part; 60], vec![fragment; 60], vec![KEY; 60]);
    let (mut entry, mut index) = ([vec![0; ENTRY_HEADER_BYTES], batch.repeat(64)].concat(), Vec::new());
    let header = EntryHeader { journal: 0, address: address(0), durable: address(0) };
    Directory { parts, fragments, previous, ..Directory::default() }.seal(header, &mut entry, &mut index);
    assert!(index.len() <= 60 * RECORD_BYTES as usize, "{}", index.len());
}

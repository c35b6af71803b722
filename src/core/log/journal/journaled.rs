//! What a restart has found of one log in the journal.

use super::{Address, BatchHead, ENTRY_HEADER_BYTES, FoundEntry, Part};
use crate::checkpoint::Checkpoint;
use crate::layout::Location;
use crate::segment::SegmentHeader;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{Offset, Order, SortedMap, TopicPartition};

/// Tells the batches that a log has now from those that it had before a truncation, and from those of an earlier log
/// of the same partition. Later generations are greater. A log without a checkpoint has generation 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

impl Generation {
    /// The generation before all that a run of the broker gives out.
    #[must_use]
    pub fn before_run(run: u32) -> Self {
        Generation(u64::from(run) << 32)
    }
}

/// A fragment of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledFragment {
    /// The position in the segment.
    pub position: u64,
    pub location: Location,
    pub ends_batch: bool,
    /// The fragment is known not to match its CRC.
    pub is_damaged: bool,
    /// The head of the batch that the fragment begins, if it begins one and the head is known.
    pub head: Option<BatchHead>,
}

impl JournaledFragment {
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.location.len)
    }
}

impl FoundEntry {
    /// The fragments in the order of their addresses, each with its part.
    pub fn fragments(&self) -> impl Iterator<Item = (&Part, JournaledFragment)> {
        let FoundEntry { header, directory, heads, damaged, .. } = self;
        let mut positions: Vec<u64> = directory.parts.iter().map(|part| part.position).collect();
        let mut address = header.address.plus(ENTRY_HEADER_BYTES);
        directory.fragments.iter().zip(heads).enumerate().map(move |(index, (fragment, head))| {
            let part = &directory.parts[usize::from(fragment.part)];
            let (position, location) = (
                positions[usize::from(fragment.part)],
                Location { address, len: fragment.len, crc: fragment.crc },
            );
            positions[usize::from(fragment.part)] += u64::from(fragment.len);
            address = address.plus(fragment.len as usize);
            let (ends_batch, is_damaged) = (fragment.ends_batch, damaged.binary_search(&index).is_ok());
            (part, JournaledFragment { position, location, ends_batch, is_damaged, head: *head })
        })
    }
}

/// The fragments of one segment, in the order of their positions. Lost entries leave holes between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournaledSegment {
    pub header: SegmentHeader,
    pub fragments: Vec<JournaledFragment>,
    /// The offset after the last batch that ends in these fragments; the base offset if none does.
    pub next: Offset,
}

impl JournaledSegment {
    /// Continues the segment with what a later run or generation has written. That replaces all from its start on.
    fn continue_with(&mut self, later: JournaledSegment) {
        let Some(from) = later.fragments.first().map(|first| first.position) else { return };
        self.fragments.truncate(self.fragments.partition_point(|fragment| fragment.end() <= from));
        self.fragments.extend(later.fragments);
        self.next = later.next;
        if from <= SEGMENT_HEADER_BYTES as u64 {
            self.header = later.header;
        }
    }
}

/// The fragments of one partition, by run, generation and segment: the order in which they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournaledLog(SortedMap<(u32, Generation, Offset), JournaledSegment>);

impl JournaledLog {
    /// Adds the fragments of an entry to their logs, as far as `is_wanted` takes their segment and position.
    pub fn add_entry(
        logs: &mut SortedMap<TopicPartition, JournaledLog>,
        entry: &FoundEntry,
        is_wanted: impl Fn(&SegmentHeader, u64) -> bool,
    ) {
        for (part, fragment) in
            entry.fragments().filter(|(part, fragment)| is_wanted(&part.segment, fragment.position))
        {
            logs.entry(part.segment.partition).or_default().add(part, fragment);
        }
    }

    pub fn add(&mut self, part: &Part, fragment: JournaledFragment) {
        let (run, base) = (fragment.location.address.chain().run, part.segment.base_offset);
        let empty = || JournaledSegment { header: part.segment, fragments: Vec::new(), next: base };
        let segment = self.0.entry((run, part.generation, base)).or_insert_with(empty);
        segment.fragments.push(fragment);
        segment.next = segment.next.max(part.next.unwrap_or(base));
    }

    /// Adds the fragments that another shard's journal has of this log. They are of other runs, because a log has one owner in each run.
    pub fn add_runs(&mut self, other: JournaledLog) {
        self.0.extend(other.0);
    }

    /// The generation of the newest fragment.
    #[must_use]
    pub fn newest_generation(&self) -> Option<Generation> {
        self.0.keys().next_back().map(|(_, generation, _)| *generation)
    }

    /// Whether a batch of the log ends at or after an address, in the same chain.
    #[must_use]
    pub fn has_batch_from(&self, from: Address) -> bool {
        let mut ends = self.0.values().flat_map(|it| &it.fragments).filter(|fragment| fragment.ends_batch);
        ends.any(|it| it.location.address.chain() == from.chain() && it.location.address >= from)
    }

    /// The fragments of one segment that `is_wanted` takes, in the order of their positions. What was written after a
    /// truncation or a restart replaces all from its start on.
    pub fn locations(&self, is_wanted: impl Fn(u64, Location) -> bool) -> Vec<(u64, Location)> {
        let mut wanted: Vec<(u64, Location)> = Vec::new();
        for segment in self.0.values() {
            let all = segment.fragments.iter().map(|fragment| (fragment.position, fragment.location));
            let mut later: Vec<_> =
                all.filter(|(position, location)| is_wanted(*position, *location)).collect();
            later.order_by_key(|(position, _)| *position);
            wanted.retain(|(position, _)| later.first().is_none_or(|(from, _)| position < from));
            wanted.extend(later);
        }
        wanted
    }

    /// The segments as they were last written, oldest first, of the generations that `is_valid` takes. A batch that
    /// lacks its last fragment is left out: its write was interrupted, and the next run has continued before it.
    #[must_use]
    pub fn segments(&self, is_valid: impl Fn(Generation) -> bool) -> Vec<JournaledSegment> {
        let mut segments: Vec<JournaledSegment> = Vec::new();
        for ((_, _, base), segment) in self.0.iter().filter(|((_, generation, _), _)| is_valid(*generation)) {
            let mut segment = segment.clone();
            // A log may have changed its stream, and the chains are read one after the other.
            segment.fragments.order_by_key(|fragment| fragment.position);
            while segment.fragments.pop_if(|last| !last.ends_batch).is_some() {}
            if segment.fragments.is_empty() {
                continue;
            }
            segments.truncate(segments.partition_point(|it| it.header.base_offset <= *base));
            match segments.last_mut().filter(|last| last.header.base_offset == *base) {
                Some(earlier) => earlier.continue_with(segment),
                None => segments.push(segment),
            }
        }
        segments
    }

    /// What the log has gained since a checkpoint.
    #[must_use]
    pub fn since(&self, checkpoint: &Checkpoint) -> Vec<JournaledSegment> {
        let mut segments = self.segments(|generation| generation == checkpoint.generation);
        segments.retain_mut(|segment| match checkpoint.segments.last().map(|last| &last.info) {
            Some(last) if last.base_offset == segment.header.base_offset => {
                segment.fragments.retain(|fragment| fragment.position >= last.end);
                !segment.fragments.is_empty()
            }
            Some(last) => segment.header.base_offset >= last.next_offset,
            None => segment.next > checkpoint.local_start,
        });
        segments
    }
}

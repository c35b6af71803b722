//! The topics and logs of the model. A log has real layouts, and beside them the exact place of each fragment.

use super::disk::Disk;
use crate::journal::{Address, Directory};
use crate::layout::{Extent, Layout, Location, Sorted};
use crate::plan::{Density, Limits};
use crate::retention::{RetentionCandidate, RetentionLimits, count_deletable};
use crate::scheduler::OPERATION_BYTES;
use std::ops::Range;

/// Why the records of a topic go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    Always,
    Seconds(i64),
    /// `retention.bytes` of each log.
    Bytes(u64),
    /// Compaction replaces each closed segment. What survives is too little to count.
    Compacted,
    /// A client deletes the records that are older than this many seconds. No setting reveals that.
    Trimmed(i64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) keep: Keep,
    pub(super) logs: usize,
    /// Each log's share of the traffic, relative to the other logs.
    pub(super) weight: u64,
    pub(super) batch_bytes: u64,
    pub(super) segment_bytes: u64,
    pub(super) segment_ms: i64,
}

impl Topic {
    pub(super) fn new(keep: Keep, logs: usize) -> Self {
        Topic {
            keep,
            logs,
            weight: 1,
            batch_bytes: 16 << 10,
            segment_bytes: 128 << 20,
            segment_ms: 86_400_000,
        }
    }

    /// The directories and the padding that entries have beside this many bytes, if each batch needs its own part.
    pub(super) fn overhead(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.batch_bytes) * Directory::GROWTH_BYTES_MAX as u64 + bytes / 256
    }
}

/// One fragment of the model stands for many batches of one log, which are next to each other in one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fragment {
    position: u64,
    pub(super) address: Address,
    pub(super) len: u32,
    pub(super) is_sorted: bool,
}

pub(super) struct Segment {
    pub(super) layout: Layout,
    pub(super) fragments: Vec<Fragment>,
    bytes: u64,
    created_ms: i64,
    newest_ms: i64,
}

impl Segment {
    /// Sorts what an extent has at some addresses, as `ExtentSort::find_stretch` does. Adds the fragments to `sorted`.
    fn sort(&mut self, extent: &Extent, wanted: &Range<Address>, sorted: &mut Vec<Fragment>) -> Extent {
        let index = |position| self.fragments.partition_point(|it| it.position < position);
        let within = index(extent.positions.start)..index(extent.positions.end);
        let fragments = &mut self.fragments[within];
        let [from, to] = [wanted.start, wanted.end].map(|at| fragments.partition_point(|it| it.address < at));
        let position = |index: usize| fragments.get(index).map_or(extent.positions.end, |it| it.position);
        let after = fragments.get(to).map_or(extent.addresses.end, |it| it.address);
        let stretch = Sorted { positions: position(from)..position(to), addresses: wanted.start..after };
        for fragment in &mut fragments[from..to] {
            assert!(!std::mem::replace(&mut fragment.is_sorted, true), "no byte is sorted twice");
            sorted.push(*fragment);
        }
        self.layout.note_sorted(stretch).expect("the extent is unchanged")
    }
}

pub(super) struct Log {
    pub(super) topic_number: u8,
    pub(super) topic: Topic,
    pub(super) segments: Vec<Segment>,
    /// The size at which the active segment is closed.
    roll_bytes: u64,
    pub(super) bytes: u64,
    pub(super) appended_bytes: u64,
    pub(super) trimmed_ms: Option<i64>,
    /// For each chain, the first address that no checkpoint covers, and the shard's count of batches then.
    pub(super) uncovered: Vec<(Address, u64)>,
    pub(super) uncovered_batches: u64,
    /// What the log has given up since its checkpoint: as the planner is told, and in truth.
    pub(super) released: Vec<Extent>,
    pub(super) given_up: Vec<Address>,
    pub(super) is_due: bool,
    pub(super) was_read: bool,
    /// The stream of the last fragment, and the log's share of it.
    density: (u8, Density),
    pub(super) checkpointed_ms: i64,
}

impl Log {
    /// The first segments of a topic's logs differ in size, because real logs don't close their segments together.
    pub(super) fn new(topic_number: u8, topic: Topic, index: usize) -> Self {
        let (segments, uncovered, released, given_up) = Default::default();
        Log {
            topic_number,
            topic,
            segments,
            roll_bytes: topic.segment_bytes * (index as u64 + 1) / topic.logs as u64,
            bytes: 0,
            appended_bytes: 0,
            trimmed_ms: None,
            uncovered,
            uncovered_batches: 0,
            released,
            given_up,
            is_due: false,
            was_read: false,
            density: Default::default(),
            checkpointed_ms: 0,
        }
    }

    pub(super) fn append(
        &mut self,
        address: Address,
        len: u32,
        now_ms: i64,
        stream_bytes: u64,
        limits: &Limits,
    ) {
        let (Topic { segment_bytes, segment_ms, .. }, bytes) = (self.topic, u64::from(len));
        let is_full =
            |it: &Segment| it.bytes + bytes > self.roll_bytes || now_ms > it.created_ms + segment_ms;
        if self.segments.last().is_none_or(is_full) {
            self.roll_bytes = if self.segments.is_empty() { self.roll_bytes } else { segment_bytes };
            let (layout, fragments) = (Layout::new(0), Vec::new());
            self.segments.push(Segment {
                layout,
                fragments,
                bytes: 0,
                created_ms: now_ms,
                newest_ms: now_ms,
            });
        }
        let segment = self.segments.last_mut().unwrap();
        segment.fragments.push(Fragment { position: segment.layout.end(), address, len, is_sorted: false });
        if self.density.0 != address.chain().stream {
            self.density = (address.chain().stream, Density::default());
        }
        let begins_extent =
            self.density.1.has_changed(&segment.layout, bytes, stream_bytes, limits.file_bytes);
        segment.layout.push_beyond(Location { address, len, crc: 0 }, |_| !begins_extent);
        (segment.bytes, segment.newest_ms) = (segment.bytes + bytes, now_ms);
        (self.bytes, self.appended_bytes) = (self.bytes + bytes, self.appended_bytes + bytes);
    }

    /// Adds the log's extents, with their true numbers of batches, and those that only its checkpoint has.
    pub(super) fn describe(&self, extents: &mut Vec<(Extent, bool)>) {
        for segment in &self.segments {
            for extent in segment.layout.extents() {
                extents.push((
                    Extent { fragments: extent.bytes().div_ceil(self.topic.batch_bytes), ..extent.clone() },
                    true,
                ));
            }
        }
        extents.extend(self.released.iter().map(|extent| (extent.clone(), false)));
    }

    /// Sorts the fragments at some addresses. Returns them, and the stretches that the extents have lost.
    pub(super) fn sort(&mut self, wanted: &Range<Address>) -> (Vec<Fragment>, Vec<Extent>) {
        let (mut fragments, mut released) = (Vec::new(), Vec::new());
        for segment in &mut self.segments {
            let extents: Vec<Extent> =
                segment.layout.extents().iter().filter(|it| it.overlaps(wanted)).cloned().collect();
            released.extend(extents.iter().map(|extent| segment.sort(extent, wanted, &mut fragments)));
        }
        (fragments, released)
    }

    /// The disk's time for reading the whole log, in bytes.
    pub(super) fn read_time(&self, disk: &Disk) -> u64 {
        let extra = |extent: &Extent| {
            (extent.bytes() * OPERATION_BYTES / self.topic.batch_bytes)
                .min(disk.length_of(&extent.addresses))
                .saturating_sub(extent.bytes())
        };
        self.bytes + self.segments.iter().flat_map(|it| it.layout.extents()).map(extra).sum::<u64>()
    }

    /// The number of oldest segments that are to go.
    pub(super) fn count_expired(&mut self, now_ms: i64) -> usize {
        let closed = self.segments.len().saturating_sub(1);
        let (retention_ms, retention_bytes) = match self.topic.keep {
            Keep::Always => return 0,
            Keep::Compacted => return closed,
            Keep::Trimmed(seconds) => {
                let count =
                    self.segments[..closed].partition_point(|it| it.newest_ms < now_ms - seconds * 1000);
                self.trimmed_ms = if count > 0 { Some(now_ms) } else { self.trimmed_ms };
                return count;
            }
            Keep::Seconds(seconds) => (Some(seconds * 1000), None),
            Keep::Bytes(bytes) => (None, Some(bytes)),
        };
        let facts =
            |it: &Segment| RetentionCandidate { next_offset: 1, bytes: it.bytes, newest_ms: it.newest_ms };
        let limits = RetentionLimits { retention_ms, retention_bytes, log_start: 0, high_watermark: 1 };
        count_deletable(&self.segments.iter().map(facts).collect::<Vec<_>>(), &limits, now_ms)
    }

    pub(super) fn remove_oldest(&mut self, count: usize) -> Vec<Segment> {
        let removed: Vec<Segment> = self.segments.drain(..count).collect();
        self.bytes -= removed.iter().map(|it| it.bytes).sum::<u64>();
        removed
    }
}

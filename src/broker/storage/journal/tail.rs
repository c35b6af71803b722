//! The entries of a stream that aren't durable yet. Each batch is copied once, from the receive buffer into the aligned
//! buffer of an entry. That buffer is written to the disk, and then serves readers as part of the cache.

use super::backlog::Backlog;
use super::chain::{Chain, Stream};
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, SealedBuf, WriteBuf};
use ringlog_log::journal::{
    Address, ChainId, Directory, ENTRY_HEADER_BYTES, EntryHeader, FRAGMENT_BYTES_MAX, Fragment, Generation,
    HEAD_BYTES_MAX, Part, STREAMS,
};
use ringlog_log::layout::{Layout, Location};
use ringlog_log::segment::SegmentHeader;
use ringlog_wire::batch::crc_of_whole;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// An entry lists the partitions of the previous entry only if they are at most one for each this many bytes.
const BYTES_PER_PREVIOUS: usize = 160;

/// The size of the smallest buffer. The unused part of a buffer is freed when its entry is sealed.
const BUFFER_BYTES_MIN: usize = 4 * BLOCK_BYTES;

/// The end of a batch in its segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchEnd {
    /// Position after the batch.
    pub(crate) end: u64,
    /// Offset after the batch.
    pub(crate) next: Offset,
    /// The largest timestamp of the segment up to there; `i64::MIN` if there is no record.
    pub(crate) largest_timestamp: i64,
}

/// The address of the last entry that a segment was appended to, and the index of the segment's part there.
pub(crate) type PartSlot = Option<(Address, u16)>;

/// A batch to append, and the segment that gets it.
pub(crate) struct Appended<'a> {
    pub(crate) segment: SegmentHeader,
    pub(crate) generation: Generation,
    pub(crate) layout: &'a mut Layout,
    pub(crate) slot: &'a mut PartSlot,
    /// The batch's header, and the rest.
    pub(crate) batch: [&'a [u8]; 2],
    pub(crate) end: BatchEnd,
    pub(crate) begins_extent: bool,
    /// The log's last entry, if that is in another stream and isn't durable.
    pub(crate) after: Option<Address>,
}

enum Buffer {
    Open(Box<dyn WriteBuf>),
    /// The entry is being written, since `begun`.
    Sealed {
        bytes: Bytes,
        begun: Duration,
        is_written: bool,
    },
}

/// An entry that isn't durable, or that follows an entry that isn't.
pub(crate) struct Entry {
    address: Address,
    buffer: Buffer,
    /// The bytes of the header and the data, and the size that the entry may reach.
    filled: usize,
    size_max: usize,
    directory: Directory,
    /// For each part, the end of its last complete batch.
    ends: Vec<Option<BatchEnd>>,
    /// For each other stream, an entry that must be durable before this entry is written. A restart would otherwise find
    /// later batches of a log without its earlier batches.
    after: [Option<Address>; STREAMS],
}

impl Entry {
    pub(crate) fn address(&self) -> Address {
        self.address
    }

    /// Whether the entry has to wait for an entry of another stream.
    pub(crate) fn follows_other(&self, streams: &[Stream]) -> bool {
        self.after.iter().zip(streams).any(|(after, it)| *after >= Some(it.tail().durable))
    }

    /// The size in the file, as it is now.
    pub(crate) fn size(&self) -> usize {
        (self.filled + self.directory.size()).next_multiple_of(BLOCK_BYTES)
    }

    pub(crate) fn end(&self) -> Address {
        self.address.plus(self.size())
    }

    pub(crate) fn fragments(&self) -> usize {
        self.directory.fragments.len()
    }

    /// The parts in which a batch ends, each with the end of its last batch.
    pub(crate) fn ends(&self) -> impl Iterator<Item = (&Part, BatchEnd)> {
        self.directory.parts.iter().zip(&self.ends).filter_map(|(part, end)| Some((part, (*end)?)))
    }

    /// The bytes of a sealed entry, and when its write began.
    pub(crate) fn sealed(&self) -> Option<(&Bytes, Duration)> {
        match &self.buffer {
            Buffer::Sealed { bytes, begun, .. } => Some((bytes, *begun)),
            Buffer::Open(_) => None,
        }
    }

    /// The bytes that another fragment may have.
    fn room(&self) -> usize {
        self.size_max.saturating_sub(self.filled + self.directory.size() + Directory::GROWTH_BYTES_MAX)
    }

    /// Copies `fragment.len` bytes from the start of `rest` to the end of the data.
    fn push(&mut self, files: &Files, fragment: Fragment, rest: &mut [&[u8]; 2]) -> Location {
        let from = self.filled;
        self.directory.fragments.push(fragment);
        self.filled += fragment.len as usize;
        let size = self.size();
        assert!(size <= self.size_max, "an entry stays within its room");
        let Buffer::Open(buf) = &mut self.buffer else { unreachable!("a sealed entry takes no batches") };
        if size > buf.bytes().len() {
            let mut larger = files.alloc((size * 4).min(self.size_max));
            larger.bytes_mut()[..from].copy_from_slice(&buf.bytes()[..from]);
            *buf = larger;
        }
        let mut into = &mut buf.bytes_mut()[from..self.filled];
        for slice in rest {
            let (now, filled);
            (now, *slice) = slice.split_at(slice.len().min(into.len()));
            (filled, into) = into.split_at_mut(now.len());
            filled.copy_from_slice(now);
        }
        let (address, bytes) = (self.address.plus(from), &buf.bytes()[from..self.filled]);
        let location = if fragment.begins_batch && fragment.ends_batch {
            Location { address, len: fragment.len, crc: crc_of_whole(bytes) }
        } else {
            Location::of(address, bytes)
        };
        self.directory.fragments.last_mut().expect("it was just added").crc = location.crc;
        location
    }
}

/// The end of a stream.
pub(crate) struct Tail {
    files: Files,
    entry_bytes_max: usize,
    /// The entries after `durable`. The last entry takes batches, unless it is sealed.
    entries: VecDeque<Entry>,
    /// The number of sealed entries. They come first.
    sealed: usize,
    /// The address below which all entries are durable.
    durable: Address,
    /// The address below which all fragments belong to durable batches. It lags while a divided batch isn't durable, and no
    /// checkpoint covers the entries from there on.
    settled: Address,
    /// The last entry that became durable, with its size. Its lists are used again.
    last: Option<(Directory, Vec<Option<BatchEnd>>, usize)>,
    /// The size of all entries before the last entry.
    passed_bytes: u64,
    /// The size of the largest recent entry. It fades with each further entry.
    peak_bytes: usize,
    backlog: Rc<Backlog>,
}

impl Tail {
    pub(super) fn new(files: &Files, chain: ChainId, entry_bytes_max: usize, backlog: Rc<Backlog>) -> Self {
        let (files, entries) = (files.clone(), VecDeque::new());
        let (durable, settled) = (chain.start(), chain.start());
        Tail {
            files,
            entry_bytes_max,
            entries,
            sealed: 0,
            durable,
            settled,
            last: None,
            passed_bytes: 0,
            peak_bytes: 0,
            backlog,
        }
    }

    pub(crate) fn durable(&self) -> Address {
        self.durable
    }

    pub(crate) fn settled(&self) -> Address {
        self.settled
    }

    /// How far the stream has come in this run, to within an entry.
    pub(crate) fn passed_bytes(&self) -> u64 {
        self.passed_bytes
    }

    /// Whether everything is durable.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The address after all that was appended.
    pub(crate) fn end(&self) -> Address {
        self.entries.back().map_or(self.durable, Entry::end)
    }

    /// The number of the oldest file that still waits for an entry.
    pub(crate) fn first_file(&self) -> Option<u32> {
        self.entries.front().map(|first| first.address.file.number)
    }

    /// The number of entries whose writes have begun.
    pub(crate) fn writing(&self) -> usize {
        self.sealed
    }

    /// The next entry to write, and whether it is full.
    pub(crate) fn next(&self) -> Option<(&Entry, bool)> {
        self.entries.get(self.sealed).map(|entry| (entry, self.entries.len() > self.sealed + 1))
    }

    /// The partitions that have batches which aren't durable. A partition may occur several times.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.entries.iter().flat_map(|entry| &entry.directory.parts).map(|part| part.segment.partition)
    }

    /// Appends a batch. Only a batch that takes most of an entry is divided between entries.
    pub(super) fn append(&mut self, chain: &mut Chain, it: Appended<'_>) {
        let (mut rest, len) = (it.batch, it.batch[0].len() + it.batch[1].len());
        assert_eq!(it.layout.end() + len as u64, it.end.end, "a segment and its layout end together");
        let (mut left, mut least) =
            (len, if len <= self.entry_bytes_max / 4 * 3 { len } else { HEAD_BYTES_MAX });
        while left > 0 {
            if self.entries.len() == self.sealed
                || self.entries.back().is_some_and(|last| last.room() < least)
            {
                self.open_entry(chain, left, least);
            }
            let entry = self.entries.back_mut().expect("an entry is open");
            let part = match *it.slot {
                Some((address, part)) if address == entry.address => part,
                _ => u16::try_from(entry.ends.len()).expect("an entry has room for fewer parts"),
            };
            let now = left.min(entry.room()).min(FRAGMENT_BYTES_MAX);
            if it.slot.replace((entry.address, part)) != *it.slot {
                let (segment, generation, position) = (it.segment, it.generation, it.layout.end());
                entry.directory.parts.push(Part { segment, generation, position, next: None });
                entry.ends.push(None);
            }
            if let Some(after) = it.after {
                assert_ne!(after.chain(), entry.address.chain(), "an entry waits only for other streams");
                let known = &mut entry.after[usize::from(after.chain().stream)];
                *known = it.after.max(*known);
            }
            let (begins_batch, ends_batch) = (left == len, left == now);
            let fragment = Fragment {
                part,
                begins_batch,
                ends_batch,
                len: now.try_into().expect("a fragment is small"),
                crc: 0,
            };
            let location = entry.push(&self.files, fragment, &mut rest);
            let continues = !(it.begins_extent && begins_batch);
            it.layout
                .push_beyond(location, |files| continues && chain.keeps_files_after(files.start().number));
            if ends_batch {
                entry.directory.parts[usize::from(part)].next = Some(it.end.next);
                entry.ends[usize::from(part)] = Some(it.end);
            }
            self.backlog.add_fragment(now);
            (left, least) = (left - now, 1);
        }
        assert!(rest.iter().all(|slice| slice.is_empty()), "the fragments have the whole batch");
    }

    /// Begins an entry that is about to get `bytes` bytes, and has room for at least `least` of them. Its buffer has
    /// twice the size of the largest recent entry, because growing means copying.
    fn open_entry(&mut self, chain: &mut Chain, bytes: usize, least: usize) {
        let (mut directory, mut ends, mut previous_size) = self.last.take().unwrap_or_default();
        let (mut previous, follows) = (std::mem::take(&mut directory.previous), self.end());
        let before = self.entries.back().inspect(|before| previous_size = before.size());
        let before = before.map_or(&directory, |before| &before.directory);
        self.passed_bytes += previous_size as u64;
        let is_listed = previous_size > 0 && before.parts.len() * BYTES_PER_PREVIOUS <= self.entry_bytes_max;
        previous.clear();
        previous.extend(before.parts.iter().filter(|_| is_listed).map(|part| part.segment.partition));
        directory.previous_follows = if is_listed { before.follows } else { follows };
        (directory.previous, directory.follows, directory.oldest) = (previous, follows, chain.oldest());
        directory.parts.clear();
        directory.fragments.clear();
        ends.clear();
        let needed = ENTRY_HEADER_BYTES + directory.size() + Directory::GROWTH_BYTES_MAX + least;
        let (address, room) = chain.place(follows, needed);
        assert!(address == follows || address == follows.file.next().at(0), "a chain has no gaps");
        let size_max = room.min(self.entry_bytes_max);
        assert!(needed <= size_max, "an empty file has room for any entry");
        self.peak_bytes = previous_size.max(self.peak_bytes / 8 * 7);
        let capacity = (self.peak_bytes * 2).max(bytes + BLOCK_BYTES).max(BUFFER_BYTES_MIN);
        let buffer = Buffer::Open(self.files.alloc(capacity.next_multiple_of(BLOCK_BYTES).min(size_max)));
        let (filled, after) = (ENTRY_HEADER_BYTES, Default::default());
        self.entries.push_back(Entry { address, buffer, filled, size_max, directory, ends, after });
    }

    /// Completes the next entry, and adds its record to the index of its file.
    pub(super) fn seal(&mut self, journal: u64, index: &mut Vec<u8>, begun: Duration) -> Rc<dyn SealedBuf> {
        let entry = &mut self.entries[self.sealed];
        let empty = Buffer::Sealed { bytes: Bytes::new(), begun, is_written: false };
        let Buffer::Open(mut buf) = std::mem::replace(&mut entry.buffer, empty) else {
            unreachable!("the sealed entries come first")
        };
        assert!(self.durable <= entry.address, "no durable entry is overwritten");
        let header = EntryHeader { journal, address: entry.address, durable: self.durable };
        let size = entry.directory.seal(header, buf.bytes_mut(), index);
        assert_eq!(size, entry.size(), "the next entry begins where the write ends");
        let sealed = buf.seal(size);
        entry.buffer = Buffer::Sealed { bytes: sealed.share(0..size), begun, is_written: false };
        self.sealed += 1;
        sealed
    }

    /// The entry that was sealed last.
    pub(crate) fn last_sealed(&self) -> &Entry {
        &self.entries[self.sealed - 1]
    }

    /// Records that the write of an entry is durable.
    pub(super) fn end_write(&mut self, address: Address) {
        let entry = self.entries.iter_mut().find(|entry| entry.address == address);
        let Some(Entry { buffer: Buffer::Sealed { is_written, .. }, .. }) = entry else {
            unreachable!("an entry is sealed before its write, and durable only afterwards")
        };
        assert!(!*is_written, "a write ends once");
        *is_written = true;
    }

    /// Takes the first entry if it is written. Its batches are durable then, because a restart finds no gap before them.
    pub(super) fn pop_durable(&mut self) -> Option<Entry> {
        let entry =
            self.entries.pop_front_if(|it| matches!(it.buffer, Buffer::Sealed { is_written: true, .. }))?;
        assert_eq!(entry.directory.follows, self.durable, "entries become durable in order");
        match entry.directory.fragments.iter().rfind(|fragment| fragment.begins_batch || fragment.ends_batch)
        {
            Some(fragment) if fragment.ends_batch => self.settled = entry.end(),
            Some(_) => self.settled = self.durable,
            None => {}
        }
        (self.sealed, self.durable) = (self.sealed - 1, entry.end());
        assert!(self.settled <= self.durable, "only durable entries are settled");
        assert!(!self.is_empty() || self.settled == self.durable, "the last entry ends with a whole batch");
        self.backlog.note_durable(entry.filled - ENTRY_HEADER_BYTES);
        Some(entry)
    }

    /// Keeps the lists of an entry that has become durable for the next entry.
    pub(super) fn recycle(&mut self, entry: Entry) {
        assert_eq!(entry.end(), self.durable, "the next entry lists the partitions of its predecessor");
        let size = entry.size();
        self.last = Some((entry.directory, entry.ends, size));
    }

    /// Bytes of an entry that isn't durable. They are copied if their entry still takes batches.
    pub(super) fn bytes(&self, address: Address, len: usize) -> Option<Bytes> {
        let entry =
            self.entries.get(self.entries.partition_point(|it| it.address <= address).checked_sub(1)?)?;
        let from = (address.position - entry.address.position) as usize;
        Some(match &entry.buffer {
            Buffer::Open(buf) => Bytes::copy_from_slice(&buf.bytes()[from..from + len]),
            Buffer::Sealed { bytes, .. } => bytes.slice(from..from + len),
        })
    }
}

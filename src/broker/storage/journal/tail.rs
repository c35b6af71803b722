//! The entries of a journal that aren't durable yet. Each batch is copied once, from the receive buffer into the
//! aligned buffer of an entry. That buffer is written to the disk, and then serves readers as part of the cache.

use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, SealedBuf, WriteBuf};
use ringlog_log::journal::{Directory, ENTRY_HEADER_BYTES, EntryHeader, Extent, Part, Piece, Placement};
use ringlog_log::segment::SegmentHeader;
use std::cell::Cell;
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
    /// File position after the batch.
    pub(crate) end: u64,
    /// Offset after the batch.
    pub(crate) next: Offset,
    /// The largest timestamp of the segment up to there; `i64::MIN` if there is no record.
    pub(crate) largest_timestamp: i64,
}

/// The address of the last entry that a segment was appended to, and the index of the segment's part there.
pub(crate) type PartSlot = Option<(u64, u16)>;

/// The appended bytes that aren't durable, for back-pressure.
#[derive(Debug, Default)]
pub(crate) struct Unwritten {
    pub(crate) bytes: Cell<usize>,
    /// The entries can't be written for now. Producers should get an error instead of waiting.
    pub(crate) is_stuck: Cell<bool>,
    /// The journal has grown beyond its limit to complete a batch. Further batches could keep it growing.
    pub(crate) is_over_limit: Cell<bool>,
}

enum Buffer<F: Files> {
    Open(F::Buf),
    /// The entry is being written, since `begun`.
    Sealed {
        bytes: Bytes,
        begun: Duration,
        is_written: bool,
    },
}

/// An entry that isn't durable, or that follows an entry that isn't.
pub(crate) struct Entry<F: Files> {
    pub(crate) address: u64,
    buffer: Buffer<F>,
    /// The bytes of the header and the data.
    filled: usize,
    /// The entry begins with the rest of a batch.
    continues: bool,
    directory: Directory,
    /// For each part, the end of its last complete batch.
    ends: Vec<Option<BatchEnd>>,
}

impl<F: Files> Entry<F> {
    /// The size in the file, as it is now.
    pub(crate) fn size(&self) -> usize {
        (self.filled + self.directory.size()).next_multiple_of(BLOCK_BYTES)
    }

    pub(crate) fn end(&self) -> u64 {
        self.address + self.size() as u64
    }

    pub(crate) fn extents(&self) -> usize {
        self.directory.pieces.len()
    }

    /// The segments in which a batch ends, each with the end of its last batch.
    pub(crate) fn ends(&self) -> impl Iterator<Item = (&SegmentHeader, BatchEnd)> {
        self.directory.parts.iter().zip(&self.ends).filter_map(|(part, end)| Some((&part.segment, (*end)?)))
    }

    /// The bytes of a sealed entry, and when its write began.
    pub(crate) fn sealed(&self) -> Option<(&Bytes, Duration)> {
        match &self.buffer {
            Buffer::Sealed { bytes, begun, .. } => Some((bytes, *begun)),
            Buffer::Open(_) => None,
        }
    }

    /// The bytes that another piece may have in an entry of at most `size_max` bytes.
    fn room(&self, size_max: usize) -> usize {
        size_max.saturating_sub(self.filled + self.directory.size() + Directory::GROWTH_BYTES_MAX)
    }

    /// Copies bytes of a segment to the end of the data, and returns their address.
    fn push(&mut self, files: &F, size_max: usize, part: u16, bytes: &[u8]) -> u64 {
        let len = u32::try_from(bytes.len()).expect("an entry is small");
        match self.directory.pieces.last_mut().filter(|last| last.part == part) {
            Some(last) => last.len += len,
            None => self.directory.pieces.push(Piece { part, len }),
        }
        let from = self.filled;
        self.filled += bytes.len();
        let size = self.size();
        let Buffer::Open(buf) = &mut self.buffer else { unreachable!("a sealed entry takes no batches") };
        if size > buf.bytes().len() {
            let mut larger = files.alloc((size * 4).min(size_max));
            larger.bytes_mut()[..from].copy_from_slice(&buf.bytes()[..from]);
            *buf = larger;
        }
        buf.bytes_mut()[from..self.filled].copy_from_slice(bytes);
        self.address + from as u64
    }
}

/// The end of a journal.
pub(crate) struct Tail<F: Files> {
    files: F,
    entry_bytes_max: usize,
    /// The entries from `durable` on. The last entry takes batches, unless it is sealed.
    entries: VecDeque<Entry<F>>,
    /// The number of sealed entries. They come first.
    sealed: usize,
    /// The address below which all entries are durable.
    pub(crate) durable: u64,
    /// The last entry that became durable. Its lists are used again.
    last: Option<(Directory, Vec<Option<BatchEnd>>, usize)>,
    pub(crate) unwritten: Rc<Unwritten>,
}

impl<F: Files> Tail<F> {
    pub(super) fn new(files: &F, entry_bytes_max: usize) -> Self {
        let (entries, unwritten) = Default::default();
        Tail { files: files.clone(), entry_bytes_max, entries, sealed: 0, durable: 0, last: None, unwritten }
    }

    /// Whether everything is durable.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// An address beyond all bytes that were appended, which is durable as soon as they are.
    pub(crate) fn end(&self) -> u64 {
        self.entries.back().map_or(self.durable, Entry::end)
    }

    /// The number of entries whose writes have begun.
    pub(crate) fn writing(&self) -> usize {
        self.sealed
    }

    /// The next entry to write, and whether it is full.
    pub(crate) fn next(&self) -> Option<(&Entry<F>, bool)> {
        self.entries.get(self.sealed).map(|entry| (entry, self.entries.len() > self.sealed + 1))
    }

    /// Whether the next entry continues a batch. No limit may hold that entry back, because the batch's first bytes
    /// can't be sorted before the whole batch is durable.
    pub(crate) fn is_within_batch(&self) -> bool {
        self.next().is_some_and(|(entry, _)| entry.continues)
    }

    /// The partitions that have batches which aren't durable. A partition may occur several times.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.entries.iter().flat_map(|entry| &entry.directory.parts).map(|part| part.segment.partition)
    }

    /// Appends a batch, which consists of two slices, to a segment. Only a batch that is larger than an entry is
    /// divided between entries.
    pub(crate) fn append(
        &mut self,
        (segment, placement, slot): (&SegmentHeader, &mut Placement, &mut PartSlot),
        batch: [&[u8]; 2],
        base_offset: Offset,
        end: BatchEnd,
    ) {
        let (size_max, len) = (self.entry_bytes_max, batch[0].len() + batch[1].len());
        self.unwritten.bytes.update(|bytes| bytes + len);
        let (mut offset, mut least) = (Some(base_offset), if len <= size_max / 4 * 3 { len } else { 1 });
        for mut bytes in batch {
            while !bytes.is_empty() {
                if self.entries.len() == self.sealed
                    || self.entries.back().is_some_and(|it| it.room(size_max) < least)
                {
                    self.open_entry(len, offset.is_none());
                }
                let entry = self.entries.back_mut().expect("an entry is open");
                let (now, later) = bytes.split_at(bytes.len().min(entry.room(size_max)));
                let part = match *slot {
                    Some((address, part)) if address == entry.address => part,
                    _ => {
                        let part =
                            u16::try_from(entry.ends.len()).expect("an entry has room for fewer parts");
                        entry.directory.parts.push(Part {
                            segment: *segment,
                            position: placement.end(),
                            next: None,
                        });
                        entry.ends.push(None);
                        slot.insert((entry.address, part)).1
                    }
                };
                placement.push(entry.push(&self.files, size_max, part, now), now.len(), offset.take());
                if placement.end() == end.end {
                    entry.directory.parts[usize::from(part)].next = Some(end.next);
                    entry.ends[usize::from(part)] = Some(end);
                }
                (bytes, least) = (later, 1);
            }
        }
    }

    /// Begins an entry that is about to get `bytes` bytes. Its buffer has twice the size of the previous entry.
    fn open_entry(&mut self, bytes: usize, continues: bool) {
        let (mut directory, mut ends, mut previous_size) = self.last.take().unwrap_or_default();
        let mut previous = std::mem::take(&mut directory.previous);
        let before = self.entries.back().inspect(|before| previous_size = before.size());
        let parts = &before.map_or(&directory, |before| &before.directory).parts;
        let is_listed = parts.len() * BYTES_PER_PREVIOUS <= self.entry_bytes_max;
        previous.clear();
        previous.extend(parts.iter().filter(|_| is_listed).map(|part| part.segment.partition));
        (directory.previous, directory.previous_size) =
            (previous, if is_listed { previous_size as u64 } else { 0 });
        directory.parts.clear();
        directory.pieces.clear();
        ends.clear();
        let capacity = (previous_size * 2).max(bytes + BLOCK_BYTES).max(BUFFER_BYTES_MIN);
        let buffer =
            Buffer::Open(self.files.alloc(capacity.next_multiple_of(BLOCK_BYTES).min(self.entry_bytes_max)));
        let address = before.map_or(self.durable, Entry::end);
        self.entries.push_back(Entry {
            address,
            buffer,
            filled: ENTRY_HEADER_BYTES,
            continues,
            directory,
            ends,
        });
    }

    /// Completes the next entry for the file with this number, and adds it to the file's index.
    pub(super) fn seal(
        &mut self,
        (journal, file): (u64, u64),
        index: &mut Vec<u8>,
        begun: Duration,
    ) -> <F::Buf as WriteBuf>::Sealed {
        let entry = &mut self.entries[self.sealed];
        let empty = Buffer::Sealed { bytes: Bytes::new(), begun, is_written: false };
        let Buffer::Open(mut buf) = std::mem::replace(&mut entry.buffer, empty) else {
            unreachable!("the sealed entries come first")
        };
        let header = EntryHeader { journal, file, address: entry.address, durable: self.durable };
        let size = entry.directory.seal(header, buf.bytes_mut(), index);
        let sealed = buf.seal(size);
        entry.buffer = Buffer::Sealed { bytes: sealed.share(0..size), begun, is_written: false };
        self.sealed += 1;
        sealed
    }

    /// The entry that was sealed last.
    pub(crate) fn last_sealed(&self) -> &Entry<F> {
        &self.entries[self.sealed - 1]
    }

    /// Records that the write of an entry is durable.
    pub(crate) fn end_write(&mut self, address: u64) {
        let entry = self.entries.iter_mut().find(|entry| entry.address == address);
        if let Some(Entry { buffer: Buffer::Sealed { is_written, .. }, .. }) = entry {
            *is_written = true;
        }
    }

    /// Takes the first entry if it is written. Its batches are durable then, because a restart finds no gap before them.
    pub(crate) fn pop_durable(&mut self) -> Option<Entry<F>> {
        let entry =
            self.entries.pop_front_if(|it| matches!(it.buffer, Buffer::Sealed { is_written: true, .. }))?;
        (self.sealed, self.durable) = (self.sealed - 1, entry.end());
        self.unwritten.bytes.update(|bytes| bytes - (entry.filled - ENTRY_HEADER_BYTES));
        Some(entry)
    }

    /// Keeps the lists of an entry from `pop_durable` for the next entry.
    pub(crate) fn recycle(&mut self, entry: Entry<F>) {
        let size = entry.size();
        self.last = Some((entry.directory, entry.ends, size));
    }

    /// The bytes of an extent that isn't durable. They are copied if their entry still takes batches.
    pub(super) fn bytes(&self, Extent { address, len, .. }: Extent) -> Option<Bytes> {
        let entry =
            self.entries.get(self.entries.partition_point(|it| it.address <= address).checked_sub(1)?)?;
        let from = usize::try_from(address - entry.address).ok()?;
        Some(match &entry.buffer {
            Buffer::Open(buf) => Bytes::copy_from_slice(&buf.bytes()[from..from + len]),
            Buffer::Sealed { bytes, .. } => bytes.slice(from..from + len),
        })
    }
}

//! Reads the bytes of a journal by their addresses, from memory or from the files.

use super::Journal;
use super::tail::Entry;
use crate::log::{CacheQueue, CachedRange, Rope};
use bytes::{Bytes, BytesMut};
use ringlog_base::join_all;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::notify::Notify;
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::{Extent, Placement};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};

/// Extents with at most this many other bytes between them are read together, which saves an operation.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// The number of reads that one call has in progress at a time.
const READS_AT_ONCE: usize = 32;

/// Smaller extents are copied together for a reader, because a response of thousands of pieces is slow to send.
const SHARED_BYTES_MIN: usize = 1024;

const EIO: i32 = 5;

/// Cached ranges of a journal, each with its address, in the order of the addresses.
#[derive(Default)]
struct Cached(VecDeque<(u64, Rc<CachedRange>)>);

impl Cached {
    /// Up to `len` bytes from an address on.
    fn bytes(&self, address: u64, len: usize) -> Option<Bytes> {
        let (start, range) =
            self.0.get(self.0.partition_point(|(start, _)| *start <= address).checked_sub(1)?)?;
        range.slice(usize::try_from(address - start).ok()?, len)
    }
}

/// The parts of a journal that are in the cache.
#[derive(Default)]
pub(super) struct Memory {
    /// The entries that this process has written. Their batches need no verification.
    recent: Cached,
    /// The part that is being sorted, as it was read from the files.
    preloaded: Cached,
}

/// One read from a file, and the extents that it covers.
struct FileRead<F: Files> {
    file: Rc<F::File>,
    /// The address of the file's first byte.
    file_start: u64,
    addresses: Range<u64>,
    extents: Vec<Extent>,
}

/// The reads for some extents. The files are not used again as long as it exists.
pub(crate) struct FileReads<F: Files>(Vec<FileRead<F>>);

impl<F: Files> FileReads<F> {
    /// Copies the extents to `out`, whose first byte has the segment position `from`.
    pub(crate) async fn run(self, from: u64, out: &mut [u8]) -> Result<(), IoError> {
        for some in self.0.chunks(READS_AT_ONCE) {
            let read = |it: &'_ FileRead<F>| {
                (it.addresses.start - it.file_start, index(it.addresses.end - it.addresses.start))
            };
            let outcomes = join_all(some.iter().map(|it| it.file.read(read(it).0, read(it).1))).await;
            for (it, outcome) in some.iter().zip(outcomes) {
                for extent in &it.extents {
                    let (bytes, at) = match &outcome {
                        Ok(bytes) => (bytes.clone(), index(extent.address - it.addresses.start)),
                        // The bad sector may be between the extents, among the batches of other logs.
                        Err(_) => (it.file.read(extent.address - it.file_start, extent.len).await?, 0),
                    };
                    // What a file that is too short lacks stays zero, and the CRC of its batch shows the damage.
                    let found = bytes.get(at..).unwrap_or_default();
                    let (into, len) = (
                        &mut out[index(extent.position - from)..][..extent.len],
                        extent.len.min(found.len()),
                    );
                    into[..len].copy_from_slice(&found[..len]);
                    into[len..].fill(0);
                }
            }
        }
        Ok(())
    }
}

impl<F: Files> Journal<F> {
    /// Keeps an entry that has become durable in the cache.
    pub(crate) fn cache_entry(&self, entry: &Entry<F>) {
        let Some((bytes, _)) = entry.sealed() else { return };
        let held_bytes = bytes.len() + entry.extents() * Placement::EXTENT_BYTES;
        self.cache.allow_growth(self.files.has_spare_memory());
        let range = self.cache.insert(entry.address, bytes.clone(), held_bytes, CacheQueue::Main);
        let recent = &mut self.memory.borrow_mut().recent.0;
        while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
        recent.push_back((entry.address, range));
    }

    /// The address below which no entry is cached.
    pub(crate) fn cached_from(&self) -> u64 {
        let recent = &mut self.memory.borrow_mut().recent.0;
        while recent.pop_front_if(|(_, oldest)| oldest.is_evicted()).is_some() {}
        recent.front().map_or(self.durable(), |(address, _)| *address)
    }

    /// The bytes of an extent that this process has appended, if they are still in memory.
    fn appended(&self, extent: Extent) -> Option<Bytes> {
        let tail = self.tail.borrow();
        match extent.address >= tail.durable {
            true => tail.bytes(extent),
            false => self.memory.borrow().recent.bytes(extent.address, extent.len),
        }
    }

    /// Extends a rope by the bytes that this process has appended to a segment, up to the position `to` or the first
    /// byte that isn't in memory.
    pub(crate) fn extend_from_memory(&self, placement: &Placement, rope: &mut Rope, to: u64) {
        let (mut end, mut small) = (rope.end(), BytesMut::new());
        let mut extents = placement.extents(end, to).peekable();
        while let Some(extent) = extents.next()
            && extent.position == end
            && let Some(bytes) = self.appended(extent)
        {
            end += bytes.len() as u64;
            if extent.len < SHARED_BYTES_MIN && (!small.is_empty() || extents.peek().is_some()) {
                small.extend_from_slice(&bytes);
            } else {
                rope.append(small.split().freeze());
                rope.append(bytes);
            }
        }
        rope.append(small.freeze());
    }

    /// Copies the extents that are in memory to `out`, whose first byte has the segment position `from`. Returns the
    /// reads for the other extents.
    ///
    /// # Errors
    /// The file of an extent is gone, which counts as an unreadable sector.
    pub(crate) fn copy_extents(
        &self,
        extents: impl Iterator<Item = Extent>,
        from: u64,
        out: &mut [u8],
    ) -> Result<FileReads<F>, IoError> {
        let (mut reads, memory, chain) =
            (Vec::<FileRead<F>>::new(), self.memory.borrow(), self.chain.borrow());
        for mut extent in extents {
            while extent.len > 0
                && let Some(bytes) =
                    memory.preloaded.bytes(extent.address, extent.len).or_else(|| self.appended(extent))
            {
                out[index(extent.position - from)..][..bytes.len()].copy_from_slice(&bytes);
                let len = bytes.len() as u64;
                extent = Extent {
                    position: extent.position + len,
                    address: extent.address + len,
                    len: extent.len - bytes.len(),
                };
            }
            if extent.len == 0 {
                continue;
            }
            let gone = || IoError::Failed { operation: "read", path: self.head_path(), code: EIO };
            let (file, end) =
                (chain.file_at(extent.address).ok_or_else(gone)?, extent.address + extent.len as u64);
            let is_near = |last: &&mut FileRead<F>| {
                last.file_start == file.start
                    && (last.addresses.end..=last.addresses.end + GAP_BYTES_MAX).contains(&extent.address)
                    && end - last.addresses.start <= READ_BYTES_MAX as u64
            };
            match reads.last_mut().filter(is_near) {
                Some(last) => {
                    last.addresses.end = end;
                    last.extents.push(extent);
                }
                None => reads.push(FileRead {
                    file: file.file.clone(),
                    file_start: file.start,
                    addresses: extent.address..end,
                    extents: vec![extent],
                }),
            }
        }
        Ok(FileReads(reads))
    }

    /// Reads the durable entries from an address on into the cache, with one read. Returns the address at which to go on. Bytes
    /// that can't be read are skipped: the reads of single extents will show which of them are affected.
    pub(crate) async fn preload(&self, address: u64) -> u64 {
        let place = self
            .chain
            .borrow()
            .file_at(address)
            .map(|it| (it.file.clone(), it.start, it.end.min(self.durable())));
        let Some((file, start, end)) = place else { return address + READ_BYTES_MAX as u64 };
        let position = address - start;
        let len = (READ_BYTES_MAX as u64 - position % READ_BYTES_MAX as u64).min(end - address);
        if let Ok(bytes) = file.read(position, index(len)).await {
            self.keep_preloaded(address, bytes);
        }
        address + len
    }

    /// Adds bytes to the preloaded part, after all bytes that it has.
    pub(super) fn keep_preloaded(&self, address: u64, bytes: Bytes) {
        let held_bytes = bytes.len();
        let range = self.cache.insert(address, bytes, held_bytes, CacheQueue::Main);
        self.memory.borrow_mut().preloaded.0.push_back((address, range));
    }

    /// Frees the memory of the preloaded part.
    pub(crate) fn drop_preloaded(&self) {
        self.memory.borrow_mut().preloaded.0.drain(..).for_each(|(_, range)| self.cache.evict(&range));
    }
}

fn index(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a read is small")
}

/// Limits the bytes that the readers of a shard are reading from the disk at a time, so that a commit doesn't wait
/// behind a long queue of reads.
#[derive(Debug, Default)]
pub(crate) struct ReadGate {
    /// `None` for no limit.
    pub(crate) bytes_max: Cell<Option<usize>>,
    /// The bytes of the reads that have passed, since the scheduler last took the number.
    pub(crate) read_bytes: Cell<u64>,
    reading: Cell<usize>,
    /// The reads that wait, in the order of their arrival. Only the first is woken.
    waiting: RefCell<VecDeque<Weak<Notify>>>,
}

/// A read that waits at the gate, or has passed it.
pub(crate) struct Admitted<'a> {
    gate: &'a ReadGate,
    turn: Option<Rc<Notify>>,
    bytes: usize,
}

impl ReadGate {
    pub(crate) async fn admit(&self, bytes: usize) -> Admitted<'_> {
        let turn = Rc::new(Notify::default());
        self.waiting.borrow_mut().push_back(Rc::downgrade(&turn));
        let mut read = Admitted { gate: self, turn: Some(turn), bytes: 0 };
        let fits = |reading| reading == 0 || self.bytes_max.get().is_none_or(|max| reading + bytes <= max);
        if let Some(turn) = &read.turn {
            turn.until(|| {
                self.first().is_some_and(|first| Rc::ptr_eq(&first, turn)) && fits(self.reading.get())
            })
            .await;
        }
        (read.turn, read.bytes) = (None, bytes);
        self.read_bytes.update(|sum| sum + bytes as u64);
        self.reading.update(|reading| reading + bytes);
        self.first().inspect(|next| next.notify());
        read
    }

    fn first(&self) -> Option<Rc<Notify>> {
        let mut waiting = self.waiting.borrow_mut();
        while waiting.pop_front_if(|first| first.strong_count() == 0).is_some() {}
        waiting.front()?.upgrade()
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.turn = None;
        self.gate.reading.update(|reading| reading - self.bytes);
        self.gate.first().inspect(|next| next.notify());
    }
}

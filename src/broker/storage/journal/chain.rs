//! The files of a journal. Entries fill one file after the other. A file whose entries no log needs any more gets a
//! new number and is used again: a flush is fastest if the blocks were written before, and freeing blocks takes time.

use super::Journal;
use crate::StorageError;
use ringlog_io::{File, Files, SealedBuf, WriteBuf};
use ringlog_log::journal::ENTRY_BYTES_MAX;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// An index is dropped if it exceeds this fraction (1/16) of its file. A restart then reads the file instead.
const INDEX_SHARE: u64 = 16;

/// An index begins with the size of the file's entries.
const INDEX_HEADER_BYTES: usize = 8;

/// A file of the chain, or a spare file.
pub(crate) struct ChainFile<F: Files> {
    pub(crate) number: u64,
    /// Each read and write in progress has a reference. The file isn't used again before they have ended.
    pub(crate) file: Rc<F::File>,
    /// The allocated size.
    pub(crate) size: u64,
    /// The blocks below this position were written at some time, so a write there changes no metadata.
    pub(crate) written: u64,
    /// The blocks below this position may have records of the file's earlier uses.
    pub(crate) stale: u64,
    /// The address of the file's first byte, and the address after its last entry.
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) extents: usize,
    /// When the file got its first entry, or became a spare file.
    pub(crate) since: Duration,
    /// The blocks below this position were freed.
    pub(crate) freed: u64,
}

impl<F: Files> ChainFile<F> {
    /// A file with allocated blocks that were never written.
    pub(crate) fn new(number: u64, file: F::File, size: u64, since: Duration) -> Self {
        let file = Rc::new(file);
        ChainFile { number, file, size, written: 0, stale: 0, start: 0, end: 0, extents: 0, since, freed: 0 }
    }

    /// Whether no read or write is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        Rc::strong_count(&self.file) == 1
    }

    /// Whether nearly all blocks were written before.
    pub(crate) fn is_written(&self) -> bool {
        self.written + (ENTRY_BYTES_MAX as u64).min(self.size / 4) >= self.size
    }
}

/// The index of a closed file. It is written when the file's entries are durable.
pub(crate) struct DueIndex {
    pub(crate) number: u64,
    /// The address after the file's last entry.
    pub(crate) end: u64,
    pub(crate) bytes: Vec<u8>,
}

pub(crate) struct Chain<F: Files> {
    /// The files with entries, oldest first.
    pub(crate) files: VecDeque<ChainFile<F>>,
    /// The files that follow, in the order of their numbers.
    pub(crate) spares: VecDeque<ChainFile<F>>,
    pub(crate) next_number: u64,
    /// The index of the last file, as long as that takes entries.
    open_index: Option<Vec<u8>>,
    pub(crate) due_indexes: VecDeque<DueIndex>,
    /// The sums of the sizes and of the extents of `files`.
    pub(crate) bytes: u64,
    pub(crate) extents: usize,
}

impl<F: Files> Default for Chain<F> {
    fn default() -> Self {
        let (files, spares, due_indexes) = Default::default();
        Chain { files, spares, next_number: 0, open_index: None, due_indexes, bytes: 0, extents: 0 }
    }
}

impl<F: Files> Chain<F> {
    /// The file that takes entries.
    pub(crate) fn open_file(&self) -> Option<&ChainFile<F>> {
        self.files.back().filter(|_| self.open_index.is_some())
    }

    /// The files that take no more entries, oldest first.
    pub(crate) fn closed(&self) -> std::collections::vec_deque::Iter<'_, ChainFile<F>> {
        self.files.range(..self.files.len() - usize::from(self.open_index.is_some()))
    }

    /// Whether the files are larger than a limit, and sorting can change that.
    pub(crate) fn exceeds(&self, limit_bytes: u64) -> bool {
        self.bytes > limit_bytes && self.closed().next().is_some()
    }

    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.size).sum()
    }

    /// Lets the last file take no more entries.
    pub(crate) fn close_file(&mut self) {
        let (Some(mut bytes), Some(last)) = (self.open_index.take(), self.files.back()) else { return };
        if bytes.len() as u64 <= last.size / INDEX_SHARE {
            bytes[..INDEX_HEADER_BYTES].copy_from_slice(&(last.end - last.start).to_be_bytes());
            self.due_indexes.push_back(DueIndex { number: last.number, end: last.end, bytes });
        }
    }

    /// Continues the chain with the next spare file, from an address on. Returns false if no spare file is ready.
    pub(crate) fn open_next(&mut self, start: u64, now: Duration) -> bool {
        let Some(spare) = self.spares.pop_front_if(|spare| spare.is_idle()) else { return false };
        self.push(ChainFile { start, end: start, extents: 0, since: now, ..spare });
        self.open_index = Some(vec![0; INDEX_HEADER_BYTES]);
        true
    }

    pub(super) fn push(&mut self, file: ChainFile<F>) {
        (self.bytes, self.extents) = (self.bytes + file.size, self.extents + file.extents);
        self.files.push_back(file);
    }

    /// Takes the oldest file out of the chain, if it is closed and idle, and has only entries below an address.
    pub(crate) fn retire(&mut self, below: u64) -> Option<ChainFile<F>> {
        self.closed().next().filter(|oldest| oldest.end <= below && oldest.is_idle())?;
        let oldest = self.files.pop_front()?;
        (self.bytes, self.extents) = (self.bytes - oldest.size, self.extents - oldest.extents);
        self.due_indexes.pop_front_if(|index| index.number == oldest.number);
        Some(oldest)
    }

    /// The file that has an address.
    pub(super) fn file_at(&self, address: u64) -> Option<&ChainFile<F>> {
        self.files
            .get(self.files.partition_point(|file| file.end <= address))
            .filter(|file| file.start <= address)
    }
}

/// The write of one entry.
pub(crate) struct EntryWrite<F: Files> {
    pub(crate) address: u64,
    file: Rc<F::File>,
    position: u64,
    sealed: <F::Buf as WriteBuf>::Sealed,
}

impl<F: Files> EntryWrite<F> {
    pub(crate) fn bytes(&self) -> usize {
        self.sealed.len()
    }

    /// Writes the entry durably.
    ///
    /// # Errors
    /// The write failed. Unless space ran out, the log directory must not be used any more.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        Ok(self.file.write_durable(self.position, &self.sealed).await?)
    }
}

impl<F: Files> Journal<F> {
    /// Seals the next entry, and gives it its place in the open file.
    pub(crate) fn begin_write(&self, now: Duration) -> EntryWrite<F> {
        let (chain, mut tail) = (&mut *self.chain.borrow_mut(), self.tail.borrow_mut());
        let (file, index) = chain.files.back_mut().zip(chain.open_index.as_mut()).expect("a file is open");
        let sealed = tail.seal((self.id.get(), file.number), index, now);
        let entry = tail.last_sealed();
        assert_eq!(entry.address, file.end, "an entry begins where the previous entry ends");
        file.end = entry.end();
        file.extents += entry.extents();
        chain.extents += entry.extents();
        let write = EntryWrite {
            address: entry.address,
            file: file.file.clone(),
            position: entry.address - file.start,
            sealed,
        };
        if index.len() as u64 > file.size / INDEX_SHARE {
            // The index will be dropped, so it needn't grow any further.
            index.truncate(usize::try_from(file.size / INDEX_SHARE + 1).expect("shorter than the index"));
        }
        write
    }
}

//! The files that a lane writes in this run. Entries fill one file after the other. An entry gets its address when it is
//! opened, and its write waits if its file doesn't exist yet.

use super::Lane;
use super::tail::Entry;
use crate::StorageError;
use ringlog_io::{File, SealedBuf};
use ringlog_log::journal::{Address, ChainId, ENTRY_BYTES_MAX, FileId, index_chunk};
use ringlog_log::plan::{FileState, JournalFile};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A file's index is written in chunks for this many bytes of entries, or for half of a smaller file. A restart reads
/// the entries after the last chunk.
const BYTES_PER_CHUNK: u64 = 8 << 20;

/// An index ends where it would exceed this fraction (1/3) of the entries, because reading those is as fast.
const INDEX_SHARE: usize = 3;

/// A file of a chain, which may still wait for its first entry.
pub(crate) struct ChainFile {
    /// `None` once all its entries are written.
    pub(crate) file: Option<File>,
    /// The allocated size.
    pub(crate) size: u64,
    /// The position after the last durable entry.
    pub(crate) end: u32,
    /// The blocks below this position were written at some time, so a write there changes no metadata.
    pub(crate) written: u64,
    /// The blocks below this position may have records of the file's earlier uses.
    pub(crate) stale: u64,
    /// The blocks below this position were freed.
    pub(crate) freed: u32,
    /// When the file got its first entry, or before that when it was prepared.
    pub(crate) since: Duration,
    /// Zeros are being written to the file, so its first entry has to wait.
    pub(crate) is_zeroing: bool,
    /// The size of the file's index.
    pub(crate) index_bytes: u64,
}

impl ChainFile {
    /// A file with allocated blocks that were never written.
    pub(crate) fn new(file: File, size: u64, since: Duration) -> Self {
        let file = Some(file);
        ChainFile {
            file,
            size,
            end: 0,
            written: 0,
            stale: 0,
            freed: 0,
            since,
            is_zeroing: false,
            index_bytes: 0,
        }
    }

    /// The space after the last entry, unless it is too little to be cut off when the file is closed.
    pub(crate) fn spare_bytes(&self) -> u64 {
        Some(self.size - u64::from(self.end))
            .filter(|rest| *rest > (ENTRY_BYTES_MAX as u64).min(self.size / 8))
            .unwrap_or(0)
    }

    /// Whether nearly all blocks were written before.
    pub(crate) fn is_written(&self) -> bool {
        self.written + (ENTRY_BYTES_MAX as u64).min(self.size / 4) >= self.size
    }
}

/// A chunk of a file's index. It is written when its entries are durable.
pub(crate) struct DueChunk {
    /// The address after its last entry.
    pub(crate) end: Address,
    pub(crate) bytes: Vec<u8>,
}

/// The records for the next chunk of an index.
#[derive(Default)]
struct OpenChunk {
    records: Vec<u8>,
    /// The bytes of their entries, and the address after the last.
    entry_bytes: usize,
    end: Option<Address>,
    /// The index of this file has ended early.
    abandoned: Option<FileId>,
}

pub(crate) struct Chain {
    /// The journal's ID.
    journal: u64,
    pub(crate) id: ChainId,
    /// No file is smaller.
    file_bytes: u64,
    /// The files that exist, by their numbers.
    pub(crate) files: BTreeMap<u32, ChainFile>,
    /// The number of the file that gets the next entry, and whether it has an entry.
    pub(crate) number: u32,
    pub(crate) has_entries: bool,
    /// The number of the next file to prepare.
    pub(crate) next_number: u32,
    /// The files below this number have lost their indexes and their unused blocks.
    pub(crate) trimmed_below: u32,
    /// The highest number of a file that the planner has given up, or 0.
    pub(crate) last_freed: u32,
    /// Whether logs may use the lane, so that it needs files.
    pub(crate) is_open: bool,
    /// The open file is closed as soon as the next file is ready.
    pub(crate) wants_close: bool,
    /// The mean size of the latest entries.
    pub(crate) entry_bytes: usize,
    /// The address from which a restart reads the chain: by the durable head, and as the logs need it now.
    pub(crate) oldest: Address,
    pub(crate) needed_from: Address,
    chunk: OpenChunk,
    pub(crate) due_chunks: VecDeque<DueChunk>,
}

impl Chain {
    pub(super) fn new(journal: u64, id: ChainId, file_bytes: u64) -> Self {
        Chain {
            journal,
            id,
            file_bytes,
            files: BTreeMap::new(),
            number: 0,
            has_entries: false,
            next_number: 0,
            trimmed_below: 0,
            last_freed: 0,
            is_open: id.lane == 0,
            wants_close: false,
            entry_bytes: 0,
            oldest: id.start(),
            needed_from: id.start(),
            chunk: OpenChunk::default(),
            due_chunks: VecDeque::new(),
        }
    }

    /// The address for an entry of at least `bytes` bytes, and the room there. `after` is the end of the last entry.
    pub(super) fn place(&mut self, after: Address, bytes: usize) -> (Address, usize) {
        let size = |chain: &Self| chain.files.get(&chain.number).map_or(chain.file_bytes, |file| file.size);
        if self.has_entries && u64::from(after.position) + bytes as u64 > size(self) {
            self.close_file();
        }
        let position = if std::mem::replace(&mut self.has_entries, true) { after.position } else { 0 };
        let room = usize::try_from(size(self) - u64::from(position)).expect("a file is small");
        (self.id.file(self.number).at(position), room)
    }

    /// Lets the open file get no further entry.
    pub(crate) fn close_file(&mut self) {
        self.number += u32::from(std::mem::take(&mut self.has_entries));
        self.wants_close = false;
    }

    /// The files that wait for their first entry.
    pub(crate) fn ready(&self) -> impl DoubleEndedIterator<Item = (&u32, &ChainFile)> {
        self.files.range(self.number + u32::from(self.has_entries)..)
    }

    /// Whether a file with this number exists, or will.
    pub(crate) fn has_or_gets(&self, number: u32) -> bool {
        number >= self.next_number || self.files.contains_key(&number)
    }

    /// Whether the entry that has become durable at these addresses may have made work on the files due.
    pub(crate) fn needs_attention(&self, Range { start, end }: Range<Address>) -> bool {
        let quarter = self.files.get(&start.file.number).map_or(0, |file| file.size / 4);
        let passes = |position: u64| (u64::from(start.position)..u64::from(end.position)).contains(&position);
        passes(0)
            || passes(quarter)
            || start.file.number < self.number
            || self.due_chunks.front().is_some_and(|it| it.end <= end)
    }

    fn end_chunk(&mut self, is_last: bool) {
        let chunk = &mut self.chunk;
        let Some(end) = chunk.end.filter(|_| is_last || chunk.entry_bytes > 0) else { return };
        // The buffer isn't kept, because tiny batches make it as large as the entries, and no pool counts it.
        let records = std::mem::take(&mut chunk.records);
        if records.len() > chunk.entry_bytes / INDEX_SHARE {
            chunk.abandoned = Some(end.file);
        }
        if chunk.abandoned != Some(end.file) {
            self.due_chunks.push_back(DueChunk { end, bytes: index_chunk(&records, is_last) });
        }
        (chunk.entry_bytes, chunk.end) = (0, Some(end).filter(|_| !is_last));
    }
}

/// The write of one entry.
pub(crate) struct EntryWrite {
    pub(crate) address: Address,
    file: File,
    sealed: Rc<dyn SealedBuf>,
}

impl EntryWrite {
    pub(crate) fn bytes(&self) -> usize {
        self.sealed.len()
    }

    /// Writes the entry durably.
    ///
    /// # Errors
    /// The write failed. Unless space ran out, the log directory must not be used any more.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        Ok(self.file.write_durable(self.address.position.into(), &self.sealed).await?)
    }
}

impl Lane {
    /// Seals the next entry. `None` if its file isn't ready.
    pub(crate) fn begin_write(&mut self, now: Duration) -> Option<EntryWrite> {
        let Lane { tail, chain } = self;
        let address = tail.next()?.0.address;
        let file = chain.files.get_mut(&address.file.number).filter(|file| !file.is_zeroing)?;
        file.since = if address.position == 0 { now } else { file.since };
        let file = file.file.clone().expect("a file stays open until its entries are written");
        if chain.chunk.end.is_some_and(|end| end.file != address.file) {
            chain.end_chunk(true);
        }
        let sealed = tail.seal(chain.journal, &mut chain.chunk.records, now);
        chain.entry_bytes = (chain.entry_bytes * 7 + sealed.len()) / 8;
        (chain.chunk.entry_bytes, chain.chunk.end) =
            (chain.chunk.entry_bytes + sealed.len(), Some(address.plus(sealed.len())));
        if chain.chunk.entry_bytes as u64 >= BYTES_PER_CHUNK.min(chain.file_bytes / 2) {
            chain.end_chunk(false);
        }
        Some(EntryWrite { address, file, sealed })
    }

    /// Takes the oldest entry out of the tail, if it has become durable.
    pub(crate) fn pop_durable(&mut self) -> Option<Entry> {
        let entry = self.tail.pop_durable()?;
        let file = self.chain.files.get_mut(&entry.address.file.number).expect("the entry was written to it");
        file.end = entry.end().position;
        Some(entry)
    }

    /// The next file, if it doesn't exist and a batch of this size might have to wait for it.
    pub(crate) fn missing_file(&self, bytes: usize) -> Option<FileId> {
        let Lane { tail, chain } = self;
        let used = if chain.has_entries { tail.end().position.into() } else { 0 };
        let room =
            chain.files.range(chain.number..).map(|(_, file)| file.size).sum::<u64>().saturating_sub(used);
        let overhead = chain.file_bytes.min(ENTRY_BYTES_MAX as u64) / 2;
        (room < bytes as u64 + overhead).then(|| chain.id.file(chain.next_number))
    }

    /// The files below this number have all their entries.
    fn complete_below(&self) -> u32 {
        self.tail.first_file().unwrap_or(self.chain.number)
    }

    /// Closes the descriptors of the files that have all their entries, and completes the last index.
    pub(crate) fn finish_files(&mut self) {
        let below = self.complete_below();
        if self.chain.chunk.end.is_some_and(|end| end.file.number < below) {
            self.chain.end_chunk(true);
        }
        self.chain.files.range_mut(..below).rev().map_while(|(_, it)| it.file.take()).for_each(drop);
    }

    /// The files with entries, for the planner. None of them has a deadline yet.
    pub(crate) fn describe(&self, now: Duration) -> impl Iterator<Item = JournalFile> {
        let (chain, complete_below) = (&self.chain, self.complete_below());
        chain.files.iter().filter(|(_, file)| file.end > 0).map(move |(&number, file)| {
            let id = chain.id.file(number);
            let state = match number < complete_below {
                true if chain.oldest >= id.at(file.end) => FileState::Covered,
                false if number == chain.number => FileState::Open(now.saturating_sub(file.since)),
                _ => FileState::Replayed(if chain.oldest.file == id { chain.oldest.position } else { 0 }),
            };
            let (end, freed) = (file.end, file.freed);
            let bytes = file.size - file.spare_bytes() - u64::from(freed);
            JournalFile { id, state, end, freed, bytes, erase_by_ms: None, others_bytes: 0 }
        })
    }
}

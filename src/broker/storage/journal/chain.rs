//! The files that a stream writes in this run. Entries fill one file after the other. An entry gets its address when it is
//! opened, and its write waits if its file doesn't exist yet.

use super::tail::{Appended, Entry, Tail};
use crate::files::StorageError;
use ringlog_base::SortedMap;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, SealedBuf};
use ringlog_log::journal::{Address, ChainId, ENTRY_BYTES_MAX, FileId, index_chunk};
use ringlog_log::plan::{FILE_AGE_MAX, FileState, JournalFile};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A file's index is written in chunks for this many bytes of entries, or for half of a smaller file. A restart reads
/// the entries after the last chunk.
const BYTES_PER_CHUNK: u64 = 8 << 20;

/// An index ends where it would exceed this fraction (1/3) of the entries, because reading those is as fast.
const INDEX_SHARE: usize = 3;

/// For entries up to this size, a flush that has to change the file's metadata takes much longer than the write.
const SMALL_ENTRY_BYTES: usize = 32 << 10;

/// A file of a chain, which may still wait for its first entry.
pub(crate) struct ChainFile {
    /// `None` once all its entries are written.
    file: Option<File>,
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
    is_zeroing: bool,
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

    /// The file after it was enlarged to `size`, and its old records after its last entry were overwritten.
    pub(crate) fn reused(self, file: File, size: u64) -> Self {
        assert_eq!(self.freed, 0, "a file with holes would need space for its entries");
        let end = u64::from(self.end);
        ChainFile { written: self.written.max(end), stale: end, ..ChainFile::new(file, size, self.since) }
    }

    /// The space after the last entry, unless it is too little to be cut off when the file is closed.
    fn spare_bytes(&self) -> u64 {
        Some(self.size - u64::from(self.end))
            .filter(|rest| *rest > (ENTRY_BYTES_MAX as u64).min(self.size / 8))
            .unwrap_or(0)
    }

    /// Whether nearly all blocks were written before.
    fn is_written(&self) -> bool {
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

/// The conditions of one write of zeros.
#[derive(Clone, Copy)]
pub(crate) struct Zeroing {
    pub(crate) now: Duration,
    /// The most bytes to write.
    pub(crate) step: u64,
    /// Only old records are worth the disk's time.
    pub(crate) is_busy: bool,
    /// Old records don't wait for entries to overwrite them.
    pub(crate) is_erasing: bool,
}

pub(crate) struct Chain {
    /// The journal's ID.
    journal: u64,
    id: ChainId,
    /// No file is smaller.
    file_bytes: u64,
    /// The files that exist, by their numbers.
    files: SortedMap<u32, ChainFile>,
    /// The number of the file that gets the next entry, and whether it has an entry.
    number: u32,
    has_entries: bool,
    /// The number of the next file to prepare.
    next_number: u32,
    /// The files below this number have lost their indexes and their unused blocks.
    trimmed_below: u32,
    /// The highest number of a file that the planner has given up, or 0.
    last_freed: u32,
    /// Whether logs may use the stream, so that it needs files.
    is_open: bool,
    /// The open file is closed as soon as the next file is ready.
    wants_close: bool,
    /// The mean size of the latest entries.
    entry_bytes: usize,
    /// The address from which a restart reads the chain: by the durable head, and as the logs need it now.
    oldest: Address,
    needed_from: Address,
    chunk: OpenChunk,
    due_chunks: VecDeque<DueChunk>,
}

impl Chain {
    pub(super) fn new(journal: u64, id: ChainId, file_bytes: u64) -> Self {
        Chain {
            journal,
            id,
            file_bytes,
            files: SortedMap::new(),
            number: 0,
            has_entries: false,
            next_number: 0,
            trimmed_below: 0,
            last_freed: 0,
            is_open: id.stream == 0,
            wants_close: false,
            entry_bytes: 0,
            oldest: id.start(),
            needed_from: id.start(),
            chunk: OpenChunk::default(),
            due_chunks: VecDeque::new(),
        }
    }

    pub(crate) fn id(&self) -> ChainId {
        self.id
    }

    pub(crate) fn oldest(&self) -> Address {
        self.oldest
    }

    pub(crate) fn needed_from(&self) -> Address {
        self.needed_from
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn set_open(&mut self, is_open: bool) {
        self.is_open = is_open;
    }

    /// Records the address from which the logs need a restart to read the chain. The next head will have it.
    pub(crate) fn advance_needed_from(&mut self, from: Address) {
        assert_eq!(from.chain(), self.id, "the address is in this chain");
        assert!(from >= self.needed_from, "no log needs entries that were given up");
        self.needed_from = from;
    }

    /// Records that a head is durable.
    pub(crate) fn advance_oldest(&mut self, oldest: Address) {
        assert!(oldest >= self.oldest, "heads become durable in order");
        assert!(oldest <= self.needed_from, "a restart reads all entries that a log needs");
        self.oldest = oldest;
    }

    /// Whether a new head may let a file be freed.
    pub(crate) fn awaits_head(&self) -> bool {
        self.needed_from != self.oldest && self.oldest.file.number < self.number
    }

    pub(crate) fn has_small_entries(&self) -> bool {
        self.entry_bytes <= SMALL_ENTRY_BYTES
    }

    /// Whether the file for the next entry exists.
    pub(crate) fn has_file(&self) -> bool {
        self.next_number > self.number
    }

    /// The number of files that wait for their first entry. It is negative if entries wait for their files.
    pub(crate) fn files_ahead(&self) -> i64 {
        i64::from(self.next_number) - i64::from(self.number) - i64::from(self.has_entries)
    }

    pub(crate) fn next_file(&self) -> FileId {
        self.id.file(self.next_number)
    }

    /// The unused space of all files.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.files.range(self.trimmed_below..).map(|(_, it)| it.spare_bytes()).sum()
    }

    /// Adds a file whose name is durable.
    pub(crate) fn add_file(&mut self, id: FileId, file: ChainFile) {
        assert_eq!(id, self.next_file(), "files are prepared in order");
        assert!(
            file.size >= self.file_bytes,
            "entries that were placed before their file existed fit into it"
        );
        let replaced = self.files.insert(id.number, file);
        assert!(replaced.is_none(), "a number names one file");
        self.next_number += 1;
    }

    /// Records that the planner has given up a file, so that no extent grows across it.
    pub(crate) fn give_up(&mut self, number: u32) {
        assert!(number < self.number, "only a closed file is given up");
        self.last_freed = self.last_freed.max(number);
    }

    pub(super) fn keeps_files_after(&self, number: u32) -> bool {
        number >= self.last_freed
    }

    /// Takes a file that was given up out of the chain. `None` if it was taken before.
    pub(crate) fn take_file(&mut self, number: u32) -> Option<ChainFile> {
        let file = self.files.remove(&number)?;
        assert!(number <= self.last_freed, "the planner has given up the file");
        assert!(self.id.file(number).at(file.end) <= self.oldest, "no restart reads a freed file");
        Some(file)
    }

    /// Takes the last file without entries out of the chain, if the stream can do without it.
    pub(crate) fn take_surplus(&mut self, needs_space: bool, now: Duration) -> Option<FileId> {
        let kept = usize::from(self.is_open && !needs_space);
        let (&number, last) = self.ready().next_back().filter(|_| self.ready().count() > kept)?;
        assert_eq!(last.end, 0, "a surplus file has no entries");
        assert_eq!(number + 1, self.next_number, "the remaining files have no gap");
        (!last.is_zeroing && (kept == 0 || now >= last.since + FILE_AGE_MAX)).then(|| {
            self.files.remove(&number);
            self.next_number = number;
            self.id.file(number)
        })
    }

    /// Records that a file loses its blocks below an address. Returns false if the file has left the chain.
    pub(crate) fn free_blocks_below(&mut self, end: Address) -> bool {
        assert!(end <= self.oldest, "no restart reads freed blocks");
        self.files.get_mut(&end.file.number).map(|file| file.freed = file.freed.max(end.position)).is_some()
    }

    /// Gives up the index and the unused blocks of the next file that the checkpoints cover. Returns the file, whether it
    /// has an index, and the size to which it has to be cut.
    pub(crate) fn trim_next(&mut self, has_room: bool, now: Duration) -> Option<(FileId, bool, Option<u64>)> {
        let (&number, file) = self.files.range_mut(self.trimmed_below..).next()?;
        let (id, end) = (self.id.file(number), u64::from(file.end));
        let is_cut = file.stale > end || file.spare_bytes() > 0;
        // A file that is freed soon is worth more with its blocks.
        if file.file.is_some()
            || id.at(file.end) > self.oldest
            || (is_cut && has_room && now < file.since + 3 * FILE_AGE_MAX / 2)
        {
            return None;
        }
        assert!(number < self.number, "a trimmed file gets no further entry");
        if is_cut {
            (file.size, file.written, file.stale) = (end, end, 0);
        }
        self.trimmed_below = number + 1;
        Some((id, std::mem::take(&mut file.index_bytes) > 0, is_cut.then_some(end)))
    }

    /// The next blocks of a file to overwrite: its old records, or blocks that were never written.
    fn next_zeros(
        &self,
        it: &ChainFile,
        Zeroing { now, step, is_busy, is_erasing }: Zeroing,
    ) -> Option<Range<u64>> {
        match it.stale {
            1.. if is_erasing || now >= it.since + FILE_AGE_MAX => {
                Some(it.stale.saturating_sub(step)..it.stale)
            }
            _ if is_busy || it.is_written() || !self.has_small_entries() => None,
            _ => (it.size <= self.file_bytes).then(|| it.written..it.size.min(it.written + step)),
        }
    }

    /// Chooses blocks to overwrite with zeros. No entry is written to their file until `end_zeroing`.
    pub(crate) fn begin_zeroing(&mut self, zeroing: Zeroing) -> Option<(FileId, File, Range<u64>)> {
        let (number, range) =
            self.ready().find_map(|(number, it)| Some((*number, self.next_zeros(it, zeroing)?)))?;
        let file = self.files.get_mut(&number)?;
        assert_eq!(file.end, 0, "zeros overwrite no entry");
        assert!(!file.is_zeroing, "a file gets one write of zeros at a time");
        file.is_zeroing = true;
        Some((self.id.file(number), file.file.clone()?, range))
    }

    /// Returns whether the file needs no more zeros. `written` is `None` after an error.
    pub(crate) fn end_zeroing(
        &mut self,
        number: u32,
        written: Option<&Range<u64>>,
        zeroing: Zeroing,
    ) -> bool {
        let it = self.files.get_mut(&number).expect("a file stays while it is zeroed");
        assert!(it.is_zeroing && it.end == 0, "entries have waited for the zeros");
        it.is_zeroing = false;
        if let Some(range) = written {
            it.written = it.written.max(range.end);
            it.stale = if range.end == it.stale { range.start } else { it.stale };
        }
        self.next_zeros(&self.files[&number], zeroing).is_none()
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

    /// The open file, if it has a durable entry.
    fn used_file(&self) -> Option<&ChainFile> {
        self.files.get(&self.number).filter(|open| open.end > 0)
    }

    pub(crate) fn request_close(&mut self) {
        self.wants_close = true;
    }

    /// Asks for the open file to be closed if it has had old records for too long. Returns whether the request is new.
    pub(crate) fn request_close_if_stale(&mut self, now: Duration) -> bool {
        self.used_file()
            .is_some_and(|open| open.stale > u64::from(open.end) && now >= open.since + FILE_AGE_MAX)
            && !std::mem::replace(&mut self.wants_close, true)
    }

    /// Closes the open file on request, with its stream, or if the next file flushes small entries faster. Returns whether it did.
    pub(crate) fn close_if_due(&mut self, is_busy: bool, lacks_space: bool) -> bool {
        let Some(open) = self.used_file() else { return false };
        let next = self.ready().next().map(|(_, next)| next);
        let has_faster = !is_busy
            && self.has_small_entries()
            && u64::from(open.end) > open.written
            && !open.is_written()
            && next.is_some_and(|next| next.is_written() && !next.is_zeroing);
        let is_due = has_faster || (self.wants_close && (next.is_some() || lacks_space)) || !self.is_open;
        if is_due {
            self.close_file();
        }
        is_due
    }

    /// Lets the open file get no further entry.
    fn close_file(&mut self) {
        self.number += u32::from(std::mem::take(&mut self.has_entries));
        self.wants_close = false;
    }

    /// The files that wait for their first entry.
    fn ready(&self) -> impl DoubleEndedIterator<Item = (&u32, &ChainFile)> {
        self.files.range(self.number + u32::from(self.has_entries)..)
    }

    pub(crate) fn has(&self, number: u32) -> bool {
        self.files.contains_key(&number)
    }

    /// The files that may still have records of their earlier uses.
    pub(crate) fn stale_files(&self) -> impl Iterator<Item = (FileId, &ChainFile)> {
        let stale = self.files.iter().filter(|(_, it)| it.stale > u64::from(it.end));
        stale.map(|(number, it)| (self.id.file(*number), it))
    }

    /// The address after the last durable entry of a file. `None` if the chain doesn't have the file.
    pub(super) fn end_of(&self, id: FileId) -> Option<Address> {
        self.files.get(&id.number).filter(|_| id.chain == self.id).map(|file| id.at(file.end))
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

/// One stream of a shard's journal. Its addresses keep this order: `oldest`, `needed_from`, `settled`, `durable`, the end of
/// the sealed entries, and the end of the tail.
pub(crate) struct Stream {
    tail: Tail,
    chain: Chain,
}

impl Stream {
    pub(super) fn new(tail: Tail, chain: Chain) -> Self {
        Stream { tail, chain }
    }

    pub(crate) fn tail(&self) -> &Tail {
        &self.tail
    }

    pub(crate) fn chain(&self) -> &Chain {
        &self.chain
    }

    pub(super) fn chain_mut(&mut self) -> &mut Chain {
        &mut self.chain
    }

    pub(crate) fn append(&mut self, batch: Appended<'_>) {
        self.tail.append(&mut self.chain, batch);
    }

    /// Seals the next entry. `None` if its file isn't ready.
    pub(crate) fn begin_write(&mut self, now: Duration) -> Option<EntryWrite> {
        let Stream { tail, chain } = self;
        let (address, end) = tail.next().map(|(entry, _)| (entry.address(), entry.end()))?;
        let file = chain.files.get_mut(&address.file.number).filter(|file| !file.is_zeroing)?;
        assert!((address.position as usize).is_multiple_of(BLOCK_BYTES), "entries share no block");
        assert!(u64::from(end.position) <= file.size, "an entry needs no new space");
        file.since = if address.position == 0 { now } else { file.since };
        let file = file.file.clone().expect("a file stays open until its entries are written");
        if chain.chunk.end.is_some_and(|end| end.file != address.file) {
            chain.end_chunk(true);
        }
        if address.position == 0 {
            // The index shows a restart that the file had entries, long before the head does.
            chain.due_chunks.push_back(DueChunk { end, bytes: index_chunk(&[], false) });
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

    pub(crate) fn end_write(&mut self, write: EntryWrite) {
        self.tail.end_write(write.address);
    }

    /// Takes the oldest entry out of the tail, if it has become durable.
    pub(crate) fn pop_durable(&mut self) -> Option<Entry> {
        let entry = self.tail.pop_durable()?;
        let file =
            self.chain.files.get_mut(&entry.address().file.number).expect("the entry was written to it");
        assert_eq!(file.end, entry.address().position, "the durable entries of a file have no gap");
        assert!(self.chain.needed_from <= self.tail.settled(), "checkpoints cover only durable batches");
        file.end = entry.end().position;
        Some(entry)
    }

    pub(crate) fn recycle(&mut self, entry: Entry) {
        self.tail.recycle(entry);
    }

    /// Takes the next chunk of an index whose entries are durable, with its position there. The position is `None` if no
    /// restart would read the chunk.
    pub(crate) fn take_chunk(&mut self) -> Option<(DueChunk, Option<u64>)> {
        let Stream { tail, chain } = self;
        let chunk = chain.due_chunks.pop_front_if(|it| it.end <= tail.durable())?;
        let file = chain.files.get_mut(&chunk.end.file.number).filter(|_| chunk.end > chain.oldest);
        let position = file.map(|file| {
            file.index_bytes += chunk.bytes.len() as u64;
            file.index_bytes - chunk.bytes.len() as u64
        });
        Some((chunk, position))
    }

    /// Whether the open file should have a successor by now. `None` if no existing file takes entries.
    pub(crate) fn is_successor_due(&self) -> Option<bool> {
        let Stream { tail, chain } = self;
        let open = chain.files.get(&chain.number).filter(|_| chain.has_entries)?;
        Some(chain.wants_close || !open.is_written() || u64::from(tail.end().position) >= open.size / 4)
    }

    /// The bytes that the existing files can still take.
    pub(crate) fn room(&self) -> u64 {
        let Stream { tail, chain } = self;
        let used = if chain.has_entries { tail.end().position.into() } else { 0 };
        chain.files.range(chain.number..).map(|(_, file)| file.size).sum::<u64>().saturating_sub(used)
    }

    /// The next file, if it doesn't exist and a batch of this size might have to wait for it.
    pub(crate) fn missing_file(&self, bytes: usize) -> Option<FileId> {
        let overhead = self.chain.file_bytes.min(ENTRY_BYTES_MAX as u64) / 2;
        (self.room() < bytes as u64 + overhead).then(|| self.chain.next_file())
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
            JournalFile { id, state, end, freed, bytes, erase_by_ms: None, others: None }
        })
    }
}

//! The journal's file of a shard. `log::journal` has its format, and explains how it is used.

use super::StorageError;
use crate::base::limits::BLOCK_BYTES;
use crate::log::journal::{Entry, EntryBuilder, EntryPlace, JournalMark, Ring};
use crate::seam::{File, Files, IoError, SealedBuf, WriteBuf};
use crate::shard::files::sync_parent;
use bytes::Bytes;
use std::path::Path;

/// Zeros that are written at a time when the file is created, so that other writes don't wait for long.
const ZEROS_BYTES: u64 = 1 << 20;

/// Size of the largest entry.
const ENTRY_BYTES_MAX: u64 = 1 << 20;

/// A shard's journal.
pub struct Journal<F: Files> {
    files: F,
    file: F::File,
    ring: Ring,
    /// The entry that is being built.
    pub entry: EntryBuilder,
}

/// The write of one entry.
pub struct EntryWrite<F: Files> {
    file: F::File,
    position: u64,
    sealed: <F::Buf as WriteBuf>::Sealed,
    /// The oldest entry that is needed when this one is durable.
    oldest: u64,
}

impl<F: Files> EntryWrite<F> {
    /// The size of the write.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.sealed.len()
    }

    /// Writes the entry durably.
    ///
    /// # Errors
    /// The write failed. The log directory must not be used any more.
    pub async fn run(&self) -> Result<(), StorageError> {
        Ok(self.file.write_durable(self.position, &self.sealed).await?)
    }
}

impl<F: Files> Journal<F> {
    /// Opens the journal that the previous process has closed, or creates one. A new file gets the random number `id`.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub async fn open(files: &F, path: &Path, size: u64, id: u64) -> Result<Self, StorageError> {
        let (file, newest) = match open_closed(files, path, size).await? {
            Some(closed) => closed,
            None => create(files, path, size, id).await?,
        };
        let ring = Ring::after(&newest, size);
        Ok(Journal { files: files.clone(), file, ring, entry: EntryBuilder::default() })
    }

    /// The mark of the next entry.
    #[must_use]
    pub fn next(&self) -> JournalMark {
        self.ring.next()
    }

    /// The sequence number of the oldest entry whose space isn't free.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.ring.oldest()
    }

    /// The used share of the file, in percent.
    #[must_use]
    pub fn used_percent(&self) -> u64 {
        self.ring.used_percent()
    }

    /// Whether an entry without records would make space free, if the entries before `oldest` aren't needed any more.
    #[must_use]
    pub fn can_release(&self, oldest: u64) -> bool {
        self.ring.oldest() < oldest.min(self.ring.next().sequence - 1)
    }

    /// Whether another record has room in the entry that is being built.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        // The bytes of a partition may lie in two segments.
        self.entry.room_with(2, bytes) <= self.ring.largest().min(ENTRY_BYTES_MAX)
    }

    /// Whether the journal has so little room that appends should go to their files.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.ring.largest() < ENTRY_BYTES_MAX.min(self.ring.size() / 16)
    }

    /// Completes the entry that is being built. Entries before `oldest` aren't needed when it is durable. `None` if
    /// there is no room for it.
    pub fn finish_entry(&mut self, oldest: u64) -> Option<EntryWrite<F>> {
        let (mark, size) = (self.ring.next(), self.entry.size());
        let position = self.ring.place(size)?;
        let bytes = self.entry.finish(EntryPlace { mark, oldest, position });
        let sealed = sealed(&self.files, bytes);
        Some(EntryWrite { file: self.file.clone(), position, sealed, oldest })
    }

    /// Notes that an entry is durable.
    pub fn end_entry(&mut self, written: &EntryWrite<F>) {
        self.ring.release(written.oldest);
    }

    /// Notes that the last entry couldn't be written.
    pub fn retract_entry(&mut self) {
        self.ring.retract();
        self.entry.retract();
    }

    /// Notes that nothing in the journal is needed any more, so that the next start needn't read it. Everything that it
    /// has must be durable in the segment files.
    ///
    /// # Errors
    /// The file can't be written.
    pub async fn close(mut self) -> Result<(), StorageError> {
        close_file(&self.files, &self.file, &mut self.ring).await
    }
}

/// Creates the file of a journal without records.
async fn create<F: Files>(
    files: &F,
    path: &Path,
    size: u64,
    id: u64,
) -> Result<(F::File, Entry), StorageError> {
    let file = files.create(path).await?;
    let mut at = 0;
    while at < size {
        let end = (at + ZEROS_BYTES).min(size);
        file.write_zeros(at..end).await?;
        at = end;
    }
    file.sync().await?;
    let newest = write_closing(files, &file, JournalMark { journal: id, sequence: 1 }, 0).await?;
    sync_parent(files, path).await?;
    Ok((file, newest))
}

/// Copies an entry to a buffer of whole blocks.
fn sealed<F: Files>(files: &F, entry: &[u8]) -> <F::Buf as WriteBuf>::Sealed {
    let len = entry.len().next_multiple_of(BLOCK_BYTES);
    let mut buf = files.alloc(len);
    buf.bytes_mut()[..entry.len()].copy_from_slice(entry);
    buf.bytes_mut()[entry.len()..len].fill(0);
    buf.seal(len)
}

/// Writes an entry without records, after which no entry is needed.
async fn write_closing<F: Files>(
    files: &F,
    file: &F::File,
    mark: JournalMark,
    position: u64,
) -> Result<Entry, StorageError> {
    let mut entry = EntryBuilder::default();
    entry.begin();
    let place = EntryPlace { mark, oldest: mark.sequence + 1, position };
    file.write_durable(position, &sealed(files, entry.finish(place))).await?;
    Ok(Entry { place, previous: Vec::new(), records: Vec::new(), size: BLOCK_BYTES as u64 })
}

/// Writes the entry of a closed journal to the start of the file. If needed entries could still be there, another one
/// says first that they aren't needed.
pub(super) async fn close_file<F: Files>(
    files: &F,
    file: &F::File,
    ring: &mut Ring,
) -> Result<(), StorageError> {
    let mut mark = ring.next();
    if let Some(position) = ring.place(BLOCK_BYTES as u64) {
        write_closing(files, file, mark, position).await?;
        mark.sequence += 1;
    }
    write_closing(files, file, mark, 0).await?;
    Ok(())
}

/// Opens the journal that the previous process has closed. `None` if there is none, or if it has another size.
async fn open_closed<F: Files>(
    files: &F,
    path: &Path,
    size: u64,
) -> Result<Option<(F::File, Entry)>, StorageError> {
    let file = match files.open(path).await {
        Ok(file) => file,
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let newest = read_closing(&file).await?;
    let fits = file.size().await? == size;
    Ok(newest.filter(|_| fits).map(|newest| (file, newest)))
}

/// Reads the entry of a closed journal. `None` if the start of the file has none.
pub(super) async fn read_closing(file: &impl File) -> Result<Option<Entry>, StorageError> {
    let block: Bytes = file.read(0, BLOCK_BYTES).await?;
    let entry = Entry::read(&block, 0);
    Ok(entry.filter(Entry::is_closing))
}

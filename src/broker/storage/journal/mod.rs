//! The journal file of a shard. `log::journal` defines its format, and explains how it is used.

mod found;
mod reader;
pub(crate) mod replay;

pub use replay::{ReplayPlan, Replayed, replay_journals};

use crate::StorageError;
use crate::files::sync_parent;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files, IoError, SealedBuf, WriteBuf};
use ringlog_log::journal::{ENTRY_BYTES_MAX, Entry, EntryBuilder, EntryPlace, JournalMark, Progress, Ring};
use std::path::Path;

/// Size of one write while a new file is filled with zeros. It is small, so that other writes don't wait for long.
const ZEROS_BYTES: u64 = 1 << 20;

/// A new journal must leave this much disk space free, or its own size if that is less.
const SPARE_BYTES_MAX: u64 = 64 << 20;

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
    /// The oldest entry that is still needed once this entry is durable.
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
    /// Opens the journal that the previous process has closed, or creates a new journal with the random number `id`.
    ///
    /// # Errors
    /// The file can't be read or written.
    pub async fn open(files: &F, path: &Path, size: u64, id: u64) -> Result<Self, StorageError> {
        let (file, newest) = match open_closed(files, path, size).await? {
            Some(closed) => closed,
            None => create(files, path, size, id).await?,
        };
        let ring = Ring::after(newest, size);
        Ok(Journal { files: files.clone(), file, ring, entry: EntryBuilder::default() })
    }

    /// The journal ID and sequence number of the next entry.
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

    /// Whether writing an empty entry would free space, given that the entries before `oldest` are obsolete.
    #[must_use]
    pub fn can_release(&self, oldest: u64) -> bool {
        self.ring.oldest() < oldest.min(self.ring.next().sequence - 1)
    }

    /// Whether another record has room in the entry that is being built.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        // Allow for two records, because a partition's new bytes may span two segments.
        self.entry.room_with(2, bytes) <= self.ring.largest().min(ENTRY_BYTES_MAX as u64)
    }

    /// Whether the journal is so full that appends should go directly to their segment files.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.ring.largest() < (ENTRY_BYTES_MAX as u64).min(self.ring.size() / 16)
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

    /// Updates the journal's state after an entry has become durable.
    pub fn end_entry(&mut self, written: &EntryWrite<F>) {
        self.ring.release(written.oldest);
    }

    /// Undoes the last `finish_entry`, because the entry couldn't be written.
    pub fn retract_entry(&mut self) {
        self.ring.retract();
        self.entry.retract();
    }

    /// Writes a closing entry, so that the next start needn't replay the journal. All its batches must be durable in
    /// the segment files. Returns the closing entry.
    ///
    /// # Errors
    /// The file can't be written.
    pub async fn close(mut self) -> Result<JournalMark, StorageError> {
        close_file(&self.files, &self.file, &mut self.ring).await
    }
}

/// The file that records the journal's latest durable entry, so that a restart detects lost entries.
pub struct ProgressFile<F: Files> {
    files: F,
    file: F::File,
    progress: Progress,
}

impl<F: Files> ProgressFile<F> {
    /// Creates the file durably. The journal must accept no batches before that.
    ///
    /// # Errors
    /// The file can't be written.
    pub async fn create(
        files: &F,
        path: &Path,
        journal: &Journal<F>,
        shards: u16,
    ) -> Result<Self, StorageError> {
        let next = journal.next();
        let durable = JournalMark { sequence: next.sequence - 1, ..next };
        let progress = Progress { durable, size: journal.ring.size(), shards, is_closed: false };
        let file = files.create(path).await?;
        if let Err(error) = file.write_durable(0, &sealed(files, &progress.encode())).await {
            // The next start would mistake an empty file for a damaged file.
            files.remove(path).await?;
            return Err(error.into());
        }
        sync_parent(files, path).await?;
        Ok(ProgressFile { files: files.clone(), file, progress })
    }

    /// Writes the position of the latest durable entry to the file. No flush is needed, because the previous value
    /// remains a valid lower bound.
    ///
    /// # Errors
    /// The file can't be written.
    pub async fn advance(&self, durable: JournalMark) -> Result<(), StorageError> {
        let progress = Progress { durable, ..self.progress };
        Ok(self.file.write(0, &sealed(&self.files, &progress.encode())).await?)
    }

    /// Writes the position of the journal's closing entry to the file.
    ///
    /// # Errors
    /// The file can't be written.
    pub async fn close(&self, closing: JournalMark) -> Result<(), StorageError> {
        let progress = Progress { durable: closing, is_closed: true, ..self.progress };
        Ok(self.file.write_durable(0, &sealed(&self.files, &progress.encode())).await?)
    }
}

/// Creates an empty journal file. Fails if the file would nearly fill the disk, because the segments need that space
/// more.
async fn create<F: Files>(
    files: &F,
    path: &Path,
    size: u64,
    id: u64,
) -> Result<(F::File, EntryPlace), StorageError> {
    remove_if_exists(files, path).await?;
    if files.space().await?.1 < size + size.min(SPARE_BYTES_MAX) {
        return Err(IoError::NoSpace(path.to_owned()).into());
    }
    let created = write_empty(files, path, size, id).await;
    if created.as_ref().is_err_and(StorageError::is_shortage) {
        remove_if_exists(files, path).await?;
    }
    created
}

async fn remove_if_exists(files: &impl Files, path: &Path) -> Result<(), IoError> {
    match files.remove(path).await {
        Err(IoError::NotFound(_)) => Ok(()),
        outcome => outcome,
    }
}

async fn write_empty<F: Files>(
    files: &F,
    path: &Path,
    size: u64,
    id: u64,
) -> Result<(F::File, EntryPlace), StorageError> {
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

/// Writes an empty entry that declares all earlier entries obsolete.
async fn write_closing<F: Files>(
    files: &F,
    file: &F::File,
    mark: JournalMark,
    position: u64,
) -> Result<EntryPlace, StorageError> {
    let place = EntryPlace { mark, oldest: mark.sequence + 1, position };
    write_without_records(files, file, place).await?;
    Ok(place)
}

/// Writes an empty entry that only records the oldest entry still needed. It fits in one sector, so its write is never
/// torn.
async fn write_without_records<F: Files>(
    files: &F,
    file: &F::File,
    place: EntryPlace,
) -> Result<(), StorageError> {
    let mut entry = EntryBuilder::default();
    entry.begin();
    Ok(file.write_durable(place.position, &sealed(files, entry.finish(place))).await?)
}

/// Writes the closing entry to the start of the file. If that could overwrite a needed entry, another entry first
/// declares all entries obsolete.
async fn close_file<F: Files>(
    files: &F,
    file: &F::File,
    ring: &mut Ring,
) -> Result<JournalMark, StorageError> {
    let mut mark = ring.next();
    if let Some(position) = ring.place(BLOCK_BYTES as u64) {
        write_closing(files, file, mark, position).await?;
        mark.sequence += 1;
    }
    write_closing(files, file, mark, 0).await?;
    Ok(mark)
}

/// Opens the journal that the previous process has closed. `None` if the file is missing or has a different size.
async fn open_closed<F: Files>(
    files: &F,
    path: &Path,
    size: u64,
) -> Result<Option<(F::File, EntryPlace)>, StorageError> {
    let file = match files.open(path).await {
        Ok(file) => file,
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let newest = read_closing(&file).await;
    let fits = file.size().await? == size;
    Ok(newest.filter(|_| fits).map(|newest| (file, newest)))
}

/// Reads the closing entry at the start of the file. `None` if it is missing or unreadable.
async fn read_closing(file: &impl File) -> Option<EntryPlace> {
    let entry = Entry::decode(&file.read(0, BLOCK_BYTES).await.ok()?, 0)?;
    Some(entry.place).filter(EntryPlace::is_closing)
}

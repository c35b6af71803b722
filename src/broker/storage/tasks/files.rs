//! Looks after the files that this run writes. No commit waits for these tasks, as long as the next file is ready.
//!
//! - Each stream in use has its next file ready in time. A freed file is used again if there is one, because a flush is
//!   fastest if the blocks were written before, and because freeing blocks takes time.
//! - A file gets an index for restarts, and loses it when the checkpoints cover the file.
//! - A file that isn't used again soon is removed, or overwritten with zeros, so that deleted records leave the disk.

use crate::files::{RETRY_PAUSE, StorageError, open_if_present, remove_if_exists, write_at};
use crate::journal::{Chain, ChainFile, Journal, Stream, Zeroing};
use crate::state::{Deadlines, Dir, DiskState, Engine, Erasure, FileOrders, Shortage, Sorting};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName, STREAMS};
use ringlog_log::plan::{FILE_AGE_MAX, ROOM_BYTES_MIN};
use ringlog_log::scheduler::{Background, DiskLoad};
use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// The tasks that work on the files.
pub(super) struct FileKeeper {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    disk: Rc<DiskState>,
    shortage: Rc<Shortage>,
    deadlines: Rc<Deadlines>,
    erasure: Rc<Erasure>,
    file_orders: Rc<FileOrders>,
    sorting: Rc<Sorting>,
    /// The freed files that may be used again, oldest first, with their deadlines. They still have their old names.
    freed: RefCell<VecDeque<(FileId, ChainFile, i64)>>,
}

impl FileKeeper {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, disk, shortage, deadlines, erasure, file_orders, sorting, .. } =
            engine.clone();
        FileKeeper {
            dir,
            journal,
            disk,
            shortage,
            deadlines,
            erasure,
            file_orders,
            sorting,
            freed: RefCell::default(),
        }
    }

    fn chain(&self, stream: usize) -> RefMut<'_, Chain> {
        self.journal.streams.chain_mut(stream)
    }

    fn data_path(&self, id: FileId) -> PathBuf {
        self.journal.path(JournalName::Data(id))
    }

    /// Removes a file durably, so that its deleted records don't return with a power cut.
    async fn remove(&self, id: FileId) -> Result<(), IoError> {
        let journal = &self.journal;
        remove_if_exists(&journal.files, &self.data_path(id)).await?;
        if journal.backlog.waits_for_space() {
            self.dir.signals.plan_due.notify();
        }
        journal.files.sync_dir(&journal.dir).await
    }

    /// Removes an index. A restart takes the index of a chain's last file for proof that the file must exist, so that
    /// index is removed durably.
    async fn remove_index(&self, id: FileId) -> Result<(), IoError> {
        let journal = &self.journal;
        remove_if_exists(&journal.files, &journal.path(JournalName::Index(id))).await?;
        let may_be_last = id >= self.chain(id.chain.stream.into()).oldest().file;
        if may_be_last { journal.files.sync_dir(&journal.dir).await } else { Ok(()) }
    }

    /// Works until the journal is closed, and then removes the files that have no entries.
    pub(super) async fn file_task(self: Rc<Self>) {
        let Some(_claim) = self.dir.life.claim_journal() else { return };
        while !self.dir.life.has_failed() {
            let (is_last, outcome) = (self.dir.life.is_closing(), self.tend_files().await);
            self.update_metric();
            match outcome {
                Ok(true) => {}
                Err(error) if !error.is_shortage() => self.dir.fail(&error),
                _ if is_last => return,
                Ok(false) => self.dir.signals.files_due.notified().await,
                Err(_) => self.dir.world.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Does the work that is due. Returns false if there was none.
    async fn tend_files(&self) -> Result<bool, StorageError> {
        let mut has_worked = self.take_freed().await?;
        let prepared = self.prepare_files().await;
        for stream in 0..STREAMS {
            self.close_if_due(stream, prepared.is_err());
            has_worked |= self.write_index(stream).await? | self.trim_covered(stream).await?;
        }
        has_worked |= self.remove_surplus().await? | self.deallocate().await?;
        Ok(has_worked || prepared?)
    }

    /// Takes the files that no log needs out of their chains.
    async fn take_freed(&self) -> Result<bool, IoError> {
        let (journal, ids) = (&self.journal, self.file_orders.free.take());
        for &id in &ids {
            let Some(mut file) = self.chain(id.chain.stream.into()).take_file(id.number) else {
                continue;
            };
            let deadline_ms = self.deadlines.of(id).unwrap_or_else(|| self.deadlines.erase_by_ms());
            journal.close_for_reads(id);
            if file.index_bytes > 0 {
                self.remove_index(id).await?;
            }
            // Old records after the last entry could stay for ever if each later use ended before them, too.
            if file.stale > u64::from(file.end) + journal.limits().entry_bytes() as u64 || file.freed > 0 {
                self.remove(id).await?;
            } else {
                file.since = self.dir.world.mono();
                self.freed.borrow_mut().push_back((id, file, deadline_ms));
            }
        }
        Ok(!ids.is_empty())
    }

    /// Whether a stream should get another file.
    fn lacks_file(&self, stream: &Stream, is_busy: bool) -> bool {
        let chain = stream.chain();
        if !chain.is_open() || self.file_orders.saves_space.get() || self.dir.life.is_closing() {
            return chain.files_ahead() < 0;
        }
        let Some(is_due) = stream.is_successor_due() else { return !chain.has_file() };
        // A lightly used stream waits for a freed file, because it would have to write zeros to a new one.
        let is_due = is_due || !self.freed.borrow().is_empty();
        chain.files_ahead() < i64::from(is_due || is_busy) + i64::from(is_busy && !self.disk.is_nearly_full())
    }

    /// Prepares the next file of the stream that needs it most. Returns false if no stream does.
    async fn prepare_files(&self) -> Result<bool, StorageError> {
        let is_busy = self.disk.load() == DiskLoad::Busy;
        let next = {
            let streams = self.journal.streams.all();
            let lacking = streams.iter().filter(|stream| self.lacks_file(stream, is_busy)).map(Stream::chain);
            lacking.min_by_key(|chain| chain.files_ahead()).map(Chain::next_file)
        };
        let (Some(id), true) = (next, self.dir.life.is_head_written()) else { return Ok(false) };
        let outcome = async {
            let file = match self.reuse(id).await? {
                Some(file) => file,
                None => self.create(id).await?,
            };
            self.journal.files.sync_dir(&self.journal.dir).await.map(|()| file)
        };
        let outcome = outcome
            .await
            .map_err(StorageError::from)
            .map(|file| self.chain(id.chain.stream.into()).add_file(id, file));
        self.shortage.note_journal_error(outcome.as_ref().err().filter(|error| error.is_shortage()));
        self.dir.signals.zeroing_due.notify();
        self.dir.request_commit();
        outcome.map(|()| true)
    }

    /// Gives a freed file its new name. `None` if there is none, or its space is better used otherwise.
    async fn reuse(&self, id: FileId) -> Result<Option<ChainFile>, IoError> {
        let files = &self.journal.files;
        if self.erasure.is_running() {
            return Ok(None);
        }
        let Some((old_id, old, deadline_ms)) =
            self.freed.borrow_mut().pop_front_if(|_| !self.shortage.saves_space())
        else {
            return Ok(None);
        };
        if !self.deadlines.save_reused(id, deadline_ms).await {
            return remove_if_exists(files, &self.data_path(old_id)).await.map(|()| None);
        }
        let (path, end, size) =
            (self.data_path(old_id), u64::from(old.end), old.size.max(self.journal.limits().file_bytes));
        let renamed = async {
            let file = files.open(&path).await?;
            if old.stale > end {
                file.write_zeros(end..old.stale).await?;
            }
            if size > old.size {
                file.allocate(old.size..size).await?;
            }
            files.rename(&path, &self.data_path(id)).await.map(|()| file)
        };
        match renamed.await {
            Ok(file) => Ok(Some(old.reused(file, size))),
            Err(error) if error.is_shortage() || matches!(error, IoError::NotFound(_)) => {
                remove_if_exists(files, &path).await.map(|()| None)
            }
            Err(error) => Err(error),
        }
    }

    async fn create(&self, id: FileId) -> Result<ChainFile, IoError> {
        let (files, limits) = (&self.journal.files, self.journal.limits());
        let (path, (_, usable)) = (self.data_path(id), files.space().await?);
        // Checkpoints and sorting need space before they free any.
        if usable < ROOM_BYTES_MIN + limits.file_bytes {
            return Err(IoError::NoSpace(path));
        }
        // A small entry is flushed faster in a file that was zeroed, and only a small file is zeroed in time.
        let is_small = self.chain(id.chain.stream.into()).has_small_entries();
        let size =
            limits.new_file_bytes(if is_small { 0 } else { self.file_orders.live_bytes.get().min(usable) });
        let file = files.create(&path).await?;
        if let Err(error) = file.allocate(0..size).await {
            files.remove(&path).await?;
            return Err(error);
        }
        Ok(ChainFile::new(file, size, self.dir.world.mono()))
    }

    fn close_if_due(&self, stream: usize, lacks_space: bool) {
        let now = self.dir.world.mono();
        let is_busy = self.disk.load() == DiskLoad::Busy;
        if self.chain(stream).request_close_if_stale(now) {
            self.dir.signals.files_due.notify();
        }
        if self.chain(stream).close_if_due(is_busy, lacks_space || self.file_orders.saves_space.get()) {
            self.dir.signals.plan_due.notify();
        }
        self.journal.streams.stream_mut(stream).finish_files();
    }

    /// Writes the next chunk of an index. It needs no flush, because a restart can do without it. Returns false if no
    /// chunk is due.
    async fn write_index(&self, stream: usize) -> Result<bool, IoError> {
        let journal = &self.journal;
        let Some((chunk, position)) = journal.streams.stream_mut(stream).take_chunk() else {
            return Ok(false);
        };
        let Some(position) = position else { return Ok(true) };
        let (files, path) = (&journal.files, journal.path(JournalName::Index(chunk.end.file)));
        if position == 0 {
            // The head has to name the file too.
            self.dir.signals.planned.notify();
        }
        let file = if position == 0 { files.create(&path).await } else { files.open(&path).await };
        match async { write_at(files, &file?, position, &chunk.bytes).await }.await {
            Err(error @ IoError::Failed { .. }) => Err(error),
            _ => Ok(true),
        }
    }

    /// Removes the index, and the blocks after the last entry, of a file that stays although the checkpoints cover it.
    /// Returns false if there is none.
    async fn trim_covered(&self, stream: usize) -> Result<bool, IoError> {
        let (journal, now) = (&self.journal, self.dir.world.mono());
        let has_room = !self.disk.is_nearly_full() && !self.sorting.is_short();
        let Some((id, has_index, end)) = self.chain(stream).trim_next(has_room, now) else {
            return Ok(false);
        };
        let trimmed = async {
            if has_index {
                self.remove_index(id).await?;
            }
            if let Some(end) = end
                && let Some(file) = open_if_present(&journal.files, &self.data_path(id)).await?
            {
                file.truncate(end).await?;
                file.sync().await?;
            }
            Ok(true)
        };
        let outcome = trimmed.await;
        self.deadlines.end_trim(id, outcome.is_err());
        outcome
    }

    /// Removes a file without entries that isn't needed, or whose space is. Returns false if there is none.
    async fn remove_surplus(&self) -> Result<bool, IoError> {
        let (limits, now) = (self.journal.limits(), self.dir.world.mono());
        let needs_space = self.file_orders.saves_space.get() || self.dir.life.is_closing();
        let freed_bytes: u64 = self.freed.borrow().iter().map(|(_, file, _)| file.size).sum();
        let keeps_none = needs_space || self.erasure.is_running();
        let bytes_max = if keeps_none || self.disk.is_nearly_full() || self.shortage.saves_space() {
            0
        } else {
            (2 * limits.file_bytes + self.file_orders.live_bytes.get() / 16).min(limits.dead_bytes)
        };
        let is_surplus = |(_, file, _): &mut (_, ChainFile, _)| {
            freed_bytes > bytes_max || now >= file.since + FILE_AGE_MAX
        };
        let freed = self.freed.borrow_mut().pop_front_if(is_surplus).map(|(id, ..)| id);
        let is_busy = self.disk.load() == DiskLoad::Busy && !needs_space;
        let ready = || {
            (0..STREAMS)
                .map(|stream| self.chain(stream))
                .filter(|chain| !(is_busy && chain.is_open()))
                .find_map(|mut chain| chain.take_surplus(needs_space, now))
        };
        let Some(id) = freed.or_else(ready) else { return Ok(false) };
        self.remove(id).await.map(|()| true)
    }

    /// Frees blocks at the start of a file that is still needed. Returns false if no blocks are to be freed.
    async fn deallocate(&self) -> Result<bool, IoError> {
        let Some(Range { start, end }) = self.file_orders.deallocate.borrow_mut().pop() else {
            return Ok(false);
        };
        if self.chain(start.chain().stream.into()).free_blocks_below(end) {
            self.journal.deallocate(start..end).await?;
        }
        Ok(true)
    }

    fn update_metric(&self) {
        let freed: u64 = self.freed.borrow().iter().map(|(_, file, _)| file.size).sum();
        let unused = |stream: &Stream| stream.chain().spare_bytes();
        let bytes = freed + self.journal.streams.all().iter().map(unused).sum::<u64>();
        self.dir.metrics.journal_spare_bytes.set(self.dir.publish(|it| &it.spare_bytes, bytes));
    }

    /// Overwrites the files that wait for entries with zeros: their old records, and their blocks that were never
    /// written.
    pub(super) async fn zeroing_task(self: Rc<Self>) {
        while let Some(claim) = self.dir.life.claim_journal() {
            let began = self.dir.world.mono();
            let outcome = self.zeroing_step().await;
            drop(claim);
            match outcome {
                Ok(0) => self.dir.signals.zeroing_due.notified().await,
                Ok(bytes) => {
                    self.dir.world.sleep(self.disk.pause_after(Background::Spare, bytes, 1, began)).await
                }
                Err(error) if error.is_shortage() => self.dir.world.sleep(FILE_AGE_MAX).await,
                Err(error) => self.dir.fail(&error.into()),
            }
        }
    }

    /// Returns the number of bytes that were written.
    async fn zeroing_step(&self) -> Result<usize, IoError> {
        let now = self.dir.world.mono();
        // Copies need the spare time more, and they free files that need no zeros.
        let is_busy =
            self.disk.load() == DiskLoad::Busy || self.dir.life.is_stopping() || self.sorting.is_copying();
        let zeroing = Zeroing {
            now,
            step: self.disk.step_bytes() as u64,
            is_busy,
            is_erasing: self.erasure.is_running(),
        };
        let Some((id, file, range)) =
            (0..STREAMS).find_map(|stream| self.chain(stream).begin_zeroing(zeroing))
        else {
            return Ok(0);
        };
        let written = file.write_zeros(range.clone()).await;
        let is_done = self.chain(id.chain.stream.into()).end_zeroing(
            id.number,
            written.is_ok().then_some(&range),
            zeroing,
        );
        // An entry may have waited for the file.
        self.dir.request_commit();
        if written.is_ok() && is_done {
            file.sync().await?;
            self.dir.signals.files_due.notify();
        }
        written.map(|()| usize::try_from(range.end - range.start).unwrap_or(BLOCK_BYTES))
    }
}

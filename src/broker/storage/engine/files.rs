//! Looks after the files that this run writes. No commit waits for these tasks, as long as the next file is ready.
//!
//! - Each lane in use has its next file ready in time. A freed file is used again if there is one, because a flush is
//!   fastest if the blocks were written before, and because freeing blocks takes time.
//! - A file gets an index for restarts, and loses it when the checkpoints cover the file.
//! - A file that isn't used again soon is removed, or overwritten with zeros, so that deleted records leave the disk.

use super::shared::Engine;
use crate::files::{remove_if_exists, write_at};
use crate::journal::{Chain, ChainFile, Lane, Zeroing};
use crate::log::open_if_present;
use crate::{RETRY_PAUSE, StorageError};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, JournalName, LANES};
use ringlog_log::plan::{FILE_AGE_MAX, ROOM_BYTES_MIN};
use ringlog_log::scheduler::{Background, DiskLoad};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// What the planner has decided about the files of this run.
#[derive(Default)]
pub(super) struct FileOrders {
    free: RefCell<Vec<FileId>>,
    deallocate: RefCell<Vec<Range<Address>>>,
    /// The bytes of records in the shard's part of the journal, by which files and their reserve are sized.
    live_bytes: Cell<u64>,
    /// Sorting needs the free space, so no file is prepared before an entry waits for it.
    saves_space: Cell<bool>,
}

impl FileOrders {
    /// Replaces the orders. The planner repeats the orders that weren't carried out yet.
    pub(super) fn replace(
        &self,
        free: Vec<FileId>,
        deallocate: Vec<Range<Address>>,
        live_bytes: u64,
        saves_space: bool,
    ) {
        self.free.replace(free);
        self.deallocate.replace(deallocate);
        self.live_bytes.set(live_bytes);
        self.saves_space.set(saves_space);
    }
}

/// The tasks that work on the files.
pub(super) struct FileKeeper {
    engine: Rc<Engine>,
    /// The freed files that may be used again, oldest first, with their deadlines. They still have their old names.
    freed: RefCell<VecDeque<(FileId, ChainFile, i64)>>,
}

impl FileKeeper {
    pub(super) fn start(engine: &Rc<Engine>) {
        let keeper = Rc::new(FileKeeper { engine: engine.clone(), freed: RefCell::default() });
        engine.world.spawn(keeper.clone().file_task());
        engine.world.spawn(keeper.zeroing_task());
    }

    fn chain(&self, lane: usize) -> RefMut<'_, Chain> {
        self.engine.journal.lanes.chain_mut(lane)
    }

    fn data_path(&self, id: FileId) -> PathBuf {
        self.engine.journal.path(JournalName::Data(id))
    }

    /// Removes a file durably, so that its deleted records don't return with a power cut.
    async fn remove(&self, id: FileId) -> Result<(), IoError> {
        let journal = &self.engine.journal;
        remove_if_exists(&journal.files, &self.data_path(id)).await?;
        if journal.unwritten.waits_for_space() {
            self.engine.signals.plan_due.notify();
        }
        journal.files.sync_dir(&journal.dir).await
    }

    /// Removes an index. A restart takes the index of a chain's last file for proof that the file must exist, so that
    /// index is removed durably.
    async fn remove_index(&self, id: FileId) -> Result<(), IoError> {
        let journal = &self.engine.journal;
        remove_if_exists(&journal.files, &journal.path(JournalName::Index(id))).await?;
        let may_be_last = id >= self.chain(id.chain.lane.into()).oldest().file;
        if may_be_last { journal.files.sync_dir(&journal.dir).await } else { Ok(()) }
    }

    /// Works until the journal is closed, and then removes the files that have no entries.
    async fn file_task(self: Rc<Self>) {
        let engine = &self.engine;
        let Some(_claim) = engine.life.claim_journal() else { return };
        while !engine.life.has_failed() {
            let (is_last, outcome) = (engine.life.is_closing(), self.tend_files().await);
            self.update_metric();
            match outcome {
                Ok(true) => {}
                Err(error) if !error.is_shortage() => engine.fail_log_dir(&error),
                _ if is_last => return,
                Ok(false) => engine.signals.files_due.notified().await,
                Err(_) => engine.world.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Does the work that is due. Returns false if there was none.
    async fn tend_files(&self) -> Result<bool, StorageError> {
        let mut has_worked = self.take_freed().await?;
        let prepared = self.prepare_files().await;
        for lane in 0..LANES {
            self.close_if_due(lane, prepared.is_err());
            has_worked |= self.write_index(lane).await? | self.trim_covered(lane).await?;
        }
        has_worked |= self.remove_surplus().await? | self.deallocate().await?;
        Ok(has_worked || prepared?)
    }

    /// Takes the files that no log needs out of their chains.
    async fn take_freed(&self) -> Result<bool, IoError> {
        let (engine, journal, ids) =
            (&self.engine, &self.engine.journal, self.engine.file_orders.free.take());
        for &id in &ids {
            let Some(mut file) = self.chain(id.chain.lane.into()).take_file(id.number) else {
                continue;
            };
            let deadline_ms = engine.deadlines.of(id).unwrap_or_else(|| engine.erase_by_ms());
            journal.close_for_reads(id);
            if file.index_bytes > 0 {
                self.remove_index(id).await?;
            }
            // Old records after the last entry could stay for ever if each later use ended before them, too.
            if file.stale > u64::from(file.end) + journal.limits().entry_bytes() as u64 || file.freed > 0 {
                self.remove(id).await?;
            } else {
                file.since = engine.world.mono();
                self.freed.borrow_mut().push_back((id, file, deadline_ms));
            }
        }
        Ok(!ids.is_empty())
    }

    /// Whether a lane should get another file.
    fn lacks_file(&self, lane: &Lane, is_busy: bool) -> bool {
        let (engine, chain) = (&self.engine, lane.chain());
        if !chain.is_open() || engine.file_orders.saves_space.get() || engine.life.is_closing() {
            return chain.files_ahead() < 0;
        }
        let Some(is_due) = lane.is_successor_due() else { return !chain.has_file() };
        // A lightly used lane waits for a freed file, because it would have to write zeros to a new one.
        let is_due = is_due || !self.freed.borrow().is_empty();
        chain.files_ahead()
            < i64::from(is_due || is_busy) + i64::from(is_busy && !engine.is_disk_nearly_full())
    }

    /// Prepares the next file of the lane that needs it most. Returns false if no lane does.
    async fn prepare_files(&self) -> Result<bool, StorageError> {
        let (engine, is_busy) = (&self.engine, self.engine.disk_load() == DiskLoad::Busy);
        let next = {
            let lanes = engine.journal.lanes.all();
            let lacking = lanes.iter().filter(|lane| self.lacks_file(lane, is_busy)).map(Lane::chain);
            lacking.min_by_key(|chain| chain.files_ahead()).map(Chain::next_file)
        };
        let Some(id) = next.filter(|_| engine.life.is_head_written()) else { return Ok(false) };
        let outcome = async {
            let file = match self.reuse(id).await? {
                Some(file) => file,
                None => self.create(id).await?,
            };
            engine.journal.files.sync_dir(&engine.journal.dir).await.map(|()| file)
        };
        let outcome = outcome
            .await
            .map_err(StorageError::from)
            .map(|file| self.chain(id.chain.lane.into()).add_file(id, file));
        engine.shortage.note_journal_error(outcome.as_ref().err().filter(|error| error.is_shortage()));
        engine.signals.zeroing_due.notify();
        engine.request_commit();
        outcome.map(|()| true)
    }

    /// Gives a freed file its new name. `None` if there is none, or its space is better used otherwise.
    async fn reuse(&self, id: FileId) -> Result<Option<ChainFile>, IoError> {
        let (engine, files) = (&self.engine, &self.engine.journal.files);
        if engine.erasure.is_running() {
            return Ok(None);
        }
        let Some((old_id, old, deadline_ms)) =
            self.freed.borrow_mut().pop_front_if(|_| !engine.saves_space())
        else {
            return Ok(None);
        };
        if !engine.save_deadline_of_reused(id, deadline_ms).await {
            return remove_if_exists(files, &self.data_path(old_id)).await.map(|()| None);
        }
        let (path, end, size) =
            (self.data_path(old_id), u64::from(old.end), old.size.max(engine.journal.limits().file_bytes));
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
        let (engine, files, limits) =
            (&self.engine, &self.engine.journal.files, self.engine.journal.limits());
        let (path, (_, usable)) = (self.data_path(id), files.space().await?);
        // Checkpoints and sorting need space before they free any.
        if usable < ROOM_BYTES_MIN + limits.file_bytes {
            return Err(IoError::NoSpace(path));
        }
        // A small entry is flushed faster in a file that was zeroed, and only a small file is zeroed in time.
        let is_small = self.chain(id.chain.lane.into()).has_small_entries();
        let size =
            limits.new_file_bytes(if is_small { 0 } else { engine.file_orders.live_bytes.get().min(usable) });
        let file = files.create(&path).await?;
        if let Err(error) = file.allocate(0..size).await {
            files.remove(&path).await?;
            return Err(error);
        }
        Ok(ChainFile::new(file, size, engine.world.mono()))
    }

    fn close_if_due(&self, lane: usize, lacks_space: bool) {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        let is_busy = engine.disk_load() == DiskLoad::Busy;
        if self.chain(lane).request_close_if_stale(now) {
            engine.signals.files_due.notify();
        }
        if self.chain(lane).close_if_due(is_busy, lacks_space || engine.file_orders.saves_space.get()) {
            engine.signals.plan_due.notify();
        }
        engine.journal.lanes.lane_mut(lane).finish_files();
    }

    /// Writes the next chunk of an index. It needs no flush, because a restart can do without it. Returns false if no
    /// chunk is due.
    async fn write_index(&self, lane: usize) -> Result<bool, IoError> {
        let journal = &self.engine.journal;
        let Some((chunk, position)) = journal.lanes.lane_mut(lane).take_chunk() else { return Ok(false) };
        let Some(position) = position else { return Ok(true) };
        let (files, path) = (&journal.files, journal.path(JournalName::Index(chunk.end.file)));
        if position == 0 {
            // The head has to name the file too.
            self.engine.signals.planned.notify();
        }
        let file = if position == 0 { files.create(&path).await } else { files.open(&path).await };
        match async { write_at(files, &file?, position, &chunk.bytes).await }.await {
            Err(error @ IoError::Failed { .. }) => Err(error),
            _ => Ok(true),
        }
    }

    /// Removes the index, and the blocks after the last entry, of a file that stays although the checkpoints cover it.
    /// Returns false if there is none.
    async fn trim_covered(&self, lane: usize) -> Result<bool, IoError> {
        let (journal, now) = (&self.engine.journal, self.engine.world.mono());
        let has_room = !self.engine.is_disk_nearly_full() && !self.engine.sorting.is_short();
        let Some((id, has_index, end)) = self.chain(lane).trim_next(has_room, now) else { return Ok(false) };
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
        self.engine.deadlines.end_trim(id, outcome.is_err());
        outcome
    }

    /// Removes a file without entries that isn't needed, or whose space is. Returns false if there is none.
    async fn remove_surplus(&self) -> Result<bool, IoError> {
        let (engine, limits, now) = (&self.engine, self.engine.journal.limits(), self.engine.world.mono());
        let needs_space = engine.file_orders.saves_space.get() || engine.life.is_closing();
        let freed_bytes: u64 = self.freed.borrow().iter().map(|(_, file, _)| file.size).sum();
        let keeps_none = needs_space || engine.erasure.is_running();
        let bytes_max = match keeps_none || engine.is_disk_nearly_full() || engine.saves_space() {
            true => 0,
            false => {
                (2 * limits.file_bytes + engine.file_orders.live_bytes.get() / 16).min(limits.dead_bytes)
            }
        };
        let is_surplus = |(_, file, _): &mut (_, ChainFile, _)| {
            freed_bytes > bytes_max || now >= file.since + FILE_AGE_MAX
        };
        let freed = self.freed.borrow_mut().pop_front_if(is_surplus).map(|(id, ..)| id);
        let is_busy = engine.disk_load() == DiskLoad::Busy && !needs_space;
        let ready = || {
            (0..LANES)
                .map(|lane| self.chain(lane))
                .filter(|chain| !(is_busy && chain.is_open()))
                .find_map(|mut chain| chain.take_surplus(needs_space, now))
        };
        let Some(id) = freed.or_else(ready) else { return Ok(false) };
        self.remove(id).await.map(|()| true)
    }

    /// Frees blocks at the start of a file that is still needed. Returns false if no blocks are to be freed.
    async fn deallocate(&self) -> Result<bool, IoError> {
        let Some(Range { start, end }) = self.engine.file_orders.deallocate.borrow_mut().pop() else {
            return Ok(false);
        };
        if self.chain(start.chain().lane.into()).free_blocks_below(end) {
            self.engine.journal.deallocate(start..end).await?;
        }
        Ok(true)
    }

    fn update_metric(&self) {
        let freed: u64 = self.freed.borrow().iter().map(|(_, file, _)| file.size).sum();
        let unused = |lane: &Lane| lane.chain().spare_bytes();
        let bytes = freed + self.engine.journal.lanes.all().iter().map(unused).sum::<u64>();
        self.engine.metrics.journal_spare_bytes.set(self.engine.publish(|it| &it.spare_bytes, bytes));
    }

    /// Overwrites the files that wait for entries with zeros: their old records, and their blocks that were never
    /// written.
    async fn zeroing_task(self: Rc<Self>) {
        let engine = &self.engine;
        while let Some(claim) = engine.life.claim_journal() {
            let began = engine.world.mono();
            let outcome = self.zeroing_step().await;
            drop(claim);
            match outcome {
                Ok(0) => engine.signals.zeroing_due.notified().await,
                Ok(bytes) => engine.world.sleep(engine.pause_after(Background::Spare, bytes, 1, began)).await,
                Err(error) if error.is_shortage() => engine.world.sleep(FILE_AGE_MAX).await,
                Err(error) => engine.fail_log_dir(&error.into()),
            }
        }
    }

    /// Returns the number of bytes that were written.
    async fn zeroing_step(&self) -> Result<usize, IoError> {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        // Copies need the spare time more, and they free files that need no zeros.
        let is_busy =
            engine.disk_load() == DiskLoad::Busy || engine.life.is_stopping() || engine.sorting.is_copying();
        let zeroing = Zeroing {
            now,
            step: engine.disk.step_bytes() as u64,
            is_busy,
            is_erasing: engine.erasure.is_running(),
        };
        let Some((id, file, range)) = (0..LANES).find_map(|lane| self.chain(lane).begin_zeroing(zeroing))
        else {
            return Ok(0);
        };
        let written = file.write_zeros(range.clone()).await;
        let is_done = self.chain(id.chain.lane.into()).end_zeroing(
            id.number,
            written.is_ok().then_some(&range),
            zeroing,
        );
        // An entry may have waited for the file.
        engine.request_commit();
        if written.is_ok() && is_done {
            file.sync().await?;
            engine.signals.files_due.notify();
        }
        written.map(|()| usize::try_from(range.end - range.start).unwrap_or(BLOCK_BYTES))
    }
}

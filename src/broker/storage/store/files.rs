//! Looks after the files that this run writes. No commit waits for these tasks, as long as the next file is ready.
//!
//! - Each lane in use has its next file ready in time. A freed file is used again if there is one, because a flush is
//!   fastest if the blocks were written before, and because freeing blocks takes time.
//! - A file gets an index for restarts, and loses it when the checkpoints cover the file.
//! - A file that isn't used again soon is removed, or overwritten with zeros, so that deleted records leave the disk.

use super::engine::Engine;
use super::shortage::ROOM_BYTES_MIN;
use crate::files::{remove_if_exists, write_at};
use crate::journal::{Chain, ChainFile, Lane};
use crate::log::open_if_present;
use crate::{RETRY_PAUSE, StorageError};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, JournalName, LANES};
use ringlog_log::plan::FILE_AGE_MAX;
use ringlog_log::scheduler::{Background, DiskLoad};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

/// For entries up to this size, a flush that has to change the file's metadata takes much longer than the write.
const SMALL_ENTRY_BYTES: usize = 32 << 10;

/// What the planner has decided about the files of this run.
#[derive(Default)]
pub(super) struct FileOrders {
    pub(super) free: RefCell<Vec<FileId>>,
    pub(super) deallocate: RefCell<Vec<Range<Address>>>,
    /// The bytes of records in the shard's part of the journal, by which files and their reserve are sized.
    pub(super) live_bytes: Cell<u64>,
    /// Sorting needs the free space, so no file is prepared before an entry waits for it.
    pub(super) saves_space: Cell<bool>,
}

/// The tasks that work on the files.
pub(super) struct FileKeeper {
    engine: Rc<Engine>,
    /// The freed files that may be used again, oldest first. They still have their old names.
    freed: RefCell<VecDeque<(FileId, ChainFile)>>,
}

impl FileKeeper {
    pub(super) fn start(engine: &Rc<Engine>) {
        let keeper = Rc::new(FileKeeper { engine: engine.clone(), freed: RefCell::default() });
        engine.world.spawn(keeper.clone().file_task());
        engine.world.spawn(keeper.zeroing_task());
    }

    fn with_chain<T>(&self, lane: usize, act: impl FnOnce(&mut Chain) -> T) -> T {
        act(&mut self.engine.journal.lanes.borrow_mut()[lane].chain)
    }

    fn data_path(&self, id: FileId) -> PathBuf {
        self.engine.journal.path(JournalName::Data(id))
    }

    /// Removes a file durably, so that its deleted records don't return with a power cut.
    async fn remove(&self, id: FileId) -> Result<(), IoError> {
        let journal = &self.engine.journal;
        remove_if_exists(&journal.files, &self.data_path(id)).await?;
        journal.files.sync_dir(&journal.dir).await
    }

    /// Works until the journal is closed, and then removes the files that have no entries.
    async fn file_task(self: Rc<Self>) {
        let engine = &self.engine;
        let Some(_claim) = engine.claim_journal() else { return };
        while !engine.life.has_failed.get() {
            let (is_last, outcome) = (engine.life.is_closing.get(), self.tend_files().await);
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
            let Some(file) = self.with_chain(id.chain.lane.into(), |chain| chain.files.remove(&id.number))
            else {
                continue;
            };
            journal.close_for_reads(id);
            if file.index_bytes > 0 {
                remove_if_exists(&journal.files, &journal.path(JournalName::Index(id))).await?;
            }
            // Old records after the last entry could stay for ever if each later use ended before them, too.
            if file.stale > u64::from(file.end) + journal.limits().entry_bytes() as u64 || file.freed > 0 {
                self.remove(id).await?;
            } else {
                self.freed.borrow_mut().push_back((id, ChainFile { since: engine.world.mono(), ..file }));
            }
        }
        Ok(!ids.is_empty())
    }

    /// The number below which a lane should have its files.
    fn wanted_below(&self, Lane { tail, chain }: &Lane, is_busy: bool) -> u32 {
        let (engine, needed) = (&self.engine, chain.number + u32::from(chain.has_entries));
        if !chain.is_open || engine.file_orders.saves_space.get() || engine.life.is_closing.get() {
            return needed;
        }
        let Some(open) = chain.files.get(&chain.number).filter(|_| chain.has_entries) else {
            return chain.number + 1;
        };
        // A lightly used lane waits for a freed file, because it would have to write zeros to a new one.
        let is_due = chain.wants_close
            || !open.is_written()
            || u64::from(tail.end().position) >= open.size / 4
            || !self.freed.borrow().is_empty();
        needed + u32::from(is_due || is_busy) + u32::from(is_busy && !engine.is_disk_nearly_full())
    }

    /// Prepares the next file of the lane that needs it most. Returns false if no lane does.
    async fn prepare_files(&self) -> Result<bool, StorageError> {
        let (engine, is_busy) = (&self.engine, self.engine.disk_load() == DiskLoad::Busy);
        let next = {
            let lanes = engine.journal.lanes.borrow();
            let lacking =
                lanes.iter().filter(|lane| lane.chain.next_number < self.wanted_below(lane, is_busy));
            let ahead = |it: &&Lane| {
                i64::from(it.chain.next_number) - i64::from(it.chain.number) - i64::from(it.chain.has_entries)
            };
            lacking.min_by_key(ahead).map(|lane| lane.chain.id.file(lane.chain.next_number))
        };
        let Some(id) = next.filter(|_| engine.life.is_head_written.get()) else { return Ok(false) };
        let outcome = async {
            let file = match self.reuse(id).await? {
                Some(file) => file,
                None => self.create(id).await?,
            };
            engine.journal.files.sync_dir(&engine.journal.dir).await.map(|()| file)
        };
        let outcome = outcome.await.map_err(StorageError::from).map(|file| {
            self.with_chain(id.chain.lane.into(), |chain| {
                chain.files.insert(id.number, file);
                chain.next_number += 1;
            });
        });
        engine.shortage.note_journal_error(outcome.as_ref().err().filter(|error| error.is_shortage()));
        engine.signals.zeroing_due.notify();
        engine.request_commit();
        outcome.map(|()| true)
    }

    /// Gives a freed file its new name. `None` if there is none, or its space is better used otherwise.
    async fn reuse(&self, id: FileId) -> Result<Option<ChainFile>, IoError> {
        let (engine, files) = (&self.engine, &self.engine.journal.files);
        let Some((old_id, old)) = self.freed.borrow_mut().pop_front_if(|_| !engine.saves_space()) else {
            return Ok(None);
        };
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
            Ok(file) => Ok(Some(ChainFile {
                written: old.written.max(end),
                stale: end,
                ..ChainFile::new(file, size, old.since)
            })),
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
        if usable < ROOM_BYTES_MIN.unsigned_abs() + limits.file_bytes {
            return Err(IoError::NoSpace(path));
        }
        // A small entry is flushed faster in a file that was zeroed, and only a small file is zeroed in time.
        let is_small = self.with_chain(id.chain.lane.into(), |chain| chain.entry_bytes <= SMALL_ENTRY_BYTES);
        let size =
            limits.new_file_bytes(if is_small { 0 } else { engine.file_orders.live_bytes.get().min(usable) });
        let file = files.create(&path).await?;
        if let Err(error) = file.allocate(0..size).await {
            files.remove(&path).await?;
            return Err(error);
        }
        Ok(ChainFile::new(file, size, engine.world.mono()))
    }

    /// Closes a lane's open file if the planner wants that, if it has had old records for too long, or if small entries
    /// would be flushed faster in the next file.
    fn close_if_due(&self, lane: usize, lacks_space: bool) {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        let is_busy = engine.disk_load() == DiskLoad::Busy;
        let lane = &mut engine.journal.lanes.borrow_mut()[lane];
        let chain = &mut lane.chain;
        if let Some(open) = chain.files.get(&chain.number).filter(|open| open.end > 0) {
            let (end, next) = (u64::from(open.end), chain.ready().next().map(|(_, next)| next));
            let has_faster = !is_busy
                && chain.entry_bytes <= SMALL_ENTRY_BYTES
                && end > open.written
                && !open.is_written()
                && next.is_some_and(|next| next.is_written() && !next.is_zeroing);
            let may_close = next.is_some() || lacks_space || engine.file_orders.saves_space.get();
            let wants_close = chain.wants_close || (open.stale > end && now >= open.since + FILE_AGE_MAX);
            if wants_close && !std::mem::replace(&mut chain.wants_close, true) {
                engine.signals.files_due.notify();
            }
            if has_faster || (wants_close && may_close) || !chain.is_open {
                chain.close_file();
                engine.signals.plan_due.notify();
            }
        }
        lane.finish_files();
    }

    /// Writes the next chunk of an index. It needs no flush, because a restart can do without it. Returns false if no
    /// chunk is due.
    async fn write_index(&self, lane: usize) -> Result<bool, IoError> {
        let (journal, durable) = (&self.engine.journal, self.engine.journal.durable()[lane]);
        let Some(chunk) =
            self.with_chain(lane, |chain| chain.due_chunks.pop_front_if(|it| it.end <= durable))
        else {
            return Ok(false);
        };
        let grow = |chain: &mut Chain| {
            let is_read = chunk.end > chain.oldest;
            let file = chain.files.get_mut(&chunk.end.file.number).filter(|_| is_read)?;
            file.index_bytes += chunk.bytes.len() as u64;
            Some(file.index_bytes - chunk.bytes.len() as u64)
        };
        let Some(position) = self.with_chain(lane, grow) else { return Ok(true) };
        let (files, path) = (&journal.files, journal.path(JournalName::Index(chunk.end.file)));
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
        let has_room = !self.engine.is_disk_nearly_full() && !self.engine.sorting.is_short.get();
        let find = |chain: &mut Chain| {
            let (id, oldest) = (chain.id, chain.oldest);
            let (&number, file) = chain.files.range_mut(chain.trimmed_below..).next()?;
            let (id, end) = (id.file(number), u64::from(file.end));
            let is_cut = file.stale > end || file.spare_bytes() > 0;
            // A file that is freed soon is worth more with its blocks.
            if file.file.is_some()
                || id.at(file.end) > oldest
                || (is_cut && has_room && now < file.since + 3 * FILE_AGE_MAX / 2)
            {
                return None;
            }
            if is_cut {
                (file.size, file.written, file.stale) = (end, end, 0);
            }
            chain.trimmed_below = number + 1;
            Some((id, std::mem::take(&mut file.index_bytes) > 0, is_cut.then_some(end)))
        };
        let Some((id, has_index, end)) = self.with_chain(lane, find) else { return Ok(false) };
        if has_index {
            remove_if_exists(&journal.files, &journal.path(JournalName::Index(id))).await?;
        }
        if let Some(end) = end
            && let Some(file) = open_if_present(&journal.files, &self.data_path(id)).await?
        {
            file.truncate(end).await?;
            file.sync().await?;
        }
        Ok(true)
    }

    /// Removes a file without entries that isn't needed, or whose space is. Returns false if there is none.
    async fn remove_surplus(&self) -> Result<bool, IoError> {
        let (engine, limits, now) = (&self.engine, self.engine.journal.limits(), self.engine.world.mono());
        let needs_space = engine.file_orders.saves_space.get() || engine.life.is_closing.get();
        let freed_bytes: u64 = self.freed.borrow().iter().map(|(_, file)| file.size).sum();
        let bytes_max = match needs_space || engine.is_disk_nearly_full() || engine.saves_space() {
            true => 0,
            false => {
                (2 * limits.file_bytes + engine.file_orders.live_bytes.get() / 16).min(limits.dead_bytes)
            }
        };
        let is_surplus =
            |(_, file): &mut (_, ChainFile)| freed_bytes > bytes_max || now >= file.since + FILE_AGE_MAX;
        let freed = self.freed.borrow_mut().pop_front_if(is_surplus).map(|(id, _)| id);
        let unwanted = |chain: &mut Chain| {
            let kept = usize::from(chain.is_open && !needs_space);
            let (&number, last) = chain.ready().next_back().filter(|_| chain.ready().count() > kept)?;
            (!last.is_zeroing && (kept == 0 || now >= last.since + FILE_AGE_MAX)).then(|| {
                chain.files.remove(&number);
                chain.next_number = number;
                chain.id.file(number)
            })
        };
        let is_busy = engine.disk_load() == DiskLoad::Busy && !needs_space;
        let ready = || {
            (0..LANES).find_map(|lane| {
                self.with_chain(lane, |chain| if is_busy && chain.is_open { None } else { unwanted(chain) })
            })
        };
        let Some(id) = freed.or_else(ready) else { return Ok(false) };
        self.remove(id).await.map(|()| true)
    }

    /// Frees blocks at the start of a file that is still needed. Returns false if no blocks are to be freed.
    async fn deallocate(&self) -> Result<bool, IoError> {
        let Some(Range { start, end }) = self.engine.file_orders.deallocate.borrow_mut().pop() else {
            return Ok(false);
        };
        let note = |chain: &mut Chain| {
            chain.files.get_mut(&start.file.number).map(|file| file.freed = file.freed.max(end.position))
        };
        if self.with_chain(start.chain().lane.into(), note).is_some() {
            self.engine.journal.deallocate(start..end).await?;
        }
        Ok(true)
    }

    fn update_metric(&self) {
        let freed: u64 = self.freed.borrow().iter().map(|(_, file)| file.size).sum();
        let unused = |Lane { chain, .. }: &Lane| {
            chain.files.range(chain.trimmed_below..).map(|(_, it)| it.spare_bytes()).sum::<u64>()
        };
        let bytes = freed + self.engine.journal.lanes.borrow().iter().map(unused).sum::<u64>();
        self.engine.metrics.journal_spare_bytes.set(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    /// Overwrites the files that wait for entries with zeros: their old records, and their blocks that were never
    /// written.
    async fn zeroing_task(self: Rc<Self>) {
        let engine = &self.engine;
        while let Some(claim) = engine.claim_journal() {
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
        let is_busy = engine.disk_load() == DiskLoad::Busy || engine.life.is_stopping.get();
        let step = engine.disk.scheduler.borrow().step_bytes() as u64;
        let next_range = |chain: &Chain, it: &ChainFile| match it.stale {
            1.. if now >= it.since + FILE_AGE_MAX => Some(it.stale.saturating_sub(step)..it.stale),
            _ if is_busy || it.is_written() || chain.entry_bytes > SMALL_ENTRY_BYTES => None,
            _ => (it.size <= engine.journal.limits().file_bytes)
                .then(|| it.written..it.size.min(it.written + step)),
        };
        let begin = |chain: &mut Chain| {
            let (number, range) =
                chain.ready().find_map(|(number, it)| Some((*number, next_range(chain, it)?)))?;
            let file = chain.files.get_mut(&number)?;
            file.is_zeroing = true;
            Some((usize::from(chain.id.lane), number, file.file.clone()?, range))
        };
        let Some((lane, number, file, range)) = (0..LANES).find_map(|lane| self.with_chain(lane, begin))
        else {
            return Ok(0);
        };
        let written = file.write_zeros(range.clone()).await;
        let is_done = self.with_chain(lane, |chain| {
            let it = chain.files.get_mut(&number).expect("a file stays while it is zeroed");
            it.is_zeroing = false;
            if written.is_ok() {
                it.written = it.written.max(range.end);
                it.stale = if range.end == it.stale { range.start } else { it.stale };
            }
            next_range(chain, &chain.files[&number]).is_none()
        });
        // An entry may have waited for the file.
        engine.request_commit();
        if written.is_ok() && is_done {
            file.sync().await?;
            engine.signals.files_due.notify();
        }
        written.map(|()| usize::try_from(range.end - range.start).unwrap_or(BLOCK_BYTES))
    }
}

//! Looks after the files of the journal. No commit waits for these tasks, as long as a spare file is ready.
//!
//! - The head says which entries a restart needs. It advances as the logs are sorted, or their records expire.
//! - A file below the head becomes a spare file. New spare files are created only if that isn't enough.
//! - A spare file that isn't needed soon is removed, or overwritten with zeros, so that deleted records leave the disk.

use super::engine::Engine;
use super::shortage::ROOM_BYTES_MIN;
use crate::files::{remove_if_exists, sealed, write_whole};
use crate::journal::{ChainFile, Loaded, load, remove_journal, write_head};
use crate::status::{Claim, LogStatus, Work};
use crate::{RETRY_PAUSE, StorageError};
use futures_lite::future::or;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files, IoError, TimeSlice, World};
use ringlog_log::journal::{ENTRY_BYTES_MAX, JournalHead, encode_summaries};
use ringlog_log::scheduler::{Background, DiskLoad};
use ringlog_log::segment::block_floor;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A file takes entries for at most this long, and is sorted then. A spare file keeps old records for as long.
pub(super) const FILE_AGE_MAX: Duration = Duration::from_secs(30);

/// New files grow with the backlog, up to this size.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The head is updated after `QUIET` without new entries, and under load at least every `HEAD_AGE_MAX`.
const QUIET: Duration = Duration::from_millis(50);
const HEAD_AGE_MAX: Duration = Duration::from_secs(1);

/// The summaries are renewed after this many bytes, or after half of a smaller journal, so that a restart has to scan
/// at most about twice as many.
const SCAN_BYTES_MAX: u64 = 256 << 20;

/// A log with fewer new bytes is scanned faster than its checkpoint is decoded.
const SCAN_BYTES_MIN: u64 = 32 << 10;

/// After the summaries were written, the next ones wait this many times as long as that took.
const SUMMARY_PAUSE_FACTOR: u32 = 10;

/// The state of the journal's files.
pub(super) struct JournalFiles<F: Files> {
    /// The head as it was loaded, or last written.
    pub(super) head: Cell<JournalHead>,
    /// The head's file, once this process has written the head.
    head_file: RefCell<Option<F::File>>,
    /// The end of the journal when the summaries were written, and when the next summaries may be written.
    summarized: Cell<(u64, Duration)>,
    /// Batches were sorted since the summaries were written.
    pub(super) has_sorted: Cell<bool>,
    /// The work in progress on the files.
    status: LogStatus,
    is_closing: Cell<bool>,
}

impl<F: Files> Default for JournalFiles<F> {
    fn default() -> Self {
        let (head, head_file, summarized, has_sorted, status, is_closing) = Default::default();
        JournalFiles { head, head_file, summarized, has_sorted, status, is_closing }
    }
}

/// The tasks that work on the journal's files.
pub(super) struct JournalKeeper<W: World> {
    pub(super) engine: Rc<Engine<W>>,
}

impl<W: World> Engine<W> {
    /// Registers work on the journal's files, or on a log that isn't open. `None` if the journal is being closed, or the
    /// log directory has failed.
    pub(super) fn claim_journal(&self) -> Option<Claim> {
        let files = &self.journal_files;
        (!files.is_closing.get() && !self.has_failed.get()).then(|| files.status.claim(Work::Sort))
    }

    /// The address below which no log needs the journal.
    pub(super) fn needed_from(&self) -> u64 {
        self.journal.mark(self.table.borrow().unsorted.first().map(|(address, _)| *address)).address
    }
}

impl<W: World> JournalKeeper<W> {
    /// Loads the journal, and then keeps spare files ready until the shard ends. `head` is the head that the start has
    /// found.
    pub(super) async fn file_task(self, head: Option<JournalHead>) {
        let engine = &self.engine;
        if let Err(error) = self.load(head).await {
            engine.fail_log_dir(&error);
        }
        engine.is_loaded.set(true);
        engine.signals.recovered.notify();
        engine.world.spawn(JournalKeeper { engine: engine.clone() }.head_task());
        engine.world.spawn(JournalKeeper { engine: engine.clone() }.erase_task());
        while let Some(claim) = engine.claim_journal() {
            let outcome = self.tend_files().await;
            drop(claim);
            match outcome {
                Ok(true) => {}
                Ok(false) => engine.signals.files_due.notified().await,
                Err(error) if error.is_shortage() => {
                    if engine.journal.chain.borrow().spares.is_empty() {
                        engine.shortage.note_journal_error(Some(&error));
                        engine.request_commit();
                    }
                    engine.world.sleep(RETRY_PAUSE).await;
                }
                Err(error) => engine.fail_log_dir(&error),
            }
        }
    }

    async fn load(&self, head: Option<JournalHead>) -> Result<(), StorageError> {
        let (engine, journal) = (&self.engine, &self.engine.journal);
        let loaded = loop {
            let attempt = async { load(journal, head, &journal.files.list(&journal.dir).await?).await };
            match if head.is_some() { attempt.await } else { Ok(Loaded::default()) } {
                Err(error) if error.is_shortage() => engine.reserve.wait_for_room("the start", &error).await,
                outcome => break outcome?,
            }
        };
        let head = loaded.head.unwrap_or_else(|| JournalHead {
            journal: u64::from_le_bytes(engine.world.secret().as_chunks().0[0]),
            ..JournalHead::default()
        });
        journal.id.set(head.journal);
        engine.journal_files.head.set(JournalHead { shards: engine.conf.shards, is_closed: false, ..head });
        engine.journal_files.summarized.set((head.durable, Duration::ZERO));
        engine.metrics.journals_damaged_total.add(loaded.is_damaged.into());
        // The previous process may have deleted records that are still in the journal.
        engine.note_deleted(head.durable.checked_sub(1));
        engine.table.borrow_mut().add_unopened(loaded.logs);
        Ok(())
    }

    /// Does the most urgent work on the files. Returns false if there was none.
    async fn tend_files(&self) -> Result<bool, StorageError> {
        let (engine, state) = (&self.engine, &self.engine.journal_files);
        if state.head_file.borrow().is_none() {
            let file = write_head(&engine.journal, &state.head.get()).await?;
            state.head_file.replace(Some(file));
        }
        if self.retire_files().await? || self.remove_surplus().await? {
            return Ok(true);
        }
        let created = self.create_spare().await;
        Ok(self.write_index().await? || created?)
    }

    /// Turns the files below the head into spare files, or removes them. Returns false if there were none.
    async fn retire_files(&self) -> Result<bool, StorageError> {
        let (engine, journal, files) = (&self.engine, &self.engine.journal, self.engine.world.files());
        let (oldest, mut retired, mut any) = (engine.journal_files.head.get().oldest, Vec::new(), false);
        let next = || journal.chain.borrow_mut().retire(oldest);
        while retired.len() < 8
            && let Some(file) = next()
        {
            any = true;
            remove_if_exists(files, &journal.index_path(file.number)).await?;
            let path = journal.data_path(file.number);
            match self.reuse(file).await {
                Ok(Some(spare)) => retired.push(spare),
                Ok(None) | Err(IoError::NotFound(_) | IoError::NoSpace(_)) => {
                    remove_if_exists(files, &path).await?
                }
                Err(error) => return Err(error.into()),
            }
        }
        let is_over_limit = journal.chain.borrow().exceeds(engine.conf.journal_bytes);
        if engine.unwritten.is_over_limit.replace(is_over_limit) && !is_over_limit {
            engine.signals.flushed.notify();
        }
        if !retired.is_empty() {
            files.sync_dir(&journal.dir).await?;
            self.add_spares(retired);
        } else if any {
            engine.request_commit();
        }
        Ok(any)
    }

    /// Gives a retired file its new number. `None` if the file had better be removed.
    async fn reuse(&self, file: ChainFile<W::Files>) -> Result<Option<ChainFile<W::Files>>, IoError> {
        let (engine, journal) = (&self.engine, &self.engine.journal);
        let used = file.end - file.start;
        // Records after the last entry could stay for ever if each later use ended before them, too.
        let left_over = file.stale.saturating_sub(used);
        if left_over > ENTRY_BYTES_MAX as u64 || file.freed > 0 || engine.saves_space() {
            return Ok(None);
        }
        if left_over > 0 {
            file.file.write_zeros(used..file.stale).await?;
        }
        let number = self.next_number();
        journal.files.rename(&journal.data_path(file.number), &journal.data_path(number)).await?;
        Ok(Some(ChainFile {
            number,
            written: file.written.max(used),
            stale: used,
            since: engine.world.mono(),
            ..file
        }))
    }

    fn next_number(&self) -> u64 {
        let next_number = &mut self.engine.journal.chain.borrow_mut().next_number;
        std::mem::replace(next_number, *next_number + 1)
    }

    fn add_spares(&self, spares: Vec<ChainFile<W::Files>>) {
        let engine = &self.engine;
        engine.journal.chain.borrow_mut().spares.extend(spares);
        engine.shortage.note_journal_error(None);
        engine.signals.erase_due.notify();
        engine.request_commit();
    }

    /// Removes a spare file that isn't needed, or whose space is. Returns false if there is none.
    async fn remove_surplus(&self) -> Result<bool, StorageError> {
        let (engine, now) = (&self.engine, self.engine.world.mono());
        let surplus = {
            let spares = &mut engine.journal.chain.borrow_mut().spares;
            let has_more = spares.len() > 1;
            spares.pop_front_if(|first| {
                let is_old = now >= first.since + FILE_AGE_MAX;
                let is_surplus = is_old && (has_more || first.size > engine.sizes.file_bytes);
                let is_in_the_way =
                    engine.sorting.lacks_space.get() || (has_more && engine.is_disk_nearly_full());
                first.is_idle() && (is_surplus || is_in_the_way)
            })
        };
        let Some(ChainFile { number, .. }) = surplus else { return Ok(false) };
        remove_if_exists(engine.world.files(), &engine.journal.data_path(number)).await?;
        Ok(true)
    }

    /// Creates a spare file, if one is wanted and the journal may grow. Returns false if not.
    async fn create_spare(&self) -> Result<bool, StorageError> {
        let (engine, files, sizes) = (&self.engine, self.engine.world.files(), self.engine.sizes);
        let is_busy = engine.disk_load() == DiskLoad::Busy && !engine.is_disk_nearly_full();
        let unsorted = engine.unsorted_bytes();
        let wanted = {
            let chain = engine.journal.chain.borrow();
            let wanted = block_floor(unsorted / 4).min(FILE_BYTES_MAX).max(sizes.file_bytes);
            let room = engine.conf.journal_bytes.saturating_sub(chain.bytes + chain.spare_bytes());
            let has_enough = !chain.spares.is_empty() && (!is_busy || chain.spare_bytes() > wanted);
            let must_grow = chain.spares.is_empty() && engine.journal.tail.borrow().is_within_batch();
            (must_grow || (!has_enough && room >= sizes.file_bytes))
                .then(|| wanted.min(block_floor(room / 4)).max(sizes.file_bytes))
        };
        let lack = || IoError::NoSpace(engine.journal.dir.clone()).into();
        let Some(wanted) = wanted else {
            // A journal at its limit gets its next file by sorting.
            return if engine.sorting.lacks_space.get() { Err(lack()) } else { Ok(false) };
        };
        let (_, usable) = files.space().await?;
        if usable < ROOM_BYTES_MIN.unsigned_abs() || engine.sorting.lacks_space.get() {
            return Err(lack());
        }
        // Sorting needs space before it frees any.
        let size =
            wanted.min(block_floor(usable / 4 / u64::from(engine.conf.shards))).max(sizes.entry_bytes as u64);
        let number = self.next_number();
        let path = engine.journal.data_path(number);
        let file = files.create(&path).await?;
        if let Err(error) =
            async { file.allocate(0..size).await.and(files.sync_dir(&engine.journal.dir).await) }.await
        {
            files.remove(&path).await?;
            return Err(error.into());
        }
        self.add_spares(vec![ChainFile::new(number, file, size, engine.world.mono())]);
        Ok(true)
    }

    /// Writes the index of a closed file. It needs no flush, because a restart can do without it. Returns false if no
    /// index is due.
    async fn write_index(&self) -> Result<bool, StorageError> {
        let (journal, durable) = (&self.engine.journal, self.engine.journal.durable());
        let due = journal.chain.borrow_mut().due_indexes.pop_front_if(|index| index.end <= durable);
        let Some(index) = due else { return Ok(false) };
        match write_whole(&journal.files, &journal.index_path(index.number), &index.bytes).await {
            Err(error) if !error.is_shortage() => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// Overwrites spare files with zeros while the disk has time to spare: their old records, and their blocks that
    /// were never written.
    async fn erase_task(self) {
        let engine = &self.engine;
        while let Some(claim) = engine.claim_journal() {
            let began = engine.world.mono();
            let outcome = self.erase_step(began).await;
            drop(claim);
            // An entry may have waited for the spare file.
            engine.request_commit();
            match outcome {
                Ok(0) => engine.signals.erase_due.notified().await,
                Ok(bytes) => {
                    engine.world.sleep(engine.pause_after(Background::Sorting, bytes, 1, began)).await;
                }
                Err(error) if error.is_shortage() => engine.world.sleep(FILE_AGE_MAX).await,
                Err(error) => engine.fail_log_dir(&error.into()),
            }
        }
    }

    /// Returns the number of bytes that were written.
    async fn erase_step(&self, now: Duration) -> Result<usize, IoError> {
        let (engine, chain) = (&self.engine, &self.engine.journal.chain);
        let is_busy = engine.disk_load() == DiskLoad::Busy || engine.is_stopping.get();
        let step = engine.disk.borrow().step_bytes() as u64;
        let next_range = |it: &ChainFile<_>| match it.stale {
            1.. if now >= it.since + FILE_AGE_MAX => Some(it.stale.saturating_sub(step)..it.stale),
            _ if !it.is_written() && it.size <= engine.sizes.file_bytes && !is_busy => {
                Some(it.written..it.size.min(it.written + step))
            }
            _ => None,
        };
        let due = chain.borrow().spares.front().and_then(|it| Some((it.file.clone(), next_range(it)?)));
        let Some((file, range)) = due else { return Ok(0) };
        file.write_zeros(range.clone()).await?;
        let is_done = {
            let mut chain = chain.borrow_mut();
            let spare = chain.spares.front_mut().expect("a spare file stays while it is written to");
            spare.written = spare.written.max(range.end);
            spare.stale = if range.end == spare.stale { range.start } else { spare.stale };
            next_range(spare).is_none()
        };
        if is_done {
            file.sync().await?;
        }
        Ok(usize::try_from(range.end - range.start).unwrap_or(BLOCK_BYTES))
    }

    /// Keeps the head up to date, so that a restart notices lost entries and files can be retired.
    async fn head_task(self) {
        let (engine, world, state) = (&self.engine, &self.engine.world, &self.engine.journal_files);
        let mut written_at = None;
        loop {
            let is_behind = || engine.journal.durable() != state.head.get().durable;
            engine.signals.flushed.until(|| is_behind() || self.can_release()).await;
            // The first entry after an idle period is recorded at once, so that a restart detects a stale copy of the
            // journal from that period.
            let (latest, mut seen) = (written_at.map_or(Duration::ZERO, |at| at + HEAD_AGE_MAX), None);
            while seen.replace(engine.journal.durable()) != Some(engine.journal.durable())
                && world.mono() < latest
            {
                or(world.sleep(QUIET), engine.signals.sorted.notified()).await;
                seen = seen.filter(|_| !self.can_release()).or(Some(engine.journal.durable()));
            }
            written_at = Some(world.mono());
            let Some(claim) = engine.claim_journal() else { return };
            let outcome = self.advance_head().await;
            drop(claim);
            match outcome {
                Ok(()) => engine.signals.files_due.notify(),
                Err(error) if error.is_shortage() => world.sleep(RETRY_PAUSE).await,
                Err(error) => engine.fail_log_dir(&error),
            }
        }
    }

    /// Whether a head that says what the logs need now would free space.
    fn can_release(&self) -> bool {
        let (engine, state) = (&self.engine, &self.engine.journal_files);
        let (oldest, needed) = (state.head.get().oldest, engine.needed_from());
        let frees_file = engine
            .journal
            .chain
            .borrow()
            .closed()
            .find(|it| it.end > oldest)
            .is_some_and(|it| it.end <= needed);
        let is_pressed = engine.commits.lacks_file.get() || engine.saves_space();
        let may_summarize =
            !state.has_sorted.get() || is_pressed || engine.world.turn_start() >= state.summarized.get().1;
        (frees_file && may_summarize) || (engine.saves_space() && needed > oldest)
    }

    fn scan_bytes(&self) -> u64 {
        SCAN_BYTES_MAX.min(self.engine.conf.journal_bytes / 2)
    }

    async fn advance_head(&self) -> Result<(), StorageError> {
        let (engine, state) = (&self.engine, &self.engine.journal_files);
        let Some(file) = state.head_file.borrow().clone() else {
            return Err(IoError::NoSpace(engine.journal.head_path()).into());
        };
        let (durable, needed) = (engine.journal.durable(), self.can_release().then(|| engine.needed_from()));
        let (summarized, next_summaries) = state.summarized.get();
        let has_grown = durable - summarized >= self.scan_bytes() && engine.world.mono() >= next_summaries;
        // The entries also prove how far each log was durable, and the summaries have to take that over.
        if has_grown || (needed.is_some() && state.has_sorted.get()) {
            self.write_summaries().await?;
        }
        let before = state.head.get();
        let head = JournalHead { durable, oldest: needed.unwrap_or(before.oldest), ..before };
        let block = sealed(engine.world.files(), &head.encode());
        match needed {
            Some(_) => file.write_durable(0, &block).await?,
            // No flush is needed, because the previous head remains a valid lower bound.
            None => file.write(0, &block).await?,
        }
        state.head.set(head);
        // A restart searches beyond freed blocks only for entries that the head calls durable.
        if engine.saves_space() && head.durable > head.oldest {
            Ok(self.free_oldest_blocks(head.oldest).await?)
        } else {
            Ok(())
        }
    }

    /// Frees the blocks of the oldest file that no log needs, so that sorting can go on although the disk is full.
    async fn free_oldest_blocks(&self, oldest: u64) -> Result<(), IoError> {
        let unneeded =
            self.engine.journal.chain.borrow_mut().files.iter_mut().find(|it| it.end > oldest).and_then(
                |it| {
                    // The entry that has the oldest needed byte may begin this much earlier.
                    let upto =
                        block_floor(oldest.checked_sub(it.start + self.engine.sizes.entry_bytes as u64)?);
                    (upto > it.freed && it.is_idle())
                        .then(|| (it.file.clone(), std::mem::replace(&mut it.freed, upto)..upto))
                },
            );
        match unneeded {
            Some((file, range)) => file.deallocate(range).await,
            None => Ok(()),
        }
    }

    /// Writes the summaries of all logs. If there is no space for them, the old summaries are removed.
    async fn write_summaries(&self) -> Result<(), StorageError> {
        let (engine, journal, state) = (&self.engine, &self.engine.journal, &self.engine.journal_files);
        let (began, durable, slice) =
            (engine.world.mono(), journal.durable(), TimeSlice::begin(&engine.world));
        state.has_sorted.set(false);
        let keys: Vec<_> = engine.table.borrow().logs.keys().copied().collect();
        let forgotten = engine.table.borrow().removed_before(state.head.get().oldest);
        let (bytes_min, mut summaries) =
            ((self.scan_bytes() / keys.len().max(1) as u64).max(SCAN_BYTES_MIN), Vec::new());
        for key in keys {
            let summary = engine.with_contents(key, |it| {
                engine.with_log(key, |log| {
                    log.summary((it.producers(), it.epochs(), it.high_watermark()), bytes_min)
                })
            });
            summaries.extend(summary.flatten().flatten().map(|summary| (key, summary)));
            slice.yield_if_over(&engine.world).await;
        }
        let (files, path) = (&journal.files, journal.summaries_path());
        let fresh = path.with_added_extension(crate::journal::UNFINISHED_EXTENSION);
        let write = async {
            write_whole(files, &fresh, &encode_summaries(journal.id.get(), &summaries)).await?.sync().await?;
            files.rename(&fresh, &path).await
        };
        match write.await {
            Err(error) if error.is_shortage() => {
                remove_if_exists(files, &fresh).await?;
                remove_if_exists(files, &path).await?;
            }
            outcome => outcome?,
        }
        files.sync_dir(&journal.dir).await?;
        engine.table.borrow_mut().forget_removed(&forgotten);
        let now = engine.world.mono();
        state.summarized.set((durable, now + ((now - began) * SUMMARY_PAUSE_FACTOR).min(HEAD_AGE_MAX * 5)));
        Ok(())
    }

    /// Ends all work on the journal's files, and waits for it.
    pub(super) async fn stop(&self) {
        let state = &self.engine.journal_files;
        state.is_closing.set(true);
        state.status.wait_for_all(&[]).await;
    }

    /// Closes the journal after `stop` and the last checkpoints. A journal whose batches are all sorted is removed.
    ///
    /// # Errors
    /// A file operation failed, and the next start treats the stop like a crash.
    pub(super) async fn close(&self) -> Result<(), StorageError> {
        let (engine, journal, state) = (&self.engine, &self.engine.journal, &self.engine.journal_files);
        let (oldest, durable) = (engine.needed_from(), journal.durable());
        let head = JournalHead { oldest, durable, is_closed: true, ..state.head.get() };
        if engine.table.borrow().unsorted.is_empty() {
            // A journal that has never got a head has no other files either.
            let exists = state.head_file.take().is_some() || durable > 0;
            if exists {
                remove_journal(journal, &head).await?;
            }
            return Ok(());
        }
        journal.chain.borrow_mut().close_file();
        while self.write_index().await? {}
        write_head(journal, &head).await?;
        let spares = std::mem::take(&mut journal.chain.borrow_mut().spares);
        for spare in spares {
            remove_if_exists(&journal.files, &journal.data_path(spare.number)).await?;
        }
        Ok(())
    }
}

//! Keeps the shard's head up to date, so that a restart notices lost entries and reads few others.

use crate::files::{RETRY_PAUSE, StorageError, sealed};
use crate::journal::{Journal, Stream, publish};
use crate::state::{Dir, Engine, Shortage};
use futures_lite::future::or;
use ringlog_io::{File, IoError};
use ringlog_log::journal::{Address, ChainHead, JournalHead, JournalName};
use std::rc::Rc;
use std::time::Duration;

/// The head is updated after `QUIET` without new entries, and under load at least every `HEAD_AGE_MAX`.
const QUIET: Duration = Duration::from_millis(50);
const HEAD_AGE_MAX: Duration = Duration::from_secs(1);

/// The file of the entry that ends at an address.
fn last_file(end: Address) -> Option<u32> {
    end.file.number.checked_sub(u32::from(end.position == 0))
}

/// The task that writes the head.
pub(crate) struct HeadWriter {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    shortage: Rc<Shortage>,
}

impl HeadWriter {
    pub(crate) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, shortage, .. } = engine.clone();
        HeadWriter { dir, journal, shortage }
    }

    /// The head that describes the streams now.
    fn current_head(&self, is_closed: bool) -> JournalHead {
        let (manifest, shards) = (self.journal.inherited().manifest(), self.dir.conf.shards);
        let head_of = |it: &Stream| ChainHead {
            oldest: it.chain().needed_from(),
            durable: it.tail().durable(),
            shards,
            reported: 0,
        };
        let chains = self.journal.streams.all().iter().map(head_of).collect();
        JournalHead { journal: manifest.journal, run: manifest.run, is_closed, chains }
    }

    async fn open_head(&self) -> Result<File, IoError> {
        let (journal, path) = (&self.journal, self.journal.path(JournalName::Head(self.dir.conf.shard.0)));
        match journal.files.open(&path).await {
            Err(IoError::NotFound(_)) => journal.files.create(&path).await,
            opened => opened,
        }
    }

    /// Writes a head. A head with a new `oldest` is flushed, because the entries below may be freed then. Otherwise the
    /// previous head remains a valid lower bound.
    async fn write_head(&self, file: &File, head: &JournalHead) -> Result<(), IoError> {
        assert!(self.journal.inherited().is_published(), "the manifest names a run before a head does");
        assert!(head.chains.iter().all(|it| it.oldest <= it.durable), "a restart begins at a durable entry");
        let (block, streams) = (sealed(self.dir.files(), &head.encode()), &self.journal.streams);
        let moves_oldest = streams
            .all()
            .iter()
            .zip(&head.chains)
            .any(|(stream, head)| stream.chain().oldest() != head.oldest);
        if !moves_oldest && !head.is_closed && self.dir.life.is_head_written() {
            return file.write(0, &block).await;
        }
        self.journal.receipts.flush().await;
        file.write_durable(0, &block).await?;
        for (stream, head) in head.chains.iter().enumerate() {
            streams.chain_mut(stream).advance_oldest(head.oldest);
        }
        self.dir.signals.plan_due.notify();
        self.dir.signals.files_due.notify();
        Ok(())
    }

    /// Writes the last head of this run, which says that the broker has stopped cleanly.
    ///
    /// # Errors
    /// The head can't be written, and the next start treats the stop like a crash.
    pub(crate) async fn write_last_head(&self) -> Result<(), IoError> {
        if self.dir.life.is_head_written() {
            self.write_head(&self.open_head().await?, &self.current_head(true)).await
        } else {
            Ok(())
        }
    }

    /// Waits until the run may begin, and writes its first head. The first shard publishes the manifest if the start lacked
    /// the space for that.
    async fn begin_run(&self) -> Result<File, IoError> {
        let (journal, inherited) = (&self.journal, self.journal.inherited());
        if !inherited.is_published() {
            match self.dir.conf.shard.0 {
                0 => publish(&journal.files, &journal.dir, inherited).await?,
                _ => return Err(IoError::NoSpace(journal.dir.clone())),
            }
        }
        let file = self.open_head().await?;
        self.write_head(&file, &self.current_head(false)).await?;
        self.dir.life.note_head_written();
        Ok(file)
    }

    /// Writes the head until the journal is closed.
    pub(super) async fn head_task(self) {
        let (world, mut file, mut written) = (&self.dir.world, None, (JournalHead::default(), None));
        loop {
            if file.is_some() {
                self.wait_until_due(&written.0, written.1).await;
                written.1 = Some(world.mono());
            }
            let Some(claim) = self.dir.life.claim_journal() else { return };
            let head = self.current_head(false);
            let outcome = match &file {
                Some(file) => self.write_head(file, &head).await,
                None => self.begin_run().await.map(|opened| file = Some(opened)),
            };
            drop(claim);
            match outcome.map_err(StorageError::from) {
                Ok(()) => written.0 = head,
                Err(error) if error.is_shortage() => {
                    if file.is_none() {
                        self.shortage.note_journal_error(Some(&error));
                        self.dir.request_commit();
                    }
                    world.sleep(RETRY_PAUSE).await;
                }
                Err(error) => self.dir.fail(&error),
            }
        }
    }

    /// The first entry after an idle period is recorded at once, so that a restart detects a stale copy of the journal from
    /// that period. So is the first entry of a file, so that a restart misses the file, and progress that lets a file be freed.
    async fn wait_until_due(&self, written: &JournalHead, written_at: Option<Duration>) {
        let (world, streams) = (&self.dir.world, &self.journal.streams);
        let differs = |(stream, head): (&Stream, &ChainHead)| {
            (stream.chain().needed_from(), stream.tail().durable()) != (head.oldest, head.durable)
        };
        self.dir.signals.flushed.until(|| streams.all().iter().zip(&written.chains).any(differs)).await;
        let is_awaited = |(stream, head): (&Stream, &ChainHead)| {
            stream.chain().awaits_head() || last_file(stream.tail().durable()) != last_file(head.durable)
        };
        let is_urgent =
            || self.dir.life.is_stopping() || streams.all().iter().zip(&written.chains).any(is_awaited);
        let (latest, mut seen) = (written_at.map_or(Duration::ZERO, |at| at + HEAD_AGE_MAX), None);
        while seen.replace(self.journal.streams.durable()) != Some(self.journal.streams.durable())
            && world.mono() < latest
            && !is_urgent()
        {
            or(world.sleep(QUIET), self.dir.signals.planned.until(is_urgent)).await;
        }
    }
}

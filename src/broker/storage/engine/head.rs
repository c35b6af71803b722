//! Keeps the shard's head up to date, so that a restart notices lost entries and reads few others.

use super::shared::Engine;
use crate::files::sealed;
use crate::journal::{Lane, publish};
use crate::{RETRY_PAUSE, StorageError};
use futures_lite::future::or;
use ringlog_io::{File, IoError};
use ringlog_log::journal::{Address, ChainHead, JournalHead, JournalName};
use std::rc::Rc;
use std::time::Duration;

/// The head is updated after `QUIET` without new entries, and under load at least every `HEAD_AGE_MAX`.
const QUIET: Duration = Duration::from_millis(50);
const HEAD_AGE_MAX: Duration = Duration::from_secs(1);

/// The head that describes the lanes now.
fn current_head(engine: &Engine, is_closed: bool) -> JournalHead {
    let (manifest, shards) = (engine.journal.inherited().manifest(), engine.conf.shards);
    let head_of = |it: &Lane| ChainHead {
        oldest: it.chain().needed_from(),
        durable: it.tail().durable(),
        shards,
        reported: 0,
    };
    let chains = engine.journal.lanes.all().iter().map(head_of).collect();
    JournalHead { journal: manifest.journal, run: manifest.run, is_closed, chains }
}

async fn open_head(engine: &Engine) -> Result<File, IoError> {
    let (journal, path) = (&engine.journal, engine.journal.path(JournalName::Head(engine.conf.shard.0)));
    match journal.files.open(&path).await {
        Err(IoError::NotFound(_)) => journal.files.create(&path).await,
        opened => opened,
    }
}

/// Writes a head. A head with a new `oldest` is flushed, because the entries below may be freed then. Otherwise the
/// previous head remains a valid lower bound.
async fn write_head(engine: &Engine, file: &File, head: &JournalHead) -> Result<(), IoError> {
    assert!(engine.journal.inherited().is_published(), "the manifest names a run before a head does");
    assert!(head.chains.iter().all(|it| it.oldest <= it.durable), "a restart begins at a durable entry");
    let (block, lanes) = (sealed(engine.files(), &head.encode()), &engine.journal.lanes);
    let moves_oldest =
        lanes.all().iter().zip(&head.chains).any(|(lane, head)| lane.chain().oldest() != head.oldest);
    if !moves_oldest && !head.is_closed && engine.life.is_head_written() {
        return file.write(0, &block).await;
    }
    engine.journal.receipts.flush().await;
    file.write_durable(0, &block).await?;
    for (lane, head) in head.chains.iter().enumerate() {
        lanes.chain_mut(lane).advance_oldest(head.oldest);
    }
    engine.signals.plan_due.notify();
    engine.signals.files_due.notify();
    Ok(())
}

/// Writes the last head of this run, which says that the broker has stopped cleanly.
///
/// # Errors
/// The head can't be written, and the next start treats the stop like a crash.
pub(super) async fn write_last_head(engine: &Engine) -> Result<(), IoError> {
    match engine.life.is_head_written() {
        true => write_head(engine, &open_head(engine).await?, &current_head(engine, true)).await,
        false => Ok(()),
    }
}

/// Waits until the run may begin, and writes its first head. The first shard publishes the manifest if the start lacked
/// the space for that.
async fn begin_run(engine: &Engine) -> Result<File, IoError> {
    let (journal, inherited) = (&engine.journal, engine.journal.inherited());
    if !inherited.is_published() {
        match engine.conf.shard.0 {
            0 => publish(&journal.files, &journal.dir, inherited).await?,
            _ => return Err(IoError::NoSpace(journal.dir.clone())),
        }
    }
    let file = open_head(engine).await?;
    write_head(engine, &file, &current_head(engine, false)).await?;
    engine.life.note_head_written();
    Ok(file)
}

/// Writes the head until the journal is closed.
pub(super) async fn head_task(engine: Rc<Engine>) {
    let (world, mut file, mut written) = (&engine.world, None, (JournalHead::default(), None));
    loop {
        if file.is_some() {
            wait_until_due(&engine, &written.0, written.1).await;
            written.1 = Some(world.mono());
        }
        let Some(claim) = engine.life.claim_journal() else { return };
        let head = current_head(&engine, false);
        let outcome = match &file {
            Some(file) => write_head(&engine, file, &head).await,
            None => begin_run(&engine).await.map(|opened| file = Some(opened)),
        };
        drop(claim);
        match outcome.map_err(StorageError::from) {
            Ok(()) => written.0 = head,
            Err(error) if error.is_shortage() => {
                if file.is_none() {
                    engine.shortage.note_journal_error(Some(&error));
                    engine.request_commit();
                }
                world.sleep(RETRY_PAUSE).await;
            }
            Err(error) => engine.fail_log_dir(&error),
        }
    }
}

/// The file of the entry that ends at an address.
fn last_file(end: Address) -> Option<u32> {
    end.file.number.checked_sub(u32::from(end.position == 0))
}

/// The first entry after an idle period is recorded at once, so that a restart detects a stale copy of the journal from
/// that period. So is the first entry of a file, so that a restart misses the file, and progress that lets a file be freed.
async fn wait_until_due(engine: &Engine, written: &JournalHead, written_at: Option<Duration>) {
    let (world, lanes) = (&engine.world, &engine.journal.lanes);
    let differs = |(lane, head): (&Lane, &ChainHead)| {
        (lane.chain().needed_from(), lane.tail().durable()) != (head.oldest, head.durable)
    };
    engine.signals.flushed.until(|| lanes.all().iter().zip(&written.chains).any(differs)).await;
    let is_awaited = |(lane, head): (&Lane, &ChainHead)| {
        lane.chain().awaits_head() || last_file(lane.tail().durable()) != last_file(head.durable)
    };
    let is_urgent = || engine.life.is_stopping() || lanes.all().iter().zip(&written.chains).any(is_awaited);
    let (latest, mut seen) = (written_at.map_or(Duration::ZERO, |at| at + HEAD_AGE_MAX), None);
    while seen.replace(engine.journal.lanes.durable()) != Some(engine.journal.lanes.durable())
        && world.mono() < latest
        && !is_urgent()
    {
        or(world.sleep(QUIET), engine.signals.planned.until(is_urgent)).await;
    }
}

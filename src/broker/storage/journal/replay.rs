//! Prepares the log directory at the start, before any shard loads its journal.
//!
//! A shard can only continue a journal that has no partitions of other shards. So a journal is sorted into the segment
//! files and removed if the number of shards has changed or is unknown, and so is the ring of an earlier build. A crash
//! meanwhile does no harm: the next start writes the same bytes to the same places.

use super::Journal;
use super::load::{Loaded, load, mark_logs, names_of, read_small, remove_journal, report_damage};
use super::walk::Walk;
use crate::StorageError;
use crate::files::{remove_dir_if_exists, remove_if_exists, shares_flush};
use crate::log::{TailCache, open_if_present, sort_unopened};
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Offset, TopicPartition, join_all};
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::ring::{self, RingEntry};
use ringlog_log::journal::{ENTRY_BYTES_MAX, JournalHead, JournalMark, JournalName, LostEntries, Survey};
use ringlog_log::segment::block_floor;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

/// The extension of a partition's directory while it is being created.
pub(crate) const UNFINISHED_EXTENSION: &str = "new";

/// Maximum number of partitions that are sorted concurrently.
const PARTITIONS_AT_ONCE: usize = 16;

/// What the first shard tells all shards about the log directory.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The heads of the journals that their shards continue, by shard.
    pub(crate) heads: BTreeMap<u16, JournalHead>,
    /// How far the logs of the removed journals were durable.
    pub(crate) ends: BTreeMap<TopicPartition, Offset>,
    /// The whole file system was flushed, so everything that the previous process has written is durable.
    pub(crate) is_synced: bool,
    /// A journal wasn't closed, even if the clean-shutdown marker exists.
    pub(crate) was_unclean: bool,
    /// The number of removed journals that were damaged.
    pub(crate) damaged: u64,
}

/// The log directory, and what is known about its use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayPlan<'a> {
    pub(crate) dir: &'a Path,
    /// The previous process claims to have stopped cleanly.
    pub(crate) was_clean: bool,
    /// The number of shards from now on.
    pub(crate) shards: u16,
}

/// Prepares the log directory. Can be called again after an error, with the same `replayed`.
///
/// # Errors
/// A file can't be written.
pub(crate) async fn replay_journals<F: Files>(
    files: &F,
    plan: ReplayPlan<'_>,
    replayed: &mut Replayed,
) -> Result<(), StorageError> {
    let names = match files.list(plan.dir).await {
        Err(IoError::NotFound(_)) => return Ok(()),
        names => names?,
    };
    let shards: BTreeSet<u16> =
        names.iter().filter_map(|name| JournalName::parse(name)).map(JournalName::shard).collect();
    for shard in shards {
        // The cache holds only the entries of a ring, which the earlier build had in memory too.
        let journal = Journal::new(files, TailCache::new(usize::MAX), plan.dir, shard, ENTRY_BYTES_MAX);
        let (size, first_block) = read_first_block(files, &journal.head_path()).await?;
        let head = JournalHead::decode(&first_block);
        if head.is_none()
            && (size > BLOCK_BYTES as u64 || names_of(shard, &names).contains(&JournalName::Progress(shard)))
        {
            replay_ring(&journal, &names, replayed).await?;
            continue;
        }
        replayed.was_unclean |= !head.is_some_and(|head| head.is_closed);
        if let Some(head) = head.filter(|head| head.shards == plan.shards) {
            replayed.heads.insert(shard, head);
            continue;
        }
        let loaded = load(&journal, head, &names).await?;
        if head.is_none() && loaded.head.is_some() {
            tracing::warn!(file = %journal.head_path().display(), "a small file is damaged and is written again");
        }
        sort_all(&journal, &loaded, |mark| mark, replayed).await?;
        remove_journal(&journal, &loaded.head.unwrap_or_default()).await?;
    }
    for name in &names {
        if Path::new(name).extension().is_some_and(|extension| extension == UNFINISHED_EXTENSION) {
            match name.starts_with("journal-") {
                true => remove_if_exists(files, &plan.dir.join(name)).await?,
                false => remove_dir_if_exists(files, &plan.dir.join(name)).await?,
            }
        }
    }
    let any = replayed.heads.keys().next().filter(|_| replayed.was_unclean || !plan.was_clean);
    if let Some(&shard) = any.filter(|_| shares_flush(files, names.len()))
        && let Ok(file) = files.open(&plan.dir.join(JournalName::Head(shard).to_string())).await
    {
        // Otherwise recovery would have to flush the directory and the last segment of each partition.
        file.sync_file_system().await?;
        replayed.is_synced = true;
    }
    // The previous process may have created directories of partitions that aren't durable yet.
    Ok(files.sync_dir(plan.dir).await?)
}

/// The size and the first block of a file. A missing or unreadable file has no bytes.
async fn read_first_block(files: &impl Files, path: &Path) -> Result<(u64, Bytes), IoError> {
    let Some(file) = open_if_present(files, path).await? else { return Ok((0, Bytes::new())) };
    Ok((file.size().await?, file.read(0, BLOCK_BYTES).await.unwrap_or_default()))
}

/// Writes all batches of a journal to their segment files. `convert` translates the marks of checkpoints.
async fn sort_all<F: Files>(
    journal: &Rc<Journal<F>>,
    loaded: &Loaded,
    convert: fn(JournalMark) -> JournalMark,
    replayed: &mut Replayed,
) -> Result<(), StorageError> {
    if !loaded.logs.is_empty() {
        let (journal, partitions) = (journal.head_path(), loaded.logs.len());
        tracing::info!(journal = %journal.display(), partitions, "sorting a journal that no shard continues");
    }
    let (logs, ends) = (RefCell::new(loaded.logs.iter()), RefCell::new(&mut replayed.ends));
    let next = || logs.borrow_mut().next();
    let sort_some = |_| async {
        while let Some((key, log)) = next() {
            let end = sort_unopened(journal, &journal.dir.join(key.to_string()), log, convert).await?;
            ends.borrow_mut().extend(end.map(|end| (*key, end)));
        }
        Ok(())
    };
    join_all((0..PARTITIONS_AT_ONCE).map(sort_some))
        .await
        .into_iter()
        .collect::<Result<(), StorageError>>()?;
    replayed.damaged += u64::from(loaded.is_damaged);
    Ok(())
}

/// Sorts and removes the ring of an earlier build.
async fn replay_ring<F: Files>(
    journal: &Rc<Journal<F>>,
    names: &[String],
    replayed: &mut Replayed,
) -> Result<(), StorageError> {
    let (files, progress_path) = (&journal.files, journal.path(JournalName::Progress(journal.shard)));
    let progress = read_small(files, &progress_path).await?.and_then(|bytes| ring::decode_progress(&bytes));
    let entries = read_ring(files, &journal.head_path()).await?;
    let found = entries.values().next_back().map(|newest| JournalHead {
        journal: newest.entry.header.journal,
        oldest: newest.oldest,
        is_closed: newest.oldest >= newest.entry.end(),
        ..JournalHead::default()
    });
    let head = match (found, progress) {
        (Some(found), Some(progress)) if found.journal == progress.journal && !progress.is_closed => {
            JournalHead { durable: progress.durable, ..found }
        }
        // A ring that was closed later than its newest entry is a stale copy, and nothing in it is needed.
        (Some(found), Some(progress)) if found.journal == progress.journal => {
            JournalHead { oldest: found.oldest.max(progress.durable), ..found }
        }
        (Some(found), _) => found,
        (None, Some(progress)) if !progress.is_closed => progress,
        (None, _) => JournalHead { is_closed: true, ..JournalHead::default() },
    };
    replayed.was_unclean |= !head.is_closed;
    journal.id.set(head.journal);
    let mut survey = Survey::new(head);
    for it in entries.into_values().filter(|it| it.entry.header.journal == head.journal) {
        journal.keep_preloaded(it.data_address(), it.data);
        survey.note_entry(it.entry);
    }
    survey.finish();
    let is_damaged = survey.lost != LostEntries::default();
    if is_damaged {
        report_damage(&journal.head_path(), &survey.lost, 0);
        mark_logs(journal, 0, &survey.lost, names).await?;
    }
    sort_all(journal, &Loaded { head: None, logs: survey.logs, is_damaged }, ring::convert_mark, replayed)
        .await?;
    // A progress file without its ring would look like a loss.
    remove_if_exists(files, &progress_path).await?;
    files.sync_dir(&journal.dir).await?;
    Ok(remove_if_exists(files, &journal.head_path()).await?)
}

/// The entries of a ring that its newest entry calls needed, and that entry itself, by address.
async fn read_ring(files: &impl Files, path: &Path) -> Result<BTreeMap<u64, RingEntry>, IoError> {
    let (mut entries, mut oldest) = (BTreeMap::new(), 0);
    let Some(file) = open_if_present(files, path).await? else { return Ok(entries) };
    let mut walk = Walk::new(&file, block_floor(file.size().await?));
    while !walk.is_at_end() {
        let (at, size) = (walk.at, ring::claimed_size(walk.bytes(BLOCK_BYTES).await).unwrap_or(0));
        match ring::decode(&Bytes::copy_from_slice(walk.bytes(size).await), at) {
            Ok(it) => {
                oldest = it.oldest.max(oldest);
                entries.insert(it.entry.header.address, it);
                while entries.len() > 1 && entries.first_key_value().is_some_and(|(first, _)| *first < oldest)
                {
                    entries.pop_first();
                }
                walk.at += size as u64;
            }
            Err(_) => walk.at += BLOCK_BYTES as u64,
        }
    }
    Ok(entries)
}

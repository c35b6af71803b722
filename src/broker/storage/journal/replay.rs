//! Copies the batches that are only in the journals to the segment files. This happens once at start, before any log is
//! opened. So the journals needn't belong to the same shards as before.
//!
//! A crash during the replay does no harm: the next start replays the same bytes to the same places.
//!
//! On a full disk the replay gets its space from the journals: their unneeded blocks are freed first, and the rest as
//! their records become durable in the segments (`docs/adr/0030-full-disks.md`).

use super::found::{FoundJournal, JournalContent};
use super::reader::{Found, JournalReader};
use super::{close_file, remove_if_exists, write_without_records};
use crate::StorageError;
use crate::files::remove_dir_if_exists;
use crate::log::checkpoint::read_checkpoint;
use crate::log::flush::shares_flush;
use crate::log::segment::write_header;
use ringlog_base::ids::owner_shard;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{Offset, ShardId, TopicPartition, join_all};
use ringlog_io::{File, Files, FlushScope, IoError, WriteBuf};
use ringlog_log::journal::{
    Entry, EntryPlace, JournalMark, JournalRecord, JournaledEnds, LostEntries, journal_shard, progress_name,
    progress_shard,
};
use ringlog_log::segment::{SegmentHeader, SegmentName, block_ceil, block_floor};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Bytes of entries that are replayed at a time on a full disk, before their blocks are freed.
const SHORT_ROUND_BYTES: u64 = 256 << 10;

/// The extension of a journal with a bad sector. The file is kept, so that the next journal doesn't get that sector.
const DAMAGED_EXTENSION: &str = "damaged";

/// Maximum number of partitions that the replay writes to concurrently.
const PARTITIONS_AT_ONCE: usize = 64;

/// Size of the largest write.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The extension of a partition's directory while it is being created.
pub(crate) const UNFINISHED_EXTENSION: &str = "new";

/// This empty file in a partition's directory marks that a damaged journal contained acknowledged records of the
/// partition. Recovery handles it like any other damage.
pub(crate) const LOST_FILE_NAME: &str = "lost-records";

/// The records of one partition, each with its entry, oldest first.
type PartitionRecords = Vec<(JournalMark, JournalRecord)>;

/// What the replay tells the recovery of the logs.
#[derive(Debug, Default)]
pub struct Replayed {
    /// How far each log was durable.
    pub ends: JournaledEnds,
    /// The whole file system was flushed, so everything that the previous process has written is durable.
    pub is_synced: bool,
    /// A journal wasn't closed properly, even if the clean-shutdown marker exists.
    pub was_unclean: bool,
    /// The number of journals that were damaged, stale or missing.
    pub damaged: u64,
}

/// What to replay, and how.
#[derive(Clone, Copy, Debug)]
pub struct ReplayPlan<'a> {
    /// The log directory.
    pub dir: &'a Path,
    /// The previous process claims to have closed the journals.
    pub was_clean: bool,
    /// The number of shards that use a journal from now on. Other journals are removed.
    pub journals: u16,
    /// Bytes of entries that are in memory at a time.
    pub round_bytes: u64,
}

/// A replay in progress.
struct Replay<'a, F: Files> {
    files: &'a F,
    plan: ReplayPlan<'a>,
    found: Vec<FoundJournal<F>>,
    /// The disk is full, so the journals' blocks are freed as the replay proceeds.
    is_short: bool,
    replayed: Replayed,
}

/// Replays the journals in the log directory. `wait_for_room` is called when there is no way to go on without more
/// space or file descriptors.
///
/// # Errors
/// A file can't be written.
pub async fn replay_journals<F: Files>(
    files: &F,
    plan: ReplayPlan<'_>,
    wait_for_room: impl AsyncFn(&StorageError),
) -> Result<Replayed, StorageError> {
    let names = match files.list(plan.dir).await {
        Ok(names) => names,
        Err(IoError::NotFound(_)) => return Ok(Replayed::default()),
        Err(error) => return Err(error.into()),
    };
    let mut replay =
        Replay { files, plan, found: Vec::new(), is_short: false, replayed: Replayed::default() };
    let shards = names.iter().filter_map(|name| journal_shard(name).or_else(|| progress_shard(name)));
    for shard in shards.collect::<BTreeSet<_>>() {
        let mut found = FoundJournal::examine(files, plan.dir, shard, plan.was_clean).await?;
        replay.replayed.was_unclean |= !found.is_clean;
        replay.replayed.ends.append(&mut found.ends);
        if let Some(damage) = found.damage {
            let (journal, LostEntries { count, partitions, others }) = (found.path.display(), &found.lost);
            let partitions = partitions.len();
            tracing::error!(%journal, damage, entries = count, partitions, others, "the journal is damaged");
            replay.replayed.damaged += 1;
        }
        replay.found.push(found);
    }
    loop {
        match replay.run(&names).await {
            Ok(()) => return Ok(replay.replayed),
            Err(StorageError::Io(IoError::NoSpace(_))) if !replay.is_short => replay.free_unneeded().await?,
            Err(error) if error.is_shortage() => wait_for_room(&error).await,
            Err(error) => return Err(error),
        }
    }
}

impl<F: Files> Replay<'_, F> {
    /// Performs the remaining steps of the replay. Can be called again after an error.
    async fn run(&mut self, names: &[String]) -> Result<(), StorageError> {
        let (files, dir) = (self.files, self.plan.dir);
        // Losses are recorded first, because they can't be detected once the journal's blocks are freed.
        for found in &mut self.found {
            note_lost(files, dir, found).await?;
        }
        while let Some(mut found) = self.found.pop() {
            let outcome = self.finish_journal(&mut found, names.len()).await;
            if outcome.is_err() {
                self.found.push(found);
                return outcome;
            }
        }
        for unfinished in names.iter().filter(|name| is_unfinished(name)) {
            remove_dir_if_exists(files, &dir.join(unfinished)).await?;
        }
        // The previous process may have created directories of partitions that aren't durable yet.
        Ok(files.sync_dir(dir).await?)
    }

    async fn free_unneeded(&mut self) -> Result<(), StorageError> {
        tracing::warn!("the disk is full: the journals give up their space, so that they can be replayed");
        self.is_short = true;
        for content in self.found.iter().filter_map(|found| found.content.as_ref()) {
            free_unneeded(content).await?;
        }
        Ok(())
    }

    /// Replays a journal, and then closes or removes it. `logs` is the approximate number of partitions.
    async fn finish_journal(&mut self, found: &mut FoundJournal<F>, logs: usize) -> Result<(), StorageError> {
        let files = self.files;
        if let Some(content) = &mut found.content {
            if !self.replay_entries(content).await? {
                found.damage = Some("entries became unreadable");
                found.lost.others = true;
                tracing::error!(journal = %found.path.display(), damage = found.damage, "the journal is damaged");
                self.replayed.damaged += 1;
                note_lost(files, self.plan.dir, found).await?;
            } else if !self.replayed.is_synced && shares_flush(files, logs) {
                // Flush the whole file system once, or recovery would have to flush the directory and the last segment
                // of each partition.
                content.file.sync_file_system().await?;
                self.replayed.is_synced = true;
            }
        }
        // The shard creates the file again when it opens the journal.
        remove_if_exists(files, &self.plan.dir.join(progress_name(found.shard))).await?;
        let is_kept = found.damage.is_none() && found.shard < self.plan.journals;
        match &found.content {
            Some(content) if is_kept && !self.is_short => {
                close_file(files, &content.file, &mut content.ring()).await?;
            }
            None if is_kept => {}
            _ => {
                // The removal of the progress file must be durable first, because a progress file without its journal
                // would look like data loss.
                files.sync_dir(self.plan.dir).await?;
                match found.has_bad_sector && !self.is_short {
                    true => files.rename(&found.path, &found.path.with_extension(DAMAGED_EXTENSION)).await?,
                    false => remove_if_exists(files, &found.path).await?,
                }
            }
        }
        Ok(())
    }

    /// Makes the records of the needed entries durable in the segments. Returns false if an entry can't be read again.
    async fn replay_entries(&mut self, content: &mut JournalContent<F>) -> Result<bool, StorageError> {
        let round_bytes = if self.is_short { SHORT_ROUND_BYTES } else { self.plan.round_bytes };
        let (first, mut is_complete) = (content.first, true);
        if content.newest.last.is_closing() {
            return Ok(true);
        }
        let (mut round, mut bytes) = (Vec::new(), 0);
        for run in content.runs.clone().iter().filter(|run| run.last.mark >= first.mark) {
            let start = if run.first.mark < first.mark { first } else { run.first };
            let mut reader = JournalReader::new(&content.file, start.position..run.end);
            while let Some(found) = reader.next().await {
                let Found::Entry(entry) = found else {
                    is_complete = false;
                    continue;
                };
                if bytes >= round_bytes {
                    self.replay_round(&content.file, &std::mem::take(&mut round)).await?;
                    bytes = 0;
                    if self.is_short && is_complete {
                        release(self.files, content, entry.place).await?;
                    }
                }
                bytes += entry.size;
                round.push(entry);
            }
        }
        self.replay_round(&content.file, &round).await?;
        Ok(is_complete)
    }

    async fn replay_round(&mut self, journal: &F::File, entries: &[Entry]) -> Result<(), StorageError> {
        let partitions = replay(self.files, self.plan.dir, entries).await?;
        let is_synced = partitions > 0 && self.files.flush_scope() == FlushScope::Device;
        if is_synced {
            // One flush of the file system is cheaper, because the replay may have created files for thousands of
            // partitions.
            journal.sync_file_system().await?;
        }
        self.replayed.is_synced |= is_synced;
        Ok(())
    }
}

/// Writes an entry that declares the entries before `first` obsolete, and frees their blocks. The new entry follows the
/// newest entry, and is overwritten at each call.
async fn release<F: Files>(
    files: &F,
    content: &mut JournalContent<F>,
    first: EntryPlace,
) -> Result<(), StorageError> {
    let Some(place) = content.release else { return Ok(()) };
    write_without_records(files, &content.file, EntryPlace { oldest: first.mark.sequence, ..place }).await?;
    content.first = first;
    free_unneeded(content).await
}

/// Frees the blocks of a journal that have no needed entry.
async fn free_unneeded<F: Files>(content: &JournalContent<F>) -> Result<(), StorageError> {
    let start = content.first.position;
    let end = content.release.map_or(content.newest.end, |place| place.position + BLOCK_BYTES as u64);
    let unneeded = if start < end { [0..start, end..content.size] } else { [end..start, 0..0] };
    for range in unneeded.into_iter().filter(|range| !range.is_empty()) {
        match content.file.deallocate(range).await {
            // The file system may need a block to split an extent.
            Err(error) if error.is_shortage() => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

fn is_unfinished(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == UNFINISHED_EXTENSION)
}

/// Writes the records of some entries to the segment files. With `FlushScope::Device`, the caller has to flush them.
/// Returns the number of partitions that had any.
async fn replay<F: Files>(files: &F, dir: &Path, entries: &[Entry]) -> Result<usize, StorageError> {
    let mut partitions: BTreeMap<TopicPartition, PartitionRecords> = BTreeMap::new();
    for entry in entries {
        for record in &entry.records {
            let records = partitions.entry(record.segment.partition).or_default();
            records.push((entry.place.mark, record.clone()));
        }
    }
    let count = partitions.len();
    if count > 0 {
        tracing::info!(entries = entries.len(), partitions = count, "replaying the journal");
    }
    let partitions = RefCell::new(partitions.into_iter());
    let next = || partitions.borrow_mut().next();
    let replay_some = |_| async {
        while let Some((key, records)) = next() {
            replay_partition(files, &dir.join(key.to_string()), records).await?;
        }
        Ok(())
    };
    let outcomes = join_all((0..count.min(PARTITIONS_AT_ONCE)).map(replay_some)).await;
    outcomes.into_iter().collect::<Result<(), StorageError>>()?;
    Ok(count)
}

async fn replay_partition<F: Files>(
    files: &F,
    dir: &Path,
    records: PartitionRecords,
) -> Result<(), StorageError> {
    let names = match files.list(dir).await {
        Ok(names) => names,
        // The partition was deleted, or its directory is lost. Recovery detects the missing records from the journaled
        // end offsets.
        Err(error) => return skip_unless_shortage(dir, error),
    };
    let first = first_entry(files, dir).await?;
    let mut segments: BTreeMap<Offset, (SegmentHeader, Vec<JournalRecord>)> = BTreeMap::new();
    for (_, record) in records.into_iter().filter(|(mark, _)| counts(first, *mark)) {
        let segment = segments.entry(record.segment.base_offset);
        segment.or_insert_with(|| (record.segment, Vec::new())).1.push(record);
    }
    let syncs_files = files.flush_scope() == FlushScope::File && !segments.is_empty();
    for (base, (header, records)) in segments {
        let name = SegmentName::plain(base).file_name();
        let path = dir.join(&name);
        let exists = names.contains(&name);
        let file = match if exists { files.open(&path).await } else { files.create(&path).await } {
            Err(error) if exists => {
                skip_unless_shortage(&path, error)?;
                continue;
            }
            opened => opened?,
        };
        // The file may be left over from an earlier empty segment with the same base offset.
        if SegmentHeader::decode(&file.read(0, SEGMENT_HEADER_BYTES).await.unwrap_or_default())
            != Some(header)
        {
            write_header(files, &file, &header).await?;
        }
        for (position, bytes) in contiguous(&records) {
            write_at(files, &file, position, &bytes).await?;
        }
        if syncs_files {
            file.sync().await?;
        }
    }
    if syncs_files {
        // The previous process may have created a file without flushing the directory.
        files.sync_dir(dir).await?;
    }
    Ok(())
}

/// Lets the replay go on without a directory or segment that can't be opened.
fn skip_unless_shortage(path: &Path, error: IoError) -> Result<(), StorageError> {
    match error {
        IoError::NotFound(_) => {}
        error if error.is_shortage() => return Err(error.into()),
        error => {
            tracing::error!(path = %path.display(), %error, "records of the journal can't be written to their log")
        }
    }
    Ok(())
}

/// Whether a journal entry applies to a partition whose first relevant entry is `first`. Entries of other journals
/// always apply.
pub(crate) fn counts(first: Option<JournalMark>, mark: JournalMark) -> bool {
    first.is_none_or(|first| first.journal != mark.journal || first <= mark)
}

/// The first journal entry that applies to a partition, according to its checkpoint. `None` if all entries apply.
async fn first_entry<F: Files>(files: &F, dir: &Path) -> Result<Option<JournalMark>, StorageError> {
    match read_checkpoint(files, dir).await {
        Ok(checkpoint) => Ok(checkpoint.and_then(|checkpoint| checkpoint.first_entry)),
        Err(error) if error.is_shortage() => Err(error),
        // Recovery handles the damage.
        Err(_) => Ok(None),
    }
}

/// Joins records that follow each other. Returns the position and the bytes of each run.
fn contiguous(records: &[JournalRecord]) -> Vec<(u64, Vec<u8>)> {
    let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
    for JournalRecord { position, bytes, .. } in records {
        match runs.last_mut() {
            Some((start, run)) if *start + run.len() as u64 == *position => run.extend_from_slice(bytes),
            _ => runs.push((*position, bytes.to_vec())),
        }
    }
    runs
}

/// Writes bytes at any position. The other bytes of the first and the last block stay as they are.
async fn write_at<F: Files>(
    files: &F,
    file: &F::File,
    mut position: u64,
    mut bytes: &[u8],
) -> Result<(), StorageError> {
    while !bytes.is_empty() {
        let block = block_floor(position);
        let at = usize::try_from(position - block).expect("less than a block");
        let (now, later) = bytes.split_at(bytes.len().min(WRITE_BYTES_MAX - at));
        let end = at + now.len();
        let len = usize::try_from(block_ceil(end as u64)).expect("a write is small");
        let mut buf = files.alloc(len);
        buf.bytes_mut()[..len].fill(0);
        let size = file.size().await?;
        let edges = BTreeSet::from([0, len - BLOCK_BYTES]);
        for edge in edges.into_iter().filter(|edge| block + (*edge as u64) < size) {
            // Zeros replace the other bytes of an unreadable block, and the CRC of their batch then shows the damage.
            let there = file.read(block + edge as u64, BLOCK_BYTES).await.unwrap_or_default();
            buf.bytes_mut()[edge..edge + there.len()].copy_from_slice(&there);
        }
        buf.bytes_mut()[at..end].copy_from_slice(now);
        file.write(block, &buf.seal(len)).await?;
        (position, bytes) = (position + now.len() as u64, later);
    }
    Ok(())
}

/// Creates a marker file in each log that has lost records which were only in the journal.
async fn note_lost<F: Files>(files: &F, dir: &Path, found: &mut FoundJournal<F>) -> Result<(), StorageError> {
    let LostEntries { partitions, others, .. } = &found.lost;
    if partitions.is_empty() && !others {
        return Ok(());
    }
    let used_journal = |key: TopicPartition| {
        found.progress.is_none_or(|progress| owner_shard(key, progress.shards) == ShardId(found.shard))
    };
    let is_lost = |key: TopicPartition| partitions.contains(&key) || (*others && used_journal(key));
    for name in files.list(dir).await? {
        if name.parse::<TopicPartition>().is_ok_and(is_lost) {
            let dir = dir.join(&name);
            match files.create(&dir.join(LOST_FILE_NAME)).await {
                Ok(_) => files.sync_dir(&dir).await?,
                Err(error) => skip_unless_shortage(&dir, error)?,
            }
        }
    }
    found.lost = LostEntries::default();
    Ok(())
}

//! Writes the bytes that only the journals have to the segment files. This happens once at start, before any log is
//! opened. So the journals needn't belong to the same shards as before.
//!
//! A crash during the replay does no harm: the next start replays the same bytes to the same places.

use super::StorageError;
use super::checkpoint::read_checkpoint;
use super::flush::shares_flush;
use super::journal::{close_file, read_closing};
use super::segment::write_header;
use crate::base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use crate::base::{Offset, TopicPartition, join_all};
use crate::log::journal::{
    Entry, JournalContent, JournalMark, JournalRecord, JournaledEnds, LostEntries, Ring, journal_shard,
};
use crate::log::segment::{SegmentHeader, SegmentName, block_ceil, block_floor};
use crate::seam::{File, Files, FlushScope, IoError, WriteBuf};
use crate::shard::files::read_whole;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Partitions to which bytes are written at the same time.
const PARTITIONS_AT_ONCE: usize = 64;

/// Size of the largest write.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The extension of a partition's directory that isn't complete.
pub(super) const UNFINISHED_EXTENSION: &str = "new";

/// This empty file in a partition's directory says that the journal had acknowledged records of the partition and was
/// damaged. Recovery handles it like any other damage.
pub(super) const LOST_FILE_NAME: &str = "lost-records";

/// The records of one partition, each with its entry, oldest first.
type PartitionRecords = Vec<(JournalMark, JournalRecord)>;

/// What the replay tells the recovery of the logs.
#[derive(Debug, Default)]
pub struct Replayed {
    /// How far each log was durable.
    pub ends: JournaledEnds,
    /// The whole file system was flushed, so everything that the previous process has written is durable.
    pub is_synced: bool,
}

/// Replays the journals in the log directory, and removes those that aren't needed for `journals` shards. `was_clean`
/// means that the previous process has closed them.
///
/// # Errors
/// A file can't be read or written.
pub async fn replay_journals<F: Files>(
    files: &F,
    dir: &Path,
    was_clean: bool,
    journals: u16,
) -> Result<Replayed, StorageError> {
    let mut replayed = Replayed::default();
    let names = match files.list(dir).await {
        Ok(names) => names,
        Err(IoError::NotFound(_)) => return Ok(replayed),
        Err(error) => return Err(error.into()),
    };
    for (name, shard) in names.iter().filter_map(|name| Some((name, journal_shard(name)?))) {
        let path = dir.join(name);
        let file = files.open(&path).await?;
        if !was_clean || read_closing(&file).await?.is_none() {
            let Replayed { ends, is_synced } = replay_journal(files, dir, &path, &file).await?;
            replayed.ends.extend(ends);
            replayed.is_synced |= is_synced;
        }
        if !was_clean && !replayed.is_synced && shares_flush(files, names.len()) {
            // Otherwise recovery would flush the directory and the last segment of each partition.
            file.sync_file_system().await?;
            replayed.is_synced = true;
        }
        if shard >= journals {
            files.remove(&path).await?;
        }
    }
    for unfinished in names.iter().filter(|name| is_unfinished(name)) {
        files.remove_dir(&dir.join(unfinished)).await?;
    }
    if !was_clean {
        // The previous process may have created directories of partitions that aren't durable yet.
        files.sync_dir(dir).await?;
    }
    Ok(replayed)
}

fn is_unfinished(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension == UNFINISHED_EXTENSION)
}

async fn replay_journal<F: Files>(
    files: &F,
    dir: &Path,
    path: &Path,
    file: &F::File,
) -> Result<Replayed, StorageError> {
    let whole = read_whole(file).await?;
    let Some(content) = JournalContent::find(&whole) else {
        if whole.iter().any(|byte| *byte != 0) {
            let lost = LostEntries { others: true, ..LostEntries::default() };
            note_lost(files, dir, path, &lost).await?;
        }
        // Without a valid entry, the shard creates the file again.
        return Ok(Replayed::default());
    };
    let partitions = replay(files, dir, &content.entries).await?;
    let is_synced = partitions > 0 && files.flush_scope() == FlushScope::Device;
    if is_synced {
        // Thousands of partitions may have got a file.
        file.sync_file_system().await?;
    }
    if content.lost.count > 0 {
        note_lost(files, dir, path, &content.lost).await?;
    }
    let mut ring = Ring::of(&content.entries, &content.newest, whole.len() as u64);
    close_file(files, file, &mut ring).await?;
    Ok(Replayed { ends: content.ends, is_synced })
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
        // The partition was deleted.
        Err(IoError::NotFound(_)) => return Ok(()),
        Err(error) => return Err(error.into()),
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
        let file = if exists { files.open(&path).await? } else { files.create(&path).await? };
        // The file may be older than the segment, if that was empty and is begun again.
        if SegmentHeader::decode(&file.read(0, SEGMENT_HEADER_BYTES).await?) != Some(header) {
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
        // The previous process may have created a file without that being durable.
        files.sync_dir(dir).await?;
    }
    Ok(())
}

/// Whether an entry counts for a partition whose first one is `first`. Entries of other journals do.
pub(super) fn counts(first: Option<JournalMark>, mark: JournalMark) -> bool {
    first.is_none_or(|first| first.journal != mark.journal || first <= mark)
}

/// The first journal entry that counts for a partition, according to its checkpoint. `None` if all count.
async fn first_entry<F: Files>(files: &F, dir: &Path) -> Result<Option<JournalMark>, StorageError> {
    match read_checkpoint(files, dir, false).await {
        Ok(checkpoint) => Ok(checkpoint.first_entry),
        // Recovery handles the damage.
        Err(error) if error.is_damage() => Ok(None),
        Err(error) => Err(error),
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
            let there = file.read(block + edge as u64, BLOCK_BYTES).await?;
            buf.bytes_mut()[edge..edge + there.len()].copy_from_slice(&there);
        }
        buf.bytes_mut()[at..end].copy_from_slice(now);
        file.write(block, &buf.seal(len)).await?;
        (position, bytes) = (position + now.len() as u64, later);
    }
    Ok(())
}

/// Notes on the disk which logs lack records that only the journal had.
async fn note_lost<F: Files>(
    files: &F,
    dir: &Path,
    journal: &Path,
    lost: &LostEntries,
) -> Result<(), StorageError> {
    let LostEntries { count, partitions, others } = lost;
    let journal = journal.display();
    tracing::error!(%journal, entries = count, partitions = partitions.len(), others, "the journal is damaged");
    let is_lost = |key: &TopicPartition| *others || partitions.contains(key);
    for name in files.list(dir).await? {
        if name.parse::<TopicPartition>().is_ok_and(|key| is_lost(&key)) {
            let dir = dir.join(&name);
            files.create(&dir.join(LOST_FILE_NAME)).await?;
            files.sync_dir(&dir).await?;
        }
    }
    Ok(())
}

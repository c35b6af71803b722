//! Finds out what the previous process has left in a journal. The batches stay where they are. Only the indexes are
//! read, and the few files that have no index yet, so a start is quick however much is unsorted.

use super::walk::Walk;
use super::{ChainFile, Journal};
use crate::StorageError;
use crate::files::{read_whole, remove_if_exists, sealed};
use crate::log::open_if_present;
use bytes::Bytes;
use ringlog_base::ids::owner_shard;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{ShardId, TopicPartition};
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::{
    ChainName, FoundEntry, JournalHead, JournalName, JournaledLog, LostEntries, Survey, decode_index,
    decode_summaries,
};
use ringlog_log::segment::block_floor;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// This empty file in a partition's directory marks that a damaged journal contained acknowledged records of the
/// partition. Recovery handles it like any other damage.
pub(crate) const LOST_FILE_NAME: &str = "lost-records";

/// How far a file is searched after its last entry, unless entries are known to be missing.
const SEARCH_BYTES: u64 = 8 << 20;

/// What a start has found in a journal.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// The head that describes the journal now. `None` if there was no journal.
    pub(crate) head: Option<JournalHead>,
    pub(crate) logs: BTreeMap<TopicPartition, JournaledLog>,
    pub(crate) is_damaged: bool,
}

/// Reads a small file. `None` if it is missing or unreadable.
///
/// # Errors
/// There are no file descriptors left.
pub(super) async fn read_small(files: &impl Files, path: &Path) -> Result<Option<Bytes>, IoError> {
    match async { read_whole(&files.open(path).await?).await }.await {
        Err(error) if error.is_shortage() => Err(error),
        read => Ok(read.ok()),
    }
}

/// Writes a journal's head durably, and returns its file. An existing head is overwritten, which needs no space.
pub(crate) async fn write_head<F: Files>(
    journal: &Journal<F>,
    head: &JournalHead,
) -> Result<F::File, IoError> {
    let (files, path, block) = (&journal.files, journal.head_path(), sealed(&journal.files, &head.encode()));
    let (file, is_new) = match files.open(&path).await {
        Err(IoError::NotFound(_)) => {
            files.create_dir(&journal.dir).await?;
            (files.create(&path).await?, true)
        }
        opened => (opened?, false),
    };
    let written = file.write_durable(0, &block).await;
    if is_new && written.is_err() {
        files.remove(&path).await?;
    }
    written?;
    files.sync_dir(&journal.dir).await?;
    Ok(file)
}

/// The entries of one file of the chain.
struct FileEntries<F: Files> {
    file: F::File,
    size: u64,
    /// The entries weren't listed by an index, so they may not be flushed.
    was_walked: bool,
    /// The positions of the blocks that couldn't be read.
    unreadable: Vec<u64>,
}

/// One pass over the files of a journal.
struct Pass<'a, F: Files> {
    journal: &'a Journal<F>,
    survey: Survey,
    search_bytes: u64,
    found: BTreeMap<u64, FileEntries<F>>,
}

impl<'a, F: Files> Pass<'a, F> {
    async fn run(
        journal: &'a Journal<F>,
        head: JournalHead,
        numbers: &[u64],
        search_bytes: u64,
    ) -> Result<Self, IoError> {
        let mut pass = Pass { journal, survey: Survey::new(head), search_bytes, found: BTreeMap::new() };
        for &number in numbers {
            pass.read_file(number).await?;
        }
        pass.survey.finish();
        Ok(pass)
    }

    async fn read_file(&mut self, number: u64) -> Result<(), IoError> {
        let (files, id) = (&self.journal.files, self.journal.id.get());
        let Some(file) = open_if_present(files, &self.journal.data_path(number)).await? else {
            return Ok(());
        };
        let size = block_floor(file.size().await?);
        let is_here = |it: &FoundEntry| {
            (it.header.journal, it.header.file) == (id, number) && it.position + it.size <= size
        };
        let index = read_small(files, &self.journal.index_path(number)).await?;
        let indexed =
            index.and_then(|index| decode_index(&index)).filter(|entries| entries.iter().all(is_here));
        let (mut walk, was_walked) = (Walk::new(&file, size), indexed.is_none());
        indexed.into_iter().flatten().for_each(|entry| self.survey.note_entry(entry));
        let mut last_end = 0;
        while was_walked && !walk.is_at_end() && walk.at - last_end < self.search_bytes {
            let (at, claimed) = (walk.at, FoundEntry::peek(walk.bytes(BLOCK_BYTES).await));
            let entry = match claimed.filter(|(header, _)| (header.journal, header.file) == (id, number)) {
                Some((_, size)) => FoundEntry::decode(walk.bytes(size).await, at),
                None => None,
            };
            walk.at += entry.as_ref().map_or(BLOCK_BYTES as u64, |entry| entry.size);
            if let Some(entry) = entry {
                last_end = walk.at;
                self.survey.note_entry(entry);
            }
        }
        self.found.insert(number, FileEntries { file, size, was_walked, unreadable: walk.unreadable });
        Ok(())
    }

    /// Whether a bad sector may hide an entry after the newest entry that was found.
    fn may_hide_newer(&self) -> bool {
        let last = self.survey.files.last();
        self.found.iter().any(|(number, file)| match last {
            Some(last) if *number < last.number => false,
            Some(last) if *number == last.number => file.unreadable.contains(&(last.end - last.start)),
            _ => file.unreadable.contains(&0),
        })
    }
}

/// Loads the journal with this head, and lets it continue after its last entry. `names` are the files of the log
/// directory. With `None` for the head, the journal is taken from the names alone.
///
/// The logs that have lost records get their marker files. Files that no log needs are removed. The caller must write
/// the returned head before the journal takes entries.
pub(crate) async fn load<F: Files>(
    journal: &Journal<F>,
    head: Option<JournalHead>,
    names: &[String],
) -> Result<Loaded, StorageError> {
    let (files, own) = (&journal.files, names_of(journal.shard, names));
    let chain_name = |name: &JournalName| if let JournalName::Data(_, it) = name { Some(*it) } else { None };
    let data: Vec<ChainName> = own.iter().filter_map(chain_name).collect();
    let Some(id) = head.map(|head| head.journal).or(data.first().map(|name| name.journal)) else {
        return Ok(Loaded::default());
    };
    journal.id.set(id);
    let numbers: Vec<u64> = data.iter().filter(|name| name.journal == id).map(|name| name.number).collect();
    let mut head = match head {
        Some(head) => head,
        None => JournalHead {
            journal: id,
            oldest: first_address(journal, &numbers).await?,
            ..JournalHead::default()
        },
    };
    let mut pass = Pass::run(journal, head, &numbers, SEARCH_BYTES).await?;
    if pass.survey.lost != LostEntries::default() {
        pass = Pass::run(journal, head, &numbers, u64::MAX).await?;
    }
    pass.survey.lost.others |= !head.is_closed && pass.may_hide_newer();
    let Pass { survey: Survey { end, mut logs, files: spans, lost, damaged, .. }, mut found, .. } = pass;
    let is_damaged = damaged > 0 || lost != LostEntries::default();
    if is_damaged {
        report_damage(&journal.head_path(), &lost, damaged);
        mark_logs(journal, head.shards, &lost, names).await?;
        head.reported = end;
    }

    let (mut chain, found_last) = (Vec::new(), spans.last().map(|last| last.number));
    for span in &spans {
        let FileEntries { file, size, was_walked, unreadable } =
            found.remove(&span.number).expect("it had entries");
        let is_last = found_last == Some(span.number);
        if is_last && was_walked {
            // Valid entries may follow an incomplete entry, and no later start must find them.
            file.truncate(span.end - span.start).await?;
        }
        if was_walked {
            // The previous process may have ended between a write and its flush.
            file.sync().await?;
        }
        // A file that has a bad sector, or was shortened, is removed instead of being used again.
        let stale = if unreadable.is_empty() && !(is_last && was_walked) { size } else { u64::MAX };
        let (start, end, extents) = (span.start, span.end, span.extents);
        chain.push(ChainFile {
            start,
            end,
            extents,
            stale,
            ..ChainFile::new(span.number, file, size, Duration::ZERO)
        });
    }
    drop(found);
    // The head must be durable before the files below it are removed.
    if let Some(file) = open_if_present(files, &journal.head_path()).await? {
        file.sync().await?;
    }
    remove_unused(journal, &own, |number| spans.binary_search_by_key(&number, |span| span.number).is_ok())
        .await?;
    let summaries = read_small(files, &journal.summaries_path()).await?;
    for (key, summary) in summaries.and_then(|bytes| decode_summaries(id, &bytes).ok()).into_iter().flatten()
    {
        logs.entry(key).or_default().summary = Some(summary);
    }
    let mut own = journal.chain.borrow_mut();
    chain.into_iter().for_each(|file| own.push(file));
    own.next_number = numbers.last().map_or(0, |last| last + 1);
    journal.tail.borrow_mut().durable = end;
    Ok(Loaded { head: Some(JournalHead { durable: end, ..head }), logs, is_damaged })
}

/// The names of a shard's journal files.
pub(super) fn names_of(shard: u16, names: &[String]) -> Vec<JournalName> {
    names.iter().filter_map(|name| JournalName::parse(name)).filter(|name| name.shard() == shard).collect()
}

/// Finds the address of the journal's first entry by scanning its files. This is needed if the head file is lost.
async fn first_address<F: Files>(journal: &Journal<F>, numbers: &[u64]) -> Result<u64, IoError> {
    let head = JournalHead { reported: u64::MAX, ..JournalHead::default() };
    let survey = Pass::run(journal, head, numbers, SEARCH_BYTES).await?.survey;
    Ok(survey.files.first().map_or(survey.end, |first| first.start))
}

/// Removes the files of the chain that aren't needed. They may have entries after the journal's end, which must not be
/// found once the journal has continued. Files of another journal are renamed, because nothing says what they are.
async fn remove_unused<F: Files>(
    journal: &Journal<F>,
    names: &[JournalName],
    is_needed: impl Fn(u64) -> bool,
) -> Result<(), IoError> {
    for &name in names {
        let (JournalName::Data(_, it) | JournalName::Index(_, it)) = name else { continue };
        let path = journal.path(name);
        if it.journal != journal.id.get() {
            let kept = path.with_added_extension("stray");
            tracing::warn!(kept = %kept.display(), "a file of another journal was set aside and may be deleted");
            journal.files.rename(&path, &kept).await?;
        } else if !is_needed(it.number) {
            remove_if_exists(&journal.files, &path).await?;
        }
    }
    journal.files.sync_dir(&journal.dir).await
}

pub(super) fn report_damage(journal: &Path, lost: &LostEntries, damaged_entries: u64) {
    let (journal, lost_bytes, partitions, others) =
        (journal.display(), lost.bytes, lost.partitions.len(), lost.others);
    tracing::error!(%journal, damaged_entries, lost_bytes, partitions, others, "the journal is damaged");
}

/// Creates a marker file in each log that has lost records which were only in the journal. `shards` is the number of
/// shards of the process that wrote the journal; 0 if that is unknown.
pub(super) async fn mark_logs<F: Files>(
    journal: &Journal<F>,
    shards: u16,
    lost: &LostEntries,
    names: &[String],
) -> Result<(), IoError> {
    let used_journal = |key| shards == 0 || owner_shard(key, shards) == ShardId(journal.shard);
    let is_lost = |key: TopicPartition| lost.partitions.contains(&key) || (lost.others && used_journal(key));
    for name in names.iter().filter(|name| name.parse().is_ok_and(is_lost)) {
        let dir = journal.dir.join(name);
        match journal.files.create(&dir.join(LOST_FILE_NAME)).await {
            Ok(_) => journal.files.sync_dir(&dir).await?,
            Err(IoError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes a journal whose batches are all in their segment files. Its head goes last, and first says that no entry is
/// needed, so that no file is missed after a crash in between.
pub(crate) async fn remove_journal<F: Files>(
    journal: &Journal<F>,
    head: &JournalHead,
) -> Result<(), IoError> {
    let (files, durable) = (&journal.files, journal.durable());
    write_head(journal, &JournalHead { oldest: durable, durable, shards: head.shards.max(1), ..*head })
        .await?;
    *journal.chain.borrow_mut() = super::Chain::default();
    for name in names_of(journal.shard, &files.list(&journal.dir).await?) {
        if name != JournalName::Head(journal.shard) {
            remove_if_exists(files, &journal.path(name)).await?;
        }
    }
    files.sync_dir(&journal.dir).await?;
    remove_if_exists(files, &journal.head_path()).await?;
    files.sync_dir(&journal.dir).await
}

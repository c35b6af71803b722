//! Finds out what earlier runs have left in the journal, before any shard opens a log. The batches stay where they are,
//! also if the number of shards has changed. Only the entries that checkpoints may not cover are read, and mostly just
//! their indexes, so a start takes no longer with a large journal than with a small one.
//!
//! A crash meanwhile does no harm, because the next start comes to the same conclusions.

mod chains;

use super::Journal;
use super::inherited::{Inherited, InheritedFile, write_manifest};
use super::receipts::Receipts;
use crate::files::{
    MissingFile, ReadWatch, StorageError, open_if_present, read_whole, remove_dir_if_exists,
    remove_if_exists, shares_flush, sync_parent, write_whole,
};
use bytes::Bytes;
use ringlog_base::ids::owner_shard;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Order, SortedMap, SortedSet, TopicPartition};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::{RECEIPTS_DIR_NAME, Receipt};
use ringlog_log::journal::{
    ChainHead, ChainId, FileId, JournalHead, JournalName, JournaledLog, MANIFEST_FILE_NAMES, Manifest,
    STREAMS,
};
use ringlog_log::plan::Erasures;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// This empty file in a partition's directory marks that a damaged journal may have had the partition's newest records.
pub(crate) const LOST_FILE_NAME: &str = "lost-records";

/// The extension of a file or a directory while it is being created or removed.
pub(crate) const UNFINISHED_EXTENSION: &str = "new";

/// What the first shard tells a shard about the log directory.
#[derive(Debug)]
pub struct Replayed {
    pub(crate) inherited: Arc<Inherited>,
    /// The fragments of the shard's logs that checkpoints may not cover.
    pub(crate) logs: SortedMap<TopicPartition, JournaledLog>,
    /// The shard's directories of logs, each with the reason for which it was set aside, or with none.
    pub(crate) dirs: Vec<(TopicPartition, String)>,
    pub(crate) receipts: SortedMap<TopicPartition, Receipt>,
    /// The files that the start had to read, and that are missing or unreadable.
    pub(crate) missing: Vec<MissingFile>,
    /// The size of the file system.
    pub(crate) disk_bytes: u64,
    /// The whole file system was flushed, so everything that the previous process has written is durable.
    pub(crate) is_synced: bool,
    /// The previous process has stopped cleanly, and the heads agree.
    pub(crate) was_clean: bool,
}

/// The log directory, and what is known about its use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayPlan<'a> {
    pub(crate) dir: &'a Path,
    /// The previous process claims to have stopped cleanly.
    pub(crate) was_clean: bool,
    /// The number of shards from now on.
    pub(crate) shards: u16,
    /// The ID that the journal gets if it is new.
    pub(crate) new_id: u64,
    /// The deadline for files of which it isn't known whether they have deleted records.
    pub(crate) erase_by_ms: i64,
}

/// A start in progress.
#[derive(Clone)]
struct Start<'a> {
    files: &'a Files,
    plan: ReplayPlan<'a>,
    names: Vec<String>,
    /// The files with entries, and the files that were prepared for entries.
    data: SortedSet<FileId>,
    journal: Option<u64>,
    logs: SortedMap<TopicPartition, JournaledLog>,
    /// The number of damaged chains and missing heads.
    damaged: u64,
    missing: Vec<MissingFile>,
    watch: ReadWatch,
}

/// Reads the journal. Returns what each shard has to know, and the number of damaged parts. The manifest of the new run
/// isn't written yet (`publish`).
///
/// # Errors
/// A file operation failed, or too little can be read to tell what the journal has.
pub(crate) async fn replay(
    journal: &Journal,
    plan: ReplayPlan<'_>,
) -> Result<(Vec<Replayed>, u64), StorageError> {
    let files = &journal.files;
    let names = match files.list(plan.dir).await {
        Err(IoError::NotFound(_)) => Vec::new(),
        names => names?,
    };
    let mut start = Start::new(journal, plan, names);
    let (heads, manifest) = (start.read_heads().await?, start.read_manifest().await?);
    let runs = heads.values().filter_map(|(head, _)| Some(head.as_ref()?.run));
    let last_run =
        runs.chain(start.data.last().map(|id| id.chain.run)).chain(manifest.as_ref().map(|it| it.run)).max();
    start.journal =
        manifest.as_ref().map(|it| it.journal).or(heads.values().find_map(|it| Some(it.0.as_ref()?.journal)));
    // A manifest that is older than other files is a stale copy.
    let manifest = manifest.filter(|it| Some(it.run) == last_run);
    let mut was_clean = plan.was_clean;
    let to_read = start.chains_to_read(manifest.as_ref(), &heads, &mut was_clean).await?;
    let mut chains = start.read_chains(&to_read, &heads).await?;
    start.remove_unused(&chains).await?;
    chains.retain(ChainHead::needs_replay);
    chains.order_by_key(ChainHead::chain);
    let is_synced = !was_clean && start.flush_file_system().await?;
    if !start.names.is_empty() {
        // The previous process may have created or removed files and directories without flushing this directory.
        files.sync_dir(plan.dir).await?;
    }

    let deadline = |id: FileId| {
        let known = heads
            .values()
            .map(|(_, erasures)| erasures.as_ref().map_or(Some(plan.erase_by_ms), |it| it.deadline(id)));
        known.flatten().min()
    };
    let inherited = start.data.iter().map(|id| InheritedFile::new(*id, plan.shards, deadline(*id))).collect();
    let (journal, run) = (start.journal.unwrap_or(plan.new_id), last_run.unwrap_or(0) + 1);
    let inherited =
        Arc::new(Inherited::new(Manifest { journal, run, shards: plan.shards, chains }, inherited));
    let disk_bytes = files.space().await.map_or(u64::MAX, |(total, _)| total);
    let for_shard = |_| {
        let (logs, dirs, receipts) = Default::default();
        let (inherited, missing) = (inherited.clone(), start.missing.clone());
        Replayed { inherited, logs, dirs, receipts, missing, disk_bytes, is_synced, was_clean }
    };
    let mut replayed: Vec<Replayed> = (0..plan.shards).map(for_shard).collect();
    let owner = |key| usize::from(owner_shard(key, plan.shards).0);
    start.dirs().for_each(|(key, reason)| replayed[owner(key)].dirs.push((key, reason.to_owned())));
    for (key, receipt) in Receipts::new(files, plan.dir).load().await? {
        replayed[owner(key)].receipts.insert(key, receipt);
    }
    start.logs.into_iter().for_each(|(key, log)| drop(replayed[owner(key)].logs.insert(key, log)));
    Ok((replayed, start.damaged))
}

/// Reads the chains of earlier runs once more, for logs that have stayed closed until a missing file has returned.
/// Returns the fragments of all logs, and the files that are still missing. Only the markers of `closed` change.
///
/// # Errors
/// A file operation failed.
pub(crate) async fn replay_again(
    journal: &Journal,
    closed: &SortedSet<TopicPartition>,
) -> Result<(SortedMap<TopicPartition, JournaledLog>, Vec<MissingFile>), StorageError> {
    let (manifest, mut names) = (journal.inherited().manifest(), journal.files.list(&journal.dir).await?);
    names.retain(|name| name.parse().ok().is_none_or(|key| closed.contains(&key)));
    let (dir, shards, new_id) = (&journal.dir, manifest.shards, manifest.journal);
    let plan = ReplayPlan { dir, was_clean: false, shards, new_id, erase_by_ms: i64::MAX };
    let mut start = Start { journal: Some(manifest.journal), ..Start::new(journal, plan, names) };
    for head in &manifest.chains {
        if head.reported == ChainHead::LACKS_HEAD {
            start.note_missing_journal(head);
            continue;
        }
        // Losses count as new, because a directory that has returned has no markers.
        start
            .read_chain(
                ChainHead { reported: head.reported & ChainHead::LACKS_FILES, ..*head },
                !head.lacks_files(),
            )
            .await?;
    }
    Ok((start.logs, start.missing))
}

/// Lets a run begin: creates the heads that it lacks, and then writes its manifest.
///
/// # Errors
/// A file can't be written. The call can be repeated.
pub(crate) async fn publish(files: &Files, dir: &Path, inherited: &Inherited) -> Result<(), IoError> {
    files.create_dir(dir).await?;
    files.create_dir(&dir.join(RECEIPTS_DIR_NAME)).await?;
    for shard in 0..inherited.manifest().shards {
        let path = dir.join(JournalName::Head(shard).to_string());
        let size = match open_if_present(files, &path).await? {
            Some(file) => file.size().await?,
            None => 0,
        };
        if size < 2 * BLOCK_BYTES as u64 {
            let blocks = [vec![0; BLOCK_BYTES], Erasures::default().encode()].concat();
            write_whole(files, &path, &blocks).await?.sync().await?;
            files.sync_dir(dir).await?;
        }
    }
    write_manifest(files, dir, inherited.manifest()).await?;
    sync_parent(files, dir).await?;
    inherited.note_published();
    Ok(())
}

/// The heads that exist, each with its deadlines. `None` stands for damage, or for a head that was never written.
type Heads = SortedMap<u16, (Option<JournalHead>, Option<Erasures>)>;

impl<'a> Start<'a> {
    fn new(journal: &'a Journal, plan: ReplayPlan<'a>, names: Vec<String>) -> Self {
        let data = names.iter().filter_map(|name| match JournalName::parse(name) {
            Some(JournalName::Data(id)) => Some(id),
            _ => None,
        });
        let (logs, missing) = Default::default();
        let (files, watch) = (&journal.files, journal.read_errors.watch());
        Start { files, plan, data: data.collect(), names, journal: None, logs, damaged: 0, missing, watch }
    }

    fn path(&self, name: JournalName) -> PathBuf {
        self.plan.dir.join(name.to_string())
    }

    /// The directories of logs, each with the reason for which it was set aside, or with none.
    fn dirs(&self) -> impl Iterator<Item = (TopicPartition, &str)> {
        let named = self.names.iter().map(|name| name.split_once('.').unwrap_or((name, "")));
        named
            .filter(|(_, reason)| *reason != UNFINISHED_EXTENSION)
            .filter_map(|(key, reason)| Some((key.parse().ok()?, reason)))
    }

    /// The files that have an index.
    fn indexed(&self) -> Vec<FileId> {
        let ids = self.names.iter().filter_map(|name| match JournalName::parse(name) {
            Some(JournalName::Index(id)) => Some(id),
            _ => None,
        });
        ids.collect()
    }

    /// Reads a small file. It has no bytes if it is missing or unreadable.
    async fn read_small(&self, path: &Path) -> Result<Bytes, IoError> {
        match open_if_present(self.files, path).await? {
            Some(file) => Ok(read_whole(&file).await.unwrap_or_default()),
            None => Ok(Bytes::new()),
        }
    }

    async fn read_heads(&self) -> Result<Heads, IoError> {
        let mut heads = Heads::new();
        for name in self.names.iter().filter_map(|name| JournalName::parse(name)) {
            let JournalName::Head(shard) = name else { continue };
            let mut blocks = [Bytes::new(), Bytes::new()];
            if let Some(file) = open_if_present(self.files, &self.path(name)).await? {
                // The head must be durable before the files below it are removed.
                file.sync().await?;
                for (block, position) in blocks.iter_mut().zip([0, BLOCK_BYTES as u64]) {
                    *block = file.read(position, BLOCK_BYTES).await.unwrap_or_default();
                }
            }
            heads.insert(shard, (JournalHead::decode(&blocks[0]), Erasures::decode(&blocks[1])));
        }
        Ok(heads)
    }

    async fn read_manifest(&self) -> Result<Option<Manifest>, IoError> {
        let mut copies = Vec::new();
        for name in MANIFEST_FILE_NAMES {
            let path = self.plan.dir.join(name);
            let copy = Manifest::decode(&self.read_small(&path).await?);
            if copy.is_none() && self.data.first().is_some() {
                warn_of_small_file(&path);
            }
            copies.extend(copy);
        }
        self.watch
            .check(&|path| copies.is_empty() && MANIFEST_FILE_NAMES.iter().any(|it| path.ends_with(it)))?;
        Ok(Manifest::newest(copies))
    }

    /// The chains that may have uncovered entries, each with whether its end is known. Reports the journals that are
    /// missing as a whole.
    async fn chains_to_read(
        &mut self,
        manifest: Option<&Manifest>,
        heads: &Heads,
        was_clean: &mut bool,
    ) -> Result<Vec<(ChainHead, bool)>, StorageError> {
        let mut chains: Vec<_> =
            manifest.iter().flat_map(|it| &it.chains).map(|head| (*head, !head.lacks_files())).collect();
        let (run, shards) = manifest.map_or((0, 0), |it| (it.run, it.shards));
        let all: SortedSet<ChainId> =
            self.data.iter().map(|id| id.chain).filter(|chain| chain.run >= run).collect();
        let mut headless: Vec<ChainId> = all.iter().copied().filter(|_| manifest.is_none()).collect();
        for shard in 0..shards {
            let own = || all.iter().copied().filter(|chain| chain.shard == shard);
            let path = self.path(JournalName::Head(shard));
            match heads.get(&shard).map(|(head, _)| head.as_ref().filter(|head| head.run == run)) {
                Some(Some(head)) => {
                    *was_clean &= head.is_closed;
                    chains.extend(head.chains.iter().map(|head| (*head, false)));
                }
                _ if own().next().is_some() => {
                    warn_of_small_file(&path);
                    headless.extend(own());
                }
                // The shard hasn't written anything in that run.
                Some(None) => *was_clean = false,
                // The checkpoints of a clean stop say which files their logs need.
                None if self.plan.was_clean => warn_of_small_file(&path),
                None => {
                    let streams = (0..)
                        .take(STREAMS)
                        .map(|stream| ChainHead::empty(ChainId { run, shard, stream }, shards));
                    chains.extend(self.report_missing(&path, streams).await?);
                }
            }
        }
        if manifest.is_none() && self.data.is_empty() && self.dirs().next().is_some() && !self.plan.was_clean
        {
            // No run has the number 0, so this chain stands for all.
            let all = [ChainHead::empty(ChainId::default(), 0)].into_iter();
            chains.extend(self.report_missing(&self.plan.dir.join(MANIFEST_FILE_NAMES[0]), all).await?);
        }
        for chain in headless {
            *was_clean = false;
            chains.push((self.guess_head(chain, shards).await?, false));
        }
        Ok(chains)
    }

    /// Removes what interrupted operations have left, the files after the end of each chain, and the indexes that no
    /// restart reads.
    async fn remove_unused(&mut self, chains: &[ChainHead]) -> Result<(), IoError> {
        let chains: SortedMap<ChainId, &ChainHead> = chains.iter().map(|head| (head.chain(), head)).collect();
        let is_after_end = |id: FileId| {
            chains.get(&id.chain).is_some_and(|head| id.at(0) >= head.durable && !head.lacks_files())
        };
        let is_read = |id: FileId| {
            chains.get(&id.chain).is_some_and(|head| head.needs_replay() && id >= head.oldest.file)
        };
        for name in &self.names {
            let path = self.plan.dir.join(name);
            let is_unfinished = path.extension().is_some_and(|extension| extension == UNFINISHED_EXTENSION);
            match JournalName::parse(name) {
                Some(JournalName::Data(id)) if is_after_end(id) => {
                    remove_if_exists(self.files, &path).await?;
                    self.data.remove(&id);
                }
                Some(JournalName::Index(id)) if is_after_end(id) || !is_read(id) => {
                    remove_if_exists(self.files, &path).await?
                }
                None if is_unfinished && name.starts_with(MANIFEST_FILE_NAMES[0]) => {
                    remove_if_exists(self.files, &path).await?
                }
                None if is_unfinished => remove_dir_if_exists(self.files, &path).await?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Flushes the file system, if that spares recovery the flushes of many partitions. Returns whether it did.
    async fn flush_file_system(&self) -> Result<bool, IoError> {
        match open_if_present(self.files, &self.path(JournalName::Head(0))).await? {
            Some(file) if shares_flush(self.files, self.dirs().count()) => {
                file.sync_file_system().await.map(|()| true)
            }
            _ => Ok(false),
        }
    }
}

fn warn_of_small_file(path: &Path) {
    tracing::warn!(file = %path.display(), "a small file is damaged and is written again");
}

//! Reads the chains at a start, and marks the logs that may have had entries in their damaged or missing parts.

use super::{Heads, LOST_FILE_NAME, Start};
use crate::files::{Awaited, MissingFile, StorageError, open_if_present, read_checkpoint};
use crate::journal::data_file_at;
use crate::journal::walk::Walk;
use ringlog_base::ids::owner_shard;
use ringlog_base::{ShardId, SortedMap, join_all};
use ringlog_io::{File, IoError};
use ringlog_log::journal::{
    Address, ChainHead, ChainId, ENTRY_BYTES_MAX, FileId, FileIndex, JournalName, LostEntries,
    MANIFEST_FILE_NAMES, Survey,
};
use std::path::Path;

/// How far a file is searched after its last entry, unless entries are known to be missing. It exceeds the entries that
/// are written at a time.
const SEARCH_BYTES: u64 = 5 * ENTRY_BYTES_MAX as u64;

/// The most journals of a directory that are read at the same time. Each needs buffers of some megabytes.
const READERS_MAX: u16 = 16;

/// The name of the same marker while the cause is a missing file of a chain. The file's return removes this marker.
fn provisional_marker(ChainId { run, shard, stream }: ChainId) -> String {
    format!("{LOST_FILE_NAME}.{shard}.{run}-{stream}")
}

/// A file whose entries were read.
struct Walked {
    file: File,
    /// The positions of the blocks that couldn't be read, and of the entries that have one.
    unreadable: Vec<u64>,
}

impl Start<'_> {
    /// Reads the journals of the shards side by side, so that a start doesn't wait for the disk once for each of them. The flag
    /// of each chain says whether its end is known. Returns the heads with their true ends.
    pub(super) async fn read_chains(
        &mut self,
        chains: &[(ChainHead, bool)],
        heads: &Heads,
    ) -> Result<Vec<ChainHead>, StorageError> {
        let mut by_reader = SortedMap::<u16, Vec<_>>::new();
        chains.iter().for_each(|it| by_reader.entry(it.0.chain().shard % READERS_MAX).or_default().push(*it));
        let read = |chains: Vec<(ChainHead, bool)>| {
            let (mut reader, mut read) =
                (Start { damaged: 0, missing: Vec::new(), ..self.clone() }, Vec::new());
            async move {
                for (head, has_ended) in chains {
                    read.push(match head.reported {
                        ChainHead::LACKS_HEAD => reader.read_returned_chain(head, heads).await?,
                        _ => reader.read_chain(head, has_ended).await?,
                    });
                }
                Ok::<_, StorageError>((reader, read))
            }
        };
        let mut all = Vec::new();
        for outcome in join_all(by_reader.into_values().map(read)).await {
            let (reader, read) = outcome?;
            reader.logs.into_iter().for_each(|(key, log)| self.logs.entry(key).or_default().add_runs(log));
            self.damaged += reader.damaged;
            self.missing.extend(reader.missing);
            all.extend(read);
        }
        Ok(all)
    }

    /// Marks the logs of chains that are missing with their head. Returns the chains for the manifest, which awaits them.
    pub(super) async fn report_missing(
        &mut self,
        path: &Path,
        heads: impl Iterator<Item = ChainHead>,
    ) -> Result<Vec<(ChainHead, bool)>, StorageError> {
        tracing::error!(journal = %path.display(), "a journal is missing, and with it the newest records of its partitions");
        self.damaged += 1;
        let mut chains = Vec::new();
        for head in heads {
            let run = if head.shards == 0 { u32::MAX } else { head.chain().run };
            let end = Some(ChainId { run, ..head.chain() }.file(u32::MAX).end());
            let lost = LostEntries { end, others: true, ..LostEntries::default() };
            self.mark_logs(&head, &lost, &provisional_marker(head.chain())).await?;
            chains.push((ChainHead { reported: ChainHead::LACKS_HEAD, ..head }, false));
        }
        Ok(chains)
    }

    pub(super) fn note_missing_journal(&mut self, head: &ChainHead) {
        let path = match head.shards {
            0 => self.plan.dir.join(MANIFEST_FILE_NAMES[0]),
            _ => self.path(JournalName::Head(head.chain().shard)),
        };
        let file = MissingFile { path, awaited: Awaited::Restart };
        if !self.missing.contains(&file) {
            self.missing.push(file);
        }
    }

    /// Reads a chain that was missing with its head, if that head is back.
    async fn read_returned_chain(
        &mut self,
        awaited: ChainHead,
        heads: &Heads,
    ) -> Result<ChainHead, StorageError> {
        let ChainId { run, shard, .. } = awaited.chain();
        let Some(returned) = heads.get(&shard).and_then(|it| it.0.as_ref()).filter(|it| it.run == run) else {
            self.note_missing_journal(&awaited);
            return Ok(awaited);
        };
        let head = returned.chains.iter().find(|it| it.chain() == awaited.chain()).unwrap_or(&awaited);
        self.read_chain(ChainHead { reported: ChainHead::LACKS_FILES, ..*head }, false).await
    }

    /// The files of a chain whose read errors may hide entries.
    ///
    /// # Errors
    /// The chain's head is unreadable too, so nothing says where the chain begins.
    fn unreadable_files(
        &self,
        chain: ChainId,
        may_hide: &dyn Fn(FileId) -> bool,
    ) -> Result<Vec<MissingFile>, IoError> {
        let id_of = |path: &Path| data_file_at(path).filter(|id| id.chain == chain);
        if self.watch.check(&|path| id_of(path).is_some()).is_err() {
            self.watch.check(&|path| path == self.path(JournalName::Head(chain.shard)))?;
        }
        Ok(self.watch.unreadable(&|path| id_of(path).is_some_and(may_hide)))
    }

    /// Takes the start of a chain's uncovered entries from its newest entry. The files before it may have been freed
    /// since that entry was written.
    pub(super) async fn guess_head(&mut self, chain: ChainId, shards: u16) -> Result<ChainHead, IoError> {
        let (mut head, mut wanted) = (ChainHead::empty(chain, shards), None);
        let ids: Vec<FileId> = self.data.range(chain.file(0)..=chain.file(u32::MAX)).rev().copied().collect();
        for id in ids {
            if wanted.is_some_and(|wanted| head.oldest <= wanted || id.next() != head.durable.file) {
                break;
            }
            let Some(file) = open_if_present(self.files, &self.path(JournalName::Data(id))).await? else {
                continue;
            };
            let (mut walk, mut first, mut last) = (Walk::new(file, self.journal, id).await?, None, None);
            // The start of the file may have been freed.
            while let Some(entry) =
                walk.next(first.map_or(u64::MAX, |_| walk.at() + SEARCH_BYTES), false).await
            {
                self.journal = Some(entry.header.journal);
                first = first.or(Some(entry.directory.follows));
                last = Some(entry.directory.oldest);
            }
            if let Some(first) = first {
                wanted = wanted.or(last);
                (head.oldest, head.durable) = (first, id.at(0));
            }
        }
        let oldest = head.oldest.max(wanted.unwrap_or(head.oldest));
        Ok(ChainHead { oldest, durable: oldest, ..head })
    }

    /// Adds the fragments of a chain to their logs, and reports new damage. Returns the chain's head with its true end.
    pub(super) async fn read_chain(
        &mut self,
        head: ChainHead,
        has_ended: bool,
    ) -> Result<ChainHead, StorageError> {
        let (mut logs, mut walked) = (std::mem::take(&mut self.logs), Vec::new());
        let mut survey = Survey::new(head, has_ended, &mut logs);
        let mut sizes = SortedMap::new();
        let last = if has_ended { head.durable.file } else { head.chain().file(u32::MAX) };
        for &id in self.data.range(head.oldest.file..=last.max(head.oldest.file)) {
            walked.extend(self.read_file(id, &head, &mut survey, &mut sizes).await?.map(|walk| (id, walk)));
        }
        survey.finish();
        let mut missing = survey.missing_files(&sizes);
        if head.lacks_files() || !(has_ended || self.plan.was_clean) {
            missing.extend(survey.missing_last_files(&self.indexed(), &sizes));
        }
        let Survey { end, mut lost, damaged, mut fingerprint, .. } = survey;
        self.logs = logs;
        // A bad sector may hide an entry after the newest entry that was found.
        let hides_end = |id: FileId| {
            let next = if id == end.file { end } else { id.at(0) };
            let hides_next = |it: &Walked| it.unreadable.contains(&next.position.into());
            let is_hidden =
                !sizes.contains_key(&id) || walked.iter().any(|it| it.0 == id && hides_next(&it.1));
            next >= end && is_hidden && !has_ended && (head.lacks_files() || !self.plan.was_clean)
        };
        let unreadable = self
            .unreadable_files(head.chain(), &|id| hides_end(id) || (lost.end.is_some() && id <= end.file))?;
        let is_unreadable = |id: FileId| unreadable.iter().any(|it| data_file_at(&it.path) == Some(id));
        let is_end_hidden = unreadable.iter().filter_map(|it| data_file_at(&it.path)).any(hides_end);
        if is_end_hidden || (missing.keys().any(|id| *id >= end.file) && !has_ended) {
            // The head lags behind the commits, so the file may have later entries of any log.
            (lost.end, lost.others) = (Some(last.end()), true);
        }
        missing.retain(|id, _| !is_unreadable(*id));
        let mut marker = LOST_FILE_NAME.to_owned();
        if !missing.is_empty() || !unreadable.is_empty() {
            fingerprint = (fingerprint | ChainHead::LACKS_FILES).min(ChainHead::LACKS_HEAD - 1);
            marker = provisional_marker(head.chain());
        }
        let is_first_reading = !has_ended && !head.lacks_files();
        let is_new_loss = lost.end.is_some() && (is_first_reading || fingerprint != head.reported);
        if is_new_loss || (damaged > 0 && !has_ended) {
            let (journal, partitions, others) =
                (self.path(JournalName::Data(end.file)), lost.partitions.len(), lost.others);
            let (journal, has_lost_entries) = (journal.display(), is_new_loss);
            tracing::error!(%journal, damaged_entries = damaged, has_lost_entries, partitions, others, "the journal is damaged");
            self.damaged += 1;
        }
        if is_new_loss {
            self.mark_logs(&head, &lost, &marker).await?;
        }
        self.note_missing(&head, missing, &unreadable).await?;
        for (id, Walked { file, .. }) in walked.iter().filter(|(id, _)| !has_ended && *id <= end.file) {
            // A short file must not get its full size, or its missing end would look like damage.
            if *id == end.file && sizes[id] >= end.position.into() && !is_unreadable(*id) {
                // Valid entries may follow an incomplete entry, and no search must find them. Old records may follow too.
                file.truncate(end.position.into()).await?;
            }
            // The previous process may have ended between a write and its flush.
            file.sync().await?;
        }
        Ok(ChainHead { durable: end, reported: fingerprint, ..head })
    }

    /// Names the missing and the unreadable files of a chain, or removes the chain's provisional markers if all its files have returned.
    async fn note_missing(
        &mut self,
        head: &ChainHead,
        missing: SortedMap<FileId, u64>,
        unreadable: &[MissingFile],
    ) -> Result<(), IoError> {
        for (key, _) in
            self.dirs().filter(|_| head.lacks_files() && missing.is_empty() && unreadable.is_empty())
        {
            let dir = self.plan.dir.join(key.to_string());
            match self.files.remove(&dir.join(provisional_marker(head.chain()))).await {
                Ok(()) => self.files.sync_dir(&dir).await?,
                Err(IoError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        for (id, size_min) in missing {
            let file = MissingFile::short(self.path(JournalName::Data(id)), size_min);
            tracing::error!(%file, "a file is missing or too short");
            self.missing.push(file);
        }
        self.missing.extend_from_slice(unreadable);
        Ok(())
    }

    /// Passes the entries of a file to the survey: from its index, and after that from the file itself. Returns the
    /// file if it had to be read.
    async fn read_file(
        &self,
        id: FileId,
        head: &ChainHead,
        survey: &mut Survey<'_>,
        sizes: &mut SortedMap<FileId, u64>,
    ) -> Result<Option<Walked>, IoError> {
        let Some(file) = open_if_present(self.files, &self.path(JournalName::Data(id))).await? else {
            return Ok(None);
        };
        let mut walk = Walk::new(file.clone(), self.journal, id).await?;
        sizes.insert(id, walk.size());
        let mut index = FileIndex::new(self.read_small(&self.path(JournalName::Index(id))).await?);
        let (mut is_sound, mut listed) = (true, id.at(0));
        for entry in index.by_ref().flatten() {
            is_sound = Some(entry.header.journal) == self.journal && entry.header.address == listed;
            if !is_sound {
                break;
            }
            listed = entry.end();
            if u64::from(listed.position) <= walk.size() {
                walk.skip_to(listed.position);
                survey.note_indexed(entry);
            }
        }
        if u64::from(listed.position) > walk.size() {
            // An index lists only durable entries, so no crash has made the file short.
            survey.note_durable(listed);
        } else if is_sound && index.is_complete {
            return Ok(None);
        }
        walk.skip_to(if head.oldest.file == id { head.oldest.position } else { 0 });
        let limit = |at: u64, promised: Address| match promised.file.cmp(&id) {
            std::cmp::Ordering::Greater => u64::MAX,
            std::cmp::Ordering::Equal => at.max(promised.position.into()) + SEARCH_BYTES,
            std::cmp::Ordering::Less => at + SEARCH_BYTES,
        };
        while let Some(entry) = walk.next(limit(walk.at(), survey.promised()), true).await {
            survey.note_entry(entry);
        }
        Ok(Some(Walked { file, unreadable: walk.into_unreadable() }))
    }

    /// Creates a marker file in each log that may have lost its newest records with some entries. A log that has later
    /// batches shows a loss by a hole, and a log whose checkpoint covers the entries doesn't need them to know its end.
    async fn mark_logs(
        &self,
        head: &ChainHead,
        lost: &LostEntries,
        marker: &str,
    ) -> Result<(), StorageError> {
        let Some(end) = lost.end else { return Ok(()) };
        let used_chain =
            |key| head.shards == 0 || owner_shard(key, head.shards) == ShardId(head.chain().shard);
        for (key, _) in self.dirs().filter(|(_, reason)| reason.is_empty()) {
            let has_later = || self.logs.get(&key).is_some_and(|log| log.has_batch_from(end));
            if !(lost.partitions.contains(&key) || (lost.others && used_chain(key))) || has_later() {
                continue;
            }
            let dir = self.plan.dir.join(key.to_string());
            match read_checkpoint(self.files, &dir, key).await {
                Ok(Some(checkpoint)) if checkpoint.covers(end) => {}
                Err(error) if !error.is_damage() => return Err(error),
                _ => {
                    self.files.create(&dir.join(marker)).await?;
                    self.files.sync_dir(&dir).await?;
                }
            }
        }
        Ok(())
    }
}

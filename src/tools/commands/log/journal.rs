//! Reads the entries of the journal that checkpoints may not cover, and the fragments of logs anywhere in the journal
//! (`docs/internals/design/journal.md`).

use super::directory::list_folder;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_log::checkpoint::{RECEIPTS_DIR_NAME, Receipt};
use ringlog_log::journal::{
    Address, ChainHead, ChainId, ENTRY_BYTES_MAX, FileId, FileIndex, FoundEntry, JournalHead, JournalName,
    JournaledLog, MANIFEST_FILE_NAMES, Manifest, Survey,
};
use ringlog_log::layout::Location;
use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// How far a file is searched after its last entry, unless entries are known to be missing. It exceeds the entries that
/// are written at a time.
const SEARCH_BYTES: u64 = 5 * ENTRY_BYTES_MAX as u64;

#[derive(Default)]
pub(super) struct Journal {
    dir: PathBuf,
    /// `None` if neither a manifest nor a head tells it.
    id: Option<u64>,
    data: SortedSet<FileId>,
    logs: SortedMap<TopicPartition, JournaledLog>,
    /// The partitions that had batches in lost entries, each with the address after these entries.
    losses: Vec<(TopicPartition, Address)>,
    /// The newest receipt of each log.
    pub(super) receipts: SortedMap<TopicPartition, Receipt>,
    /// The file that was read last.
    open: RefCell<Option<(FileId, File)>>,
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

/// Reads a range of a file. `None` if it is beyond the end or unreadable.
pub(super) fn read_at(file: &File, position: u64, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, position).ok().map(|()| bytes)
}

impl Journal {
    /// `names` are the names in the log directory.
    pub(super) fn read(dir: &Path, names: &[String], was_clean: bool) -> Self {
        let (mut journal, mut heads) =
            (Journal { dir: dir.to_owned(), ..Journal::default() }, SortedMap::new());
        for name in names.iter().filter_map(|name| JournalName::parse(name)) {
            match name {
                JournalName::Head(shard) => {
                    let bytes = std::fs::read(journal.path(name)).unwrap_or_default();
                    heads.insert(shard, JournalHead::decode(&bytes.into()));
                }
                JournalName::Data(file) => drop(journal.data.insert(file)),
                JournalName::Index(_) => {}
            }
        }
        let has_logs = names.iter().any(|name| name.parse::<TopicPartition>().is_ok());
        let manifest = journal.read_manifest(&heads, has_logs, was_clean);
        let mut logs = SortedMap::new();
        for (head, has_ended) in journal.chains(manifest.as_ref(), &heads) {
            journal.survey(head, has_ended, &mut logs);
        }
        let receipts = list_folder(&dir.join(RECEIPTS_DIR_NAME)).unwrap_or_default();
        let receipts: SortedSet<_> = receipts.iter().filter_map(|name| Receipt::parse(name)).collect();
        Journal { logs, receipts: receipts.into_iter().collect(), ..journal }
    }

    pub(super) fn path(&self, name: JournalName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// The fragments of a log that its checkpoint may not cover.
    pub(super) fn of(&self, key: TopicPartition) -> Option<&JournaledLog> {
        self.logs.get(&key)
    }

    /// The ends of the lost entries that are known to have had batches of this log.
    pub(super) fn losses_of(&self, key: TopicPartition) -> impl Iterator<Item = Address> {
        self.losses.iter().filter(move |(it, _)| *it == key).map(|(_, end)| *end)
    }

    /// The manifest of the newest run. `None` if it is lost, or no run has begun.
    fn read_manifest(
        &mut self,
        heads: &SortedMap<u16, Option<JournalHead>>,
        has_logs: bool,
        was_clean: bool,
    ) -> Option<Manifest> {
        let paths = MANIFEST_FILE_NAMES.map(|name| self.dir.join(name));
        let copies = paths.each_ref().map(|path| Manifest::decode(&std::fs::read(path).ok()?.into()));
        let (newest, heads) =
            (Manifest::newest(copies.clone().into_iter().flatten()), heads.values().flatten());
        self.id = newest.as_ref().map(|it| it.journal).or(heads.clone().next().map(|head| head.journal));
        let last_run = heads.map(|head| head.run).chain(self.data.last().map(|file| file.chain.run)).max();
        let Some(manifest) = newest.filter(|it| Some(it.run) >= last_run) else {
            if has_logs || !self.data.is_empty() {
                let what = "is damaged, missing or stale, and so is its copy; the newest records may be lost";
                self.problems.push(format!("{} {what}", paths[0].display()));
            }
            return None;
        };
        // A start that was interrupted between the two copies has written no entry.
        if was_clean || last_run == Some(manifest.run) {
            for (path, _) in paths.iter().zip(copies).filter(|(_, copy)| copy.is_none()) {
                let what = "is damaged or missing; the next start restores it from its copy";
                self.problems.push(format!("{} {what}", path.display()));
            }
        }
        Some(manifest)
    }

    /// The chains that may have uncovered entries, each with whether its end is known.
    fn chains(
        &mut self,
        manifest: Option<&Manifest>,
        heads: &SortedMap<u16, Option<JournalHead>>,
    ) -> Vec<(ChainHead, bool)> {
        let found: SortedSet<ChainId> = self.data.iter().map(|file| file.chain).collect();
        let Some(manifest) = manifest else {
            return found.into_iter().map(|chain| (self.guess_head(chain), false)).collect();
        };
        let mut chains: Vec<_> = manifest.chains.iter().map(|head| (*head, true)).collect();
        for shard in 0..manifest.shards {
            let own: Vec<_> = found.iter().filter(|it| (it.run, it.shard) == (manifest.run, shard)).collect();
            let what = match heads
                .get(&shard)
                .map(|head| head.as_ref().filter(|head| head.run == manifest.run))
            {
                Some(Some(head)) => {
                    chains.extend(head.chains.iter().map(|head| (*head, false)));
                    continue;
                }
                _ if !own.is_empty() => "is damaged, missing or stale; the next start writes it again",
                // The shard hasn't written anything in that run.
                Some(None) => continue,
                None => {
                    "is missing with all files of its journal; any partition of this shard may have lost records"
                }
            };
            self.problems.push(format!("{} {what}", self.path(JournalName::Head(shard)).display()));
            chains.extend(own.into_iter().map(|chain| (self.guess_head(*chain), false)));
        }
        chains
    }

    /// Takes the start of a chain's uncovered entries from its newest entry. The files before that entry may have been
    /// freed since it was written.
    fn guess_head(&self, chain: ChainId) -> ChainHead {
        let (mut wanted, mut found) = (None, None::<(FileId, Address)>);
        for &id in self.data.range(chain.file(0)..=chain.file(u32::MAX)).rev() {
            if found.is_some_and(|(later, oldest)| Some(oldest) <= wanted || id.next() != later) {
                break;
            }
            let (mut first, mut last) = (None, None);
            self.walk(id.at(0), chain.start(), |entry| {
                (first, last) = (first.or(Some(entry.directory.follows)), Some(entry.directory.oldest));
                chain.start()
            });
            (wanted, found) = (wanted.or(last), first.map(|first| (id, first)).or(found));
        }
        let oldest = found.map(|(_, oldest)| oldest).max(wanted).unwrap_or(chain.start());
        ChainHead { oldest, durable: oldest, ..ChainHead::empty(chain, 0) }
    }

    /// Adds the fragments of a chain to their logs, and reports its damage.
    fn survey(
        &mut self,
        head: ChainHead,
        has_ended: bool,
        logs: &mut SortedMap<TopicPartition, JournaledLog>,
    ) {
        let mut survey = Survey::new(head, has_ended, logs);
        let last = if has_ended { head.durable.file } else { head.chain().file(u32::MAX) };
        for &id in self.data.range(head.oldest.file..=last.max(head.oldest.file)) {
            if let Some(rest) = self.read_index(id, |entry| survey.note_indexed(entry)) {
                let promised = survey.promised();
                self.walk(rest.max(head.oldest), promised, |entry| {
                    survey.note_entry(entry);
                    survey.promised()
                });
            }
        }
        survey.finish();
        let Survey { lost, damaged, fingerprint, end, .. } = survey;
        let path = |address: Address| self.path(JournalName::Data(address.file)).display().to_string();
        let (last_path, lost_path) = (path(end), lost.end.map(path));
        if damaged > 0 {
            self.problems
                .push(format!("{last_path} or the files before it: wrong checksums in entries: {damaged}"));
        }
        let Some((end, path)) = lost.end.zip(lost_path) else { return };
        let what = format!("journal entries before byte {} of {path}", end.position);
        if has_ended && fingerprint == head.reported {
            self.notes.push(format!("{what} were lost by earlier damage"));
        } else {
            let others = if lost.others { "; any partition of this shard may have lost records" } else { "" };
            self.problems.push(format!("{what} are lost{others}"));
            self.losses.extend(lost.partitions.into_iter().map(|key| (key, end)));
        }
    }

    /// Calls `each` with the entries that the index of a file lists. Returns where further entries may be. A crash
    /// leaves indexes missing or incomplete, so that isn't damage.
    fn read_index(&self, id: FileId, mut each: impl FnMut(FoundEntry)) -> Option<Address> {
        let size = self.path(JournalName::Data(id)).metadata().map_or(0, |metadata| metadata.len());
        let bytes = std::fs::read(self.path(JournalName::Index(id))).unwrap_or_default();
        let (mut index, mut next) = (FileIndex::new(Bytes::from(bytes)), id.at(0));
        for entry in index.by_ref().flatten() {
            if (Some(entry.header.journal), entry.header.address) != (self.id, next)
                || u64::from(entry.end().position) > size
            {
                return Some(next);
            }
            next = entry.end();
            each(entry);
        }
        (!index.is_complete).then_some(next)
    }

    /// Calls `each` with the entries of a file from an address on. The search goes on beyond `promised`, and `each`
    /// returns the new value of that address.
    fn walk(&self, mut at: Address, mut promised: Address, mut each: impl FnMut(FoundEntry) -> Address) {
        let Ok(file) = File::open(self.path(JournalName::Data(at.file))) else { return };
        let (size, mut last_end) = (file.metadata().map_or(0, |it| it.len()).min(u32::MAX.into()), at);
        while u64::from(at.position) < size {
            let known = last_end.max(promised);
            if known.file == at.file && u64::from(at.position.saturating_sub(known.position)) > SEARCH_BYTES {
                break;
            }
            // Bytes that can't be read are skipped like damaged ones. The survey notices what is missing.
            let read = |len| read_at(&file, at.position.into(), len);
            let claimed = read(BLOCK_BYTES).and_then(|block| FoundEntry::peek(&block));
            let own =
                claimed.filter(|(it, ..)| it.address == at && self.id.is_none_or(|id| id == it.journal));
            match own.and_then(|(.., len)| FoundEntry::decode(&read(len)?)) {
                Some(entry) => (at, last_end, promised) = (entry.end(), entry.end(), each(entry)),
                None => at = at.plus(BLOCK_BYTES),
            }
        }
    }

    /// Reads a fragment, without checking its CRC.
    pub(super) fn read_fragment(&self, Location { address, len, .. }: Location) -> io::Result<Vec<u8>> {
        let file = match self.open.take() {
            Some((id, file)) if id == address.file => file,
            _ => File::open(self.path(JournalName::Data(address.file)))?,
        };
        let mut bytes = vec![0; len as usize];
        let read = file.read_exact_at(&mut bytes, address.position.into());
        self.open.replace(Some((address.file, file)));
        read.map(|()| bytes)
    }
}

//! Reads the journals of all shards (`docs/adr/0042-journal-chain.md`).

use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_log::journal::{
    ChainName, FoundEntry, JournalHead, JournalName, JournaledLog, LostEntries, Survey, decode_index,
    decode_summaries,
};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// How far a file is searched after its last entry, unless entries are known to be missing.
const SEARCH_BYTES: u64 = 8 << 20;

pub(super) struct Journals(Vec<Journal>);

/// The journal of one shard.
pub(super) struct Journal {
    dir: PathBuf,
    shard: u16,
    pub(super) id: u64,
    survey: Survey,
    /// The file that was read last, with its number.
    open: RefCell<Option<(u64, File)>>,
}

impl Journals {
    /// `names` are the sorted names in the log directory. Damage is added to `problems`.
    pub(super) fn read(dir: &Path, names: &[String], problems: &mut Vec<String>) -> Result<Self, String> {
        let names: Vec<JournalName> = names.iter().filter_map(|name| JournalName::parse(name)).collect();
        let mut journals = Vec::new();
        for shard in names.iter().map(|name| name.shard()).collect::<BTreeSet<_>>() {
            journals.extend(Journal::read(dir, shard, &names, problems)?);
        }
        Ok(Journals(journals))
    }

    /// What the journals have of a log.
    pub(super) fn of(&self, key: TopicPartition) -> impl Iterator<Item = (&Journal, &JournaledLog)> {
        self.0.iter().filter_map(move |journal| Some((journal, journal.survey.logs.get(&key)?)))
    }

    /// Whether journal entries with batches of this log are known to be lost.
    pub(super) fn have_lost(&self, key: TopicPartition) -> bool {
        self.0.iter().any(|journal| journal.survey.lost.partitions.contains(&key))
    }
}

impl Journal {
    fn read(
        dir: &Path,
        shard: u16,
        names: &[JournalName],
        problems: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        let head_path = dir.join(JournalName::Head(shard).to_string());
        let head_size = head_path.metadata().map_or(0, |metadata| metadata.len());
        if head_size > BLOCK_BYTES as u64 {
            let path = head_path.display();
            return Err(format!(
                "{path} has the format of an earlier build; start and stop the broker to convert it"
            ));
        }
        let head = std::fs::read(&head_path).ok().and_then(|bytes| JournalHead::decode(&bytes.into()));
        let data = names.iter().filter_map(|name| match name {
            JournalName::Data(owner, name) if *owner == shard => Some(*name),
            _ => None,
        });
        let Some(id) = head.map(|head| head.journal).or(data.clone().next().map(|name| name.journal)) else {
            return Ok(None);
        };
        let numbers: Vec<u64> = data.filter(|name| name.journal == id).map(|name| name.number).collect();
        let mut journal =
            Journal { dir: dir.to_owned(), shard, id, survey: Survey::default(), open: RefCell::default() };
        let head = match head {
            Some(head) => head,
            None => {
                problems.push(format!(
                    "{} is damaged or missing; the next start writes it again",
                    head_path.display()
                ));
                let any = JournalHead { reported: u64::MAX, ..JournalHead::default() };
                let survey = journal.survey(any, &numbers, SEARCH_BYTES)?;
                let oldest = survey.files.first().map_or(survey.end, |first| first.start);
                JournalHead { journal: id, oldest, ..JournalHead::default() }
            }
        };
        journal.survey = journal.survey(head, &numbers, SEARCH_BYTES)?;
        if journal.survey.lost != LostEntries::default() {
            journal.survey = journal.survey(head, &numbers, u64::MAX)?;
        }
        let Survey { lost, damaged, .. } = &journal.survey;
        if lost.bytes > 0 {
            let others = if lost.others {
                "; any partition of this shard may have lost its newest records"
            } else {
                ""
            };
            problems.push(format!(
                "{}: {} bytes of entries are lost{others}",
                head_path.display(),
                lost.bytes
            ));
        }
        if *damaged > 0 {
            problems.push(format!("{}: wrong checksums in entries: {damaged}", head_path.display()));
        }
        let summaries = std::fs::read(journal.path(JournalName::Summaries(shard))).unwrap_or_default();
        for (key, summary) in decode_summaries(id, &Bytes::from(summaries)).unwrap_or_default() {
            journal.survey.logs.entry(key).or_default().summary = Some(summary);
        }
        Ok(Some(journal))
    }

    fn path(&self, name: JournalName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    fn data_path(&self, number: u64) -> PathBuf {
        self.path(JournalName::Data(self.shard, ChainName { journal: self.id, number }))
    }

    fn survey(&self, head: JournalHead, numbers: &[u64], search_bytes: u64) -> Result<Survey, String> {
        let mut survey = Survey::new(head);
        for &number in numbers {
            let entries = self.entries(number, search_bytes);
            let entries =
                entries.map_err(|error| format!("{}: {error}", self.data_path(number).display()))?;
            entries.into_iter().for_each(|entry| survey.note_entry(entry));
        }
        survey.finish();
        Ok(survey)
    }

    /// The entries of a file, from its index or else from the file itself.
    fn entries(&self, number: u64, search_bytes: u64) -> io::Result<Vec<FoundEntry>> {
        let file = File::open(self.data_path(number))?;
        let size = file.metadata()?.len();
        let is_here = |it: &FoundEntry| {
            (it.header.journal, it.header.file) == (self.id, number) && it.position + it.size <= size
        };
        let index =
            std::fs::read(self.path(JournalName::Index(self.shard, ChainName { journal: self.id, number })));
        if let Some(entries) =
            index.ok().and_then(|index| decode_index(&index)).filter(|all| all.iter().all(is_here))
        {
            return Ok(entries);
        }
        let (mut entries, mut position, mut last_end) = (Vec::new(), 0, 0);
        while position < size && position - last_end < search_bytes {
            // Bytes that can't be read are skipped like damaged ones. The survey notices what is missing.
            let read = |len: usize| {
                let mut bytes = vec![0; len];
                file.read_exact_at(&mut bytes, position).ok().map(|()| bytes)
            };
            let claimed = read(BLOCK_BYTES).and_then(|block| FoundEntry::peek(&block));
            let own = claimed.filter(|(header, _)| (header.journal, header.file) == (self.id, number));
            match own.and_then(|(_, len)| FoundEntry::decode(&read(len)?, position)) {
                Some(entry) => {
                    position += entry.size;
                    last_end = position;
                    entries.push(entry);
                }
                None => position += BLOCK_BYTES as u64,
            }
        }
        Ok(entries)
    }

    /// Reads bytes of an entry.
    pub(super) fn read_at(&self, into: &mut [u8], address: u64) -> io::Result<()> {
        let spans = &self.survey.files;
        let span =
            spans.get(spans.partition_point(|span| span.end <= address)).filter(|span| span.start <= address);
        let span = span.ok_or(io::ErrorKind::NotFound)?;
        let file = match self.open.take() {
            Some((number, file)) if number == span.number => file,
            _ => File::open(self.data_path(span.number))?,
        };
        file.read_exact_at(into, address - span.start)?;
        self.open.replace(Some((span.number, file)));
        Ok(())
    }
}

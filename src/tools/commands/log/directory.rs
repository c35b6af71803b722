//! The data directory of a stopped broker.

use super::journal::Journal;
use super::partition::{Each, LogFacts, LogReader};
use bytes::Bytes;
use ringlog_base::{NodeId, Offset, Order, SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_quorum::{LogContent, read_copies};
use ringlog_wire::{DecodeError, Reader};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::{fmt, io};

const IDENTITY_FILES: [&str; 2] = ["ringlog.toml", "ringlog.toml.copy"];
/// The `format` in the identity files that this command can read.
const FORMAT: i64 = 3;
const METADATA_FILES: [&str; 2] = ["metadata.journal", "metadata.journal.copy"];

/// A log, and the name of its topic.
#[derive(Clone, Debug)]
pub(super) struct NamedLog {
    /// The topic's ID if its name is unknown.
    pub(super) topic: String,
    pub(super) key: TopicPartition,
}

impl fmt::Display for NamedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.key.partition)
    }
}

pub(super) struct DataDir {
    log_dir: PathBuf,
    pub(super) was_clean: bool,
    logs: Vec<NamedLog>,
    journal: Journal,
    /// The damage that was found so far.
    pub(super) problems: Vec<String>,
    /// What the user should know, although it isn't damage.
    pub(super) notes: Vec<String>,
}

/// The names in a folder, sorted.
pub(super) fn list_folder(path: &Path) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.order();
    Ok(names)
}

/// Fails if a broker uses the directory. The lock isn't kept, because it would keep the broker from starting.
pub(super) fn refuse_running(path: &Path) -> Result<(), String> {
    match File::open(path.join("lock")).map(|lock| lock.try_lock_shared()) {
        Ok(Err(TryLockError::WouldBlock)) => Err(format!(
            "a broker uses {}, and changes its files; stop it first, or read the records with `ringlog consume`",
            path.display()
        )),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(format!("{}: {error}", path.display())),
        _ => Ok(()),
    }
}

/// The node's ID, and the format of its directory.
fn read_identity(path: &Path) -> Result<(NodeId, i64), String> {
    let read = |name: &str| {
        let identity: toml::Table = std::fs::read_to_string(path.join(name)).ok()?.parse().ok()?;
        let number = |key: &str| identity.get(key)?.as_integer();
        Some((NodeId(number("node_id")?.try_into().ok()?), number("format")?))
    };
    IDENTITY_FILES.into_iter().find_map(read).ok_or_else(|| {
        format!(
            "{} has no readable {}; name a broker's data directory with --data-dir",
            path.display(),
            IDENTITY_FILES[0]
        )
    })
}

/// The metadata in a data directory; `None` if the node keeps none. Damage is added to `problems`.
fn read_metadata(path: &Path, node: NodeId, problems: &mut Vec<String>) -> Option<ClusterState> {
    let paths = METADATA_FILES.map(|name| path.join(name));
    if !paths.iter().any(|path| path.exists()) {
        return None;
    }
    let files = paths.each_ref().map(|path| Bytes::from(std::fs::read(path).unwrap_or_default()));
    let failed = |why: &dyn fmt::Display| format!("{}: {why}", paths[0].display());
    let merged = read_copies(&files, node).map_err(|error| problems.push(failed(&error))).ok()?;
    // The copies differ if a crash came between their writes, so each is judged by itself.
    for (path, file) in paths.iter().zip(&files).filter(|(path, _)| path.exists()) {
        if !ringlog_quorum::read_log(file, node).is_ok_and(|log| log.damage.is_none()) {
            let remedy =
                if merged.log.damage.is_none() { "; the next start restores it from its copy" } else { "" };
            problems.push(format!("{} is damaged{remedy}", path.display()));
        }
    }
    replay(&merged.log).map_err(|error| problems.push(failed(&error))).ok()
}

/// Applies all entries. Those that aren't known to be committed may name topics that have logs already.
fn replay(log: &LogContent) -> Result<ClusterState, DecodeError> {
    let snapshot = log.snapshot.as_ref().map(|snapshot| ClusterState::decode(snapshot.data.clone()));
    let mut state = snapshot.transpose()?.unwrap_or_default();
    for entry in log.entries.iter().filter(|entry| entry.members.is_none() && !entry.data.is_empty()) {
        let mut reader = Reader::new(entry.data.clone());
        for _ in 0..reader.array_len(true)?.ok_or(DecodeError::Length)? {
            state.apply(&MetadataRecord::decode(&mut reader)?);
        }
    }
    Ok(state)
}

impl DataDir {
    /// `names_from` is another data directory whose metadata has the names of the topics.
    pub(super) fn open(path: &Path, names_from: Option<&Path>) -> Result<Self, String> {
        refuse_running(path)?;
        let ((node, format), log_dir) = (read_identity(path)?, path.join("log"));
        if format != FORMAT {
            return Err(format!(
                "{} has format {format}; read it with the program that wrote it",
                path.display()
            ));
        }
        let names = match list_folder(&log_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| format!("{}: {error}", log_dir.display()))?,
        };
        let was_clean = path.join("clean-shutdown").exists() && !path.join("running").exists();
        let mut journal = Journal::read(&log_dir, &names, was_clean);
        let (mut problems, mut notes) =
            (std::mem::take(&mut journal.problems), std::mem::take(&mut journal.notes));
        let own = read_metadata(path, node, &mut problems);
        let mut keys: SortedSet<TopicPartition> = names.iter().filter_map(|name| name.parse().ok()).collect();
        // A crash may come before the folder of a new partition is created, but not after its first record.
        for (topic, partition, entry) in own.iter().flat_map(ClusterState::partitions) {
            let key = TopicPartition { topic: topic.id, partition };
            if entry.isr.contains(&node) && (was_clean || journal.of(key).is_some()) {
                keys.insert(key);
            }
        }
        let metadata = match names_from {
            // That node may be running, so what looks like damage there isn't reported.
            Some(other) => read_metadata(other, read_identity(other)?.0, &mut Vec::new()),
            None => own,
        };
        if metadata.is_none() && !keys.is_empty() {
            notes.push(
                "topics are shown by ID; --names-from takes their names from a coordinator's data directory"
                    .to_owned(),
            );
        }
        let named = |key: TopicPartition| {
            let topic = metadata.as_ref().and_then(|metadata| metadata.topic_by_id(key.topic));
            NamedLog {
                topic: topic.map_or_else(|| key.topic.to_string(), |topic| topic.name.to_string()),
                key,
            }
        };
        let mut logs: Vec<NamedLog> = keys.into_iter().map(named).collect();
        logs.order_by(|a, b| (&a.topic, a.key.partition).cmp(&(&b.topic, b.key.partition)));
        Ok(DataDir { log_dir, was_clean, logs, journal, problems, notes })
    }

    /// The logs of a topic, which is given by name or ID, or all logs.
    pub(super) fn select(
        &self,
        topic: Option<&str>,
        partition: Option<i32>,
    ) -> Result<Vec<NamedLog>, String> {
        let Some(topic) = topic else { return Ok(self.logs.clone()) };
        let is_chosen = |log: &&NamedLog| {
            (log.topic == topic || topic.parse() == Ok(log.key.topic))
                && partition.is_none_or(|partition| log.key.partition.0 == partition)
        };
        let logs: Vec<NamedLog> = self.logs.iter().filter(is_chosen).cloned().collect();
        if logs.is_empty() {
            let what = partition.map_or_else(|| topic.to_owned(), |partition| format!("{topic}-{partition}"));
            return Err(format!("this broker has no log of {what}; `ringlog log list` shows its logs"));
        }
        Ok(logs)
    }

    fn reader(&self, log: &NamedLog) -> LogReader<'_> {
        LogReader::new(self.log_dir.join(log.key.to_string()), log.key, &self.journal)
    }

    pub(super) fn log_start(&self, log: &NamedLog) -> Offset {
        self.reader(log).log_start()
    }

    /// Reads a log as `LogReader::read` does, and keeps what is wrong with it.
    pub(super) fn read(&mut self, log: &NamedLog, from: Offset, each: Each<'_>) -> LogFacts {
        let facts = self.reader(log).read(from, each);
        self.problems.extend(facts.problems.iter().map(|problem| format!("{log}: {problem}")));
        self.notes.extend(facts.notes.iter().map(|note| format!("{log}: {note}")));
        facts
    }
}

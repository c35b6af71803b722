//! The data directory of a stopped broker, or its several log directories.

use super::journal::Journal;
use super::partition::{Each, LogFacts, LogReader};
use bytes::Bytes;
use ringlog_base::shared_names::{DIRECTORY_FORMAT, IDENTITY_FILES, MEMBERSHIP_FILES, METADATA_FILES};
use ringlog_base::{NodeId, Offset, Order, SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_log::dirs::{MOVES_DIR_NAME, MoveEntry, MoveStage};
use ringlog_quorum::{LogContent, read_copies};
use ringlog_wire::{DecodeError, Reader};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// A log, and the name of its topic.
#[derive(Clone, Debug)]
pub(super) struct NamedLog {
    /// The topic's ID if its name is unknown.
    pub(super) topic: String,
    pub(super) key: TopicPartition,
    /// The index in `DataDir::disks`.
    disk: usize,
}

impl fmt::Display for NamedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.key.partition)
    }
}

/// One log directory.
struct Disk {
    log_dir: PathBuf,
    node: NodeId,
    was_clean: bool,
    logs: SortedSet<TopicPartition>,
    /// The logs whose move to another directory is committed. What remains of them here is void.
    left: SortedSet<TopicPartition>,
    journal: Journal,
    metadata: Option<ClusterState>,
}

pub(super) struct DataDir {
    disks: Vec<Disk>,
    logs: Vec<NamedLog>,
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

impl Disk {
    fn open(path: &Path, problems: &mut Vec<String>, notes: &mut Vec<String>) -> Result<Self, String> {
        let ((node, format), log_dir) = (read_identity(path)?, path.join("log"));
        if format != i64::from(DIRECTORY_FORMAT) {
            return Err(format!(
                "{} has format {format}; read it with the program that wrote it",
                path.display()
            ));
        }
        let list = |folder: &Path| match list_folder(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| format!("{}: {error}", folder.display())),
        };
        let (names, moves) = (list(&log_dir)?, list(&log_dir.join(MOVES_DIR_NAME))?);
        let was_clean = path.join("clean-shutdown").exists() && !path.join("running").exists();
        let mut journal = Journal::read(&log_dir, &names, was_clean);
        problems.append(&mut journal.problems);
        notes.append(&mut journal.notes);
        let moves = moves.iter().filter_map(|name| MoveEntry::parse(name));
        let left: SortedSet<_> = moves.filter(|it| it.stage == MoveStage::Left).map(|it| it.key).collect();
        let logs =
            names.iter().filter_map(|name| name.parse().ok()).filter(|key| !left.contains(key)).collect();
        Ok(Disk {
            log_dir,
            node,
            was_clean,
            logs,
            left,
            journal,
            metadata: read_metadata(path, node, problems),
        })
    }
}

/// Finds the in-sync replicas that have no folder on any disk. Returns each with the index of the disk that its error names.
fn missing_logs(disks: &[Disk], metadata: &ClusterState) -> Vec<(TopicPartition, usize)> {
    let missing = metadata.partitions().filter_map(|(topic, partition, entry)| {
        let key = TopicPartition { topic: topic.id, partition };
        let is_there = disks.iter().any(|it| it.logs.contains(&key) || it.left.contains(&key));
        // A crash may come before the folder of a new partition is created, but not after its first record.
        let disk = disks.iter().position(|it| it.journal.of(key).is_some());
        let disk = disk.or(disks.iter().all(|it| it.was_clean).then_some(0))?;
        (!is_there && entry.isr.contains(&disks[disk].node)).then_some((key, disk))
    });
    missing.collect()
}

impl DataDir {
    /// `paths` are log directories of one broker. `names_from` is another broker's, whose metadata has the names of the topics.
    pub(super) fn open(paths: &[PathBuf], names_from: Option<&Path>) -> Result<Self, String> {
        let (mut disks, mut problems, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        for path in paths {
            refuse_running(path)?;
            match Disk::open(path, &mut problems, &mut notes) {
                Ok(disk) => disks.push(disk),
                Err(problem) if paths.len() > 1 => problems.push(problem),
                Err(problem) => return Err(problem),
            }
        }
        let is_one_of_several = matches!(paths, [only] if only.join(MEMBERSHIP_FILES[0]).exists());
        if is_one_of_several {
            notes.push(
                "this is one of several log directories; --config with the broker's file reads them all"
                    .to_owned(),
            );
        }
        let own = disks.iter_mut().filter_map(|disk| disk.metadata.take()).max_by_key(ClusterState::applied);
        let mut keys: Vec<(TopicPartition, usize)> = Vec::new();
        for (index, disk) in disks.iter().enumerate() {
            keys.extend(disk.logs.iter().map(|key| (*key, index)));
            let unread = disk.left.iter().filter(|key| !disks.iter().any(|it| it.logs.contains(key)));
            notes.extend(unread.map(|key| {
                format!("{key} isn't read: it is moving to another directory, which the next start finishes")
            }));
        }
        if !is_one_of_several && disks.len() == paths.len() {
            keys.extend(own.iter().flat_map(|metadata| missing_logs(&disks, metadata)));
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
        let named = |(key, disk): (TopicPartition, usize)| {
            let topic = metadata.as_ref().and_then(|metadata| metadata.topic_by_id(key.topic));
            NamedLog {
                topic: topic.map_or_else(|| key.topic.to_string(), |topic| topic.name.to_string()),
                key,
                disk,
            }
        };
        let mut logs: Vec<NamedLog> = keys.into_iter().map(named).collect();
        logs.order_by(|a, b| (&a.topic, a.key.partition).cmp(&(&b.topic, b.key.partition)));
        Ok(DataDir { disks, logs, problems, notes })
    }

    pub(super) fn was_clean(&self) -> bool {
        self.disks.iter().all(|disk| disk.was_clean)
    }

    /// The folder of a log. It begins at the log directory unless there are several.
    pub(super) fn folder(&self, log: &NamedLog) -> String {
        let parent = if self.disks.len() > 1 { &self.disks[log.disk].log_dir } else { Path::new("log") };
        format!("{}/{}", parent.display(), log.key)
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
        let disk = &self.disks[log.disk];
        LogReader::new(disk.log_dir.join(log.key.to_string()), log.key, &disk.journal)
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

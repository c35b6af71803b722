//! The state of a node's log directories. All shards share it, and any thread can read it.

#![expect(
    clippy::disallowed_types,
    reason = "only AlterReplicaLogDirs, and a replica that comes, moves or goes, take a lock"
)]

use super::counter::{Counter, Gauge};
use super::families::{
    LOG_DIR_BUSY, LOG_DIR_FREE, LOG_DIR_MOVED, LOG_DIR_MOVES, LOG_DIR_READ, LOG_DIR_REPLICAS, LOG_DIR_SIZE,
    LOG_DIR_UP, LOG_DIR_WRITTEN,
};
use super::table::Decimal;
use super::text::MetricsText;
use ringlog_base::{ShardId, SharedRate, SortedMap, TopicId};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// At most this many directories are remembered for replicas that the broker doesn't have yet.
const WISHES_MAX: usize = 10_000;

/// One of several directories that doesn't answer for this long during the start is offline.
pub const START_PATIENCE: Duration = Duration::from_secs(10);

/// Why such a directory is offline.
#[must_use]
pub fn silent_at_start() -> String {
    format!("it hasn't answered within {START_PATIENCE:?}")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DirState {
    #[default]
    Online,
    /// Writes don't end. The directory is used again when they do.
    Hung,
    /// The directory has failed, or couldn't be used at the start. It isn't used before the next start.
    Offline,
}

impl DirState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DirState::Online => "online",
            DirState::Hung => "hung",
            DirState::Offline => "offline",
        }
    }
}

/// One shard's use of one directory. Only that shard changes it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct DirShare {
    pub replicas: Gauge,
    pub record_bytes: Gauge,
    pub unsorted_bytes: Gauge,
    pub dead_bytes: Gauge,
    pub spare_bytes: Gauge,
    /// The highest dirty ratio of a compacted log in millionths, and the number of logs that can't be compacted.
    pub dirty_millionths: Gauge,
    pub uncompactable: Gauge,
    /// 1 while the shard compacts a log.
    pub compactions: Gauge,
    /// 1 while the shard's writes hang.
    pub hangs: Gauge,
    /// The load of all shards, as this shard has last seen it.
    pub busy_percent: Gauge,
    pub written_bytes_per_second: Gauge,
    pub read_bytes_per_second: Gauge,
    /// The replicas that are moving to the directory, and the bytes that moves have written to it.
    pub moves: Gauge,
    pub moved_bytes: Counter,
}

/// One entry of `log.dirs`.
#[derive(Debug)]
pub struct LogDir {
    path: String,
    failure: OnceLock<String>,
    total_bytes: AtomicI64,
    usable_bytes: AtomicI64,
    shares: Box<[DirShare]>,
}

impl LogDir {
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Takes the directory offline for all shards. The first reason is kept.
    pub fn fail(&self, why: String) {
        let _ = self.failure.set(why);
    }

    /// Why the directory is offline, if it is.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    #[must_use]
    pub fn state(&self) -> DirState {
        match self.failure() {
            Some(_) => DirState::Offline,
            None if self.sum(|it| it.hangs.get()) > 0 => DirState::Hung,
            None => DirState::Online,
        }
    }

    /// Total and usable bytes of the file system. Both are -1 if they are unknown, or the directory is offline.
    #[must_use]
    pub fn space(&self) -> (i64, i64) {
        match self.failure() {
            Some(_) => (-1, -1),
            None => (self.total_bytes.load(Ordering::Relaxed), self.usable_bytes.load(Ordering::Relaxed)),
        }
    }

    pub fn set_space(&self, total_bytes: i64, usable_bytes: i64) {
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.usable_bytes.store(usable_bytes, Ordering::Relaxed);
    }

    #[must_use]
    pub fn share(&self, shard: ShardId) -> &DirShare {
        &self.shares[usize::from(shard.0)]
    }

    pub fn sum(&self, value: fn(&DirShare) -> u64) -> u64 {
        self.shares.iter().map(value).sum()
    }

    pub fn max(&self, value: fn(&DirShare) -> u64) -> u64 {
        self.shares.iter().map(value).max().unwrap_or(0)
    }
}

/// Whether a node lacks a directory that it has once used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    None,
    /// An earlier start has found it removed from `log.dirs`.
    Old,
    /// The last start may have used it.
    Recent,
}

/// The log directories of a node. Those that were usable at the start come first.
#[derive(Debug)]
pub struct LogDirs {
    dirs: Box<[LogDir]>,
    absence: Absence,
    /// The directories that AlterReplicaLogDirs has named for replicas that the broker doesn't have yet. The owner of a
    /// partition is unknown before its topic exists, so no shard can keep these.
    wishes: Mutex<SortedMap<(String, i32), usize>>,
    /// The number of each topic's replicas in each directory. A shard may have only one of them, so no shard can count them.
    topic_replicas: Mutex<SortedMap<TopicId, Vec<u64>>>,
    /// The operator's limit on the moves of all shards.
    move_rate: SharedRate,
}

impl LogDirs {
    #[must_use]
    pub fn new(paths: &[String], shards: u16, absence: Absence) -> Arc<Self> {
        let dir = |path: &String| LogDir {
            path: path.clone(),
            failure: OnceLock::new(),
            total_bytes: AtomicI64::new(-1),
            usable_bytes: AtomicI64::new(-1),
            shares: (0..shards).map(|_| DirShare::default()).collect(),
        };
        let (wishes, topic_replicas, move_rate) = Default::default();
        Arc::new(LogDirs {
            dirs: paths.iter().map(dir).collect(),
            absence,
            wishes,
            topic_replicas,
            move_rate,
        })
    }

    #[must_use]
    pub fn all(&self) -> &[LogDir] {
        &self.dirs
    }

    #[must_use]
    pub fn are_several(&self) -> bool {
        self.dirs.len() > 1
    }

    /// Whether a log that no directory has may be in a directory that the node can't see.
    #[must_use]
    pub fn may_lack_logs(&self) -> bool {
        self.absence != Absence::None || self.is_any_offline()
    }

    /// Whether a directory that the node can't see may have been used without the others, which then don't know of its logs.
    #[must_use]
    pub fn may_be_outdated(&self) -> bool {
        self.absence == Absence::Recent || self.is_any_offline()
    }

    #[must_use]
    pub fn is_any_offline(&self) -> bool {
        self.dirs.iter().any(|dir| dir.failure().is_some())
    }

    /// The index of the directory with exactly this path.
    #[must_use]
    pub fn find(&self, path: &str) -> Option<usize> {
        self.dirs.iter().position(|dir| dir.path == path)
    }

    /// One shard's shares of the directories that aren't offline.
    pub fn shares_of(&self, shard: ShardId) -> impl Iterator<Item = &DirShare> {
        self.dirs.iter().filter(|dir| dir.failure().is_none()).map(move |dir| dir.share(shard))
    }

    /// The space of the directory with the smallest free share, which is the first to fill up.
    #[must_use]
    pub fn fullest_space(&self) -> (i64, i64) {
        let known = self.dirs.iter().map(LogDir::space).filter(|(total, _)| *total > 0);
        known
            .min_by_key(|&(total, free)| i128::from(free) * 1_000_000 / i128::from(total))
            .unwrap_or((-1, -1))
    }

    #[must_use]
    pub fn move_rate(&self) -> &SharedRate {
        &self.move_rate
    }

    /// Lets `change` read and change the number of a topic's replicas in each directory. Other shards wait meanwhile, so
    /// that shards which place a new topic at the same time see each other's choices.
    pub fn with_topic_replicas(&self, topic: TopicId, change: impl FnOnce(&mut [u64])) {
        let mut topics = self.topic_replicas.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = topics.remove(&topic).unwrap_or_else(|| vec![0; self.dirs.len()]);
        change(&mut counts);
        if counts.iter().any(|count| *count > 0) {
            topics.insert(topic, counts);
        }
    }

    pub fn add_wish(&self, topic: &str, partition: i32, dir: usize) {
        let mut wishes = self.wishes.lock().unwrap_or_else(PoisonError::into_inner);
        if wishes.len() >= WISHES_MAX {
            wishes.pop_first();
        }
        wishes.insert((topic.to_owned(), partition), dir);
    }

    #[must_use]
    pub fn take_wish(&self, topic: &str, partition: i32) -> Option<usize> {
        self.wishes.lock().unwrap_or_else(PoisonError::into_inner).remove(&(topic.to_owned(), partition))
    }

    pub(super) fn write(&self, text: &mut MetricsText) {
        let mut write = |family, decimals, value: fn(&LogDir) -> u64| {
            let mut samples = text.family(family);
            for dir in &self.dirs {
                samples.sample(&[("dir", &dir.path)], Decimal { digits: value(dir).into(), decimals });
            }
        };
        write(LOG_DIR_UP, 0, |dir| (dir.state() == DirState::Online).into());
        write(LOG_DIR_SIZE, 0, |dir| dir.space().0.max(0).unsigned_abs());
        write(LOG_DIR_FREE, 0, |dir| dir.space().1.max(0).unsigned_abs());
        write(LOG_DIR_REPLICAS, 0, |dir| dir.sum(|it| it.replicas.get()));
        write(LOG_DIR_BUSY, 2, |dir| dir.max(|it| it.busy_percent.get()));
        write(LOG_DIR_WRITTEN, 0, |dir| dir.max(|it| it.written_bytes_per_second.get()));
        write(LOG_DIR_READ, 0, |dir| dir.max(|it| it.read_bytes_per_second.get()));
        write(LOG_DIR_MOVES, 0, |dir| dir.sum(|it| it.moves.get()));
        write(LOG_DIR_MOVED, 0, |dir| dir.sum(|it| it.moved_bytes.get()));
    }
}

//! Which directory has which of a shard's logs.

use ringlog_base::{PartitionMap, ShardId, SortedMap, SortedSet, TopicPartition};
use ringlog_log::dirs::{Candidate, Leftover, choose_dir};
use ringlog_metrics::dirs::{DirState, LogDirs};
use std::cell::RefCell;
use std::sync::Arc;

pub(super) struct Homes {
    dirs: Arc<LogDirs>,
    shard: ShardId,
    homes: RefCell<PartitionMap<usize>>,
    /// The logs that a failed move has taken offline until the next start.
    abandoned: RefCell<SortedSet<TopicPartition>>,
    /// What is left of the moves whose other directory is missing. It has to go before the log is created again.
    remnants: RefCell<SortedMap<TopicPartition, Vec<(usize, Leftover)>>>,
}

impl Homes {
    pub(super) fn new(dirs: Arc<LogDirs>, shard: ShardId) -> Self {
        let (homes, abandoned, remnants) = Default::default();
        Homes { dirs, shard, homes, abandoned, remnants }
    }

    pub(super) fn get(&self, key: TopicPartition) -> Option<usize> {
        self.homes.borrow().get(&key).copied()
    }

    pub(super) fn set(&self, key: TopicPartition, home: Option<usize>) {
        self.dirs.with_topic_replicas(key.topic, |of_topic| self.set_and_count(key, home, of_topic));
    }

    fn set_and_count(&self, key: TopicPartition, home: Option<usize>, of_topic: &mut [u64]) {
        let mut homes = self.homes.borrow_mut();
        let before = match home {
            Some(dir) => homes.insert(key, dir),
            None => homes.remove(&key),
        };
        for (dir, change) in before.map(|dir| (dir, -1)).into_iter().chain(home.map(|dir| (dir, 1))) {
            let count = &self.dirs.all()[dir].share(self.shard).replicas;
            count.set_signed(count.get().cast_signed() + change);
            of_topic[dir] = of_topic[dir].saturating_add_signed(change);
        }
    }

    pub(super) fn abandon(&self, key: TopicPartition) {
        self.abandoned.borrow_mut().insert(key);
    }

    pub(super) fn is_abandoned(&self, key: TopicPartition) -> bool {
        self.abandoned.borrow().contains(&key)
    }

    pub(super) fn add_remnant(&self, key: TopicPartition, dir: usize, leftover: Leftover) {
        self.remnants.borrow_mut().entry(key).or_default().push((dir, leftover));
    }

    pub(super) fn with_remnants(&self) -> Vec<TopicPartition> {
        self.remnants.borrow().keys().copied().collect()
    }

    pub(super) fn take_remnants(&self, key: TopicPartition) -> Vec<(usize, Leftover)> {
        self.remnants.borrow_mut().remove(&key).unwrap_or_default()
    }

    /// Gives the logs a home that have none, among the directories `usable`.
    pub(super) fn place(
        &self,
        keys: &[TopicPartition],
        usable: &[usize],
        is_cordoned: &dyn Fn(&str) -> bool,
    ) {
        let candidate = |index: usize, topic_replicas: u64| {
            let dir = &self.dirs.all()[index];
            let (total, free) = dir.space();
            Candidate {
                total_bytes: total.max(0).unsigned_abs(),
                free_bytes: free.max(0).unsigned_abs(),
                busy_percent: dir.max(|it| it.busy_percent.get()),
                replicas: dir.sum(|it| it.replicas.get()),
                topic_replicas,
                is_hung: dir.state() != DirState::Online,
                is_cordoned: is_cordoned(dir.path()),
            }
        };
        for &key in keys.iter().filter(|key| self.get(**key).is_none()) {
            self.dirs.with_topic_replicas(key.topic, |of_topic| {
                let candidates: Vec<_> = usable.iter().map(|&dir| candidate(dir, of_topic[dir])).collect();
                self.set_and_count(key, choose_dir(&candidates).map(|nth| usable[nth]), of_topic);
            });
        }
    }
}

//! Remembers which logs this shard has created. After a crash, that tells a log which is gone from a log which the
//! broker hadn't created yet (`docs/adr/0029-incomplete-logs.md`).
//!
//! Each shard has a folder of empty files, which can't be torn. A file with the name of a partition is a mark: this
//! shard's logs of that topic, up to that index, may have records. The file `complete` says that no mark is lacking.
//! Without it, as on a new disk, every log may have had records.

use crate::BrokerRuntime;
use crate::node::NodeContext;
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use ringlog_io::{Files, IoError, World};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

/// The folder in the data directory with the folders of all shards. It is outside `log`, to outlast that folder.
const FOLDER: &str = "created";
const COMPLETE: &str = "complete";

/// The highest marked partition of each topic.
#[derive(Default)]
pub(super) struct Marks(BTreeMap<TopicId, PartitionIndex>);

impl Marks {
    fn of(keys: impl IntoIterator<Item = TopicPartition>) -> Self {
        let mut marks = Marks::default();
        for TopicPartition { topic, partition } in keys {
            let highest = marks.0.entry(topic).or_insert(partition);
            *highest = partition.max(*highest);
        }
        marks
    }

    pub(super) fn covers(&self, key: TopicPartition) -> bool {
        self.0.get(&key.topic).is_some_and(|highest| key.partition <= *highest)
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|(&topic, &partition)| TopicPartition { topic, partition }.to_string()).collect()
    }
}

/// The marks of this shard. Only the task that applies the metadata uses them, so calls never overlap.
pub(super) struct CreatedLogs<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    /// `None` before `begin`, and after a mark couldn't be written.
    marks: RefCell<Option<Marks>>,
}

impl<B: BrokerRuntime> CreatedLogs<B> {
    pub(super) fn new(node: Rc<NodeContext<B>>) -> Self {
        CreatedLogs { node, marks: RefCell::default() }
    }

    /// The number of shards is in the name, because it decides which partitions a shard has.
    fn dir(&self) -> PathBuf {
        self.node.data_dir().join(FOLDER).join(format!(
            "{}-of-{}",
            self.node.shard_id().0,
            self.node.shards()
        ))
    }

    /// The marks that the last process has left, if they are complete.
    pub(super) async fn read(&self) -> Option<Marks> {
        let names = self.node.world().files().list(&self.dir()).await.ok()?;
        let marks = Marks::of(names.iter().filter_map(|name| name.parse().ok()));
        names.iter().any(|name| name == COMPLETE).then_some(marks)
    }

    /// Marks the logs with which the shard starts, and no others. Call this before the broker serves.
    pub(super) async fn begin(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        let marks = Marks::of(keys);
        match self.write_all(&marks.names()).await {
            Ok(()) => *self.marks.borrow_mut() = Some(marks),
            Err(error) => self.give_up(&error).await,
        }
    }

    async fn write_all(&self, wanted: &[String]) -> Result<(), IoError> {
        let (files, dir) = (self.node.world().files(), self.dir());
        let parent = self.node.data_dir().join(FOLDER);
        if self.node.is_first() {
            self.remove_other_layouts().await?;
        }
        files.create_dir(&dir).await?;
        let mut others: BTreeSet<String> = files.list(&dir).await?.into_iter().collect();
        for name in wanted {
            if !others.remove(name) {
                files.create(&dir.join(name)).await?;
            }
        }
        files.sync_dir(&dir).await?;
        // The flush comes first, because `complete` must never be durable without the marks. If it is lost itself, a
        // missing log is merely reported as lost.
        if !others.remove(COMPLETE) {
            files.create(&dir.join(COMPLETE)).await?;
            for dir in [&dir, &parent, self.node.data_dir()] {
                files.sync_dir(dir).await?;
            }
        }
        self.remove(others).await;
        Ok(())
    }

    /// Removes the folders for other numbers of shards. They would lack the marks of this process if that number came
    /// back.
    async fn remove_other_layouts(&self) -> Result<(), IoError> {
        let (files, parent) = (self.node.world().files(), self.node.data_dir().join(FOLDER));
        let ending = format!("-of-{}", self.node.shards());
        files.create_dir(&parent).await?;
        for name in files.list(&parent).await?.iter().filter(|name| !name.ends_with(&ending)) {
            files.remove_dir(&parent.join(name)).await?;
            files.sync_dir(&parent).await?;
        }
        Ok(())
    }

    /// Whether a log needs `mark` before it is opened.
    pub(super) fn lacks(&self, key: TopicPartition) -> bool {
        self.marks.borrow().as_ref().is_some_and(|marks| !marks.covers(key))
    }

    /// Marks new logs durably. Call this after their directories were created, or a crash would look like a loss, and
    /// before they are opened, or a loss could look like a crash.
    pub(super) async fn mark(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        let new = Marks::of(keys.into_iter().filter(|key| self.lacks(*key)));
        if new.0.is_empty() {
            return;
        }
        let (files, dir) = (self.node.world().files(), self.dir());
        let write = async {
            for name in new.names() {
                files.create(&dir.join(name)).await?;
            }
            files.sync_dir(&dir).await
        };
        if let Err(error) = write.await {
            return self.give_up(&error).await;
        }
        let mut lower = Marks::default();
        if let Some(marks) = self.marks.borrow_mut().as_mut() {
            lower
                .0
                .extend(new.0.into_iter().filter_map(|(id, index)| Some((id, marks.0.insert(id, index)?))));
        }
        self.remove(lower.names()).await;
    }

    /// Removes the mark of a deleted topic.
    pub(super) async fn forget(&self, topic: TopicId) {
        let highest = self.marks.borrow_mut().as_mut().and_then(|marks| marks.0.remove(&topic));
        self.remove(highest.map(|partition| TopicPartition { topic, partition }.to_string())).await;
    }

    /// Removes marks that aren't needed. One that stays does no harm, and the next start removes it.
    async fn remove(&self, names: impl IntoIterator<Item = String>) {
        for name in names {
            let _ = self.node.world().files().remove(&self.dir().join(name)).await;
        }
    }

    /// Declares the marks incomplete until the next start. That needs no space, so a full disk doesn't delay the logs.
    async fn give_up(&self, cause: &IoError) {
        self.marks.take();
        let (files, dir) = (self.node.world().files(), self.dir());
        let outcome = match files.remove(&dir.join(COMPLETE)).await {
            Err(IoError::NotFound(_)) => Ok(()),
            Ok(()) => files.sync_dir(&dir).await,
            failed => failed,
        };
        let error = outcome.as_ref().err().unwrap_or(cause);
        tracing::warn!(%error, "can't note which logs were created");
    }
}

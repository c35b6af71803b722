//! Remembers which logs this shard has created. After a crash, that tells a log which is gone from a log which the
//! broker hadn't created yet (`docs/internals/design/failover.md`).
//!
//! Each shard has a folder of empty files, which can't be torn. A file with the name of a partition is a mark: this
//! shard's logs of that topic, up to that index, may have records. The file `complete` says that no mark is lacking.
//! Without it, as on a new disk, every log may have had records. The folders for earlier numbers of shards stay and
//! count too, so the answer doesn't depend on the number of shards of the next start. A mark is written to every log
//! directory that works, so the marks are only known to be complete if no directory is missing.

use ringlog_base::ids::owner_shard;
use ringlog_base::{PartitionIndex, ShardId, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{DataDir, EveryDir};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// The folder in the data directory with the folders of all shards. It is outside `log`, to outlast that folder.
const FOLDER: &str = "created";
const COMPLETE: &str = "complete";

/// The highest marked partition of each topic.
#[derive(Default)]
struct Marks(SortedMap<TopicId, PartitionIndex>);

impl Marks {
    fn of(keys: impl IntoIterator<Item = TopicPartition>) -> Self {
        let mut marks = Marks::default();
        for TopicPartition { topic, partition } in keys {
            let highest = marks.0.entry(topic).or_insert(partition);
            *highest = partition.max(*highest);
        }
        marks
    }

    fn covers(&self, key: TopicPartition) -> bool {
        self.0.get(&key.topic).is_some_and(|highest| key.partition <= *highest)
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|(&topic, &partition)| TopicPartition { topic, partition }.to_string()).collect()
    }
}

/// The folder of one shard out of a number of shards.
struct Folder {
    owner: (ShardId, u16),
    marks: Marks,
    is_complete: bool,
}

/// The folders that earlier processes have left.
#[derive(Default)]
pub(super) struct FoundMarks(Vec<Folder>);

impl FoundMarks {
    /// Whether a log is known never to have been opened.
    pub(super) fn is_new(&self, key: TopicPartition) -> bool {
        let folders = || self.0.iter().filter(|it| owner_shard(key, it.owner.1) == it.owner.0);
        folders().any(|it| it.is_complete) && !folders().any(|it| it.marks.covers(key))
    }
}

/// The marks of this shard in all directories.
pub(super) struct CreatedLogs {
    dirs: Vec<Rc<DirMarks>>,
    writer: EveryDir,
}

impl CreatedLogs {
    pub(super) fn new(node: &Rc<NodeContext>, dirs: &Rc<[DataDir]>) -> Self {
        let marks = |dir: &DataDir| {
            Rc::new(DirMarks { node: node.clone(), home: dir.clone(), marks: RefCell::default() })
        };
        CreatedLogs { dirs: dirs.iter().map(marks).collect(), writer: EveryDir::new(node.world(), dirs) }
    }

    /// Reads the marks that earlier processes have left. If a folder can't be listed, every log may have had records.
    pub(super) async fn read(&self) -> FoundMarks {
        let mut found = Vec::new();
        for dir in self.writer.ready() {
            let Ok(FoundMarks(folders)) = self.dirs[dir.index].read().await else {
                return FoundMarks::default();
            };
            found.extend(folders);
        }
        FoundMarks(found)
    }

    /// Marks the logs with which the shard starts, and no others. Call this before the broker serves.
    pub(super) async fn begin(&self, keys: &[TopicPartition]) {
        self.write(Change::Begin(keys.into())).await;
    }

    /// Marks new logs durably. Call this after their directories were created, or a crash would look like a loss, and
    /// before they are opened, or a loss could look like a crash.
    pub(super) async fn mark(&self, keys: &[TopicPartition]) {
        if keys.iter().any(|key| self.writer.ready().any(|dir| self.dirs[dir.index].lacks(*key))) {
            self.write(Change::Mark(keys.into())).await;
        }
    }

    /// Removes the mark of a deleted topic.
    pub(super) async fn forget(&self, topic: TopicId) {
        self.write(Change::Forget(topic)).await;
    }

    async fn write(&self, change: Change) {
        let begin = |dir: &DataDir| {
            let (marks, change) = (self.dirs[dir.index].clone(), change.clone());
            Some(Box::pin(async move {
                match change {
                    Change::Begin(keys) => marks.begin(keys.iter().copied()).await,
                    Change::Mark(keys) => marks.mark(keys.iter().copied()).await,
                    Change::Forget(topic) => marks.forget(topic).await,
                }
                Ok(())
            }) as _)
        };
        // Each directory handles its own errors.
        _ = self.writer.write(&begin).await;
    }
}

#[derive(Clone)]
enum Change {
    Begin(Rc<[TopicPartition]>),
    Mark(Rc<[TopicPartition]>),
    Forget(TopicId),
}

/// The marks of this shard in one directory. Calls never overlap.
struct DirMarks {
    node: Rc<NodeContext>,
    home: DataDir,
    /// `None` before `begin`, and after a mark couldn't be written.
    marks: RefCell<Option<Marks>>,
}

impl DirMarks {
    /// The number of shards is in the name, because it decides which partitions a shard has.
    fn dir(&self) -> PathBuf {
        self.home.path.join(FOLDER).join(format!("{}-of-{}", self.node.shard_id().0, self.node.owners()))
    }

    /// The folders that may have marks of this shard's logs, each with its shard and the number of shards.
    async fn folders(&self) -> Result<Vec<(PathBuf, (ShardId, u16))>, IoError> {
        let (parent, own) = (self.home.path.join(FOLDER), (self.node.shard_id(), self.node.owners()));
        let parse = |name: String| {
            let (shard, shards) = name.split_once("-of-")?;
            let owner = (ShardId(shard.parse().ok()?), shards.parse().ok().filter(|shards| *shards > 0)?);
            (owner == own || owner.1 != own.1).then(|| (parent.join(&name), owner))
        };
        match self.home.files.list(&parent).await {
            Err(IoError::NotFound(_)) => Ok(Vec::new()),
            names => Ok(names?.into_iter().filter_map(parse).collect()),
        }
    }

    async fn read(&self) -> Result<FoundMarks, IoError> {
        let mut found = Vec::new();
        for (dir, owner) in self.folders().await? {
            let names = self.home.files.list(&dir).await?;
            let marks = Marks::of(names.iter().filter_map(|name| name.parse().ok()));
            found.push(Folder { owner, marks, is_complete: names.iter().any(|name| name == COMPLETE) });
        }
        Ok(FoundMarks(found))
    }

    async fn begin(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        let marks = Marks::of(keys);
        match self.write_all(&marks.names()).await {
            Ok(()) => *self.marks.borrow_mut() = Some(marks),
            Err(error) => self.give_up(&error).await,
        }
    }

    async fn write_all(&self, wanted: &[String]) -> Result<(), IoError> {
        let (files, dir) = (&self.home.files, self.dir());
        let parent = self.home.path.join(FOLDER);
        files.create_dir(&dir).await?;
        let mut others: SortedSet<String> = files.list(&dir).await?.into_iter().collect();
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
            for dir in [&dir, &parent, &self.home.path] {
                files.sync_dir(dir).await?;
            }
        }
        self.remove(others).await;
        Ok(())
    }

    /// Whether a log needs `mark` before it is opened.
    fn lacks(&self, key: TopicPartition) -> bool {
        self.marks.borrow().as_ref().is_some_and(|marks| !marks.covers(key))
    }

    async fn mark(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        let new = Marks::of(keys.into_iter().filter(|key| self.lacks(*key)));
        if new.0.is_empty() {
            return;
        }
        let (files, dir) = (&self.home.files, self.dir());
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

    async fn forget(&self, topic: TopicId) {
        let highest = self.marks.borrow_mut().as_mut().and_then(|marks| marks.0.remove(&topic));
        self.remove(highest.map(|partition| TopicPartition { topic, partition }.to_string())).await;
    }

    /// Removes marks that aren't needed. One that stays does no harm, and the next start removes it.
    async fn remove(&self, names: impl IntoIterator<Item = String>) {
        for name in names {
            let _ = self.home.files.remove(&self.dir().join(name)).await;
        }
    }

    /// Declares the marks incomplete until the next start. That needs no space, so a full disk doesn't delay the logs.
    async fn give_up(&self, cause: &IoError) {
        self.marks.take();
        let files = &self.home.files;
        let outcome = async {
            for (dir, _) in self.folders().await? {
                match files.remove(&dir.join(COMPLETE)).await {
                    Err(IoError::NotFound(_)) => {}
                    Ok(()) => files.sync_dir(&dir).await?,
                    failed => return failed,
                }
            }
            Ok(())
        };
        let outcome = outcome.await;
        let error = outcome.as_ref().err().unwrap_or(cause);
        tracing::warn!(%error, "can't note which logs were created");
    }
}

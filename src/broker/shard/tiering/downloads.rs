//! Downloads the blobs that `ringlog_tier::Cache` asks for, and wakes their readers. The index has a cache of its own, so
//! that a long read of blocks doesn't evict the manifests that uploads need.

use crate::objects::TierContext;
use ringlog_backup::{check_blob, read_extent};
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::Notify;
use ringlog_base::{Semaphore, TopicPartition};
use ringlog_cluster::Location;
use ringlog_io::{ObjectError, ObjectErrorKind, take_turn};
use ringlog_metrics::condition::StoreWork;
use ringlog_replica::ReplicaEvent;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replicas::remote::Missing;
use ringlog_tier::schedule::Budget;
use ringlog_tier::{Blob, Block, Cache, Index, Lookup, Manifest};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A failure is reported after this pause. Clients fetch again at once, and each fetch would be a request to the store.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// A task gives up waiting for a blob if the downloads make no progress for this long.
const STALL: Duration = Duration::from_secs(60);
/// A block is freed after this time, or half this time after a reader has finished it.
const BLOCK_KEPT_MS: u64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Manifest,
    Page,
    Block,
}

type BlobCache = RefCell<Cache<(TopicPartition, Kind), ObjectError>>;

pub(super) struct Downloads {
    node: Rc<TierContext>,
    replicas: Rc<Replicas>,
    budget: Budget,
    index: BlobCache,
    blocks: BlobCache,
    /// What the pool has been told.
    counted_bytes: Cell<usize>,
    /// How many downloads have succeeded, and how many have failed.
    ended: Cell<(u64, u64)>,
    /// Whether the last blob that was asked for is queued or being downloaded.
    is_last_pending: Cell<bool>,
    changed: Notify,
    checks: Rc<Semaphore>,
}

impl Downloads {
    pub(super) fn new(node: &Rc<TierContext>, replicas: &Rc<Replicas>, budget: Budget) -> Rc<Self> {
        let [index, blocks] =
            [budget.index_bytes, budget.downloaded_block_bytes].map(|it| RefCell::new(Cache::new(it)));
        Rc::new(Downloads {
            node: node.clone(),
            replicas: replicas.clone(),
            budget,
            index,
            blocks,
            counted_bytes: Cell::new(0),
            ended: Cell::default(),
            is_last_pending: Cell::new(false),
            changed: Notify::default(),
            checks: Rc::default(),
        })
    }

    pub(super) fn replicas(&self) -> &Rc<Replicas> {
        &self.replicas
    }

    pub(super) fn node(&self) -> &TierContext {
        &self.node
    }

    pub(super) fn budget(&self) -> Budget {
        self.budget
    }

    pub(super) fn manifest(
        self: &Rc<Self>,
        key: TopicPartition,
        at: Location,
    ) -> Result<Rc<Manifest>, Missing> {
        if let Blob::Manifest(it) = self.demand(key, Kind::Manifest, at)? {
            Ok(it)
        } else {
            Err(other_kind())
        }
    }

    pub(super) fn page(self: &Rc<Self>, key: TopicPartition, at: Location) -> Result<Rc<Index>, Missing> {
        if let Blob::Page(it) = self.demand(key, Kind::Page, at)? { Ok(it) } else { Err(other_kind()) }
    }

    /// The block stays for a while, unless `release_block` is called.
    pub(super) fn block(self: &Rc<Self>, key: TopicPartition, at: Location) -> Result<Rc<Block>, Missing> {
        match self.demand(key, Kind::Block, at)? {
            Blob::Block(it) if it.partition == key => Ok(it),
            _ => Err(other_kind()),
        }
    }

    /// Repeats an attempt whenever a download has ended, until it isn't pending or the downloads stall.
    pub(super) async fn wait<T>(&self, attempt: &dyn Fn() -> Result<T, Missing>) -> Result<T, ObjectError> {
        let (mut outcome, mut has_progress) = (attempt(), true);
        while has_progress && matches!(outcome, Err(Missing::Pending)) {
            // An attempt can also wait for metadata that never comes. Other readers' downloads are no progress then.
            let ((succeeded, failed), mut awaits_blob) = (self.ended.get(), false);
            let is_over = || {
                self.is_last_pending.set(false);
                outcome = attempt();
                awaits_blob = self.is_last_pending.get();
                !matches!(outcome, Err(Missing::Pending))
            };
            self.node().within(STALL, self.changed.until(is_over)).await;
            // The store's client ends a download whose bytes stop.
            let is_running = self.index.borrow().is_downloading() || self.blocks.borrow().is_downloading();
            has_progress =
                awaits_blob && (self.ended.get().0 > succeeded || is_running && self.ended.get().1 == failed);
        }
        outcome.map_err(|missing| match missing {
            Missing::Failed(error) => error,
            Missing::Pending => ObjectErrorKind::Unavailable.because("the downloads make no progress"),
        })
    }

    pub(super) fn read_ahead(self: &Rc<Self>, key: TopicPartition, current: Location, at: Location) {
        if self.blocks.borrow_mut().read_ahead(current, at, self.now_ms()) {
            self.node().world().spawn(self.clone().download(key, Kind::Block, at));
        }
    }

    /// Notes that a reader is done with a block.
    pub(super) fn release_block(&self, at: Location) {
        self.blocks.borrow_mut().release(at, self.now_ms() - BLOCK_KEPT_MS / 2);
    }

    /// Keeps the manifest that this shard has written, instead of the one before it.
    pub(super) fn replace_manifest(&self, old: Option<Location>, at: Location, manifest: Manifest) {
        let mut index = self.index.borrow_mut();
        old.into_iter().for_each(|old| index.release(old, 0));
        index.insert(at, Blob::Manifest(Rc::new(manifest)), self.now_ms());
    }

    pub(super) fn tick(self: &Rc<Self>) {
        self.blocks.borrow_mut().evict_older(self.now_ms() - BLOCK_KEPT_MS);
        self.index.borrow_mut().evict_older(0);
        self.replicas.change_in_task(|table, pending| {
            for cache in [&self.index, &self.blocks] {
                cache.borrow_mut().review_queue(self.now_ms(), &mut |(key, _)| {
                    table.step(*key, ReplicaEvent::Downloaded, pending)
                });
            }
        });
        self.begin_downloads();
        let bytes = self.index.borrow().bytes() + self.blocks.borrow().bytes();
        self.node().pool(PoolKind::Remote).resize(self.counted_bytes.replace(bytes), bytes);
        self.changed.notify();
    }

    /// The caches' clock begins late enough for the subtractions above.
    fn now_ms(&self) -> u64 {
        u64::try_from(self.node().world().turn_start().as_millis()).unwrap_or(0) + BLOCK_KEPT_MS
    }

    fn cache(&self, kind: Kind) -> &BlobCache {
        if kind == Kind::Block { &self.blocks } else { &self.index }
    }

    fn demand(self: &Rc<Self>, key: TopicPartition, kind: Kind, at: Location) -> Result<Blob, Missing> {
        let found = self.cache(kind).borrow_mut().demand(at, key.topic, (key, kind), self.now_ms());
        if kind != Kind::Block {
            self.index.borrow_mut().release(at, self.now_ms());
        }
        self.begin_downloads();
        self.is_last_pending.set(matches!(found, Lookup::Pending));
        match found {
            Lookup::Ready(blob) => Ok(blob),
            Lookup::Pending => Err(Missing::Pending),
            Lookup::Failed(error) => Err(Missing::Failed(error)),
        }
    }

    fn begin_downloads(self: &Rc<Self>) {
        for cache in [&self.index, &self.blocks] {
            while let Some((at, (key, kind))) = cache.borrow_mut().next_download(self.now_ms()) {
                self.node().world().spawn(self.clone().download(key, kind, at));
            }
        }
    }

    async fn download(self: Rc<Self>, key: TopicPartition, kind: Kind, at: Location) {
        let node = self.node();
        let decode = match kind {
            Kind::Manifest => |bytes| Manifest::decode(bytes).map(|it| Blob::Manifest(it.into())),
            Kind::Page => |bytes| Index::decode_page(bytes).map(|it| Blob::Page(it.into())),
            Kind::Block => |bytes| Block::decode(bytes).map(|it| Blob::Block(it.into())),
        };
        let read = read_extent(node.objects(), at, at).await;
        // Downloads tend to end together, and checking them all at once would hold up the producers.
        let turn = take_turn(&self.checks, node.world()).await;
        let outcome = read.and_then(|bytes| check_blob(at, bytes, decode));
        drop(turn);
        self.ended.update(|(good, bad)| if outcome.is_ok() { (good + 1, bad) } else { (good, bad + 1) });
        node.note_store_work(
            StoreWork::Download,
            outcome.as_ref().err().map(|error| format!("{}: {error}", node.name_of(key))),
        );
        if let Err(error) = &outcome {
            node.metrics().remote_errors_total.add(u64::from(error.kind == ObjectErrorKind::Damaged));
            if kind != Kind::Block && error.is_loss() {
                node.objects().suspect_index(key);
            }
            node.world().sleep(FAILURE_PAUSE).await;
        }
        if self.cache(kind).borrow_mut().finish(at, outcome, self.now_ms()) {
            self.changed.notify();
            self.replicas.change_in_task(|table, pending| table.step(key, ReplicaEvent::Downloaded, pending));
        }
        self.begin_downloads();
    }
}

fn other_kind() -> Missing {
    Missing::Failed(ObjectErrorKind::Damaged.because("an index leads to a blob of another kind or partition"))
}

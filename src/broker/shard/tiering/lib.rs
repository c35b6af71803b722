//! The records that partitions have in an object store (`docs/internals/design/tiering.md`).
//!
//! | file | duty |
//! |---|---|
//! | `objects` | counts the requests to the store, and remembers their failures |
//! | `backup` | the work for the whole cluster: snapshots, sweeps and restores |
//! | `uploads`, `round`, `upload` | which partitions go up when; their objects and their commit; the blobs of one partition |
//! | `downloads`, `reads`, `lookups` | the cache of blobs; reads by offset; searches by time |
//! | `bootstrap` | replicas that begin at the end of the tier |
//! | `blocks` | reads a block from the leader's log |
//! | `deletions` | what the store allows a replica to delete and to compact |
//! | `audit` | indexes and blocks that the store has lost |
//! | `witnesses` | the default retention of the other brokers |
//! | `erasure` | indexes that lead to deleted records |

mod audit;
mod backup;
mod blocks;
mod bootstrap;
mod deletions;
mod downloads;
mod erasure;
mod lookups;
mod objects;
mod reads;
mod round;
mod upload;
mod uploads;
mod witnesses;

use backup::Backup;
use bootstrap::Bootstraps;
use deletions::Deletions;
use downloads::Downloads;
use lookups::RemoteLookups;
use objects::TierContext;
use reads::RemoteReads;
use ringlog_base::memory::PoolKind;
use ringlog_base::{Offset, SortedSet, TopicPartition};
use ringlog_io::{ObjectCall, ObjectStore, TimeSlice};
use ringlog_metrics::condition::Condition;
use ringlog_replica::call::Patience;
use ringlog_shard_context::message::ToTiering;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replicas::remote::{AfterLookup, Missing, RemoteLog, RemoteRead};
use ringlog_shard_replicas::tier::follow_head;
use ringlog_tier::schedule::Budget;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use uploads::Uploads;

/// How often the replicas that may have changed are compared with their heads, unless a round ends before.
const TICK: Duration = Duration::from_millis(200);
/// The shortest pause between two comparisons, for each replica. So their share of the shard's time has a bound.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(50);
/// A log is active for about five seconds after a change, so a longer pause could miss the change.
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct Tiering {
    node: Rc<TierContext>,
    backup: Rc<Backup>,
    lookups: Rc<RemoteLookups>,
    replicas: Rc<Replicas>,
    downloads: Rc<Downloads>,
    reads: Rc<RemoteReads>,
    uploads: Rc<Uploads>,
    bootstraps: Rc<Bootstraps>,
    deletions: Rc<Deletions>,
    has_started: Cell<bool>,
    /// The replicas that have new heads or unfinished work.
    watched: RefCell<SortedSet<TopicPartition>>,
    /// The metadata may have changed any replica.
    watches_all: Cell<bool>,
}

impl Tiering {
    pub fn new(replicas: &Rc<Replicas>, store: Option<Box<dyn ObjectStore>>) -> Rc<Self> {
        let node = TierContext::new(replicas.node(), store);
        let budget = Budget::divide(node.pool(PoolKind::Remote).floor() / usize::from(node.owners()));
        let downloads = Downloads::new(&node, replicas, budget);
        let (reads, uploads) = (RemoteReads::new(&downloads), Uploads::new(&downloads));
        let bootstraps = Bootstraps::new(&downloads, &reads);
        Rc::new(Tiering {
            backup: Backup::new(&node),
            lookups: RemoteLookups::new(&downloads),
            deletions: Deletions::new(&downloads),
            node,
            replicas: replicas.clone(),
            downloads,
            reads,
            uploads,
            bootstraps,
            has_started: Cell::new(false),
            watched: RefCell::default(),
            watches_all: Cell::new(true),
        })
    }

    pub fn handle(self: &Rc<Self>, message: ToTiering, out: &mut Outbox) {
        if let ToTiering::MetadataApplied { heads } = &message {
            self.start_if_used();
            match heads.as_ref().filter(|_| self.has_started.get()) {
                Some(heads) => {
                    let is_here = |key: &TopicPartition| self.replicas.with(*key, |_| ()).is_some();
                    self.watched.borrow_mut().extend(heads.iter().copied().filter(is_here));
                }
                None => self.watches_all.set(true),
            }
        }
        self.backup.handle(message, out);
    }

    pub fn conditions(&self) -> impl Iterator<Item = Condition> {
        self.node
            .store_conditions()
            .into_iter()
            .chain(self.backup.condition())
            .chain(self.uploads.condition())
    }

    /// A cluster without tiered topics has no task for them.
    fn start_if_used(self: &Rc<Self>) {
        let node = self.replicas.node();
        if node.view().read().tier().is_used() && !self.has_started.replace(true) {
            node.world().spawn(self.clone().tick_task());
            node.world().spawn(audit::audit_task(self.downloads.clone(), self.uploads.clone()));
            node.world().spawn(self.uploads.clone().witness_task());
            node.world().spawn(erasure::erasure_task(self.downloads.clone(), self.uploads.clone()));
        }
    }

    async fn tick_task(self: Rc<Self>) {
        let (node, world) = (self.replicas.node(), self.replicas.node().world());
        let (mut status, mut all_at) = (node.view().read().tier().status(), Duration::ZERO);
        let pause = |replicas: usize| PAUSE_PER_REPLICA * u32::try_from(replicas).unwrap_or(u32::MAX);
        while !node.is_draining() {
            let (mut keys, slice, mut survey) =
                (self.watched.take(), TimeSlice::begin(world), self.uploads.begin_survey());
            keys.extend(self.replicas.reader().active_logs());
            let (changed, takes_all) = (keys.len(), world.mono() >= all_at && self.watches_all.take());
            if takes_all {
                keys.extend(self.replicas.keys());
                all_at = world.mono() + pause(keys.len());
            }
            // A new status changes all heads, and each interval renews the time up to which a head is complete.
            let before = std::mem::replace(&mut status, node.view().read().tier().status());
            if takes_all || before != status || survey.ends_interval() {
                keys.extend(self.uploads.tiered());
            }
            if survey.ends_interval() {
                self.deletions.end_interval();
            }
            let keys: Vec<_> = keys.into_iter().collect();
            for some in keys.chunks(64) {
                self.replicas.change_in_task(|table, pending| {
                    for &key in some {
                        let Some(partition) = table.get_mut(key) else {
                            self.uploads.forget(key);
                            continue;
                        };
                        follow_head(&self.replicas, partition, pending);
                        self.bootstraps.queue_if_wanted(partition);
                        self.deletions.survey(partition);
                        if self.uploads.survey(partition, &mut survey) {
                            self.watched.borrow_mut().insert(key);
                        }
                    }
                });
                slice.yield_if_over(world).await;
            }
            self.uploads.begin_rounds(survey);
            self.downloads.tick();
            self.reads.tick();
            world.sleep(pause(changed).min(PAUSE_MAX)).await;
            node.within(world.rest_of_period(TICK), self.uploads.round_ended()).await;
        }
    }
}

impl RemoteLog for Tiering {
    fn read(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> Result<RemoteRead, Missing> {
        self.reads.read(key, offsets, max_bytes, first_whole)
    }

    fn wait_and_read(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> ObjectCall<'_, RemoteRead> {
        Box::pin(self.reads.wait_and_read(key, offsets, max_bytes, first_whole))
    }

    fn look_up(&self, key: TopicPartition, timestamp: i64, patience: Patience, then: AfterLookup) {
        self.lookups.look_up(key, timestamp, patience, then);
    }
}

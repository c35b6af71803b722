//! The records that partitions have in an object store (`docs/adr/0055-tiered-storage.md`).
//!
//! | file | duty |
//! |---|---|
//! | `state` | what a replica may delete and compact, by its partition's head |
//! | `uploads`, `round`, `upload` | which partitions go up when; their objects and their commit; the blobs of one partition |
//! | `downloads`, `reads`, `lookups` | the cache of blobs; reads by offset; searches by time |
//! | `bootstrap` | replicas that begin at the end of the tier |
//! | `audit` | indexes and compacted logs that the store has lost |
//! | `witnesses` | the clocks, retention and versions of the other brokers |
//! | `erasure` | indexes that lead to deleted records |

mod audit;
mod bootstrap;
mod downloads;
mod erasure;
mod lookups;
mod reads;
mod round;
mod state;
mod upload;
mod uploads;
mod witnesses;

pub(super) use bootstrap::{follows_tier_instead, must_bootstrap};
pub(super) use downloads::Missing;
pub(super) use lookups::RemoteLookups;
pub(super) use reads::{RemoteRead, RemoteReads};
pub(super) use state::{TierConf, TierState, delete_records, follow_head};

use super::replicas::Replicas;
use bootstrap::Bootstraps;
use downloads::Downloads;
use ringlog_base::memory::PoolKind;
use ringlog_io::TimeSlice;
use ringlog_metrics::condition::Condition;
use ringlog_tier::schedule::Budget;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use uploads::Uploads;

/// How often the replicas are compared with their heads, unless a round ends before.
const TICK: Duration = Duration::from_millis(200);
/// The shortest pause between two comparisons, for each replica. So their share of the shard's time has a bound.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(50);

pub(super) struct Tiering {
    replicas: Rc<Replicas>,
    downloads: Rc<Downloads>,
    reads: Rc<RemoteReads>,
    uploads: Rc<Uploads>,
    bootstraps: Rc<Bootstraps>,
    has_started: Cell<bool>,
}

impl Tiering {
    pub(super) fn new(replicas: &Rc<Replicas>) -> Rc<Self> {
        let node = replicas.node();
        let budget = Budget::divide(node.pool(PoolKind::Remote).floor() / usize::from(node.shards()));
        let downloads = Downloads::new(replicas, budget);
        let (reads, uploads) = (RemoteReads::new(&downloads), Uploads::new(&downloads));
        let bootstraps = Bootstraps::new(&downloads, &reads);
        Rc::new(Tiering {
            replicas: replicas.clone(),
            downloads,
            reads,
            uploads,
            bootstraps,
            has_started: Cell::new(false),
        })
    }

    pub(super) fn reads(&self) -> Rc<RemoteReads> {
        self.reads.clone()
    }

    pub(super) fn lookups(&self) -> Rc<RemoteLookups> {
        RemoteLookups::new(&self.downloads)
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        self.uploads.condition()
    }

    /// A cluster without tiered topics has no task for them.
    pub(super) fn start_if_used(self: &Rc<Self>) {
        let node = self.replicas.node();
        if node.view().read().tier().is_used() && !self.has_started.replace(true) {
            node.world().spawn(self.clone().tick_task());
            node.world().spawn(audit::audit_task(self.replicas.clone()));
            node.world().spawn(self.uploads.clone().witness_task());
            node.world().spawn(erasure::erasure_task(self.downloads.clone()));
        }
    }

    async fn tick_task(self: Rc<Self>) {
        let (node, world) = (self.replicas.node(), self.replicas.node().world());
        while !node.is_draining() {
            let (keys, slice, mut survey) =
                (self.replicas.keys(), TimeSlice::begin(world), self.uploads.begin_survey());
            for some in keys.chunks(64) {
                self.replicas.change_in_task(|table, pending| {
                    for &key in some {
                        let Some(partition) = table.get_mut(key) else { continue };
                        follow_head(&self.replicas, partition, pending);
                        self.bootstraps.queue_if_wanted(partition);
                        self.uploads.survey(partition, &mut survey);
                    }
                });
                slice.yield_if_over(world).await;
            }
            self.uploads.begin_rounds(survey);
            self.downloads.tick();
            self.reads.tick();
            world.sleep(PAUSE_PER_REPLICA * u32::try_from(keys.len()).unwrap_or(u32::MAX)).await;
            node.within(TICK, self.uploads.round_ended()).await;
        }
    }
}

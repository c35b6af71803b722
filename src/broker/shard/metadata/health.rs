//! Tracks whether this broker's disks and its connections to other nodes work. Its heartbeats report that, so that other
//! brokers take over its partitions.

use super::Metadata;
use super::contact::Contact;
use ringlog_base::notify::Notify;
use ringlog_base::{ShardId, SortedMap, SortedSet};
use ringlog_cluster::{StuckFetch, Symptoms};
use ringlog_metrics::condition::Condition;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::time::Duration;

/// A stuck fetch is forgotten after this time. A connection that gets stuck again is reported again within it.
const STUCK_MEMORY: Duration = Duration::from_secs(3);

/// A heartbeat must fit into a small packet, because large ones may be what the network loses.
const STUCK_FETCHES_MAX: usize = 64;

/// What the shards have reported about their work. Only the first shard receives these reports.
#[derive(Default)]
pub(super) struct Health {
    log_dir_failed: Cell<bool>,
    /// For how long each shard's records have waited for the disk.
    disk_waits: RefCell<SortedMap<ShardId, Duration>>,
    /// Whether a shard has waited for `replica.lag.time.max.ms`.
    disk_hangs: Cell<bool>,
    /// When each stuck fetch was last reported.
    stuck_fetches: RefCell<SortedMap<(StuckFetch, ShardId), Duration>>,
    contact: RefCell<Contact>,
    /// The other nodes can't connect to this broker.
    is_port_closed: Cell<bool>,
    /// Notified when the log directory has failed.
    failed: Notify,
}

impl Health {
    pub(super) fn contact(&self) -> Ref<'_, Contact> {
        self.contact.borrow()
    }

    pub(super) fn contact_mut(&self) -> RefMut<'_, Contact> {
        self.contact.borrow_mut()
    }

    pub(super) fn is_port_closed(&self) -> bool {
        self.is_port_closed.get()
    }

    pub(super) fn set_port_closed(&self, is_closed: bool) {
        self.is_port_closed.set(is_closed);
    }

    /// All log directories have failed.
    pub(super) fn log_dir_failed(&self) {
        self.log_dir_failed.set(true);
        self.failed.notify();
    }

    /// After `wait_max` the broker gives up even the partitions that no other broker can take.
    pub(super) fn set_disk_wait(&self, shard: ShardId, wait: Duration, wait_max: Duration) {
        self.disk_waits.borrow_mut().insert(shard, wait);
        let stalled_for = self.disk_wait();
        match (self.disk_hangs.replace(stalled_for > wait_max), stalled_for > wait_max) {
            (false, true) => {
                tracing::error!(
                    ?stalled_for,
                    "the disk hangs: asking for other leaders of this broker's partitions"
                );
            }
            (true, false) => tracing::info!("the disk works again"),
            _ => {}
        }
    }

    fn disk_wait(&self) -> Duration {
        self.disk_waits.borrow().values().copied().max().unwrap_or_default()
    }

    pub(super) fn disk_hangs(&self) -> bool {
        self.disk_hangs.get()
    }

    /// `at` is the time at which the fetch is stuck; `None` if it has resumed.
    pub(super) fn set_stuck(&self, shard: ShardId, fetch: StuckFetch, at: Option<Duration>) {
        let mut all = self.stuck_fetches.borrow_mut();
        match at {
            Some(at) => all.insert((fetch, shard), at),
            None => all.remove(&(fetch, shard)),
        };
    }

    pub(super) fn symptoms(&self, now: Duration) -> Symptoms {
        let mut all = self.stuck_fetches.borrow_mut();
        all.retain(|_, at| now < *at + STUCK_MEMORY);
        let stuck: SortedSet<StuckFetch> = all.keys().map(|(fetch, _)| *fetch).collect();
        Symptoms {
            disk_wait: self.disk_wait(),
            stuck_fetches: stuck.into_iter().take(STUCK_FETCHES_MAX).collect(),
        }
    }

    pub(super) fn conditions(&self, now: Duration) -> Vec<Condition> {
        let failed = self.log_dir_failed.get().then_some(Condition::DiskFailed);
        let stuck = self.symptoms(now).stuck_fetches.into_iter();
        let stuck = stuck.map(|fetch| Condition::FetchesStuck { leader: fetch.leader.0 });
        failed.into_iter().chain(self.disk_hangs().then_some(Condition::DiskHangs)).chain(stuck).collect()
    }

    /// Whether the broker asks to be fenced (`Heartbeat::wants_fence`), so that others lead its partitions.
    pub(super) fn wants_fence(&self) -> bool {
        self.log_dir_failed.get() || self.disk_hangs() || self.is_port_closed.get()
    }
}

impl Metadata {
    /// Waits until this broker's log directory has failed and other brokers have had time to take over its partitions.
    /// Completes only on the first shard.
    pub async fn log_dir_lost(&self) {
        self.health.failed.until(|| self.health.log_dir_failed.get()).await;
        let cluster = &self.node.conf().cluster;
        if cluster.has_peers() {
            self.node.world().sleep(cluster.session_timeout * 2).await;
        }
    }
}

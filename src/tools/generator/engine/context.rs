//! State shared by all clients of one thread.

use super::batch_pool::BatchPool;
use super::leaders::Leaders;
use super::phase_state::{NEVER, PhaseState};
use crate::job::Load;
use crate::measure::Measures;
use crate::verify::RecordLedger;
use ringlog_base::SortedMap;
use ringlog_client::{ClusterClient, ConnectOptions, PartitionKey};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

pub(super) struct ThreadContext {
    pub(super) world: RtWorld,
    pub(super) load: Rc<Load>,
    pub(super) phase: Arc<PhaseState>,
    pub(super) connect_options: ConnectOptions,
    pub(super) topics: Rc<[String]>,
    pub(super) partitions: Rc<[PartitionKey]>,
    pub(super) leaders: Leaders,
    pub(super) batch_pool: BatchPool,
    pub(super) measures: RefCell<Box<Measures>>,
    pub(super) ledger: RefCell<RecordLedger>,
    /// Whether acknowledged records are entered in the verification ledger.
    pub(super) track_acks: bool,
    /// Whether consumed records are entered in the verification ledger.
    pub(super) track_receipts: bool,
    /// The run ID that is written into the verification stamp of each record.
    pub(super) run: u32,
    /// Indexes of the topics by name.
    pub(super) topic_indexes: SortedMap<Vec<u8>, u32>,
    /// The number of connections being opened. In a churn phase, the number of open connections.
    pub(super) connecting: Cell<u32>,
    /// The work that must finish before the phase ends: batches, churn connections and the tasks of `spawn_pending`.
    pub(super) pending: Cell<u64>,
    /// Set when the clients must stop.
    pub(super) closing: Cell<bool>,
    /// When the phase began; `NEVER` until that is known.
    pub(super) start: Cell<u64>,
}

impl ThreadContext {
    /// The current time in nanoseconds.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.world.mono().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn end(&self) -> u64 {
        self.phase.end()
    }

    /// Converts a time of this process to nanoseconds since 1970-01-01 UTC.
    pub(super) fn epoch_ns(&self, time: u64) -> u64 {
        self.world.start_epoch_ns() + time
    }

    /// Spawns a task and keeps the phase open until it returns, because a stall may leave it with overdue records.
    pub(super) fn spawn_pending(self: &Rc<Self>, task: impl AsyncFnOnce(&Rc<Self>) + 'static) {
        let ctx = Rc::clone(self);
        self.pending.update(|pending| pending + 1);
        self.world.spawn(async move {
            task(&ctx).await;
            ctx.pending.update(|pending| pending - 1);
        });
    }

    /// A client that finds coordinators. It doesn't retry, because the report counts every error.
    pub(super) fn client(&self) -> ClusterClient {
        ClusterClient::new(&self.world, &self.connect_options, &self.load.bootstrap).without_retries()
    }

    /// Whether the phase has begun.
    pub(super) fn is_begun(&self) -> bool {
        self.start.get() != NEVER
    }
}

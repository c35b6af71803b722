//! State shared by all clients of one thread.

use super::PhasePlan;
use super::batch_pool::{BatchPool, OpenBatch};
use super::leaders::Leaders;
use super::phase_state::{NEVER, PhaseState};
use crate::job::Load;
use crate::measure::{Measures, Unreceived};
use crate::shape::KeySampler;
use crate::verify::RecordLedger;
use ringlog_admin::Place;
use ringlog_base::random::Random;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::{BrokerConnection, ClientError, ClusterClient, ConnectOptions, PartitionKey};
use ringlog_io::Runtime as _;
use ringlog_rt::{Latch, RtWorld};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of connections that one thread opens at the same time.
const CONNECTING_MAX: u32 = 64;

pub(super) struct ThreadContext {
    pub(super) world: RtWorld,
    pub(super) thread: u32,
    pub(super) plan: Arc<PhasePlan>,
    pub(super) load: Rc<Load>,
    pub(super) phase: Arc<PhaseState>,
    pub(super) connect_options: ConnectOptions,
    pub(super) topics: Rc<[String]>,
    pub(super) partitions: Rc<[PartitionKey]>,
    pub(super) leaders: Leaders,
    pub(super) batch_pool: BatchPool,
    pub(super) measures: RefCell<Box<Measures>>,
    pub(super) ledger: RefCell<RecordLedger>,
    pub(super) unreceived: RefCell<Unreceived>,
    /// When a consumer last got records.
    pub(super) last_receipt: Cell<u64>,
    /// The transactions and connections in progress: when each was due, and a number that tells them apart.
    pub(super) attempts: RefCell<SortedSet<(u64, u64)>>,
    /// The source of keys for records that don't choose their partition.
    pub(super) keys: RefCell<(KeySampler, Random)>,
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
    pub(super) begun: Latch,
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

    /// Converts a time of this process to a record's timestamp.
    pub(super) fn timestamp(&self, time: u64) -> i64 {
        (self.epoch_ns(time) / 1_000_000).cast_signed()
    }

    pub(super) fn is_over(&self) -> bool {
        self.closing.get() || self.now() >= self.end()
    }

    /// This thread's share of `count` clients. `before` clients of another kind were dealt to the machines already.
    pub(super) fn own_clients(&self, count: u32, before: u32) -> impl Iterator<Item = u32> + use<> {
        let machine = self.load.machine;
        (0..count)
            .filter(move |id| machine.has(id + before))
            .skip(self.thread as usize)
            .step_by(self.load.threads.into())
    }

    /// The indexes of the partitions of some topics.
    pub(super) fn parts_of(&self, topics: &Range<usize>) -> Range<usize> {
        let first_of = |topic| self.partitions.partition_point(|key| (key.0 as usize) < topic);
        first_of(topics.start)..first_of(topics.end)
    }

    pub(super) fn part_of(&self, (topic, index): &Place) -> Option<usize> {
        self.partitions.binary_search(&(self.topic_index(topic.as_bytes())?, *index)).ok()
    }

    pub(super) fn topic_index(&self, name: &[u8]) -> Option<u32> {
        match &self.topics[..] {
            [only] => (only.as_bytes() == name).then_some(0),
            _ => self.topic_indexes.get(name).copied(),
        }
    }

    pub(super) fn open_batch(&self, now: u64) -> OpenBatch {
        self.batch_pool.open(now, self.timestamp(now))
    }

    pub(super) fn draw_key(&self) -> u64 {
        let (keys, random) = &mut *self.keys.borrow_mut();
        keys.draw(random)
    }

    pub(super) async fn connect(&self, broker: i32) -> Result<BrokerConnection, ClientError> {
        while self.connecting.get() >= CONNECTING_MAX {
            self.world.sleep(Duration::from_millis(1)).await;
        }
        let Some(address) = self.leaders.address(broker) else {
            let broker = format!("{broker} (node id)");
            return Err(ClientError::Unreachable { broker, why: "the cluster doesn't list it".to_owned() });
        };
        self.connecting.update(|count| count + 1);
        let connection = BrokerConnection::open(&self.world.shared(), &address, &self.connect_options).await;
        self.connecting.update(|count| count - 1);
        connection
    }

    pub(super) fn count_error(&self, error: &ClientError) {
        let counts = &mut self.measures.borrow_mut().counts;
        match error {
            ClientError::Refused { code, .. } => *counts.errors.entry(*code).or_default() += 1,
            _ => counts.disconnects += 1,
        }
    }

    /// Enters work that will never be acknowledged with its age. Leaving it out would improve the latencies.
    pub(super) fn count_unfinished(&self, due: u64, count: u64) {
        let (age, mut measures) = (self.now().saturating_sub(due), self.measures.borrow_mut());
        measures.counts.unfinished += count;
        measures.ack.saturating_record_n(age, count);
        if self.load.measures_e2e() {
            measures.e2e.saturating_record_n(age, count * u64::from(self.load.readers()));
        }
    }

    /// The same for acknowledged records that will never reach the consumers of one subscription.
    pub(super) fn count_unreceived(&self, due: u64, count: u64) {
        let mut measures = self.measures.borrow_mut();
        measures.counts.unreceived += count;
        if self.load.measures_e2e() && count > 0 {
            measures.e2e.saturating_record_n(self.now().saturating_sub(due), count);
        }
    }

    /// Runs a transaction or a connection. It counts as unfinished if it fails, or if the phase ends without it.
    pub(super) async fn attempt<T>(
        &self,
        (due, number): (u64, u64),
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        self.attempts.borrow_mut().insert((due, number));
        let outcome = work.await;
        if self.attempts.borrow_mut().remove(&(due, number)) && outcome.is_err() {
            self.count_unfinished(due, 1);
        }
        outcome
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

//! Runs the timers of the active replicas. A replica is active from a change or a deadline until a tick finds that it waits
//! for nothing. Quiet replicas are never visited.

use super::effects::PendingEffects;
use super::partition::Partition;
use super::totals::{Summary, Totals};
use super::tracked::ActiveList;
use ringlog_base::expiry::ExpiryClock;
use ringlog_base::{NodeId, Now, PartitionMap, SortedMap, SortedSet, TopicPartition};
use ringlog_wire::Str;
use std::rc::Rc;
use std::sync::Arc;

pub(crate) type Partitions = PartitionMap<Partition>;

#[derive(Default)]
pub(crate) struct Ticker {
    active: Rc<ActiveList>,
    totals: Totals,
    clock: Arc<ExpiryClock>,
    /// When a fetch of each follower last waited for records of this shard, by the wall clock.
    waited_ms: SortedMap<NodeId, i64>,
}

impl Ticker {
    pub(crate) fn new(clock: Arc<ExpiryClock>) -> Self {
        Ticker { clock, ..Ticker::default() }
    }

    pub(crate) fn add(&self, partition: &mut Partition) {
        partition.set_quiet(&self.active);
        partition.activate();
    }

    pub(crate) fn remove(&mut self, partition: &mut Partition) {
        partition.set_summary(Summary::default(), &mut self.totals);
    }

    pub(crate) fn note_waiting(&mut self, follower: NodeId, now_ms: i64) {
        self.waited_ms.insert(follower, now_ms);
    }

    /// Begins a tick. Returns the number of replicas to visit.
    pub(crate) fn begin(&self, table: &mut Partitions, now: Now) -> usize {
        for key in self.totals.with_expired_producers(self.clock.confirmed_ms(now)) {
            table.get_mut(&key).expect("the totals have only open replicas").activate();
        }
        self.active.begin_tick(now.mono_ms)
    }

    /// Visits the next `count` replicas. Returns the followers among them.
    pub(crate) fn visit(
        &mut self,
        table: &mut Partitions,
        count: usize,
        now: Now,
        pending: &mut PendingEffects,
    ) -> Vec<TopicPartition> {
        let (mut followers, confirmed_ms) = (Vec::new(), self.clock.confirmed_ms(now));
        for key in (0..count).map_while(|_| self.active.pop()) {
            let Some(partition) = table.get_mut(&key).filter(|it| it.is_active()) else { continue };
            partition.tick((now, confirmed_ms), &self.waited_ms, pending);
            partition.set_summary(Summary::of(partition), &mut self.totals);
            partition.set_quiet(&self.active);
            if partition.stays_active(now.wall_ms) {
                partition.activate();
            }
            followers.extend((!partition.replica().is_leading()).then_some(key));
        }
        followers
    }

    pub(crate) fn active(&self) -> SortedSet<TopicPartition> {
        self.active.keys()
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    pub(crate) fn take_changed_topics(&mut self) -> SortedSet<Str> {
        self.totals.take_changed_topics()
    }
}

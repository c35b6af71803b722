//! Counts the traffic of the topics on this shard, so that reading the counters takes no time for each partition. The console
//! reads only the busy topics, and the metrics read the totals of all topics.

use ringlog_base::{SortedMap, TopicId};
use ringlog_io::World;
use ringlog_peer::query::{BUSY_MEMORY, BusyTopic, TopicUse};
use ringlog_wire::Str;
use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::rc::{Rc, Weak};

#[derive(Default)]
pub struct BusyTopics {
    topics: RefCell<SortedMap<Str, Rc<Counters>>>,
    generation: Cell<u64>,
    /// The replicas of a topic keep its totals alive.
    totals: RefCell<SortedMap<TopicId, Weak<Totals>>>,
}

struct Totals {
    topic: Str,
    /// Bytes produced, records produced, and bytes fetched.
    counts: Cell<[u64; 3]>,
    invalid_records: Cell<u64>,
}

#[derive(Default)]
struct Counters {
    generation: u64,
    /// Bytes produced, records produced, and bytes fetched.
    counts: Cell<[u64; 3]>,
    /// Whether there was traffic since the last `forget_quiet`.
    has_risen: Cell<bool>,
}

/// A replica's link to the counters of its topic. Only the first batch after a quiet time looks the topic up.
pub struct TopicMeter {
    all: Rc<BusyTopics>,
    counters: Weak<Counters>,
    totals: Rc<Totals>,
}

impl BusyTopics {
    pub fn meter(self: &Rc<Self>, id: TopicId, topic: &Str) -> TopicMeter {
        let mut all = self.totals.borrow_mut();
        let known = all.entry(id).or_default();
        let totals = known.upgrade().unwrap_or_else(|| {
            Rc::new(Totals { topic: topic.clone(), counts: Cell::default(), invalid_records: Cell::new(0) })
        });
        *known = Rc::downgrade(&totals);
        TopicMeter { all: self.clone(), counters: Weak::new(), totals }
    }

    /// The totals of at most `most` topics that have replicas here, in order, beginning after `after`.
    pub fn totals(
        &self,
        after: Option<TopicId>,
        most: usize,
        size_of: &dyn Fn(TopicId) -> u64,
    ) -> Vec<TopicUse> {
        let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let describe = |(&id, totals): (&TopicId, &Weak<Totals>)| {
            let totals = totals.upgrade()?;
            let (topic, [produced_bytes, produced_records, fetched_bytes]) =
                (totals.topic.clone(), totals.counts.get());
            Some(TopicUse {
                id,
                topic,
                produced_bytes,
                produced_records,
                fetched_bytes,
                size_bytes: size_of(id),
                invalid_records: totals.invalid_records.get(),
            })
        };
        self.totals.borrow().range(rest).filter_map(describe).take(most).collect()
    }

    /// At most `most` topics, in order, beginning after `after`.
    pub fn list(&self, after: Option<&str>, most: usize) -> Vec<BusyTopic> {
        let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let describe = |(topic, it): (&Str, &Rc<Counters>)| {
            let [produced_bytes, produced_records, fetched_bytes] = it.counts.get();
            let (topic, generation) = (topic.clone(), it.generation);
            BusyTopic { topic, generation, produced_bytes, produced_records, fetched_bytes }
        };
        self.topics.borrow().range::<str, _>(rest).take(most).map(describe).collect()
    }

    /// Forgets quiet and deleted topics until the shard ends.
    pub async fn forget_task(self: Rc<Self>, world: World) {
        loop {
            world.sleep(BUSY_MEMORY).await;
            self.forget_quiet();
        }
    }

    fn forget_quiet(&self) {
        self.generation.set(self.generation.get() + 1);
        self.topics.borrow_mut().retain(|_, counters| counters.has_risen.take());
        self.totals.borrow_mut().retain(|_, totals| totals.strong_count() > 0);
    }
}

impl TopicMeter {
    pub(super) fn add_invalid(&self, records: u64) {
        self.totals.invalid_records.update(|all| all + records);
    }

    /// Adds bytes produced, records produced, and bytes fetched. An empty fetch leaves a topic quiet.
    pub(super) fn add(&mut self, more: [u64; 3]) {
        if more != [0; 3] {
            let counters = self.counters.upgrade().unwrap_or_else(|| self.link());
            let add = |counts: [u64; 3]| std::array::from_fn(|nth| counts[nth] + more[nth]);
            counters.counts.update(add);
            self.totals.counts.update(add);
            counters.has_risen.set(true);
        }
    }

    #[cold]
    fn link(&mut self) -> Rc<Counters> {
        let new = || Rc::new(Counters { generation: self.all.generation.get(), ..Counters::default() });
        let counters =
            self.all.topics.borrow_mut().entry(self.totals.topic.clone()).or_insert_with(new).clone();
        self.counters = Rc::downgrade(&counters);
        counters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meter(all: &Rc<BusyTopics>, letter: u8) -> TopicMeter {
        all.meter(TopicId([letter; 16]), &Str::from(char::from(letter).to_string()))
    }

    #[test]
    fn a_topic_has_one_entry_for_all_its_replicas_and_only_while_it_is_busy() {
        let all = Rc::new(BusyTopics::default());
        let listed = |after| -> Vec<_> {
            all.list(after, 10).iter().map(|it| (it.generation, it.produced_bytes)).collect()
        };
        let (mut first, mut second) = (meter(&all, b'a'), meter(&all, b'b'));
        first.add([1, 1, 0]);
        (0..3000).for_each(|_| meter(&all, b'b').add([1, 1, 0]));
        all.forget_quiet();
        assert_eq!((listed(None), listed(Some("a"))), (vec![(0, 1), (0, 3000)], vec![(0, 3000)]));
        first.add([0; 3]);
        second.add([5, 1, 0]);
        all.forget_quiet();
        assert_eq!(listed(None), [(0, 3005)]);
        first.add([7, 1, 0]);
        assert_eq!(listed(None), [(2, 7), (0, 3005)]);
    }

    #[test]
    fn the_totals_of_a_topic_last_as_long_as_any_of_its_replicas() {
        let all = Rc::new(BusyTopics::default());
        let listed = |after| Vec::from_iter(all.totals(after, 10, &|_| 0).iter().map(|it| it.produced_bytes));
        let (mut first, _other_topic) = (meter(&all, b'a'), meter(&all, b'b'));
        first.add([2, 1, 0]);
        meter(&all, b'a').add([3, 1, 0]);
        (0..2).for_each(|_| all.forget_quiet());
        assert_eq!((listed(None), listed(Some(TopicId([b'a'; 16])))), (vec![5, 0], vec![0]));
        drop(first);
        assert_eq!(listed(None), [0]);
    }
}

//! Evens out one role among the brokers: holding a replica, or being the preferred leader.
//!
//! The goals, in order of priority: spread each topic over the brokers, give them the same number of partitions, and give
//! them the same bytes: those that replicas store, or those that leaders send and receive. No step for one goal harms a higher one.

use super::{Partition, Placements};
use ringlog_base::{Order, SortedMap, SortedSet};

/// Bytes count as even when every broker is within 5 % of the mean. Getting closer isn't worth the copying.
const BYTES_TOLERANCE_DIVISOR: i64 = 20;

/// The number of partitions among which a move picks the best size, so that large clusters are planned quickly.
const CHOICES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Replica,
    Leader,
}

impl Role {
    fn bytes(self, partition: &Partition) -> i64 {
        match self {
            Role::Replica => partition.bytes,
            Role::Leader => partition.traffic,
        }
    }

    fn holders(self, partition: &Partition) -> &[i32] {
        match self {
            Role::Replica => &partition.replicas,
            Role::Leader => partition.replicas.get(..1).unwrap_or_default(),
        }
    }
}

/// What one broker has in the role.
#[derive(Default)]
struct Holding {
    by_topic: SortedMap<usize, SortedSet<usize>>,
    count: usize,
    bytes: i64,
}

impl Holding {
    fn of_topic(&self, topic: usize) -> usize {
        self.by_topic.get(&topic).map_or(0, SortedSet::len)
    }

    fn add(&mut self, index: usize, partition: &Partition, role: Role) {
        self.by_topic.entry(partition.topic).or_default().insert(index);
        (self.count, self.bytes) = (self.count + 1, self.bytes + role.bytes(partition));
    }

    fn remove(&mut self, index: usize, partition: &Partition, role: Role) {
        self.by_topic.entry(partition.topic).or_default().remove(&index);
        (self.count, self.bytes) = (self.count - 1, self.bytes - role.bytes(partition));
    }
}

pub(crate) struct Evening<'a> {
    all: &'a mut Placements,
    role: Role,
    /// Only the brokers that take part.
    holdings: SortedMap<i32, Holding>,
    /// The partitions changed so far. `limit` is their maximum number.
    changed: &'a mut SortedSet<usize>,
    limit: usize,
}

impl<'a> Evening<'a> {
    pub(crate) fn run(all: &'a mut Placements, role: Role, changed: &'a mut SortedSet<usize>, limit: usize) {
        let balanced = all.brokers.values().filter(|broker| broker.is_balanced);
        let mut holdings: SortedMap<i32, Holding> = balanced.map(|it| (it.id, Holding::default())).collect();
        for (index, partition) in all.partitions.iter().enumerate() {
            for id in role.holders(partition) {
                holdings.get_mut(id).into_iter().for_each(|it| it.add(index, partition, role));
            }
        }
        let topics: SortedSet<usize> = all.partitions.iter().map(|it| it.topic).collect();
        let mut evening = Evening { all, role, holdings, changed, limit };
        // Every step improves a goal, so the loop terminates. A step may unblock a move that the rack rule had ruled out.
        loop {
            let spread =
                topics.iter().fold(false, |has_moved, topic| evening.spread_topic(*topic) | has_moved);
            if !(spread | evening.even_counts() | evening.even_bytes()) {
                return;
            }
        }
    }

    fn may_pass(&self, index: usize, from: i32, to: i32) -> bool {
        let has_room = self.changed.len() < self.limit;
        match self.role {
            Role::Replica => has_room && self.all.fits(index, from, to),
            Role::Leader => {
                (has_room || self.changed.contains(&index))
                    && self.all.partitions[index].replicas.contains(&to)
            }
        }
    }

    fn pass(&mut self, index: usize, from: i32, to: i32) {
        let partition = &self.all.partitions[index];
        self.holdings.entry(from).or_default().remove(index, partition, self.role);
        self.holdings.entry(to).or_default().add(index, partition, self.role);
        let swapped = |id: &i32| {
            if *id == from {
                to
            } else if *id == to {
                from
            } else {
                *id
            }
        };
        let replicas = partition.replicas.iter().map(swapped).collect();
        self.all.set_replicas(index, replicas);
        self.changed.insert(index);
    }

    /// The brokers, from the one with least to the one with most.
    fn ranked<K: Ord>(&self, key: impl Fn(&Holding) -> K) -> Vec<i32> {
        let mut ids = Vec::from_iter(self.holdings.keys().copied());
        ids.order_by_key(|id| key(&self.holdings[id]));
        ids
    }

    /// Passes one partition from a broker to another that has at least two fewer by `count`. `choices` lists those
    /// that may go. Takes the size that evens the bytes best.
    fn pass_one(
        &mut self,
        count: impl Fn(&Holding) -> usize,
        mut choices: impl FnMut(&Self, i32, i32) -> Vec<usize>,
    ) -> bool {
        let ranked = self.ranked(|it| (count(it), it.count, it.bytes));
        for &from in ranked.iter().rev() {
            for &to in &ranked {
                let (giver, taker) = (&self.holdings[&from], &self.holdings[&to]);
                let Some(gap @ 2..) = count(giver).checked_sub(count(taker)) else { break };
                let wanted = (giver.bytes - taker.bytes) / i64::try_from(gap).unwrap_or(i64::MAX);
                let distance = |index: &usize| self.role.bytes(&self.all.partitions[*index]).abs_diff(wanted);
                if let Some(index) = choices(self, from, to).into_iter().min_by_key(distance) {
                    self.pass(index, from, to);
                    return true;
                }
            }
        }
        false
    }

    fn spread_topic(&mut self, topic: usize) -> bool {
        let choices = |this: &Self, from: i32, to: i32| {
            let held = this.holdings[&from].by_topic.get(&topic).into_iter().flatten().copied();
            held.filter(|index| this.may_pass(*index, from, to)).take(CHOICES_MAX).collect()
        };
        let mut has_moved = false;
        while self.pass_one(|it| it.of_topic(topic), choices) {
            has_moved = true;
        }
        has_moved
    }

    fn even_counts(&mut self) -> bool {
        // The search goes on at the topic at which it stopped, because the topics before have given what they can.
        let (mut has_moved, mut resume) = (false, SortedMap::new());
        let mut choices = |this: &Self, from: i32, to: i32| {
            let (topics, first) = (&this.holdings[&from].by_topic, resume.entry((from, to)).or_insert(0));
            let topics = topics.range(*first..).chain(topics.range(..*first));
            let held = topics
                .filter(|(topic, held)| held.len() > this.holdings[&to].of_topic(**topic))
                .flat_map(|it| it.1);
            let found = Vec::from_iter(
                held.copied().filter(|index| this.may_pass(*index, from, to)).take(CHOICES_MAX),
            );
            *first = found.last().map_or(0, |index| this.all.partitions[*index].topic);
            found
        };
        while self.pass_one(|it| it.count, &mut choices) {
            has_moved = true;
        }
        has_moved
    }

    /// Lets brokers exchange a large partition for a small one, which keeps their counts.
    fn even_bytes(&mut self) -> bool {
        let total: i64 = self.holdings.values().map(|it| it.bytes).sum();
        let mean = total / i64::try_from(self.holdings.len().max(1)).unwrap_or(i64::MAX);
        let (tolerance, mut has_moved) = (mean / BYTES_TOLERANCE_DIVISOR, false);
        while mean > 0 && self.changed.len() + 2 <= self.limit {
            let (ranked, bytes) = (self.ranked(|it| it.bytes), |id: i32| self.holdings[&id].bytes);
            let pairs = ranked.iter().rev().flat_map(|from| ranked.iter().map(move |to| (*from, *to)));
            let mut uneven = pairs.filter(|&(from, to)| {
                bytes(from) - bytes(to) > tolerance
                    && (bytes(from) > mean + tolerance || bytes(to) < mean - tolerance)
            });
            let found = uneven.find_map(|(from, to)| Some((from, to, self.best_exchange(from, to)?)));
            let Some((from, to, (large, small))) = found else { break };
            self.pass(large, from, to);
            self.pass(small, to, from);
            has_moved = true;
        }
        has_moved
    }

    /// What `from` can give to `to` in an exchange, as (class, bytes, partition), in order. Only partitions of one class may be
    /// exchanged: those of one topic or, with `None`, those whose topic stays as well spread without them.
    fn offers(&self, from: i32, to: i32) -> Vec<(Option<usize>, i64, usize)> {
        let mut offers = Vec::new();
        for (topic, held) in &self.holdings[&from].by_topic {
            let is_spare = held.len() > self.holdings[&to].of_topic(*topic);
            for &index in held.iter().filter(|index| self.may_pass(**index, from, to)) {
                let bytes = self.role.bytes(&self.all.partitions[index]);
                offers.push((Some(*topic), bytes, index));
                offers.extend(is_spare.then_some((None, bytes, index)));
            }
        }
        offers.order();
        offers
    }

    /// The exchange that brings the bytes of two brokers closest together, if one brings them closer.
    fn best_exchange(&self, from: i32, to: i32) -> Option<(usize, usize)> {
        let (gap, returns) = (self.holdings[&from].bytes - self.holdings[&to].bytes, self.offers(to, from));
        let exchanges = self.offers(from, to).into_iter().flat_map(|(class, bytes, large)| {
            let ideal = returns.partition_point(|it| (it.0, it.1) < (class, bytes - gap / 2));
            let nearest = returns[ideal.saturating_sub(1)..].iter().take(2).filter(move |it| it.0 == class);
            nearest.map(move |&(_, returned, small)| ((gap - 2 * (bytes - returned)).abs(), large, small))
        });
        exchanges.min().filter(|(left, ..)| *left < gap).map(|(_, large, small)| (large, small))
    }
}

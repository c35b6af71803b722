//! Computes replica reassignments for existing partitions: to drain brokers, to spread replicas evenly, or to change
//! the replication factor. The code depends on neither the metadata nor a protocol, so the active controller and the
//! command-line tools both use it.

#[cfg(test)]
mod tests;

use ringlog_base::{Order, SortedMap, SortedSet};
use std::cmp::Reverse;

/// A running broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub rack: Option<String>,
    /// Whether balancing may move replicas and leaders to and from this broker.
    pub is_balanced: bool,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// Brokers that have a replica. The first is the preferred leader.
    pub replicas: Vec<i32>,
    /// Size of one replica; 0 if unknown.
    pub bytes: i64,
}

/// A reassignment: the partition's index in the list of partitions, and its new replicas.
pub type Change = (usize, Vec<i32>);

/// The load of one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub replicas: usize,
    /// The number of partitions whose preferred leader is this broker.
    pub leaders: usize,
    pub bytes: i64,
}

/// All partitions of a cluster, and its brokers.
#[derive(Clone, Debug)]
pub struct Placements {
    brokers: SortedMap<i32, Broker>,
    partitions: Vec<Partition>,
    loads: SortedMap<i32, Load>,
}

impl Placements {
    /// Among partitions of equal size, those that come first in the list move first.
    #[must_use]
    pub fn new(brokers: Vec<Broker>, partitions: Vec<Partition>) -> Self {
        let loads = brokers.iter().map(|broker| (broker.id, Load::default())).collect();
        let brokers = brokers.into_iter().map(|broker| (broker.id, broker)).collect();
        let mut all = Placements { brokers, partitions, loads };
        for index in 0..all.partitions.len() {
            all.count(index, true);
        }
        all
    }

    /// The load of each broker, by its ID.
    #[must_use]
    pub fn loads(&self) -> &SortedMap<i32, Load> {
        &self.loads
    }

    /// Adds a partition to the loads of its brokers, or subtracts it if `is_added` is false.
    fn count(&mut self, index: usize, is_added: bool) {
        let Partition { replicas, bytes } = &self.partitions[index];
        for (position, broker) in replicas.iter().enumerate() {
            let load = self.loads.entry(*broker).or_default();
            let leads = usize::from(position == 0);
            if is_added {
                load.replicas += 1;
                load.leaders += leads;
                load.bytes += bytes;
            } else {
                load.replicas -= 1;
                load.leaders -= leads;
                load.bytes -= bytes;
            }
        }
    }

    fn set_replicas(&mut self, index: usize, replicas: Vec<i32>) {
        self.count(index, false);
        self.partitions[index].replicas = replicas;
        self.count(index, true);
    }

    /// Moves all replicas away from some brokers.
    ///
    /// # Errors
    /// The index of a partition for which too few brokers are left.
    pub fn drain(mut self, leaving: &SortedSet<i32>) -> Result<Vec<Change>, usize> {
        let before = self.partitions.clone();
        for index in 0..self.partitions.len() {
            while let Some(position) =
                self.partitions[index].replicas.iter().position(|id| leaving.contains(id))
            {
                let target = self.target(index, Some(position), leaving).ok_or(index)?;
                let mut replicas = self.partitions[index].replicas.clone();
                replicas[position] = target;
                self.set_replicas(index, replicas);
            }
        }
        Ok(self.changes(&before))
    }

    /// Changes the replication factor of some partitions, and keeps their preferred leaders.
    ///
    /// # Errors
    /// The index of a partition for which there are too few brokers.
    pub fn set_factor(
        mut self,
        partitions: impl IntoIterator<Item = usize>,
        factor: usize,
    ) -> Result<Vec<Change>, usize> {
        let before = self.partitions.clone();
        for index in partitions {
            while self.partitions[index].replicas.len() < factor {
                let target = self.target(index, None, &SortedSet::new()).ok_or(index)?;
                let mut replicas = self.partitions[index].replicas.clone();
                replicas.push(target);
                self.set_replicas(index, replicas);
            }
            while self.partitions[index].replicas.len() > factor.max(1) {
                let mut replicas = self.partitions[index].replicas.clone();
                replicas.remove(self.dispensable(&replicas));
                self.set_replicas(index, replicas);
            }
        }
        Ok(self.changes(&before))
    }

    /// Returns the position of the best replica to remove. It prefers a replica on a stopped broker, then one that
    /// shares a rack with another replica, then one on the broker with the most data. The preferred leader is kept, so
    /// that clients needn't find a new leader.
    fn dispensable(&self, replicas: &[i32]) -> usize {
        let use_of = |position: &usize| {
            let id = replicas[*position];
            let (runs, load) = (self.brokers.contains_key(&id), self.loads[&id]);
            let shares_rack = self.shares_rack(replicas, Some(*position), id);
            (runs, !shares_rack, Reverse((load.bytes, load.replicas)))
        };
        (1..replicas.len()).min_by_key(use_of).unwrap_or(0)
    }

    /// The best broker for a new replica, which may replace the replica at `position`. It prefers a rack without
    /// another replica, and then a broker with little data.
    fn target(&self, index: usize, position: Option<usize>, leaving: &SortedSet<i32>) -> Option<i32> {
        let replicas = &self.partitions[index].replicas;
        let free = self.brokers.values().filter(|it| !leaving.contains(&it.id) && !replicas.contains(&it.id));
        let cost = |broker: &&Broker| {
            let load = self.loads[&broker.id];
            let shares_rack = self.shares_rack(replicas, position, broker.id);
            (!broker.is_balanced, shares_rack, load.bytes, load.replicas, broker.id)
        };
        free.min_by_key(cost).map(|broker| broker.id)
    }

    /// Whether a broker shares its rack with a replica other than the replica at `position`.
    fn shares_rack(&self, replicas: &[i32], position: Option<usize>, broker: i32) -> bool {
        let rack = |id: i32| self.brokers.get(&id).and_then(|broker| broker.rack.as_deref());
        let others = replicas.iter().enumerate().filter(|(other, _)| Some(*other) != position);
        rack(broker).is_some_and(|own| others.into_iter().any(|(_, id)| rack(*id) == Some(own)))
    }

    /// Evens out the numbers of replicas and preferred leaders across brokers, as far as possible. No replica moves
    /// into a rack that has another replica of its partition. Returns at most `limit` changes.
    #[must_use]
    pub fn balance(mut self, limit: usize) -> Vec<Change> {
        let before = self.partitions.clone();
        let mut order: Vec<usize> = (0..before.len()).collect();
        order.order_by_key(|index| before[*index].bytes);
        let mut held: SortedMap<i32, Vec<usize>> = SortedMap::new();
        for index in order {
            before[index].replicas.iter().for_each(|id| held.entry(*id).or_default().push(index));
        }
        let mut changed = SortedSet::new();
        // Each step reduces the imbalance, so the loop terminates.
        while changed.len() < limit
            && let Some((index, from, to)) = self.uneven_replica(&held)
        {
            let replicas = &self.partitions[index].replicas;
            let moved = replicas.iter().map(|id| if *id == from { to } else { *id }).collect();
            self.set_replicas(index, moved);
            held.entry(to).or_default().push(index);
            changed.insert(index);
        }
        self.even_leaders(limit, &mut changed);
        self.changes(&before)
    }

    /// The brokers that take part in balancing, ordered from fewest replicas to most.
    fn balanced_brokers(&self) -> Vec<i32> {
        let balanced = self.brokers.values().filter(|broker| broker.is_balanced);
        let mut ids: Vec<i32> = balanced.map(|broker| broker.id).collect();
        ids.order_by_key(|id| self.loads[id].replicas);
        ids
    }

    /// Finds a replica that can move from a broker with many replicas to a broker with fewer. `held` lists the
    /// partitions of each broker, and may include partitions that have already moved away.
    fn uneven_replica(&self, held: &SortedMap<i32, Vec<usize>>) -> Option<(usize, i32, i32)> {
        let brokers = self.balanced_brokers();
        for from in brokers.iter().rev() {
            for to in &brokers {
                if self.loads[from].replicas < self.loads[to].replicas + 2 {
                    break;
                }
                let fits = |index: &&usize| self.fits(**index, *from, *to);
                if let Some(index) = held.get(from).and_then(|held| held.iter().find(fits)) {
                    return Some((*index, *from, *to));
                }
            }
        }
        None
    }

    /// Whether a replica can move without joining another replica in the same rack.
    fn fits(&self, index: usize, from: i32, to: i32) -> bool {
        let replicas = &self.partitions[index].replicas;
        let Some(position) = replicas.iter().position(|id| *id == from) else { return false };
        let is_worse = || {
            self.shares_rack(replicas, Some(position), to)
                && !self.shares_rack(replicas, Some(position), from)
        };
        !replicas.contains(&to) && !is_worse()
    }

    /// Changes preferred leaders from brokers that lead more partitions to brokers that lead fewer.
    fn even_leaders(&mut self, limit: usize, changed: &mut SortedSet<usize>) {
        let mut goes_on = true;
        while std::mem::take(&mut goes_on) {
            for index in 0..self.partitions.len() {
                if changed.len() >= limit && !changed.contains(&index) {
                    continue;
                }
                if let Some(position) = self.better_leader(index) {
                    let mut replicas = self.partitions[index].replicas.clone();
                    replicas.swap(0, position);
                    self.set_replicas(index, replicas);
                    changed.insert(index);
                    goes_on = true;
                }
            }
        }
    }

    /// The position of a replica that would be a better preferred leader, because its broker leads fewer partitions.
    fn better_leader(&self, index: usize) -> Option<usize> {
        let replicas = &self.partitions[index].replicas;
        let leads = |id: &i32| self.loads[id].leaders;
        let is_balanced = |id: &i32| self.brokers.get(id).is_some_and(|broker| broker.is_balanced);
        let first = replicas.first().filter(|id| is_balanced(id))?;
        let candidates = replicas.iter().enumerate().filter(|(_, id)| is_balanced(id));
        let (position, least) = candidates.min_by_key(|(_, id)| leads(id))?;
        (leads(first) >= leads(least) + 2).then_some(position)
    }

    fn changes(self, before: &[Partition]) -> Vec<Change> {
        let after = self.partitions.into_iter().enumerate();
        let changed = after.filter(|(index, partition)| partition.replicas != before[*index].replicas);
        changed.map(|(index, partition)| (index, partition.replicas)).collect()
    }
}

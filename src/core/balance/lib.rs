//! Computes replica reassignments for existing partitions: to drain brokers, to spread replicas evenly, or to change
//! the replication factor. The code depends on neither the metadata nor a protocol, so the active controller and the
//! command-line tools both use it.

mod evening;
#[cfg(test)]
mod tests;

use evening::{Evening, Role};
use ringlog_base::{SortedMap, SortedSet};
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
    /// A number that the partitions of one topic share.
    pub topic: usize,
    /// Brokers that have a replica. The first is the preferred leader.
    pub replicas: Vec<i32>,
    /// Size of one replica; 0 if unknown.
    pub bytes: i64,
    /// The load on its leader, in any unit that all partitions share.
    pub traffic: i64,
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
        let Partition { replicas, bytes, .. } = &self.partitions[index];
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

    /// Evens out the replicas and then the preferred leaders, as far as possible: those of each topic, their numbers, and
    /// their bytes or traffic. No replica moves into a rack that has another replica of its partition. Returns at most `limit` changes.
    #[must_use]
    pub fn balance(mut self, limit: usize) -> Vec<Change> {
        let (before, mut changed) = (self.partitions.clone(), SortedSet::new());
        for role in [Role::Replica, Role::Leader] {
            Evening::run(&mut self, role, &mut changed, limit);
        }
        self.changes(&before)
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

    fn changes(self, before: &[Partition]) -> Vec<Change> {
        let after = self.partitions.into_iter().enumerate();
        let changed = after.filter(|(index, partition)| partition.replicas != before[*index].replicas);
        changed.map(|(index, partition)| (index, partition.replicas)).collect()
    }
}

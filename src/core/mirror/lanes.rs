//! Spreads partitions over several connections, or lanes, to one broker of the source. Apache Kafka's send buffer has
//! 100 KiB by default, which limits a connection to about 3 MB/s at a round trip of 40 ms.

/// The most lanes between two brokers, unless each shard would get fewer than two.
const LANES_MAX: usize = 16;

/// For each lane of a shard, the number of its busy partitions and of all its partitions.
#[derive(Debug)]
pub struct LaneLoads(Vec<(usize, usize)>);

impl LaneLoads {
    #[must_use]
    pub fn new(shards: u16) -> Self {
        LaneLoads(vec![(0, 0); (LANES_MAX / usize::from(shards)).max(2)])
    }

    pub fn add(&mut self, lane: usize, is_busy: bool) {
        let (busy, all) = &mut self.0[lane];
        (*busy, *all) = (*busy + usize::from(is_busy), *all + 1);
    }

    /// Moves one busy partition of a lane to the lane with the least load, if that makes the loads more even. Returns that
    /// lane.
    pub fn relieve(&mut self, from: usize) -> Option<usize> {
        let (busy, all) = self.0[from];
        let to = (0..self.0.len()).min_by_key(|lane| self.0[*lane]).filter(|to| self.0[*to].0 + 1 < busy)?;
        self.0[from] = (busy - 1, all - 1);
        self.add(to, true);
        Some(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_partitions_go_to_empty_lanes_first_and_end_up_even() {
        let mut loads = LaneLoads::new(4);
        (0..7).for_each(|_| loads.add(0, true));
        loads.add(1, false);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| loads.relieve(0))), [2, 3, 1, 2, 3]);
        assert_eq!(loads.relieve(2), None);
    }
}

//! Chooses the directory for a new log.
//!
//! The partitions of a topic usually have the same traffic, so each topic is spread by itself. A directory's share is
//! proportional to its free space and its idle time. Apache Kafka only counts partitions.

use crate::plan::ample_bytes;

/// A directory that is busy all the time keeps this percentage of its weight.
const BUSY_WEIGHT_PERCENT: u64 = 25;

/// A directory that may get the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate {
    /// Both are 0 if they are unknown.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub busy_percent: u64,
    /// All replicas in the directory, and those of the log's topic.
    pub replicas: u64,
    pub topic_replicas: u64,
    pub is_hung: bool,
    pub is_cordoned: bool,
}

/// The index of the best candidate. A hung, nearly full or cordoned directory is chosen only as a last resort, because the
/// replica has been assigned to this broker.
#[must_use]
pub fn choose_dir(candidates: &[Candidate]) -> Option<usize> {
    let replicas: u64 = candidates.iter().map(|it| it.replicas).sum();
    let rank = |it: &Candidate| {
        let idle = 100 - it.busy_percent.min(100) * (100 - BUSY_WEIGHT_PERCENT) / 100;
        let weight = u128::from(it.free_bytes.max(1)) * u128::from(idle);
        // In thousandths of a replica. The directory's part of all replicas spreads the topics that have one partition.
        let part = 1000 * (it.replicas + 1) * candidates.len() as u64 / (replicas + 1);
        let load = u128::from(1000 * it.topic_replicas + part);
        let is_nearly_full = it.total_bytes > 0 && it.free_bytes < ample_bytes(it.total_bytes);
        (it.is_hung, is_nearly_full, it.is_cordoned, (load << 80) / weight)
    };
    (0..candidates.len()).min_by_key(|index| rank(&candidates[*index]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(free_gib: u64) -> Candidate {
        Candidate { total_bytes: 1000 * GIB, free_bytes: free_gib * GIB, ..Candidate::default() }
    }

    /// Places topics, and returns how many replicas each directory gets.
    fn place(mut dirs: Vec<Candidate>, topics: usize, partitions: usize) -> Vec<u64> {
        let mut placed = vec![0; dirs.len()];
        for _ in 0..topics {
            dirs.iter_mut().for_each(|it| it.topic_replicas = 0);
            for _ in 0..partitions {
                let index = choose_dir(&dirs).unwrap();
                dirs[index].replicas += 1;
                dirs[index].topic_replicas += 1;
                placed[index] += 1;
            }
        }
        placed
    }

    #[test]
    fn similar_disks_get_equal_parts() {
        assert_eq!(place(vec![disk(900), disk(890), disk(905), disk(900)], 1, 16), [4; 4]);
        assert_eq!(place(vec![disk(900), disk(890)], 10, 1), [5, 5]);
    }

    #[test]
    fn room_and_time_decide() {
        assert_eq!(place(vec![disk(900), disk(300)], 1, 12), [9, 3]);
        assert_eq!(place(vec![disk(900), disk(300)], 12, 1), [9, 3]);
        assert_eq!(place(vec![disk(500), Candidate { busy_percent: 100, ..disk(500) }], 1, 10), [8, 2]);
    }

    #[test]
    fn a_new_disk_gets_more_of_a_topic_but_not_all() {
        let old = Candidate { replicas: 1000, ..disk(500) };
        assert_eq!(place(vec![old, old, disk(1000)], 1, 16), [4, 3, 9]);
    }

    #[test]
    fn a_disk_in_trouble_is_the_last_resort() {
        let (cordoned, hung) =
            (Candidate { is_cordoned: true, ..disk(999) }, Candidate { is_hung: true, ..disk(999) });
        assert_eq!(place(vec![cordoned, hung, disk(0), disk(200)], 1, 50), [0, 0, 0, 50]);
        assert_eq!(place(vec![hung, disk(0), cordoned], 1, 5), [0, 0, 5]);
    }
}

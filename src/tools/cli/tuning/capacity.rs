//! Predicts what one broker sustains, and how many brokers a load needs.

use std::time::Duration;

/// The share of a disk's write rate that is left for records. The rest is padding, indexes and checkpoints.
const DISK_SHARE: f64 = 0.95;
/// The same for a network card, with the headers of TCP and of the protocol.
const NETWORK_SHARE: f64 = 0.9;

/// Bytes per second in batches of 16 KiB, from the costs in `docs/guide/performance.md`: for one owner, and for each
/// core.
const OWNER_BYTES_PER_SECOND: f64 = 1e9;
const CORE_BYTES_PER_SECOND: f64 = 6e8;

/// A plan fills this share of the brokers' speed, which leaves room for peaks, replays and a broker that catches up.
const PLANNED_SHARE: f64 = 0.7;
/// Records take up to this many times their size on the disk.
const SPACE_FACTOR: f64 = 1.2;

/// What one machine offers. Rates are in bytes per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) disk_rate: u64,
    pub(super) disk_bytes: u64,
    /// `None` if no card names its speed.
    pub(super) network_rate: Option<u64>,
    pub(super) cores: u64,
    pub(super) owners: u64,
}

/// What a cluster has to take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) bytes_per_second: u64,
    pub(super) retention: Duration,
    pub(super) replicas: u64,
}

impl Capacity {
    /// The bytes per second that a broker can write for any length of time, and what limits them.
    pub(super) fn sustained(&self) -> (f64, &'static str) {
        let by_processors =
            (self.owners as f64 * OWNER_BYTES_PER_SECOND).min(self.cores as f64 * CORE_BYTES_PER_SECOND);
        let by_network = self.network_rate.map_or(f64::INFINITY, |rate| rate as f64 * NETWORK_SHARE);
        let limits = [(by_processors, "the processors"), (by_network, "the network")];
        let by_disks = (self.disk_rate as f64 * DISK_SHARE, "the disks");
        limits.into_iter().fold(by_disks, |least, limit| if limit.0 < least.0 { limit } else { least })
    }

    /// The number of brokers, and what decides it.
    pub(super) fn brokers_for(&self, demand: Demand) -> (u64, &'static str) {
        let written = demand.bytes_per_second as f64 * demand.replicas as f64;
        let for_rate = (written / (self.sustained().0 * PLANNED_SHARE)).ceil() as u64;
        let stored = written * demand.retention.as_secs_f64() * SPACE_FACTOR;
        let for_space = (stored / self.disk_bytes.max(1) as f64).ceil() as u64;
        let needs = [(for_rate, "the rate"), (for_space, "the space for the retention")];
        needs
            .into_iter()
            .fold((demand.replicas, "the replicas"), |most, need| if need.0 > most.0 { need } else { most })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: Capacity =
        Capacity { disk_rate: 200_000_000, disk_bytes: 1 << 40, network_rate: None, cores: 4, owners: 2 };

    #[test]
    fn the_slowest_part_limits_a_broker() {
        assert_eq!(VOLUME.sustained(), (190e6, "the disks"));
        assert_eq!(
            Capacity { network_rate: Some(125_000_000), ..VOLUME }.sustained(),
            (112.5e6, "the network")
        );
        assert_eq!(Capacity { disk_rate: 7_000_000_000, ..VOLUME }.sustained(), (2e9, "the processors"));
    }

    #[test]
    fn the_largest_need_decides_the_number_of_brokers() {
        let brokers = |megabytes: u64, hours| {
            VOLUME.brokers_for(Demand {
                bytes_per_second: megabytes * 1_000_000,
                retention: Duration::from_hours(hours),
                replicas: 3,
            })
        };
        assert_eq!([brokers(1, 1), brokers(200, 1)], [(3, "the replicas"), (5, "the rate")]);
        assert_eq!(brokers(200, 24), (57, "the space for the retention"));
    }
}

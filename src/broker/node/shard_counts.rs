//! How many shards a node has, and how many of them own partitions.

use ringlog_base::limits::{OWNERS_DEFAULT_MAX, SHARDS_MAX};
use ringlog_conf::BrokerConf;

/// The number of shards that a node with this configuration has on this machine.
#[must_use]
pub fn shard_count(conf: &BrokerConf) -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    match conf.shards {
        0 => u16::try_from(cores).unwrap_or(u16::MAX).min(SHARDS_MAX),
        shards => shards,
    }
}

/// The first shards own the partitions. Each has a journal on each disk, so their number follows the disks, not the cores.
#[must_use]
pub fn owner_count(conf: &BrokerConf) -> u16 {
    let for_disks = u16::try_from(conf.log_dirs.len()).unwrap_or(u16::MAX).clamp(2, OWNERS_DEFAULT_MAX);
    shard_count(conf).min(if conf.partition_shards == 0 { for_disks } else { conf.partition_shards })
}

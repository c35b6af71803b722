//! Finds out how much memory this process may use.

#![expect(clippy::disallowed_methods, reason = "the kernel is asked once, before any shard runs")]

use ringlog_conf::{BrokerConf, ConfigLayers};
use ringlog_node::{owner_count, shard_count};
use ringlog_rt::{descriptors_max, descriptors_needed, restrict_processors};
use ringlog_schemas::DECODING_BYTES_MAX;
use std::path::{Path, PathBuf};

/// Assumed if the kernel doesn't report the size of the memory.
const RAM_BYTES_DEFAULT: u64 = 4 << 30;

/// The memory that a broker may need outside its pools (`docs/guide/memory.md`). `PROCESS_BYTES` assumes 4,096
/// replicas, and each shard adds `SHARD_BYTES`.
const PROCESS_BYTES: usize = (256 + 64) << 20;
const SHARD_BYTES: usize = 96 << 20;

/// Returns a quarter of the memory that the process may use. If `memory.bytes` is 0, the pools are shares of this.
pub(super) fn default_bytes() -> u64 {
    ram_bytes() / 4
}

/// Validates a broker's settings for this machine. It also pins the process to the processors in `processor.list`, because the
/// default number of shards depends on how many processors are available.
///
/// # Errors
/// What is wrong with the settings.
pub(super) fn broker_conf(layers: ConfigLayers) -> Result<BrokerConf, Vec<String>> {
    let is_default = layers.value("memory.bytes").0.parse() == Ok(0u64);
    let mut conf = BrokerConf::check(layers, default_bytes())?;
    if !conf.processors.is_empty() {
        let remedy = "see `lscpu`, and the CPU set of the service or container";
        let refused =
            |number| vec![format!("processor.list: this process may not use processor {number}; {remedy}")];
        restrict_processors(&conf.processors).map_err(refused)?;
    }
    if conf.shards == 0 {
        let (owners, files_max) = (owner_count(&conf), descriptors_max() / 2);
        let by_files = (2..=shard_count(&conf)).take_while(|shards| {
            descriptors_needed(*shards, owners.min(*shards), conf.log_dirs.len()) <= files_max
        });
        conf.shards = by_files.last().unwrap_or(1).min(default_shards_max(&conf, ram_bytes()));
    }
    if is_default {
        grow_cache(&mut conf);
    }
    Ok(conf)
}

/// The most shards for which this much memory satisfies the formula of `docs/guide/memory.md`, but at least one.
fn shards_in_memory(conf: &BrokerConf, ram_bytes: u64) -> u16 {
    let left = ram_bytes.saturating_sub((conf.memory.total_bytes / 4 * 5 + PROCESS_BYTES) as u64);
    u16::try_from(left / SHARD_BYTES as u64).unwrap_or(u16::MAX).max(1)
}

/// Shards may always take an eighth of the RAM. Otherwise a large `memory.bytes` would leave a big server with one
/// shard.
fn default_shards_max(conf: &BrokerConf, ram_bytes: u64) -> u16 {
    let in_eighth = u16::try_from(ram_bytes / 8 / SHARD_BYTES as u64).unwrap_or(u16::MAX);
    shards_in_memory(conf, ram_bytes).max(in_eighth)
}

/// Warns if the memory may be too small for the number of shards.
pub(super) fn warn_of_shards(conf: &BrokerConf) {
    let most = shards_in_memory(conf, ram_bytes());
    if conf.shards > most {
        tracing::warn!(
            "the memory of this machine or container is enough for {most} of the {} shards",
            conf.shards
        );
    }
}

/// Raises the cache from its share of a quarter of the memory to the whole quarter, as far as the rest of the memory
/// still satisfies the formula of `docs/guide/memory.md`.
fn grow_cache(conf: &mut BrokerConf) {
    let decoding = if conf.schema_registry.is_some() { DECODING_BYTES_MAX } else { 0 };
    let outside = PROCESS_BYTES + usize::from(shard_count(conf)) * SHARD_BYTES + decoding;
    let (quarter, memory) = (conf.memory.total_bytes, &mut conf.memory);
    let total_max = (4 * quarter).saturating_sub(outside) / 5 * 4;
    let room = total_max.saturating_sub(memory.sum_of_limits());
    let more = quarter.saturating_sub(memory.tail_cache_bytes).min(room);
    memory.tail_cache_bytes += more;
    memory.total_bytes += more;
}

/// Returns the machine's memory in bytes, or the lowest limit of this process's control groups if that is less. In a
/// container, the machine has more memory than the process may use.
pub(super) fn ram_bytes() -> u64 {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let machine =
        read(Path::new("/proc/meminfo")).and_then(|text| parse_mem_total(&text)).unwrap_or(RAM_BYTES_DEFAULT);
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = limit_files(&groups, Path::new("/sys/fs/cgroup")).into_iter().filter_map(|path| {
        // Without a limit, the file contains "max" or, in cgroup v1, a number larger than any machine's memory.
        read(&path)?.trim().parse::<u64>().ok()
    });
    limits.fold(machine, u64::min)
}

/// Reads the total from the text of `/proc/meminfo`.
fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Returns the paths of the memory limit files of a process's cgroups and their ancestors, given the text of
/// `/proc/self/cgroup`. That text has one line without controllers in cgroup v2, and one line per hierarchy in v1.
fn limit_files(groups: &str, root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            names if names.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let inner = Path::new(group.trim_start_matches('/'));
        files.extend(inner.ancestors().map(|group| mount.join(group).join(file)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_shards_fit_into_a_container_and_fill_a_server() {
        let most = |memory_gib: f64, ram_gib: u64| {
            let conf =
                BrokerConf::check(ConfigLayers::default(), (memory_gib * f64::from(1 << 30)) as u64).unwrap();
            default_shards_max(&conf, ram_gib << 30)
        };
        assert_eq!([most(0.25, 1), most(0.5, 2), most(1.0, 1), most(60.0, 64)], [4, 11, 1, 85]);
    }

    fn files(groups: &str) -> Vec<String> {
        let files = limit_files(groups, Path::new("/sys/fs/cgroup"));
        files.iter().map(|path| path.display().to_string()).collect()
    }

    #[test]
    fn limits_are_those_of_the_group_and_of_all_around_it() {
        let one =
            ["/sys/fs/cgroup/a/b/memory.max", "/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"];
        assert_eq!(files("0::/a/b\n"), one);
        assert_eq!(
            files("0::/\n"),
            ["/sys/fs/cgroup/memory.max"],
            "a process in a container sees only its own group"
        );
    }

    #[test]
    fn version_1_has_a_hierarchy_for_memory() {
        let lines = "3:cpu,cpuacct:/x\n2:memory:/docker/1\n1:name=systemd:/y\n";
        let of_memory = |group: &str| format!("/sys/fs/cgroup/memory{group}/memory.limit_in_bytes");
        assert_eq!(files(lines), [of_memory("/docker/1"), of_memory("/docker"), of_memory("")]);
    }

    #[test]
    fn the_default_cache_is_a_quarter_of_the_memory_if_the_rest_suffices() {
        let cache_and_total_mib = |ram_mib: u64| {
            let mut conf = BrokerConf::check(ConfigLayers::default(), (ram_mib << 20) / 4).unwrap();
            conf.shards = 4;
            grow_cache(&mut conf);
            (conf.memory.tail_cache_bytes >> 20, conf.memory.total_bytes >> 20)
        };
        assert_eq!(cache_and_total_mib(1024).1, 256, "a small control group has no room for more");
        for ram_mib in [2048, 24 << 10, 1 << 20] {
            let (cache, total) = cache_and_total_mib(ram_mib);
            assert!(cache as u64 == ram_mib / 4 && total < 2 * cache, "{cache} and {total} of {ram_mib}");
        }
    }

    #[test]
    fn the_default_cache_leaves_room_for_decoding_records() {
        let mut conf = BrokerConf::check(ConfigLayers::default(), 400 << 20).unwrap();
        let (urls, user_info, trust_store) = (vec!["http://a".to_owned()], None, None);
        conf.schema_registry = Some(ringlog_conf::SchemaRegistrySettings { urls, user_info, trust_store });
        conf.shards = 4;
        grow_cache(&mut conf);
        let needed_mib = (conf.memory.total_bytes >> 20) * 5 / 4 + 320 + 4 * 96 + 160;
        assert!(needed_mib <= 1600, "{needed_mib}");
    }

    #[test]
    fn the_machines_memory_is_told_in_kib() {
        assert_eq!(parse_mem_total("MemTotal:       24603164 kB\nMemFree: 1 kB\n"), Some(24_603_164 * 1024));
        assert_eq!(parse_mem_total("MemFree: 1 kB\n"), None);
    }
}

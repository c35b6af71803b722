//! Finds out how much memory this process may use.

#![expect(clippy::disallowed_methods, reason = "the kernel is asked once, before any shard runs")]

use std::path::{Path, PathBuf};

/// Assumed if the kernel doesn't report the size of the memory.
const RAM_BYTES_DEFAULT: u64 = 4 << 30;

/// Upper limit per core for the default memory budget. Under ordinary load little more than the cache's share of the
/// budget becomes resident, so a broker with one or two cores uses no more memory than Apache Kafka with its default
/// heap.
const BYTES_PER_CORE_MAX: u64 = 704 << 20;

/// Returns the broker's memory if `memory.bytes` is 0: a quarter of what the process may use, but at most
/// `BYTES_PER_CORE_MAX` per core. A single core counts as two.
pub(super) fn default_bytes() -> u64 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (ram_bytes() / 4).min(cores.max(2) as u64 * BYTES_PER_CORE_MAX)
}

/// Returns the machine's memory in bytes, or the lowest limit of this process's control groups if that is less. In a
/// container, the machine has more memory than the process may use.
fn ram_bytes() -> u64 {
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
    fn the_machines_memory_is_told_in_kib() {
        assert_eq!(parse_mem_total("MemTotal:       24603164 kB\nMemFree: 1 kB\n"), Some(24_603_164 * 1024));
        assert_eq!(parse_mem_total("MemFree: 1 kB\n"), None);
    }
}

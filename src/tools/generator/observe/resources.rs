//! Measures CPU time, memory and threads of brokers, and writes and flushes of disks, from one reading to the next.
#![expect(clippy::disallowed_methods, reason = "/proc is read by the generator's own thread, not by a shard")]

use super::stages::{StageReader, StageTimes, merge};
use ringlog_base::SortedMap;
use ringlog_rt::PageLogin;

/// Clock ticks per second in /proc/PID/stat (`USER_HZ`), which Linux reports as 100 on every machine.
const TICKS_PER_SECOND: f64 = 100.0;

/// Bytes of a sector in /proc/diskstats, whatever the sector size of the disk.
const SECTOR_BYTES: u64 = 512;

/// Resource usage of brokers and disks since the last reading.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResourceUsage {
    pub cpu_seconds: f64,
    /// Current memory of the brokers.
    pub rss_bytes: u64,
    /// Current number of threads of the brokers.
    pub threads: u64,
    pub disk_bytes: u64,
    pub disk_writes: u64,
    pub flushes: u64,
    /// Number of brokers that were running.
    pub alive: u32,
    /// The time that requests spent in each processing stage, from the brokers that export this metric.
    pub stages: StageTimes,
}

impl ResourceUsage {
    /// Merges a later reading: counters are summed, and gauges keep their maximum.
    pub fn merge(&mut self, later: &ResourceUsage) {
        self.cpu_seconds += later.cpu_seconds;
        self.rss_bytes = self.rss_bytes.max(later.rss_bytes);
        self.threads = self.threads.max(later.threads);
        self.disk_bytes += later.disk_bytes;
        self.disk_writes += later.disk_writes;
        self.flushes += later.flushes;
        self.alive = self.alive.max(later.alive);
        merge(&mut self.stages, &later.stages);
    }
}

/// Counters of one disk since the machine was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Disk {
    writes: u64,
    bytes: u64,
    flushes: u64,
}

/// The state of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Process {
    cpu_seconds: f64,
    rss_bytes: u64,
    threads: u64,
}

/// Reads the same processes and disks periodically.
pub struct ResourceMonitor {
    pids: Vec<u32>,
    disk: String,
    cpu_before: SortedMap<u32, f64>,
    disk_before: Option<Disk>,
    stage_readers: Vec<StageReader>,
}

impl ResourceMonitor {
    /// Watches these processes, this disk (all disks if the name is empty) and these metrics pages. Returns `None` if
    /// there is nothing to watch.
    #[must_use]
    pub fn new(pids: &[u32], disk: &str, metrics: &[String], login: &PageLogin) -> Option<Self> {
        if pids.is_empty() && disk.is_empty() && metrics.is_empty() {
            return None;
        }
        let mut monitor = ResourceMonitor {
            pids: pids.to_vec(),
            disk: disk.to_owned(),
            cpu_before: SortedMap::new(),
            disk_before: None,
            stage_readers: metrics.iter().map(|source| StageReader::new(source, login)).collect(),
        };
        monitor.read();
        Some(monitor)
    }

    /// Returns the usage since the last reading. A process that has ended counts as 0.
    pub fn read(&mut self) -> ResourceUsage {
        let mut seen = ResourceUsage::default();
        for pid in &self.pids {
            let Some(process) = process(*pid) else { continue };
            let before = self.cpu_before.insert(*pid, process.cpu_seconds).unwrap_or(process.cpu_seconds);
            seen.cpu_seconds += (process.cpu_seconds - before).max(0.0);
            seen.rss_bytes += process.rss_bytes;
            seen.threads += process.threads;
            seen.alive += 1;
        }
        for reader in &mut self.stage_readers {
            merge(&mut seen.stages, &reader.read());
        }
        if let Ok(text) = std::fs::read_to_string("/proc/diskstats") {
            let now = sum_disks(&text, &self.disk);
            let before = self.disk_before.replace(now).unwrap_or(now);
            seen.disk_bytes = now.bytes.saturating_sub(before.bytes);
            seen.disk_writes = now.writes.saturating_sub(before.writes);
            seen.flushes = now.flushes.saturating_sub(before.flushes);
        }
        seen
    }
}

fn process(pid: u32) -> Option<Process> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    parse_process(&stat, &status)
}

/// Parses CPU time from /proc/PID/stat and memory from /proc/PID/status. The process name in `stat` may contain blanks
/// and brackets.
fn parse_process(stat: &str, status: &str) -> Option<Process> {
    let after_name = &stat[stat.rfind(')')? + 1..];
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    let number = |name: &str| -> Option<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    Some(Process {
        cpu_seconds: ticks / TICKS_PER_SECOND,
        rss_bytes: number("VmRSS:").unwrap_or(0) * 1024,
        threads: number("Threads:").unwrap_or(0),
    })
}

/// Counters of one disk, or of all physical disks if the name is empty. Partitions are skipped, as they would count
/// twice.
fn sum_disks(text: &str, name: &str) -> Disk {
    let mut sum = Disk::default();
    let mut whole: Vec<&str> = Vec::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let Some(device) = fields.get(2) else { continue };
        let virtual_device =
            ["loop", "ram", "zram", "dm-", "md", "sr"].iter().any(|kind| device.starts_with(kind));
        let partition = whole.iter().any(|disk| is_partition_of(device, disk));
        if name.is_empty() && (virtual_device || partition) || !name.is_empty() && *device != name {
            continue;
        }
        whole.push(device);
        let field = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
        sum.writes += field(7);
        sum.bytes += field(9) * SECTOR_BYTES;
        sum.flushes += field(18);
    }
    sum
}

/// Whether a device is a partition of a disk, such as `sda1` of `sda` and `nvme0n1p1` of `nvme0n1`.
fn is_partition_of(device: &str, disk: &str) -> bool {
    let Some(rest) = device.strip_prefix(disk) else { return false };
    // If the disk's name ends in a digit, there is a `p` before the number of the partition.
    let ends_in_digit = disk.ends_with(|last: char| last.is_ascii_digit());
    let number = if ends_in_digit { rest.strip_prefix('p') } else { Some(rest) };
    number.is_some_and(|number| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 250 150 0 0 20 0 7 0 100 1000 200 18446744073709551615";
        let status = "Name:\ta) b (c\nVmRSS:\t  2048 kB\nThreads:\t7\n";
        let process = parse_process(stat, status).unwrap();
        assert_eq!(process, Process { cpu_seconds: 4.0, rss_bytes: 2 * 1024 * 1024, threads: 7 });
        assert!(parse_process("", "").is_none());
    }

    #[test]
    fn disks_are_counted_once() {
        let line = |name: &str| format!("   8  0 {name} 1 2 3 4 100 6 2000 8 0 9 10 11 12 13 14 55 16\n");
        let text = ["loop0", "vda", "vda1", "nvme0n1", "nvme0n1p1", "dm-0"].map(line).concat();
        assert_eq!(sum_disks(&text, ""), Disk { writes: 200, bytes: 2 * 2000 * 512, flushes: 110 });
        assert_eq!(sum_disks(&text, "vda1").flushes, 55);
        assert_eq!(sum_disks(&text, "sdz"), Disk::default());
        let text = ["sda", "sda1", "sdaa", "sdaa12", "nvme0n1", "nvme0n1p1", "nvme0n10"].map(line).concat();
        assert_eq!(
            sum_disks(&text, "").writes,
            400,
            "a disk isn't a partition because its name begins alike"
        );
    }

    #[test]
    fn this_process_can_be_watched() {
        let mut monitor =
            ResourceMonitor::new(&[std::process::id()], "", &[], &PageLogin::default()).unwrap();
        let seen = monitor.read();
        assert!(seen.alive == 1 && seen.rss_bytes > 0 && seen.threads > 0);
        assert!(ResourceMonitor::new(&[], "", &[], &PageLogin::default()).is_none());
    }
}

//! Collects the facts of this machine from `/proc`, `/sys` and a few system calls.
#![expect(clippy::disallowed_methods, reason = "this runs in a command, beside no shard")]

use super::facts::{
    DirectIo, DiskFacts, Facts, Mount, Options, SwapFacts, parse_busy_ms, parse_choice, parse_limits,
    parse_memory, parse_mount,
};
use ringlog_base::{Order, SortedMap};
use ringlog_conf::IoBackend;
use ringlog_rt::{StartError, check_ring_access, clock_is_synchronized, disk_space, probe_direct_io};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long the disk is watched for the writes of other programs.
const WATCH_TIME: Duration = Duration::from_millis(500);

/// Maximum number of programs that are listed as writing to the disk.
const WRITERS_MAX: usize = 3;

/// Maximum number of layers, such as encryption and LVM, to follow from a file system down to its disk.
const DISK_LAYERS_MAX: usize = 4;

/// The resources that the broker will need, according to its configuration.
#[derive(Clone, Debug)]
pub struct BrokerNeeds {
    pub data_dir: PathBuf,
    pub shards: u16,
    pub owners: u16,
    pub log_dirs: usize,
    pub memory_bytes: u64,
    /// The most that the process may use. In a control group, that is less than the machine has available.
    pub memory_limit_bytes: u64,
    pub backend: IoBackend,
    /// What is wrong with the files that the settings name.
    pub file_problems: Vec<String>,
}

/// Examines this machine. That takes half a second, because it watches the disk.
#[must_use]
pub fn gather(needs: &BrokerNeeds) -> Facts {
    let BrokerNeeds { data_dir, shards, owners, log_dirs, memory_bytes, memory_limit_bytes, backend, .. } =
        needs;
    let meminfo = read("/proc/meminfo");
    // The directory may not exist yet. Its file system is that of the folder in which it will be created.
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());
    let existing = data_dir.ancestors().find_map(|folder| folder.canonicalize().ok());
    let existing = existing.unwrap_or_else(|| PathBuf::from("/"));
    let mount = parse_mount(&read("/proc/self/mountinfo"), &existing);
    let frequency = |name: &str| read(format!("/sys/devices/system/cpu/cpu0/cpufreq/scaling_{name}"));
    Facts {
        backend: *backend,
        ring_refusal: check_ring_access().err().map(|refusal| refusal.to_string()),
        kernel: read("/proc/sys/kernel/osrelease"),
        shards: *shards,
        owners: *owners,
        log_dirs: *log_dirs,
        processors: std::thread::available_parallelism()
            .map_or(1, |count| u16::try_from(count.get()).unwrap_or(u16::MAX)),
        numa_nodes: ringlog_conf::processor_list(&read("/sys/devices/system/node/online"))
            .map_or(1, |all| all.len().max(1)),
        network: super::network::gather(Path::new("/")),
        file_problems: needs.file_problems.clone(),
        limits: parse_limits(&read("/proc/self/limits")),
        direct_io: match probe_direct_io(&existing) {
            Ok(()) => DirectIo::Works,
            Err(StartError::DataDir { .. }) if !data_dir.exists() => DirectIo::Untested,
            Err(error) => DirectIo::Fails(error.to_string()),
        },
        options: options(&data_dir),
        data_dir,
        space: disk_space(&existing).ok(),
        disk: mount.as_ref().and_then(disk_folder).map(|folder| watch_disk(&folder)),
        file_system: mount.map(|mount| mount.kind).unwrap_or_default(),
        clock_source: read("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        clock_is_synchronized: clock_is_synchronized(),
        memory_available_bytes: parse_memory(&meminfo, "MemAvailable")
            .map(|bytes| bytes.min(*memory_limit_bytes)),
        memory_wanted_bytes: *memory_bytes,
        swap: SwapFacts {
            total_bytes: parse_memory(&meminfo, "SwapTotal").unwrap_or(0),
            swappiness: read("/proc/sys/vm/swappiness").parse().unwrap_or(0),
        },
        huge_pages: parse_choice(&read("/sys/kernel/mm/transparent_hugepage/enabled")),
        frequency: (frequency("driver"), frequency("governor")),
    }
}

fn options(data_dir: &Path) -> Options {
    // Without a data directory, the broker's user is the one who runs the command, with or without sudo.
    let owner = |path: &Path| fs::metadata(path).ok().map(|it| (it.uid(), it.gid()));
    let number = |variable| std::env::var(variable).ok()?.parse().ok();
    let before_sudo = || number("SUDO_UID").zip(number("SUDO_GID"));
    Options {
        user: owner(data_dir)
            .or_else(before_sudo)
            .or_else(|| owner(Path::new("/proc/self")))
            .unwrap_or_default(),
        // Docker and Podman create these files.
        is_container: ["/.dockerenv", "/run/.containerenv"].iter().any(|path| Path::new(path).exists()),
        open_files_max: read("/proc/sys/fs/nr_open").parse().ok(),
        ring_disabled: read("/proc/sys/kernel/io_uring_disabled").parse().unwrap_or(0),
        has_ring_group: read("/proc/sys/kernel/io_uring_group") != "-1",
        clock_sources: read("/sys/devices/system/clocksource/clocksource0/available_clocksource"),
        governors: read("/sys/devices/system/cpu/cpu0/cpufreq/scaling_available_governors"),
    }
}

/// The text of a file without surrounding blanks; empty if it can't be read.
pub(super) fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default()
}

/// Finds the folder in `/sys` of the disk on which a file system is stored.
fn disk_folder(mount: &Mount) -> Option<PathBuf> {
    // Btrfs reports a virtual device number that matches no disk, so the device name is needed too.
    let name = mount.source.rsplit('/').next().unwrap_or_default();
    let found = Path::new("/sys/dev/block").join(&mount.device).canonicalize();
    let mut folder = found.or_else(|_| Path::new("/sys/class/block").join(name).canonicalize()).ok()?;
    if folder.join("partition").exists() {
        folder.pop();
    }
    for _ in 0..DISK_LAYERS_MAX {
        let below = fs::read_dir(folder.join("slaves")).ok().and_then(|mut layers| layers.next()?.ok());
        let Some(below) = below.and_then(|layer| layer.path().canonicalize().ok()) else { break };
        folder = below;
        if folder.join("partition").exists() {
            folder.pop();
        }
    }
    folder.join("stat").exists().then_some(folder)
}

/// Samples how busy a disk is, and which programs write meanwhile.
fn watch_disk(folder: &Path) -> DiskFacts {
    let busy_ms = || parse_busy_ms(&read(folder.join("stat"))).unwrap_or(0);
    let (start, busy_before, written_before) = (Instant::now(), busy_ms(), written_bytes());
    std::thread::sleep(WATCH_TIME);
    let busy = busy_ms().saturating_sub(busy_before) as f64 / start.elapsed().as_secs_f64() / 1000.0;
    let mut writers: Vec<(u64, String)> = written_bytes()
        .into_iter()
        .map(|(pid, bytes)| {
            (bytes - written_before.get(&pid).map_or(bytes, |before| bytes.min(*before)), pid)
        })
        .filter(|(bytes, _)| *bytes > 0)
        .map(|(bytes, pid)| (bytes, read(format!("/proc/{pid}/comm"))))
        .collect();
    writers.order_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let schedulers = read(folder.join("queue/scheduler"));
    DiskFacts {
        name: folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        scheduler: parse_choice(&schedulers),
        schedulers,
        is_rotational: read(folder.join("queue/rotational")) == "1",
        busy: busy.min(1.0),
        writers: writers.into_iter().take(WRITERS_MAX).map(|(_, name)| name).collect(),
    }
}

/// The bytes that each process has written to disks, for the processes that this user may inspect.
fn written_bytes() -> SortedMap<u32, u64> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let bytes = |pid: u32| {
        let io = read(format!("/proc/{pid}/io"));
        let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?;
        Some((pid, line.parse().ok()?))
    };
    pids.filter_map(bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_examined_before_the_data_directory_exists() {
        let data_dir = std::env::temp_dir().join("not/there/yet");
        let facts = gather(&BrokerNeeds {
            data_dir: data_dir.clone(),
            shards: 1,
            owners: 1,
            log_dirs: 1,
            memory_bytes: 1 << 20,
            memory_limit_bytes: 2 << 20,
            backend: IoBackend::Auto,
            file_problems: Vec::new(),
        });
        assert!(!facts.kernel.is_empty() && !facts.file_system.is_empty() && facts.processors > 0);
        assert!(facts.space.is_some_and(|(total, _)| total > 0));
        assert!(facts.memory_available_bytes == Some(2 << 20) && facts.limits.open_files > 0);
        assert!(!data_dir.exists(), "looking changes nothing");
    }
}

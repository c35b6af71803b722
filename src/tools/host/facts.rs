//! The facts about a machine that matter to a broker, and how they are read from the texts of `/proc` and `/sys`.

use super::network::NetworkFacts;
use ringlog_conf::IoBackend;
use std::path::{Path, PathBuf};

/// The properties of a machine that `ringlog check` evaluates.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    /// The broker's setting `io.backend`.
    pub backend: IoBackend,
    /// Why io_uring can't be used, if it can't.
    pub ring_refusal: Option<String>,
    /// Kernel release.
    pub kernel: String,
    /// Number of shards that the broker will have.
    pub shards: u16,
    /// Those among them that own partitions.
    pub owners: u16,
    /// Number of its log directories.
    pub log_dirs: usize,
    /// Number of processors that this process may use.
    pub processors: u16,
    pub numa_nodes: usize,
    pub limits: Limits,
    pub network: NetworkFacts,
    /// What is wrong with the certificates, keys and secrets that the settings name.
    pub file_problems: Vec<String>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The file system type of the data directory; empty if unknown.
    pub file_system: String,
    pub direct_io: DirectIo,
    /// Total and usable bytes of the file system.
    pub space: Option<(u64, u64)>,
    /// `None` if the file system isn't on a disk that the kernel knows.
    pub disk: Option<DiskFacts>,
    /// The kernel's clock source; empty if unknown.
    pub clock_source: String,
    /// Whether a time service keeps the clock right. `None` if the kernel doesn't say.
    pub clock_is_synchronized: Option<bool>,
    /// Memory that is available to programs (`MemAvailable`), or the limit of the control group if that is less.
    pub memory_available_bytes: Option<u64>,
    /// Memory that the broker will use for caches and buffers.
    pub memory_wanted_bytes: u64,
    pub swap: SwapFacts,
    /// The mode of transparent huge pages: always, madvise or never; empty if unknown.
    pub huge_pages: String,
    /// Driver and governor of the processor's frequency; empty if the kernel doesn't control it.
    pub frequency: (String, String),
    pub options: Options,
}

/// What decides which commands can correct a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The IDs of the broker's user and of its group: those of the data directory, or else those of this process.
    pub user: (u32, u32),
    /// In a container, the container runtime sets the resource limits.
    pub is_container: bool,
    /// `fs.nr_open`, the highest limit on open files that the kernel accepts.
    pub open_files_max: Option<u64>,
    /// `kernel.io_uring_disabled`: 1 allows io_uring to root and to one group, and 2 to nobody.
    pub ring_disabled: u8,
    /// Whether `kernel.io_uring_group` names that group.
    pub has_ring_group: bool,
    /// The clock sources that the kernel offers, separated by spaces. It leaves out those that it has found unreliable.
    pub clock_sources: String,
    /// The governors that the processor's frequency driver offers, separated by spaces.
    pub governors: String,
}

/// The broker's resource limits. These are the hard limits, to which the broker raises its soft limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub open_files: u64,
    pub locked_memory_bytes: u64,
}

/// Whether the file system of the data directory supports direct I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectIo {
    Works,
    /// The broker can't use the directory.
    Fails(String),
    /// The directory doesn't exist yet, and this user can't create it.
    Untested,
}

/// The disk of the data directory.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskFacts {
    pub name: String,
    pub scheduler: String,
    /// The schedulers that the kernel offers for the disk, separated by spaces.
    pub schedulers: String,
    pub is_rotational: bool,
    /// The fraction of the sampling period in which the disk was busy.
    pub busy: f64,
    /// The programs that wrote to disks during the check, heaviest writer first. Without root, only this user's
    /// programs are visible.
    pub writers: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwapFacts {
    pub total_bytes: u64,
    /// `vm.swappiness`: how readily the kernel swaps out memory of programs.
    pub swappiness: u64,
}

/// The mounted file system that contains a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount {
    /// The type of the file system.
    pub(super) kind: String,
    /// The device as MAJOR:MINOR.
    pub(super) device: String,
    /// What is mounted, such as `/dev/sda1`.
    pub(super) source: String,
}

/// Finds the mount that contains an absolute path, given the text of `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
pub(super) fn parse_mount(mountinfo: &str, path: &Path) -> Option<Mount> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (place, system) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(2);
        let (device, _root, point) = (place.next()?, place.next()?, place.next()?);
        let mut system = system.split(' ');
        let point = point.replace("\\040", " ");
        let mount = Mount {
            kind: system.next()?.to_owned(),
            device: device.to_owned(),
            source: system.next()?.to_owned(),
        };
        path.starts_with(&point).then_some((point.len(), mount))
    });
    // A later mount at the same place hides earlier mounts, and `max_by_key` returns the last maximum.
    mounts.max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

/// Reads the hard limits from the text of `/proc/self/limits`.
pub(super) fn parse_limits(limits: &str) -> Limits {
    let hard = |name: &str| {
        let line = limits.lines().find_map(|line| line.strip_prefix(name));
        // A limit that isn't a number is `unlimited`.
        line.and_then(|line| line.split_whitespace().nth(1)?.parse().ok()).unwrap_or(u64::MAX)
    };
    Limits { open_files: hard("Max open files"), locked_memory_bytes: hard("Max locked memory") }
}

/// Reads an amount from the text of `/proc/meminfo`.
pub(super) fn parse_memory(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Extracts the selected word, which the kernel puts in brackets: `none [mq-deadline] kyber`.
pub(super) fn parse_choice(text: &str) -> String {
    let chosen = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    chosen.map_or_else(|| text.trim(), |(chosen, _)| chosen).to_owned()
}

/// Milliseconds in which a disk was busy, from the text of its `stat` (Documentation/block/stat.rst).
pub(super) fn parse_busy_ms(stat: &str) -> Option<u64> {
    stat.split_whitespace().nth(9)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_has_a_path() {
        let text = "22 1 254:0 / / rw - ext4 /dev/vda rw\n\
                    30 22 0:5 / /var/lib rw shared:2 - tmpfs none rw\n\
                    31 30 8:17 /x /var/lib rw shared:3 master:1 - xfs /dev/sdb1 rw\n\
                    32 22 8:33 / /my\\040disk rw - btrfs /dev/sdc1 rw\n";
        let kind = |path: &str| parse_mount(text, Path::new(path)).map(|mount| (mount.kind, mount.device));
        let expected = |kind: &str, device: &str| Some((kind.to_owned(), device.to_owned()));
        assert_eq!(kind("/var/lib/ringlog"), expected("xfs", "8:17"));
        assert_eq!(kind("/var/library"), expected("ext4", "254:0"));
        assert_eq!(kind("/my disk/data"), expected("btrfs", "8:33"));
        assert_eq!(parse_mount("nonsense", Path::new("/")), None);
    }

    #[test]
    fn texts_of_the_kernel_are_read() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files   1024   4096   files\n\
                      Max locked memory   8388608   unlimited   bytes\n";
        assert_eq!(parse_limits(limits), Limits { open_files: 4096, locked_memory_bytes: u64::MAX });
        assert_eq!(parse_memory("SwapTotal: 8 kB\nSwapTotalX: 1 kB", "SwapTotal"), Some(8192));
        assert_eq!(
            (parse_choice("none [mq-deadline] kyber\n"), parse_choice("none\n")),
            ("mq-deadline".to_owned(), "none".to_owned())
        );
        assert_eq!(parse_busy_ms(" 1 2 3 4 5 6 7 8 0 4508608 11\n"), Some(4_508_608));
    }
}

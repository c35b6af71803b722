//! Checks the requirements of the runtime before the shards start. Each error says what to change.
#![expect(clippy::disallowed_methods, reason = "the data directory is probed before any shard runs")]
#![expect(unsafe_code, reason = "rlimits, statfs and statx have no safe wrapper in std")]

use super::clock::ProcessClock;
use super::conf::RtConf;
use super::dir_lock::LOCK_FILE;
use super::files::{Anchor, Deleter, PreparedDir, open_dir};
use super::memory::{ArenaMap, KeptRegions};
use super::net::{NetLimits, TlsClientConfig};
use super::patience::finish_within;
use super::ring_access::RingRefusal;
use super::stop::Stop;
use arc_swap::ArcSwap;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::memory::Pool;
use ringlog_io::FlushScope;
use ringlog_metrics::Registry;
use ringlog_metrics::dirs::{LogDirs, START_PATIENCE, silent_at_start};
use std::ffi::CString;
use std::fmt;
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The smallest limit on locked memory that glommio accepts.
pub const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

/// A shard gets a large ring if the limit on locked memory allows at least this much per shard. glommio's three rings
/// and their registered memory take 250 KiB of it.
pub const LARGE_RING_MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

/// File descriptors that a shard uses itself, not counting connections and files.
const DESCRIPTORS_PER_SHARD: u64 = 12;
const DESCRIPTORS_PER_JOURNAL: u64 = 4;

/// The initial size of the file descriptor table. Each entry takes 8 bytes of kernel memory.
const DESCRIPTOR_TABLE_LENGTH: u64 = 65_536;

/// Advice on how to raise the limit on locked memory for a service, a container and a shell.
macro_rules! raise_memlock {
    () => {
        "`ulimit -l`, LimitMEMLOCK= (systemd; for Kubernetes in the service of the container runtime) or \
         `--ulimit memlock=-1` (Docker, Podman)"
    };
}

/// Advice on how to raise the limit on locked memory, to append to an error message.
pub const RAISE_MEMLOCK: &str = concat!("raise it with ", raise_memlock!());

/// The kernel adds up the locked memory of all processes of a user, so the shards of several brokers count together.
pub(super) const NO_RING_MEMORY: &str = concat!(
    "there is no memory for io_uring's rings, which count as locked memory. All brokers of this user share the limit, \
     and 512 KiB for each shard suffice; raise it with ",
    raise_memlock!(),
    ", or start fewer shards (`--shards`)"
);

/// Why the runtime can't start, or ended early.
#[derive(Debug)]
pub enum StartError {
    /// The data directory can't be created or written.
    DataDir {
        path: PathBuf,
        error: io::Error,
    },
    /// The file system of the data directory doesn't support direct I/O.
    NoDirectIo(PathBuf),
    /// Direct I/O on the data directory requires larger blocks than `BLOCK_BYTES`.
    Alignment {
        path: PathBuf,
        /// The required block size.
        bytes: u32,
    },
    /// The limit on open files is too low for this many shards.
    Descriptors {
        limit: u64,
        /// Descriptors that the shards need, without connections and files.
        needed: u64,
    },
    /// `RINGLOG_IO_BACKEND` has this value, which names no backend.
    UnknownBackend(String),
    /// io_uring is demanded, but this process may not use it.
    RingRefused(RingRefusal),
    /// An io_uring, an epoll instance or an eventfd couldn't be created for a shard.
    Ring(io::Error),
    /// A shard's executor couldn't start or failed.
    Shard(String),
    Panicked,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::DataDir { path, error } => {
                write!(f, "can't use the data folder {}: {error}", path.display())
            }
            StartError::NoDirectIo(path) => write!(
                f,
                "the file system of the data folder {} refuses direct I/O (O_DIRECT); \
                 use ext4, XFS or another that supports it",
                path.display()
            ),
            StartError::Alignment { path, bytes } => write!(
                f,
                "direct I/O on the data folder {} needs blocks of {bytes} bytes; at most {BLOCK_BYTES} are supported",
                path.display()
            ),
            StartError::Descriptors { limit, needed } => write!(
                f,
                "the limit of {limit} open files is too low: the shards alone need {needed}; \
                 raise it with `ulimit -n` or LimitNOFILE="
            ),
            StartError::UnknownBackend(name) => {
                write!(f, "RINGLOG_IO_BACKEND is {name:?}; it must be auto, io_uring or epoll")
            }
            StartError::RingRefused(refusal) => {
                write!(f, "io.backend demands io_uring (with auto, Ringlog runs without it), but {refusal}")
            }
            StartError::Ring(error) => write!(f, "a shard can't set up its I/O: {error}"),
            StartError::Shard(reason) => write!(f, "a shard can't start: {reason}"),
            StartError::Panicked => f.write_str("a shard panicked"),
        }
    }
}

impl std::error::Error for StartError {}

/// The checked and resolved configuration from which every shard is built.
#[derive(Clone)]
pub(super) struct PreparedConf {
    pub(super) clock: ProcessClock,
    /// `RtConf::data_dir`, and then `RtConf::more_dirs`.
    pub(super) dirs: Vec<PreparedDir>,
    pub(super) file_memory_bytes: usize,
    pub(super) receive_memory: Arc<Pool>,
    /// The regions that the owners' arenas may keep, and the number of owners.
    pub(super) kept_regions: Option<(Arc<KeptRegions>, u16)>,
    pub(super) trimmer: Option<Arc<super::memory::HeapTrimmer>>,
    pub(super) net: NetLimits,
    pub(super) peer_tls: Option<Arc<ArcSwap<TlsClientConfig>>>,
    pub(super) stop: Stop,
    /// Whether the shards run on glommio and io_uring, and not on `executor`, epoll and threads.
    pub(super) uses_uring: bool,
    /// Whether the limit on locked memory allows large rings.
    pub(super) large_rings: bool,
    pub(super) metrics: Registry,
    pub(super) arena_map: ArenaMap,
}

/// Checks all requirements that can be checked before a shard runs. Raises soft limits to their hard limits.
pub(super) fn prepare(conf: &RtConf) -> Result<PreparedConf, StartError> {
    let (limit, needed) = (
        raise_limit(libc::RLIMIT_NOFILE),
        descriptors_needed(conf.shards, conf.owners, 1 + conf.more_dirs.len()),
    );
    if limit < needed {
        return Err(StartError::Descriptors { limit, needed });
    }
    grow_descriptor_table(limit);
    super::blocking::start_spare_thread();
    Ok(PreparedConf {
        clock: ProcessClock::start(),
        dirs: prepare_dirs(conf, limit)?,
        file_memory_bytes: conf.file_memory_bytes + mapped_for_each_owner(conf),
        receive_memory: conf.receive_memory.clone(),
        kept_regions: (conf.kept_file_bytes > 0)
            .then(|| (KeptRegions::new(conf.kept_file_bytes), conf.owners)),
        trimmer: conf.resident_bytes_max.and_then(super::memory::HeapTrimmer::new),
        net: NetLimits {
            unreserved_bytes_max: conf.unreserved_bytes_max,
            receive_wait_max: conf.receive_wait_max,
            slow_frame_max: conf.slow_frame_max,
            send_stall_max: conf.send_stall_max,
            send_bytes_max: conf.send_bytes_max,
            slow_send_max: conf.slow_send_max,
            connections_max: conf.connections_max,
        },
        peer_tls: conf.peer_tls.clone(),
        stop: conf.stop.clone(),
        uses_uring: false,
        large_rings: locked_memory_max() / u64::from(conf.shards) >= LARGE_RING_MEMLOCK_BYTES_MIN,
        metrics: conf.metrics.clone().unwrap_or_else(|| Registry::new(conf.shards)),
        arena_map: ArenaMap::new(conf.shards),
    })
}

/// Any owner may come to use most of the memory for files, so each maps all of it. With strict overcommit, the kernel would count every
/// mapping in full. An owner then maps only its equal part, and takes the rest from the heap.
fn mapped_for_each_owner(conf: &RtConf) -> usize {
    let is_strict = fs::read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.trim() == "2");
    conf.kept_file_bytes / if is_strict { conf.owners.into() } else { 1 }
}

/// Checks the directories. One of several that fails or hangs goes offline, and gets no further calls.
fn prepare_dirs(conf: &RtConf, descriptors: u64) -> Result<Vec<PreparedDir>, StartError> {
    let paths: Vec<&PathBuf> = [&conf.data_dir].into_iter().chain(&conf.more_dirs).collect();
    let (count, scope) = (paths.len() as u64, conf.flush_scope);
    let deleter = move |path: &Path, stop| Arc::new(Deleter::new(path.to_owned(), descriptors / count, stop));
    let prepare = move |path: &Path, stop| {
        let path = if path.as_os_str().is_empty() { PathBuf::new() } else { probe_data_dir(path)? };
        Ok::<_, StartError>(PreparedDir {
            root: open_dir(&path).ok().map(Arc::new),
            deleter: deleter(&path, stop),
            flush_scope: scope.unwrap_or_else(|| flush_scope(&path)),
            anchor: if count == 1 { None } else { Anchor::of(&path.join(LOCK_FILE)) },
            path,
        })
    };
    let Some(states) = conf.dir_states.as_deref().filter(|_| count > 1).map(LogDirs::all) else {
        return paths.into_iter().map(|path| prepare(path, conf.stop.clone())).collect();
    };
    let work = paths.iter().zip(states).map(|(path, state)| {
        let (path, stop, failure) = ((*path).clone(), conf.stop.clone(), state.failure().map(str::to_owned));
        move || failure.map_or_else(|| prepare(&path, stop).map_err(|error| error.to_string()), Err)
    });
    let outcomes = finish_within(START_PATIENCE, work).into_iter().zip(paths.iter().zip(states));
    let or_offline = outcomes.map(|(outcome, (path, state))| {
        outcome.unwrap_or_else(|| Err(silent_at_start())).unwrap_or_else(|why| {
            state.fail(why);
            let (path, deleter) = ((*path).clone(), deleter(path, conf.stop.clone()));
            PreparedDir {
                path,
                root: None,
                flush_scope: FlushScope::File,
                deleter,
                anchor: Some(Anchor::Lost),
            }
        })
    });
    Ok(or_offline.collect())
}

/// The lowest limit on file descriptors under which these shards serve some clients. Clients can't use its last quarter.
#[must_use]
pub fn descriptors_needed(shards: u16, owners: u16, dirs: usize) -> u64 {
    let journals = u64::from(owners) * dirs as u64;
    (u64::from(shards) * DESCRIPTORS_PER_SHARD + journals * DESCRIPTORS_PER_JOURNAL + 64) * 4 / 3
}

/// The number of file descriptors that this process may have.
#[must_use]
pub fn descriptors_max() -> u64 {
    raise_limit(libc::RLIMIT_NOFILE)
}

/// Grows the file descriptor table before the shards start. Otherwise the kernel doubles it on demand. In a
/// multithreaded process each doubling waits for an RCU grace period, which blocks `accept` or `open` for 10 to 30 ms.
fn grow_descriptor_table(limit: u64) {
    let last = libc::c_int::try_from(limit.min(DESCRIPTOR_TABLE_LENGTH) - 1).unwrap_or(0);
    let Ok((pipe, _)) = io::pipe() else { return };
    // A failure is harmless, because the table still grows on demand.
    // SAFETY: F_DUPFD_CLOEXEC returns a new descriptor that nothing else owns, so closing it is sound.
    unsafe {
        let copy = libc::fcntl(pipe.as_raw_fd(), libc::F_DUPFD_CLOEXEC, last);
        if copy >= 0 {
            libc::close(copy);
        }
    }
}

/// The bytes that this process may lock.
pub(super) fn locked_memory_max() -> u64 {
    raise_limit(libc::RLIMIT_MEMLOCK)
}

/// Raises a soft limit to the hard limit and returns the resulting soft limit.
fn raise_limit(resource: libc::__rlimit_resource_t) -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a pointer to a structure of the right type.
    unsafe {
        if libc::getrlimit(resource, &raw mut limit) != 0 {
            return u64::MAX;
        }
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        if limit.rlim_cur < limit.rlim_max && libc::setrlimit(resource, &raw const raised) == 0 {
            return limit.rlim_max;
        }
    }
    limit.rlim_cur
}

/// Creates the directory, tests direct I/O in it and returns its absolute path.
fn probe_data_dir(path: &Path) -> Result<PathBuf, StartError> {
    let failed = |error| StartError::DataDir { path: path.to_owned(), error };
    fs::create_dir_all(path).map_err(failed)?;
    let path = path.canonicalize().map_err(failed)?;
    probe_direct_io(&path)?;
    Ok(path)
}

/// Tests direct I/O in a directory, with a file that is removed again.
///
/// # Errors
/// The directory can't be written, or it doesn't support direct I/O.
pub fn probe_direct_io(path: &Path) -> Result<(), StartError> {
    let probe = path.join(format!(".direct-io-probe-{}", std::process::id()));
    // Remove any existing file first: root may run this in another user's folder, and must not follow that user's
    // symbolic link.
    let _ = fs::remove_file(&probe);
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create_new(true).custom_flags(libc::O_DIRECT).mode(0o600);
    let opened = options.open(&probe).or_else(|error| match error.raw_os_error() {
        // A broker must be able to start on a full disk, where XFS can't create even an empty file.
        Some(libc::ENOSPC | libc::EDQUOT) => {
            let mut options = fs::OpenOptions::new();
            options.read(true).custom_flags(libc::O_DIRECT | libc::O_NOFOLLOW).open(path.join(LOCK_FILE))
        }
        _ => Err(error),
    });
    let alignment = opened.as_ref().ok().and_then(|file| direct_io_alignment(file.as_raw_fd()));
    // O_CREAT may have created the file although O_DIRECT was refused.
    let _ = fs::remove_file(&probe);
    match opened {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            Err(StartError::NoDirectIo(path.to_owned()))
        }
        Err(error) => Err(StartError::DataDir { path: path.to_owned(), error }),
        Ok(_) => match alignment {
            Some(0) => Err(StartError::NoDirectIo(path.to_owned())),
            Some(bytes) if bytes as usize > BLOCK_BYTES => {
                Err(StartError::Alignment { path: path.to_owned(), bytes })
            }
            _ => Ok(()),
        },
    }
}

/// The larger of the memory and offset alignments that direct I/O requires (statx, STATX_DIOALIGN), 0 if direct I/O
/// isn't supported. `None` if the file system doesn't report them.
fn direct_io_alignment(fd: libc::c_int) -> Option<u32> {
    let mut stat = MaybeUninit::<libc::statx>::zeroed();
    // SAFETY: the path is an empty terminated string, which AT_EMPTY_PATH allows, and `stat` is writable memory of the
    // right type.
    let result = unsafe {
        libc::statx(
            fd,
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            libc::STATX_DIOALIGN | libc::STATX_MNT_ID,
            stat.as_mut_ptr(),
        )
    };
    // SAFETY: the call filled `stat` or left it zero, which is valid.
    let stat = unsafe { stat.assume_init() };
    // qemu-user passes on the kernel's mask, but not the fields that it doesn't know. The mount's ID comes before the alignments.
    let is_reported = result == 0 && stat.stx_mask & libc::STATX_DIOALIGN != 0 && stat.stx_mnt_id != 0;
    is_reported.then(|| match (stat.stx_dio_mem_align, stat.stx_dio_offset_align) {
        (0, _) | (_, 0) => 0,
        (memory, offset) => memory.max(offset),
    })
}

/// Chooses the flush scope by the type of the file system. Only ext4 and XFS get `Device`, because their `syncfs` is
/// known to flush everything. Network and FUSE file systems may ignore `syncfs`.
fn flush_scope(path: &Path) -> FlushScope {
    let Ok(path) = CString::new(path.as_os_str().as_bytes()) else { return FlushScope::File };
    let mut stat = MaybeUninit::<libc::statfs>::zeroed();
    // SAFETY: the path is a terminated string and `stat` is memory of the right type. If the call fails `stat` stays
    // zero, which is valid.
    let stat = unsafe {
        libc::statfs(path.as_ptr(), stat.as_mut_ptr());
        stat.assume_init()
    };
    if stat.f_type == libc::EXT4_SUPER_MAGIC || stat.f_type == libc::XFS_SUPER_MAGIC {
        FlushScope::Device
    } else {
        FlushScope::File
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_descriptors_has_its_size_before_the_shards_start() {
        prepare(&RtConf::without_files(1)).unwrap();
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= descriptors_max().min(DESCRIPTOR_TABLE_LENGTH));
    }
}

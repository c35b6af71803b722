//! Configuration of the runtime.

use super::net::TlsClientConfig;
use super::stop::Stop;
use arc_swap::ArcSwap;
use ringlog_base::limits::CONNECTIONS_PER_SHARD_MAX;
use ringlog_base::memory::Pool;
use ringlog_conf::IoBackend;
use ringlog_io::FlushScope;
use ringlog_metrics::Registry;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// One shard's default part of `RtConf::receive_memory`: enough for two frames of the largest size, with room left for smaller
/// frames. Connections from other nodes have a separate budget of this size, and their flow control keeps them far
/// below it.
pub const RECEIVE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Default of `RtConf::send_bytes_max`.
pub const SEND_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Default of `RtConf::file_memory_bytes`.
const FILE_MEMORY_BYTES: usize = 64 * 1024 * 1024;

const _: () = assert!(RECEIVE_BYTES_MAX > 2 * ringlog_base::limits::FRAME_BYTES_MAX);

/// The configuration for the shards of one process.
#[derive(Clone, Debug)]
pub struct RtConf {
    /// Number of shards; may exceed the number of processors.
    pub shards: u16,
    /// Only this many shards, the first ones, have memory for files.
    pub owners: u16,
    /// Whether to pin each shard to one processor.
    pub pin: bool,
    /// Whether the processors that the process may use are meant for it alone.
    pub owns_processors: bool,
    /// Whether the shards use io_uring. `None` takes the choice from `RINGLOG_IO_BACKEND`, for programs without the
    /// broker's settings.
    pub backend: Option<IoBackend>,
    /// Whether to log that io_uring is refused, if the shards run without it for that reason.
    pub logs_fallback: bool,
    /// How long an idle shard polls for work before it sleeps. A value above zero costs CPU when idle and saves a
    /// wake-up when busy.
    pub spin: Duration,
    /// How long an idle shard sleeps before it looks for timed-out connections and returned memory.
    pub idle_tick: Duration,
    /// Whether timers fire within microseconds of their time. The kernel's default slack of 50 µs saves wake-ups; a
    /// program that sends at given times needs better precision.
    pub precise_timers: bool,
    /// The directory of all files, created if missing. Paths passed to `ringlog_io::Files` are relative to it. Empty for a
    /// process that uses no files: nothing is created or probed then.
    pub data_dir: PathBuf,
    /// Further directories, each on a disk of its own (`RtWorld::files_in`).
    pub more_dirs: Vec<PathBuf>,
    /// The states of these directories, in the same order. With them, one that fails or hangs doesn't end the start.
    pub dir_states: Option<std::sync::Arc<ringlog_metrics::dirs::LogDirs>>,
    /// Whether one flush covers a single file or the whole file system. `None` chooses by the type of the file system.
    pub flush_scope: Option<FlushScope>,
    /// Memory of one shard for file I/O. When it is exhausted, more is allocated from the heap.
    pub file_memory_bytes: usize,
    /// Further memory for files, which the owners share, prefault shortly before its use, and keep. If it isn't 0, then
    /// `file_memory_bytes` is a reserve that returns to the kernel after its use.
    pub kept_file_bytes: usize,
    /// While the process has more resident memory than this, the allocator keeps no free pages.
    pub resident_bytes_max: Option<usize>,
    /// The receive budget that all shards share for their clients: frames that are incomplete or still in use.
    pub receive_memory: Arc<Pool>,
    /// One shard's memory for the beginnings of frames, which have reserved nothing in the receive budget yet.
    pub unreserved_bytes_max: usize,
    /// How long an incomplete frame waits for its share of the receive budget before its connection is closed.
    pub receive_wait_max: Duration,
    /// How long a partly received frame may get no further byte before its connection is closed.
    pub slow_frame_max: Duration,
    /// How long a peer may accept none of the data sent to it before its connection is closed.
    pub send_stall_max: Duration,
    /// The responses of slow clients are copied only while a shard has fewer unsent bytes than this.
    pub send_bytes_max: usize,
    /// Replaces `send_stall_max` for clients while requests wait for the memory of responses.
    pub slow_send_max: Duration,
    /// The number of connections that the users may have on one shard. Other nodes of the cluster can always connect.
    pub connections_max: usize,
    /// The TLS configuration for connections to other nodes. A replaced configuration applies to new connections only.
    pub peer_tls: Option<Arc<ArcSwap<TlsClientConfig>>>,
    /// Whether SIGTERM, SIGINT and SIGHUP request a stop.
    pub signals: bool,
    pub stop: Stop,
    /// Registry for the metrics, with tables for at least `shards` shards. `None` creates a private one.
    pub metrics: Option<Registry>,
}

impl RtConf {
    /// The defaults for `shards` shards with their files in `data_dir`.
    #[must_use]
    pub fn new(shards: u16, data_dir: impl Into<PathBuf>) -> Self {
        RtConf {
            shards,
            owners: shards,
            pin: true,
            owns_processors: false,
            backend: None,
            logs_fallback: false,
            spin: Duration::ZERO,
            idle_tick: Duration::from_millis(100),
            precise_timers: false,
            data_dir: data_dir.into(),
            more_dirs: Vec::new(),
            dir_states: None,
            flush_scope: None,
            file_memory_bytes: FILE_MEMORY_BYTES,
            kept_file_bytes: 0,
            resident_bytes_max: None,
            receive_memory: Pool::new(usize::from(shards) * RECEIVE_BYTES_MAX),
            unreserved_bytes_max: RECEIVE_BYTES_MAX,
            receive_wait_max: Duration::from_secs(60),
            slow_frame_max: Duration::from_secs(30),
            send_stall_max: Duration::from_secs(60),
            send_bytes_max: SEND_BYTES_MAX,
            slow_send_max: Duration::from_secs(5),
            connections_max: CONNECTIONS_PER_SHARD_MAX,
            peer_tls: None,
            signals: false,
            stop: Stop::default(),
            metrics: None,
        }
    }

    /// The defaults for a process that uses only the network, such as the load generator.
    #[must_use]
    pub fn without_files(shards: u16) -> Self {
        RtConf {
            file_memory_bytes: 0,
            pin: false,
            precise_timers: true,
            ..RtConf::new(shards, PathBuf::new())
        }
    }
}

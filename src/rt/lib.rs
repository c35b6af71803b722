//! The runtime: implements the traits of `ringlog_io` on glommio executors and an io_uring ring of our own, or, where
//! io_uring is refused, on a small executor, epoll and threads. This is the only folder that uses glommio, io_uring,
//! sockets, threads or the clock.
//!
//! `run` starts one executor per shard, each pinned to a processor. It passes the shard's main task an `RtWorld`
//! (clock, files, network, tasks) and its end of the `RtMesh`. A shard's state stays on its thread; only messages and
//! `Bytes` cross to other shards.
//!
//! | file | duty |
//! |---|---|
//! | `conf`, `start`, `run` | configuration; checks before the start; starting the shards and waiting for them |
//! | `topology` | which processor each shard gets |
//! | `patience` | blocking work on disks that may hang, before the shards serve |
//! | `ring_access` | whether this process may use io_uring, and why not |
//! | `executor` | runs the tasks of a shard without io_uring |
//! | `world`, `drive`, `spin`, `stop` | one shard's `RtWorld`; its turns, spinning, sleep and tick; stop requests |
//! | `ring`, `timers`, `blocking`, `thread_waker` | I/O; timers; calls that may block; waking a sleeping thread |
//! | `memory` | the shard's arena for direct I/O, and loans of its memory to readers on other shards |
//! | `files` | direct I/O; operations on names and directories; deletion in steps |
//! | `net` | listeners, receiving frames, sending slices, the receive budget, timeouts |
//! | `mesh` | messages between shards: one batch and one wake-up per turn and destination |
//! | `local`, `clock` | synchronisation between tasks of a shard; clocks and randomness |
//! | `private_file`, `output` | files with secrets, and standard output, for commands |
//! | `service_manager` | messages to systemd |
//! | `children`, `confinement` | child processes that end with this one; limits for a child that reads untrusted input |
//! | `http` | requests for operators' pages |
//!
//! Rules that must not be broken:
//! - The driver's task is always ready. glommio 0.9 may park an executor although tasks are ready, so an executor must
//!   never get to the point of parking. No task queue uses `Latency::Matters`.
//! - A new task is queued, never run inside the call that spawns it. Every poll of a task is counted: the driver puts
//!   the shard to sleep when a turn had none.
//! - A shard's thread makes no system call on a file of a disk, not even `close` or a submission that io_uring would try
//!   at once. Any of them may sleep for as long as the device hangs.
//! - Memory blocks are dropped on the shard that allocated them; `memory::loan` ensures it.

mod blocking;
mod children;
mod clock;
mod conf;
mod confinement;
mod dir_lock;
mod drive;
mod executor;
mod files;
mod http;
mod local;
mod memory;
mod mesh;
mod net;
mod output;
mod patience;
mod private_file;
mod ring;
mod ring_access;
mod run;
mod service_manager;
mod spin;
mod start;
mod stop;
#[cfg(test)]
mod testing;
mod thread_waker;
mod timers;
mod topology;
mod world;

pub use children::ChildProcesses;
pub use clock::{
    clock_error_max, clock_is_synchronized, give_way_to_shards, random_secret, take_turns_with_shards,
};
pub use conf::{RECEIVE_BYTES_MAX, RtConf, SEND_BYTES_MAX};
pub use confinement::confine_process;
pub use dir_lock::DirLock;
pub use files::{DirectFiles, check_writable, disk_inodes, disk_space};
pub use http::{PageLogin, get_page, get_page_unix};
pub use local::{AutoResetEvent, Latch};
pub use memory::Heap;
pub use mesh::RtMesh;
pub use net::{
    ConnectionLimiter, FetchLimits, HttpClient, KeyStore, ListenError, ListenerKind, Listeners, PeerTls,
    PeerTlsSources, SocketReader, SocketStream, SocketWriter, TlsClientConfig, TlsClientSources, TlsConfig,
    TlsSources, bind_each, call_roll, get_https, http_tls, listen_addresses,
};
pub use output::{output_is_closed, print_line};
pub use patience::finish_within;
pub use private_file::{
    check_private, create_folder, read_password, read_private_file, read_text, restrict_new_files,
    take_public_secrets, write_private_file,
};
pub use ring_access::{RingRefusal, check_ring_access};
pub use run::run;
pub use service_manager::{NOTIFY_SOCKET, ServiceManager};
pub use start::{
    LARGE_RING_MEMLOCK_BYTES_MIN, MEMLOCK_BYTES_MIN, RAISE_MEMLOCK, StartError, descriptors_max,
    descriptors_needed, probe_direct_io,
};
pub use stop::{Stop, StopSignals, spawn_helper};
pub use thread_waker::TickTrigger;
pub use topology::{physical_cores, restrict_processors};
pub use world::RtWorld;

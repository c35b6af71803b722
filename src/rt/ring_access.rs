//! Whether this process may use io_uring, and if not, what to change. Container runtimes forbid it by default, and the
//! shards then run on epoll and threads (`docs/internals/design/runtime.md`).
#![expect(clippy::disallowed_methods, reason = "/proc and the environment are read before any shard runs")]

use super::ring::Ring;
use super::start::{MEMLOCK_BYTES_MIN, NO_RING_MEMORY, RAISE_MEMLOCK, StartError, locked_memory_max};
use ringlog_conf::IoBackend;
use std::fmt;
use std::io;

/// The oldest kernel version that has all features of io_uring that the runtime needs.
const KERNEL_MIN: (u32, u32) = (5, 11);

/// The locked memory that must be free before glommio starts. glommio first probes the kernel with a ring of two pages, and
/// panics if it can't create the ring. The amount is much larger, because the user's other processes may lock memory meanwhile.
const SPARE_MEMLOCK_BYTES: usize = 256 * 1024;

/// Why this process can't use io_uring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingRefusal {
    /// A seccomp filter forbids the system calls.
    Seccomp,
    /// The setting `kernel.io_uring_disabled` forbids io_uring. The value 1 exempts privileged processes and one group;
    /// 2 exempts nobody.
    Disabled(u8),
    /// The kernel is older than `KERNEL_MIN`.
    OldKernel(String),
    /// The kernel was built without io_uring.
    NotBuilt,
    /// The limit on locked memory, in bytes, is below `MEMLOCK_BYTES_MIN`.
    Memlock(u64),
    /// The limit on locked memory leaves no room for a ring.
    Memory,
    /// Another error of the system calls.
    Other(String),
}

impl fmt::Display for RingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (major, minor) = KERNEL_MIN;
        match self {
            RingRefusal::Seccomp => f.write_str(
                "a seccomp filter forbids io_uring, as container runtimes do by default. To allow it, start the \
                 container with Ringlog's profile (`docker run --security-opt seccomp=seccomp.json`, see \
                 docs/guide/install.md). For a systemd service, add @aio to SystemCallFilter=",
            ),
            RingRefusal::Disabled(1) => f.write_str(
                "this machine allows io_uring only to root and to the group in kernel.io_uring_group, because \
                 kernel.io_uring_disabled is 1. To allow it, add this user to the group, or run \
                 `sysctl -w kernel.io_uring_disabled=0`",
            ),
            RingRefusal::Disabled(value) => write!(
                f,
                "this machine forbids io_uring, because kernel.io_uring_disabled is {value}. To allow it, run \
                 `sysctl -w kernel.io_uring_disabled=0`"
            ),
            RingRefusal::OldKernel(release) => {
                write!(f, "Ringlog uses io_uring only on Linux {major}.{minor} or newer; this is {release}")
            }
            RingRefusal::NotBuilt => {
                f.write_str("this kernel lacks io_uring; use a kernel that was built with CONFIG_IO_URING")
            }
            RingRefusal::Memlock(limit) => write!(
                f,
                "the limit on locked memory is {} KiB, and io_uring needs at least {} KiB; {RAISE_MEMLOCK}",
                limit / 1024,
                MEMLOCK_BYTES_MIN / 1024
            ),
            RingRefusal::Memory => f.write_str(NO_RING_MEMORY),
            RingRefusal::Other(error) => write!(f, "io_uring doesn't work here: {error}"),
        }
    }
}

/// The kernel's version and the restrictions on io_uring that apply to this thread.
struct KernelState {
    release: String,
    /// Whether a seccomp filter applies to this thread.
    is_filtered: bool,
    /// The value of `kernel.io_uring_disabled`; 0 on kernels without this setting.
    disabled: u8,
}

impl KernelState {
    fn read() -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let status = read("/proc/thread-self/status");
        let seccomp = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
        KernelState {
            release: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            is_filtered: seccomp.is_some_and(|mode| mode.trim() == "2"),
            disabled: read("/proc/sys/kernel/io_uring_disabled").trim().parse().unwrap_or(0),
        }
    }
}

/// Raises the limit on locked memory as far as allowed, and checks that io_uring can be used. Without this check glommio
/// would panic with a message that the kernel is too old.
///
/// # Errors
/// The reason why io_uring can't be used.
pub fn check_ring_access() -> Result<(), RingRefusal> {
    match locked_memory_max() {
        limit if limit < MEMLOCK_BYTES_MIN => Err(RingRefusal::Memlock(limit)),
        _ => Ring::check_uring(SPARE_MEMLOCK_BYTES).map_err(|error| explain(&error, KernelState::read())),
    }
}

/// Explains why shards couldn't start on io_uring, although a single ring could be created.
pub(super) fn explain_failed_start(error: &StartError) -> RingRefusal {
    match error.to_string() {
        // glommio reports some errors only as text.
        text if text.contains("os error 12") => RingRefusal::Memory,
        text => RingRefusal::Other(text),
    }
}

/// The backend that `RINGLOG_IO_BACKEND` names, which is the variable of the broker's setting `io.backend`.
pub(super) fn backend_from_environment() -> Result<IoBackend, StartError> {
    let Some(name) = std::env::var_os("RINGLOG_IO_BACKEND") else { return Ok(IoBackend::Auto) };
    let name = name.to_string_lossy();
    IoBackend::named(&name).ok_or_else(|| StartError::UnknownBackend(name.into_owned()))
}

fn explain(error: &io::Error, kernel: KernelState) -> RingRefusal {
    match error.raw_os_error() {
        Some(libc::ENOMEM) => RingRefusal::Memory,
        Some(libc::EPERM | libc::EACCES) if kernel.disabled > 0 => RingRefusal::Disabled(kernel.disabled),
        Some(libc::EPERM | libc::EACCES) if kernel.is_filtered => RingRefusal::Seccomp,
        Some(libc::ENOSYS | libc::EINVAL) if version(&kernel.release).is_some_and(|it| it < KERNEL_MIN) => {
            RingRefusal::OldKernel(kernel.release)
        }
        Some(libc::ENOSYS) if kernel.is_filtered => RingRefusal::Seccomp,
        Some(libc::ENOSYS) => RingRefusal::NotBuilt,
        _ => RingRefusal::Other(error.to_string()),
    }
}

/// The first two numbers of the running kernel's release.
pub(crate) fn kernel_version() -> Option<(u32, u32)> {
    version(&KernelState::read().release)
}

/// The first two numbers of a kernel release such as `6.1.0-18-amd64`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Scratch, forbid};
    use crate::{RtConf, RtWorld, run};
    use ringlog_io::Runtime as _;
    use std::path::Path;

    /// Writes a byte durably and reads it again.
    fn use_a_file(scratch: &Scratch, backend: IoBackend) -> Result<Vec<u8>, StartError> {
        let main = |_, world: RtWorld, _| async move {
            let file = world.files().create(Path::new("file")).await.unwrap();
            let mut buffer = world.files().alloc(4096);
            buffer.bytes_mut().fill(7);
            file.write_durable(0, &buffer.seal(4096)).await.unwrap();
            file.read(0, 1).await.unwrap()[0]
        };
        run::<(), _, _, _>(&RtConf { backend: Some(backend), ..scratch.conf(1) }, main)
    }

    #[test]
    fn under_a_seccomp_filter_shards_run_unless_io_uring_is_demanded() {
        let access = check_ring_access();
        // A profile may also allow only some of the calls.
        for calls in [
            (libc::SYS_io_uring_setup, libc::SYS_io_uring_register),
            (libc::SYS_io_uring_enter, libc::SYS_io_uring_enter),
            (libc::SYS_io_uring_register, libc::SYS_io_uring_register),
        ] {
            for errno in [libc::EPERM, libc::ENOSYS] {
                let was_allowed = access.is_ok();
                let shard = std::thread::spawn(move || {
                    forbid(calls.0, calls.1, errno);
                    let scratch = Scratch::new("ring-refused");
                    assert_eq!(use_a_file(&scratch, IoBackend::Auto).unwrap(), [7]);
                    let demanded = use_a_file(&scratch, IoBackend::IoUring);
                    let Err(StartError::RingRefused(refusal)) = demanded else { panic!("{demanded:?}") };
                    assert!(refusal == RingRefusal::Seccomp || !was_allowed, "{refusal}");
                });
                shard.join().unwrap();
            }
        }
        assert_eq!(check_ring_access(), access, "the filters were for other threads");
    }

    #[test]
    fn shards_use_io_uring_where_it_is_allowed_unless_epoll_is_chosen() {
        let expected = match check_ring_access() {
            Ok(_) => [Some(true), Some(true), Some(false)],
            Err(_) => [Some(false), None, Some(false)],
        };
        let test = || {
            // Only the threads of the epoll backend make this call.
            forbid(libc::SYS_pread64, libc::SYS_pread64, libc::EIO);
            let scratch = Scratch::new("ring-allowed");
            let read = |backend| {
                let main = |_, world: RtWorld, _| async move {
                    let file = world.files().create(Path::new(&world.random().to_string())).await.unwrap();
                    file.read(0, 1).await.is_ok()
                };
                run::<(), _, _, _>(&RtConf { backend: Some(backend), ..scratch.conf(1) }, main)
                    .ok()
                    .map(|it| it[0])
            };
            [IoBackend::Auto, IoBackend::IoUring, IoBackend::Epoll].map(read)
        };
        assert_eq!(std::thread::spawn(test).join().unwrap(), expected);
    }

    #[test]
    fn a_lack_of_locked_memory_is_explained_for_containers() {
        let no_memory = StartError::Ring(io::Error::from_raw_os_error(libc::ENOMEM));
        for refusal in [RingRefusal::Memlock(65_536), explain_failed_start(&no_memory)] {
            assert!(refusal.to_string().contains("--ulimit memlock=-1"), "{refusal}");
        }
    }

    #[test]
    fn each_cause_is_told_from_the_others() {
        let why = |errno, release: &str, is_filtered, disabled| {
            let kernel = KernelState { release: release.to_owned(), is_filtered, disabled };
            explain(&io::Error::from_raw_os_error(errno), kernel)
        };
        let new = "6.1.0-18-amd64";
        assert_eq!(why(libc::EPERM, new, true, 0), RingRefusal::Seccomp);
        assert_eq!(why(libc::EPERM, new, true, 2), RingRefusal::Disabled(2));
        assert_eq!(why(libc::ENOSYS, new, false, 0), RingRefusal::NotBuilt);
        assert_eq!(why(libc::ENOSYS, "5.10.0", true, 0), RingRefusal::OldKernel("5.10.0".to_owned()));
        assert_eq!(why(libc::ENOMEM, new, false, 0), RingRefusal::Memory);
        assert!(matches!(why(libc::EPERM, new, false, 0), RingRefusal::Other(_)));
    }
}

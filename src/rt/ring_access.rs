//! Whether this process may use io_uring, and if not, what to change. Container runtimes forbid it by default.
#![expect(clippy::disallowed_methods, reason = "/proc is read before any shard runs")]

use super::ring::Ring;
use std::fmt;
use std::io;

/// The oldest kernel version that has all features that the runtime needs.
const KERNEL_MIN: (u32, u32) = (5, 11);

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
                "a seccomp filter forbids io_uring, which Ringlog requires. Container runtimes do so by default: \
                 start the container with Ringlog's profile (`docker run --security-opt seccomp=seccomp.json`, see \
                 docs/install.md). For a systemd service, add @aio to SystemCallFilter=",
            ),
            RingRefusal::Disabled(1) => f.write_str(
                "this machine allows io_uring, which Ringlog requires, only to root and to the group in \
                 kernel.io_uring_group, because kernel.io_uring_disabled is 1. Add this user to the group, or run \
                 `sysctl -w kernel.io_uring_disabled=0`",
            ),
            RingRefusal::Disabled(value) => write!(
                f,
                "this machine forbids io_uring, which Ringlog requires, because kernel.io_uring_disabled is {value}. \
                 Run `sysctl -w kernel.io_uring_disabled=0`"
            ),
            RingRefusal::OldKernel(release) => {
                write!(f, "Ringlog needs Linux {major}.{minor} or newer; this is {release}")
            }
            RingRefusal::NotBuilt => f.write_str(
                "this kernel was built without io_uring (CONFIG_IO_URING), which Ringlog requires; use another kernel",
            ),
            RingRefusal::Memory => f.write_str(super::start::NO_RING_MEMORY),
            RingRefusal::Other(error) => write!(f, "Ringlog requires io_uring, which doesn't work here: {error}"),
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

/// Checks that io_uring can be used. Without this check glommio would panic with a message that the kernel is too old.
///
/// # Errors
/// The reason why io_uring can't be used.
pub fn check_ring_access() -> Result<(), RingRefusal> {
    Ring::new(false).map(drop).map_err(|error| explain(&error, KernelState::read()))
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
#[expect(unsafe_code, reason = "a seccomp filter has no safe wrapper in std")]
mod tests {
    use super::*;
    use crate::{RtConf, StartError, run};
    use std::path::PathBuf;

    /// Makes system calls of this thread fail, as the profile of a container runtime does.
    fn forbid(first_call: libc::c_long, last_call: libc::c_long, errno: libc::c_int) {
        let number = |value: i64| u32::try_from(value).unwrap();
        let instruction = |code: u32, k: u32, (jt, jf): (u8, u8)| libc::sock_filter {
            code: u16::try_from(code).unwrap(),
            jt,
            jf,
            k,
        };
        let mut program = [
            // The number of the system call is the first field of `seccomp_data`.
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, (0, 0)),
            instruction(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, number(first_call), (0, 2)),
            instruction(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, number(last_call), (1, 0)),
            instruction(
                libc::BPF_RET | libc::BPF_K,
                libc::SECCOMP_RET_ERRNO | number(i64::from(errno)),
                (0, 0),
            ),
            instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, (0, 0)),
        ];
        let filter =
            libc::sock_fprog { len: u16::try_from(program.len()).unwrap(), filter: program.as_mut_ptr() };
        // SAFETY: the filter points to a program that outlives the call. It applies to this thread only.
        let results = unsafe {
            [
                libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64),
                libc::prctl(libc::PR_SET_SECCOMP, u64::from(libc::SECCOMP_MODE_FILTER), &raw const filter),
            ]
        };
        assert_eq!(results, [0, 0], "{}", io::Error::last_os_error());
    }

    #[test]
    fn a_seccomp_filter_is_named_and_the_runtime_does_not_panic() {
        // A profile may also allow only some of the calls.
        for calls in [
            (libc::SYS_io_uring_setup, libc::SYS_io_uring_register),
            (libc::SYS_io_uring_enter, libc::SYS_io_uring_enter),
            (libc::SYS_io_uring_register, libc::SYS_io_uring_register),
        ] {
            for errno in [libc::EPERM, libc::ENOSYS] {
                let shard = std::thread::spawn(move || {
                    forbid(calls.0, calls.1, errno);
                    let started = run::<(), _, _, _>(&RtConf::new(1, PathBuf::new()), |_, _, _| async {});
                    assert!(
                        matches!(started, Err(StartError::RingRefused(RingRefusal::Seccomp))),
                        "{started:?}"
                    );
                });
                shard.join().unwrap();
            }
        }
        assert_eq!(check_ring_access(), Ok(()), "the filters were for other threads");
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

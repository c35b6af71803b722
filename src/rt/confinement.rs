//! Limits for a child process that works on untrusted input.
#![expect(unsafe_code, reason = "setrlimit and prctl have no safe wrapper in std")]

use std::ffi::CStr;
use std::io;

const STACK_BYTES_MAX: u64 = 8 << 20;

/// Gives this process a name and limits. An allocation beyond `heap_bytes_max` fails, a crash leaves no core dump, and
/// the process dies with the thread that has started it.
///
/// # Errors
/// A limit can't be set, so the process must not read its input.
#[expect(clippy::disallowed_methods, reason = "no shard runs in this process")]
pub fn confine_process(name: &CStr, heap_bytes_max: u64) -> io::Result<()> {
    let check = |status| if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    let limits =
        [(libc::RLIMIT_DATA, heap_bytes_max), (libc::RLIMIT_STACK, STACK_BYTES_MAX), (libc::RLIMIT_CORE, 0)];
    for (resource, most) in limits {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the kernel writes only to `limit`.
        check(unsafe { libc::getrlimit(resource, &raw mut limit) })?;
        limit.rlim_max = limit.rlim_max.min(most);
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: the kernel only reads `limit`.
        check(unsafe { libc::setrlimit(resource, &raw const limit) })?;
    }
    // If the machine runs out of memory, the kernel should kill this process and not its parent.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    // SAFETY: the kernel only reads the name, up to its terminating zero. The other calls take no pointers.
    unsafe {
        check(libc::prctl(libc::PR_SET_NAME, name.as_ptr()))?;
        // The kernel ignores RLIMIT_CORE if it pipes core dumps to a program such as systemd-coredump.
        check(libc::prctl(libc::PR_SET_DUMPABLE, 0))?;
        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))
    }
}

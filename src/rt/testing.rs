//! Helpers shared by the tests of this folder.
#![expect(clippy::disallowed_methods, reason = "tests create and remove their own directories")]

use super::{RtConf, RtMesh, RtWorld, run};
use ringlog_base::ShardId;
use std::fs;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

/// How long a test waits for something that must happen. Machines that run tests are often busy.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(120);

/// A time limit that no test reaches.
pub(super) const NEVER: Duration = Duration::from_secs(3600);

/// Runs a scene in which honest steps must beat a time limit. A busy machine may be too slow for them. The scene then
/// returns an error, and runs again with twice the limit.
pub(super) fn with_growing_limit(mut limit: Duration, scene: impl Fn(Duration) -> std::io::Result<()>) {
    while let Err(error) = scene(limit) {
        assert!(limit < WAIT_MAX / 4, "with a limit of {limit:?}: {error}");
        limit *= 2;
    }
}

/// A directory for one test on a real disk, emptied at the start and removed at the end.
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    pub(super) fn new(name: &str) -> Self {
        let tests = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/rt-tests");
        let path = tests.join(format!("{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }

    /// No connection times out, unless the test lowers a limit.
    pub(super) fn conf(&self, shards: u16) -> RtConf {
        RtConf {
            pin: shards <= 2,
            receive_wait_max: NEVER,
            slow_frame_max: NEVER,
            send_stall_max: NEVER,
            slow_send_max: NEVER,
            ..RtConf::new(shards, &self.0)
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs `main` on one shard with a directory of its own.
pub(super) fn on_one_shard<Fut, T>(name: &str, main: impl Fn(RtWorld) -> Fut + Clone + Send + 'static) -> T
where
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let scratch = Scratch::new(name);
    let main = move |_: ShardId, world: RtWorld, _: RtMesh<()>| main(world);
    run(&scratch.conf(1), main).unwrap().pop().unwrap()
}

/// Makes system calls of this thread and its new threads fail, as the profile of a container runtime does.
#[expect(unsafe_code, reason = "a seccomp filter has no safe wrapper in std")]
pub(super) fn forbid(first_call: libc::c_long, last_call: libc::c_long, errno: libc::c_int) {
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
        instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ERRNO | number(i64::from(errno)), (0, 0)),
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
    assert_eq!(results, [0, 0], "{}", std::io::Error::last_os_error());
}

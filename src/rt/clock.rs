//! The machine's clocks and random seeds.
#![expect(
    clippy::disallowed_methods,
    reason = "the only place that reads the clocks behind `ringlog_io::World`"
)]
#![expect(
    unsafe_code,
    reason = "getrandom, adjtimex and clock_gettime of the thread's CPU time have no safe wrapper in std"
)]

use std::cell::Cell;
use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The process's clock. All shards measure time from the same start.
#[derive(Clone, Copy)]
pub(super) struct ProcessClock {
    start: Duration,
    /// Wall-clock time at the start, in nanoseconds since 1970-01-01 UTC.
    start_epoch_ns: u64,
}

impl ProcessClock {
    /// A clock that starts now.
    pub(super) fn start() -> Self {
        // The fastest of three readings is used. If the thread is paused between reading the two clocks, their offset
        // is wrong, and so are latencies that are measured across processes.
        let readings =
            [(); 3].map(|()| (read(libc::CLOCK_MONOTONIC), SystemTime::now(), read(libc::CLOCK_MONOTONIC)));
        let fastest = readings.into_iter().min_by_key(|(before, _, after)| *after - *before);
        let (start, wall, _) = fastest.unwrap_or(readings[0]);
        let since_epoch = wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        ProcessClock { start, start_epoch_ns: u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX) }
    }

    /// Wall-clock time at which `mono` was zero, in nanoseconds since 1970-01-01 UTC.
    pub(super) fn start_epoch_ns(self) -> u64 {
        self.start_epoch_ns
    }

    /// Time since the start.
    pub(super) fn mono(self) -> Duration {
        read(libc::CLOCK_MONOTONIC) - self.start
    }

    /// Starts a stopwatch for the calling thread's CPU time. The returned function reads the stopwatch. It makes a
    /// system call only once per millisecond, so a reading may be up to a millisecond too high.
    pub(super) fn cpu_stopwatch(self) -> impl Fn() -> Duration {
        let (start, last_read) = (thread_cpu_time(), Cell::new((self.mono(), Duration::ZERO)));
        move || {
            let (now, (read_at, used)) = (self.mono(), last_read.get());
            if now - read_at < Duration::from_millis(1) {
                return used + (now - read_at);
            }
            last_read.set((now, thread_cpu_time() - start));
            last_read.get().1
        }
    }

    /// Milliseconds since 1970-01-01 UTC. Linux has no earlier times.
    pub(super) fn wall_ms() -> i64 {
        i64::try_from(read(libc::CLOCK_REALTIME).as_millis()).unwrap_or(i64::MAX)
    }
}

/// CPU time of the calling thread.
pub(super) fn thread_cpu_time() -> Duration {
    read(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// `Instant::elapsed` needs three times the instructions of the reading itself.
fn read(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the clock exists on every Linux, and the call fills the structure passed to it.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Reads how long the thread that has opened it has waited for a processor (Linux: Documentation/scheduler/sched-stats.rst).
#[expect(clippy::disallowed_types, reason = "reading a file of /proc doesn't block")]
pub(super) struct RunQueueClock(Option<std::fs::File>);

impl RunQueueClock {
    #[expect(clippy::disallowed_types, reason = "opening a file of /proc doesn't block")]
    pub(super) fn open() -> Self {
        RunQueueClock(std::fs::File::open("/proc/thread-self/schedstat").ok())
    }

    pub(super) fn wait(&self) -> Option<Duration> {
        let mut text = [0; 64];
        let len = self.0.as_ref()?.read_at(&mut text, 0).ok()?;
        str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    }
}

/// Whether a time service such as NTP synchronizes the machine's clock. `None` if the kernel doesn't report that.
#[must_use]
pub fn clock_is_synchronized() -> Option<bool> {
    clock_state().map(|time| time.status & libc::STA_UNSYNC == 0)
}

/// The kernel's bound on the error of the wall clock. `None` unless a time service keeps the clock right.
#[must_use]
pub fn clock_error_max() -> Option<Duration> {
    let time = clock_state().filter(|time| time.status & libc::STA_UNSYNC == 0)?;
    Some(Duration::from_micros(time.maxerror.unsigned_abs()))
}

fn clock_state() -> Option<libc::timex> {
    // SAFETY: all zeros is a valid `timex`. With `modes` set to 0, the call only fills the structure and changes no
    // clock.
    let (state, time) = unsafe {
        let mut time: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut time), time)
    };
    (state >= 0).then_some(time)
}

/// Makes sleeps of the calling thread end on time: by default the kernel may delay them by up to 50 µs.
pub(super) fn disable_timer_slack() {
    // SAFETY: a plain call that changes the calling thread's timer slack; it can't fail for a value above zero.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1_u64, 0, 0, 0) };
}

/// The nice value of a thread that gets a tenth of the processor beside a busy shard.
const LOW_PRIORITY: i32 = 10;

/// The shortest time slice that Linux grants.
const SHORTEST_SLICE_NS: u64 = 100_000;

/// Lowers the calling thread's scheduling priority. On Linux, `setpriority` affects one thread, not the whole process.
pub(super) fn lower_priority() {
    // SAFETY: a plain call. It can't fail, because every thread may lower its own priority.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, LOW_PRIORITY) };
}

/// Makes the calling thread, and those that it starts, give way to a shard on the same processor. A lower priority
/// alone isn't enough: a shard that wakes up would wait for the end of the thread's time slice, a millisecond or more.
/// Linux has shorter slices since 6.12.
pub fn give_way_to_shards() {
    schedule_in_short_slices(libc::SCHED_BATCH, LOW_PRIORITY);
}

/// Like `give_way_to_shards`, but the threads keep their priority, so that a busy shard doesn't starve them.
pub fn take_turns_with_shards() {
    shorten_slices(libc::SCHED_BATCH);
}

/// Lets the calling thread interrupt a busy shard on the same processor as soon as the thread wakes up. Since Linux
/// 6.12, the thread with the shorter time slice may do so. The thread keeps its priority.
pub(super) fn take_short_slices() {
    shorten_slices(libc::SCHED_OTHER);
}

/// Leaves a thread alone for which the operator has chosen a policy.
fn shorten_slices(new_policy: i32) {
    // SAFETY: plain calls that read the scheduling of the calling thread.
    let (policy, nice) = unsafe { (libc::sched_getscheduler(0), libc::getpriority(libc::PRIO_PROCESS, 0)) };
    if policy == libc::SCHED_OTHER {
        schedule_in_short_slices(new_policy, nice);
    }
}

fn schedule_in_short_slices(policy: i32, nice: i32) {
    // SAFETY: `sched_attr` contains only integers, so all zeros is a valid value.
    let mut wanted: libc::sched_attr = unsafe { std::mem::zeroed() };
    wanted.size = size_of::<libc::sched_attr>() as u32;
    (wanted.sched_policy, wanted.sched_nice) = (policy.cast_unsigned(), nice);
    wanted.sched_runtime = SHORTEST_SLICE_NS;
    // SAFETY: the kernel only reads `wanted`, whose `size` field is set. If the call fails, the thread's scheduling is
    // unchanged.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) };
}

/// Returns cryptographically secure random bytes.
pub fn random_secret() -> [u8; 32] {
    let mut secret = [0_u8; 32];
    // SAFETY: the call writes at most the 32 bytes of the array.
    let got = unsafe { libc::getrandom(secret.as_mut_ptr().cast(), secret.len(), 0) };
    // `getrandom` is never interrupted for requests of up to 256 bytes.
    assert_eq!(got, 32, "every Linux since 3.17 has random bytes");
    secret
}

/// A random seed, different for every start and every shard.
pub(super) fn random_seed() -> u64 {
    let mut seed = [0_u8; 8];
    // SAFETY: the call writes at most the eight bytes of the array. It may fail early in a boot; then the clock
    // provides the seed.
    let got = unsafe { libc::getrandom(seed.as_mut_ptr().cast(), seed.len(), 0) };
    if got == 8 { u64::from_ne_bytes(seed) } else { ProcessClock::wall_ms().unsigned_abs() }
}

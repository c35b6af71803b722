//! Divides a disk between the commits, for which clients wait, and all other work
//! (`docs/internals/design/journal.md`). Each shard has a scheduler. It learns from the commits of all shards how fast
//! the disk is, whether the disk has time to spare, and whether the disk limits its operations.
//!
//! | work | disk with time to spare | busy disk |
//! |---|---|---|
//! | commits | at once, or at the rate that a limit on operations allows | all that the others leave |
//! | reads for consumers, followers and moves | few at a time beside commits | few at a time |
//! | sorting that can wait | what commits and readers leave (`spare`) | none |
//! | sorting of compacted logs | the same | a sixteenth of the bytes |
//! | sorting that frees space or erases records | half of the time | a third of the time |
//! | compaction | what commits and readers leave, or what its producers make necessary | a tenth of the time, or what is necessary |
//! | repair | what commits and readers leave | a third of the time |
//! | scrubbing | a quarter of what they leave, in a twentieth of the time | a sixteenth of the bytes, in a hundredth of the time |
//!
//! On an idle disk, compaction and repair make no pause, and only its share of the time limits the scrubber.

mod limit;
mod spare;
#[cfg(test)]
mod tests;

use limit::CommitLimit;
use ringlog_base::Order;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, READ_BYTES_MAX, READS_AT_ONCE_MAX};
use spare::SpareTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The scheduler draws its conclusions from periods of at least this length.
pub const WINDOW: Duration = Duration::from_millis(250);

/// Commits up to this size measure the disk's flush latency, because their transfer time is negligible.
const SMALL_BYTES_MAX: usize = 32 << 10;

/// Commits of at least this size measure the disk's throughput, and keep the disk busy for as long as they take.
const LARGE_BYTES_MIN: usize = 128 << 10;

/// How many recent commits of each size class are kept, and how many an estimate needs.
const SAMPLES_MAX: usize = 64;
const SAMPLES_MIN: usize = 8;

/// The disk speed that is assumed until measurements exist. It matches a modest SSD.
const ASSUMED_FLUSH: Duration = Duration::from_micros(150);
const ASSUMED_BYTES_PER_SECOND: u64 = 500_000_000;

/// A commit has stalled if it took at least this long, and this many times as long as expected.
const STALL_MIN: Duration = Duration::from_millis(8);
const STALL_FACTOR: u32 = 8;

/// The disk is busy if the commits of a shard use this share of its time, in percent.
const BUSY_PERCENT: u64 = 50;

/// Stalls of this share of the time, in percent, are a sign of a limit on operations.
const THROTTLED_PERCENT: u64 = 10;

/// Sorting takes a saturated shard so little time that it goes on, if commits write less than this each second.
const CHEAP_BYTES_PER_SECOND: u64 = 100_000_000;

/// The smallest common cloud volume: its speed, and the bytes that take as long as one of its 3,000 operations a second.
const VOLUME_BYTES_PER_SECOND: u64 = 125_000_000;
pub const OPERATION_BYTES: u64 = VOLUME_BYTES_PER_SECOND / 3000;

/// A shard is saturated if its work takes the first share of its time, in percent. At the second share, requests wait for
/// any other work, however cheap.
const SATURATED_PERCENT: u32 = 85;
const EXHAUSTED_PERCENT: u32 = 95;

/// From this share of a shard's time on, in percent, an iteration of its event loop takes longer than a read.
const SLOW_LOOP_PERCENT: u32 = 75;

/// Commits of this mean size show that appends pile up.
const PILED_UP_BYTES: u64 = 256 << 10;

/// From this rate on, commits take turns with background work anyway, and aren't single records that wait for an idle disk.
const STREAM_BYTES_PER_SECOND: u64 = 16 << 20;

/// Commits make room for at most this many earlier operations of background work.
const OWED_OPERATIONS_MAX: u32 = 128;

/// Gathering ends while the disk still has this much work queued.
const GATHERING_RESERVE: Duration = Duration::from_millis(10);

/// Batches aren't gathered for less than the minimum, or for more than the maximum.
const GATHERING_MIN: Duration = Duration::from_millis(3);
const GATHERING_MAX: Duration = Duration::from_millis(40);

/// The totals of one shard's commits since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitTotals {
    pub commits: u64,
    pub bytes: u64,
    /// Microseconds in which commits kept the disk busy.
    pub busy_us: u64,
    /// Microseconds in which commits had stalled.
    pub stalled_us: u64,
    /// The limit on commits per second that the shard has learned; 0 for none.
    pub limit: u64,
    /// The bytes that the shard's readers have needed from the disk.
    pub read_bytes: u64,
    /// The bytes that the shard has read and written in the disk's spare time.
    pub spare_bytes: u64,
    /// The commits that the shard has left out, to make room for the operations of background work.
    pub yielded: u64,
}

/// What the commits and the readers of all shards have lately needed of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub written_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
    /// The rate of work that can wait. Without spare time, only `Pace::Steady` may use it.
    pub spare_bytes_per_second: u64,
    pub has_spare_time: bool,
}

/// How much of the disk the commits need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskLoad {
    #[default]
    Idle,
    /// The disk has time to spare, but commits or reads would notice long queues.
    Light,
    Busy,
}

/// Work that pauses after each of its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Background {
    /// Sorting that can wait, and the zeroing of journal files.
    Spare,
    /// Sorting that frees space or erases records.
    Reclaiming,
    Compaction,
    Repair,
    Scrubbing,
}

/// A step of work that rewrites a segment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Step {
    pub read: usize,
    /// The reads from the disk. There are none if the cache had the bytes.
    pub reads: u32,
    pub written: usize,
}

impl Step {
    #[must_use]
    pub fn disk_bytes(self) -> usize {
        self.written + if self.reads > 0 { self.read } else { 0 }
    }

    #[must_use]
    pub fn operations(self) -> u32 {
        self.reads + u32::from(self.written > 0)
    }
}

/// The commits of all shards in one window.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    commits_per_second: u64,
    bytes_per_second: u64,
    read_bytes_per_second: u64,
    /// The bytes of work that can wait, and the number of shards that have done any.
    spare_bytes_per_second: u64,
    spare_shards: u32,
    yielded_per_second: u64,
    /// The highest shares of any shard.
    busy_percent: u64,
    stalled_percent: u64,
    /// The number of shards that had commits.
    shards: u32,
    /// The limit of the first of these shards. All shards follow it, because one that didn't would use up the ration.
    limit: Option<u64>,
}

impl Window {
    fn total_bytes_per_second(&self) -> u64 {
        self.bytes_per_second + self.read_bytes_per_second + self.spare_bytes_per_second
    }

    /// Whether work that can wait has used enough of the disk to delay commits.
    fn has_optional_work(&self) -> bool {
        self.spare_bytes_per_second > self.total_bytes_per_second() / spare::STEADY_SHARE
    }
}

/// The scheduler of one shard. It does no I/O and reads no clock.
#[derive(Debug, Default)]
pub struct DiskScheduler {
    own: CommitTotals,
    /// When this shard's last commit ended. Commits overlap, and their time counts once.
    last_end: Duration,
    small_times: VecDeque<Duration>,
    large_rates: VecDeque<u64>,
    flush_time: Option<Duration>,
    bytes_per_second: Option<u64>,
    /// The start of the current window, and the totals of each shard at that time.
    window_start: Duration,
    at_window_start: Vec<CommitTotals>,
    last: Window,
    load: DiskLoad,
    /// A stream of small requests keeps the core busy, but leaves the disk time.
    has_slow_loop: bool,
    /// The commits wait for the disk, and not for the processor.
    is_disk_bound: bool,
    /// The largest backlog in this window, and in the last.
    backlog_peaks: [usize; 2],
    limit: CommitLimit,
    next_commit: Duration,
    owed_operations: u32,
    spare: SpareTime,
}

impl DiskScheduler {
    /// Records a commit of this shard, and returns the shard's totals for the other shards.
    pub fn note_commit(&mut self, bytes: usize, began: Duration, now: Duration) -> CommitTotals {
        let (took, own_time) = (now - began, micros(now - began.max(self.last_end).min(now)));
        self.last_end = now;
        let expected = self.flush_time.unwrap_or(ASSUMED_FLUSH) + transfer_time(bytes, self.speed());
        let has_stalled = took > STALL_MIN.max(expected * STALL_FACTOR);
        self.own.commits += 1;
        self.own.limit = self.limit.per_second().unwrap_or(0);
        self.own.bytes += bytes as u64;
        self.own.busy_us += own_time * bytes.min(LARGE_BYTES_MIN) as u64 / LARGE_BYTES_MIN as u64;
        self.own.stalled_us += if has_stalled { own_time } else { 0 };
        // Optional work that fills a slow volume delays all commits. If they set the expectation, none would count as stalled.
        if self.last.has_optional_work() {
            return self.own;
        }
        if bytes <= SMALL_BYTES_MAX {
            push_sample(&mut self.small_times, took);
        } else if bytes >= LARGE_BYTES_MIN {
            push_sample(&mut self.large_rates, bytes as u64 * 1_000_000 / micros(took).max(1));
        }
        self.own
    }

    /// Records that readers have needed the disk, and returns the shard's totals for the other shards.
    pub fn note_read(&mut self, bytes: u64) -> CommitTotals {
        self.own.read_bytes += bytes;
        self.own
    }

    /// Whether `end_window` is due.
    #[must_use]
    pub fn is_window_over(&self, now: Duration) -> bool {
        now >= self.window_start + WINDOW
    }

    /// How full the shard's processor was in the window that ends, in percent. The time that commits have waited for it counts
    /// twice, because the other threads also use the processor while the shard sleeps.
    #[must_use]
    pub fn processor_percent(&self, used: Duration, waited: Duration, length: Duration) -> u32 {
        let by_others = if self.last_end > self.window_start { waited * 2 } else { Duration::ZERO };
        ((used + by_others) * 100).div_duration_f32(length) as u32
    }

    /// Evaluates the time since the last call. `shards` has the totals of all shards, and `cpu_percent` comes from
    /// `processor_percent`.
    pub fn end_window(&mut self, now: Duration, shards: Vec<CommitTotals>, cpu_percent: u32) {
        let length = micros(now - std::mem::replace(&mut self.window_start, now)).max(1);
        let mut window = Window::default();
        for (index, totals) in shards.iter().enumerate() {
            let before = self.at_window_start.get(index).copied().unwrap_or_default();
            window.commits_per_second += (totals.commits - before.commits) * 1_000_000 / length;
            window.bytes_per_second += (totals.bytes - before.bytes) * 1_000 / length.div_ceil(1_000);
            window.read_bytes_per_second +=
                (totals.read_bytes - before.read_bytes) * 1_000 / length.div_ceil(1_000);
            window.spare_bytes_per_second +=
                (totals.spare_bytes - before.spare_bytes) * 1_000 / length.div_ceil(1_000);
            window.spare_shards += u32::from(totals.spare_bytes > before.spare_bytes);
            window.yielded_per_second += (totals.yielded - before.yielded) * 1_000_000 / length;
            window.busy_percent = window.busy_percent.max((totals.busy_us - before.busy_us) * 100 / length);
            window.stalled_percent =
                window.stalled_percent.max((totals.stalled_us - before.stalled_us) * 100 / length);
            window.limit =
                if window.shards == 0 { Some(totals.limit).filter(|it| *it > 0) } else { window.limit };
            window.shards += u32::from(totals.commits > before.commits);
        }
        let is_first = shards
            .iter()
            .zip(&self.at_window_start)
            .find(|(now, before)| now.commits > before.commits)
            .is_none_or(|(first, _)| *first == self.own);
        self.limit.update(&window);
        window.limit = if is_first { self.limit.per_second() } else { window.limit };
        (self.at_window_start, self.last) = (shards, window);
        // The fastest commits give the best estimates, because the others have also waited in queues.
        (self.flush_time, self.bytes_per_second) =
            (quartile(&self.small_times, 1), quartile(&self.large_rates, 3));

        let is_cheap = (1..CHEAP_BYTES_PER_SECOND).contains(&window.bytes_per_second);
        let (is_busy, is_saturated) =
            (window.busy_percent >= BUSY_PERCENT, cpu_percent >= SATURATED_PERCENT && !is_cheap);
        // Commits follow each other without a pause on any disk with slow flushes. That alone doesn't use up its bytes.
        let is_heavy = window.bytes_per_second
            >= (window.commits_per_second * PILED_UP_BYTES).min(VOLUME_BYTES_PER_SECOND * 3 / 5);
        // Producers with few bytes in flight fill a slow volume without a pile.
        let are_large = window.bytes_per_second >= window.commits_per_second * LARGE_BYTES_MIN as u64;
        let is_disk_saturated = is_busy && (is_heavy || are_large);
        self.spare.update(&window, is_disk_saturated || is_saturated || cpu_percent >= EXHAUSTED_PERCENT);
        self.is_disk_bound = is_disk_saturated && cpu_percent < SLOW_LOOP_PERCENT;
        self.backlog_peaks = [0, self.backlog_peaks[0]];
        self.has_slow_loop = cpu_percent >= SLOW_LOOP_PERCENT
            && window.bytes_per_second >= STREAM_BYTES_PER_SECOND
            && !is_heavy;
        self.load = if is_busy || is_saturated {
            DiskLoad::Busy
        } else if window.shards > 0 || window.read_bytes_per_second > 0 {
            DiskLoad::Light
        } else {
            DiskLoad::Idle
        };
    }

    /// What the commits and the readers of all shards have needed in the last window, and what they leave.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        Traffic {
            written_bytes_per_second: self.last.bytes_per_second,
            read_bytes_per_second: self.last.read_bytes_per_second,
            spare_bytes_per_second: self.spare.bytes_per_second(),
            has_spare_time: self.spare.exists(),
        }
    }

    /// The share of the last window in which the busiest shard had a commit in progress.
    #[must_use]
    pub fn busy_percent(&self) -> u64 {
        self.last.busy_percent.min(100)
    }

    #[must_use]
    pub fn load(&self) -> DiskLoad {
        self.load
    }

    /// The time until a small commit is durable. `None` until enough commits were measured.
    #[must_use]
    pub fn flush_time(&self) -> Option<Duration> {
        self.flush_time
    }

    /// The throughput of large commits. `None` until enough commits were measured.
    #[must_use]
    pub fn bytes_per_second(&self) -> Option<u64> {
        self.bytes_per_second
    }

    /// The commits per second of all shards that the disk allows. `None` if the disk has shown no limit.
    #[must_use]
    pub fn commits_per_second_max(&self) -> Option<u64> {
        self.last.limit
    }

    fn speed(&self) -> u64 {
        self.bytes_per_second.unwrap_or(ASSUMED_BYTES_PER_SECOND).max(1)
    }

    /// This shard's share of the limit on commits, as the time between two commits.
    fn commit_interval(&self) -> Duration {
        let each = |per_second| Duration::from_micros(1_000_000 / per_second) * self.last.shards.max(1);
        self.last.limit.map_or(Duration::ZERO, each)
    }

    /// The earliest time for a commit that doesn't fill an entry.
    #[must_use]
    pub fn next_commit(&self) -> Duration {
        self.next_commit
    }

    /// Records the start of a commit. A commit that is a little late doesn't delay the following commits.
    pub fn begin_commit(&mut self, now: Duration) {
        let interval = self.commit_interval();
        self.next_commit = self.next_commit.clamp(now.saturating_sub(interval / 2), now) + interval;
        // Background work uses the same ration. A commit is a write and a flush.
        if self.owed_operations >= 2 && self.own.commits.is_multiple_of(2) {
            self.owed_operations -= 2;
            self.own.yielded += u64::from(!interval.is_zero());
            self.next_commit += interval;
        }
    }

    /// Records operations of background work. Under a limit, up to a third of the next commits make room for them, and
    /// the others become larger.
    pub fn note_operations(&mut self, operations: u32) {
        self.owed_operations = self.owed_operations.saturating_add(operations).min(OWED_OPERATIONS_MAX);
    }

    /// The bytes that the disk transfers while two small commits become durable. A commit hardly notices them.
    fn unnoticed_bytes(&self) -> usize {
        let bytes =
            self.speed().saturating_mul(2 * micros(self.flush_time.unwrap_or(ASSUMED_FLUSH))) / 1_000_000;
        usize::try_from(bytes).unwrap_or(usize::MAX) / BLOCK_BYTES * BLOCK_BYTES
    }

    fn is_streaming(&self) -> bool {
        self.load == DiskLoad::Busy || self.last.bytes_per_second >= STREAM_BYTES_PER_SECOND
    }

    /// The size of one write in the background. A commit may begin at any time, also on an idle disk.
    #[must_use]
    pub fn step_bytes(&self) -> usize {
        // On a volume that rations its operations, small writes would take them from the commits.
        let is_rationed = self.last.limit.is_some() || self.is_streaming();
        self.unnoticed_bytes()
            .clamp(if is_rationed { READ_BYTES_MAX } else { LARGE_BYTES_MIN }, CHUNK_BYTES_MAX)
    }

    /// The bytes that this shard's readers may be reading from the disk at a time. `None` if no commits have to be
    /// protected.
    #[must_use]
    pub fn read_bytes_max(&self) -> Option<usize> {
        let least = match self.load {
            // Reads that follow each other would each wait for an iteration.
            _ if self.has_slow_loop => READS_AT_ONCE_MAX * READ_BYTES_MAX,
            DiskLoad::Busy => READ_BYTES_MAX,
            DiskLoad::Light | DiskLoad::Idle => LARGE_BYTES_MIN,
        };
        (self.last.shards > 0).then(|| self.unnoticed_bytes().max(least))
    }

    /// The pause after a step of background work that has transferred `bytes` in `operations` operations.
    pub fn pause_after(
        &mut self,
        work: Background,
        bytes: usize,
        operations: u32,
        began: Duration,
        now: Duration,
    ) -> Duration {
        let took = now - began;
        self.note_operations(operations);
        let is_idle = self.last.shards == 0 && self.last.read_bytes_per_second == 0;
        let is_busy = self.load == DiskLoad::Busy;
        let for_time = match work {
            Background::Spare => return self.spend_spare(bytes, operations, began, now),
            Background::Compaction | Background::Repair if is_idle && self.last_end <= self.window_start => {
                return Duration::ZERO;
            }
            Background::Compaction | Background::Repair if !is_busy || self.spare.exists() => {
                // A step that the cache has served needn't wait until the disk has made up for earlier steps.
                return if operations == 0 { took } else { self.spend_spare(bytes, operations, began, now) };
            }
            Background::Reclaiming | Background::Repair => took * if is_busy { 2 } else { 1 },
            Background::Compaction => took * 9,
            Background::Scrubbing if is_idle => took * 19,
            Background::Scrubbing => {
                // On a volume that rations its bytes, a read takes little time until the ration is used up.
                let at_rate =
                    transfer_time(bytes, self.spare.scrubbed_bytes_per_second()) * self.last.shards.max(1);
                (took * if is_busy { 99 } else { 19 }).max(at_rate)
            }
        };
        // Background work gets half of the tenth that a limit leaves free. A commit is a write and a flush.
        for_time.max(self.commit_interval() * 10 * operations)
    }

    fn spend_spare(&mut self, bytes: usize, operations: u32, began: Duration, now: Duration) -> Duration {
        self.own.spare_bytes += bytes as u64;
        // Beside a stream of commits a step mostly waits in queues, so its time says nothing about its share.
        let pause = if self.is_streaming() { Duration::ZERO } else { now - began };
        self.spare.spend(bytes, operations, began).saturating_sub(now).max(pause)
    }

    /// Records the bytes that wait for this shard's commits.
    pub fn note_backlog(&mut self, bytes: usize) {
        self.backlog_peaks[0] = self.backlog_peaks[0].max(bytes);
    }

    /// How long small batches may be held back, so that each partition's batches are written together. `None` unless the disk
    /// is the bottleneck, because waiting would otherwise cost throughput. `backlog` is the number of unwritten bytes.
    #[must_use]
    #[inline]
    pub fn gathering_time(&self, backlog: usize) -> Option<Duration> {
        if !self.is_disk_bound {
            return None;
        }
        let time_for = |bytes| transfer_time(bytes, self.last.bytes_per_second.max(1)) * self.last.shards;
        let time = match self.last.stalled_percent >= THROTTLED_PERCENT {
            // A volume with a ration writes in bursts, and makes up for the time in which it was idle.
            true => time_for(self.backlog_peaks[1]) / 4,
            false => time_for(backlog).saturating_sub(GATHERING_RESERVE),
        };
        (time >= GATHERING_MIN).then(|| time.min(GATHERING_MAX))
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn transfer_time(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second)
}

fn push_sample<T>(samples: &mut VecDeque<T>, sample: T) {
    if samples.len() == SAMPLES_MAX {
        samples.pop_front();
    }
    samples.push_back(sample);
}

fn quartile<T: Copy + Ord>(samples: &VecDeque<T>, nth: usize) -> Option<T> {
    let mut sorted: Vec<T> = samples.iter().copied().collect();
    sorted.order();
    (sorted.len() >= SAMPLES_MIN).then(|| sorted[sorted.len() * nth / 4])
}

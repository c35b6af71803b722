//! Chooses write sizes that suit the disk. A shard measures its ordinary writes (`DiskMeter`), so the same build does
//! well on a local SSD and on a cloud volume.
//!
//! All sizes derive from the disk's bandwidth-delay product: its throughput times the latency of a small durable write.
//! Flushing a file that has grown costs about twice as much, because its metadata has to be written too.

use ringlog_base::limits::BLOCK_BYTES;
use std::collections::VecDeque;
use std::time::Duration;

/// Writes up to this size are used to measure the disk's flush latency, because their transfer time is negligible.
const SMALL_BYTES_MAX: usize = 32 << 10;

/// Writes of at least this size are used to measure the disk's throughput.
const LARGE_BYTES_MIN: usize = 128 << 10;

/// How many recent writes of each size class (small, large) are kept, and how many an estimate needs.
const SAMPLES_MAX: usize = 64;
const SAMPLES_MIN: usize = 8;

/// The disk speed that is assumed until measurements exist. It matches a modest SSD.
const ASSUMED_FLUSH: Duration = Duration::from_micros(150);
const ASSUMED_BYTES_PER_SECOND: u64 = 500_000_000;

/// How the appends of a shard are divided into writes, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteSizes {
    /// A partition with at least this many new bytes is written directly to its segment file. Smaller amounts go to the
    /// journal first, because writing them twice costs less than flushing the segment file.
    pub direct: usize,
    /// Once this many new bytes wait, they are written even though a flush is in progress (`flush.overlap.bytes`).
    pub overlap: usize,
    /// The bytes to write from the journal to the segment files between two journal entries (`write.behind.bytes`).
    pub behind: usize,
}

impl Default for WriteSizes {
    /// The sizes to use until the disk's speed has been measured.
    fn default() -> Self {
        DiskMeter::default().sizes()
    }
}

impl WriteSizes {
    /// The sizes for a disk that makes a small write durable in `flush`.
    #[must_use]
    pub fn for_disk(flush: Duration, bytes_per_second: u64) -> Self {
        let bytes = u128::from(bytes_per_second) * flush.as_micros() / 1_000_000;
        let per_flush = usize::try_from(bytes).unwrap_or(usize::MAX);
        let blocks = |bytes: usize, min: usize, max: usize| bytes.clamp(min, max) / BLOCK_BYTES * BLOCK_BYTES;
        WriteSizes {
            // Throttled cloud volumes allow short bursts, so they seem faster than they are. The upper limit keeps
            // batches of 128 KiB from being written twice on those volumes.
            direct: blocks(per_flush.saturating_mul(2), 32 << 10, 96 << 10),
            overlap: blocks(per_flush, 64 << 10, 4 << 20),
            // With this size, a journal write takes at most three times as long as usual.
            behind: blocks(per_flush.saturating_mul(2), 128 << 10, 1 << 20),
        }
    }
}

/// Estimates a disk's speed from its latest durable writes. The measured times include queueing behind other writes and
/// in the shard, so the fastest writes give the best estimate.
#[derive(Debug, Default)]
pub struct DiskMeter {
    small_times: VecDeque<Duration>,
    /// The throughput of recent large writes, in bytes per second.
    large_rates: VecDeque<u64>,
}

impl DiskMeter {
    /// Adds a measurement: a durable write of `bytes` bytes to `files` files.
    pub fn add(&mut self, bytes: usize, files: usize, took: Duration) {
        if files == 1 && bytes <= SMALL_BYTES_MAX {
            push_sample(&mut self.small_times, took);
        } else if files > 0 && bytes / files >= LARGE_BYTES_MIN {
            let rate = bytes as u128 * 1_000_000 / took.as_micros().max(1);
            push_sample(&mut self.large_rates, u64::try_from(rate).unwrap_or(u64::MAX));
        }
    }

    /// The time until a small write is durable. `None` until enough writes were measured.
    #[must_use]
    pub fn flush_time(&self) -> Option<Duration> {
        quartile(&self.small_times, 1)
    }

    /// The throughput of large durable writes. `None` until enough writes were measured.
    #[must_use]
    pub fn bytes_per_second(&self) -> Option<u64> {
        quartile(&self.large_rates, 3)
    }

    #[must_use]
    pub fn sizes(&self) -> WriteSizes {
        let rate = self.bytes_per_second().unwrap_or(ASSUMED_BYTES_PER_SECOND);
        WriteSizes::for_disk(self.flush_time().unwrap_or(ASSUMED_FLUSH), rate)
    }
}

fn push_sample<T>(samples: &mut VecDeque<T>, sample: T) {
    if samples.len() == SAMPLES_MAX {
        samples.pop_front();
    }
    samples.push_back(sample);
}

fn quartile<T: Copy + Ord>(samples: &VecDeque<T>, nth: usize) -> Option<T> {
    let mut sorted: Vec<T> = samples.iter().copied().collect();
    sorted.sort_unstable();
    (sorted.len() >= SAMPLES_MIN).then(|| sorted[sorted.len() * nth / 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates writes to a disk on which every third write is delayed by 15 ms.
    fn write(meter: &mut DiskMeter, flush_us: u64, mb_per_second: u64) {
        for nth in 0..SAMPLES_MAX as u64 {
            let waited = if nth % 3 == 0 { 15_000 } else { 0 };
            meter.add(4096, 1, Duration::from_micros(flush_us + waited));
            meter.add(1_000_000, 1, Duration::from_micros(1_000_000 / mb_per_second + waited));
        }
    }

    fn kib(meter: &DiskMeter) -> [usize; 3] {
        let WriteSizes { direct, overlap, behind } = meter.sizes();
        [direct, overlap, behind].map(|bytes| bytes >> 10)
    }

    #[test]
    fn the_sizes_follow_the_disk_and_ignore_stalls() {
        let mut meter = DiskMeter::default();
        write(&mut meter, 10, 2000);
        assert_eq!(kib(&meter), [36, 64, 128], "an SSD with power-loss protection");
        write(&mut meter, 80, 1000);
        assert_eq!(kib(&meter), [96, 76, 156], "a virtual disk");
        write(&mut meter, 2000, 250);
        assert_eq!(kib(&meter), [96, 488, 976], "a volume in a cloud");
        assert_eq!(
            (meter.flush_time(), meter.bytes_per_second()),
            (Some(Duration::from_millis(2)), Some(250_000_000))
        );
    }

    #[test]
    fn small_writes_to_many_files_say_nothing_about_the_disk() {
        let mut meter = DiskMeter::default();
        (1..100).for_each(|files| meter.add(files * 8192, files + 1, Duration::ZERO));
        assert_eq!((meter.flush_time(), meter.bytes_per_second()), (None, None));
        assert_eq!(kib(&meter), [96, 72, 144]);
    }
}

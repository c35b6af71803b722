//! Measures a disk in the way in which the broker uses it: by direct I/O through the same runtime, in a file whose
//! blocks were written before.

use super::disk_speed::{DiskSpeed, Rate};
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, READ_BYTES_MAX};
use ringlog_base::random::Random;
use ringlog_base::{Order, join_all};
use ringlog_io::{File, Files, IoError, SealedBuf, World};
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The name of the test file, until it is unlinked.
const FILE_NAME: &str = "iotune.data";

/// The queue depths at which the throughput of large writes and reads is measured.
const WRITES_AT_ONCE: [u32; 3] = [1, 4, 16];
const READS_AT_ONCE: [u32; 5] = [1, 2, 4, 8, 16];

/// The queue depth at which the rate of small reads is measured.
const SMALL_READS_AT_ONCE: u32 = 32;

/// How thorough the measurement is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effort {
    /// Largest size of the file.
    pub(super) file_bytes: u64,
    /// Time for each measurement. Writing the file takes up to four times as long.
    pub(super) time: Duration,
}

impl Effort {
    /// The maximum duration of all measurements together, unless the disk hangs.
    pub(super) fn total(self) -> Duration {
        let measurements = 2 + WRITES_AT_ONCE.len() + READS_AT_ONCE.len();
        self.time * (4 + u32::try_from(measurements).unwrap_or(u32::MAX))
    }
}

/// The number of completed operations, and the time that they took.
#[derive(Clone, Copy, Debug)]
struct Done {
    operations: u64,
    took: Duration,
}

impl Done {
    fn per_second(self, each: usize) -> u64 {
        (self.operations as f64 * each as f64 / self.took.as_secs_f64().max(1e-9)) as u64
    }
}

/// The limits that end a measurement: a duration and a number of operations.
#[derive(Clone, Copy, Debug)]
struct Until {
    time: Duration,
    operations: u64,
}

/// Keeps `at_once` operations in flight until a limit is reached. `operation` receives its index, counted from 0.
/// The first operation always runs, even if the time limit has already passed.
async fn keep_busy(
    world: &World,
    at_once: u32,
    until: Until,
    operation: impl AsyncFn(u64) -> Result<(), IoError>,
) -> Result<Done, IoError> {
    let (begun, next) = (world.mono(), Cell::new(0));
    let is_over = || next.get() >= until.operations || world.mono() - begun >= until.time;
    let work = async || {
        while next.get() == 0 || !is_over() {
            operation(next.replace(next.get() + 1)).await?;
        }
        Ok::<(), IoError>(())
    };
    let all = join_all((0..at_once).map(|_| work())).await;
    all.into_iter().collect::<Result<(), IoError>>()?;
    Ok(Done { operations: next.get(), took: world.mono() - begun })
}

/// The temporary file on which all measurements run.
struct TestFile<'a> {
    world: &'a World,
    file: File,
    /// The number of chunks in the file.
    chunks: u64,
    /// Time for each measurement.
    time: Duration,
}

/// Returns a buffer of random bytes. Some disks compress data, which would distort the results.
fn random_bytes(files: &Files, len: usize) -> Rc<dyn SealedBuf> {
    let (mut buffer, mut random) = (files.alloc(len), Random::new(1));
    for word in buffer.bytes_mut().chunks_exact_mut(8) {
        word.copy_from_slice(&random.next_u64().to_le_bytes());
    }
    buffer.seal(len)
}

/// Creates the test file and unlinks it at once, so that it disappears however this process ends.
async fn create(world: &World, effort: Effort) -> Result<TestFile<'_>, IoError> {
    let files = world.files();
    let file = files.create(Path::new(FILE_NAME)).await?;
    files.remove(Path::new(FILE_NAME)).await?;
    let chunk = random_bytes(files, CHUNK_BYTES_MAX);
    let size = CHUNK_BYTES_MAX as u64;
    let until = Until { time: effort.time * 4, operations: effort.file_bytes / size };
    let written = keep_busy(world, 4, until, async |nth| file.write(nth * size, &chunk).await).await?;
    file.sync().await?;
    Ok(TestFile { world, file, chunks: written.operations, time: effort.time })
}

impl TestFile<'_> {
    fn until(&self) -> Until {
        Until { time: self.time, operations: u64::MAX }
    }

    /// Returns a random position in the test file for an operation of `len` bytes.
    fn random_position(&self, nth: u64, len: usize) -> u64 {
        Random::stream(2, nth).below(self.chunks * (CHUNK_BYTES_MAX / len) as u64) * len as u64
    }

    /// How long it takes until a small write is durable: the median and the 99th percentile, in microseconds.
    async fn durable_writes(&self) -> Result<(u64, u64), IoError> {
        let block = random_bytes(self.world.files(), BLOCK_BYTES);
        let blocks = self.chunks * (CHUNK_BYTES_MAX / BLOCK_BYTES) as u64;
        let mut times = Vec::new();
        let begun = self.world.mono();
        let mut now = begun;
        while times.is_empty() || now - begun < self.time {
            let position = times.len() as u64 % blocks * BLOCK_BYTES as u64;
            self.file.write_durable(position, &block).await?;
            let ended = self.world.mono();
            times.push(ended - now);
            now = ended;
        }
        times.order();
        let percentile = |percent: usize| {
            let time = times[(times.len() - 1) * percent / 100];
            u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1)
        };
        Ok((percentile(50), percentile(99)))
    }

    /// Measures the throughput of large writes, including the final flush.
    async fn writes(&self, at_once: u32) -> Result<Rate, IoError> {
        let chunk = random_bytes(self.world.files(), CHUNK_BYTES_MAX);
        let begun = self.world.mono();
        let write = async |nth: u64| {
            let position = nth % self.chunks * CHUNK_BYTES_MAX as u64;
            self.file.write(position, &chunk).await
        };
        let written = keep_busy(self.world, at_once, self.until(), write).await?;
        self.file.sync().await?;
        let flushed = Done { took: self.world.mono() - begun, ..written };
        Ok(Rate { at_once, bytes_per_second: flushed.per_second(CHUNK_BYTES_MAX) })
    }

    /// Reads `len` bytes at a time from random positions, and counts the reads.
    async fn reads(&self, at_once: u32, len: usize) -> Result<Done, IoError> {
        let read = async |nth: u64| self.file.read(self.random_position(nth, len), len).await.map(drop);
        keep_busy(self.world, at_once, self.until(), read).await
    }
}

/// Measures the disk that contains the data directory.
///
/// # Errors
/// An operation failed.
pub(super) async fn measure(
    world: &World,
    effort: Effort,
    mut speed: DiskSpeed,
) -> Result<DiskSpeed, IoError> {
    let file = create(world, effort).await?;
    (speed.durable_write_p50_us, speed.durable_write_p99_us) = file.durable_writes().await?;
    for at_once in WRITES_AT_ONCE {
        speed.writes.push(file.writes(at_once).await?);
    }
    for at_once in READS_AT_ONCE {
        let bytes_per_second = file.reads(at_once, READ_BYTES_MAX).await?.per_second(READ_BYTES_MAX);
        speed.reads.push(Rate { at_once, bytes_per_second });
    }
    speed.small_reads_per_second = file.reads(SMALL_READS_AT_ONCE, BLOCK_BYTES).await?.per_second(1);
    Ok(speed)
}

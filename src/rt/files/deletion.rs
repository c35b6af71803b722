//! Frees the blocks of large deleted files in steps (`docs/internals/design/runtime.md`).
//!
//! The kernel frees all blocks of a file when its last name and its last descriptor are gone. If the file system
//! discards them, the disk serves no write meanwhile, which takes about 0.15 s per GB. The broker therefore keeps a
//! descriptor while it removes the name, and one thread for all shards shortens the file bit by bit. If the process
//! dies, the kernel frees the rest.
#![expect(clippy::disallowed_methods, reason = "no shard runs this code, so it may block and read the clock")]
#![expect(clippy::disallowed_types, reason = "files are shortened through std::fs::File")]
#![expect(unsafe_code, reason = "leases have no safe wrapper in std")]

use super::names;
use crate::stop::Stop;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Bytes freed in one step at the gentlest pace. A step then takes about as long as a flush. Smaller files are freed at
/// once.
const STEP_BYTES: u64 = 1 << 20;

/// Length of the pause after a step at the gentlest pace, as a multiple of the step's duration.
const PAUSE_FACTOR: u32 = 4;

/// A file system with a journal discards freed blocks only after its next commit. Without a flush after this many
/// steps, it would collect the steps of several seconds and discard them together.
const STEPS_PER_FLUSH: u64 = 8;

/// The urgency rises by one for each multiple of these: the bytes that wait, and the time that the oldest file has
/// waited.
const BYTES_PER_URGENCY: u64 = 4 << 30;
const SECONDS_PER_URGENCY: u64 = 10;

/// The urgency at which there are no pauses.
const URGENCY_MAX: u32 = 6;

/// Waiting files may use this fraction (1/16) of the process's descriptors, up to `FILES_MAX`.
const DESCRIPTORS_SHARE: u64 = 16;
const FILES_MAX: u64 = 8192;

/// The disk is short of space if less is free than the bytes that wait and a tenth of the disk, or this margin if it is
/// smaller.
const MARGIN_BYTES_MAX: u64 = 8 << 30;

/// The `fcntl` command that chooses the signal for a broken lease. The `libc` crate lacks it for glibc.
const F_SETSIG: libc::c_int = 10;

/// Deletes files for all shards of a process. Its methods run on the shards' blocking threads.
pub(crate) struct Deleter {
    backlog: Arc<Backlog>,
    /// The queue of the thread, which starts with the first large file and ends after the deleter is dropped.
    queue: OnceLock<Sender<HeldFile>>,
}

/// Counts the files that are held open, and their allocated bytes.
struct Backlog {
    files: AtomicU64,
    files_max: u64,
    bytes: AtomicU64,
    data_dir: PathBuf,
    stop: Stop,
}

/// An open file that counts as part of the backlog until it is dropped.
struct HeldFile {
    file: fs::File,
    bytes: u64,
    since: Instant,
    backlog: Arc<Backlog>,
}

impl Deleter {
    pub(crate) fn new(data_dir: PathBuf, descriptors_max: u64, stop: Stop) -> Self {
        let files_max = (descriptors_max / DESCRIPTORS_SHARE).min(FILES_MAX);
        let backlog = Backlog { files: 0.into(), files_max, bytes: 0.into(), data_dir, stop };
        Deleter { backlog: Arc::new(backlog), queue: OnceLock::new() }
    }

    /// Runs `unlink`, which removes or replaces the file or the directory at `path`. Large files that lose their last
    /// name are freed later.
    pub(super) fn unlink(&self, path: &Path, unlink: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let mut held = Vec::new();
        self.hold_all(path, &mut held);
        let result = unlink();
        if result
            .as_ref()
            .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)))
        {
            // Removing a directory needs descriptors, and the held files may have taken the last ones.
            drop(held);
            return unlink();
        }
        held.into_iter().for_each(|file| self.release(file));
        result
    }

    /// Closes a file. If it is large and deleted, it is freed later.
    pub(super) fn close(&self, file: OwnedFd) {
        let file = fs::File::from(file);
        let deleted = file.metadata().ok().filter(|metadata| metadata.nlink() == 0);
        if let Some(held) = deleted.and_then(|metadata| self.hold(&metadata, || Some(file))) {
            self.release(held);
        }
    }

    /// Opens the large files at and below `path`. A file that can't be opened is freed at once with its name.
    fn hold_all(&self, path: &Path, held: &mut Vec<HeldFile>) {
        let Ok(metadata) = fs::symlink_metadata(path) else { return };
        if metadata.is_dir() {
            let entries = fs::read_dir(path).into_iter().flatten().map_while(Result::ok);
            entries.for_each(|entry| self.hold_all(&entry.path(), held));
        } else if metadata.is_file() {
            let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
            let open = || fs::OpenOptions::new().write(true).custom_flags(flags).open(path).ok();
            held.extend(self.hold(&metadata, open));
        }
    }

    /// Adds a file to the backlog, unless the file is small or the backlog is full.
    fn hold(&self, metadata: &fs::Metadata, open: impl FnOnce() -> Option<fs::File>) -> Option<HeldFile> {
        let bytes = Some(allocated_bytes(metadata)).filter(|bytes| *bytes > STEP_BYTES)?;
        let (file, backlog) = (open()?, Arc::clone(&self.backlog));
        let files_before = backlog.files.fetch_add(1, Ordering::Relaxed);
        backlog.bytes.fetch_add(bytes, Ordering::Relaxed);
        let held = HeldFile { file, bytes, since: Instant::now(), backlog };
        (files_before < self.backlog.files_max).then_some(held)
    }

    /// Passes a file to the thread, or closes it. A file that is still in use costs nothing to close. If the disk is
    /// short of space, the caller may need the file's blocks for its next write.
    fn release(&self, held: HeldFile) {
        if held.is_unused() != Some(false) && !self.backlog.needs_space_now() {
            // Sending fails only if the thread couldn't be started. The file is closed here then.
            let _ = self.queue.get_or_init(start_thread).send(held);
        }
    }
}

fn start_thread() -> Sender<HeldFile> {
    let (queue, files) = channel::<HeldFile>();
    let run = move || {
        let mut steps = 0;
        files.into_iter().for_each(|file| file.free(&mut steps));
    };
    let _ = std::thread::Builder::new().name("deletion".to_owned()).spawn(run);
    queue
}

impl Backlog {
    /// Whether the disk is short of space or the process stops.
    fn needs_space_now(&self) -> bool {
        let waiting = self.bytes.load(Ordering::Relaxed);
        let is_short = |(total, usable): (u64, u64)| usable < waiting + (total / 10).min(MARGIN_BYTES_MAX);
        self.stop.requests() > 0 || names::space(&self.data_dir).is_ok_and(is_short)
    }

    /// From 0 to `URGENCY_MAX`. Each level doubles the steps and halves the share of the pauses.
    fn urgency(&self, waited: Duration) -> u32 {
        let by_bytes = self.bytes.load(Ordering::Relaxed) / BYTES_PER_URGENCY;
        let by_files =
            self.files.load(Ordering::Relaxed) * u64::from(URGENCY_MAX + 1) / self.files_max.max(1);
        let level = by_bytes.max(by_files).max(waited.as_secs() / SECONDS_PER_URGENCY);
        u32::try_from(level).unwrap_or(URGENCY_MAX).min(URGENCY_MAX)
    }
}

impl HeldFile {
    /// Whether the file has no name and nobody else has it open. `None` if the file system can't tell.
    fn is_unused(&self) -> Option<bool> {
        if self.file.metadata().ok()?.nlink() > 0 {
            return Some(false);
        }
        // SAFETY: the commands take an integer, and the descriptor is open.
        let control =
            |command, value: libc::c_int| unsafe { libc::fcntl(self.file.as_raw_fd(), command, value) } == 0;
        // The kernel grants a write lease only to the sole opener. A process that opens the file during the lease
        // causes a signal. The usual SIGIO would end the broker, whereas SIGURG is ignored.
        if control(F_SETSIG, libc::SIGURG) && control(libc::F_SETLEASE, libc::F_WRLCK) {
            return Some(control(libc::F_SETLEASE, libc::F_UNLCK));
        }
        (io::Error::last_os_error().raw_os_error() == Some(libc::EAGAIN)).then_some(false)
    }

    /// Frees about `step_bytes` at the end of the file. `None` if the file should be closed instead.
    fn shorten(&mut self, step_bytes: u64) -> Option<()> {
        let metadata = self.file.metadata().ok()?;
        let (len, bytes) = (metadata.len(), allocated_bytes(&metadata).min(self.bytes));
        self.backlog.bytes.fetch_sub(std::mem::replace(&mut self.bytes, bytes) - bytes, Ordering::Relaxed);
        if bytes <= step_bytes || len == 0 || self.is_unused() != Some(true) {
            return None;
        }
        // A file with holes loses more of its length in a step.
        let rest = len - (len / bytes.div_ceil(step_bytes)).max(1);
        self.file.set_len(rest - rest % STEP_BYTES).ok()
    }

    /// Frees the file. `steps` counts the steps of all files.
    fn free(mut self, steps: &mut u64) {
        while !self.backlog.needs_space_now() {
            let (began, urgency) = (Instant::now(), self.backlog.urgency(self.since.elapsed()));
            if self.shorten(STEP_BYTES << urgency).is_none() {
                return;
            }
            *steps += 1;
            if steps.is_multiple_of(STEPS_PER_FLUSH) {
                // The flush only sets the pace, so its result doesn't matter.
                let _ = self.file.sync_all();
            }
            std::thread::sleep(pause(began.elapsed(), urgency));
        }
    }
}

impl Drop for HeldFile {
    fn drop(&mut self) {
        self.backlog.files.fetch_sub(1, Ordering::Relaxed);
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The pause after a step. It is at most a second, so that the thread soon notices a full disk.
fn pause(step: Duration, urgency: u32) -> Duration {
    if urgency == URGENCY_MAX {
        return Duration::ZERO;
    }
    (step * PAUSE_FACTOR / (1 << urgency)).min(Duration::from_secs(1))
}

fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    metadata.blocks() * 512
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;
    use std::sync::mpsc::Receiver;

    const LEN: u64 = 4 * STEP_BYTES;

    /// A deleter without a thread, and its queue. The space of its disk is unknown, so it is never short.
    fn deleter(files_max: u64) -> (Deleter, Receiver<HeldFile>) {
        let deleter = Deleter::new(PathBuf::new(), files_max * DESCRIPTORS_SHARE, Stop::default());
        let (sender, queue) = channel();
        deleter.queue.set(sender).unwrap();
        (deleter, queue)
    }

    fn create(scratch: &Scratch, name: &str, len: u64) -> PathBuf {
        let path = scratch.0.join(name);
        names::allocate(&names::open(&path, true).unwrap(), 0..len).unwrap();
        path
    }

    fn remove(deleter: &Deleter, path: &Path) {
        deleter.unlink(path, || fs::remove_file(path)).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_large_file_loses_its_name_at_once_and_its_blocks_in_steps() {
        let (scratch, (deleter, queue)) = (Scratch::new("deletion-steps"), deleter(8));
        let delete = |_| {
            remove(&deleter, &create(&scratch, "small", 4096));
            remove(&deleter, &create(&scratch, "large", LEN));
            let mut held = queue.try_recv().ok()?;
            let step =
                |_| held.shorten(STEP_BYTES).map(|()| held.file.metadata().unwrap().len() / STEP_BYTES);
            let lengths: Option<Vec<u64>> = (0..3).map(step).collect();
            held.free(&mut 0);
            lengths
        };
        // A file that a process of another test has inherited for a moment is in use, and isn't shortened.
        assert_eq!((0..10).find_map(delete), Some(vec![3, 2, 1]));
        let Backlog { files, bytes, .. } = &*deleter.backlog;
        assert_eq!([files, bytes].map(|count| count.load(Ordering::Relaxed)), [0, 0]);
    }

    #[test]
    fn a_file_that_is_open_or_has_another_name_stays_whole() {
        let (scratch, (deleter, queue)) = (Scratch::new("deletion-in-use"), deleter(8));
        let pass_on = |_| {
            let (path, link) = (create(&scratch, "segment", LEN), scratch.0.join("backup"));
            fs::hard_link(&path, &link).unwrap();
            remove(&deleter, &path);
            let reader = names::open(&link, false).unwrap();
            remove(&deleter, &link);
            assert!(queue.try_recv().is_err());
            deleter.close(reader);
            queue.try_recv().ok()
        };
        // A process that another test starts has copies of all descriptors for a moment, so the file may be in use.
        let mut held = (0..10).find_map(pass_on).expect("the last close passes the file on");
        let late = fs::File::open(format!("/proc/self/fd/{}", held.file.as_raw_fd())).unwrap();
        assert_eq!((held.shorten(STEP_BYTES), late.metadata().unwrap().len()), (None, LEN));
    }

    #[test]
    fn the_backlog_is_bounded_and_takes_nothing_when_the_process_stops() {
        let (scratch, (deleter, queue)) = (Scratch::new("deletion-bounded"), deleter(2));
        let dir = scratch.0.join("topic");
        let remove_topic = |_| {
            fs::create_dir(&dir).unwrap();
            for name in ["topic/a", "topic/b", "topic/c"] {
                create(&scratch, name, LEN);
            }
            deleter.unlink(&dir, || fs::remove_dir_all(&dir)).unwrap();
            (deleter.backlog.urgency(Duration::ZERO), dir.exists(), queue.try_iter().count())
        };
        // A file that a process of another test has inherited for a moment is in use, and isn't passed on.
        assert_eq!((0..10).map(remove_topic).find(|(.., files)| *files >= 2), Some((URGENCY_MAX, false, 2)));
        deleter.backlog.stop.request();
        remove(&deleter, &create(&scratch, "last", LEN));
        assert!(queue.try_recv().is_err());
    }

    #[test]
    fn nothing_waits_on_a_disk_that_is_short_of_space() {
        let scratch = Scratch::new("deletion-space");
        let deleter = Deleter::new(scratch.0.clone(), 1024, Stop::default());
        deleter.backlog.bytes.store(names::space(&scratch.0).unwrap().0, Ordering::Relaxed);
        remove(&deleter, &create(&scratch, "reserve", LEN));
        assert!(deleter.queue.get().is_none());
    }

    #[test]
    fn the_pauses_shrink_as_the_backlog_grows_or_ages() {
        let (deleter, _) = deleter(8);
        let pause_us = |(gib, seconds): (u64, u64)| {
            deleter.backlog.bytes.store(gib << 30, Ordering::Relaxed);
            pause(Duration::from_millis(1), deleter.backlog.urgency(Duration::from_secs(seconds))).as_micros()
        };
        assert_eq!([(3, 5), (12, 5), (3, 30), (24, 0), (0, 60)].map(pause_us), [4000, 500, 500, 0, 0]);
    }
}

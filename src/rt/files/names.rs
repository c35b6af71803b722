//! Directory operations and operations on whole files. They may block, so a running shard leaves them to its
//! blocking thread.
#![expect(
    clippy::disallowed_methods,
    reason = "the only place that calls std::fs for `ringlog_io::Files`, off the shard's thread"
)]
#![expect(clippy::disallowed_types, reason = "a directory is synced through std::fs::File")]
#![expect(unsafe_code, reason = "these calls have no safe wrappers in std")]

use ringlog_base::Order;
use std::ffi::CString;
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// Opens a file for direct reads and writes. With `create`, a missing file is created, an existing file is truncated,
/// and symbolic links aren't followed, because root may run this in another user's folder.
pub(super) fn open(path: &Path, create: bool) -> io::Result<OwnedFd> {
    let flags = libc::O_DIRECT | if create { libc::O_NOFOLLOW } else { 0 };
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(create).truncate(create).mode(0o640).custom_flags(flags);
    options.open(path).map(OwnedFd::from)
}

pub(super) fn truncate(file: &OwnedFd, len: u64) -> io::Result<()> {
    // SAFETY: the call only uses the descriptor, which is open.
    while unsafe { libc::ftruncate(file.as_raw_fd(), file_offset(len)?) } != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(())
}

/// Allocates blocks for a range of a file, and extends the file if necessary. Does nothing if the file system doesn't
/// support preallocation.
pub(super) fn allocate(file: &OwnedFd, range: Range<u64>) -> io::Result<()> {
    fallocate(file, 0, range)
}

/// Frees the blocks of a range of a file. Does nothing if the file system can't do that.
pub(super) fn deallocate(file: &OwnedFd, range: Range<u64>) -> io::Result<()> {
    fallocate(file, libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, range)
}

fn fallocate(file: &OwnedFd, mode: libc::c_int, range: Range<u64>) -> io::Result<()> {
    let (from, len) = (file_offset(range.start)?, file_offset(range.end - range.start)?);
    // SAFETY: the call only uses the descriptor, which is open.
    if unsafe { libc::fallocate(file.as_raw_fd(), mode, from, len) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // Sandboxes may forbid the call.
        Some(libc::EOPNOTSUPP | libc::ENOSYS | libc::EPERM) => Ok(()),
        _ => Err(error),
    }
}

fn file_offset(position: u64) -> io::Result<libc::off_t> {
    libc::off_t::try_from(position).map_err(|_| io::Error::from_raw_os_error(libc::EFBIG))
}

/// Flushes the file system of a file, and the cache of its device.
pub(super) fn sync_file_system(file: &OwnedFd) -> io::Result<()> {
    // `syncfs` may skip the device's cache on some file systems if only file content has changed, so `fdatasync`
    // follows.
    // SAFETY: both calls only use the descriptor, which is open.
    let failed = unsafe { libc::syncfs(file.as_raw_fd()) != 0 || libc::fdatasync(file.as_raw_fd()) != 0 };
    if failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}

pub(super) fn size(file: &OwnedFd) -> io::Result<u64> {
    Ok(u64::try_from(status(file)?.st_size).unwrap_or(0))
}

fn status(file: &OwnedFd) -> io::Result<libc::stat> {
    let mut stat = MaybeUninit::<libc::stat>::zeroed();
    // SAFETY: the call fills memory of the right type, which is valid as zeroes as well.
    unsafe {
        if libc::fstat(file.as_raw_fd(), stat.as_mut_ptr()) != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(stat.assume_init())
    }
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

pub(super) fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(super) fn remove_dir(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)
}

/// Sorted names of the entries of a directory. Names that aren't UTF-8 can't be Ringlog's and are omitted.
pub(super) fn list(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    names.order();
    Ok(names)
}

pub(crate) fn open_dir(path: &Path) -> io::Result<OwnedFd> {
    fs::File::open(path).map(OwnedFd::from)
}

/// Flushes the directory `path` without a descriptor for it, by flushing the whole file system of the open directory
/// `root`. Returns false if `path` is on another file system.
pub(super) fn sync_dir_through(root: &OwnedFd, path: &Path) -> io::Result<bool> {
    if fs::metadata(path)?.dev() != status(root)?.st_dev {
        return Ok(false);
    }
    sync_file_system(root).map(|()| true)
}

/// Returns the total and the usable bytes of the file system that contains `path`. Usable bytes are those that an
/// unprivileged user may still write. The total leaves out what is reserved for root, so that percentages agree with `df`.
///
/// # Errors
/// The path doesn't exist.
pub fn space(path: &Path) -> io::Result<(u64, u64)> {
    let stat = file_system(path)?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree);
    Ok(((used + stat.f_bavail) * stat.f_frsize, stat.f_bavail * stat.f_frsize))
}

/// The number of all inodes of the file system with this path, and of its free inodes. Both are 0 if the file system
/// has no fixed number.
///
/// # Errors
/// The path doesn't exist.
pub fn inodes(path: &Path) -> io::Result<(u64, u64)> {
    file_system(path).map(|stat| (stat.f_files, stat.f_favail))
}

/// Checks that this process may create files in a directory, without creating one.
///
/// # Errors
/// The directory is missing, its permissions forbid that, or its file system is read-only.
pub fn check_writable(dir: &Path) -> io::Result<()> {
    let dir = CString::new(dir.as_os_str().as_bytes())?;
    // SAFETY: the path is a terminated string.
    let result =
        unsafe { libc::faccessat(libc::AT_FDCWD, dir.as_ptr(), libc::W_OK | libc::X_OK, libc::AT_EACCESS) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn file_system(path: &Path) -> io::Result<libc::statvfs> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut stat = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: the path is a terminated string and `stat` is memory of the right type, which the call fills.
    let result = unsafe { libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded, so it has initialized `stat`.
    Ok(unsafe { stat.assume_init() })
}

/// A file that shows whether a directory is still the same. After an unmount, its paths would lead to the disk below, and
/// after a deletion, writes to open files would go nowhere.
#[derive(Clone)]
pub(crate) enum Anchor {
    File {
        path: Arc<Path>,
        device: u64,
        inode: u64,
    },
    /// The directory has failed before the shards began.
    Lost,
}

impl Anchor {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().map(|it| Anchor::File {
            path: path.into(),
            device: it.dev(),
            inode: it.ino(),
        })
    }

    /// Fails with ENODEV if the file is gone, or is another file.
    pub(super) fn check(&self) -> io::Result<()> {
        let gone = || Err(io::Error::from_raw_os_error(libc::ENODEV));
        let Anchor::File { path, device, inode } = self else { return gone() };
        match fs::metadata(path) {
            Ok(it) if (it.dev(), it.ino()) == (*device, *inode) => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => gone(),
        }
    }
}

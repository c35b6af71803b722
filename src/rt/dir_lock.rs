//! A lock that gives one process exclusive use of a directory.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "taken once, before any shard runs")]

use super::private_file::Folder;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// The file in the directory that is locked.
pub(super) const LOCK_FILE: &str = "lock";

/// A lock on a directory, held until it is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    file: File,
}

impl DirLock {
    /// # Errors
    /// A message for the operator: another process holds the lock, or the directory can't be written.
    pub fn acquire(dir: &Path) -> Result<DirLock, String> {
        let failed = |error: io::Error| format!("data directory {}: {error}", dir.display());
        let file = open_lock(dir).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(DirLock { file }),
            Err(std::fs::TryLockError::WouldBlock) => {
                Err(format!("data directory {}: another broker uses it", dir.display()))
            }
            Err(std::fs::TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

impl Drop for DirLock {
    /// Closing the file isn't enough: a child process that is just starting also has the file open, and would keep the
    /// lock.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

/// Opens or creates the lock file. A new file is given to the directory's owner, so that a command run by root doesn't
/// leave a file that the broker's user can't open.
fn open_lock(dir: &Path) -> io::Result<File> {
    let folder = Folder::open(dir)?;
    let path = folder.path_of(Path::new(LOCK_FILE))?;
    match OpenOptions::new().create_new(true).write(true).open(&path) {
        Ok(file) => folder.give_to_owner(&file).map(|()| file),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            OpenOptions::new().write(true).open(&path)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;
    use std::os::unix::fs::{MetadataExt, chown};

    #[test]
    fn one_process_has_the_directory_and_its_owner_the_file() {
        let scratch = Scratch::new("dir-lock");
        // Only root can change a file's owner. For other users this call fails, and the owner stays the same.
        let _ = chown(&scratch.0, Some(1234), Some(1234));
        let lock = DirLock::acquire(&scratch.0).unwrap();
        assert!(DirLock::acquire(&scratch.0).unwrap_err().contains("another broker uses it"));
        let owner = |path: &Path| std::fs::metadata(path).unwrap().uid();
        assert_eq!(owner(&scratch.0.join("lock")), owner(&scratch.0));
        drop(lock);
        assert!(DirLock::acquire(&scratch.0).is_ok());
    }
}

//! Files with secrets, which only their owner may read.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "for commands that run no shard")]

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

/// A longer file is probably the wrong file.
const PASSWORD_FILE_BYTES_MAX: u64 = 4096;

static TAKES_PUBLIC_SECRETS: AtomicBool = AtomicBool::new(false);

/// Makes this process accept world-readable secrets, with a warning. Tests keep their key stores in git, and a checkout
/// has mode 644.
pub fn take_public_secrets() {
    TAKES_PUBLIC_SECRETS.store(true, Ordering::Relaxed);
}

/// Whether only a file's owner has access to it. A file owned by root may also be group-readable, because a non-root
/// broker couldn't read it otherwise. Kubernetes provides secrets in this way.
fn is_private(mode: u32, owner: u32) -> bool {
    let forbidden = if owner == 0 { 0o037 } else { 0o077 };
    mode & forbidden == 0
}

/// Checks that other users have no access to a file, because it has a secret.
///
/// # Errors
/// A message for the operator.
pub fn check_private(path: &Path) -> Result<(), String> {
    let metadata = std::fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?;
    refuse_public(path, &metadata)
}

fn refuse_public(path: &Path, metadata: &Metadata) -> Result<(), String> {
    if is_private(metadata.permissions().mode(), metadata.uid()) {
        return Ok(());
    }
    let path = path.display();
    if TAKES_PUBLIC_SECRETS.load(Ordering::Relaxed) {
        static WARNING: Once = Once::new();
        WARNING.call_once(
            || tracing::warn!(%path, "other users can read a secret, which only the image for tests allows"),
        );
        return Ok(());
    }
    // Kubernetes mounts a secret read-only, with root as its owner.
    let (mode, in_pod) = match metadata.uid() {
        0 => (640, "; in Kubernetes, give the volume `defaultMode: 0440` and the pod an `fsGroup`"),
        _ => (600, ""),
    };
    Err(format!(
        "{path}: it has a secret, and other users have access to it; run `chmod {mode} {path}`{in_pod}"
    ))
}

/// Reads a file of at most `bytes_max` bytes.
///
/// # Errors
/// A message for the operator: the file can't be read, is too long, or isn't private.
pub fn read_private_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    let file = File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    refuse_public(path, &metadata)?;
    let mut content = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut content).map_err(failed)?;
    let fits = content.len() as u64 <= bytes_max;
    if fits { Ok(content) } else { Err(format!("{}: longer than {bytes_max} bytes", path.display())) }
}

/// Reads a file that a person has written.
///
/// # Errors
/// The file can't be read.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    std::fs::read(path).map(|bytes| ringlog_conf::text::decode(&bytes).into_owned())
}

/// # Errors
/// A message for the operator: the file isn't private, or doesn't have one password.
pub fn read_password(path: &Path) -> Result<String, String> {
    ringlog_conf::text::password(&read_private_file(path, PASSWORD_FILE_BYTES_MAX)?)
        .map_err(|why| format!("{}: {why}", path.display()))
}

/// Keeps other users away from all that this process creates from now on, also through libraries.
#[expect(unsafe_code, reason = "umask has no safe wrapper in std")]
pub fn restrict_new_files() {
    // SAFETY: the calls only change the mask of this process.
    unsafe { libc::umask(libc::umask(0o077) | 0o027) };
}

/// Creates a file durably; it appears under its name only when it is complete. The file is given to the folder's owner,
/// so that the broker's user can read a file that root has created.
///
/// # Errors
/// The file can't be written.
pub fn write_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    // Following a link is safe here, because only the folder's owner can have created the link.
    let folder = Folder(open_folder(folder_of(path), libc::O_NOFOLLOW)?);
    let path = folder.path_of(path)?;
    let unfinished = path.with_extension("unfinished");
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&unfinished)?;
    folder.give_to_owner(&file)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&unfinished, path)?;
    folder.0.sync_all()
}

/// Creates a folder and its missing parents. Each new folder is given to the owner of its parent.
///
/// # Errors
/// The folder can't be created.
pub fn create_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let above = folder_of(path);
    create_folder(above)?;
    let above = Folder::open(above)?;
    let created = above.path_of(path)?;
    match std::fs::create_dir(&created) {
        // Another process has just created the folder.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
        done => done?,
    }
    above.give_to_owner(&open_folder(&created, libc::O_NOFOLLOW)?)
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn open_folder(path: &Path, flags: libc::c_int) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY | flags).open(path)
}

/// An open folder. The folder's owner may replace its path by a link at any time, so root must resolve the path only
/// once. Otherwise root could create a file in one folder and give it to the owner of another folder.
pub(super) struct Folder(File);

impl Folder {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        open_folder(path, 0).map(Folder)
    }

    /// Returns a path to the entry of this folder that has the file name of `path`. The result stays valid if the
    /// folder is moved or replaced.
    pub(super) fn path_of(&self, path: &Path) -> io::Result<PathBuf> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        Ok(PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd())).join(name))
    }

    /// If this process is root, changes the owner of a newly created file to the folder's owner. Other users can't
    /// change owners; they may be writing to a group-writable folder owned by root, as on Kubernetes volumes.
    pub(super) fn give_to_owner(&self, created: &File) -> io::Result<()> {
        let owner = self.0.metadata()?;
        if owner.uid() == 0 || created.metadata()?.uid() != 0 {
            return Ok(());
        }
        fchown(created, Some(owner.uid()), Some(owner.gid()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    #[test]
    fn a_secret_of_root_may_be_readable_by_its_group() {
        let user = 1000;
        assert!(is_private(0o100_440, 0) && is_private(0o100_640, 0) && is_private(0o100_600, user));
        for (mode, owner) in [(0o440, user), (0o640, user), (0o444, 0), (0o460, 0)] {
            assert!(!is_private(mode, owner), "{mode:o} of {owner}");
        }
    }

    /// Gives a folder to another user, if the test runs as root. Returns the user and the group that own the folder.
    fn give_away(folder: &Path) -> (u32, u32) {
        if owner(folder).0 == 0 {
            std::os::unix::fs::chown(folder, Some(1234), Some(1234)).unwrap();
        }
        owner(folder)
    }

    fn owner(path: &Path) -> (u32, u32) {
        std::fs::metadata(path).map(|it| (it.uid(), it.gid())).unwrap()
    }

    #[test]
    fn what_is_created_belongs_to_the_owner_of_the_folder() {
        let scratch = Scratch::new("given-file");
        let user = give_away(&scratch.0);
        let folder = scratch.0.join("a/b");
        create_folder(&folder).unwrap();
        create_folder(&folder).unwrap();
        write_private_file(&folder.join("file"), b"").unwrap();
        for path in [scratch.0.join("a"), folder.clone(), folder.join("file")] {
            assert_eq!(owner(&path), user, "{}", path.display());
        }
    }

    #[test]
    fn a_folder_that_was_replaced_gets_nothing() {
        let scratch = Scratch::new("replaced-folder");
        let (users, system) = (scratch.0.join("users"), scratch.0.join("system"));
        std::fs::create_dir(&users).unwrap();
        std::fs::create_dir(&system).unwrap();
        let user = give_away(&users);
        let folder = Folder(open_folder(&users, libc::O_NOFOLLOW).unwrap());
        std::fs::rename(&users, scratch.0.join("moved")).unwrap();
        std::os::unix::fs::symlink(&system, &users).unwrap();
        let path = folder.path_of(&users.join("file")).unwrap();
        folder.give_to_owner(&File::create(path).unwrap()).unwrap();
        assert!(!system.join("file").exists());
        assert_eq!(owner(&scratch.0.join("moved/file")), user);
        assert!(write_private_file(&users.join("file"), b"").is_err(), "the link isn't followed");
    }

    #[test]
    fn files_that_others_can_read_are_refused() {
        let scratch = Scratch::new("private-file");
        let path = scratch.0.join("secret");
        write_private_file(&path, b"password").unwrap();
        assert_eq!(read_private_file(&path, 8), Ok(b"password".to_vec()));
        assert!(read_private_file(&path, 7).unwrap_err().contains("longer"));
        assert_eq!(check_private(&path), Ok(()));
        for mode in [0o604, 0o620, 0o660] {
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            assert!(read_private_file(&path, 8).unwrap_err().contains("chmod"), "{mode:o}");
            assert!(check_private(&path).unwrap_err().contains("chmod"), "{mode:o}");
        }
    }
}

//! The data directory of a broker that keeps nothing (`data.temporary`).
//!
//! A marker file is the evidence that a directory may be deleted. Its process holds a lock on it, so the next start can tell
//! what a killed process has left.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs before and after the shards")]

use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_node::new_cluster_id;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const KEY: &str = "data.temporary";
const MARKER: &str = "temporary";
const MARKER_TEXT: &str = "A broker with data.temporary deletes everything in this directory.\n";

/// The beginning of the names of the directories in TMPDIR.
const PREFIX: &str = "ringlog-temporary-";

/// A file system has this folder even if it is empty.
const LOST_AND_FOUND: &str = "lost+found";

/// Deletes the data when it is dropped.
pub(super) struct TemporaryDir {
    path: PathBuf,
    /// Whether the directory itself is deleted too. A named directory may be a volume.
    is_own: bool,
    _lock: File,
}

impl TemporaryDir {
    /// Prepares an empty directory if the broker is to keep nothing, and sets `data.dir` to it.
    ///
    /// # Errors
    /// A message for the operator.
    pub(super) fn begin(layers: &mut ConfigLayers) -> Result<Option<Self>, String> {
        let (dir, source) = layers.value("data.dir");
        let (path, is_own, key) =
            (PathBuf::from(dir), source == ValueSource::Default, layers.name_with_variable(KEY));
        if layers.value(KEY).0 != "true" {
            // This broker's data must not be taken for temporary data later, nor for a part of it.
            let path = std::path::absolute(&path).unwrap_or(path);
            for marker in path.ancestors().map(|dir| dir.join(MARKER)).filter(|it| is_marker(it)) {
                fs::remove_file(&marker)
                    .map_err(|error| format!("{} can't be removed: {error}", marker.display()))?;
            }
            return Ok(None);
        }
        if !layers.value("log.dirs").0.is_empty() {
            return Err(format!("{key}: a broker that keeps nothing has one directory; leave log.dirs out"));
        }
        if !layers.value("peer.listen").0.is_empty() {
            return Err(format!(
                "{key}: a node of a cluster must remember its votes; set it only for a single broker"
            ));
        }
        let path =
            if is_own { std::env::temp_dir().join(format!("{PREFIX}{}", new_cluster_id())) } else { path };
        let lock =
            claim(&path).map_err(|error| format!("{key}: data directory {}: {error}", path.display()))?;
        if is_own {
            remove_abandoned(&path);
            layers.set("data.dir", &path.to_string_lossy(), layers.value(KEY).1);
        }
        Ok(Some(TemporaryDir { path, is_own, _lock: lock }))
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // A broker that keeps its data may have taken over the directory.
        if is_marker(&self.path.join(MARKER))
            && let Err(error) = remove(&self.path, self.is_own)
        {
            eprintln!("ringlog: the temporary data in {} can't be deleted: {error}", self.path.display());
        }
    }
}

fn is_marker(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() == MARKER_TEXT.len() as u64)
        && fs::read(path).is_ok_and(|bytes| bytes == MARKER_TEXT.as_bytes())
}

/// Locks the marker of a directory that is empty or temporary, and empties the directory.
fn claim(dir: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let marker = dir.join(MARKER);
    // A process that was killed while it claimed the directory has left an empty marker.
    let is_foreign = fs::symlink_metadata(&marker).is_ok_and(|it| !it.is_file() || it.len() > 0);
    if !is_marker(&marker) && (is_foreign || !data_in(dir)?.is_empty()) {
        return Err(io::Error::other(
            "it has files that aren't temporary; name an empty folder, or leave data.dir out",
        ));
    }
    let mut lock = File::options().write(true).create(true).truncate(false).open(marker)?;
    lock.try_lock().map_err(|_| io::Error::other("another broker uses it"))?;
    // The text follows the lock, so that `remove_abandoned` never finds a new marker unlocked.
    lock.write_all(MARKER_TEXT.as_bytes())?;
    empty(dir).map(|()| lock)
}

fn data_in(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|it| it.file_name() != MARKER && it.file_name() != LOST_AND_FOUND);
    Ok(entries)
}

fn empty(dir: &Path) -> io::Result<()> {
    let remove = |it: fs::DirEntry| {
        if it.file_type()?.is_dir() { fs::remove_dir_all(it.path()) } else { fs::remove_file(it.path()) }
    };
    data_in(dir)?.into_iter().try_for_each(remove)
}

/// The marker goes last, so that the next start finishes an interrupted removal.
fn remove(dir: &Path, is_own: bool) -> io::Result<()> {
    empty(dir)?;
    fs::remove_file(dir.join(MARKER))?;
    if is_own { fs::remove_dir(dir) } else { Ok(()) }
}

/// Removes the directories beside `own` that killed brokers of the same user have left. The next start repeats what fails.
fn remove_abandoned(own: &Path) -> Option<()> {
    let user = fs::metadata(own).ok()?.uid();
    for entry in fs::read_dir(own.parent()?).ok()?.flatten() {
        let marker = entry.path().join(MARKER);
        // `DirEntry::metadata` doesn't follow links.
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == user)
            && is_marker(&marker)
            && let Ok(lock) = File::open(marker)
            && lock.try_lock().is_ok()
        {
            let _ = remove(&entry.path(), true);
        }
    }
    Some(())
}

//! Watches the data directory for problems that only the next new file would show: no inodes, a read-only file system,
//! another owner, or a directory that is gone. A thread of its own does that, because a disk may hang.

use super::file_checks;
use arc_swap::ArcSwap;
use ringlog_metrics::condition::Condition;
use ringlog_rt::{check_writable, disk_inodes};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The result of the last check. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct DirWatch(Arc<ArcSwap<Vec<Condition>>>);

impl DirWatch {
    /// Checks these directories until the process ends. The first is the data directory.
    pub(crate) fn start(&self, dirs: [PathBuf; 2]) -> Result<(), String> {
        let (found, mut have_existed) = (self.0.clone(), [false; 2]);
        file_checks::repeat("dir-watch", move || {
            let inodes = disk_inodes(&dirs[0]).ok().map(|(total, free)| Condition::Inodes { total, free });
            let problem = dirs.iter().zip(&mut have_existed).find_map(|(dir, existed)| problem(dir, existed));
            found.store(Arc::new(inodes.into_iter().chain(problem).collect()));
        })
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        self.0.load().to_vec()
    }
}

/// A directory may be missing until the node has needed it.
fn problem(dir: &Path, has_existed: &mut bool) -> Option<Condition> {
    let error = check_writable(dir).err();
    *has_existed |= error.as_ref().is_none_or(|error| error.kind() != std::io::ErrorKind::NotFound);
    let why = error.filter(|_| *has_existed)?.to_string();
    Some(Condition::DirUnusable { dir: dir.display().to_string(), why })
}

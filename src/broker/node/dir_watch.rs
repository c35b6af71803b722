//! Watches the data directory for problems that only the next new file would show: no inodes, a read-only file system,
//! another owner, or a directory that is gone. A thread of its own does that, because a disk may hang.

use super::data_dir::LOG_DIR;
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
    /// Checks the data directories until the process ends.
    pub(crate) fn start(&self, dirs: &[PathBuf]) -> Result<(), String> {
        let (found, mut dirs) = (
            self.0.clone(),
            Vec::from_iter(dirs.iter().map(|dir| [dir.clone(), dir.join(LOG_DIR)].map(|path| (path, false)))),
        );
        file_checks::repeat("dir-watch", move || {
            let mut all = Vec::new();
            for paths in &mut dirs {
                all.extend(
                    disk_inodes(&paths[0].0).ok().map(|(total, free)| Condition::Inodes { total, free }),
                );
                all.extend(paths.iter_mut().find_map(|(path, existed)| problem(path, existed)));
            }
            found.store(Arc::new(all));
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

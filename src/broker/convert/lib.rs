//! Converts the log directory of a cleanly stopped Ringlog 0.2.0. No other package knows the formats of that version.
//!
//! Segment files and the metadata log keep their format. The conversion has these steps:
//! 1. It reads the checkpoints and the whole journal, and changes nothing. The caller then locks 0.2.0 out.
//! 2. It copies the batches that are only in the journal to their segment files.
//! 3. It writes the manifest. From then on the old journal isn't needed, and a repeated conversion skips step 2.
//! 4. It removes the old journal, and rewrites the checkpoints. Step 2 needs the old ones, to tell which batches count.
//!
//! Each step can be repeated after a crash. Damage in a log is left as it is, for the broker to find and to repair.
//!
//! | file | duty |
//! |---|---|
//! | `old` | the formats of 0.2.0 |
//! | `backlog` | finds the batches that are only in the journal, and copies them |
//! | `checkpoint` | rewrites the checkpoint of a log |
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs once, before the shards")]

mod backlog;
mod checkpoint;
mod old;
#[cfg(test)]
mod tests;

use backlog::Backlog;
use old::OldName;
use ringlog_base::TopicPartition;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, CHECKPOINTED_FILE_NAME, Checkpoint};
use ringlog_log::journal::{MANIFEST_FILE_NAMES, Manifest};
use ringlog_log::segment::SegmentName;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Free space for the manifests, and for a checkpoint beside the one that it replaces.
const SPARE_BYTES: u64 = 1 << 20;

/// 0.2.0 repairs what it can when it sorts its journal, and removes a journal with a small backlog when it stops.
const SORT_FIRST: &str =
    "let Ringlog 0.2.0 run until ringlog_journal_unsorted_bytes is small, stop it, and try again";
/// 0.2.0 refuses a directory whose conversion has begun.
const RESTORE: &str = "restore the backup, or in a cluster start with an empty directory";
const NOT_CLEAN: &str = "it wasn't stopped cleanly; start Ringlog 0.2.0, stop it with SIGTERM, and try again";

/// How the last process has left a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastUse {
    Crashed,
    Stopped,
    /// A conversion was interrupted.
    Converting,
}

/// A conversion that nothing speaks against.
#[derive(Debug)]
pub struct Conversion {
    dir: PathBuf,
    names: Vec<String>,
    /// `None` if an interrupted conversion has written the manifest.
    backlog: Option<Backlog>,
}

/// Whether a log directory has files of 0.2.0. This tells the format of a directory that has lost its identity.
#[must_use]
pub fn has_old_files(dir: &Path) -> bool {
    let is_old = |name: &String| {
        matches!(OldName::parse(name), Some(OldName::Data { .. } | OldName::Progress))
            || matches!(checkpoint::read_old(&dir.join(name)), Ok(Some(_)))
    };
    list(dir).is_ok_and(|names| !has_manifest(&names) && names.iter().any(is_old))
}

fn has_manifest(names: &[String]) -> bool {
    names.iter().any(|name| MANIFEST_FILE_NAMES.contains(&name.as_str()))
}

impl Conversion {
    /// Examines a log directory, and changes nothing. `free_bytes` is the free space of its disk.
    ///
    /// # Errors
    /// Why the directory can't be converted, and what the operator can do.
    pub fn plan(dir: &Path, last_use: LastUse, free_bytes: u64) -> Result<Self, String> {
        let names = match list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| error.to_string())?,
        };
        let backlog = match last_use {
            LastUse::Converting if has_manifest(&names) => None,
            _ if has_manifest(&names) => {
                return Err(
                    "it has files of a later version too, as after a copy over another copy".to_owned()
                );
            }
            // A node without logs has nothing that a crash could have left unfinished.
            LastUse::Crashed if !names.is_empty() => return Err(NOT_CLEAN.to_owned()),
            LastUse::Converting => Some(Backlog::find(dir, &names, RESTORE)?),
            _ => Some(Backlog::find(dir, &names, SORT_FIRST)?),
        };
        let needed = backlog.as_ref().map_or(0, Backlog::space_needed) + SPARE_BYTES;
        if free_bytes < needed {
            let cure = match last_use {
                LastUse::Converting => "",
                _ => ", or let Ringlog 0.2.0 run until ringlog_journal_unsorted_bytes is small, and stop it",
            };
            let (needed, free) = (needed.div_ceil(1 << 20), free_bytes >> 20);
            return Err(format!(
                "that needs {needed} MiB of free space, and the disk has {free} MiB; make room{cure}"
            ));
        }
        Ok(Conversion { dir: dir.to_owned(), names, backlog })
    }

    /// The bytes that have to be copied from the journal.
    #[must_use]
    pub fn backlog_bytes(&self) -> u64 {
        self.backlog.as_ref().map_or(0, Backlog::bytes)
    }

    /// Converts the directory durably. 0.2.0 must be locked out before.
    ///
    /// # Errors
    /// A file operation has failed. A new conversion can go on from there.
    pub fn run(&self) -> io::Result<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        if let Some(backlog) = &self.backlog {
            self.mark_logs(backlog)?;
            backlog.copy()?;
        }
        self.write_manifests()?;
        self.remove_journal()?;
        self.rewrite_checkpoints()
    }

    /// Marks the logs that must have a checkpoint. A clean stop of 0.2.0 wrote one for each open log with records, so a
    /// log that has lost it is still known to be damaged afterwards.
    fn mark_logs(&self, backlog: &Backlog) -> io::Result<()> {
        for (name, key) in self.names.iter().filter_map(|name| Some((name, name.parse().ok()?))) {
            let dir = self.dir.join(name);
            let names = list(&dir)?;
            let has_checkpoint = names.iter().any(|name| name == CHECKPOINT_FILE_NAME);
            if !has_checkpoint && backlog.begins(key) {
                // 0.2.0 didn't open this young log in its last run. With segment files, it needs a checkpoint too.
                replace(&dir, CHECKPOINT_FILE_NAME, &Checkpoint::default().encode(key))?;
            }
            let has_segments = names.iter().any(|name| SegmentName::parse(name).is_some());
            if has_checkpoint || has_segments || backlog.begins(key) {
                create_marker(&dir, CHECKPOINTED_FILE_NAME)?;
            }
        }
        Ok(())
    }

    fn write_manifests(&self) -> io::Result<()> {
        let manifest = Manifest { journal: RandomState::new().hash_one(0), ..Manifest::default() }.encode();
        MANIFEST_FILE_NAMES.into_iter().try_for_each(|name| replace(&self.dir, name, &manifest))
    }

    fn remove_journal(&self) -> io::Result<()> {
        for path in
            self.names.iter().filter(|name| OldName::parse(name).is_some()).map(|it| self.dir.join(it))
        {
            std::fs::remove_file(&path).map_err(at(&path))?;
        }
        sync(&self.dir)
    }

    fn rewrite_checkpoints(&self) -> io::Result<()> {
        for name in &self.names {
            let (stem, extension) =
                name.split_once('.').map_or((name.as_str(), None), |it| (it.0, Some(it.1)));
            let dir = self.dir.join(name);
            match (stem.parse::<TopicPartition>(), extension) {
                (Err(()), _) | (_, Some("new")) => {}
                (Ok(key), None) => checkpoint::rewrite(&dir, key)?,
                // A log that was set aside may be on a bad part of the disk, and the broker doesn't need it.
                (Ok(key), Some(_)) => {
                    let _ = checkpoint::rewrite(&dir, key).and_then(|()| {
                        match dir.join(CHECKPOINT_FILE_NAME).exists() {
                            true => create_marker(&dir, CHECKPOINTED_FILE_NAME),
                            false => Ok(()),
                        }
                    });
                }
            }
        }
        Ok(())
    }
}

/// Adds a path to an error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The names in a directory, sorted.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    let entries = std::fs::read_dir(dir).map_err(at(dir))?;
    let names = entries.map(|entry| Ok(entry.map_err(at(dir))?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(at(path))
}

fn create_marker(dir: &Path, name: &str) -> io::Result<()> {
    File::create(dir.join(name)).map_err(at(dir))?;
    sync(dir)
}

/// Replaces a file atomically and durably. The file has whole blocks, because the broker reads it with direct I/O.
fn replace(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let (fresh, mut blocks) = (dir.join(format!("{name}.new")), content.to_vec());
    blocks.resize(content.len().next_multiple_of(BLOCK_BYTES), 0);
    let write = || {
        let mut file = File::create(&fresh)?;
        file.write_all(&blocks)?;
        file.sync_all()?;
        std::fs::rename(&fresh, dir.join(name))
    };
    write().map_err(at(&fresh))?;
    sync(dir)
}

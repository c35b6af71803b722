//! Files with records that are absent or unreadable now, and may return.

use std::ops::Range;
use std::path::PathBuf;

/// A file with records that can't be had now. Unlike bytes that fail their checksum, they may return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingFile {
    pub(crate) path: PathBuf,
    pub(crate) awaited: Awaited,
}

/// What ends the wait for a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The file is absent or too short, as in an unfinished copy, and needs this size.
    Size {
        bytes_min: u64,
        /// The file's path if compaction wrote it. A checkpoint doesn't say which name a segment has.
        compacted_path: Option<PathBuf>,
    },
    /// A log's directory is absent. If it had a checkpoint, it needs that too, which names the other files.
    Dir { has_checkpoint: bool },
    /// A read of these positions has failed. Without positions, the file couldn't be opened.
    Read(Range<u64>),
    /// A whole journal is absent. Only a start can take it back, because this run has a head of the same name.
    Restart,
    /// The segment may have lost the marker of a transaction. Only the operator or another copy can end the wait.
    Marker,
}

impl MissingFile {
    pub(crate) fn short(path: PathBuf, bytes_min: u64) -> Self {
        MissingFile { path, awaited: Awaited::Size { bytes_min, compacted_path: None } }
    }
}

impl std::fmt::Display for MissingFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.display().fmt(f)?;
        match &self.awaited {
            Awaited::Size { compacted_path: Some(other), .. } => {
                write!(f, " (or {})", other.file_name().unwrap_or_default().display())
            }
            Awaited::Size { .. } | Awaited::Dir { .. } => Ok(()),
            Awaited::Read(_) => write!(f, " (reads fail)"),
            Awaited::Restart => write!(f, " (with all its files: stop the broker to put them back)"),
            Awaited::Marker => write!(f, " (may lack the markers of transactions, which giving up aborts)"),
        }
    }
}

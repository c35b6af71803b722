//! The errors of operations on logs.

use super::read_errors::is_unreadable;
use ringlog_io::IoError;
use std::fmt;
use std::path::PathBuf;

/// Why an operation on a log failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageError {
    /// A file operation failed.
    Io(IoError),
    /// Data that was durable is missing or damaged.
    Corrupt {
        /// The segment's file.
        path: PathBuf,
        /// The position of the damage in the file.
        position: u64,
    },
    /// The batch before this position has a valid CRC, but its records can't be decoded.
    Undecodable { path: PathBuf, position: u64 },
    /// A segment file belongs to another partition than its directory.
    WrongPartition(PathBuf),
    /// Writes to the log directory with this path don't end.
    Hung(String),
}

impl StorageError {
    /// Whether space or file descriptors ran out. The operation can be tried again.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, StorageError::Io(error) if error.is_shortage())
    }

    /// Whether a file couldn't be read. Its bytes may be intact.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, StorageError::Io(error) if is_unreadable(error))
    }

    /// Whether the error means that durable data was damaged or lost.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::Corrupt { .. })
    }
}

impl From<IoError> for StorageError {
    fn from(error: IoError) -> Self {
        StorageError::Io(error)
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageError::Io(error) => error.fmt(f),
            StorageError::Corrupt { path, position } => {
                write!(f, "{} is missing or damaged from byte {position} on", path.display())
            }
            StorageError::Undecodable { path, position } => {
                write!(
                    f,
                    "the records before byte {position} of {} can't be decoded, or would exceed 100 MiB if \
                     they were compressed again",
                    path.display()
                )
            }
            StorageError::Hung(dir) => write!(f, "writes to {dir} don't end"),
            StorageError::WrongPartition(path) => {
                write!(f, "{} is no segment of this partition", path.display())
            }
        }
    }
}

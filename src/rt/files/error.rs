//! Converts errors of the operating system to `ringlog_io::IoError`.

use ringlog_io::IoError;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The attempted operation, for the error's text.
#[derive(Clone, Copy)]
pub(super) enum FileOperation {
    Create,
    Open,
    Remove,
    Rename,
    CreateDir,
    RemoveDir,
    List,
    SyncDir,
    Space,
    Write,
    Read,
    Sync,
    Truncate,
    Allocate,
    Size,
}

impl FileOperation {
    fn verb(self) -> &'static str {
        match self {
            FileOperation::Create => "create",
            FileOperation::Open => "open",
            FileOperation::Remove => "remove",
            FileOperation::Rename => "rename",
            FileOperation::CreateDir => "create folder",
            FileOperation::RemoveDir => "remove folder",
            FileOperation::List => "list",
            FileOperation::SyncDir => "sync folder",
            FileOperation::Space => "measure the space of",
            FileOperation::Write => "write",
            FileOperation::Read => "read",
            FileOperation::Sync => "sync",
            FileOperation::Truncate => "truncate",
            FileOperation::Allocate => "allocate blocks for",
            FileOperation::Size => "measure",
        }
    }
}

pub(super) fn from_code(code: i32, operation: FileOperation, path: &Path) -> IoError {
    match code {
        libc::ENOENT => IoError::NotFound(path.to_owned()),
        libc::ENOSPC | libc::EDQUOT => IoError::NoSpace(path.to_owned()),
        libc::EMFILE | libc::ENFILE => IoError::NoDescriptors(path.to_owned()),
        code => IoError::Failed { operation: operation.verb(), path: path.to_owned(), code },
    }
}

pub(super) fn from_std(error: &std::io::Error, operation: FileOperation, path: &Path) -> IoError {
    from_code(error.raw_os_error().unwrap_or(0), operation, path)
}

/// Rejects a path with a zero byte as EINVAL. std would report it without an error number.
pub(super) fn check_path(path: &Path, operation: FileOperation) -> Result<(), IoError> {
    if path.as_os_str().as_bytes().contains(&0) {
        return Err(from_code(libc::EINVAL, operation, path));
    }
    Ok(())
}

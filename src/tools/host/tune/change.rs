//! A change of a setting of the kernel, or of a configuration file.
#![expect(clippy::disallowed_methods, reason = "this runs in a command, beside no shard")]

use crate::facts::parse_choice;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// A file's content before and after a change. `None` means that the file doesn't exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The file's path relative to the root folder, such as `proc/sys/vm/swappiness`.
    pub path: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

/// The result of applying a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The file had the new content already.
    Unchanged,
    /// Somebody else has modified the file, so it was left alone. The value is its current content.
    Foreign(Option<String>),
    Failed(String),
}

/// Whether a path is a setting of the running kernel, and not a file on a disk.
pub(super) fn is_kernel_setting(path: &str) -> bool {
    path.starts_with("proc/") || path.starts_with("sys/")
}

/// Reads the current value of a kernel setting, or the text of a file. `None` if the file doesn't exist.
pub(super) fn current(root: &Path, path: &str) -> io::Result<Option<String>> {
    match fs::read_to_string(root.join(path)) {
        Ok(text) if is_kernel_setting(path) => Ok(Some(parse_choice(&text))),
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl Change {
    /// The change that undoes this change.
    pub(super) fn reversed(&self) -> Change {
        Change { path: self.path.clone(), from: self.to.clone(), to: self.from.clone() }
    }

    /// Applies the change, if the file still has the content `from`.
    pub(super) fn make(&self, root: &Path) -> Outcome {
        let outcome = match current(root, &self.path) {
            Ok(now) if now == self.to => return Outcome::Unchanged,
            Ok(now) if now != self.from => return Outcome::Foreign(now),
            Ok(_) => self.write(root),
            Err(error) => Err(error),
        };
        match outcome.and_then(|()| current(root, &self.path)) {
            Ok(now) if now == self.to => Outcome::Done,
            Ok(now) => Outcome::Failed(format!("the kernel keeps {}", now.unwrap_or_default())),
            Err(error) => Outcome::Failed(explain(&error)),
        }
    }

    fn write(&self, root: &Path) -> io::Result<()> {
        let path = root.join(&self.path);
        match &self.to {
            None => fs::remove_file(path),
            // Kernel settings must be written in place: their files always exist, and can't be replaced.
            Some(value) if is_kernel_setting(&self.path) => {
                fs::OpenOptions::new().write(true).truncate(true).open(path)?.write_all(value.as_bytes())
            }
            Some(text) => replace(&path, text),
        }
    }
}

/// Replaces a file atomically and durably.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let mut fresh = PathBuf::from(path);
    fresh.as_mut_os_string().push(".new");
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).open(&fresh)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(fresh, path)
}

/// Formats an error together with advice.
pub(super) fn explain(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            format!("{error}; run this as root, and for a container on its host")
        }
        ErrorKind::ReadOnlyFilesystem => format!("{error}; in a container, run this on its host"),
        _ => error.to_string(),
    }
}

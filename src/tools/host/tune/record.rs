//! Stores the previous values of changed settings in a file, so that `ringlog tune --undo` can restore them.
#![expect(clippy::disallowed_methods, reason = "this runs in a command, beside no shard")]

use super::change::{Change, Outcome, explain, replace};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{ErrorKind, Read};
use std::path::Path;

/// The file that records the changes. It isn't in the data directory: the broker's user could forge a record there, and
/// root would carry it out with `--undo`.
pub(super) const FILE: &str = "var/lib/ringlog-tune.json";

/// Maximum size of the undo file. On a machine with 1,000 processors it has 200 KB.
const BYTES_MAX: u64 = 4 << 20;

/// The version of the file format that this build reads and writes.
const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    version: u32,
    changes: Vec<Change>,
}

/// The changes that can be undone, in the order in which they were made.
///
/// # Errors
/// The record exists but can't be read. The message is for the operator.
pub fn undoable(root: &Path) -> Result<Vec<Change>, String> {
    let failed = |why: String| format!("/{FILE}: {why}");
    let mut text = String::new();
    match fs::OpenOptions::new().read(true).open(root.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        file => {
            let read = file.and_then(|file| file.take(BYTES_MAX).read_to_string(&mut text));
            read.map_err(|error| failed(explain(&error)))?;
        }
    }
    let record: Record = serde_json::from_str(&text).map_err(|error| failed(error.to_string()))?;
    match record.version {
        VERSION => Ok(record.changes),
        other => Err(failed(format!("version {other} is unknown; use the release that has written it"))),
    }
}

fn write(root: &Path, changes: Vec<Change>) -> Result<(), String> {
    let path = root.join(FILE);
    let written = if changes.is_empty() {
        match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    } else {
        let record = Record { version: VERSION, changes };
        let text = serde_json::to_string_pretty(&record).expect("paths and texts are always valid JSON");
        replace(&path, &text)
    };
    written.map_err(|error| format!("/{FILE}: {}", explain(&error)))
}

/// Adds new changes to the earlier changes. A file that was changed before keeps its original value in the record,
/// unless somebody else has changed the file since.
fn merge(earlier: &[Change], new: &[Change]) -> Vec<Change> {
    let mut all = earlier.to_vec();
    for change in new {
        match all.iter_mut().find(|earlier| earlier.path == change.path) {
            Some(earlier) => {
                if earlier.to != change.from {
                    earlier.from.clone_from(&change.from);
                }
                earlier.to.clone_from(&change.to);
            }
            None => all.push(change.clone()),
        }
    }
    // A file that is back at its original value needs no undoing.
    all.retain(|change| change.from != change.to);
    all
}

/// Records the changes and then applies them, so that they can be undone even after a crash.
///
/// # Errors
/// The record can't be written. Nothing was changed.
pub fn apply(root: &Path, changes: &[Change]) -> Result<Vec<Outcome>, String> {
    let earlier = undoable(root)?;
    write(root, merge(&earlier, changes))?;
    let outcomes: Vec<Outcome> = changes.iter().map(|change| change.make(root)).collect();
    let made = changes.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Outcome::Done);
    let made: Vec<Change> = made.map(|(change, _)| change.clone()).collect();
    write(root, merge(&earlier, &made))?;
    Ok(outcomes)
}

/// Restores the former values, newest change first. Files that somebody else has changed since are left alone. A change
/// that can't be undone now stays in the record.
///
/// # Errors
/// The record can't be read or written.
pub fn undo(root: &Path) -> Result<Vec<(Change, Outcome)>, String> {
    let changes = undoable(root)?;
    let reversed = changes.iter().rev().map(Change::reversed);
    let done: Vec<(Change, Outcome)> = reversed.map(|change| (change.clone(), change.make(root))).collect();
    let has_failed = |change: &Change| {
        let mut failed = done.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_)));
        failed.any(|(other, _)| other.path == change.path)
    };
    write(root, changes.into_iter().filter(has_failed).collect())?;
    Ok(done)
}

//! Reads the current kernel settings and configuration files from which `ringlog tune` plans its changes.
#![expect(clippy::disallowed_methods, reason = "this runs in a command, beside no shard")]

use super::plan::{FIXED_PATHS, governor_paths, scheduler_paths};
use crate::facts::Facts;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The parent folder of the cpufreq policies. A policy is a group of processors that share a frequency.
const POLICIES: &str = "sys/devices/system/cpu/cpufreq";

/// The contents of files, by path.
#[derive(Clone, Debug, Default)]
pub struct Snapshot(BTreeMap<String, String>);

impl Snapshot {
    /// Reads the files that a plan for these facts needs. Unreadable files count as missing.
    #[must_use]
    pub fn read(root: &Path, facts: &Facts) -> Self {
        let policies = fs::read_dir(root.join(POLICIES)).into_iter().flatten().flatten();
        let policies = policies.filter_map(|entry| entry.file_name().into_string().ok());
        let policies = policies.filter(|name| name.starts_with("policy"));
        let governors = policies.flat_map(|name| governor_paths(&format!("{POLICIES}/{name}")));
        let disk = facts.disk.iter().flat_map(|disk| scheduler_paths(&disk.name));
        let paths = FIXED_PATHS.iter().map(ToString::to_string).chain(disk).chain(governors);
        let text = |path: String| {
            // Keep the whole text, because it also lists the possible values.
            let text = fs::read_to_string(root.join(&path)).ok()?;
            Some((path, text))
        };
        Snapshot(paths.filter_map(text).collect())
    }

    #[cfg(test)]
    pub(super) fn of(texts: &[(&str, &str)]) -> Self {
        Snapshot(texts.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    /// The text of a file without surrounding blanks; empty if the file is missing.
    pub(super) fn text(&self, path: &str) -> &str {
        self.0.get(path).map_or("", |text| text.trim())
    }

    /// The whole text of a file.
    pub(super) fn whole(&self, path: &str) -> Option<&String> {
        self.0.get(path)
    }

    /// The paths in the snapshot that end with `end`.
    pub(super) fn ending(&self, end: &str) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str).filter(move |path| path.ends_with(end))
    }
}

//! The directories of a node: `log.dirs`, or else `data.dir`.

use super::layers::ConfigLayers;
use std::path::{Path, PathBuf};

const KEY: &str = "log.dirs";
/// Each shard has a storage engine for each directory.
const DIRS_MAX: usize = 64;

impl ConfigLayers {
    /// The node's directories. The list is never empty.
    #[must_use]
    pub fn log_dirs(&self) -> Vec<String> {
        let entries = self.value(KEY).0.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        // Requests name a directory by its exact path, which in Apache Kafka is absolute, and has no slash at the end.
        let plain = |entry: &str| {
            let path = std::path::absolute(entry).unwrap_or_else(|_| entry.into());
            path.components().collect::<PathBuf>().display().to_string()
        };
        let dirs: Vec<String> = entries.map(plain).collect();
        if dirs.is_empty() { vec![self.value("data.dir").0.to_owned()] } else { dirs }
    }
}

pub(super) fn problem(layers: &ConfigLayers) -> Option<String> {
    let dirs = layers.log_dirs();
    if dirs.len() > DIRS_MAX {
        return Some(format!("{KEY}: names {} directories; at most {DIRS_MAX} are supported", dirs.len()));
    }
    if layers.value(KEY).0.contains('\n') {
        return Some(format!("{KEY}: has a line break; separate the directories by commas"));
    }
    let mut pairs = (0..dirs.len()).flat_map(|one| (0..dirs.len()).map(move |other| (one, other)));
    let (inner, outer) =
        pairs.find(|&(one, other)| one != other && Path::new(&dirs[one]).starts_with(&dirs[other]))?;
    Some(format!(
        "{KEY}: {} is the same as {}, or lies in it; name separate directories",
        dirs[inner], dirs[outer]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValueSource;

    fn with(value: &str) -> ConfigLayers {
        let mut layers = ConfigLayers::default();
        layers.set(KEY, value, ValueSource::Flag("--set".into()));
        layers
    }

    #[test]
    fn the_list_replaces_the_data_directory() {
        assert_eq!(with("").log_dirs(), ["./data"]);
        assert_eq!(with("/a/, /ab ,").log_dirs(), ["/a", "/ab"]);
        assert!(with("a,./b").log_dirs().iter().all(|dir| dir.starts_with('/')));
        assert_eq!(problem(&with("/a,/ab")), None);
        assert!(problem(&with("/a,/a/")).is_some() && problem(&with("/a/b,/a")).is_some());
    }
}

//! The text files of the repository.
#![expect(clippy::disallowed_methods, reason = "the tests read the repository")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub(crate) struct TextFile {
    /// Relative to the root of the repository.
    pub(crate) path: String,
    pub(crate) text: String,
}

impl TextFile {
    pub(crate) fn in_memory(path: &str, text: &str) -> Self {
        TextFile { path: path.to_owned(), text: text.to_owned() }
    }
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// All hand-written files, sorted by path.
pub(crate) fn files() -> &'static [TextFile] {
    static FILES: LazyLock<Vec<TextFile>> = LazyLock::new(|| {
        let mut found = Vec::new();
        collect(&root(), "", &mut found);
        found.sort_by_cached_key(|file| file.path.clone());
        found
    });
    &FILES
}

/// The Rust files below `folder`, which ends with a slash.
pub(crate) fn sources(folder: &str) -> impl Iterator<Item = &'static TextFile> {
    files().iter().filter(move |file| file.path.starts_with(folder) && file.path.ends_with(".rs"))
}

pub(crate) fn text(path: &str) -> &'static str {
    &files().iter().find(|file| file.path == path).unwrap_or_else(|| panic!("there is no {path}")).text
}

fn is_generated(path: &str, name: &str) -> bool {
    [".git", "target", "__pycache__", "node_modules", "generated", "golden", "Cargo.lock"].contains(&name)
        || ["data", "fuzz/corpus", "fuzz/artifacts"].contains(&path)
}

fn collect(folder: &Path, prefix: &str, found: &mut Vec<TextFile>) {
    for entry in fs::read_dir(folder).expect("a folder of the repository can be listed") {
        let entry = entry.expect("a folder of the repository can be listed");
        let name = entry.file_name().into_string().expect("names in the repository are UTF-8");
        let path = format!("{prefix}{name}");
        if is_generated(&path, &name) {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&entry.path(), &format!("{path}/"), found);
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            found.push(TextFile { path, text });
        }
    }
}

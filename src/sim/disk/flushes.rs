//! Lets tests check that something is flushed before a step that depends on it. A random power cut seldom finds a
//! missing flush, because a later flush usually hides it.
//!
//! The tests use patterns, in which `*` stands for any text. A step reads like `rename ./log/manifest.new`. What is
//! unflushed reads like `content of ./log/manifest.new` or `name of ./log/manifest`.

use super::Disk;
use super::state::NameChange;
use std::path::Path;

/// What was unflushed at some moment.
#[derive(Clone, Debug)]
pub struct Unflushed {
    moment: String,
    all: Vec<String>,
}

impl Unflushed {
    #[track_caller]
    pub fn assert_lacks(&self, pattern: &str) {
        let found: Vec<_> = self.all.iter().filter(|it| matches(it, pattern)).collect();
        assert!(found.is_empty(), "{found:?} isn't flushed at: {}", self.moment);
    }
}

fn matches(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return text == pattern };
    text.strip_prefix(first).is_some_and(|text| (0..=text.len()).any(|at| matches(&text[at..], rest)))
}

impl Disk {
    /// What is unflushed now.
    pub fn unflushed(&self) -> Unflushed {
        let state = self.0.state.borrow();
        let files = state.names.files.iter().filter(|(_, inode)| !state.inodes[inode].is_flushed());
        let contents = files.map(|(path, _)| format!("content of {}", path.display()));
        let names = state.unflushed_names.keys().map(|path| format!("name of {}", path.display()));
        Unflushed { moment: "the end".to_owned(), all: contents.chain(names).collect() }
    }

    /// Records from now on what is unflushed before each step.
    pub fn record_steps(&self) {
        self.0.steps.replace(Some(Vec::new()));
    }

    pub(super) fn note_step(&self, operation: &str, path: &Path) {
        if let Some(steps) = &mut *self.0.steps.borrow_mut() {
            steps.push(Unflushed { moment: format!("{operation} {}", path.display()), ..self.unflushed() });
        }
    }

    /// What was unflushed before each recorded step that has this pattern.
    pub fn before_each(&self, pattern: &str) -> Vec<Unflushed> {
        self.0.steps.borrow().iter().flatten().filter(|it| matches(&it.moment, pattern)).cloned().collect()
    }

    /// What was unflushed before the first recorded step that has this pattern.
    #[track_caller]
    pub fn before(&self, pattern: &str) -> Unflushed {
        self.before_each(pattern).into_iter().next().expect("the step was taken")
    }

    /// Makes it seem that the last process has flushed no name, and no content of the files that have this pattern.
    pub fn forget_flushes(&self, pattern: &str) {
        let state = &mut *self.0.state.borrow_mut();
        for (path, inode) in state.names.files.clone() {
            let (number, file) = (state.number(), state.inodes.get_mut(&inode).expect("a name has its file"));
            if matches(&path.to_string_lossy(), pattern) && !file.data.is_empty() {
                file.dirty.insert(0, number);
            }
            state.change(NameChange::File(path, inode));
        }
    }
}

//! Copies the broker's sources to `OUT_DIR` and applies the changes of `faults.diff` to the copy.

#![expect(
    clippy::disallowed_methods,
    reason = "Cargo tells a build script by variables where to write files"
)]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

const FAULTS: &str = "faults.diff";

/// The tests of lib.rs, by their names in `faults.diff`.
const TESTS: [&str; 11] = [
    "broker",
    "clusters",
    "truncation",
    "damage",
    "links",
    "replication",
    "elections",
    "transactions",
    "compaction",
    "quorum",
    "voters",
];

fn main() {
    let sources = Path::new(&variable("CARGO_MANIFEST_DIR")).join("../../src");
    println!("cargo::rerun-if-changed={FAULTS}");
    println!("cargo::rerun-if-changed={}", sources.display());
    let out = PathBuf::from(variable("OUT_DIR"));
    let faults = Fault::read_all(&fs::read_to_string(FAULTS).expect("the list of faults can be read"));
    let mut files = BTreeMap::new();
    read_sources(&sources, &sources, &mut files);
    for fault in &faults {
        fault.changes.iter().for_each(|change| change.apply(fault, &mut files));
    }
    // Files that have been moved or removed would stay there.
    let _ = fs::remove_dir_all(out.join("src"));
    for (name, text) in files {
        let path = out.join("src").join(name);
        fs::create_dir_all(path.parent().expect("a file is in a directory")).expect("OUT_DIR is writable");
        fs::write(path, text).expect("OUT_DIR is writable");
    }
    fs::write(out.join("list.rs"), list(&faults)).expect("OUT_DIR is writable");
}

fn variable(name: &str) -> String {
    env::var(name).expect("Cargo sets it")
}

/// Reads the modules of the broker's own package. The other packages have a Cargo.toml in their directories.
fn read_sources(root: &Path, dir: &Path, files: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(dir).expect("the sources can be read") {
        let path = entry.expect("the sources can be read").path();
        if path.is_dir() {
            if !path.join("Cargo.toml").exists() {
                read_sources(root, &path, files);
            }
            continue;
        }
        let name = path.strip_prefix(root).expect("it is below the root").display().to_string();
        let text = fs::read_to_string(&path).expect("the sources are text");
        files.insert(name, adapt(&text, dir));
    }
}

/// Adapts a file to its new place. Its modules are public there, so that lib.rs reaches the models and simulators. Its
/// own tests don't run there, because `cargo test` runs them on the broker itself. `include!` accepts no `//!`.
fn adapt(text: &str, dir: &Path) -> String {
    let is_kept = |line: &&str| line.trim() != "#[test]" && !line.starts_with("//!");
    let adapted = text.lines().filter(is_kept).map(|line| match line.strip_prefix("mod ") {
        Some(name) if name.ends_with(';') => format!("pub mod {name}"),
        _ => line.replace("include_str!(\"", &format!("include_str!(\"{}/", dir.display())),
    });
    adapted.collect::<Vec<_>>().join("\n")
}

struct Fault {
    name: String,
    /// The tests that must notice the fault, each with the seed that is tried first, if one is known.
    tests: Vec<(String, Option<u64>)>,
    changes: Vec<Change>,
}

#[derive(Default)]
struct Change {
    file: String,
    old: Vec<String>,
    new: Vec<String>,
}

impl Fault {
    fn read_all(text: &str) -> Vec<Fault> {
        let mut faults: Vec<Fault> = Vec::new();
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
            if let Some(head) = line.strip_prefix("fault ") {
                faults.push(Fault::named(head));
                continue;
            }
            let changes = &mut faults.last_mut().expect("a fault begins with its name").changes;
            if let Some(file) = line.strip_prefix("in src/") {
                changes.push(Change { file: file.to_owned(), ..Change::default() });
                continue;
            }
            let change = changes.last_mut().expect("a change begins with its file");
            let (kind, code) = line.split_at(1);
            if kind != "+" {
                change.old.push(code.trim().to_owned());
            }
            if kind != "-" {
                change.new.push(code.replace("planted(", "crate::planted(crate::Fault::"));
            }
        }
        faults
    }

    fn named(head: &str) -> Fault {
        let (name, tests) = head.split_once(": ").expect("`fault NAME: TESTS`");
        let test = |test: &str| {
            let (test, seed) = test.split_once(' ').map_or((test, None), |(test, seed)| (test, Some(seed)));
            assert!(TESTS.contains(&test), "{name}: there is no test {test}");
            (test.to_owned(), seed.map(|seed| seed.parse().expect("a seed is a number")))
        };
        Fault { name: name.to_owned(), tests: tests.split(", ").map(test).collect(), changes: Vec::new() }
    }
}

impl Change {
    fn apply(&self, fault: &Fault, files: &mut BTreeMap<String, String>) {
        let Change { file, old, new } = self;
        let text = files.get_mut(file).unwrap_or_else(|| panic!("{}: there is no src/{file}", fault.name));
        let lines: Vec<_> = text.lines().collect();
        let is_here = |at: &usize| lines[*at..].iter().zip(old).all(|(line, old)| line.trim() == old);
        let places: Vec<_> = (0..=lines.len() - old.len()).filter(is_here).collect();
        let [at] = places[..] else {
            panic!(
                "{}: src/{file} must have these lines once, not {} times: {old:#?}",
                fault.name,
                places.len()
            )
        };
        let new = new.iter().map(String::as_str);
        let changed: Vec<_> =
            lines[..at].iter().copied().chain(new).chain(lines[at + old.len()..].iter().copied()).collect();
        *text = changed.join("\n");
    }
}

/// The faults as Rust code: an enum, and a table of the tests that must notice them.
fn list(faults: &[Fault]) -> String {
    let mut code = String::from("#[derive(Clone, Copy, Debug, PartialEq, Eq)]\npub enum Fault {\n");
    faults.iter().for_each(|fault| writeln!(code, "    {},", fault.name).expect("strings grow"));
    code.push_str("}\n\npub const FAULTS: &[(Fault, &str, Option<u64>)] = &[\n");
    for fault in faults {
        for (test, seed) in &fault.tests {
            writeln!(code, "    (Fault::{}, {test:?}, {seed:?}),", fault.name).expect("strings grow");
        }
    }
    code.push_str("];\n");
    code
}

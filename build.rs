//! Finds the commit for `ringlog --version`, and orders the functions of the program. A new commit rebuilds only this
//! package, on which no other depends.
#![expect(clippy::disallowed_methods, reason = "a build script runs no shard")]

use std::path::Path;
use std::process::Command;

/// Names the commit of a build that can't ask git, such as that of the image.
const VARIABLE: &str = "SOURCE_COMMIT";

/// `git archive` writes the commit into this file (`.gitattributes`).
const ARCHIVED: &str = include_str!("packaging/commit");

const DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let given = std::env::var(VARIABLE).ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(|| abbreviate(ARCHIVED)).or_else(checked_out);
    println!("cargo::rustc-env=BUILT_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    group_hot_code();
}

/// The functions that a record passes through would be scattered over 30 MB of code. A lightly loaded broker would then spend
/// a tenth of its time on translating their addresses (docs/guide/performance.md).
fn group_hot_code() {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let (flags, script) = (variable("CARGO_ENCODED_RUSTFLAGS"), "perf/hot-code.ld");
    // The default linkers, LLD and GNU ld, understand the script. mold and gold don't.
    let has_other_linker = ["fuse-ld", "ld-path", "linker"].iter().any(|flag| flags.contains(flag))
        || !(variable("RUSTC_LINKER") + &variable("MOLD_PATH")).is_empty();
    if variable("OPT_LEVEL") == "3" && !has_other_linker {
        println!("cargo::rerun-if-changed={script}");
        println!("cargo::rustc-link-arg-bins=-T{}/{script}", variable("CARGO_MANIFEST_DIR"));
    }
}

fn abbreviate(hash: &str) -> Option<String> {
    hash.get(..DIGITS).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit())).map(str::to_owned)
}

fn checked_out() -> Option<String> {
    // Git would otherwise answer for another repository that has a copy of these sources.
    if !Path::new(".git").exists() {
        return None;
    }
    // A packed branch has no file, but the reflog changes with each commit.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo would run this script in every build if a watched file were missing.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

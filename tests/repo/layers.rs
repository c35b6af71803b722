//! The rules of `docs/internals/architecture.md` that Cargo can't check. Cargo itself keeps a package from importing
//! what its manifest doesn't list.

use crate::tree::{self, TextFile};
use crate::{assert_none, regex};

/// The folders of `src/`, each with the other folders that its packages may depend on.
const GROUPS: &[(&str, &[&str])] = &[
    ("common", &[]),
    ("core", &["common"]),
    ("rt", &["common"]),
    ("broker", &["common", "core", "rt"]),
    ("sim", &["common", "core", "broker"]),
    ("ops", &["common", "core", "rt"]),
    ("tools", &["common", "core", "rt", "broker", "ops"]),
];

/// The code that must behave the same in the simulator, so it reaches the machine only through `ringlog-io`.
const SIMULATED: [&str; 6] = [
    "src/common/",
    "src/core/",
    "src/broker/backup/",
    "src/broker/connection/",
    "src/broker/storage/",
    "src/broker/shard/",
];

/// The packages in `src/broker/shard` on which the parts of a shard may build.
const SHARED_BY_PARTS: [&str; 2] = ["shard-context", "shard-replicas"];

struct Package {
    folder: &'static str,
    group: &'static str,
    name: &'static str,
    /// The package's dependencies: workspace packages without their name prefix, and external crates.
    dependencies: Vec<&'static str>,
}

fn packages() -> Vec<Package> {
    let manifests = tree::files().iter().filter_map(|file| {
        let folder = file.path.strip_suffix("Cargo.toml").filter(|folder| folder.starts_with("src/"))?;
        let lines = file.text.lines().skip_while(|line| *line != "[dependencies]").skip(1);
        let names =
            lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(['.', ' ']));
        let dependencies = names.map(|(name, _)| name.trim_start_matches("ringlog-")).collect();
        Some(Package {
            folder,
            group: folder.split('/').nth(1)?,
            name: file.text.split('"').nth(1)?.trim_start_matches("ringlog-"),
            dependencies,
        })
    });
    manifests.collect()
}

#[test]
fn packages_depend_only_on_lower_groups() {
    let packages = packages();
    assert_none(packages.iter().flat_map(|package| {
        let (_, lower) = GROUPS.iter().find(|(name, _)| *name == package.group).expect("the group has a row");
        let used = packages.iter().filter(|other| package.dependencies.contains(&other.name));
        let wrong = used.filter(|other| other.group != package.group && !lower.contains(&other.group));
        wrong.map(|other| format!("{} may not depend on {}", package.folder, other.folder))
    }));
}

#[test]
fn only_rt_names_the_runtime_and_only_node_puts_shards_on_it() {
    let users = |crates: &[&str]| -> Vec<_> {
        let uses = |package: &Package| crates.iter().all(|name| package.dependencies.contains(name));
        packages().into_iter().filter(uses).map(|package| package.name).collect()
    };
    assert_eq!(users(&["glommio"]), ["rt"]);
    assert_eq!(users(&["io-uring"]), ["rt"]);
    assert_eq!(users(&["libc"]), ["rt"]);
    assert_eq!(users(&["shard"]), ["node"]);
    assert_eq!(users(&["storage", "rt"]).iter().find(|name| **name != "node"), None);
}

#[test]
fn every_package_says_what_it_does() {
    let roots = packages().into_iter().map(|package| format!("{}lib.rs", package.folder));
    assert_none(roots.filter(|root| !tree::text(root).starts_with("//! ")));
}

/// The lines of code, without comments, in which the pattern matches.
fn matches(file: &TextFile, pattern: &regex::Regex) -> Vec<String> {
    let code = (1..).zip(file.text.lines()).filter(|(_, line)| !line.trim_start().starts_with("//"));
    let found = code.filter(|(_, line)| pattern.is_match(line));
    found.map(|(number, line)| format!("{}:{number}: {}", file.path, line.trim())).collect()
}

#[test]
fn simulated_code_reaches_no_real_machine() {
    let machine = regex(r"\bstd::(\{[^}]*\b)?(fs|thread|process|env|os)\b");
    assert_none(
        SIMULATED.iter().flat_map(|folder| tree::sources(folder)).flat_map(|file| matches(file, &machine)),
    );
    assert_eq!(
        matches(&TextFile::in_memory("", "use std::{fmt, fs};\n// std::fs\nstd::env::args()"), &machine)
            .len(),
        2
    );
}

#[test]
fn only_rt_has_unsafe_code() {
    let lint = regex(r"\bunsafe_code\b");
    let others = tree::sources("src/").filter(|file| !file.path.starts_with("src/rt/"));
    assert_none(others.flat_map(|file| matches(file, &lint)));
}

#[test]
fn no_part_of_a_shard_depends_on_another() {
    let users = |name| {
        Vec::from_iter(
            packages()
                .iter()
                .filter(|it| it.dependencies.contains(&name))
                .map(|it| it.name)
                .collect::<std::collections::BTreeSet<_>>(),
        )
    };
    let parts = packages()
        .into_iter()
        .filter(|it| it.name.starts_with("shard-") && !SHARED_BY_PARTS.contains(&it.name));
    assert_eq!(Vec::from_iter(parts.map(|it| users(it.name))), [["shard"]; 10]);
    assert_eq!(users("shard-replicas"), ["shard", "shard-partitions", "shard-tiering"]);
    for large in ["api", "storage"] {
        assert!(!users(large).contains(&"shard-context"), "a change in {large} would compile all parts");
    }
}

#[test]
fn the_commands_and_the_console_each_have_one_consumer() {
    let fetch = regex(r"\bFetchRe(quest|sponse)\b");
    for (folder, consumer) in
        [("src/tools/commands/", "consume/brokers.rs"), ("src/ops/", "console/reading.rs")]
    {
        let found = tree::sources(folder).flat_map(|file| matches(file, &fetch));
        let (inside, outside): (Vec<_>, Vec<_>) = found.partition(|line| line.contains(consumer));
        assert!(!inside.is_empty(), "{consumer} no longer fetches");
        assert_none(outside);
    }
}

#[test]
fn each_layer_of_storage_uses_only_those_below_it() {
    let layers = ["files", "journal", "log", "state", "tasks", "facade"];
    for (nth, layer) in layers.iter().enumerate().take(layers.len() - 1) {
        let upwards =
            regex(&format!(r"\b(crate|super::super)::(({})\b|[A-Z{{])", layers[nth + 1..].join("|")));
        let folder = format!("src/broker/storage/{layer}/");
        let files: Vec<_> = tree::files().iter().filter(|file| file.path.starts_with(&folder)).collect();
        assert!(!files.is_empty(), "{folder} is gone");
        assert_none(files.into_iter().flat_map(|file| matches(file, &upwards)));
    }
}

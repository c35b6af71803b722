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
fn records_are_read_through_one_reader_and_one_consumer() {
    let outside = |folder: &'static str, allowed: &[&str], pattern: &str| {
        let found = tree::sources(folder).flat_map(|file| matches(file, &regex(pattern)));
        let (inside, outside): (Vec<_>, Vec<_>) =
            found.partition(|it| allowed.iter().any(|path| it.contains(path)));
        assert!(!inside.is_empty(), "{pattern} is outdated");
        outside.into_iter()
    };
    assert_none(outside(
        "src/broker/shard/",
        &["partitions/reader.rs", "replicas/remote.rs", "tiering/"],
        r"\.plan_read\(|RemoteRead",
    ));
    assert_none(outside("src/tools/commands/", &["consume/brokers.rs"], r"\bFetchRe(quest|sponse)\b"));
    assert_none(outside("src/ops/", &["console/reading.rs"], r"\bFetchRe(quest|sponse)\b"));
}

/// The structs of one package that have mutable state and a `pub` field. A struct has mutable state if a field has
/// interior mutability, or if an inherent method in any file takes `&mut self`. The search relies on rustfmt's layout.
fn open_state(files: &[&TextFile]) -> Vec<String> {
    let definition = regex(r"(?ms)^(?:pub(?:\([^)]*\))? )?struct (\w+)([^{\n]*;$|.*?^\})");
    let methods = regex(r"(?ms)^impl(?:<[^\n]*?>)? (?:\w+::)*(\w+)(?:<[^\n]*>)?(?: \{|\nwhere)$(.*?)^\}");
    let (cell, mutation) =
        (regex(r"(Cell|Mutex|RwLock)<|\bAtomic[A-Z]"), regex(r"\(\s*&('\w+ )?mut self[,)]"));
    let (comment, public) = (regex("//.*"), regex(r"\bpub\b"));
    let defines = |file: &TextFile, name: &str| definition.captures_iter(&file.text).any(|it| &it[1] == name);
    let mut mutated = Vec::new();
    for file in files {
        let blocks = methods.captures_iter(&file.text).map(|block| block.extract().1);
        mutated.extend(blocks.filter(|[_, body]| mutation.is_match(body)).map(|[name, _]| (name, *file)));
    }
    let mut found = Vec::new();
    for file in files {
        for [name, fields] in definition.captures_iter(&file.text).map(|it| it.extract().1) {
            let fields = comment.replace_all(fields, "");
            // Two files may define structs of the same name.
            let changes_it = |(changed, other): &(&str, &TextFile)| {
                *changed == name && (other.path == file.path || !defines(other, name))
            };
            if public.is_match(&fields) && (cell.is_match(&fields) || mutated.iter().any(changes_it)) {
                found.push(format!("{}: {name}", file.path));
            }
        }
    }
    found
}

#[test]
fn no_struct_of_the_broker_has_both_mutable_state_and_a_public_field() {
    let folders = Vec::from_iter(packages().iter().filter(|it| it.group == "broker").map(|it| it.folder));
    assert!(folders.contains(&"src/broker/storage/"), "the packages were found");
    let folder_of = |file: &TextFile| folders.iter().filter(|it| file.path.starts_with(**it)).max();
    assert_none(folders.iter().flat_map(|folder| {
        let own = tree::sources(folder).filter(|file| folder_of(file) == Some(folder));
        open_state(&Vec::from_iter(own.filter(|file| !file.path.contains("/tests"))))
    }));
}

#[test]
fn open_state_is_found_in_a_sample() {
    let types = [
        "pub(super) struct Shared {\n    pub(super) id: u8,\n    table: Rc<RefCell<u8>>,\n}",
        "pub struct Tuple(pub [Cell<u8>; 2]);",
        "struct Changed<T> {\n    pub(crate) value: T,\n}",
        "pub struct Owner {\n    /// pub\n    count: Cell<u8>,\n}",
        "pub struct Record {\n    pub count: u8,\n}",
        "pub struct Namesake(pub u8);",
    ];
    let methods = [
        "impl<T: Into<u8>> Changed<T> {\n    fn set(\n        &mut self,\n    ) {}\n}",
        "impl Record {\n    fn get(&self) {}\n}\nimpl Drop for Record {\n    fn drop(&mut self) {}\n}",
        "struct Namesake;\nimpl Namesake {\n    fn set(&mut self) {}\n}",
    ];
    let files =
        [&TextFile::in_memory("a", &types.join("\n")), &TextFile::in_memory("b", &methods.join("\n"))];
    assert_eq!(open_state(&files), ["a: Shared", "a: Tuple", "a: Changed"]);
}

/// Why code outside `text` could reach the fields of the type `name`. A child module sees its parent's private fields.
fn exposure(name: &str, text: &str) -> Option<&'static str> {
    let definition = regex(&format!(r"(?ms)^(?:pub\S* )?struct {name}\b([^{{;]*;|.*?^\}})"));
    let Some(found) = definition.captures(text) else { return Some("it isn't a struct of this file") };
    let mut code = found[1].lines().filter(|line| !line.trim_start().starts_with("//"));
    let (public, module) = (regex(r"\bpub\b"), regex(r"(?m)^\s*(?:pub(?:\(.*\))? )?mod (\w+)"));
    if code.any(|line| public.is_match(line)) {
        return Some("it has a public field");
    }
    module.captures_iter(text).any(|found| &found[1] != "tests").then_some("its file has a child module")
}

#[test]
fn only_its_own_file_reaches_the_fields_of_an_owner() {
    let rows: Vec<_> = tree::text("tests/repo/owners.txt").lines().collect();
    assert!(!rows.is_empty(), "the owners were found");
    assert_none(rows.into_iter().filter_map(|row| {
        let Some((file, name)) = row.split_once(' ') else {
            return Some(format!("not a file and a type: {row}"));
        };
        exposure(name, tree::text(file)).map(|why| format!("{name} in {file}: {why}"))
    }));
    let private = "pub struct A<T> {\n    /// pub\n    a: T,\n}\npub struct B(pub u8);\nmod tests;";
    assert_eq!(exposure("A", private), None);
    let wrong =
        ["struct AB;", "struct A(pub u8);", "struct A {\n    pub(super) a: u8,\n}", "mod b;\nstruct A;"];
    assert_eq!(wrong.map(|text| exposure("A", text).is_some()), [true; 4]);
}

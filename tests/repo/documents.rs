//! Checks that everything that documents and comments refer to exists.

use crate::tree::{self, TextFile};
use crate::{assert_none, regex};

/// The table of Apache Kafka's behaviour, which comments cite by number.
const BEHAVIOUR: &str = "docs/internals/kafka-behaviour.md";

/// Returns the rows, rules and invariants that these files cite but that are missing from `table`.
fn missing_citations<'a>(files: impl Iterator<Item = &'a TextFile>, table: &str) -> Vec<String> {
    let cited =
        regex(r"(?-u)\b(?:rows? \d+|(?:[Rr]ules?:?|[Ii]nvariants?) [RI]\d+)(?:(?:, | and | to )[RI]?\d+)*");
    let number = regex(r"[RI]?[0-9]+");
    let mut missing = Vec::new();
    for file in files {
        for citation in cited.find_iter(&file.text).flat_map(|found| number.find_iter(found.as_str())) {
            let id = citation.as_str().to_lowercase();
            let anchor = if id.starts_with(['r', 'i']) { id } else { format!("row-{id}") };
            if !table.contains(&format!("id=\"{anchor}\"")) {
                missing.push(format!("{}: {BEHAVIOUR} has no {anchor}", file.path));
            }
        }
    }
    missing
}

#[test]
fn cited_behaviour_is_in_the_table() {
    let is_code = |file: &&TextFile| !file.path.ends_with(".md") && !file.path.starts_with("tests/repo/");
    assert_none(missing_citations(tree::files().iter().filter(is_code), tree::text(BEHAVIOUR)));
    let wrong = TextFile::in_memory("", "Rules: rows 1, 2 and 3; row 4; rules R8 and R9.");
    assert_eq!(missing_citations([&wrong].into_iter(), r#"id="row-1" id="row-3" id="r8""#).len(), 3);
}

#[test]
fn functions_that_the_architecture_names_exist() {
    let pattern = regex(r"`([a-z0-9_/]+\.rs)::([a-z0-9_]+)`");
    let pages = ["docs/internals/architecture.md", "docs/internals/storage.md"];
    let named = pages.into_iter().flat_map(|page| pattern.captures_iter(tree::text(page)));
    let named: Vec<_> = named.map(|captures| captures.extract::<2>().1).collect();
    assert!(named.len() > 10, "the path of a record is told by function");
    let exists = |[path, name]: &[&str; 2]| {
        let (path, function) = (format!("/{path}"), format!("fn {name}"));
        tree::sources("src/").any(|file| file.path.ends_with(&path) && file.text.contains(&function))
    };
    assert_none(named.into_iter().filter(|named| !exists(named)).map(|named| named.join("::")));
}

#[test]
fn paths_that_documents_name_exist() {
    let pattern = regex(r"`((?:src|tests|benches|ci|docs|config)/[A-Za-z0-9_./-]+)[` ]");
    // Measurements are exempt, because they describe the repository as it was when they were made.
    let is_history = |file: &TextFile| file.path.starts_with("perf/runs/");
    let documents = tree::files().iter().filter(|file| file.path.ends_with(".md") && !is_history(file));
    assert_none(documents.chain(tree::sources("src/")).flat_map(|file| {
        let paths = pattern.captures_iter(&file.text).map(|captures| captures.extract::<1>().1[0]);
        paths.filter(|path| !tree::root().join(path).exists()).map(|path| format!("{}: {path}", file.path))
    }));
}

#[test]
fn the_index_links_every_page() {
    let index = tree::text("docs/README.md");
    let names = tree::files().iter().filter_map(|file| file.path.strip_prefix("docs/"));
    let pages = names.filter(|name| name.ends_with(".md") && !name.ends_with("README.md"));
    let pages = pages.filter(|name| !name.starts_with("internals/design/"));
    assert_none(pages.filter(|name| !index.contains(&format!("]({name})"))).map(str::to_owned));
}

/// Loggers select log lines by module path, so a module that is moved would silently stop matching its logger.
#[test]
fn modules_that_loggers_and_doctor_name_exist() {
    let tables = ["common/conf/loggers.rs", "core/diagnosis/evidence.rs", "core/diagnosis/storage.rs"]
        .map(|file| tree::text(&format!("src/{file}")).split("#[cfg(test)]").next().unwrap_or_default())
        .concat();
    let pattern = regex(r#""ringlog_([a-z_:]+)""#);
    let modules: Vec<_> = pattern
        .captures_iter(&tables)
        .map(|found| found[1].replace("shard_", "shard/").replace("::", "/"))
        .collect();
    assert!(modules.len() > 30, "the tables were found");
    let exists = |module: &String| {
        tree::sources("src/").any(|file| file.path.replace(".rs", "/").contains(&format!("/{module}/")))
    };
    assert_none(modules.into_iter().filter(|module| !exists(module)));
}

#[test]
fn no_file_has_unfinished_work_or_names_a_registry() {
    // The character classes keep this file from matching its own pattern. Registry URLs are forbidden because users
    // behind a mirror can't reach them.
    let pattern = regex(concat!(
        r"(?-u)\b(TO[D]O|FIX[M]E|X[X]X|crates\.i[o]|pyp[i]\.org|pythonhoste[d]\.org|repo1?\.mave[n]\.|npmj[s]\.org",
        r"|proxy\.golan[g]\.org)\b"
    ));
    let found =
        |file: &TextFile| pattern.find(&file.text).map(|word| format!("{}: {}", file.path, word.as_str()));
    assert_none(tree::files().iter().filter_map(found));
}

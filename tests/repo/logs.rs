//! `docs/logs.md` explains every line that a running broker can write to its log.
#![expect(clippy::disallowed_methods, reason = "the test reads the tree it judges")]

#[expect(dead_code, reason = "this test needs no tokens")]
mod tree;

use regex::Regex;
use tree::TextFile;

const MANUAL: &str = "docs/logs.md";

/// The folders whose lines a running broker writes. The load generator and the simulator have other readers.
const FOLDERS: [&str; 4] = ["src/core/api/", "src/broker/node/", "src/rt/", "src/broker/shard/"];

/// A literal with fewer characters between its placeholders has its text elsewhere, for example in `let what`.
const TEXT_MIN: usize = 8;

/// The arguments of a macro, from behind its opening parenthesis to the closing one.
fn arguments(rest: &str) -> &str {
    let (mut open, mut in_literal, mut escaped) = (1, false, false);
    for (at, c) in rest.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' if in_literal => escaped = true,
            '"' => in_literal = !in_literal,
            '(' if !in_literal => open += 1,
            ')' if !in_literal => open -= 1,
            _ => {}
        }
        if open == 0 {
            return &rest[..at];
        }
    }
    rest
}

/// The texts of the lines that a file can write: of each, the longest part without placeholders.
fn texts(source: &str) -> Vec<String> {
    let literal = Regex::new(r#"(?s)"((?:[^"\\]|\\.)*)""#).expect("a valid expression");
    let line = Regex::new(r"tracing::(?:info|warn|error)!\(").expect("a valid expression");
    let what = Regex::new(r#"(?s)let what =\s*"((?:[^"\\]|\\.)*)""#).expect("a valid expression");
    let wrapped = Regex::new(r"\\\n\s*").expect("a valid expression");
    let placeholder = Regex::new(r"\{[^}]*\}").expect("a valid expression");
    let lines = line.find_iter(source).filter_map(|found| {
        let last = literal.captures_iter(arguments(&source[found.end()..])).last()?;
        Some(last[1].to_owned())
    });
    let elsewhere = what.captures_iter(source).map(|found| found[1].to_owned());
    let texts = lines.chain(elsewhere).filter_map(|text| {
        let text = wrapped.replace_all(&text, "").into_owned();
        let part = placeholder.split(&text).max_by_key(|part| part.len())?.trim_matches([' ', ':']);
        (part.len() >= TEXT_MIN).then(|| part.to_owned())
    });
    texts.collect()
}

fn unexplained(files: &[TextFile], manual: &str) -> Vec<String> {
    let sources = files.iter().filter(|file| {
        file.path.ends_with(".rs") && FOLDERS.iter().any(|folder| file.path.starts_with(folder))
    });
    let missing = sources.flat_map(|file| {
        let texts = texts(&file.text).into_iter().filter(|text| !manual.contains(text.as_str()));
        texts.map(|text| format!("{}: {MANUAL} doesn't explain the line: {text}", file.path))
    });
    missing.collect()
}

#[test]
fn every_line_is_explained() {
    let files = tree::files();
    let manual = files.iter().find(|file| file.path == MANUAL).expect("there is a manual");
    let missing = unexplained(&files, &manual.text);
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn a_line_without_an_explanation_is_found() {
    let source = r#"
        tracing::warn!(target: "x", %error, "the disk (a \"bad\" one) {} is slow", name());
        let what =
            "something else \
             happens";
        tracing::error!("{what}");
        tracing::debug!("nobody needs this");
    "#;
    let file = TextFile::in_memory("src/broker/shard/x.rs", source);
    let found = unexplained(std::slice::from_ref(&file), "`the disk (a \\\"bad\\\" one)`");
    assert_eq!(found, ["src/broker/shard/x.rs: docs/logs.md doesn't explain the line: something else happens"]);
    assert_eq!(unexplained(&[file], "").len(), 2);
}

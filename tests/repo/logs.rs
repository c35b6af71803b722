//! Checks that `docs/reference/logs.md` explains every message that a running broker can log.

use crate::regex;
use crate::tree::{self, TextFile};

const MANUAL: &str = "docs/reference/logs.md";

/// The source folders whose log messages a running broker emits. The load generator and the simulator are exempt.
const FOLDERS: [&str; 5] = ["src/core/", "src/broker/", "src/rt/", "src/ops/", "src/tools/cli/"];

/// Format strings with less fixed text than this are skipped. Their message is built elsewhere, for example in `let
/// what`.
const TEXT_MIN: usize = 8;

/// Returns the arguments of a macro call, given the text after its opening parenthesis.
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

/// Returns, for each log message in a source file, its longest part without placeholders.
fn texts(source: &str) -> Vec<String> {
    let literal = regex(r#"(?s)"((?:[^"\\]|\\.)*)""#);
    let line = regex(r"tracing::(?:info|warn|error)!\(");
    let what = regex(r#"(?s)let what =\s*"((?:[^"\\]|\\.)*)""#);
    let wrapped = regex(r"\\\n\s*");
    let placeholder = regex(r"\{[^}]*\}");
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
        file.path.ends_with(".rs")
            && file.text.contains("tracing::")
            && FOLDERS.iter().any(|folder| file.path.starts_with(folder))
    });
    let missing = sources.flat_map(|file| {
        let texts = texts(&file.text).into_iter().filter(|text| !manual.contains(text.as_str()));
        texts.map(|text| format!("{}: {MANUAL} doesn't explain the line: {text}", file.path))
    });
    missing.collect()
}

#[test]
fn every_line_is_explained() {
    crate::assert_none(unexplained(tree::files(), tree::text(MANUAL)));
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
    assert_eq!(
        found,
        ["src/broker/shard/x.rs: docs/reference/logs.md doesn't explain the line: something else happens"]
    );
    assert_eq!(unexplained(&[file], "").len(), 2);
}

//! Keeps `docs/reference/logs.md` true: its list of messages is that of the source, and its advice covers every error.

use crate::tree::{self, TextFile};
use crate::{assert_none, regex};
use regex::Regex;
use std::collections::BTreeSet;
use std::sync::LazyLock;

const MANUAL: &str = "docs/reference/logs.md";
const BEGIN: &str = "<!-- `UPDATE_EXPECT=1 cargo test -p ringlog-repo reference` writes from here -->\n";

/// The source folders whose log messages a running broker emits. The load generator and the simulator are exempt.
const FOLDERS: [&str; 5] = ["src/core/", "src/broker/", "src/rt/", "src/ops/", "src/tools/cli/"];

/// These lines are composed from parts, so the list has the examples that their unit tests expect.
const COMPOSED: &str = "src/broker/shard/metadata/logging/";

/// Format strings with less fixed text than this are skipped, because their message is built elsewhere.
const TEXT_MIN: usize = 8;

const LITERAL: &str = r#""(?:[^"\\]|\\(?s:.))*""#;

/// Returns the string literals of some code, as the program prints them, with an ellipsis for each placeholder.
fn literals(code: &str) -> impl Iterator<Item = String> {
    static PATTERNS: LazyLock<[Regex; 3]> = LazyLock::new(|| [LITERAL, r"\\\n\s*", r"\{[^}]*\}"].map(regex));
    let [literal, wrapped, placeholder] = &*PATTERNS;
    literal.find_iter(code).map(|found| {
        let text = wrapped.replace_all(&code[found.start() + 1..found.end() - 1], "");
        placeholder.replace_all(&text, "…").replace("\\\"", "\"")
    })
}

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

/// Returns the level and the text of each message. `"{what}"` stands for the literals of the last `let what`.
fn messages(source: &str) -> Vec<String> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let what = format!(r#"let what =(?<what>(?:{LITERAL}|[^;"])*);"#);
        regex(&format!(r"(?-u:\b)fn |{what}|tracing::(?<level>info|warn|error)!\("))
    });
    let (mut found, mut what) = (Vec::new(), "");
    for captures in PATTERN.captures_iter(source) {
        let Some(level) = captures.name("level") else {
            what = captures.name("what").map_or("", |it| it.as_str());
            continue;
        };
        let arguments = arguments(&source[level.end() + "!(".len()..]);
        let texts: Vec<String> = if arguments.contains(r#""{what}""#) {
            literals(what).collect()
        } else {
            literals(arguments).last().into_iter().collect()
        };
        let fixed = texts.iter().filter(|text| text.replace('…', "").len() >= TEXT_MIN);
        found.extend(fixed.map(|text| format!("{} {text}", level.as_str().to_uppercase())));
    }
    found
}

fn sources() -> impl Iterator<Item = &'static TextFile> {
    FOLDERS.into_iter().flat_map(tree::sources)
}

fn all_messages() -> BTreeSet<String> {
    let examples = tree::sources(COMPOSED).flat_map(|file| literals(&file.text));
    let examples = examples.filter(|text| text.starts_with("WARN ") || text.starts_with("INFO "));
    let logging = sources().filter(|file| file.text.contains("tracing::"));
    logging.flat_map(|file| messages(&file.text)).chain(examples).collect()
}

/// The part of the page that is kept by hand.
fn advice() -> &'static str {
    tree::text(MANUAL).split_once(BEGIN).expect("the page has the mark").0
}

/// The parts of messages that the advice quotes.
fn quotes() -> Vec<&'static str> {
    regex("“([^”]+)”").captures_iter(advice()).map(|captures| captures.extract::<1>().1[0]).collect()
}

#[test]
fn the_reference_lists_every_message() {
    let item = |text: &String| {
        if text.contains('`') { format!("- `` {text} ``\n") } else { format!("- `{text}`\n") }
    };
    let list: String = all_messages().iter().map(item).collect();
    expect_test::expect_file!["../../docs/reference/logs.md"]
        .assert_eq(&format!("{}{BEGIN}{list}<!-- to here -->\n", advice()));
}

#[test]
fn every_error_has_advice() {
    let quotes = quotes();
    let errors = all_messages().into_iter().filter(|text| text.starts_with("ERROR "));
    let unexplained = errors.filter(|text| !quotes.iter().any(|quote| text.contains(quote)));
    assert_none(unexplained.map(|text| format!("{MANUAL} has no advice for: {text}")));
}

#[test]
fn the_advice_quotes_only_what_the_source_has() {
    let (messages, quotes) = (all_messages(), quotes());
    assert!(quotes.len() > 50, "the quotes were found");
    let exists = |quote: &&str| {
        messages.iter().any(|text| text.contains(quote))
            || tree::sources("src/").any(|file| file.text.contains(quote))
    };
    assert_none(
        quotes.into_iter().filter(|it| !exists(it)).map(|it| format!("{MANUAL}: no message has: {it}")),
    );
}

#[test]
fn messages_are_found_in_each_form() {
    let source = r#"
        tracing::warn!(target: "x", file = %path.display(), "the disk (a \"bad\" one) {} is slow", name());
        let what =
            "something else \
             happens";
        tracing::error!("{what}");
        tracing::debug!("nobody needs this");
        fn other(what: &str) { tracing::info!("{what}"); }
    "#;
    assert_eq!(messages(source), ["WARN the disk (a \"bad\" one) … is slow", "ERROR something else happens"]);
}

//! A schema as people read it, and the difference between two schemas.

use serde::de::IgnoredAny;
use similar::{Algorithm, DiffTag, capture_diff_slices_deadline, group_diff_ops};
use std::time::{Duration, Instant};

/// An object or array with at most this many tokens stays on one line, as most of Avro's fields do.
const LINE_TOKENS_MAX: usize = 21;
/// Deeper levels aren't indented further, so that the result grows only with the text.
const INDENTS_MAX: usize = 20;

/// The unchanged lines before and after a change.
const CONTEXT_LINES: usize = 3;
/// After this time a difference is still right, but may be longer than necessary.
const SEARCH_MAX: Duration = Duration::from_secs(1);

/// Breaks JSON into lines, because registries keep it in one. Keys keep their order, and numbers their digits.
#[must_use]
pub fn readable(text: &str) -> String {
    if serde_json::from_str::<IgnoredAny>(text).is_err() {
        return text.lines().flat_map(|line| [line, "\n"]).collect();
    }
    let (tokens, mut out) = (tokens(text), String::new());
    // For each open object or array, whether it is broken into lines.
    let mut open: Vec<bool> = Vec::new();
    let new_line =
        |out: &mut String, depth: usize| *out += &format!("\n{}", "  ".repeat(depth.min(INDENTS_MAX)));
    for (at, &token) in tokens.iter().enumerate() {
        if matches!(token, "}" | "]") && open.pop() == Some(true) {
            new_line(&mut out, open.len());
        }
        out += token;
        if matches!(token, "{" | "[") {
            open.push(!fits_a_line(&tokens[at..]));
        }
        match token {
            "{" | "[" | "," if open.last() == Some(&true) => new_line(&mut out, open.len()),
            "," | ":" => out.push(' '),
            _ => {}
        }
    }
    out + "\n"
}

/// The readable text, followed by all else in which two schemas may differ. A reference is a name, a subject and a version.
pub fn described<'a>(
    text: &str,
    references: impl Iterator<Item = (&'a str, &'a str, i32)>,
    metadata: &str,
    rule_set: &str,
) -> String {
    let mut out = readable(text);
    out.extend(
        references
            .map(|(name, subject, version)| format!("reference {name}: version {version} of {subject}\n")),
    );
    for (name, json) in [("metadata", metadata), ("rules", rule_set)] {
        if !json.is_empty() {
            out += &format!("{name}: {}", readable(json));
        }
    }
    out
}

/// Whether the object or array with which the tokens begin is short, and has no object in it.
fn fits_a_line(tokens: &[&str]) -> bool {
    let mut depth = 1;
    for &token in tokens.iter().take(LINE_TOKENS_MAX).skip(1) {
        match token {
            "{" => return false,
            "[" => depth += 1,
            "}" | "]" if depth == 1 => return true,
            "]" => depth -= 1,
            _ => {}
        }
    }
    false
}

/// The tokens of valid JSON.
fn tokens(json: &str) -> Vec<&str> {
    let is_mark = |it: char| "{}[],:".contains(it);
    let (mut rest, mut all) = (json.trim(), Vec::new());
    while !rest.is_empty() {
        let mut is_escaped = false;
        let is_closing = |it: char| {
            let closes = it == '"' && !is_escaped;
            is_escaped = it == '\\' && !is_escaped;
            closes
        };
        let end = match rest.strip_prefix('"') {
            Some(string) => string.find(is_closing).map(|at| at + 2),
            None => rest.find(is_mark).map(|at| at.max(1)),
        };
        let (token, later) = rest.split_at(end.unwrap_or(rest.len()));
        all.push(token.trim_end());
        rest = later.trim_start();
    }
    all
}

/// The changed lines of two readable texts, with some lines around them. Each begins with `-`, `+` or a space, and `...`
/// stands for lines that are left out. Empty if the texts are equal.
#[must_use]
pub fn difference(old: &str, new: &str) -> Vec<String> {
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.lines()));
    // A new last field gives the one before it a comma, which is no change.
    let [before, after] =
        [&old, &new].map(|lines| Vec::from_iter(lines.iter().map(|it| it.trim_end_matches(','))));
    let steps =
        capture_diff_slices_deadline(Algorithm::Myers, &before, &after, Some(Instant::now() + SEARCH_MAX));
    let mut out = Vec::new();
    for group in group_diff_ops(steps, CONTEXT_LINES) {
        if !out.is_empty() {
            out.push("...".to_owned());
        }
        for (tag, removed, added) in group.iter().map(similar::DiffOp::as_tag_tuple) {
            if tag != DiffTag::Equal {
                out.extend(old[removed].iter().map(|line| format!("- {line}")));
            }
            let mark = if tag == DiffTag::Equal { ' ' } else { '+' };
            out.extend(new[added].iter().map(|line| format!("{mark} {line}")));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str =
        r#"{"type":"record","doc":"a \"{[,\\","fields":[{"name":"z","type":["null","double"],"x":1.10 }]}"#;

    #[test]
    fn json_gets_lines_and_keeps_its_order_and_digits() {
        let expected = r#"{
  "type": "record",
  "doc": "a \"{[,\\",
  "fields": [
    {"name": "z", "type": ["null", "double"], "x": 1.10}
  ]
}
"#;
        assert_eq!([readable(ORDER), readable(expected)], [expected; 2]);
        assert_eq!(readable(" \"é\" "), "\"é\"\n");
        assert_eq!(readable("message A {\r\n}"), "message A {\n}\n");
    }

    #[test]
    fn a_new_field_is_one_new_line() {
        let (old, new) = (readable(ORDER), readable(&ORDER.replace("}]", r#"},{"name":"y"}]"#)));
        let changed = Vec::from_iter(difference(&old, &new).into_iter().filter(|it| !it.starts_with(' ')));
        assert_eq!(changed, [r#"+     {"name": "y"}"#]);
        assert!(difference(&old, &old).is_empty());
        let middle = "m\n".repeat(20);
        let lines = difference(&format!("a\n{middle}b"), &format!("c\n{middle}"));
        assert_eq!(lines.concat(), "- a+ c  m  m  m...  m  m  m- b");
    }
}

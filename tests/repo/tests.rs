//! Checks that documents, manifests and code agree. These tests only read text, so no other package has to compile
//! first.

mod documents;
mod layers;
mod logs;
mod manual;
mod tree;

fn assert_none(findings: impl IntoIterator<Item = String>) {
    let findings: Vec<_> = findings.into_iter().collect();
    assert!(findings.is_empty(), "\n{}", findings.join("\n"));
}

fn regex(pattern: &str) -> regex::Regex {
    regex::Regex::new(pattern).expect("a valid expression")
}

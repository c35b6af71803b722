//! Checks that the manual stays short, and that its links lead somewhere.

use crate::tree::{self, TextFile};
use crate::{assert_none, regex};
use std::collections::BTreeMap;

fn words(text: &str) -> usize {
    text.split_whitespace().count()
}

#[test]
fn the_readme_has_at_most_800_words() {
    let words = words(tree::text("README.md"));
    assert!(words <= 800, "README.md has {words} words");
}

/// The words of a page, without what a program has written: the whole page if its first lines say so, or marked parts.
fn hand_kept_words(page: &str) -> usize {
    if page.lines().take(3).any(|line| line.starts_with("<!--") && line.to_lowercase().contains("generated"))
    {
        return 0;
    }
    regex(r"<!--.*from here -->(?s:.*?)<!-- to here -->").split(page).map(words).sum()
}

#[test]
fn the_manual_has_at_most_75_000_hand_kept_words() {
    let is_manual = |path: &str| {
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].contains(&path)
            || path.starts_with("docs/") && path.ends_with(".md")
    };
    let pages = tree::files().iter().filter(|file| is_manual(&file.path));
    let counts: BTreeMap<_, _> = pages.map(|page| (&page.path, hand_kept_words(&page.text))).collect();
    let total: usize = counts.values().sum();
    assert!(total <= 75_000, "the manual has {total} words: {counts:#?}");
}

#[test]
fn generated_words_are_not_counted() {
    assert_eq!(hand_kept_words("<!-- Generated from x. -->\n# One two"), 0);
    let part = "<!-- x writes from here -->\nthree four\n<!-- to here -->";
    assert_eq!(hand_kept_words(&format!("one\n{part}\ntwo\n{part}")), 2);
}

/// The lines of a page that aren't in a block of code.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// The anchors of a page: its `id` attributes, and its headings as GitHub names them.
fn anchors(page: &str) -> Vec<String> {
    let id = regex(r#" id="([^"]+)""#);
    let mut anchors: Vec<_> = id.captures_iter(page).map(|found| found[1].to_owned()).collect();
    let mut seen = BTreeMap::<String, usize>::new();
    for heading in prose(page).filter(|line| line.starts_with('#')) {
        let kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        let name: String = heading.trim_start_matches('#').trim().chars().filter(kept).collect();
        let name = name.to_lowercase().replace(' ', "-");
        let earlier = seen.entry(name.clone()).or_default();
        anchors.push(if *earlier == 0 { name } else { format!("{name}-{earlier}") });
        *earlier += 1;
    }
    anchors
}

/// The path, from the root of the repository, to which a relative link of a page leads.
fn resolve(page: &str, link: &str) -> String {
    if link.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

fn broken_links(files: &[TextFile]) -> Vec<String> {
    let pages = || files.iter().filter(|file| file.path.ends_with(".md"));
    let anchors: BTreeMap<_, _> = pages().map(|page| (page.path.as_str(), anchors(&page.text))).collect();
    let link = regex(r"\]\(([^):\s]+)\)");
    let mut broken = Vec::new();
    for page in pages() {
        for found in prose(&page.text).flat_map(|line| link.captures_iter(line)) {
            let (path, anchor) = found[1].split_once('#').unwrap_or((&found[1], ""));
            let path = resolve(&page.path, path);
            let exists = match anchors.get(path.as_str()) {
                Some(anchors) => anchor.is_empty() || anchors.iter().any(|it| it == anchor),
                None => tree::root().join(&path).exists(),
            };
            if !exists {
                broken.push(format!("{}: {}", page.path, &found[1]));
            }
        }
    }
    broken
}

#[test]
fn relative_links_and_their_anchors_exist() {
    assert_none(broken_links(tree::files()));
}

#[test]
fn a_broken_link_is_found() {
    let files = [
        TextFile::in_memory(
            "x/a.md",
            "# It's `one`\n[a](#its-one) [b](../b.md#two-1) [c](../b.md#code) [d](no.md)",
        ),
        TextFile::in_memory("b.md", "# Two\n## Two\n```sh\n# code\n```\n[e](https://example.org)"),
    ];
    assert_eq!(broken_links(&files), ["x/a.md: ../b.md#code", "x/a.md: no.md"]);
}

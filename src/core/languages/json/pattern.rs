//! Regular expressions. Schemas use those of JavaScript or Java, which can do more than the `regex` crate.

use regex::bytes::{Regex, RegexBuilder};
use ringlog_base::SortedMap;

/// Finds the mistakes that are mistakes in every dialect.
pub(super) fn flaw(pattern: &str) -> Option<&'static str> {
    let mut bytes = pattern.bytes();
    let mut depth = 0;
    let mut is_in_class = false;
    let mut previous = b'|';
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if bytes.next().is_none() => return Some("ends with a backslash"),
            b']' => is_in_class = false,
            _ if is_in_class => {}
            b'[' => is_in_class = true,
            b'(' => depth += 1,
            b')' if depth == 0 => return Some("closes a group that isn't open"),
            b')' => depth -= 1,
            b'*' | b'+' | b'?' if previous == b'|' || (previous == b'(' && byte != b'?') => {
                return Some("has nothing to repeat");
            }
            _ => {}
        }
        previous = byte;
    }
    (is_in_class || depth > 0).then_some("lacks a closing bracket")
}

/// Tries patterns on the names of properties, for a bounded time.
#[derive(Default)]
pub(super) struct Matcher<'a> {
    compiled: SortedMap<&'a str, Option<Regex>>,
    /// In visits of an automaton's state, at worst.
    work: usize,
}

const WORK_MAX: usize = 20_000_000;
const COMPILE_WORK: usize = 50_000;
const STATES_MAX: usize = 1000;

impl<'a> Matcher<'a> {
    /// `None` if that can't be told.
    pub(super) fn matches(&mut self, pattern: &'a str, name: &str) -> Option<bool> {
        if self.work > WORK_MAX || pattern.len() > STATES_MAX {
            return None;
        }
        let regex = self.compiled.entry(pattern).or_insert_with(|| {
            self.work += COMPILE_WORK;
            RegexBuilder::new(pattern).unicode(false).size_limit(32 * STATES_MAX).build().ok()
        });
        self.work += name.len() * if pattern.contains('{') { STATES_MAX } else { pattern.len() };
        if self.work > WORK_MAX {
            return None;
        }
        Some(regex.as_ref()?.is_match(name.as_bytes()))
    }
}

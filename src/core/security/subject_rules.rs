//! How the subject of a client's certificate becomes a user name: `ssl.principal.mapping.rules`, as Apache Kafka's
//! `SslPrincipalMapper` reads it. The rules are `DEFAULT`, for the whole subject, and `RULE:pattern/replacement/`, with
//! `L` or `U` at the end for lower or upper case. The first whose pattern matches the whole subject counts.
//!
//! The patterns are those of the crate `regex`. They mean the same as Java's, but there are no backreferences and no
//! lookaround in them.

use super::Principal;
use super::subject::subject;
use regex::Regex;

#[derive(Clone, Debug)]
pub struct SubjectRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace {
        /// Matches the whole subject, to decide whether the rule applies.
        whole: Regex,
        pattern: Regex,
        replacement: Vec<Part>,
        case: Case,
    },
}

/// A part of a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// What this group of the pattern has matched.
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

impl SubjectRules {
    /// Parses the value of `ssl.principal.mapping.rules`.
    ///
    /// # Errors
    /// A message for the operator that says which rule is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (mut rules, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            let (rule, after) = match (rest.strip_prefix("DEFAULT"), rest.strip_prefix("RULE:")) {
                (Some(after), _) => (Some(Rule::Default), after),
                (_, Some(rule)) => read_rule(rule).map(|(rule, after)| (Some(rule), after))?,
                // An empty rule between two commas is skipped.
                (None, None) => (None, rest),
            };
            rules.extend(rule);
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => {
                    return Err(format!(
                        "Expected DEFAULT, RULE:pattern/replacement/[LU] or a comma at {after}"
                    ));
                }
            };
        }
        Ok(SubjectRules(rules))
    }

    /// The principal of a client with this certificate, in DER. `None` if no rule matches its subject.
    #[must_use]
    pub fn principal(&self, certificate: &[u8]) -> Option<Principal> {
        self.user(&subject(certificate)?).map(|name| Principal::user(&name))
    }

    fn user(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| rule.apply(subject))
    }
}

/// Reads `pattern/replacement/[LU]`, and returns what follows it.
fn read_rule(text: &str) -> Result<(Rule, &str), String> {
    let incomplete = || format!("RULE:{text} must have the form RULE:pattern/replacement/[LU]");
    let (pattern, rest) = split_at_slash(text).ok_or_else(incomplete)?;
    let (replacement, rest) = split_at_slash(rest).ok_or_else(incomplete)?;
    let (case, rest) = match rest.as_bytes().first() {
        Some(b'L') => (Case::Lower, &rest[1..]),
        Some(b'U') => (Case::Upper, &rest[1..]),
        _ => (Case::Unchanged, rest),
    };
    let compiled = |text: &str| Regex::new(text).map_err(|error| format!("the pattern {pattern}: {error}"));
    let (found, whole) = (compiled(pattern)?, compiled(&format!(r"\A(?:{pattern})\z"))?);
    let replacement = read_replacement(replacement, found.captures_len() - 1)?;
    Ok((Rule::Replace { whole, pattern: found, replacement, case }, rest))
}

/// Splits at the first slash without a backslash before it.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '/' => return Some((&text[..at], &text[at + 1..])),
            '\\' => drop(chars.next()),
            _ => {}
        }
    }
    None
}

/// Parses a replacement in Java's notation: `$1` refers to a capture group, and a backslash escapes the next character.
/// A reference to a group that the pattern lacks is literal text.
fn read_replacement(text: &str, groups: usize) -> Result<Vec<Part>, String> {
    let (mut parts, mut plain, mut chars) = (Vec::new(), String::new(), text.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '\\' => plain.extend(chars.next()),
            '$' => {
                let first = chars.peek().and_then(|digit| digit.to_digit(10));
                let first =
                    first.ok_or_else(|| format!("the replacement {text}: $ needs the number of a group"))?;
                if first as usize > groups {
                    plain.push('$');
                    continue;
                }
                chars.next();
                let mut group = first as usize;
                // Like Java, take as many digits as still form the number of an existing group.
                while let Some(digit) = chars.peek().and_then(|digit| digit.to_digit(10)) {
                    if group * 10 + digit as usize > groups {
                        break;
                    }
                    group = group * 10 + digit as usize;
                    chars.next();
                }
                parts.push(Part::Text(std::mem::take(&mut plain)));
                parts.push(Part::Group(group));
            }
            other => plain.push(other),
        }
    }
    parts.push(Part::Text(plain));
    Ok(parts)
}

impl Rule {
    fn apply(&self, subject: &str) -> Option<String> {
        let Rule::Replace { whole, pattern, replacement, case } = self else {
            return Some(subject.to_owned());
        };
        let name = whole.is_match(subject).then(|| replace_all(pattern, subject, replacement))?;
        Some(match case {
            Case::Unchanged => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        })
    }
}

/// Replaces all matches, like Java's `String.replaceAll`. Unlike `Regex::replace_all`, this also finds an empty match
/// right after the previous match, so `.*` is replaced twice.
fn replace_all(pattern: &Regex, subject: &str, replacement: &[Part]) -> String {
    let (mut result, mut copied, mut from) = (String::new(), 0, 0);
    while let Some(found) = (from <= subject.len()).then(|| pattern.captures_at(subject, from)).flatten() {
        let all = found.get_match();
        result.push_str(&subject[copied..all.start()]);
        for part in replacement {
            result.push_str(match part {
                Part::Text(text) => text,
                Part::Group(group) => found.get(*group).map_or("", |text| text.as_str()),
            });
        }
        copied = all.end();
        let next_char = subject[copied..].chars().next().map_or(1, char::len_utf8);
        from = if all.is_empty() { copied + next_char } else { copied };
    }
    result.push_str(subject.get(copied..).unwrap_or_default());
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBJECT: &str = "CN=Alice B,OU=x,O=y,C=DE";

    fn user(rules: &str, subject: &str) -> Option<String> {
        SubjectRules::parse(rules).unwrap().user(subject)
    }

    /// The results come from `SslPrincipalMapper` of Apache Kafka 4.2.
    #[test]
    fn rules_map_subjects_as_in_kafka() {
        for (rules, name) in [
            ("DEFAULT", Some(SUBJECT)),
            ("RULE:^CN=(.*?),.*$/$1/", Some("Alice B")),
            ("RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L", Some("alice b@x")),
            ("RULE:^UID=(.*?)$/$1/, RULE:^CN=([^,]*).*$/$1/U, DEFAULT", Some("ALICE B")),
            ("RULE:^UID=(.*?)$/$1/ , DEFAULT", Some(SUBJECT)),
            ("RULE:CN=Alice/$1/", None),
            ("RULE:.*/x/", Some("xx")),
            ("RULE:(.*)/$1@r/", Some("CN=Alice B,OU=x,O=y,C=DE@r@r")),
            ("RULE:^CN=([^,]*),(.*)$/$1\\/$12\\$\\\\$3/", Some("Alice B/Alice B2$\\$3")),
            ("RULE:^CN=([^,]*),(Z)?.*$/<$2$0>/", Some("<CN=Alice B,OU=x,O=y,C=DE>")),
            ("RULE:^.*$/fixed/,,DEFAULT", Some("fixed")),
            ("", None),
        ] {
            assert_eq!(user(rules, SUBJECT).as_deref(), name, "{rules}");
        }
    }

    #[test]
    fn bad_rules_are_refused() {
        for rules in [
            "default",
            "DEFAULTx",
            "RULE:a",
            "RULE:a/b",
            "RULE:a/b/x",
            "RULE:(/b/",
            "RULE:a/$x/",
            "RULE:a/b/LU",
        ] {
            assert!(SubjectRules::parse(rules).is_err(), "{rules}");
        }
    }
}

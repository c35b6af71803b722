//! A finding, and how findings are printed.

use crate::report::pretty_json;
use bytesize::ByteSize;
use ringlog_base::escape::printable;
use serde::{Serialize, Serializer};
use std::fmt::{Display, Write};

/// Maximum number of names that a finding lists. Further names are only counted.
const NAMES_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Error,
    Warning,
    /// A remark that something couldn't be examined; not a problem of the cluster.
    Note,
}

/// A problem of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    /// What is wrong.
    pub(super) problem: String,
    /// The problem's effect on users.
    pub(super) effect: String,
    /// What to do.
    pub(super) advice: String,
}

impl Finding {
    pub(super) fn error(
        problem: impl Into<String>,
        effect: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { level: Level::Error, problem: problem.into(), effect: effect.into(), advice: advice.into() }
    }

    pub(super) fn warning(
        problem: impl Into<String>,
        effect: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { level: Level::Warning, ..Finding::error(problem, effect, advice) }
    }

    pub(super) fn note(
        problem: impl Into<String>,
        effect: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { level: Level::Note, ..Finding::error(problem, effect, advice) }
    }
}

/// All findings about a cluster, the worst first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Serialize for Findings {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map([("findings", &self.0)])
    }
}

impl Findings {
    /// The exit status: 0 without problems, 3 with warnings, 1 with errors.
    pub(super) fn status(&self) -> u8 {
        match self.0.iter().map(|finding| finding.level).min() {
            None | Some(Level::Note) => 0,
            Some(Level::Warning) => 3,
            Some(Level::Error) => 1,
        }
    }

    /// Formats the findings as human-readable text.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        for Finding { level, problem, effect, advice } in &self.0 {
            let level = match level {
                Level::Error => "ERROR",
                Level::Warning => "WARNING",
                Level::Note => "NOTE",
            };
            let _ = writeln!(out, "{level:<9}{}", printable(problem));
            for line in [effect, advice] {
                let _ = writeln!(out, "{:9}{}", "", printable(line));
            }
            out.push('\n');
        }
        let count = |level| self.0.iter().filter(|finding| finding.level == level).count();
        let _ = match (count(Level::Error), count(Level::Warning)) {
            (0, 0) => writeln!(out, "Nothing found."),
            (errors, warnings) => writeln!(out, "Errors: {errors}. Warnings: {warnings}."),
        };
        out
    }

    pub(super) fn json(&self) -> String {
        pretty_json(self)
    }
}

/// Lists the first few names, followed by the number of remaining names.
pub(super) fn names<T: Display>(all: &[T]) -> String {
    let mut text: Vec<String> = all.iter().take(NAMES_MAX).map(ToString::to_string).collect();
    match (all.len().saturating_sub(NAMES_MAX), text.pop()) {
        (0, Some(last)) if text.is_empty() => last,
        (0, Some(last)) => format!("{} and {last}", text.join(", ")),
        (more, last) => {
            text.extend(last);
            format!("{} and {more} more", text.join(", "))
        }
    }
}

/// Formats a size in decimal units.
pub(super) fn size(bytes: i64) -> String {
    ByteSize(bytes.max(0).cast_unsigned()).display().si().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_decides_the_exit_status() {
        let warning = Finding::warning("a", "b", "c");
        let error = Finding::error("a\x1b", "b", "c");
        assert_eq!(Findings(Vec::new()).status(), 0);
        assert_eq!(Findings(vec![warning.clone()]).status(), 3);
        let both = Findings(vec![warning, error]);
        assert_eq!(both.status(), 1);
        assert!(both.text().contains("ERROR    a\\u{1b}\n         b\n         c\n"), "{}", both.text());
        assert!(both.text().ends_with("Errors: 1. Warnings: 1.\n"));
        let note = Findings(vec![Finding::note("a", "b", "c")]);
        assert_eq!(
            (note.status(), note.text().as_str()),
            (0, "NOTE     a\n         b\n         c\n\nNothing found.\n")
        );
    }

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(names(&["a"]), "a");
        assert_eq!(names(&["a", "b", "c"]), "a, b and c");
        assert_eq!(names(&[1, 2, 3, 4, 5, 6, 7]), "1, 2, 3, 4, 5 and 2 more");
        assert_eq!((size(1_500_000), size(25_000_000_000)), ("1.5 MB".to_owned(), "25 GB".to_owned()));
    }
}

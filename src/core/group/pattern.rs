//! Regular expressions that clients send. Compiling and matching may be slow, so both run as jobs on helper threads.

use regex::bytes::{Regex, RegexBuilder};
use ringlog_base::job::{Interrupt, Job, JobStep};
use ringlog_wire::Str;

/// The size limit of a compiled topic pattern, in bytes. It allows a list of topic names as long as the longest string
/// of the Kafka protocol.
pub const TOPIC_PATTERN_BYTES_MAX: usize = 1 << 20;

/// Names and patterns above this size go straight to the helper threads' queue for long jobs, because matching and
/// compiling can't be interrupted.
const SHORT_NAME_BYTES_MAX: usize = 1024;

/// A regular expression that must match a whole name. The worst-case matching time is proportional to the name's length
/// times the pattern's size.
#[derive(Debug)]
pub(crate) struct Pattern(Regex);

impl Pattern {
    /// Compiles a pattern. Returns `None` if the text isn't valid, or needs more than `bytes_max` when compiled.
    ///
    /// As in RE2, which Apache Kafka uses, classes such as `\w` have only ASCII characters. Unicode classes take a
    /// thousand times as long to compile, so the flag `u` is rejected. So is the flag `x`, which could hide `u` behind
    /// spaces. RE2 has neither flag.
    pub(crate) fn compile(text: &str, bytes_max: usize) -> Option<Self> {
        let flags = |group: &str| {
            group.bytes().take_while(|byte| b"imsRUux-".contains(byte)).any(|flag| b"ux".contains(&flag))
        };
        if text.split("(?").skip(1).any(flags) {
            return None;
        }
        let whole = format!("^(?:{text})$");
        RegexBuilder::new(&whole)
            .unicode(false)
            .size_limit(bytes_max)
            .dfa_size_limit(bytes_max)
            .build()
            .ok()
            .map(Pattern)
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }
}

/// A job that compiles a pattern, and matches it with names.
#[derive(Debug)]
pub struct PatternMatch {
    text: Str,
    bytes_max: usize,
    pattern: Option<Pattern>,
    names: Vec<Str>,
    results: Vec<bool>,
}

/// Why a `PatternMatch` has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternError {
    /// The text isn't a regular expression, or is too large when compiled.
    Invalid,
    /// The job has ended before it has matched all names.
    Unfinished,
}

impl PatternMatch {
    /// `bytes_max` limits the compiled pattern. Without names, the job only checks the pattern.
    #[must_use]
    pub fn new(text: Str, bytes_max: usize, names: Vec<Str>) -> Self {
        PatternMatch { text, bytes_max, pattern: None, names, results: Vec::new() }
    }

    /// Whether each name matches.
    ///
    /// # Errors
    /// The job has no result.
    pub fn into_results(self) -> Result<Vec<bool>, PatternError> {
        self.pattern.ok_or(PatternError::Invalid)?;
        if self.results.len() == self.names.len() { Ok(self.results) } else { Err(PatternError::Unfinished) }
    }
}

impl Job for PatternMatch {
    fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep {
        match (&self.pattern, self.names.get(self.results.len())) {
            (None, _) if interrupt.is_some() && self.text.len() > SHORT_NAME_BYTES_MAX => {
                return JobStep::Interrupted;
            }
            (None, _) => self.pattern = Pattern::compile(&self.text, self.bytes_max),
            (_, Some(name)) if interrupt.is_some() && name.len() > SHORT_NAME_BYTES_MAX => {
                return JobStep::Interrupted;
            }
            (Some(pattern), name) => self.results.extend(name.map(|name| pattern.matches(name))),
        }
        let is_done = self.pattern.is_none() || self.results.len() == self.names.len();
        if is_done { JobStep::Done } else { JobStep::More }
    }

    fn grown_bytes(&self) -> usize {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::job::RunningJob;

    fn run(text: &str, names: &[&str]) -> Result<Vec<bool>, PatternError> {
        let job = PatternMatch::new(text.into(), 64 << 10, names.iter().map(|name| (*name).into()).collect());
        RunningJob::new(Box::new(job)).run_here().into_job::<PatternMatch>().into_results()
    }

    #[test]
    fn a_pattern_must_match_the_whole_name() {
        assert_eq!(run("(?i)a.*|ü", &["Aé", "ba", "ü"]), Ok(vec![true, false, true]));
        assert_eq!(run(r"\w{200}", &[&"a".repeat(200), "a"]), Ok(vec![true, false]), "classes are small");
    }

    #[test]
    fn invalid_and_expensive_patterns_are_refused() {
        for text in ["(", r"(?u)\w", "(?iu:a)", "(?x)a", "(a{100}){100}"] {
            assert_eq!(run(text, &[]), Err(PatternError::Invalid), "{text}");
        }
    }
}

//! What a mirror tells the operator.

use crate::coverage::UNLISTED;
use ringlog_admin::Refusal;
use ringlog_base::{ErrorCode, Order, SortedMap};
use ringlog_cluster::{Omission, OmissionCause, OmittedSubject};
use std::fmt::Display;

/// The most findings in one list. A source can have any number of topics and groups.
const FINDINGS_MAX: usize = 1000;

/// The most partitions that one finding names.
const PARTITIONS_MAX: usize = 8;

/// The longest text. It may quote names and messages of the source.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;

const MORE_ERRORS: &str = "more topics, groups or ACLs have errors than can be listed";

pub(crate) const DELETED: &str = "the source has deleted the topic, or hides it from the mirror's user";

/// The omission that stands for those without room in a list.
pub(crate) fn unlisted() -> Omission {
    Omission { subject: OmittedSubject::Unlisted, cause: OmissionCause::Reported(MORE_ERRORS.to_owned()) }
}

fn explain(cause: &OmissionCause) -> &str {
    match cause {
        OmissionCause::PositionsPending => {
            "their positions haven't been copied since the reversal or the upgrade, so they may skip work"
        }
        OmissionCause::Recreated => {
            "the source has a new topic of that name, and this cluster has only the old one"
        }
        OmissionCause::Deleted => DELETED,
        OmissionCause::Reported(text) => text,
    }
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

/// Why a mirror makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whether it lasts until an operator acts, as when the source is no longer the one that was copied.
    pub is_stop: bool,
    pub text: String,
}

impl Problem {
    #[must_use]
    pub fn passing(text: impl Into<String>) -> Self {
        Problem { is_stop: false, text: shortened(text.into()) }
    }

    #[must_use]
    pub fn stop(text: impl Into<String>) -> Self {
        Problem { is_stop: true, text: shortened(text.into()) }
    }

    /// The problem for an error code of the source.
    #[must_use]
    pub fn of_code(code: i16) -> Self {
        Problem::passing(match ErrorCode::from_code(code) {
            Some(ErrorCode::TopicAuthorizationFailed) => {
                "the mirror's user lacks one of Describe, Read and DescribeConfigs on the source's topic"
                    .to_owned()
            }
            Some(known) => format!("the source answers {}", known.name()),
            None => format!("the source answers with error {code}"),
        })
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let text = Problem::of_code(refusal.code).text;
        Problem::passing(format!("{text} ({} for {})", refusal.api, refusal.subject))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// An error keeps something from being copied or promoted. Other findings are for information.
    pub is_error: bool,
    /// Such as `topic orders` or `source`.
    pub subject: String,
    pub text: String,
}

/// A bounded list of findings, in which the partitions of a topic share equal findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Each finding with the partitions that it concerns.
    all: SortedMap<Finding, Vec<i32>>,
    /// The errors that last until an operator acts, by their subjects and texts.
    omissions: SortedMap<(String, String), OmissionCause>,
    /// The number of findings without room in the list, and whether an error is among them.
    unlisted: usize,
    has_unlisted_error: bool,
    has_error: bool,
}

impl Findings {
    pub fn error(&mut self, subject: impl Display, text: impl Into<String>) {
        self.add(Finding { is_error: true, subject: subject.to_string(), text: text.into() }, None);
    }

    /// Adds an error about something that won't be copied until an operator acts.
    pub fn left_out(&mut self, subject: impl Display, text: impl Into<String>) {
        let subject = OmittedSubject::from_name(&shortened(subject.to_string()));
        self.omit(Omission { subject, cause: OmissionCause::Reported(shortened(text.into())) });
    }

    pub fn omit(&mut self, omission: Omission) {
        self.error(&omission.subject, explain(&omission.cause));
        let Omission { subject, cause } = if self.has_unlisted_error { unlisted() } else { omission };
        self.omissions.insert((subject.to_string(), explain(&cause).to_owned()), cause);
    }

    /// Adds an error, which is an omission if the problem won't pass by itself.
    pub fn problem(&mut self, subject: impl Display, Problem { is_stop, text }: Problem) {
        if is_stop { self.left_out(subject, text) } else { self.error(subject, text) }
    }

    pub(crate) fn has_error_about(&self, subject: &str) -> bool {
        let first = Finding { is_error: true, subject: subject.to_owned(), text: String::new() };
        self.all.range(first..).next().is_some_and(|(it, _)| it.subject == subject)
    }

    pub(crate) fn omissions(&self) -> &SortedMap<(String, String), OmissionCause> {
        &self.omissions
    }

    pub fn note(&mut self, subject: impl Display, text: impl Into<String>) {
        self.add(Finding { is_error: false, subject: subject.to_string(), text: text.into() }, None);
    }

    pub fn of_partition(&mut self, is_error: bool, (topic, index): (&str, i32), text: impl Into<String>) {
        self.add(Finding { is_error, subject: format!("topic {topic}"), text: text.into() }, Some(index));
    }

    fn add(&mut self, finding: Finding, partition: Option<i32>) {
        let finding =
            Finding { subject: shortened(finding.subject), text: shortened(finding.text), ..finding };
        self.has_error |= finding.is_error;
        if self.all.len() >= FINDINGS_MAX && !self.all.contains_key(&finding) {
            self.unlisted += 1;
            // Notes sort first, and make room for errors.
            if !finding.is_error || self.all.first_key_value().is_some_and(|(first, _)| first.is_error) {
                self.has_unlisted_error |= finding.is_error;
                return;
            }
            self.all.pop_first();
        }
        self.all.entry(finding).or_default().extend(partition);
    }

    #[must_use]
    pub fn has_error(&self) -> bool {
        self.has_error
    }

    /// The findings, errors first.
    #[must_use]
    pub fn into_list(self) -> Vec<Finding> {
        let mut list = Vec::with_capacity(self.all.len() + 1);
        for (mut finding, partitions) in self.all {
            let named: Vec<String> = partitions.iter().take(PARTITIONS_MAX).map(i32::to_string).collect();
            finding.subject += &match partitions.len() {
                0 => String::new(),
                1 => format!(", partition {}", named[0]),
                2..=PARTITIONS_MAX => format!(", partitions {}", named.join(", ")),
                count => format!(", partitions {} and {} more", named.join(", "), count - PARTITIONS_MAX),
            };
            list.push(finding);
        }
        list.order_by_key(|finding| !finding.is_error);
        if self.unlisted > 0 {
            let is_error = self.has_unlisted_error;
            let text =
                if is_error { MORE_ERRORS.to_owned() } else { format!("{} more notes", self.unlisted) };
            list.push(Finding { is_error, subject: UNLISTED.to_owned(), text });
        }
        list
    }
}

impl Extend<Finding> for Findings {
    fn extend<I: IntoIterator<Item = Finding>>(&mut self, findings: I) {
        findings.into_iter().for_each(|finding| self.add(finding, None));
    }
}

//! Which topics and groups a mirror copies. Compiling and matching the patterns can be slow, so a shard leaves both to a
//! helper thread.

use crate::coverage::{ACLS, GROUP_SETTINGS, GROUPS, Subject};
use regex::bytes::{Regex, RegexBuilder};
use ringlog_admin::topology::TopicView;
use ringlog_cluster::{MirrorRules, is_internal_topic};

/// The size limit of a compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Apache Kafka keeps its metadata and the state of tiered storage under these names, and doesn't mark them as internal.
const UNMARKED: [&str; 2] = ["__cluster_metadata", "__remote_log_metadata"];

#[derive(Clone, Debug)]
pub struct Selection {
    topics: Pattern,
    exclude_topics: Pattern,
    groups: Pattern,
    exclude_groups: Pattern,
    skip_deleted: Pattern,
    has_acls: bool,
}

/// `None` matches no name, not even an empty one.
#[derive(Clone, Debug)]
struct Pattern(Option<Regex>);

impl Pattern {
    fn new(text: &str) -> Result<Self, String> {
        let build = |text: &str| RegexBuilder::new(text).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
        // The text has to be valid by itself, or its parentheses could close the group around it.
        let whole = || build(text).and_then(|_| build(&format!("^(?s:{text})$")));
        let compiled = (!text.is_empty()).then(whole).transpose();
        compiled.map(Pattern).map_err(|_| format!("{text} isn't a regular expression, or is too large."))
    }

    fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_some_and(|regex| regex.is_match(name.as_bytes()))
    }

    /// Estimates whether every name with this prefix matches, by trying two: the prefix alone, and the prefix followed
    /// by all 256 byte values, which is longer than any topic name.
    fn matches_all_from(&self, prefix: &str) -> bool {
        let any: Vec<u8> = prefix.bytes().chain(0..=u8::MAX).collect();
        self.matches(prefix) && self.0.as_ref().is_some_and(|regex| regex.is_match(&any))
    }
}

impl Selection {
    /// Compiles the patterns.
    ///
    /// # Errors
    /// A message for the administrator.
    pub fn new(rules: &MirrorRules) -> Result<Self, String> {
        Ok(Selection {
            topics: Pattern::new(&rules.topics)?,
            exclude_topics: Pattern::new(&rules.exclude_topics)?,
            groups: Pattern::new(&rules.groups)?,
            exclude_groups: Pattern::new(&rules.exclude_groups)?,
            skip_deleted: Pattern::new(&rules.skip_deleted)?,
            has_acls: rules.copies_acls,
        })
    }

    /// The state of coordinators is never copied: it names the source's brokers, members and transactions.
    #[must_use]
    pub fn has_topic(&self, name: &str, topic: &TopicView) -> bool {
        !topic.is_internal && self.has_topic_name(name)
    }

    #[must_use]
    pub fn has_topic_name(&self, name: &str) -> bool {
        let is_internal = is_internal_topic(name) || UNMARKED.contains(&name);
        !is_internal && self.topics.matches(name) && !self.exclude_topics.matches(name)
    }

    #[must_use]
    pub fn has_group(&self, name: &str) -> bool {
        self.groups.matches(name) && !self.exclude_groups.matches(name)
    }

    /// Whether every topic with this prefix is selected. False if there is an exclusion, because it could match one of
    /// them.
    #[must_use]
    pub fn has_all_topics_from(&self, prefix: &str) -> bool {
        self.exclude_topics.0.is_none() && self.topics.matches_all_from(prefix)
    }

    #[must_use]
    pub fn has_all_groups_from(&self, prefix: &str) -> bool {
        self.exclude_groups.0.is_none() && self.groups.matches_all_from(prefix)
    }

    /// Whether the subject of a finding is selected.
    #[must_use]
    pub fn has_subject(&self, subject: &str) -> bool {
        match (Subject::of(subject), subject) {
            (Subject::Topic(name), _) => self.has_topic_name(name),
            (Subject::Group(name), _) => self.has_group(name),
            (Subject::Acl, _) | (_, ACLS) => self.has_acls,
            (_, GROUPS | GROUP_SETTINGS) => self.groups.0.is_some(),
            _ => true,
        }
    }

    #[must_use]
    pub fn skips_deleted(&self, topic: &str) -> bool {
        self.skip_deleted.matches(topic)
    }
}

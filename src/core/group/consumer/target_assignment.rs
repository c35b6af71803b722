//! Computes the target assignment from the members' subscriptions and the cluster's topics.

use super::assign::{ASSIGNORS, AssignorInput, assign};
use super::{ConsumerGroup, HeartbeatError, Topics};
use crate::call::ClientIdentity;
use crate::coordinator::StepContext;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use regex::{Regex, RegexBuilder};
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most memory that one compiled regular expression may take, in bytes.
const REGEX_BYTES_MAX: usize = 1 << 20;

/// The prefix of Kafka's internal topics. Regular expressions never match them.
const INTERNAL: &str = "__";

/// The cluster's topics as the group last saw them. They aren't stored, so they are ignored when groups are compared
/// for equality.
#[derive(Clone, Debug, Default)]
pub(super) struct SeenTopics(Option<Topics>);

impl SeenTopics {
    fn is(&self, topics: &Topics) -> bool {
        self.0.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, topics))
    }
}

impl PartialEq for SeenTopics {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SeenTopics {}

/// Compiles a regular expression that must match the whole topic name. Matching takes time linear in the name's length.
fn compile(regex: &str) -> Result<Regex, HeartbeatError> {
    let whole = format!("^(?:{regex})$");
    let compiled = RegexBuilder::new(&whole).size_limit(REGEX_BYTES_MAX).build();
    compiled.map_err(|_| {
        (ErrorCode::InvalidRegularExpression, "SubscribedTopicRegex is not a valid regular expression.")
    })
}

impl ConsumerGroup {
    /// Checks a regular expression unless the group already uses it.
    pub(super) fn check_regex(&self, regex: Option<&Str>) -> Result<(), HeartbeatError> {
        match regex {
            Some(regex) if !self.matches.contains_key(regex) => compile(regex).map(drop),
            _ => Ok(()),
        }
    }

    /// Whether the group has already taken these topics into account.
    pub(super) fn has_seen(&self, topics: &Topics) -> bool {
        self.seen_topics.is(topics)
    }

    /// Matches the subscriptions with the cluster's topics, and increases the group epoch if anything has changed.
    pub(super) fn refresh_subscriptions(
        &mut self,
        subscribes: bool,
        client: &ClientIdentity,
        context: &mut StepContext<'_>,
    ) {
        let seen = self.has_seen(context.topics);
        // New topics and partitions enlarge the assignments. Without memory, the members keep what they have.
        if !subscribes && (seen || !context.ledger.has_room(&self.id, 1)) {
            return;
        }
        self.forget_unused_regexes(context);
        self.match_topics(seen, client, context);
        let hash = self.hash_subscribed_topics(context.topics);
        if subscribes || hash != self.metadata_hash {
            if !subscribes {
                context.out.causes.push(RebalanceCause::without_member(RebalanceReason::TopicsChanged));
            }
            self.metadata_hash = hash;
            self.bump_epoch(context);
        }
        self.seen_topics = SeenTopics(Some(context.topics.clone()));
    }

    pub(super) fn bump_epoch(&mut self, context: &mut StepContext<'_>) {
        self.epoch += 1;
        context.out.records.push(self.epoch_record());
    }

    /// Finds the topics that match each regular expression: only for new expressions, or for all expressions if the
    /// cluster's topics have changed. As in Apache Kafka, the permissions of the client that triggers the matching
    /// apply to the whole group.
    fn match_topics(&mut self, only_new: bool, client: &ClientIdentity, context: &mut StepContext<'_>) {
        let used: BTreeSet<Str> = self.members.values().filter_map(|member| member.regex.clone()).collect();
        for regex in used {
            if only_new && self.matches.contains_key(&regex) {
                continue;
            }
            // An expression that was replayed from the log may come from a version that accepted other syntax. If it
            // doesn't compile, it matches no topics.
            let compiled = compile(&regex).ok();
            let is_meant = |name: &str| {
                !name.starts_with(INTERNAL)
                    && compiled.as_ref().is_some_and(|regex| regex.is_match(name))
                    && context
                        .settings
                        .topic_access
                        .as_ref()
                        .is_none_or(|access| access.may_describe(client, name))
            };
            let found: BTreeSet<Str> = context.topics.keys().filter(|name| is_meant(name)).cloned().collect();
            if self.matches.get(&regex) != Some(&found) {
                context.out.records.push(self.regex_record(&regex, &found, context.now.wall_ms));
                self.matches.insert(regex, found);
            }
        }
    }

    /// Removes regular expressions that no member uses.
    pub(super) fn forget_unused_regexes(&mut self, context: &mut StepContext<'_>) {
        let members = &self.members;
        let is_used = |regex: &Str| members.values().any(|member| member.regex.as_ref() == Some(regex));
        let unused: Vec<Str> = self.matches.keys().filter(|regex| !is_used(regex)).cloned().collect();
        for regex in unused {
            self.matches.remove(&regex);
            context.out.records.push(self.regex_tombstone(&regex));
        }
    }

    /// Computes new target assignments if the group epoch has increased since the last time.
    pub(super) fn update_target_assignment(&mut self, context: &mut StepContext<'_>) {
        if self.epoch <= self.assignment_epoch {
            return;
        }
        let mut partitions = BTreeMap::new();
        let mut inputs = Vec::with_capacity(self.members.len());
        for member in self.members.values() {
            let topics = self.topics_of(member).filter_map(|name| context.topics.get(name)).copied();
            let mut read = BTreeSet::new();
            for (id, count) in topics {
                read.insert(id);
                partitions.insert(id, count);
            }
            inputs.push(AssignorInput {
                name: (member.instance.is_none(), member.instance.as_ref().unwrap_or(&member.id).as_str()),
                topics: read,
                previous: self.targets.get(&member.id),
            });
        }
        let assignments = assign(self.assignor(), &inputs, &partitions);
        let ids: Vec<Str> = self.members.keys().cloned().collect();
        for (id, assignment) in ids.into_iter().zip(assignments) {
            if self.targets.get(&id) != Some(&assignment) {
                context.out.records.push(self.target_record(&id, &assignment));
                self.targets.insert(id, assignment);
            }
        }
        self.assignment_epoch = self.epoch;
        self.record_assignment_time(context);
    }

    /// The assignor that most members prefer.
    pub(super) fn assignor(&self) -> &'static str {
        let votes = |name: &&str| {
            self.members.values().filter(|member| member.assignor.as_deref() == Some(*name)).count()
        };
        let mut best = ASSIGNORS[0];
        for name in ASSIGNORS {
            if votes(&name) > votes(&best) {
                best = name;
            }
        }
        best
    }

    /// A hash of all subscribed topics: names, IDs and partition counts. It is FNV-1a and must never change, because
    /// it is stored in the log.
    pub(super) fn hash_subscribed_topics(&self, topics: &Topics) -> i64 {
        let read: BTreeSet<&Str> = self.members.values().flat_map(|member| self.topics_of(member)).collect();
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        let mut add = |bytes: &[u8]| {
            for byte in bytes {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
            }
        };
        for name in read {
            if let Some((id, count)) = topics.get(name) {
                add(name.as_bytes());
                add(&id.0);
                add(&count.to_be_bytes());
            }
        }
        hash.cast_signed()
    }
}

//! Resolves the members' subscriptions to topics: by name, and by the matches of their regular expressions.

use super::jobs::Matching;
use super::members::{ConsumerMember, Members};
use super::records::{self, Key};
use super::{HeartbeatError, SeenTopics, Topics};
use crate::call::ClientIdentity;
use crate::coordinator::StepContext;
use crate::job::{GroupJob, PendingJob, Work};
use ringlog_base::limits::GROUP_REGEXES_MAX;
use ringlog_base::{ErrorCode, Order, SortedMap, SortedSet};
use ringlog_wire::Str;

/// Every change of the matches writes its record, except while the log is replayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Regexes {
    group: Str,
    /// Topics that match each regular expression.
    matches: SortedMap<Str, SortedSet<Str>>,
    /// The cluster's topics with which all regular expressions were last matched.
    matched_topics: SeenTopics,
    job: PendingJob,
}

impl Regexes {
    pub(super) fn new(group: Str) -> Self {
        Regexes { group, ..Regexes::default() }
    }

    pub(super) fn matches(&self) -> &SortedMap<Str, SortedSet<Str>> {
        &self.matches
    }

    pub(super) fn shrink_if_empty(&mut self) {
        if self.matches.is_empty() {
            (self.matches, self.matched_topics) = Default::default();
        }
    }

    pub(super) fn has_job(&self) -> bool {
        self.job.exists()
    }

    /// Whether a member subscribes to a topic, by name or by regular expression.
    pub(super) fn subscribes(&self, member: &ConsumerMember, topic: &str) -> bool {
        let matched = member.regex.as_ref().and_then(|regex| self.matches.get(regex));
        member.names.contains(topic) || matched.is_some_and(|names| names.contains(topic))
    }

    /// Checks that the group has room for the regular expression of a member. The syntax was checked before.
    pub(super) fn check(&self, members: &Members, member: &ConsumerMember) -> Result<(), HeartbeatError> {
        let Some(regex) = member.regex.as_ref().filter(|regex| !self.matches.contains_key(*regex)) else {
            return Ok(());
        };
        let others = members.iter().filter(|other| other.id != member.id);
        let used: SortedSet<&Str> = others.filter_map(|other| other.regex.as_ref()).collect();
        if used.len() >= GROUP_REGEXES_MAX && !used.contains(regex) {
            let why = "The members of the group have too many different values of SubscribedTopicRegex.";
            return Err((ErrorCode::InvalidRegularExpression, why));
        }
        Ok(())
    }

    /// Whether the regular expressions have to be matched against these topics, and no job is doing that yet.
    pub(super) fn needs_matching(&self, topics: &Topics) -> bool {
        !self.job.exists() && !self.matched_topics.is(topics)
    }

    /// Removes regular expressions that no member uses, and notes whether a new one has to be matched.
    pub(super) fn update(&mut self, members: &Members, context: &mut StepContext<'_>) {
        let used = members.regexes();
        let unused = self.matches.extract_if(.., |regex, _| !used.contains(regex));
        context.out.records.extend(unused.map(|(regex, _)| Key::Regex(regex).tombstone(&self.group)));
        if self.matches.len() < used.len() {
            self.matched_topics = SeenTopics::default();
        }
    }

    /// Requests the background job that matches the regular expressions, if an expression is new or the cluster's
    /// topics have changed. As in Apache Kafka, the permissions of the client that triggers the job apply to the whole
    /// group.
    pub(super) fn order_job(
        &mut self,
        members: &Members,
        client: &ClientIdentity,
        context: &mut StepContext<'_>,
    ) {
        if !self.needs_matching(context.topics) || !context.ledger.has_room(&self.group, 1) {
            return;
        }
        let regexes: Vec<Str> = members.regexes().into_iter().cloned().collect();
        if regexes.is_empty() {
            self.matched_topics = SeenTopics(Some(context.topics.clone()));
            return;
        }
        let work = Work::Matching(Matching::new(regexes, context.topics, client));
        context.out.jobs.push(self.job.begin(&self.group, work));
    }

    /// Stores the matches that the group's pending job has found. Returns whether a subscription has changed by them,
    /// or `None` if the result is dropped.
    pub(super) fn finish_job(
        &mut self,
        job: GroupJob,
        members: &Members,
        context: &mut StepContext<'_>,
    ) -> Option<bool> {
        let Work::Matching(Matching { topics, client, left, results, .. }) = self.job.end(job)? else {
            return None;
        };
        // Drop the matched topics if the group has no memory for them. A later heartbeat requests the job again.
        if !context.ledger.has_room(&self.group, 1) {
            return None;
        }
        let (used, mut is_changed) = (members.regexes(), false);
        // An expression that the job didn't get to keeps its previous matches, and is retried when the topics change.
        let unfinished = left.into_iter().filter(|regex| !self.matches.contains_key(regex));
        let unfinished: Vec<_> = unfinished.map(|regex| (regex, SortedSet::new())).collect();
        let mut visible = SortedMap::new();
        for (regex, mut found) in
            results.into_iter().chain(unfinished).filter(|(regex, _)| used.contains(regex))
        {
            if let Some(access) = &context.settings.topic_access {
                found.retain(|name| {
                    *visible.entry(name.clone()).or_insert_with(|| access.may_describe(&client, name))
                });
            }
            if self.matches.get(&regex) != Some(&found) {
                context.out.records.push(records::regex(&self.group, &regex, &found, context.now.wall_ms));
                is_changed |= !found.is_empty() || self.matches.contains_key(&regex);
                self.matches.insert(regex, found);
            }
        }
        if used.iter().all(|regex| self.matches.contains_key(*regex)) {
            self.matched_topics = SeenTopics(Some(topics));
        }
        Some(is_changed)
    }

    /// Applies the record of a regular expression. `None` is a tombstone.
    pub(super) fn replay(&mut self, regex: &Str, topics: Option<Vec<Str>>) {
        match topics {
            Some(topics) => self.matches.insert(regex.detached(), topics.iter().map(Str::detached).collect()),
            None => self.matches.remove(regex),
        };
    }

    /// A hash of all subscribed topics: names, IDs and partition counts. It is FNV-1a and must never change, because
    /// it is stored in the log.
    pub(super) fn hash_subscribed_topics(&self, members: &Members, topics: &Topics) -> i64 {
        // Neighbouring members usually have the same subscription, so `dedup` removes most of the work.
        let mut named: Vec<&SortedSet<Str>> = members.iter().map(|member| &*member.names).collect();
        named.dedup();
        let matched = members.regexes().into_iter().filter_map(|regex| self.matches.get(regex));
        let mut read: Vec<&Str> = named.into_iter().chain(matched).flatten().collect();
        read.order();
        read.dedup();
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

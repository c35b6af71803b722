//! Computes the target assignment from the members' subscriptions and the cluster's topics.

use super::assign::ASSIGNORS;
use super::jobs::{Assigning, GroupJob, Matching, Work};
use super::{ConsumerGroup, ConsumerMember, HeartbeatError, Topics};
use crate::call::ClientIdentity;
use crate::coordinator::StepContext;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use ringlog_base::ErrorCode;
use ringlog_base::limits::GROUP_REGEXES_MAX;
use ringlog_wire::Str;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most work, in map lookups (about 2 ms), that the shard spends on an assignment. Larger assignments are computed
/// by a background job.
const SHARD_LOOKUPS_MAX: usize = 20_000;

pub(super) const HASH_OF_NO_TOPICS: i64 = 0xcbf2_9ce4_8422_2325_u64.cast_signed();

/// The cluster's topics as the group last saw them. They aren't stored, so they are ignored when groups are compared
/// for equality.
#[derive(Clone, Debug, Default)]
pub(super) struct SeenTopics(Option<Topics>);

impl SeenTopics {
    fn is_same(&self, other: &SeenTopics) -> bool {
        other.0.as_ref().is_some_and(|topics| self.is(topics))
    }

    /// Whether the group has already taken these topics into account.
    pub(super) fn is(&self, topics: &Topics) -> bool {
        self.0.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, topics))
    }
}

impl PartialEq for SeenTopics {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SeenTopics {}

fn used_regexes(members: &BTreeMap<Str, ConsumerMember>) -> BTreeSet<Str> {
    let used: BTreeSet<&Str> = members.values().filter_map(|member| member.regex.as_ref()).collect();
    used.into_iter().cloned().collect()
}

/// The assignor that most members prefer.
pub(super) fn preferred_assignor(members: &BTreeMap<Str, ConsumerMember>) -> &'static str {
    let votes =
        |name: &&str| members.values().filter(|member| member.assignor.as_deref() == Some(*name)).count();
    let mut best = ASSIGNORS[0];
    for name in ASSIGNORS {
        if votes(&name) > votes(&best) {
            best = name;
        }
    }
    best
}

impl ConsumerGroup {
    /// Checks that the group has room for the regular expression of a member. The syntax was checked before.
    pub(super) fn check_regex(&self, member: &ConsumerMember) -> Result<(), HeartbeatError> {
        let Some(regex) = member.regex.as_ref().filter(|regex| !self.matches.contains_key(*regex)) else {
            return Ok(());
        };
        let others = self.members.values().filter(|other| other.id != member.id);
        let used: BTreeSet<&Str> = others.filter_map(|other| other.regex.as_ref()).collect();
        if used.len() >= GROUP_REGEXES_MAX && !used.contains(regex) {
            let why = "The members of the group have too many different values of SubscribedTopicRegex.";
            return Err((ErrorCode::InvalidRegularExpression, why));
        }
        Ok(())
    }

    /// Whether the regular expressions have to be matched against the topics again, and no job is doing that yet.
    pub(super) fn needs_matching(&self) -> bool {
        !self.matching.exists() && !self.matched_topics.is_same(&self.seen_topics)
    }

    /// Compares the subscriptions with the cluster's topics, and increases the group epoch if those have changed.
    /// `subscribes` says that a member has changed, and `needs_epoch` that this affects the assignment.
    pub(super) fn refresh_subscriptions(
        &mut self,
        subscribes: bool,
        needs_epoch: bool,
        context: &mut StepContext<'_>,
    ) {
        // New topics and partitions enlarge the assignments, so ignore them while the group has no memory to grow.
        if !subscribes && (self.seen_topics.is(context.topics) || !context.ledger.has_room(&self.id, 1)) {
            return;
        }
        self.forget_unused_regexes(context);
        if used_regexes(&self.members).iter().any(|regex| !self.matches.contains_key(regex)) {
            self.matched_topics = SeenTopics::default();
        }
        let hash = self.hash_subscribed_topics(context.topics);
        if needs_epoch || hash != self.metadata_hash {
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

    /// Requests the background job that matches the regular expressions, if an expression is new or the cluster's
    /// topics have changed. As in Apache Kafka, the permissions of the client that triggers the job apply to the whole
    /// group.
    pub(super) fn order_matching(&mut self, client: &ClientIdentity, context: &mut StepContext<'_>) {
        if !self.needs_matching()
            || !self.seen_topics.is(context.topics)
            || !context.ledger.has_room(&self.id, 1)
        {
            return;
        }
        let regexes: Vec<Str> = used_regexes(&self.members).into_iter().collect();
        if regexes.is_empty() {
            self.matched_topics = self.seen_topics.clone();
            return;
        }
        let work = Work::Matching(Matching::new(regexes, context.topics, client));
        context.out.jobs.push(self.matching.begin(&self.id, work));
    }

    /// Applies the result of a background job, unless the job belongs to an earlier group with the same ID.
    pub(crate) fn finish_job(&mut self, job: GroupJob, context: &mut StepContext<'_>) {
        if !self.matching.end(&job) && !self.assigning.end(&job) {
            return;
        }
        // Drop the matched topics if the group has no memory for them. A later heartbeat requests the job again.
        if matches!(job.work, Work::Matching(_)) && !context.ledger.has_room(&self.id, 1) {
            return;
        }
        match job.work {
            Work::Matching(matching) => {
                self.take_matches(matching, context);
                self.update_target_assignment(context);
            }
            Work::Assigning(assigning) => self.take_targets(assigning, context),
        }
    }

    fn take_matches(&mut self, matching: Matching, context: &mut StepContext<'_>) {
        let Matching { topics, client, left, results, .. } = matching;
        let (used, mut is_changed) = (used_regexes(&self.members), false);
        // An expression that the job didn't get to keeps its previous matches, and is retried when the topics change.
        let unfinished = left.into_iter().filter(|regex| !self.matches.contains_key(regex));
        let unfinished: Vec<_> = unfinished.map(|regex| (regex, BTreeSet::new())).collect();
        let mut visible = BTreeMap::new();
        for (regex, mut found) in
            results.into_iter().chain(unfinished).filter(|(regex, _)| used.contains(regex))
        {
            if let Some(access) = &context.settings.topic_access {
                found.retain(|name| {
                    *visible.entry(name.clone()).or_insert_with(|| access.may_describe(&client, name))
                });
            }
            if self.matches.get(&regex) != Some(&found) {
                context.out.records.push(self.regex_record(&regex, &found, context.now.wall_ms));
                is_changed |= !found.is_empty() || self.matches.contains_key(&regex);
                self.matches.insert(regex, found);
            }
        }
        if used.iter().all(|regex| self.matches.contains_key(regex)) {
            self.matched_topics = SeenTopics(Some(topics));
        }
        if is_changed {
            context.out.causes.push(RebalanceCause::without_member(RebalanceReason::TopicsChanged));
            self.metadata_hash = self.hash_subscribed_topics(context.topics);
            self.bump_epoch(context);
        }
    }

    /// Removes regular expressions that no member uses.
    pub(super) fn forget_unused_regexes(&mut self, context: &mut StepContext<'_>) {
        let used = used_regexes(&self.members);
        let unused: Vec<Str> = self.matches.keys().filter(|regex| !used.contains(*regex)).cloned().collect();
        for regex in unused {
            self.matches.remove(&regex);
            context.out.records.push(self.regex_tombstone(&regex));
        }
    }

    /// Computes new target assignments if the group epoch has increased, or requests a background job to do so. All
    /// changes that happen while a job runs are covered by the next job.
    pub(super) fn update_target_assignment(&mut self, context: &mut StepContext<'_>) {
        if self.epoch <= self.assignment_epoch || self.assigning.exists() {
            return;
        }
        let (mut assigning, mut left) = (Assigning::new(self, context.topics), SHARD_LOOKUPS_MAX);
        assigning.run(&mut |lookups| left.checked_sub(lookups).map(|rest| left = rest));
        if assigning.targets.is_some() {
            self.take_targets(assigning, context);
        } else {
            context.out.jobs.push(self.assigning.begin(&self.id, Work::Assigning(assigning)));
        }
    }

    /// Stores the computed target assignments. Members that joined during the computation wait for the next assignment.
    fn take_targets(&mut self, assigning: Assigning, context: &mut StepContext<'_>) {
        let Assigning { epoch, members, targets: Some(targets), .. } = assigning else { return };
        // The group has been empty since the job began.
        if self.members.is_empty() || epoch <= self.assignment_epoch {
            return;
        }
        for (member, mut target) in members.into_iter().zip(targets) {
            // A static member may have come back with another ID, which doesn't increase the group epoch.
            let id = member
                .instance
                .and_then(|instance| self.instances.get(&instance).cloned())
                .unwrap_or(member.id);
            let Some(current) = self.members.get(&id) else { continue };
            if epoch != self.epoch {
                // The member may have unsubscribed from topics during the job.
                let matched = current.regex.as_ref().and_then(|regex| self.matches.get(regex));
                let reads =
                    |name: &Str| current.names.contains(name) || matched.is_some_and(|it| it.contains(name));
                target.retain(|topic, _| context.topics.name(*topic).is_some_and(reads));
            }
            if self.targets.get(&id) != Some(&target) {
                context.out.records.push(self.target_record(&id, &target));
                self.targets.insert(id, target);
            }
        }
        self.assignment_epoch = epoch;
        self.record_assignment_time(context);
    }

    /// A hash of all subscribed topics: names, IDs and partition counts. It is FNV-1a and must never change, because
    /// it is stored in the log.
    pub(super) fn hash_subscribed_topics(&self, topics: &Topics) -> i64 {
        // Neighbouring members usually have the same subscription, so `dedup` removes most of the work.
        let mut named: Vec<&BTreeSet<Str>> = self.members.values().map(|member| &*member.names).collect();
        named.dedup();
        let used = used_regexes(&self.members);
        let matched = used.iter().filter_map(|regex| self.matches.get(regex));
        let mut read: Vec<&Str> = named.into_iter().chain(matched).flatten().collect();
        read.sort();
        read.dedup();
        let mut hash = HASH_OF_NO_TOPICS.cast_unsigned();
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

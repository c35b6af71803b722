//! Computes the target assignment from the members' subscriptions and the cluster's topics.

use super::assign::ASSIGNORS;
use super::jobs::Assigning;
use super::members::Members;
use super::regexes::Regexes;
use super::{MemberAssignment, partitions_bytes, records};
use crate::coordinator::StepContext;
use crate::job::{GroupJob, PendingJob, Work};
use ringlog_base::SortedMap;
use ringlog_wire::Str;

/// The most work, in map lookups (about 2 ms), that the shard spends on an assignment. Larger assignments are computed
/// by a background job.
const SHARD_LOOKUPS_MAX: usize = 20_000;

/// The assignor that most members prefer.
pub(super) fn preferred_assignor(members: &Members) -> &'static str {
    let votes =
        |name: &&str| members.iter().filter(|member| member.assignor.as_deref() == Some(*name)).count();
    let mut best = ASSIGNORS[0];
    for name in ASSIGNORS {
        if votes(&name) > votes(&best) {
            best = name;
        }
    }
    best
}

/// Every change writes its record, except while the log is replayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TargetAssignment {
    group: Str,
    /// The group epoch for which the target assignment was last computed.
    epoch: i32,
    /// Wall clock time when the target assignment was last computed. In a group without members: when the last member
    /// left.
    timestamp_ms: i64,
    by_member: SortedMap<Str, MemberAssignment>,
    job: PendingJob,
}

impl TargetAssignment {
    /// Each member's target is what it owns.
    pub(super) fn new(group: Str, epoch: i32, members: &Members) -> Self {
        let by_member = members.iter().map(|member| (member.id.clone(), member.current.held())).collect();
        TargetAssignment { group, epoch, by_member, ..TargetAssignment::default() }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(super) fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }

    pub(super) fn shrink_if_empty(&mut self) {
        if self.by_member.is_empty() {
            self.by_member.clear();
        }
    }

    pub(super) fn has_job(&self) -> bool {
        self.job.exists()
    }

    /// A member's target. It is empty until the first assignment that includes the member.
    pub(super) fn of(&self, member: &str) -> &MemberAssignment {
        self.by_member.get(member).unwrap_or(const { &MemberAssignment::new() })
    }

    pub(super) fn bytes(&self) -> usize {
        self.by_member.values().flat_map(SortedMap::values).map(|own| partitions_bytes(own.len())).sum()
    }

    /// Computes new target assignments if the group epoch has increased, or requests a background job to do so. All
    /// changes that happen while a job runs are covered by the next job.
    pub(super) fn update(
        &mut self,
        epoch: i32,
        members: &Members,
        regexes: &Regexes,
        context: &mut StepContext<'_>,
    ) {
        if epoch <= self.epoch || self.job.exists() {
            return;
        }
        let mut assigning = Assigning::new(epoch, members, regexes, &self.by_member, context.topics);
        let mut left = SHARD_LOOKUPS_MAX;
        assigning.run(&mut |lookups| left.checked_sub(lookups).map(|rest| left = rest));
        if assigning.targets.is_some() {
            self.store(assigning, epoch, members, regexes, context);
        } else {
            context.out.jobs.push(self.job.begin(&self.group, Work::Assigning(assigning)));
        }
    }

    pub(super) fn finish_job(
        &mut self,
        job: GroupJob,
        epoch: i32,
        members: &Members,
        regexes: &Regexes,
        context: &mut StepContext<'_>,
    ) {
        if let Some(Work::Assigning(assigning)) = self.job.end(job) {
            self.store(assigning, epoch, members, regexes, context);
        }
    }

    /// Stores the computed target assignments. Members that joined during the computation wait for the next assignment.
    fn store(
        &mut self,
        assigning: Assigning,
        group_epoch: i32,
        members: &Members,
        regexes: &Regexes,
        context: &mut StepContext<'_>,
    ) {
        let Assigning { epoch, members: assigned, targets: Some(targets), .. } = assigning else { return };
        assert!(epoch <= group_epoch, "an assignment isn't ahead of its group");
        // The group has been empty since the job began.
        if members.is_empty() || epoch <= self.epoch {
            return;
        }
        for (member, mut target) in assigned.into_iter().zip(targets) {
            // A static member may have come back with another ID, which doesn't increase the group epoch.
            let Some(member) = members.known(&member.id, member.instance.as_deref()) else { continue };
            if epoch != group_epoch {
                // The member may have unsubscribed from topics during the job.
                target.retain(|id, _| {
                    context.topics.name(*id).is_some_and(|it| regexes.subscribes(member, it))
                });
            }
            if self.by_member.get(&member.id) != Some(&target) {
                self.put(&member.id, target, context);
            }
        }
        self.complete(epoch, context);
    }

    pub(super) fn put(&mut self, member: &Str, target: MemberAssignment, context: &mut StepContext<'_>) {
        context.out.records.push(records::target(&self.group, member, &target));
        self.by_member.insert(member.clone(), target);
    }

    /// Removes the target of a member that is removed. `Members` writes the tombstone, to keep Kafka's order.
    pub(super) fn remove(&mut self, member: &str) -> Option<MemberAssignment> {
        self.by_member.remove(member)
    }

    /// Records that the targets are those of a group epoch.
    pub(super) fn complete(&mut self, epoch: i32, context: &mut StepContext<'_>) {
        (self.epoch, self.timestamp_ms) = (epoch, context.now.wall_ms);
        context.out.records.push(records::target_epoch(&self.group, epoch, self.timestamp_ms));
    }

    /// Applies the record of a member's target. `None` is a tombstone.
    pub(super) fn replay(&mut self, member: &Str, target: Option<MemberAssignment>) {
        match target {
            Some(target) => self.by_member.insert(member.detached(), target),
            None => self.by_member.remove(member),
        };
    }

    /// Applies the record of the assignment epoch and its time. `None` is a tombstone.
    pub(super) fn replay_epoch(&mut self, value: Option<(i32, i64)>) {
        (self.epoch, self.timestamp_ms) = value.unwrap_or((-1, self.timestamp_ms));
    }
}

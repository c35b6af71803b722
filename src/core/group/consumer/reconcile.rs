//! Moves a member from its current assignment to its target assignment.

use super::{ConsumerGroup, ConsumerMember, MemberAssignment, MemberState, OwnedPartitions};
use crate::coordinator::StepContext;
use ringlog_base::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// The partitions that a member reports as owned. `None` means unchanged since its last report.
pub(super) type ReportedPartitions<'a> = Option<&'a MemberAssignment>;

impl ConsumerGroup {
    /// Takes a member one step closer to its target assignment, if possible.
    pub(super) fn reconcile(
        &mut self,
        member: ConsumerMember,
        owned: ReportedPartitions<'_>,
        context: &mut StepContext<'_>,
    ) -> ConsumerMember {
        if member.is_reconciled_to(self.assignment_epoch) {
            return member;
        }
        let after = self.reconciled(&member, owned);
        if after != member {
            context.out.records.push(self.current_record(&after));
            // For a member of the classic protocol the timeout starts with each JoinGroup instead.
            if after.classic.is_none() {
                if after.state == MemberState::Unrevoked {
                    self.start_rebalance_timer(&after, context);
                } else {
                    context.timers.cancel(&self.rebalance_timer(&after.id));
                }
            }
            self.members.insert(after.id.clone(), after.clone());
        }
        after
    }

    fn reconciled(&self, member: &ConsumerMember, owned: ReportedPartitions<'_>) -> ConsumerMember {
        if member.state == MemberState::Unrevoked && still_owns(&member.revoking, owned) {
            return member.clone();
        }
        let (none_wanted, none_held) = (BTreeSet::new(), BTreeMap::new());
        let targets = self.targets.get(&member.id);
        let wanted =
            |topic: &TopicId| targets.and_then(|assignment| assignment.get(topic)).unwrap_or(&none_wanted);
        let (mut keeps, mut revokes, mut gets) =
            (OwnedPartitions::new(), OwnedPartitions::new(), OwnedPartitions::new());
        for (topic, has) in &member.assigned {
            for (partition, since) in has {
                let side = if wanted(topic).contains(partition) { &mut keeps } else { &mut revokes };
                side.entry(*topic).or_default().insert(*partition, *since);
            }
        }
        let (mut unreleased, held) = (false, self.held_by_others(member));
        for (topic, wanted) in targets.into_iter().flatten() {
            let has = member.assigned.get(topic).unwrap_or(&none_held);
            for partition in wanted.iter().filter(|partition| !has.contains_key(partition)) {
                if held.contains(&(*topic, *partition)) {
                    unreleased = true;
                } else {
                    gets.entry(*topic).or_default().insert(*partition, self.assignment_epoch);
                }
            }
        }
        let revokes_first = !revokes.is_empty() && still_owns(&revokes, owned);
        let mut after = member.clone();
        after.previous_epoch = member.epoch;
        if revokes_first {
            (after.state, after.assigned, after.revoking) = (MemberState::Unrevoked, keeps, revokes);
            return after;
        }
        for (topic, partitions) in gets {
            keeps.entry(topic).or_default().extend(partitions);
        }
        after.epoch = self.assignment_epoch;
        after.state = if unreleased { MemberState::Unreleased } else { MemberState::Stable };
        (after.assigned, after.revoking) = (keeps, OwnedPartitions::new());
        after
    }

    /// The partitions of a member's target assignment that other members own. Partitions that this member was revoking
    /// count as already revoked.
    fn held_by_others(&self, member: &ConsumerMember) -> BTreeSet<(TopicId, i32)> {
        let mut held = BTreeSet::new();
        let lacks = |(topic, wanted): (&TopicId, &BTreeSet<i32>)| {
            member.assigned.get(topic).is_none_or(|has| wanted.iter().any(|it| !has.contains_key(it)))
        };
        let Some(target) = self.targets.get(&member.id).filter(|target| target.iter().any(lacks)) else {
            return held;
        };
        let others = self.members.values().filter(|other| other.id != member.id);
        for (topic, owned) in others.flat_map(|other| other.assigned.iter().chain(&other.revoking)) {
            if let Some(wanted) = target.get(topic) {
                held.extend(
                    owned.keys().filter(|it| wanted.contains(it)).map(|partition| (*topic, *partition)),
                );
            }
        }
        held
    }

    /// Whether other members own a partition that a member still lacks.
    pub(super) fn waits_for_others(&self, member: &ConsumerMember) -> bool {
        self.held_by_others(member).into_iter().any(|(topic, partition)| !member.owns(topic, partition))
    }
}

/// Whether a member still owns a partition that it must revoke. A member that doesn't report its partitions counts as
/// owning them.
fn still_owns(revoking: &OwnedPartitions, owned: ReportedPartitions<'_>) -> bool {
    let Some(owned) = owned else { return true };
    let has = |topic: &TopicId, partition: &i32| owned.get(topic).is_some_and(|own| own.contains(partition));
    revoking.iter().any(|(topic, partitions)| partitions.keys().any(|partition| has(topic, partition)))
}

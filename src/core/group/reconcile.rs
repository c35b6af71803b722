//! Moves a member from its current assignment to its target assignment, as KIP-848 and KIP-1071 both do it. Partitions are
//! listed by a key: a topic in consumer groups, and a role with a subtopology in streams groups.

use ringlog_base::{SortedMap, SortedSet, TopicId};

pub(super) type MemberAssignment<K = TopicId> = SortedMap<K, SortedSet<i32>>;

/// Partitions that a member owns, each with the epoch in which it was assigned.
pub(super) type OwnedPartitions<K = TopicId> = SortedMap<K, SortedMap<i32, i32>>;

/// The partitions that a member reports as owned. `None` means unchanged since its last report.
pub(super) type ReportedPartitions<'a, K = TopicId> = Option<&'a MemberAssignment<K>>;

/// The state of a member on its way to its target assignment, with its number in Kafka's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberState {
    /// The member has the full target assignment of its epoch.
    #[default]
    Stable = 0,
    /// The member has partitions that it must revoke first.
    Unrevoked = 1,
    /// The member waits for partitions that other members still own.
    Unreleased = 2,
}

impl MemberState {
    /// An unknown number is read as `Stable`.
    pub(super) fn from_number(number: i8) -> Self {
        let states = [MemberState::Unrevoked, MemberState::Unreleased];
        states.into_iter().find(|state| *state as i8 == number).unwrap_or_default()
    }
}

/// What a member owns, and in which epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CurrentAssignment<K = TopicId> {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: OwnedPartitions<K>,
    pub(super) revoking: OwnedPartitions<K>,
}

impl<K> Default for CurrentAssignment<K> {
    fn default() -> Self {
        let (epoch, previous_epoch, state, assigned, revoking) = Default::default();
        CurrentAssignment { epoch, previous_epoch, state, assigned, revoking }
    }
}

impl<K: Copy + Ord + 'static> CurrentAssignment<K> {
    pub(super) fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// The epoch in which a partition was assigned to the member, if the member owns it.
    pub(super) fn assignment_epoch_of(&self, topic: K, partition: i32) -> Option<i32> {
        let held = |held: &OwnedPartitions<K>| held.get(&topic)?.get(&partition).copied();
        held(&self.assigned).or_else(|| held(&self.revoking))
    }

    /// A member holds a partition until it has revoked it. Tools show by this who blocks a rebalance.
    pub(super) fn held(&self) -> MemberAssignment<K> {
        let mut held = MemberAssignment::new();
        for (topic, partitions) in self.assigned.iter().chain(&self.revoking) {
            held.entry(*topic).or_default().extend(partitions.keys());
        }
        held
    }

    /// Whether a heartbeat may have this epoch. The previous epoch is accepted too, because the response with the
    /// current epoch may have been lost. The heartbeat must then list the member's partitions, and all of them must be
    /// assigned to the member.
    pub(super) fn accepts(&self, epoch: i32, owned: ReportedPartitions<'_, K>) -> bool {
        let is_assigned = |(topic, own): (&K, &SortedSet<i32>)| {
            self.assigned.get(topic).is_some_and(|all| own.iter().all(|it| all.contains_key(it)))
        };
        let is_previous = epoch < self.epoch && epoch == self.previous_epoch;
        epoch == self.epoch || is_previous && owned.is_some_and(|owned| owned.iter().all(is_assigned))
    }

    /// The next step towards the `target` of an epoch. `None` while the member has partitions left to revoke.
    pub(super) fn next<'a>(
        &self,
        target: &MemberAssignment<K>,
        epoch: i32,
        owned: ReportedPartitions<'_, K>,
        others: impl Iterator<Item = &'a Self>,
    ) -> Option<Self> {
        self.next_beside(target, epoch, owned, || self.held_by(others, target))
    }

    /// Like `next`. `blocked` finds the partitions of `target` that the member can't have yet.
    pub(super) fn next_beside(
        &self,
        target: &MemberAssignment<K>,
        epoch: i32,
        owned: ReportedPartitions<'_, K>,
        blocked: impl FnOnce() -> SortedSet<(K, i32)>,
    ) -> Option<Self> {
        if self.state == MemberState::Unrevoked && still_owns(&self.revoking, owned) {
            return None;
        }
        let (mut assigned, mut revoking) = (OwnedPartitions::new(), OwnedPartitions::new());
        for (topic, has) in &self.assigned {
            for (partition, since) in has {
                let is_wanted = target.get(topic).is_some_and(|wanted| wanted.contains(partition));
                let side = if is_wanted { &mut assigned } else { &mut revoking };
                side.entry(*topic).or_default().insert(*partition, *since);
            }
        }
        let previous_epoch = self.epoch;
        if !revoking.is_empty() && still_owns(&revoking, owned) {
            let state = MemberState::Unrevoked;
            return Some(CurrentAssignment { epoch: self.epoch, previous_epoch, state, assigned, revoking });
        }
        let (mut state, held) = (MemberState::Stable, std::cell::LazyCell::new(blocked));
        for (topic, partition) in self.lacking(target) {
            if held.contains(&(topic, partition)) {
                state = MemberState::Unreleased;
            } else {
                assigned.entry(topic).or_default().insert(partition, epoch);
            }
        }
        Some(CurrentAssignment { epoch, previous_epoch, state, assigned, revoking: OwnedPartitions::new() })
    }

    /// The partitions of `target` that aren't assigned yet. Those that the member was revoking count as revoked.
    fn lacking(&self, target: &MemberAssignment<K>) -> impl Iterator<Item = (K, i32)> {
        target.iter().flat_map(|(topic, wanted)| {
            let has = self.assigned.get(topic);
            wanted
                .iter()
                .filter(move |it| has.is_none_or(|has| !has.contains_key(it)))
                .map(|it| (*topic, *it))
        })
    }

    /// The partitions of `target` that other members own. The others aren't visited if this member lacks nothing.
    fn held_by<'a>(
        &self,
        others: impl Iterator<Item = &'a Self>,
        target: &MemberAssignment<K>,
    ) -> SortedSet<(K, i32)> {
        let mut held = SortedSet::new();
        if self.lacking(target).next().is_none() {
            return held;
        }
        for (topic, owned) in others.flat_map(|other| other.assigned.iter().chain(&other.revoking)) {
            if let Some(wanted) = target.get(topic) {
                held.extend(owned.keys().filter(|it| wanted.contains(it)).map(|it| (*topic, *it)));
            }
        }
        held
    }

    /// Whether other members own a partition that this member still lacks.
    pub(super) fn waits_for<'a>(
        &self,
        others: impl Iterator<Item = &'a Self>,
        target: &MemberAssignment<K>,
    ) -> bool {
        self.held_by(others, target).iter().any(|(topic, it)| self.assignment_epoch_of(*topic, *it).is_none())
    }
}

/// Whether a member still owns a partition that it must revoke. A member that doesn't report its partitions counts as
/// owning them.
fn still_owns<K: Ord>(revoking: &OwnedPartitions<K>, owned: ReportedPartitions<'_, K>) -> bool {
    let Some(owned) = owned else { return true };
    let has = |topic: &K, partition: &i32| owned.get(topic).is_some_and(|own| own.contains(partition));
    revoking.iter().any(|(topic, partitions)| partitions.keys().any(|partition| has(topic, partition)))
}

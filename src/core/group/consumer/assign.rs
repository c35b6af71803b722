//! The partition assignors of the consumer protocol: Kafka's `uniform` and `range`.

use super::MemberAssignment;
use ringlog_base::{Order, SortedMap, SortedSet, TopicId};
use std::rc::Rc;

/// Names of the assignors. The first is the default.
pub(super) const ASSIGNORS: [&str; 2] = ["uniform", "range"];

/// The estimated cost of assigning one member or one partition, in map lookups.
const LOOKUPS_PER_ITEM: usize = 4;

/// The work limit, in map lookups, after which the `uniform` assignor stops balancing. Members with different
/// subscriptions may reach it. The assignment is still valid, and the next assignment continues from it.
const BALANCING_LOOKUPS_MAX: usize = 50_000_000;

/// A callback that charges map lookups to the assignor's work budget. It returns `None` if the assignor has to stop.
pub(super) type Spend<'a> = &'a mut dyn FnMut(usize) -> Option<()>;

/// The input of an assignor for one member.
#[derive(Clone, Debug, Default)]
pub(super) struct AssignorInput<'a> {
    /// The sort key: static members come first, by instance ID.
    pub(super) name: (bool, &'a str),
    /// The topics that the member subscribes to by name, and by a regular expression. Members share equal sets.
    pub(super) topics: [Rc<SortedSet<TopicId>>; 2],
    /// The member's previous target assignment.
    pub(super) previous: Option<&'a MemberAssignment>,
}

impl AssignorInput<'_> {
    fn reads(&self, topic: &TopicId) -> bool {
        self.topics.iter().any(|topics| topics.contains(topic))
    }
}

/// Computes the new target assignments, in the order of `inputs`. `partitions` has the partition count of every
/// subscribed topic. Returns `None` if `spend` has stopped the work.
pub(super) fn assign(
    name: &str,
    inputs: &[AssignorInput<'_>],
    partitions: &SortedMap<TopicId, i32>,
    spend: Spend<'_>,
) -> Option<Vec<MemberAssignment>> {
    let count: usize = partitions.values().map(|count| usize::try_from(*count).unwrap_or(0)).sum();
    spend(LOOKUPS_PER_ITEM * (inputs.len() + count))?;
    if name == "range" { range(inputs, partitions, spend) } else { uniform(inputs, partitions, spend) }
}

/// Splits each topic into contiguous ranges, one for each of its subscribers.
fn range(
    inputs: &[AssignorInput<'_>],
    partitions: &SortedMap<TopicId, i32>,
    spend: Spend<'_>,
) -> Option<Vec<MemberAssignment>> {
    let mut assignments = vec![MemberAssignment::new(); inputs.len()];
    let mut order: Vec<usize> = (0..inputs.len()).collect();
    order.order_by_key(|nth| inputs[*nth].name);
    for (topic, count) in partitions {
        spend(inputs.len())?;
        let readers: Vec<usize> = order.iter().copied().filter(|nth| inputs[*nth].reads(topic)).collect();
        let count = usize::try_from(*count).unwrap_or(0);
        let (each, more) = (count / readers.len().max(1), count % readers.len().max(1));
        let mut next = 0;
        for (nth, reader) in readers.iter().enumerate() {
            let run = each + usize::from(nth < more);
            let own: SortedSet<i32> = (next..next + run).filter_map(|p| i32::try_from(p).ok()).collect();
            if !own.is_empty() {
                assignments[*reader].insert(*topic, own);
            }
            next += run;
        }
    }
    Some(assignments)
}

/// Distributes partitions as evenly as the subscriptions allow, and moves as few partitions as possible.
fn uniform(
    inputs: &[AssignorInput<'_>],
    partitions: &SortedMap<TopicId, i32>,
    spend: Spend<'_>,
) -> Option<Vec<MemberAssignment>> {
    let mut builder = AssignmentBuilder::from_previous(inputs, partitions);
    let same = inputs.windows(2).all(|pair| pair[0].topics == pair[1].topics);
    for (topic, count) in partitions {
        let searched = if same { 0 } else { inputs.len() };
        spend(searched)?;
        let readers: Vec<usize> = (0..searched).filter(|nth| inputs[*nth].reads(topic)).collect();
        for partition in 0..*count {
            if builder.taken.contains(&(*topic, partition)) {
                continue;
            }
            // If all members have the same subscription, the least loaded member is also the least loaded subscriber of
            // each topic.
            let least = if same {
                builder.by_load.first().map(|(_, nth)| *nth)
            } else {
                spend(readers.len() / 16)?;
                readers.iter().copied().min_by_key(|nth| builder.loads[*nth])
            };
            if let Some(nth) = least {
                builder.assign_partition(nth, *topic, partition);
            }
        }
    }
    let mut lookups = 0;
    while let Some(found) = builder.find_move(inputs, &mut lookups, spend)? {
        builder.move_partition(found);
    }
    Some(builder.assignments)
}

/// A partition that moves from a member to another member.
struct Move {
    rich: usize,
    poor: usize,
    topic: TopicId,
    partition: i32,
}

/// The assignments while they are being computed.
struct AssignmentBuilder {
    assignments: Vec<MemberAssignment>,
    loads: Vec<usize>,
    /// Members by load: number of partitions, index of the member.
    by_load: SortedSet<(usize, usize)>,
    taken: SortedSet<(TopicId, i32)>,
}

impl AssignmentBuilder {
    /// Starts with the previous assignments, without the partitions that a member no longer subscribes to. If two
    /// members had the same partition, the first member keeps it.
    fn from_previous(inputs: &[AssignorInput<'_>], partitions: &SortedMap<TopicId, i32>) -> Self {
        let mut builder = AssignmentBuilder {
            assignments: vec![MemberAssignment::new(); inputs.len()],
            loads: vec![0; inputs.len()],
            by_load: (0..inputs.len()).map(|nth| (0, nth)).collect(),
            taken: SortedSet::new(),
        };
        for (nth, input) in inputs.iter().enumerate() {
            let kept = input.previous.into_iter().flatten().filter(|(topic, _)| input.reads(topic));
            for (topic, own) in kept {
                let count = partitions.get(topic).copied().unwrap_or(0);
                for partition in own.iter().filter(|partition| (0..count).contains(*partition)) {
                    if !builder.taken.contains(&(*topic, *partition)) {
                        builder.assign_partition(nth, *topic, *partition);
                    }
                }
            }
        }
        builder
    }

    fn set_load(&mut self, nth: usize, load: usize) {
        self.by_load.remove(&(self.loads[nth], nth));
        self.loads[nth] = load;
        self.by_load.insert((load, nth));
    }

    fn assign_partition(&mut self, nth: usize, topic: TopicId, partition: i32) {
        self.assignments[nth].entry(topic).or_default().insert(partition);
        self.taken.insert((topic, partition));
        self.set_load(nth, self.loads[nth] + 1);
    }

    /// Finds a partition that can move to a subscriber with at least two partitions fewer than its owner. `lookups`
    /// counts the work of all calls. The outer `None` means that `spend` has stopped the work.
    fn find_move(
        &self,
        inputs: &[AssignorInput<'_>],
        lookups: &mut usize,
        spend: Spend<'_>,
    ) -> Option<Option<Move>> {
        for &(load, rich) in self.by_load.iter().rev() {
            let before = *lookups;
            let mut poorer = self.by_load.iter().take_while(|(less, _)| less + 2 <= load);
            let found = poorer.find_map(|&(_, poor)| {
                let mut own = self.assignments[rich].iter().inspect(|_| *lookups += 1);
                let (topic, own) = own.find(|(topic, _)| inputs[poor].reads(topic))?;
                Some(Move { rich, poor, topic: *topic, partition: *own.last()? })
            });
            spend(*lookups - before)?;
            if *lookups > BALANCING_LOOKUPS_MAX {
                break;
            }
            if found.is_some() {
                return Some(found);
            }
        }
        Some(None)
    }

    fn move_partition(&mut self, Move { rich, poor, topic, partition }: Move) {
        if let Some(own) = self.assignments[rich].get_mut(&topic) {
            own.remove(&partition);
            if own.is_empty() {
                self.assignments[rich].remove(&topic);
            }
        }
        self.set_load(rich, self.loads[rich] - 1);
        self.assign_partition(poor, topic, partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(
        name: &str,
        inputs: &[AssignorInput<'_>],
        partitions: &SortedMap<TopicId, i32>,
    ) -> Vec<MemberAssignment> {
        super::assign(name, inputs, partitions, &mut |_| Some(())).unwrap()
    }

    fn named(topics: impl IntoIterator<Item = TopicId>) -> [Rc<SortedSet<TopicId>>; 2] {
        [Rc::new(topics.into_iter().collect()), Rc::default()]
    }

    /// Checks every subscription of up to three members to up to three topics of up to four partitions.
    #[test]
    fn every_partition_that_is_read_has_one_owner_who_reads_it() {
        let topics: Vec<TopicId> = (1..=3).map(|n| TopicId([n; 16])).collect();
        for members in 1..=3usize {
            for pattern in 0..1usize << (3 * members) {
                for counts in 0..64i32 {
                    let reads = |member: usize, topic: usize| pattern >> (3 * member + topic) & 1 == 1;
                    let input = |member| AssignorInput {
                        topics: named((0..3).filter(|t| reads(member, *t)).map(|t| topics[t])),
                        ..AssignorInput::default()
                    };
                    let inputs: Vec<AssignorInput<'_>> = (0..members).map(input).collect();
                    let read = |t: &usize| (0..members).any(|member| reads(member, *t));
                    let partitions: SortedMap<TopicId, i32> =
                        (0..3).filter(read).map(|t| (topics[t], counts >> (2 * t) & 3)).collect();
                    for name in ASSIGNORS {
                        let assignments = assign(name, &inputs, &partitions);
                        check(&inputs, &partitions, &assignments);
                    }
                    let assignments = assign("uniform", &inputs, &partitions);
                    let again: Vec<AssignorInput<'_>> = inputs
                        .iter()
                        .zip(&assignments)
                        .map(|(input, assignment)| AssignorInput {
                            previous: Some(assignment),
                            ..input.clone()
                        })
                        .collect();
                    assert_eq!(
                        assign("uniform", &again, &partitions),
                        assignments,
                        "nothing moves without need"
                    );
                }
            }
        }
    }

    fn check(
        inputs: &[AssignorInput<'_>],
        partitions: &SortedMap<TopicId, i32>,
        assignments: &[MemberAssignment],
    ) {
        let mut owned = SortedSet::new();
        for (input, assignment) in inputs.iter().zip(assignments) {
            for (topic, own) in assignment {
                assert!(input.reads(topic));
                assert!(own.iter().all(|partition| owned.insert((*topic, *partition))), "two owners");
            }
        }
        let all: i32 = partitions.values().sum();
        assert_eq!(owned.len(), usize::try_from(all).expect("few"));
    }

    #[test]
    fn uniform_is_even_and_moves_little() {
        let topic = TopicId([1; 16]);
        let partitions = SortedMap::from([(topic, 10)]);
        let assignment = |own: std::ops::Range<i32>| MemberAssignment::from([(topic, own.collect())]);
        let (low, high) = (assignment(0..5), assignment(5..10));
        let input = |previous| AssignorInput { topics: named([topic]), previous, ..AssignorInput::default() };
        let assignments =
            assign("uniform", &[input(Some(&low)), input(Some(&high)), input(None)], &partitions);
        let sizes: Vec<usize> = assignments.iter().map(|assignment| assignment[&topic].len()).collect();
        assert_eq!(sizes.iter().sum::<usize>(), 10);
        assert!(sizes.iter().all(|size| (3..=4).contains(size)), "{sizes:?}");
        assert!(
            assignments[0][&topic].iter().all(|p| *p < 5) && assignments[1][&topic].iter().all(|p| *p >= 5)
        );
        let assignments = assign("range", &[input(None), input(None), input(None)], &partitions);
        assert_eq!(assignments[0][&topic], SortedSet::from([0, 1, 2, 3]));
        assert_eq!(assignments[2][&topic], SortedSet::from([7, 8, 9]));
    }
}

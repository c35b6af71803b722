//! Background jobs for the slow work of a consumer group: matching regular expressions against the cluster's topics,
//! and computing the target assignment.

use super::assign::{AssignorInput, Spend, assign};
use super::members::Members;
use super::regexes::Regexes;
use super::{MemberAssignment, Topics};
use crate::call::ClientIdentity;
use crate::pattern::{Pattern, TOPIC_PATTERN_BYTES_MAX};
use ringlog_base::job::JobStep;
use ringlog_base::{SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use std::ops::Bound;
use std::rc::Rc;

/// Finds the topics that match each regular expression of a group.
#[derive(Debug)]
pub(crate) struct Matching {
    pub(super) topics: Topics,
    /// The client whose ACLs decide which of the matching topics the group may subscribe to.
    pub(super) client: ClientIdentity,
    /// The regular expressions that still have to be matched. The last of them is in progress.
    pub(crate) left: Vec<Str>,
    /// The compiled expression, and the last topic that it was matched with.
    current: Option<(Pattern, Bound<Str>)>,
    found: SortedSet<Str>,
    pub(super) results: Vec<(Str, SortedSet<Str>)>,
}

impl Matching {
    pub(super) fn new(regexes: Vec<Str>, topics: &Topics, client: &ClientIdentity) -> Self {
        let ClientIdentity { id, host, principal } = client;
        let client =
            ClientIdentity { id: id.detached(), host: host.detached(), principal: principal.detached() };
        let (found, results) = Default::default();
        Matching { topics: topics.clone(), client, left: regexes, current: None, found, results }
    }

    /// Compiles one expression, or matches one topic.
    pub(crate) fn step(&mut self) -> JobStep {
        let Some(regex) = self.left.last() else { return JobStep::Done };
        match &mut self.current {
            // An expression in the log may come from a version that accepted other syntax. If it doesn't compile, it
            // matches no topics.
            None => {
                self.current =
                    Pattern::compile(regex, TOPIC_PATTERN_BYTES_MAX).map(|it| (it, Bound::Unbounded))
            }
            Some((pattern, last)) => match self.topics.next_name(last.clone()) {
                Some(name) => {
                    if !ringlog_base::is_internal_topic(name) && pattern.matches(name) {
                        self.found.insert(name.clone());
                    }
                    *last = Bound::Excluded(name.clone());
                }
                None => self.current = None,
            },
        }
        if self.current.is_none() {
            self.results.extend(self.left.pop().map(|regex| (regex, std::mem::take(&mut self.found))));
        }
        JobStep::More
    }
}

/// A copy of the member data that the assignment job needs.
#[derive(Debug)]
pub(super) struct AssignedMember {
    pub(super) id: Str,
    pub(super) instance: Option<Str>,
    /// Two indexes into `Assigning::name_sets`: the topics that the member subscribes to by name, and by regular
    /// expression.
    subscription: [usize; 2],
    previous: Option<MemberAssignment>,
}

/// Computes the target assignment of one group epoch.
#[derive(Debug)]
pub(crate) struct Assigning {
    pub(super) epoch: i32,
    assignor: &'static str,
    topics: Topics,
    /// The different sets of topics that members subscribe to.
    name_sets: Vec<SortedSet<Str>>,
    pub(super) members: Vec<AssignedMember>,
    /// The result, in the order of `members`.
    pub(crate) targets: Option<Vec<MemberAssignment>>,
}

impl Assigning {
    pub(super) fn new(
        epoch: i32,
        members: &Members,
        regexes: &Regexes,
        previous: &SortedMap<Str, MemberAssignment>,
        topics: &Topics,
    ) -> Self {
        let mut name_sets = vec![SortedSet::new()];
        let mut add = |names: &SortedSet<Str>| {
            name_sets.push(names.clone());
            name_sets.len() - 1
        };
        let matched: SortedMap<&Str, usize> =
            regexes.matches().iter().map(|(regex, names)| (regex, add(names))).collect();
        let mut named: SortedMap<&SortedSet<Str>, usize> = SortedMap::new();
        let assignor = super::target_assignment::preferred_assignor(members);
        let members = members.iter().map(|member| AssignedMember {
            id: member.id.clone(),
            instance: member.instance.clone(),
            subscription: [
                *named.entry(&member.names).or_insert_with(|| add(&member.names)),
                member.regex.as_ref().and_then(|regex| matched.get(regex).copied()).unwrap_or(0),
            ],
            previous: previous.get(&member.id).cloned(),
        });
        let members = members.collect();
        Assigning { epoch, assignor, topics: topics.clone(), name_sets, members, targets: None }
    }

    /// Computes the assignment into `targets`, unless `spend` reports that the work budget is used up.
    pub(crate) fn run(&mut self, spend: Spend<'_>) {
        self.targets = self.compute(spend);
    }

    fn compute(&self, spend: Spend<'_>) -> Option<Vec<MemberAssignment>> {
        let used: SortedSet<usize> = self.members.iter().flat_map(|member| member.subscription).collect();
        let (mut partitions, mut id_sets) = (SortedMap::new(), SortedMap::new());
        for nth in used {
            spend(3 * self.name_sets[nth].len())?;
            let topics = self.name_sets[nth].iter().filter_map(|name| self.topics.get(name)).copied();
            partitions.extend(topics.clone());
            id_sets.insert(nth, Rc::new(topics.map(|(id, _)| id).collect::<SortedSet<TopicId>>()));
        }
        let inputs = self.members.iter().map(|member| AssignorInput {
            name: (member.instance.is_none(), member.instance.as_ref().unwrap_or(&member.id).as_str()),
            topics: member.subscription.map(|nth| id_sets[&nth].clone()),
            previous: member.previous.as_ref(),
        });
        assign(self.assignor, &inputs.collect::<Vec<_>>(), &partitions, spend)
    }
}

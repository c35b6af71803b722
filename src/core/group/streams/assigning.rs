//! One run of the assignor. It has a copy of its input, so a helper thread can do it.

use super::member::StreamsMember;
use ringlog_base::SortedMap;
use ringlog_conf::streams::StreamsSettings;
use ringlog_streams::assign::{Input, Member, assign};
use ringlog_streams::{LagLimit, Layout, Tasks, Topology};
use ringlog_wire::Str;

/// The most tasks, members and offsets together that the shard assigns itself, in about 2 ms.
const SHARD_ITEMS_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct AssigningTasks {
    /// The group epoch that the assignment is for.
    pub(super) epoch: i32,
    /// The member ID and the instance ID of each member.
    pub(super) members: Vec<(Str, Option<Str>)>,
    input: Input,
    /// The result, in the order of `members`.
    pub(super) targets: Option<Vec<Tasks>>,
}

impl AssigningTasks {
    /// Without a layout, no member gets a task.
    pub(super) fn new(
        epoch: i32,
        (topology, layout): (&Topology, Option<&Layout>),
        members: &SortedMap<Str, StreamsMember>,
        settings: &StreamsSettings,
        limit: LagLimit<'_>,
        is_failing_over: bool,
    ) -> Self {
        let zone = |it: &StreamsMember| match settings.tags.is_empty() {
            true => vec![it.profile.rack_id.clone().unwrap_or_default()],
            false => settings.tags.iter().map(|key| it.tag(key).cloned().unwrap_or_default()).collect(),
        };
        let member = |it: &StreamsMember| Member {
            process: it.profile.process_id.clone(),
            zone: zone(it),
            tasks: it.target.clone(),
            offsets: it.progress.usable_offsets().collect(),
            caught_up: it.caught_up(limit).filter(|_| !it.is_away()).collect(),
            can_warm_up: !it.lacks_offsets,
        };
        let has_state = topology.subtopologies().iter().map(|it| !it.state_changelog_topics.is_empty());
        let input = Input {
            subtopologies: layout.into_iter().flat_map(Layout::tasks).copied().zip(has_state).collect(),
            members: members.values().map(member).collect(),
            standbys: settings.standbys,
            warmups_max: settings.warmups_max,
            acceptable_lag: limit.records,
            is_failing_over,
            small_tasks: limit.changelogs.iter().flat_map(|it| it.small_tasks(limit.records)).collect(),
        };
        let members = members.iter().map(|(id, it)| (id.clone(), it.profile.instance_id.clone())).collect();
        AssigningTasks { epoch, members, input, targets: None }
    }

    pub(super) fn is_small(&self) -> bool {
        let tasks = self.input.subtopologies.iter().map(|(tasks, _)| tasks.unsigned_abs() as usize);
        tasks.chain(self.input.members.iter().map(|it| 1 + it.offsets.len())).sum::<usize>()
            <= SHARD_ITEMS_MAX
    }

    pub(crate) fn run(&mut self) {
        self.targets = Some(assign(&self.input));
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.targets.is_some()
    }
}

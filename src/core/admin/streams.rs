//! Describes streams groups. StreamsGroupDescribe has no status, so that is found out from the topics.

use super::groups::{Group, GroupType, Member};
use super::{Operation, Recipient, api};
use ringlog_base::{SortedMap, plural};
use ringlog_wire::Str;
use ringlog_wire::generated::streams_group_describe_response::{self as described, Subtopology, TaskIds};
use ringlog_wire::generated::{MetadataResponse, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

/// The state of a group whose members get no tasks, because of its topics.
pub const NOT_READY: &str = "NotReady";

/// The most topics that a status names.
const NAMED_MAX: usize = 10;

pub(crate) fn describe(name: &str) -> Operation<Group> {
    let request = StreamsGroupDescribeRequest { group_ids: vec![name.into()], ..Default::default() };
    let subject = format!("group {name}");
    Operation::new(
        api::STREAMS_GROUP_DESCRIBE,
        Recipient::group(name),
        request,
        move |it: StreamsGroupDescribeResponse, reply| {
            let it = reply.only(&subject, it.groups)?;
            reply.check(&subject, it.error_code, it.error_message.as_ref())?;
            let all = it.topology.and_then(|it| it.subtopologies).unwrap_or_default();
            let internal = all
                .iter()
                .flat_map(|it| it.repartition_source_topics.iter().chain(&it.state_changelog_topics));
            let sources = all.iter().flat_map(|it| &it.source_topics).map(|name| (name.to_string(), false));
            let by_id = all.iter().map(|it| (&it.subtopology_id, it)).collect();
            let members = Vec::from_iter(it.members.iter().map(|it| member(it, &by_id)));
            let warming: usize = members.iter().map(|it| it.tasks[2].len()).sum();
            Ok(Group {
                kind: GroupType::Streams,
                state: it.group_state.to_string(),
                assignor: it.assignor_name.unwrap_or_default().to_string(),
                epoch: Some(it.group_epoch),
                coordinator: reply.broker.clone(),
                members,
                status: (warming > 0)
                    .then(|| format!("The group warms up {} on new members.", plural(warming, "task"))),
                // A table may use its source topic as its changelog.
                topics: internal.map(|it| (it.name.to_string(), true)).chain(sources).collect(),
            })
        },
    )
}

fn member(it: &described::Member, subtopologies: &SortedMap<&Str, &Subtopology>) -> Member {
    let described::Assignment { active_tasks, standby_tasks, warmup_tasks } = &it.assignment;
    let mut assignment = Vec::new();
    for TaskIds { subtopology_id, partitions } in active_tasks {
        let Some(it) = subtopologies.get(subtopology_id) else { continue };
        let inputs = it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|it| &it.name));
        assignment.extend(inputs.map(|topic| (topic.to_string(), partitions.clone())));
    }
    let names = |all: &Vec<TaskIds>| {
        all.iter()
            .flat_map(|it| it.partitions.iter().map(|partition| format!("{}_{partition}", it.subtopology_id)))
            .collect()
    };
    let member =
        Member::new([&it.member_id, &it.client_id, &it.client_host], it.instance_id.as_deref(), assignment);
    Member { tasks: [active_tasks, standby_tasks, warmup_tasks].map(names), ..member }
}

/// The request for what `complete` needs. `None` for a group of another type.
#[must_use]
pub fn metadata(group: &Group) -> Option<Operation<MetadataResponse>> {
    (!group.topics.is_empty())
        .then(|| super::topics::metadata(Some(&Vec::from_iter(group.topics.keys().cloned()))))
}

/// Says why a group isn't ready, and drops the partitions that its topics lack. A subtopology has as many tasks as its
/// largest topic has partitions.
pub fn complete(group: &mut Group, metadata: &MetadataResponse) {
    let found = metadata.topics.iter().filter(|topic| !topic.partitions.is_empty());
    let counts =
        SortedMap::from_iter(found.filter_map(|it| Some((it.name.as_deref()?, it.partitions.len()))));
    for (topic, partitions) in group.members.iter_mut().flat_map(|member| &mut member.assignment) {
        partitions.retain(|it| {
            counts.get(topic.as_str()).is_some_and(|count| (it.unsigned_abs() as usize) < *count)
        });
    }
    if group.state != NOT_READY {
        return;
    }
    let named = |all: &mut dyn Iterator<Item = String>| {
        let first = Vec::from_iter(all.take(NAMED_MAX)).join(", ");
        Some(first)
            .filter(|it| !it.is_empty())
            .map(|first| all.next().map_or(first.clone(), |_| first + " and more"))
    };
    let missing = |are_internal| {
        let all = group.topics.iter().filter(|(name, is_internal)| {
            **is_internal == are_internal && !counts.contains_key(name.as_str())
        });
        named(&mut all.map(|(name, _)| name.clone()))
    };
    group.status = Some(match (missing(false), missing(true)) {
        (Some(names), _) => format!("Source topics are missing: {names}."),
        (_, Some(names)) => format!(
            "Internal topics are missing: {names}. The application's log says why they can't be created."
        ),
        _ => format!(
            "Topics that are joined, and a changelog and its source, need equally many partitions. They have: {}.",
            named(&mut counts.iter().map(|(name, count)| format!("{name} {count}"))).unwrap_or_default()
        ),
    });
}

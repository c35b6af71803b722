//! A heartbeat of a member of a streams group, and what can be said about it without the group's members.

use super::member::Profile;
use super::{Refusal, short};
use crate::call::ClientIdentity;
use crate::consumer::LEAVE_GROUP_STATIC_MEMBER_EPOCH;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_streams::{Role, Task, Tasks, Topology};
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
use ringlog_wire::generated::streams_group_heartbeat_request::{self as request, TaskIds, TaskOffset};
use ringlog_wire::generated::streams_group_member_metadata_value::{Endpoint, KeyValue};
use ringlog_wire::generated::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use std::sync::Arc;

/// The first version whose clients report the offsets of their tasks, and know the status for missing tags.
const OFFSETS_FROM: i16 = 1;

/// The most tags of a member. Each heartbeat compares them.
const TAGS_MAX: usize = 1000;

/// A heartbeat that is valid in itself.
#[derive(Clone, Debug)]
pub struct StreamsHeartbeat {
    /// The request, without its topology.
    pub(crate) request: StreamsGroupHeartbeatRequest,
    /// The topology of a member that joins.
    pub(crate) topology: Option<Arc<Topology>>,
    pub(crate) client: ClientIdentity,
    version: i16,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StreamsHeartbeatReply {
    pub response: StreamsGroupHeartbeatResponse,
    /// Internal topics that are to be created with the member's permissions.
    pub missing: Vec<CreatableTopic>,
}

fn invalid<T>(why: impl Into<String>) -> Result<T, Refusal> {
    Err((ErrorCode::InvalidRequest, why.into()))
}

fn check(request: &StreamsGroupHeartbeatRequest) -> Result<(), Refusal> {
    let mut subtopologies = request.topology.iter().flat_map(|it| &it.subtopologies);
    if subtopologies.any(|it| !it.source_topic_regex.is_empty()) {
        return invalid("Regular expressions for source topics are not supported yet.");
    }
    let (member, group) = (Some(&request.member_id), Some(&request.group_id));
    let ids = [
        ("Member", member),
        ("Group", group),
        ("Instance", request.instance_id.as_ref()),
        ("Rack", request.rack_id.as_ref()),
    ];
    if let Some((kind, _)) = ids.into_iter().find(|(_, id)| id.is_some_and(|id| id.trim().is_empty())) {
        return invalid(format!("{kind}Id can't be empty."));
    }
    if request.client_tags.as_ref().is_some_and(|tags| tags.len() > TAGS_MAX) {
        return invalid(format!("A member may have at most {TAGS_MAX} client tags."));
    }
    let lists = task_lists(request);
    let is_filled = |(_, list): &(&str, Option<&Vec<TaskIds>>)| list.is_none_or(|list| !list.is_empty());
    match (request.member_epoch, ["Active", "Standby", "Warmup"].into_iter().zip(lists).find(is_filled)) {
        (0, _) if request.rebalance_timeout_ms == -1 => {
            invalid("RebalanceTimeoutMs must be provided in first request.")
        }
        (0, Some((role, _))) => invalid(format!("{role}Tasks must be empty when (re-)joining.")),
        (0, _) if request.topology.is_none() => invalid("Topology must be non-null when (re-)joining."),
        (0, _) => Ok(()),
        (LEAVE_GROUP_STATIC_MEMBER_EPOCH, _) if request.instance_id.is_none() => {
            invalid("InstanceId can't be null.")
        }
        (epoch @ ..LEAVE_GROUP_STATIC_MEMBER_EPOCH, _) => {
            invalid(format!("MemberEpoch is {epoch}, but must be greater than or equal to -2."))
        }
        _ if lists.iter().any(|list| list.is_some() != lists[0].is_some()) => {
            invalid("If one task-type is non-null, all must be non-null.")
        }
        _ if request.topology.is_some() => invalid("Topology can only be provided when (re-)joining."),
        _ => Ok(()),
    }
}

/// The tasks that the member reports, in the order of `Role::ALL`.
fn task_lists(request: &StreamsGroupHeartbeatRequest) -> [Option<&Vec<TaskIds>>; 3] {
    [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks].map(Option::as_ref)
}

impl StreamsHeartbeat {
    /// # Errors
    /// INVALID_REQUEST or STREAMS_INVALID_TOPOLOGY, with a message.
    pub fn new(
        mut request: StreamsGroupHeartbeatRequest,
        version: i16,
        client: ClientIdentity,
    ) -> Result<Self, (ErrorCode, String)> {
        check(&request)?;
        let topology = request.topology.take().map(Topology::new).transpose();
        let topology = topology.map_err(|why| (ErrorCode::StreamsInvalidTopology, why))?.map(Arc::new);
        Ok(StreamsHeartbeat { request, topology, client, version })
    }

    pub(super) fn reports_offsets(&self) -> bool {
        self.version >= OFFSETS_FROM
    }

    /// The tasks that the member has. `None` if they haven't changed. With `counts`, they must exist.
    pub(super) fn tasks(
        &self,
        topology: &Topology,
        counts: Option<&[i32]>,
        has: impl Fn(Task) -> bool,
    ) -> Result<Option<Tasks>, Refusal> {
        let mut tasks = Tasks::new();
        for (role, list) in Role::ALL.into_iter().zip(task_lists(&self.request)) {
            let Some(list) = list else { return Ok(None) };
            for TaskIds { subtopology_id: id, partitions } in list {
                let index = match topology.index_of(id) {
                    Some(index) => index,
                    None if counts.is_none() => continue,
                    None => {
                        return invalid(format!("Subtopology {} does not exist in the topology.", short(id)));
                    }
                };
                // A member still has its tasks after their topic was made anew with fewer partitions.
                if let Some(count) = counts.map(|counts| counts[index])
                    && let Some(task) =
                        partitions.iter().find(|it| !(0..count).contains(*it) && !has((index, **it)))
                {
                    let id = short(id);
                    return invalid(format!(
                        "Task {task} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
                    ));
                }
                if !partitions.is_empty() {
                    tasks.entry((role, index)).or_default().extend(partitions);
                }
            }
        }
        Ok(Some(tasks))
    }

    /// The offsets and the end offsets that the member reports. Each is `None` if it hasn't changed. A disk may have the
    /// state of subtopologies that no longer exist.
    pub(super) fn offsets(&self, topology: &Topology) -> [Option<SortedMap<Task, i64>>; 2] {
        let known =
            |it: &TaskOffset| Some(((topology.index_of(&it.subtopology_id)?, it.partition), it.offset));
        [&self.request.task_offsets, &self.request.task_end_offsets]
            .map(|list| Some(list.as_ref()?.iter().filter_map(known).collect()))
    }

    /// The member's profile after this heartbeat. Fields that the heartbeat leaves out keep their values.
    pub(super) fn profile(&self, before: &Profile) -> Profile {
        let request = &self.request;
        let text =
            |new: &Option<Str>, old: &Option<Str>| new.as_ref().map(Str::detached).or_else(|| old.clone());
        let tags = |tags: &Vec<request::KeyValue>| {
            let sorted = SortedMap::from_iter(tags.iter().map(|it| (&it.key, &it.value)));
            sorted
                .into_iter()
                .map(|(key, value)| KeyValue { key: key.detached(), value: value.detached() })
                .collect()
        };
        let endpoint =
            request.user_endpoint.as_ref().map(|it| Endpoint { host: it.host.detached(), port: it.port });
        Profile {
            instance_id: text(&request.instance_id, &before.instance_id),
            rack_id: text(&request.rack_id, &before.rack_id),
            client_id: self.client.id.detached(),
            client_host: self.client.host.detached(),
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                -1 => before.rebalance_timeout_ms,
                timeout => timeout,
            },
            topology_epoch: self.topology.as_ref().map_or(before.topology_epoch, |it| it.epoch()),
            process_id: request.process_id.as_ref().map_or_else(|| before.process_id.clone(), Str::detached),
            user_endpoint: endpoint
                .or_else(|| before.user_endpoint.clone().filter(|_| request.member_epoch != 0)),
            client_tags: request.client_tags.as_ref().map_or_else(|| before.client_tags.clone(), tags),
            shutdown_by: before.shutdown_by.clone(),
        }
    }
}

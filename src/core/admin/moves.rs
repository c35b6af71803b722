//! Lists, begins and cancels reassignments of replicas (KIP-455).

use super::settings::{Resource, Setting, value_of};
use super::{Operation, Place, Recipient, Refusal, api, per_topic};
use ringlog_base::SortedSet;
use ringlog_wire::generated::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ringlog_wire::generated::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};

/// The broker settings that limit the rate of replication, for leaders and for followers (KIP-73).
pub const THROTTLE_RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// The topic settings that list the replicas to which these limits apply.
pub const THROTTLE_LISTS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// The entries of a topic's `THROTTLE_LISTS`: `PARTITION:BROKER`, or `*` for all replicas.
pub type ThrottleLists = [SortedSet<String>; 2];

/// Reads the throttled replicas from a topic's settings. Returns `None` if the topic has no throttle.
#[must_use]
pub fn throttle_lists(settings: &[Setting]) -> Option<ThrottleLists> {
    let lists: ThrottleLists = THROTTLE_LISTS.map(|key| {
        let entries = value_of(settings, key).unwrap_or_default().split(',').map(str::trim);
        entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
    });
    lists.iter().any(|list| !list.is_empty()).then_some(lists)
}

/// Returns the settings to reset in order to remove the throttle from `topics`, or from all topics if that is `None`.
/// `throttled` lists the topics that have a throttle now. The brokers keep their rates while any topic stays throttled.
#[must_use]
pub fn throttle_resets(
    throttled: &[String],
    topics: Option<&[String]>,
    brokers: &[i32],
) -> Vec<(Resource, [&'static str; 2])> {
    let meant: Vec<&String> =
        throttled.iter().filter(|it| topics.is_none_or(|topics| topics.contains(it))).collect();
    let mut resets = Vec::new();
    if topics.is_none() || !meant.is_empty() && meant.len() == throttled.len() {
        let ids = brokers.iter().copied().map(Some).chain([None]);
        resets.extend(ids.map(|id| (Resource::Broker(id), THROTTLE_RATES)));
    }
    resets.extend(meant.into_iter().map(|topic| (Resource::Topic(topic.clone()), THROTTLE_LISTS)));
    resets
}

/// The replicas of a partition that is being reassigned.
#[derive(Clone, Debug, Default)]
pub struct Moving {
    /// The replicas that stay or are being removed.
    pub before: Vec<i32>,
    /// The replicas that stay or are being added.
    pub after: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// Whether the replication factor may change. With `Stays`, the cluster rejects a plan that is outdated because
/// somebody else has changed the factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Factor {
    Stays,
    Changes,
}

/// The moves in progress.
pub fn list(timeout_ms: i32) -> Operation<Vec<(Place, Moving)>> {
    let (api, request) =
        (api::LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest { timeout_ms, topics: None });
    Operation::new(api, Recipient::Controller, request, |it: ListPartitionReassignmentsResponse, reply| {
        reply.check("the cluster", it.error_code, it.error_message.as_ref())?;
        let mut moves = Vec::new();
        for topic in it.topics {
            for it in topic.partitions {
                let (adding, removing) = (it.adding_replicas, it.removing_replicas);
                let [before, after] = [&adding, &removing]
                    .map(|others| it.replicas.iter().copied().filter(|id| !others.contains(id)).collect());
                moves.push((
                    (topic.name.to_string(), it.partition_index),
                    Moving { before, after, adding, removing },
                ));
            }
        }
        Ok(moves)
    })
}

/// Moves partitions to these brokers. For a partition without brokers, cancels its move. Returns the refusals of
/// single partitions.
pub fn reassign(
    changes: &[(Place, Option<Vec<i32>>)],
    factor: Factor,
    timeout_ms: i32,
) -> Operation<Vec<Refusal>> {
    let partitions = changes
        .iter()
        .map(|(place, to)| (place, ReassignablePartition { partition_index: place.1, replicas: to.clone() }));
    let topics = per_topic(partitions).into_iter();
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms,
        topics: topics
            .map(|(name, partitions)| ReassignableTopic { name: name.into(), partitions })
            .collect(),
        allow_replication_factor_change: factor == Factor::Changes,
    };
    let api = api::ALTER_PARTITION_REASSIGNMENTS;
    Operation::new(api, Recipient::Controller, request, |it: AlterPartitionReassignmentsResponse, reply| {
        reply.check("the new replicas", it.error_code, it.error_message.as_ref())?;
        let mut refusals = Vec::new();
        for topic in &it.responses {
            for it in &topic.partitions {
                let place = format!("{}-{}", topic.name, it.partition_index);
                refusals.extend(reply.check(&place, it.error_code, it.error_message.as_ref()).err());
            }
        }
        Ok(refusals)
    })
}

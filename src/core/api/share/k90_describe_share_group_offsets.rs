//! DescribeShareGroupOffsets (key 90), versions 0 and 1: returns the start offsets and the lag of share groups.
//!
//! Deviations from Apache Kafka:
//! - The partitions' leaders supply both numbers, so they are current and respect the log's start. If a leader can't be
//!   asked, the start offset is that of the last write, and the lag is -1. If the share coordinator can't be asked either,
//!   the partition has error 15.
//! - A client that sets Ringlog's tagged field IncludeDetails also gets locks, ages and problems, for `ringlog group`.
//!   With ListedRecords, it gets so many of each partition's held, delayed, blocked and dead records.
//! - Groups that don't fit into the response are error 14, so that clients ask for them again.

use super::exchange::by_topic;
use super::{Api, Context, Failure, Plan, call, call_leaders};
use crate::PlanContinuation;
use crate::steps::{self, Query, WhenFull};
use ringlog_base::{Call, ErrorCode, Offset, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_security::acl::AclOperation;
use ringlog_share::call::{
    GroupAction, NOT_STARTED, PersistCall, PersistOp, ShareGroupReply, ShareReply, ShareRequest, StateSummary,
};
use ringlog_share::{STATE_TOPIC, state_partition};
use ringlog_wire::generated::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup as RequestedGroup,
    DescribeShareGroupOffsetsRequestTopic as AskedTopic,
};
use ringlog_wire::generated::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic, ShareDetails,
};
use ringlog_wire::generated::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use ringlog_wire::{Decode, DecodeError, ElementBytes, Reader, Str};

pub(crate) const API: Api =
    Api { key: 90, name: "DescribeShareGroupOffsets", min: 0, served_min: 0, max: 1, plan };

/// Each partition may need a call to its leader.
const ELEMENT_BYTES: &ElementBytes =
    &ElementBytes { structure: steps::CHEAP_GROUPS.structure, ..ElementBytes::DEFAULT };

/// The most records of each kind that one step of a request lists, in all partitions together.
const LISTED_MAX: usize = 10_000;

/// The approximate size of one partition's entry in the response.
const PARTITION_BYTES: usize = 28;

/// The start offset unless it is unknown, the lag and the details of each partition.
type Positions = SortedMap<TopicPartition, (Option<Offset>, i64, Box<ShareDetails>)>;

/// Asks a group's coordinator for its partitions, and then their leaders for the positions.
struct PositionQuery(Wanted, GroupOp);

/// A group, and the partitions that the request names. Only those that will be in the response cost a call to a leader,
/// so that the limit on the response also limits the work.
struct Wanted {
    group: Str,
    /// `None` for all that the client may see.
    partitions: Option<SortedSet<TopicPartition>>,
    /// The number of records of each kind to list for a partition.
    listed: usize,
}

impl Wanted {
    fn select(&self, context: &Context<'_>, states: &[StateSummary]) -> Vec<StateSummary> {
        let is_visible =
            |id| context.cluster.topic_by_id(id).is_some_and(|topic| context.may_see_topic(&topic.name));
        let is_named = |state: &&StateSummary| {
            self.partitions.as_ref().is_none_or(|named| named.contains(&state.partition))
        };
        let named: Vec<_> = states.iter().filter(is_named).copied().collect();
        let topics = named.chunk_by(|one, next| one.partition.topic == next.partition.topic);
        topics.filter(|states| is_visible(states[0].partition.topic)).flatten().copied().collect()
    }
}

/// A group of the request, and its topics. `None` stands for all that the client may see.
struct AskedGroup {
    id: Str,
    topics: Option<Vec<NamedTopic>>,
}

/// A topic of the request. Its ID is zero if the topic is unknown, and an error if the client may not see it.
struct NamedTopic {
    asked: AskedTopic,
    id: Result<TopicId, ErrorCode>,
}

impl NamedTopic {
    fn new(context: &Context<'_>, asked: AskedTopic) -> Self {
        let access = context.authorize_topic(AclOperation::Describe, &asked.topic_name);
        let id = access.map(|()| context.cluster.topic(&asked.topic_name).map_or(TopicId::ZERO, |it| it.id));
        NamedTopic { asked, id }
    }

    fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let topic = self.id.unwrap_or(TopicId::ZERO);
        self.asked
            .partitions
            .iter()
            .map(move |index| TopicPartition { topic, partition: PartitionIndex(*index) })
    }

    fn describe(&self, context: &Context<'_>, positions: &Positions) -> DescribedTopic {
        let Failure(error_code, error_message) = self.id.err().unwrap_or_default().into();
        let partition = |key| match describe(context, key, positions) {
            described if self.id.is_ok() => described,
            described => DescribedPartition { error_code, error_message: error_message.clone(), ..described },
        };
        DescribedTopic {
            topic_name: self.asked.topic_name.clone(),
            topic_id: self.id.unwrap_or(TopicId::ZERO),
            partitions: self.partitions().map(partition).collect(),
        }
    }
}

impl Query for PositionQuery {
    /// The wanted positions, and the number of all partitions of the group.
    type Reply = Result<(Positions, usize), (i16, Option<Str>)>;
    const LEFT_OUT: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

    fn plan(calls: Vec<Call<Self>>, then: PlanContinuation<Vec<Self::Reply>>) -> Plan {
        let split = |Call { partition, op: PositionQuery(group, op) }| (group, Call { partition, op });
        let (groups, calls): (Vec<Wanted>, _) = calls.into_iter().map(split).unzip();
        let ask_leaders = move |context: &Context<'_>, replies: Vec<GroupReply>| {
            let select = |(wanted, reply): (&Wanted, _)| {
                states(reply).map(|all| (wanted.select(context, &all), all.len()))
            };
            let listed: Vec<_> = groups.iter().zip(replies).map(select).collect();
            let of_groups =
                groups.iter().zip(&listed).filter_map(|(wanted, it)| Some((wanted, &it.as_ref().ok()?.0)));
            let states = of_groups
                .flat_map(|(wanted, states)| states.iter().map(|state| (wanted.group.clone(), *state)));
            let most = groups.first().map_or(0, |wanted| wanted.listed);
            ask_for_positions(context, states.collect(), most, move |context, mut positions| {
                let mut of_group =
                    |(states, all): (Vec<_>, usize)| (positions.by_ref().take(states.len()).collect(), all);
                then(context, listed.into_iter().map(|states| states.map(&mut of_group)).collect())
            })
        };
        Plan::Groups(calls, Box::new(ask_leaders))
    }

    fn failed(error: ErrorCode) -> Self::Reply {
        let Failure(code, message) = error.into();
        Err((code, message))
    }
}

type Position = (TopicPartition, (Option<Offset>, i64, Box<ShareDetails>));

/// Asks the leaders for their positions, and the share coordinators instead of the leaders that don't answer.
fn ask_for_positions(
    context: &Context<'_>,
    states: Vec<(Str, StateSummary)>,
    listed: usize,
    then: impl FnOnce(&Context<'_>, std::vec::IntoIter<Position>) -> Plan + 'static,
) -> Plan {
    let state_topic = context.cluster.topic(STATE_TOPIC).map(|topic| (topic.id, topic.partitions.len()));
    let listed = state_topic.map_or(0, |_| listed.min(LISTED_MAX.div_ceil(states.len().max(1)))) as u16;
    let calls: Vec<_> = states.iter().map(|(group, state)| state.refresh(group, listed)).collect();
    call_leaders(calls.into_iter(), move |_, mut replies| {
        let describe =
            |(nth, (group, StateSummary { partition, generation, start, .. })): (usize, &(Str, _))| {
                let (topic, count) = state_topic
                    .filter(|_| *start != NOT_STARTED && matches!(replies[nth], ShareReply::Failed(_)))?;
                let op = ShareRequest::Persist(PersistCall {
                    group: group.clone(),
                    partition: *partition,
                    op: PersistOp::Describe(*generation),
                });
                let partition = TopicPartition {
                    topic,
                    partition: PartitionIndex(state_partition(group, *partition, count)),
                };
                Some((nth, Call { partition, op }))
            };
        let (places, calls): (Vec<usize>, Vec<_>) = states.iter().enumerate().filter_map(describe).unzip();
        call_leaders(calls.into_iter(), move |context, stored| {
            let position = |((_, state), reply): ((_, StateSummary), _)| match reply {
                ShareReply::Position { start, lag, details } => {
                    (state.partition, (Some(start), lag, details))
                }
                // No leader has loaded the state yet.
                ShareReply::Failed(ErrorCode::FencedStateEpoch) => {
                    (state.partition, (Some(state.start), -1, Box::default()))
                }
                _ => (
                    state.partition,
                    (
                        Some(state.start).filter(|start| state_topic.is_none() || *start == NOT_STARTED),
                        -1,
                        Box::default(),
                    ),
                ),
            };
            places.into_iter().zip(stored).for_each(|(nth, reply)| replies[nth] = reply);
            then(context, states.into_iter().zip(replies).map(position).collect::<Vec<_>>().into_iter())
        })
    })
}

fn states(reply: GroupReply) -> Result<Vec<StateSummary>, (i16, Option<Str>)> {
    match reply {
        GroupReply::Share(ShareGroupReply::States(states)) => Ok(states),
        GroupReply::Share(ShareGroupReply::Refused(ErrorCode::GroupIdNotFound, _)) => Ok(Vec::new()),
        other => {
            let Failure(code, message) = other.into();
            Err((code, message))
        }
    }
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(ELEMENT_BYTES);
    let DescribeShareGroupOffsetsRequest { groups, include_details, listed_records } =
        DescribeShareGroupOffsetsRequest::decode(body, context.header.version)?;
    // One group may name thousands of topics, so their ACLs are looked up in steps.
    let mut topics = Vec::new();
    let mut count_topics = |group: RequestedGroup| {
        let count = group.topics.as_ref().map(Vec::len);
        topics.extend(group.topics.into_iter().flatten());
        (group.group_id, count)
    };
    let counts: Vec<_> = groups.into_iter().map(&mut count_topics).collect();
    Ok(steps::map_many(context, topics, steps::MANY, NamedTopic::new, move |context, topics| {
        let group = |(id, count): (_, Option<_>)| AskedGroup {
            id,
            topics: count.map(|count| topics.take(count).collect()),
        };
        describe_groups(
            context,
            counts.into_iter().map(group).collect(),
            include_details.then(|| usize::try_from(listed_records).unwrap_or(0)),
        )
    }))
}

/// `listed` is `None` if the client wants no details.
fn describe_groups(context: &Context<'_>, groups: Vec<AskedGroup>, listed: Option<usize>) -> Plan {
    steps::gather(
        context,
        groups,
        WhenFull::LeaveOut,
        move |context, asked| {
            context.authorize_group(AclOperation::Describe, &asked.id)?;
            let Call { partition, op } = call(context, &asked.id, GroupAction::ListOffsets)?;
            let partitions = asked
                .topics
                .as_deref()
                .map(|topics| topics.iter().flat_map(NamedTopic::partitions).collect());
            Ok(Call {
                partition,
                op: PositionQuery(
                    Wanted { group: asked.id.clone(), partitions, listed: listed.unwrap_or(0) },
                    op,
                ),
            })
        },
        move |context, asked, reply, entries| {
            let mut group = DescribedGroup { group_id: asked.id.clone(), ..Default::default() };
            let reply = reply.map(|(positions, all)| {
                entries.withhold_bytes((all - positions.len()) * PARTITION_BYTES);
                positions
            });
            match (reply, &asked.topics) {
                (Err(error), _) => (group.error_code, group.error_message) = error,
                (Ok(positions), None) => group.topics = all_topics(context, &positions),
                (Ok(positions), Some(topics)) => {
                    group.topics = topics.iter().map(|topic| topic.describe(context, &positions)).collect();
                }
            }
            if listed.is_none() {
                let partitions = group.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions.for_each(|partition| partition.details = ShareDetails::default());
            }
            entries.push(&group);
        },
        |_, _| DescribeShareGroupOffsetsResponse::default(),
    )
}

fn describe(context: &Context<'_>, key: TopicPartition, positions: &Positions) -> DescribedPartition {
    let known = positions.get(&key).map(|(start, lag, details)| (*start, *lag, ShareDetails::clone(details)));
    let (start, lag, details) = known.unwrap_or((Some(NOT_STARTED), -1, ShareDetails::default()));
    let (start_offset, error) =
        start.map_or((-1, ErrorCode::CoordinatorNotAvailable), |it| (it, ErrorCode::None));
    let leader = context.cluster.partition(key).filter(|_| start_offset >= 0);
    let leader_epoch = leader.map_or(0, |entry| entry.leader_epoch.0);
    DescribedPartition {
        partition_index: key.partition.0,
        start_offset,
        leader_epoch,
        lag,
        details,
        error_code: error.code(),
        ..Default::default()
    }
}

fn all_topics(context: &Context<'_>, positions: &Positions) -> Vec<DescribedTopic> {
    let topics = by_topic(positions.keys().map(|key| (key.topic, describe(context, *key, positions))));
    let known = topics.filter_map(|(topic_id, partitions)| {
        let topic = context.cluster.topic_by_id(topic_id)?;
        Some(DescribedTopic { topic_name: topic.name.clone(), topic_id, partitions })
    });
    known.collect()
}

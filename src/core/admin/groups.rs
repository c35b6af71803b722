//! Lists, describes and deletes groups of any type, and reads and changes committed offsets.

use super::{Operation, Outcome, Place, Recipient, Refusal, Reply, api, by_topic, per_topic};
use bytes::Bytes;
use ringlog_base::{SortedMap, plural};
use ringlog_wire::generated::MetadataResponse;
use ringlog_wire::generated::list_groups_response::ListedGroup;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestTopic;
use ringlog_wire::generated::offset_fetch_response::OffsetFetchResponseTopic;
use ringlog_wire::generated::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerProtocolAssignment,
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    ListGroupsRequest, ListGroupsResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
};
use ringlog_wire::{Decode, Reader};

/// The newest version of an assignment in the classic protocol. Later versions only add fields at the end.
const ASSIGNMENT_VERSION_MAX: i16 = 3;

/// The protocol of a group. Each has its own request for describing a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupType {
    /// KIP-848.
    Consumer,
    Classic,
    Share,
    /// KIP-1071.
    Streams,
}

impl GroupType {
    /// The name that ListGroups uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Consumer => "consumer",
            GroupType::Classic => "classic",
            GroupType::Share => "share",
            GroupType::Streams => "streams",
        }
    }
}

/// What a coordinator says about a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub kind: GroupType,
    pub state: String,
    pub assignor: String,
    /// `None` for a classic group.
    pub epoch: Option<i32>,
    /// The broker that has answered.
    pub coordinator: String,
    pub members: Vec<Member>,
    /// What else there is to say about a streams group, in words.
    pub status: Option<String>,
    /// The topics that a streams group needs, and whether the broker creates each. See `streams::complete`.
    pub topics: SortedMap<String, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: String,
    /// The ID of a static member.
    pub instance: Option<String>,
    pub client: String,
    pub host: String,
    /// Topics with their partitions.
    pub assignment: Vec<(String, Vec<i32>)>,
    /// In a streams group: its active, standby and warm-up tasks, with names such as `0_3`.
    pub tasks: [Vec<String>; 3],
}

impl Member {
    pub(crate) fn new(
        [id, client, host]: [&str; 3],
        instance: Option<&str>,
        assignment: Vec<(String, Vec<i32>)>,
    ) -> Self {
        let instance = instance.map(str::to_owned);
        Member {
            id: id.to_owned(),
            instance,
            client: client.to_owned(),
            host: host.to_owned(),
            assignment,
            tasks: Default::default(),
        }
    }

    /// The client and its host.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{} {}", self.client, self.host)
    }

    pub fn places(&self) -> impl Iterator<Item = Place> {
        self.assignment
            .iter()
            .flat_map(|(topic, partitions)| partitions.iter().map(|index| (topic.clone(), *index)))
    }
}

/// Says why the lists of all brokers together lack groups, if they do. Only a client that may describe `__consumer_offsets` can tell.
#[must_use]
pub fn unlisted(metadata: &MetadataResponse) -> Option<String> {
    let topic = metadata.topics.iter().find(|it| it.name.as_deref() == Some("__consumer_offsets"))?;
    let count = topic.partitions.iter().filter(|it| it.leader_id < 0).count();
    (count > 0).then(|| {
        format!(
            "the groups in {} of __consumer_offsets are unknown, for lack of a leader",
            plural(count, "partition")
        )
    })
}

/// The groups that a broker coordinates.
pub fn list(broker: i32) -> Operation<Vec<ListedGroup>> {
    let request = ListGroupsRequest::default();
    Operation::new(api::LIST_GROUPS, Recipient::Broker(broker), request, |it: ListGroupsResponse, reply| {
        reply.check("its groups", it.error_code, None).map(|()| it.groups)
    })
}

/// Describes a group if it has this type. Otherwise the coordinator refuses with GROUP_ID_NOT_FOUND, except that
/// DescribeGroups before version 6 describes a classic group in the state `Dead`.
pub fn describe(name: &str, kind: GroupType) -> Operation<Group> {
    let (to, subject, ids) = (Recipient::group(name), format!("group {name}"), vec![name.into()]);
    match kind {
        GroupType::Consumer => {
            let request = ConsumerGroupDescribeRequest { group_ids: ids, ..Default::default() };
            Operation::new(api::CONSUMER_GROUP_DESCRIBE, to, request, move |it, reply| {
                consumer_group(it, reply, &subject)
            })
        }
        GroupType::Share => {
            let request = ShareGroupDescribeRequest { group_ids: ids, ..Default::default() };
            Operation::new(api::SHARE_GROUP_DESCRIBE, to, request, move |it, reply| {
                share_group(it, reply, &subject)
            })
        }
        GroupType::Streams => crate::streams::describe(name),
        GroupType::Classic => {
            let request = DescribeGroupsRequest { groups: ids, ..Default::default() };
            Operation::new(api::DESCRIBE_GROUPS, to, request, move |it, reply| {
                classic_group(it, reply, &subject)
            })
        }
    }
}

fn consumer_group(response: ConsumerGroupDescribeResponse, reply: &Reply, subject: &str) -> Outcome<Group> {
    let it = reply.only(subject, response.groups)?;
    reply.check(subject, it.error_code, it.error_message.as_ref())?;
    let members = it.members.into_iter().map(|it| {
        let topics = it.assignment.topic_partitions.into_iter();
        let topics = topics.map(|it| (it.topic_name.to_string(), it.partitions)).collect();
        Member::new([&it.member_id, &it.client_id, &it.client_host], it.instance_id.as_deref(), topics)
    });
    let (state, assignor) = (it.group_state.to_string(), it.assignor_name.to_string());
    let (epoch, coordinator) = (Some(it.group_epoch), reply.broker.clone());
    Ok(Group {
        kind: GroupType::Consumer,
        state,
        assignor,
        epoch,
        coordinator,
        members: members.collect(),
        status: None,
        topics: SortedMap::new(),
    })
}

fn share_group(response: ShareGroupDescribeResponse, reply: &Reply, subject: &str) -> Outcome<Group> {
    let it = reply.only(subject, response.groups)?;
    reply.check(subject, it.error_code, it.error_message.as_ref())?;
    let members = it.members.into_iter().map(|it| {
        let topics = it.assignment.topic_partitions.into_iter();
        let topics = topics.map(|it| (it.topic_name.to_string(), it.partitions)).collect();
        Member::new([&it.member_id, &it.client_id, &it.client_host], None, topics)
    });
    let (state, assignor) = (it.group_state.to_string(), it.assignor_name.to_string());
    let (epoch, coordinator) = (Some(it.group_epoch), reply.broker.clone());
    Ok(Group {
        kind: GroupType::Share,
        state,
        assignor,
        epoch,
        coordinator,
        members: members.collect(),
        status: None,
        topics: SortedMap::new(),
    })
}

fn classic_group(response: DescribeGroupsResponse, reply: &Reply, subject: &str) -> Outcome<Group> {
    let it = reply.only(subject, response.groups)?;
    reply.check(subject, it.error_code, None)?;
    // Other members, such as workers of Kafka Connect, have assignments in other formats.
    let are_consumers = &*it.protocol_type == "consumer";
    let members = it.members.iter().map(|it| {
        let topics = are_consumers.then(|| assigned(&it.member_assignment)).flatten().unwrap_or_default();
        Member::new([&it.member_id, &it.client_id, &it.client_host], it.group_instance_id.as_deref(), topics)
    });
    let (state, assignor) = (it.group_state.to_string(), it.protocol_data.to_string());
    let (epoch, coordinator) = (None, reply.broker.clone());
    Ok(Group {
        kind: GroupType::Classic,
        state,
        assignor,
        epoch,
        coordinator,
        members: members.collect(),
        status: None,
        topics: SortedMap::new(),
    })
}

/// Decodes an assignment of the classic protocol.
fn assigned(bytes: &Bytes) -> Option<Vec<(String, Vec<i32>)>> {
    let mut reader = Reader::new(bytes.clone());
    let version = reader.i16().ok()?.clamp(0, ASSIGNMENT_VERSION_MAX);
    let topics = ConsumerProtocolAssignment::decode(&mut reader, version).ok()?.assigned_partitions;
    Some(topics.into_iter().map(|it| (it.topic.to_string(), it.partitions)).collect())
}

/// Deletes a group without members.
pub fn delete(name: &str) -> Operation<()> {
    let (request, subject) =
        (DeleteGroupsRequest { groups_names: vec![name.into()] }, format!("group {name}"));
    Operation::new(
        api::DELETE_GROUPS,
        Recipient::group(name),
        request,
        move |it: DeleteGroupsResponse, reply| {
            it.results.iter().try_for_each(|it| reply.check(&subject, it.error_code, None))
        },
    )
}

/// The committed offsets of a group in these partitions or, with `None`, in all partitions.
pub fn committed_offsets(group: &str, places: Option<&[Place]>) -> Operation<SortedMap<Place, i64>> {
    let topic = |(name, partition_indexes): (&str, _)| OffsetFetchRequestTopic {
        name: name.into(),
        partition_indexes,
    };
    let topics = places.map(|places| by_topic(places).into_iter().map(topic).collect());
    let request = OffsetFetchRequest { group_id: group.into(), topics, ..Default::default() };
    let subject = format!("group {group}");
    Operation::new(
        api::OFFSET_FETCH,
        Recipient::group(group),
        request,
        move |it: OffsetFetchResponse, reply| {
            reply.check(&subject, it.error_code, None)?;
            let mut offsets = SortedMap::new();
            for topic in &it.topics {
                for it in topic.partitions.iter().filter(|it| it.committed_offset >= 0) {
                    offsets.insert((topic.name.to_string(), it.partition_index), it.committed_offset);
                }
            }
            Ok(offsets)
        },
    )
}

/// All committed offsets of a group, with their epochs and metadata. With `require_stable`, a partition has an error
/// while a transaction is about to commit an offset in it (KIP-447).
pub fn offset_records(group: &str, require_stable: bool) -> Operation<Vec<OffsetFetchResponseTopic>> {
    let request =
        OffsetFetchRequest { group_id: group.into(), topics: None, require_stable, ..Default::default() };
    let subject = format!("group {group}");
    Operation::new(
        api::OFFSET_FETCH,
        Recipient::group(group),
        request,
        move |it: OffsetFetchResponse, reply| reply.check(&subject, it.error_code, None).map(|()| it.topics),
    )
}

/// Commits offsets as a member with its epoch. A coordinator accepts a commit without a member only while the group is
/// empty.
pub fn commit(group: &str, offsets: &SortedMap<Place, i64>, member: Option<(&str, i32)>) -> Operation<()> {
    commit_with_metadata(group, offsets, member, "")
}

/// Like `commit`, and stores a text with each offset.
pub fn commit_with_metadata(
    group: &str,
    offsets: &SortedMap<Place, i64>,
    member: Option<(&str, i32)>,
    metadata: &str,
) -> Operation<()> {
    let partitions = offsets.iter().map(|(place, at)| {
        (
            place,
            OffsetCommitRequestPartition {
                partition_index: place.1,
                committed_offset: *at,
                committed_metadata: Some(metadata.into()),
                ..Default::default()
            },
        )
    });
    let topic = |(name, partitions): (&str, _)| OffsetCommitRequestTopic {
        name: name.into(),
        partitions,
        ..Default::default()
    };
    let (member, epoch) = member.unwrap_or(("", -1));
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: epoch,
        member_id: member.into(),
        topics: per_topic(partitions).into_iter().map(topic).collect(),
        ..Default::default()
    };
    let subject = format!("group {group}");
    Operation::new(
        api::OFFSET_COMMIT,
        Recipient::group(group),
        request,
        move |it: OffsetCommitResponse, reply| {
            let mut codes = it.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
            reply.check(&subject, codes.find(|code| *code != 0).unwrap_or(0), None)
        },
    )
}

/// Deletes committed offsets. Returns the refusals of the partitions whose offsets stay.
pub fn delete_offsets(group: &str, places: &[Place]) -> Operation<Vec<Refusal>> {
    let partitions =
        places.iter().map(|place| (place, OffsetDeleteRequestPartition { partition_index: place.1 }));
    let topic = |(name, partitions): (&str, _)| OffsetDeleteRequestTopic { name: name.into(), partitions };
    let topics = per_topic(partitions).into_iter().map(topic).collect();
    let (request, subject) =
        (OffsetDeleteRequest { group_id: group.into(), topics }, format!("group {group}"));
    Operation::new(
        api::OFFSET_DELETE,
        Recipient::group(group),
        request,
        move |it: OffsetDeleteResponse, reply| {
            reply.check(&subject, it.error_code, None)?;
            let mut refusals = Vec::new();
            for topic in &it.topics {
                for it in &topic.partitions {
                    let place = format!("{}-{}", topic.name, it.partition_index);
                    refusals.extend(reply.check(&place, it.error_code, None).err());
                }
            }
            Ok(refusals)
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::consumer_protocol_assignment::TopicPartition;
    use ringlog_wire::{Encode, Writer};

    #[test]
    fn assignments_of_the_classic_protocol_are_read() {
        let topic = TopicPartition { topic: "t".into(), partitions: vec![1, 4] };
        let assignment = ConsumerProtocolAssignment { assigned_partitions: vec![topic], user_data: None };
        let mut writer = Writer::new();
        writer.i16(1);
        assignment.encode(&mut writer, 1).unwrap();
        let bytes = Bytes::from(writer.into_pieces().concat());
        assert_eq!(assigned(&bytes), Some(vec![("t".to_owned(), vec![1, 4])]));
        assert_eq!(assigned(&bytes.slice(..bytes.len() / 2)), None);
    }
}

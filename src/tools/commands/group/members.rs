//! The state and the members of a group, of any type.

use super::GroupKind;
use super::share::SHARE;
use crate::offsets::Place;
use crate::report::Table;
use crate::session::Session;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::generated::consumer_group_describe_response::DescribedGroup as ConsumerGroup;
use ringlog_wire::generated::describe_groups_response::DescribedGroup as ClassicGroup;
use ringlog_wire::generated::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerProtocolAssignment,
    DescribeGroupsRequest, DescribeGroupsResponse, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use ringlog_wire::{Decode, Reader};
use std::collections::BTreeMap;

/// The newest version of an assignment in the classic protocol.
const ASSIGNMENT_VERSION_MAX: i16 = 3;

/// What a coordinator says about a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupInfo {
    /// `consumer` (KIP-848), `classic` or `share`.
    pub(super) protocol: &'static str,
    pub(super) state: String,
    pub(super) assignor: String,
    /// HOST:PORT of the group's coordinator.
    pub(super) coordinator: String,
    pub(super) members: Vec<GroupMember>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupMember {
    pub(super) id: String,
    pub(super) client: String,
    host: String,
    pub(super) partitions: Vec<Place>,
}

impl GroupMember {
    /// The client and its host.
    pub(super) fn text(&self) -> String {
        format!("{} {}", self.client, self.host)
    }
}

impl GroupInfo {
    pub(super) fn kind(&self) -> GroupKind {
        if self.protocol == SHARE { GroupKind::Share } else { GroupKind::Consumer }
    }

    pub(super) fn table(&self) -> Table {
        let mut table = Table::new("members", &["member", "client", "host", "partitions"]);
        for member in &self.members {
            let GroupMember { id, client, host, partitions } = member;
            table.row([
                id.as_str().into(),
                client.as_str().into(),
                host.as_str().into(),
                partitions.len().into(),
            ]);
        }
        table
    }
}

/// The ID of the member that reads each partition.
pub(crate) async fn readers(
    session: &mut Session,
    name: &str,
) -> Result<BTreeMap<Place, String>, ClientError> {
    let mut readers = BTreeMap::new();
    for GroupMember { id, partitions, .. } in describe(session, name).await?.members {
        readers.extend(partitions.into_iter().map(|place| (place, id.clone())));
    }
    Ok(readers)
}

/// Asks the coordinator about a group.
pub(super) async fn describe(session: &mut Session, name: &str) -> Result<GroupInfo, ClientError> {
    let coordinator = (CoordinatorType::Group, name);
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![name.into()],
        ..ConsumerGroupDescribeRequest::default()
    };
    let code = |answer: &ConsumerGroupDescribeResponse| answer.groups.first().map_or(0, |it| it.error_code);
    let answer = session.call_coordinator(coordinator, api::CONSUMER_GROUP_DESCRIBE, &request, code).await;
    match answer {
        Ok((answer, broker)) if code(&answer) == 0 => {
            if let Some(group) = answer.groups.first() {
                return Ok(consumer_group(group, broker));
            }
        }
        // The broker is too old for ConsumerGroupDescribe, or the group uses the classic protocol.
        Ok(_) | Err(ClientError::Unsupported { .. }) => {}
        Err(error) => return Err(error),
    }
    let request = DescribeGroupsRequest { groups: vec![name.into()], ..DescribeGroupsRequest::default() };
    let code = |answer: &DescribeGroupsResponse| answer.groups.first().map_or(0, |it| it.error_code);
    let (answer, broker) =
        session.call_coordinator(coordinator, api::DESCRIBE_GROUPS, &request, code).await?;
    let group = answer.groups.first().filter(|group| group.error_code == 0 && &group.group_state != "Dead");
    if let Some(group) = group {
        return Ok(classic_group(group, broker));
    }
    share_group(session, name).await?.ok_or_else(|| ClientError::Refused {
        broker,
        api: api::DESCRIBE_GROUPS.name,
        subject: format!("group {name}"),
        code: Some(code(&answer)).filter(|code| *code != 0).unwrap_or(ErrorCode::GroupIdNotFound.code()),
        message: None,
    })
}

/// `None` if there is no share group with this name.
async fn share_group(session: &mut Session, name: &str) -> Result<Option<GroupInfo>, ClientError> {
    let request =
        ShareGroupDescribeRequest { group_ids: vec![name.into()], include_authorized_operations: false };
    let code = |answer: &ShareGroupDescribeResponse| answer.groups.first().map_or(0, |it| it.error_code);
    let what = api::SHARE_GROUP_DESCRIBE;
    let (answer, coordinator) =
        match session.call_coordinator((CoordinatorType::Group, name), what, &request, code).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            other => other?,
        };
    let Some(group) = answer.groups.first().filter(|group| group.error_code == 0) else { return Ok(None) };
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        GroupMember {
            id: member.member_id.to_string(),
            client: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: topics
                .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_name.to_string(), *index)))
                .collect(),
        }
    });
    let (state, assignor) = (group.group_state.to_string(), group.assignor_name.to_string());
    Ok(Some(GroupInfo { protocol: SHARE, state, assignor, coordinator, members: members.collect() }))
}

fn consumer_group(group: &ConsumerGroup, coordinator: String) -> GroupInfo {
    let members = group.members.iter().map(|member| GroupMember {
        id: member.member_id.to_string(),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        partitions: member
            .assignment
            .topic_partitions
            .iter()
            .flat_map(|topic| {
                topic.partitions.iter().map(|partition| (topic.topic_name.to_string(), *partition))
            })
            .collect(),
    });
    GroupInfo {
        protocol: "consumer",
        state: group.group_state.to_string(),
        assignor: group.assignor_name.to_string(),
        coordinator,
        members: members.collect(),
    }
}

fn classic_group(group: &ClassicGroup, coordinator: String) -> GroupInfo {
    let is_consumer = &group.protocol_type == "consumer";
    let members = group.members.iter().map(|member| GroupMember {
        id: member.member_id.to_string(),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        partitions: if is_consumer { assigned(&member.member_assignment) } else { Vec::new() },
    });
    GroupInfo {
        protocol: "classic",
        state: group.group_state.to_string(),
        assignor: group.protocol_data.to_string(),
        coordinator,
        members: members.collect(),
    }
}

/// Decodes the partitions in an assignment of the classic protocol. Empty if the assignment can't be decoded.
fn assigned(bytes: &Bytes) -> Vec<Place> {
    let decode = || {
        let mut reader = Reader::new(bytes.clone());
        let version = reader.i16().ok()?.min(ASSIGNMENT_VERSION_MAX);
        ConsumerProtocolAssignment::decode(&mut reader, version).ok()
    };
    let topics = decode().map(|assignment| assignment.assigned_partitions).unwrap_or_default();
    let places = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic.to_string(), *partition)));
    places.collect()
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
        assert_eq!(assigned(&bytes), [("t".to_owned(), 1), ("t".to_owned(), 4)]);
        assert_eq!(assigned(&bytes.slice(..bytes.len() / 2)), []);
    }
}

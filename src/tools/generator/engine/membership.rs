//! A member of a consumer group, by the classic protocol, which every broker has. The group's leader deals out the partitions.

use super::context::ThreadContext;
use bytes::Bytes;
use ringlog_base::{ErrorCode, Order};
use ringlog_client::{BrokerConnection, ClientError, CoordinatorType, api};
use ringlog_wire::generated::consumer_protocol_assignment::TopicPartition;
use ringlog_wire::generated::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ringlog_wire::generated::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ringlog_wire::generated::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ringlog_wire::generated::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, HeartbeatResponse,
    JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};
use std::ops::Range;

/// Session and rebalance timeouts of the members.
const SESSION_MS: i32 = 10_000;

/// The first version of LeaveGroup with a list of members (KIP-345).
const LEAVE_MEMBERS_FROM: i16 = 3;

const PROTOCOL_TYPE: Str = Str::from_static("consumer");
const PROTOCOL: Str = Str::from_static("roundrobin");

pub(super) struct Membership {
    pub(super) connection: BrokerConnection,
    pub(super) group: Str,
    /// Empty until the coordinator has given one.
    pub(super) id: Str,
    pub(super) generation: i32,
}

/// What a rebalance has given to a member.
pub(super) struct Assignment {
    pub(super) partitions: Vec<TopicPartition>,
    /// The number of members in this generation.
    pub(super) members: u32,
}

impl Membership {
    /// Connects to the group's coordinator.
    pub(super) async fn open(ctx: &ThreadContext, group: &str, id: Str) -> Result<Self, ClientError> {
        let connection = ctx.client().coordinator(CoordinatorType::Group, group).await?;
        Ok(Membership { connection, group: group.into(), id, generation: -1 })
    }

    /// Joins the group for some of the run's topics, and waits for the assignment.
    pub(super) async fn join(
        &mut self,
        ctx: &ThreadContext,
        topics: Range<usize>,
    ) -> Result<Assignment, ClientError> {
        let names = ctx.topics[topics.clone()].iter().map(|name| name.as_str().into()).collect();
        let metadata = encode(&ConsumerProtocolSubscription { topics: names, ..Default::default() });
        loop {
            let request = JoinGroupRequest {
                group_id: self.group.clone(),
                session_timeout_ms: SESSION_MS,
                rebalance_timeout_ms: SESSION_MS,
                member_id: self.id.clone(),
                protocol_type: PROTOCOL_TYPE,
                protocols: vec![JoinGroupRequestProtocol { name: PROTOCOL, metadata: metadata.clone() }],
                ..JoinGroupRequest::default()
            };
            let joined: JoinGroupResponse = self.connection.call(api::JOIN_GROUP, &request).await?;
            if !joined.member_id.is_empty() {
                self.id = joined.member_id;
            }
            if !self.is_accepted(api::JOIN_GROUP, joined.error_code)? {
                continue;
            }
            self.generation = joined.generation_id;
            let members = joined.members.into_iter().filter(|_| joined.leader == self.id);
            let request = SyncGroupRequest {
                group_id: self.group.clone(),
                generation_id: self.generation,
                member_id: self.id.clone(),
                protocol_type: Some(PROTOCOL_TYPE),
                protocol_name: Some(PROTOCOL),
                assignments: deal(ctx, ctx.parts_of(&topics), members.map(|it| it.member_id).collect()),
                ..SyncGroupRequest::default()
            };
            let synced: SyncGroupResponse = self.connection.call(api::SYNC_GROUP, &request).await?;
            if self.is_accepted(api::SYNC_GROUP, synced.error_code)? {
                let (broker, api) = (self.connection.broker().to_owned(), api::SYNC_GROUP.name);
                return decode(synced.assignment).ok_or(ClientError::Malformed { broker, api });
            }
        }
    }

    /// Returns false if the member has to join again.
    pub(super) async fn heartbeat(&mut self) -> Result<bool, ClientError> {
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            ..HeartbeatRequest::default()
        };
        let answer: HeartbeatResponse = self.connection.call(api::HEARTBEAT, &request).await?;
        self.is_accepted(api::HEARTBEAT, answer.error_code)
    }

    /// Interprets the error code of a response. Returns false if the member has to join again.
    pub(super) fn is_accepted(
        &mut self,
        what: ringlog_client::SupportedApi,
        code: i16,
    ) -> Result<bool, ClientError> {
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => return Ok(true),
            Some(
                ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration,
            ) => {}
            Some(ErrorCode::UnknownMemberId) => self.id = Str::default(),
            _ => return Err(self.connection.refused(what, &format!("group {}", self.group), code, None)),
        }
        Ok(false)
    }

    pub(super) async fn leave(&mut self) -> Result<(), ClientError> {
        let connection = &mut self.connection;
        let names_several =
            connection.versions().pick(api::LEAVE_GROUP, connection.broker())? >= LEAVE_MEMBERS_FROM;
        let identity = MemberIdentity { member_id: self.id.clone(), ..MemberIdentity::default() };
        let request = LeaveGroupRequest {
            group_id: self.group.clone(),
            member_id: if names_several { Str::default() } else { self.id.clone() },
            members: if names_several { vec![identity] } else { Vec::new() },
        };
        let answer: LeaveGroupResponse = connection.call(api::LEAVE_GROUP, &request).await?;
        connection.close();
        self.is_accepted(api::LEAVE_GROUP, answer.error_code).map(drop)
    }
}

/// Gives the partitions to the members in turn. The user data tells them how many they are.
fn deal(ctx: &ThreadContext, parts: Range<usize>, mut members: Vec<Str>) -> Vec<SyncGroupRequestAssignment> {
    members.order();
    let assignment = |(nth, member_id): (usize, &Str)| {
        let own = Vec::from_iter(ctx.partitions[parts.clone()].iter().skip(nth).step_by(members.len()));
        let topics = own.chunk_by(|a, b| a.0 == b.0).map(|keys| TopicPartition {
            topic: ctx.topics[keys[0].0 as usize].as_str().into(),
            partitions: keys.iter().map(|key| key.1).collect(),
        });
        let user_data = Some(Bytes::copy_from_slice(&(members.len() as u32).to_be_bytes()));
        let assignment =
            encode(&ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data });
        SyncGroupRequestAssignment { member_id: member_id.clone(), assignment }
    };
    members.iter().enumerate().map(assignment).collect()
}

/// Encodes a message of the consumers' embedded protocol, in version 0.
fn encode(message: &dyn Encode) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(0);
    message.encode(&mut writer, 0).expect("version 0 has all fields that are set");
    writer.into_pieces().concat().into()
}

fn decode(bytes: Bytes) -> Option<Assignment> {
    let mut reader = Reader::new(bytes);
    reader.i16().ok()?;
    let it = ConsumerProtocolAssignment::decode(&mut reader, 0).ok()?;
    let members = u32::from_be_bytes(*it.user_data?.first_chunk()?);
    Some(Assignment { partitions: it.assigned_partitions, members })
}

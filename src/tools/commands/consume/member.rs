//! A member of a consumer group. The coordinator assigns its partitions (KIP-848).

use crate::offsets::Place;
use crate::session::Session;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringlog_admin::groups;
use ringlog_admin::retry::is_coordinator_moving;
use ringlog_admin::routing::Transport as _;
use ringlog_base::{ErrorCode, Order, SortedMap, TopicId};
use ringlog_client::{BrokerConnection, ClientError, CoordinatorType, api};
use ringlog_io::Runtime as _;
use ringlog_wire::generated::ConsumerGroupHeartbeatResponse;
use ringlog_wire::generated::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use std::time::Duration;

/// How long the group waits for this member to give up partitions, in ms.
const REBALANCE_TIMEOUT_MS: i32 = 60_000;

/// The epochs with which a member joins and leaves.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

pub(super) struct Member {
    group: String,
    /// The names of the subscribed topics.
    topics: SortedMap<TopicId, String>,
    id: String,
    epoch: i32,
    coordinator: BrokerConnection,
    owned: Vec<Place>,
    /// Whether this member has acknowledged its current assignment to the coordinator.
    is_acknowledged: bool,
    next_heartbeat: Duration,
}

impl Member {
    /// Creates a member, which joins the group with its first heartbeat.
    pub(super) async fn new(
        session: &mut Session,
        group: &str,
        topics: SortedMap<TopicId, String>,
    ) -> Result<Member, ClientError> {
        let secret = session.world.secret();
        let coordinator = session.coordinator(CoordinatorType::Group, group).await?;
        Ok(Member {
            group: group.to_owned(),
            topics,
            id: URL_SAFE_NO_PAD.encode(&secret[..16]),
            epoch: JOIN,
            coordinator,
            owned: Vec::new(),
            is_acknowledged: false,
            next_heartbeat: Duration::ZERO,
        })
    }

    /// Sends a heartbeat if it is due. Returns the partitions of this member if they have changed.
    pub(super) async fn heartbeat(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<Vec<Place>>, ClientError> {
        if session.is_before(self.next_heartbeat) && self.is_acknowledged {
            return Ok(None);
        }
        let request = self.request(self.epoch);
        let answer = self.coordinator.call(api::CONSUMER_GROUP_HEARTBEAT, &request).await;
        let answer: ConsumerGroupHeartbeatResponse = match answer {
            Err(ClientError::Lost { .. }) => return self.find_coordinator(session).await.map(|()| None),
            other => other?,
        };
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) => {
                // The group has removed this member, and has given its partitions to other members.
                (self.epoch, self.is_acknowledged) = (JOIN, false);
                self.owned.clear();
                return Ok(Some(Vec::new()));
            }
            _ if is_coordinator_moving(answer.error_code) => {
                return self.find_coordinator(session).await.map(|()| None);
            }
            _ => {
                let (subject, message) = (format!("group {}", self.group), answer.error_message.as_deref());
                let what = api::CONSUMER_GROUP_HEARTBEAT;
                return Err(self.coordinator.refused(what, &subject, answer.error_code, message));
            }
        }
        let interval = Duration::from_millis(u64::try_from(answer.heartbeat_interval_ms).unwrap_or(1000));
        self.next_heartbeat = session.world.mono() + interval;
        (self.epoch, self.is_acknowledged) = (answer.member_epoch, true);
        let Some(assignment) = answer.assignment else { return Ok(None) };
        let mut partitions: Vec<Place> = Vec::new();
        for topic in &assignment.topic_partitions {
            if let Some(name) = self.topics.get(&topic.topic_id) {
                partitions.extend(topic.partitions.iter().map(|partition| (name.clone(), *partition)));
            }
        }
        partitions.order();
        if partitions == self.owned {
            return Ok(None);
        }
        self.owned.clone_from(&partitions);
        self.is_acknowledged = false;
        Ok(Some(partitions))
    }

    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.group.as_str().into(),
            member_id: self.id.as_str().into(),
            member_epoch: epoch,
            ..ConsumerGroupHeartbeatRequest::default()
        };
        if epoch == LEAVE || self.is_acknowledged {
            return request;
        }
        let owned = self.topics.iter().map(|(id, name)| TopicPartitions {
            topic_id: *id,
            partitions: self.owned.iter().filter(|place| place.0 == *name).map(|place| place.1).collect(),
        });
        ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            subscribed_topic_names: Some(self.topics.values().map(|name| name.as_str().into()).collect()),
            topic_partitions: Some(owned.filter(|topic| !topic.partitions.is_empty()).collect()),
            ..request
        }
    }

    /// Connects to the coordinator again. It may have moved, or be restarting.
    async fn find_coordinator(&mut self, session: &mut Session) -> Result<(), ClientError> {
        self.coordinator.close();
        let until = session.retry_until();
        loop {
            session.pause().await;
            match session.coordinator(CoordinatorType::Group, &self.group).await {
                Ok(coordinator) => {
                    self.coordinator = coordinator;
                    return Ok(());
                }
                Err(error) if error.is_passing() && session.may_retry(until) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Commits the next offsets. Returns false if the group no longer accepts them from this member.
    pub(super) async fn commit(
        &mut self,
        session: &mut Session,
        offsets: &SortedMap<Place, i64>,
    ) -> Result<bool, ClientError> {
        if offsets.is_empty() {
            return Ok(true);
        }
        let (operation, until) =
            (groups::commit(&self.group, offsets, Some((&self.id, self.epoch))), session.retry_until());
        let is_fenced = |code| {
            let fenced =
                [ErrorCode::StaleMemberEpoch, ErrorCode::UnknownMemberId, ErrorCode::FencedMemberEpoch];
            fenced.map(ErrorCode::code).contains(&code)
        };
        loop {
            let error = match self.coordinator.run(&operation).await {
                Ok(()) => return Ok(true),
                Err(ClientError::Refused { code, .. }) if is_fenced(code) => return Ok(false),
                Err(error) => error,
            };
            let is_moving = match &error {
                ClientError::Refused { code, .. } => is_coordinator_moving(*code),
                other => other.is_passing(),
            };
            if !is_moving || !session.may_retry(until) {
                return Err(error);
            }
            self.find_coordinator(session).await?;
        }
    }

    /// Leaves the group, so that other members get the partitions at once.
    pub(super) async fn leave(&mut self) {
        let request = self.request(LEAVE);
        // If this heartbeat fails, the group notices the member's absence by its session timeout.
        let _: Result<ConsumerGroupHeartbeatResponse, _> =
            self.coordinator.call(api::CONSUMER_GROUP_HEARTBEAT, &request).await;
        self.coordinator.close();
    }
}

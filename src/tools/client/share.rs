//! A member of a share group (KIP-932): joins, acquires records from the leaders, and acknowledges them.
//!
//! Acknowledgements travel with the next fetch, as those of Kafka's Java client do.

use super::delivery::{Acknowledged, Delivery};
use super::{BrokerConnection, ClientError, ClusterClient, ConnectOptions};
use ringlog_admin::retry::{is_coordinator_moving, is_retriable};
use ringlog_admin::topology::Topology;
use ringlog_admin::{CoordinatorType, api};
use ringlog_base::{ErrorCode, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
use ringlog_wire::Str;
use ringlog_wire::generated::share_acknowledge_request::{self as closing, ShareAcknowledgeRequest};
use ringlog_wire::generated::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use ringlog_wire::generated::share_fetch_response::ShareFetchResponse;
use ringlog_wire::generated::{
    ShareAcknowledgeResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use std::time::Duration;

/// The epochs with which a member or a session begins and ends.
const BEGIN: i32 = 0;
const END: i32 = -1;

/// The pause after an error, and between the heartbeats of a member without partitions.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a fetch waits for records. With several leaders it waits for `PAUSE`, so that an idle leader doesn't hold up
/// the records of another.
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// The share session with one leader.
#[derive(Default)]
struct LeaderSession {
    address: String,
    connection: Option<BrokerConnection>,
    epoch: i32,
    /// The assigned partitions that this broker leads.
    partitions: Vec<TopicPartition>,
    /// Partitions that the next fetch removes from the session.
    forgotten: Vec<TopicPartition>,
    unanswered: Vec<Acknowledged>,
}

impl LeaderSession {
    /// The partitions with their acknowledgements.
    fn topics(&self) -> Vec<FetchTopic> {
        let mut all: SortedMap<_, _> = self.partitions.iter().map(|key| (*key, Vec::new())).collect();
        for run in &self.unanswered {
            all.entry(run.partition).or_default().push(AcknowledgementBatch {
                first_offset: run.offsets.start,
                last_offset: run.offsets.end - 1,
                acknowledge_types: vec![run.kind as i8],
            });
        }
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (key, acknowledgement_batches) in all {
            let partition = FetchPartition { partition_index: key.partition.0, acknowledgement_batches };
            match topics.last_mut() {
                Some(last) if last.topic_id == key.topic => last.partitions.push(partition),
                _ => topics.push(FetchTopic { topic_id: key.topic, partitions: vec![partition] }),
            }
        }
        topics
    }

    /// Moves the acknowledgements of a partition, or of all with `None`, to `answers`.
    fn answer(&mut self, key: Option<TopicPartition>, error_code: i16, answers: &mut Vec<Acknowledged>) {
        let runs = self.unanswered.extract_if(.., |run| key.is_none_or(|key| key == run.partition));
        answers.extend(runs.map(|run| Acknowledged { error_code, ..run }));
    }

    /// Closes the connection, which makes the leader release what the member holds.
    fn abandon(&mut self, answers: &mut Vec<Acknowledged>) {
        self.answer(None, ErrorCode::NetworkException.code(), answers);
        self.connection.take().iter_mut().for_each(BrokerConnection::close);
        self.epoch = BEGIN;
    }
}

pub struct ShareMember {
    world: RtWorld,
    options: ConnectOptions,
    cluster: ClusterClient,
    group: Str,
    id: Str,
    topics: Vec<String>,
    names: SortedMap<TopicId, String>,
    epoch: i32,
    coordinator: Option<BrokerConnection>,
    next_heartbeat: Duration,
    assigned: Vec<TopicPartition>,
    knows_leaders: bool,
    leaders: SortedMap<i32, LeaderSession>,
    had_records: bool,
    failing_since: Option<Duration>,
    /// The acknowledgements that were answered or have failed. The caller empties this list.
    pub answers: Vec<Acknowledged>,
}

impl ShareMember {
    /// Creates a member, which joins the group with its first heartbeat.
    #[must_use]
    pub fn new(
        world: &RtWorld,
        options: &ConnectOptions,
        bootstrap: &[String],
        group: &str,
        topics: &[String],
    ) -> Self {
        ShareMember {
            world: world.clone(),
            options: options.clone(),
            cluster: ClusterClient::new(world, options, bootstrap).without_retries(),
            group: group.into(),
            id: format!("{:016x}{:016x}", world.random(), world.random()).into(),
            topics: topics.to_vec(),
            names: SortedMap::new(),
            epoch: BEGIN,
            coordinator: None,
            next_heartbeat: Duration::ZERO,
            assigned: Vec::new(),
            knows_leaders: true,
            leaders: SortedMap::new(),
            had_records: false,
            failing_since: None,
            answers: Vec::new(),
        }
    }

    #[must_use]
    pub fn has_partitions(&self) -> bool {
        !self.assigned.is_empty()
    }

    /// Sends a heartbeat if one is due, and the acknowledgements. Acquires about `records` records from each leader, or
    /// at most that many with `is_exact`. With 0 records, only the heartbeat is sent.
    ///
    /// # Errors
    /// An error is permanent, or errors have lasted for the time limit of a request.
    pub async fn poll(&mut self, records: i32, is_exact: bool) -> Result<Vec<Delivery>, ClientError> {
        let mut deliveries = Vec::new();
        let mut result = self.heartbeat().await;
        if !self.knows_leaders {
            result = result.and(self.find_leaders().await);
        }
        if records > 0 {
            result = result.and(self.fetch(records, is_exact, &mut deliveries).await);
        }
        self.had_records = !deliveries.is_empty();
        let (now, has_failed) = (self.world.mono(), result.is_err());
        self.failing_since = self.failing_since.or(Some(now)).filter(|_| has_failed && !self.had_records);
        if let Err(error) = result
            && (!is_transient(&error) || self.failing_since.is_some_and(|it| now > it + self.options.timeout))
        {
            return Err(error);
        }
        if !self.had_records && (has_failed || records == 0 || self.leaders.is_empty()) {
            self.world.sleep(PAUSE).await;
        }
        Ok(deliveries)
    }

    /// Queues the acknowledgements of a delivery for the next `poll`, or for `leave`.
    pub fn acknowledge(&mut self, delivery: &Delivery, runs: Vec<Acknowledged>) {
        self.leaders.entry(delivery.leader).or_default().unanswered.extend(runs);
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        if self.world.mono() < self.next_heartbeat && self.has_partitions() {
            return Ok(());
        }
        let mut coordinator = match self.coordinator.take() {
            Some(coordinator) => coordinator,
            None => self.cluster.coordinator(CoordinatorType::Group, &self.group).await?,
        };
        let names = || self.topics.iter().map(|name| name.as_str().into()).collect();
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: (self.epoch == BEGIN).then(names),
        };
        let what = api::SHARE_GROUP_HEARTBEAT;
        let answer: ShareGroupHeartbeatResponse = coordinator.call(what, &request).await?;
        if answer.error_code != 0 {
            // Joining again is right after every error, because the coordinator keeps a member that it knows.
            self.epoch = BEGIN;
            coordinator.close();
            let (subject, message) = (format!("group {}", self.group), answer.error_message.as_deref());
            return Err(coordinator.refused(what, &subject, answer.error_code, message));
        }
        let interval = Duration::from_millis(answer.heartbeat_interval_ms.unsigned_abs().into());
        (self.epoch, self.next_heartbeat) = (answer.member_epoch, self.world.mono() + interval);
        self.coordinator = Some(coordinator);
        if let Some(assignment) = answer.assignment {
            self.assigned.clear();
            for topic in &assignment.topic_partitions {
                self.assigned.extend(topic.partitions.iter().map(|index| key(topic.topic_id, *index)));
            }
            self.knows_leaders = false;
        }
        Ok(())
    }

    async fn find_leaders(&mut self) -> Result<(), ClientError> {
        let topology = Topology::from(self.cluster.metadata(Some(&self.topics)).await?);
        self.leaders.values_mut().for_each(|session| session.forgotten.append(&mut session.partitions));
        self.knows_leaders = true;
        for key in &self.assigned {
            let found =
                topology.topics.iter().find(|(_, info)| info.id == key.topic).and_then(|(name, info)| {
                    let leader = info.leader(key.partition.0)?.id;
                    Some((name, leader, topology.brokers.get(&leader)?))
                });
            let Some((name, leader, address)) = found else {
                self.knows_leaders = false;
                continue;
            };
            self.names.insert(key.topic, name.to_string());
            let session = self.leaders.entry(leader).or_default();
            session.address.clone_from(address);
            session.partitions.push(*key);
            session.forgotten.retain(|other| other != key);
        }
        Ok(())
    }

    /// Fetches from all leaders at the same time.
    async fn fetch(
        &mut self,
        records: i32,
        is_exact: bool,
        out: &mut Vec<Delivery>,
    ) -> Result<(), ClientError> {
        self.leaders.retain(|_, session| {
            let is_needed = !session.partitions.is_empty() || !session.unanswered.is_empty();
            if !is_needed {
                session.abandon(&mut self.answers);
            }
            is_needed
        });
        let wait = match (self.leaders.len(), self.had_records) {
            (1, _) => FETCH_WAIT,
            (_, false) => PAUSE,
            (_, true) => Duration::ZERO,
        };
        let mut result = Ok(());
        let mut leaders = std::mem::take(&mut self.leaders);
        for session in leaders.values_mut() {
            let forgotten = session.forgotten.drain(..).filter(|_| session.epoch != BEGIN);
            let forget = |key: TopicPartition| ForgottenTopic {
                topic_id: key.topic,
                partitions: vec![key.partition.0],
            };
            let request = ShareFetchRequest {
                forgotten_topics_data: forgotten.map(forget).collect(),
                group_id: Some(self.group.clone()),
                member_id: Some(self.id.clone()),
                share_session_epoch: session.epoch,
                max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(0),
                min_bytes: 1,
                max_bytes: 50 << 20,
                max_records: records,
                batch_size: records,
                share_acquire_mode: is_exact.into(),
                is_renew_ack: false,
                topics: session.topics(),
            };
            if let Err(error) = self.send(session, request).await {
                session.abandon(&mut self.answers);
                result = Err(error);
            }
        }
        for (id, session) in &mut leaders {
            let Some(connection) = &mut session.connection else { continue };
            result = result.and(match connection.receive_response(api::SHARE_FETCH).await {
                Ok(answer) => self.read(*id, session, answer, out),
                Err(error) => {
                    session.abandon(&mut self.answers);
                    Err(error)
                }
            });
        }
        self.leaders = leaders;
        self.knows_leaders &= result.is_ok();
        result
    }

    async fn send(
        &self,
        session: &mut LeaderSession,
        mut request: ShareFetchRequest,
    ) -> Result<(), ClientError> {
        let connection = match &mut session.connection {
            Some(connection) => connection,
            none => none
                .insert(BrokerConnection::open(&self.world.shared(), &session.address, &self.options).await?),
        };
        if connection.versions().pick(api::SHARE_FETCH, &session.address)? < 2 {
            request.share_acquire_mode = 0;
        }
        connection.send_request(api::SHARE_FETCH, &request).await
    }

    fn read(
        &mut self,
        leader: i32,
        session: &mut LeaderSession,
        answer: ShareFetchResponse,
        out: &mut Vec<Delivery>,
    ) -> Result<(), ClientError> {
        let mut failure = (answer.error_code, answer.error_message, format!("group {}", self.group));
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        for topic in answer.responses {
            let name = self.names.get(&topic.topic_id).map_or("", String::as_str);
            for data in topic.partitions {
                let partition = key(topic.topic_id, data.partition_index);
                session.answer(Some(partition), data.acknowledge_error_code, &mut self.answers);
                if data.error_code != 0 {
                    failure =
                        (data.error_code, data.error_message, format!("{name}-{}", data.partition_index));
                } else if !data.acquired_records.is_empty() {
                    let mut batches = data.records.unwrap_or_default().0;
                    if batches.len() > 1 {
                        batches = vec![batches.concat().into()];
                    }
                    let (topic, acquired) = (name.to_owned(), data.acquired_records);
                    out.push(Delivery { partition, topic, leader, batches, acquired });
                }
            }
        }
        session.answer(None, ErrorCode::NetworkException.code(), &mut self.answers);
        if answer.error_code != 0 {
            session.abandon(&mut self.answers);
        }
        let (code, message, subject) = failure;
        let (broker, message) = (session.address.clone(), message.map(|it| it.to_string()));
        match code {
            0 => Ok(()),
            _ => Err(ClientError::Refused { broker, api: api::SHARE_FETCH.name, subject, code, message }),
        }
    }

    /// Sends the last acknowledgements, releases all other records, and leaves the group.
    pub async fn leave(&mut self) {
        for session in self.leaders.values_mut() {
            let batch = |it: AcknowledgementBatch| closing::AcknowledgementBatch {
                first_offset: it.first_offset,
                last_offset: it.last_offset,
                acknowledge_types: it.acknowledge_types,
            };
            let partition = |it: FetchPartition| closing::AcknowledgePartition {
                partition_index: it.partition_index,
                acknowledgement_batches: it.acknowledgement_batches.into_iter().map(batch).collect(),
            };
            session.partitions.clear();
            let topics = session.topics().into_iter().map(|it| closing::AcknowledgeTopic {
                topic_id: it.topic_id,
                partitions: it.partitions.into_iter().map(partition).collect(),
            });
            let request = ShareAcknowledgeRequest {
                group_id: Some(self.group.clone()),
                member_id: Some(self.id.clone()),
                share_session_epoch: END,
                is_renew_ack: false,
                topics: topics.collect(),
            };
            if let Some(connection) = &mut session.connection
                && let Ok::<ShareAcknowledgeResponse, _>(answer) =
                    connection.call(api::SHARE_ACKNOWLEDGE, &request).await
            {
                for topic in &answer.responses {
                    for it in &topic.partitions {
                        let partition = key(topic.topic_id, it.partition_index);
                        session.answer(Some(partition), it.error_code, &mut self.answers);
                    }
                }
            }
            session.abandon(&mut self.answers);
        }
        if self.coordinator.is_some() {
            (self.epoch, self.next_heartbeat) = (END, Duration::ZERO);
            // If this heartbeat fails, the group notices the member's absence by its session timeout.
            let _ = self.heartbeat().await;
        }
        self.coordinator.take().iter_mut().for_each(BrokerConnection::close);
    }
}

fn key(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(index) }
}

fn is_transient(error: &ClientError) -> bool {
    use ErrorCode as E;
    let codes = [
        E::UnknownMemberId,
        E::FencedMemberEpoch,
        E::FencedStateEpoch,
        E::UnknownTopicId,
        E::ShareSessionNotFound,
        E::InvalidShareSessionEpoch,
        E::ShareSessionLimitReached,
        // Apache Kafka's answer for a partition whose state isn't initialized yet.
        E::UnknownServerError,
    ];
    match error {
        ClientError::Refused { code, .. } => {
            is_retriable(*code) || is_coordinator_moving(*code) || codes.iter().any(|it| it.code() == *code)
        }
        other => other.is_passing(),
    }
}

//! A member of the share group. It has a session with one broker at a time. During the faults it also releases, rejects
//! and forgets records, renews locks, stalls, drops its connection and vanishes.

use super::caller::{Caller, Target};
use super::history::{Fetch, Lock, Outcome};
use super::record::decode;
use super::{GROUP, Queue, Stage, TOPIC};
use crate::broker::SimNode;
use crate::client::{Client, SHARE_ACKNOWLEDGE, SHARE_FETCH, SHARE_HEARTBEAT};
use crate::world::wall_ms;
use futures_lite::future::or;
use ringlog_base::{Offset, Order};
use ringlog_wire::Str;
use ringlog_wire::generated::share_fetch_response::PartitionData;
use ringlog_wire::generated::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, share_acknowledge_request as acknowledge,
    share_fetch_request as fetch,
};
use std::rc::Rc;
use std::time::Duration;

/// The acknowledgements of one request, in the order of partitions and offsets.
type Acks = Vec<(Lock, Outcome)>;

struct Member {
    queue: Rc<Queue>,
    caller: Caller,
    id: Str,
    epoch: i32,
    assignment: Vec<i32>,
    /// The member keeps its records when a session fails, and acknowledges them in the next.
    held: Vec<Lock>,
    /// The chance that the member is still at work when it could acknowledge. Some hold records across a change of leader.
    busy_percent: u64,
}

struct Session {
    node: Rc<SimNode>,
    client: Client,
    epoch: i32,
    partitions: Vec<i32>,
    /// The partitions for which the broker has named another leader.
    moved: Vec<i32>,
}

/// Works until the round is over.
pub(super) async fn work(caller: Caller) {
    let queue = caller.queue.clone();
    let new_id = || Str::from(format!("member-{}", queue.exec.below(u64::MAX)));
    let mut member = Member {
        queue: queue.clone(),
        caller,
        id: new_id(),
        epoch: 0,
        assignment: Vec::new(),
        held: Vec::new(),
        busy_percent: if queue.exec.chance(50) { 90 } else { 30 },
    };
    while queue.stage.get() != Stage::Over {
        // A member goes on with its old assignment while its coordinator is away.
        let is_due = member.assignment.is_empty() || !queue.misbehaves(60);
        if is_due && member.heartbeat(member.epoch).await.is_none() {
            member.caller.back_off().await;
        }
        if member.run_session().await.is_none() {
            member.caller.back_off().await;
        }
        if queue.misbehaves(5) {
            (member.id, member.epoch, member.held) = (new_id(), 0, Vec::new());
        }
    }
    queue.history.borrow_mut().let_go(&member.held, queue.exec.now());
    member.heartbeat(-1).await;
}

/// Joins the acknowledgements of neighbouring offsets: the first offset, the last offset and the types.
fn batches(acks: &Acks, partition: i32) -> Vec<(Offset, Offset, Vec<i8>)> {
    let own: Vec<_> = acks.iter().filter(|(lock, _)| lock.partition == partition).collect();
    let batch = |run: &[&(Lock, Outcome)]| {
        let mut types: Vec<i8> = run.iter().map(|(_, outcome)| *outcome as i8).collect();
        if types.iter().all(|it| *it == types[0]) {
            types.truncate(1);
        }
        (run[0].0.offset, run[run.len() - 1].0.offset, types)
    };
    own.chunk_by(|a, b| a.0.offset + 1 == b.0.offset).map(batch).collect()
}

/// Returns `None` if the session is over. It has ended with its process (122), a late request has used it (123), or
/// there is no memory (133).
fn check_session(error: i16) -> Option<()> {
    assert!(matches!(error, 0 | 122 | 123 | 133), "a share session fails with error {error}");
    (error == 0).then_some(())
}

impl Member {
    async fn heartbeat(&mut self, member_epoch: i32) -> Option<()> {
        let request = ShareGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec![TOPIC.into()]),
        };
        let answer: ShareGroupHeartbeatResponse =
            self.caller.call(Target::GroupCoordinator, SHARE_HEARTBEAT, &request).await?;
        match answer.error_code {
            0 => self.epoch = answer.member_epoch,
            // The member's session has timed out.
            25 => self.epoch = 0,
            // A coordinator that doesn't know of its successor has an older epoch.
            110 if self.queue.brokers.len() > 1 => self.epoch = 0,
            14..=16 => return None,
            error => panic!("a heartbeat fails with error {error}: {:?}", answer.error_message),
        }
        if let Some(assignment) = answer.assignment {
            self.assignment = assignment.topic_partitions.into_iter().flat_map(|it| it.partitions).collect();
        }
        Some(())
    }

    /// Connects to the leader of a held record, or of an assigned partition.
    async fn open_session(&mut self) -> Option<Session> {
        let drawn = self.assignment.get(self.queue.exec.below(self.assignment.len().max(1) as u64) as usize);
        let wanted = self.held.first().map(|lock| lock.partition).or(drawn.copied())?;
        let mut all = self.caller.describe(TOPIC).await?.partitions;
        let leader = all.iter().find(|it| it.partition_index == wanted)?.leader_id;
        all.retain(|it| {
            it.leader_id == leader
                && (it.partition_index == wanted || self.assignment.contains(&it.partition_index))
        });
        let (node, client) = self.caller.connect(leader)?;
        let partitions: Vec<i32> = all.iter().map(|it| it.partition_index).collect();
        let dropped: Vec<Lock> =
            self.held.extract_if(.., |lock| !partitions.contains(&lock.partition)).collect();
        self.queue.history.borrow_mut().let_go(&dropped, self.queue.exec.now());
        Some(Session { node, client, epoch: 0, partitions, moved: Vec::new() })
    }

    async fn run_session(&mut self) -> Option<()> {
        let mut session = self.open_session().await?;
        let outcome = self.exchange(&mut session).await;
        // The end of the connection releases the records, except those whose locks a new leader has inherited.
        let mut released = self.held.clone();
        released.retain(|lock| !(self.queue.plan.is_ordered && session.moved.contains(&lock.partition)));
        self.queue.history.borrow_mut().let_go(&released, self.queue.exec.now());
        outcome
    }

    async fn exchange(&mut self, session: &mut Session) -> Option<()> {
        let queue = self.queue.clone();
        for _ in 0..2 + queue.exec.below(20) {
            self.fetch(session).await?;
            if !self.held.is_empty() {
                queue.pause(if queue.misbehaves(4) { 100 } else { 1 }).await;
            }
            while !self.held.is_empty() && queue.misbehaves(8) {
                let renewals = self.held.iter().map(|lock| (*lock, Outcome::Renew)).collect();
                self.acknowledge(session, renewals).await?;
                queue.pause(20).await;
            }
            if queue.misbehaves(3) || queue.stage.get() == Stage::Over {
                return Some(());
            }
            if !self.held.is_empty() && queue.exec.chance(50) && !self.is_busy() {
                let acks = self.decide();
                self.acknowledge(session, acks).await?;
            }
        }
        session.epoch = -1;
        let acks = self.decide();
        self.acknowledge(session, acks).await
    }

    fn is_busy(&self) -> bool {
        self.queue.plan.is_ordered && self.queue.misbehaves(self.busy_percent)
    }

    /// Decides what becomes of the held records.
    fn decide(&mut self) -> Acks {
        let (queue, mut held) = (&self.queue, std::mem::take(&mut self.held));
        queue.history.borrow_mut().let_go(&held, queue.exec.now());
        let (is_mixed, mut lacking) = (queue.misbehaves(40), queue.lacking_outcome());
        let decide = |lock: Lock| match if is_mixed { queue.exec.below(10) } else { 9 } {
            _ if lock.delivery.is_none() => Some((lock, Outcome::Gap)),
            0 => None,
            1..4 => Some((lock, Outcome::Release)),
            4 | 5 => Some((lock, Outcome::Reject)),
            _ => Some((lock, lacking.take().unwrap_or(Outcome::Accept))),
        };
        held.order_by_key(|lock| (lock.partition, lock.offset));
        let acks: Acks = held.into_iter().filter_map(decide).collect();
        queue.history.borrow_mut().note_sent(&acks, queue.exec.now());
        acks
    }

    /// Notes the answer to the acknowledgements of one partition.
    fn answered(&self, acks: &Acks, partition: i32, error: i16, sent_at: Duration) {
        // The leader has moved or can't store the state, or the locks are over. A new leader may not know the offsets (42).
        assert!(matches!(error, 0 | 3 | 6 | 15 | 42 | 100 | 121), "acknowledgements fail with error {error}");
        let mut history = self.queue.history.borrow_mut();
        history.observe_leaders(&self.queue.brokers, self.queue.topic.get());
        for (lock, outcome) in acks.iter().filter(|(lock, _)| lock.partition == partition) {
            history.note_answer(*lock, *outcome, error, sent_at..self.queue.exec.now());
        }
    }

    async fn acknowledge(&mut self, session: &mut Session, mut acks: Acks) -> Option<()> {
        acks.order_by_key(|(lock, _)| (lock.partition, lock.offset));
        let batch = |(first_offset, last_offset, acknowledge_types)| acknowledge::AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types,
        };
        let partitions = session.partitions.iter().map(|index| acknowledge::AcknowledgePartition {
            partition_index: *index,
            acknowledgement_batches: batches(&acks, *index).into_iter().map(batch).collect(),
        });
        let topic = acknowledge::AcknowledgeTopic {
            topic_id: self.queue.topic.get(),
            partitions: partitions.collect(),
        };
        let request = ShareAcknowledgeRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.id.clone()),
            share_session_epoch: session.epoch,
            is_renew_ack: acks.iter().any(|(_, outcome)| *outcome == Outcome::Renew),
            topics: vec![topic],
        };
        let sent_at = self.queue.exec.now();
        session.epoch += 1;
        let answer: ShareAcknowledgeResponse = session.client.call(SHARE_ACKNOWLEDGE, &request).await?;
        check_session(answer.error_code)?;
        for data in answer.responses.iter().flat_map(|topic| &topic.partitions) {
            self.answered(&acks, data.partition_index, data.error_code, sent_at);
        }
        Some(())
    }

    fn fetch_request(&self, session: &Session, acks: &Acks) -> ShareFetchRequest {
        let (exec, plan) = (&self.queue.exec, self.queue.plan);
        let batch = |(first_offset, last_offset, acknowledge_types)| fetch::AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types,
        };
        let partitions = session.partitions.iter().map(|index| fetch::FetchPartition {
            partition_index: *index,
            acknowledgement_batches: batches(acks, *index).into_iter().map(batch).collect(),
        });
        let records = 1 << exec.below(if plan.has_long_batches { 11 } else { 6 });
        ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.id.clone()),
            share_session_epoch: session.epoch,
            max_wait_ms: exec.below(plan.pace_us / 100) as i32,
            min_bytes: if exec.chance(10) { 500 } else { 1 },
            max_bytes: 1 << (6 + exec.below(15)),
            // With order by key, a member may fetch ahead while it works, as franz-go does.
            max_records: if self.held.is_empty() || plan.is_ordered { records } else { 0 },
            batch_size: 1 << exec.below(8),
            share_acquire_mode: exec.chance(50).into(),
            is_renew_ack: false,
            topics: vec![fetch::FetchTopic {
                topic_id: self.queue.topic.get(),
                partitions: partitions.collect(),
            }],
            forgotten_topics_data: Vec::new(),
        }
    }

    async fn fetch(&mut self, session: &mut Session) -> Option<()> {
        let queue = self.queue.clone();
        // The first request of a session can't acknowledge the records of the last.
        let acks = if session.epoch == 0 || self.is_busy() { Vec::new() } else { self.decide() };
        let (request, sent_at) = (self.fetch_request(session, &acks), queue.exec.now());
        let is_deposed = {
            let mut history = queue.history.borrow_mut();
            history.observe_leaders(&queue.brokers, queue.topic.get());
            history.is_deposed(&session.node, queue.topic.get())
        };
        session.epoch += 1;
        session.client.send(SHARE_FETCH, &request);
        let answer: Option<ShareFetchResponse> = if queue.misbehaves(25) {
            let impatience = async {
                queue.pause(4).await;
                None
            };
            or(session.client.answer(SHARE_FETCH), impatience).await
        } else {
            session.client.answer(SHARE_FETCH).await
        };
        let Some(answer) = answer else {
            queue.history.borrow_mut().note_lost_fetch(queue.exec.now());
            return None;
        };
        check_session(answer.error_code)?;
        let fetch =
            Fetch { sent_at, answered_at: queue.exec.now(), wall_ms: wall_ms(&queue.exec), is_deposed };
        let (mut count, mut is_led) = (0, true);
        for data in answer.responses.iter().flat_map(|topic| &topic.partitions) {
            let error = data.error_code;
            assert!(
                matches!(error, 0 | 3 | 6 | 56 | 100),
                "a fetch fails with {error}: {:?}",
                data.error_message
            );
            is_led &= error == 0;
            self.answered(&acks, data.partition_index, data.acknowledge_error_code, sent_at);
            session.moved.extend((data.current_leader.leader_id >= 0).then_some(data.partition_index));
            count += data.acquired_records.iter().map(|it| it.last_offset + 1 - it.first_offset).sum::<i64>();
            self.take(data, fetch);
        }
        assert!(count <= request.max_records.into(), "{count} records are too many");
        is_led.then_some(())
    }

    fn take(&mut self, data: &PartitionData, fetch: Fetch) {
        let found = decode(data.records.as_ref());
        let (partition, mut history, mut next) = (data.partition_index, self.queue.history.borrow_mut(), 0);
        for range in &data.acquired_records {
            assert!(range.first_offset >= next, "the acquired ranges are sorted and disjoint");
            next = range.last_offset + 1;
            // A lock that has run out may come back to its member.
            self.held
                .retain(|it| it.partition != partition || !(range.first_offset..next).contains(&it.offset));
            for offset in range.first_offset..next {
                let record = found.get(&offset);
                assert!(record.is_some() || self.queue.plan.is_compacted, "{partition}@{offset} isn't sent");
                let delivery = record.map(|it| history.deliver(partition, it, range.delivery_count, fetch));
                self.held.push(Lock { partition, offset, delivery });
            }
        }
    }
}

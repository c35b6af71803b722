//! Simulated members of a group that uses both group protocols. Each incarnation of a member uses one protocol, so the
//! group keeps switching. Meanwhile members stall, vanish, leave, return and commit late, and the broker crashes.
//!
//! For each of its partitions, a member fetches the committed offset and then commits consecutive numbers from there.
//! If a commit succeeds although another member has already committed a higher offset, the partition had two owners.

use super::client::{
    CONSUMER_HEARTBEAT, Call, Client, HEARTBEAT, JOIN_GROUP, LEAVE_GROUP, OFFSET_COMMIT_EPOCHS, SYNC_GROUP,
};
use super::groups::{self, GroupHistory, OwnedPartitions, error_code, is_coordinator_unavailable};
use super::member_requests::{MemberState, REBALANCE_MS, TOPIC, assigned_partitions};
use super::progress::Work;
use super::workload::{SimRun, topic_name};
use bytes::Bytes;
use ringlog_base::{ErrorCode, SortedSet, TopicId};
use ringlog_wire::generated::consumer_group_heartbeat_request::TopicPartitions;
use ringlog_wire::generated::consumer_protocol_assignment::TopicPartition;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::sync_group_request::SyncGroupRequestAssignment;
use ringlog_wire::generated::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ConsumerProtocolAssignment,
    ConsumerProtocolSubscription, HeartbeatResponse, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, OffsetCommitResponse, SyncGroupResponse,
};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};
use std::cell::RefCell;
use std::rc::Rc;

const GROUP: &str = "mixed";

/// The interval at which most members switch to the other group protocol, in milliseconds.
const PROTOCOL_SWITCH_MS: u128 = 300;

/// The member epochs for joining, leaving, and leaving temporarily.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;
const LEAVES_TEMPORARILY: i32 = -2;

/// One member across all its incarnations.
struct MixedMember {
    run: Rc<SimRun>,
    number: u64,
    partitions: i32,
    lives: u32,
    /// The `group.instance.id` of a static member.
    instance: Option<Str>,
    id: Str,
    epoch: i32,
    /// The topic's ID, known after the first assignment.
    topic: TopicId,
    share: OwnedPartitions,
}

/// Why a member stopped its work, which decides how it continues.
enum Interruption {
    /// The member has lost its connection, and continues as the same member on a new connection.
    Disconnected,
    /// The member is gone and has lost its partitions. Its next incarnation joins as a new member.
    MemberGone,
}

type Step<T> = Result<T, Interruption>;

/// Runs one member until the run ends.
pub(super) async fn run_member(run: Rc<SimRun>, number: u64, partitions: i32) {
    let instance = run.exec.chance(30).then(|| Str::from(format!("mixed-{number}")));
    let mut member = MixedMember {
        run,
        number,
        partitions,
        lives: 0,
        instance,
        id: Str::EMPTY,
        epoch: JOINS,
        topic: TopicId::ZERO,
        share: OwnedPartitions::new(),
    };
    while member.run.progress.needs(Work::MixedCommit) {
        let is_classic = member.is_classic();
        member.begin(is_classic);
        while member.run.progress.needs(Work::MixedCommit) {
            let client = member.run.client().await;
            let ended = if is_classic {
                member.run_classic_session(&client).await
            } else {
                member.run_session(&client).await
            };
            member.run.exec.sleep(member.run.exec.micros(0, 5000)).await;
            if matches!(ended, Err(Interruption::MemberGone)) {
                break;
            }
        }
    }
}

/// Fetches and checks the committed offsets at the end of a run.
pub(super) async fn check_at_end(run: &SimRun, partitions: i32) {
    groups::check_at_end(run, &run.mixed, GROUP, partitions).await;
}

impl MixedMember {
    fn history(&self) -> &RefCell<GroupHistory> {
        &self.run.mixed
    }

    fn state(&self) -> MemberState<'_> {
        MemberState { group: GROUP, id: &self.id, instance: &self.instance, epoch: self.epoch }
    }

    /// The name of this member as an owner of partitions. A static member stays the same owner under any member ID.
    fn owner(&self) -> Str {
        self.instance.clone().unwrap_or_else(|| self.id.clone())
    }

    /// Chooses the protocol of an incarnation. Most members use the same protocol for a while, so the first member of
    /// the consumer protocol sometimes joins a classic group that has already assigned its partitions.
    fn is_classic(&self) -> bool {
        let exec = &self.run.exec;
        let mostly_classic = (exec.now().as_millis() / PROTOCOL_SWITCH_MS).is_multiple_of(2);
        if exec.chance(85) { mostly_classic } else { !mostly_classic }
    }

    fn begin(&mut self, is_classic: bool) {
        self.lives += 1;
        self.id = if is_classic { Str::EMPTY } else { format!("{}-{}", self.number, self.lives).into() };
        (self.epoch, self.share) = (JOINS, OwnedPartitions::new());
    }

    /// Decides from a request's error code whether the member reconnects or rejoins as a new member.
    fn handle_error(&mut self, what: Call, error: ErrorCode) -> Interruption {
        match error {
            _ if is_coordinator_unavailable(error) => Interruption::Disconnected,
            ErrorCode::RebalanceInProgress
            | ErrorCode::IllegalGeneration
            | ErrorCode::StaleMemberEpoch
            | ErrorCode::FencedMemberEpoch => {
                (self.epoch, self.share) = (JOINS, OwnedPartitions::new());
                Interruption::Disconnected
            }
            ErrorCode::UnknownMemberId
            | ErrorCode::FencedInstanceId
            | ErrorCode::UnreleasedInstanceId
            // The group uses the other protocol by now.
            | ErrorCode::GroupIdNotFound => Interruption::MemberGone,
            error => panic!("a mixed member's {what:?} fails with {error}"),
        }
    }

    /// Works as a member of the consumer protocol for a while.
    async fn run_session(&mut self, client: &Client) -> Step<()> {
        groups::find_coordinator(client, GROUP).await.ok_or(Interruption::Disconnected)?;
        for _ in 0..self.run.exec.below(80) {
            if !self.run.progress.needs(Work::MixedCommit) {
                break;
            }
            let exec = self.run.exec.clone();
            match exec.below(40) {
                0 if self.epoch != JOINS => return self.leave(client).await,
                1 => return Err(Interruption::MemberGone),
                2 => exec.sleep(exec.micros(50_000, 400_000)).await,
                3..20 if !self.share.is_empty() => self.commit(client, self.share.clone()).await?,
                _ => self.send_heartbeat(client).await?,
            }
            exec.sleep(exec.micros(0, 8000)).await;
        }
        Ok(())
    }

    fn heartbeat(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        let joins = epoch == JOINS;
        let own = TopicPartitions { topic_id: self.topic, partitions: self.share.keys().copied().collect() };
        ConsumerGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch: epoch,
            instance_id: self.instance.clone(),
            rebalance_timeout_ms: if joins { REBALANCE_MS } else { -1 },
            subscribed_topic_names: joins.then(|| vec![topic_name(TOPIC).into()]),
            topic_partitions: Some(if self.share.is_empty() { Vec::new() } else { vec![own] }),
            ..Default::default()
        }
    }

    async fn send_heartbeat(&mut self, client: &Client) -> Step<()> {
        let request = self.heartbeat(self.epoch);
        let answer: ConsumerGroupHeartbeatResponse =
            client.call(CONSUMER_HEARTBEAT, &request).await.ok_or(Interruption::Disconnected)?;
        match error_code(answer.error_code) {
            ErrorCode::None => {}
            error => return Err(self.handle_error(CONSUMER_HEARTBEAT, error)),
        }
        assert!(answer.member_epoch >= self.epoch, "a member's epoch never goes back");
        self.epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            let told: SortedSet<i32> =
                assignment.topic_partitions.iter().flat_map(|own| own.partitions.iter().copied()).collect();
            self.topic = assignment.topic_partitions.first().map_or(self.topic, |own| own.topic_id);
            self.apply_assignment(client, told).await?;
        }
        self.note_owned_partitions();
        Ok(())
    }

    /// Gives up revoked partitions, and resumes new partitions from the offset that their last owner committed.
    async fn apply_assignment(&mut self, client: &Client, told: SortedSet<i32>) -> Step<()> {
        let (kept, gone): (OwnedPartitions, OwnedPartitions) =
            std::mem::take(&mut self.share).into_iter().partition(|(partition, _)| told.contains(partition));
        self.share = kept;
        if !gone.is_empty() && self.run.exec.chance(30) {
            self.commit_late(gone);
        }
        let new: Vec<i32> =
            told.into_iter().filter(|partition| !self.share.contains_key(partition)).collect();
        if !new.is_empty() {
            let found = groups::fetch_committed(self.history(), client, GROUP, &new).await;
            self.share.extend(found.ok_or(Interruption::Disconnected)?);
        }
        Ok(())
    }

    /// Sends a commit after the partitions were given up, like a client whose commit was already on its way.
    fn commit_late(&self, gone: OwnedPartitions) {
        let late = MixedMember {
            run: self.run.clone(),
            instance: self.instance.clone(),
            id: self.id.clone(),
            share: OwnedPartitions::new(),
            ..*self
        };
        self.run.spawn(async move {
            let mut late = late;
            let exec = late.run.exec.clone();
            exec.sleep(exec.micros(0, 60_000)).await;
            // The commit does harm only after the new owner has gone further, which chance alone seldom brings about.
            let until = exec.now() + exec.micros(0, 600_000);
            let is_overtaken =
                |(index, number): (&i32, &i64)| late.history().borrow().floor(*index) > number + 1;
            while exec.now() < until && !gone.iter().any(is_overtaken) {
                exec.sleep(exec.micros(1000, 5000)).await;
            }
            if let Some(end) = late.run.node.connect() {
                let client = Client::new(&exec, end);
                let _ = late.commit(&client, gone).await;
            }
        });
    }

    /// Records the partitions that this member owns in its epoch. An empty group restarts its epochs, so an epoch lower
    /// than the recorded epoch clears the record.
    fn note_owned_partitions(&self) {
        let owner = self.owner();
        let mut history = self.history().borrow_mut();
        history.reset_if_epoch_fell(self.epoch);
        self.share.keys().for_each(|partition| history.note_owner(self.epoch, *partition, &owner));
    }

    /// Commits the next offset of each partition in `share`.
    async fn commit(&mut self, client: &Client, share: OwnedPartitions) -> Step<()> {
        let request = self.state().commit(&share);
        let floors: OwnedPartitions =
            share.keys().map(|index| (*index, self.history().borrow().floor(*index))).collect();
        let answer: OffsetCommitResponse =
            client.call(OFFSET_COMMIT_EPOCHS, &request).await.ok_or(Interruption::Disconnected)?;
        let mut failed = None;
        for told in &answer.topics[0].partitions {
            let index = told.partition_index;
            match error_code(told.error_code) {
                ErrorCode::None => {
                    let number = share[&index] + 1;
                    assert!(
                        floors[&index] <= number,
                        "{} commits {number} for partition {index}, and {} was known before",
                        self.id,
                        floors[&index]
                    );
                    if let Some(mine) = self.share.get_mut(&index) {
                        *mine = number;
                    }
                    self.run.mixed.borrow_mut().note_committed(index, number);
                    self.run.progress.note(Work::MixedCommit, 1);
                }
                error => failed = Some(error),
            }
        }
        match failed {
            None => Ok(()),
            Some(error) => Err(self.handle_error(OFFSET_COMMIT_EPOCHS, error)),
        }
    }

    async fn leave(&mut self, client: &Client) -> Step<()> {
        let for_now = self.instance.is_some() && self.run.exec.chance(60);
        let request = self.heartbeat(if for_now { LEAVES_TEMPORARILY } else { LEAVES });
        let answer: ConsumerGroupHeartbeatResponse =
            client.call(CONSUMER_HEARTBEAT, &request).await.ok_or(Interruption::MemberGone)?;
        match error_code(answer.error_code) {
            ErrorCode::None => Err(Interruption::MemberGone),
            error => Err(self.handle_error(CONSUMER_HEARTBEAT, error)),
        }
    }

    /// Works as a member of the classic protocol for a while. Such a member gives up all partitions before it joins.
    async fn run_classic_session(&mut self, client: &Client) -> Step<()> {
        self.share.clear();
        groups::find_coordinator(client, GROUP).await.ok_or(Interruption::Disconnected)?;
        let members = self.join(client).await?;
        self.sync(client, &members).await?;
        for _ in 0..self.run.exec.below(60) {
            if !self.run.progress.needs(Work::MixedCommit) {
                break;
            }
            let exec = self.run.exec.clone();
            match exec.below(40) {
                0 => return self.leave_classic(client).await,
                1 => return Err(Interruption::MemberGone),
                2 => exec.sleep(exec.micros(50_000, 400_000)).await,
                3..20 if !self.share.is_empty() => self.commit(client, self.share.clone()).await?,
                _ => self.send_classic_heartbeat(client).await?,
            }
            exec.sleep(exec.micros(0, 8000)).await;
        }
        Ok(())
    }

    /// Returns the IDs of all members if this member is the group leader.
    async fn join(&mut self, client: &Client) -> Step<Vec<Str>> {
        let says = ConsumerProtocolSubscription {
            topics: vec![topic_name(TOPIC).into()],
            generation_id: -1,
            ..Default::default()
        };
        for _ in 0..2 {
            let request = self.state().join("consumer", versioned(&says));
            let answer: JoinGroupResponse =
                client.call(JOIN_GROUP, &request).await.ok_or(Interruption::Disconnected)?;
            match error_code(answer.error_code) {
                ErrorCode::None => {
                    (self.id, self.epoch) = (answer.member_id, answer.generation_id);
                    return Ok(answer.members.into_iter().map(|member| member.member_id).collect());
                }
                ErrorCode::MemberIdRequired => self.id = answer.member_id,
                error => return Err(self.handle_error(JOIN_GROUP, error)),
            }
        }
        Err(Interruption::Disconnected)
    }

    async fn sync(&mut self, client: &Client, members: &[Str]) -> Step<()> {
        let share = |(nth, member): (usize, &Str)| {
            let own = assigned_partitions(self.partitions, nth, members.len());
            let own = TopicPartition { topic: topic_name(TOPIC).into(), partitions: own.collect() };
            let message = ConsumerProtocolAssignment { assigned_partitions: vec![own], user_data: None };
            SyncGroupRequestAssignment { member_id: member.clone(), assignment: versioned(&message) }
        };
        let request = self.state().sync(members.iter().enumerate().map(share).collect());
        let answer: SyncGroupResponse =
            client.call(SYNC_GROUP, &request).await.ok_or(Interruption::Disconnected)?;
        match error_code(answer.error_code) {
            ErrorCode::None => {}
            error => return Err(self.handle_error(SYNC_GROUP, error)),
        }
        let mut reader = Reader::new(answer.assignment);
        let version = reader.i16().expect("an assignment has a version");
        let told = ConsumerProtocolAssignment::decode(&mut reader, version).expect("an assignment");
        let told = told.assigned_partitions.into_iter().flat_map(|own| own.partitions).collect();
        self.apply_assignment(client, told).await?;
        self.note_owned_partitions();
        Ok(())
    }

    async fn send_classic_heartbeat(&mut self, client: &Client) -> Step<()> {
        let answer: HeartbeatResponse =
            client.call(HEARTBEAT, &self.state().heartbeat()).await.ok_or(Interruption::Disconnected)?;
        match error_code(answer.error_code) {
            ErrorCode::None => Ok(()),
            error => Err(self.handle_error(HEARTBEAT, error)),
        }
    }

    async fn leave_classic(&mut self, client: &Client) -> Step<()> {
        let member = MemberIdentity {
            member_id: self.id.clone(),
            group_instance_id: self.instance.clone(),
            ..Default::default()
        };
        let request =
            LeaveGroupRequest { group_id: GROUP.into(), members: vec![member], ..Default::default() };
        let _: LeaveGroupResponse =
            client.call(LEAVE_GROUP, &request).await.ok_or(Interruption::MemberGone)?;
        Err(Interruption::MemberGone)
    }
}

/// Encodes a subscription or assignment of the embedded consumer protocol, in version 1.
fn versioned(message: &impl Encode) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(1);
    message.encode(&mut writer, 1).expect("version 1 has every field that is set");
    writer.into_pieces().concat().into()
}

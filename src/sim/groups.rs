//! Simulated members of a group that uses the classic protocol. They join, get partitions, commit, stall, vanish, leave
//! and return while the broker crashes.
//!
//! For each of its partitions, a member fetches the committed offset and then commits consecutive numbers from there.
//! So an offset that one member has seen is a lower bound for all later members.

use super::client::{
    Call, Client, FIND_COORDINATOR, HEARTBEAT, JOIN_GROUP, LEAVE_GROUP, OFFSET_COMMIT, OFFSET_FETCH,
    SYNC_GROUP,
};
use super::member_requests::{MemberState, TOPIC, assigned_partitions};
use super::progress::Work;
use super::workload::{SimRun, topic_name};
use bytes::Bytes;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_wire::Str;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestTopic;
use ringlog_wire::generated::sync_group_request::SyncGroupRequestAssignment;
use ringlog_wire::generated::{
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatResponse, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, SyncGroupResponse,
};
use std::cell::RefCell;
use std::rc::Rc;

pub(super) const GROUP: &str = "group";

/// The first epoch that a member of a consumer group receives.
const FIRST_EPOCH: i32 = 2;

/// The assignments and committed offsets that the members of a group have observed.
#[derive(Debug, Default)]
pub struct GroupHistory {
    /// The owner of a partition, by generation and partition.
    owners: SortedMap<(i32, i32), Str>,
    /// The highest committed offset that was acknowledged or fetched, by partition. It never decreases.
    floor: SortedMap<i32, i64>,
    /// The latest generation in which a member received partitions.
    newest: i32,
}

impl GroupHistory {
    pub(super) fn note_owner(&mut self, generation: i32, partition: i32, member: &Str) {
        self.newest = self.newest.max(generation);
        let other = self.owners.insert((generation, partition), member.clone());
        assert!(
            other.as_ref().is_none_or(|other| other == member),
            "partition {partition} has two owners in generation {generation}: {other:?} and {member}"
        );
    }

    /// Forgets all owners if `epoch` shows that the group's epochs have restarted.
    pub(super) fn reset_if_epoch_fell(&mut self, epoch: i32) {
        if epoch < self.newest || epoch <= FIRST_EPOCH {
            (self.owners, self.newest) = (SortedMap::new(), epoch);
        }
    }

    pub(super) fn floor(&self, partition: i32) -> i64 {
        self.floor.get(&partition).copied().unwrap_or(-1)
    }

    pub(super) fn note_committed(&mut self, partition: i32, number: i64) {
        let floor = self.floor.entry(partition).or_insert(-1);
        *floor = (*floor).max(number);
    }
}

/// The partitions of a member, each with the last offset that the member knows to be committed.
pub(super) type OwnedPartitions = SortedMap<i32, i64>;

struct ClassicMember {
    run: Rc<SimRun>,
    partitions: i32,
    /// The `group.instance.id` of a static member.
    instance: Option<Str>,
    id: Str,
    generation: i32,
}

/// Runs one member until the run ends.
pub(super) async fn run_member(run: Rc<SimRun>, number: u64, partitions: i32) {
    let instance = run.exec.chance(50).then(|| Str::from(format!("static-{number}")));
    let mut member = ClassicMember { run, partitions, instance, id: Str::EMPTY, generation: -1 };
    while member.run.progress.needs(Work::Commit) {
        let client = member.run.client().await;
        // However this attempt ends, the next attempt uses a new connection.
        let _ = member.run_session(&client).await;
        member.run.exec.sleep(member.run.exec.micros(0, 5000)).await;
    }
}

/// Whether a coordinator may return this error at any time: it has moved, is still loading, or its disk failed.
pub(super) fn is_coordinator_unavailable(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::CoordinatorLoadInProgress | ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator
    )
}

pub(super) fn error_code(number: i16) -> ErrorCode {
    ErrorCode::from_code(number).expect("a code of the protocol")
}

impl ClassicMember {
    /// Joins, receives partitions and works on them. Returns `None` if the member has to start over.
    async fn run_session(&mut self, client: &Client) -> Option<()> {
        find_coordinator(client, GROUP).await?;
        let members = self.join(client).await?;
        let mut share = self.sync(client, &members).await?;
        self.fetch_offsets(client, &mut share).await?;
        for _ in 0..self.run.exec.below(60) {
            if !self.run.progress.needs(Work::Commit) {
                break;
            }
            let exec = self.run.exec.clone();
            match exec.below(40) {
                0 => return self.leave(client).await,
                // The member vanishes. A static member returns under its old instance ID.
                1 => {
                    self.id = Str::EMPTY;
                    return None;
                }
                // The member stalls, possibly for longer than its session timeout, and then continues as if nothing had
                // happened.
                2 => exec.sleep(exec.micros(50_000, 400_000)).await,
                3..12 => self.send_heartbeat(client).await?,
                _ => self.commit(client, &mut share).await?,
            }
            exec.sleep(exec.micros(0, 10_000)).await;
        }
        Some(())
    }

    /// Handles an error. The member starts over.
    fn start_over<T>(&mut self, what: Call, error: ErrorCode) -> Option<T> {
        match error {
            _ if is_coordinator_unavailable(error) => {}
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => self.id = Str::EMPTY,
            error => panic!("a member's {what:?} fails with {error}"),
        }
        None
    }

    fn state(&self) -> MemberState<'_> {
        let (id, instance, epoch) = (&self.id, &self.instance, self.generation);
        MemberState { group: GROUP, id, instance, epoch }
    }

    /// Returns the IDs of all members if this member is the group leader.
    async fn join(&mut self, client: &Client) -> Option<Vec<Str>> {
        for _ in 0..2 {
            let request = self.state().join("sim", Bytes::new());
            let answer: JoinGroupResponse = client.call(JOIN_GROUP, &request).await?;
            match error_code(answer.error_code) {
                ErrorCode::None => {
                    (self.id, self.generation) = (answer.member_id, answer.generation_id);
                    return Some(answer.members.into_iter().map(|member| member.member_id).collect());
                }
                ErrorCode::MemberIdRequired => self.id = answer.member_id,
                error => return self.start_over(JOIN_GROUP, error),
            }
        }
        None
    }

    async fn sync(&mut self, client: &Client, members: &[Str]) -> Option<OwnedPartitions> {
        let share = |(nth, member): (usize, &Str)| SyncGroupRequestAssignment {
            member_id: member.clone(),
            assignment: assigned_partitions(self.partitions, nth, members.len())
                .map(|partition| u8::try_from(partition).expect("few partitions"))
                .collect::<Vec<u8>>()
                .into(),
        };
        let request = self.state().sync(members.iter().enumerate().map(share).collect());
        let answer: SyncGroupResponse = client.call(SYNC_GROUP, &request).await?;
        let error = error_code(answer.error_code);
        if !error.is_ok() {
            return self.start_over(SYNC_GROUP, error);
        }
        let mut history = self.run.group.borrow_mut();
        let share: OwnedPartitions =
            answer.assignment.iter().map(|partition| (i32::from(*partition), -1)).collect();
        // A static member that returns has a new member ID and its old partitions.
        let owner = self.instance.as_ref().unwrap_or(&self.id);
        share.keys().for_each(|partition| history.note_owner(self.generation, *partition, owner));
        Some(share)
    }

    async fn send_heartbeat(&mut self, client: &Client) -> Option<()> {
        let answer: HeartbeatResponse = client.call(HEARTBEAT, &self.state().heartbeat()).await?;
        match error_code(answer.error_code) {
            ErrorCode::None => Some(()),
            error => self.start_over(HEARTBEAT, error),
        }
    }

    async fn leave(&mut self, client: &Client) -> Option<()> {
        let member = MemberIdentity { member_id: self.id.clone(), ..Default::default() };
        let request =
            LeaveGroupRequest { group_id: GROUP.into(), members: vec![member], ..Default::default() };
        let answer: LeaveGroupResponse = client.call(LEAVE_GROUP, &request).await?;
        self.id = Str::EMPTY;
        let error = error_code(answer.error_code);
        assert!(error.is_ok() || is_coordinator_unavailable(error), "a LeaveGroup fails with {error}");
        None
    }

    async fn fetch_offsets(&mut self, client: &Client, share: &mut OwnedPartitions) -> Option<()> {
        let indexes: Vec<i32> = share.keys().copied().collect();
        for (partition, number) in fetch_committed(&self.run.group, client, GROUP, &indexes).await? {
            share.insert(partition, number);
        }
        Some(())
    }

    /// Commits the next offset for each of the member's partitions.
    async fn commit(&mut self, client: &Client, share: &mut OwnedPartitions) -> Option<()> {
        if share.is_empty() {
            return self.send_heartbeat(client).await;
        }
        let request = self.state().commit(share);
        let newest = self.run.group.borrow().newest;
        let answer: OffsetCommitResponse = client.call(OFFSET_COMMIT, &request).await?;
        let mut history = self.run.group.borrow_mut();
        let mut failed = None;
        for told in &answer.topics[0].partitions {
            match error_code(told.error_code) {
                ErrorCode::None => {
                    assert!(
                        newest <= self.generation,
                        "generation {newest} has begun, so older ones can't commit"
                    );
                    let number = share.get_mut(&told.partition_index).expect("it was asked for");
                    *number += 1;
                    history.note_committed(told.partition_index, *number);
                    self.run.progress.note(Work::Commit, 1);
                }
                error => failed = Some(error),
            }
        }
        drop(history);
        match failed {
            None => Some(()),
            Some(error) => self.start_over(OFFSET_COMMIT, error),
        }
    }
}

/// Looks up the group coordinator. `None` if it doesn't exist yet; the first lookup makes the broker create it.
pub(super) async fn find_coordinator(client: &Client, group: &str) -> Option<()> {
    let request = FindCoordinatorRequest { key: group.into(), ..Default::default() };
    let answer: FindCoordinatorResponse = client.call(FIND_COORDINATOR, &request).await?;
    let error = error_code(answer.error_code);
    assert!(error.is_ok() || is_coordinator_unavailable(error), "FindCoordinator fails with {error}");
    error.is_ok().then_some(())
}

/// Fetches the committed offsets. No offset may be lower than an offset that any member saw before this request.
pub(super) async fn fetch_committed(
    history: &RefCell<GroupHistory>,
    client: &Client,
    group: &str,
    partitions: &[i32],
) -> Option<Vec<(i32, i64)>> {
    let floors: Vec<i64> = partitions.iter().map(|index| history.borrow().floor(*index)).collect();
    let topic =
        OffsetFetchRequestTopic { name: topic_name(TOPIC).into(), partition_indexes: partitions.to_vec() };
    let request =
        OffsetFetchRequest { group_id: group.into(), topics: Some(vec![topic]), ..Default::default() };
    let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, &request).await?;
    let error = error_code(answer.error_code);
    if !error.is_ok() {
        assert!(is_coordinator_unavailable(error), "OffsetFetch fails with {error}");
        return None;
    }
    let mut numbers = Vec::with_capacity(partitions.len());
    let mut history = history.borrow_mut();
    for (told, floor) in answer.topics[0].partitions.iter().zip(floors) {
        let (index, number) = (told.partition_index, told.committed_offset);
        assert!(number >= floor, "partition {index} of {group}: {floor} was known, then {number}");
        history.note_committed(index, number);
        numbers.push((index, number));
    }
    Some(numbers)
}

/// Fetches and checks the committed offsets at the end of a run.
pub(super) async fn check_at_end(
    run: &SimRun,
    history: &RefCell<GroupHistory>,
    group: &str,
    partitions: i32,
) {
    let all: Vec<i32> = (0..partitions).collect();
    loop {
        let client = run.client().await;
        if find_coordinator(&client, group).await.is_some()
            && fetch_committed(history, &client, group, &all).await.is_some()
        {
            return;
        }
        run.exec.sleep(run.exec.micros(0, 5000)).await;
    }
}

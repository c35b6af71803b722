//! Tests of the coordinator, driven as a shard drives it. All records go into a log, and the test decides when the log
//! is flushed.

use super::*;
use crate::call::ClientIdentity;
use ringlog_base::memory::Holder;
use ringlog_base::{Order, ShardId, SortedMap};
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::sync_group_request::SyncGroupRequestAssignment;
use ringlog_wire::generated::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, OffsetCommitRequest,
    OffsetDeleteRequest, SyncGroupRequest, SyncGroupResponse,
};

mod classic;
mod consumer;
mod idle;
mod jobs;
mod memory;
mod migration;
mod offsets;
mod random;
mod rebalance_history;
mod share;
mod streams;
mod transactional;

const GROUP: &str = "g";
const SESSION_MS: i32 = 10_000;
const REBALANCE_MS: i32 = 60_000;

/// A coordinator with its log and its clock.
struct Bench {
    coordinator: GroupCoordinator,
    log: Vec<GroupRecord>,
    now: Now,
    asked: u64,
    replies: SortedMap<u64, GroupReply>,
    /// Whether records are durable at once.
    flushes: bool,
    /// Background jobs that the coordinator has requested, and that haven't run yet.
    jobs: Vec<GroupJob>,
}

impl Bench {
    fn new() -> Self {
        Self::with(GroupSettings::default())
    }

    fn with(settings: GroupSettings) -> Self {
        let mut bench = Bench {
            coordinator: GroupCoordinator::new(settings),
            log: Vec::new(),
            now: Now { mono_ms: 1000, wall_ms: 1_700_000_000_000 },
            asked: 0,
            replies: SortedMap::new(),
            flushes: true,
            jobs: Vec::new(),
        };
        bench.begin();
        bench
    }

    fn begin(&mut self) {
        let mut out = GroupEffects::default();
        self.coordinator.loaded(self.end(), self.now, &mut out);
        self.take(out);
    }

    fn end(&self) -> Offset {
        Offset::try_from(self.log.len()).expect("a short log")
    }

    /// Replaces the coordinator by a new one that replays the log.
    fn restart(&mut self) {
        let mut fresh = GroupCoordinator::new(self.coordinator.settings.clone());
        for record in &self.log {
            fresh
                .replay(record.key.clone(), record.value.clone())
                .expect("it was written by the coordinator");
        }
        self.coordinator = fresh;
        self.begin();
    }

    fn take(&mut self, mut out: GroupEffects) {
        if !out.records.is_empty() {
            self.log.append(&mut out.records);
            self.coordinator.placed(self.end(), &mut out);
            assert!(out.records.is_empty(), "`placed` returns no records");
            if self.flushes {
                let upto = self.end();
                self.coordinator.step(self.now, GroupEvent::Durable { upto }, &mut out);
            }
        }
        self.jobs.append(&mut out.orders);
        for (reply_to, reply) in out.replies {
            assert!(self.replies.insert(reply_to.set, reply).is_none(), "a request has one response");
        }
    }

    fn step(&mut self, event: GroupEvent) {
        let mut out = GroupEffects::default();
        self.coordinator.step(self.now, event, &mut out);
        self.take(out);
        let coordinator = &self.coordinator;
        let bytes: usize = coordinator
            .groups
            .iter()
            .filter_map(|group| {
                coordinator.accounts.bytes_of(group.id(), &coordinator.groups, &coordinator.offsets)
            })
            .sum();
        assert_eq!(
            coordinator.accounts.ledger.pool().used(),
            bytes,
            "each step settles the accounts of its groups"
        );
    }

    /// Runs the requested background jobs, and any further jobs that their results trigger.
    fn run_jobs(&mut self) {
        while let Some(job) = self.jobs.pop() {
            let job = ringlog_base::job::RunningJob::new(Box::new(job)).run_here().into_job();
            let mut out = GroupEffects::default();
            self.coordinator.finish_job(self.now, job, &mut out);
            self.take(out);
        }
    }

    fn flush(&mut self) {
        let upto = self.end();
        self.step(GroupEvent::Durable { upto });
    }

    /// Sends a request and returns its number.
    fn ask(&mut self, op: GroupOp) -> u64 {
        self.asked += 1;
        let reply_to = ReplyTo { shard: ShardId(0), set: self.asked, index: 0 };
        self.step(GroupEvent::Request { reply_to, op: Box::new(op) });
        self.asked
    }

    /// Advances the clock, timer by timer.
    fn pass(&mut self, ms: u64) {
        let end = self.now.mono_ms + ms;
        while let Some(at) = self.coordinator.deadline_ms().filter(|at| *at <= end) {
            self.forward(at.max(self.now.mono_ms));
            self.step(GroupEvent::Tick);
        }
        self.forward(end);
    }

    /// Advances the clock past the initial rebalance delay, including its extension for late members. No session
    /// expires in that time.
    fn gather(&mut self) {
        self.pass(6000);
    }

    fn forward(&mut self, to: u64) {
        self.now.wall_ms += i64::try_from(to - self.now.mono_ms).expect("a short time");
        self.now.mono_ms = to;
    }

    fn reply(&mut self, question: u64) -> Option<GroupReply> {
        self.replies.remove(&question)
    }

    fn join_with(&mut self, version: i16, request: JoinGroupRequest) -> u64 {
        let client = ClientIdentity { id: "client".into(), host: "/127.0.0.1".into(), ..Default::default() };
        let uuid = format!("{:036}", self.asked).into();
        self.ask(GroupOp::Join { request, version, client, uuid })
    }

    fn joined(&mut self, question: u64) -> JoinGroupResponse {
        match self.reply(question) {
            Some(GroupReply::Join(response)) => response,
            other => panic!("no answer to a JoinGroup: {other:?}"),
        }
    }

    fn synced(&mut self, question: u64) -> SyncGroupResponse {
        match self.reply(question) {
            Some(GroupReply::Sync(response)) => response,
            other => panic!("no answer to a SyncGroup: {other:?}"),
        }
    }

    /// Joins a dynamic member with the two-step join of version 4 and later. Returns the member ID.
    fn new_member(&mut self) -> Str {
        let question = self.join_with(9, join(""));
        let response = self.joined(question);
        assert_eq!(response.error_code, ErrorCode::MemberIdRequired.code());
        response.member_id
    }

    fn sync(&mut self, member: &str, generation: i32, shares: &[(&str, &'static [u8])]) -> u64 {
        let share = |(id, bytes): &(&str, &'static [u8])| SyncGroupRequestAssignment {
            member_id: (*id).into(),
            assignment: Bytes::from_static(bytes),
        };
        self.ask(GroupOp::Sync(SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: generation,
            member_id: member.into(),
            assignments: shares.iter().map(share).collect(),
            ..Default::default()
        }))
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            generation_id: generation,
            member_id: member.into(),
            ..Default::default()
        };
        let question = self.ask(GroupOp::Heartbeat(request));
        match self.reply(question) {
            Some(GroupReply::Heartbeat(response)) => code(response.error_code),
            other => panic!("no answer to a heartbeat: {other:?}"),
        }
    }

    fn leave(&mut self, members: &[(&str, Option<&str>)]) -> Vec<ErrorCode> {
        let identity = |(id, instance): &(&str, Option<&str>)| MemberIdentity {
            member_id: (*id).into(),
            group_instance_id: instance.map(Into::into),
            reason: None,
        };
        let members = members.iter().map(identity).collect();
        let request = LeaveGroupRequest { group_id: GROUP.into(), members, ..Default::default() };
        let question = self.ask(GroupOp::Leave(request));
        match self.reply(question) {
            Some(GroupReply::Leave(response)) => {
                response.members.iter().map(|member| code(member.error_code)).collect()
            }
            other => panic!("no answer to a LeaveGroup: {other:?}"),
        }
    }

    fn state(&self) -> Option<&'static str> {
        self.coordinator.groups.classic(GROUP).map(|group| group.state().name())
    }

    fn consumer_group(&self) -> &ConsumerGroup {
        self.coordinator.groups.consumer(GROUP).expect("a consumer group")
    }

    /// The type of each group.
    fn group_types(&self) -> Vec<String> {
        self.coordinator.groups.iter().map(|group| group.listing().group_type.to_string()).collect()
    }

    /// Creates a stable group of `count` dynamic members. Returns their IDs, the leader first, and the generation.
    fn stable(&mut self, count: usize) -> (Vec<Str>, i32) {
        let mut ids: Vec<Str> = (0..count).map(|_| self.new_member()).collect();
        let joins: Vec<u64> = ids.iter().map(|id| self.join_with(9, join(id))).collect();
        self.gather();
        let answers: Vec<_> = joins.into_iter().map(|question| self.joined(question)).collect();
        let (leader, generation) = (answers[0].leader.clone(), answers[0].generation_id);
        ids.order_by_key(|id| *id != leader);
        let shares: Vec<(&str, &'static [u8])> = ids.iter().map(|id| (id.as_str(), &b"share"[..])).collect();
        let syncs: Vec<u64> = ids.iter().map(|id| self.sync(id, generation, &shares)).collect();
        for question in syncs {
            assert_eq!(self.synced(question).error_code, 0);
        }
        assert_eq!(self.state(), Some("Stable"));
        (ids, generation)
    }
}

fn code(number: i16) -> ErrorCode {
    ErrorCode::from_code(number).expect("a code of the protocol")
}

/// The JoinGroup of a consumer that subscribes to the topic `t`.
fn join(member: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        member_id: member.into(),
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range")],
        ..Default::default()
    }
}

fn protocol(name: &str) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol {
        name: name.into(),
        // Version 0, one topic "t", no user data.
        metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"),
    }
}

fn commit(member: &str, generation: i32, offset: i64) -> OffsetCommitRequest {
    OffsetCommitRequest {
        group_id: GROUP.into(),
        generation_id_or_member_epoch: generation,
        member_id: member.into(),
        topics: vec![OffsetCommitRequestTopic {
            name: "t".into(),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: 0,
                committed_offset: offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

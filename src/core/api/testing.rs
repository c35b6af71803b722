//! A test fixture that plans requests: it holds a broker's view of the cluster, performs each plan and returns the
//! response.

use super::{
    Client, Context, FetchSessions, NodeInfo, Plan, ProducerIdBlock, RequestHeader, ResponseRoom,
    ShareFetched,
};
use bytes::Bytes;
use ringlog_base::memory::Allowance;
use ringlog_base::memory::Pool;
use ringlog_base::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ShardId, SortedMap, TopicId, TopicPartition,
};
use ringlog_cluster::{
    ClusterState, Command, CommandError, CommandOutcome, ConfigEdit, ConfigTarget, CredentialChange,
    Endpoint, IsrChange, NewTopic, QuorumInfo, QuorumReplicaInfo, Registration, decide,
};
use ringlog_conf::loggers::LogLevels;
use ringlog_conf::{AuthorizerSettings, BrokerConf, SaslSettings};
use ringlog_group::call::{GroupCall, GroupReply, ReplyTo};
use ringlog_group::{GroupCoordinator, GroupEffects, GroupEvent, GroupSettings, Now};
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_replica::call::{PartitionCall, PartitionReply, ReadReply};
use ringlog_security::Principal;
use ringlog_security::acl::{self, AclBinding, AclFilter, AclHost, AclOperation, PatternType, ResourceType};
use ringlog_security::delegation::TokenKeys;
use ringlog_security::sasl::{
    Handshake, ITERATIONS_MIN, LoginContext, SaslOutcome, SaslSession, SaslStep, ScramCredential,
    ScramMechanism,
};
use ringlog_share::ShareSessions;
use ringlog_share::call::{ShareOp, ShareOpReply, ShareReply, ShareRequest};
use ringlog_txn::call::{TxnCall, TxnReply};
use ringlog_wire::generated::SCHEMAS;
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};
use std::cell::Cell;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Wall clock at the start of every test.
pub(super) const NOW_MS: i64 = 1_700_000_000_000;

/// An operation that a client may perform on a resource.
pub(super) type Permission = (AclOperation, ResourceType, &'static str);

/// The broker with ID 1. It is alone in its cluster unless `cluster` created it.
pub(super) struct Fixture {
    /// Decides whether requests have a memory limit.
    pub(super) reader: fn(Bytes) -> Reader,
    pub(super) cluster: ClusterState,
    pub(super) withdrawal: ringlog_cluster::Withdrawal,
    pub(super) conf: BrokerConf,
    pub(super) node: NodeInfo,
    sessions: RefCell<FetchSessions>,
    producer_ids: RefCell<ProducerIdBlock>,
    pub(super) schemas: super::SchemaAccess,
    /// How often requests have caught up with the controller, which decides `overtaking` first.
    pub(super) catch_ups: usize,
    pub(super) is_stale: bool,
    drawn: Cell<u64>,
    /// Group coordinators, each with the end offset of its log.
    coordinators: RefCell<SortedMap<TopicPartition, (GroupCoordinator, Offset)>>,
    /// Transaction coordinators, each with the end offset of its log.
    transactions: RefCell<SortedMap<TopicPartition, (ringlog_txn::TxnCoordinator, Offset)>>,
    /// Milliseconds since the test started.
    pub(super) clock_ms: Cell<u64>,
    /// The state of the client's connection; `None` on a listener without SASL.
    sasl: Option<SaslSession>,
    /// The client that sends the requests.
    pub(super) client: Client,
    /// A stub that produces the reply to each call to a partition.
    pub(super) partitions: fn(&PartitionCall) -> PartitionReply,
    /// What each read of a fetch returns.
    pub(super) records: Vec<bytes::Bytes>,
    /// Whether memory for large responses is granted. It becomes true when a request waits for memory.
    pub(super) has_memory: bool,
    pub(super) response_bytes_max: usize,
    /// The memory that the last request has reported after each of its steps.
    pub(super) held: RefCell<Vec<usize>>,
    /// Commands from another client that are decided just before the request's next commands, to simulate a race.
    pub(super) overtaking: Vec<Command>,
    share_sessions: ShareSessions,
    /// What requests have asked of share partitions, which have no records here.
    pub(super) share_steps: Vec<String>,
    /// The partitions whose leaders were told to refresh a share partition. The leaders don't answer.
    pub(super) refreshed: Vec<TopicPartition>,
}

/// How the broker reacts to a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FixtureResponse<T> {
    Message(T),
    NoResponse,
    Closed,
}

impl<T> FixtureResponse<T> {
    pub(super) fn message(self) -> T {
        match self {
            FixtureResponse::Message(message) => message,
            FixtureResponse::NoResponse | FixtureResponse::Closed => panic!("expected a response"),
        }
    }
}

impl Fixture {
    pub(super) fn new() -> Self {
        let mut cluster = ClusterState::new("abcdefghijklmnopqrstuv");
        let command = Command::RegisterBroker(registration(1, Str::EMPTY));
        let (records, _) = decide(&cluster, command);
        records.iter().for_each(|record| cluster.apply(record));
        Fixture {
            reader: Reader::new,
            cluster,
            conf: BrokerConf::defaults(),
            node: NodeInfo {
                id: 1,
                endpoints: vec![Endpoint::plaintext("localhost".into(), 9092)],
                peer: "".into(),
                rack: None,
                log_dirs: log_dirs(),
                log: Rc::new(RefCell::new(LogLevels::default())),
            },
            sessions: RefCell::new(FetchSessions::new(Allowance::new(&Pool::new(1 << 20), 1))),
            producer_ids: RefCell::default(),
            schemas: super::SchemaAccess::new(std::sync::Arc::new(super::k00_produce::schema_tests::Checker)),
            catch_ups: 0,
            is_stale: false,
            drawn: Cell::new(0),
            coordinators: RefCell::default(),
            transactions: RefCell::default(),
            clock_ms: Cell::new(0),
            sasl: None,
            client: Client::anonymous("127.0.0.1".into(), Endpoint::PLAINTEXT),
            records: Vec::new(),
            partitions: |call| panic!("unexpected call: {call:?}"),
            withdrawal: ringlog_cluster::Withdrawal::default(),
            has_memory: true,
            response_bytes_max: usize::MAX,
            held: RefCell::default(),
            overtaking: Vec::new(),
            share_sessions: ShareSessions::new(Pool::unlimited()),
            share_steps: Vec::new(),
            refreshed: Vec::new(),
        }
    }

    /// A listener with the mechanisms PLAIN and SCRAM-SHA-256, and a user alice.
    pub(super) fn with_sasl() -> Self {
        let mut fixture = Fixture::new();
        let mechanisms = vec!["PLAIN".to_owned(), "SCRAM-SHA-256".to_owned()];
        let session_max = Some(Duration::from_secs(6));
        fixture.sasl = Some(SaslSession::new(&SaslSettings::new(mechanisms, |_| session_max)));
        let (mechanism, salt) = (ScramMechanism::Sha256, Bytes::from_static(b"salt"));
        let credential = ScramCredential::derive(mechanism, b"alice-secret", salt, ITERATIONS_MIN);
        fixture.run(Command::AlterUser { name: "alice".into(), change: CredentialChange::Set(credential) });
        fixture
    }

    /// A cluster of brokers 1 to `brokers`, each in a rack of its own (`rack1` and so on). Broker 1 gets the requests.
    pub(super) fn cluster(brokers: i32) -> Self {
        let mut fixture = Fixture::new();
        fixture.cluster = ClusterState::new("abcdefghijklmnopqrstuv");
        for id in 1..=brokers {
            let rack = Some(format!("rack{id}").into());
            let broker = Registration { rack, ..registration(id, Str::from_static("peer:1")) };
            fixture.run(Command::RegisterBroker(broker));
            fixture.fence(id, false);
        }
        fixture
    }

    /// Restricts the client to these permissions. Before this call, the client may do everything.
    pub(super) fn allow_only(&mut self, permissions: &[Permission]) {
        self.conf.authorizer = Some(AuthorizerSettings::default());
        self.run(Command::DeleteAcls { filters: vec![AclFilter::default()] });
        let acl = |(operation, resource, name): &Permission| AclBinding {
            resource: *resource,
            pattern: PatternType::Literal,
            name: (*name).into(),
            principal: self.client.principal.as_str().into(),
            host: AclHost::parse("*".into()).expect("all hosts"),
            operation: *operation,
            permission: acl::Permission::Allow,
        };
        let acls = permissions.iter().map(acl).collect();
        self.run(Command::CreateAcls { acls });
    }

    /// From now on, the client is this user.
    pub(super) fn log_in(&mut self, user: &str) {
        self.client.principal = Principal::user(user);
    }

    /// Changes where clients connect to a broker.
    pub(super) fn advertise(&mut self, id: i32, endpoints: Vec<Endpoint>) {
        let broker = Registration { endpoints, ..registration(id, Str::from_static("peer:1")) };
        self.run(Command::RegisterBroker(broker));
    }

    /// Creates a topic with one partition for each list of replicas.
    pub(super) fn replicated(&mut self, name: &str, lists: &[&[i32]]) -> TopicId {
        let id = TopicId([u8::try_from(name.len()).expect("a short name"); 16]);
        let lists = lists.iter().map(|list| list.iter().copied().map(NodeId).collect());
        let topic = NewTopic {
            name: name.into(),
            id,
            partitions: -1,
            replication_factor: -1,
            assignment: (0..).zip(lists).collect(),
            configs: SortedMap::new(),
        };
        let created = self.run(Command::CreateTopic { topic, validate_only: false });
        assert!(matches!(created, CommandOutcome::Created(_)), "{created:?}");
        id
    }

    /// Fences or unfences a broker.
    pub(super) fn fence(&mut self, id: i32, fenced: bool) {
        let epoch = self.cluster.broker(NodeId(id)).expect("it is registered").epoch;
        self.run(Command::SetBrokerState { broker: NodeId(id), epoch, fenced, shutting_down: false });
    }

    /// Adds all replicas of a topic to the ISR of their partitions.
    pub(super) fn all_in_sync(&mut self, name: &str) {
        let topic = self.cluster.topic(name).expect("the topic exists").clone();
        for (index, entry) in (0i32..).zip(&topic.partitions) {
            let epoch = |id: NodeId| self.cluster.broker(id).expect("it is registered").epoch;
            let change = IsrChange {
                partition: TopicPartition { topic: topic.id, partition: PartitionIndex(index) },
                leader_epoch: entry.leader_epoch,
                partition_epoch: entry.partition_epoch,
                isr: entry.replicas.iter().map(|id| (*id, epoch(*id))).collect(),
            };
            let (broker, broker_epoch) = (entry.leader, epoch(entry.leader));
            self.run(Command::AlterIsr { broker, broker_epoch, changes: vec![change] });
        }
    }

    /// Changes a setting of a topic.
    pub(super) fn configure(&mut self, name: &str, key: &str, value: &str) {
        let target = ConfigTarget::Topic(self.cluster.topic(name).expect("a topic that was made").id);
        let edits = vec![(key.to_owned(), ConfigEdit::Set(value.to_owned()))];
        self.run(Command::EditConfigs { target, edits });
    }

    /// Creates a topic with one partition.
    pub(super) fn topic(&mut self, name: &str) -> TopicId {
        let id = TopicId([u8::try_from(name.len()).expect("a short name"); 16]);
        let topic = NewTopic {
            name: name.into(),
            id,
            partitions: 1,
            replication_factor: 1,
            assignment: SortedMap::new(),
            configs: SortedMap::new(),
        };
        self.run(Command::CreateTopic { topic, validate_only: false });
        id
    }

    pub(super) fn run(&mut self, command: Command) -> CommandOutcome {
        if command == Command::DescribeQuorum {
            return CommandOutcome::Quorum(quorum());
        }
        let votes = |id: NodeId| quorum().voters.iter().any(|voter| voter.id == id);
        match &command {
            Command::AddVoter { id, .. } if votes(*id) => {
                return CommandOutcome::Refused(CommandError::new(ErrorCode::DuplicateVoter, ""));
            }
            Command::RemoveVoter { id, .. } if !votes(*id) => {
                return CommandOutcome::Refused(CommandError::new(ErrorCode::VoterNotFound, ""));
            }
            Command::AddVoter { .. } | Command::RemoveVoter { .. } => return CommandOutcome::Done,
            _ => {}
        }
        let (records, outcome) = decide(&self.cluster, command);
        records.iter().for_each(|record| self.cluster.apply(record));
        outcome
    }

    /// Sends a request and performs its plan to the end.
    pub(super) fn ask<T: Decode>(
        &mut self,
        key: i16,
        version: i16,
        request: &impl Encode,
    ) -> FixtureResponse<T> {
        let mut writer = Writer::new();
        request.encode(&mut writer, version).expect("the version has these fields");
        let header = RequestHeader {
            api_key: key,
            version,
            correlation_id: 7,
            client_id: Some("test".into()),
            client: Rc::new(self.client.clone()),
            bytes: writer.len(),
        };
        let body = &mut (self.reader)(writer.into_pieces().concat().into());
        self.held.take();
        let plan = self.with_context(&header, |context| super::plan(context, body)).expect("a valid request");
        match self.perform(header.clone(), plan) {
            Plan::Respond(response) => FixtureResponse::Message(read(&header, &response.frame)),
            Plan::Refuse(frame) => FixtureResponse::Message(read(&header, &frame)),
            Plan::NoResponse => FixtureResponse::NoResponse,
            _ => FixtureResponse::Closed,
        }
    }

    /// Follows a plan to its last step.
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of plan")]
    fn perform(&mut self, header: RequestHeader, mut plan: Plan) -> Plan {
        let version = header.version;
        loop {
            plan = match plan {
                Plan::Respond(_) | Plan::Refuse(_) | Plan::NoResponse | Plan::Close(_) => return plan,
                Plan::Pause { needs_memory, then } => {
                    self.has_memory |= needs_memory;
                    self.with_context(&header, |context| then(context, ()))
                }
                Plan::Partitions(calls, then) => {
                    let replies = calls.iter().map(self.partitions).collect();
                    self.with_context(&header, |context| then(context, replies))
                }
                Plan::Groups(calls, then) => {
                    let replies = calls.into_iter().map(|call| self.ask_group(call)).collect();
                    self.with_context(&header, |context| then(context, replies))
                }
                Plan::Txns(calls, then) => {
                    let replies = calls.into_iter().map(|call| self.ask_txn(call)).collect();
                    self.with_context(&header, |context| then(context, replies))
                }
                Plan::Verify(calls, then) => {
                    let calls = calls
                        .into_iter()
                        .map(|call| TxnCall { partition: call.partition, op: call.op.into() });
                    Plan::Txns(calls.collect(), then)
                }
                Plan::Cluster(commands, then) => {
                    for command in std::mem::take(&mut self.overtaking) {
                        self.run(command);
                    }
                    let outcomes = commands.into_iter().map(|command| self.run(command)).collect();
                    self.with_context(&header, |context| then(context, outcomes))
                }
                Plan::ShakeHands { mechanism, then } => {
                    let session = self.sasl.as_mut();
                    let handshake = session.map(|session| session.shake_hands(&mechanism, version));
                    let handshake = handshake.unwrap_or_else(Handshake::unexpected);
                    self.with_context(&header, |context| then(context, handshake))
                }
                Plan::Authenticate { message, then } => {
                    let outcome = self.authenticate(&message);
                    self.with_context(&header, |context| then(context, outcome))
                }
                Plan::DeriveTokenKeys { hmac, then } => {
                    self.with_context(&header, |context| then(context, TokenKeys::derive(&hmac)))
                }
                Plan::Compute(job, then) => {
                    let job = ringlog_base::job::RunningJob::new(job).run_here();
                    self.with_context(&header, |context| then(context, job))
                }
                Plan::AlterMirror(_, then) => self.with_context(&header, |it| then(it, Box::default())),
                Plan::ReadAudit { then, .. } => self.with_context(&header, |it| then(it, Ok((vec![], None)))),
                Plan::Audit(_, then) | Plan::After(_, then) => self.with_context(&header, |it| then(it, ())),
                Plan::DescribeMirrors(_, then) => self.with_context(&header, |it| then(it, Box::default())),
                Plan::Shares(..) | Plan::ShareFetch(..) | Plan::CatchUp(_) => {
                    self.perform_rare(&header, plan)
                }
                Plan::Fetch(plan) => {
                    // The shard's tests cover reading records.
                    let records = self.records.clone();
                    let bounds = ReadReply {
                        high_watermark: 9,
                        last_stable_offset: 9,
                        records,
                        ..ReadReply::default()
                    };
                    let replies = plan.reads.iter().map(|_| bounds.clone()).collect();
                    self.with_context(&header, |context| {
                        (plan.then)(context, super::FetchOutcome::Read(replies))
                    })
                }
            };
        }
    }

    fn perform_rare(&mut self, header: &RequestHeader, plan: Plan) -> Plan {
        match plan {
            Plan::CatchUp(then) => {
                self.catch_ups += 1;
                Plan::Cluster(Vec::new(), Box::new(|context, _| then(context, true)))
            }
            Plan::Shares(calls, then) => {
                let mut execute = |ringlog_base::Call { partition, op }| {
                    let step = match op {
                        ShareOp::Session(request) => {
                            return ShareOpReply::Session(self.share_sessions.advance(*request));
                        }
                        ShareOp::Forward(op) => {
                            self.refreshed
                                .extend(matches!(op, ShareRequest::Refresh(_)).then_some(partition));
                            let is_persist = matches!(op, ShareRequest::Persist(_));
                            let error = if is_persist {
                                ErrorCode::FencedStateEpoch
                            } else {
                                ErrorCode::RequestTimedOut
                            };
                            return ShareOpReply::Forwarded(ShareReply::Failed(error));
                        }
                        ShareOp::Acknowledge(..) => "acknowledge",
                        ShareOp::Release(_) => "release",
                    };
                    self.share_steps.push(step.to_owned());
                    ShareOpReply::Done
                };
                let replies = calls.into_iter().map(&mut execute).collect();
                self.with_context(header, |context| then(context, replies))
            }
            Plan::ShareFetch(plan, then) => {
                self.share_steps.push(format!("fetch {}", plan.partitions.len()));
                self.with_context(header, |context| then(context, ShareFetched::new()))
            }
            other => other,
        }
    }

    fn authenticate(&mut self, message: &[u8]) -> SaslOutcome {
        let Some(session) = &mut self.sasl else { return SaslOutcome::Unexpected };
        let (users, now) = (self.cluster.users(), Duration::ZERO);
        let (tokens, delegation_tokens, random) = (None, None, [0; 32]);
        let context = LoginContext {
            users,
            is_barred: &|_| false,
            tokens,
            delegation_tokens,
            random,
            now,
            wall_ms: NOW_MS,
        };
        let mut step = session.take(message, &context);
        loop {
            step = match step {
                SaslStep::Outcome(outcome) => return outcome,
                SaslStep::CheckPassword(check) => {
                    let matches = check.run();
                    session.conclude(check, matches, Duration::ZERO)
                }
            };
        }
    }

    /// Calls a group coordinator, and advances the clock until it replies.
    fn ask_group(&self, call: GroupCall) -> GroupReply {
        let mut all = self.coordinators.borrow_mut();
        let mut out = GroupEffects::default();
        let (coordinator, end) = all.entry(call.partition).or_insert_with(|| {
            let mut fresh = GroupCoordinator::new(GroupSettings::default());
            fresh.loaded(0, self.group_now(), &mut out);
            (fresh, 0)
        });
        let reply_to = ReplyTo { shard: ShardId(0), set: 1, index: 0 };
        let mut event = GroupEvent::Request { reply_to, op: Box::new(call.op) };
        loop {
            coordinator.step(self.group_now(), event, &mut out);
            if !out.records.is_empty() {
                *end += Offset::try_from(out.records.drain(..).count()).expect("few");
                coordinator.placed(*end, &mut out);
                coordinator.step(self.group_now(), GroupEvent::Durable { upto: *end }, &mut out);
            }
            if let Some((_, reply)) = out.replies.pop() {
                return reply;
            }
            self.clock_ms.set(coordinator.deadline_ms().expect("the coordinator waits for a deadline"));
            event = GroupEvent::Tick;
        }
    }

    /// Calls a transaction coordinator. Its records are durable at once.
    fn ask_txn(&self, call: TxnCall) -> TxnReply {
        let mut all = self.transactions.borrow_mut();
        let mut out = ringlog_txn::TxnEffects::default();
        let (coordinator, end) = all.entry(call.partition).or_insert_with(|| {
            let mut fresh =
                ringlog_txn::TxnCoordinator::new(ringlog_txn::TxnSettings::default(), LeaderEpoch(0));
            fresh.loaded(0, self.group_now(), &mut out);
            (fresh, 0)
        });
        let reply_to = ReplyTo { shard: ShardId(0), set: 1, index: 0 };
        let mut event = Some(ringlog_txn::TxnEvent::Request { reply_to, op: Box::new(call.op) });
        while let Some(next) = event {
            coordinator.step(self.group_now(), next, &mut out);
            if !out.records.is_empty() {
                *end += Offset::try_from(out.records.drain(..).count()).expect("few");
                coordinator.placed(*end, &mut out);
                coordinator.step(self.group_now(), ringlog_txn::TxnEvent::Durable { upto: *end }, &mut out);
            }
            event = out.orders.pop().map(|order| {
                let outcomes = vec![ErrorCode::None; order.partitions.len()];
                ringlog_txn::TxnEvent::Specific(ringlog_txn::MarkerResult { order, outcomes })
            });
        }
        out.replies.pop().expect("the coordinator replied at once").1
    }

    fn group_now(&self) -> Now {
        let mono_ms = self.clock_ms.get();
        Now { mono_ms, wall_ms: NOW_MS + i64::try_from(mono_ms).expect("a short time") }
    }

    pub(super) fn with_context<T>(&self, header: &RequestHeader, run: impl FnOnce(&Context<'_>) -> T) -> T {
        let random = || {
            self.drawn.set(self.drawn.get() + 1);
            self.drawn.get() << 40
        };
        let context = Context {
            header,
            cluster: &self.cluster,
            withdrawal: &self.withdrawal,
            conf: &self.conf,
            node: &self.node,
            active_controller: Some(NodeId(1)),
            is_stale: self.is_stale,
            now_ms: NOW_MS,
            stopwatch: &|| Duration::ZERO,
            random: &random,
            sessions: &self.sessions,
            producer_ids: &self.producer_ids,
            schemas: &self.schemas,
            subject: &RefCell::default(),
            refused: RefCell::default(),
            count_mutations: &|_, _| true,
            room: ResponseRoom {
                may_be_large: self.has_memory,
                bytes_max: self.response_bytes_max,
                held: Cell::new(None),
            },
        };
        let result = run(&context);
        self.held.borrow_mut().extend(context.room.held.get());
        result
    }
}

/// The registration of a broker. `peer` is empty if the broker is alone in its cluster.
fn registration(id: i32, peer: Str) -> Registration {
    Registration {
        id: NodeId(id),
        incarnation: [1; 16],
        endpoints: vec![Endpoint::plaintext(
            "localhost".into(),
            9091 + u16::try_from(id).expect("a small number"),
        )],
        peer,
        rack: None,
        shards: 1,
        last_run: None,
    }
}

/// Returns a fixed example state of a quorum with two voters, because the cluster metadata doesn't contain the quorum's
/// state.
fn quorum() -> QuorumInfo {
    let voter = |id: i32| QuorumReplicaInfo {
        id: NodeId(id),
        host: "localhost".into(),
        port: 9191,
        directory: [6; 16],
        end: 7,
        heard_ms: NOW_MS,
        caught_up_ms: NOW_MS,
    };
    QuorumInfo {
        leader: NodeId(2),
        term: 5,
        committed: 7,
        voters: vec![voter(1), voter(2)],
        observers: vec![],
    }
}

/// Decodes the frame of a response.
fn read<T: Decode>(header: &RequestHeader, frame: &[Bytes]) -> T {
    let mut reader = Reader::new(frame.concat().into());
    let length = reader.i32().expect("a length");
    assert_eq!(usize::try_from(length).ok(), Some(reader.remaining()), "the length counts what follows it");
    assert_eq!(reader.i32(), Ok(header.correlation_id));
    let schema = SCHEMAS.iter().find(|schema| schema.key == header.api_key).expect("a known API");
    if header.version >= schema.flexible_from && header.api_key != 18 {
        reader.skip_tagged_fields().expect("a flexible header");
    }
    let message = T::decode(&mut reader, header.version).expect("an answer of the request's version");
    assert_eq!(reader.finish(), Ok(()));
    message
}

/// Three directories, of which the last is offline.
fn log_dirs() -> std::sync::Arc<LogDirs> {
    let dirs = LogDirs::new(&["/data", "/more", "/broken"].map(str::to_owned), 1, Absence::None);
    dirs.all()[0].set_space(1000, 400);
    dirs.all()[2].fail("I/O error".to_owned());
    dirs
}

//! Runs group coordinators: their settings, the topics that groups can consume, and transactions that commit offsets.

use super::host::{CoordinatorHost, CoordinatorMachine, Effects, Event};
use super::replay::Replay;
use bytes::Bytes;
use ringlog_base::memory::PoolKind;
use ringlog_base::{
    ErrorCode, LeaderEpoch, Now, Offset, ProducerEpoch, ProducerId, ReplyTo, SortedMap, TopicPartition,
};
use ringlog_cluster::{NO_LEADER, Phase, Topic};
use ringlog_conf::AuthorizerSettings;
use ringlog_conf::group::GroupOverrides;
use ringlog_conf::share::takes_letters;
use ringlog_conf::streams::StreamsSettings;
use ringlog_group::call::{ClientIdentity, GroupOp, GroupReply};
use ringlog_group::rebalance_history::Rebalance;
use ringlog_group::{
    Activity, CommittedOffset, Copies, CopyStage, GroupCoordinator, GroupJob, GroupRecord, GroupSettings,
    Leaders, LetterTopics, Listing, Lookup, MigrationPolicy, OFFSETS_TOPIC, OwnSettings,
    StreamsSettingsTable, TopicAccess, TopicChange, Topics,
};
use ringlog_peer::query::{Answer, EncodedAnswer, Query, ReadPosition, SLICE};
use ringlog_replica::call::MarkOp;
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, Authorizer, ResourceType};
use ringlog_shard_context::log_access::{Author, LogRecord};
use ringlog_shard_context::message::{MetadataChange, ShardMessage, ToCoordinators, ToPeers, ToRequests};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{CallingPart, answers};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::view::MetadataView;
use ringlog_wire::batch::{BatchMeta, EndMarker};
use ringlog_wire::{DecodeError, Str};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Time between two calls to the leader of each share partition.
const REFRESH_PAUSE: Duration = Duration::from_secs(10);

impl Replay for GroupCoordinator {
    fn apply(
        &mut self,
        transaction: Option<ProducerId>,
        key: Bytes,
        value: Option<Bytes>,
    ) -> Result<(), DecodeError> {
        match transaction {
            Some(producer) => self.replay_in_transaction(producer, key, value),
            None => self.replay(key, value),
        }
    }

    fn apply_marker(&mut self, meta: &BatchMeta, marker: EndMarker) {
        self.replay_marker(meta.producer_id, marker.committed, meta.max_timestamp);
    }

    fn is_replaceable(key: &[u8]) -> bool {
        ringlog_group::is_offset_key(key)
    }
}

impl CoordinatorMachine for GroupCoordinator {
    type Op = GroupOp;
    type Reply = GroupReply;
    type Specific = TopicChange;
    /// The table of topics, once a coordinator has needed it.
    type Common = RefCell<Option<Topics>>;
    type Order = GroupJob;
    type Record = GroupRecord;

    const TOPIC: &'static str = OFFSETS_TOPIC;
    const KEEPS: &'static str = "groups";

    fn key_and_value(record: GroupRecord) -> LogRecord {
        (record.key, record.value)
    }

    fn begin(node: &NodeContext, _: LeaderEpoch, record_bytes_max: usize) -> Self {
        GroupCoordinator::new(settings(node, record_bytes_max))
    }

    fn update_settings(&mut self, node: &NodeContext, record_bytes_max: usize) {
        self.set_settings(settings(node, record_bytes_max));
    }

    fn step_within(&mut self, node: &NodeContext, bytes_max: usize, step: impl FnOnce(&mut Self)) {
        self.set_record_bytes_max(bytes_max);
        step(self);
        for group in self.take_expired_groups() {
            let what = "a share group has expired, because it has neither members nor positions";
            tracing::info!(group = group.as_str(), "{what}");
        }
        if let Some(group) = self.take_oversized_group()
            && let Some(suppressed) = node.may_log("oversized group")
        {
            tracing::warn!(
                group = group.as_str(),
                bytes_max,
                suppressed,
                "a group is refused, because the data of its members is too large; raise max.message.bytes of \
                 __consumer_offsets"
            );
        }
    }

    fn initial_event(node: &NodeContext, known: &Self::Common) -> Option<TopicChange> {
        Some(TopicChange::Updated(known.borrow_mut().get_or_insert_with(|| topics(node)).clone()))
    }

    fn loaded(&mut self, end: Offset, now: Now, effects: &mut Effects<Self>) {
        self.loaded(end, now, effects);
    }

    fn step(&mut self, now: Now, event: Event<Self>, effects: &mut Effects<Self>) {
        self.step(now, event, effects);
    }

    fn placed(&mut self, end: Offset, effects: &mut Effects<Self>) {
        self.placed(end, effects);
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.deadline_ms()
    }

    fn only_reads(op: &GroupOp) -> bool {
        op.only_reads()
    }

    fn author(op: &GroupOp) -> Author {
        match op {
            GroupOp::CommitInTransaction { request, guard, .. } => Author::Producer {
                id: ProducerId(request.producer_id),
                epoch: ProducerEpoch(request.producer_epoch),
                guard: *guard,
            },
            _ => Author::Coordinator,
        }
    }

    fn replies(part: CallingPart, replies: Vec<(ReplyTo, GroupReply)>) -> ShardMessage {
        match part {
            CallingPart::Requests => ToRequests::GroupReplies(replies).into(),
            CallingPart::Task | CallingPart::InterBroker => answers(replies.into_iter()),
        }
    }

    fn failed(error: ErrorCode) -> GroupReply {
        GroupReply::Failed(error)
    }

    fn carry_out(_: &NodeContext, key: TopicPartition, job: GroupJob, out: &mut Outbox) {
        out.send_local(ToCoordinators::RunGroupJob(key, Box::new(job)));
    }
}

fn settings(node: &NodeContext, record_bytes_max: usize) -> GroupSettings {
    let conf = &node.conf().groups;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let view = node.view().clone();
    let leader = move |key| view.read().partition(key).map_or(NO_LEADER, |entry| entry.leader);
    let view = node.view().clone();
    let stage = move |topic| match view.read().mirrored(topic)?.phase {
        Phase::Promoted { .. } => None,
        Phase::Closing { is_failover: false } => Some(CopyStage::Closing),
        Phase::Closing { is_failover: true } => Some(CopyStage::FailingOver),
        _ => Some(CopyStage::Following),
    };
    let view = node.view().clone();
    let is_reversed = move |topic| {
        let cluster = view.read();
        cluster.reversal(topic).is_some() && cluster.read_only(topic).is_some()
    };
    let view = node.view().clone();
    let is_for_letters =
        move |name: &str| view.read().topic(name).is_some_and(|it| takes_letters(&it.configs));
    let view = node.view().clone();
    let losses = move |key| view.read().losses(key).iter().map(|it| (it.epoch.0, it.end)).collect();
    GroupSettings {
        losses: ringlog_group::Losses(Rc::new(losses)),
        leaders: Leaders(Rc::new(leader)),
        letter_topics: LetterTopics(Rc::new(is_for_letters)),
        copies: Copies { stage: Rc::new(stage), is_reversed: Rc::new(is_reversed) },
        initial_rebalance_delay_ms: millis(conf.initial_rebalance_delay),
        session_timeout_min_ms: conf.session_timeout_min_ms,
        session_timeout_max_ms: conf.session_timeout_max_ms,
        members_max: conf.members_max,
        consumer_session_ms: millis(conf.consumer_session),
        consumer_heartbeat_ms: conf.consumer_heartbeat_ms,
        group_overrides: Arc::new(settings_of_groups(node)),
        streams: Arc::new(streams_settings(node)),
        consumer_members_max: conf.consumer_members_max,
        migration: MigrationPolicy::from_name(&conf.consumer_migration).unwrap_or_default(),
        offset_metadata_max: conf.offset_metadata_max,
        offsets_retention_ms: i64::try_from(millis(conf.offsets_retention)).unwrap_or(i64::MAX),
        retention_check_ms: millis(conf.offsets_retention_check),
        record_bytes_max,
        clock: node.clock().clone(),
        memory: node.pool(PoolKind::Groups).clone(),
        topic_access: node
            .conf()
            .authorizer
            .clone()
            .map(|settings| Rc::new(Acls { settings, view: node.view().clone() }) as _),
    }
}

/// The ACLs in this shard's metadata.
struct Acls {
    settings: AuthorizerSettings,
    view: Rc<MetadataView>,
}

impl TopicAccess for Acls {
    fn may_describe(&self, client: &ClientIdentity, topic: &str) -> bool {
        let (cluster, principal) = (self.view.read(), &Principal::from_text(client.principal.clone()));
        let host = client.host.trim_start_matches('/');
        let authorizer = Authorizer { settings: &self.settings, acls: cluster.acls(), principal, host };
        authorizer.allows(AclOperation::Describe, ResourceType::Topic, topic)
    }
}

fn settings_of_groups(node: &NodeContext) -> SortedMap<Str, OwnSettings> {
    let own = |(group, configs): (&Str, &SortedMap<String, String>)| {
        let GroupOverrides { session_ms, heartbeat_ms, is_paused } = GroupOverrides::read(configs);
        (group.clone(), OwnSettings { session_ms, heartbeat_ms, is_paused })
    };
    node.view().read().group_configs().iter().map(own).collect()
}

fn streams_settings(node: &NodeContext) -> StreamsSettingsTable {
    let cluster = node.view().read();
    let read = |configs| StreamsSettings::read(configs, &node.settings(&cluster));
    let own =
        cluster.group_configs().iter().filter(|(_, it)| it.keys().any(|key| key.starts_with("streams.")));
    StreamsSettingsTable {
        default: read(None),
        by_group: own.map(|(id, it)| (id.clone(), read(Some(it)))).collect(),
    }
}

/// The cluster's topics, with the number of partitions of each.
fn topics(node: &NodeContext) -> Topics {
    let view = node.view().read();
    Arc::new(view.topics().map(|topic| (topic.name.clone(), (topic.id, partition_count(topic)))).collect())
}

fn partition_count(topic: &Topic) -> i32 {
    i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)
}

impl CoordinatorHost<GroupCoordinator> {
    /// Asks the leaders of changelogs for their offsets.
    async fn look_up(&self, lookups: &mut [Lookup]) {
        for slice in lookups.chunks_mut(SLICE) {
            let position = |it: &Lookup| ReadPosition::at_end(it.topic.clone(), it.task.1);
            let query = Box::new(Query::Positions(slice.iter().map(position).collect()));
            let answers: Vec<EncodedAnswer> =
                self.node().ask(self.node().shard_id(), |from| ToPeers::InquireCluster { from, query }).await;
            for answer in answers {
                let Answer::Positions(found) = answer.decode() else { continue };
                for (index, log) in found {
                    if let Some(lookup) = slice.get_mut(index) {
                        lookup.offsets = Some(log.start.max(0)..log.stable);
                    }
                }
            }
        }
    }

    async fn compute(&self, job: Box<GroupJob>) -> GroupJob {
        let _permit = if job.matches_patterns() { Some(self.pattern_jobs().acquire(1).await) } else { None };
        self.node().run_job(job, |_| true).await.into_job()
    }

    /// Runs a group coordinator's background job, and passes the result to the coordinator.
    pub(super) async fn run_job(self: Rc<Self>, key: TopicPartition, mut job: Box<GroupJob>) {
        let job = match job.lookups() {
            Some(lookups) => {
                self.look_up(lookups).await;
                *job
            }
            None => self.compute(job).await,
        };
        // The job's result has to be appended to the coordinator's log. If the log accepts no appends now, a later
        // heartbeat requests the job again.
        if self.node().is_draining() || self.append_error(key).is_some() {
            return;
        }
        if !job.is_finished()
            && let Some(suppressed) = self.node().may_log("slow regex")
        {
            let group = job.group().as_str();
            tracing::warn!(?group, suppressed, "the regular expressions of a group take too long to match");
        }
        self.node().with_outbox(|out| {
            self.step_by(key, |coordinator, now, effects| coordinator.finish_job(now, job, effects), out)
        });
    }

    /// Reminds the leaders of share partitions of their states, until the broker stops. So a new leader writes dead letters
    /// and reports the lag even if the group has no members, and a leader that has missed a change learns of it.
    pub(super) async fn refresh_task(self: Rc<Self>) {
        while !self.node().is_draining() {
            self.node().world().next_period(REFRESH_PAUSE).await;
            for key in self.keys() {
                let mut calls = Vec::new();
                self.with_ready(key, |it| calls = it.share_refreshes(self.node().now()));
                self.node().call_leaders(calls).await;
            }
        }
    }

    pub(super) fn change_settings(&self) {
        // The coordinators share the overrides, of which there may be thousands. Each step sets the size limit.
        let common = settings(self.node(), 0);
        for key in self.keys() {
            self.with_ready(key, |coordinator| coordinator.set_settings(common.clone()));
        }
    }

    /// Updates the topics of all coordinators. Committed offsets in deleted topics are removed.
    pub(super) fn change_topics(&self, change: &MetadataChange, out: &mut Outbox) {
        let Some(known) = self.common().borrow().clone() else { return };
        if !change.deleted_topics.is_empty() {
            self.step_all(&TopicChange::Deleted(change.deleted_topics.clone()), out);
        }
        // ACLs limit which topics a consumer's regular expression matches. A new table makes the groups match again.
        let (mut table, mut is_new) = ((*known).clone(), change.changes_acls);
        for &id in change.scope.topics() {
            let topic =
                self.node().view().read().topic_by_id(id).map(|it| (it.name.clone(), partition_count(it)));
            is_new |= table.set(id, topic);
        }
        if is_new {
            let topics = self.common().borrow_mut().insert(Arc::new(table)).clone();
            self.step_all(&TopicChange::Updated(topics), out);
        }
    }

    /// Handles transaction markers that were appended to coordinators' logs. The offsets that these transactions have
    /// committed now take effect.
    pub(super) fn end_transactions(&self, markers: &[(TopicPartition, MarkOp, Offset)]) {
        let now_ms = self.node().agreed_now().wall_ms;
        for (key, op, end) in markers {
            self.with_ready(*key, |coordinator| {
                coordinator.transaction_ended(op.producer_id, op.marker.committed, *end, now_ms);
            });
        }
    }

    pub(super) fn commits(&self, group: Option<&str>, mut skip: usize, most: usize) -> Vec<CommittedOffset> {
        let now_ms = self.node().now().mono_ms;
        let mut commits = Vec::new();
        for activity in Activity::ALL {
            let listed = commits.len();
            self.for_each_ready(|coordinator| {
                coordinator.view().list_committed_offsets(
                    Listing { activity, group },
                    now_ms,
                    &mut skip,
                    most,
                    &mut commits,
                )
            });
            // The pace of members that have left predicts nothing.
            if activity == Activity::Idle {
                commits[listed..].iter_mut().for_each(|it| it.rate = 0.0);
            }
        }
        commits
    }

    pub(super) fn rebalances(&self, group: &str) -> Option<Vec<Rebalance>> {
        let mut found = None;
        self.for_each_ready(|coordinator| {
            found = found.take().or_else(|| coordinator.view().rebalances(group))
        });
        found
    }
}

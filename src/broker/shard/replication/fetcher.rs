//! Fetches from leaders. A response leads to an append, and its flush to the next fetch, each by one message. A task for
//! each leader does the rest: it gives new and interrupted replicas to the sessions (`follower_session`), and ends pauses.

use super::follower_session::{Lane, NextFetch, Received, SessionKind};
use super::leaders::Leader;
use super::throttle::{Throttle, ThrottledSide};
use super::{REPLICA_FETCH_BYTES_MAX, Replication};
use futures_lite::future::{or, poll_once};
use ringlog_base::{BrokerEpoch, ErrorCode, TopicPartition};
use ringlog_peer::{ReplicaData, ReplicaFetch, ReplicaFetchReply, ReplicaRead};
use ringlog_shard_context::message::{
    CopyResult, PeerError, ReplicaPosition, SessionId, ToPartitions, ToPeers,
};
use ringlog_shard_context::outbox::Outbox;
use std::cell::LazyCell;
use std::rc::Rc;
use std::time::Duration;

/// How long a partition isn't fetched after an error. Usually one of the two nodes hasn't applied a metadata change
/// yet.
const ERROR_PAUSE: Duration = Duration::from_millis(20);
/// Replaces `ERROR_PAUSE` if the leader's log is damaged.
const DAMAGE_PAUSE: Duration = Duration::from_millis(200);

impl Replication {
    /// Fetches from one leader until the broker stops.
    pub(super) async fn fetch_task(self: Rc<Self>, leader: Rc<Leader>) {
        let world = self.node.world();
        while !self.node.is_draining() {
            // The changes so far are all handled below.
            poll_once(leader.woken()).await;
            self.update_sessions(&leader).await;
            let resumption = self.node.with_outbox(|out| {
                leader.lanes().filter_map(|lane| self.send_fetches(&leader, lane, out)).min()
            });
            let deadline = resumption.into_iter().chain(leader.followed().deadline()).min();
            match deadline {
                Some(at) => or(leader.woken(), world.sleep(at.saturating_sub(world.mono()))).await,
                None => leader.woken().await,
            }
        }
    }

    /// Gives each replica that may have changed to the session for its kind and disk, and takes it from the other sessions.
    async fn update_sessions(&self, leader: &Leader) {
        let (keys, is_review) = leader.take_changed(self.node.world().mono());
        if keys.is_empty() {
            return;
        }
        let partitions = keys.iter().copied().filter(|key| leader.followed().is_fetched(*key)).collect();
        let positions: Vec<ReplicaPosition> = self
            .node
            .ask(self.node.shard_id(), |from| ToPartitions::FetchPositions { from, partitions })
            .await;
        let (mut positions, throttle) =
            (positions.into_iter().peekable(), LazyCell::new(|| self.own_throttle()));
        for key in keys {
            let position =
                positions.next_if(|it| it.partition == key).filter(|it| it.position.leader == leader.id());
            let own_kind = match key {
                _ if self.is_in_sync(key) => SessionKind::InSync,
                _ if throttle.as_ref().is_some_and(|throttle| throttle.covers(key)) => SessionKind::Throttled,
                _ => SessionKind::CatchUp,
            };
            if own_kind != SessionKind::InSync
                || position.is_some_and(|it| it.position.flushed < it.position.offset)
            {
                leader.set_unsettled(key);
            } else if is_review {
                leader.set_settled(key);
            }
            for lane in leader.lanes() {
                let mut session = leader.session(lane);
                if own_kind == SessionKind::InSync && lane.kind != own_kind && session.has(key) {
                    leader.note_progress(self.node.world().mono());
                }
                session.update(key, position.filter(|it| lane == Lane::new(own_kind, it.dir)));
            }
        }
    }

    fn own_throttle(&self) -> Option<Throttle> {
        self.throttle(ThrottledSide::Follower, self.node.id())
    }

    /// Sends the fetches that a session wants to send. Returns when the session goes on, if it has to pause.
    fn send_fetches(&self, leader: &Leader, lane: Lane, out: &mut Outbox) -> Option<Duration> {
        let now = self.node.world().mono();
        let (mut limits, mut pause) = (None, None);
        if !leader.session(lane).is_empty() {
            limits = Some(self.window_limits(lane.kind));
            if let Some(throttle) =
                (lane.kind == SessionKind::Throttled).then(|| self.own_throttle()).flatten()
            {
                pause = throttle.pause();
                limits = limits.filter(|_| pause.is_none()).map(|it| it.at_most(throttle.window_bytes_max()));
            }
        }
        if pause.is_some() {
            leader.note_progress(now);
        }
        while let Some(fetch) = { leader.session(lane).next_fetch(self.fetches.get() + 1, limits, now) } {
            self.fetches.set(fetch.session.number);
            let fetch = Box::new(self.request(lane, fetch));
            out.send_local(ToPeers::Fetch { to: leader.id(), lane: lane.kind.connection(), fetch });
        }
        leader.session(lane).paused_until().or(pause.map(|pause| now + pause))
    }

    fn request(&self, lane: Lane, NextFetch { session, positions, max_bytes }: NextFetch) -> ReplicaFetch {
        let conf = &self.node.conf().cluster;
        let read = |ReplicaPosition { partition, position, high_watermark, .. }| ReplicaRead {
            partition,
            leader_epoch: position.leader_epoch,
            offset: position.offset,
            flushed: position.flushed,
            last_epoch: position.last_epoch,
            log_start: position.log_start,
            high_watermark,
            // A limit of 0 would ask for no records, not even for the first batch.
            max_bytes: conf.fetch_partition_bytes.max(1),
            shared_end: position.shared_end,
        };
        let max_bytes = i32::try_from(max_bytes.min(REPLICA_FETCH_BYTES_MAX)).unwrap_or(i32::MAX);
        ReplicaFetch {
            broker_epoch: self.node.broker_epoch().unwrap_or(BrokerEpoch(-1)),
            max_wait_ms: i32::try_from(conf.fetch_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: if lane.kind == SessionKind::InSync { conf.fetch_min_bytes } else { 1 },
            max_bytes: max_bytes.min(conf.fetch_response_bytes.max(1)),
            partitions: positions.into_iter().map(read).collect(),
            session: Some(session),
            ..ReplicaFetch::empty(self.node.id(), self.node.shard_id(), lane.number())
        }
    }

    /// Sends a session's next fetches, unless the task has to update the session first.
    fn continue_session(&self, leader: &Leader, lane: Lane, out: &mut Outbox) {
        if self.node.is_draining()
            || leader.followed().has_changed()
            || self.send_fetches(leader, lane, out).is_some()
        {
            leader.wake();
        }
    }

    pub(super) fn take_fetched(
        self: &Rc<Self>,
        session: SessionId,
        number: u64,
        result: Result<ReplicaFetchReply, PeerError>,
        out: &mut Outbox,
    ) {
        let (leader, lane) = (self.leader(session.leader), Lane::of(session.lane));
        if let (Ok(reply), SessionKind::Throttled) = (&result, lane.kind) {
            self.own_throttle().inspect(|throttle| throttle.spend(&reply.partitions));
        }
        leader.session(lane).complete(number, result, self.node.world().mono());
        while let Some(received) = { leader.session(lane).receive() } {
            self.take_response(&leader, lane, received, out);
        }
        self.continue_session(&leader, lane, out);
    }

    fn take_response(&self, leader: &Leader, lane: Lane, received: Received, out: &mut Outbox) {
        let Received { data, has_more, error, released } = received;
        if !released.is_empty() {
            leader.note_changed(released);
        }
        if lane.kind == SessionKind::InSync {
            leader.set_failing(error.is_some());
        } else if let Some(has_more) = has_more {
            self.judge_catch_up(leader, has_more, data.iter().any(|(_, data)| !data.records.is_empty()));
        }
        error.inspect(|error| leader.note_problem(error.to_string()));
        // The session has interrupted the partitions that the leader has refused.
        for (_, ReplicaData { partition, error, diverging, .. }) in &data {
            if !error.is_ok() {
                self.pause(leader, *partition, *error);
            } else if diverging.is_some() {
                leader.restart(*partition, None);
            }
        }
        if !data.is_empty() {
            out.send_local(ToPartitions::Copy {
                session: SessionId { leader: leader.id(), lane: lane.number() },
                data,
            });
        }
    }

    /// Records the progress of a catch-up response, or the reason for the stall warning.
    fn judge_catch_up(&self, leader: &Leader, has_more: bool, has_records: bool) {
        let is_active = || self.node.view().read().is_active(self.node.id());
        let problem = match has_more {
            true if !has_records => "the leader sends no records; its throttle may be very low",
            false if leader.followed().has_paused() => return,
            false if is_active() => "the replicas keep up, but the leader hasn't had them added to the ISR",
            _ => return leader.note_progress(self.node.world().mono()),
        };
        leader.note_problem(problem.to_owned());
    }

    /// Reports the flush of a response. If a replica has left the session meanwhile, its new session reports it.
    pub(super) fn take_copied(self: &Rc<Self>, session: SessionId, result: CopyResult, out: &mut Outbox) {
        let (leader, lane) = (self.leader(session.leader), Lane::of(session.lane));
        for (key, error) in result.failed {
            leader.interrupt(key);
            self.pause(&leader, key, error);
        }
        leader.session(lane).flushed();
        let mut positions = result.positions.into_iter().peekable();
        for key in result.moved {
            let position = positions.next_if(|it| it.partition == key);
            let is_settled = |it: &ReplicaPosition| {
                lane == Lane::new(SessionKind::InSync, it.dir) && it.position.flushed >= it.position.offset
            };
            if !position.filter(is_settled).is_some_and(|it| leader.session(lane).report(it)) {
                leader.note_changed([key]);
            }
        }
        self.continue_session(&leader, lane, out);
    }

    fn pause(&self, leader: &Leader, key: TopicPartition, error: ErrorCode) {
        let is_damage = matches!(error, ErrorCode::CorruptMessage | ErrorCode::KafkaStorageError);
        leader.restart(
            key,
            Some(self.node.world().mono() + if is_damage { DAMAGE_PAUSE } else { ERROR_PAUSE }),
        );
        leader.note_problem(format!("{error:?} in {}", self.node.name_of(key)));
    }
}

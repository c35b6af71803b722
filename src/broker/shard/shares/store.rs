//! Loads a share partition from its coordinators, and writes its changes.
//!
//! One write is in progress at a time, and has all changes since the last. So a slower coordinator gets larger writes.

use super::hosted::{Hosted, NO_COORDINATOR, NOT_LEADER};
use futures_lite::future::or;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Offset};
use ringlog_conf::share::OffsetReset;
use ringlog_replica::call::{PartitionOp, PartitionReply, Patience};
use ringlog_share::call::{
    LoadedState, NOT_STARTED, ShareReply, ShareRequest, StateOp, StateWrite, StoreCall, StoreOp,
};
use ringlog_share::{Refusal, STATE_TOPIC, SharePartition, state_partition};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed call doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A share partition that nobody uses is dropped if its coordinator hasn't mentioned it for this long.
const UNREFRESHED_MAX: Duration = Duration::from_secs(60);

/// A member that hasn't fetched for this long no longer keeps the leader reading ahead.
const ABSENT_MS_MAX: u64 = 60_000;

/// Locks and delays that end within this time of each other end together.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// Apache Kafka has this code for a partition that no member was ever assigned.
const NO_STATE: Refusal = (
    ErrorCode::UnknownServerError,
    "The share group has no state for this partition. A member has to subscribe first.",
);

fn loaded(reply: ShareReply) -> Result<LoadedState, Refusal> {
    if let ShareReply::Loaded(state) = reply { Ok(state) } else { Err(NO_COORDINATOR) }
}

impl Hosted {
    /// Loads the state, stores its changes and fires its timers, until the share partition ends.
    pub(super) async fn store_task(self: &Rc<Self>) {
        let outcome = async {
            self.load().await?;
            self.store_changes().await
        };
        let Err(error) = outcome.await;
        self.node.with_outbox(|out| self.end(error, out));
    }

    async fn read_state(self: &Rc<Self>) -> Result<LoadedState, Refusal> {
        let open = || self.to_group(StateOp::Open(NOT_STARTED));
        let mut origin = loaded(self.call_coordinator(open).await?)?;
        if origin.end == NOT_STARTED {
            let start = self.first_offset().await?;
            origin = loaded(self.call_coordinator(|| self.to_group(StateOp::Open(start))).await?)?;
        }
        self.generation.set(origin.epoch);
        let load =
            || self.to_store(StoreOp::Load { leader_epoch: self.leader_epoch, origin: origin.clone() });
        loaded(self.call_coordinator(load).await?)
    }

    async fn load(self: &Rc<Self>) -> Result<(), Refusal> {
        let state = self.read_state().await?;
        let reset_to = if state.end == NOT_STARTED { self.first_offset().await? } else { state.end };
        let epochs = self.log.epochs(self.key, self.leader_epoch).ok_or(NOT_LEADER)?;
        let loaded = SharePartition::load(self.node.now(), self.settings(), &state, reset_to, epochs);
        let (mut machine, lost) = loaded.map_err(|error| {
            if let Some(suppressed) = self.node.may_log("share state") {
                let (group, partition) = (self.group.as_str(), self.node.name_of(self.key));
                let what =
                    "the stored state of a share partition can't be decoded; altering its offset replaces it";
                tracing::error!(?group, %partition, %error, suppressed, "{what}");
            }
            (ErrorCode::UnknownServerError, "The stored state of the partition can't be decoded.")
        })?;
        // With `latest`, a successor that had to choose the start again would skip records.
        if let Some(write) = machine.begin_write(self.node.now()) {
            self.write(write).await?;
            machine.end_write(self.node.now().mono_ms);
        }
        if !lost.is_empty() {
            let what = "a log has lost records that a share group has seen; the group gets those that take their offsets";
            self.warn("share cut", what, &format_args!("offsets {} to {}", lost.start, lost.end - 1));
        }
        self.error().map_or(Ok(()), Err)?;
        machine.set_settings(self.node.now().mono_ms, self.settings());
        self.machine.replace(Some(machine));
        self.stored.notify();
        Ok(())
    }

    /// Applies `share.auto.offset.reset`.
    async fn first_offset(&self) -> Result<Offset, Refusal> {
        const LATEST: i64 = -1;
        const EARLIEST: i64 = -2;
        let timestamp = match self.settings().reset {
            OffsetReset::Earliest => EARLIEST,
            OffsetReset::Latest => LATEST,
            OffsetReset::ByDuration(ms) => (self.node.world().wall_ms() - ms).max(0),
        };
        // The end is asked for first. Otherwise a record that arrives after a fruitless search would be skipped.
        let end = self.list_offset(LATEST).await?;
        let found = if timestamp == LATEST { end } else { self.list_offset(timestamp).await? };
        Ok(if found < 0 { end } else { found })
    }

    async fn list_offset(&self, timestamp: i64) -> Result<Offset, Refusal> {
        let op = PartitionOp::ListOffset {
            current_leader_epoch: LeaderEpoch(-1),
            timestamp,
            read_committed: false,
            any_replica: false,
            patience: Patience::default(),
        };
        match self.node.call_here(Call { partition: self.key, op }).await {
            PartitionReply::Offset { error: ErrorCode::None, offset, .. } => Ok(offset),
            _ => Err(NOT_LEADER),
        }
    }

    async fn store_changes(self: &Rc<Self>) -> Result<std::convert::Infallible, Refusal> {
        let world = self.node.world();
        loop {
            if let Some(write) = self.step(|machine, now| machine.begin_write(now))? {
                self.splits.borrow_mut().drop_upto(self.number, write.start);
                self.write(write).await?;
                self.step(|machine, now| machine.end_write(now.mono_ms))?;
                self.stored.notify();
                continue;
            }
            if self.is_forgotten() {
                return Err(NOT_LEADER);
            }
            let now_ms = self.node.now().mono_ms;
            let wait = self.look(SharePartition::deadline_ms).flatten().map(|at| at.saturating_sub(now_ms));
            let wait =
                wait.map_or(UNREFRESHED_MAX, Duration::from_millis).clamp(TIMER_SLACK, UNREFRESHED_MAX);
            self.alarm_ms.set(now_ms + wait.as_millis() as u64 - TIMER_SLACK.as_millis() as u64);
            or(self.store_due.notified(), world.sleep(wait)).await;
            // The other acknowledgements of this turn join the next write.
            world.yield_now().await;
        }
    }

    pub(super) fn forget_absent_members(&self) {
        self.room.step(|room| room.forget_absent(self.node.now().mono_ms.saturating_sub(ABSENT_MS_MAX)));
    }

    fn is_forgotten(&self) -> bool {
        if self.node.world().mono() <= self.refreshed_at.get() + UNREFRESHED_MAX {
            return false;
        }
        self.forget_absent_members();
        !self.room.look().has_members() && self.look(SharePartition::has_locks) != Some(true)
    }

    async fn write(self: &Rc<Self>, write: StateWrite) -> Result<ShareReply, Refusal> {
        self.call_coordinator(|| self.to_store(StoreOp::Write(write.clone()))).await
    }

    fn to_group(&self, op: StateOp) -> Option<Call<ShareRequest>> {
        let op = ShareRequest::State { group: self.group.clone(), partition: self.key, op };
        Some(Call { partition: self.node.view().group_partition(&self.group)?, op })
    }

    fn to_store(&self, op: StoreOp) -> Option<Call<ShareRequest>> {
        let count = self.node.view().read().topic(STATE_TOPIC)?.partitions.len();
        let op = ShareRequest::Store(StoreCall { group: self.group.clone(), partition: self.key, op });
        Some(Call {
            partition: self.node.view().find(STATE_TOPIC, state_partition(&self.group, self.key, count))?,
            op,
        })
    }

    /// Makes a call to a coordinator until it has answered.
    ///
    /// # Errors
    /// The state has another owner or is gone, or the share partition has ended.
    async fn call_coordinator(
        self: &Rc<Self>,
        call: impl Fn() -> Option<Call<ShareRequest>>,
    ) -> Result<ShareReply, Refusal> {
        let mut pause = PAUSE_MIN;
        loop {
            self.error().map_or(Ok(()), Err)?;
            // The first member of a cluster may fetch before this broker has learnt of the topic.
            let Call { partition, op } = call().ok_or(NO_COORDINATOR)?;
            match self.call(partition, op).await {
                ShareReply::Failed(ErrorCode::GroupIdNotFound) => return Err(NO_STATE),
                ShareReply::Failed(ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch) => {
                    return Err(NOT_LEADER);
                }
                ShareReply::Failed(_) if self.node.is_draining() || self.is_forgotten() => {
                    return Err(NOT_LEADER);
                }
                ShareReply::Failed(_) => {
                    _ = self.step(|machine, _| machine.stall_write());
                    self.stored.notify();
                    self.node.world().sleep(pause).await;
                }
                reply => return Ok(reply),
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

//! Loads a share partition from its group's coordinator, and writes its changes there.
//!
//! One write is in progress at a time, and has all changes since the last. So a slower coordinator gets larger writes.

use super::hosted::{Hosted, NO_COORDINATOR, NOT_LEADER};
use crate::BrokerRuntime;
use futures_lite::future::or;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Offset};
use ringlog_conf::share::OffsetReset;
use ringlog_group::{OFFSETS_TOPIC, partition_of};
use ringlog_io::World;
use ringlog_replica::call::{PartitionOp, PartitionReply};
use ringlog_share::call::{NOT_STARTED, ShareReply, ShareRequest, StateOp};
use ringlog_share::{Refusal, SharePartition};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed call doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A share partition that nobody uses is dropped if its coordinator hasn't mentioned it for this long.
const UNREFRESHED_MAX: Duration = Duration::from_secs(60);

/// Locks and delays that end within this time of each other end together.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// Apache Kafka has this code for a partition that no member was ever assigned.
const NO_STATE: Refusal = (
    ErrorCode::UnknownServerError,
    "The share group has no state for this partition. A member has to subscribe first.",
);

impl<B: BrokerRuntime> Hosted<B> {
    /// Loads the state, stores its changes and fires its timers, until the share partition ends.
    pub(super) async fn store_task(self: &Rc<Self>) {
        let outcome = async {
            self.load().await?;
            self.store_changes().await
        };
        let Err(error) = outcome.await;
        let mut out = self.node.outbox();
        self.end(error, &mut out);
        self.node.route(out);
    }

    async fn load(self: &Rc<Self>) -> Result<(), Refusal> {
        let ShareReply::Loaded(state) = self.call_coordinator(StateOp::Load(self.leader_epoch)).await? else {
            return Err(NO_COORDINATOR);
        };
        let reset_to = if state.end == NOT_STARTED { self.first_offset().await? } else { state.end };
        let loaded = SharePartition::load(self.node.now().mono_ms, self.settings(), &state, reset_to);
        let mut machine = loaded.map_err(|error| {
            if let Some(suppressed) = self.node.may_log("share state") {
                let (group, partition) = (self.group.as_str(), self.node.name_of(self.key));
                let what =
                    "the stored state of a share partition can't be decoded; altering its offset replaces it";
                tracing::error!(?group, %partition, %error, suppressed, "{what}");
            }
            (ErrorCode::UnknownServerError, "The stored state of the partition can't be decoded.")
        })?;
        // With `latest`, a successor that had to choose the start again would skip records.
        if let Some(write) = machine.begin_write() {
            self.call_coordinator(StateOp::Write(write)).await?;
            machine.end_write(self.node.now().mono_ms);
        }
        self.error().map_or(Ok(()), Err)?;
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
        };
        match self.node.call_here(Call { partition: self.key, op }).await {
            PartitionReply::Offset { error: ErrorCode::None, offset, .. } => Ok(offset),
            _ => Err(NOT_LEADER),
        }
    }

    async fn store_changes(self: &Rc<Self>) -> Result<std::convert::Infallible, Refusal> {
        let world = self.node.world();
        loop {
            if let Some(write) = self.step(|machine, _| machine.begin_write())? {
                self.call_coordinator(StateOp::Write(write)).await?;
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

    fn is_forgotten(&self) -> bool {
        self.node.world().mono() > self.refreshed_at.get() + UNREFRESHED_MAX
            && self.look(SharePartition::is_in_use) != Some(true)
    }

    /// Calls the group's coordinator until it has answered.
    ///
    /// # Errors
    /// The state has another owner or is gone, or the share partition has ended.
    async fn call_coordinator(&self, op: StateOp) -> Result<ShareReply, Refusal> {
        let request = ShareRequest::State { group: self.group.clone(), partition: self.key, op };
        let mut pause = PAUSE_MIN;
        loop {
            self.error().map_or(Ok(()), Err)?;
            // The first member of a cluster may fetch before this broker has learnt of the topic.
            let count = self.node.view().read().topic(OFFSETS_TOPIC).ok_or(NO_COORDINATOR)?.partitions.len();
            let index = partition_of(&self.group, i32::try_from(count).unwrap_or(i32::MAX));
            let coordinator = self.node.view().find(OFFSETS_TOPIC, index).ok_or(NO_COORDINATOR)?;
            match self.call(coordinator, request.clone()).await {
                ShareReply::Failed(ErrorCode::GroupIdNotFound) => return Err(NO_STATE),
                ShareReply::Failed(ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch) => {
                    return Err(NOT_LEADER);
                }
                ShareReply::Failed(_) if self.node.is_draining() || self.is_forgotten() => {
                    return Err(NOT_LEADER);
                }
                ShareReply::Failed(_) => self.node.world().sleep(pause).await,
                reply => return Ok(reply),
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

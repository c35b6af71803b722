//! Loads a share partition from its coordinators, and writes its changes.
//!
//! One write is in progress at a time, and has all changes since the last. So a slower coordinator gets larger writes.

use super::hosted::{Hosted, NO_COORDINATOR, NOT_LEADER};
use super::site::Site;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Offset};
use ringlog_conf::share::OffsetReset;
use ringlog_replica::call::{PartitionOp, PartitionReply, Patience};
use ringlog_share::call::{
    FOLLOWS_SOURCE, LoadedState, NOT_STARTED, PersistCall, PersistOp, ShareReply, ShareRequest, StateOp,
    StateWrite,
};
use ringlog_share::{Refusal, STATE_TOPIC, SharePartition, state_partition};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a failed call doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Apache Kafka has this code for a partition that no member was ever assigned.
const NO_STATE: Refusal = (
    ErrorCode::UnknownServerError,
    "The share group has no state for this partition. A member has to subscribe first.",
);

fn loaded(reply: ShareReply) -> Result<LoadedState, Refusal> {
    if let ShareReply::Loaded(state) = reply { Ok(state) } else { Err(NO_COORDINATOR) }
}

/// Loads the state, stores its changes and fires its timers, until the share partition ends.
pub(super) async fn persist_task(hosted: &Rc<Hosted>) {
    let client = StateClient { hosted, site: hosted.site() };
    let Err(error) = client.run().await;
    client.site.node.with_outbox(|out| hosted.end(error, out));
}

/// Makes a share partition's calls to its coordinators.
struct StateClient<'a> {
    hosted: &'a Rc<Hosted>,
    site: &'a Site,
}

impl StateClient<'_> {
    async fn read_state(&self) -> Result<LoadedState, Refusal> {
        let open = || self.site.to_group(StateOp::Open(NOT_STARTED));
        let mut origin = loaded(self.call_coordinator(open).await?)?;
        if origin.end == NOT_STARTED {
            let start = self.first_offset().await?;
            origin = loaded(self.call_coordinator(|| self.site.to_group(StateOp::Open(start))).await?)?;
        }
        self.hosted.begin_load(origin.epoch);
        let load = || {
            self.to_share_coordinator(PersistOp::Load {
                leader_epoch: self.site.leader_epoch,
                origin: origin.clone(),
            })
        };
        loaded(self.call_coordinator(load).await?)
    }

    async fn load(&self) -> Result<(), Refusal> {
        let state = self.read_state().await?;
        let reset_to = if state.end == NOT_STARTED { self.first_offset().await? } else { state.end };
        let epochs = self.site.log.epochs(self.site.key, self.site.leader_epoch).ok_or(NOT_LEADER)?;
        let loaded =
            SharePartition::load(self.site.node.agreed_now(), self.site.settings(), &state, reset_to, epochs);
        let (mut machine, lost) = loaded.map_err(|error| {
            if let Some(suppressed) = self.site.node.may_log("share state") {
                let (group, partition) = (self.site.group.as_str(), self.site.node.name_of(self.site.key));
                let what =
                    "the stored state of a share partition can't be decoded; altering its offset replaces it";
                tracing::error!(?group, %partition, %error, suppressed, "{what}");
            }
            (ErrorCode::UnknownServerError, "The stored state of the partition can't be decoded.")
        })?;
        // With `latest`, a successor that had to choose the start again would skip records.
        if let Some(write) = machine.begin_write(self.site.node.agreed_now()) {
            self.write(write).await?;
            machine.end_write(self.site.node.now().mono_ms);
        }
        if !lost.is_empty() {
            let what = "a log has lost records that a share group has seen; the group gets those that take their offsets";
            self.site.warn("share cut", what, &format_args!("offsets {} to {}", lost.start, lost.end - 1));
        }
        self.hosted.end_load(machine)
    }

    /// Applies `share.auto.offset.reset`.
    async fn first_offset(&self) -> Result<Offset, Refusal> {
        const LATEST: i64 = -1;
        const EARLIEST: i64 = -2;
        let timestamp = match self.site.settings().reset {
            OffsetReset::Earliest => EARLIEST,
            OffsetReset::Latest => LATEST,
            OffsetReset::ByDuration(ms) => (self.site.node.agreed_now().wall_ms - ms).max(0),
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
        match self.site.node.call_here(Call { partition: self.site.key, op }).await {
            PartitionReply::Offset { error: ErrorCode::None, offset, .. } => Ok(offset),
            _ => Err(NOT_LEADER),
        }
    }

    async fn run(&self) -> Result<std::convert::Infallible, Refusal> {
        self.load().await?;
        loop {
            if let Some(write) = self.hosted.begin_write()? {
                self.write(write).await?;
                self.hosted.end_write()?;
                continue;
            }
            if self.hosted.is_forgotten() {
                return Err(NOT_LEADER);
            }
            self.hosted.write_or_timer_due().await;
            // The other acknowledgements of this turn join the next write.
            self.site.node.world().yield_now().await;
        }
    }

    async fn write(&self, write: StateWrite) -> Result<ShareReply, Refusal> {
        self.call_coordinator(|| self.to_share_coordinator(PersistOp::Write(write.clone()))).await
    }

    fn to_share_coordinator(&self, op: PersistOp) -> Option<Call<ShareRequest>> {
        let Site { node, group, key, .. } = self.site;
        let count = node.view().read().topic(STATE_TOPIC)?.partitions.len();
        let op = ShareRequest::Persist(PersistCall { group: group.clone(), partition: *key, op });
        Some(Call { partition: node.view().find(STATE_TOPIC, state_partition(group, *key, count))?, op })
    }

    /// Makes a call to a coordinator until it has answered.
    ///
    /// # Errors
    /// The state has another owner or is gone, or the share partition has ended.
    async fn call_coordinator(
        &self,
        call: impl Fn() -> Option<Call<ShareRequest>>,
    ) -> Result<ShareReply, Refusal> {
        let mut pause = PAUSE_MIN;
        loop {
            self.hosted.error().map_or(Ok(()), Err)?;
            // The first member of a cluster may fetch before this broker has learnt of the topic.
            let Call { partition, op } = call().ok_or(NO_COORDINATOR)?;
            match self.site.call(partition, op).await {
                ShareReply::Failed(ErrorCode::GroupIdNotFound) => return Err(NO_STATE),
                ShareReply::Failed(ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch) => {
                    return Err(NOT_LEADER);
                }
                ShareReply::Failed(_) if self.site.node.is_draining() || self.hosted.is_forgotten() => {
                    return Err(NOT_LEADER);
                }
                // The load waits for the promotion only as long as members wait for it.
                ShareReply::Failed(FOLLOWS_SOURCE) => {
                    self.site.forget_absent_members();
                    if !self.site.room.look().has_members() {
                        return Err(NO_COORDINATOR);
                    }
                    self.site.node.world().sleep(pause).await;
                }
                ShareReply::Failed(_) => {
                    self.hosted.stall_write();
                    self.site.node.world().sleep(pause).await;
                }
                reply => return Ok(reply),
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

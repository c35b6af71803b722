//! Damaged logs. `scrubber` finds damage, and `repair` fetches the damaged batches from other replicas. This file
//! handles logs for which that isn't enough, because it is unknown what they lack or the others differ too much.
//!
//! The damage is reported to the active controller, which removes this replica from the ISR and the ELR. Then the log
//! is set aside, and the partition is fetched again from its leader (rule R13). If no other replica is complete, this
//! one stays in service, because it may have the only copy of the remaining records.

mod repair;
mod scrubber;

pub use repair::LogDamage;
pub(super) use repair::{Repairs, Unopened};
pub(super) use scrubber::Scrubber;

use super::Partitions;
use super::apply_metadata::LogOpening;
use super::partition::PartitionState;
use crate::BrokerRuntime;
use ringlog_base::{BrokerEpoch, ErrorCode, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome, PartitionEntry};
use ringlog_io::World;
use ringlog_storage::StorageError;
use std::rc::Rc;
use std::time::Duration;

/// The extension of the directory of a log that was set aside.
const DAMAGED_EXTENSION: &str = "damaged";

/// Time between two attempts to report the damage.
const PAUSE: Duration = Duration::from_millis(200);

impl<B: BrokerRuntime> Partitions<B> {
    /// Sets a damaged log aside, so that an empty one can take its place. Returns whether that was possible. If the
    /// cluster still relies on this replica, the damage is reported instead. The metadata change that follows opens the
    /// partition again.
    pub(super) async fn replace_damaged_log(
        self: &Rc<Self>,
        key: TopicPartition,
        error: &StorageError,
    ) -> bool {
        if self.is_relied_on(key) {
            let name = self.node.name_of(key);
            if self.report_damage(key) {
                tracing::error!(partition = %name, %error, "the log is damaged; reporting it to the active controller");
            }
            return false;
        }
        self.set_damaged_aside(key).await
    }

    async fn set_damaged_aside(&self, key: TopicPartition) -> bool {
        match self.set_aside(key, DAMAGED_EXTENSION).await {
            Ok(kept) => {
                let name = self.node.name_of(key);
                tracing::warn!(partition = %name, kept = %kept.display(), "set a damaged log aside to fetch it again");
                true
            }
            Err(error) => {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, %error, "a damaged log can't be set aside");
                false
            }
        }
    }

    /// Takes a damaged replica out of service, and fetches the partition again from its leader.
    pub(super) async fn refetch(self: &Rc<Self>, key: TopicPartition) {
        self.close_replicas(&[key]).await;
        if self.set_damaged_aside(key).await {
            self.open(key, LogOpening::Create).await;
        }
    }

    /// Has a log fetched again as a whole, as soon as the cluster doesn't rely on it.
    pub(super) fn replace_log(self: &Rc<Self>, key: TopicPartition) {
        if let Some(partition) = self.table.borrow_mut().partitions.get_mut(&key) {
            partition.damaged = true;
        }
        if self.is_relied_on(key) {
            if self.report_damage(key) {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, "the log is damaged; reporting it to the active controller");
            }
            return;
        }
        if let Some(unopened) = self.repairs.unopened.borrow_mut().get_mut(&key) {
            *unopened = Unopened::MustBeRefetched;
        }
        self.request_reopen(key);
    }

    /// Whether no other replica is known to have all acknowledged records.
    pub(super) fn is_last_replica(&self, key: TopicPartition) -> bool {
        let (view, me) = (self.node.view().read(), self.node.id());
        let others = |entry: &PartitionEntry| entry.isr.iter().chain(&entry.elr).any(|node| *node != me);
        !view.partition(key).is_some_and(others)
    }

    /// Whether a replica is damaged beyond repair and the cluster doesn't rely on it any more.
    pub(super) fn must_be_refetched(&self, key: TopicPartition) -> bool {
        let damaged = self.table.borrow().partitions.get(&key).is_some_and(|partition| partition.damaged);
        let unopened = self.repairs.unopened.borrow().get(&key) == Some(&Unopened::MustBeRefetched);
        (damaged || unopened) && !self.is_relied_on(key)
    }

    /// Whether this replica leads, or is in the ISR or ELR, as far as this shard knows.
    pub(super) fn is_relied_on(&self, key: TopicPartition) -> bool {
        let (view, me) = (self.node.view().read(), self.node.id());
        let entry = view.partition(key);
        entry.is_some_and(|entry| entry.leader == me || entry.isr.contains(&me) || entry.elr.contains(&me))
    }

    /// Begins to report the damage. Returns false if that is already in progress.
    fn report_damage(self: &Rc<Self>, key: TopicPartition) -> bool {
        let begins = self.repairs.reporting.borrow_mut().insert(key);
        if begins {
            self.node.world().spawn(self.clone().report_damage_task(key));
        }
        begins
    }

    /// Reports the damage until the active controller has answered.
    async fn report_damage_task(self: Rc<Self>, key: TopicPartition) {
        while self.is_relied_on(key) && !self.node.is_draining() {
            match self.remove_damaged_replica(key).await {
                Some(CommandOutcome::Done) => break,
                Some(CommandOutcome::Refused(refusal))
                    if refusal.error == ErrorCode::EligibleLeadersNotAvailable =>
                {
                    let why = refusal.message;
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, why, "the damaged replica stays in service");
                    self.repairs.reporting.borrow_mut().remove(&key);
                    if let Some(partition) = self.table.borrow_mut().partitions.get_mut(&key) {
                        partition.damaged = partition.state == PartitionState::Offline;
                    }
                    return self.request_reopen(key);
                }
                outcome => {
                    tracing::debug!(partition = %key, ?outcome, "the damage couldn't be reported yet");
                    self.node.world().sleep(PAUSE).await;
                }
            }
        }
        self.repairs.reporting.borrow_mut().remove(&key);
    }

    async fn remove_damaged_replica(&self, partition: TopicPartition) -> Option<CommandOutcome> {
        let broker_epoch = self.node.broker_epoch().unwrap_or(BrokerEpoch(-1));
        let command = Command::RemoveDamagedReplica { broker: self.node.id(), broker_epoch, partition };
        self.node.command(vec![command]).await.pop()
    }
}

//! Damaged logs. The engine repairs segments with batches that `repair` fetches from other replicas. This file
//! handles logs for which that isn't enough, because it is unknown what they lack or the others differ too much.
//!
//! The damage is reported to the active controller, which removes this replica from the ISR and the ELR. Then the log's
//! directory is renamed, and the partition is fetched again from its leader (rule R13 in `docs/kafka-behaviour.md`). If
//! no other replica is complete, this one stays in service, because it may have the only copy of the remaining records.

mod repair;

pub use repair::LogDamage;
pub(super) use repair::OtherReplicas;

use super::Partitions;
use crate::BrokerRuntime;
use crate::node::NodeContext;
use ringlog_base::{BrokerEpoch, ErrorCode, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome, PartitionEntry};
use ringlog_io::World;
use ringlog_storage::LogState;
use std::rc::Rc;
use std::time::Duration;

/// The extension that is added to the directory of a damaged log when an empty log replaces it.
pub(super) const DAMAGED_EXTENSION: &str = "damaged";

/// Time between two attempts to report the damage.
const PAUSE: Duration = Duration::from_millis(200);

impl<B: BrokerRuntime> Partitions<B> {
    /// Schedules a log to be refetched from the leader as a whole, as soon as this replica has left the ISR and ELR.
    pub(super) fn replace_log(self: &Rc<Self>, key: TopicPartition) {
        let is_open = self.with_replica(key, |_| ()).is_some();
        self.table.borrow_mut().beyond_repair.extend(is_open.then_some(key));
        if self.node.is_relied_on(key) {
            if self.report_damage(key) {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, "the log is damaged; reporting it to the active controller");
            }
            return;
        }
        if self.store.is_unopened(key) {
            self.store.cancel_repair(key);
            self.table.borrow_mut().beyond_repair.insert(key);
        }
        self.request_reopen(key);
    }

    /// Begins to report the damage. Returns false if that is already in progress.
    pub(super) fn report_damage(self: &Rc<Self>, key: TopicPartition) -> bool {
        let begins = self.reporting.borrow_mut().insert(key);
        if begins {
            self.node.world().spawn(self.clone().report_damage_task(key));
        }
        begins
    }

    /// Reports the damage until the active controller has answered.
    async fn report_damage_task(self: Rc<Self>, key: TopicPartition) {
        while self.node.is_relied_on(key) && !self.node.is_draining() {
            match self.remove_damaged_replica(key).await {
                Some(CommandOutcome::Done) => break,
                Some(CommandOutcome::Refused(refusal))
                    if refusal.error == ErrorCode::EligibleLeadersNotAvailable =>
                {
                    let why = refusal.message;
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, why, "the damaged replica stays in service");
                    self.reporting.borrow_mut().remove(&key);
                    match self.with_replica(key, |partition| partition.state()) {
                        Some(LogState::Offline) => self.table.borrow_mut().beyond_repair.insert(key),
                        Some(_) => self.table.borrow_mut().beyond_repair.remove(&key),
                        None => false,
                    };
                    return self.request_reopen(key);
                }
                outcome => {
                    tracing::debug!(partition = %key, ?outcome, "the damage couldn't be reported yet");
                    self.node.world().sleep(PAUSE).await;
                }
            }
        }
        self.reporting.borrow_mut().remove(&key);
    }

    async fn remove_damaged_replica(&self, partition: TopicPartition) -> Option<CommandOutcome> {
        let broker_epoch = self.node.broker_epoch().unwrap_or(BrokerEpoch(-1));
        let command = Command::RemoveDamagedReplica { broker: self.node.id(), broker_epoch, partition };
        self.node.command(vec![command]).await.pop()
    }
}

/// What the metadata says about this node's replicas.
impl<B: BrokerRuntime> NodeContext<B> {
    /// Whether no other replica is known to have all acknowledged records.
    pub(super) fn is_last_replica(&self, key: TopicPartition) -> bool {
        let (view, me) = (self.view().read(), self.id());
        let others = |entry: &PartitionEntry| entry.isr.iter().chain(&entry.elr).any(|node| *node != me);
        !view.partition(key).is_some_and(others)
    }

    /// Whether this replica leads, or is in the ISR or ELR, as far as this shard knows.
    pub(super) fn is_relied_on(&self, key: TopicPartition) -> bool {
        let (view, me) = (self.view().read(), self.id());
        let entry = view.partition(key);
        entry.is_some_and(|entry| entry.leader == me || entry.isr.contains(&me) || entry.elr.contains(&me))
    }
}

//! Damaged logs. The engine repairs segments with batches that `repair` fetches from other replicas. This file
//! handles logs for which that isn't enough, because it is unknown what they lack or the others differ too much.
//!
//! The damage is reported to the active controller, which removes this replica from the ISR and the ELR. Then the log's
//! directory is renamed, and the partition is fetched again from its leader (rule R13 in
//! `docs/internals/kafka-behaviour.md`). If no other replica is complete, this one stays in service, because it may
//! have the only copy of the remaining records.

use super::set_aside::set_damaged_aside;
use ringlog_base::{BrokerEpoch, ErrorCode, Offset, SortedSet, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_shard_context::message::ToMetadata;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replicas::roles::{is_last_replica, is_relied_on};
use ringlog_storage::{Catalog, DamagedLog, Health, LogState, RepairError, ShardStorage, StorageError};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Time between two attempts to report the damage.
const PAUSE: Duration = Duration::from_millis(200);

/// Number of failed attempts after which the reason for a waiting repair is logged. Before that, other brokers may
/// still be starting.
const QUIET_ATTEMPTS: u32 = 5;

/// What is wrong with the log of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDamage {
    /// The partition's name, such as `orders-3`.
    pub partition: String,
    /// Whether the log waits for a repair.
    pub is_damaged: bool,
    /// The offsets that no replica had when they were found damaged.
    pub lost: Vec<Range<Offset>>,
}

pub(super) struct Damage {
    catalog: Catalog,
    health: Health,
    node: Rc<NodeContext>,
    replicas: Rc<Replicas>,
    /// Logs that are damaged beyond repair, and have to be fetched again as a whole.
    beyond_repair: RefCell<SortedSet<TopicPartition>>,
    /// Damaged replicas that are being reported to the active controller.
    reporting: RefCell<SortedSet<TopicPartition>>,
}

impl Damage {
    pub(super) fn new(replicas: &Rc<Replicas>, storage: &ShardStorage) -> Rc<Self> {
        let (beyond_repair, reporting) = Default::default();
        Rc::new(Damage {
            catalog: storage.catalog(),
            health: storage.health(),
            node: replicas.node().clone(),
            replicas: replicas.clone(),
            beyond_repair,
            reporting,
        })
    }

    /// Forgets the damage of a log that is closed or opened anew.
    pub(super) fn forget(&self, key: TopicPartition) {
        self.beyond_repair.borrow_mut().remove(&key);
    }

    /// The logs that are damaged or have lost records.
    pub(super) fn logs(&self) -> Vec<LogDamage> {
        let mut logs = self.health.damaged_logs();
        for key in self.beyond_repair.borrow().iter() {
            logs.entry(*key).or_default().is_damaged = true;
        }
        let named = |(key, DamagedLog { is_damaged, lost })| LogDamage {
            partition: self.node.name_of(key),
            is_damaged,
            lost,
        };
        logs.into_iter().map(named).collect()
    }

    pub(super) fn update_metrics(&self) {
        let logs = self.logs();
        // An empty range stands for a lost end of unknown length, which must not look like no loss.
        let ranges = logs.iter().flat_map(|log| &log.lost);
        let lost = ranges.map(|offsets| (offsets.end - offsets.start).max(1)).sum::<i64>();
        let damaged = logs.iter().filter(|log| log.is_damaged).count();
        self.node
            .metrics()
            .logs_missing_files
            .set(self.health.missing_files().iter().map(|it| it.logs.len()).sum());
        self.node.metrics().set_damage_state(damaged, usize::try_from(lost).unwrap_or(usize::MAX));
    }

    pub(super) fn handle_failed_repair(
        self: &Rc<Self>,
        key: TopicPartition,
        error: &RepairError,
        failed: u32,
    ) {
        let why = match error {
            RepairError::Stopped | RepairError::AwaitsFiles => return,
            RepairError::NeedsWholeLog if !is_last_replica(&self.node, key) => return self.replace_log(key),
            RepairError::NeedsWholeLog => "no other replica is in sync yet".to_owned(),
            RepairError::Unanswered => "a replica that may have the records doesn't answer".to_owned(),
            RepairError::Storage(error) => {
                let is_needed = self.replicas.leads(key).is_some() || self.health.is_unopened(key);
                // Clients are better served by an undamaged replica.
                if is_needed && is_relied_on(&self.node, key) && !is_last_replica(&self.node, key) {
                    self.report_damage(key);
                }
                error.to_string()
            }
        };
        if failed >= QUIET_ATTEMPTS
            && let Some(suppressed) = self.node.may_log("repair")
        {
            let name = self.node.name_of(key);
            tracing::error!(partition = %name, why, suppressed, "a damaged log can't be repaired yet");
        }
    }

    /// Requests that a partition be reopened, in order with the metadata changes.
    pub(super) fn request_reopen(&self, key: TopicPartition) {
        self.node.with_outbox(|out| out.send_local(ToMetadata::Reopen(key)));
    }

    /// Renames the directory of a damaged log, so that an empty log can replace it. Returns whether that was possible.
    /// If the cluster still relies on this replica, the damage is reported instead, and the resulting metadata change
    /// reopens the partition.
    pub(super) async fn replace_damaged_log(
        self: &Rc<Self>,
        key: TopicPartition,
        error: &StorageError,
    ) -> bool {
        if is_relied_on(&self.node, key) {
            let name = self.node.name_of(key);
            if self.report_damage(key) {
                tracing::error!(partition = %name, %error, "the log is damaged; reporting it to the active controller");
            }
            return false;
        }
        set_damaged_aside(&self.node, &self.catalog, key).await
    }

    /// Whether a replica is damaged beyond repair and the cluster doesn't rely on it any more.
    pub(super) fn must_be_refetched(&self, key: TopicPartition) -> bool {
        self.beyond_repair.borrow().contains(&key) && !is_relied_on(&self.node, key)
    }

    /// Schedules a log to be refetched from the leader as a whole, as soon as this replica has left the ISR and ELR.
    pub(super) fn replace_log(self: &Rc<Self>, key: TopicPartition) {
        let is_open = self.replicas.with(key, |_| ()).is_some();
        self.beyond_repair.borrow_mut().extend(is_open.then_some(key));
        if is_relied_on(&self.node, key) {
            if self.report_damage(key) {
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, "the log is damaged; reporting it to the active controller");
            }
            return;
        }
        if self.health.is_unopened(key) {
            self.health.cancel_repair(key);
            self.beyond_repair.borrow_mut().insert(key);
        }
        self.request_reopen(key);
    }

    /// Begins to report the damage. Returns false if that is already in progress.
    fn report_damage(self: &Rc<Self>, key: TopicPartition) -> bool {
        let begins = self.reporting.borrow_mut().insert(key);
        if begins {
            self.node.world().spawn(self.clone().report_damage_task(key));
        }
        begins
    }

    /// Reports the damage until the active controller has answered.
    async fn report_damage_task(self: Rc<Self>, key: TopicPartition) {
        while is_relied_on(&self.node, key) && !self.node.is_draining() {
            match self.remove_damaged_replica(key).await {
                Some(CommandOutcome::Done) => break,
                Some(CommandOutcome::Refused(refusal))
                    if refusal.error == ErrorCode::EligibleLeadersNotAvailable =>
                {
                    let why = refusal.message;
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, why, "the damaged replica stays in service");
                    self.reporting.borrow_mut().remove(&key);
                    match self.replicas.with(key, |partition| partition.state()) {
                        Some(LogState::Offline) => self.beyond_repair.borrow_mut().insert(key),
                        Some(_) => self.beyond_repair.borrow_mut().remove(&key),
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

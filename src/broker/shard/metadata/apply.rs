//! Takes a shard from one state of the metadata to the next.
//!
//! Changes are adopted one after the other. A change is complete when the replicas of this shard have applied it too.
//! The response to CreateTopics waits for that, so a client can produce to the new topic at once (row 16 of
//! `docs/internals/kafka-behaviour.md`).

use super::{Metadata, logging};
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_cluster::ClusterState;
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{
    ChangeScope, MetadataChange, ToCoordinators, ToMetadata, ToMirrors, ToPartitions, ToRequests, ToShares,
    ToTiering,
};
use std::rc::Rc;
use std::sync::Arc;

/// The newest state of the metadata, and all that has changed since the state that this shard reads.
pub(super) struct Update {
    /// The last entry of the metadata log that the state includes.
    pub(super) index: u64,
    pub(super) state: Arc<ClusterState>,
    pub(super) change: Arc<MetadataChange>,
}

impl Metadata {
    /// A shard that is behind skips the states in between, so that it keeps no further copy in use. It never skips the
    /// first state, from which all shards recover their logs.
    pub(super) fn queue_update(&self, mut update: Update) {
        let mut updates = self.updates.borrow_mut();
        if let Some(Update { change, .. }) =
            updates.pop_back_if(|it| !matches!(it.change.scope, ChangeScope::Start))
        {
            update.change = Arc::new(Arc::unwrap_or_clone(change).followed_by(&update.change));
        }
        updates.push_back(update);
        self.work_due.notify();
    }

    /// Schedules another attempt to open a partition.
    pub(super) fn queue_reopening(&self, partition: TopicPartition) {
        self.to_reopen.borrow_mut().insert(partition);
        self.work_due.notify();
    }

    /// Adopts updates and reopens partitions until the shard ends.
    pub(super) async fn apply_task(self: Rc<Self>) {
        loop {
            self.work_due
                .until(|| !self.updates.borrow().is_empty() || !self.to_reopen.borrow().is_empty())
                .await;
            let next = self.updates.borrow_mut().pop_front();
            if let Some(Update { index, state, change }) = next {
                self.view.replace(state);
                self.announce(&change);
                self.apply_to_replicas(change.scope.clone()).await;
                self.report_applied(index, change.tier_heads.clone());
            }
            let partitions = self.to_reopen.take();
            if !partitions.is_empty() {
                self.apply_to_replicas(ChangeScope::Changed {
                    topics: Vec::new(),
                    partitions,
                    brokers: SortedSet::new(),
                })
                .await;
            }
        }
    }

    /// Tells the parts of this shard what has changed for them.
    fn announce(&self, change: &Arc<MetadataChange>) {
        let mut out = self.node.outbox();
        if !change.revocation.is_empty() {
            out.send_local(ToRequests::Revoke(Box::new(change.revocation.clone())));
        }
        if change.changes_group_settings {
            out.send_local(ToCoordinators::GroupSettingsChanged);
            out.send_local(ToShares::SettingsChanged);
        }
        if change.changes_acls || !change.scope.topics().is_empty() {
            out.send_local(ToCoordinators::TopicsChanged(change.clone()));
        }
        self.node.lease().note_records(self.node.view().read().applied());
        self.node.route(out);
        let Some(logger) = &self.logger else { return };
        let (now, stops) = (self.node.world().mono(), self.shutdown.is_requested());
        for in_service in &change.standings {
            let line = logger.borrow_mut().observe_standing(now, *in_service, stops);
            logging::write(&self.node, line);
        }
        let line = logger.borrow_mut().observe_partitions(now, &self.node.view().read(), &change.scope);
        logging::write(&self.node, line);
    }

    async fn apply_to_replicas(&self, scope: ChangeScope) {
        self.node.ask(self.node.shard_id(), |from| ToPartitions::ApplyMetadata { from, scope }).await
    }

    /// Reports that the replicas of this shard have applied the metadata up to a log entry.
    fn report_applied(&self, index: u64, heads: Option<Vec<TopicPartition>>) {
        let (shard, records) = (self.node.shard_id(), self.node.view().read().applied());
        self.view.set_replicas_applied(records);
        let mut out = self.node.outbox();
        out.send_local(ToPartitions::MetadataApplied);
        out.send_local(ToCoordinators::MetadataApplied);
        if heads.is_none() {
            out.send_local(ToMirrors::MetadataApplied);
        }
        out.send_local(ToTiering::MetadataApplied { heads });
        out.send(FIRST_SHARD, ToMetadata::Applied { shard, index, records });
        self.node.route(out);
    }
}

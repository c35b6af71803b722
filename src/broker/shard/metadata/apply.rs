//! Takes a shard from one state of the metadata to the next.
//!
//! The first shard applies each committed change once (`copies`), and every shard then adopts the result. A change is complete
//! when the replicas of all shards have applied it too. The response to CreateTopics waits for that, so a client can produce to
//! the new topic at once (row 16 of `docs/kafka-behaviour.md`). The next change waits too, because it reuses a copy.

use super::copies::SpareCopy;
use super::{Metadata, logging};
use bytes::Bytes;
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{
    ChangeScope, MetadataChange, ToCoordinators, ToMetadata, ToMirrors, ToPartitions, ToRequests, ToShares,
    ToTiering,
};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The first shard pauses before it applies a change with more records than this. It has just applied them to the quorum's
/// copy of the metadata, and the pause lets it serve clients in between.
const RECORDS_WITHOUT_PAUSE_MAX: usize = 4096;
const LARGE_CHANGE_PAUSE: Duration = Duration::from_millis(10);

/// A queued step. Its number is the last entry of the metadata log that it includes.
pub(super) enum Step {
    /// On the first shard: replace the metadata.
    Install(u64, Bytes),
    /// On the first shard: apply records.
    Apply(u64, Vec<MetadataRecord>),
    /// On the other shards: read this state from now on.
    Adopt(u64, Arc<ClusterState>, Arc<MetadataChange>),
    /// The metadata is unchanged, but a partition that couldn't be opened is tried again.
    Reopen(TopicPartition),
}

impl Metadata {
    pub(super) fn queue(&self, step: Step) {
        let mut steps = self.steps.borrow_mut();
        match (steps.back_mut(), step) {
            // Each step waits for all shards, so a burst of small changes is taken in one.
            (Some(Step::Apply(last, queued)), Step::Apply(index, records))
                if queued.len() + records.len() <= RECORDS_WITHOUT_PAUSE_MAX =>
            {
                *last = index;
                queued.extend(records);
            }
            (_, step) => steps.push_back(step),
        }
        self.step_due.notify();
    }

    /// On the first shard: notes that a shard has adopted the newest state.
    pub(super) fn count_adoption(&self) {
        self.shards_behind.update(|count| count - 1);
        self.step_due.notify();
    }

    fn next_step(&self) -> Option<Step> {
        self.steps.borrow_mut().pop_front_if(|_| self.shards_behind.get() == 0)
    }

    /// Takes the queued steps until the shard ends.
    pub(super) async fn apply_task(self: Rc<Self>) {
        let mut spare = SpareCopy::default();
        loop {
            self.step_due.notified().await;
            while let Some(step) = self.next_step() {
                if matches!(&step, Step::Apply(_, all) if all.len() > RECORDS_WITHOUT_PAUSE_MAX) {
                    self.node.world().sleep(LARGE_CHANGE_PAUSE).await;
                }
                self.take_step(step, &mut spare).await;
            }
        }
    }

    async fn take_step(&self, step: Step, spare: &mut SpareCopy) {
        let node = self.node.id();
        let (index, change) = match step {
            Step::Install(index, state) => {
                let state = ClusterState::decode(state).expect("the quorum sends valid metadata");
                (index, self.share(index, self.view.change(|current| spare.install(current, state, node))))
            }
            Step::Apply(index, records) => {
                (index, self.share(index, self.view.change(|current| spare.apply(current, records, node))))
            }
            Step::Adopt(index, state, change) => {
                self.view.change(|current| *current = state);
                (index, change)
            }
            Step::Reopen(partition) => {
                let (partitions, brokers) = ([partition].into_iter().collect(), SortedSet::new());
                return self
                    .apply_to_replicas(ChangeScope::Changed { topics: Vec::new(), partitions, brokers })
                    .await;
            }
        };
        self.announce(&change);
        self.apply_to_replicas(change.scope.clone()).await;
        self.report_applied(index, change.tier_heads.clone());
    }

    /// Has the other shards adopt the first shard's state.
    fn share(&self, index: u64, change: MetadataChange) -> Arc<MetadataChange> {
        let (state, change) = (self.view.change(|current| current.clone()), Arc::new(change));
        self.shards_behind.set(self.node.every_shard().count());
        self.node.with_outbox(|out| {
            for shard in self.node.every_shard().filter(|shard| *shard != FIRST_SHARD) {
                out.send(shard, ToMetadata::Adopt { index, state: state.clone(), change: change.clone() });
            }
        });
        change
    }

    /// Tells the parts of this shard what has changed for them.
    fn announce(&self, change: &MetadataChange) {
        let mut out = self.node.outbox();
        if !change.revocation.is_empty() {
            out.send_local(ToRequests::Revoke(Box::new(change.revocation.clone())));
        }
        if change.changes_group_settings {
            out.send_local(ToCoordinators::GroupSettingsChanged);
            out.send_local(ToShares::SettingsChanged);
        }
        if let Some(deleted) = change.deleted_topics.clone() {
            out.send_local(ToCoordinators::TopicsChanged { deleted });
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

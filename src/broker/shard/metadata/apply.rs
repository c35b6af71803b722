//! Applies changes to this shard's copy of the metadata.
//!
//! Changes are applied one after the other. A change is complete when the replicas of this shard have applied it too.
//! The response to CreateTopics waits for that, so a client can produce to the new topic at once (row 16 of
//! `docs/kafka-behaviour.md`).

use super::{Metadata, logging};
use bytes::Bytes;
use ringlog_base::{NodeId, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_security::sasl::Revocation;
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{
    ChangeScope, ToCoordinators, ToMetadata, ToMirrors, ToPartitions, ToRequests, ToShares, ToTiering,
};
use ringlog_shard_context::outbox::Outbox;
use ringlog_wire::Str;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A shard pauses before it applies a change with more records than this. The first shard applies each change twice:
/// to the quorum's copy of the metadata, and then to its own. The pause lets it serve clients in between.
const RECORDS_WITHOUT_PAUSE_MAX: usize = 4096;
const LARGE_CHANGE_PAUSE: Duration = Duration::from_millis(10);

/// A queued change.
pub(super) enum MetadataChange {
    /// Replace the metadata. The number is the last log entry that the new state includes.
    Install(u64, Bytes),
    /// Apply the records of the log up to this entry.
    Apply(u64, Arc<Vec<MetadataRecord>>),
    /// The metadata is unchanged, but a partition that couldn't be opened is tried again.
    Reopen(TopicPartition),
}

impl Metadata {
    pub(super) fn queue(&self, change: MetadataChange) {
        self.changes.borrow_mut().push_back(change);
        self.changes_due.notify();
    }

    fn next_change(&self) -> Option<MetadataChange> {
        self.changes.borrow_mut().pop_front()
    }

    /// Applies queued changes until the shard ends.
    pub(super) async fn apply_task(self: Rc<Self>) {
        loop {
            self.changes_due.notified().await;
            while let Some(change) = self.next_change() {
                if matches!(&change, MetadataChange::Apply(_, all) if all.len() > RECORDS_WITHOUT_PAUSE_MAX) {
                    self.node.world().sleep(LARGE_CHANGE_PAUSE).await;
                }
                self.apply_change(change).await;
            }
        }
    }

    async fn apply_change(&self, change: MetadataChange) {
        let mut out = self.node.outbox();
        let is_news = !matches!(change, MetadataChange::Reopen(_));
        let heads = if let MetadataChange::Apply(_, records) = &change { new_heads(records) } else { None };
        let (index, scope) = match change {
            MetadataChange::Install(index, state) => (Some(index), self.install(state, &mut out)),
            MetadataChange::Apply(index, records) => (Some(index), self.apply(&records, &mut out)),
            MetadataChange::Reopen(partition) => (None, changed([], [partition], [])),
        };
        self.node.lease().note_records(self.node.view().read().applied());
        self.node.route(out);
        if let Some(logger) = self.logger.as_ref().filter(|_| is_news) {
            let now = self.node.world().mono();
            let line = logger.borrow_mut().observe_partitions(now, &self.node.view().read(), &scope);
            logging::write(&self.node, line);
        }
        let () =
            self.node.ask(self.node.shard_id(), |from| ToPartitions::ApplyMetadata { from, scope }).await;
        if let Some(index) = index {
            self.report_applied(index, heads);
        }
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

    /// Replaces the metadata. Except at start, this means that this node has missed some changes, so every topic may
    /// have changed.
    fn install(&self, state: Bytes, out: &mut Outbox) -> ChangeScope {
        let state = ClusterState::decode(state).expect("the first shard sends valid metadata");
        revoke(self.node.view().read().revoked_by(&state), out);
        let after = topic_names(&state);
        let before = topic_names(&self.view.replace(state));
        self.log_standing([self.node.view().read().is_active(self.node.id())]);
        if !self.installed.replace(true) {
            return ChangeScope::Start;
        }
        let deleted = before.iter().filter(|(id, _)| !after.contains_key(id)).map(|(_, name)| name.clone());
        out.send_local(ToCoordinators::TopicsChanged { deleted: deleted.collect() });
        out.send_local(ToCoordinators::GroupSettingsChanged);
        out.send_local(ToShares::SettingsChanged);
        let topics: SortedSet<TopicId> = before.into_keys().chain(after.into_keys()).collect();
        changed(topics, [], [])
    }

    fn apply(&self, records: &[MetadataRecord], out: &mut Outbox) -> ChangeScope {
        let (mut topics, mut deleted) = (SortedSet::new(), Vec::new());
        let (mut partitions, mut brokers) = (SortedSet::new(), SortedSet::new());
        let (this, mut standings) = (self.node.id(), Vec::new());
        let mut revocation = Revocation::default();
        self.view.change(|view| {
            for record in records {
                if let MetadataRecord::RemoveTopic { topic } = record {
                    deleted.extend(view.topic_by_id(*topic).map(|topic| topic.name.clone()));
                }
                view.add_revoked(record, &mut revocation);
                view.apply(record);
                brokers.extend(record.broker());
                standings.extend(record.broker().filter(|id| *id == this).map(|id| view.is_active(id)));
                match record.partition() {
                    Some(partition) => partitions.extend([partition]),
                    None => topics.extend(record.topic()),
                }
            }
            if records.iter().any(MetadataRecord::changes_defaults) {
                topics.extend(view.topics().map(|topic| topic.id));
            }
        });
        revoke(revocation, out);
        self.log_standing(standings);
        if records.iter().any(|record| matches!(record, MetadataRecord::GroupConfigs { .. })) {
            out.send_local(ToCoordinators::GroupSettingsChanged);
            out.send_local(ToShares::SettingsChanged);
        }
        // ACLs decide which topics the regular expressions of consumers match.
        let is_acl =
            |record: &_| matches!(record, MetadataRecord::Acl { .. } | MetadataRecord::RemoveAcl { .. });
        if !topics.is_empty() || records.iter().any(is_acl) {
            out.send_local(ToCoordinators::TopicsChanged { deleted });
        }
        changed(topics, partitions, brokers)
    }

    /// Logs whether this broker was taken out of service or is back. `standings` says whether it was in service after
    /// each change.
    fn log_standing(&self, standings: impl IntoIterator<Item = bool>) {
        let Some(logger) = &self.logger else { return };
        let (now, stops) = (self.node.world().mono(), self.shutdown.is_requested());
        for in_service in standings {
            let line = logger.borrow_mut().observe_standing(now, in_service, stops);
            logging::write(&self.node, line);
        }
    }
}

/// The partitions that get new heads; `None` if a record concerns more than the tier.
fn new_heads(records: &[MetadataRecord]) -> Option<Vec<TopicPartition>> {
    let mut heads = Vec::new();
    for record in records {
        match record {
            MetadataRecord::TierHead { partition, .. } => heads.push(*partition),
            MetadataRecord::TierStatus(_) => {}
            _ => return None,
        }
    }
    Some(heads)
}

fn revoke(revocation: Revocation, out: &mut Outbox) {
    if !revocation.is_empty() {
        out.send_local(ToRequests::Revoke(Box::new(revocation)));
    }
}

fn changed(
    topics: impl IntoIterator<Item = TopicId>,
    partitions: impl IntoIterator<Item = TopicPartition>,
    brokers: impl IntoIterator<Item = NodeId>,
) -> ChangeScope {
    ChangeScope::Changed {
        topics: topics.into_iter().collect(),
        partitions: partitions.into_iter().collect(),
        brokers: brokers.into_iter().collect(),
    }
}

fn topic_names(state: &ClusterState) -> SortedMap<TopicId, Str> {
    state.topics().map(|topic| (topic.id, topic.name.clone())).collect()
}

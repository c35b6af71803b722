//! Sends committed entries to every shard, and answers commands when all shards have applied their entry.

use super::{MetadataQuorum, Proposer, State, decode_records};
use crate::BrokerRuntime;
use crate::message::{ShardMessage, ToMetadata};
use crate::outbox::Outbox;
use bytes::Bytes;
use ringlog_base::{BrokerEpoch, NodeId, Origin, ShardId};
use ringlog_cluster::{ClusterState, CommandOutcome, MetadataRecord, VersionRange};
use ringlog_io::Files;
use ringlog_peer::ProposeReply;
use ringlog_quorum::LogEntry;
use ringlog_wire::DecodeError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The outcomes of some commands, and their sender.
pub(super) type Decision = (Proposer, Vec<CommandOutcome>);

/// How much of the metadata a shard has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AppliedEntry {
    /// The last log entry.
    index: u64,
    /// The number of records.
    records: u64,
}

/// The shards of this node.
#[derive(Default)]
pub(super) struct Shards {
    /// Whether the shards have received the metadata. Until then they get no changes.
    installed: bool,
    /// The last entry that was sent to the shards.
    published: u64,
    /// The active controller that was last announced to the shards.
    controller: Option<NodeId>,
    applied: BTreeMap<ShardId, AppliedEntry>,
    /// Answers that wait until all shards have applied an entry.
    awaited: Vec<(u64, Origin, Vec<CommandOutcome>)>,
}

impl<B: BrokerRuntime> MetadataQuorum<B> {
    /// Applies committed entries, which come from this node's own log or from another node.
    pub(super) fn take_committed(&self, entries: Vec<LogEntry>, out: &mut Outbox) {
        let members_changed = entries.iter().any(|entry| entry.members.is_some());
        let (mut records, mut decisions, mut unreadable) = (Vec::new(), Vec::new(), None);
        {
            let mut state = self.state.borrow_mut();
            // While a node becomes a voter, it gets entries from other nodes before they are in its own log.
            let known = state.index;
            for entry in entries.into_iter().filter(|entry| entry.index > known) {
                match state.commit(&entry) {
                    Ok((committed, decided)) => {
                        records.extend(committed);
                        decisions.extend(decided);
                    }
                    Err(error) => {
                        unreadable = Some(unreadable_text(&format!("entry {}", entry.index), error));
                        break;
                    }
                }
            }
        }
        if !self.check_history(out) {
            return;
        }
        self.node.metrics().set_committed_index(self.index());
        self.log_changes();
        self.publish(records, out);
        self.answer_committed(decisions, out);
        if members_changed {
            self.end_voter_changes(out);
        }
        self.signals.committed.notify();
        self.signals.applied.notify();
        self.signals.proposals.notify();
        if let Some(why) = unreadable {
            self.stop_following(why, out);
        }
    }

    /// Ends the process, and at once this node's part in the quorum. It can't apply later entries, and would mislead
    /// its clients with old metadata.
    pub(super) fn stop_following(&self, why: String, out: &mut Outbox) {
        self.give_up(why.clone());
        self.leave_quorum(why, out);
    }

    /// Sends committed records to every shard.
    fn publish(&self, records: Vec<MetadataRecord>, out: &mut Outbox) {
        if records.is_empty() {
            return;
        }
        let mut state = self.state.borrow_mut();
        for record in records.iter().filter(|_| state.shards.installed) {
            if let MetadataRecord::Version(version) = record {
                tracing::info!(%version, "the cluster has a new metadata.version");
            }
        }
        let index = state.index;
        state.shards.published = index;
        if state.shards.installed {
            let records = Arc::new(records);
            for shard in self.node.every_shard() {
                out.send(shard, ToMetadata::Apply { index, records: records.clone() });
            }
        }
    }

    /// Replaces the metadata by a snapshot, because older entries aren't available any more.
    pub(super) fn replace_state(&self, index: u64, data: Bytes, out: &mut Outbox) {
        let cluster = match index {
            0 => Ok(ClusterState::new(self.node.cluster_id())),
            _ => ClusterState::decode(data),
        };
        match cluster {
            Err(error) => self.stop_following(unreadable_text("a snapshot", error), out),
            Ok(cluster) => {
                let installed = {
                    let mut state = self.state.borrow_mut();
                    (state.cluster, state.index) = (cluster, index);
                    state.shards.installed
                };
                if self.check_history(out) && installed {
                    self.install_everywhere(out);
                }
            }
        }
    }

    /// Sends the whole metadata to every shard.
    pub(super) fn install_everywhere(&self, out: &mut Outbox) {
        let mut state = self.state.borrow_mut();
        let Some((index, data)) = state.committed() else { return };
        let shards = &mut state.shards;
        (shards.installed, shards.published) = (true, index);
        shards.applied = self.node.every_shard().map(|shard| (shard, AppliedEntry::default())).collect();
        for shard in self.node.every_shard() {
            out.send(shard, ToMetadata::Install { index, state: data.clone() });
        }
    }

    /// Announces the active controller to every shard, if it has changed.
    pub(super) fn announce_controller(&self, out: &mut Outbox) {
        let mut state = self.state.borrow_mut();
        let controller = state.active_controller;
        if std::mem::replace(&mut state.shards.controller, controller) != controller {
            self.node.every_shard().for_each(|shard| out.send(shard, ToMetadata::Controller(controller)));
        }
    }

    /// Tells every shard the epoch under which this process is registered.
    pub(super) fn announce_epoch(&self, epoch: BrokerEpoch, out: &mut Outbox) {
        self.node.every_shard().for_each(|shard| out.send(shard, ShardMessage::Registered(epoch)));
    }

    /// Lets every shard accept clients.
    pub(super) fn serve_everywhere(&self, out: &mut Outbox) {
        self.node.every_shard().for_each(|shard| out.send(shard, ShardMessage::Serve));
    }

    /// Notes that the replicas of a shard have applied the metadata up to an entry.
    pub(in crate::metadata) fn shard_applied(
        &self,
        shard: ShardId,
        index: u64,
        records: u64,
        out: &mut Outbox,
    ) {
        self.state.borrow_mut().shards.applied.insert(shard, AppliedEntry { index, records });
        self.signals.applied.notify();
        self.answer_applied(out);
    }

    /// Waits until all shards have applied an entry.
    pub(super) async fn wait_until_applied(&self, index: u64) {
        self.signals.applied.until(|| self.state.borrow().applied_index() >= index).await;
    }

    /// The number of metadata records that all shards have applied.
    pub(super) fn records_applied(&self) -> u64 {
        let state = self.state.borrow();
        state.shards.applied.values().map(|applied| applied.records).min().unwrap_or(0)
    }

    /// Answers commands whose records are committed. Other nodes get the answer at once. Tasks of this node get it when
    /// all shards have applied the records.
    pub(super) fn answer_committed(&self, decisions: Vec<Decision>, out: &mut Outbox) {
        let index = self.index();
        for (from, outcomes) in decisions {
            match from {
                Proposer::Shard(origin) => {
                    self.state.borrow_mut().shards.awaited.push((index, origin, outcomes));
                }
                Proposer::Node(slot) => slot.send(Ok(ProposeReply { outcomes, index })),
                Proposer::Controller => {}
            }
        }
        self.answer_applied(out);
    }

    /// Answers tasks of this node whose entry all shards have applied.
    fn answer_applied(&self, out: &mut Outbox) {
        let mut state = self.state.borrow_mut();
        let applied = state.applied_index();
        for (_, origin, outcomes) in state.shards.awaited.extract_if(.., |(index, ..)| *index <= applied) {
            out.answer(origin, outcomes);
        }
    }
}

/// The text for the operator if a part of the metadata can't be decoded. Its checksum was right, so it isn't damaged.
fn unreadable_text(what: &str, error: DecodeError) -> String {
    format!(
        "{what} of the metadata can't be read: {error}. This program speaks metadata.version {}, and the cluster seems \
         to have a higher one; run a newer version of Ringlog",
        VersionRange::THIS_BUILD
    )
}

impl<F: Files> State<F> {
    /// The last entry that all shards of this node have applied.
    fn applied_index(&self) -> u64 {
        let shards = &self.shards;
        let slowest = shards.applied.values().map(|applied| applied.index).min().unwrap_or(0);
        // Entries without records aren't sent to the shards.
        if !shards.installed || slowest >= shards.published { self.index } else { slowest }
    }

    /// Applies one committed entry. Returns its records, and the answers that wait for it.
    fn commit(&mut self, entry: &LogEntry) -> Result<(Vec<MetadataRecord>, Vec<Decision>), DecodeError> {
        assert_eq!(entry.index, self.index + 1, "entries come without a gap");
        let records = decode_records(entry)?;
        let decisions = self.controller.take_pending(entry.index, entry.term);
        if decisions.is_none() {
            // Entries that change the members aren't proposed by the active controller's commands.
            let expected = entry.members.is_some() || !self.controller.has_pending();
            assert!(expected, "the active controller has applied its own entries already");
            records.iter().for_each(|record| self.cluster.apply(record));
        }
        self.index = entry.index;
        Ok((records, decisions.unwrap_or_default()))
    }
}

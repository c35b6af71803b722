//! Applies committed entries and snapshots, has them published to the shards, and answers their commands.

use super::{MetadataQuorum, Proposer, State, decode_records};
use bytes::Bytes;
use ringlog_base::ShardId;
use ringlog_cluster::{ClusterState, CommandOutcome, MetadataRecord, VersionRange};
use ringlog_peer::ProposeReply;
use ringlog_quorum::LogEntry;
use ringlog_shard_context::outbox::Outbox;
use ringlog_wire::DecodeError;

/// The outcomes of some commands, and their sender.
pub(super) type Decision = (Proposer, Vec<CommandOutcome>);

impl MetadataQuorum {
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
        let index = self.index();
        self.state.borrow_mut().publisher.publish(index, records, out);
        self.answer_committed(decisions);
        if members_changed {
            self.end_voter_changes();
        }
        self.signals.committed.notify();
        self.signals.applied.notify();
        self.signals.proposals.notify();
        if let Some(why) = unreadable {
            self.stop_following(why, out);
        }
    }

    /// Takes this node out of the quorum at once, and ends the process. The node can't apply later entries, and would
    /// mislead its clients with old metadata.
    pub(super) fn stop_following(&self, why: String, out: &mut Outbox) {
        self.give_up(why.clone());
        self.leave_quorum(why, out);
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
                    state.publisher.is_installed()
                };
                if self.check_history(out) && installed {
                    self.install_everywhere(out);
                }
            }
        }
    }

    /// Sends the whole metadata to every shard.
    pub(crate) fn install_everywhere(&self, out: &mut Outbox) {
        let mut state = self.state.borrow_mut();
        if let Some((index, data)) = state.committed() {
            state.publisher.install(self.node.every_shard(), index, data, out);
        }
    }

    /// Notes that the replicas of a shard have applied the metadata up to an entry.
    pub(crate) fn shard_applied(&self, shard: ShardId, index: u64, records: u64) {
        self.state.borrow_mut().publisher.note_applied(shard, index, records);
        self.signals.applied.notify();
    }

    /// Waits until all shards have applied an entry.
    pub(crate) async fn wait_until_applied(&self, index: u64) {
        let applied = || self.state.borrow().publisher.applied_index(self.index());
        self.signals.applied.until(|| applied() >= index).await;
    }

    /// The number of metadata records that all shards have applied.
    pub(crate) fn records_applied(&self) -> u64 {
        self.state.borrow().publisher.records_applied()
    }

    /// Answers commands whose records are committed.
    pub(super) fn answer_committed(&self, decisions: Vec<Decision>) {
        for (from, outcomes) in decisions {
            if let Proposer::Node(slot) = from {
                slot.send(Ok(ProposeReply { outcomes, index: self.index() }));
            }
        }
    }
}

/// Builds the operator's error message for metadata that can't be decoded although its checksum is valid.
fn unreadable_text(what: &str, error: DecodeError) -> String {
    format!(
        "{what} of the metadata can't be read: {error}. This program speaks metadata.version {}, and the cluster seems \
         to have a higher one; run a newer version of Ringlog",
        VersionRange::THIS_BUILD
    )
}

impl State {
    /// Applies one committed entry. Returns its records, and the answers that wait for it.
    fn commit(&mut self, entry: &LogEntry) -> Result<(Vec<MetadataRecord>, Vec<Decision>), DecodeError> {
        assert_eq!(entry.index, self.index + 1, "entries come without a gap");
        let records = decode_records(entry)?;
        let decisions = self.controller.take_pending(entry.index, entry.term);
        if decisions.is_none() {
            // While this controller has an entry pending, any other committed entry must be a membership change,
            // because only those are proposed outside of commands.
            let expected = entry.members.is_some() || !self.controller.has_pending();
            assert!(expected, "the active controller has applied its own entries already");
            records.iter().for_each(|record| self.apply(record));
        }
        self.index = entry.index;
        Ok((records, decisions.unwrap_or_default()))
    }
}

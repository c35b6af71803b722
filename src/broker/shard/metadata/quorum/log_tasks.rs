//! Connects the quorum's state machine with the files of its log: performs its writes, and has it take a snapshot when
//! the log is long or damaged.

use super::metadata_log::MetadataLog;
use super::{MetadataQuorum, State};
use bytes::Bytes;
use ringlog_base::shared_names::METADATA_FILES;
use ringlog_quorum::QuorumInput;
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;
use std::time::Duration;

/// Interval between checks of the files, for each MiB of the log. So the checks of a large cluster cost no more in an hour.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const ERASE_PAUSE: Duration = Duration::from_secs(1);

impl MetadataQuorum {
    /// Performs the writes of the quorum's state machine, one after the other.
    pub(super) async fn write_task(self: Rc<Self>, log: Rc<MetadataLog>) {
        let next_write = || self.state.borrow_mut().voter.as_mut()?.take_write();
        loop {
            self.signals.write.notified().await;
            while let Some(write) = next_write() {
                let number = write.number;
                let outcome = log.write(write).await;
                let mut out = self.node.outbox();
                match outcome {
                    Ok(rewritten) => drop(self.step(QuorumInput::Persisted { number, rewritten }, &mut out)),
                    Err(error) => {
                        self.leave_quorum(format!("the metadata log: {error}"), &mut out);
                        return self.node.route(out);
                    }
                }
                self.compact(false, &mut out);
                self.node.route(out);
            }
        }
    }

    /// Checks the files of the metadata log periodically, and triggers a rewrite from memory if one is damaged.
    pub(super) async fn check_log_task(self: Rc<Self>, log: Rc<MetadataLog>) {
        let is_replaced =
            || self.state.borrow().voter.as_ref().is_none_or(|voter| voter.machine().status().is_recovering);
        while self.has_voter() {
            let mib = u32::try_from(log.size_bytes() >> 20).unwrap_or(u32::MAX);
            self.node.world().sleep(CHECK_INTERVAL * mib.max(1)).await;
            for name in METADATA_FILES {
                if log.find_damage(name, is_replaced).await || log.has_outdated_dir() {
                    self.node.with_outbox(|out| self.compact(false, out));
                }
            }
        }
    }

    /// Has the log rewritten soon after a secret was deleted. A long log waits longer, so that many changes share a rewrite.
    pub(super) async fn erase_task(self: Rc<Self>, log: Rc<MetadataLog>) {
        while self.has_voter() {
            self.signals.committed.until(|| self.state.borrow().has_dropped_secret).await;
            let mib = u32::try_from(log.size_bytes() >> 20).unwrap_or(u32::MAX);
            self.node.world().sleep(ERASE_PAUSE * mib.max(1)).await;
            self.node.with_outbox(|out| self.compact(true, out));
        }
    }

    /// Triggers a rewrite of the metadata log if it is long or damaged, or if it `erases` a secret. The new log starts with a snapshot.
    fn compact(self: &Rc<Self>, erases: bool, out: &mut Outbox) {
        let snapshot = self.state.borrow_mut().begin_compaction(erases);
        if let Some((upto, data)) = snapshot {
            self.step(QuorumInput::Compact { upto, data }, out);
        }
    }
}

impl State {
    pub(super) fn apply(&mut self, record: &ringlog_cluster::MetadataRecord) {
        self.has_dropped_secret |= self.cluster.drops_secret(record);
        self.cluster.apply(record);
    }

    /// Returns the snapshot for the new log, if the log should be rewritten now.
    fn begin_compaction(&mut self, erases: bool) -> Option<(u64, Bytes)> {
        if self.controller.has_pending() || self.index == 0 {
            return None;
        }
        // While a node becomes a voter, it may have applied entries from other nodes that its own log doesn't have yet.
        let voter = self.voter.as_ref().filter(|voter| voter.machine().applied() >= self.index)?;
        voter.log().begin_compaction(erases && self.has_dropped_secret).then_some(())?;
        self.has_dropped_secret = false;
        Some((self.index, self.cluster.encode()))
    }
}

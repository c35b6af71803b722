//! Fetches committed entries from other nodes while this node doesn't vote, and serves committed entries to other
//! nodes.

use super::{MetadataQuorum, encode_entry};
use futures_lite::future::or;
use ringlog_base::NodeId;
use ringlog_base::limits::METADATA_FETCH_BYTES_MAX;
use ringlog_peer::{MetadataEntries, NotController, PeerReply, PeerRequest};
use ringlog_quorum::LogEntry;
use ringlog_shard_context::message::PeerLane;
use std::rc::Rc;
use std::time::Duration;

/// How long a request waits for new entries.
const WAIT_MS: i32 = 500;
/// Pause after a request that brought nothing.
const PAUSE: Duration = Duration::from_millis(30);

impl MetadataQuorum {
    /// Fetches committed entries from other nodes, as long as this node's own log doesn't provide them.
    pub(super) async fn learn_task(self: Rc<Self>) {
        let mut turn = 0usize;
        loop {
            if !self.learns_from_others() {
                self.signals.role.notified().await;
                continue;
            }
            if self.has_given_up() {
                return;
            }
            let answering = self.health.contact().answering();
            let answering = turn.checked_rem(answering.len()).map(|nth| answering[nth]);
            let Some(to) = answering.or_else(|| self.node_to_ask(turn)) else { return };
            let from = self.index() + 1;
            let request = PeerRequest::FetchMetadata { broker: self.node.id(), from, wait_ms: WAIT_MS };
            match self.node.call(to, PeerLane::Metadata, request).await {
                Ok(PeerReply::FetchMetadata(Ok(followed))) => self.take_learned(followed),
                other => {
                    let controller = match other {
                        Ok(PeerReply::FetchMetadata(Err(not_controller))) => not_controller.leader,
                        _ => None,
                    };
                    self.locator.note_reported(controller);
                    turn += 1;
                    self.node.world().sleep(PAUSE).await;
                }
            }
        }
    }

    fn take_learned(&self, learned: MetadataEntries) {
        // This node may have become a voter since the request. Its own log then provides the entries.
        if !self.learns_from_others() {
            return;
        }
        self.locator.note_heard();
        let mut out = self.node.outbox();
        let known = self.index();
        if let Some((index, state)) = learned.snapshot.filter(|(index, _)| *index > known) {
            self.replace_state(index, state, &mut out);
        }
        let mut next = self.index() + 1;
        let mut entries = Vec::new();
        for (index, data) in learned.entries {
            if index == next {
                entries.push(LogEntry { index, term: 0, data, members: None });
                next += 1;
            }
        }
        if !entries.is_empty() {
            self.take_committed(entries, &mut out);
        }
        self.node.route(out);
    }

    /// Returns the committed entries from an index on, or a snapshot if the log no longer has them. Returns nothing if
    /// no entry is committed within `wait`. A node without a vote has no log, and always sends a snapshot; this lets a
    /// node that knows only former voters find the current voters.
    pub(super) async fn entries_from(
        &self,
        from: u64,
        broker: NodeId,
        wait: Duration,
    ) -> Result<MetadataEntries, NotController> {
        let there = || !self.votes() || self.index() >= from;
        or(self.signals.committed.until(there), self.node.world().sleep(wait)).await;
        if !self.votes() {
            let snapshot = (self.index() >= from).then(|| self.state.borrow().committed()).flatten();
            let (committed, state) = snapshot.ok_or_else(|| self.locator.not_controller())?;
            return Ok(MetadataEntries {
                snapshot: Some((committed, state)),
                entries: Vec::new(),
                committed,
            });
        }
        self.note_heard(broker);
        let committed = self.index();
        // A voter that knows no leader may be cut off from the other voters. The requesting node should ask elsewhere.
        if committed < from && self.role().leader.is_none() {
            return Err(self.locator.not_controller());
        }
        let state = self.state.borrow();
        let machine = state.voter.as_ref().map(|voter| voter.machine());
        let kept = machine.and_then(|machine| machine.entries(from, committed, METADATA_FETCH_BYTES_MAX));
        // While a node becomes a voter, it may have applied entries that its log doesn't have yet. It then sends a
        // snapshot.
        match kept.filter(|entries| !entries.is_empty() || committed < from) {
            Some(entries) => {
                let entries = entries.iter().map(|entry| (entry.index, encode_entry(entry))).collect();
                Ok(MetadataEntries { snapshot: None, entries, committed })
            }
            None => Ok(MetadataEntries { snapshot: state.committed(), entries: Vec::new(), committed }),
        }
    }
}

//! Renews this broker's lease (`docs/internals/design/failover.md`).

use super::quorum::MetadataQuorum;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, Now};
use ringlog_peer::{NotController, PeerReply, PeerRequest, ReplicaFetch};
use ringlog_shard_context::message::{PeerError, PeerLane};
use ringlog_shard_context::node::NodeContext;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Decides from which time on the lease may run for a session timeout.
#[derive(Debug, Default)]
struct Grounds {
    /// When the last heartbeat that found this broker in service was sent, and when its reply came.
    heartbeat: Option<(Now, Now)>,
    /// Counts the events after which the node that answers may be a deposed controller, or the metadata may be old.
    doubts: u64,
    /// The value of `doubts` for which a majority of the voters has confirmed the active controller.
    confirmed: Option<u64>,
    /// The quorum went down while the lease lasted, and hasn't been seen since.
    is_quorum_down: bool,
}

impl Grounds {
    fn is_silent(&self, now: Now, for_ms: u64) -> bool {
        self.heartbeat.is_none_or(|(_, answered)| {
            now.mono_ms.saturating_sub(answered.mono_ms).max(now.wall_ms.abs_diff(answered.wall_ms)) > for_ms
        })
    }

    /// Returns whether the heartbeat renews the lease. If not, the controller has to be confirmed first.
    fn take_heartbeat(&mut self, sent: Now, now: Now, timeout_ms: u64) -> bool {
        self.doubts += u64::from(self.is_silent(now, timeout_ms / 2));
        self.heartbeat = Some((sent, now));
        self.confirmed == Some(self.doubts)
    }

    fn take_fencing(&mut self) {
        (self.heartbeat, self.is_quorum_down) = (None, false);
        self.doubts += 1;
    }

    /// Takes a confirmation that began at this value of `doubts`. Returns the time from which the lease runs.
    fn take_confirmation(&mut self, doubts: u64) -> Option<Now> {
        let (sent, _) = self.heartbeat.filter(|_| doubts == self.doubts)?;
        (self.confirmed, self.is_quorum_down) = (Some(doubts), false);
        Some(sent)
    }

    /// Returns whether the lease is renewed. A quorum that is found down only after the lease has ended may have replaced
    /// this broker before.
    fn take_quorum_down(&mut self, lease_lasts: bool) -> bool {
        self.doubts += 1;
        self.is_quorum_down |= lease_lasts;
        self.is_quorum_down
    }
}

/// Only the first shard has one.
pub(super) struct LeaseKeeper {
    node: Rc<NodeContext>,
    quorum: Rc<MetadataQuorum>,
    grounds: RefCell<Grounds>,
    is_confirming: Cell<bool>,
    is_probing: Cell<bool>,
}

impl LeaseKeeper {
    pub(super) fn new(node: Rc<NodeContext>, quorum: Rc<MetadataQuorum>) -> Rc<Self> {
        let (grounds, is_confirming, is_probing) = Default::default();
        Rc::new(LeaseKeeper { node, quorum, grounds, is_confirming, is_probing })
    }

    fn timeout_ms(&self) -> u64 {
        u64::try_from(self.node.conf().cluster.session_timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// Takes the reply to a heartbeat that was `sent` at that time.
    pub(super) fn take_reply(self: &Rc<Self>, sent: Now, is_in_service: bool) {
        if !is_in_service {
            self.grounds.borrow_mut().take_fencing();
            self.node.lease().revoke();
        } else if self.grounds.borrow_mut().take_heartbeat(sent, self.node.now(), self.timeout_ms()) {
            self.node.lease().grant(sent, self.timeout_ms());
        } else if !self.is_confirming.replace(true) {
            self.node.world().spawn(self.clone().confirm());
        }
    }

    /// Asks the voters whether the node that answers heartbeats is still the active controller, and then waits for the
    /// metadata that it has.
    async fn confirm(self: Rc<Self>) {
        let (doubts, voters) = (self.grounds.borrow().doubts, self.node.view().voters(self.node.conf()));
        let mut is_confirmed = false;
        if let Some(controller) = self.quorum.controller() {
            let others: Vec<_> =
                voters.iter().copied().filter(|id| ![controller, self.node.id()].contains(id)).collect();
            let needed = (voters.len() / 2 + 1).saturating_sub(voters.len() - others.len());
            let agrees = Ok(PeerReply::Propose(Err(NotController { leader: Some(controller) })));
            is_confirmed =
                self.poll(others, PeerRequest::Propose { commands: Vec::new() }, agrees, needed).await
                    && self.quorum.catch_up_with(controller).await;
        }
        self.is_confirming.set(false);
        if !is_confirmed {
            self.probe();
        } else if let Some(sent) = self.grounds.borrow_mut().take_confirmation(doubts) {
            self.node.lease().grant(sent, self.timeout_ms());
        }
    }

    /// Calls `probe` if a heartbeat's reply is overdue.
    pub(super) fn probe_if_silent(self: &Rc<Self>) {
        if self.grounds.borrow().is_silent(self.node.now(), self.timeout_ms() / 2) {
            self.probe();
        }
    }

    /// Renews the lease if so many voters refuse connections that the others can't elect anybody without this node.
    pub(super) fn probe(self: &Rc<Self>) {
        let has_use = self.grounds.borrow().is_quorum_down || self.node.lease().lasts(self.node.now());
        if !has_use || self.is_probing.replace(true) {
            return;
        }
        let this = self.clone();
        self.node.world().spawn(async move {
            let (node, began) = (&this.node, this.node.now());
            let mut others = node.view().voters(node.conf());
            let minority = others.len() / 2;
            others.retain(|id| *id != node.id());
            let (needed, ping) =
                (others.len().saturating_sub(minority), ReplicaFetch::ping(node.id(), node.shard_id()));
            let is_down = this.poll(others, PeerRequest::Fetch(ping), Err(PeerError::Refused), needed).await;
            this.is_probing.set(false);
            if is_down && this.grounds.borrow_mut().take_quorum_down(node.lease().lasts(node.now())) {
                node.lease().grant(began, this.timeout_ms());
            }
        });
    }

    /// Whether `needed` of these nodes give the `expected` result. Silent nodes are waited for only briefly.
    async fn poll(
        &self,
        nodes: Vec<NodeId>,
        request: PeerRequest,
        expected: Result<PeerReply, PeerError>,
        needed: usize,
    ) -> bool {
        if needed == 0 {
            return true;
        }
        let tally = Rc::new((RefCell::new(Vec::new()), Notify::default()));
        for id in nodes.iter().copied() {
            let (node, request, expected, tally) =
                (self.node.clone(), request.clone(), expected.clone(), tally.clone());
            self.node.world().spawn(async move {
                let result = node.call(id, PeerLane::Operators, request).await;
                tally.0.borrow_mut().push(result == expected);
                tally.1.notify();
            });
        }
        let is_reached = || tally.0.borrow().iter().filter(|it| **it).count() >= needed;
        let decided = tally.1.until(|| is_reached() || tally.0.borrow().len() == nodes.len());
        self.node.within(self.node.conf().cluster.session_timeout, decided).await;
        is_reached()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        Now { mono_ms: ms, wall_ms: ms.cast_signed() }
    }

    fn confirmed() -> Grounds {
        let mut grounds = Grounds::default();
        assert!(!grounds.take_heartbeat(at(0), at(1), 800));
        assert_eq!(grounds.take_confirmation(grounds.doubts), Some(at(0)));
        assert!(grounds.take_heartbeat(at(200), at(201), 800));
        grounds
    }

    #[test]
    fn after_a_gap_by_either_clock_only_a_later_confirmation_renews_the_lease() {
        for now in [at(2000), Now { wall_ms: 60_000, ..at(400) }] {
            let mut grounds = confirmed();
            let before = grounds.doubts;
            assert!(!grounds.take_heartbeat(now, now, 800));
            assert_eq!(grounds.take_confirmation(before), None);
            assert_eq!(grounds.take_confirmation(grounds.doubts), Some(now));
        }
    }

    #[test]
    fn a_quorum_that_is_down_renews_only_a_lease_that_it_has_not_outlived() {
        assert!(!confirmed().take_quorum_down(false));
        let mut grounds = confirmed();
        assert!(grounds.take_quorum_down(true) && grounds.take_quorum_down(false));
        assert!(
            !grounds.take_heartbeat(at(400), at(401), 800),
            "this node may be a controller without voters"
        );
        grounds.take_confirmation(grounds.doubts);
        assert!(!grounds.take_quorum_down(false));
    }
}

//! Finds out whether this broker has probably been replaced without getting the metadata that says so
//! (`docs/internals/design/failover.md`). A broker that went on naming itself as the leader would keep its clients.
//!
//! Time is counted in ticks, so a pause of this process doesn't look like the silence of other nodes. `lease` guards the
//! acknowledgements after a pause.

use super::Metadata;
use super::lease::LeaseKeeper;
use super::logging::list;
use ringlog_base::{NodeId, SortedMap, SortedSet};
use ringlog_cluster::{HeartbeatReply, Withdrawal};
use ringlog_metrics::condition::DemotionReason;
use ringlog_peer::{PeerRequest, ReplicaFetch};
use ringlog_shard_context::message::{PeerError, PeerLane, ToMetadata};
use std::rc::Rc;
use std::time::Duration;

const TICKS_PER_SESSION: u32 = 6;

/// After a heartbeat has had no answer for so many ticks, the broker pings the other nodes.
const PROBING_FROM: u64 = 2;
/// After so many ticks, the broker counts as cut off from the active controller.
const CUT_OFF_FROM: u64 = 4;
/// A node is silent if it has neither answered nor refused a connection for so many ticks.
const SILENT_FROM: u64 = 8;
/// The metadata usually arrives within so many ticks after the active controller has fenced or demoted the broker.
const OUTDATED_FROM: u64 = 2;

/// What this broker has heard from the other nodes.
#[derive(Debug, Default)]
pub(super) struct Contact {
    now: u64,
    was_answered: bool,
    /// When the oldest heartbeat without an answer was sent.
    unanswered_since: Option<u64>,
    /// The slack that has been used up since the last answer.
    excused: Duration,
    /// Since when the active controller says that this broker has lost its partitions, and lacks the metadata about it.
    outdated_since: Option<u64>,
    demotion: Option<DemotionReason>,
    probes: SortedMap<NodeId, Probe>,
}

#[derive(Debug)]
struct Probe {
    /// The last sign of the node, or the first ping.
    heard: u64,
    /// Whether that sign was an answer, or a refused connection, which shows that the node's process doesn't run.
    is_up: Option<bool>,
    is_waiting: bool,
}

impl Contact {
    pub(super) fn note_sent(&mut self) {
        self.unanswered_since.get_or_insert(self.now);
    }

    pub(super) fn note_answered(&mut self, reply: &HeartbeatReply) {
        (self.was_answered, self.unanswered_since, self.demotion) = (true, None, reply.demotion);
        let is_outdated = (reply.fenced || reply.demotion.is_some()) && !reply.caught_up;
        self.outdated_since = is_outdated.then(|| self.outdated_since.unwrap_or(self.now));
        self.excused = Duration::ZERO;
        self.probes.clear();
    }

    /// Doesn't count the time that has `passed` without an answer, until the slack is used up.
    fn excuse(&mut self, passed: Duration, slack: Duration) {
        if self.unanswered_since.is_some() && self.probes.is_empty() && self.excused < slack {
            (self.unanswered_since, self.excused) = (Some(self.now), self.excused + passed);
        }
    }

    fn has_lasted(&self, since: Option<u64>, ticks: u64) -> bool {
        since.is_some_and(|since| self.now >= since + ticks)
    }

    /// Whether the heartbeats of this broker had answers, and have none now.
    pub(super) fn is_cut_off(&self) -> bool {
        self.was_answered && self.has_lasted(self.unanswered_since, CUT_OFF_FROM)
    }

    /// This broker's demotion according to the last answer, which may be newer than the metadata.
    pub(super) fn demotion(&self) -> Option<DemotionReason> {
        self.demotion
    }

    /// The nodes that answer pings, and so may have the metadata that this broker can't get from the active controller.
    pub(super) fn answering(&self) -> Vec<NodeId> {
        let answers =
            |probe: &Probe| probe.is_up == Some(true) && !self.has_lasted(Some(probe.heard), CUT_OFF_FROM);
        self.probes.iter().filter(|(_, probe)| answers(probe)).map(|(id, _)| *id).collect()
    }

    /// Advances the time. Returns the nodes to ping, whose results must go to `note_ping`.
    fn tick(&mut self, others: &SortedSet<NodeId>) -> Vec<NodeId> {
        self.now += 1;
        if !self.has_lasted(self.unanswered_since, PROBING_FROM) {
            return Vec::new();
        }
        self.probes.retain(|id, _| others.contains(id));
        let is_due = |id: &NodeId| {
            let new = Probe { heard: self.now, is_up: None, is_waiting: false };
            !std::mem::replace(&mut self.probes.entry(*id).or_insert(new).is_waiting, true)
        };
        others.iter().copied().filter(is_due).collect()
    }

    fn note_ping(&mut self, id: NodeId, result: Result<(), PeerError>) {
        let Some(probe) = self.probes.get_mut(&id) else { return };
        probe.is_waiting = false;
        if let Ok(()) | Err(PeerError::Refused) = result {
            (probe.heard, probe.is_up) = (self.now, Some(result.is_ok()));
        }
    }

    /// The partitions to withdraw from. A quorum can have replaced this broker unnoticed only if the silent voters are a
    /// majority: a voter that answers would pass on the news, and a voter that is down elects nobody.
    fn withdrawal(&self, me: NodeId, voters: &[NodeId], others: &SortedSet<NodeId>) -> Withdrawal {
        if self.has_lasted(self.outdated_since, OUTDATED_FROM) {
            return Withdrawal { broker: Some(me), successors: others.clone(), companions: SortedSet::new() };
        }
        let (mut successors, mut companions) = (SortedSet::new(), SortedSet::new());
        for (id, probe) in &self.probes {
            if self.has_lasted(Some(probe.heard), SILENT_FROM) {
                successors.insert(*id);
            } else if probe.is_up != Some(false) {
                companions.insert(*id);
            }
        }
        match 2 * voters.iter().filter(|id| successors.contains(id)).count() > voters.len() {
            true => Withdrawal { broker: Some(me), successors, companions },
            false => Withdrawal::default(),
        }
    }
}

impl Metadata {
    /// Watches the contact with the active controller, and tells the shards which partitions they must not serve.
    pub(super) async fn contact_task(self: Rc<Self>) {
        let (node, health) = (&self.node, &self.health);
        let (mut announced, mut announced_cut_off) = (Withdrawal::default(), false);
        node.ready().await;
        while !node.is_draining() {
            let began = node.world().mono();
            let period = node.conf().cluster.session_timeout / TICKS_PER_SESSION;
            node.sleep_watchfully(node.world().rest_of_period(period)).await;
            health.contact_mut().excuse(node.world().mono().saturating_sub(began), node.slack());
            self.lease.iter().for_each(LeaseKeeper::probe_if_silent);
            let voters = node.view().voters(node.conf());
            let mut others = SortedSet::from_iter(voters.iter().copied());
            others.extend(node.view().read().brokers().filter(|(_, it)| it.is_active()).map(|(id, _)| id));
            others.remove(&node.id());
            let was_cut_off = health.contact().is_cut_off();
            let due = health.contact_mut().tick(&others);
            due.into_iter().for_each(|id| node.world().spawn(self.clone().ping(id)));
            let is_cut_off = health.contact().is_cut_off();
            if !was_cut_off && is_cut_off {
                self.quorum().review_source();
            }
            if std::mem::replace(&mut announced_cut_off, is_cut_off) != is_cut_off {
                node.with_outbox(|out| {
                    node.every_shard().for_each(|to| out.send(to, ToMetadata::CutOff(is_cut_off)))
                });
            }
            let withdrawal = health.contact().withdrawal(node.id(), &voters, &others);
            if withdrawal != announced {
                log_change(&announced, &withdrawal);
                node.with_outbox(|out| {
                    node.every_shard()
                        .for_each(|to| out.send(to, ToMetadata::Withdraw(withdrawal.clone().into())))
                });
                announced = withdrawal;
            }
        }
    }

    async fn ping(self: Rc<Self>, id: NodeId) {
        let request = PeerRequest::Fetch(ReplicaFetch::ping(self.node.id(), self.node.shard_id()));
        let result = self.node.call(id, PeerLane::Operators, request).await;
        self.health.contact_mut().note_ping(id, result.map(drop));
    }
}

fn log_change(before: &Withdrawal, now: &Withdrawal) {
    match (before.broker, now.broker) {
        (None, Some(_)) => tracing::warn!(
            nodes = list(&Vec::from_iter(now.successors.iter().copied())),
            "this broker gets no metadata, and other brokers have probably taken over: sending clients to them"
        ),
        (Some(_), None) => tracing::info!("this broker trusts its metadata again"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::ErrorCode;
    use ringlog_cluster::PartitionEntry;

    const ME: NodeId = NodeId(1);
    const IN_SERVICE: HeartbeatReply = HeartbeatReply {
        error: ErrorCode::None,
        fenced: false,
        may_shut_down: false,
        caught_up: true,
        demotion: None,
    };

    /// The successor for a partition with these in-sync replicas, when nodes 2 and 3 have given these results for a while.
    /// Nodes 1 to 3 vote, and broker 4 answers.
    fn successor(results: [Result<(), PeerError>; 2], isr: &[i32]) -> Option<i32> {
        let (mut contact, others) = (Contact::default(), SortedSet::from([2, 3, 4].map(NodeId)));
        contact.note_answered(&IN_SERVICE);
        contact.note_sent();
        for _ in 0..PROBING_FROM + SILENT_FROM {
            assert_eq!(contact.withdrawal(ME, &[1, 2, 3].map(NodeId), &others), Withdrawal::default());
            for id in contact.tick(&others) {
                contact.note_ping(id, results.get(id.0 as usize - 2).copied().unwrap_or(Ok(())));
            }
        }
        assert!(contact.is_cut_off());
        let isr: Vec<NodeId> = isr.iter().copied().map(NodeId).collect();
        let entry = PartitionEntry::new(isr.clone(), isr);
        contact.withdrawal(ME, &[1, 2, 3].map(NodeId), &others).successor(&entry).map(|id| id.0)
    }

    #[test]
    fn a_leader_withdraws_only_if_a_quorum_and_a_successor_may_exist() {
        let (silent, down) = (Err(PeerError::TimedOut), Err(PeerError::Refused));
        assert_eq!(successor([silent, silent], &[1, 3, 2]), Some(3));
        assert_eq!(successor([silent, silent], &[1]), None, "no other replica can lead");
        assert_eq!(successor([silent, silent], &[1, 2, 4]), None, "a follower is on this side");
        assert_eq!(successor([silent, Ok(())], &[1, 2]), None, "node 3 would know of an election");
        assert_eq!(successor([silent, down], &[1, 2]), None, "one voter elects nobody");
    }

    #[test]
    fn a_broker_is_cut_off_only_when_its_slack_is_used_up() {
        let (mut contact, tick) = (Contact::default(), Duration::from_millis(100));
        for _ in 0..2 {
            contact.note_answered(&IN_SERVICE);
            contact.note_sent();
            for _ in 1..20 + CUT_OFF_FROM {
                assert!(!contact.is_cut_off());
                contact.excuse(tick, 20 * tick);
                contact.tick(&SortedSet::from([NodeId(2)]));
            }
            assert!(contact.is_cut_off());
        }
    }

    #[test]
    fn a_leader_withdraws_while_it_lacks_the_metadata_of_its_demotion() {
        let (mut contact, others) = (Contact::default(), SortedSet::from([NodeId(2)]));
        let demoted = HeartbeatReply { demotion: Some(DemotionReason::Network), ..IN_SERVICE };
        for (reply, withdraws) in [(HeartbeatReply { caught_up: false, ..demoted }, true), (demoted, false)] {
            for _ in 0..OUTDATED_FROM {
                contact.note_answered(&reply);
                assert_eq!(contact.withdrawal(ME, &[], &others).broker, None);
                contact.tick(&others);
            }
            assert_eq!(contact.withdrawal(ME, &[], &others).broker.is_some(), withdraws);
        }
    }
}

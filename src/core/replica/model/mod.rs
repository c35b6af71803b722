//! A randomized model of one partition: three to five replicas and an active controller that never fails. Messages are
//! delayed, duplicated and lost. Nodes learn of metadata changes late. Processes end and lose what they haven't
//! flushed. Live brokers are fenced, and one broker loses its disk or gets an old snapshot of it back. A
//! seed replays a run exactly.
//!
//! Every step checks these invariants of `docs/internals/kafka-behaviour.md`: I1 (an elected leader has all
//! acknowledged records), I2 (so has every replica that may be elected, and durably), I4 (logs are equal below the high
//! watermark), I6 (what a consumer has read doesn't change), I8 (no acknowledged record is lost) and I15 (the high
//! watermark isn't beyond the end of the log). In the end the faults stop, and I17 must hold: all logs become equal and
//! all replicas are in sync.
//!
//! With `Durability::Replicated` the same holds until the last replica that may be elected crashes (`crashes`).

mod controller;
mod crashes;
mod node;

use super::{Durability, FetchPosition, IsrProposal, ReplicaEvent, Successor};
use controller::Controller;
use node::{Entry, FetchAnswer, Node, StepResults};
use ringlog_base::random::Random;
use ringlog_base::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionEpoch};
use ringlog_seeds::Seeds;

const STEPS: u32 = 3000;
/// No further fetches are sent while this many messages are in flight.
const MESSAGES_MAX: usize = 40;

enum Message {
    Fetch {
        from: NodeId,
        broker_epoch: BrokerEpoch,
        /// The fetch position, and the follower's high watermark.
        asked: (FetchPosition, Offset),
    },
    Yield(Successor),
    Fetched {
        to: NodeId,
        broker_epoch: BrokerEpoch,
        answer: FetchAnswer,
    },
    Alter {
        from: NodeId,
        broker_epoch: BrokerEpoch,
        proposal: IsrProposal,
    },
    Altered {
        to: NodeId,
        broker_epoch: BrokerEpoch,
        base: PartitionEpoch,
        result: Result<PartitionEpoch, ErrorCode>,
    },
}

struct World {
    random: Random,
    now_ms: i64,
    nodes: Vec<Node>,
    controller: Controller,
    messages: Vec<Message>,
    values: u64,
    /// The records that consumers may have seen.
    committed: Vec<Entry>,
    acknowledged: Vec<u64>,
    wiped: bool,
    /// The node whose disk was restored from a snapshot, until it has all committed records again. The metadata may
    /// still list it in the ISR or the ELR.
    put_back: Option<usize>,
    /// Percentage of steps that are faults.
    fault_percent: u64,
    /// How often the last replica that may be elected has crashed with `Durability::Replicated`.
    recoveries: u64,
}

impl World {
    fn new(seed: u64, durability: impl Fn(NodeId) -> Durability) -> Self {
        let mut random = Random::new(seed);
        let count = 3 + i32::try_from(random.below(3)).unwrap();
        let ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let min_isr = 1 + usize::try_from(random.below(2)).unwrap();
        World {
            now_ms: 1_000_000,
            nodes: ids.iter().map(|id| Node::new(*id, min_isr, durability(*id))).collect(),
            controller: Controller::new(&ids, min_isr),
            random,
            messages: Vec::new(),
            values: 0,
            committed: Vec::new(),
            acknowledged: Vec::new(),
            wiped: false,
            put_back: None,
            fault_percent: 0,
            recoveries: 0,
        }
    }

    fn draw(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.below(bound as u64)).unwrap()
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a known node")
    }

    fn collect(&mut self, from: usize, outcome: StepResults) {
        self.acknowledged.extend(outcome.acknowledged);
        let node = &self.nodes[from];
        let (id, broker_epoch) = (node.id, node.broker_epoch);
        self.messages.extend(outcome.successor.map(Message::Yield));
        for proposal in outcome.proposals {
            self.messages.push(Message::Alter { from: id, broker_epoch, proposal });
        }
    }

    /// Performs one random action. In `fault_percent` percent of the steps it is a fault.
    fn act(&mut self, faults: bool) {
        let at = self.draw(self.nodes.len());
        let faults = faults && self.random.chance(self.fault_percent);
        match if faults { 82 + self.random.below(18) } else { self.random.below(82) } {
            0..8 => self.produce(at),
            8..22 => self.flush(at),
            22..36 => self.fetch(at),
            36..70 => self.deliver(self.fault_percent > 0),
            70..76 => self.receive_metadata(at),
            76..78 => self.nodes[at].write_checkpoint(),
            78..80 => self.nodes[at].perform_truncation(),
            80..82 => self.tick(at),
            82..85 => self.end(at),
            85..90 => self.start(at, false),
            90..93 => self.controller.fence(self.nodes[at].id),
            93..96 => self.unfence(at),
            96..97 => self.lose_disk(at),
            _ => self.lose_message(),
        }
        self.check();
    }

    fn produce(&mut self, at: usize) {
        self.values += 1;
        let acks = if self.random.chance(80) { -1 } else { 1 };
        let outcome = self.nodes[at].produce(self.values, acks, self.now_ms);
        self.collect(at, outcome);
    }

    fn flush(&mut self, at: usize) {
        let node = &self.nodes[at];
        if node.replica.is_none() || node.truncation.is_some() || node.durable == node.log_end() {
            return;
        }
        let (low, high) = (node.durable + 1, node.log_end());
        let upto = low + Offset::try_from(self.random.below((high - low + 1).unsigned_abs())).unwrap();
        let outcome = self.nodes[at].flush(upto);
        self.collect(at, outcome);
    }

    fn fetch(&mut self, at: usize) {
        let node = &self.nodes[at];
        let position =
            node.replica.as_ref().and_then(|it| Some((it.fetch_position()?, it.log().high_watermark())));
        let Some(asked) = position.filter(|_| self.messages.len() < MESSAGES_MAX) else { return };
        let (from, broker_epoch) = (node.id, node.broker_epoch);
        self.messages.push(Message::Fetch { from, broker_epoch, asked });
    }

    fn deliver(&mut self, faults: bool) {
        if self.messages.is_empty() {
            return;
        }
        // Usually the oldest message is delivered, but any message may be delayed for very long.
        let at = if faults && self.random.chance(30) { self.draw(self.messages.len()) } else { 0 };
        match self.messages.remove(at) {
            Message::Fetch { from, broker_epoch, asked } => self.serve(from, broker_epoch, asked),
            Message::Yield(successor) => self.controller.yield_leadership(successor),
            Message::Fetched { to, broker_epoch, answer } => {
                let now_ms = self.now_ms;
                let node = self.node(to);
                // The reply is lost if the process that sent the request has ended, because its connection is gone.
                if node.broker_epoch == broker_epoch && node.replica.is_some() && node.truncation.is_none() {
                    node.process_answer(&answer, now_ms);
                }
            }
            Message::Alter { from, broker_epoch, proposal } => {
                let result = self.controller.decide_isr(from, &proposal);
                let base = proposal.partition_epoch;
                // Sometimes the reply is lost.
                let result = if self.random.chance(10) { Err(ErrorCode::RequestTimedOut) } else { result };
                self.messages.push(Message::Altered { to: from, broker_epoch, base, result });
            }
            Message::Altered { to, broker_epoch, base, result } => {
                self.answer_leader(to, broker_epoch, base, result)
            }
        }
    }

    fn serve(&mut self, from: NodeId, broker_epoch: BrokerEpoch, asked: (FetchPosition, Offset)) {
        let (now_ms, most) = (self.now_ms, 1 + self.draw(4));
        let leader = self.index_of(asked.0.leader);
        let Some((answer, outcome)) = self.nodes[leader].serve_fetch(from, broker_epoch, asked, most, now_ms)
        else {
            return;
        };
        self.collect(leader, outcome);
        self.messages.push(Message::Fetched { to: from, broker_epoch, answer });
    }

    fn answer_leader(
        &mut self,
        to: NodeId,
        broker_epoch: BrokerEpoch,
        partition_epoch: PartitionEpoch,
        result: Result<PartitionEpoch, ErrorCode>,
    ) {
        let at = self.index_of(to);
        if self.nodes[at].broker_epoch != broker_epoch {
            return;
        }
        if result.is_ok() {
            // A leader has always received the metadata change before the reply to its proposal.
            while self.nodes[at].replica.is_some()
                && self.nodes[at].metadata_seen < self.controller.history.len()
            {
                self.receive_metadata(at);
            }
        }
        let outcome = self.nodes[at].step(ReplicaEvent::IsrProposalAnswered { partition_epoch, result }).1;
        self.collect(at, outcome);
    }

    fn receive_metadata(&mut self, at: usize) {
        let node = &self.nodes[at];
        if node.replica.is_none() || node.truncation.is_some() {
            return;
        }
        let Some(assignment) = self.controller.history.get(node.metadata_seen).cloned() else { return };
        let outcome = self.nodes[at].receive_metadata(&assignment, self.now_ms);
        self.collect(at, outcome);
    }

    fn tick(&mut self, at: usize) {
        // A restored disk is only detected if the other replicas come back while the leader waits to compare logs.
        if self.put_back.is_none() {
            self.now_ms += 20 + i64::try_from(self.random.below(200)).unwrap();
        }
        let outcome = self.nodes[at].step(ReplicaEvent::Tick { now_ms: self.now_ms }).1;
        self.collect(at, outcome);
    }

    fn end(&mut self, at: usize) {
        let node = &self.nodes[at];
        let unflushed = (node.log_end() - node.durable).unsigned_abs() + 1;
        let keep = node.durable + Offset::try_from(self.random.below(unflushed)).unwrap();
        self.nodes[at].end(keep);
    }

    fn start(&mut self, at: usize, lossy: bool) {
        if self.nodes[at].replica.is_some() {
            return;
        }
        let (id, forgets) = (self.nodes[at].id, self.nodes[at].forgets());
        if forgets && self.controller.fence_last(id) {
            return self.recover_from_last_crash(at);
        }
        self.launch(at, lossy || forgets);
        self.check_election();
    }

    fn launch(&mut self, at: usize, lossy: bool) {
        let epoch = self.controller.register(self.nodes[at].id, lossy);
        // The node starts with a recent version of the metadata, which needn't be the newest.
        let metadata_seen = self.draw(self.controller.history.len());
        let metadata_seen = metadata_seen.max(self.controller.history.len().saturating_sub(4));
        self.nodes[at].start(epoch, metadata_seen);
    }

    fn unfence(&mut self, at: usize) {
        let id = self.nodes[at].id;
        let is_fenced =
            self.controller.current().replicas.iter().any(|member| member.id == id && !member.is_active);
        if is_fenced && self.nodes[at].replica.is_some() {
            self.controller.unfence(id);
        }
    }

    /// A node loses its log while at least two other replicas are in sync. Happens at most once in a run.
    fn lose_disk(&mut self, at: usize) {
        let id = self.nodes[at].id;
        let state = self.controller.current();
        let others = state.isr.iter().filter(|other| **other != id).count();
        if self.wiped || others < 2 || self.nodes[at].replica.is_none() {
            return;
        }
        self.wiped = true;
        self.nodes[at].end(0);
        self.nodes[at].put_back(0);
        self.start(at, true);
    }

    /// Stops all processes while all replicas are in sync, and restores one node's disk from a snapshot. That node
    /// registers as if it had lost nothing.
    fn put_disk_back(&mut self) {
        let at = self.draw(self.nodes.len());
        if self.committed.is_empty() || self.controller.current().isr.len() < self.nodes.len() {
            return;
        }
        (self.wiped, self.put_back) = (true, Some(at));
        (0..self.nodes.len()).for_each(|node| self.end(node));
        let end = self.draw(self.committed.len());
        self.nodes[at].put_back(Offset::try_from(end).unwrap());
    }

    fn lose_message(&mut self) {
        if !self.messages.is_empty() {
            let at = self.draw(self.messages.len());
            if self.random.chance(50) {
                // A broken connection loses the messages in flight.
                let (to, broker_epoch, base) = match self.messages.remove(at) {
                    Message::Alter { from, broker_epoch, proposal } => {
                        (from, broker_epoch, proposal.partition_epoch)
                    }
                    Message::Altered { to, broker_epoch, base, .. } => (to, broker_epoch, base),
                    _ => return,
                };
                // A leader learns that its call has failed.
                let result = Err(ErrorCode::RequestTimedOut);
                self.messages.push(Message::Altered { to, broker_epoch, base, result });
            } else if let Message::Fetch { from, broker_epoch, asked } = &self.messages[at] {
                let again = Message::Fetch { from: *from, broker_epoch: *broker_epoch, asked: *asked };
                self.messages.push(again);
            }
        }
    }

    fn check(&mut self) {
        self.check_election();
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let Some(replica) = &node.replica else { continue };
            let high_watermark = replica.log().high_watermark();
            assert!(high_watermark <= node.log_end(), "I15: a high watermark beyond the log's end");
            assert_eq!(replica.log().log_end(), node.log_end(), "machine and log end alike");
            let high_watermark = usize::try_from(high_watermark).unwrap();
            self.verify(at, high_watermark);
            let news = self.nodes[at].log[..high_watermark].iter().skip(self.committed.len());
            self.committed.extend(news);
        }
        let end = self.committed.len();
        let state = self.controller.current();
        let electable: Vec<NodeId> = state.isr.iter().chain(&self.controller.elr).copied().collect();
        self.put_back.take_if(|at| usize::try_from(self.nodes[*at].durable).unwrap() >= end);
        for id in electable {
            let at = self.index_of(id);
            if self.put_back == Some(at) {
                let serves = self.nodes[at].replica.as_ref().is_some_and(super::Replica::is_serving);
                assert!(!serves, "I1: {id} serves clients from an old disk");
                continue;
            }
            if self.has_crashed(at) {
                continue;
            }
            let stored = usize::try_from(self.nodes[at].stored()).unwrap();
            assert!(stored >= end, "I2: {id} may be elected with {stored} of {end}");
            self.verify(at, end);
        }
        for value in self.acknowledged.drain(..) {
            let there = self.committed.iter().any(|(_, other)| *other == value);
            assert!(there, "I8: {value} is acknowledged but not committed");
        }
    }

    fn index_of(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.id == id).expect("a known node")
    }

    /// Checks that a node's log equals the committed records up to an offset.
    fn verify(&mut self, at: usize, upto: usize) {
        let node = &mut self.nodes[at];
        let id = node.id;
        let committed = &self.committed[..upto.min(self.committed.len())];
        for (offset, entry) in committed.iter().enumerate().skip(node.verified) {
            let has = node.log.get(offset);
            assert_eq!(has, Some(entry), "I1, I4, I6: {id} lacks the record at {offset}");
        }
        node.verified = node.verified.max(committed.len());
    }

    fn check_election(&mut self) {
        let elected = self.controller.elected.take().map(|id| self.index_of(id));
        if let Some(at) = elected.filter(|at| self.put_back != Some(*at) && !self.has_crashed(*at)) {
            self.verify(at, self.committed.len());
        }
    }

    /// Whether all replicas are in sync and all logs are equal and committed.
    fn has_converged(&self) -> bool {
        let state = self.controller.current();
        let Some(leader) = state.leader.filter(|_| state.isr.len() == self.nodes.len()) else { return false };
        let log = &self.nodes[self.index_of(leader)].log;
        self.committed.len() == log.len() && self.nodes.iter().all(|node| node.log == *log)
    }

    /// Performs one random action that is no fault and produces no record.
    fn replicate(&mut self) {
        let at = self.draw(self.nodes.len());
        match self.random.below(60) {
            0..10 => self.flush(at),
            10..20 => self.fetch(at),
            20..30 => self.receive_metadata(at),
            30..33 => self.nodes[at].perform_truncation(),
            33..34 => self.tick(at),
            _ => self.deliver(false),
        }
    }

    /// Stops the faults and checks that the partition recovers.
    fn recover(&mut self) {
        for at in 0..self.nodes.len() {
            self.start(at, false);
            self.unfence(at);
        }
        self.fault_percent = 0;
        let (before, mut steps) = (self.committed.len(), 0);
        while steps < 500 || self.committed.len() == before {
            assert!(steps < 100_000, "I17: records are committed again");
            self.act(false);
            steps += 1;
        }
        // From here on no records are produced.
        let mut patience = 20_000;
        while !self.has_converged() && patience > 0 {
            patience -= 1;
            self.replicate();
            self.check();
        }
        let state = self.controller.current();
        let leader = state.leader.expect("I17: there is a leader");
        assert_eq!(state.isr.len(), self.nodes.len(), "I17: all are in sync");
        let log = &self.nodes[self.index_of(leader)].log;
        assert!(self.nodes.iter().all(|node| node.log == *log), "I17: all logs become equal");
        assert_eq!(self.committed.len(), log.len(), "I17: all is committed");
    }
}

/// Runs one seed and returns the number of committed records.
pub(crate) fn run(seed: u64) -> usize {
    let mut world = World::new(seed, |_| Durability::Durable);
    world.fault_percent = 1 + world.random.below(20);
    for _ in 0..STEPS {
        world.act(true);
    }
    world.recover();
    if world.random.chance(30) {
        (0..world.random.below(100)).for_each(|_| world.act(false));
        world.put_disk_back();
        world.fault_percent = 1 + world.random.below(20);
        (0..STEPS / 2).for_each(|_| world.act(true));
        world.recover();
    }
    world.committed.len()
}

#[test]
fn no_seed_breaks_an_invariant() {
    Seeds::new(100, 1500).run(run).assert_mean_above(10.0, "committed records", |records| *records as u64);
}

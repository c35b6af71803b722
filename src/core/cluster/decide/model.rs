//! A model checker for KIP-966. It explores every short history of three brokers that share one partition. Brokers are
//! fenced and unfenced, die, restart with all, most or none of their data, receive metadata late, and copy from the
//! broker that they take for the leader.
//!
//! Leaders append, acknowledge and request ISR changes, and these requests arrive late. An
//! administrator moves and removes replicas. After each step the model checks the invariants that Vanlightly's
//! specification of KIP-966 names I1, I2, I3, I7, I9 and I10. The brokers are modelled as simply as possible; the
//! decisions about them are those of the real code.

use super::*;
use crate::{BrokerEntry, IsrChange, LastRun, NO_LEADER, PartitionEntry, Registration};
use ringlog_base::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;

mod key;

const BROKERS: usize = 3;
const TOPIC: TopicId = TopicId([1; 16]);
/// Largest number of records in a history.
const RECORDS_MAX: usize = 2;
/// Largest number of restarts with lost data in a history.
const LOSSES_MAX: usize = 2;

/// A record: the leader epoch in which it was appended, and its number.
type Entry = (LeaderEpoch, usize);

/// The metadata as one broker knows it.
#[derive(Clone, Debug)]
struct View {
    entry: PartitionEntry,
    epochs: [BrokerEpoch; BROKERS],
    active: [bool; BROKERS],
}

#[derive(Clone, Debug)]
struct Node {
    up: bool,
    /// The broker epoch of the running process.
    epoch: BrokerEpoch,
    log: Vec<Entry>,
    view: View,
    /// Used while the broker leads: its log end offset at the start of the leader epoch, each follower's broker epoch
    /// and log end offset, and the proposed ISR.
    term_start: usize,
    followers: [Option<(BrokerEpoch, usize)>; BROKERS],
    proposed: Vec<NodeId>,
}

#[derive(Clone, Debug)]
pub(crate) struct World {
    min_isr: usize,
    applied: u64,
    truth: View,
    nodes: Vec<Node>,
    /// An ISR change request that is in flight to the active controller.
    wire: Option<(NodeId, BrokerEpoch, IsrChange)>,
    acked: Vec<Entry>,
    produced: usize,
    losses: usize,
    has_lost_disk: bool,
}

/// What a broker lacks when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Nothing,
    /// The newest record, which a broker with `durability = replicated` hadn't flushed.
    Unflushed,
    Disk,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Fence(usize),
    Unfence(usize),
    Die(usize),
    Restart(usize, Loss),
    Learn(usize),
    Append(usize),
    Fetch {
        follower: usize,
        leader: usize,
    },
    Shrink {
        leader: usize,
        member: usize,
    },
    Expand {
        leader: usize,
        member: usize,
    },
    Decide,
    Reassign,
    /// Reassigns the partition to all replicas but this one.
    RemoveReplica(usize),
}

fn id(index: usize) -> NodeId {
    NodeId(i32::try_from(index).unwrap())
}

fn index(id: NodeId) -> usize {
    usize::try_from(id.0).unwrap()
}

fn is_prefix(short: &[Entry], long: &[Entry]) -> bool {
    long.starts_with(short)
}

impl World {
    /// A partition with one acknowledged record, which all members of the ISR and the ELR have.
    fn new(min_isr: usize, replicas: &[usize], isr: &[usize], elr: &[usize]) -> World {
        let ids = |list: &[usize]| list.iter().copied().map(id).collect::<Vec<_>>();
        let entry = PartitionEntry { elr: ids(elr), ..PartitionEntry::new(ids(replicas), ids(isr)) };
        let epochs = [0, 1, 2].map(BrokerEpoch);
        let truth = View { entry, epochs, active: [true; BROKERS] };
        let first = vec![(LeaderEpoch(0), 0)];
        let node = |number: usize| Node {
            up: true,
            epoch: epochs[number],
            log: if isr.contains(&number) || elr.contains(&number) { first.clone() } else { Vec::new() },
            view: truth.clone(),
            term_start: 0,
            followers: [None; BROKERS],
            proposed: Vec::new(),
        };
        let nodes = (0..BROKERS).map(node).collect();
        World {
            min_isr,
            applied: 100,
            truth,
            nodes,
            wire: None,
            acked: first,
            produced: 1,
            losses: 0,
            has_lost_disk: false,
        }
    }

    fn state(&self) -> ClusterState {
        let mut state = ClusterState::new("m");
        for number in 0..BROKERS {
            let epoch = self.truth.epochs[number];
            let entry = BrokerEntry {
                epoch,
                incarnation: i128::from(epoch.0).to_be_bytes(),
                endpoints: Vec::new(),
                peer: Str::from_static("peer"),
                rack: None,
                shards: 1,
                fenced: !self.truth.active[number],
                shutting_down: false,
                resumed_epoch: None,
            };
            state.apply(&MetadataRecord::Broker { id: id(number), entry });
        }
        let configs = SortedMap::from([(MIN_ISR.to_owned(), self.min_isr.to_string())]);
        state.apply(&MetadataRecord::Topic { id: TOPIC, name: Str::from_static("t"), configs });
        state.apply(&MetadataRecord::Partition { topic: TOPIC, entry: self.truth.entry.clone() });
        state.applied = self.applied;
        state
    }

    fn decide(&mut self, command: Command) -> CommandOutcome {
        let mut state = self.state();
        let (records, outcome) = decide(&state, command);
        records.iter().for_each(|record| state.apply(record));
        self.applied = state.applied();
        self.truth.entry = state.topic("t").unwrap().partitions[0].clone();
        for number in 0..BROKERS {
            let broker = state.broker(id(number)).unwrap();
            (self.truth.epochs[number], self.truth.active[number]) = (broker.epoch, broker.is_active());
        }
        outcome
    }

    fn fence(&mut self, number: usize, fenced: bool) {
        let (broker, epoch) = (id(number), self.truth.epochs[number]);
        self.decide(Command::SetBrokerState { broker, epoch, fenced, shutting_down: false });
    }

    fn leads(&self, number: usize) -> bool {
        self.nodes[number].up && self.nodes[number].view.entry.leader == id(number)
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for number in 0..BROKERS {
            let node = &self.nodes[number];
            if self.truth.active[number] {
                steps.extend([Step::Fence(number), Step::Die(number)]);
            } else if node.up {
                steps.push(Step::Unfence(number));
            } else {
                steps.push(Step::Restart(number, Loss::Nothing));
                if self.losses < LOSSES_MAX {
                    steps.extend([Loss::Unflushed, Loss::Disk].map(|loss| Step::Restart(number, loss)));
                }
            }
            if node.up && (&node.view.entry, node.view.active) != (&self.truth.entry, self.truth.active) {
                steps.push(Step::Learn(number));
            }
            if self.leads(number) {
                self.steps_of_leader(number, &mut steps);
            }
        }
        steps.extend(self.wire.as_ref().map(|_| Step::Decide));
        let elsewhere = self.truth.entry.replicas.len() < BROKERS && !self.truth.entry.is_reassigning();
        steps.extend((elsewhere && self.wire.is_none()).then_some(Step::Reassign));
        if self.truth.entry.replicas.len() == BROKERS
            && !self.truth.entry.is_reassigning()
            && self.wire.is_none()
        {
            steps.extend((0..BROKERS).map(Step::RemoveReplica));
        }
        steps
    }

    fn steps_of_leader(&self, leader: usize, steps: &mut Vec<Step>) {
        let node = &self.nodes[leader];
        if self.produced < RECORDS_MAX && node.view.entry.isr.len() >= self.enough(&node.view.entry) {
            steps.push(Step::Append(leader));
        }
        for other in (0..BROKERS).filter(|other| *other != leader) {
            let follower = &self.nodes[other];
            let follows = follower.view.entry.leader == id(leader)
                && follower.view.entry.leader_epoch == node.view.entry.leader_epoch
                && follower.view.entry.replicas.contains(&id(other));
            if follower.up && follows {
                steps.push(Step::Fetch { follower: other, leader });
            }
            if !node.proposed.is_empty() || self.wire.is_some() {
                continue;
            }
            let in_sync = node.view.entry.isr.contains(&id(other));
            let Some((epoch, end)) = node.followers[other] else {
                steps.extend(in_sync.then_some(Step::Shrink { leader, member: other }));
                continue;
            };
            if in_sync {
                steps.push(Step::Shrink { leader, member: other });
            } else if end >= self.high_watermark(leader).max(node.term_start)
                && node.view.active[other]
                && node.view.epochs[other] == epoch
                && node.view.entry.replicas.contains(&id(other))
            {
                steps.push(Step::Expand { leader, member: other });
            }
        }
    }

    fn enough(&self, entry: &PartitionEntry) -> usize {
        self.min_isr.min(entry.replicas.len())
    }

    /// The replicas that the leader waits for before it acknowledges a record: the ISR and the proposed ISR.
    fn maximal_isr(&self, leader: usize) -> SortedSet<NodeId> {
        let node = &self.nodes[leader];
        node.view.entry.isr.iter().chain(&node.proposed).copied().collect()
    }

    /// The smallest log end offset of all replicas that the leader waits for.
    fn high_watermark(&self, leader: usize) -> usize {
        let node = &self.nodes[leader];
        let end = |member: &NodeId| match node.followers[index(*member)] {
            _ if *member == id(leader) => node.log.len(),
            Some((_, end)) => end,
            None => 0,
        };
        self.maximal_isr(leader).iter().map(end).min().unwrap_or(0)
    }

    fn acknowledge(&mut self, leader: usize) {
        let node = &self.nodes[leader];
        if node.view.entry.isr.len() < self.enough(&node.view.entry) {
            return;
        }
        let end = self.high_watermark(leader);
        if end > self.acked.len() {
            self.acked = self.nodes[leader].log[..end].to_vec();
        }
    }

    fn take(&self, step: Step) -> World {
        let mut it = self.clone();
        match step {
            Step::Fence(number) => it.fence(number, true),
            Step::Unfence(number) => it.fence(number, false),
            Step::Die(number) => {
                it.nodes[number].up = false;
                it.fence(number, true);
            }
            Step::Restart(number, loss) => it.restart(number, loss),
            Step::Learn(number) => it.learn(number),
            Step::Append(number) => {
                let node = &mut it.nodes[number];
                node.log.push((node.view.entry.leader_epoch, it.produced));
                it.produced += 1;
                it.acknowledge(number);
            }
            Step::Fetch { follower, leader } => it.fetch(follower, leader),
            Step::Shrink { leader, member } => it.propose(leader, member, false),
            Step::Expand { leader, member } => it.propose(leader, member, true),
            Step::Decide => it.decide_proposal(),
            Step::Reassign => it.reassign_without(self.truth.entry.replicas[0]),
            Step::RemoveReplica(number) => it.reassign_without(id(number)),
        }
        it
    }

    fn reassign_without(&mut self, away: NodeId) {
        let replicas = (0..BROKERS).map(id).filter(|node| *node != away).collect();
        let (topic, partition) = (Str::from_static("t"), PartitionIndex(0));
        let moves = vec![crate::Reassignment { topic, partition, replicas: Some(replicas) }];
        self.decide(Command::Reassign { moves, factor_may_change: true });
    }

    fn restart(&mut self, number: usize, loss: Loss) {
        let is_last = self.truth.entry.isr.is_empty() && self.truth.entry.elr == [id(number)];
        let registration = Registration {
            id: id(number),
            incarnation: u128::from(self.applied + 1).to_be_bytes(),
            endpoints: Vec::new(),
            peer: Str::from_static("peer"),
            rack: None,
            shards: 1,
            last_run: match loss {
                Loss::Nothing => Some(LastRun::Complete(self.truth.epochs[number])),
                Loss::Unflushed => Some(LastRun::Crashed(self.truth.epochs[number])),
                Loss::Disk => None,
            },
        };
        let CommandOutcome::Registered { epoch } = self.decide(Command::RegisterBroker(registration)) else {
            panic!("a fenced broker may register")
        };
        let node = &mut self.nodes[number];
        (node.up, node.epoch) = (true, epoch);
        match loss {
            Loss::Nothing => {}
            Loss::Unflushed => drop(node.log.pop()),
            Loss::Disk => node.log.clear(),
        }
        self.losses += usize::from(loss != Loss::Nothing);
        self.has_lost_disk |= loss == Loss::Disk;
        node.view.entry.leader = NO_LEADER;
        if loss == Loss::Unflushed && is_last {
            // Only the crash of the last complete replica may lose acknowledged records. Former leaders must not
            // acknowledge the lost records a second time.
            self.acked.truncate(node.log.len());
            self.nodes.iter_mut().for_each(|node| node.followers = [None; BROKERS]);
        }
        self.learn(number);
    }

    fn learn(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        if node.view.entry.leader_epoch != self.truth.entry.leader_epoch
            || node.view.entry.leader != id(number)
        {
            node.term_start = node.log.len();
            node.followers = [None; BROKERS];
        }
        if node.view.entry.partition_epoch != self.truth.entry.partition_epoch {
            node.proposed.clear();
        }
        node.view = self.truth.clone();
        if self.leads(number) {
            self.acknowledge(number);
        }
    }

    /// The follower truncates its log where it diverges, copies the rest of the leader's log, and reports its log end
    /// offset.
    fn fetch(&mut self, follower: usize, leader: usize) {
        let theirs = self.nodes[leader].log.clone();
        let node = &mut self.nodes[follower];
        let common = node.log.iter().zip(&theirs).take_while(|(a, b)| a == b).count();
        node.log.truncate(common);
        node.log.extend(&theirs[common..]);
        let told = Some((node.epoch, theirs.len()));
        self.nodes[leader].followers[follower] = told;
        self.acknowledge(leader);
    }

    fn propose(&mut self, leader: usize, member: usize, joins: bool) {
        let node = &mut self.nodes[leader];
        let mut isr = node.view.entry.isr.clone();
        if joins {
            isr.push(id(member));
            node.proposed.clone_from(&isr);
        } else {
            isr.retain(|other| *other != id(member));
            // The leader waits for the removed replica until the removal is committed.
            node.proposed.clone_from(&node.view.entry.isr);
        }
        let epoch = |other: NodeId| match node.followers[index(other)] {
            Some((epoch, _)) if other != id(leader) => epoch,
            _ => node.view.epochs[index(other)],
        };
        let change = IsrChange {
            partition: TopicPartition { topic: TOPIC, partition: PartitionIndex(0) },
            leader_epoch: node.view.entry.leader_epoch,
            partition_epoch: node.view.entry.partition_epoch,
            isr: isr.into_iter().map(|other| (other, epoch(other))).collect(),
        };
        self.wire = Some((id(leader), node.epoch, change));
    }

    fn decide_proposal(&mut self) {
        let Some((broker, broker_epoch, change)) = self.wire.take() else { return };
        let outcome = self.decide(Command::AlterIsr { broker, broker_epoch, changes: vec![change.clone()] });
        let refused = match outcome {
            CommandOutcome::Isr(results) => results[0].is_err(),
            _ => true,
        };
        // After a rejection the leader waits only for the ISR that it knows.
        let node = &mut self.nodes[index(broker)];
        if refused && node.epoch == broker_epoch && node.view.entry.partition_epoch == change.partition_epoch
        {
            node.proposed.clear();
        }
    }

    /// Returns the invariant that is violated, if any.
    fn broken(&self, before: &PartitionEntry) -> Option<&'static str> {
        let now = &self.truth.entry;
        let has_all = |node: &NodeId| is_prefix(&self.acked, &self.nodes[index(*node)].log);
        let elected = now.leader != before.leader && now.leader != NO_LEADER;
        if elected && !has_all(&now.leader) {
            return Some("I1: a new leader lacks acknowledged records");
        }
        if !now.isr.iter().chain(&now.elr).all(has_all) {
            return Some("I2: a replica in the ISR or ELR lacks acknowledged records");
        }
        let leader = usize::try_from(now.leader.0).ok().filter(|leader| self.leads(*leader));
        let current = leader.filter(|leader| self.nodes[*leader].view.entry.leader_epoch == now.leader_epoch);
        let waits = current.map(|leader| self.maximal_isr(leader));
        if waits.is_some_and(|waits| !now.isr.iter().all(|node| waits.contains(node))) {
            return Some("I3: the leader doesn't wait for the whole ISR");
        }
        if now.isr.len() >= self.enough(now) && !now.elr.is_empty() {
            return Some("I3: the ELR isn't empty although the ISR is large enough");
        }
        if self.losses < self.min_isr && now.isr.is_empty() && now.elr.is_empty() {
            return Some("I7: ISR and ELR are empty after fewer than min.insync.replicas losses");
        }
        if !self.has_lost_disk && now.isr.is_empty() && now.elr.is_empty() {
            return Some("crashes have left no replica that may be elected");
        }
        if now.leader_epoch < before.leader_epoch || elected && now.leader_epoch == before.leader_epoch {
            return Some("I9: two leaders in one term");
        }
        let step = now.partition_epoch.0 - before.partition_epoch.0;
        if now != before && step < 1 || now == before && step != 0 {
            return Some("I9: the partition epoch doesn't match the change");
        }
        if !now.isr.iter().all(|node| self.truth.active[index(*node)]) {
            return Some("I10: a broker in the ISR isn't active");
        }
        let led = now.leader == NO_LEADER || now.isr.contains(&now.leader);
        (!led).then_some("the leader isn't in the ISR")
    }
}

/// Explores every history of `depth` steps. Returns the number of distinct worlds, or the first violation.
pub(crate) fn explore(start: &World, depth: usize) -> Result<usize, String> {
    let mut seen = SortedSet::from([start.key()]);
    let mut edge = vec![(start.clone(), Vec::new())];
    for _ in 0..depth {
        let mut next = Vec::new();
        for (world, history) in edge {
            for step in world.steps() {
                let after = world.take(step);
                if let Some(why) = after.broken(&world.truth.entry) {
                    return Err(format!("{why}: {history:?}, then {step:?}: {after:?}"));
                }
                if seen.insert(after.key()) {
                    let mut history: Vec<Step> = history.clone();
                    history.push(step);
                    next.push((after, history));
                }
            }
        }
        edge = next;
    }
    Ok(seen.len())
}

/// The initial worlds: all replicas in sync; one out of sync; one out of sync with `min.insync.replicas` = 2; an ISR
/// below the minimum with one ELR member; two replicas only.
pub(crate) fn starts() -> Vec<World> {
    vec![
        World::new(2, &[0, 1, 2], &[0, 1, 2], &[]),
        World::new(1, &[0, 1, 2], &[0, 1], &[]),
        World::new(2, &[0, 1, 2], &[0, 1], &[]),
        World::new(2, &[0, 1, 2], &[0], &[1]),
        World::new(1, &[0, 1], &[0, 1], &[]),
    ]
}

/// A seed selects a start and a depth: the first five seeds explore four steps, and the next five explore six.
#[test]
fn no_short_history_loses_acknowledged_records() {
    let starts = starts();
    let count = starts.len() as u64;
    let mut deep = Vec::new();
    ringlog_seeds::Seeds::new(count, 2 * count).run(|seed| {
        let depth = if seed < count { 4 } else { 6 };
        let worlds = explore(&starts[(seed % count) as usize], depth).unwrap_or_else(|why| panic!("{why}"));
        deep.extend((depth == 6).then_some(worlds));
    });
    assert!(deep.len() < starts.len() || deep.iter().sum::<usize>() > 50_000, "too few worlds: {deep:?}");
}

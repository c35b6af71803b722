//! A simulated network. Each node has a disk that loses what was not flushed. Messages are delayed, duplicated,
//! reordered or lost. Nodes crash, the network is partitioned, and files are damaged. A seed replays a run exactly.
//!
//! The network checks at every step that a term has one leader, that an acting leader has everything that was committed
//! before, that a committed entry never changes, and that all nodes apply the same entries in the same order, one by
//! one or by a snapshot.

use super::*;
use crate::log_file::{HEAD_BYTES, frame_at};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{SortedMap, SortedSet};

/// Rounds in which the nodes must agree once all faults have ended.
const HEALING_ROUNDS: u64 = 400;
/// Entries after which a node takes a snapshot.
const COMPACT_AFTER: u64 = 12;

/// Ticks that a learner has to catch up.
pub(super) const CATCH_UP_TICKS: usize = 60;

/// The probability of each fault, in percent of rounds or messages.
pub(super) struct Plan {
    rounds: u64,
    lose: u64,
    twice: u64,
    late_rounds: u64,
    crash: u64,
    revive: u64,
    damage: u64,
    part: u64,
    flush_rounds: u64,
    change: u64,
}

impl Plan {
    /// Derives the fault probabilities from a seed.
    pub(super) fn faults(seed: u64) -> Self {
        let mut random = Random::stream(seed, 99);
        Plan {
            rounds: 300,
            lose: random.below(20),
            twice: random.below(10),
            late_rounds: 1 + random.below(6),
            crash: random.below(6),
            revive: 10,
            damage: random.below(60),
            part: random.below(4),
            flush_rounds: 1 + random.below(4),
            change: 0,
        }
    }

    /// Like `faults`, with occasional membership changes. Files aren't damaged, because a damaged voter out of two
    /// couldn't recover.
    pub(super) fn changes(seed: u64) -> Self {
        Plan { rounds: 600, damage: 0, change: 10, ..Plan::faults(seed) }
    }

    fn quiet(rounds: u64) -> Self {
        Plan {
            rounds,
            lose: 0,
            twice: 0,
            late_rounds: 1,
            crash: 0,
            revive: 0,
            damage: 0,
            part: 0,
            flush_rounds: 1,
            change: 0,
        }
    }
}

struct Node {
    quorum: Option<QuorumNode>,
    /// The file as a crash would leave it.
    file: Vec<u8>,
    /// Where the next frame goes.
    end: usize,
    flight: Option<(u64, LogWrite)>,
    applied: u64,
    state: u64,
    compacted: u64,
    role: QuorumRole,
    is_recovering: bool,
}

pub(super) struct Net {
    ids: Vec<NodeId>,
    /// The initial voters.
    first: QuorumMembers,
    seed: u64,
    random: Random,
    nodes: SortedMap<NodeId, Node>,
    round: u64,
    count: u64,
    /// Messages by the round in which they arrive.
    wires: SortedMap<(u64, u64), (NodeId, NodeId, Bytes)>,
    /// Pairs of nodes where the first can't reach the second.
    cut: SortedSet<(NodeId, NodeId)>,
    /// Whether `cut` lasts until it is cleared explicitly.
    stays_cut: bool,
    leaders: SortedMap<u64, NodeId>,
    /// The committed entries, each with the state after it.
    history: SortedMap<u64, (LogEntry, u64)>,
    /// The test makes a second history, and no log is compacted.
    forks: bool,
    proposals: u64,
    changed: Option<MembershipChangeResult>,
    trace: u64,
}

/// Nodes that are voters from the beginning.
pub(super) fn voters_of(ids: std::ops::Range<i32>) -> QuorumMembers {
    QuorumMembers::initial(ids.map(|id| (NodeId(id), format!("node:{id}").into())))
}

pub(super) fn add(id: NodeId) -> MembershipChange {
    MembershipChange::Add { id, address: format!("node:{id}").into(), directory: [7; 16] }
}

pub(super) fn remove(id: NodeId) -> MembershipChange {
    MembershipChange::Remove { id, directory: [0; 16] }
}

/// The state after one more entry.
fn after(state: u64, entry: &LogEntry) -> u64 {
    mix(mix(state, entry.index), u64::from(crc32c::crc32c(&entry.data)))
}

fn mix(state: u64, word: u64) -> u64 {
    (state ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17)
}

impl Net {
    pub(super) fn new(seed: u64, voters: i32) -> Self {
        Net::with_spares(seed, voters, 0)
    }

    /// A network with additional nodes that are not voters at first.
    pub(super) fn with_spares(seed: u64, voters: i32, spares: i32) -> Self {
        let ids: Vec<NodeId> = (0..voters + spares).map(NodeId).collect();
        let fresh = |_| Node {
            quorum: None,
            file: Vec::new(),
            end: 0,
            flight: None,
            applied: 0,
            state: 0,
            compacted: 0,
            role: QuorumRole::default(),
            is_recovering: false,
        };
        let nodes = ids.iter().map(|id| (*id, fresh(*id))).collect();
        let mut net = Net {
            ids,
            first: voters_of(0..voters),
            seed,
            random: Random::stream(seed, 1),
            nodes,
            round: 0,
            count: 0,
            wires: SortedMap::new(),
            cut: SortedSet::new(),
            stays_cut: false,
            leaders: SortedMap::new(),
            history: SortedMap::new(),
            forks: false,
            proposals: 0,
            changed: None,
            trace: 0,
        };
        for id in net.ids.clone() {
            net.start(id).expect("nothing has happened yet");
        }
        net
    }

    pub(super) fn digest(&self) -> u64 {
        self.trace
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// The acting leader of the newest term.
    /// Ticks one node alone, and returns whether it still acts as the leader.
    pub(super) fn tick_slowly(&mut self, id: NodeId, slack_ticks: usize) -> bool {
        self.step(id, QuorumInput::SlowTick { passed_ticks: 1, slack_ticks }).expect("nothing goes wrong");
        self.nodes[&id].role.acting
    }

    pub(super) fn acting(&self) -> Option<NodeId> {
        let acting = self.nodes.iter().filter(|(_, node)| node.quorum.is_some() && node.role.acting);
        acting.max_by_key(|(_, node)| node.role.term).map(|(id, _)| *id)
    }

    /// The newest term of any node.
    pub(super) fn term(&self) -> u64 {
        self.nodes.values().map(|node| node.role.term).max().unwrap_or(0)
    }

    pub(super) fn start(&mut self, id: NodeId) -> Result<(), String> {
        let seed = self.seed ^ self.round;
        let conf = QuorumConf {
            id,
            members: self.first.clone(),
            election_ticks: 10,
            heartbeat_ticks: 1,
            catch_up_ticks: CATCH_UP_TICKS,
            seed,
        };
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        let recovered =
            read_log(&Bytes::from(node.file.clone()), id).map_err(|error| format!("{id}: {error}"))?;
        node.end = recovered.end;
        (node.applied, node.state, node.compacted, node.role) = (0, 0, 0, QuorumRole::default());
        node.quorum = Some(QuorumNode::new(conf, recovered));
        self.step(id, QuorumInput::Start)
    }

    fn step(&mut self, id: NodeId, input: QuorumInput) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        let Some(quorum) = node.quorum.as_mut() else { return Ok(()) };
        let mut out = QuorumEffects::default();
        quorum.step(input, &mut out);
        node.is_recovering = quorum.status().is_recovering;
        self.take(id, out)
    }

    fn take(&mut self, id: NodeId, out: QuorumEffects) -> Result<(), String> {
        if self.forks {
            (self.history, self.leaders) = Default::default();
        }
        self.changed = out.changed.or(self.changed);
        if let Some(snapshot) = out.installed {
            self.install(id, &snapshot)?;
        }
        for entry in out.committed {
            self.commit(id, entry)?;
        }
        if let Some(role) = out.role {
            self.lead(id, role)?;
        }
        for (to, bytes) in out.send {
            self.trace = mix(self.trace, u64::from(crc32c::crc32c(&bytes)));
            self.count += 1;
            self.wires.insert((self.round + 1, self.count), (id, to, bytes));
        }
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        if let Some(write) = out.write {
            if node.flight.is_some() {
                return Err(format!("{id} has two writes in progress"));
            }
            node.flight = Some((self.round + 1, write));
        }
        match out.trouble.filter(|why| why.contains("stands down")) {
            Some(why) => Err(format!("{id}: {why}")),
            None => Ok(()),
        }
    }

    fn install(&mut self, id: NodeId, snapshot: &Snapshot) -> Result<(), String> {
        let state = match snapshot.index {
            0 => 0,
            index => self
                .history
                .get(&index)
                .map(|(_, state)| *state)
                .ok_or("a snapshot at an index that isn't committed")?,
        };
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        if snapshot.index > 0 && snapshot.data != state.to_be_bytes().as_slice() {
            return Err(format!("{id} installed another state at {}", snapshot.index));
        }
        (node.applied, node.state, node.compacted) = (snapshot.index, state, snapshot.index);
        Ok(())
    }

    fn commit(&mut self, id: NodeId, entry: LogEntry) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        if entry.index != node.applied + 1 {
            return Err(format!("{id} applied {} after {}", entry.index, node.applied));
        }
        node.applied = entry.index;
        node.state = after(node.state, &entry);
        let known = self.history.entry(entry.index).or_insert_with(|| (entry.clone(), node.state));
        if known.0 != entry || known.1 != node.state {
            return Err(format!("{id} committed another entry at {}", entry.index));
        }
        Ok(())
    }

    fn lead(&mut self, id: NodeId, role: QuorumRole) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        node.role = role;
        if role.leader != Some(id) {
            return Ok(());
        }
        let leader = *self.leaders.entry(role.term).or_insert(id);
        if leader != id {
            return Err(format!("term {} has two leaders, {leader} and {id}", role.term));
        }
        let missing = self.history.range(node.applied + 1..).find(|(_, (entry, _))| entry.term < role.term);
        match missing.filter(|_| role.acting) {
            Some((index, _)) => Err(format!("{id} acts in term {} without entry {index}", role.term)),
            None => Ok(()),
        }
    }

    pub(super) fn run(&mut self, plan: &Plan) -> Result<(), String> {
        for _ in 0..plan.rounds {
            self.one_round(plan)?;
        }
        Ok(())
    }

    /// Runs rounds without faults.
    pub(super) fn quiet(&mut self, rounds: u64) {
        self.run(&Plan::quiet(rounds)).expect("nothing goes wrong");
    }

    fn one_round(&mut self, plan: &Plan) -> Result<(), String> {
        self.round += 1;
        for id in self.ids.clone() {
            self.step(id, QuorumInput::Tick)?;
        }
        self.deliver(plan)?;
        self.flush(plan)?;
        self.propose()?;
        self.compact()?;
        self.change_something(plan)?;
        self.disturb(plan)
    }

    fn deliver(&mut self, plan: &Plan) -> Result<(), String> {
        let due: Vec<_> = self.wires.extract_if(..(self.round + 1, 0), |_, _| true).collect();
        for ((sent, _), (from, to, bytes)) in due {
            let apart = self.cut.contains(&(from, to)) || self.nodes[&to].quorum.is_none();
            if apart || self.random.chance(plan.lose) {
                self.step(from, QuorumInput::Unreachable(to))?;
                continue;
            }
            let late = self.random.below(plan.late_rounds);
            let again = self.random.chance(plan.twice);
            if late > 0 || again {
                self.count += 1;
                let at = self.round + late.max(1);
                // A message is delayed only once, then it is delivered.
                if sent == self.round {
                    self.wires.insert((at, self.count), (from, to, bytes.clone()));
                }
            }
            if late == 0 || sent != self.round {
                self.step(to, QuorumInput::Message { from, bytes })?;
            }
        }
        Ok(())
    }

    fn flush(&mut self, plan: &Plan) -> Result<(), String> {
        for id in self.ids.clone() {
            let node = self.nodes.get_mut(&id).expect("the node is in the network");
            let due = node.flight.as_ref().is_some_and(|(at, _)| *at <= self.round);
            if !due || self.random.below(plan.flush_rounds) > 0 {
                continue;
            }
            let Some((_, write)) = node.flight.take() else { continue };
            // Sometimes simulate a disk that has no room to rewrite the whole file.
            let short = write.append.is_some() && self.random.chance(20);
            let rewrite = write.rewrite.filter(|_| !short);
            let rewritten = rewrite.is_some();
            match rewrite {
                Some(whole) => (node.end, node.file) = (whole.len(), whole.to_vec()),
                None => {
                    let frame = write.append.expect("a write has at least one of the two");
                    node.file.resize(node.end, 0);
                    node.file.extend_from_slice(&frame);
                    node.end = node.file.len();
                }
            }
            self.step(id, QuorumInput::Persisted { number: write.number, rewritten })?;
        }
        Ok(())
    }

    fn propose(&mut self) -> Result<(), String> {
        for id in self.ids.clone() {
            if self.nodes[&id].role.acting && self.random.chance(40) {
                self.proposals += 1;
                let data = Bytes::from(self.proposals.to_be_bytes().to_vec());
                self.step(id, QuorumInput::Propose(data))?;
            }
        }
        Ok(())
    }

    fn compact(&mut self) -> Result<(), String> {
        if self.forks {
            return Ok(());
        }
        for id in self.ids.clone() {
            let node = self.nodes.get_mut(&id).expect("the node is in the network");
            if node.quorum.is_some() && node.applied >= node.compacted + COMPACT_AFTER {
                node.compacted = node.applied;
                let data = Bytes::from(node.state.to_be_bytes().to_vec());
                let upto = node.applied;
                self.step(id, QuorumInput::Compact { upto, data })?;
            }
        }
        Ok(())
    }

    /// Requests a membership change from a node.
    pub(super) fn change(&mut self, of: NodeId, change: MembershipChange) -> MembershipChangeResult {
        self.changed = None;
        self.step(of, QuorumInput::ChangeMembership(change)).expect("nothing goes wrong");
        self.changed.expect("there is an answer")
    }

    fn change_something(&mut self, plan: &Plan) -> Result<(), String> {
        if plan.change == 0 || !self.random.chance(plan.change) {
            return Ok(());
        }
        let id = self.ids[usize::try_from(self.random.below(self.ids.len() as u64)).expect("a few")];
        for of in self.ids.clone() {
            if self.nodes[&of].quorum.is_some() && self.nodes[&of].role.acting {
                let change = if self.members(of).is_voter(id) { remove(id) } else { add(id) };
                self.step(of, QuorumInput::ChangeMembership(change))?;
            }
        }
        Ok(())
    }

    /// The members as a running node knows them.
    pub(super) fn members(&self, of: NodeId) -> &QuorumMembers {
        self.nodes[&of].quorum.as_ref().expect("the node is running").members()
    }

    /// Cuts a node off from all others, or reconnects all nodes.
    pub(super) fn cut_off(&mut self, id: Option<NodeId>) {
        self.stays_cut = id.is_some();
        self.cut = match id {
            Some(id) => self.ids.iter().flat_map(|other| [(id, *other), (*other, id)]).collect(),
            None => SortedSet::new(),
        };
    }

    fn disturb(&mut self, plan: &Plan) -> Result<(), String> {
        for id in self.ids.clone() {
            if self.nodes[&id].quorum.is_none() {
                if self.random.chance(plan.revive) {
                    self.damage(id, plan);
                    self.start(id)?;
                }
            } else if self.random.chance(plan.crash) {
                self.kill(id);
            }
        }
        if self.random.chance(plan.part) {
            let pick = |random: &mut Random, all: &[NodeId]| {
                all[usize::try_from(random.below(all.len() as u64)).expect("a few")]
            };
            let (one, other) = (pick(&mut self.random, &self.ids), pick(&mut self.random, &self.ids));
            self.cut.insert((one, other));
            if self.random.chance(50) {
                self.cut.insert((other, one));
            }
        }
        if self.random.chance(5) && !self.stays_cut {
            self.cut.clear();
        }
        Ok(())
    }

    /// Crashes a node. Its write in progress is completed, partly written, or lost.
    pub(super) fn kill(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        node.quorum = None;
        let Some((_, write)) = node.flight.take() else { return };
        let fate = self.random.below(3);
        match (write.rewrite, write.append) {
            (Some(whole), _) if fate == 0 => node.file = whole.to_vec(),
            (_, Some(frame)) if fate > 0 => {
                let sectors = frame.len() as u64 / 512;
                let kept = if fate == 1 { sectors } else { self.random.below(sectors) };
                node.file.resize(node.end, 0);
                node.file.extend_from_slice(&frame[..usize::try_from(kept * 512).expect("a few")]);
            }
            _ => {}
        }
    }

    /// Erases the disk of a stopped node.
    pub(super) fn wipe(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).expect("the node is in the network").file.clear();
    }

    /// Damages a byte in a frame that is followed by valid ones. Only one voter is damaged at a time; with more,
    /// entries that a majority acknowledged could be lost.
    fn damage(&mut self, id: NodeId, plan: &Plan) {
        // A voter that has never had an entry looks the same as a voter that has lost its disk.
        let has_entries =
            |id, node: &Node| read_log(&node.file.clone().into(), id).is_ok_and(|log| log.last() > 0);
        let others_well = self
            .nodes
            .iter()
            .all(|(other, node)| *other == id || !node.is_recovering && has_entries(*other, node));
        if self.ids.len() == 1 || !others_well || !self.random.chance(plan.damage) {
            return;
        }
        let node = self.nodes.get_mut(&id).expect("the node is in the network");
        let bytes = Bytes::from(node.file.clone());
        let (mut frames, mut at) = (Vec::new(), 0);
        while let Some(frame) = frame_at(&bytes, at) {
            frames.push(at);
            at = (at + HEAD_BYTES + frame.body.len()).next_multiple_of(BLOCK_BYTES);
        }
        if frames.len() < 2 {
            return;
        }
        let nth = usize::try_from(self.random.below(frames.len() as u64 - 1)).expect("a few");
        let byte = usize::try_from(self.random.below(64)).expect("a few");
        node.file[frames[nth] + byte] ^= 0xff;
        node.is_recovering = true;
    }

    /// Ends all faults. The nodes must then agree, and each must have all committed entries.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.cut.clear();
        for id in self.ids.clone() {
            if self.nodes[&id].quorum.is_none() {
                self.start(id)?;
            }
        }
        let before = self.history.last_key_value().map_or(0, |(index, _)| *index);
        self.run(&Plan::quiet(HEALING_ROUNDS))?;
        let newest = self.history.last_key_value().map_or(0, |(index, _)| *index);
        if newest <= before {
            return Err("nothing was committed after the faults had ended".to_owned());
        }
        let members = self.members(self.acting().ok_or("there is no acting leader")?).clone();
        if let Some(learner) = members.learner() {
            return Err(format!("{} is still a learner", learner.id));
        }
        if let Some(id) =
            self.ids.iter().find(|id| self.members(**id).is_voter(**id) != members.is_voter(**id))
        {
            return Err(format!("{id} doesn't know whether it votes"));
        }
        let behind = self.nodes.iter().find(|(id, node)| members.is_voter(**id) && node.applied + 5 < newest);
        behind.map_or(Ok(()), |(id, node)| Err(format!("{id} stays at {} of {newest}", node.applied)))
    }
}

#[test]
fn two_voters_from_older_copies_never_continue_the_log_of_the_third() {
    for (seed, rounds) in (0..20).zip([60, 400].into_iter().cycle()) {
        let (mut net, ids) = (Net::new(seed, 3), [0, 1, 2].map(NodeId));
        net.forks = true;
        let run = |net: &mut Net, ids: &[NodeId], rounds| {
            ids.iter().for_each(|id| net.start(*id).unwrap());
            net.quiet(rounds);
            ids.iter().for_each(|id| net.kill(*id));
            net.wires.clear();
        };
        run(&mut net, &ids, 100);
        let copies = [0, 1].map(|nth| net.nodes[&ids[nth]].file.clone());
        run(&mut net, &ids, 200);
        ids.iter().zip(copies).for_each(|(id, copy)| net.nodes.get_mut(id).unwrap().file = copy);
        run(&mut net, &ids[..2], rounds);
        ids.iter().for_each(|id| net.start(*id).unwrap());
        let why = net.run(&Plan::quiet(200)).expect_err("the two histories are noticed");
        assert!(why.contains("stands down"), "seed {seed}: {why}");
    }
}

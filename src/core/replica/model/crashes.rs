//! Runs of the model with `Durability::Replicated`, on all nodes or on some. The end of a process then loses records
//! that the node has reported. No committed record may be lost before the last replica that may be elected has crashed.
//! After that crash the partition must get a leader, the logs must become equal, and they must have every committed
//! record that the last replica had flushed.

use super::{STEPS, World};
use crate::{Durability, Replica};
use ringlog_seeds::Seeds;

impl World {
    /// Whether a node may have lost committed records, which the controller learns only when the node registers again.
    pub(super) fn has_crashed(&self, at: usize) -> bool {
        self.nodes[at].forgets() && self.nodes[at].replica.is_none()
    }

    /// Starts the last replica that may be elected, and all other nodes. Continues with the log that they agree on.
    pub(super) fn recover_from_last_crash(&mut self, last: usize) {
        let shared = self.nodes[last].log.iter().zip(&self.committed).take_while(|(own, other)| own == other);
        let flushed = shared.count();
        self.launch(last, false);
        for at in 0..self.nodes.len() {
            if self.nodes[at].replica.is_none() {
                self.launch(at, self.nodes[at].forgets());
            }
            self.unfence(at);
        }
        let mut patience = 0..20_000;
        while !self.has_agreed() {
            patience.next().expect("after a crash of all, there is a leader and the logs become equal");
            self.replicate();
        }
        let log = self.nodes[last].log.clone();
        assert!(log.starts_with(&self.committed[..flushed]), "flushed and committed records are lost");
        self.committed = log;
        self.nodes.iter_mut().for_each(|node| node.verified = 0);
        self.acknowledged.clear();
        self.recoveries += 1;
    }

    /// Whether all replicas are in sync, and know that their equal logs are committed.
    fn has_agreed(&self) -> bool {
        let (state, log) = (self.controller.current(), &self.nodes[0].log);
        let is_current = |replica: &Replica| {
            replica.log().epoch() == state.leader_epoch
                && replica.log().high_watermark() == replica.log().log_end()
        };
        state.isr.len() == self.nodes.len()
            && self.nodes.iter().all(|node| node.log == *log && node.replica.as_ref().is_some_and(is_current))
    }
}

/// Runs one seed and returns the number of recoveries. In every fourth run, the first node is `Durable`.
fn run(seed: u64) -> u64 {
    let is_mixed = seed % 4 == 3;
    let mut world =
        World::new(
            seed,
            |id| if is_mixed && id.0 == 1 { Durability::Durable } else { Durability::Replicated },
        );
    // A lost disk beside crashes can leave no replica to elect.
    world.wiped = true;
    for _ in 0..2 {
        world.fault_percent = 1 + world.random.below(20);
        (0..STEPS / 2).for_each(|_| world.act(true));
        (0..world.nodes.len()).for_each(|at| world.end(at));
        world.recover();
    }
    world.recoveries
}

#[test]
fn only_a_crash_of_all_loses_records_and_the_replicas_agree_afterwards() {
    Seeds::new(20, 1500).run(run).assert_mean_above(1.0, "recoveries", |recoveries| *recoveries);
}

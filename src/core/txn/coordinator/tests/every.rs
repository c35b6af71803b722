//! Tests of every short sequence of steps, and of random long sequences. A reported outcome must never be contradicted,
//! and replaying the log must always restore the coordinator's state.

use super::*;
use ringlog_seeds::Seeds;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A new producer takes over the transactional ID.
    Init,
    /// The newest producer or its predecessor adds a partition.
    Add {
        newest: bool,
        protocol: Protocol,
    },
    /// The newest producer or its predecessor ends its transaction.
    End {
        newest: bool,
        protocol: Protocol,
        commit: bool,
    },
    /// The oldest marker order succeeds or fails.
    Mark {
        succeeds: bool,
    },
    Flush,
    Timeout,
    /// The coordinator crashes. Its successor has only the flushed records.
    Crash,
}

const fn end(newest: bool, protocol: Protocol, commit: bool) -> Step {
    Step::End { newest, protocol, commit }
}

const STEPS: [Step; 13] = [
    Step::Init,
    Step::Add { newest: true, protocol: Protocol::V1 },
    Step::Add { newest: true, protocol: Protocol::V2 },
    Step::Add { newest: false, protocol: Protocol::V1 },
    end(true, Protocol::V1, true),
    end(true, Protocol::V2, true),
    end(true, Protocol::V2, false),
    end(false, Protocol::V2, true),
    Step::Mark { succeeds: true },
    Step::Mark { succeeds: false },
    Step::Flush,
    Step::Timeout,
    Step::Crash,
];

/// A sequence of steps, and what was observed on the way.
struct History {
    bench: Bench,
    durable: usize,
    producers: Vec<ProducerIdentity>,
    /// Pending EndTxn requests: the producer, and whether it commits.
    ends: SortedMap<u64, (ProducerIdentity, bool)>,
    inits: Vec<u64>,
    /// Whether the transaction that ended with this producer ID and epoch was committed, according to a response or a
    /// marker.
    fates: SortedMap<(i64, i16), bool>,
}

impl History {
    fn new() -> Self {
        let mut bench = Bench::new();
        let first = bench.init_new_producer();
        (bench.flushes, bench.marks) = (false, false);
        let durable = bench.log.len();
        let (ends, inits, fates) = (SortedMap::new(), Vec::new(), SortedMap::new());
        History { bench, durable, producers: vec![first, first], ends, inits, fates }
    }

    fn producer(&self, newest: bool) -> ProducerIdentity {
        self.producers[self.producers.len() - if newest { 1 } else { 2 }]
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Init => {
                self.bench.fresh += 1;
                let fresh = ProducerId(self.bench.fresh);
                let (transactional_id, timeout_ms) = ("t".into(), TIMEOUT_MS);
                let op = TxnOp::Init {
                    transactional_id,
                    timeout_ms,
                    expected: None,
                    fresh,
                    user: Holder::default(),
                };
                let question = self.bench.ask(op);
                self.inits.push(question);
            }
            Step::Add { newest, protocol } => {
                let producer = self.producer(newest);
                self.bench.ask(add(producer, &[0], protocol, false));
            }
            Step::End { newest, protocol, commit } => {
                let (producer, transactional_id) = (self.producer(newest), "t".into());
                let op = TxnOp::End { transactional_id, producer, commit, protocol, fresh: None };
                let question = self.bench.ask(op);
                self.ends.insert(question, (producer, commit));
            }
            Step::Mark { succeeds } => {
                if let Some(order) = self.bench.orders.first().cloned() {
                    if succeeds {
                        self.ends_as(&order);
                    }
                    let outcome = if succeeds { ErrorCode::None } else { ErrorCode::KafkaStorageError };
                    self.bench.mark(outcome);
                }
            }
            Step::Flush => {
                self.bench.flush();
                self.durable = self.bench.log.len();
            }
            Step::Timeout => self.bench.pass(u64::from(TIMEOUT_MS.unsigned_abs()) + 1),
            Step::Crash => {
                self.bench.log.truncate(self.durable);
                self.bench.restart();
                (self.ends, self.inits) = (SortedMap::new(), Vec::new());
            }
        }
        self.listen();
        self.check();
    }

    /// Records the outcome of a marker. With protocol V2, the marker has the raised epoch and ends what its producer
    /// wrote with the previous epoch. No later marker may contradict it.
    fn ends_as(&mut self, order: &MarkerOrder) {
        let fate = (order.producer_id.0, order.producer_epoch.0);
        if order.raised {
            let before = self.fates.insert(fate, order.committed);
            assert!(
                before.is_none_or(|before| before == order.committed),
                "{order:?} contradicts an earlier outcome"
            );
        }
    }

    fn listen(&mut self) {
        for (question, reply) in std::mem::take(&mut self.bench.replies) {
            if let (Some((_, commit)), TxnReply::Producer(after)) = (self.ends.remove(&question), &reply) {
                let last = self.producers.len() - 1;
                // The producer uses the raised epoch from now on. The epoch also identifies the transaction that has
                // just ended.
                if after.epoch > self.producers[last].epoch {
                    let before = self.fates.insert((after.id.0, after.epoch.0), commit);
                    assert!(
                        before.is_none_or(|before| before == commit),
                        "{after:?} contradicts an earlier outcome"
                    );
                    self.producers.push(*after);
                }
            } else if let (true, TxnReply::Producer(identity)) = (self.inits.contains(&question), &reply) {
                let newest = self.producers[self.producers.len() - 1];
                assert!(identity.epoch > newest.epoch, "{identity:?} after {newest:?}");
                self.producers.push(*identity);
            }
        }
    }

    /// Checks that replaying the log restores the coordinator's state.
    fn check(&self) {
        let replayed = self.bench.replayed();
        let known = |coordinator: &TxnCoordinator| {
            coordinator.copy_of("t").map(|txn| Txn { last_epoch: ProducerEpoch(-1), ..txn })
        };
        assert_eq!(known(&replayed), known(&self.bench.coordinator));
        let newest = self.producers.iter().map(|producer| producer.epoch).max();
        assert!(
            newest <= known(&self.bench.coordinator).map(|txn| txn.epoch),
            "an epoch that a client has is lost"
        );
    }
}

/// Runs a random long history.
pub(crate) fn run(seed: u64) {
    let mut random = ringlog_base::random::Random::new(seed);
    let mut history = History::new();
    for _ in 0..40 {
        let step = STEPS[usize::try_from(random.below(STEPS.len() as u64)).expect("an index")];
        history.take(step);
    }
}

#[test]
fn no_short_history_contradicts_a_reported_outcome() {
    let count = STEPS.len();
    for number in 0..count.pow(4) {
        let digits = (0..4).map(|place| number / count.pow(place) % count);
        let mut history = History::new();
        digits.for_each(|digit| history.take(STEPS[digit]));
    }
}

#[test]
fn no_long_history_contradicts_a_reported_outcome() {
    Seeds::new(300, 3000).run(run);
}

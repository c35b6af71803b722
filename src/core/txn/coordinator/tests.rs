//! Tests that drive the coordinator like a shard does. Records go into a log; the test decides when they are flushed
//! and when markers are written.

use super::*;
use crate::call::{Filter, ProducerIdentity, Protocol};
use ringlog_base::{ProducerEpoch, ProducerId, ShardId};

mod every;
mod rules;

const TIMEOUT_MS: i32 = 60_000;

/// A coordinator with its log and its clock.
struct Bench {
    coordinator: TxnCoordinator,
    log: Vec<TxnRecord>,
    now: Now,
    asked: u64,
    fresh: i64,
    replies: SortedMap<u64, TxnReply>,
    /// Marker orders that are not carried out yet.
    orders: Vec<MarkerOrder>,
    /// Whether records become durable at once, and whether orders are carried out at once.
    flushes: bool,
    marks: bool,
}

impl Bench {
    fn new() -> Self {
        let mut bench = Bench {
            coordinator: TxnCoordinator::new(TxnSettings::default(), LeaderEpoch(4)),
            log: Vec::new(),
            now: Now { mono_ms: 1000, wall_ms: 1_700_000_000_000 },
            asked: 0,
            fresh: 100,
            replies: SortedMap::new(),
            orders: Vec::new(),
            flushes: true,
            marks: true,
        };
        bench.begin();
        bench
    }

    fn begin(&mut self) {
        let mut out = TxnEffects::default();
        self.coordinator.loaded(self.end(), self.now, &mut out);
        self.take(out);
    }

    fn end(&self) -> Offset {
        Offset::try_from(self.log.len()).expect("a short log")
    }

    /// A new coordinator that has read the log.
    fn replayed(&self) -> TxnCoordinator {
        let mut fresh = TxnCoordinator::new(self.coordinator.settings.clone(), LeaderEpoch(5));
        for record in &self.log {
            fresh
                .replay(record.key.clone(), record.value.clone())
                .expect("it was written by the coordinator");
        }
        fresh
    }

    /// Replaces the coordinator with one that has read the log.
    fn restart(&mut self) {
        self.coordinator = self.replayed();
        self.orders.clear();
        self.begin();
    }

    fn take(&mut self, mut out: TxnEffects) {
        loop {
            if !out.records.is_empty() {
                self.log.append(&mut out.records);
                self.coordinator.placed(self.end(), &mut out);
                assert!(out.records.is_empty(), "`placed` returns no records");
                if self.flushes {
                    let upto = self.end();
                    self.coordinator.step(self.now, TxnEvent::Durable { upto }, &mut out);
                }
            }
            for (reply_to, reply) in out.replies.drain(..) {
                assert!(self.replies.insert(reply_to.set, reply).is_none(), "a request gets one response");
            }
            self.orders.append(&mut out.orders);
            if !self.marks || self.orders.is_empty() {
                return;
            }
            let order = self.orders.remove(0);
            let outcomes = vec![ErrorCode::None; order.partitions.len()];
            self.coordinator.step(self.now, TxnEvent::Specific(MarkerResult { order, outcomes }), &mut out);
        }
    }

    fn step(&mut self, event: TxnEvent) {
        let mut out = TxnEffects::default();
        self.coordinator.step(self.now, event, &mut out);
        self.take(out);
    }

    fn flush(&mut self) {
        let upto = self.end();
        self.step(TxnEvent::Durable { upto });
    }

    /// Carries out the oldest order with this result for every partition.
    fn mark(&mut self, outcome: ErrorCode) -> MarkerOrder {
        let order = self.orders.remove(0);
        let outcomes = vec![outcome; order.partitions.len()];
        self.step(TxnEvent::Specific(MarkerResult { order: order.clone(), outcomes }));
        order
    }

    /// Sends a request and returns its number.
    fn ask(&mut self, op: TxnOp) -> u64 {
        self.asked += 1;
        let reply_to = ReplyTo { shard: ShardId(0), set: self.asked, index: 0 };
        self.step(TxnEvent::Request { reply_to, op: Box::new(op) });
        self.asked
    }

    fn answer(&mut self, op: TxnOp) -> TxnReply {
        let question = self.ask(op);
        self.replies.remove(&question).expect("the response comes at once")
    }

    /// Advances the clock, and runs each timer when it is due.
    fn pass(&mut self, ms: u64) {
        let end = self.now.mono_ms + ms;
        while let Some(at) = self.coordinator.deadline_ms().filter(|at| *at <= end) {
            self.forward(at.max(self.now.mono_ms));
            self.step(TxnEvent::Tick);
        }
        self.forward(end);
    }

    fn forward(&mut self, to_ms: u64) {
        self.now.wall_ms += i64::try_from(to_ms - self.now.mono_ms).expect("a short time");
        self.now.mono_ms = to_ms;
    }

    fn init(&mut self, expected: Option<ProducerIdentity>) -> TxnReply {
        self.fresh += 1;
        let op = TxnOp::Init {
            transactional_id: "t".into(),
            timeout_ms: TIMEOUT_MS,
            expected,
            fresh: ProducerId(self.fresh),
            user: Holder::default(),
        };
        self.answer(op)
    }

    fn init_new_producer(&mut self) -> ProducerIdentity {
        match self.init(None) {
            TxnReply::Producer(identity) => identity,
            other => panic!("not a producer: {other:?}"),
        }
    }

    fn add(&mut self, producer: ProducerIdentity, partitions: &[i32], protocol: Protocol) -> TxnReply {
        self.answer(add(producer, partitions, protocol, false))
    }

    fn end_txn(&mut self, producer: ProducerIdentity, commit: bool, protocol: Protocol) -> TxnReply {
        self.fresh += 1;
        let fresh = Some(ProducerId(self.fresh));
        self.answer(TxnOp::End { transactional_id: "t".into(), producer, commit, protocol, fresh })
    }

    fn state(&self) -> State {
        self.coordinator.copy_of("t").expect("the ID exists").state
    }

    fn listed(&mut self, filter: Filter) -> Vec<Str> {
        match self.answer(TxnOp::List(filter)) {
            TxnReply::Listed(listed) => listed.into_iter().map(|one| one.transactional_id).collect(),
            other => panic!("not a list: {other:?}"),
        }
    }
}

fn add(producer: ProducerIdentity, partitions: &[i32], protocol: Protocol, wait_for_previous: bool) -> TxnOp {
    let partitions = partitions.iter().map(|index| (Str::from("topic"), *index)).collect();
    TxnOp::Add { transactional_id: "t".into(), producer, partitions, protocol, wait_for_previous }
}

fn identity(id: i64, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

fn is_added(reply: &TxnReply) -> bool {
    matches!(reply, TxnReply::Partitions(errors) if errors.iter().all(|error| error.is_ok()))
}

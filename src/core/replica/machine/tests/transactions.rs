//! Tests of transactional batches, markers and the last stable offset.

use super::*;
use crate::call::ReadOp;
use ringlog_base::{ProducerEpoch, ProducerId, TransactionGuard};
use ringlog_wire::batch::EndMarker;

/// A leader whose flushes complete when the test calls `flush`.
struct Bench {
    leader: Replica,
    replies: Vec<Produced>,
}

fn data(id: i64, epoch: i16, sequence: i32) -> BatchBuilder {
    at(&[NOW]).producer(id, epoch, sequence).attributes(1 << 4)
}

impl Bench {
    fn new() -> Self {
        Bench { leader: leader(Rules { durability: Durability::Durable, ..RULES }), replies: Vec::new() }
    }

    fn step(&mut self, event: ReplicaEvent) -> Option<Append> {
        let mut out = ReplicaEffects::default();
        self.leader.step(event, &mut out);
        self.replies.extend(out.replies.into_iter().map(|(_, produced)| produced));
        out.append
    }

    fn send(&mut self, batch: &BatchBuilder, origin: AppendOrigin) -> Option<Offset> {
        let bytes = batch.build();
        let rules = ClientRules { zstd_allowed: true };
        let ValidBatch { meta, contents } = validate_client_batch(&bytes, &rules).unwrap();
        let reply_to = ReplyTo { shard: ShardId(0), set: 1, index: 0 };
        let (acks, bytes, now_ms, deadline_ms) = (-1, bytes.len(), NOW, NOW + 1000);
        let event =
            ReplicaEvent::Produce { reply_to, origin, acks, meta, bytes, contents, now_ms, deadline_ms };
        self.step(event).map(|append| append.base_offset)
    }

    fn verified(&self, id: i64, implicit: bool) -> AppendOrigin {
        let guard = if implicit {
            TransactionGuard::ProducerEpoch
        } else {
            self.leader.log().producers().guard(ProducerId(id))
        };
        AppendOrigin::Verified { guard, implicit }
    }

    fn mark(&mut self, id: i64, epoch: i16, committed: bool, raised: bool) -> Option<Offset> {
        let marker = EndMarker { committed, coordinator_epoch: 1 };
        let batch = marker.build(ProducerId(id), ProducerEpoch(epoch), NOW);
        let meta = BatchMeta::read(&batch).unwrap();
        let reply_to = ReplyTo { shard: ShardId(0), set: 1, index: 0 };
        self.step(ReplicaEvent::Mark { reply_to, meta, marker, raised, now_ms: NOW })
            .map(|append| append.base_offset)
    }

    fn flush(&mut self) {
        let upto = self.leader.log().log_end();
        self.step(ReplicaEvent::Durable { upto: DurableEnd(upto) });
    }

    /// High watermark and last stable offset.
    fn bounds(&self) -> (Offset, Offset) {
        (self.leader.log().high_watermark(), self.leader.log().last_stable_offset())
    }

    fn rejection(&mut self) -> ErrorCode {
        self.replies.pop().expect("it was refused").error
    }
}

#[test]
fn the_first_batch_of_a_transaction_needs_verification() {
    let mut bench = Bench::new();
    assert_eq!(bench.send(&data(1, 0, 0), AppendOrigin::Client), None);
    assert_eq!(bench.rejection(), ErrorCode::InvalidTxnState);
    let origin = bench.verified(1, false);
    assert_eq!(bench.send(&data(1, 0, 0), origin), Some(0));
    assert_eq!(bench.send(&data(1, 0, 1), AppendOrigin::Client), Some(1));
    let plain = at(&[NOW]).producer(1, 0, 2);
    assert_eq!(bench.send(&plain, AppendOrigin::Client), None, "the producer is in a transaction");
    assert_eq!(bench.rejection(), ErrorCode::InvalidTxnState);
}

#[test]
fn a_replicated_transaction_is_acknowledged_and_stable_without_a_flush() {
    let mut bench = Bench { leader: leader(RULES), replies: Vec::new() };
    let origin = bench.verified(1, false);
    bench.send(&data(1, 0, 0), origin);
    assert_eq!((bench.bounds(), bench.replies.len()), ((1, 0), 1));
    bench.mark(1, 0, true, false);
    assert_eq!((bench.bounds(), bench.replies.len()), ((2, 2), 2));
    let checkpoint = bench.leader.log().producers().as_of(1);
    assert_eq!(checkpoint.transactions().first_unstable(), Some(0), "a crash may still lose the marker");
}

#[test]
fn a_marker_voids_earlier_verifications() {
    let mut bench = Bench::new();
    let late = bench.verified(1, false);
    bench.mark(1, 0, false, false);
    assert_eq!(bench.send(&data(1, 0, 0), late), None);
    assert_eq!(bench.rejection(), ErrorCode::InvalidTxnState);
    let group = |guard| AppendOrigin::Group { guard };
    assert_eq!(bench.send(&data(1, 0, 0), group(Some(TransactionGuard::LastMarker(None)))), None);
    assert_eq!(bench.send(&data(1, 0, 0), group(Some(TransactionGuard::LastMarker(Some(0))))), Some(1));
    assert_eq!(bench.send(&data(1, 0, 0), group(None)), Some(2), "a group's batches have no sequence");
}

/// Clients that bump their epoch begin the next transaction before the markers of the previous one have arrived.
#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    let mut bench = Bench::new();
    let origin = bench.verified(1, true);
    bench.send(&data(1, 0, 0), origin);
    let next = bench.verified(1, true);
    assert_eq!(bench.mark(1, 1, true, true), Some(1), "it arrives between verification and append");
    assert_eq!(bench.send(&data(1, 1, 0), next), Some(2));
    assert_eq!(bench.mark(1, 1, true, true), None, "a duplicate arrives late");
    assert_eq!(bench.rejection(), ErrorCode::InvalidProducerEpoch);
    bench.flush();
    assert_eq!(bench.bounds(), (3, 2), "the next transaction is open");
    assert_eq!(bench.mark(1, 2, false, true), Some(3));
    let (id, epoch) = (ProducerId(1), ProducerEpoch(1));
    assert_eq!(
        bench.leader.log().producers().check_group_batch(id, epoch, Some(TransactionGuard::ProducerEpoch)),
        Err(ErrorCode::InvalidProducerEpoch)
    );
}

#[test]
fn readers_of_committed_records_stop_at_the_first_open_transaction() {
    let mut bench = Bench::new();
    bench.send(&at(&[NOW]), AppendOrigin::Client);
    let (one, two) = (bench.verified(1, false), bench.verified(2, false));
    bench.send(&data(1, 0, 0), one);
    bench.send(&data(2, 0, 0), two);
    assert_eq!(bench.bounds(), (0, 0), "nothing is durable");
    bench.flush();
    assert_eq!(bench.bounds(), (3, 1));
    bench.mark(1, 0, true, false);
    assert_eq!(bench.bounds(), (3, 1), "the marker may be lost");
    bench.flush();
    assert_eq!(bench.bounds(), (4, 2));
    bench.mark(2, 0, false, false);
    bench.flush();
    assert_eq!(bench.bounds(), (5, 5));
    let aborted = |from, upto| {
        let listed = bench.leader.log().producers().transactions().aborted(from, upto);
        Vec::from_iter(listed.map(|it| (it.producer_id.0, it.first_offset)))
    };
    assert_eq!(aborted(0, 5), [(2, 2)]);
    assert_eq!(aborted(3, 5), [(2, 2)], "it began before the read and ended after");
    assert_eq!((aborted(0, 2), aborted(5, 5)), (vec![], vec![]));
    let op = ReadOp {
        current_leader_epoch: LeaderEpoch(-1),
        offset: 0,
        last_fetched_epoch: LeaderEpoch(-1),
        max_bytes: 1000,
        first_whole: true,
        read_committed: true,
        follower: None,
    };
    assert_eq!(bench.leader.read_bounds(&op).map(|bounds| bounds.upto).ok(), Some(5));
}

#[test]
fn deleting_the_beginning_of_an_open_transaction_moves_nothing_back() {
    let mut bench = Bench::new();
    let origin = bench.verified(1, false);
    bench.send(&data(1, 0, 0), origin);
    bench.send(&data(1, 0, 1), AppendOrigin::Client);
    bench.flush();
    bench.step(ReplicaEvent::LogStart { offset: 1 });
    assert_eq!(bench.bounds(), (2, 1));
}

#[test]
fn a_raised_marker_fences_what_comes_late() {
    let mut bench = Bench::new();
    let origin = bench.verified(1, true);
    bench.send(&data(1, 0, 0), origin);
    assert_eq!(bench.mark(1, 0, true, true), None, "the epoch isn't bumped");
    assert_eq!(bench.rejection(), ErrorCode::InvalidProducerEpoch);
    assert_eq!(bench.mark(1, 1, true, true), Some(1));
    assert_eq!(bench.mark(1, 1, true, true), Some(2), "written again");
    let origin = bench.verified(1, true);
    assert_eq!(bench.send(&data(1, 0, 1), origin), None);
    assert_eq!(bench.rejection(), ErrorCode::InvalidProducerEpoch);
    assert_eq!(bench.send(&data(1, 1, 1), origin), None, "a transaction begins at sequence 0");
    assert_eq!(bench.rejection(), ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(bench.send(&data(1, 1, 0), origin), Some(3));
    let unknown = bench.verified(9, true);
    assert_eq!(bench.send(&data(9, 0, 4), unknown), None);
    assert_eq!(bench.rejection(), ErrorCode::OutOfOrderSequenceNumber);
}

#[test]
fn only_the_first_batch_of_a_transaction_gets_a_guard() {
    let mut bench = Bench::new();
    let needs = |bench: &Bench, batch: &BatchBuilder| {
        bench.leader.log().producers().verification_guard(&BatchMeta::read(&batch.build()).unwrap())
    };
    assert_eq!(needs(&bench, &at(&[NOW])), None);
    assert_eq!(needs(&bench, &data(1, 0, 0)), Some(TransactionGuard::LastMarker(None)));
    let origin = bench.verified(1, false);
    bench.send(&data(1, 0, 0), origin);
    assert_eq!(needs(&bench, &data(1, 0, 1)), None);
    bench.mark(1, 0, true, false);
    assert_eq!(needs(&bench, &data(1, 0, 0)), None, "it is a duplicate");
    assert_eq!(needs(&bench, &data(1, 0, 5)), None, "it is refused anyway");
    assert_eq!(needs(&bench, &data(1, 0, 1)), Some(TransactionGuard::LastMarker(Some(1))));
}

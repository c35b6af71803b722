//! Runs in which two clusters swap their roles again and again. The old primary becomes an exact copy of the new one.

use super::moves::{TABLE, check_agree, first, layouts, promotion, table, take_over};
use super::tiered::{bucket, check_cold};
use super::{EVENTS, MIRROR, Pair, SOURCE_HOSTS, forced_failover, run_pair, run_with_stores, workload};
use crate::broker::ProcessEnd;
use crate::cluster::caller::{Caller, To};
use crate::cluster::writer::{Producer, commit, committed, delete_records};
use crate::cluster::{CLIENTS, Cluster, ClusterLayout, FaultPlan, faults, health, invariants};
use crate::exec::Exec;
use futures_lite::future::zip;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::partitions::Isolation;
use ringlog_admin::topics;
use ringlog_base::Offset;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };

/// A group that consumes wherever the primary is, and a group that the new primary has never heard of.
const MOVING: &str = "moving";
const LEFT: &str = "left";

pub(super) fn swapped(pair: &Pair) -> Rc<Pair> {
    let (source, copy) = (pair.copy.clone(), pair.source.clone());
    Rc::new(Pair { source, copy, places: pair.places.clone(), seen: Default::default() })
}

/// Asks the `copy` once for a reversal. Without a digest, nothing is changed.
async fn ask(pair: &Pair, digest: Option<i64>) -> Option<AlterMirrorResponse> {
    Caller::new(&pair.copy).attempt(&To::Any, &mirrors::alter(reversal(pair, digest))).await
}

fn reversal(pair: &Pair, digest: Option<i64>) -> AlterMirrorRequest {
    let (validate_only, cuts_digest) = (digest.is_none(), digest.unwrap_or(0));
    let mut request = AlterMirrorRequest { validate_only, cuts_digest, ..Action::Reverse.request(MIRROR) };
    let host = if pair.source.nodes[0].host().0 > SOURCE_HOSTS { "source" } else { "node" };
    request.source.bootstrap =
        (1..=pair.source.layout.brokers).map(|id| format!("{host}-{id}:9092").into()).collect();
    request
}

pub(super) async fn preview(pair: &Pair) -> AlterMirrorResponse {
    let show =
        async |_: &mut Caller| ask(pair, None).await.filter(|it| it.findings.iter().all(|it| !it.is_error));
    Caller::new(&pair.copy).until("the cuts are shown", show).await
}

async fn check_refused(pair: &Pair, digest: Option<i64>, reason: &str) {
    let refusal = async |_: &mut Caller| {
        let response = ask(pair, digest).await?;
        let error = response.findings.iter().find(|it| it.is_error).expect("the reversal is refused");
        error.text.contains(reason).then_some(())
    };
    Caller::new(&pair.copy).until(reason, refusal).await;
}

async fn reverse(pair: &Pair) {
    let attempt = async |_: &mut Caller| {
        let done = ask(pair, Some(preview(pair).await.cuts_digest)).await?;
        done.findings.iter().all(|it| !it.is_error).then_some(())
    };
    Caller::new(&pair.copy).until("the topics are reversed", attempt).await;
}

/// Writes to the first partition, and returns its end.
async fn write(cluster: &Rc<Cluster>, batches: u64, padding: usize) -> Offset {
    let mut caller = Caller::new(cluster);
    let mut producer = Producer::start(&mut caller, None).await;
    producer.padding = padding;
    for _ in 0..batches {
        producer.write(&mut caller, &first()).await;
    }
    caller.range(&first()).await.1
}

fn start_producers(pair: &Rc<Pair>) {
    pair.source.ending.set(false);
    for id in [None, Some("payments"), Some("orders")] {
        pair.source.spawn(workload::produce(pair.clone(), id));
    }
}

/// Checks that a consumer with `read_committed` finds the same in both clusters.
async fn check_equal(pair: &Pair) {
    for place in &pair.places.clone().into_inner() {
        let source = Caller::new(&pair.source).read(place, Isolation::ReadCommitted).await;
        // A leader may not have learned of the reversal yet, and its old log may be just as long.
        pair.until("all leaders copy", |it| {
            it.topics.iter().flat_map(|it| &it.partitions).all(|it| it.copied_end >= 0)
        })
        .await;
        pair.wait_until_copied(place).await;
        let copy = Caller::new(&pair.copy).read(place, Isolation::ReadCommitted).await;
        check_agree(place, &copy, &source);
        assert_eq!(table(&copy), table(&source), "{place:?}");
    }
}

/// Fails over while the producers go on at the old primary. Returns a transaction that is still open there.
async fn fail_over(pair: &Rc<Pair>) -> Producer {
    let (mut old, exec) = (Caller::new(&pair.source), &pair.copy.exec);
    // After a reversal, a failover is refused until the positions have been copied once.
    pair.until("the positions are copied", |it| {
        it.coverage.iter().any(|it| it.subject.as_str() == "groups" && it.state.as_str() == "complete")
    })
    .await;
    start_producers(pair);
    let (mut split, mut open) =
        (Producer::start(&mut old, Some("split")).await, Producer::start(&mut old, Some("open")).await);
    exec.sleep(exec.micros(0, 1_000_000)).await;
    split.write(&mut old, &first()).await;
    let open_at = open.write(&mut old, &first()).await;
    let is_copied = async |new: &mut Caller| (new.range(&first()).await.1 > open_at).then_some(());
    Caller::new(&pair.copy).until("the transactions are copied", is_copied).await;
    pair.lines().iter().for_each(|(from, to)| pair.copy.network.cut(*from, *to));
    exec.sleep(exec.micros(0, 1_500_000)).await;
    pair.source.finish().await;
    // The new primary aborts this transaction.
    split.end_transaction(&mut old, true).await;
    take_over(pair, Action::Failover.request(MIRROR), "failed-over").await;
    commit(&mut old, MOVING, &first(), write(&pair.source, 1, 0).await).await;
    pair.copy.network.repair_all();
    open
}

/// Reverses the `copy` while its nodes crash and the new primary is busy.
async fn reverse_under_faults(pair: &Rc<Pair>) {
    let exec = &pair.copy.exec;
    start_producers(pair);
    let inject = async {
        for _ in 0..exec.below(4) {
            exec.sleep(exec.micros(0, 150_000)).await;
            let how = if exec.chance(50) { ProcessEnd::PowerCut } else { ProcessEnd::Kill };
            faults::crash_and_restart(&pair.copy, &faults::random_node(&pair.copy), how);
        }
        pair.inject_fault().await;
        pair.source.ending.set(true);
        exec.sleep(exec.micros(0, 1_000_000)).await;
        faults::stop(&pair.source);
        faults::stop(&pair.copy);
    };
    zip(inject, reverse(pair)).await;
    pair.source.finish().await;
    check_equal(pair).await;
}

async fn three_cycles(pair: Rc<Pair>) {
    pair.copy.exec.spawn(CLIENTS, invariants::check_until_end(pair.source.clone()));
    pair.create_topic(EVENTS, 2, &[]).await;
    pair.create_topic(TABLE, 1, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.0")]).await;
    pair.create_mirror().await;
    pair.until("both topics are copied", |it| it.topics.len() == 2).await;
    let (back, mut home, mut away) = (swapped(&pair), Caller::new(&pair.source), Caller::new(&pair.copy));
    for _ in 0..3 {
        let mut open = fail_over(&pair).await;
        reverse_under_faults(&back).await;
        // The marker of the old primary's coordinator must not reach the copy.
        open.end_transaction(&mut home, true).await;
        commit(&mut away, MOVING, &first(), write(&pair.copy, 1, 0).await - 1).await;
        take_over(&back, promotion(5000), "promoted").await;
        assert_eq!(committed(&mut home, MOVING).await, committed(&mut away, MOVING).await);
        assert_eq!(preview(&pair).await.cuts, [], "a promotion leaves nothing to cut");
        reverse_under_faults(&pair).await;
    }
}

#[test]
fn clusters_stay_equal_through_three_failovers_and_returns() {
    Seeds::new(1, 12).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, [layouts(&exec)[1]; 2], three_cycles);
    });
}

/// Runs a scenario after a failover. The scenario's `copy` is the old primary, and it gets the end of the shared records.
fn after_failover(seed: u64, scenario: impl AsyncFnOnce(Rc<Pair>, Offset)) {
    run_pair(&Exec::new(seed), [LAYOUT; 2], async |pair| {
        pair.create_topic(EVENTS, 1, &[]).await;
        let shared_end = write(&pair.source, 50, 4000).await;
        pair.create_mirror().await;
        pair.wait_until_copied(&first()).await;
        check_refused(&swapped(&pair), None, "read-only copy at the source").await;
        take_over(&pair, forced_failover(), "failed-over").await;
        check_refused(&pair, None, "hasn't taken it over").await;
        scenario(swapped(&pair), shared_end).await;
    });
}

#[test]
fn only_what_was_shown_is_cut_and_only_what_differs_is_fetched() {
    Seeds::new(1, 4).run(|seed| {
        after_failover(seed, async |pair, shared_end| {
            let (end, mut old) = (write(&pair.copy, 3, 0).await, Caller::new(&pair.copy));
            commit(&mut old, LEFT, &first(), end).await;
            let differing = (write(&pair.source, 5, 4000).await - shared_end).unsigned_abs();
            let shown = preview(&pair).await;
            assert_eq!(
                Vec::from_iter(shown.cuts.iter().map(|it| (it.first_offset, it.end_offset))),
                [(shared_end, end)]
            );
            let later = write(&pair.copy, 1, 0).await;
            check_refused(&pair, Some(shown.cuts_digest), "have changed since they were shown").await;
            assert!(write(&pair.copy, 1, 0).await > later, "a refusal leaves the topic as it was");
            reverse(&pair).await;
            check_equal(&pair).await;
            let fetched: u64 =
                pair.copy.nodes.iter().map(|node| node.total(|it| it.mirrored_bytes_total.get())).sum();
            assert!((4000..differing * 4500).contains(&fetched), "{fetched} bytes for {differing} records");
            take_over(&pair, promotion(5000), "promoted").await;
            assert_eq!(committed(&mut old, LEFT).await[&first()].0, shared_end);
        });
    });
}

/// Reverses a partition whose shared records have left the disks, so the cut is at the start of the local logs.
async fn reverse_tiered(pair: &Rc<Pair>, uploads_tail: bool) {
    const OUTAGE: Duration = Duration::from_secs(20);
    let (back, old) = (swapped(pair), &pair.source);
    back.places.borrow_mut().push(first());
    back.watch_invariants();
    pair.create_topic(EVENTS, 1, &[]).await;
    let shared_end = write(old, 50, 4000).await;
    pair.create_mirror().await;
    check_cold(&back).await;
    take_over(pair, forced_failover(), "failed-over").await;
    write(&back.source, 5, 0).await;
    if !uploads_tail {
        bucket(&back).go_away(OUTAGE);
    }
    let end = write(old, 3, 0).await;
    if uploads_tail {
        let is_uploaded = async || {
            let mut replicas = old.nodes.iter().flat_map(|node| node.replicas());
            replicas.any(|it| it.leads.is_some() && it.head.is_some_and(|head| head.end() == end))
        };
        health::wait_until(old, "the tail is uploaded", is_uploaded).await;
    }
    let shown = preview(&back).await;
    assert_eq!(
        Vec::from_iter(shown.cuts.iter().map(|it| (it.first_offset, it.end_offset, it.why_anew.is_some()))),
        [(shared_end, end, uploads_tail)]
    );
    reverse(&back).await;
    old.exec.sleep(OUTAGE).await;
    check_equal(&back).await;
    check_cold(&back).await;
    let fetched: u64 = old.nodes.iter().map(|node| node.total(|it| it.mirrored_bytes_total.get())).sum();
    assert_eq!(fetched > shared_end.unsigned_abs() * 1000, uploads_tail, "{fetched} bytes were fetched");
}

#[test]
fn a_tiered_partition_is_copied_anew_only_if_its_tail_was_uploaded() {
    Seeds::new(1, 4).run(|seed| {
        for uploads_tail in [false, true] {
            run_with_stores(&Exec::new(seed), [LAYOUT; 2], true, async |pair| {
                reverse_tiered(&pair, uploads_tail).await;
            });
        }
    });
}

#[test]
fn a_replica_that_has_missed_two_reversals_and_the_mirror_cuts_its_log() {
    Seeds::new(1, 4).run(|seed| {
        after_failover(seed, async |pair, shared_end| {
            write(&pair.copy, 3, 0).await;
            let absent = faults::random_node(&pair.copy);
            absent.end(ProcessEnd::Stop).await;
            for pair in [&pair, &swapped(&pair), &pair] {
                write(&pair.source, 7, 0).await;
                reverse(pair).await;
                check_equal(pair).await;
                pair.alter(forced_failover()).await;
                pair.until("the failover ends", |it| it.topics[0].phase.as_str() == "failed-over").await;
            }
            pair.alter(Action::Delete.request(MIRROR)).await;
            let (end, copied) =
                (write(&pair.copy, 1, 0).await, || absent.total(|it| it.copied_bytes_total.get()));
            let before = copied();
            absent.launch();
            let has_all = async |_: &mut Caller| {
                absent.replicas().iter().any(|it| it.high_watermark == end).then_some(())
            };
            Caller::new(&pair.copy).until("the replica catches up", has_all).await;
            assert!(
                copied() - before < shared_end.unsigned_abs() * 1000,
                "the replica keeps the shared records"
            );
        });
    });
}

#[test]
fn a_failover_before_the_reversal_has_caught_up_needs_consent_and_leaves_no_offset_beyond_the_end() {
    Seeds::new(1, 2).run(|seed| {
        after_failover(seed, async |pair, _| {
            let (end, mut old) = (write(&pair.source, 200, 4000).await, Caller::new(&pair.copy));
            let slowly = async |caller: &mut Caller| {
                let mut request = reversal(&pair, Some(preview(&pair).await.cuts_digest));
                request.rules.bytes_per_second = 100_000;
                let done = caller.attempt(&To::Any, &mirrors::alter(request)).await?;
                done.findings.iter().all(|it| !it.is_error).then_some(())
            };
            old.until("the topic is reversed", slowly).await;
            pair.lines().iter().for_each(|(from, to)| pair.copy.network.cut(*from, *to));
            commit(&mut old, LEFT, &first(), end).await;
            pair.until("the topic is a copy", |it| it.topics.len() == 1).await;
            let mut request = Action::Failover.request(MIRROR);
            let refused = old.run(&To::Any, &mirrors::alter(request.clone())).await;
            assert!(refused.left_out.iter().any(|it| it.as_str() == "groups"), "{refused:?}");
            request.accepted = refused.left_out;
            take_over(&pair, request, "failed-over").await;
            let log_end = old.range(&first()).await.1;
            assert!(log_end < end);
            assert_eq!(committed(&mut old, LEFT).await[&first()].0, log_end);
        });
    });
}

#[test]
fn partitions_without_shared_records_are_copied_anew() {
    Seeds::new(1, 4).run(|seed| {
        after_failover(seed, async |pair, _| {
            let second = (EVENTS.to_owned(), 1);
            let add = async |cluster: &Rc<Cluster>| {
                let add = async |caller: &mut Caller| {
                    caller.attempt(&To::Any, &topics::add_partitions(EVENTS, 2, false, 5000)).await;
                    (caller.topic(EVENTS).await.partitions.len() == 2).then_some(())
                };
                let mut caller = Caller::new(cluster);
                caller.until("a partition is added", add).await;
                Producer::start(&mut caller, None).await.write(&mut caller, &second).await;
            };
            add(&pair.copy).await;
            delete_records(&mut Caller::new(&pair.copy), &first(), write(&pair.copy, 3, 0).await - 1).await;
            check_refused(&pair, None, "add the missing partitions").await;
            add(&pair.source).await;
            pair.places.borrow_mut().push(second.clone());
            reverse(&pair).await;
            check_equal(&pair).await;
        });
    });
}

#[test]
fn the_topics_of_an_interrupted_reversal_take_writes_again() {
    Seeds::new(1, 2).run(|seed| {
        after_failover(seed, async |pair, _| {
            let (end, old) = (write(&pair.copy, 1, 0).await, &pair.copy);
            let epoch = || old.nodes.iter().flat_map(|node| node.replicas()).map(|it| it.leads).max();
            let (before, digest) = (epoch(), preview(&pair).await.cuts_digest);
            let crash = async {
                while epoch() == before {
                    old.exec.sleep(Duration::from_micros(50)).await;
                }
                old.nodes.iter().for_each(|node| node.end_now(ProcessEnd::Kill));
            };
            zip(ask(&pair, Some(digest)), crash).await;
            old.exec.sleep(Duration::from_secs(55)).await;
            old.nodes.iter().for_each(crate::broker::SimNode::launch);
            assert!(write(old, 1, 0).await > end);
        });
    });
}

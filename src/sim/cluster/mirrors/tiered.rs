//! Copies that are uploaded to an object store while they grow.

use super::histories::{LAYOUT, place, write};
use super::{EVENTS, MIRROR, Pair, moves, run_with_stores};
use crate::broker::ProcessEnd;
use crate::cluster::caller::{Caller, To};
use crate::cluster::writer::{Producer, delete_records};
use crate::cluster::{Cluster, health};
use crate::exec::Exec;
use crate::objects::Bucket;
use ringlog_admin::mirrors::Action;
use ringlog_admin::partitions::{self, Isolation};
use ringlog_backup::restore::{Options, Plan};
use ringlog_seeds::Seeds;
use ringlog_shard::ReplicaFacts;
use std::rc::Rc;
use std::time::Duration;

/// The settings with which a topic's records leave the disks as soon as they may, if the cluster has a store.
pub(super) fn topic_settings(
    cluster: &Cluster,
    others: &[(&str, &str)],
) -> &'static [(&'static str, &'static str)] {
    match cluster.nodes[0].bucket.get() {
        None => &[],
        Some(_) if others.contains(&("cleanup.policy", "compact")) => &[("remote.storage.enable", "true")],
        Some(_) => &[("remote.storage.enable", "true"), ("local.retention.ms", "1")],
    }
}

pub(super) fn bucket(pair: &Pair) -> &Bucket {
    pair.copy.nodes[0].bucket.get().expect("the cluster has a store")
}

/// Waits until the copy has all records, and only in its store. A consumer and a restore must find the source's records.
pub(super) async fn check_cold(pair: &Pair) {
    pair.wait_until_copied(&place()).await;
    let mut here = Caller::new(&pair.copy);
    let (id, source) = (
        here.topic(EVENTS).await.topic_id,
        Caller::new(&pair.source).read(&place(), Isolation::ReadCommitted).await,
    );
    let is_cold = |it: ReplicaFacts| it.partition.topic != id || it.start == source.end;
    health::wait_until(&pair.copy, "only the store has the records", async || {
        pair.copy.nodes.iter().flat_map(|it| it.replicas()).all(is_cold)
    })
    .await;
    assert_eq!(here.read(&place(), Isolation::ReadCommitted).await, source);
    let is_restorable = async || {
        let plan =
            Plan::make(&bucket(pair).direct(), Options::default()).await.expect("the store has a snapshot");
        plan.partitions.iter().any(|(key, it)| {
            key.topic == id && it.lost.is_empty() && it.offsets() == (source.start..source.end)
        })
    };
    health::wait_until(&pair.copy, "a restore would find the source's offsets", is_restorable).await;
}

fn run(seed: u64, scenario: impl AsyncFnOnce(&Rc<Pair>)) {
    run_with_stores(&Exec::new(seed), [LAYOUT; 2], true, async |pair| {
        pair.create_topic(EVENTS, 1, &[]).await;
        scenario(&pair).await;
    });
}

#[test]
fn tiered_copies_are_promoted_and_failed_over_under_faults() {
    let runs = Seeds::new(2, 30).run(|seed| {
        let exec = Exec::new(seed);
        run_with_stores(&exec, moves::layouts(&exec), true, async |pair| {
            pair.watch_invariants();
            bucket(&pair).set_fault_percent(exec.below(10));
            let _ = if seed % 2 == 0 {
                moves::promote(pair.clone()).await
            } else {
                moves::fail_over(pair.clone()).await
            };
            let verified =
                ringlog_backup::verify(&bucket(&pair).direct()).await.expect("the store has a snapshot");
            assert!(verified.problems.is_empty(), "{:#?}", verified.problems);
            let replicas = pair.copy.nodes.iter().flat_map(|it| it.replicas());
            replicas.filter(|it| it.head.is_some_and(|head| head.start < it.start)).count()
        })
    });
    runs.assert_mean_above(2.0, "replicas with records only in the store", |count| *count as u64);
}

#[test]
fn the_start_follows_the_source_in_the_store_and_across_a_gap() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, async |pair| {
            let (mut there, mut request) = (Caller::new(&pair.source), Action::Update.request(MIRROR));
            pair.watch_invariants();
            write(pair, 5).await;
            pair.create_mirror().await;
            request.rules.skip_deleted = Some(EVENTS.into());
            pair.alter(request).await;
            check_cold(pair).await;
            delete_records(&mut there, &place(), 5).await;
            check_cold(pair).await;

            pair.alter(Action::Pause.request(MIRROR)).await;
            pair.copy.exec.sleep(Duration::from_secs(1)).await;
            write(pair, 3).await;
            let end = there.range(&place()).await.1;
            delete_records(&mut there, &place(), end - 1).await;
            pair.alter(Action::Resume.request(MIRROR)).await;
            check_cold(pair).await;
        });
    });
}

#[test]
fn an_unclean_leader_continues_the_store_and_leaves_markers_to_the_source() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, async |pair| {
            let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
            pair.create_mirror().await;
            pair.wait_until_copied(&place()).await;
            let leader = here.topic(EVENTS).await.partitions[0].leader_id;
            let [old, new] = [leader - 1, 2 - leader].map(|at| &pair.copy.nodes[at.unsigned_abs() as usize]);
            new.end(ProcessEnd::Stop).await;
            // The second transaction holds the tier's end within the first.
            let mut first = Producer::start(&mut there, Some("first")).await;
            let mut second = Producer::start(&mut there, Some("second")).await;
            first.write(&mut there, &place()).await;
            let stable = second.write(&mut there, &place()).await;
            first.end_transaction(&mut there, seed % 2 == 0).await;
            let is_uploaded =
                async || old.replicas().iter().any(|it| it.head.is_some_and(|it| it.end() == stable));
            health::wait_until(&pair.copy, "the first batch is uploaded", is_uploaded).await;
            old.end(ProcessEnd::Kill).await;
            new.launch();
            let elect = async |caller: &mut Caller| {
                caller.attempt(&To::Any, &partitions::elect(&[place()], true, 5000)).await;
                new.replicas().iter().any(|it| it.leads.is_some() && it.start == stable).then_some(())
            };
            here.until("the follower leads", elect).await;
            old.launch();
            second.end_transaction(&mut there, false).await;
            pair.copy.exec.sleep(Duration::from_secs(1)).await;
            check_cold(pair).await;
        });
    });
}

#[test]
fn a_backlog_waits_for_its_uploads() {
    Seeds::new(1, 1).run(|seed| {
        run(seed, async |pair| {
            let mut there = Caller::new(&pair.source);
            let mut producer = Producer::start(&mut there, None).await;
            producer.padding = 200_000;
            while producer.write(&mut there, &place()).await < 170 {}
            // Without a limit, the whole backlog may be copied between two surveys of the uploads.
            for node in &pair.copy.nodes {
                pair.copy.network.limit(node.host(), 20_000_000, Duration::from_millis(1));
            }
            bucket(pair).go_away(Duration::from_secs(60));
            pair.create_mirror().await;
            pair.until("the copy waits", |it| it.findings.iter().any(|it| it.text.contains("its uploads")))
                .await;
            assert!(Caller::new(&pair.copy).range(&place()).await.1 < 170);
            pair.wait_until_copied(&place()).await;
        });
    });
}

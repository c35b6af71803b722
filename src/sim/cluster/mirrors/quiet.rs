//! Mirrored partitions that get no records.

use super::histories::place;
use super::{EVENTS, Pair, run_pair};
use crate::cluster::caller::Caller;
use crate::cluster::writer::Producer;
use crate::cluster::{ClusterLayout, FaultPlan, faults};
use crate::exec::Exec;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 1, coordinators: 0, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };

/// Mirrors a topic, and waits until its partitions are quiet.
async fn start(pair: &Pair, partitions: i32) -> (Caller, Producer) {
    pair.create_topic(EVENTS, partitions, &[]).await;
    let mut there = Caller::new(&pair.source);
    let mut producer = Producer::start(&mut there, None).await;
    producer.write(&mut there, &place()).await;
    pair.create_mirror().await;
    pair.wait_until_copied(&place()).await;
    pair.copy.exec.sleep(Duration::from_secs(40)).await;
    (there, producer)
}

#[test]
fn a_busy_partition_is_copied_without_visits_to_the_quiet_ones() {
    let [few, many] = [40, 120].map(|partitions| {
        let exec = Exec::new(1);
        run_pair(&exec, [LAYOUT; 2], async |pair| {
            let (mut there, mut producer) = start(&pair, partitions).await;
            let visits = || pair.copy.nodes[0].shards().iter().map(|it| it.log_visits()).sum::<u64>();
            let before = visits();
            for _ in 0..100 {
                producer.write(&mut there, &place()).await;
                exec.sleep(Duration::from_millis(20)).await;
            }
            let during = visits() - before;
            let last = (EVENTS.to_owned(), partitions - 1);
            producer.write(&mut there, &last).await;
            pair.wait_until_copied(&last).await;
            during
        })
    });
    assert!(many < few + 400, "{many} visits against {few}");
}

#[test]
fn quiet_partitions_are_current_only_while_the_source_answers() {
    let exec = Exec::new(1);
    run_pair(&exec, [LAYOUT; 2], async |pair| {
        start(&pair, 4).await;
        let lag_ms = || pair.copy.nodes[0].total(|it| it.mirror_lag_seconds.get());
        assert_eq!(lag_ms(), 0);
        let is_current = |it: &super::DescribedMirror| {
            it.topics.iter().flat_map(|it| &it.partitions).filter(|it| it.lag_ms == 0).count() == 4
        };
        pair.until("all partitions are current", is_current).await;
        pair.lines().into_iter().for_each(|(one, other)| pair.copy.network.cut(one, other));
        exec.sleep(Duration::from_secs(6)).await;
        assert!(lag_ms() >= 4000, "{} ms", lag_ms());
        faults::stop(&pair.copy);
        pair.until("all partitions are current again", is_current).await;
    });
}

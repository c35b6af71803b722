//! A leader stands still while producers with acks=1 write to it (`docs/internals/design/failover.md`).

use super::caller::Caller;
use super::half_broken::leaders;
use super::links::{LARGE, SECOND, run};
use super::{Cluster, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::{Client, PRODUCE};
use crate::producer::request;
use crate::workload::topic_name;
use crate::world::wall_ms;
use futures_lite::future::or;
use ringlog_admin::partitions::Isolation;
use ringlog_base::join_all;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::ProduceResponse;
use std::rc::Rc;
use std::time::Duration;

/// Runs a scenario for each broker and a partition that it leads, so that one run gets the active controller.
fn with_each_leader(seed: u64, scenario: impl AsyncFn(&Rc<Cluster>, &Rc<SimNode>, i32)) {
    for victim in 0..3 {
        run(seed, 3, async |cluster, _| {
            let node = &cluster.nodes[victim];
            let led = leaders(cluster, 1).await.iter().position(|(leader, _)| *leader == node.id());
            scenario(cluster, node, led.expect("leaders are spread").try_into().expect("small")).await;
        });
    }
}

/// Whether a record is acknowledged within the time.
async fn send(cluster: &Cluster, client: &Client, partition: i32, value: u8, time: Duration) -> bool {
    let now_ms = wall_ms(&cluster.exec);
    let batch = BatchBuilder::new(Codec::None, now_ms).record(now_ms, None, Some(&[value])).build();
    let call = async {
        let response: Option<ProduceResponse> =
            client.call(PRODUCE, &request((LARGE, partition), &batch, 1)).await;
        response.is_some_and(|it| it.responses[0].partition_responses[0].error_code == 0)
    };
    let timeout = async {
        cluster.exec.sleep(time).await;
        false
    };
    or(call, timeout).await
}

fn connect(cluster: &Cluster, node: &SimNode) -> Client {
    Client::new(&cluster.exec, node.connect().expect("it serves"))
}

#[test]
fn a_paused_leader_acknowledges_only_what_its_successor_keeps() {
    Seeds::new(2, 12).run(|seed| {
        with_each_leader(seed, async |cluster, node, partition| {
            let (exec, pause) = (&cluster.exec, cluster.exec.micros(600_000, 4_000_000));
            let clients = [(); 12].map(|()| connect(cluster, node));
            exec.sleep(SECOND).await;
            node.pause(pause);
            // Half of the records wait for the leader, and the others come while it finds out what has happened.
            let sends = (0..).zip(&clients).map(async |(value, client)| {
                exec.sleep(if value % 2 == 0 { pause / 2 } else { pause + exec.micros(0, 50_000) }).await;
                send(cluster, client, partition, value, 10 * SECOND).await.then_some(value)
            });
            let acknowledged = join_all(sends).await;
            health::wait_until_healthy(cluster).await;
            let log =
                Caller::new(cluster).read(&(topic_name(LARGE), partition), Isolation::ReadUncommitted).await;
            for value in acknowledged.into_iter().flatten() {
                let is_kept = log.records.values().any(|it| it.value == Some(vec![value]));
                assert!(is_kept, "record {value} is lost after a pause of {pause:?}");
            }
        });
    });
}

#[test]
fn a_leader_does_not_wait_for_its_followers_after_a_short_pause() {
    with_each_leader(0, async |cluster, node, partition| {
        let client = connect(cluster, node);
        node.pause(SECOND / 2);
        cluster.exec.sleep(2 * SECOND).await;
        cluster
            .nodes
            .iter()
            .filter(|it| it.id() != node.id())
            .for_each(|it| it.slow_down_flushes(SECOND / 2));
        assert!(send(cluster, &client, partition, 0, SECOND / 5).await);
    });
}

#[test]
fn the_last_broker_acknowledges_without_a_quorum_also_after_a_pause() {
    Seeds::new(1, 4).run(|seed| {
        with_each_leader(seed, async |cluster, node, partition| {
            let client = connect(cluster, node);
            cluster
                .nodes
                .iter()
                .filter(|it| it.id() != node.id())
                .for_each(|it| it.end_now(ProcessEnd::Kill));
            for value in 0..40 {
                assert!(send(cluster, &client, partition, value, SECOND / 2).await, "record {value} waits");
                cluster.exec.sleep(SECOND / 4).await;
            }
            node.pause(3 * SECOND);
            assert!(send(cluster, &client, partition, 0, 4 * SECOND).await);
        });
    });
}

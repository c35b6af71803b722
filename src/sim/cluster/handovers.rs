//! A running leader is replaced while its followers lag behind a producer with acks=1
//! (`docs/internals/design/failover.md`).

use super::links::{LARGE, SECOND, run_with, write};
use super::reassignments::{elect, reassign};
use super::router::Router;
use super::{Cluster, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::{Client, PRODUCE};
use crate::producer::request;
use crate::workload::{SimPartition, topic_name};
use futures_lite::future::zip;
use ringlog_base::shared_names::MAINTENANCE_KEY;
use ringlog_base::{NodeId, Offset, join_all};
use ringlog_cluster::{Command, ConfigEdit, ConfigTarget, Demotion, Reassignment};
use ringlog_metrics::condition::DemotionReason;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::ProduceResponse;
use std::cell::Cell;
use std::rc::Rc;

const PLACE: SimPartition = (LARGE, 0);
const RECORD_BYTES: usize = 2000;
/// What the link to a follower carries.
const RECORDS_PER_SECOND: u32 = 80;
/// The backlog must stay at the leader. In the link's queue it would reach the followers before the election does.
const SMALL_FETCHES: [(&str, &str); 2] =
    [("replica.fetch.max.bytes", "256"), ("replica.fetch.response.max.bytes", "1024")];

/// The end of the only log that has records.
fn log_end(node: &SimNode) -> Offset {
    node.replicas().iter().map(|it| it.end).max().unwrap_or(0)
}

fn leads(node: &SimNode) -> bool {
    node.replicas().iter().any(|it| it.end > 0 && it.leads.is_some())
}

fn others<'a>(cluster: &'a Cluster, leader: &SimNode) -> Vec<&'a Rc<SimNode>> {
    cluster.nodes.iter().filter(|it| it.id() != leader.id()).collect()
}

/// Calls `replace` when the followers lag by `lag` records. Checks whether records are lost, and that the metrics agree.
fn check(lag: Offset, loses: bool, replace: impl AsyncFn(&Rc<Cluster>, &Rc<SimNode>) + Sync) {
    let value = vec![7; RECORD_BYTES];
    let batch = BatchBuilder::new(Codec::None, 0).record(1_767_225_600_000, None, Some(&value)).build();
    Seeds::new(2, 6).run(|seed| {
        run_with(seed, 1, &SMALL_FETCHES, async |cluster, _| {
            write(cluster, PLACE, 1, 1).await;
            let (exec, leader) =
                (&cluster.exec, cluster.nodes.iter().find(|it| leads(it)).expect("it has written"));
            let (followers, rate) =
                (others(cluster, leader), RECORD_BYTES as u64 * u64::from(RECORDS_PER_SECOND));
            followers.iter().for_each(|it| cluster.network.limit(it.host(), rate, SECOND / 1000));
            let (client, acknowledged) =
                (Client::new(exec, leader.connect().expect("it serves")), Cell::new(0));
            let send = async || {
                let response: ProduceResponse = client.call(PRODUCE, &request(PLACE, &batch, 1)).await?;
                let result = &response.responses[0].partition_responses[0];
                (result.error_code == 0).then(|| acknowledged.set(result.base_offset + 1))
            };
            while followers.iter().any(|it| acknowledged.get() - log_end(it) < lag) {
                send().await.expect("the leader serves");
            }
            let produce = async {
                while send().await.is_some() {
                    exec.sleep(SECOND / RECORDS_PER_SECOND).await;
                }
            };
            zip(replace(cluster, leader), produce).await;
            let successor = || followers.iter().find(|it| leads(it));
            health::wait_until(cluster, "another broker leads", async || successor().is_some()).await;
            // Nobody writes to the successor, so all its records come from the old leader.
            let (kept, acknowledged) = (log_end(successor().expect("it leads")), acknowledged.get());
            assert_eq!(kept < acknowledged, loses, "{kept} of {acknowledged} records are left");
            exec.sleep(5 * SECOND).await;
            assert_eq!(leader.total(|it| it.acknowledged_truncations_total.get()) > 0, loses);
            let is_late =
                cluster.nodes.iter().any(|node| node.total(|it| it.incomplete_handovers_total.get()) > 0);
            assert_eq!(is_late, loses);
        });
    });
}

async fn demote(leader: &SimNode, reason: DemotionReason) {
    let (shard, broker) = (leader.first_shard().expect("it serves"), NodeId(leader.id()));
    let (epoch, demotion) =
        (shard.broker_epoch().expect("it is registered"), Some(Demotion { reason, can_follow: false }));
    shard.command(Command::DemoteBroker { broker, epoch, demotion }).await;
}

#[test]
fn a_demotion_loses_nothing() {
    check(40, false, async |_, leader| demote(leader, DemotionReason::Stalls).await);
    check(10, false, async |_, leader| demote(leader, DemotionReason::Disk).await);
}

#[test]
fn a_demotion_that_cannot_wait_reports_its_loss() {
    check(120, true, async |_, leader| demote(leader, DemotionReason::Network).await);
}

#[test]
fn a_shutdown_loses_nothing() {
    check(40, false, async |_, leader| leader.end(ProcessEnd::Stop).await);
}

#[test]
fn maintenance_loses_nothing() {
    check(120, false, async |_, leader| {
        let edits = vec![(MAINTENANCE_KEY.to_owned(), ConfigEdit::Set("true".to_owned()))];
        let target = ConfigTarget::Broker(NodeId(leader.id()));
        leader.first_shard().expect("it serves").command(Command::EditConfigs { target, edits }).await;
    });
}

#[test]
fn a_reassignment_loses_nothing() {
    check(40, false, async |cluster, leader| {
        let replicas = others(cluster, leader).iter().map(|it| it.id()).collect();
        assert_eq!(reassign(&mut Router::new(cluster.clone()), PLACE, Some(replicas)).await, Some(0));
    });
}

#[test]
fn a_preferred_election_loses_nothing() {
    check(40, false, async |cluster, leader| {
        let replicas = others(cluster, leader).iter().map(|it| it.id()).chain([leader.id()]).collect();
        let mut router = Router::new(cluster.clone());
        assert_eq!(reassign(&mut router, PLACE, Some(replicas)).await, Some(0));
        elect(&mut router).await.expect("a broker answers");
    });
}

#[test]
fn many_elections_at_once_all_get_their_handover() {
    let value = vec![7; RECORD_BYTES];
    let batch = BatchBuilder::new(Codec::None, 0).record(1_767_225_600_000, None, Some(&value)).build();
    run_with(1, 120, &SMALL_FETCHES, async |cluster, _| {
        let count_led = |node: &&Rc<SimNode>| node.replicas().iter().filter(|it| it.leads.is_some()).count();
        let leader = cluster.nodes.iter().max_by_key(count_led).expect("there are nodes");
        let (exec, shard) = (&cluster.exec, leader.first_shard().expect("it serves"));
        let led = leader.replicas().into_iter().filter(|it| it.leads.is_some());
        let mut led = Vec::from_iter(led.map(|it| it.partition.partition).filter(|index| index.0 >= 3));
        led.truncate(30);
        let followers = others(cluster, leader);
        let replicas = Vec::from_iter(followers.iter().map(|it| it.id()).chain([leader.id()]).map(NodeId));
        let prefer_other = |&partition| Reassignment {
            topic: topic_name(LARGE).into(),
            partition,
            replicas: Some(replicas.clone()),
        };
        let moves = led.iter().map(prefer_other).collect();
        shard.command(Command::Reassign { moves, factor_may_change: false }).await;
        let rate = RECORD_BYTES as u64 * u64::from(RECORDS_PER_SECOND);
        followers.iter().for_each(|it| cluster.network.limit(it.host(), rate, SECOND / 1000));
        let client = Client::new(exec, leader.connect().expect("it serves"));
        for index in led.iter().chain(&led).chain(&led) {
            let request = request((LARGE, index.0), &batch, 1);
            let response: ProduceResponse = client.call(PRODUCE, &request).await.expect("it serves");
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        let elections = (0..).zip(&led).map(async |(nth, index)| {
            exec.sleep(SECOND / 1000 * nth).await;
            let partitions = Some(vec![(topic_name(LARGE).into(), *index)]);
            shard.command(Command::ElectLeaders { partitions, unclean: false }).await;
        });
        assert_eq!(join_all(elections).await.len(), 30);
        exec.sleep(5 * SECOND).await;
        assert!(!leads(leader));
        assert_eq!(leader.total(|it| it.acknowledged_truncations_total.get()), 0);
        assert!(cluster.nodes.iter().all(|node| node.total(|it| it.incomplete_handovers_total.get()) == 0));
    });
}

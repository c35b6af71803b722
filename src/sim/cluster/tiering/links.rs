//! Narrow links, and brokers that are cut off from the store.

use super::workload::Writer;
use super::{COLD, Plan, Site, run_site};
use crate::broker::SimNode;
use crate::client::{Call, Client, FETCH, LIST_OFFSETS};
use crate::cluster::caller::Log;
use crate::cluster::router::Router;
use crate::cluster::{ClusterLayout, FaultPlan, reassignments};
use crate::exec::Exec;
use crate::objects::Access;
use crate::workload::{SimPartition, fetch_request, offset_request, topic_name};
use ringlog_admin::settings::Resource;
use ringlog_base::ErrorCode;
use ringlog_conf::RemoteSettings;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::fetch_request::FetchPartition;
use ringlog_wire::generated::{FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse};
use std::rc::Rc;
use std::time::Duration;

const SINGLE: ClusterLayout =
    ClusterLayout { brokers: 1, coordinators: 0, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };
const TRIO: ClusterLayout = ClusterLayout { brokers: 3, ..SINGLE };
const PLACE: SimPartition = (0, 0);

pub(super) fn set_access(node: &SimNode, access: Access) {
    node.bucket.get().expect("the node has a store").set_access(access);
}

fn run(seed: u64, layout: ClusterLayout, scenario: impl AsyncFnOnce(Rc<Site>)) {
    run_site(
        &Exec::new(seed),
        Plan { layout, interval_ms: 1000, is_tight: seed.is_multiple_of(2) },
        scenario,
    );
}

/// Writes batches of about 60 KB to each partition of a topic whose uploads are stopped. Returns their bytes.
async fn write_backlog(site: &Rc<Site>, partitions: i32, batches: usize) -> u64 {
    // The watchers would read all objects again and again.
    site.exec.kill(site.tasks);
    site.create_topic(0, partitions, &[("remote.log.copy.disable", "true")]).await;
    let mut writer = Writer::start(site, None).await;
    writer.producer.padding = 20_000;
    for place in site.places().repeat(batches) {
        writer.write(place).await;
    }
    site.places().iter().map(|it| site.ledger(*it).sent_bytes as u64).sum()
}

async fn upload(site: &Site) {
    site.alter(Resource::Topic(topic_name(0)), &[("remote.log.copy.disable", "false"), COLD[0]]).await;
    let deadline = site.exec.now() + Duration::from_secs(300);
    for place in site.places() {
        let end = site.ledger(place).end_before(i64::MAX);
        while site.leader(place).is_none_or(|(_, it)| it.start < end) {
            assert!(site.exec.now() < deadline, "{place:?} stays on the disk");
            site.exec.sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn move_to_third_broker(site: &Site) {
    let mut router = Router::new(site.cluster.clone());
    let reassign = async |_: &mut _| {
        reassignments::reassign(&mut router, PLACE, Some(vec![3])).await.filter(|it| *it == 0)
    };
    site.caller().until("the move begins", reassign).await;
    site.until("the third broker leads", || site.leader(PLACE).is_some_and(|it| it.0.id() == 3)).await;
}

/// Checks that some work uses 0.8 of a bandwidth but no more than all of it, and wastes at most a fifth.
async fn check_speed(site: &Site, bytes: u64, bandwidth: u64, work: impl Future<Output = ()>) {
    let (began, before) = (site.exec.now(), site.bucket.carried_bytes());
    work.await;
    let share = bytes as f64 / bandwidth as f64 / site.exec.now().saturating_sub(began).as_secs_f64();
    let cost = (site.bucket.carried_bytes() - before) as f64 / bytes as f64;
    assert!((0.8..=1.0).contains(&share) && cost <= 1.2, "{share:.2} of the link, {cost:.2} bytes for each");
}

fn connect(site: &Site) -> Client {
    Client::new(&site.exec, site.cluster.nodes[0].connect().expect("it serves"))
}

/// Reads all partitions together, with a part of a block in each fetch.
async fn consume(site: &Site) {
    let (client, places) = (connect(site), site.places());
    let mut logs: Vec<_> = places.iter().map(|_| Log::default()).collect();
    let mut request = FetchRequest { max_wait_ms: 500, ..fetch_request(&site.exec, &topic_name(0), 0, 0) };
    while places.iter().zip(&logs).any(|(place, log)| log.end < site.ledger(*place).end_before(i64::MAX)) {
        let wanted = |(partition, log): (i32, &Log)| FetchPartition {
            partition,
            fetch_offset: log.end,
            partition_max_bytes: 100_000,
            ..Default::default()
        };
        request.topics[0].partitions = (0..).zip(&logs).map(wanted).collect();
        let answer: FetchResponse = client.call(FETCH, &request).await.expect("it answers");
        for data in answer.responses.iter().flat_map(|it| &it.partitions).filter(|it| it.error_code == 0) {
            logs[data.partition_index as usize].extend(data);
        }
    }
    places.iter().zip(&logs).for_each(|(place, log)| site.ledger(*place).check_whole(log));
}

#[test]
fn a_backlog_goes_up_and_comes_down_at_the_speed_of_the_link() {
    const BANDWIDTH: u64 = 200_000;
    Seeds::new(2, 10).run(|seed| {
        run(seed, SINGLE, async |site| {
            let bytes = write_backlog(&site, 32, 8).await;
            site.bucket.set_bandwidth(Some(BANDWIDTH));
            check_speed(&site, bytes, BANDWIDTH, upload(&site)).await;
            check_speed(&site, bytes, BANDWIDTH, consume(&site)).await;
        })
    });
}

#[test]
fn a_limited_upload_may_outlast_many_snapshots_of_another_broker() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, TRIO, async |site| {
            let bytes = write_backlog(&site, 1, 16).await;
            move_to_third_broker(&site).await;
            site.alter(Resource::Broker(None), &[(RemoteSettings::UPLOAD_RATE, "20000")]).await;
            check_speed(&site, bytes, 20_000, upload(&site)).await;
            site.until_swept().await;
            site.check_logs().await;
        })
    });
}

#[test]
fn a_search_by_time_takes_as_long_as_its_client_waits() {
    Seeds::new(2, 6).run(|seed| {
        run(seed, SINGLE, async |site| {
            let bytes = write_backlog(&site, 100, 3).await;
            upload(&site).await;
            site.bucket.set_bandwidth(Some(bytes / 50));
            let mut request = ListOffsetsRequest { timeout_ms: 2000, ..offset_request(PLACE, -1, 1) };
            request.topics[0].partitions = site
                .places()
                .iter()
                .map(|it| offset_request(*it, -1, 1).topics[0].partitions[0].clone())
                .collect();
            let (client, before) = (connect(&site), site.bucket.carried_bytes());
            let answer: ListOffsetsResponse = client.call(Call(2, 10), &request).await.expect("it answers");
            assert!(
                answer.topics[0]
                    .partitions
                    .iter()
                    .any(|it| it.error_code == ErrorCode::RequestTimedOut.code())
            );
            // This version has no time limit.
            client.send(LIST_OFFSETS, &request);
            site.exec.sleep(Duration::from_secs(1)).await;
            drop(client);
            site.exec.sleep(Duration::from_secs(50)).await;
            assert!(site.bucket.carried_bytes() - before < bytes / 2, "the searches go on without a client");
            let client = connect(&site);
            client.send(LIST_OFFSETS, &request);
            site.exec.sleep(Duration::from_secs(50)).await;
            let answer: ListOffsetsResponse = client.answer(LIST_OFFSETS).await.expect("it answers");
            assert!(
                answer.topics[0].partitions.iter().all(|it| (it.error_code, it.offset) == (0, 0)),
                "{answer:?}"
            );
        })
    });
}

#[test]
fn the_only_broker_with_full_access_saves_and_sweeps() {
    Seeds::new(3, 12).run(|seed| {
        run(seed, TRIO, async |site| {
            let nodes = &site.cluster.nodes;
            let ages_ms = || nodes.iter().map(|node| node.total(|it| it.remote_restorable_age_seconds.get()));
            site.create_topic(0, 1, COLD).await;
            move_to_third_broker(&site).await;
            let mut writer = Writer::start(&site, None).await;
            writer.write(PLACE).await;
            site.until_cold(PLACE).await;
            nodes.iter().for_each(|node| set_access(node, Access::Nothing));
            site.until("all brokers report an old backup", || ages_ms().all(|ms| ms > 10_000)).await;
            let access = [Access::Nothing, Access::Read, Access::Write][seed as usize % 3];
            nodes
                .iter()
                .for_each(|node| set_access(node, if node.id() == 3 { Access::Delete } else { access }));
            writer.write(PLACE).await;
            site.until_cold(PLACE).await;
            site.until("all brokers report a recent backup", || ages_ms().all(|ms| ms < 5000)).await;
            site.until_swept().await;
            site.check_logs().await;
        })
    });
}

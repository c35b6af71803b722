//! Consumers of a slow store. `fetch_check` judges each response too.

use super::workload::{Writer, delete_before};
use super::{COLD, Plan, Site, named, run_site};
use crate::client::{Call, Client, FETCH};
use crate::cluster::caller::{Caller, Log, To};
use crate::cluster::{ClusterLayout, FaultPlan};
use crate::exec::Exec;
use crate::fetch_check::next_offset;
use crate::workload::{SimPartition, fetch_request, topic_name};
use ringlog_admin::consumer::{Brokers, Consumer, ConsumerConf, Found};
use ringlog_admin::partitions::{self, FoundOffsets, Isolation};
use ringlog_admin::{Operation, Place, Refusal, quotas};
use ringlog_base::{SortedMap, join_all};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use std::time::Duration;

const STORED: SimPartition = (0, 0);
const LOCAL: SimPartition = (1, 0);
const PLACES: [SimPartition; 2] = [STORED, LOCAL];

fn run(seed: u64, scenario: impl AsyncFnOnce(&Site)) {
    let layout =
        ClusterLayout { brokers: 1, coordinators: 1, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };
    run_site(&Exec::new(seed), Plan { layout, interval_ms: 200, is_tight: true }, async |site| {
        site.create_topic(STORED.0, 1, COLD).await;
        site.create_topic(LOCAL.0, 1, &[]).await;
        let mut writer = Writer::start(&site, None).await;
        for place in PLACES {
            writer.write_some(&[place], 8).await;
        }
        site.until_cold(STORED).await;
        site.bucket.delay_reads(Duration::from_secs(2));
        scenario(&site).await;
    });
}

fn connect(site: &Site) -> Client {
    Client::new(&site.exec, site.leader(STORED).unwrap().0.connect().unwrap())
}

/// Sets a quota with which one reader needs about ten seconds for all records.
async fn throttle(site: &Site) {
    let bytes: usize = PLACES.iter().map(|place| site.ledger(*place).sent_bytes).sum();
    let (entity, rate) = ([("client-id".to_owned(), None)].into(), (bytes / 10) as f64);
    site.caller().run(&To::Any, &quotas::alter(&entity, &[("consumer_byte_rate", Some(rate))], false)).await;
}

#[test]
fn a_fetch_waits_for_the_store_as_long_as_its_client_allows() {
    for min_bytes in [0, 1] {
        run(0, async |site| {
            let request = fetch_request(&site.exec, &topic_name(STORED.0), 0, 0);
            let request = FetchRequest { min_bytes, max_wait_ms: 10_000, ..request };
            let response: FetchResponse = connect(site).call(FETCH, &request).await.unwrap();
            assert!(next_offset(&response.responses[0].partitions[0]).is_some());
        });
    }
}

/// Reads both partitions. The stored partition comes first, so no size limit excuses an empty answer outside of a session.
async fn read_both(site: &Site, call: Call, first_epoch: i32) {
    let (client, exec) = (connect(site), &site.exec);
    let (mut logs, mut session) = (PLACES.map(|_| Log::default()), (0, first_epoch));
    let ends = PLACES.map(|place| site.ledger(place).end_before(i64::MAX));
    while logs.iter().zip(ends).any(|(log, end)| log.end < end) {
        let mut request = fetch_request(exec, &topic_name(STORED.0), 0, logs[0].end);
        request.topics.extend(fetch_request(exec, &topic_name(LOCAL.0), 0, logs[1].end).topics);
        (request.session_id, request.session_epoch) = session;
        (request.min_bytes, request.isolation_level) = (exec.chance(50).into(), exec.chance(50).into());
        let response: FetchResponse = client.call(call, &request).await.unwrap();
        for topic in &response.responses {
            let (nth, data) = (usize::from(*topic.topic == topic_name(LOCAL.0)), &topic.partitions[0]);
            assert!(matches!(data.error_code, 0 | 6), "error {}", data.error_code);
            let is_empty = data.error_code == 0 && next_offset(data).is_none() && logs[nth].end < ends[nth];
            assert!(!is_empty || nth > 0 || session.0 != 0, "a download looks like a gap");
            logs[nth].extend(data);
        }
        assert_eq!(response.error_code, 0);
        session = (response.session_id, session.1 + i32::from(response.session_id != 0));
    }
    PLACES.iter().zip(&logs).for_each(|(place, log)| site.ledger(*place).check_whole(log));
}

#[test]
fn no_kind_of_fetch_skips_records_of_a_slow_store_or_under_a_quota() {
    Seeds::new(4, 40).run(|seed| {
        run(seed, async |site| {
            if seed % 2 == 1 {
                throttle(site).await;
            }
            let kinds = [(Call(1, 4), -1), (FETCH, -1), (FETCH, 0)];
            join_all(kinds.into_iter().map(|(call, epoch)| read_both(site, call, epoch))).await;
        });
    });
}

/// The only broker, as the commands see it.
struct Broker(Caller);

impl Brokers for Broker {
    type Error = Refusal;

    async fn find_leaders(&mut self, places: &[Place]) -> Result<SortedMap<i32, Vec<Place>>, Refusal> {
        Ok([(1, places.to_vec())].into())
    }

    async fn fetch(&mut self, mut requests: Vec<(i32, FetchRequest)>) -> Vec<Result<FetchResponse, Refusal>> {
        vec![Ok(self.0.run(&To::Any, &partitions::fetch(1, requests.remove(0).1)).await)]
    }

    async fn look_up(&mut self, operation: Operation<FoundOffsets>) -> Result<FoundOffsets, Refusal> {
        Ok(self.0.run(&To::Any, &operation).await)
    }

    fn may_repeat(&self, _: &Refusal) -> bool {
        false
    }

    async fn wait(&mut self, time: Duration) -> Result<(), Refusal> {
        self.0.cluster.exec.sleep(time).await;
        Ok(())
    }

    fn now(&self) -> Duration {
        self.0.cluster.exec.now()
    }
}

#[test]
fn the_consumer_of_the_commands_ends_only_where_the_records_do() {
    Seeds::new(2, 20).run(|seed| {
        run(seed, async |site| {
            throttle(site).await;
            delete_before(site, STORED, 1).await;
            site.bucket.go_away(Duration::from_secs(5));
            let mut consumer = Consumer::new(ConsumerConf {
                isolation: Isolation::ReadCommitted,
                follows: false,
                partition_bytes_max: 1,
                bytes_max: 1,
                failure_max: Duration::from_secs(30),
                stall_max: Duration::from_secs(30),
            });
            let (mut broker, mut log) = (Broker(site.caller()), Log::default());
            loop {
                match consumer.read(&mut broker, &named(STORED), log.end).await.unwrap() {
                    Found::Batches(bytes, _) => {
                        log.extend(&PartitionData { records: Some(bytes.into()), ..Default::default() })
                    }
                    Found::Deleted(start) => (log.start, log.end) = (start, start),
                    Found::End(_) => break site.ledger(STORED).check_whole(&log),
                }
            }
        });
    });
}

//! The clients of tiered topics. They note in the ledgers what they write and read.

use super::{Site, named};
use crate::client::{FETCH, LIST_OFFSETS};
use crate::cluster::caller::{Caller, Log};
use crate::cluster::router::Router;
use crate::cluster::writer::{Producer, commit, delete_records};
use crate::workload::{SimPartition, fetch_request, offset_request, topic_name};
use crate::world::wall_ms;
use bytes::Bytes;
use ringlog_admin::partitions::{EARLIEST, Isolation};
use ringlog_base::{ErrorCode, Offset};
use ringlog_wire::generated::{FetchResponse, ListOffsetsResponse};
use std::rc::Rc;

pub(in crate::cluster) const GROUP: &str = "readers";

pub(in crate::cluster) struct Writer {
    site: Rc<Site>,
    pub(super) caller: Caller,
    pub(super) producer: Producer,
    /// Whether the current transaction is going to be aborted; `None` without transactions.
    aborts: Option<bool>,
}

impl Writer {
    pub(in crate::cluster) async fn start(site: &Rc<Site>, transactional_id: Option<&'static str>) -> Self {
        let mut caller = site.caller();
        let producer = Producer::start(&mut caller, transactional_id).await;
        Writer { site: site.clone(), caller, producer, aborts: transactional_id.map(|_| true) }
    }

    /// Returns the batch and its offset.
    pub(in crate::cluster) async fn write(&mut self, place: SimPartition) -> (Bytes, Offset) {
        let batch = self.producer.batch(&self.caller, &named(place));
        self.site.ledger(place).sent_bytes += batch.len();
        let offset = self.producer.deliver(&mut self.caller, &named(place), &batch).await;
        let now_ms = wall_ms(&self.site.exec);
        self.site.ledger(place).acknowledge(offset, &batch, self.aborts == Some(true), now_ms);
        (batch, offset)
    }

    /// Writes batches to random partitions, in one transaction if the producer has them.
    pub(super) async fn write_some(&mut self, places: &[SimPartition], batches: u64) {
        let exec = self.site.exec.clone();
        for _ in 0..batches {
            self.write(places[exec.below(places.len() as u64) as usize]).await;
            exec.sleep(exec.micros(0, 250_000)).await;
        }
        if let Some(aborts) = self.aborts {
            self.producer.end_transaction(&mut self.caller, !aborts).await;
            self.aborts = Some(exec.chance(40));
        }
    }
}

pub(in crate::cluster) async fn produce(
    site: Rc<Site>,
    transactional_id: Option<&'static str>,
    places: &[SimPartition],
) {
    let mut writer = Writer::start(&site, transactional_id).await;
    while !site.cluster.ending.get() {
        writer.write_some(places, 1 + site.exec.below(6)).await;
    }
}

/// Keeps the group at the end of a partition, where the tier may not be yet.
pub(in crate::cluster) async fn follow_end(site: Rc<Site>, place: SimPartition) {
    let mut caller = site.caller();
    while !site.cluster.ending.get() {
        let end = site.ledger(place).end_before(i64::MAX);
        commit(&mut caller, GROUP, &named(place), end).await;
        site.ledger(place).commits.push((wall_ms(&site.exec), end));
        site.exec.sleep(site.exec.micros(0, 500_000)).await;
    }
}

pub(in crate::cluster) async fn delete_before(site: &Site, place: SimPartition, offset: Offset) {
    site.ledger(place).deleted = offset;
    delete_records(&mut site.caller(), &named(place), offset).await;
}

/// Deletes records now and then, sometimes also those that aren't uploaded.
pub(super) async fn trim(site: Rc<Site>, place: SimPartition) {
    while !site.cluster.ending.get() {
        let start = site.ledger(place).deleted;
        let all = site.ledger(place).end_before(i64::MAX) - start;
        let count = if site.exec.chance(15) { all } else { site.exec.below(all as u64 / 2 + 1) as i64 };
        delete_before(&site, place, start + count).await;
        site.exec.sleep(site.exec.micros(0, 4_000_000)).await;
    }
}

/// Reads stretches of random partitions from random offsets.
pub(in crate::cluster) async fn browse(site: Rc<Site>) {
    let mut router = Router::new(site.cluster.clone());
    while !site.cluster.ending.get() {
        let place = site.cluster.random_partitions(1)[0];
        if read_stretch(&site, &mut router, place).await.is_none() {
            router.forget_leader(place, true);
        }
        site.exec.sleep(site.exec.micros(0, 400_000)).await;
    }
}

/// All requests name one leader epoch, because a former leader would rightly find later offsets out of range.
async fn read_stretch(site: &Site, router: &mut Router, place: SimPartition) -> Option<()> {
    let (client, epoch) = (router.leader(place).await?, router.epoch(place));
    let answer: ListOffsetsResponse =
        client.call(LIST_OFFSETS, &offset_request(place, epoch, EARLIEST)).await?;
    let mut position = Some(&answer.topics[0].partitions[0]).filter(|it| it.error_code == 0)?.offset;
    assert!(site.ledger(place).may_start_at(position), "{place:?} starts at {position}");
    for step in 0..4 {
        let mut request = fetch_request(&site.exec, &topic_name(place.0), place.1, position);
        request.isolation_level = Isolation::ReadCommitted as i8;
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        let is_cold = site.leader(place).is_some_and(|(_, it)| position < it.start);
        let answer: FetchResponse = client.call(FETCH, &request).await?;
        let (data, mut work) = (answer.responses.first()?.partitions.first()?, site.work.borrow_mut());
        match data.error_code {
            1 => assert!(
                site.ledger(place).may_start_at(position + 1),
                "{place:?}: {position} is out of range"
            ),
            56 => work.failed_reads += u64::from(is_cold),
            // The errors say that the leader has changed, or isn't ready.
            0 | 3 | 5 | 6 | 7 | 9 | 74 | 75 | 78 => {}
            error => panic!("a fetch of {place:?} at {position} fails with error {error}"),
        }
        let mut log = Log { start: position, end: position, ..Log::default() };
        log.extend(Some(data).filter(|it| it.error_code == 0)?);
        site.ledger(place).check_part(&log);
        work.aborts += u64::from(log.records.values().any(|it| it.is_aborted));
        work.gaps += u64::from((log.records.len() as i64) < log.end - log.start);
        work.cold_reads += u64::from(is_cold && log.end > position);
        work.cold_aborts += u64::from(is_cold && log.records.values().any(|it| it.is_aborted));
        let rest = u64::try_from(data.last_stable_offset - log.end).unwrap_or(0);
        position = log.end + if step == 0 { site.exec.below(rest + 1) as i64 } else { 0 };
    }
    Some(())
}

/// Reads a partition from its earliest offset, and begins again if retention overtakes the reader.
pub(in crate::cluster) async fn read_whole(site: &Site, place: SimPartition) -> Log {
    let (mut caller, name) = (site.caller(), named(place));
    let (start, end) = caller.range(&name).await;
    let mut log = Log { start, end: start, ..Log::default() };
    let read = async |caller: &mut Caller| {
        while log.end < end {
            let from = log.end;
            let data = caller.try_fetch(&name, from, Isolation::ReadCommitted).await?;
            log.extend(&data);
            tracing::debug!(from, log.end, data.last_stable_offset, data.high_watermark, "a check reads");
            if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                let start = caller.range(&name).await.0;
                assert!(from < start, "{place:?}: {from} is out of range, but the log starts at {start}");
                log = Log { start, end: start, ..Log::default() };
            }
            (log.end > from).then_some(())?;
        }
        Some(())
    };
    caller.until(&format!("{place:?} can be read from {start} to {end}"), read).await;
    log
}

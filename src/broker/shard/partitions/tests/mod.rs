//! Followers and the coordinators' log, on logs in memory.

mod memory_logs;
mod rig;

use crate::coordinator_log::CoordinatorLogs;
use crate::copied_producers::CopiedProducers;
use crate::lags::Lags;
use crate::reader::Reader;
use crate::truncation::end_truncation;
use bytes::Bytes;
use futures_lite::future::{block_on, poll_once};
use rig::{KEY, ME, Nowhere, OTHER, Rig};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset};
use ringlog_peer::ReplicaData;
use ringlog_replica::FetchPosition;
use ringlog_shard_context::log_access::{Author, CoordinatorLog, LogPart, LogRecord};
use ringlog_shard_context::message::{ShardMessage, ToCoordinators};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::rc::Rc;

/// A batch of two records.
fn batch(base_offset: Offset, epoch: i32) -> Bytes {
    let batch = BatchBuilder::new(Codec::None, 0).record(0, None, Some(b"a")).record(0, None, Some(b"b"));
    batch.build_at(base_offset, LeaderEpoch(epoch))
}

fn response(records: Vec<Bytes>) -> ReplicaData {
    ReplicaData {
        partition: KEY,
        error: ErrorCode::None,
        high_watermark: 0,
        log_start: 0,
        diverging: None,
        records,
    }
}

fn records(count: usize) -> Vec<LogRecord> {
    vec![(Bytes::from("key"), Some(vec![7; 300].into())); count]
}

impl Rig {
    fn position(&self) -> Option<FetchPosition> {
        self.replicas.with(KEY, |it| it.replica().fetch_position()).unwrap()
    }

    fn copy(&self, fetched: FetchPosition, data: ReplicaData) {
        let producers = CopiedProducers::new(&self.replicas);
        self.replicas.node().with_outbox(|out| {
            crate::copy::copy(&self.replicas, &producers, OTHER, vec![(fetched, data)], out)
        });
    }

    fn base_offsets(&self) -> Vec<Offset> {
        self.logs.log(KEY).batches.iter().map(|(meta, _)| meta.base_offset).collect()
    }

    fn coordinator_log(&self) -> Rc<CoordinatorLogs> {
        Rc::new(CoordinatorLogs {
            replicas: self.replicas.clone(),
            reader: Reader::new(&self.replicas, Rc::<Nowhere>::default()),
        })
    }

    fn load(&self, epoch: i32, from: Option<Offset>) -> Option<LogPart> {
        block_on(poll_once(self.coordinator_log().read(KEY, LeaderEpoch(epoch), from)))
    }
}

#[test]
fn a_follower_reports_copied_batches_as_flushed_only_after_their_commit() {
    let rig = Rig::new();
    rig.assign(OTHER, 1);
    rig.copy(rig.position().unwrap(), response(vec![batch(0, 1), batch(2, 1)]));
    assert_eq!(rig.position().map(|it| (it.offset, it.flushed)), Some((4, 0)));
    rig.commit();
    assert_eq!(rig.position().map(|it| (it.offset, it.flushed)), Some((4, 4)));
    assert_eq!(rig.logs.log(KEY).batches[1].1, batch(2, 1));
}

#[test]
fn a_follower_appends_neither_a_damaged_batch_nor_an_outdated_response() {
    let rig = Rig::new();
    rig.assign(OTHER, 1);
    let (first, mut damaged) = (rig.position().unwrap(), batch(2, 1).to_vec());
    *damaged.last_mut().unwrap() ^= 1;
    rig.copy(first, response(vec![batch(0, 1), damaged.into(), batch(4, 1)]));
    rig.copy(first, response(vec![batch(2, 1)]));
    assert_eq!(rig.base_offsets(), [0]);
}

#[test]
fn a_follower_that_has_diverged_fetches_nothing_until_its_log_is_truncated() {
    let rig = Rig::new();
    rig.assign(OTHER, 1);
    rig.copy(rig.position().unwrap(), response(vec![batch(0, 1), batch(2, 1)]));
    rig.commit();
    rig.assign(OTHER, 2);
    rig.copy(
        rig.position().unwrap(),
        ReplicaData { diverging: Some((LeaderEpoch(1), 2)), ..response(Vec::new()) },
    );
    assert_eq!(rig.position(), None);
    end_truncation(&rig.replicas, KEY, rig.logs.end_truncation(KEY));
    rig.copy(rig.position().unwrap(), response(vec![batch(2, 2)]));
    assert_eq!((rig.base_offsets(), rig.position().unwrap().last_epoch), (vec![0, 2], LeaderEpoch(2)));
}

#[test]
fn a_coordinators_records_are_divided_into_batches_that_the_topic_allows() {
    let rig = Rig::new();
    rig.assign(ME, 0);
    assert_eq!(rig.coordinator_log().append(KEY, &records(5), Author::Coordinator), Ok(5));
    assert_eq!(rig.base_offsets(), [0, 2, 4]);
}

#[test]
fn a_coordinator_neither_hears_of_records_nor_loads_them_before_their_commit() {
    let rig = Rig::new();
    let is_told = || {
        rig.sent
            .take()
            .iter()
            .any(|it| matches!(it, ShardMessage::Coordinators(ToCoordinators::Committed(_))))
    };
    rig.assign(ME, 0);
    rig.coordinator_log().append(KEY, &records(1), Author::Coordinator).unwrap();
    assert!(!is_told() && matches!(rig.load(0, None), Some(LogPart::End(0))));
    rig.commit();
    let Some(LogPart::Batches(loaded)) = rig.load(0, None) else { panic!("the batch is committed") };
    assert_eq!(loaded, rig.logs.log(KEY).batches[0].1);
    assert!(matches!(rig.load(0, Some(1)), Some(LogPart::End(1))));
}

#[test]
fn a_coordinator_of_an_earlier_epoch_can_neither_load_nor_append() {
    let rig = Rig::new();
    rig.assign(ME, 0);
    rig.assign(OTHER, 2);
    assert!(matches!(rig.load(0, None), Some(LogPart::NotLeader)));
    assert_eq!(rig.coordinator_log().append_error(KEY), Some(ErrorCode::NotCoordinator));
    assert!(rig.coordinator_log().append(KEY, &records(1), Author::Coordinator).is_err());
    assert!(rig.base_offsets().is_empty());
}

#[test]
fn offsets_that_a_copied_log_lacks_are_no_lag() {
    let rig = Rig::new();
    rig.assign(OTHER, 0);
    rig.copy(
        rig.position().unwrap(),
        ReplicaData { high_watermark: 12, ..response(vec![batch(0, 0), batch(10, 0)]) },
    );
    rig.commit();
    rig.assign(ME, 1);
    let lags = Lags::new(&rig.replicas, Reader::new(&rig.replicas, Rc::<Nowhere>::default()));
    lags.position(KEY, 0).expect("the replica leads");
    rig.run_tasks();
    assert_eq!(lags.position(KEY, 0).unwrap().lag.unwrap().records, 4);
}

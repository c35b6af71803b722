//! Tests that a broker starts on a full disk and stops on a failing disk.

use super::admin::{create_with, delete_topic};
use super::broker::ProcessEnd;
use super::client::{DELETE_RECORDS, INIT_PRODUCER_ID, PRODUCE, init_request};
use super::disk::DiskFault;
use super::exec::Exec;
use super::producer::request;
use super::workload::{SimRun, topic_name};
use ringlog_base::ErrorCode;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_io::FileSystem;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::{
    DeleteRecordsRequest, DeleteRecordsResponse, InitProducerIdResponse, ProduceResponse,
};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The journal has room for this many entries with a small batch each.
const ENTRIES: usize = 64;

/// Runs a test with a broker that has acknowledged a record of this size, and has been idle for a moment.
fn after_record(bytes: usize, test: impl AsyncFnOnce(&SimRun) + 'static) {
    let (exec, mut layers) = (Exec::new(1), ConfigLayers::default());
    layers.set(
        "journal.bytes",
        &(ENTRIES * BLOCK_BYTES).to_string(),
        ValueSource::Flag("the run".to_owned()),
    );
    let run = SimRun::new(&exec, layers);
    run.clone().run_to_end(async move {
        run.node.start().await;
        create_with(&run, &topic_name(0), 1, &[]).await;
        run.exec.sleep(Duration::from_millis(100)).await;
        let batch =
            BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(&vec![7; bytes])).build();
        let response: Option<ProduceResponse> =
            run.client().await.call(PRODUCE, &request((0, 0), &batch, -1)).await;
        assert_eq!(response.unwrap().responses[0].partition_responses[0].error_code, 0);
        run.exec.sleep(Duration::from_millis(200)).await;
        test(&run).await;
    });
}

#[test]
fn a_broker_starts_and_deletes_a_topic_on_a_full_disk() {
    after_record(30 << 10, async |run| {
        run.node.end(ProcessEnd::Kill).await;
        run.node.disk().leave_free(Some(0));
        run.node.start().await;
        assert_eq!(run.node.replicas().iter().map(|replica| replica.end).collect::<Vec<_>>(), [1]);
        delete_topic(run, &topic_name(0)).await;
        assert!(run.node.logs().is_empty());
    });
}

/// The deletion counts only when a new checkpoint is durable, and only the reserve has space for that.
#[test]
fn records_can_be_deleted_on_a_full_disk() {
    for (has_reserve, expected) in [(true, ErrorCode::None), (false, ErrorCode::RequestTimedOut)] {
        after_record(30 << 10, async move |run| {
            let disk = run.node.disk();
            if !has_reserve {
                disk.remove(Path::new("./reserve")).await.unwrap();
            }
            // The engine gives back all space that it can spare, and another program takes it.
            let mut free = 512 << 10;
            while disk.space().await.unwrap().1 > 0 {
                disk.leave_free(Some(std::mem::take(&mut free)));
                run.exec.sleep(Duration::from_secs(10)).await;
            }
            let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 1 }];
            let topics = vec![DeleteRecordsTopic { name: topic_name(0).into(), partitions }];
            let request = DeleteRecordsRequest { topics, timeout_ms: 2000 };
            let answer: DeleteRecordsResponse =
                run.client().await.call(DELETE_RECORDS, &request).await.unwrap();
            assert_eq!(answer.topics[0].partitions[0].error_code, expected.code());
        });
    }
}

#[test]
fn a_stop_is_not_clean_after_a_failed_write() {
    // Each run makes a different single operation fail.
    let failed_stops = Rc::new(std::cell::Cell::new(0));
    for operations in 0..16 {
        let failed_stops = failed_stops.clone();
        after_record(100, async move |run| {
            run.node.disk().inject_fault(operations, DiskFault::FailsOnce);
            let closing = run.node.shards();
            let clean =
                ringlog_base::join_all(closing.iter().map(|shard| shard.close(Duration::from_secs(1)))).await;
            let has_failed = !run.node.disk().has_fault();
            assert_eq!(clean.contains(&false), has_failed, "operation {operations}");
            failed_stops.set(failed_stops.get() + u32::from(has_failed));
        });
    }
    assert!(failed_stops.get() > 8);
}

#[test]
fn a_broker_whose_disk_has_failed_lets_producers_ask_again_for_an_id() {
    after_record(100, async |run| {
        let request = init_request(None, 0);
        let ask = async || {
            let answer: Option<InitProducerIdResponse> =
                run.client().await.call(INIT_PRODUCER_ID, &request).await;
            answer.unwrap().error_code
        };
        run.node.disk().inject_fault(0, DiskFault::Fails);
        assert_eq!(ask().await, ErrorCode::CoordinatorLoadInProgress.code());
        run.node.end_now(ProcessEnd::Kill);
        run.node.start().await;
        assert_eq!(ask().await, 0);
    });
}

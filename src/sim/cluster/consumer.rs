//! A consumer of a cluster. It reads from the current leader, and sometimes asks for the end of the log.

use super::Cluster;
use super::router::Router;
use crate::client::{Client, FETCH, LIST_OFFSETS};
use crate::workload::{SimPartition, fetch_request, offset_request, topic_name};
use ringlog_base::Offset;
use ringlog_wire::generated::fetch_response::{FetchResponse, PartitionData};
use ringlog_wire::generated::list_offsets_response::ListOffsetsResponse;
use std::rc::Rc;

/// Whether a consumer retries after this error: unknown topic, no leader, another leader, timeout, failed disk, another
/// leader epoch, or an end offset that a new leader doesn't know yet.
fn is_retriable(error: i16) -> bool {
    matches!(error, 3 | 5 | 6 | 7 | 9 | 56 | 74 | 75 | 78)
}

/// Reads a partition from the beginning and follows it.
pub(super) async fn read(cluster: Rc<Cluster>, place: SimPartition) {
    let mut router = Router::new(cluster.clone());
    let (mut position, mut end) = (0, 0);
    while !cluster.ending.get() {
        let Some(client) = router.leader(place).await else {
            cluster.pause().await;
            continue;
        };
        let succeeded = if cluster.exec.chance(10) {
            check_end_offset(&client, place, router.epoch(place), &mut end).await
        } else {
            advance(&cluster, &client, place, router.epoch(place), &mut position).await
        };
        if succeeded.is_none() {
            router.forget_leader(place, true);
            cluster.pause().await;
        }
    }
}

/// Reads a whole partition from one node. Returns `None` if the node can't serve it now.
pub(super) async fn read_all(
    cluster: &Rc<Cluster>,
    client: &Client,
    place: SimPartition,
    epoch: i32,
) -> Option<Offset> {
    let mut position = 0;
    loop {
        let data = advance(cluster, client, place, epoch, &mut position).await?;
        if position >= data.high_watermark {
            return Some(position);
        }
    }
}

/// Fetches once and checks the result.
async fn advance(
    cluster: &Rc<Cluster>,
    client: &Client,
    place: SimPartition,
    epoch: i32,
    position: &mut Offset,
) -> Option<PartitionData> {
    let mut request = fetch_request(&cluster.exec, &topic_name(place.0), place.1, *position);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    let answer: FetchResponse = client.call(FETCH, &request).await?;
    let data = answer.responses.into_iter().next()?.partitions.into_iter().next()?;
    if is_retriable(data.error_code) {
        return None;
    }
    assert_eq!(
        data.error_code, 0,
        "fetch of {place:?} at {position}: nothing that was read goes out of range"
    );
    let mut histories = cluster.histories.borrow_mut();
    *position =
        histories.get_mut(&place).expect("every partition has a history").check_fetch(*position, &data);
    Some(data)
}

/// Checks that the end of the log never goes back. The request contains the latest known leader epoch, so no earlier
/// leader can answer.
async fn check_end_offset(
    client: &Client,
    place: SimPartition,
    epoch: i32,
    end: &mut Offset,
) -> Option<PartitionData> {
    let least = *end;
    let request = offset_request(place, epoch, -1);
    let answer: ListOffsetsResponse = client.call(LIST_OFFSETS, &request).await?;
    let found = &answer.topics[0].partitions[0];
    if is_retriable(found.error_code) {
        return None;
    }
    assert_eq!(found.error_code, 0, "the end of {place:?}");
    assert!(found.offset >= least, "{place:?} ended at {least}, now at {}", found.offset);
    *end = found.offset;
    Some(PartitionData::default())
}

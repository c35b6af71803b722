//! WriteTxnMarkers (key 27), versions 1 and 2: writes transaction markers to partitions, as `kafka-transactions abort`
//! requests. Ringlog's own coordinators send their markers over the peer protocol instead. Kafka's behaviour is
//! described in `docs/internals/kafka-behaviour.md`, rows 68, 69, 77. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan};
use crate::{resolve_led_by_name, steps};
use ringlog_base::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId};
use ringlog_replica::call::{MarkOp, PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::batch::EndMarker;
use ringlog_wire::generated::write_txn_markers_request::WritableTxnMarker;
use ringlog_wire::generated::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use ringlog_wire::generated::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use ringlog_wire::{DecodeError, Reader};

pub(crate) const API: Api = Api { key: 27, name: "WriteTxnMarkers", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: WriteTxnMarkersRequest) -> Plan {
    let access = match context.may_use_cluster(AclOperation::Alter) {
        true => Ok(()),
        false => context.authorize_cluster(AclOperation::ClusterAction),
    };
    let mut calls = Vec::new();
    let markers = request.markers.iter().map(|marker| add_marker_calls(context, access, marker, &mut calls));
    let markers: Vec<WritableTxnMarkerResult> = markers.collect();
    Plan::Partitions(
        calls,
        Box::new(move |context, replies| {
            let mut response = WriteTxnMarkersResponse { markers };
            let topics = response.markers.iter_mut().flat_map(|marker| &mut marker.topics);
            let asked = topics
                .flat_map(|topic| &mut topic.partitions)
                .filter(|partition| partition.error_code == ErrorCode::None.code());
            for (partition, reply) in asked.zip(replies) {
                partition.error_code = outcome(&reply).code();
            }
            context.respond(&response)
        }),
    )
}

/// Adds the calls that write one marker. The result has an error for each partition that this broker doesn't lead, or
/// for every partition if `access` is denied.
fn add_marker_calls(
    context: &Context<'_>,
    access: Result<(), ErrorCode>,
    marker: &WritableTxnMarker,
    calls: &mut Vec<PartitionCall>,
) -> WritableTxnMarkerResult {
    let op = MarkOp {
        producer_id: ProducerId(marker.producer_id),
        producer_epoch: ProducerEpoch(marker.producer_epoch),
        marker: EndMarker {
            committed: marker.transaction_result,
            coordinator_epoch: marker.coordinator_epoch,
        },
        raised: marker.transaction_version >= 2,
    };
    let mut topics = Vec::with_capacity(marker.topics.len());
    for topic in &marker.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in &topic.partition_indexes {
            let found =
                access.and_then(|()| resolve_led_by_name(context, &topic.name, PartitionIndex(*index)));
            let error = found.err().unwrap_or_default();
            calls.extend(found.map(|partition| PartitionCall { partition, op: PartitionOp::Mark(op) }));
            let (partition_index, error_code) = (*index, error.code());
            partitions.push(WritableTxnMarkerPartitionResult { partition_index, error_code });
        }
        topics.push(WritableTxnMarkerTopicResult { name: topic.name.clone(), partitions });
    }
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics }
}

/// Maps the errors of a group coordinator that is loading or has moved to NOT_LEADER_OR_FOLLOWER (6), which makes the
/// sender of the marker retry.
fn outcome(reply: &PartitionReply) -> ErrorCode {
    match reply {
        PartitionReply::Produced(produced) => match produced.error {
            ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator => {
                ErrorCode::NotLeaderOrFollower
            }
            error => error,
        },
        _ => ErrorCode::UnknownServerError,
    }
}

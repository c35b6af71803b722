//! AddOffsetsToTxn (key 25), versions 0 to 4: announces that a transaction will commit offsets of a group. This adds
//! the group's partition of `__consumer_offsets` to the transaction.
//!
//! Deviation from Apache Kafka: if `__consumer_offsets` doesn't exist it is created, where Apache Kafka returns error
//! 15 and clients retry.

use super::{Api, Context, Plan, call_coordinator, error_for_version, reply_error};
use crate::group::{create_topic, group_partition};
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{ProducerIdentity, Protocol, TxnOp, TxnReply};
use ringlog_wire::generated::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 25, name: "AddOffsetsToTxn", min: 0, served_min: 0, max: 4, plan };

/// First version whose clients know error 90 (PRODUCER_FENCED).
const FENCED_FROM: i16 = 2;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AddOffsetsToTxnRequest::decode(body, context.header.version)?;
    let access = context
        .authorize_transactional_id(AclOperation::Write, &request.transactional_id)
        .and_then(|()| context.authorize_group(AclOperation::Read, &request.group_id));
    if let Err(error) = access {
        return Ok(answer(context, error));
    }
    if context.cluster.topic(OFFSETS_TOPIC).is_none() {
        let create = vec![create_topic(context, OFFSETS_TOPIC)];
        return Ok(Plan::Cluster(create, Box::new(move |context, _| add(context, request))));
    }
    Ok(add(context, request))
}

fn add(context: &Context<'_>, request: AddOffsetsToTxnRequest) -> Plan {
    let Ok(home) = group_partition(context, &request.group_id) else {
        return answer(context, ErrorCode::CoordinatorNotAvailable);
    };
    let producer = ProducerIdentity {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let op = TxnOp::Add {
        transactional_id: request.transactional_id.clone(),
        producer,
        partitions: vec![(Str::from_static(OFFSETS_TOPIC), home.partition.0)],
        protocol: Protocol::V1,
        wait_for_previous: false,
    };
    call_coordinator(context, &request.transactional_id, op, |context, reply| {
        let error = match reply {
            TxnReply::Partitions(_) => ErrorCode::None,
            other => reply_error(&other),
        };
        answer(context, error_for_version(FENCED_FROM, context.header.version, error))
    })
}

fn answer(context: &Context<'_>, error: ErrorCode) -> Plan {
    context.respond(&AddOffsetsToTxnResponse { error_code: error.code(), ..Default::default() })
}

//! EndTxn (key 26), versions 0 to 5: commits or aborts a transaction. From version 5 on this also raises the producer
//! epoch, and the response has the producer ID and epoch for the next transaction (KIP-890). Kafka's behaviour is
//! described in `docs/internals/kafka-behaviour.md`, rows 63, 64, 76. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinator, error_for_version, reply_error, with_new_producer_id};
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId};
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{ProducerIdentity, Protocol, TxnOp, TxnReply};
use ringlog_wire::generated::{EndTxnRequest, EndTxnResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 26, name: "EndTxn", min: 0, served_min: 0, max: 5, plan };

/// First version whose clients know error 90 (PRODUCER_FENCED).
const FENCED_FROM: i16 = 2;
/// First version in which the producer epoch rises with every transaction.
const RISING_FROM: i16 = 5;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = EndTxnRequest::decode(body, version)?;
    if let Err(error) = context.authorize_transactional_id(AclOperation::Write, &request.transactional_id) {
        return Ok(answer(context, Err(error)));
    }
    let used_up = version >= RISING_FROM && request.producer_epoch >= i16::MAX - 1;
    if used_up {
        return Ok(with_new_producer_id(context, |context, fresh| end(context, request, fresh)));
    }
    Ok(end(context, request, None))
}

fn end(context: &Context<'_>, request: EndTxnRequest, fresh: Option<ProducerId>) -> Plan {
    let version = context.header.version;
    let op = TxnOp::End {
        transactional_id: request.transactional_id.clone(),
        producer: ProducerIdentity {
            id: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
        },
        commit: request.committed,
        protocol: if version >= RISING_FROM { Protocol::V2 } else { Protocol::V1 },
        fresh,
    };
    call_coordinator(context, &request.transactional_id, op, move |context, reply| {
        let result = match reply {
            TxnReply::Producer(producer) => Ok(producer),
            other => Err(error_for_version(FENCED_FROM, version, reply_error(&other))),
        };
        answer(context, result)
    })
}

fn answer(context: &Context<'_>, result: Result<ProducerIdentity, ErrorCode>) -> Plan {
    let producer = result.ok().filter(|_| context.header.version >= RISING_FROM);
    context.respond(&EndTxnResponse {
        error_code: result.err().unwrap_or_default().code(),
        producer_id: producer.map_or(-1, |producer| producer.id.0),
        producer_epoch: producer.map_or(-1, |producer| producer.epoch.0),
        ..Default::default()
    })
}

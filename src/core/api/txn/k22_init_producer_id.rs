//! InitProducerId (key 22), versions 0 to 5: gives an idempotent producer an ID. A transactional producer gets the ID
//! that belongs to its transactional ID, and a new epoch that fences its predecessors. Kafka's behaviour is described
//! in `docs/internals/kafka-behaviour.md`, rows 57 and 60 to 62. Version 6 (two-phase commit, KIP-939) isn't stable in
//! Apache Kafka. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinator, error_for_version, reply_error, with_new_producer_id};
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId};
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{ProducerIdentity, TxnOp, TxnReply};
use ringlog_wire::generated::{InitProducerIdRequest, InitProducerIdResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 22, name: "InitProducerId", min: 0, served_min: 0, max: 5, plan };

/// First version whose clients know error 90 (PRODUCER_FENCED).
const FENCED_FROM: i16 = 4;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = InitProducerIdRequest::decode(body, context.header.version)?;
    if let Err(error) = authorize(context, request.transactional_id.as_deref()) {
        return Ok(refuse(context, error));
    }
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        return Ok(refuse(context, ErrorCode::InvalidRequest));
    }
    let timeout_max_ms = context.conf.transactions.timeout_max_ms;
    match request.transactional_id.as_deref() {
        Some("") => return Ok(refuse(context, ErrorCode::InvalidRequest)),
        Some(_) if !(1..=timeout_max_ms).contains(&request.transaction_timeout_ms) => {
            return Ok(refuse(context, ErrorCode::InvalidTransactionTimeout));
        }
        _ => {}
    }
    Ok(with_new_producer_id(context, |context, fresh| match (fresh, &request.transactional_id) {
        (None, _) => refuse(context, ErrorCode::CoordinatorLoadInProgress),
        (Some(id), None) => grant(context, ProducerIdentity { id, epoch: ProducerEpoch(0) }),
        (Some(fresh), Some(_)) => init(context, request, fresh),
    }))
}

/// Checks that the client may write with this transactional ID. Without a transactional ID, permission to write to any
/// topic is enough (KIP-679).
fn authorize(context: &Context<'_>, transactional_id: Option<&str>) -> Result<(), ErrorCode> {
    match transactional_id {
        Some(id) => context.authorize_transactional_id(AclOperation::Write, id),
        None if context.may_use_cluster(AclOperation::IdempotentWrite) => Ok(()),
        None if context.allows_any_topic(AclOperation::Write) => Ok(()),
        None => Err(ErrorCode::ClusterAuthorizationFailed),
    }
}

fn init(context: &Context<'_>, request: InitProducerIdRequest, fresh: ProducerId) -> Plan {
    let transactional_id = request.transactional_id.unwrap_or_default();
    let said = ProducerIdentity {
        id: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let op = TxnOp::Init {
        transactional_id: transactional_id.clone(),
        timeout_ms: request.transaction_timeout_ms,
        expected: (request.producer_id != -1).then_some(said),
        fresh,
        user: context.memory_holder(),
    };
    call_coordinator(context, &transactional_id, op, |context, reply| match reply {
        TxnReply::Producer(identity) => grant(context, identity),
        other => refuse(context, error_for_version(FENCED_FROM, context.header.version, reply_error(&other))),
    })
}

fn grant(context: &Context<'_>, ProducerIdentity { id, epoch }: ProducerIdentity) -> Plan {
    let (producer_id, producer_epoch) = (id.0, epoch.0);
    context.respond(&InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() })
}

fn refuse(context: &Context<'_>, error: ErrorCode) -> Plan {
    let (error_code, producer_id, producer_epoch) = (error.code(), -1, -1);
    context.respond(&InitProducerIdResponse { error_code, producer_id, producer_epoch, ..Default::default() })
}

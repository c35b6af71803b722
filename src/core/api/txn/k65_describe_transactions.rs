//! DescribeTransactions (key 65), version 0: returns the state of the transactions of some transactional IDs (KIP-664).
//!
//! Deviation from Apache Kafka: transactions that don't fit into the response are error 14, so that clients ask for them again.

use super::{Api, Context, Plan, local_txn_partition, reply_error};
use crate::steps::{self, WhenFull};
use ringlog_base::ErrorCode;
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{TxnCall, TxnOp, TxnReply};
use ringlog_wire::generated::describe_transactions_response::TransactionState;
use ringlog_wire::generated::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 65, name: "DescribeTransactions", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    let request = DescribeTransactionsRequest::decode(body, context.header.version)?;
    Ok(steps::gather(
        context,
        request.transactional_ids,
        WhenFull::LeaveOut,
        |context, id| {
            context.authorize_transactional_id(AclOperation::Describe, id)?;
            if id.is_empty() {
                return Err(ErrorCode::InvalidRequest);
            }
            let op = TxnOp::Describe { transactional_id: id.clone() };
            Ok(TxnCall { partition: local_txn_partition(context, id)?, op })
        },
        |context, id, reply, entries| match reply {
            TxnReply::Described(mut state) => {
                let hidden = state.topics.extract_if(.., |topic| !context.may_see_topic(&topic.topic));
                hidden.for_each(|topic| entries.withhold(&topic));
                entries.push(&state);
            }
            other => entries.push(&refused(id.clone(), reply_error(&other))),
        },
        |_, _| DescribeTransactionsResponse::default(),
    ))
}

fn refused(transactional_id: ringlog_wire::Str, error: ErrorCode) -> TransactionState {
    TransactionState { error_code: error.code(), transactional_id, ..Default::default() }
}

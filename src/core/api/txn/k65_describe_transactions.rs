//! DescribeTransactions (key 65), version 0: returns the state of the transactions of some transactional IDs (KIP-664).
//! There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, call_coordinators, reply_error};
use ringlog_base::ErrorCode;
use ringlog_security::acl::AclOperation;
use ringlog_txn::call::{TxnOp, TxnReply};
use ringlog_wire::generated::describe_transactions_response::TransactionState;
use ringlog_wire::generated::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 65, name: "DescribeTransactions", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = DescribeTransactionsRequest::decode(&mut body, context.header.version)?;
    let ids = request.transactional_ids;
    let asked = ids.clone();
    let question = |id: ringlog_wire::Str| (id.clone(), TxnOp::Describe { transactional_id: id });
    let ops = ids.into_iter().map(question).collect();
    let check = |id: &str| {
        context.authorize_transactional_id(AclOperation::Describe, id)?;
        if id.is_empty() { Err(ErrorCode::InvalidRequest) } else { Ok(()) }
    };
    Ok(call_coordinators(context, ops, check, move |context, replies| {
        let states = asked.into_iter().zip(replies).map(|(transactional_id, reply)| match reply {
            TxnReply::Described(mut state) => {
                state.topics.retain(|topic| context.may_see_topic(&topic.topic));
                state
            }
            other => refused(transactional_id, reply_error(&other)),
        });
        let transaction_states = states.collect();
        context.respond(&DescribeTransactionsResponse { transaction_states, ..Default::default() })
    }))
}

fn refused(transactional_id: ringlog_wire::Str, error: ErrorCode) -> TransactionState {
    TransactionState { error_code: error.code(), transactional_id, ..Default::default() }
}

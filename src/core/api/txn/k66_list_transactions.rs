//! ListTransactions (key 66), versions 0 to 2: lists the transactional IDs that this broker coordinates, filtered by
//! state, producer, age and pattern. While a coordinator loads its log the response is error 14, because clients would
//! take an incomplete list for a complete one.
//!
//! Deviation: a pattern sees the bytes of an ID, so `.` matches only a part of a character that isn't ASCII.

use super::{Api, Context, Plan, reply_error};
use crate::steps::{self, WhenFull};
use ringlog_base::{ErrorCode, Order, PartitionIndex, TopicPartition};
use ringlog_group::pattern::{PatternError, PatternMatch};
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_txn::TRANSACTIONS_TOPIC;
use ringlog_txn::call::{Filter, STATE_NAMES, TxnCall, TxnOp, TxnReply};
use ringlog_wire::generated::{ListTransactionsRequest, ListTransactionsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 66, name: "ListTransactions", min: 0, served_min: 0, max: 2, plan };

/// The size limit of a compiled transactional ID pattern, in bytes. Matching time grows with this size and with the
/// length of the ID, which may be 32 KiB.
const PATTERN_BYTES_MAX: usize = 64 * 1024;

/// The memory to reserve for the coordinators' replies if the request has an ID pattern, until their real size is
/// known.
const EXPECTED_REPLY_BYTES: usize = 4 << 20;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let mut request = ListTransactionsRequest::decode(body, context.header.version)?;
    let known = |name: &Str| STATE_NAMES.contains(&name.as_str());
    let (mut states, unknown): (Vec<Str>, Vec<Str>) = request.state_filters.into_iter().partition(known);
    // Sort and deduplicate the filters, because each coordinator copies them and searches them for every transaction.
    states.order();
    states.dedup();
    #[expect(clippy::disallowed_methods, reason = "a request may name very many producers")]
    request.producer_id_filters.sort_unstable();
    // If all states in the filter are unknown, nothing matches.
    let nothing = states.is_empty() && !unknown.is_empty();
    let filter =
        Filter { states, producer_ids: request.producer_id_filters, duration_ms: request.duration_filter };
    let pattern = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let topic = context.cluster.topic(TRANSACTIONS_TOPIC).filter(|_| !nothing);
    let partitions = topic.into_iter().flat_map(|topic| {
        let id = topic.id;
        (0i32..)
            .take(topic.partitions.len())
            .map(move |index| TopicPartition { topic: id, partition: PartitionIndex(index) })
    });
    // Other brokers list the transactions of the partitions that they lead.
    let partitions = partitions.filter(|partition| context.leads(*partition)).collect();
    Ok(match pattern {
        None => list(context, partitions, filter, unknown),
        // One job matches all IDs against the pattern, so memory is needed to hold all replies at once.
        Some(pattern) => Plan::Pause {
            needs_memory: true,
            then: Box::new(move |context, ()| list_matching(context, partitions, &filter, unknown, pattern)),
        },
    })
}

fn may_see(context: &Context<'_>, id: &str) -> bool {
    context.would_allow(AclOperation::Describe, ResourceType::TransactionalId, id)
}

fn list(context: &Context<'_>, partitions: Vec<TopicPartition>, filter: Filter, unknown: Vec<Str>) -> Plan {
    steps::gather(
        context,
        partitions,
        WhenFull::Continue,
        move |_, partition| Ok(TxnCall { partition: *partition, op: TxnOp::List(filter.clone()) }),
        |context, _, reply, entries| match reply {
            TxnReply::Listed(listed) => {
                let seen = listed.iter().filter(|state| may_see(context, &state.transactional_id));
                seen.for_each(|state| entries.push(state));
            }
            // The partition has moved to another broker, which lists its transactions.
            TxnReply::Failed(ErrorCode::NotCoordinator) => {}
            other => entries.fail(reply_error(&other)),
        },
        |_, error| ListTransactionsResponse {
            error_code: error.code(),
            unknown_state_filters: unknown,
            ..Default::default()
        },
    )
}

fn list_matching(
    context: &Context<'_>,
    partitions: Vec<TopicPartition>,
    filter: &Filter,
    unknown: Vec<Str>,
    pattern: Str,
) -> Plan {
    context.room.held.set(Some(EXPECTED_REPLY_BYTES));
    let call = |partition| TxnCall { partition, op: TxnOp::List(filter.clone()) };
    Plan::Txns(
        partitions.into_iter().map(call).collect(),
        Box::new(|context, replies| {
            let mut response =
                ListTransactionsResponse { unknown_state_filters: unknown, ..Default::default() };
            for reply in replies {
                match reply {
                    TxnReply::Listed(listed) => response.transaction_states.extend(listed),
                    // The partition has moved to another broker, which lists its transactions.
                    TxnReply::Failed(ErrorCode::NotCoordinator) => {}
                    other => response.error_code = reply_error(&other).code(),
                }
            }
            let states = &mut response.transaction_states;
            states.retain(|state| response.error_code == 0 && may_see(context, &state.transactional_id));
            states.shrink_to_fit();
            context.room.held.set(Some(size_of_val(states.as_slice())));
            match response.error_code {
                0 => filter_by_pattern(pattern, response),
                _ => context.respond(&response),
            }
        }),
    )
}

/// Responds with the transactions whose IDs match.
fn filter_by_pattern(pattern: Str, mut response: ListTransactionsResponse) -> Plan {
    let ids = response.transaction_states.iter().map(|state| state.transactional_id.clone()).collect();
    Plan::compute(PatternMatch::new(pattern, PATTERN_BYTES_MAX, ids), move |context, job| {
        let results = job.into_results().unwrap_or_else(|error| {
            response.error_code = match error {
                PatternError::Invalid => ErrorCode::InvalidRegularExpression.code(),
                PatternError::Unfinished => ErrorCode::RequestTimedOut.code(),
            };
            Vec::new()
        });
        let mut results = results.into_iter();
        response.transaction_states.retain(|_| results.next() == Some(true));
        context.respond(&response)
    })
}

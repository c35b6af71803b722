//! Lists the open transactions, and aborts one.

use super::calls::{Cluster, Problem, check, no_answer};
use super::changes::{is_preview, number, report, text};
use super::groups::{TRANSACTION, ask_until_ready, brokers, coordinator};
use ringlog_base::plural;
use ringlog_wire::generated::describe_transactions_response::TransactionState;
use ringlog_wire::generated::{DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// The states of a transaction that holds back consumers. Only the first one can be aborted.
const OPEN: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// Maximum number of transactions that one broker describes.
const DESCRIBED_MAX: usize = 500;

/// If a broker has more open transactions than it describes, those that are older than this are listed.
const OLD_MS: i64 = 5000;

#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let open = ListTransactionsRequest { state_filters: OPEN.map(Into::into).into(), ..Default::default() };
    let requests: Vec<_> = brokers(cluster)?.into_iter().map(|broker| (broker, open.clone())).collect();
    let (mut describing, mut count, mut problem) = (Vec::new(), 0, None);
    for ((broker, _), response) in requests.iter().zip(cluster.ask_brokers(&requests)?) {
        let response = response.ok_or_else(|| no_answer(Some(*broker)));
        let listed = response.and_then(|it| check(it.error_code, None).map(|()| it.transaction_states));
        let Ok(mut listed) = listed.map_err(|error| problem = Some(error.into_text())) else { continue };
        count += listed.len();
        if listed.len() > DESCRIBED_MAX {
            let old = ListTransactionsRequest { duration_filter: OLD_MS, ..open.clone() };
            listed = cluster.ask_broker(Some(*broker), &old)?.transaction_states;
        }
        if !listed.is_empty() {
            let transactional_ids =
                listed.into_iter().take(DESCRIBED_MAX).map(|it| it.transactional_id).collect();
            describing.push((*broker, DescribeTransactionsRequest { transactional_ids }));
        }
    }
    let responses = cluster.ask_brokers(&describing)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = i64::try_from(now.as_millis()).unwrap_or(0);
    let mut transactions = Vec::new();
    for ((broker, _), response) in describing.iter().zip(&responses) {
        let states = response.iter().flat_map(|response| &response.transaction_states);
        transactions.extend(states.filter(|it| OPEN.contains(&&*it.transaction_state)).map(|it| {
            json!({
                "id": &*it.transactional_id, "state": &*it.transaction_state, "producer_id": it.producer_id,
                "open_ms": now_ms.saturating_sub(it.transaction_start_time_ms).max(0),
                "timeout_ms": it.transaction_timeout_ms, "coordinator": broker.0, "partitions": partitions(it),
            })
        }));
    }
    Ok(json!({ "transactions": transactions, "open": count, "problem": problem }))
}

/// The names of a transaction's partitions, such as `orders-3`.
fn partitions(transaction: &TransactionState) -> Vec<String> {
    let topics = transaction.topics.iter();
    topics
        .flat_map(|it| it.partitions.iter().map(move |partition| format!("{}-{partition}", it.topic)))
        .collect()
}

/// Aborts a transaction as a new producer with the same transactional ID would (KIP-98). A preview takes `{"id"}`, and
/// returns when the transaction began. The real change also takes this `"started"`, so that it spares a producer that
/// has finished the previewed transaction meanwhile.
pub(crate) fn abort(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let id = text(body, "id")?;
    let broker = Some(coordinator(cluster, TRANSACTION, id)?);
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
    let state = ask_until_ready(|| {
        let state = cluster.ask_broker(broker, &request)?.transaction_states.pop();
        state.map(|state| (state.error_code, state)).ok_or_else(|| no_answer(broker))
    })?;
    let started = state.transaction_start_time_ms;
    if &*state.transaction_state != OPEN[0] || !is_preview && number(body, "started")? != Some(started) {
        return Err(Problem::Request(format!("This transaction of {id} isn't open any more.")));
    }
    let written = plural(partitions(&state).len(), "partition");
    let steps = [
        format!(
            "Abort the transaction of {id}. Consumers with read_committed skip its records in {written}."
        ),
        "Fence its producer, which gets an error and has to start again.".to_owned(),
    ];
    if !is_preview {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: state.transaction_timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        ask_until_ready(|| Ok((cluster.ask_broker(broker, &request)?.error_code, ())))?;
    }
    let mut result = report(is_preview, &steps);
    result["started"] = started.into();
    Ok(result)
}

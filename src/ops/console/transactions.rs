//! Lists the open transactions, and aborts one.

use super::calls::{Cluster, Problem};
use super::changes::{is_preview, number, report, text};
use ringlog_admin::place_text;
use ringlog_admin::transactions::{self, ONGOING, places};
use ringlog_base::plural;
use serde_json::{Value, json};

/// The states of a transaction that holds back consumers. Only the first one can be aborted.
const OPEN: [&str; 3] = [ONGOING, "PrepareCommit", "PrepareAbort"];

/// Maximum number of transactions that one broker describes.
const DESCRIBED_MAX: usize = 500;

/// If a broker has more open transactions than it describes, those that are older than this are listed.
const OLD_MS: i64 = 5000;

pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let (mut coordinators, mut describing, mut count, mut problem) = (Vec::new(), Vec::new(), 0, None);
    for (broker, listed) in
        cluster.run_each(cluster.brokers()?, |broker| transactions::list(broker, &OPEN, None))?
    {
        let Ok(mut listed) = listed.map_err(|error| problem = Some(error.into_text())) else { continue };
        count += listed.len();
        if listed.len() > DESCRIBED_MAX {
            listed =
                cluster.run(transactions::list(broker, &OPEN, Some(OLD_MS)).catching())?.unwrap_or_default();
        }
        if !listed.is_empty() {
            let ids = listed.into_iter().take(DESCRIBED_MAX).map(|it| it.transactional_id).collect();
            coordinators.push(broker);
            describing.push(transactions::describe_listed(broker, ids));
        }
    }
    let described = cluster.run_all(&describing)?;
    let now_ms = crate::wall_ms();
    let mut transactions = Vec::new();
    for (broker, states) in coordinators.iter().zip(&described) {
        let states = states.iter().flatten();
        transactions.extend(states.filter(|it| OPEN.contains(&&*it.transaction_state)).map(|it| {
            json!({
                "id": &*it.transactional_id, "state": &*it.transaction_state, "producer_id": it.producer_id,
                "open_ms": now_ms.saturating_sub(it.transaction_start_time_ms).max(0),
                "timeout_ms": it.transaction_timeout_ms, "coordinator": broker,
                "partitions": places(it).iter().map(place_text).collect::<Value>(),
            })
        }));
    }
    Ok(json!({ "transactions": transactions, "open": count, "problem": problem }))
}

/// Aborts a transaction as a new producer with the same transactional ID would (KIP-98). A preview takes `{"id"}`, and
/// returns when the transaction began. The real change also takes this `"started"`, so that it spares a producer that
/// has finished the previewed transaction meanwhile.
pub(crate) fn abort(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let id = text(body, "id")?;
    let (state, _) = cluster.run(transactions::describe(id))?;
    let started = state.transaction_start_time_ms;
    if &*state.transaction_state != ONGOING || !is_preview && number(body, "started")? != Some(started) {
        return Err(Problem::Request(format!("This transaction of {id} isn't open any more.")));
    }
    let written = plural(places(&state).len(), "partition");
    let steps = [
        format!(
            "Abort the transaction of {id}. Consumers with read_committed skip its records in {written}."
        ),
        "Fence its producer, which gets an error and has to start again.".to_owned(),
    ];
    if !is_preview {
        cluster.run(transactions::start_producer(Some(id), state.transaction_timeout_ms))?;
    }
    let mut result = report(is_preview, &steps);
    result["started"] = started.into();
    Ok(result)
}

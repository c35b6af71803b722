//! Transactions that hold up readers.
//!
//! Its age doesn't show that a transaction is forgotten: a stream processor keeps one open from checkpoint to
//! checkpoint, and may still commit it after a crash. An abort discards records, so it is advised without a condition
//! only if no coordinator knows the transaction.

use crate::clients::{FAILING_MS, client, with_count};
use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, time};
use crate::groups::SMALL_LAG;
use ringlog_base::Order;
use ringlog_base::escape::shell_word;
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_metrics::incidents::{Incident, IncidentKind};

const EFFECT: &str = "Consumers with isolation.level=read_committed get no newer records from";

/// A transaction is looked at after this time. A producer with the clients' default timeout gets the longer time,
/// because its coordinator will end the transaction soon.
pub const OPEN_MIN_MS: u64 = 25_000;
const OPEN_MS: u64 = 45_000;
const DEFAULT_TIMEOUT_MS: u64 = 60_000;

/// A producer is gone if it has no connection, and has written nothing for this long.
const GONE_MS: u64 = 15_000;

/// A timeout is reported for this long after the next timeout would have been due.
const TIMED_OUT_MS: u64 = 60_000;

/// The errors that a producer gets after its transaction was aborted.
const AFTER_ABORT: [&str; 4] =
    ["PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH", "INVALID_TXN_STATE", "TRANSACTION_ABORTABLE"];

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let (mut open, mut is_any_old) = (Vec::new(), false);
    for (_, condition) in facts.conditions() {
        let Condition::OpenTransaction { id, open_ms, timeout_ms, partitions } = condition else { continue };
        if *open_ms >= if *timeout_ms > DEFAULT_TIMEOUT_MS { OPEN_MIN_MS } else { OPEN_MS } {
            is_any_old = true;
            open.extend(
                open_transaction(facts, id, (*open_ms, *timeout_ms), partitions).map(|it| (*open_ms, it)),
            );
        }
    }
    open.order_by_key(|(ms, _)| std::cmp::Reverse(*ms));
    let mut found: Vec<Finding> = open.into_iter().map(|(_, finding)| finding).collect();
    // A transaction that a coordinator knows, or may know, isn't hanging.
    if !is_any_old && !facts.layout.brokers.is_empty() && facts.silent().is_empty() {
        for (_, condition) in facts.conditions() {
            let Condition::StableOffsetStuck { topic, partition, offset } = condition else { continue };
            found.push(Kind::Transaction.error(
                format!("A transaction is open in {topic}-{partition}, and nobody will end it."),
                format!("{EFFECT} there."),
                format!(
                    "`ringlog txn abort --topic {topic} --partition {partition} --start-offset {offset}`; `ringlog txn \
                     hanging` lists all."
                ),
            ));
        }
    }
    found
}

/// Whether timeouts of transactions explain a producer's errors. Errors that outlast the timeouts have another cause.
pub(crate) fn explains(timeout: &Incident, error: &Incident) -> bool {
    timeout.kind == IncidentKind::TransactionTimedOut
        && timeout.name == error.detail.transactional_id
        && AFTER_ABORT.contains(&&*error.what)
        && error.span_ms <= timeout.span_ms.saturating_add(FAILING_MS)
}

/// One timeout without a later error is a note, because every producer that crashes leaves a transaction behind.
pub(crate) fn timed_out(timeout: &Incident, all: &[Incident]) -> Option<Finding> {
    let Incident { name: id, what: ms, .. } = timeout;
    let error = all.iter().find(|it| explains(timeout, it));
    if error.is_none() && timeout.ago_ms >= TIMED_OUT_MS.saturating_add(ms.parse().unwrap_or(0)) {
        return None;
    }
    let mut effect = "The coordinator has aborted it, which discards its records.".to_owned();
    effect.extend(error.map(|it| format!(" {} then gets {}.", client(it), it.what)));
    let finding = Kind::Transaction.warning(
        format!("A transaction of {id} has timed out: it was open for longer than its transaction.timeout.ms of {ms}."),
        effect,
        "Raise transaction.timeout.ms of the producer with this transactional.id, or make it commit sooner. Its log \
         shows whether it hangs or crashes.",
    );
    Some(with_count(finding, timeout, if error.is_some() { 1 } else { 2 }))
}

fn open_transaction(
    facts: &Facts,
    id: &str,
    (open_ms, timeout_ms): (u64, u64),
    partitions: &PartitionNames,
) -> Option<Finding> {
    let writes: Vec<_> = facts.writers.iter().filter(|it| it.id == id).collect();
    let idle_ms = writes.iter().map(|it| it.idle_ms).min();
    let usual_ms = writes.iter().map(|it| it.pause_max_ms).min().unwrap_or(0).saturating_mul(2);
    let look = "Look at that producer's log. It has to commit more often, or it hangs and needs a restart."
        .to_owned();
    let (state, advice, level) = match idle_ms {
        Some(ms) if ms >= GONE_MS && writes.iter().all(|it| !it.is_connected) => (
            ", and has no connection any more".to_owned(),
            format!(
                "Start the producer again: it ends the transaction itself, and may still commit it. Only if it will \
                 never run again, `ringlog txn abort {}` discards the transaction's records.",
                shell_word(id)
            ),
            Level::Warning,
        ),
        Some(ms) if ms >= OPEN_MS.max(usual_ms) && blocks_group(facts, partitions) => {
            (format!(", and has written nothing for {}, while a group waits", time(ms)), look, Level::Warning)
        }
        _ if open_ms >= timeout_ms / 5 * 4 => {
            (", which is most of its timeout".to_owned(), look, Level::Warning)
        }
        Some(ms) if ms < GONE_MS && open_ms < OPEN_MS => return None,
        _ => (
            String::new(),
            "That is normal for a job that commits at its checkpoints.".to_owned(),
            Level::Note,
        ),
    };
    let finding = Kind::Transaction.warning(
        format!(
            "The producer with the transactional ID {id} has had a transaction open for {}{state}.",
            time(open_ms)
        ),
        format!(
            "{EFFECT} {partitions} until it ends. It times out in {}.",
            time(timeout_ms.saturating_sub(open_ms))
        ),
        advice,
    );
    Some(finding.at(level))
}

/// Whether a group stands at the last stable offset of one of these partitions, in front of further records.
fn blocks_group(facts: &Facts, partitions: &PartitionNames) -> bool {
    facts.readings.iter().any(|it| {
        let (progress, log) = (&it.progress, &it.log);
        let lag = log.lag_from(progress.committed);
        let stands = lag.ready <= SMALL_LAG && lag.records - lag.ready > SMALL_LAG;
        stands
            && progress.has_members
            && partitions.first.contains(&format!("{}-{}", progress.topic, progress.partition))
    })
}

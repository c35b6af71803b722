//! Share groups for operators: the metrics `ringlog_share_*`, and the lag in `ringlog group lag` and in the console. The
//! leaders of the partitions know all of it.

use crate::findings::{Ask, SLICES_TIME};
use ringlog_base::SortedMap;
use ringlog_base::escape::printable;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_diagnosis::SMALL_LAG;
use ringlog_metrics::lag::TotalLag;
use ringlog_metrics::shares::{ShareProgress, ShareStatus};
use ringlog_metrics::{MetricsText, families};
use ringlog_peer::query::{Answer, NodeHandle, Query, SLICE};
use serde_json::{Value, json};
use std::fmt::{Display, Write};
use std::time::Instant;

/// A share group keeps up if its oldest unfinished record is younger than this, or may be a delayed one.
const KEEPS_UP_MS: u64 = 45_000;

/// The share partitions on the shards that `ask` reaches, sorted by group, topic and partition.
pub(crate) fn query(ask: Ask<'_>) -> Vec<ShareStatus> {
    let (mut all, until) = (Vec::new(), Instant::now() + SLICES_TIME);
    for skip in (0..LAG_SERIES_MAX).step_by(SLICE) {
        let mut has_more = false;
        for answer in ask(&Query::Shares { skip }) {
            let Answer::Shares(slice) = answer else { continue };
            has_more |= slice.len() == SLICE;
            all.extend(slice);
        }
        if !has_more || all.len() >= LAG_SERIES_MAX || Instant::now() > until {
            break;
        }
    }
    // A partition may be in two slices, or on two leaders.
    let mut sorted = SortedMap::new();
    for status in all.into_iter().filter(|it| !it.topic.is_empty()) {
        sorted.insert((status.group.clone(), status.topic.clone(), status.partition), status);
    }
    sorted.into_values().take(LAG_SERIES_MAX).collect()
}

pub(crate) fn of_group(node: &dyn NodeHandle, group: &str) -> Vec<ShareStatus> {
    let mut list = query(&|query| node.ask_cluster(query));
    list.retain(|it| it.group == group);
    list
}

pub(crate) fn write_metrics(list: &[ShareStatus], text: &mut MetricsText) {
    fn labels(it: &ShareStatus) -> [(&'static str, &dyn Display); 3] {
        [("group", &it.group), ("topic", &it.topic), ("partition", &it.partition)]
    }
    let mut samples = text.family(families::SHARE_RETENTION);
    list.iter().for_each(|it| samples.sample(&labels(it), it.retention_percent as f64 / 100.0));
    let mut write = |family, value: fn(&ShareStatus) -> u64| {
        let mut samples = text.family(family);
        list.iter().for_each(|it| samples.sample(&labels(it), value(it)));
    };
    write(families::SHARE_LAG, |it| it.progress.lag);
    write(families::SHARE_LAG_ESTIMATED, |it| it.progress.is_lag_estimate.into());
    write(families::SHARE_OLDEST, |it| it.oldest_ms / 1000);
    write(families::SHARE_PAUSED, |it| it.is_paused.into());
    write(families::SHARE_LOCKS, |it| it.progress.locks);
    write(families::SHARE_DELAYED, |it| it.progress.delayed);
    write(families::SHARE_BLOCKED, |it| it.progress.blocked);
    write(families::SHARE_DEAD, |it| it.progress.dead);
    write(families::SHARE_DELIVERIES, |it| it.counts.delivered);
    write(families::SHARE_REDELIVERIES, |it| it.counts.redelivered);
    write(families::SHARE_ACCEPTED, |it| it.counts.accepted);
    write(families::SHARE_TIMEOUTS, |it| it.counts.timed_out);
    write(families::SHARE_DEAD_LETTERS, |it| it.counts.dead_letters);
    write(families::SHARE_GIVEN_UP, |it| it.counts.given_up);
    write(families::SHARE_EXPIRED, |it| it.counts.expired);
    write(families::SHARE_PARKED, |it| it.progress.parked);
    write(families::SHARE_INVALID_HEADERS, |it| it.invalid_headers);
}

/// The table of `ringlog group lag`. `None` if the group has no share partitions.
pub(crate) fn table(list: &[ShareStatus]) -> Option<String> {
    let width = list.iter().map(|it| it.topic.len()).max()?.max("topic".len());
    let mut out =
        format!("{:<width$} partition        start        lag   oldest s      locks  problem\n", "topic");
    for it in list {
        let ShareStatus { topic, partition, progress: ShareProgress { start, locks, .. }, .. } = it;
        let lag = TotalLag::from(Some(it.lag())).to_string();
        let (seconds, problem) = (it.oldest_ms / 1000, it.problem().unwrap_or_default());
        let problem = printable(&problem);
        let _ = writeln!(
            out,
            "{topic:<width$} {partition:>9} {start:>12} {lag:>10} {seconds:>10} {locks:>10}  {problem}"
        );
    }
    Some(out)
}

pub(crate) fn keeps_up(it: &ShareStatus) -> bool {
    let is_young = it.oldest_ms <= KEEPS_UP_MS || it.progress.delayed > 0 && it.standing_ms <= KEEPS_UP_MS;
    it.problem().is_none() && (it.waiting <= SMALL_LAG.unsigned_abs() || it.has_members && is_young)
}

pub(crate) fn partition_json(it: &ShareStatus) -> Value {
    json!({
        "topic": it.topic, "partition": it.partition, "start": it.progress.start, "records": it.progress.lag,
        "estimated": it.progress.is_lag_estimate, "ms": it.oldest_ms,
        "locks": it.progress.locks, "delayed": it.progress.delayed, "blocked": it.progress.blocked, "redeliveries": it.counts.redelivered,
        "dead_letters": it.counts.dead_letters, "given_up": it.counts.given_up, "problem": it.problem(), "keeps_up": keeps_up(it),
    })
}

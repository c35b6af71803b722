//! Mirrors that have stopped, keep failing or are behind.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, names, size, time};
use ringlog_base::{SortedMap, plural};
use ringlog_metrics::condition::Condition;

/// A copy that is this far behind is reported.
const BEHIND_MS: u64 = 60_000;

/// The same for a copy that its throttle holds back.
const THROTTLED_BEHIND_MS: u64 = 20_000;

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let (mut faults, mut lags) = (SortedMap::<_, Vec<&str>>::new(), SortedMap::<&str, (u64, u64)>::new());
    let mut throttles = SortedMap::<&str, u64>::new();
    for (_, condition) in facts.conditions() {
        match condition {
            Condition::MirrorFault { mirror, subject, why, is_stop } => {
                faults.entry((mirror, why, *is_stop)).or_default().push(subject);
            }
            Condition::MirrorLag { mirror, records, lag_ms } => {
                let (sum, most_ms) = lags.entry(mirror).or_default();
                (*sum, *most_ms) = (sum.saturating_add(*records), *lag_ms.max(most_ms));
            }
            Condition::MirrorThrottled { mirror, rate } => throttles.extend([(mirror.as_str(), *rate)]),
            _ => {}
        }
    }
    let mut found = Vec::new();
    for ((mirror, why, is_stop), subjects) in faults {
        let (subjects, status) =
            (names(subjects), format!("`ringlog mirror status {mirror}` lists all problems."));
        found.push(match is_stop {
            true => Kind::MirrorFault.error(
                format!("The mirror {mirror} doesn't copy {subjects}: {why}."),
                "The copy stays incomplete, and can't be promoted, until you act.",
                status,
            ),
            false => Kind::MirrorFault.warning(
                format!("The mirror {mirror} has a problem with {subjects}: {why}."),
                "The copy lacks something that the source has. The mirror keeps trying, except for promoted topics.",
                status,
            ),
        });
    }
    for (mirror, (records, lag_ms)) in lags {
        found.extend(behind(mirror, records, lag_ms, throttles.get(mirror).copied()));
    }
    found
}

fn behind(mirror: &str, records: u64, lag_ms: u64, throttle: Option<u64>) -> Option<Finding> {
    let (least_ms, why, advice) = match throttle {
        Some(rate) => (
            THROTTLED_BEHIND_MS,
            format!(", because it is throttled to {} a second", size(rate)),
            format!("It catches up only if the source gets less than that. Raise the throttle: `ringlog mirror alter {mirror} --throttle RATE`."),
        ),
        None => (
            BEHIND_MS,
            String::new(),
            "That is normal while a new mirror copies its backlog. Otherwise look at the source's quotas, and at the link.".to_owned(),
        ),
    };
    let (records, lag) = (plural(records, "record"), time(lag_ms));
    let problem = format!("The mirror {mirror} is {records} and {lag} behind its source{why}.");
    let effect = "A failover would lose these records, and a promotion has to wait for them.";
    (lag_ms >= least_ms).then(|| Kind::MirrorBehind.warning(problem, effect, advice))
}

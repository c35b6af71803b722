//! An object store that refuses, and uploads that are behind.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, time};
use ringlog_base::{SortedMap, plural};
use ringlog_metrics::condition::{Condition, StoreWork};
use serde::{Deserialize, Serialize};

const NOT_FREED: &str = "Records stay on the disks, which may fill up, and a restore would lack them.";

/// What one broker has to do with the object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreUse {
    /// The batches of tiered partitions on the broker's disk.
    pub local_bytes: u64,
    /// The batches in the store of the partitions that the broker leads.
    pub remote_bytes: u64,
    /// An upper bound for the age of the oldest record that isn't uploaded.
    pub lag_ms: u64,
    /// Both count from the broker's start.
    pub requests: u64,
    pub errors: u64,
}

impl StoreUse {
    pub(crate) fn of(conditions: &[Condition]) -> Option<Self> {
        let mut all = None::<StoreUse>;
        for condition in conditions {
            if let &Condition::StoreUse { local_bytes, remote_bytes, lag_ms, requests, errors } = condition {
                let sum = all.unwrap_or_default();
                all = Some(StoreUse {
                    local_bytes: sum.local_bytes.saturating_add(local_bytes),
                    remote_bytes: sum.remote_bytes.saturating_add(remote_bytes),
                    lag_ms: sum.lag_ms.max(lag_ms),
                    requests: sum.requests.saturating_add(requests),
                    errors: sum.errors.saturating_add(errors),
                });
            }
        }
        all
    }
}

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let (mut faults, mut slowest, mut found) = (SortedMap::new(), None, Vec::new());
    for (node, condition) in facts.conditions() {
        match condition {
            Condition::StoreFails { work, why } => drop(faults.entry(*work).or_insert((node, why))),
            Condition::UploadBehind { partition, lag_ms, open_offset: Some(offset) } => found.push(Kind::UploadBehind.warning(
                format!("A transaction that is open at offset {offset} of {partition} has held up its uploads for {}.", time(*lag_ms)),
                NOT_FREED,
                "`ringlog txn list` shows the open transactions. End this one, or stop its producer.",
            )),
            Condition::UploadBehind { partition, lag_ms, .. } => slowest = slowest.max(Some((*lag_ms, partition))),
            Condition::Restoring { brokers } => found.push(Kind::Restoring.warning(
                "The cluster is being restored from the object store.".to_owned(),
                "Its topics appear one after the other, and no others can be created meanwhile.",
                format!("The restore goes on by itself with {}.", plural(u64::from(*brokers), "running broker")),
            )),
            _ => {}
        }
    }
    if let Some((lag_ms, partition)) = slowest.filter(|_| !faults.contains_key(&StoreWork::Upload)) {
        found.push(Kind::UploadBehind.warning(
            format!("The uploads of {partition} are up to {} behind.", time(lag_ms)),
            NOT_FREED,
            "That is normal while a topic that was just tiered uploads its history. Otherwise look at the link to the store.",
        ));
    }
    for (work, (node, why)) in faults {
        let (what, effect) = match work {
            StoreWork::Upload => ("upload to", NOT_FREED),
            StoreWork::Snapshot => ("save the metadata in", NOT_FREED),
            StoreWork::Download => {
                ("read from", "Consumers of old records and new replicas wait, and try again.")
            }
            StoreWork::Sweep => ("delete old objects in", "Deleted records stay in the store."),
            StoreWork::Restore => {
                ("restore the cluster from", "Topics are missing, and no others can be created.")
            }
        };
        let advice = "With the broker's configuration and environment, `ringlog store check` tries the store, and `ringlog store \
                      verify` finds damaged objects.";
        found.push(Kind::StoreFault.error(
            format!("Broker {node} can't {what} the object store: {why}."),
            effect,
            advice,
        ));
    }
    found
}

//! The missing files of a broker, and its progress with erasing. `ringlog cluster give-up` and `erase` wait for these.

use crate::finding::{Finding, Kind, names};
use ringlog_base::Order;
use ringlog_metrics::condition::Condition;
use serde::{Deserialize, Serialize};

/// The sum of `Condition::FilesMissing` and `Condition::Erasure` over the shards of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageWork {
    /// Every shard has opened its logs and has answered.
    pub is_complete: bool,
    /// Repairs are in progress, and may find more missing files.
    pub is_repairing: bool,
    pub tokens: Vec<u64>,
    pub files: Vec<String>,
    pub losses: Vec<String>,
    pub logs: u64,
    pub offline: u64,
    pub offsets: u64,
    /// The request to erase that a shard has, if any.
    #[serde(default)]
    pub request: Option<u64>,
    /// The request to erase that all shards have finished.
    pub erased: Option<u64>,
    pub bytes_left: u64,
    pub kept: Vec<String>,
}

impl StorageWork {
    pub(crate) fn of(conditions: &[Condition]) -> Self {
        let (mut sum, mut done) = (StorageWork::default(), Vec::new());
        for condition in conditions {
            match condition {
                Condition::LogDamaged { .. } => sum.is_repairing = true,
                Condition::FilesMissing { token, files, losses, logs, offline, offsets } => {
                    sum.tokens.push(*token);
                    sum.files.extend_from_slice(files);
                    sum.losses.extend_from_slice(losses);
                    sum.logs = sum.logs.saturating_add(*logs);
                    sum.offline = sum.offline.saturating_add(*offline);
                    sum.offsets = sum.offsets.saturating_add(*offsets);
                }
                Condition::Erasure { shards, request, is_done, bytes_left, kept } => {
                    done.push(is_done.then_some(*request));
                    sum.request = sum.request.or(Some(*request).filter(|it| *it != 0));
                    sum.is_complete = done.len() == usize::from(*shards);
                    sum.bytes_left = sum.bytes_left.saturating_add(*bytes_left);
                    sum.kept.extend_from_slice(kept);
                }
                _ => {}
            }
        }
        sum.files.order();
        sum.files.dedup();
        done.dedup();
        StorageWork { erased: if sum.is_complete && done.len() == 1 { done[0] } else { None }, ..sum }
    }

    pub(crate) fn finding(&self, id: i32) -> Option<Finding> {
        let problem = format!("Files are missing or unreadable on broker {id}: {}.", names(&self.files));
        let effect = format!(
            "Only these files have {}. {} The records are lost unless the files return.",
            names(&self.losses),
            if self.offline > 0 {
                "Partitions that don't know what they lack are offline."
            } else {
                "Consumers wait there."
            }
        );
        let advice = format!(
            "Put the files back, let their copy finish, or mend their disk. The broker keeps trying. If they are gone for good, \
             `ringlog cluster give-up {id}` says what that costs, and asks before it gives up the records."
        );
        (self.logs > 0).then(|| Kind::FilesMissing.error(problem, effect, advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_has_erased_only_when_all_its_shards_have_finished_the_same_request() {
        let shard = |&(request, is_done)| Condition::Erasure {
            shards: 2,
            request,
            is_done,
            bytes_left: 0,
            kept: Vec::new(),
        };
        let cases: [&[(u64, bool)]; 5] =
            [&[], &[(7, true)], &[(7, true), (7, false)], &[(7, true), (6, true)], &[(7, true), (7, true)]];
        let erased = cases.map(|it| StorageWork::of(&it.iter().map(shard).collect::<Vec<_>>()).erased);
        assert_eq!(erased, [None, None, None, None, Some(7)]);
    }
}

//! What a topic's retention and compaction may have removed, so that verification doesn't blame the broker for it.
//!
//! This file uses `BTreeMap`, because a run may have millions of keys.

use super::ranges::SequenceRanges;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// What a topic's settings allow the broker to remove. By default nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleanup {
    pub compacts: bool,
    /// Records can expire once a run has lasted this long.
    pub expiry: Option<Duration>,
}

impl Cleanup {
    /// `setting` returns the value of a setting of the topic.
    #[must_use]
    pub fn of<'a>(setting: &dyn Fn(&str) -> Option<&'a str>) -> Self {
        let has_policy = |name| setting("cleanup.policy").is_some_and(|list| list.contains(name));
        let limit = |name| setting(name)?.parse::<u64>().ok();
        let expiry_ms = limit("retention.bytes").map(|_| 0).or(limit("retention.ms"));
        Cleanup {
            compacts: has_policy("compact"),
            expiry: expiry_ms.filter(|_| has_policy("delete")).map(Duration::from_millis),
        }
    }
}

/// The offsets of a run's records in one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct PartitionOffsets {
    acknowledged: SequenceRanges,
    /// Offsets that were below the start of the log when a consumer asked for them.
    skipped: SequenceRanges,
    /// For compacted topics: each key's highest offset that was acknowledged, and its highest that was received.
    keys: BTreeMap<u64, [Option<i64>; 2]>,
}

impl PartitionOffsets {
    pub(super) fn acknowledge(&mut self, offsets: Range<i64>, keys: &[u64]) {
        self.acknowledged.add(offsets.start.unsigned_abs(), offsets.end.unsigned_abs());
        keys.iter().zip(offsets).for_each(|(key, offset)| self.raise(*key, [Some(offset), None]));
    }

    pub(super) fn receive_key(&mut self, key: u64, offset: i64) {
        self.raise(key, [None, Some(offset)]);
    }

    fn raise(&mut self, key: u64, [acknowledged, received]: [Option<i64>; 2]) {
        let known = self.keys.entry(key).or_default();
        *known = [known[0].max(acknowledged), known[1].max(received)];
    }

    pub(super) fn skip(&mut self, offsets: Range<i64>) {
        self.skipped.add(offsets.start.unsigned_abs(), offsets.end.unsigned_abs());
    }

    pub(super) fn clear_received(&mut self) {
        self.skipped = SequenceRanges::default();
        self.keys.values_mut().for_each(|[_, received]| *received = None);
    }

    pub(super) fn merge(&mut self, other: &PartitionOffsets) {
        self.acknowledged.extend(&other.acknowledged);
        self.skipped.extend(&other.skipped);
        other.keys.iter().for_each(|(key, offsets)| self.raise(*key, *offsets));
    }

    /// The number of acknowledged records that were below the start of the log.
    pub(super) fn skipped(&self) -> u64 {
        self.skipped.len()
            - self.skipped.difference(&self.acknowledged).iter().map(|(from, to)| to - from).sum::<u64>()
    }

    /// The number of keys whose last record is missing. Compaction must keep that record.
    pub(super) fn lost_keys(&self, may_expire: bool) -> u64 {
        let has_expired = |offset: i64| may_expire && self.skipped.contains(offset.unsigned_abs());
        let is_lost = |[acknowledged, received]: &&[Option<i64>; 2]| {
            acknowledged > received && !acknowledged.is_some_and(has_expired)
        };
        self.keys.values().filter(is_lost).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_settings_say_what_may_be_removed() {
        for (policy, ms, bytes, compacts, expiry_ms) in [
            ("delete", "2000", "-1", false, Some(2000)),
            ("delete", "-1", "-1", false, None),
            ("compact,delete", "2000", "5", true, Some(0)),
            ("compact", "2000", "5", true, None),
        ] {
            let all = [("cleanup.policy", policy), ("retention.ms", ms), ("retention.bytes", bytes)];
            let cleanup = Cleanup::of(&|name| all.iter().find(|it| it.0 == name).map(|it| it.1));
            assert_eq!(cleanup, Cleanup { compacts, expiry: expiry_ms.map(Duration::from_millis) });
        }
        assert_eq!(Cleanup::of(&|_| None), Cleanup::default());
    }
}

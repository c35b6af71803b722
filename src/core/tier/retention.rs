//! The total retention of a tiered partition. Only its leader decides, and the result counts when the metadata has it.

use crate::{Entry, Index, Snapshot};
use ringlog_base::{NodeId, Offset};
use ringlog_cluster::{ClusterState, Summary, TierHead, Topic};
use ringlog_log::retention::RetentionCandidate;

/// The `retention.ms` and `retention.bytes` that a broker applies to a topic, with `u64::MAX` for no limit. `file` has the
/// values of `Snapshot::DEFAULTS` in the broker's configuration. An unknown value sets no limit.
#[must_use]
pub fn retention_limits(
    state: &ClusterState,
    topic: &Topic,
    broker: Option<NodeId>,
    file: &[String],
) -> [u64; 2] {
    let [policy, bytes, ms] = std::array::from_fn(|nth| {
        let default = Snapshot::DEFAULTS[nth];
        let dynamic =
            broker.and_then(|id| state.node_configs(id).get(default)).or(state.broker_configs().get(default));
        let own = topic.configs.get(default.trim_start_matches("log."));
        own.or(dynamic).or(file.get(nth)).map_or("", |it| it.trim())
    });
    [ms, bytes].map(|it| it.parse().ok().filter(|_| policy.contains("delete")).unwrap_or(u64::MAX))
}

#[derive(Clone, Debug)]
pub struct Retention {
    /// Records with a lower timestamp have expired.
    timestamp_min: i64,
    bytes_min: Option<u64>,
    /// The local segments that end after the tier.
    local: Vec<Summary>,
}

impl Retention {
    /// `segments` are those of the leader that end after `tier_end`, each with its base offset. A segment that is partly
    /// uploaded counts as empty, so no offset counts twice (KAFKA-20732).
    pub fn new(
        (retention_ms, bytes_min): (Option<i64>, Option<u64>),
        now_ms: i64,
        tier_end: Offset,
        segments: impl Iterator<Item = (Offset, RetentionCandidate)>,
    ) -> Self {
        let summary = |(base, it): (Offset, RetentionCandidate)| {
            let bytes = if base < tier_end { 0 } else { it.bytes };
            Summary { end: it.next_offset, bytes, blocks: 1, max_timestamp: it.newest_ms }
        };
        let timestamp_min = retention_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms));
        Retention { timestamp_min, bytes_min, local: segments.map(summary).collect() }
    }

    /// Whether the oldest part of a log of `total` bytes goes. As in Apache Kafka, `retention.bytes` must be left.
    fn expires(&self, part: Summary, total: u64) -> bool {
        part.max_timestamp < self.timestamp_min
            || self.bytes_min.is_some_and(|min| total.saturating_sub(part.bytes) >= min)
    }

    fn total(&self, tier: Summary) -> u64 {
        self.local.iter().fold(tier.bytes, |sum, it| sum + it.bytes)
    }

    /// The log start offset, as far as it can be told without the index. So the disk is freed even if the store is away.
    #[must_use]
    pub fn start(&self, head: &TierHead, high_watermark: Offset) -> Offset {
        let (mut start, mut total) = (head.start, self.total(head.all));
        for part in head.manifest.map(|_| &head.all).into_iter().chain(&self.local) {
            if part.end > high_watermark || !self.expires(*part, total) {
                break;
            }
            (start, total) = (part.end, total - part.bytes);
        }
        start
    }

    /// The bytes that go of a log with these blocks.
    #[must_use]
    pub fn expired_bytes(&self, blocks: &[Summary]) -> u64 {
        let (total, mut gone) = (blocks.iter().map(|it| it.bytes).sum::<u64>(), 0);
        for block in blocks {
            if !self.expires(*block, total - gone) {
                break;
            }
            gone += block.bytes;
        }
        gone
    }

    /// Whether `trim` would remove a block.
    #[must_use]
    pub fn is_due(&self, head: &TierHead) -> bool {
        head.manifest.is_some()
            && (head.oldest.end <= head.start || self.expires(head.oldest, self.total(head.all)))
    }

    /// Removes the entries that have expired or lie below `start`. If the first entry is a page then, the caller has to
    /// replace it by its entries, and call again.
    pub fn trim(&self, index: &mut Index, start: Offset) -> Option<Entry> {
        let mut total = self.total(index.summary()?);
        loop {
            let first = *index.entries().first()?;
            if first.summary.end > start && !self.expires(first.summary, total) {
                return first.is_page().then_some(first);
            }
            total -= first.summary.bytes;
            index.replace_first(&[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Manifest;
    use crate::index::tests::entry;

    /// Ten blocks of 100 bytes are uploaded. The disk has the offsets 5 to 12 and 12 to 14, and the time is 20.
    fn starts(ms: Option<i64>, bytes: Option<u64>) -> (Offset, Option<Offset>) {
        let mut manifest = Manifest::default();
        (0..10).for_each(|offset| manifest.index.insert(entry(offset)));
        let head = manifest.head(Default::default(), TierHead::empty(0));
        let segments = [(5, 12, 700), (12, 14, 200)].map(|(base, next_offset, bytes)| {
            (base, RetentionCandidate { next_offset, bytes, newest_ms: next_offset - 1 })
        });
        let retention = Retention::new((ms, bytes), 20, head.end(), segments.into_iter());
        retention.trim(&mut manifest.index, 0);
        assert_eq!(retention.is_due(&head), manifest.index.entries().len() < 10);
        (retention.start(&head, 13), manifest.index.entries().first().map(|it| it.start))
    }

    #[test]
    fn an_offset_on_the_disk_and_in_the_store_counts_once() {
        assert_eq!(starts(None, Some(1400)), (0, Some(0)));
        assert_eq!(starts(None, Some(850)), (0, Some(3)));
    }

    #[test]
    fn records_expire_in_order_and_only_below_the_high_watermark() {
        assert_eq!(starts(Some(i64::MAX), None), (0, Some(0)));
        assert_eq!(starts(Some(16), None), (0, Some(4)));
        assert_eq!(starts(Some(10), None), (10, None));
        assert_eq!(starts(Some(0), None), (12, None));
    }
}

//! The settings of a tiered topic (KIP-405, KIP-950).

use super::TopicConf;
use crate::EffectiveConf;
use ringlog_base::SortedMap;

const ENABLE: &str = "remote.storage.enable";

/// The value of a local retention that stands for the total retention.
const AS_TOTAL: i64 = -2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tiering {
    /// How long uploaded records stay on the disk. `None` sets no limit.
    pub local_retention_ms: Option<i64>,
    /// How many bytes of a partition stay on the disk. `None` sets no limit.
    pub local_retention_bytes: Option<u64>,
    pub is_copy_disabled: bool,
}

impl Tiering {
    /// Adds what `remote.storage.new.topics` asks for to the settings of a topic that isn't internal. The topic gets
    /// settings of its own, because a change of an inherited value would delete its records in the store.
    pub fn add_default(configs: &mut SortedMap<String, String>, broker: &EffectiveConf<'_>) {
        if !broker.startup.remote.tiers_new_topics || configs.contains_key(ENABLE) {
            return;
        }
        configs.insert(ENABLE.to_owned(), "true".to_owned());
        // A tiered topic doesn't inherit compaction.
        if let Some(policy) =
            super::list_default("cleanup.policy", broker).filter(|it| it.contains("compact"))
        {
            configs.entry("cleanup.policy".to_owned()).or_insert(policy);
        }
    }

    pub(super) fn read(value: &dyn Fn(&str) -> String) -> Option<Self> {
        let is_set = |name| value(name).trim().eq_ignore_ascii_case("true");
        let int = |name| value(name).parse::<i64>().expect("checked");
        let local = |own, total| if int(own) == AS_TOTAL { int(total) } else { int(own) };
        is_set(ENABLE).then(|| Tiering {
            local_retention_ms: Some(local("local.retention.ms", "retention.ms")).filter(|ms| *ms >= 0),
            local_retention_bytes: u64::try_from(local("local.retention.bytes", "retention.bytes")).ok(),
            is_copy_disabled: is_set("remote.log.copy.disable"),
        })
    }
}

impl TopicConf {
    /// Why an administrator can't give a topic these settings. `check` doesn't ask this, because a later change of a
    /// broker's default must not make the topic's settings invalid.
    #[must_use]
    pub fn tiering_conflict(&self, has_store: bool) -> Option<&'static str> {
        let tiering = self.tiering?;
        let time = |ms: Option<i64>| ms.unwrap_or(i64::MAX);
        let size = |bytes: Option<u64>| bytes.unwrap_or(u64::MAX);
        let by_time = time(tiering.local_retention_ms).cmp(&time(self.retention_ms));
        let by_size = size(tiering.local_retention_bytes).cmp(&size(self.retention_bytes));
        let is_shorter = by_time.is_lt() || by_size.is_lt();
        Some(match () {
            () if !has_store => {
                "The cluster has no object store for tiered topics. Set remote.storage.url on all brokers."
            }
            () if by_time.is_gt() => "local.retention.ms must not be more than retention.ms.",
            () if by_size.is_gt() => "local.retention.bytes must not be more than retention.bytes.",
            () if tiering.is_copy_disabled && is_shorter => {
                "With remote.log.copy.disable, local.retention.ms and local.retention.bytes must be -2 or equal the \
                 total retention, because records that aren't uploaded have to stay on the disk."
            }
            () if self.cleanup_compact && (is_shorter || tiering.is_copy_disabled) => {
                "A compacted topic stays on the disks as a whole, and the object store is its backup. It can't have \
                 local.retention.ms, local.retention.bytes or remote.log.copy.disable."
            }
            () => return None,
        })
    }
}

//! The settings of a streams group (KIP-1071).

use crate::{EffectiveConf, group};
use ringlog_base::SortedMap;

/// The settings that are in force for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsSettings {
    pub session_ms: u64,
    pub heartbeat_ms: i32,
    /// How long the first assignment of an empty group waits for further members.
    pub initial_delay_ms: u64,
    /// The least time between two assignments.
    pub assignment_interval_ms: u64,
    /// How often members report the offsets of their tasks.
    pub offset_interval_ms: i32,
    pub members_max: usize,
    pub standbys: usize,
    pub warmups_max: usize,
    /// The number of records that a member may have to restore when it takes a task over.
    pub acceptable_lag: i64,
    /// The client tags in which the copies of a task should differ.
    pub tags: Vec<String>,
}

impl StreamsSettings {
    /// Combines the settings of a group, which were checked before, with those of the broker.
    #[must_use]
    pub fn read(configs: Option<&SortedMap<String, String>>, broker: &EffectiveConf<'_>) -> Self {
        fn number<T: std::str::FromStr + Default>(text: &str) -> T {
            text.parse().unwrap_or_default()
        }
        let text = |name| group::value(name, configs, broker);
        StreamsSettings {
            session_ms: number(text("streams.session.timeout.ms")),
            heartbeat_ms: number(text("streams.heartbeat.interval.ms")),
            initial_delay_ms: number(text("streams.initial.rebalance.delay.ms")),
            assignment_interval_ms: number(text("streams.assignment.interval.ms")),
            offset_interval_ms: number(text("streams.task.offset.interval.ms")),
            members_max: number(broker.value("group.streams.max.size")),
            standbys: number(text("streams.num.standby.replicas")),
            warmups_max: number(text("streams.num.warmup.replicas")),
            acceptable_lag: number(text("streams.acceptable.recovery.lag")),
            tags: group::list(text("streams.rack.aware.assignment.tags"))
                .take(group::LIST_MAX)
                .map(str::to_owned)
                .collect(),
        }
    }
}

impl Default for StreamsSettings {
    fn default() -> Self {
        let (startup, none) = (crate::BrokerConf::defaults(), SortedMap::new());
        StreamsSettings::read(
            None,
            &EffectiveConf { startup: &startup, all_brokers: &none, this_broker: &none },
        )
    }
}

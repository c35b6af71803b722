//! The settings of a share group (KIP-932), as numbers and flags. `group` has their names, ranges and descriptions.

use super::dynamic::EffectiveConf;
use super::group;
use ringlog_base::SortedMap;

/// The group settings that name the dead-letter topic, and say whether a letter includes the original record.
pub const LETTER_TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
pub const LETTER_COPY_KEY: &str = "errors.deadletterqueue.copy.record.enable";

/// Where a group begins to read a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is at most this many milliseconds old (KIP-1106).
    ByDuration(i64),
}

impl OffsetReset {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => duration_ms(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

/// Parses a duration of ISO 8601 with days, hours, minutes and seconds, such as `P1DT2H0.5S`.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut sum = 0.0;
    for (mut rest, units) in
        [(date, &[('D', 86_400.0)][..]), (time, &[('H', 3600.0), ('M', 60.0), ('S', 1.0)])]
    {
        for (unit, seconds) in units {
            let Some((number, after)) = rest.split_once(*unit) else { continue };
            let is_number = number.bytes().all(|it| it.is_ascii_digit() || (it == b'.' && *unit == 'S'));
            sum += number.parse::<f64>().ok().filter(|_| is_number)? * seconds;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some((sum * 1000.0) as i64)
}

/// The settings that are in force for one share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    pub session_ms: u64,
    pub heartbeat_ms: u64,
    /// The least time between two assignments.
    pub assignment_interval_ms: u64,
    pub members_max: usize,
    pub lock_ms: u64,
    pub deliveries_max: u8,
    /// The most records of one partition that members hold at a time.
    pub locks_max: u64,
    pub reset: OffsetReset,
    pub read_committed: bool,
    pub may_renew: bool,
    pub is_paused: bool,
    /// `share.order=key`.
    pub is_ordered: bool,
    /// `share.delay=header`.
    pub has_delays: bool,
    /// The pause after a record's first release.
    pub backoff_ms: u64,
    pub dead_letter_topic: Option<String>,
    /// Whether a dead letter has the key and the value of its record.
    pub copies_record: bool,
}

/// Whether a topic with these settings takes dead letters.
#[must_use]
pub fn takes_letters(configs: &SortedMap<String, String>) -> bool {
    configs
        .get("errors.deadletterqueue.group.enable")
        .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

impl ShareSettings {
    /// Combines the settings of a group, which were checked before, with those of the broker.
    #[must_use]
    pub fn read(configs: Option<&SortedMap<String, String>>, broker: &EffectiveConf<'_>) -> Self {
        let text = |name| group::value(name, configs, broker);
        let number = |name| text(name).parse::<u64>().unwrap_or(0);
        let flag = |name| text(name).eq_ignore_ascii_case("true");
        ShareSettings {
            session_ms: number("share.session.timeout.ms"),
            heartbeat_ms: number("share.heartbeat.interval.ms"),
            assignment_interval_ms: number("share.assignment.interval.ms"),
            members_max: broker.value("group.share.max.size").parse().unwrap_or(0),
            lock_ms: number("share.record.lock.duration.ms"),
            deliveries_max: u8::try_from(number("share.delivery.count.limit")).unwrap_or(u8::MAX),
            locks_max: number("share.partition.max.record.locks"),
            reset: OffsetReset::parse(text("share.auto.offset.reset")).unwrap_or(OffsetReset::Latest),
            read_committed: text("share.isolation.level") == "read_committed",
            may_renew: flag("share.renew.acknowledge.enable"),
            is_paused: flag(group::PAUSED),
            is_ordered: text("share.order") == "key",
            has_delays: text("share.delay") == "header",
            backoff_ms: number("share.retry.backoff.ms"),
            dead_letter_topic: Some(text(LETTER_TOPIC_KEY).to_owned()).filter(|it| !it.is_empty()),
            copies_record: flag(LETTER_COPY_KEY),
        }
    }
}

impl Default for ShareSettings {
    fn default() -> Self {
        let (startup, none) = (crate::BrokerConf::defaults(), SortedMap::new());
        ShareSettings::read(
            None,
            &EffectiveConf { startup: &startup, all_brokers: &none, this_broker: &none },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_iso_8601() {
        let valid = ["PT1H", "P2D", "p1dt1m0.5s", "PT0S"].map(duration_ms);
        assert_eq!(valid, [3_600_000, 172_800_000, 86_460_500, 0].map(Some));
        assert_eq!(["", "P", "PT", "P1H", "PT-1S", "PT1S1M", "PT1.5H", "1h"].map(duration_ms), [None; 8]);
    }
}

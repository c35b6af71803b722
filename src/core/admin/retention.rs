//! Finds the records that a change of settings will delete.

use super::contents::{Contents, Cut, TIERED};
use super::settings::{Resource, Setting, value_of};
use super::units::{millis_text, size_text};
use ringlog_base::Order;

const POLICY: &str = "cleanup.policy";

/// The settings that delete records: the name at a topic, the name at a broker, and Kafka's default.
const KEYS: [(&str, &str, &str); 8] = [
    (POLICY, "log.cleanup.policy", "delete"),
    (TIERED, "", "false"),
    ("retention.ms", "log.retention.ms", "604800000"),
    ("retention.bytes", "log.retention.bytes", "-1"),
    ("local.retention.ms", "log.local.retention.ms", "-2"),
    ("local.retention.bytes", "log.local.retention.bytes", "-2"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", "0"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms", "86400000"),
];

/// The settings of a topic that the functions here need, with their synonyms.
#[must_use]
pub fn keys() -> [&'static str; KEYS.len()] {
    KEYS.map(|(key, ..)| key)
}

/// Settings with their new values. A setting without a value is removed.
type Changes<'a> = &'a [(&'a str, Option<&'a str>)];

/// Whether one of the changed settings can delete records.
#[must_use]
pub fn may_delete(changes: Changes<'_>) -> bool {
    changes.iter().any(|(name, _)| KEYS.iter().any(|(topic, broker, _)| name == topic || name == broker))
}

/// A rule by which a topic loses records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    OlderThan {
        millis: u64,
    },
    LargerThan {
        bytes: i64,
    },
    Compaction {
        lag_millis: u64,
    },
    Tombstones {
        millis: u64,
    },
    TieringOff,
    LocalOlderThan {
        millis: u64,
    },
    LocalLargerThan {
        bytes: i64,
    },
    /// The rule depends on settings that can't be read.
    Unknown,
}

impl Rule {
    /// Derives the rules from the values of `KEYS`.
    fn all(values: &[String; KEYS.len()]) -> Vec<Rule> {
        let [policy, tiered, age, size, local_age, local_size, lag, tombstones] =
            values.each_ref().map(|it| it.trim());
        let [deletes, compacts] =
            ["delete", "compact"].map(|word| policy.split(',').any(|it| it.trim() == word));
        let is_tiered = tiered.eq_ignore_ascii_case("true");
        let millis = |value: &str, applies: bool| value.parse::<u64>().ok().filter(|_| applies);
        let bytes = |value: &str, applies: bool| value.parse::<i64>().ok().filter(|it| applies && *it >= 0);
        let rules = [
            millis(age, deletes).map(|millis| Rule::OlderThan { millis }),
            bytes(size, deletes).map(|bytes| Rule::LargerThan { bytes }),
            millis(lag, compacts).map(|lag_millis| Rule::Compaction { lag_millis }),
            millis(tombstones, compacts).map(|millis| Rule::Tombstones { millis }),
            (!is_tiered).then_some(Rule::TieringOff),
            millis(local_age, is_tiered).map(|millis| Rule::LocalOlderThan { millis }),
            bytes(local_size, is_tiered).map(|bytes| Rule::LocalLargerThan { bytes }),
        ];
        rules.into_iter().flatten().collect()
    }

    /// Whether this rule deletes every record that the other rule deletes.
    fn covers(self, other: Rule) -> bool {
        std::mem::discriminant(&self) == std::mem::discriminant(&other) && self <= other
    }

    /// Whether the object store keeps the records that the rule deletes.
    #[must_use]
    pub fn is_local(self) -> bool {
        matches!(self, Rule::LocalOlderThan { .. } | Rule::LocalLargerThan { .. })
    }

    /// The end of the records that the rule may delete now.
    #[must_use]
    pub fn cut(self, now_ms: i64) -> Cut<'static> {
        match self {
            Rule::OlderThan { millis } | Rule::LocalOlderThan { millis } => {
                Cut::Time(now_ms.saturating_sub_unsigned(millis).max(0))
            }
            Rule::LargerThan { bytes } | Rule::LocalLargerThan { bytes } => Cut::Leaving(bytes),
            Rule::Compaction { .. } | Rule::Tombstones { .. } | Rule::Unknown => Cut::End,
            Rule::TieringOff => Cut::LocalStart,
        }
    }

    /// Says what the rule deletes of the present records of some topics.
    #[must_use]
    pub fn loss(self, contents: &Contents, topics: &[String], now_ms: i64) -> String {
        let cut = self.cut(now_ms);
        let amount = contents.text(topics, cut);
        let local = |which: String| {
            let amount = contents.uploaded_text(topics, cut);
            format!(
                "the local copies of uploaded records {which}, which are now {amount}; the object store keeps them"
            )
        };
        match self {
            Rule::OlderThan { millis } => {
                let why = "a segment stays until its newest record is that old";
                let all: Option<i64> = contents.counts(topics, cut).into_iter().sum();
                let when = match contents.count_in_whole_segments(topics, cut) {
                    None => format!("; {why}"),
                    least if least == all => String::new(),
                    Some(0) => format!("; possibly none of them goes yet, because {why}"),
                    Some(least) => format!("; about {least} of them or more go at once, and {why}"),
                };
                format!("records older than {}, which are now {amount}{when}", millis_text(millis))
            }
            Rule::LargerThan { bytes } => format!(
                "the oldest records beyond {} in each partition, which are now {}",
                size_text(bytes),
                contents.segmented_sizes(topics).map_or(amount, |it| excess_text(&it, bytes))
            ),
            Rule::Compaction { .. } => format!("all but the newest record of each key, among {amount}"),
            Rule::Tombstones { millis } => {
                format!("tombstones older than {}, among {amount}", millis_text(millis))
            }
            Rule::TieringOff => format!(
                "its {}, including the only copy of {}",
                contents.store_text(topics, Cut::End),
                contents.records_text(topics, cut)
            ),
            Rule::Unknown => format!("its settings can't be read, so possibly all of {amount}"),
            Rule::LocalOlderThan { millis } => local(format!("older than {}", millis_text(millis))),
            Rule::LocalLargerThan { bytes } => {
                local(format!("beyond {} in each partition", size_text(bytes)))
            }
        }
    }
}

/// A topic's limits by time and by size.
#[must_use]
pub fn limits(views: &[Vec<Setting>]) -> Vec<Rule> {
    let Some(settings) = views.first() else { return vec![Rule::Unknown] };
    let mut rules = Rule::all(&values_after(settings, &Resource::Broker(None), &[]));
    rules.retain(|rule| matches!(rule, Rule::OlderThan { .. } | Rule::LargerThan { .. }));
    rules
}

/// The rules by which a topic deletes more after the changes than before. `views` has the topic's settings on each
/// broker, because the brokers' defaults may differ, and each broker can become the leader.
#[must_use]
pub fn stricter_rules(views: &[Vec<Setting>], resource: &Resource, changes: Changes<'_>) -> Vec<Rule> {
    let rules = |settings: &[Setting], changes| Rule::all(&values_after(settings, resource, changes));
    let mut found = Vec::new();
    for settings in views {
        let old = rules(settings, &[]);
        found.extend(
            rules(settings, changes).into_iter().filter(|new| !old.iter().any(|old| old.covers(*new))),
        );
    }
    if views.is_empty() {
        found.extend(changes.iter().filter_map(|(name, value)| rule_without_settings(name, *value)));
    }
    found.order();
    found.dedup_by(|later, first| {
        first.covers(*later) || matches!((first, later), (Rule::Compaction { .. }, Rule::Tombstones { .. }))
    });
    found
}

/// The worst that a change can do to a topic whose settings can't be read.
fn rule_without_settings(name: &str, value: Option<&str>) -> Option<Rule> {
    let (key, ..) = KEYS.iter().find(|(topic, broker, _)| name == *topic || name == *broker)?;
    match (*key, value.map(str::trim)) {
        ("retention.ms", Some(value)) => value.parse().ok().map(|millis| Rule::OlderThan { millis }),
        ("retention.bytes", Some(value)) => {
            value.parse().ok().filter(|it| *it >= 0).map(|bytes| Rule::LargerThan { bytes })
        }
        ("local.retention.ms" | "local.retention.bytes", _) => None,
        (TIERED, value) => {
            value.is_none_or(|it| !it.eq_ignore_ascii_case("true")).then_some(Rule::TieringOff)
        }
        _ => Some(Rule::Unknown),
    }
}

/// The values of `KEYS` that a topic has after changes at a resource.
fn values_after(settings: &[Setting], resource: &Resource, changes: Changes<'_>) -> [String; KEYS.len()] {
    let level = resource.source();
    let setting = |key: &str| settings.iter().find(|setting| setting.name == key);
    let change = |name: &str| changes.iter().find(|it| it.0 == name).map(|it| it.1);
    let mut values = KEYS.map(|(key, broker_key, default)| {
        // A more specific value hides the value that changes.
        let is_hidden = setting(key).is_some_and(|setting| setting.config_source < level);
        let name = if matches!(resource, Resource::Topic(_)) { key } else { broker_key };
        match change(name).filter(|_| !is_hidden) {
            Some(Some(value)) => value.to_owned(),
            Some(None) => {
                setting(key).and_then(|it| inherited(it, level)).unwrap_or_else(|| default.to_owned())
            }
            None => value_of(settings, key).unwrap_or(default).to_owned(),
        }
    });
    // A tiered topic doesn't inherit compaction, so switching tiering off can begin it.
    let had_policy =
        setting(POLICY).is_some_and(|it| it.config_source == Resource::Topic(String::new()).source());
    let [policy, tiered, ..] = &mut values;
    if tiered.trim().eq_ignore_ascii_case("true")
        && !change(POLICY).map_or(had_policy, |value| value.is_some())
    {
        *policy = policy.replace("compact", "");
    }
    values
}

/// The value that a setting falls back on if its value from the source `level` is removed.
fn inherited(setting: &Setting, level: i8) -> Option<String> {
    let synonym =
        setting.synonyms.iter().find(|synonym| synonym.source > level && synonym.value.is_some())?;
    let value = synonym.value.as_deref()?;
    let factor = match synonym.name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => return Some(value.to_owned()),
    };
    Some(value.parse::<i64>().ok()?.saturating_mul(factor).to_string())
}

/// Says how much a limit deletes of partitions, each with its size and its `segment.bytes`. A segment is deleted only
/// if the limit is left without it, and no request shows where segments end. So the answer is a range.
fn excess_text(partitions: &[(i64, Option<i64>)], limit: i64) -> String {
    let (mut least, mut most) = (0, 0);
    for (size, segment) in partitions {
        let excess = (size - limit).max(0);
        let may_stay = if limit == 0 { 0 } else { segment.unwrap_or(excess) };
        (least, most) = (least + (excess - may_stay).max(0), most + excess);
    }
    let why = "only whole segments are deleted (segment.bytes)";
    match least {
        _ if least == most => size_text(most),
        0 => format!("at most {} and possibly nothing, because {why}", size_text(most)),
        _ => format!("between {} and {}, because {why}", size_text(least), size_text(most)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::describe_configs_response::DescribeConfigsSynonym;

    fn setting(name: &str, value: &str, config_source: i8) -> Setting {
        Setting { name: name.into(), value: Some(value.into()), config_source, ..Setting::default() }
    }

    /// A topic with the policy as its own setting, and its own retention of 30 days where brokers have one hour.
    fn rules(policy: &str, resource: &Resource, set: &[&str], reset: &[&str]) -> Vec<Rule> {
        let hours =
            DescribeConfigsSynonym { name: "log.retention.hours".into(), value: Some("1".into()), source: 4 };
        let retention = Setting { synonyms: vec![hours], ..setting("retention.ms", "2592000000", 1) };
        let settings = [setting("cleanup.policy", policy, 1), retention, setting("retention.bytes", "-1", 5)];
        let set =
            set.iter().map(|text| text.split_once('=').map(|(name, value)| (name, Some(value))).unwrap());
        let changes: Vec<_> = set.chain(reset.iter().map(|name| (*name, None))).collect();
        stricter_rules(&[settings.into()], resource, &changes)
    }

    #[test]
    fn the_own_default_of_one_broker_hides_no_loss_on_the_others() {
        let views = [2, 4, 4].map(|source| vec![setting("retention.ms", "-1", source)]);
        let rules =
            |views| stricter_rules(views, &Resource::Broker(None), &[("log.retention.ms", Some("5"))]);
        assert_eq!((rules(&views[..1]), rules(&views)), (vec![], vec![Rule::OlderThan { millis: 5 }]));
    }

    #[test]
    fn switching_tiering_off_is_a_loss_and_may_begin_compaction() {
        let (topic, off) = (&Resource::Topic("t".to_owned()), &[(TIERED, None)]);
        let views = [vec![setting(TIERED, "true", 1), setting(POLICY, "compact", 3)]];
        assert_eq!(
            stricter_rules(&views, topic, off),
            [Rule::Compaction { lag_millis: 0 }, Rule::TieringOff]
        );
        assert!(stricter_rules(&[], topic, off).contains(&Rule::TieringOff), "the settings are unknown");
        assert_eq!(stricter_rules(&[], topic, &[("retention.ms", Some("-1"))]), []);
    }

    #[test]
    fn no_default_stands_in_for_settings_that_cannot_be_read() {
        let rules = |change| stricter_rules(&[], &Resource::Topic("t".to_owned()), &[change]);
        assert_eq!(
            [rules(("retention.ms", None)), rules((POLICY, Some("delete"))), limits(&[])],
            [[Rule::Unknown]; 3]
        );
        assert_eq!(rules(("retention.bytes", Some("9"))), [Rule::LargerThan { bytes: 9 }]);
    }

    #[test]
    fn only_changes_that_delete_more_are_losses() {
        let topic = &Resource::Topic("t".to_owned());
        assert_eq!(rules("delete", topic, &["retention.ms=5"], &[]), [Rule::OlderThan { millis: 5 }]);
        assert_eq!(rules("delete", topic, &["retention.bytes=9"], &[]), [Rule::LargerThan { bytes: 9 }]);
        assert_eq!(
            rules("delete", topic, &["cleanup.policy=compact"], &[]),
            [Rule::Compaction { lag_millis: 0 }]
        );
        assert_eq!(
            rules("compact", topic, &["delete.retention.ms=5"], &[]),
            [Rule::Tombstones { millis: 5 }]
        );
        assert_eq!(
            rules("compact", topic, &[], &["cleanup.policy"]),
            [Rule::OlderThan { millis: 2_592_000_000 }]
        );
        assert_eq!(rules("delete", topic, &[], &["retention.ms"]), [Rule::OlderThan { millis: 3_600_000 }]);
        assert_eq!(rules("delete", topic, &["retention.ms=-1"], &[]), []);
        assert_eq!(rules("delete", topic, &["retention.ms=2592000001"], &[]), []);
        assert_eq!(rules("compact", topic, &["retention.ms=5"], &[]), []);
        assert_eq!(rules("compact,delete", topic, &["cleanup.policy=compact"], &[]), []);
    }

    #[test]
    fn a_limit_by_size_is_announced_in_whole_segments() {
        const MB: i64 = 1_000_000;
        let text = |segment, limit| excess_text(&[(25 * MB, segment); 4], limit);
        for segment in [Some(1 << 30), None] {
            assert!(
                text(segment, MB).starts_with("at most 96.0 MB and possibly nothing"),
                "{}",
                text(segment, MB)
            );
            assert_eq!(text(segment, 0), "100.0 MB");
        }
        assert!(text(Some(2 * MB), MB).starts_with("between 88.0 MB and 96.0 MB"));
        assert_eq!(text(Some(2 * MB), 25 * MB), size_text(0));
    }

    #[test]
    fn defaults_of_brokers_reach_only_topics_without_a_value_of_their_own() {
        let all = &Resource::Broker(None);
        assert_eq!(rules("delete", all, &["log.retention.ms=5"], &[]), []);
        assert_eq!(rules("delete", all, &["log.retention.bytes=9"], &[]), [Rule::LargerThan { bytes: 9 }]);
    }
}

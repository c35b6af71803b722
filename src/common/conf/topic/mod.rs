//! Checks topic settings. Values that would need a feature which isn't implemented are rejected.

mod describe;
mod table;
mod tiering;

pub use describe::{ConfigEntry, describe, describe_broker, describe_dynamic_defaults};
pub use table::{SCHEMA_KEYS, TOPIC_KEYS, TopicConfigKey};
pub use tiering::Tiering;

use super::dynamic::EffectiveConf;
use super::keys::{ConfigType, nearest};
use ringlog_base::SortedMap;
use ringlog_base::limits::{CONFIG_VALUE_BYTES_MAX, STRING_BYTES_MAX};

/// Maximum number of problems in one error message.
const PROBLEMS_MAX: usize = 10;

/// The settings of a topic after all checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConf {
    pub max_message_bytes: usize,
    pub segment_bytes: usize,
    pub segment_ms: i64,
    /// How long records are kept. `None` keeps them for ever.
    pub retention_ms: Option<i64>,
    /// Maximum size of a partition's log. `None` sets no limit.
    pub retention_bytes: Option<u64>,
    /// Whether `message.timestamp.type` is LogAppendTime.
    pub log_append_time: bool,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
    /// Whether `cleanup.policy` includes `delete`.
    pub cleanup_delete: bool,
    /// Whether `cleanup.policy` includes `compact`.
    pub cleanup_compact: bool,
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_dirty_millionths: u32,
    pub min_compaction_lag_ms: i64,
    pub max_compaction_lag_ms: i64,
    pub delete_retention_ms: i64,
    pub min_insync_replicas: usize,
    /// `Some` with `remote.storage.enable`.
    pub tiering: Option<Tiering>,
}

/// Validates the value of one topic setting.
///
/// # Errors
/// The reason, in Kafka's words.
pub fn check_value(name: &str, value: &str) -> Result<(), String> {
    let Some(key) = table::topic_key(name) else { return Err(unknown(name)) };
    // Replica lists may be long: `kafka-reassign-partitions --throttle` lists every moving replica in one string.
    let lists_replicas = key.kind == ConfigType::Replicas;
    let most = if lists_replicas { STRING_BYTES_MAX } else { CONFIG_VALUE_BYTES_MAX };
    if value.len() > most {
        return Err(format!("The value for configuration {name} is longer than {most} bytes"));
    }
    let invalid = |why: String| format!("Invalid value {value} for configuration {name}: {why}");
    match key.kind.check(value) {
        Err(why) if lists_replicas => {
            Err(format!("Invalid value [{value}] for configuration {name}: {name} {why}"))
        }
        Err(why) => Err(invalid(why)),
        Ok(()) => match key.unsupported {
            Some(why) if key.kind.normalize(value) != default_of(key) => Err(invalid(why.to_owned())),
            _ => Ok(()),
        },
    }
}

/// A setting's default when neither the topic nor the broker has another value.
fn default_of(key: &TopicConfigKey) -> &'static str {
    key.broker_key.and_then(super::keys::key).map_or(key.default, |broker| broker.default)
}

/// What to set instead of one of Confluent's or Redpanda's settings for the validation of records.
#[must_use]
pub fn counterpart(name: &str) -> Option<&'static str> {
    match name.strip_prefix("confluent.").or(name.strip_prefix("redpanda."))? {
        "key.schema.validation" | "key.schema.id.validation" => Some("key.schema.validation=id"),
        "value.schema.validation" | "value.schema.id.validation" => Some("value.schema.validation=id"),
        "key.subject.name.strategy" | "value.subject.name.strategy" | "schema.validation.context.name" => {
            Some("schema.subject.prefix")
        }
        _ => None,
    }
}

fn unknown(name: &str) -> String {
    let hint = counterpart(name).or_else(|| nearest(name, TOPIC_KEYS.iter().map(|key| key.name)));
    let hint = hint.map_or_else(String::new, |near| format!(" (did you mean {near}?)"));
    format!("Unknown topic config name: {name}{hint}")
}

/// The form in which a setting's value is stored and shown.
#[must_use]
pub fn normalize(name: &str, value: &str) -> String {
    table::topic_key(name).map_or_else(|| value.to_owned(), |key| key.kind.normalize(value))
}

/// If the setting is a list, its value for topics that don't override it.
#[must_use]
pub fn list_default(name: &str, broker: &EffectiveConf<'_>) -> Option<String> {
    let key = table::topic_key(name)
        .filter(|key| matches!(key.kind, ConfigType::ListOf(_) | ConfigType::Replicas))?;
    Some(describe::effective_value(key, &SortedMap::new(), broker))
}

/// Converts a checked ratio to millionths, because floating-point numbers can't be compared exactly.
fn millionths(ratio: &str) -> u32 {
    let ratio = ratio.parse::<f64>().expect("checked");
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it lies between 0 and 1")]
    let millionths = (ratio * 1e6).round() as u32;
    millionths
}

impl TopicConf {
    /// Checks a topic's overrides, and combines them with the broker's settings.
    ///
    /// # Errors
    /// The first problems, at most `PROBLEMS_MAX`.
    pub fn check(
        overrides: &SortedMap<String, String>,
        broker: &EffectiveConf<'_>,
    ) -> Result<Self, Vec<String>> {
        let strangers = overrides.keys().filter(|name| table::topic_key(name).is_none());
        let mut problems: Vec<String> = strangers.map(|name| unknown(name)).take(PROBLEMS_MAX).collect();
        if problems.is_empty() {
            let checked = overrides.iter().filter_map(|(name, value)| check_value(name, value).err());
            problems.extend(checked.take(PROBLEMS_MAX));
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        let value = |name: &str| {
            let key = table::topic_key(name).expect("asked for a known setting");
            describe::effective_value(key, overrides, broker)
        };
        let int = |name: &str| value(name).parse::<i64>().expect("checked");
        let size = |name: &str| usize::try_from(int(name)).unwrap_or(0);
        let policy = value("cleanup.policy");
        let has = |word: &str| policy.split(',').any(|part| part.trim() == word);
        Ok(TopicConf {
            max_message_bytes: size("max.message.bytes"),
            segment_bytes: size("segment.bytes"),
            segment_ms: int("segment.ms"),
            retention_ms: Some(int("retention.ms")).filter(|ms| *ms >= 0),
            retention_bytes: u64::try_from(int("retention.bytes")).ok(),
            log_append_time: value("message.timestamp.type") == "LogAppendTime",
            timestamp_before_max_ms: int("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: int("message.timestamp.after.max.ms"),
            cleanup_delete: has("delete"),
            cleanup_compact: has("compact"),
            min_dirty_millionths: millionths(&value("min.cleanable.dirty.ratio")),
            min_compaction_lag_ms: int("min.compaction.lag.ms"),
            max_compaction_lag_ms: int("max.compaction.lag.ms"),
            delete_retention_ms: int("delete.retention.ms"),
            min_insync_replicas: size("min.insync.replicas"),
            tiering: Tiering::read(&value),
        })
    }

    /// The settings for a topic whose overrides `check` refuses, for example because a newer version wrote them. The valid
    /// overrides apply, but no record is deleted or compacted away, because a refused override may be meant to keep it.
    #[must_use]
    pub fn keeping_all(overrides: &SortedMap<String, String>, broker: &EffectiveConf<'_>) -> Self {
        let mut valid = overrides.clone();
        valid.retain(|name, value| check_value(name, value).is_ok());
        let conf = TopicConf::check(&valid, broker).unwrap_or_else(|_| TopicConf::defaults(broker));
        TopicConf {
            retention_ms: None,
            retention_bytes: None,
            min_compaction_lag_ms: i64::MAX,
            max_compaction_lag_ms: i64::MAX,
            tiering: conf.tiering.map(|it| Tiering {
                local_retention_ms: None,
                local_retention_bytes: None,
                ..it
            }),
            ..conf
        }
    }

    /// The settings of a topic without overrides.
    ///
    /// # Panics
    /// Never: the broker's settings were checked.
    #[must_use]
    pub fn defaults(broker: &EffectiveConf<'_>) -> Self {
        TopicConf::check(&SortedMap::new(), broker).expect("nothing is overridden")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;

    fn overrides(pairs: &[(&str, &str)]) -> SortedMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn unknown_and_invalid_settings_are_refused_in_kafkas_words() {
        assert!(check_value("no.such", "1").unwrap_err().starts_with("Unknown topic config name: no.such"));
        let foreign = check_value("redpanda.value.schema.id.validation", "true").unwrap_err();
        assert!(foreign.ends_with("(did you mean value.schema.validation=id?)"), "{foreign}");
        let wrong = check_value("cleanup.policy", "zzz").unwrap_err();
        assert_eq!(
            wrong,
            "Invalid value zzz for configuration cleanup.policy: String must be one of: compact, delete"
        );
        assert_eq!(check_value("compression.type", "producer"), Ok(()), "a default may be said");
        assert!(check_value("compression.lz4.level", "12").is_err(), "lz4 has one level here");
        assert!(check_value("remote.copy.lag.ms", "5").is_err());
        assert_eq!(check_value("remote.copy.lag.ms", "0"), Ok(()));
        let list =
            |entries| check_value("leader.replication.throttled.replicas", &vec!["0:1"; entries].join(","));
        assert_eq!([list(8192).is_ok(), list(8193).is_ok()], [true, false], "as long as a string can be");
        let wrong = check_value("leader.replication.throttled.replicas", "zz").unwrap_err();
        assert!(wrong.starts_with(
            "Invalid value [zz] for configuration leader.replication.throttled.replicas: \
             leader.replication.throttled.replicas must be the literal '*' or a list of replicas"
        ));
    }

    #[test]
    fn overrides_win_over_the_broker() {
        let (start, none) = (BrokerConf::defaults(), SortedMap::new());
        let changed = overrides(&[("message.max.bytes", "5000"), ("log.retention.ms", "77")]);
        let plain = EffectiveConf { startup: &start, all_brokers: &none, this_broker: &none };
        let later = EffectiveConf { all_brokers: &changed, ..plain };
        let given = overrides(&[("retention.ms", "-1"), ("cleanup.policy", "compact,delete")]);
        let conf = TopicConf::check(&given, &later).unwrap();
        assert_eq!((conf.retention_ms, conf.cleanup_compact, conf.cleanup_delete), (None, true, true));
        assert_eq!(conf.max_message_bytes, 5000);
        assert_eq!(TopicConf::defaults(&plain).retention_ms, Some(604_800_000));
        assert_eq!(TopicConf::defaults(&later).retention_ms, Some(77));
        assert_eq!(TopicConf::defaults(&plain).max_message_bytes, 1_048_588);
        let kept = TopicConf::check(&overrides(&[("cleanup.policy", "")]), &plain).unwrap();
        assert_eq!((kept.cleanup_compact, kept.cleanup_delete), (false, false));
    }

    #[test]
    fn a_topic_with_an_unknown_setting_keeps_its_records_and_its_other_settings() {
        let (start, none) = (BrokerConf::defaults(), SortedMap::new());
        let broker = EffectiveConf { startup: &start, all_brokers: &none, this_broker: &none };
        let given = overrides(&[
            ("retention.hold", "true"),
            ("min.insync.replicas", "3"),
            ("remote.storage.enable", "true"),
        ]);
        let conf = TopicConf::keeping_all(&given, &broker);
        assert_eq!(
            (conf.retention_ms, conf.min_compaction_lag_ms, conf.min_insync_replicas),
            (None, i64::MAX, 3)
        );
        assert_eq!(conf.tiering.map(|it| it.local_retention_ms), Some(None));
    }

    #[test]
    fn only_list_settings_have_a_list_default() {
        let (start, none) = (BrokerConf::defaults(), SortedMap::new());
        let effective = EffectiveConf { startup: &start, all_brokers: &none, this_broker: &none };
        assert_eq!(list_default("cleanup.policy", &effective), Some("delete".to_owned()));
        assert_eq!(list_default("leader.replication.throttled.replicas", &effective), Some(String::new()));
        assert_eq!(list_default("retention.ms", &effective), None);
    }
}

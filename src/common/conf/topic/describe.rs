//! Describes topic and broker settings for DescribeConfigs: each with its value, its source and its synonyms
//! (`docs/internals/kafka-behaviour.md`, row 25).

use super::table::{SCHEMA_KEYS, TOPIC_KEYS, TopicConfigKey};
use crate::dynamic::{
    ConfigSynonym, DEFAULT_CONFIG, DEFAULTS_UNDER_OTHER_NAMES, DYNAMIC_KEYS, DefaultUnderOtherName,
    EffectiveConf, MAINTENANCE_DOC, STATIC_BROKER_CONFIG, TOPIC_CONFIG, fixed_settings, runtime_settings,
};
use crate::kafka_only::{KAFKA_ONLY_SETTINGS, KafkaOnlySetting, KafkaOnlyValue};
use crate::{BROKER_KEYS, ConfigKey, ConfigType};
use ringlog_base::SortedMap;
use ringlog_base::shared_names::MAINTENANCE_KEY;

/// One setting in the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    pub name: &'static str,
    pub value: Option<String>,
    /// The layer that the value comes from, as in `ConfigSynonym::source`.
    pub source: i8,
    /// Whether the setting can't change at runtime.
    pub read_only: bool,
    /// Kafka's code for the setting's type: 1 boolean, 2 string, 3 int, 5 long, 6 double, 7 list, 9 secret. The values
    /// of a secret are omitted.
    pub kind: i8,
    pub doc: &'static str,
    /// The values in all layers, in order of precedence.
    pub synonyms: Vec<ConfigSynonym>,
}

/// Kafka's code for the config type PASSWORD, whose values are never shown.
const SECRET: i8 = 9;

impl ConfigEntry {
    #[must_use]
    pub fn is_secret(&self) -> bool {
        self.kind == SECRET
    }
}

fn kind_number(kind: ConfigType) -> i8 {
    match kind {
        ConfigType::Bool => 1,
        ConfigType::Text | ConfigType::Address | ConfigType::AddressCounts | ConfigType::OneOf(_) => 2,
        ConfigType::Int { max, .. } | ConfigType::IntOr { max, .. } if max <= i64::from(i32::MAX) => 3,
        ConfigType::Int { .. } | ConfigType::IntOr { .. } => 5,
        ConfigType::Ratio => 6,
        ConfigType::Secret => SECRET,
        ConfigType::ListOf(_)
        | ConfigType::Replicas
        | ConfigType::Voters
        | ConfigType::Listeners
        | ConfigType::LogLevels => 7,
    }
}

/// A setting's value for a topic with these overrides.
pub(super) fn effective_value(
    key: &TopicConfigKey,
    overrides: &SortedMap<String, String>,
    broker: &EffectiveConf<'_>,
) -> String {
    let own = || key.broker_key.map_or(key.default, |name| broker.value(name)).to_owned();
    overrides.get(key.name).cloned().unwrap_or_else(own)
}

/// The settings of a topic. Those that Apache Kafka lacks are listed only if they are set, because tools copy this list
/// to other clusters.
#[must_use]
pub fn describe(overrides: &SortedMap<String, String>, broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let one = |key: &TopicConfigKey| {
        let own =
            |value: &String| ConfigSynonym { name: key.name, value: value.clone(), source: TOPIC_CONFIG };
        let mut synonyms: Vec<ConfigSynonym> = overrides.get(key.name).map(own).into_iter().collect();
        if let Some(name) = key.broker_key {
            synonyms.extend(broker.synonyms(name));
        }
        if let Some(name) = key.kafka_broker_key {
            synonyms.push(ConfigSynonym { name, value: key.default.to_owned(), source: DEFAULT_CONFIG });
        }
        ConfigEntry {
            name: key.name,
            value: Some(effective_value(key, overrides, broker)),
            source: synonyms.first().map_or(DEFAULT_CONFIG, |first| first.source),
            read_only: false,
            kind: kind_number(key.kind),
            doc: key.doc,
            synonyms,
        }
    };
    TOPIC_KEYS
        .iter()
        .filter(|key| !SCHEMA_KEYS.contains(&key.name) || overrides.contains_key(key.name))
        .map(one)
        .collect()
}

/// All settings of this broker: Ringlog's own, and those that Kafka's tools expect under other names.
#[must_use]
pub fn describe_broker(broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let in_kafkas_form =
        |key: &&ConfigKey| KAFKA_ONLY_SETTINGS.iter().any(|setting| setting.name == key.name);
    let own = BROKER_KEYS.iter().filter(|key| !in_kafkas_form(key));
    let mut list: Vec<ConfigEntry> = own.map(|key| describe_broker_key(key, broker)).collect();
    list.extend(TOPIC_KEYS.iter().filter_map(describe_topic_default));
    let under_other_name = |there: &DefaultUnderOtherName| {
        let kind = if there.unit_ms == 1 { 5 } else { 3 };
        let doc = "The default of a setting in milliseconds, which takes precedence.";
        describe_fixed(there.other_name, kind, Some(there.value()), doc)
    };
    list.extend(DEFAULTS_UNDER_OTHER_NAMES.iter().map(under_other_name));
    list.extend(KAFKA_ONLY_SETTINGS.iter().map(|setting| describe_kafka_only(setting, broker)));
    list.extend(runtime_settings().filter_map(|key| describe_dynamic(key.name, key.kind, key.doc, broker)));
    list.push(describe_maintenance(broker));
    for set in describe_fixed_settings(broker) {
        list.retain(|entry| entry.name != set.name);
        list.push(set);
    }
    list
}

/// Describes `broker.maintenance` even if it was never set, so that tools can see that the broker supports it.
fn describe_maintenance(broker: &EffectiveConf<'_>) -> ConfigEntry {
    let off = || {
        let kind = kind_number(ConfigType::Bool);
        describe_fixed(MAINTENANCE_KEY, kind, Some("false".to_owned()), MAINTENANCE_DOC)
    };
    let entry =
        describe_dynamic(MAINTENANCE_KEY, ConfigType::Bool, MAINTENANCE_DOC, broker).unwrap_or_else(off);
    ConfigEntry { read_only: false, ..entry }
}

/// Describes a Kafka-only setting. Its source is that of the Ringlog setting that supplies its value.
fn describe_kafka_only(setting: &KafkaOnlySetting, broker: &EffectiveConf<'_>) -> ConfigEntry {
    let of = |name: &str| {
        let value = Some(broker.value(name).to_owned()).filter(|value| !value.is_empty());
        value.map(|value| (value, broker.startup_value(name).1))
    };
    let found = match setting.value {
        KafkaOnlyValue::Fixed(text) => Some((text.to_owned(), false)),
        KafkaOnlyValue::None => None,
        KafkaOnlyValue::SameAs(name) => of(name),
        KafkaOnlyValue::Listener(names) => {
            let full = |at: String| if at.contains("://") { at } else { format!("PLAINTEXT://{at}") };
            names.iter().find_map(|name| of(name)).map(|(at, is_set)| (full(at), is_set))
        }
    };
    let (value, is_set) = found.unzip();
    let mut entry = describe_fixed(setting.name, setting.kind, value, setting.doc);
    if is_set == Some(true) {
        entry.source = STATIC_BROKER_CONFIG;
        entry.synonyms.iter_mut().for_each(|synonym| synonym.source = STATIC_BROKER_CONFIG);
    }
    entry
}

fn describe_broker_key(key: &ConfigKey, broker: &EffectiveConf<'_>) -> ConfigEntry {
    // Kafka's tools read the directory from `log.dirs`, even if there is only one.
    let name =
        if key.name == "log.dirs" && broker.value(key.name).is_empty() { "data.dir" } else { key.name };
    let mut synonyms: Vec<ConfigSynonym> =
        broker.synonyms(name).into_iter().filter(|layer| !layer.value.is_empty()).collect();
    let is_secret = key.kind == ConfigType::Secret;
    if is_secret {
        synonyms.iter_mut().for_each(|synonym| synonym.value.clear());
    }
    ConfigEntry {
        name: key.name,
        value: synonyms.first().filter(|_| !is_secret).map(|first| first.value.clone()),
        source: synonyms.first().map_or(DEFAULT_CONFIG, |first| first.source),
        read_only: !DYNAMIC_KEYS.contains(&key.name),
        kind: kind_number(key.kind),
        doc: key.doc,
        synonyms,
    }
}

/// Describes the Kafka broker setting that holds the default of a topic setting, in cases where Ringlog supports only
/// one value.
fn describe_topic_default(key: &TopicConfigKey) -> Option<ConfigEntry> {
    Some(describe_fixed(key.kafka_broker_key?, kind_number(key.kind), Some(key.default.to_owned()), key.doc))
}

fn describe_fixed(name: &'static str, kind: i8, value: Option<String>, doc: &'static str) -> ConfigEntry {
    let synonyms = value
        .iter()
        .map(|value| ConfigSynonym { name, value: value.clone(), source: DEFAULT_CONFIG })
        .collect();
    ConfigEntry { name, value, source: DEFAULT_CONFIG, read_only: true, kind, doc, synonyms }
}

/// Describes only the cluster-wide dynamic settings.
#[must_use]
pub fn describe_dynamic_defaults(broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let nobody = SortedMap::new();
    let all_brokers = EffectiveConf { this_broker: &nobody, ..*broker };
    let known =
        BROKER_KEYS.iter().filter(|key| DYNAMIC_KEYS.contains(&key.name)).copied().chain(runtime_settings());
    let changed = known.filter_map(|key| describe_dynamic(key.name, key.kind, key.doc, &all_brokers));
    changed.chain(describe_fixed_settings(&all_brokers)).collect()
}

/// Describes the `FixedSetting`s that a client has set dynamically. Only their defaults are accepted as values.
fn describe_fixed_settings(broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let doc = "Only the default can be set at runtime.";
    fixed_settings().filter_map(|fixed| describe_dynamic(fixed.name, fixed.kind, doc, broker)).collect()
}

fn describe_dynamic(
    name: &'static str,
    kind: ConfigType,
    doc: &'static str,
    broker: &EffectiveConf<'_>,
) -> Option<ConfigEntry> {
    let synonyms = broker.dynamic_values(name);
    let first = synonyms.first()?;
    let (value, source) = (Some(first.value.clone()), first.source);
    Some(ConfigEntry { name, value, source, read_only: false, kind: kind_number(kind), doc, synonyms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;
    use ringlog_base::Order;

    fn with<T>(all_brokers: &[(&str, &str)], look: impl FnOnce(&EffectiveConf<'_>) -> T) -> T {
        let (start, nobody) = (BrokerConf::defaults(), SortedMap::new());
        let all_brokers =
            all_brokers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        look(&EffectiveConf { startup: &start, all_brokers: &all_brokers, this_broker: &nobody })
    }

    /// Value, source, and synonyms with their sources.
    type EntryValues = (Option<String>, i8, Vec<(&'static str, String, i8)>);

    fn values_of(all: &[ConfigEntry], name: &str) -> EntryValues {
        let one = all.iter().find(|one| one.name == name).unwrap_or_else(|| panic!("{name} is told"));
        let synonyms = one.synonyms.iter().map(|s| (s.name, s.value.clone(), s.source)).collect();
        (one.value.clone(), one.source, synonyms)
    }

    fn text(value: &str) -> Option<String> {
        Some(value.to_owned())
    }

    #[test]
    fn synonyms_name_every_layer_as_kafka_does() {
        let overrides = SortedMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]);
        let all = with(&[("log.roll.ms", "5")], |broker| describe(&overrides, broker));
        assert_eq!(all.len(), TOPIC_KEYS.len() - SCHEMA_KEYS.len());
        let policy =
            vec![("cleanup.policy", "compact".to_owned(), 1), ("log.cleanup.policy", "delete".to_owned(), 5)];
        assert_eq!(values_of(&all, "cleanup.policy"), (text("compact"), 1, policy));
        assert_eq!(values_of(&all, "retention.ms"), (text("604800000"), 5, vec![]));
        let roll = vec![("log.roll.ms", "5".to_owned(), 3), ("log.roll.hours", "168".to_owned(), 5)];
        assert_eq!(values_of(&all, "segment.ms"), (text("5"), 3, roll));
        let flush = vec![("log.flush.interval.messages", "9223372036854775807".to_owned(), 5)];
        assert_eq!(values_of(&all, "flush.messages"), (text("9223372036854775807"), 5, flush));
        let ratio = vec![("log.cleaner.min.cleanable.ratio", "0.5".to_owned(), 5)];
        assert_eq!(values_of(&all, "min.cleanable.dirty.ratio"), (text("0.5"), 5, ratio));
        assert_eq!(values_of(&all, "flush.ms"), (text("9223372036854775807"), 5, vec![]));
    }

    #[test]
    fn a_brokers_settings_have_kafkas_names_too() {
        let all = with(&[("message.max.bytes", "5")], describe_broker);
        let mut names: Vec<_> = all.iter().map(|one| one.name).collect();
        names.order();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "each name once: {names:?}");
        assert_eq!(values_of(&all, "log.retention.ms"), (None, 5, vec![]));
        assert_eq!(values_of(&all, "log.retention.hours").0, text("168"));
        assert_eq!(values_of(&all, "broker.id").0, text("1"));
        assert_eq!(values_of(&all, "listeners").0, text("PLAINTEXT://127.0.0.1:9092"));
        assert_eq!(values_of(&all, "advertised.listeners").0, text("PLAINTEXT://127.0.0.1:9092"));
        assert_eq!(values_of(&all, "broker.rack"), (None, 5, vec![]));
        assert_eq!(values_of(&all, "message.max.bytes").0, text("5"));
        assert!(all.iter().any(|one| one.name == "message.max.bytes" && !one.read_only));
        let changes = with(&[("message.max.bytes", "5")], describe_dynamic_defaults);
        assert_eq!(changes.len(), 1);
        assert_eq!(values_of(&changes, "message.max.bytes").2, [("message.max.bytes", "5".to_owned(), 3)]);
    }

    #[test]
    fn every_broker_key_behind_a_setting_exists() {
        for key in TOPIC_KEYS {
            let known = |name: &str| BROKER_KEYS.iter().any(|known| known.name == name);
            assert!(key.broker_key.is_none_or(known), "{}", key.name);
        }
    }
}

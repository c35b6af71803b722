//! Dynamic broker settings: which settings can change at runtime, and which value is in force.
//!
//! The order of precedence is: the dynamic setting of this broker, the dynamic setting for all brokers, the value at
//! startup, the default. Dynamic settings are stored in the cluster metadata and survive a restart.

use super::broker::BrokerConf;
use super::connections;
use super::keys::{ConfigKey, ConfigType, key};
use super::layers::ValueSource;
use super::remote::RemoteSettings;
use super::topic::TOPIC_KEYS;
use ringlog_base::SortedMap;
use ringlog_base::shared_names::{CORDON_KEY, DIR_MOVE_RATE_KEY, MAINTENANCE_KEY, METADATA_ENTRIES_KEY};

/// Settings that can change at runtime. Most are topic defaults, whose changes apply to existing topics at once.
pub const DYNAMIC_KEYS: &[&str] = &[
    AUTO_BALANCE_KEY,
    AUTO_BALANCE_RATE_KEY,
    "compression.type",
    "doctor.silence",
    "log.cleanup.policy",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.ms",
    "log.roll.ms",
    "log.segment.bytes",
    connections::RATE_KEY,
    connections::OPEN_KEY,
    connections::PER_ADDRESS_KEY,
    connections::OVERRIDES_KEY,
    "message.max.bytes",
    "min.insync.replicas",
    "producer.id.expiration.ms",
    super::arrival::PUBLISHED_KEY,
    RemoteSettings::UPLOAD_RATE,
];

/// The setting that lets the active controller move replicas to brokers that have too few replicas.
pub const AUTO_BALANCE_KEY: &str = "auto.balance";
/// The setting that limits how fast a broker copies the replicas that automatic balancing moves, in bytes per second.
pub const AUTO_BALANCE_RATE_KEY: &str = "auto.balance.max.bytes.per.second";

/// Settings that must be the same for all brokers, because the active controller or any node uses them for the cluster.
const CLUSTER_KEYS: &[&str] =
    &[AUTO_BALANCE_KEY, AUTO_BALANCE_RATE_KEY, METADATA_ENTRIES_KEY, "doctor.silence"];

pub(super) const MAINTENANCE_DOC: &str =
    "Whether other brokers lead the partitions of this one, because somebody works on it.";

/// Limits the bytes per second that this broker replicates as a follower, for the replicas that topics list as
/// throttled.
pub const FOLLOWER_THROTTLE_KEY: &str = "follower.replication.throttled.rate";
/// Limits the bytes per second that followers replicate from this broker, for the replicas that topics list as
/// throttled.
pub const LEADER_THROTTLE_KEY: &str = "leader.replication.throttled.rate";

/// The rates that `kafka-reassign-partitions` sets and removes (`docs/internals/kafka-behaviour.md`, row 123).
pub const THROTTLE_KEYS: &[&str] = &[FOLLOWER_THROTTLE_KEY, LEADER_THROTTLE_KEY, DIR_MOVE_RATE_KEY];

/// The settings that only the cluster's metadata can have, and that are described only if they are set.
pub(super) fn runtime_settings() -> impl Iterator<Item = ConfigKey> {
    let rate = |name: &&'static str| ConfigKey {
        name,
        kind: ConfigType::Int { min: 0, max: i64::MAX },
        default: "",
        doc: "Limit for replication, in bytes per second.",
    };
    let cordon = ConfigKey {
        name: CORDON_KEY,
        kind: ConfigType::Text,
        default: "",
        doc: "The entries of log.dirs that get no new replicas, separated by commas, or * for all.",
    };
    THROTTLE_KEYS.iter().map(rate).chain([cordon]).chain([ConfigKey {
        name: METADATA_ENTRIES_KEY,
        kind: ConfigType::Int { min: 1, max: 200_000 },
        default: "",
        doc: "The most users, delegation tokens, entities with quotas, and groups with settings. Five times as many ACLs.",
    }])
}

/// Settings of compaction that Apache Kafka changes at runtime and that Ringlog doesn't have, with Kafka's defaults.
const CLEANER_DEFAULTS: &[FixedSetting] = &[
    FixedSetting { name: "log.cleaner.io.buffer.load.factor", kind: ConfigType::Ratio, value: "0.9" },
    FixedSetting { name: "log.cleaner.io.buffer.size", kind: COUNT, value: "524288" },
    FixedSetting { name: "log.cleaner.threads", kind: COUNT, value: "1" },
];

const COUNT: ConfigType = ConfigType::Int { min: 0, max: i32::MAX as i64 };

/// Compaction settings that are dynamic in Apache Kafka, but that Ringlog reads only at startup.
const STATIC_CLEANER_KEYS: &[&str] = &["log.cleaner.backoff.ms", "log.cleaner.dedupe.buffer.size"];

/// A setting that is dynamic in Apache Kafka, but fixed in Ringlog. Tools send these settings with their default
/// values, so the default is accepted and stored. Other values are refused, because they would have no effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct FixedSetting {
    pub(super) name: &'static str,
    pub(super) kind: ConfigType,
    value: &'static str,
}

pub(super) fn fixed_settings() -> impl Iterator<Item = FixedSetting> {
    let of_topics = TOPIC_KEYS.iter().filter_map(|key| {
        Some(FixedSetting { name: key.kafka_broker_key?, kind: key.kind, value: key.default })
    });
    let at_start = STATIC_CLEANER_KEYS.iter().filter_map(|name| key(name));
    let at_start = at_start.map(|key| FixedSetting { name: key.name, kind: key.kind, value: key.default });
    of_topics.chain(at_start).chain(CLEANER_DEFAULTS.iter().copied())
}

/// A setting whose default Apache Kafka reports under the name of another setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DefaultUnderOtherName {
    /// The name of the setting.
    pub(super) key: &'static str,
    /// The name under which Kafka reports the default.
    pub(super) other_name: &'static str,
    /// Milliseconds per unit of the setting `other_name`.
    pub(super) unit_ms: i64,
}

pub(super) const DEFAULTS_UNDER_OTHER_NAMES: &[DefaultUnderOtherName] = &[
    DefaultUnderOtherName {
        key: "log.flush.interval.ms",
        other_name: "log.flush.scheduler.interval.ms",
        unit_ms: 1,
    },
    DefaultUnderOtherName { key: "log.retention.ms", other_name: "log.retention.hours", unit_ms: HOUR_MS },
    DefaultUnderOtherName { key: "log.roll.ms", other_name: "log.roll.hours", unit_ms: HOUR_MS },
];

const HOUR_MS: i64 = 3_600_000;

impl DefaultUnderOtherName {
    /// The default, converted to the unit of the setting `other_name`.
    pub(super) fn value(&self) -> String {
        let ms = key(self.key).map_or("", |key| key.default);
        ms.parse::<i64>().map_or_else(|_| ms.to_owned(), |ms| (ms / self.unit_ms).to_string())
    }
}

/// The value of a setting in one layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The setting's name in that layer.
    pub name: &'static str,
    pub value: String,
    /// The layer that the value comes from, as Kafka's `ConfigSource` code.
    pub source: i8,
}

// Kafka's codes for the configuration layers (`DescribeConfigsResponse.ConfigSource`).
pub(super) const TOPIC_CONFIG: i8 = 1;
pub(super) const DYNAMIC_BROKER_CONFIG: i8 = 2;
pub(super) const DYNAMIC_DEFAULT_BROKER_CONFIG: i8 = 3;
/// Kafka's code for a value that was configured at startup.
pub(super) const STATIC_BROKER_CONFIG: i8 = 4;
pub(super) const DEFAULT_CONFIG: i8 = 5;
pub(super) const GROUP_CONFIG: i8 = 8;

/// All layers of a broker's settings.
#[derive(Clone, Copy, Debug)]
pub struct EffectiveConf<'a> {
    /// The configuration at startup.
    pub startup: &'a BrokerConf,
    /// Dynamic settings for all brokers.
    pub all_brokers: &'a SortedMap<String, String>,
    /// Dynamic settings of this broker.
    pub this_broker: &'a SortedMap<String, String>,
}

impl<'a> EffectiveConf<'a> {
    /// The value in force. Dynamic values that this build considers invalid are ignored.
    #[must_use]
    pub fn value(&self, name: &str) -> &'a str {
        self.dynamic_value(name).unwrap_or_else(|| self.startup.layers.value(name).0)
    }

    /// The dynamic value of a setting, if there is one. Costs almost nothing if there are no dynamic settings.
    #[must_use]
    pub fn dynamic_value(&self, name: &str) -> Option<&'a str> {
        let fits = |value: &&String| kind(name).is_some_and(|kind| kind.check(value).is_ok());
        let changed = [self.this_broker, self.all_brokers]
            .into_iter()
            .find_map(|changes| changes.get(name).filter(fits));
        changed.map(String::as_str)
    }

    /// Whether a setting is read only at startup and the broker started with a non-default value. Setting it to the
    /// default at runtime would then have no effect.
    #[must_use]
    pub fn is_pinned(&self, name: &str) -> bool {
        STATIC_CLEANER_KEYS.contains(&name)
            && key(name).is_some_and(|key| key.default != self.startup_value(name).0)
    }

    /// The value at startup, and whether it was configured explicitly.
    pub(super) fn startup_value(&self, name: &str) -> (&'a str, bool) {
        let (value, source) = self.startup.layers.value(name);
        (value, source != ValueSource::Default)
    }

    /// The values of a setting in all layers, in order of precedence. Empty if the setting has only its default, and
    /// Kafka reports the default under another setting's name.
    pub(super) fn synonyms(&self, name: &'static str) -> Vec<ConfigSynonym> {
        let mut list = self.dynamic_values(name);
        let (value, source) = self.startup.layers.value(name);
        if source != ValueSource::Default {
            list.push(ConfigSynonym { name, value: value.to_owned(), source: STATIC_BROKER_CONFIG });
        }
        match DEFAULTS_UNDER_OTHER_NAMES.iter().find(|other| other.key == name) {
            None => {
                let value = key(name).map_or("", |key| key.default).to_owned();
                list.push(ConfigSynonym { name, value, source: DEFAULT_CONFIG });
            }
            Some(_) if list.is_empty() => {}
            Some(there) => {
                list.push(ConfigSynonym {
                    name: there.other_name,
                    value: there.value(),
                    source: DEFAULT_CONFIG,
                });
            }
        }
        list
    }

    /// The dynamic values of a setting, in order of precedence.
    pub(super) fn dynamic_values(&self, name: &'static str) -> Vec<ConfigSynonym> {
        let layers =
            [(self.this_broker, DYNAMIC_BROKER_CONFIG), (self.all_brokers, DYNAMIC_DEFAULT_BROKER_CONFIG)];
        let change = |(changes, source): (&SortedMap<String, String>, i8)| {
            changes.get(name).map(|value| ConfigSynonym { name, value: value.clone(), source })
        };
        layers.into_iter().filter_map(change).collect()
    }
}

/// The valid values of a setting, if it is known.
fn kind(name: &str) -> Option<ConfigType> {
    match name {
        MAINTENANCE_KEY => Some(ConfigType::Bool),
        _ => runtime_settings().find(|key| key.name == name).as_ref().or(key(name)).map(|key| key.kind),
    }
}

/// Checks a new value of a dynamic setting, and returns its canonical form.
///
/// # Errors
/// The value is invalid. The message is the same as Kafka's.
pub fn normalize_dynamic_value(name: &str, value: &str) -> Result<String, String> {
    if let Some(fixed) = fixed_settings().find(|fixed| fixed.name == name) {
        let normal = fixed.kind.normalize(value);
        if normal == fixed.value {
            return Ok(normal);
        }
        let advice =
            super::kafka_names::advice(name).unwrap_or_else(|| "set it in the configuration file".to_owned());
        return Err(format!(
            "Invalid value {value} for configuration {name}: only the default {} can be set at runtime; {advice}",
            fixed.value
        ));
    }
    let kind = kind(name).unwrap_or(ConfigType::Text);
    let normal = kind.normalize(value);
    match (name, normal.as_str()) {
        // Apache Kafka validates these two cases separately, with different messages.
        ("log.retention.ms", "0") => {
            Err("requirement failed: log.retention.ms must be unlimited (-1) or, greater \
                                          than or equal to 1"
                .to_owned())
        }
        ("log.roll.ms", "0") => {
            Err("requirement failed: log.roll.ms must be greater than or equal to 1".to_owned())
        }
        _ => match kind.check(&normal) {
            Ok(()) => Ok(normal),
            Err(why) => Err(format!("Invalid value {value} for configuration {name}: {why}")),
        },
    }
}

/// Returns the settings that can't change at runtime.
pub fn find_static_keys<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let is_dynamic = |name: &&str| {
        DYNAMIC_KEYS.contains(name)
            || runtime_settings().any(|key| key.name == *name)
            || *name == MAINTENANCE_KEY
    };
    names.filter(|name| !is_dynamic(name) && fixed_settings().all(|fixed| fixed.name != *name)).collect()
}

/// Checks that settings are changed at the level where they have an effect: for one broker, or for all.
///
/// # Errors
/// The reason, in Kafka's words if Kafka has the rule.
pub fn check_level<'a>(mut names: impl Iterator<Item = &'a str>, is_one_broker: bool) -> Result<(), String> {
    let misplaced = |name: &&str| match is_one_broker {
        true => CLUSTER_KEYS.contains(name),
        false => [MAINTENANCE_KEY, CORDON_KEY].contains(name),
    };
    match names.find(misplaced) {
        None => Ok(()),
        Some(name) if is_one_broker => {
            Err(format!("Cannot set {name} for one broker; set it for all brokers (entity-default)"))
        }
        Some(name) => Err(format!(
            "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BROKER_KEYS;

    #[test]
    fn every_dynamic_key_exists() {
        for name in DYNAMIC_KEYS.iter().chain(DEFAULTS_UNDER_OTHER_NAMES.iter().map(|there| &there.key)) {
            assert!(BROKER_KEYS.iter().any(|key| key.name == *name), "{name}");
        }
    }

    #[test]
    fn the_layer_with_the_highest_precedence_wins() {
        let start = BrokerConf::defaults();
        let change = |value: &str| SortedMap::from([("log.retention.ms".to_owned(), value.to_owned())]);
        let (all_brokers, this_broker, none) = (change("3000"), change("2000"), SortedMap::new());
        let values_of = |this_broker, all_brokers| {
            let effective = EffectiveConf { startup: &start, all_brokers, this_broker };
            let layers = effective.synonyms("log.retention.ms");
            let layers: Vec<_> = layers.into_iter().map(|l| (l.name, l.value, l.source)).collect();
            (effective.value("log.retention.ms").to_owned(), layers)
        };
        let hours = ("log.retention.hours", "168".to_owned(), DEFAULT_CONFIG);
        let all = ("log.retention.ms", "3000".to_owned(), DYNAMIC_DEFAULT_BROKER_CONFIG);
        let this = ("log.retention.ms", "2000".to_owned(), DYNAMIC_BROKER_CONFIG);
        assert_eq!(values_of(&none, &none), ("604800000".to_owned(), vec![]));
        assert_eq!(values_of(&none, &all_brokers), ("3000".to_owned(), vec![all.clone(), hours.clone()]));
        assert_eq!(values_of(&this_broker, &all_brokers), ("2000".to_owned(), vec![this, all, hours]));
        let nonsense = change("soon");
        assert_eq!(
            EffectiveConf { startup: &start, all_brokers: &all_brokers, this_broker: &nonsense }
                .value("log.retention.ms"),
            "3000"
        );
    }

    #[test]
    fn changes_are_checked_in_kafkas_words() {
        assert_eq!(normalize_dynamic_value("message.max.bytes", " 5000 "), Ok("5000".to_owned()));
        assert_eq!(
            normalize_dynamic_value("message.max.bytes", "x"),
            Err("Invalid value x for configuration message.max.bytes: Not a number of type INT".to_owned())
        );
        assert!(
            normalize_dynamic_value("log.retention.ms", "0")
                .unwrap_err()
                .starts_with("requirement failed: log.retention.ms")
        );
        assert_eq!(normalize_dynamic_value("log.retention.ms", "-1"), Ok("-1".to_owned()));
        assert_eq!(normalize_dynamic_value("leader.replication.throttled.rate", "7"), Ok("7".to_owned()));
        assert!(normalize_dynamic_value(MAINTENANCE_KEY, "maybe").is_err());
        assert_eq!(
            find_static_keys(["node.id", "log.roll.ms", MAINTENANCE_KEY, "no.such"].into_iter()),
            ["node.id", "no.such"]
        );
    }

    #[test]
    fn settings_that_are_fixed_here_are_accepted_only_with_their_defaults() {
        for (name, default, other) in [
            ("unclean.leader.election.enable", "False", "true"),
            ("log.cleaner.min.cleanable.ratio", "0.5", "0.1"),
            ("log.cleaner.delete.retention.ms", "86400000", "1"),
            ("log.cleaner.backoff.ms", "15000", "1"),
            ("log.cleaner.threads", "1", "2"),
            ("log.local.retention.ms", "-2", "5"),
        ] {
            assert!(find_static_keys([name].into_iter()).is_empty(), "{name}");
            assert_eq!(normalize_dynamic_value(name, default), Ok(default.to_lowercase()));
            assert!(normalize_dynamic_value(name, other).is_err_and(|why| why.contains("only the default")));
        }
    }

    #[test]
    fn settings_are_changed_where_they_have_an_effect() {
        let check = |name, is_one_broker| check_level(["log.roll.ms", name].into_iter(), is_one_broker);
        assert_eq!((check(MAINTENANCE_KEY, true), check(AUTO_BALANCE_KEY, false)), (Ok(()), Ok(())));
        assert!(check(MAINTENANCE_KEY, false).is_err_and(|why| why.contains("broker id must be specified")));
        assert!(check(AUTO_BALANCE_KEY, true).is_err_and(|why| why.contains("for all brokers")));
    }
}

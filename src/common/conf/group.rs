//! Settings of individual consumer groups (KIP-848), which override those of the broker. A group can have settings
//! before it exists.

use super::dynamic::{ConfigSynonym, DEFAULT_CONFIG, EffectiveConf, GROUP_CONFIG, STATIC_BROKER_CONFIG};
use super::topic::ConfigEntry;
use std::collections::BTreeMap;

struct GroupConfigKey {
    name: &'static str,
    /// The broker setting that applies if the group has no value of its own.
    broker_key: &'static str,
    /// The bounds that Apache Kafka sets on the value. The broker's own value is always allowed.
    min: i64,
    max: i64,
    doc: &'static str,
}

const SESSION: GroupConfigKey = GroupConfigKey {
    name: "consumer.session.timeout.ms",
    broker_key: "group.consumer.session.timeout.ms",
    min: 45_000,
    max: 60_000,
    doc: "Session timeout of the group's members (consumer protocol).",
};

const HEARTBEAT: GroupConfigKey = GroupConfigKey {
    name: "consumer.heartbeat.interval.ms",
    broker_key: "group.consumer.heartbeat.interval.ms",
    min: 5_000,
    max: 15_000,
    doc: "Time between heartbeats of the group's members (consumer protocol).",
};

const GROUP_KEYS: [&GroupConfigKey; 2] = [&HEARTBEAT, &SESSION];

/// Kafka's code for the config type INT.
const INT: i8 = 3;

/// The settings that a group overrides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOverrides {
    pub session_ms: Option<u64>,
    pub heartbeat_ms: Option<i32>,
}

impl GroupOverrides {
    /// Reads settings that were checked before. Settings that this build doesn't know are ignored.
    #[must_use]
    pub fn read(configs: &BTreeMap<String, String>) -> Self {
        GroupOverrides {
            session_ms: configs.get(SESSION.name).and_then(|text| text.parse().ok()),
            heartbeat_ms: configs.get(HEARTBEAT.name).and_then(|text| text.parse().ok()),
        }
    }
}

/// Checks the settings that a group would have after a change.
///
/// # Errors
/// A message about the first invalid setting.
pub fn check(configs: &BTreeMap<String, String>, broker: &EffectiveConf<'_>) -> Result<(), String> {
    for (name, value) in configs {
        let key = GROUP_KEYS.into_iter().find(|key| key.name == name);
        let key = key.ok_or_else(|| format!("Unknown group config name: {name}"))?;
        let own = number(broker.value(key.broker_key));
        let (min, max) = (key.min.min(own), key.max.max(own));
        let fits = value.trim().parse().is_ok_and(|value: i64| (min..=max).contains(&value));
        if !fits {
            return Err(format!("{name} must be in the range {min} to {max} inclusive."));
        }
    }
    let effective = |key: &GroupConfigKey| {
        number(configs.get(key.name).map_or_else(|| broker.value(key.broker_key), |value| value.trim()))
    };
    if !configs.is_empty() && effective(&HEARTBEAT) >= effective(&SESSION) {
        return Err(format!("{} must be less than {}.", HEARTBEAT.name, SESSION.name));
    }
    Ok(())
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or(0)
}

/// All settings of a group, with their sources.
#[must_use]
pub fn describe(configs: &BTreeMap<String, String>, broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let one = |key: &GroupConfigKey| {
        let own = configs.get(key.name).map(|value| (key.name, value.clone(), GROUP_CONFIG));
        let (value, at_start) = broker.startup_value(key.broker_key);
        let otherwise =
            (key.broker_key, value.to_owned(), if at_start { STATIC_BROKER_CONFIG } else { DEFAULT_CONFIG });
        let layers = own.into_iter().chain([otherwise]);
        let synonyms: Vec<ConfigSynonym> =
            layers.map(|(name, value, source)| ConfigSynonym { name, value, source }).collect();
        ConfigEntry {
            name: key.name,
            value: Some(synonyms[0].value.clone()),
            source: synonyms[0].source,
            read_only: false,
            kind: INT,
            doc: key.doc,
            synonyms,
        }
    };
    GROUP_KEYS.into_iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;

    #[test]
    fn settings_are_known_within_bounds_and_fit_each_other() {
        let (start, none) = (BrokerConf::defaults(), BTreeMap::new());
        let broker = EffectiveConf { startup: &start, all_brokers: &none, this_broker: &none };
        let with = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        assert_eq!(check(&with("consumer.session.timeout.ms", "50000"), &broker), Ok(()));
        for (name, value) in [
            ("consumer.session.timeout.ms", "44999"),
            ("consumer.session.timeout.ms", "soon"),
            ("consumer.heartbeat.interval.ms", "15001"),
            ("foo", "1"),
        ] {
            assert!(check(&with(name, value), &broker).is_err(), "{name}={value}");
        }
        let actual = describe(&with("consumer.session.timeout.ms", "50000"), &broker);
        let actual: Vec<_> =
            actual.iter().map(|one| (one.value.as_deref(), one.source, one.synonyms.len())).collect();
        assert_eq!(actual, [(Some("5000"), DEFAULT_CONFIG, 1), (Some("50000"), GROUP_CONFIG, 2)]);
    }
}

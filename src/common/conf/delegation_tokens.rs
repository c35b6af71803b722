//! How delegation tokens are issued, and for how long (KIP-48).

use super::layers::ConfigLayers;
use std::fmt;
use std::time::Duration;

/// A secret string that never appears in logs or other output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret. `None` if the string is empty.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Secret(text.to_owned()))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationTokenSettings {
    /// The secret key that all brokers share. `None` if delegation tokens are disabled.
    pub secret: Option<Secret>,
    /// Time after which a token expires unless it is renewed.
    pub expiry_ms: i64,
    /// Time after which a token can't be renewed any more.
    pub lifetime_max_ms: i64,
    /// Time between removals of expired tokens.
    pub check_interval: Duration,
}

impl DelegationTokenSettings {
    pub(super) fn read(layers: &ConfigLayers) -> Self {
        let ms = |name: &str| layers.value(name).0.parse::<i64>().expect("checked when it was set");
        DelegationTokenSettings {
            secret: Secret::new(layers.value("delegation.token.secret.key").0),
            expiry_ms: ms("delegation.token.expiry.time.ms"),
            lifetime_max_ms: ms("delegation.token.max.lifetime.ms"),
            check_interval: Duration::from_millis(
                ms("delegation.token.expiry.check.interval.ms").unsigned_abs(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::describe_broker;
    use crate::{BrokerConf, EffectiveConf, ValueSource, explain};
    use ringlog_base::SortedMap;

    const NAME: &str = "delegation.token.secret.key";

    #[test]
    fn the_secret_is_shown_nowhere() {
        let mut layers = ConfigLayers::default();
        layers.add_toml(&format!("{NAME} = \"hush\"\n"), &ValueSource::File("f.toml".to_owned()));
        let explained = explain(&layers, None).unwrap();
        assert!(explained.contains(&format!("{NAME} = (hidden)  (file f.toml)")), "{explained}");
        let conf = BrokerConf::check(layers, 1 << 30).unwrap();
        assert_eq!(conf.delegation_tokens.secret, Secret::new("hush"));
        let none = SortedMap::new();
        let all = describe_broker(&EffectiveConf { startup: &conf, all_brokers: &none, this_broker: &none });
        let described = all.iter().find(|entry| entry.name == NAME).unwrap();
        assert!(described.is_secret() && described.value.is_none() && described.source == 4);
        for text in [explained, format!("{conf:?}"), format!("{all:?}")] {
            assert!(!text.contains("hush"), "{text}");
        }
    }

    #[test]
    fn a_mistake_beside_the_secret_is_reported_without_it() {
        for text in
            ["delegation.token.secret.key = hush", "delegation.token.secret.key = \"hush", "x = [\"hush\""]
        {
            let mut layers = ConfigLayers::default();
            layers.add_toml(&format!("shards = 1\n{text}\n"), &ValueSource::File("f.toml".to_owned()));
            let problems = layers.problems().join("\n");
            assert!(problems.starts_with("file f.toml, line ") && !problems.contains("hush"), "{problems}");
        }
    }
}

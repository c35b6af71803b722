//! Which settings a group of the source gets here.

use crate::Findings;
use crate::offsets::subject;
use ringlog_admin::settings::{Setting, value_of};
use ringlog_base::SortedMap;
use ringlog_conf::dynamic::EffectiveConf;
use ringlog_conf::group;

/// The settings that are set for one group.
pub type Configs = SortedMap<String, String>;

/// The brokers' defaults that applications rely on. A group's setting has the name without `group.`. The defaults for
/// heartbeats, sessions and rebalances belong to each cluster.
pub const FOLLOWED_DEFAULTS: [&str; 7] = [
    "group.share.delivery.count.limit",
    "group.share.partition.max.record.locks",
    "group.share.record.lock.duration.ms",
    "group.streams.acceptable.recovery.lag",
    "group.streams.num.standby.replicas",
    "group.streams.num.warmup.replicas",
    "group.streams.rack.aware.assignment.tags",
];

/// The defaults of a source's broker that differ from those here, as settings of groups.
#[must_use]
pub fn differing_defaults(source: &[Setting], broker: &EffectiveConf<'_>) -> Configs {
    let differing = |here: ringlog_conf::topic::ConfigEntry| {
        let name = FOLLOWED_DEFAULTS.iter().find(|it| it.strip_prefix("group.") == Some(here.name))?;
        let value = value_of(source, name).filter(|value| here.value.as_deref() != Some(value))?;
        Some((here.name.to_owned(), value.to_owned()))
    };
    group::describe(&Configs::new(), broker).into_iter().filter_map(differing).collect()
}

/// Adds the defaults that concern a group. `kind` is its type in ListGroups, and is empty if the group only has settings.
#[must_use]
pub fn effective(kind: &str, own: &Configs, defaults: &Configs) -> Configs {
    let concerns = |name: &str| {
        let family = name.split('.').next().unwrap_or_default();
        kind.eq_ignore_ascii_case(family) || kind.is_empty() && own.keys().any(|it| it.starts_with(family))
    };
    let inherited = defaults.iter().filter(|(name, _)| concerns(name));
    inherited.chain(own).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The settings that replace `here`. A setting that this cluster refuses is an error, and keeps the value that it has here.
pub fn allowed(
    name: &str,
    (source, here): (Configs, &Configs),
    broker: &EffectiveConf<'_>,
    findings: &mut Findings,
) -> Configs {
    if source.is_empty() || group::check(&source, broker).is_ok() {
        return source;
    }
    let mut configs = Configs::new();
    // A session timeout sorts after the heartbeat interval that it limits.
    for (key, value) in source.into_iter().rev() {
        configs.insert(key.clone(), value.clone());
        if let Err(why) = group::check(&configs, broker) {
            findings.error(subject(name), format!("its setting {key}={value} isn't copied: {why}"));
            configs.remove(&key);
            configs.extend(here.get(&key).map(|value| (key.clone(), value.clone())));
            if group::check(&configs, broker).is_err() {
                configs.remove(&key);
            }
        }
    }
    configs
}

/// Whether a share group with these settings skips the records from before its first fetch.
#[must_use]
pub fn starts_at_end(configs: &Configs) -> bool {
    configs.get("share.auto.offset.reset").is_none_or(|value| value.trim() == "latest")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: &str = "share.delivery.count.limit";
    const ORDER: (&str, &str) = ("share.order", "key");

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_group_gets_the_defaults_of_its_kind_and_no_value_that_is_invalid_here() {
        let (startup, none) = (ringlog_conf::BrokerConf::defaults(), Configs::new());
        let broker = EffectiveConf { startup: &startup, all_brokers: &none, this_broker: &none };
        let source = [
            (FOLLOWED_DEFAULTS[0], "20"),
            (FOLLOWED_DEFAULTS[2], "30000"),
            ("group.share.heartbeat.interval.ms", "9"),
        ]
        .map(|(name, value)| Setting {
            name: name.into(),
            value: Some(value.into()),
            ..Setting::default()
        });
        let defaults = differing_defaults(&source, &broker);
        assert_eq!(effective("Share", &none, &defaults), configs(&[(LIMIT, "20")]));
        assert_eq!(effective("share", &configs(&[(LIMIT, "3")]), &defaults), configs(&[(LIMIT, "3")]));
        assert_eq!(effective("streams", &none, &defaults), none);
        let (wanted, mut findings) = (effective("", &configs(&[ORDER]), &defaults), Findings::default());
        let here = configs(&[(LIMIT, "10"), ("share.paused", "true")]);
        assert_eq!(allowed("g", (wanted, &here), &broker, &mut findings), configs(&[(LIMIT, "10"), ORDER]));
        assert!(findings.has_error());
    }
}

//! Settings of individual consumer groups (KIP-848), share groups (KIP-932) and streams groups (KIP-1071), which override
//! those of the broker. A group can have settings before it exists.

use super::dynamic::{ConfigSynonym, DEFAULT_CONFIG, EffectiveConf, GROUP_CONFIG, STATIC_BROKER_CONFIG};
use super::share::OffsetReset;
use super::topic::ConfigEntry;
use ringlog_base::SortedMap;
use ringlog_base::limits::TOPIC_NAME_MAX;

/// A value that is fixed, or that a broker setting has.
#[derive(Clone, Copy)]
enum Source {
    Fixed(&'static str),
    Broker(&'static str),
}

use Source::{Broker, Fixed};

#[derive(Clone, Copy)]
enum Kind {
    /// A number between two bounds. The broker's own value is always allowed.
    Int(Source, Source),
    Bool,
    OneOf(&'static [&'static str]),
    /// Short names, separated by commas.
    List,
    Reset,
    Topic,
}

struct GroupConfigKey {
    name: &'static str,
    /// The value of a group that has no value of its own.
    default: Source,
    kind: Kind,
    doc: &'static str,
}

const SESSION: &str = "consumer.session.timeout.ms";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
pub const PAUSED: &str = "share.paused";
/// The most names in a list, and the most bytes of each.
pub(super) const LIST_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;
const SESSIONS: Kind = Kind::Int(Fixed("45000"), Fixed("60000"));
const HEARTBEATS: Kind = Kind::Int(Fixed("5000"), Fixed("15000"));

/// All settings of groups, sorted by name.
#[rustfmt::skip]
const GROUP_KEYS: &[GroupConfigKey] = &[
    GroupConfigKey { name: HEARTBEAT, default: Broker("group.consumer.heartbeat.interval.ms"), kind: HEARTBEATS, doc: "Time between heartbeats of the group's members (consumer protocol)." },
    GroupConfigKey { name: SESSION, default: Broker("group.consumer.session.timeout.ms"), kind: SESSIONS, doc: "Session timeout of the group's members (consumer protocol)." },
    GroupConfigKey { name: "errors.deadletterqueue.copy.record.enable", default: Fixed("false"), kind: Kind::Bool, doc: "Whether a dead letter has the key, the value and the headers of its record." },
    GroupConfigKey { name: "errors.deadletterqueue.topic.name", default: Fixed(""), kind: Kind::Topic, doc: "The topic that gets a letter for each record that is rejected or has used up its deliveries. The topic needs errors.deadletterqueue.group.enable=true." },
    GroupConfigKey { name: "share.assignment.interval.ms", default: Broker("group.share.assignment.interval.ms"), kind: Kind::Int(Fixed("0"), Fixed("15000")), doc: "Least time between two assignments of partitions to members." },
    GroupConfigKey { name: "share.auto.offset.reset", default: Fixed("latest"), kind: Kind::Reset, doc: "Where the group begins to read a topic: earliest, latest, or by_duration:PT1H for the last hour." },
    GroupConfigKey { name: "share.delay", default: Fixed("none"), kind: Kind::OneOf(&["none", "header"]), doc: "header: a record is held back until the time in its header deliver-at (ms since the epoch)." },
    GroupConfigKey { name: "share.delivery.count.limit", default: Broker("group.share.delivery.count.limit"), kind: Kind::Int(Fixed("2"), Fixed("10")), doc: "How often a record is delivered before it is parked, or becomes a dead letter." },
    GroupConfigKey { name: "share.heartbeat.interval.ms", default: Broker("group.share.heartbeat.interval.ms"), kind: HEARTBEATS, doc: "Time between heartbeats of the share group's members." },
    GroupConfigKey { name: "share.isolation.level", default: Fixed("read_uncommitted"), kind: Kind::OneOf(&["read_committed", "read_uncommitted"]), doc: "read_committed: records of open and aborted transactions aren't delivered." },
    GroupConfigKey { name: "share.order", default: Fixed("none"), kind: Kind::OneOf(&["none", "key"]), doc: "key: a record is delivered only when all earlier records with its key are finished." },
    GroupConfigKey { name: "share.partition.max.record.locks", default: Broker("group.share.partition.max.record.locks"), kind: Kind::Int(Fixed("100"), Broker("group.share.max.partition.max.record.locks")), doc: "The most records of one partition that members hold at a time." },
    GroupConfigKey { name: PAUSED, default: Fixed("false"), kind: Kind::Bool, doc: "Whether members get no further records. They can still acknowledge those that they hold, and the group doesn't expire." },
    GroupConfigKey { name: "share.record.lock.duration.ms", default: Broker("group.share.record.lock.duration.ms"), kind: Kind::Int(Broker("group.share.min.record.lock.duration.ms"), Broker("group.share.max.record.lock.duration.ms")), doc: "Time that a member has to acknowledge a record, before another member may get it." },
    GroupConfigKey { name: "share.renew.acknowledge.enable", default: Fixed("true"), kind: Kind::Bool, doc: "Whether members may renew their locks." },
    GroupConfigKey { name: "share.retry.backoff.ms", default: Fixed("0"), kind: Kind::Int(Fixed("0"), Fixed("3600000")), doc: "Pause before a released record is delivered again. It doubles with each delivery, up to an hour." },
    GroupConfigKey { name: "share.session.timeout.ms", default: Broker("group.share.session.timeout.ms"), kind: SESSIONS, doc: "Session timeout of the share group's members." },
    GroupConfigKey { name: "streams.acceptable.recovery.lag", default: Broker("group.streams.acceptable.recovery.lag"), kind: Kind::Int(Fixed("0"), Fixed("9223372036854775807")), doc: "The number of changelog records that a warm-up task may lack when it takes over." },
    GroupConfigKey { name: "streams.assignment.interval.ms", default: Broker("group.streams.assignment.interval.ms"), kind: Kind::Int(Fixed("0"), Fixed("15000")), doc: "Least time between two assignments of a streams group." },
    GroupConfigKey { name: "streams.assignor.name", default: Fixed("sticky"), kind: Kind::OneOf(&["sticky"]), doc: "The assignor of the streams group. There is only one." },
    GroupConfigKey { name: "streams.heartbeat.interval.ms", default: Broker("group.streams.heartbeat.interval.ms"), kind: Kind::Int(Broker("group.streams.min.heartbeat.interval.ms"), Broker("group.streams.max.heartbeat.interval.ms")), doc: "Time between heartbeats of the streams group's members, while no task moves." },
    GroupConfigKey { name: "streams.initial.rebalance.delay.ms", default: Broker("group.streams.initial.rebalance.delay.ms"), kind: Kind::Int(Fixed("0"), Fixed("2147483647")), doc: "Time that an empty streams group waits for further members before it assigns tasks." },
    GroupConfigKey { name: "streams.num.standby.replicas", default: Broker("group.streams.num.standby.replicas"), kind: Kind::Int(Fixed("0"), Broker("group.streams.max.standby.replicas")), doc: "Standby tasks for each task of a streams group that has state." },
    GroupConfigKey { name: "streams.num.warmup.replicas", default: Broker("group.streams.num.warmup.replicas"), kind: Kind::Int(Fixed("0"), Fixed("20")), doc: "The most tasks of a streams group that warm up at a time. With 0, a task moves at once, and stands still while its state is restored." },
    GroupConfigKey { name: "streams.rack.aware.assignment.tags", default: Broker("group.streams.rack.aware.assignment.tags"), kind: Kind::List, doc: "Client tags, separated by commas, in which the copies of a task should differ. Without any, client.rack is used." },
    GroupConfigKey { name: "streams.session.timeout.ms", default: Broker("group.streams.session.timeout.ms"), kind: Kind::Int(Broker("group.streams.min.session.timeout.ms"), Broker("group.streams.max.session.timeout.ms")), doc: "Session timeout of the streams group's members." },
    GroupConfigKey { name: "streams.task.offset.interval.ms", default: Broker("group.streams.task.offset.interval.ms"), kind: Kind::Int(Fixed("15000"), Fixed("2147483647")), doc: "How often the members of a streams group report how much state they have." },
];

/// The rows for groups in `docs/reference/settings.md`.
#[cfg(test)]
pub(super) fn reference_rows() -> impl Iterator<Item = [String; 4]> {
    let shown = |source| match source {
        Fixed(value) => super::reference::code(value),
        Broker(name) => super::reference::of_broker(name),
    };
    GROUP_KEYS.iter().map(move |key| {
        let values = match key.kind {
            Kind::Int(min, max) => format!("{} to {}", shown(min), shown(max)),
            Kind::Bool => "true or false".to_owned(),
            Kind::OneOf(words) => format!("one of {}", words.join(", ")),
            Kind::List => format!("up to {LIST_MAX} names"),
            Kind::Reset => "a position".to_owned(),
            Kind::Topic => "a name without `__` in front".to_owned(),
        };
        [key.name.to_owned(), shown(key.default), values, key.doc.to_owned()]
    })
}

impl Source {
    fn value<'a>(self, broker: &EffectiveConf<'a>) -> &'a str {
        match self {
            Fixed(value) => value,
            Broker(name) => broker.value(name),
        }
    }
}

impl GroupConfigKey {
    fn check(&self, value: &str, broker: &EffectiveConf<'_>) -> Result<(), String> {
        let name = self.name;
        let invalid = |why: &str| Err(format!("Invalid value {value} for configuration {name}: {why}"));
        let is_legal = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
        match self.kind {
            Kind::Int(min, max) => {
                let [own, min, max] = [self.default, min, max].map(|source| number(source.value(broker)));
                let (min, max) = (min.min(own), max.max(own));
                match value.parse().is_ok_and(|value: i64| (min..=max).contains(&value)) {
                    true => Ok(()),
                    false => Err(format!("{name} must be in the range {min} to {max} inclusive.")),
                }
            }
            Kind::Bool if !["true", "false"].iter().any(|it| it.eq_ignore_ascii_case(value)) => {
                invalid("Expected value to be either true or false")
            }
            Kind::OneOf(values) if !values.contains(&value) => {
                invalid(&format!("String must be one of: {}", values.join(", ")))
            }
            Kind::List
                if list(value).nth(LIST_MAX).is_some() || list(value).any(|it| it.len() > NAME_BYTES_MAX) =>
            {
                Err(format!("{name} may have {LIST_MAX} names of {NAME_BYTES_MAX} bytes."))
            }
            Kind::List
                if list(value)
                    .enumerate()
                    .any(|(nth, it)| list(value).take(nth).any(|other| other == it)) =>
            {
                Err(format!("{name} must not contain duplicate tag keys."))
            }
            Kind::List if !value.is_empty() && value.split(',').any(|it| it.trim().is_empty()) => {
                invalid("A name in the list is empty.")
            }
            Kind::Reset if OffsetReset::parse(value).is_none() => {
                invalid("The value must be earliest, latest, or of the format by_duration:<PnDTnHnMn.nS>.")
            }
            Kind::Topic if value.starts_with("__") => {
                Err(format!("{name}: DLQ topic name must not start with '__'"))
            }
            Kind::Topic if value.len() > TOPIC_NAME_MAX || !value.bytes().all(is_legal) => {
                invalid("The value isn't a legal topic name.")
            }
            _ => Ok(()),
        }
    }

    /// Kafka's code for the type of the value.
    fn type_code(&self) -> i8 {
        match self.kind {
            Kind::Bool => 1,
            Kind::OneOf(_) | Kind::Reset | Kind::Topic => 2,
            Kind::Int(_, Fixed(max)) if max.parse::<i32>().is_err() => 5,
            Kind::Int(..) => 3,
            Kind::List => 7,
        }
    }
}

pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|name| !name.is_empty())
}

fn find(name: &str) -> Option<&'static GroupConfigKey> {
    GROUP_KEYS.iter().find(|key| key.name == name)
}

/// The value of a setting that is in force for a group.
pub(super) fn value<'a>(
    name: &str,
    configs: Option<&'a SortedMap<String, String>>,
    broker: &EffectiveConf<'a>,
) -> &'a str {
    let default = || find(name).expect("groups have this setting").default.value(broker);
    configs.and_then(|configs| configs.get(name)).map_or_else(default, |value| value.trim())
}

/// The settings that a group overrides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOverrides {
    pub session_ms: Option<u64>,
    pub heartbeat_ms: Option<i32>,
    pub is_paused: bool,
}

impl GroupOverrides {
    /// Reads settings that were checked before. Settings that this build doesn't know are ignored.
    #[must_use]
    pub fn read(configs: &SortedMap<String, String>) -> Self {
        GroupOverrides {
            session_ms: configs.get(SESSION).and_then(|text| text.parse().ok()),
            heartbeat_ms: configs.get(HEARTBEAT).and_then(|text| text.parse().ok()),
            is_paused: configs.get(PAUSED).is_some_and(|text| text.trim().eq_ignore_ascii_case("true")),
        }
    }
}

/// Checks the settings that a group would have after a change.
///
/// # Errors
/// A message about the first invalid setting.
pub fn check(configs: &SortedMap<String, String>, broker: &EffectiveConf<'_>) -> Result<(), String> {
    for (name, value) in configs {
        find(name)
            .ok_or_else(|| format!("Unknown group config name: {name}"))?
            .check(value.trim(), broker)?;
    }
    for (heartbeat, session) in [
        (HEARTBEAT, SESSION),
        ("share.heartbeat.interval.ms", "share.session.timeout.ms"),
        ("streams.heartbeat.interval.ms", "streams.session.timeout.ms"),
    ] {
        let effective = |name| number(value(name, Some(configs), broker));
        let is_set = configs.contains_key(heartbeat) || configs.contains_key(session);
        if is_set && effective(heartbeat) >= effective(session) {
            return Err(format!("{heartbeat} must be less than {session}."));
        }
    }
    Ok(())
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or(0)
}

/// All settings of a group, with their sources.
#[must_use]
pub fn describe(configs: &SortedMap<String, String>, broker: &EffectiveConf<'_>) -> Vec<ConfigEntry> {
    let one = |key: &GroupConfigKey| {
        let own = configs.get(key.name).map(|value| (key.name, value.clone(), GROUP_CONFIG));
        let (name, (value, at_start)) = match key.default {
            Fixed(value) => (key.name, (value, false)),
            Broker(name) => (name, broker.startup_value(name)),
        };
        let otherwise =
            (name, value.to_owned(), if at_start { STATIC_BROKER_CONFIG } else { DEFAULT_CONFIG });
        let layers = own.into_iter().chain([otherwise]);
        let synonyms: Vec<ConfigSynonym> =
            layers.map(|(name, value, source)| ConfigSynonym { name, value, source }).collect();
        ConfigEntry {
            name: key.name,
            value: Some(synonyms[0].value.clone()),
            source: synonyms[0].source,
            read_only: false,
            kind: key.type_code(),
            doc: key.doc,
            synonyms,
        }
    };
    GROUP_KEYS.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;

    #[test]
    fn settings_are_known_within_bounds_and_fit_each_other() {
        let (start, none) = (BrokerConf::defaults(), SortedMap::new());
        let broker = EffectiveConf { startup: &start, all_brokers: &none, this_broker: &none };
        let with = |name: &str, value: &str| SortedMap::from([(name.to_owned(), value.to_owned())]);
        assert_eq!(check(&with("consumer.session.timeout.ms", "50000"), &broker), Ok(()));
        for (name, value) in [
            ("consumer.session.timeout.ms", "44999"),
            ("consumer.session.timeout.ms", "soon"),
            ("consumer.heartbeat.interval.ms", "15001"),
            ("foo", "1"),
            ("share.record.lock.duration.ms", "14999"),
            ("share.order", "keys"),
            ("streams.session.timeout.ms", "44999"),
            ("streams.rack.aware.assignment.tags", "zone,,cluster"),
            ("share.renew.acknowledge.enable", "1"),
            ("share.auto.offset.reset", "by_duration:1h"),
            ("errors.deadletterqueue.topic.name", "__consumer_offsets"),
        ] {
            assert!(check(&with(name, value), &broker).is_err(), "{name}={value}");
        }
        let actual = describe(&with("consumer.session.timeout.ms", "50000"), &broker);
        let actual: Vec<_> =
            actual.iter().map(|one| (one.value.as_deref(), one.source, one.synonyms.len())).collect();
        assert_eq!(actual[..2], [(Some("5000"), DEFAULT_CONFIG, 1), (Some("50000"), GROUP_CONFIG, 2)]);
    }
}

//! Compares the source's topics with those here, and derives the settings of their copies.

use crate::Findings;
use crate::reversal::is_successor;
use ringlog_admin::settings::{Resource, Setting, value_of};
use ringlog_admin::topology::TopicView;
use ringlog_base::{Offset, SortedMap, plural};
use ringlog_cluster::{
    ClusterState, Mirror, Omission, OmissionCause, OmittedSubject, SourceTopic, Topic, is_followed_setting,
};
use ringlog_conf::topic::{check_value, counterpart, normalize};
use ringlog_wire::Str;

pub const ENDED: &str = "the mirror was promoted as a whole, and copies nothing more; delete it when its source is out of use, \
                         or to begin again";

const MIN_ISR: &str = "min.insync.replicas";

/// These settings decide which records are kept. They are set even if they equal this cluster's defaults, which may
/// change.
const ALWAYS_SET: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];

/// Apache Kafka before 3.6 has one limit for timestamps instead of two.
const OLD_TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];

/// A copy of a compacted topic stops if it is further behind than `delete.retention.ms`. A lower value gets a note.
const TOMBSTONE_MS_MIN: i64 = 3_600_000;

/// The values that a topic's settings have in this cluster unless the topic overrides them.
pub type Defaults = SortedMap<&'static str, String>;

/// Whether a mirror follows a topic of the source. `is_selected` says whether its patterns name the topic; a topic that
/// it copies already is followed whatever they say. A selected topic that isn't followed is an omission.
pub fn is_followed(
    cluster: &ClusterState,
    mirror: &Mirror,
    (name, topic): (&str, &TopicView),
    (is_selected, has_ended): (bool, bool),
    findings: &mut Findings,
) -> bool {
    let mirrored = cluster.topic(name).and_then(|local| Some((local, cluster.mirrored(local.id)?)));
    if let Some((local, mirrored)) = mirrored.filter(|(_, it)| it.mirror == mirror.name) {
        if mirrored.phase.follows_source() && topic.error == 0 && local.id != topic.id {
            findings.omit(Omission {
                subject: OmittedSubject::Topic(name.to_owned()),
                cause: OmissionCause::Recreated,
            });
        }
        return local.id == topic.id && topic.error == 0 && mirrored.phase.is_fetching();
    }
    let local = cluster.topic(name).or(cluster.topic_by_id(topic.id));
    let is_retired = cluster.mirror(&mirror.name).is_some_and(|it| it.has_retired(topic.id));
    let other_mirror = local.and_then(|it| cluster.read_only(it.id)).map(|it| &it.mirror);
    let why = match (local, other_mirror) {
        _ if !is_selected => return false,
        (Some(local), _) if has_ended && is_copied_back(local, topic) => return false,
        // A reversal has given the topic to another mirror.
        (Some(local), _) if is_retired && local.id == topic.id => return false,
        _ if has_ended => ENDED,
        _ if is_retired => "it was promoted and then deleted here; only a new mirror copies it again",
        _ if topic.error != 0 => &crate::Problem::of_code(topic.error).text,
        _ if topic.id.is_zero() => {
            "it has no ID; the source needs inter.broker.protocol.version 2.8 or later"
        }
        (_, Some(other)) => &format!("the mirror {other} copies a topic of that name"),
        (Some(local), _) if local.id == topic.id => {
            "this cluster has the topic already, and it doesn't follow the source; delete it here to copy it again, or \
             use `ringlog mirror reverse` if the source has taken it over"
        }
        (Some(_), _) => {
            "this cluster has another topic of that name; exclude the name, or see with `ringlog topic delete --dry-run` \
             what that topic holds"
        }
        (None, _) => return true,
    };
    findings.left_out(subject(name), why);
    false
}

/// Whether the source has copied a topic from this cluster. Its new records are then this cluster's.
#[must_use]
pub fn is_copied_back(local: &Topic, source: &TopicView) -> bool {
    let first = source.leader(0).zip(local.partitions.first());
    local.id == source.id && first.is_some_and(|(there, here)| is_successor(there.epoch, here.leader_epoch))
}

/// The subject of a finding about a topic.
#[must_use]
pub fn subject(name: &str) -> String {
    format!("topic {name}")
}

/// The number of replicas for a new topic.
pub fn replication_factor(cluster: &ClusterState, mirror: &Mirror, topic: &TopicView) -> i16 {
    let own = i16::try_from(topic.replication_factor.min(cluster.brokers().count())).unwrap_or(i16::MAX);
    if mirror.rules.replication_factor > 0 { mirror.rules.replication_factor } else { own.max(1) }
}

/// The overrides with which a topic behaves here as it does at the source. The source's effective values count, because
/// a topic that relies on its brokers' long retention would lose records under a shorter default.
pub fn settings(
    name: &str,
    source: &[Setting],
    (defaults, replication_factor): (&Defaults, i16),
    findings: &mut Findings,
) -> SortedMap<String, String> {
    let explicit = Resource::Topic(String::new()).source();
    let values = source
        .iter()
        .filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?, it.config_source == explicit)));
    let old_limit =
        value_of(source, OLD_TIMESTAMP_LIMIT).filter(|_| value_of(source, TIMESTAMP_LIMITS[0]).is_none());
    let limits = old_limit.into_iter().flat_map(|value| TIMESTAMP_LIMITS.map(|key| (key, value, false)));
    let mut configs = SortedMap::new();
    for (key, value, is_explicit) in values.chain(limits).filter(|(key, ..)| *key != OLD_TIMESTAMP_LIMIT) {
        let differs = defaults.get(key).is_some_and(|default| *default != normalize(key, value));
        if !is_explicit && !differs && !ALWAYS_SET.contains(&key) {
            continue;
        }
        let why = match check_value(key, value) {
            _ if !defaults.contains_key(key) => match counterpart(key) {
                Some(own) => format!("Ringlog has {own} instead, which can be set after the promotion"),
                None => "Ringlog doesn't have this setting".to_owned(),
            },
            _ if crate::tiering::is_adopted(key) => continue,
            _ if key != MIN_ISR && !is_followed_setting(key) => match is_explicit && differs {
                true => "it concerns only the source's replicas".to_owned(),
                false => continue,
            },
            Err(why) => why,
            Ok(()) => {
                let capped =
                    || value.parse().ok().map(|count: i16| count.min(replication_factor).to_string());
                let capped = (key == MIN_ISR).then(capped).flatten();
                configs.insert(key.to_owned(), capped.unwrap_or_else(|| normalize(key, value)));
                continue;
            }
        };
        findings.note(subject(name), format!("{key}={value} isn't copied: {why}"));
    }
    let tombstone_ms = value_of(source, "delete.retention.ms").and_then(|text| text.parse::<i64>().ok());
    let is_compacted = value_of(source, "cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    if let Some(ms) = tombstone_ms.filter(|ms| is_compacted && *ms < TOMBSTONE_MS_MIN) {
        let text = format!(
            "delete.retention.ms={ms} is short: the copy stops if it is ever further behind than that, unless the topic matches --skip-deleted"
        );
        findings.note(subject(name), text);
    }
    configs
}

/// Notes that a new topic gets fewer replicas than it has at the source, or than this cluster's default.
pub fn check_replicas(name: &str, topic: &TopicView, (factor, default): (i16, i16), findings: &mut Findings) {
    let gets = plural(factor, "replica");
    if usize::from(factor.unsigned_abs()) < topic.replication_factor {
        findings.note(subject(name), format!("it gets {gets} instead of {}", topic.replication_factor));
    } else if factor < default {
        findings.note(
            subject(name),
            format!("it gets {gets}, although the default here is {default}; see --replicas"),
        );
    }
}

/// Describes a topic for `MirrorCommand::Follow`. Its partitions get the end offset 0 for now.
#[must_use]
pub fn describe(
    (name, topic): (&Str, &TopicView),
    replication_factor: i16,
    configs: SortedMap<String, String>,
    skips_deleted: bool,
) -> SourceTopic {
    let partitions = topic.partitions.iter().map(|it| (it.epoch, Offset::default())).collect();
    SourceTopic { name: name.clone(), id: topic.id, replication_factor, configs, skips_deleted, partitions }
}

/// Whether `MirrorCommand::Follow` would change something.
#[must_use]
pub fn differs(cluster: &ClusterState, source: &SourceTopic) -> bool {
    let Some((local, mirrored)) = cluster.topic_by_id(source.id).zip(cluster.mirrored(source.id)) else {
        return true;
    };
    let is_followed = |(name, _): &(&String, &String)| is_followed_setting(name);
    source.partitions.len() > local.partitions.len()
        || source.skips_deleted != mirrored.skips_deleted
        || source.configs.iter().filter(is_followed).ne(local.configs.iter().filter(is_followed))
        || local
            .partitions
            .iter()
            .zip(&source.partitions)
            .any(|(entry, (epoch, _))| entry.needs_higher_epoch(*epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effective_settings_are_copied_and_the_others_are_named() {
        let explicit = Resource::Topic(String::new()).source();
        let setting = |(name, value, config_source): (&str, &str, i8)| Setting {
            name: name.into(),
            value: Some(value.into()),
            config_source,
            ..Setting::default()
        };
        let source = [
            ("retention.ms", "5", 5),
            ("max.message.bytes", "2000000", 4),
            ("segment.ms", "5", 5),
            (MIN_ISR, "3", explicit),
            (OLD_TIMESTAMP_LIMIT, "9", explicit),
            ("flush.messages", "1", explicit),
            ("vendor.feature", "on", explicit),
        ];
        let known = ["retention.ms", "max.message.bytes", "segment.ms", MIN_ISR, "flush.messages"];
        let defaults = known.into_iter().chain(TIMESTAMP_LIMITS).map(|name| (name, "5".to_owned())).collect();
        let mut findings = Findings::default();
        let copied = settings("t", &source.map(setting), (&defaults, 2), &mut findings);
        assert_eq!(
            Vec::from_iter(copied.iter().map(|(name, value)| format!("{name}={value}"))).join(" "),
            "max.message.bytes=2000000 message.timestamp.after.max.ms=9 message.timestamp.before.max.ms=9 \
             min.insync.replicas=2 retention.ms=5"
        );
        let named = findings.into_list().into_iter().map(|it| it.text.split(' ').next().unwrap().to_owned());
        assert_eq!(Vec::from_iter(named), ["flush.messages=1", "vendor.feature=on"]);
    }
}

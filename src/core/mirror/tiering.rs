//! Decides whether a copy is tiered. A new copy begins with its source's tiering, and then has settings of its own.

use crate::Findings;
use crate::topics::subject;
use ringlog_admin::settings::{Setting, value_of};
use ringlog_base::{SortedMap, TopicId};
use ringlog_cluster::ClusterState;
use ringlog_conf::{EffectiveConf, TopicConf};

const ENABLE: &str = "remote.storage.enable";
const LOCAL_RETENTION: [&str; 2] = ["local.retention.ms", "local.retention.bytes"];

pub(crate) fn is_adopted(setting: &str) -> bool {
    setting == ENABLE || LOCAL_RETENTION.contains(&setting)
}

/// Refuses the reversal of a topic whose source is compacted, if the topic could never take the source's settings.
pub fn check_compactable(cluster: &ClusterState, id: TopicId, findings: &mut Findings) {
    let Some(topic) = cluster.topic_by_id(id) else { return };
    let is_compacted = topic.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    if !is_compacted && (cluster.is_tiered(id) || cluster.tier().has_records(id)) {
        let why = "the source has become compacted, which a tiered topic can't; exclude the name, or delete the topic here \
                   to copy it again";
        findings.error(subject(&topic.name), why);
    }
}

/// Adds the tiering of the source to the `configs` of a new copy, and notes if the disks have to hold all records.
pub fn adopt(
    (name, id): (&str, TopicId),
    source: &[Setting],
    (cluster, broker): (&ClusterState, &EffectiveConf<'_>),
    configs: &mut SortedMap<String, String>,
    findings: &mut Findings,
) {
    if !value_of(source, ENABLE).is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return;
    }
    let (is_new, has_store) = (cluster.topic_by_id(id).is_none(), broker.startup.remote.url.is_some());
    if is_new && has_store {
        configs.insert(ENABLE.to_owned(), "true".to_owned());
        for (key, value) in LOCAL_RETENTION.into_iter().filter_map(|key| Some((key, value_of(source, key)?)))
        {
            configs.insert(key.to_owned(), value.to_owned());
            // A default of the source's brokers may not fit the topic, and would make every later change invalid.
            if !TopicConf::check(configs, broker).is_ok_and(|it| it.tiering_conflict(true).is_none()) {
                configs.remove(key);
            }
        }
    }
    let why = match () {
        () if !has_store => "this cluster has no remote.storage.url",
        () if !is_new && !cluster.is_tiered(id) => "the copy lacks remote.storage.enable=true",
        () => return,
    };
    findings.note(
        subject(name),
        format!("it is tiered at the source, but the disks here must hold all its records: {why}"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_cluster::MetadataRecord;

    #[test]
    fn a_tiered_topic_is_not_reversed_into_a_compacted_one() {
        let refused = ["true", "false"].map(|value| {
            let (mut cluster, id, mut findings) =
                (ClusterState::new("c"), TopicId([1; 16]), Findings::default());
            let configs = SortedMap::from([(ENABLE.to_owned(), value.to_owned())]);
            cluster.apply(&MetadataRecord::Topic { id, name: "t".into(), configs });
            check_compactable(&cluster, id, &mut findings);
            findings.has_error()
        });
        assert_eq!(refused, [true, false]);
    }
}

//! Keeps each topic's effective retention, although the settings of single brokers don't come back.

use super::{Options, Planned};
use crate::{Retention, Snapshot, retention_limits};
use ringlog_base::{PartitionIndex, SortedMap, TopicPartition};
use ringlog_cluster::{MetadataRecord, is_internal_topic};
use ringlog_wire::Str;

const LIMITS: [&str; 2] = ["retention.ms", "retention.bytes"];

/// What retention would delete of a topic as soon as it is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    pub topic: Str,
    pub bytes: u64,
    pub total_bytes: u64,
    /// `retention.ms` and `retention.bytes`; -1 sets no limit.
    pub limits: [i64; 2],
}

/// Gives topics the limits of their most generous replica. Returns the settings that topics get, each with its topic, name
/// and value, and the topics that would lose records at once.
pub fn keep_retention(
    snapshot: &mut Snapshot,
    partitions: &SortedMap<TopicPartition, Planned>,
    options: &Options,
) -> (Vec<(Str, &'static str, i64)>, Vec<Expiring>) {
    let (mut pinned, mut expiring, mut records) = (Vec::new(), Vec::new(), Vec::new());
    let writers_file = Vec::from_iter(snapshot.defaults.iter().map(|(_, value)| value.clone()));
    for topic in snapshot.state.topics().filter(|it| !is_internal_topic(&it.name)) {
        let key = |index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
        let limits_at = |broker, file: &[String]| retention_limits(&snapshot.state, topic, broker, file);
        let (inherited, mut limits) = (limits_at(None, &writers_file), [0; 2]);
        for (index, entry) in (0..).zip(&topic.partitions) {
            let file = partitions.get(&key(index)).map(|it| &it.rebuilt.manifest.defaults);
            let file = file.filter(|it| !it.is_empty()).unwrap_or(&writers_file);
            // The manifest of an idle partition may be older than the leader's file.
            for [ms, bytes] in entry
                .replicas
                .iter()
                .flat_map(|id| [file, &writers_file].map(|file| limits_at(Some(*id), file)))
            {
                limits = [limits[0].max(ms), limits[1].max(bytes)];
            }
        }
        let [ms, bytes] = limits.map(|it| i64::try_from(it).ok());
        let retention =
            Retention::new((ms, bytes.map(i64::unsigned_abs)), options.now_ms, 0, std::iter::empty());
        let mut found = Expiring {
            topic: topic.name.as_str().into(),
            bytes: 0,
            total_bytes: 0,
            limits: limits.map(u64::cast_signed),
        };
        for (_, planned) in partitions.range(key(0)..=key(i32::MAX)) {
            let blocks: Vec<_> = planned.blocks().map(|it| it.summary).collect();
            found.bytes += retention.expired_bytes(&blocks);
            found.total_bytes += blocks.iter().map(|it| it.bytes).sum::<u64>();
        }
        match found.bytes {
            0 => {}
            _ if options.keeps_expired => limits = [u64::MAX; 2],
            _ => expiring.push(found),
        }
        let mut configs = topic.configs.clone();
        for nth in (0..LIMITS.len()).filter(|nth| limits[*nth] != inherited[*nth]) {
            configs.insert(LIMITS[nth].to_owned(), limits[nth].cast_signed().to_string());
            pinned.push((topic.name.as_str().into(), LIMITS[nth], limits[nth].cast_signed()));
        }
        records.extend(
            (limits != inherited).then_some(MetadataRecord::TopicConfigs { topic: topic.id, configs }),
        );
    }
    records.iter().for_each(|it| snapshot.state.apply(it));
    (pinned, expiring)
}

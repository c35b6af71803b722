//! What fills the disk of a broker. The findings, `ringlog cluster disks` and the console all show these figures.

use crate::facts::Facts;
use crate::finding::size;
use crate::store::StoreUse;
use ringlog_base::SortedMap;
use ringlog_metrics::condition::{Condition, DirUsage};
use ringlog_metrics::layout::Topic;
use serde::{Deserialize, Serialize};

/// The file system with a log directory. The five parts add up to `total_bytes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUse {
    pub broker: i32,
    pub dir: String,
    pub total_bytes: u64,
    /// The batches of the broker's replicas. Each counts with the size of its partition's largest replica.
    pub record_bytes: u64,
    /// The journal's space for deleted or copied records, which isn't freed yet.
    pub dead_bytes: u64,
    /// The space that the journal has allocated ahead, or keeps for reuse.
    pub spare_bytes: u64,
    /// Indexes, the metadata log, logs that were set aside, files of other programs, and blocks reserved for root.
    pub other_bytes: u64,
    pub free_bytes: u64,
    /// `None` if the cluster has never had a tiered topic. Only a broker's first disk has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreUse>,
    /// `None` if the broker has only one directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<DirDetail>,
}

/// The state and the load of one of several directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirDetail {
    /// `online`, `hung` or `offline`, and the reason for the last.
    pub state: String,
    pub why: String,
    pub is_cordoned: bool,
    pub replicas: u64,
    pub busy_percent: u64,
    pub written_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
}

impl DiskUse {
    /// The fullest disk of a broker. `None` if the broker hasn't reported one.
    pub(crate) fn of(facts: &Facts, broker: i32) -> Option<Self> {
        let known = Self::all_of(facts, broker).into_iter().filter(|disk| disk.total_bytes > 0);
        known.min_by_key(|disk| (disk.free_percent(), disk.free_bytes))
    }

    /// The disks of a broker, in the order of their paths. A directory that is offline has no size.
    pub(crate) fn all_of(facts: &Facts, broker: i32) -> Vec<Self> {
        let conditions = facts.nodes.get(&broker).map_or(&[][..], Vec::as_slice);
        let (mut dead, mut spare, mut disks) = (0_u64, 0_u64, SortedMap::<&str, DiskUse>::new());
        for condition in conditions {
            match condition {
                Condition::JournalSpace { dead_bytes, spare_bytes } => {
                    (dead, spare) = (dead.saturating_add(*dead_bytes), spare.saturating_add(*spare_bytes));
                }
                Condition::Disk { dir, total_bytes: total_bytes @ 1.., free_bytes } => {
                    let disk = disks.entry(dir).or_default();
                    (disk.total_bytes, disk.free_bytes) = (*total_bytes, *free_bytes.min(total_bytes));
                }
                Condition::LogDir { dir, state, why, is_cordoned, usage } => {
                    let (
                        disk,
                        DirUsage {
                            replicas,
                            busy_percent,
                            written_bytes_per_second,
                            read_bytes_per_second,
                            ..
                        },
                    ) = (disks.entry(dir).or_default(), *usage);
                    (disk.record_bytes, disk.dead_bytes, disk.spare_bytes) =
                        (usage.record_bytes, usage.dead_bytes, usage.spare_bytes);
                    let (state, why, is_cordoned) = (state.name().to_owned(), why.clone(), *is_cordoned);
                    disk.detail = Some(DirDetail {
                        state,
                        why,
                        is_cordoned,
                        replicas,
                        busy_percent,
                        written_bytes_per_second,
                        read_bytes_per_second,
                    });
                }
                _ => {}
            }
        }
        let (records, mut store) =
            (facts.layout.topics.iter().map(|topic| bytes_on(broker, topic)).sum(), StoreUse::of(conditions));
        let complete = |(dir, disk): (&str, DiskUse)| {
            let parts = if disk.detail.is_some() {
                [disk.dead_bytes, disk.spare_bytes, disk.record_bytes]
            } else {
                [dead, spare, records]
            };
            // The figures are from different moments, and a replica that is catching up is smaller than the largest. So
            // each part gets at most what the parts before it have left.
            let mut left = disk.total_bytes - disk.free_bytes;
            let [dead_bytes, spare_bytes, record_bytes] = parts.map(|bytes: u64| {
                let taken = bytes.min(left);
                left -= taken;
                taken
            });
            DiskUse {
                broker,
                dir: dir.to_owned(),
                record_bytes,
                dead_bytes,
                spare_bytes,
                other_bytes: left,
                store: store.take(),
                ..disk
            }
        };
        disks.into_iter().map(complete).collect()
    }

    pub(crate) fn free_percent(&self) -> u64 {
        self.free_bytes.saturating_mul(100) / self.total_bytes.max(1)
    }

    /// The parts that take space, as a list for a sentence.
    pub(crate) fn parts_text(&self) -> String {
        let parts = [
            (self.record_bytes, "of records"),
            (self.dead_bytes, "deleted but not yet freed"),
            (self.spare_bytes, "allocated ahead"),
        ];
        let parts = parts.into_iter().filter(|(bytes, _)| *bytes > 0);
        let parts = parts.chain([(self.other_bytes, "of other files")]);
        parts.map(|(bytes, what)| format!("{} {what}", size(bytes))).collect::<Vec<_>>().join(", ")
    }
}

/// The size of a broker's replicas of a topic.
pub(crate) fn bytes_on(broker: i32, topic: &Topic) -> u64 {
    topic.partitions.iter().filter(|it| it.replicas.contains(&broker)).map(|it| it.bytes).sum()
}

//! The partition of `__consumer_offsets` that a group maps to (`docs/internals/kafka-behaviour.md`, row 112). The
//! leader of that partition hosts the group's coordinator.

/// Name of the internal topic that stores groups and committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The partition of `__consumer_offsets` for this group. `partitions` is the topic's partition count and must be above
/// 0.
#[must_use]
pub fn partition_of(group: &str, partitions: i32) -> i32 {
    ringlog_base::partition_for(group, partitions)
}

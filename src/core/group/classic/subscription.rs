//! The topics that a group of consumers subscribes to, decoded from its members' metadata.

use super::{CONSUMER, ClassicGroup, ClassicGroupState};
use crate::migration;
use ringlog_base::SortedSet;
use ringlog_base::memory::name_hash;

impl ClassicGroup {
    /// The hashes of the topics of this generation's members. `None` if the members aren't consumers or if a member's metadata isn't
    /// in the consumers' format. Metadata of other protocol types is never decoded
    /// (`docs/internals/kafka-behaviour.md`, row 117).
    pub(super) fn subscription(&self) -> Option<Box<[u32]>> {
        if self.protocol_type.as_deref() != Some(CONSUMER) {
            return None;
        }
        if self.members.is_empty() {
            return Some(Box::default());
        }
        let protocol = self.protocol.as_deref()?;
        let mut topics = SortedSet::new();
        for member in self.members.iter() {
            topics
                .extend(migration::topics(&member.metadata(protocol))?.iter().map(|topic| name_hash(topic)));
        }
        Some(topics.into_iter().collect())
    }

    /// Like `is_subscribed`, but during a rebalance it reads what the members have joined with, instead of assuming all
    /// topics or those of the last generation.
    pub(crate) fn has_subscriber(&self, topic: &str) -> bool {
        if self.state != ClassicGroupState::PreparingRebalance || !self.has_consumer_protocol_type() {
            return !self.members.is_empty() && self.is_subscribed(topic);
        }
        let mut preferred = self.members.iter().filter_map(|member| member.protocols.first());
        preferred.any(|(_, metadata)| {
            migration::topics(metadata).is_none_or(|names| names.iter().any(|name| name.as_str() == topic))
        })
    }
}

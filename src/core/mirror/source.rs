//! The source's brokers, topics and leaders, from one Metadata response.

use crate::Problem;
use crate::finding::DELETED;
use ringlog_admin::topology::{Addresses, Leader, TopicView, Topology};
use ringlog_base::{ErrorCode, SortedMap, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::MetadataResponse;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceView {
    pub brokers: Addresses,
    pub topics: SortedMap<Str, TopicView>,
    /// Why ListGroups misses some groups (`groups::unlisted`). Always `None` if the view lacks `__consumer_offsets`.
    pub unlisted_groups: Option<String>,
}

impl From<MetadataResponse> for SourceView {
    fn from(response: MetadataResponse) -> Self {
        let unlisted_groups = ringlog_admin::groups::unlisted(&response);
        let Topology { brokers, topics, .. } = response.into();
        SourceView { brokers, topics, unlisted_groups }
    }
}

impl SourceView {
    /// The source's topic of this name, whatever its ID.
    pub(crate) fn named(&self, name: &str) -> Option<&TopicView> {
        self.topics.get(name).filter(|it| it.error != ErrorCode::UnknownTopicOrPartition.code())
    }

    /// Finds the topic that was copied under this name and ID.
    ///
    /// # Errors
    /// The source doesn't show that topic now.
    pub fn topic(&self, name: &str, id: TopicId) -> Result<&TopicView, Problem> {
        match self.named(name) {
            None => Err(Problem::stop(DELETED)),
            Some(topic) if topic.error != 0 => Err(Problem::of_code(topic.error)),
            Some(topic) if topic.id != id => Err(Problem::stop(format!(
                "the source has deleted the topic and created it again (ID {} instead of {id}). The old records are now only \
                 here: fail over to keep them, or delete the topic here to copy the new one",
                topic.id
            ))),
            Some(topic) => Ok(topic),
        }
    }

    /// Finds the leader of a partition.
    ///
    /// # Errors
    /// As for `topic`, or the partition has no leader.
    pub fn leader(&self, name: &str, key: TopicPartition) -> Result<Leader, Problem> {
        let found = self.topic(name, key.topic)?.leader(key.partition.0);
        let found = found.filter(|it| self.brokers.contains_key(&it.id));
        found.ok_or_else(|| Problem::passing("the partition has no leader at the source"))
    }
}

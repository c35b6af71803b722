//! Selects partitions, and finds out how much they hold.

use super::offsets::Place;
use super::session::Session;
use ringlog_admin::cluster::{Disks, disks};
use ringlog_admin::contents::Contents;
use ringlog_admin::topics::{Storage, storage};
pub(crate) use ringlog_admin::{by_topic, place_text};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use std::str::FromStr;

/// `TOPIC` or `TOPIC:PARTITION`, as users name partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A topic's name can't contain a colon.
        let Some((topic, partition)) = text.split_once(':') else {
            return Ok(Selector { topic: text.to_owned(), partition: None });
        };
        let partition = partition.parse().map_err(|_| "the partition must be a number".to_owned())?;
        Ok(Selector { topic: topic.to_owned(), partition: Some(partition) })
    }
}

impl Selector {
    pub(crate) fn matches(&self, (topic, partition): &Place) -> bool {
        self.topic == *topic && self.partition.is_none_or(|own| own == *partition)
    }
}

pub(crate) fn topic_name(topic: &MetadataResponseTopic) -> String {
    topic.name.as_deref().unwrap_or_default().to_owned()
}

/// The partitions of topics, in order.
pub(crate) fn partitions_of(
    topics: &[MetadataResponseTopic],
) -> SortedMap<Place, &MetadataResponsePartition> {
    let mut partitions = SortedMap::new();
    for topic in topics {
        partitions.extend(topic.partitions.iter().map(|it| ((topic_name(topic), it.partition_index), it)));
    }
    partitions
}

/// The size of each replica that a broker reports, by partition and broker.
pub(crate) struct ReplicaSizes(SortedMap<Place, SortedMap<i32, i64>>);

impl ReplicaSizes {
    pub(crate) fn of_replica(&self, place: &Place, broker: i32) -> Option<i64> {
        self.0.get(place)?.get(&broker).copied()
    }

    /// The size of a partition's largest replica.
    pub(crate) fn of_partition(&self, place: &Place) -> Option<i64> {
        self.0.get(place)?.values().max().copied()
    }
}

impl Session {
    /// The metadata of the selected topics, with only the selected partitions. All of them must exist.
    pub(crate) async fn select(
        &mut self,
        selectors: &[Selector],
    ) -> Result<Vec<MetadataResponseTopic>, ClientError> {
        let mut topics = SortedMap::new();
        for Selector { topic: name, partition } in selectors {
            if !topics.contains_key(name) {
                topics.insert(name, self.topic(name).await?);
            }
            let exists = |index: &i32| topics[name].partitions.iter().any(|it| it.partition_index == *index);
            if let Some(index) = partition.filter(|index| !exists(index)) {
                let why = format!("topic {name} has no partition {index}");
                return Err(ClientError::Missing { what: "partition", why });
            }
        }
        for (name, topic) in &mut topics {
            let is_selected = |place: Place| selectors.iter().any(|selector| selector.matches(&place));
            topic.partitions.retain(|it| is_selected(((*name).clone(), it.partition_index)));
        }
        Ok(topics.into_values().collect())
    }

    /// Asks all brokers for the sizes of their replicas. Sizes on brokers that refuse or don't answer stay unknown.
    pub(crate) async fn replica_sizes(&mut self) -> Result<ReplicaSizes, ClientError> {
        let mut sizes: SortedMap<Place, SortedMap<i32, i64>> = SortedMap::new();
        for (id, disks) in self.run_each(|id| disks(id, None)).await? {
            for (topic, partition, bytes) in disks.iter().flat_map(Disks::replicas) {
                sizes.entry((topic.to_owned(), partition)).or_default().insert(id, bytes);
            }
        }
        Ok(ReplicaSizes(sizes))
    }

    /// Asks once what topics hold. Whatever a broker doesn't answer stays unknown.
    pub(crate) async fn contents(&mut self, topics: &[MetadataResponseTopic]) -> Contents {
        let mut contents = Contents::new(topics);
        for question in contents.questions() {
            self.run(question).await.into_iter().for_each(|answer| contents.learn(answer));
        }
        contents
    }

    /// The storage of one topic or of all. It is empty if the brokers lack the API, as Apache Kafka does.
    pub(crate) async fn storage(&mut self, topic: Option<&str>) -> Result<Storage, ClientError> {
        match self.run(storage(topic)).await {
            Err(ClientError::Unsupported { .. }) => Ok(Storage::default()),
            outcome => outcome,
        }
    }
}

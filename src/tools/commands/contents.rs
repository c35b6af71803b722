//! Selects partitions, and finds out how much they hold.

use super::confirm::counted;
use super::offsets::{EARLIEST, Isolation, LATEST, Place};
use super::session::Session;
use ringlog_admin::cluster::{Disks, disks};
pub(crate) use ringlog_admin::{by_topic, place_text};
use ringlog_client::ClientError;
use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use std::collections::BTreeMap;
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
pub(crate) fn partitions_of(topics: &[MetadataResponseTopic]) -> BTreeMap<Place, &MetadataResponsePartition> {
    let mut partitions = BTreeMap::new();
    for topic in topics {
        partitions.extend(topic.partitions.iter().map(|it| ((topic_name(topic), it.partition_index), it)));
    }
    partitions
}

/// The size of each replica that a broker reports, by partition and broker.
pub(crate) struct ReplicaSizes(BTreeMap<Place, BTreeMap<i32, i64>>);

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
        let mut topics = BTreeMap::new();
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
        let mut sizes: BTreeMap<Place, BTreeMap<i32, i64>> = BTreeMap::new();
        for (id, disks) in self.run_each(|id| disks(id, None)).await? {
            for (topic, partition, bytes) in disks.iter().flat_map(Disks::replicas) {
                sizes.entry((topic.to_owned(), partition)).or_default().insert(id, bytes);
            }
        }
        Ok(ReplicaSizes(sizes))
    }

    /// Counts the records before a timestamp of ListOffsets in each partition, by their offsets. Partitions whose
    /// leaders don't answer at the first attempt are left out, because a broken topic must be easy to delete.
    pub(crate) async fn count_records(
        &mut self,
        topics: &[MetadataResponseTopic],
        before: i64,
    ) -> BTreeMap<Place, i64> {
        let led = partitions_of(topics).into_iter().filter(|(_, partition)| partition.leader_id >= 0);
        let places: Vec<Place> = led.map(|(place, _)| place).collect();
        let (mut starts, mut ends, isolation) =
            (BTreeMap::new(), BTreeMap::new(), Isolation::ReadUncommitted);
        if self.list_offsets_once(&places, EARLIEST, isolation, &mut starts).await.is_ok() {
            let _ = self.list_offsets_once(&places, before, isolation, &mut ends).await;
        }
        // If all records of a partition are older, its leader finds no offset.
        let older: Vec<Place> = ends.iter().filter(|(_, end)| end.is_none()).map(|it| it.0.clone()).collect();
        if !older.is_empty() {
            let _ = self.list_offsets_once(&older, LATEST, isolation, &mut ends).await;
        }
        let count = |(place, end): (Place, Option<i64>)| {
            let records = (end? - (*starts.get(&place)?)?).max(0);
            Some((place, records))
        };
        ends.into_iter().filter_map(count).collect()
    }
}

/// Adds up the records that were counted in these topics, such as "12 records in 3 partitions".
pub(crate) fn records_text(topics: &[MetadataResponseTopic], counts: &BTreeMap<Place, i64>) -> String {
    let partitions = partitions_of(topics);
    let known: Vec<i64> = partitions.keys().filter_map(|place| counts.get(place).copied()).collect();
    let records = counted(known.iter().sum::<i64>(), "record");
    let all = counted(partitions.len(), "partition");
    match partitions.len() - known.len() {
        0 => format!("{records} in {all}"),
        unknown => format!("at least {records} in {all} ({unknown} can't be counted)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_that_can_not_be_counted_are_not_called_empty() {
        let partition = |partition_index| MetadataResponsePartition { partition_index, ..Default::default() };
        let partitions = vec![partition(0), partition(1)];
        let topics = [MetadataResponseTopic { name: Some("t".into()), partitions, ..Default::default() }];
        let mut counts = BTreeMap::from([(("t".to_owned(), 0), 1), (("other".to_owned(), 1), 9)]);
        assert_eq!(records_text(&topics, &counts), "at least 1 record in 2 partitions (1 can't be counted)");
        counts.insert(("t".to_owned(), 1), 4);
        assert_eq!(records_text(&topics, &counts), "5 records in 2 partitions");
    }
}

//! The topology that the members of a group send when they join.

use bytes::Bytes;
use ringlog_base::{Order, SortedMap};
use ringlog_wire::generated::streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology as Message};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};

/// The most topics that a topology may name. A topic counts each time that it is named.
pub const TOPOLOGY_TOPICS_MAX: usize = 10_000;

/// The most settings of an internal topic. Topics have fewer different ones.
const SETTINGS_MAX: usize = 100;

/// The memory of a topology and of its layout, for each byte of its record and for each topic that it names.
const MEMORY_BYTES: (usize, usize) = (4, 512);

/// A topology that is consistent in itself.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The encoded `message`, whose strings refer to these bytes.
    bytes: Bytes,
    message: Message,
    indexes: SortedMap<Str, usize>,
    /// The subtopology that reads each source topic and each repartition topic.
    readers: SortedMap<Str, usize>,
}

impl PartialEq for Topology {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

fn names(topics: &[TopicInfo]) -> impl Iterator<Item = &Str> {
    topics.iter().map(|topic| &topic.name)
}

/// All topics that subtopologies name. Some may come more than once.
pub fn topics_of(subtopologies: &[Subtopology]) -> impl Iterator<Item = &Str> {
    subtopologies.iter().flat_map(|it| {
        Topology::inputs(it).chain(&it.repartition_sink_topics).chain(names(&it.state_changelog_topics))
    })
}

impl Topology {
    /// Checks a topology, and copies it out of its request or record.
    ///
    /// # Errors
    /// The message for STREAMS_INVALID_TOPOLOGY.
    pub fn new(mut message: Message) -> Result<Self, String> {
        // Kafka Streams numbers its subtopologies in the direction of the records.
        message.subtopologies.order_by(|one, other| {
            let [one, other] = [&one.subtopology_id, &other.subtopology_id];
            (one.len(), one).cmp(&(other.len(), other))
        });
        message.subtopologies.iter().try_for_each(check)?;
        let mut writer = Writer::new();
        message.encode(&mut writer, 0).map_err(|error| error.to_string())?;
        let bytes = Bytes::from(writer.into_pieces().concat());
        let message =
            Message::decode(&mut Reader::new(bytes.clone()), 0).map_err(|error| error.to_string())?;
        let (mut indexes, mut readers) = (SortedMap::new(), SortedMap::new());
        for (index, subtopology) in message.subtopologies.iter().enumerate() {
            let id = &subtopology.subtopology_id;
            if indexes.insert(id.clone(), index).is_some() {
                return Err(format!("Subtopology {id} is in the topology twice."));
            }
            if let Some(topic) =
                Self::inputs(subtopology).find(|it| readers.insert((*it).clone(), index).is_some())
            {
                return Err(format!("Topic {topic} is a source more than once."));
            }
        }
        let topology = Topology { bytes, message, indexes, readers };
        let counts = topology.repartition_counts(&|_| 1);
        let mut repartitions =
            topology.subtopologies().iter().flat_map(|it| names(&it.repartition_source_topics));
        if let Some(topic) = repartitions.find(|topic| !counts.contains_key(topic)) {
            return Err(format!(
                "Failed to compute the number of partitions of repartition topic {topic}, because no records reach it."
            ));
        }
        drop((counts, repartitions));
        Ok(topology)
    }

    /// The topology in the layout of both the request's field and Kafka's record.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Approximate memory of a group with this topology and without members.
    pub fn group_bytes(&self) -> usize {
        let settings = |it: &Subtopology| {
            let topics = it.state_changelog_topics.iter().chain(&it.repartition_source_topics);
            topics.map(|topic| topic.topic_configs.len()).sum::<usize>() + it.copartition_groups.len()
        };
        let (all, (per_byte, per_topic)) = (self.subtopologies(), MEMORY_BYTES);
        4096 + per_byte * self.bytes.len()
            + per_topic * topics_of(all).count()
            + 128 * all.iter().map(settings).sum::<usize>()
    }

    pub fn epoch(&self) -> i32 {
        self.message.epoch
    }

    pub fn subtopologies(&self) -> &[Subtopology] {
        &self.message.subtopologies
    }

    pub fn index_of(&self, id: &str) -> Option<usize> {
        self.indexes.get(id).copied()
    }

    /// The index of the subtopology that reads a topic.
    pub fn reader_of(&self, topic: &str) -> Option<usize> {
        self.readers.get(topic).copied()
    }

    /// The topics that a subtopology reads.
    pub fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &Str> {
        subtopology.source_topics.iter().chain(names(&subtopology.repartition_source_topics))
    }

    /// The number of partitions of each repartition topic. Unless the topic names its own, it is that of the largest topic
    /// from which the records come.
    pub(crate) fn repartition_counts(&self, source_count: &dyn Fn(&str) -> i32) -> SortedMap<&Str, i32> {
        let all = self.subtopologies();
        let fixed = all.iter().flat_map(|it| &it.repartition_source_topics).filter(|it| it.partitions > 0);
        let mut counts: SortedMap<&Str, i32> = fixed.map(|it| (&it.name, it.partitions)).collect();
        // A subtopology that has no known input yet is visited again when it gets one.
        let (mut ahead, mut is_waiting) = (Vec::from_iter((0..all.len()).rev()), vec![false; all.len()]);
        while let Some(index) = ahead.pop() {
            let sources = all[index].source_topics.iter().map(|topic| source_count(topic));
            let repartitions =
                names(&all[index].repartition_source_topics).filter_map(|it| counts.get(it).copied());
            let Some(largest) = sources.chain(repartitions).max() else {
                is_waiting[index] = true;
                continue;
            };
            for sink in &all[index].repartition_sink_topics {
                counts.entry(sink).or_insert(largest);
                ahead.extend(self.reader_of(sink).filter(|reader| std::mem::take(&mut is_waiting[*reader])));
            }
        }
        counts
    }
}

fn check(subtopology: &Subtopology) -> Result<(), String> {
    let Subtopology { subtopology_id: id, source_topics, repartition_source_topics, .. } = subtopology;
    if let Some(TopicInfo { name, partitions, .. }) =
        subtopology.state_changelog_topics.iter().find(|it| it.partitions != 0)
    {
        return Err(format!(
            "Changelog topic {name} must have an undefined partition count, but it is set to {partitions}."
        ));
    }
    if let Some(TopicInfo { name, partitions, .. }) =
        repartition_source_topics.iter().find(|it| it.partitions < 0)
    {
        return Err(format!("Repartition topic {name} can't have {partitions} partitions."));
    }
    let mut internal = repartition_source_topics.iter().chain(&subtopology.state_changelog_topics);
    if let Some(TopicInfo { name, .. }) = internal.find(|it| it.topic_configs.len() > SETTINGS_MAX) {
        return Err(format!("Internal topic {name} has more than {SETTINGS_MAX} settings."));
    }
    if Topology::inputs(subtopology).next().is_none() {
        return Err(format!("No source topics found for subtopology {id}"));
    }
    let fit =
        |indexes: &[i16], count| indexes.iter().all(|it| usize::try_from(*it).is_ok_and(|it| it < count));
    let mut groups = subtopology.copartition_groups.iter();
    match groups.all(|it| {
        fit(&it.source_topics, source_topics.len())
            && fit(&it.repartition_source_topics, repartition_source_topics.len())
    }) {
        true => Ok(()),
        false => {
            Err(format!("A copartition group of subtopology {id} names a topic that the subtopology lacks."))
        }
    }
}

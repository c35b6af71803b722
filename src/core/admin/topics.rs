//! Describes, creates, extends and deletes topics.

use super::{Operation, Outcome, Recipient, api};
use ringlog_base::SortedMap;
use ringlog_wire::generated::create_partitions_request::CreatePartitionsTopic;
use ringlog_wire::generated::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ringlog_wire::generated::describe_topic_storage_response::{StoredPartition, TopicStorage};
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeTopicStorageRequest, DescribeTopicStorageResponse,
    MetadataRequest, MetadataResponse,
};

/// The brokers, and the partitions of these topics or, with `None`, of all topics. No topic is created.
pub fn metadata(names: Option<&[String]>) -> Operation<MetadataResponse> {
    let topic =
        |name: &String| MetadataRequestTopic { name: Some(name.as_str().into()), ..Default::default() };
    let topics = names.map(|names| names.iter().map(topic).collect());
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    Operation::new(api::METADATA, Recipient::AnyBroker, request, |it, _| Ok(it))
}

/// The topics that are tiered, or are read-only copies.
#[derive(Default)]
pub struct Storage {
    pub(crate) topics: SortedMap<String, TopicStorage>,
    /// The broker can't reach an active controller, so its metadata may be out of date.
    pub is_stale: bool,
}

impl Storage {
    /// Says why the position in a topic of dead letters must not change here. The mirror would no longer copy it.
    #[must_use]
    pub fn replay_obstacle(&self, topic: &str) -> Option<String> {
        self.mirror(topic).map(|mirror| {
            format!("{topic} is a copy of the mirror {mirror}; use the source, or promote the copy first")
        })
    }

    /// The mirror that copies a topic, until the topic is promoted.
    #[must_use]
    pub fn mirror(&self, topic: &str) -> Option<&str> {
        self.topics.get(topic)?.mirror.as_deref()
    }

    /// The size of a topic in the object store. `None` if the topic isn't tiered.
    #[must_use]
    pub fn bytes(&self, topic: &str) -> Option<i64> {
        self.topics.get(topic)?.partitions.iter().map(|it| it.size_bytes).reduce(i64::saturating_add)
    }

    /// What the object store has of a partition. `None` if the topic isn't tiered.
    #[must_use]
    pub fn partition(&self, topic: &str, index: i32) -> Option<&StoredPartition> {
        self.topics.get(topic)?.partitions.get(usize::try_from(index).ok()?)
    }
}

/// The storage of one topic or, with `None`, of all. Only Ringlog has this API.
pub fn storage(name: Option<&str>) -> Operation<Storage> {
    let (api, request) =
        (api::DESCRIBE_TOPIC_STORAGE, DescribeTopicStorageRequest { name: name.map(Into::into) });
    Operation::new(api, Recipient::AnyBroker, request, |it: DescribeTopicStorageResponse, _| {
        let topics = it.topics.into_iter().map(|topic| (topic.name.to_string(), topic)).collect();
        Ok(Storage { topics, is_stale: it.is_stale })
    })
}

/// The set of operations that the user may perform on each topic (KIP-430).
pub fn authorized_operations() -> Operation<SortedMap<String, i32>> {
    let request =
        MetadataRequest { topics: None, include_topic_authorized_operations: true, ..Default::default() };
    Operation::new(api::METADATA, Recipient::AnyBroker, request, |it: MetadataResponse, _| {
        let topics = it.topics.iter();
        Ok(topics
            .filter_map(|it| Some((it.name.as_ref()?.to_string(), it.topic_authorized_operations)))
            .collect())
    })
}

/// Describes a topic for `create`. A number of -1, and a setting without a value, stand for the cluster's default.
#[must_use]
pub fn new_topic(
    name: &str,
    partitions: i32,
    replicas: i16,
    settings: &[(&str, Option<&str>)],
) -> CreatableTopic {
    let config = |&(name, value): &(&str, Option<&str>)| CreatableTopicConfig {
        name: name.into(),
        value: value.map(Into::into),
    };
    CreatableTopic {
        name: name.into(),
        num_partitions: partitions,
        replication_factor: replicas,
        assignments: Vec::new(),
        configs: settings.iter().map(config).collect(),
    }
}

/// Creates a topic. Returns its numbers of partitions and of replicas, which are -1 if the broker doesn't say.
pub fn create(topic: CreatableTopic, validate_only: bool, timeout_ms: i32) -> Operation<(i32, i16)> {
    let subject = format!("topic {}", topic.name);
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms, validate_only };
    Operation::new(
        api::CREATE_TOPICS,
        Recipient::Controller,
        request,
        move |it: CreateTopicsResponse, reply| {
            let created = reply.only(&subject, it.topics)?;
            reply.check(&subject, created.error_code, created.error_message.as_ref())?;
            Ok((created.num_partitions, created.replication_factor))
        },
    )
}

/// Creates several topics.
pub fn create_each(
    topics: Vec<CreatableTopic>,
    validate_only: bool,
    timeout_ms: i32,
) -> Operation<Vec<Outcome<()>>> {
    let request = CreateTopicsRequest { topics, timeout_ms, validate_only };
    Operation::new(api::CREATE_TOPICS, Recipient::Controller, request, |it: CreateTopicsResponse, reply| {
        let topics = it.topics.iter();
        Ok(topics
            .map(|it| reply.check(&format!("topic {}", it.name), it.error_code, it.error_message.as_ref()))
            .collect())
    })
}

/// What further partitions do to a topic's keys.
#[must_use]
pub fn keys_move(is_compacted: bool) -> &'static str {
    match is_compacted {
        true => {
            "most keys get another partition; compaction then keeps their old values, and tombstones miss them"
        }
        false => "most keys get another partition, so their new records may be read before their old ones",
    }
}

/// Raises the number of a topic's partitions to `count`.
pub fn add_partitions(name: &str, count: i32, validate_only: bool, timeout_ms: i32) -> Operation<()> {
    let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms, validate_only };
    let (api, subject) = (api::CREATE_PARTITIONS, format!("topic {name}"));
    Operation::new(api, Recipient::Controller, request, move |it: CreatePartitionsResponse, reply| {
        it.results.iter().try_for_each(|it| reply.check(&subject, it.error_code, it.error_message.as_ref()))
    })
}

/// Deletes topics. Returns the name of each deleted topic, or the refusal.
pub fn delete(names: &[String], timeout_ms: i32) -> Operation<Vec<Outcome<String>>> {
    let topic_names = names.iter().map(|name| name.as_str().into()).collect();
    let request = DeleteTopicsRequest { topic_names, timeout_ms, ..Default::default() };
    Operation::new(api::DELETE_TOPICS, Recipient::Controller, request, |it: DeleteTopicsResponse, reply| {
        let outcomes = it.responses.iter().map(|it| {
            let name = it.name.as_deref().unwrap_or_default();
            reply.check(&format!("topic {name}"), it.error_code, it.error_message.as_ref())?;
            Ok(name.to_owned())
        });
        Ok(outcomes.collect())
    })
}

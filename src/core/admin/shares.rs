//! The start offsets of share groups, which take the place of committed offsets.

use super::{Operation, Place, Recipient, api, by_topic, per_topic};
use ringlog_base::SortedMap;
pub use ringlog_conf::group::PAUSED;
use ringlog_wire::generated::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition as AlteredPartition,
    AlterShareGroupOffsetsRequestTopic as AlteredTopic,
};
use ringlog_wire::generated::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic as DeletedTopic;
use ringlog_wire::generated::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
pub use ringlog_wire::generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition as Position;
use ringlog_wire::generated::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};

/// The setting of a group that names the topic for its dead letters.
pub const LETTERS_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Brokers send -1 for a number in a `Position` that they don't know.
#[must_use]
pub fn known(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

/// The partitions for which a group has a state. Each position lists `listed_records` of each state.
pub fn positions(group: &str, listed_records: i32) -> Operation<Vec<(Place, Position)>> {
    let groups = vec![AskedGroup { group_id: group.into(), topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, include_details: true, listed_records };
    let (api, subject) = (api::DESCRIBE_SHARE_GROUP_OFFSETS, format!("group {group}"));
    Operation::new(
        api,
        Recipient::group(group),
        request,
        move |it: DescribeShareGroupOffsetsResponse, reply| {
            let mut found = Vec::new();
            for group in it.groups {
                reply.check(&subject, group.error_code, None)?;
                for topic in group.topics {
                    let name = topic.topic_name;
                    found.extend(
                        topic.partitions.into_iter().map(|it| ((name.to_string(), it.partition_index), it)),
                    );
                }
            }
            Ok(found)
        },
    )
}

/// Sets start offsets of a group without members.
pub fn set_offsets(group: &str, offsets: &SortedMap<Place, i64>) -> Operation<()> {
    let partitions = offsets
        .iter()
        .map(|(place, at)| (place, AlteredPartition { partition_index: place.1, start_offset: *at }));
    let topic = |(name, partitions): (&str, _)| AlteredTopic { topic_name: name.into(), partitions };
    let topics = per_topic(partitions).into_iter().map(topic).collect();
    let request = AlterShareGroupOffsetsRequest { group_id: group.into(), topics };
    let (api, subject) = (api::ALTER_SHARE_GROUP_OFFSETS, format!("group {group}"));
    Operation::new(api, Recipient::group(group), request, move |it: AlterShareGroupOffsetsResponse, reply| {
        reply.check(&subject, it.error_code, it.error_message.as_ref())?;
        for topic in &it.responses {
            for it in &topic.partitions {
                let place = format!("{}-{}", topic.topic_name, it.partition_index);
                reply.check(&place, it.error_code, it.error_message.as_ref())?;
            }
        }
        Ok(())
    })
}

/// Deletes what a group has stored about the topics of these partitions.
pub fn delete_offsets(group: &str, places: &[Place]) -> Operation<()> {
    let topics = by_topic(places).into_keys().map(|name| DeletedTopic { topic_name: name.into() }).collect();
    let request = DeleteShareGroupOffsetsRequest { group_id: group.into(), topics };
    let (api, subject) = (api::DELETE_SHARE_GROUP_OFFSETS, format!("group {group}"));
    Operation::new(
        api,
        Recipient::group(group),
        request,
        move |it: DeleteShareGroupOffsetsResponse, reply| {
            reply.check(&subject, it.error_code, it.error_message.as_ref())?;
            it.responses
                .iter()
                .try_for_each(|it| reply.check(&it.topic_name, it.error_code, it.error_message.as_ref()))
        },
    )
}

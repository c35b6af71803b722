//! The start offsets of share groups, which take the place of committed offsets.

use super::{Operation, Place, Recipient, api, by_topic, per_topic};
use crate::settings::{self, Resource, value_of};
use ringlog_base::{ErrorCode, SortedMap};
pub use ringlog_conf::group::PAUSED;
use ringlog_wire::generated::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition as AlteredPartition,
    AlterShareGroupOffsetsRequestTopic as AlteredTopic,
};
use ringlog_wire::generated::delete_share_group_offsets_request::ChosenRecords;
use ringlog_wire::generated::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic as DeletedTopic;
use ringlog_wire::generated::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
pub use ringlog_wire::generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition as Position;
use ringlog_wire::generated::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};
use std::ops::Range;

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

/// Releases or removes unfinished records, and returns their number. `action` is the code of a `RecordAction`.
pub fn change_records(
    group: &str,
    action: i8,
    (topic, index): &Place,
    offsets: &Range<i64>,
) -> Operation<i64> {
    let chosen = ChosenRecords {
        action,
        topic_name: topic.as_str().into(),
        partition_index: *index,
        start_offset: offsets.start,
        end_offset: offsets.end,
    };
    let request = DeleteShareGroupOffsetsRequest { group_id: group.into(), topics: Vec::new(), chosen };
    let (api, subject) = (api::DELETE_SHARE_GROUP_OFFSETS, format!("group {group} in {topic}-{index}"));
    Operation::new(
        api,
        Recipient::group(group),
        request,
        move |it: DeleteShareGroupOffsetsResponse, reply| {
            // A broker that skips the tagged field answers as to a deletion of no topics.
            if it.changed_records < 0 && [0, ErrorCode::NonEmptyGroup.code()].contains(&it.error_code) {
                let why = "Only Ringlog 0.4 or newer releases and removes records.".into();
                reply.check(&subject, ErrorCode::UnsupportedVersion.code(), Some(&why))?;
            }
            reply.check(&subject, it.error_code, it.error_message.as_ref()).map(|()| it.changed_records)
        },
    )
}

/// The offset and the metadata that a replay's group has committed in each partition of the letters' topic.
pub fn replay_positions(group: &str, topic: &str) -> Operation<SortedMap<i32, (i64, String)>> {
    let topic = topic.to_owned();
    crate::groups::offset_records(group, false).map(move |topics| {
        let partitions = topics.iter().filter(|it| *it.name == *topic).flat_map(|it| &it.partitions);
        partitions
            .map(|it| {
                (it.partition_index, (it.committed_offset, it.metadata.as_deref().unwrap_or("").to_owned()))
            })
            .collect()
    })
}

/// Why a replay must not write to a topic, if there is a reason.
pub fn replay_hazard(topic: &str) -> Operation<Option<String>> {
    const POLICY: &str = "cleanup.policy";
    let topic = topic.to_owned();
    settings::describe(&Resource::Topic(topic.clone()), Some(&[POLICY]), false).catching().map(move |found| {
        match value_of(&found.unwrap_or_default(), POLICY).map(|policy| policy.contains("compact")) {
            Some(false) => None,
            Some(true) => Some(format!(
                "{topic} is compacted, and the record could overwrite a newer value of its key. \
                 `--to TOPIC` writes it to a topic without compaction"
            )),
            None => Some(format!(
                "{topic} may be compacted. Its settings can't be read; that needs DescribeConfigs"
            )),
        }
    })
}

/// Deletes what a group has stored about the topics of these partitions.
pub fn delete_offsets(group: &str, places: &[Place]) -> Operation<()> {
    let topics = by_topic(places).into_keys().map(|name| DeletedTopic { topic_name: name.into() }).collect();
    let request = DeleteShareGroupOffsetsRequest { group_id: group.into(), topics, ..Default::default() };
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

//! AlterShareGroupOffsets (key 91), version 0: sets the start offsets of a share group without members, and forgets what
//! it has finished beyond them. A group that doesn't exist is created.
//!
//! Deviations from Apache Kafka:
//! - The new offsets take effect at once, even in open share sessions.
//! - -1 lets `share.auto.offset.reset` decide again. Other negative offsets count as 0.

use super::{Api, Context, Failure, Plan, change_states, with_state_topic};
use crate::{authorize_topics, resolve_by_name};
use ringlog_base::{PartitionIndex, SortedMap, TopicId};
use ringlog_security::acl::AclOperation;
use ringlog_share::call::GroupAction;
use ringlog_wire::generated::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use ringlog_wire::generated::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 91, name: "AlterShareGroupOffsets", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let AlterShareGroupOffsetsRequest { group_id, topics } = Decode::decode(body, context.header.version)?;
    if let Err(error) = context.authorize_group(AclOperation::Read, &group_id) {
        return Ok(answer(context, Err(error.into())));
    }
    Ok(authorize_topics(
        context,
        AclOperation::Read,
        topics,
        |topic| &topic.topic_name,
        |context, topics| {
            let (mut offsets, mut responses) = (SortedMap::new(), Vec::new());
            for (topic, access) in topics {
                let (topic_name, mut partitions) = (topic.topic_name, Vec::new());
                for asked in topic.partitions {
                    let partition_index = asked.partition_index;
                    let found = access.and_then(|()| {
                        resolve_by_name(context, &topic_name, PartitionIndex(partition_index))
                    });
                    offsets.extend(found.map(|key| (key, asked.start_offset)));
                    let Failure(error_code, error_message) = found.err().unwrap_or_default().into();
                    partitions.push(AlteredPartition { partition_index, error_code, error_message });
                }
                let known = context.cluster.topic(&topic_name).filter(|_| access.is_ok());
                responses.push(AlteredTopic {
                    topic_id: known.map_or(TopicId::ZERO, |it| it.id),
                    topic_name,
                    partitions,
                });
            }
            let action = GroupAction::AlterOffsets(offsets.into_iter().collect());
            with_state_topic(context, |context, created| {
                if let Err(failure) = created {
                    return answer(context, Err(failure));
                }
                change_states(context, group_id, action, |context, changed| {
                    answer(context, changed.map(|_| responses))
                })
            })
        },
    ))
}

fn answer(context: &Context<'_>, outcome: Result<Vec<AlteredTopic>, Failure>) -> Plan {
    let (responses, Failure(error_code, error_message)) =
        outcome.map_or_else(|failure| (Vec::new(), failure), |topics| (topics, Failure::default()));
    context.respond(&AlterShareGroupOffsetsResponse {
        error_code,
        error_message,
        responses,
        ..Default::default()
    })
}

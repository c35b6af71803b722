//! DeleteShareGroupOffsets (key 92), version 0: deletes what a share group without members has stored about topics. The
//! next member begins as `share.auto.offset.reset` says.
//!
//! Deviation from Apache Kafka: with Ringlog's tagged field Chosen, the request releases or removes records instead, even
//! while the group has members. That request names no topics, so a broker that skips the field deletes nothing.

use super::{Api, Context, Failure, Plan, call, call_leaders, change_states};
use crate::{authorize_topics, resolve_by_name};
use ringlog_base::{Call, ErrorCode, PartitionIndex, SortedSet, TopicId};
use ringlog_group::call::GroupReply;
use ringlog_security::acl::AclOperation;
use ringlog_share::call::{
    GroupAction, Intervention, RecordAction, ShareGroupReply, ShareReply, ShareRequest, StateSummary,
};
use ringlog_wire::generated::delete_share_group_offsets_request::ChosenRecords;
use ringlog_wire::generated::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use ringlog_wire::generated::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 92, name: "DeleteShareGroupOffsets", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let DeleteShareGroupOffsetsRequest { group_id, topics, chosen } =
        Decode::decode(body, context.header.version)?;
    if let Err(error) = context.authorize_group(AclOperation::Delete, &group_id) {
        return Ok(refuse(context, error.into()));
    }
    if chosen != ChosenRecords::default() {
        let plan = match topics.is_empty() {
            true => intervene(context, group_id, &chosen),
            false => Err(ErrorCode::InvalidRequest.into()),
        };
        return Ok(plan.unwrap_or_else(|failure| refuse(context, failure)));
    }
    Ok(authorize_topics(
        context,
        AclOperation::Read,
        topics,
        |topic| &topic.topic_name,
        |context, topics| {
            let id_of = |name: &Str| {
                context.cluster.topic(name).map(|it| it.id).ok_or(ErrorCode::UnknownTopicOrPartition)
            };
            let found: Vec<_> = topics
                .map(|(it, access)| (it.topic_name.clone(), access.and_then(|()| id_of(&it.topic_name))))
                .collect();
            let action = GroupAction::DeleteOffsets(found.iter().filter_map(|(_, id)| id.ok()).collect());
            change_states(context, group_id, action, |context, deleted| answer(context, found, deleted))
        },
    ))
}

/// Asks the group's coordinator for the partition's generation, and then has the partition's leader change the records.
fn intervene(context: &Context<'_>, group: Str, chosen: &ChosenRecords) -> Result<Plan, Failure> {
    context.authorize_topic(AclOperation::Read, &chosen.topic_name)?;
    let partition = resolve_by_name(context, &chosen.topic_name, PartitionIndex(chosen.partition_index))?;
    let (from, upto) = (chosen.start_offset, chosen.end_offset);
    // An older leader couldn't read the call.
    let parks = context.cluster.metadata_version() >= ringlog_cluster::MetadataVersion::V0_5;
    let mut actions = [RecordAction::Release, RecordAction::Remove]
        .into_iter()
        .chain(parks.then_some(RecordAction::ReleaseParked));
    let action = actions.find(|it| *it as i8 == chosen.action);
    let action = action.filter(|_| (0..=upto).contains(&from)).ok_or(ErrorCode::InvalidRequest)?;
    let list = call(context, &group, GroupAction::ListOffsets);
    Ok(crate::group::send_calls(vec![list], move |context, mut replies| {
        let state = match replies.remove(0) {
            GroupReply::Share(ShareGroupReply::States(all)) => {
                all.into_iter().find(|it| it.partition == partition)
            }
            other => return refuse(context, other.into()),
        };
        let Some(StateSummary { generation, .. }) = state else {
            let why = "The group doesn't consume this partition.";
            return refuse(context, (ErrorCode::UnknownTopicOrPartition, why).into());
        };
        let op = ShareRequest::Intervene(Intervention { group, generation, action, from, upto });
        call_leaders([Call { partition, op }].into_iter(), |context, replies| {
            answer_changed(context, &replies[0])
        })
    }))
}

fn answer_changed(context: &Context<'_>, reply: &ShareReply) -> Plan {
    let failure = match *reply {
        ShareReply::Changed(count) => {
            let changed_records = count.cast_signed();
            return context
                .respond(&DeleteShareGroupOffsetsResponse { changed_records, ..Default::default() });
        }
        ShareReply::Failed(error @ ErrorCode::OffsetOutOfRange) => {
            (error, "The partition ends before these offsets.")
        }
        ShareReply::Failed(error @ ErrorCode::PolicyViolation) => (
            error,
            "The group can't reach these offsets yet: too many records, or an open transaction, lie before them. Try again.",
        ),
        // Clients repeat a request after the errors of coordinators, and a second release could hit the next holder.
        _ => (
            ErrorCode::RequestTimedOut,
            "The partition's leader hasn't confirmed the change. It may still take effect, unless the topic is a \
             mirror's copy that isn't promoted.",
        ),
    };
    refuse(context, failure.into())
}

fn refuse(context: &Context<'_>, failure: Failure) -> Plan {
    answer(context, Vec::new(), Err(failure))
}

fn answer(
    context: &Context<'_>,
    topics: Vec<(Str, Result<TopicId, ErrorCode>)>,
    deleted: Result<Vec<StateSummary>, Failure>,
) -> Plan {
    let mut response = DeleteShareGroupOffsetsResponse::default();
    match deleted.map(|states| states.iter().map(|state| state.partition.topic).collect::<SortedSet<_>>()) {
        Err(Failure(code, message)) => (response.error_code, response.error_message) = (code, message),
        Ok(deleted) => response.responses.extend(topics.into_iter().map(|(topic_name, id)| {
            let Failure(error_code, error_message) = match id {
                Ok(id) if deleted.contains(&id) => Failure::default(),
                Ok(_) => {
                    (ErrorCode::UnknownTopicOrPartition, "There is no offset information to delete.").into()
                }
                Err(error) => error.into(),
            };
            DeletedTopic {
                topic_name,
                topic_id: id.ok().filter(|_| error_code == 0).unwrap_or_default(),
                error_code,
                error_message,
            }
        })),
    }
    context.respond(&response)
}

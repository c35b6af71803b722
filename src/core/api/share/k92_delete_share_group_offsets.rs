//! DeleteShareGroupOffsets (key 92), version 0: deletes what a share group without members has stored about topics. The
//! next member begins as `share.auto.offset.reset` says. There are no deviations from Apache Kafka.

use super::{Api, Context, Failure, Plan, change_states};
use crate::authorize_topics;
use ringlog_base::{ErrorCode, SortedSet, TopicId};
use ringlog_security::acl::AclOperation;
use ringlog_share::call::{GroupAction, StateSummary};
use ringlog_wire::generated::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use ringlog_wire::generated::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 92, name: "DeleteShareGroupOffsets", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let DeleteShareGroupOffsetsRequest { group_id, topics } = Decode::decode(body, context.header.version)?;
    if let Err(error) = context.authorize_group(AclOperation::Delete, &group_id) {
        return Ok(answer(context, Vec::new(), Err(error.into())));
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

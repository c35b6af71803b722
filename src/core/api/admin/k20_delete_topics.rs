//! DeleteTopics (key 20), versions 1 to 6: deletes topics by name, or from version 6 on also by ID.
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, row 23. There are no deviations from Apache
//! Kafka.

use super::{Api, Context, Plan, denial, error_and_message};
use crate::steps;
use ringlog_base::{ErrorCode, SortedMap, TopicId};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::delete_topics_request::DeleteTopicState;
use ringlog_wire::generated::delete_topics_response::DeletableTopicResult;
use ringlog_wire::generated::{DeleteTopicsRequest, DeleteTopicsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 20, name: "DeleteTopics", min: 1, served_min: 1, max: 6, plan };

/// Error and message for the response.
type Refusal = (ErrorCode, &'static str);

/// First version whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
pub(super) const QUOTA_ERROR_FROM: i16 = 5;

/// An entry of the response: a topic to delete, or an error.
struct TopicToDelete {
    by_id: bool,
    name: Option<Str>,
    id: TopicId,
    refusal: Option<Refusal>,
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DeleteTopicsRequest::decode(body, context.header.version)?;
    let by_name = request
        .topic_names
        .into_iter()
        .map(|name| DeleteTopicState { name: Some(name), ..Default::default() });
    let mut place = placer();
    let find_once = move |context: &Context<'_>, asked| place(find(context, asked));
    let asked = by_name.chain(request.topics).collect();
    Ok(steps::map_many(context, asked, steps::MANY, find_once, |context, found| {
        delete(context, merge_duplicates(found))
    }))
}

fn delete(context: &Context<'_>, mut items: Vec<TopicToDelete>) -> Plan {
    let mut counted = Vec::new();
    for item in items.iter_mut().filter(|item| item.refusal.is_none()) {
        let partitions = context.cluster.topic_by_id(item.id).map_or(0, |topic| topic.partitions.len());
        item.refusal = context.count_mutations(partitions, QUOTA_ERROR_FROM).err();
        counted.extend(item.refusal.is_none().then_some(partitions));
    }
    let found = items.iter().filter(|item| item.refusal.is_none());
    let commands = found.map(|item| Command::DeleteTopic { topic: item.id }).collect();
    Plan::Cluster(
        commands,
        Box::new(move |context, outcomes| {
            let mut outcomes = outcomes.into_iter().zip(counted);
            let responses = items.into_iter().map(|item| {
                let (error, error_message) = match item.refusal {
                    Some((error, why)) => (error, Some(Str::from_static(why))),
                    None => match outcomes.next() {
                        Some((CommandOutcome::Refused(refusal), partitions)) => {
                            context.return_mutations(partitions);
                            error_and_message(Some(refusal))
                        }
                        _ => (ErrorCode::None, None),
                    },
                };
                DeletableTopicResult {
                    name: item.name,
                    topic_id: item.id,
                    error_code: error.code(),
                    error_message,
                }
            });
            context.respond(&DeleteTopicsResponse { throttle_time_ms: 0, responses: responses.collect() })
        }),
    )
}

fn find(context: &Context<'_>, DeleteTopicState { name, topic_id }: DeleteTopicState) -> TopicToDelete {
    match (name, topic_id.is_zero()) {
        (Some(name), true) => find_by_name(context, name),
        (None, false) => find_by_id(context, topic_id),
        (name, has_no_id) => {
            let why = if has_no_id {
                "Neither topic name nor id were specified."
            } else {
                "You may not specify both topic name and topic id."
            };
            let refusal = Some((ErrorCode::InvalidRequest, why));
            TopicToDelete { by_id: name.is_none(), name, id: topic_id, refusal }
        }
    }
}

fn find_by_name(context: &Context<'_>, name: Str) -> TopicToDelete {
    let unknown = (ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition.");
    let found = authorize(context, AclOperation::Describe, &name)
        .and_then(|()| context.cluster.topic(&name).ok_or(unknown))
        .and_then(|topic| authorize(context, AclOperation::Delete, &name).map(|()| topic.id));
    let (id, refusal) = (found.unwrap_or(TopicId::ZERO), found.err());
    TopicToDelete { by_id: false, name: Some(name), id, refusal }
}

fn find_by_id(context: &Context<'_>, id: TopicId) -> TopicToDelete {
    let Some(topic) = context.cluster.topic_by_id(id) else {
        let refusal = Some((ErrorCode::UnknownTopicId, "This server does not host this topic ID."));
        return TopicToDelete { by_id: true, name: None, id, refusal };
    };
    let refusal = authorize(context, AclOperation::Delete, &topic.name).err();
    let shown = refusal.is_none() || context.may_see_topic(&topic.name);
    TopicToDelete { by_id: true, name: shown.then(|| topic.name.clone()), id, refusal }
}

/// Checks that the client may perform an operation on a topic. A client that may delete all topics may also see them.
fn authorize(context: &Context<'_>, operation: AclOperation, name: &str) -> Result<(), Refusal> {
    if context.may_use_cluster(AclOperation::Delete) {
        return Ok(());
    }
    context.authorize_topic(operation, name).map_err(|error| (error, denial(error)))
}

/// Returns a function that gives each item its place in the response. The duplicates of a topic get the same place.
fn placer() -> impl FnMut(TopicToDelete) -> (usize, TopicToDelete) {
    let (mut seen, mut count) = (SortedMap::new(), 0);
    move |item| {
        let is_malformed = item.refusal.is_some_and(|(error, _)| error == ErrorCode::InvalidRequest);
        // An existing topic gets the same key whether the request specifies it by name or by ID.
        let key = (item.name.clone().filter(|_| item.id.is_zero()), item.id);
        let place = if is_malformed { count } else { *seen.entry(key).or_insert(count) };
        count += usize::from(place == count);
        (place, item)
    }
}

/// Merges the items that have the same place in the response into one entry with an error. As in Kafka, a topic that
/// is named twice isn't deleted.
fn merge_duplicates(items: &mut dyn ExactSizeIterator<Item = (usize, TopicToDelete)>) -> Vec<TopicToDelete> {
    let mut list: Vec<TopicToDelete> = Vec::with_capacity(items.len());
    for (place, item) in items {
        let Some(first) = list.get_mut(place) else {
            list.push(item);
            continue;
        };
        let (id, why) = match (first.by_id, item.by_id) {
            (false, false) => (TopicId::ZERO, "Duplicate topic name."),
            (true, true) => (first.id, "Duplicate topic id."),
            _ => (first.id, "The provided topic name maps to an ID that was already supplied."),
        };
        (first.id, first.refusal) = (id, Some((ErrorCode::InvalidRequest, why)));
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(by_id: bool, name: Option<&str>, id: u8, error: ErrorCode) -> TopicToDelete {
        let refusal = (!error.is_ok()).then_some((error, ""));
        TopicToDelete { by_id, name: name.map(Str::from), id: TopicId([id; 16]), refusal }
    }

    fn messages(items: Vec<TopicToDelete>) -> Vec<&'static str> {
        merge_duplicates(&mut items.into_iter().map(placer()))
            .into_iter()
            .map(|item| item.refusal.map_or("deleted", |(_, why)| why))
            .collect()
    }

    #[test]
    fn a_topic_named_twice_is_not_deleted() {
        let there = |by_id| item(by_id, Some("a"), 1, ErrorCode::None);
        let unknown = |id| item(true, None, id, ErrorCode::UnknownTopicId);
        let nowhere = || item(false, Some("b"), 0, ErrorCode::UnknownTopicOrPartition);
        assert_eq!(messages(vec![there(false), nowhere(), unknown(2), unknown(3)]), ["deleted", "", "", ""]);
        assert_eq!(messages(vec![there(false), there(false)]), ["Duplicate topic name."]);
        assert_eq!(messages(vec![nowhere(), nowhere()]), ["Duplicate topic name."]);
        assert_eq!(messages(vec![there(true), there(true)]), ["Duplicate topic id."]);
        assert_eq!(messages(vec![unknown(2), unknown(2)]), ["Duplicate topic id."]);
        let why = "The provided topic name maps to an ID that was already supplied.";
        assert_eq!(messages(vec![there(true), there(false)]), [why]);
    }
}

//! The start offsets of share groups, which take the place of committed offsets.

use crate::advice::check;
use crate::contents::{by_topic, place_text};
use crate::offsets::Place;
use crate::report::{Cell, Table};
use crate::session::Session;
use crate::units::millis_text;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::generated::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition as AlteredPartition,
    AlterShareGroupOffsetsRequestTopic as AlteredTopic,
};
use ringlog_wire::generated::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic as DeletedTopic;
use ringlog_wire::generated::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
pub(super) use ringlog_wire::generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition as Position;
use ringlog_wire::generated::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};
use std::collections::BTreeMap;

/// The type of share groups in ListGroups.
pub(super) const SHARE: &str = "share";

/// The partitions for which a group has a state. With the node ID of its `coordinator`, the connection is reused. Each
/// position lists `listed_records` of each state.
pub(super) async fn positions(
    session: &mut Session,
    group: &str,
    coordinator: Option<i32>,
    listed_records: i32,
) -> Result<Vec<(Place, Position)>, ClientError> {
    let groups = vec![AskedGroup { group_id: group.into(), topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, include_details: true, listed_records };
    let what = api::DESCRIBE_SHARE_GROUP_OFFSETS;
    let code =
        |answer: &DescribeShareGroupOffsetsResponse| answer.groups.first().map_or(0, |it| it.error_code);
    let (answer, broker) = match coordinator {
        None => session.call_coordinator((CoordinatorType::Group, group), what, &request, code).await?,
        Some(id) => {
            let broker = session.broker(id).await?;
            (broker.call(what, &request).await?, broker.broker().to_owned())
        }
    };
    check(what, &broker, &format!("group {group}"), code(&answer), None)?;
    let mut found = BTreeMap::new();
    for topic in answer.groups.into_iter().flat_map(|group| group.topics) {
        for position in topic.partitions {
            found.insert((topic.topic_name.to_string(), position.partition_index), position);
        }
    }
    Ok(found.into_iter().collect())
}

/// Brokers send -1 for a number that they don't know.
pub(super) fn known(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

/// The sum of the lag, the lag of each partition, and the problems if there are any. Only Ringlog has the columns after the lag.
pub(super) async fn tables(session: &mut Session, group: &str) -> Result<(i64, Vec<Table>), ClientError> {
    const COLUMNS: &[&str] = &[
        "topic",
        "partition",
        "start offset",
        "end offset",
        "lag",
        "oldest",
        "locks",
        "delayed",
        "blocked",
        "redeliveries",
        "dead letters",
    ];
    let positions = positions(session, group, None, 0).await?;
    let places: Vec<Place> = positions.iter().map(|(place, _)| place.clone()).collect();
    let ends = super::lag::ends(session, &places).await?;
    let (mut offsets, mut problems) =
        (Table::new("offsets", COLUMNS), Table::new("problems", &["partition", "problem"]));
    for (place, Position { start_offset, lag, details, .. }) in &positions {
        let age = |ms: i64| Cell::Formatted(millis_text(ms.unsigned_abs() / 1000 * 1000), ms.into());
        let mut row = vec![
            place.0.as_str().into(),
            place.1.into(),
            known(*start_offset).into(),
            ends.get(place).copied().flatten().into(),
            known(*lag).into(),
            known(details.oldest_age_ms).filter(|_| *lag > 0).map(age).into(),
        ];
        let counts =
            [details.locks, details.delayed, details.blocked, details.redeliveries, details.dead_letters];
        row.extend(counts.map(|count| known(count).into()));
        offsets.rows.push(row);
        if !details.problem.is_empty() {
            problems.row([place_text(place).into(), details.problem.as_str().into()]);
        }
    }
    let sum = positions.iter().filter_map(|(_, it)| known(it.lag)).sum();
    Ok((sum, if problems.rows.is_empty() { vec![offsets] } else { vec![offsets, problems] }))
}

pub(super) async fn alter(
    session: &mut Session,
    group: &str,
    offsets: &BTreeMap<Place, i64>,
) -> Result<(), ClientError> {
    let places: Vec<Place> = offsets.keys().cloned().collect();
    let topic = |(name, indexes): (&str, Vec<i32>)| {
        let partition = |partition_index| AlteredPartition {
            partition_index,
            start_offset: offsets[&(name.to_owned(), partition_index)],
        };
        AlteredTopic { topic_name: name.into(), partitions: indexes.into_iter().map(partition).collect() }
    };
    let topics = by_topic(&places).into_iter().map(topic).collect();
    let request = AlterShareGroupOffsetsRequest { group_id: group.into(), topics };
    let (what, code) = (api::ALTER_SHARE_GROUP_OFFSETS, |it: &AlterShareGroupOffsetsResponse| it.error_code);
    let (answer, broker) =
        session.call_coordinator((CoordinatorType::Group, group), what, &request, code).await?;
    check(what, &broker, &format!("group {group}"), answer.error_code, answer.error_message.as_deref())?;
    for topic in &answer.responses {
        for it in &topic.partitions {
            let place = format!("{}-{}", topic.topic_name, it.partition_index);
            check(what, &broker, &place, it.error_code, it.error_message.as_deref())?;
        }
    }
    Ok(())
}

/// Deletes what the group has stored about the topics of these partitions.
pub(super) async fn delete(session: &mut Session, group: &str, places: &[Place]) -> Result<(), ClientError> {
    let topics = by_topic(places).into_keys().map(|name| DeletedTopic { topic_name: name.into() }).collect();
    let request = DeleteShareGroupOffsetsRequest { group_id: group.into(), topics };
    let (what, code) =
        (api::DELETE_SHARE_GROUP_OFFSETS, |it: &DeleteShareGroupOffsetsResponse| it.error_code);
    let (answer, broker) =
        session.call_coordinator((CoordinatorType::Group, group), what, &request, code).await?;
    check(what, &broker, &format!("group {group}"), answer.error_code, answer.error_message.as_deref())?;
    let mut topics = answer.responses.iter();
    topics.try_for_each(|it| check(what, &broker, &it.topic_name, it.error_code, it.error_message.as_deref()))
}

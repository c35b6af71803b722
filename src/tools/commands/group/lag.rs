//! The committed offsets of a group, and how far they are behind.

use super::members::GroupInfo;
use crate::offsets::{Isolation, LATEST, Place};
use crate::report::Table;
use crate::session::Session;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::generated::{OffsetFetchRequest, OffsetFetchResponse};
use std::collections::{BTreeMap, BTreeSet};

/// The committed offsets of a group by partition.
pub(crate) async fn committed_offsets(
    session: &mut Session,
    group: &str,
) -> Result<BTreeMap<Place, i64>, ClientError> {
    let request =
        OffsetFetchRequest { group_id: group.into(), topics: None, ..OffsetFetchRequest::default() };
    let code = |answer: &OffsetFetchResponse| answer.error_code;
    let coordinator = (CoordinatorType::Group, group);
    let (answer, broker) = session.call_coordinator(coordinator, api::OFFSET_FETCH, &request, code).await?;
    if answer.error_code != 0 {
        return Err(ClientError::Refused {
            broker,
            api: api::OFFSET_FETCH.name,
            subject: format!("group {group}"),
            code: answer.error_code,
            message: None,
        });
    }
    Ok(offsets_in(&answer))
}

/// The committed offsets of a group that a broker has listed as its own; `None` if the broker refuses them. This reuses
/// the connection, because a cluster may have thousands of groups.
pub(super) async fn offsets_at(
    session: &mut Session,
    coordinator: i32,
    group: &str,
) -> Result<Option<BTreeMap<Place, i64>>, ClientError> {
    let request =
        OffsetFetchRequest { group_id: group.into(), topics: None, ..OffsetFetchRequest::default() };
    let answer: OffsetFetchResponse =
        session.broker(coordinator).await?.call(api::OFFSET_FETCH, &request).await?;
    Ok((answer.error_code == 0).then(|| offsets_in(&answer)))
}

/// Extracts the committed offsets from an OffsetFetch response.
pub(crate) fn offsets_in(answer: &OffsetFetchResponse) -> BTreeMap<Place, i64> {
    let mut offsets = BTreeMap::new();
    for topic in &answer.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.committed_offset >= 0) {
            offsets.insert((topic.name.to_string(), partition.partition_index), partition.committed_offset);
        }
    }
    offsets
}

/// The sum of the lag, and a table with a row for each partition that the group has read or is reading.
pub(super) async fn lag_table(
    session: &mut Session,
    group: &str,
    info: &GroupInfo,
) -> Result<(i64, Table), ClientError> {
    let committed = committed_offsets(session, group).await?;
    let mut readers: BTreeMap<&Place, &str> = BTreeMap::new();
    for member in &info.members {
        readers.extend(member.partitions.iter().map(|place| (place, member.client.as_str())));
    }
    let places: BTreeSet<&Place> = committed.keys().chain(readers.keys().copied()).collect();
    let places: Vec<Place> = places.into_iter().cloned().collect();
    let ends = ends(session, &places).await?;
    let stable = stable_offsets(session, &ends).await?;
    let mut table = match stable.is_empty() {
        true => Table::new("offsets", &["topic", "partition", "committed", "end offset", "lag", "client"]),
        false => Table::new(
            "offsets",
            &["topic", "partition", "committed", "end offset", "lag", "client", "last stable offset"],
        ),
    };
    let mut sum = 0;
    for place in &places {
        let (at, end) = (committed.get(place).copied(), ends.get(place).copied().flatten());
        let lag = at.zip(end).map(|(at, end)| (end - at).max(0));
        sum += lag.unwrap_or(0);
        let mut row = vec![
            place.0.as_str().into(),
            place.1.into(),
            at.into(),
            end.into(),
            lag.into(),
            readers.get(place).copied().into(),
        ];
        row.extend((!stable.is_empty()).then(|| stable.get(place).copied().into()));
        table.rows.push(row);
    }
    Ok((sum, table))
}

/// The last stable offsets that are below these end offsets, because a transaction is open.
async fn stable_offsets(
    session: &mut Session,
    ends: &BTreeMap<Place, Option<i64>>,
) -> Result<BTreeMap<Place, i64>, ClientError> {
    let places: Vec<Place> = ends.keys().cloned().collect();
    let stable = session.list_offsets(&places, LATEST, Isolation::ReadCommitted).await?;
    let below = |(place, offset): (Place, Option<i64>)| {
        let offset = offset.filter(|offset| Some(*offset) < ends.get(&place).copied().flatten())?;
        Some((place, offset))
    };
    Ok(stable.into_iter().filter_map(below).collect())
}

/// Requests the end offsets of the partitions that exist and have a leader. A group may still have committed offsets
/// for deleted topics.
pub(super) async fn ends(
    session: &mut Session,
    places: &[Place],
) -> Result<BTreeMap<Place, Option<i64>>, ClientError> {
    let names: BTreeSet<&String> = places.iter().map(|(topic, _)| topic).collect();
    let names: Vec<String> = names.into_iter().cloned().collect();
    let answer = session.metadata(Some(&names)).await?;
    let mut led = BTreeSet::new();
    for topic in &answer.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.leader_id >= 0) {
            led.insert((topic.name.as_deref().unwrap_or_default(), partition.partition_index));
        }
    }
    let led: Vec<Place> =
        places.iter().filter(|place| led.contains(&(&*place.0, place.1))).cloned().collect();
    session.list_offsets(&led, LATEST, Isolation::ReadUncommitted).await
}

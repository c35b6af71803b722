//! The committed offsets of a group, and how far they are behind.

use crate::offsets::{Isolation, LATEST, Place};
use crate::report::Table;
use crate::session::Session;
use ringlog_admin::groups::{Group, committed_offsets};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;

/// The sum of the lag, and a table with a row for each partition that the group has read or is reading. The sum is
/// unknown while a partition with a committed offset has no leader.
pub(super) async fn lag_table(
    session: &mut Session,
    group: &str,
    info: &Group,
) -> Result<(Option<i64>, Table), ClientError> {
    let committed = session.run(committed_offsets(group, None)).await?;
    let mut readers: SortedMap<Place, &str> = SortedMap::new();
    for member in &info.members {
        readers.extend(member.places().map(|place| (place, member.client.as_str())));
    }
    let places: SortedSet<&Place> = committed.keys().chain(readers.keys()).collect();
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
    let mut sum = Some(0);
    for place in &places {
        let (at, end) = (committed.get(place).copied(), ends.get(place).copied().flatten());
        let lag = at.zip(end).map(|(at, end)| (end - at).max(0));
        if at.is_some() && ends.contains_key(place) {
            sum = sum.zip(lag).map(|(sum, lag)| sum + lag);
        }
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
    ends: &SortedMap<Place, Option<i64>>,
) -> Result<SortedMap<Place, i64>, ClientError> {
    let places: Vec<Place> =
        ends.iter().filter(|(_, end)| end.is_some()).map(|(place, _)| place.clone()).collect();
    let stable = session.list_offsets(&places, LATEST, Isolation::ReadCommitted).await?;
    let below = |(place, offset): (Place, Option<i64>)| {
        let offset = offset.filter(|offset| Some(*offset) < ends.get(&place).copied().flatten())?;
        Some((place, offset))
    };
    Ok(stable.into_iter().filter_map(below).collect())
}

/// Requests the end offsets of the partitions that exist: `None` for a partition without a leader. A group may still
/// have committed offsets for deleted topics.
pub(super) async fn ends(
    session: &mut Session,
    places: &[Place],
) -> Result<SortedMap<Place, Option<i64>>, ClientError> {
    let names: SortedSet<&String> = places.iter().map(|(topic, _)| topic).collect();
    let names: Vec<String> = names.into_iter().cloned().collect();
    let answer = session.metadata(Some(&names)).await?;
    let mut has_leader = SortedMap::new();
    for topic in &answer.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        has_leader.extend(topic.partitions.iter().map(|it| ((name, it.partition_index), it.leader_id >= 0)));
    }
    let with = |leader: bool| {
        let has_leader = &has_leader;
        places.iter().filter(move |place| has_leader.get(&(&*place.0, place.1)) == Some(&leader)).cloned()
    };
    let led: Vec<Place> = with(true).collect();
    let mut ends = session.list_offsets(&led, LATEST, Isolation::ReadUncommitted).await?;
    ends.extend(with(false).map(|place| (place, None)));
    Ok(ends)
}

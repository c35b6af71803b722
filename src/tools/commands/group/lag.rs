//! The committed offsets of a group, and how far they are behind.

use crate::contents::partitions_of;
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::report::Table;
use crate::session::Session;
use ringlog_admin::groups::{Group, committed_offsets};
use ringlog_admin::shares::{self, known};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_metrics::Sum;

/// Where a group is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Committed(i64),
    /// The lag of a share group.
    Behind(i64),
    /// The group has never committed there, and no member has the partition.
    Unread,
    /// A member has the partition and hasn't committed, or no leader has told the position of a share group.
    Unknown,
}

pub(super) type Standings = SortedMap<Place, Standing>;

/// The partitions that a group has committed in, or that its members have.
pub(super) fn of_consumers(committed: &SortedMap<Place, i64>, info: Option<&Group>) -> Standings {
    let assigned = info.into_iter().flat_map(|it| &it.members).flat_map(|member| member.places());
    let mut all = Standings::from_iter(assigned.map(|place| (place, Standing::Unknown)));
    all.extend(committed.iter().map(|(place, at)| (place.clone(), Standing::Committed(*at))));
    all
}

pub(super) fn of_share(position: &shares::Position) -> Standing {
    known(position.start_offset).and(known(position.lag)).map_or(Standing::Unknown, Standing::Behind)
}

/// The offsets of the partitions that groups read: `None` for a partition without a leader.
pub(super) struct Logs {
    ends: SortedMap<Place, Option<i64>>,
    starts: SortedMap<Place, Option<i64>>,
}

impl Logs {
    /// Also adds the other partitions of their topics to the standings of consumer groups.
    pub(super) async fn of(
        session: &mut Session,
        groups: &mut [&mut Standings],
    ) -> Result<Self, ClientError> {
        let topics_of =
            |group: &Standings| SortedSet::from_iter(group.keys().map(|(topic, _)| topic.clone()));
        let names = SortedSet::from_iter(groups.iter().flat_map(|group| topics_of(group)));
        let topics = session.metadata(Some(&Vec::from_iter(names))).await?.topics;
        let partitions = partitions_of(&topics);
        for group in groups.iter_mut().filter(|it| !it.values().any(|it| matches!(it, Standing::Behind(_)))) {
            for topic in topics_of(group) {
                for (place, _) in partitions.range((topic.clone(), 0)..=(topic, i32::MAX)) {
                    group.entry(place.clone()).or_insert(Standing::Unread);
                }
            }
        }
        let led = Vec::from_iter(
            partitions.iter().filter(|(_, it)| it.leader_id >= 0).map(|(place, _)| place.clone()),
        );
        let mut ends = SortedMap::from_iter(partitions.keys().map(|place| (place.clone(), None)));
        let starts = session.list_offsets(&led, EARLIEST, Isolation::ReadUncommitted).await?;
        ends.extend(session.list_offsets(&led, LATEST, Isolation::ReadUncommitted).await?);
        Ok(Logs { ends, starts })
    }

    pub(super) fn end(&self, place: &Place) -> Option<i64> {
        *self.ends.get(place)?
    }

    fn lag(&self, place: &Place, standing: Standing) -> Option<i64> {
        // Deleted records don't wait.
        let from = |offset: i64| Some((self.end(place)? - offset.max((*self.starts.get(place)?)?)).max(0));
        match standing {
            Standing::Committed(at) => from(at),
            Standing::Behind(lag) => Some(lag),
            Standing::Unread => from(0),
            Standing::Unknown => from(0).filter(|lag| *lag == 0),
        }
    }

    /// The lag in the partitions that still exist.
    pub(super) fn sum(&self, group: &Standings) -> Sum {
        let existing = group.iter().filter(|(place, _)| self.ends.contains_key(*place));
        existing.map(|(place, it)| self.lag(place, *it)).collect()
    }
}

/// The sum of the lag, and a table with a row for each partition of the group's topics.
pub(super) async fn lag_table(
    session: &mut Session,
    group: &str,
    info: &Group,
) -> Result<(Sum, Table), ClientError> {
    let committed = session.run(committed_offsets(group, None)).await?;
    let mut readers: SortedMap<Place, &str> = SortedMap::new();
    for member in &info.members {
        readers.extend(member.places().map(|place| (place, member.client.as_str())));
    }
    let mut standings = of_consumers(&committed, Some(info));
    let logs = Logs::of(session, &mut [&mut standings]).await?;
    let stable = stable_offsets(session, &logs.ends).await?;
    let mut table = match stable.is_empty() {
        true => Table::new("offsets", &["topic", "partition", "committed", "end offset", "lag", "client"]),
        false => Table::new(
            "offsets",
            &["topic", "partition", "committed", "end offset", "lag", "client", "last stable offset"],
        ),
    };
    for (place, standing) in &standings {
        let (at, end, lag) = (committed.get(place).copied(), logs.end(place), logs.lag(place, *standing));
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
    Ok((logs.sum(&standings), table))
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

#[test]
fn a_partition_without_a_position_counts_as_read_only_if_it_is_empty() {
    let place = |partition| ("t".to_owned(), partition);
    let offsets = |all: [Option<i64>; 4]| (0..).map(place).zip(all).collect();
    let logs = Logs {
        ends: offsets([Some(9), Some(9), Some(9), None]),
        starts: offsets([Some(0), Some(9), Some(8), None]),
    };
    let sum = |partition, it| logs.sum(&[(place(0), Standing::Committed(4)), (place(partition), it)].into());
    assert_eq!(
        [1, 2, 3].map(|it| sum(it, Standing::Unknown)),
        [Sum::Exactly(5), Sum::AtLeast(5), Sum::AtLeast(5)]
    );
    assert_eq!([3, 4].map(|it| sum(it, Standing::Committed(0))), [Sum::AtLeast(5), Sum::Exactly(5)]);
    assert_eq!([Standing::Committed(2), Standing::Unread].map(|it| sum(2, it)), [Sum::Exactly(6); 2]);
}

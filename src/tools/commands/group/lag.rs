//! The committed offsets of a group, and how far they are behind.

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
    /// The group has never committed there, or no leader has told the position of a share group.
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
    /// Only requested where a group's standing is unknown.
    starts: SortedMap<Place, Option<i64>>,
}

impl Logs {
    pub(super) async fn of(session: &mut Session, groups: &[&Standings]) -> Result<Self, ClientError> {
        let places = |is_meant: &dyn Fn(&Place, Standing) -> bool| {
            let all = groups.iter().copied().flatten().filter(|(place, it)| is_meant(place, **it));
            Vec::from_iter(SortedSet::from_iter(all.map(|(place, _)| place)).into_iter().cloned())
        };
        let ends = ends(session, &places(&|_, _| true)).await?;
        let unknown =
            places(&|place, it| it == Standing::Unknown && ends.get(place).is_some_and(Option::is_some));
        let starts = session.list_offsets(&unknown, EARLIEST, Isolation::ReadUncommitted).await?;
        Ok(Logs { ends, starts })
    }

    pub(super) fn end(&self, place: &Place) -> Option<i64> {
        *self.ends.get(place)?
    }

    fn lag(&self, place: &Place, standing: Standing) -> Option<i64> {
        match standing {
            Standing::Committed(at) => Some((self.end(place)? - at).max(0)),
            Standing::Behind(lag) => Some(lag),
            Standing::Unknown => ((*self.starts.get(place)?)? >= self.end(place)?).then_some(0),
        }
    }

    /// The lag in the partitions that still exist.
    pub(super) fn sum(&self, group: &Standings) -> Sum {
        let existing = group.iter().filter(|(place, _)| self.ends.contains_key(*place));
        existing.map(|(place, it)| self.lag(place, *it)).collect()
    }
}

/// The sum of the lag, and a table with a row for each partition that the group has read or is reading.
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
    let standings = of_consumers(&committed, Some(info));
    let logs = Logs::of(session, &[&standings]).await?;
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

#[test]
fn a_partition_without_a_position_counts_as_read_only_if_it_is_empty() {
    let place = |partition| ("t".to_owned(), partition);
    let offsets = |all: [Option<i64>; 4]| (0..).map(place).zip(all).collect();
    let logs = Logs {
        ends: offsets([Some(9), Some(9), Some(9), None]),
        starts: offsets([None, Some(9), Some(8), None]),
    };
    let sum = |partition, it| logs.sum(&[(place(0), Standing::Committed(4)), (place(partition), it)].into());
    assert_eq!(
        [1, 2, 3].map(|it| sum(it, Standing::Unknown)),
        [Sum::Exactly(5), Sum::AtLeast(5), Sum::AtLeast(5)]
    );
    assert_eq!([3, 4].map(|it| sum(it, Standing::Committed(0))), [Sum::AtLeast(5), Sum::Exactly(5)]);
}

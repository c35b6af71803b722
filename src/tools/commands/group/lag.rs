//! The committed offsets of a group, and how far they are behind.

use crate::advice::explain;
use crate::contents::{partitions_of, place_text};
use crate::offsets::Place;
use crate::report::{Cell, Table};
use crate::session::Session;
use crate::units::millis_text;
use ringlog_admin::groups::{Group, committed_offsets};
use ringlog_admin::lag::Reader;
use ringlog_admin::shares::{self, known};
use ringlog_base::{Offset, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_diagnosis::names;
use ringlog_metrics::lag::{Lag, TotalLag};
use ringlog_metrics::layout::LogPosition;

/// Where a group is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// `committed` is -1 without a commit.
    Consumer { committed: Offset, has_reader: bool },
    /// The lag of a share group. `None` if no leader has told it.
    Share(Option<Lag>),
}

impl Standing {
    const UNREAD: Standing = Standing::Consumer { committed: -1, has_reader: false };

    /// The offset from which the leader counts.
    fn offset(self) -> Offset {
        match self {
            Standing::Consumer { committed, .. } => committed,
            // A share group without a position may begin anywhere, which matters unless the partition is empty.
            Standing::Share(None) => -1,
            Standing::Share(Some(_)) => Offset::MAX,
        }
    }
}

pub(super) type Standings = SortedMap<Place, Standing>;

/// The partitions that a group has committed in, or that its members have.
pub(super) fn of_consumers(committed: &SortedMap<Place, i64>, info: Option<&Group>) -> Standings {
    let assigned =
        SortedSet::from_iter(info.into_iter().flat_map(|it| &it.members).flat_map(|it| it.places()));
    let standing = |place: &Place| Standing::Consumer {
        committed: committed.get(place).copied().unwrap_or(-1),
        has_reader: assigned.contains(place),
    };
    committed.keys().chain(&assigned).map(|place| (place.clone(), standing(place))).collect()
}

pub(super) fn of_share(position: &shares::Position) -> Standing {
    Standing::Share(share_lag(position))
}

pub(super) fn share_lag(position: &shares::Position) -> Option<Lag> {
    let age_ms = known(position.details.oldest_age_ms).map(i64::unsigned_abs);
    known(position.start_offset).and(known(position.lag)).map(|records| match records {
        0 => Lag::NONE,
        _ => Lag {
            records,
            is_estimate: position.details.is_lag_estimate,
            age_ms: age_ms.unwrap_or(0),
            is_age_known: age_ms.is_some(),
            ..Lag::NONE
        },
    })
}

/// Adds the other partitions of a consumer group's topics. A share group reads only those for which it has a state.
fn add_unread(group: &mut Standings, partitions: &SortedSet<Place>) {
    let consumed = group.iter().filter(|(_, it)| matches!(it, Standing::Consumer { .. }));
    for topic in SortedSet::from_iter(consumed.map(|((topic, _), _)| topic.clone())) {
        for place in partitions.range((topic.clone(), 0)..=(topic, i32::MAX)) {
            group.entry(place.clone()).or_insert(Standing::UNREAD);
        }
    }
}

/// What the leaders say about the partitions that groups read.
pub(super) struct Logs {
    partitions: SortedSet<Place>,
    found: SortedMap<Reader, LogPosition>,
    problems: Vec<String>,
}

impl Logs {
    /// Also adds the other partitions of their topics to the standings of consumer groups.
    pub(super) async fn of(
        session: &mut Session,
        groups: &mut [&mut Standings],
    ) -> Result<Self, ClientError> {
        let topics =
            SortedSet::from_iter(groups.iter().flat_map(|it| it.keys()).map(|(topic, _)| topic.clone()));
        let topics = session.metadata(Some(&Vec::from_iter(topics))).await?.topics;
        let mut leaders =
            SortedMap::from_iter(partitions_of(&topics).into_iter().map(|(place, it)| (place, it.leader_id)));
        let partitions = SortedSet::from_iter(leaders.keys().cloned());
        leaders.retain(|_, id| *id >= 0);
        groups.iter_mut().for_each(|group| add_unread(group, &partitions));
        let existing =
            || groups.iter().flat_map(|it| it.iter()).filter(|(place, _)| partitions.contains(*place));
        let led = existing().filter(|(place, _)| leaders.contains_key(*place));
        let readers = led.map(|(place, it)| (place.clone(), it.offset())).collect();
        let (found, errors) = session.lags(&readers, &leaders, &|_| true).await;
        let unanswered =
            existing().filter(|(place, it)| !found.contains_key(&((*place).clone(), it.offset())));
        let unanswered = SortedSet::from_iter(unanswered.map(|(place, _)| place));
        let mut problems = Vec::new();
        if !unanswered.is_empty() {
            let places = names(unanswered.into_iter().map(place_text));
            problems.push(format!("the lag of {places} isn't known, because no leader reports it"));
            problems.extend(errors.iter().map(explain));
        }
        Ok(Logs { partitions, found, problems })
    }

    pub(super) fn of_partition(&self, place: &Place, standing: Standing) -> Option<&LogPosition> {
        self.found.get(&(place.clone(), standing.offset()))
    }

    fn lag(&self, place: &Place, standing: Standing) -> Option<Lag> {
        let log = self.of_partition(place, standing);
        match standing {
            Standing::Consumer { committed, has_reader } => Lag::of(committed, has_reader, log).ok(),
            Standing::Share(lag) => lag.or_else(|| Lag::of(-1, true, log).ok()),
        }
    }

    /// The lag in the partitions that still exist.
    pub(super) fn total(&self, group: &Standings) -> TotalLag {
        let existing = group.iter().filter(|(place, _)| self.partitions.contains(*place));
        existing.map(|(place, it)| self.lag(place, *it)).collect()
    }

    /// Why partitions aren't covered.
    pub(super) fn into_problems(self) -> Vec<String> {
        self.problems
    }
}

/// What the commands show of one group's lag.
pub(super) struct GroupLag {
    pub(super) total: TotalLag,
    pub(super) tables: Vec<Table>,
    pub(super) problems: Vec<String>,
}

/// The age of the oldest waiting record. A lower bound is null in JSON.
pub(super) fn age(lag: TotalLag) -> Cell {
    let text = millis_text(lag.age_ms / 1000 * 1000);
    match lag.records.exact() {
        Some(0) => Cell::Missing,
        _ if lag.is_age_known => Cell::Formatted(text, lag.age_ms.into()),
        _ if lag.age_ms < 1000 => Cell::Formatted("unknown".to_owned(), serde_json::Value::Null),
        _ => Cell::Formatted(format!("at least {text}"), serde_json::Value::Null),
    }
}

/// The lag of a consumer group, with a row for each partition of its topics.
pub(super) async fn tables(
    session: &mut Session,
    group: &str,
    info: &Group,
) -> Result<GroupLag, ClientError> {
    const COLUMNS: &[&str] = &[
        "topic",
        "partition",
        "committed",
        "end offset",
        "lag",
        "client",
        "oldest",
        "estimated",
        "last stable offset",
    ];
    let committed = session.run(committed_offsets(group, None)).await?;
    let mut readers: SortedMap<Place, &str> = SortedMap::new();
    for member in &info.members {
        readers.extend(member.places().map(|place| (place, member.client.as_str())));
    }
    let mut standings = of_consumers(&committed, Some(info));
    let logs = Logs::of(session, &mut [&mut standings]).await?;
    // The last column is only there while a transaction is open.
    let is_held = |log: &&LogPosition| log.stable < log.end;
    let columns = COLUMNS.len() - usize::from(!logs.found.values().any(|log| is_held(&log)));
    let mut table = Table::new("offsets", &COLUMNS[..columns]);
    for (place, standing) in &standings {
        let (log, lag) = (logs.of_partition(place, *standing), logs.lag(place, *standing));
        let total = lag.map(|_| TotalLag::from(lag));
        let mut row = vec![
            place.0.as_str().into(),
            place.1.into(),
            committed.get(place).copied().into(),
            log.map(|it| it.end).into(),
            total.into(),
            readers.get(place).copied().into(),
            total.map(age).into(),
            lag.is_some_and(|it| it.is_estimate).into(),
            log.filter(is_held).map(|it| it.stable).into(),
        ];
        row.truncate(columns);
        table.rows.push(row);
    }
    Ok(GroupLag { total: logs.total(&standings), tables: vec![table], problems: logs.into_problems() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::Sum;

    fn place(partition: i32) -> Place {
        ("t".to_owned(), partition)
    }

    #[test]
    fn a_partition_without_a_position_counts_as_read_only_if_it_is_empty() {
        let log = |start| LogPosition { start, stable: 9, end: 9, ..LogPosition::default() };
        let found = [(0, 4, 0), (1, -1, 9), (2, -1, 8), (2, 2, 8)];
        let found = found
            .into_iter()
            .map(|(index, committed, start)| ((place(index), committed), log(start)))
            .collect();
        let logs = Logs { partitions: (0..4).map(place).collect(), found, problems: Vec::new() };
        let at = |committed| Standing::Consumer { committed, has_reader: true };
        let sum = |partition, it| logs.total(&[(place(0), at(4)), (place(partition), it)].into()).records;
        for unknown in [at(-1), Standing::Share(None)] {
            assert_eq!(
                [1, 2, 3].map(|it| sum(it, unknown)),
                [Sum::Exactly(5), Sum::AtLeast(5), Sum::AtLeast(5)]
            );
        }
        assert_eq!([3, 4].map(|it| sum(it, at(0))), [Sum::AtLeast(5), Sum::Exactly(5)]);
        assert_eq!([at(2), Standing::UNREAD].map(|it| sum(2, it)), [Sum::Exactly(6); 2]);
    }

    #[test]
    fn only_a_consumer_group_gets_the_other_partitions_of_its_topics() {
        let counts = [Standing::UNREAD, Standing::Share(None)].map(|standing| {
            let mut group = Standings::from([(place(0), standing)]);
            add_unread(&mut group, &(0..3).map(place).collect());
            group.len()
        });
        assert_eq!(counts, [3, 1]);
    }
}

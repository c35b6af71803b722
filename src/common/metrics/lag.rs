//! The lag of consumer groups, as the commands, the console, the metrics and the diagnosis all show it. The records are
//! counted by `ringlog_log::census`.

use crate::Sum;
use crate::layout::LogPosition;
use std::fmt;

/// The records that wait for a reader in one partition. Markers, aborted records and removed offsets don't count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub records: i64,
    /// The part of `records` that no open transaction holds back.
    pub ready: i64,
    /// Not all batches were read that had to be. An estimate is never 0.
    pub is_estimate: bool,
    /// The age of the first waiting record, by its timestamp. A lower bound unless `is_age_known`.
    pub age_ms: u64,
    pub is_age_known: bool,
    /// The leader is reading batches, and will answer better in a moment.
    pub is_counting: bool,
}

impl Lag {
    pub const NONE: Lag =
        Lag { records: 0, ready: 0, is_estimate: false, age_ms: 0, is_age_known: true, is_counting: false };

    /// The lag of a group in a partition. `committed` is negative without a commit, and `log` is the leader's answer.
    ///
    /// # Errors
    /// Why the lag is unknown.
    pub fn of(committed: i64, has_reader: bool, log: Option<&LogPosition>) -> Result<Lag, Gap> {
        let lag = log.ok_or(Gap::NoAnswer)?.lag_from(committed);
        // Without a reader nobody has begun, so all records wait.
        if committed < 0 && has_reader && lag.records > 0 { Err(Gap::NoCommit) } else { Ok(lag) }
    }
}

impl LogPosition {
    /// The lag of the reader at this offset. Offsets give an estimate if the leader hasn't counted.
    #[must_use]
    pub fn lag_from(&self, committed: i64) -> Lag {
        self.lag.unwrap_or_else(|| {
            let from = committed.max(self.start);
            let records = self.end.saturating_sub(from).max(0);
            Lag {
                records,
                ready: if from <= self.stable { self.stable - from } else { records },
                is_estimate: records > 0,
                age_ms: self.waited_ms,
                is_age_known: records == 0,
                is_counting: false,
            }
        })
    }
}

/// Why the lag of a partition is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The partition has records, and only its reader knows where it has begun.
    NoCommit,
    NoAnswer,
}

impl Gap {
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Gap::NoCommit => "the group has never committed there",
            Gap::NoAnswer => "no leader reports the lag",
        }
    }

    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Gap::NoCommit => "no_commit",
            Gap::NoAnswer => "no_answer",
        }
    }
}

/// The lag in several partitions. It collects lags, of which `None` stands for an unknown one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TotalLag {
    pub records: Sum,
    pub is_estimate: bool,
    /// The age of the oldest waiting record. A lower bound unless `is_age_known`.
    pub age_ms: u64,
    pub is_age_known: bool,
}

impl FromIterator<Option<Lag>> for TotalLag {
    fn from_iter<I: IntoIterator<Item = Option<Lag>>>(parts: I) -> Self {
        let (mut is_estimate, mut age_ms, mut is_age_known) = (false, 0, true);
        let records = Sum::from_iter(parts.into_iter().map(|part| {
            is_age_known &= part.is_some_and(|it| it.is_age_known);
            let part = part?;
            is_estimate |= part.is_estimate;
            age_ms = part.age_ms.max(age_ms);
            Some(part.records)
        }));
        TotalLag { records, is_estimate, age_ms, is_age_known }
    }
}

impl From<Option<Lag>> for TotalLag {
    fn from(lag: Option<Lag>) -> Self {
        [lag].into_iter().collect()
    }
}

/// The number of records.
impl fmt::Display for TotalLag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let about = if self.is_estimate { "about " } else { "" };
        f.write_str(&self.records.text(|sum| format!("{about}{sum}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_a_commit_is_unknown_only_if_a_member_may_have_read_records() {
        let log = |start| LogPosition { start, stable: 9, end: 9, ..LogPosition::default() };
        let records = |committed, has_reader, start| {
            Lag::of(committed, has_reader, Some(&log(start))).map(|it| it.records)
        };
        assert_eq!([records(4, true, 0), records(4, true, 8), records(20, true, 0)], [Ok(5), Ok(1), Ok(0)]);
        assert_eq!([records(-1, false, 2), records(-1, true, 9)], [Ok(7), Ok(0)]);
        assert_eq!(records(-1, true, 2), Err(Gap::NoCommit));
        assert_eq!(Lag::of(9, true, None), Err(Gap::NoAnswer));
    }

    #[test]
    fn a_total_says_what_is_estimated_or_missing() {
        let exact = Lag { records: 2, age_ms: 7, ..Lag::NONE };
        let estimate = Lag { records: 30, is_estimate: true, ..Lag::NONE };
        let totals = [Some(exact), Some(estimate), None].map(|it| TotalLag::from_iter([Some(exact), it]));
        assert_eq!(totals.map(|it| it.to_string()), ["4", "about 32", "at least 2"]);
        assert_eq!(totals.map(|it| (it.age_ms, it.is_age_known)), [(7, true), (7, true), (7, false)]);
    }
}

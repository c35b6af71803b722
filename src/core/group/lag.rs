//! The pace of consumer groups: when records arrived, how fast a group reads them, and whether it keeps up.
//!
//! `EndOffsetHistory` samples a partition's log end offset over time, and `CommitRate` samples a committed offset. The
//! samples are kept in bounded memory, and are lost when the broker restarts.

use ringlog_base::Offset;
use ringlog_base::limits::END_OFFSET_SAMPLES_MAX;
use ringlog_metrics::lag::Lag;
use ringlog_metrics::layout::LogPosition;

/// The period over which rates are measured.
const WINDOW_MS: u64 = 30_000;

/// How far a healthy group's commits may trail. Kafka Streams commits every 30 s by default, and consumers every 5 s.
const COMMIT_DELAY_MS: u64 = 45_000;

/// A group of any pace may be this far behind between two commits. It is the default of `max.poll.records`.
const POLL_RECORDS: f64 = 500.0;

/// A reader waits for a transaction after this time. Shorter transactions are part of the normal flow.
const HELD_MS: u64 = 2000;

/// An offset at one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OffsetSample {
    /// Monotonic clock, in milliseconds.
    ms: u64,
    offset: Offset,
}

/// A partition's log end offset over time. Older periods keep fewer samples.
#[derive(Clone, Debug, Default)]
pub struct EndOffsetHistory {
    samples: Vec<OffsetSample>,
    /// The latest observation. Records that no sample covers were appended after it.
    latest: Option<OffsetSample>,
}

/// The time at which an unread record was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingSince {
    /// Monotonic clock, in milliseconds.
    pub ms: u64,
    /// The wait may have begun earlier: the record is older than the first sample.
    pub is_at_least: bool,
}

impl EndOffsetHistory {
    /// Records the log end offset at this time.
    pub fn observe(&mut self, now_ms: u64, end: Offset) {
        if let Some(latest) = self.latest
            && latest.offset != end
            && self.samples.last() != Some(&latest)
        {
            // The log end offset didn't change before the latest observation, so keep that observation as a sample.
            self.push(latest);
        }
        let now = OffsetSample { ms: now_ms, offset: end };
        if self.latest.is_none_or(|latest| latest.offset != end) {
            self.push(now);
        }
        self.latest = Some(now);
    }

    /// The log end offset of the latest observation.
    #[must_use]
    pub fn observed_end(&self) -> Option<Offset> {
        self.latest.map(|latest| latest.offset)
    }

    /// Records that the latest observation still held at this time.
    pub fn confirm(&mut self, at_ms: u64) {
        if let Some(latest) = &mut self.latest {
            latest.ms = latest.ms.max(at_ms);
        }
    }

    fn push(&mut self, sample: OffsetSample) {
        if self.samples.len() >= END_OFFSET_SAMPLES_MAX {
            // Drop every second sample of the older half.
            let half = END_OFFSET_SAMPLES_MAX / 2;
            let mut nth = 0;
            self.samples.retain(|_| {
                nth += 1;
                nth > half || nth % 2 == 1
            });
        }
        self.samples.push(sample);
    }

    /// When the record at this offset was appended. `None` if the log ends before it.
    #[must_use]
    pub fn waiting_since(&self, offset: Offset, now_ms: u64, end: Offset) -> Option<WaitingSince> {
        if offset >= end {
            return None;
        }
        let after = self.samples.partition_point(|sample| sample.offset <= offset);
        let exactly = |ms| Some(WaitingSince { ms, is_at_least: false });
        match (after.checked_sub(1).map(|before| self.samples[before]), self.samples.get(after)) {
            (Some(before), Some(next)) => exactly(between(before, *next, offset)),
            (None, Some(first)) => Some(WaitingSince { ms: first.ms, is_at_least: true }),
            // The record was appended after the latest observation.
            (_, None) => exactly(self.latest.map_or(now_ms, |latest| latest.ms)),
        }
    }

    /// Records appended per second over the last `WINDOW_MS`.
    #[must_use]
    pub fn rate(&self, now_ms: u64, end: Offset) -> f64 {
        let from_ms = now_ms.saturating_sub(WINDOW_MS);
        let after = self.samples.partition_point(|sample| sample.ms <= from_ms);
        let from = match (after.checked_sub(1), self.samples.get(after)) {
            (Some(_), None) => return 0.0,
            (Some(before), Some(next)) => {
                let before = self.samples[before];
                let share = ratio(from_ms - before.ms, next.ms - before.ms);
                let offset = before.offset + whole(share * float(next.offset - before.offset));
                OffsetSample { ms: from_ms, offset }
            }
            (None, Some(first)) => *first,
            (None, None) => return 0.0,
        };
        per_second(end - from.offset, now_ms.saturating_sub(from.ms))
    }
}

/// The rate at which commits advance an offset. The rate isn't stored, so it is ignored when committed offsets are
/// compared for equality.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitRate {
    from: Option<OffsetSample>,
    middle: Option<OffsetSample>,
    /// The last commit that changed the offset, and the time between that commit and the previous change.
    changed: Option<OffsetSample>,
    interval_ms: u64,
}

impl PartialEq for CommitRate {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CommitRate {}

impl CommitRate {
    /// Takes one more commit into account.
    #[must_use]
    pub fn with_commit(self, now_ms: u64, offset: Offset) -> Self {
        let (now, mut next) = (Some(OffsetSample { ms: now_ms, offset }), self);
        match self.middle {
            None => (next.from, next.middle) = (now, now),
            Some(middle) if now_ms.saturating_sub(middle.ms) >= WINDOW_MS => {
                (next.from, next.middle) = (self.middle, now);
            }
            Some(_) => {}
        }
        if self.changed.is_none_or(|changed| changed.offset != offset) {
            (next.changed, next.interval_ms) = (now, self.standing_ms(now_ms).unwrap_or(0));
        }
        next
    }

    /// The time since the offset last changed. `None` if the offset was loaded from the log and not committed since.
    #[must_use]
    pub fn standing_ms(self, now_ms: u64) -> Option<u64> {
        self.changed.map(|changed| now_ms.saturating_sub(changed.ms))
    }

    /// The time between the last two changes of the offset; 0 if unknown.
    #[must_use]
    pub fn interval_ms(self) -> u64 {
        self.interval_ms
    }

    /// The recent rate, in offsets per second. It is 0 once a commit is overdue.
    #[must_use]
    pub fn rate(self, now_ms: u64, offset: Offset) -> f64 {
        let Some(from) = self.from else { return 0.0 };
        if self.standing_ms(now_ms) > Some(COMMIT_DELAY_MS.max(2 * self.interval_ms)) {
            return 0.0;
        }
        per_second(offset.saturating_sub(from.offset), now_ms.saturating_sub(from.ms))
    }
}

/// How a group does in a partition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    CaughtUp,
    /// The lag is only what the group has read since its last commit.
    KeepsUp,
    /// The group will have caught up in this many seconds.
    CatchesUp(f64),
    Behind,
    /// All that waits lies behind an open transaction.
    Held,
    /// The partition has no reader, and nobody commits.
    Unread,
}

impl Pace {
    /// Judges a group by the lag of its committed offset, and by the rate at which that offset advances.
    #[must_use]
    pub fn of(log: &LogPosition, committed: Offset, has_reader: bool, read_rate: f64) -> Self {
        let Lag { records, ready, .. } = log.lag_from(committed);
        // The rates count markers and gaps too, so they are compared with offsets.
        let offsets = float(log.end.saturating_sub(committed.max(log.start)));
        let is_recent = float(records) <= POLL_RECORDS || offsets <= read_rate * ratio(COMMIT_DELAY_MS, 1000);
        if records == 0 {
            Pace::CaughtUp
        } else if ready == 0 && log.waited_ms >= HELD_MS {
            Pace::Held
        } else if !has_reader && read_rate <= 0.0 {
            Pace::Unread
        } else if is_recent && log.waited_ms <= COMMIT_DELAY_MS {
            Pace::KeepsUp
        } else if read_rate > log.write_rate {
            Pace::CatchesUp(offsets / (read_rate - log.write_rate))
        } else {
            Pace::Behind
        }
    }

    #[must_use]
    pub fn keeps_up(self) -> bool {
        matches!(self, Pace::CaughtUp | Pace::KeepsUp)
    }

    /// Seconds until the group has caught up. `None` if it won't at this pace.
    #[must_use]
    pub fn drain_seconds(self) -> Option<f64> {
        match self {
            Pace::CaughtUp | Pace::KeepsUp => Some(0.0),
            Pace::CatchesUp(seconds) => Some(seconds),
            Pace::Behind | Pace::Held | Pace::Unread => None,
        }
    }

    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Pace::CaughtUp => "caught up",
            Pace::KeepsUp => "keeps up",
            Pace::CatchesUp(_) => "catches up",
            Pace::Behind => "isn't catching up",
            Pace::Held => "waits for a transaction",
            Pace::Unread => "no member reads",
        }
    }
}

/// The time at which an offset between two samples was reached, by linear interpolation.
fn between(from: OffsetSample, to: OffsetSample, offset: Offset) -> u64 {
    let share = float(offset - from.offset) / float((to.offset - from.offset).max(1));
    from.ms + whole(share * ratio(to.ms - from.ms, 1)).unsigned_abs()
}

fn per_second(records: Offset, ms: u64) -> f64 {
    if ms == 0 || records <= 0 { 0.0 } else { float(records) * 1000.0 / ratio(ms, 1) }
}

#[expect(clippy::cast_precision_loss, reason = "rates are estimates")]
fn float(number: i64) -> f64 {
    number as f64
}

#[expect(clippy::cast_precision_loss, reason = "rates are estimates")]
fn ratio(above: u64, below: u64) -> f64 {
    above as f64 / below.max(1) as f64
}

#[expect(clippy::cast_possible_truncation, reason = "estimates need no fractions")]
fn whole(number: f64) -> i64 {
    number as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_of_the_same_offset_is_no_progress() {
        let rate = CommitRate::default().with_commit(1000, 5).with_commit(31_000, 9).with_commit(36_000, 9);
        assert_eq!((rate.standing_ms(40_000), rate.interval_ms()), (Some(9000), 30_000));
        assert_eq!(CommitRate::default().standing_ms(40_000), None);
    }

    #[test]
    fn a_rate_is_known_for_any_offsets_that_a_client_commits() {
        assert!(CommitRate::default().with_commit(0, Offset::MIN).rate(1000, 5) > 0.0);
    }

    #[test]
    fn a_record_has_waited_since_it_was_written() {
        let mut history = EndOffsetHistory::default();
        history.observe(1000, 100);
        // Ten records a second, then a minute without any, then ten records at once.
        for second in 2..=11 {
            history.observe(second * 1000, 100 + 10 * (i64::try_from(second).unwrap() - 1));
        }
        for second in 12..=71 {
            history.observe(second * 1000, 200);
        }
        history.observe(72_000, 210);
        let since =
            |offset| history.waiting_since(offset, 72_500, 211).map(|since| (since.ms, since.is_at_least));
        assert_eq!(since(100), Some((1000, false)));
        assert_eq!(since(155), Some((6500, false)));
        assert_eq!(since(200), Some((71_000, false)), "the pause isn't counted as slow writing");
        assert_eq!(since(210), Some((72_000, false)), "after the latest observation");
        assert_eq!(since(50), Some((1000, true)), "older than the first sample");
        assert_eq!(since(211), None);
    }

    #[test]
    fn an_end_offset_history_is_bounded_and_keeps_its_ends() {
        let mut history = EndOffsetHistory::default();
        for second in 0..10_000u64 {
            history.observe(second * 1000, i64::try_from(second).unwrap() * 5);
        }
        assert!(history.samples.len() <= END_OFFSET_SAMPLES_MAX);
        assert_eq!(history.samples[0], OffsetSample { ms: 0, offset: 0 });
        let since = history.waiting_since(25_000, 10_000_000, 49_995).unwrap();
        assert!(since.ms.abs_diff(5_000_000) < 1000, "steady writing is found exactly: {since:?}");
        assert!((history.rate(9_999_000, 49_995) - 5.0).abs() < 0.1);
        assert!(history.rate(99_999_000, 49_995) < 1e-9, "writing has stopped");
    }

    #[test]
    fn the_time_to_drain_is_what_reading_gains_on_writing() {
        let mut commit_rate = CommitRate::default();
        for second in 0..=60u64 {
            commit_rate = commit_rate.with_commit(second * 1000, i64::try_from(second).unwrap() * 40);
        }
        let read = commit_rate.rate(60_000, 2400);
        assert!((read - 40.0).abs() < 1e-9, "{read}");
        let pace = |write_rate| Pace::of(&LogPosition { write_rate, ..log(300, 60) }, 0, true, read);
        assert_eq!([pace(10.0), pace(40.0)], [Pace::CatchesUp(10.0), Pace::Behind]);
        assert!(commit_rate.rate(100_000, 2400) < 20.0, "the rate falls when commits stop");
        assert!(commit_rate.rate(106_000, 2400) <= 0.0, "a commit is overdue");
    }

    /// A log whose first record has waited for some seconds.
    fn log(end: Offset, seconds: u64) -> LogPosition {
        LogPosition {
            stable: end,
            end,
            waited_ms: seconds * 1000,
            write_rate: 20.0,
            ..LogPosition::default()
        }
    }

    #[test]
    fn a_group_keeps_up_only_if_it_can_have_read_its_lag_since_its_last_commit() {
        assert_eq!(Pace::of(&log(620, 31), 0, true, 20.0), Pace::KeepsUp);
        assert_eq!(
            Pace::of(&log(620, 31), 0, false, 20.0),
            Pace::KeepsUp,
            "it assigns its partitions itself"
        );
        assert_eq!(Pace::of(&log(3, 25), 0, true, 0.0), Pace::KeepsUp, "it was idle");
        assert_eq!(Pace::of(&log(3, 50), 0, true, 0.0), Pace::Behind);
        assert_eq!(Pace::of(&log(199_835, 5), 0, true, 0.8), Pace::Behind);
        assert_eq!(Pace::of(&log(620, 5), 0, false, 0.0), Pace::Unread);
        assert_eq!(Pace::of(&log(620, 5), 620, false, 0.0), Pace::CaughtUp);
        assert_eq!(Pace::of(&LogPosition { stable: 0, ..log(3, 5) }, 0, true, 20.0), Pace::Held);
        assert_eq!(Pace::of(&LogPosition { stable: 0, ..log(3, 0) }, 0, true, 20.0), Pace::KeepsUp);
    }
}

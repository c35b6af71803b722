//! Positions in a partition, as users write them.

use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Help for flags that take a position.
pub(crate) const POSITION_HELP: &str = "earliest, latest, an offset such as 1200, -10 for ten records before the end, \
                                        a time such as 2026-01-31T08:00:00Z, or 15m for 15 minutes ago";

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The oldest retained record.
    Earliest,
    /// The end of the partition, after its last record.
    Latest,
    Offset(i64),
    /// This many offsets before the end.
    BeforeEnd(i64),
    /// The first record with this or a later timestamp, in ms.
    Time(i64),
    /// The first record whose timestamp is at most this long ago.
    Ago(Duration),
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "earliest" | "start" => return Ok(Position::Earliest),
            "latest" | "end" => return Ok(Position::Latest),
            _ => {}
        }
        if let Ok(number) = text.parse::<i64>() {
            let before = number.checked_neg().filter(|before| *before > 0);
            return Ok(before.map_or(Position::Offset(number), Position::BeforeEnd));
        }
        if let Ok(age) = humantime::parse_duration(text) {
            return Ok(Position::Ago(age));
        }
        let time =
            humantime::parse_rfc3339_weak(text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let ms = time.and_then(|time| i64::try_from(time.as_millis()).ok());
        ms.map(Position::Time).ok_or_else(|| format!("must be {POSITION_HELP}"))
    }
}

impl Position {
    /// The timestamp to look up in ms, or one of the special values of ListOffsets.
    pub(crate) fn timestamp(self, now_ms: i64) -> i64 {
        match self {
            Position::Earliest | Position::Offset(_) => -2,
            Position::Latest | Position::BeforeEnd(_) => -1,
            Position::Time(ms) => ms,
            Position::Ago(age) => (now_ms - i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0),
        }
    }

    /// The offset in a partition whose offsets go from `start` to `end`. `found` is the result of the lookup by time,
    /// which is `None` if all records are older.
    pub(crate) fn offset(self, start: i64, end: i64, found: Option<i64>) -> i64 {
        match self {
            Position::Earliest => start,
            Position::Latest => end,
            Position::Offset(offset) => offset.clamp(start, end),
            Position::BeforeEnd(count) => end.saturating_sub(count).max(start),
            Position::Time(_) | Position::Ago(_) => found.unwrap_or(end),
        }
    }
}

/// Formats a time in ms since 1970. Returns `None` for -1, which means "no timestamp".
pub(crate) fn time_text(ms: i64) -> Option<String> {
    let since = Duration::from_millis(u64::try_from(ms).ok()?);
    // The format can't express years after 9999.
    let time = SystemTime::checked_add(&UNIX_EPOCH, since).filter(|_| since.as_secs() < 253_402_300_800)?;
    Some(humantime::format_rfc3339_millis(time).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_what_users_write() {
        for (text, position) in [
            ("earliest", Position::Earliest),
            ("latest", Position::Latest),
            ("1200", Position::Offset(1200)),
            ("-10", Position::BeforeEnd(10)),
            ("15m", Position::Ago(Duration::from_mins(15))),
            ("2026-01-31T08:00:00Z", Position::Time(1_769_846_400_000)),
            ("2026-01-31 08:00:00", Position::Time(1_769_846_400_000)),
        ] {
            assert_eq!(text.parse(), Ok(position), "{text}");
        }
        assert!("yesterday".parse::<Position>().unwrap_err().contains("earliest"));
        assert_eq!(time_text(1_769_846_400_123).as_deref(), Some("2026-01-31T08:00:00.123Z"));
        assert_eq!((time_text(-1), time_text(i64::MAX)), (None, None));
    }

    #[test]
    fn offsets_stay_within_the_partition() {
        assert_eq!(Position::Offset(5).offset(10, 20, None), 10);
        assert_eq!(Position::Offset(15).offset(10, 20, None), 15);
        assert_eq!(Position::Offset(99).offset(10, 20, None), 20);
        assert_eq!(Position::BeforeEnd(3).offset(10, 20, None), 17);
        assert_eq!(Position::BeforeEnd(30).offset(10, 20, None), 10);
        assert_eq!(Position::Time(1).offset(10, 20, None), 20, "all records are older");
        assert_eq!(Position::Ago(Duration::from_secs(2)).timestamp(5000), 3000);
    }
}

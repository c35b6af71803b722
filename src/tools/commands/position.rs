//! Positions in a partition, as users write them.

pub(crate) use ringlog_lines::time_text;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

/// Help for flags that take a position.
pub(crate) const POSITION_HELP: &str = "earliest, latest, an offset such as 1200, -10 for ten records before the end, \
                                        a time such as 2026-01-31 or 2026-01-31T08:00+01:00 (UTC unless it has an offset), or 15m for 15 \
 minutes ago";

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
            "earliest" | "start" | "beginning" => return Ok(Position::Earliest),
            "latest" | "end" | "now" => return Ok(Position::Latest),
            _ => {}
        }
        if let Ok(number) = text.parse::<i64>() {
            let before = number.checked_neg().filter(|before| *before > 0);
            return Ok(before.map_or(Position::Offset(number), Position::BeforeEnd));
        }
        let age = text.strip_prefix('-').or_else(|| text.strip_suffix("ago")).unwrap_or(text);
        if let Ok(age) = crate::units::parse_duration(age.trim()) {
            return Ok(Position::Ago(age));
        }
        parse_time(text).map(Position::Time).ok_or_else(|| format!("must be {POSITION_HELP}"))
    }
}

/// Parses a time of RFC 3339 to ms since 1970. The seconds, the time of day and the offset from UTC may be left out.
fn parse_time(text: &str) -> Option<i64> {
    let (date, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z', ' ']).unwrap_or(rest.len()));
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let time = humantime::parse_rfc3339(&format!("{date}T{clock}{seconds}Z")).ok()?;
    let ms = i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    // ListOffsets gives negative timestamps other meanings.
    Some((ms - zone_minutes(zone.trim())? * 60_000).max(0))
}

/// Parses an offset from UTC, such as +01:00, -0530 or +02.
fn zone_minutes(zone: &str) -> Option<i64> {
    let (sign, digits) = match zone.split_at_checked(1) {
        _ if matches!(zone, "" | "Z" | "z" | "UTC") => return Some(0),
        Some(("+", digits)) => (1, digits.replace(':', "")),
        Some(("-", digits)) => (-1, digits.replace(':', "")),
        _ => return None,
    };
    let number = i64::from(digits.parse::<u16>().ok()?);
    let (hours, minutes) = match digits.len() {
        2 => (number, 0),
        4 => (number / 100, number % 100),
        _ => return None,
    };
    (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes))
}

impl Position {
    /// The time in ms, if the position is one.
    pub(crate) fn time_ms(self, now_ms: i64) -> Option<i64> {
        matches!(self, Position::Time(_) | Position::Ago(_)).then(|| self.timestamp(now_ms))
    }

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
            ("2h ago", Position::Ago(Duration::from_hours(2))),
            ("-1h30m", Position::Ago(Duration::from_mins(90))),
            ("2026-01-31", Position::Time(1_769_817_600_000)),
            ("2026-01-31 08:00", Position::Time(1_769_846_400_000)),
            ("2026-01-31T09:00+01:00", Position::Time(1_769_846_400_000)),
            ("2026-01-31 02:30:00.25 -0530", Position::Time(1_769_846_400_250)),
            ("1970-01-01T00:00+01", Position::Time(0)),
            ("2026-01-31 08:00:00", Position::Time(1_769_846_400_000)),
        ] {
            assert_eq!(text.parse(), Ok(position), "{text}");
        }
        for text in
            ["yesterday", "2026-02-30", "2026-01-31T25:00", "2026-01-31T08:00+1", "2026-01-31 08:00 CET", ""]
        {
            assert!(text.parse::<Position>().unwrap_err().contains("earliest"), "{text}");
        }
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

//! Formats numbers, sizes and times for people.

use bytesize::ByteSize;
use std::time::{Duration, UNIX_EPOCH};

/// Nanoseconds as milliseconds, with about three significant digits.
#[must_use]
pub fn format_ms(ns: f64) -> String {
    let ms = ns / 1e6;
    if ms < 1.0 {
        format!("{ms:.3} ms")
    } else if ms < 100.0 {
        format!("{ms:.2} ms")
    } else {
        format!("{ms:.0} ms")
    }
}

/// The label of a tick. Rounds to six decimals, because sums of fractions are slightly off.
#[must_use]
pub(super) fn format_decimal(value: f64) -> String {
    let text = format!("{value:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// A number with separators: 1,234,567.
#[must_use]
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (nth, digit) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Bytes in decimal units.
#[must_use]
pub fn format_bytes(number: f64) -> String {
    ByteSize(number.round() as u64).display().si().to_string()
}

/// Milliseconds since 1970 as a UTC time. Times that RFC 3339 can't express are clamped.
#[must_use]
pub fn format_utc(epoch_ms: i64) -> String {
    const END_OF_YEAR_9999_MS: i64 = 253_402_300_799_999;
    let since_1970 = Duration::from_millis(epoch_ms.clamp(0, END_OF_YEAR_9999_MS).cast_unsigned());
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_1970).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_well() {
        assert_eq!(
            (format_count(0), format_count(999), format_count(1_234_567)),
            ("0".into(), "999".into(), "1,234,567".into())
        );
        assert_eq!([0.1 + 0.2, 20.0, 0.0].map(format_decimal), ["0.3", "20", "0"]);
        assert_eq!((format_bytes(12.0), format_bytes(1_500_000.0)), ("12 B".into(), "1.5 MB".into()));
        assert_eq!(
            (format_ms(123_456.0), format_ms(12_345_678.0), format_ms(1e9)),
            ("0.123 ms".into(), "12.35 ms".into(), "1000 ms".into())
        );
    }

    #[test]
    fn times_are_those_of_the_calendar() {
        assert_eq!(format_utc(0), "1970-01-01T00:00:00Z");
        assert_eq!(format_utc(951_827_696_000), "2000-02-29T12:34:56Z");
        assert_eq!(format_utc(1_767_225_599_999), "2025-12-31T23:59:59Z");
    }
}

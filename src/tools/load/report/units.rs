//! Formats numbers, sizes and times for people.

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
    let units = ["B", "kB", "MB", "GB", "TB"];
    let (mut number, mut unit) = (number, 0);
    while number >= 1000.0 && unit + 1 < units.len() {
        number /= 1000.0;
        unit += 1;
    }
    if unit == 0 { format!("{number:.0} B") } else { format!("{number:.1} {}", units[unit]) }
}

/// Milliseconds since 1970 as a UTC time (algorithm: Howard Hinnant, "chrono-compatible low-level date algorithms").
#[must_use]
pub fn format_utc(epoch_ms: i64) -> String {
    let (days, second) = (epoch_ms.div_euclid(86_400_000), epoch_ms.rem_euclid(86_400_000) / 1000);
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_index = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_index + 2) / 5 + 1;
    let month = if month_index < 10 { month_index + 3 } else { month_index - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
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

//! Sizes and durations as people read and write them. Brokers take only numbers, so the commands and the console convert.

use bytesize::ByteSize;
use std::time::Duration;

/// Formats a size, such as "1.2 MB". A size that was given in powers of two is shown in powers of two.
#[must_use]
pub fn size_text(bytes: i64) -> String {
    let Ok(bytes) = u64::try_from(bytes) else { return bytes.to_string() };
    let is_binary = bytes.is_multiple_of(1 << 20) && !bytes.is_multiple_of(1_000_000_000);
    let size = ByteSize(bytes).display();
    if is_binary { size.iec() } else { size.si() }.to_string()
}

/// Formats a duration, such as "7d" or "1h 30m". Months and years aren't used, because their lengths vary.
#[must_use]
pub fn millis_text(millis: u64) -> String {
    const DAY: u64 = 86_400_000;
    let rest = humantime::format_duration(Duration::from_millis(millis % DAY));
    match (millis / DAY, millis % DAY) {
        (0, _) => rest.to_string(),
        (days, 0) => format!("{days}d"),
        (days, _) => format!("{days}d {rest}"),
    }
}

/// The unit of a setting or quota, which Kafka's names state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Millis,
    Bytes,
}

fn unit(name: &str) -> Option<Unit> {
    let has_bytes = name.split(['.', '_']).any(|word| word == "bytes" || word == "byte");
    if name.ends_with(".ms") {
        Some(Unit::Millis)
    } else if has_bytes || name.ends_with(".throttled.rate") || name.ends_with(".buffer.size") {
        Some(Unit::Bytes)
    } else {
        None
    }
}

/// Converts a value such as `7d` or `10GiB` to the unit of the setting or quota `name`.
///
/// # Errors
/// What the value must be.
pub fn plain_value(name: &str, value: &str) -> Result<String, String> {
    Ok(match unit(name) {
        Some(_) if value.trim().parse::<f64>().is_ok() => value.trim().to_owned(),
        Some(Unit::Millis) => parse_millis(value)?.to_string(),
        Some(Unit::Bytes) => parse_bytes(value)?.to_string(),
        None => value.to_owned(),
    })
}

/// Parses a duration such as `30s` or `1h 30m`.
///
/// # Errors
/// What the text must be.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit == "M") {
        return Err("M may mean minutes or months; write 30m or 30d".to_owned());
    }
    humantime::parse_duration(&text.to_lowercase())
        .map_err(|_| "must be a duration such as 500ms, 30s, 15m, 12h or 7d".to_owned())
}

fn parse_millis(text: &str) -> Result<i64, String> {
    let duration = parse_duration(text)?;
    if !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return Err("must be whole milliseconds".to_owned());
    }
    i64::try_from(duration.as_millis()).map_err(|_| "is too long".to_owned())
}

/// Parses a size, or a rate in bytes per second.
///
/// # Errors
/// What the text must be.
pub fn parse_bytes(text: &str) -> Result<i64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text).parse::<ByteSize>().ok();
    let bytes = size.and_then(|size| i64::try_from(size.as_u64()).ok());
    bytes.ok_or_else(|| "must be a number of bytes, or a size such as 500kB, 10MB or 2GiB".to_owned())
}

/// Parses a rate in bytes per second, which must be above 0.
///
/// # Errors
/// What the text must be.
pub fn parse_rate(text: &str) -> Result<i64, String> {
    Some(parse_bytes(text)?).filter(|rate| *rate > 0).ok_or_else(|| "must be above 0".to_owned())
}

/// A setting's value with a unit, if that is easier to read than the number.
#[must_use]
pub fn setting_text(name: &str, value: &str) -> Option<String> {
    // The largest numbers stand for "no limit".
    let number = value.parse::<i64>().ok().filter(|number| (1000..i64::MAX).contains(number))?;
    Some(match unit(name)? {
        Unit::Millis => millis_text(number.unsigned_abs()),
        Unit::Bytes => size_text(number),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> Result<String, String> {
        let (name, value) = text.split_once('=').unwrap();
        plain_value(name, value)
    }

    #[test]
    fn values_are_converted_to_the_unit_of_their_setting() {
        for (text, value) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms=7D", "604800000"),
            ("segment.ms=1h 30m", "5400000"),
            ("retention.ms=-1", "-1"),
            ("retention.bytes=10GiB", "10737418240"),
            ("retention.bytes=9223372036854775807", "9223372036854775807"),
            ("producer_byte_rate=1.5MB/s", "1500000"),
            ("leader.replication.throttled.rate=1kB", "1000"),
            ("compression.type=7d", "7d"),
        ] {
            assert_eq!(plain(text).as_deref(), Ok(value), "{text}");
        }
        for wrong in [
            "retention.ms=30M",
            "retention.ms=10GB",
            "retention.ms=1us",
            "retention.bytes=7d",
            "retention.bytes=99999PB",
        ] {
            assert!(plain(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn numbers_are_shown_with_units() {
        assert_eq!(setting_text("retention.ms", "7779600000").as_deref(), Some("90d 1h"));
        assert_eq!(setting_text("retention.bytes", "10737418240").as_deref(), Some("10.0 GiB"));
        assert_eq!(setting_text("retention.bytes", "-1"), None);
        assert_eq!([size_text(0), size_text(1_234_567)], ["0 B", "1.2 MB"]);
    }
}

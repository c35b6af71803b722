//! Durations and sizes as people write them. Brokers take only numbers, so the commands convert.

use super::settings::Assignment;
use bytesize::ByteSize;
pub(crate) use ringlog_admin::units::{millis_text, size_text};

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

/// Parses `NAME=VALUE`, and converts a value such as `7d` or `10GiB` to the setting's unit.
pub(crate) fn parse_setting(text: &str) -> Result<Assignment, String> {
    let Assignment { name, value } = text.parse()?;
    let value = match unit(&name) {
        _ if value.trim().parse::<f64>().is_ok() => value,
        Some(Unit::Millis) => parse_millis(&value)?.to_string(),
        Some(Unit::Bytes) => parse_bytes(&value)?.to_string(),
        None => value,
    };
    Ok(Assignment { name, value })
}

fn parse_millis(text: &str) -> Result<i64, String> {
    let whole = humantime::parse_duration(text).ok().filter(|it| it.subsec_nanos().is_multiple_of(1_000_000));
    let millis = whole.and_then(|duration| i64::try_from(duration.as_millis()).ok());
    millis.ok_or_else(|| "must be whole milliseconds, or a duration such as 30s, 15m, 12h or 7d".to_owned())
}

/// Parses a size, or a rate in bytes per second.
pub(crate) fn parse_bytes(text: &str) -> Result<i64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text).parse::<ByteSize>().ok();
    let bytes = size.and_then(|size| i64::try_from(size.as_u64()).ok());
    bytes.ok_or_else(|| "must be a number of bytes, or a size such as 500kB, 10MB or 2GiB".to_owned())
}

/// Parses a rate in bytes per second, which must be above 0.
pub(crate) fn parse_rate(text: &str) -> Result<i64, String> {
    Some(parse_bytes(text)?).filter(|rate| *rate > 0).ok_or_else(|| "must be above 0".to_owned())
}

/// A setting's value with a unit, if that is easier to read than the number.
pub(crate) fn setting_text(name: &str, value: &str) -> Option<String> {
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

    #[test]
    fn values_are_converted_to_the_unit_of_their_setting() {
        for (text, value) in [
            ("retention.ms=7d", "604800000"),
            ("segment.ms=1h 30m", "5400000"),
            ("retention.ms=-1", "-1"),
            ("retention.bytes=10GiB", "10737418240"),
            ("retention.bytes=9223372036854775807", "9223372036854775807"),
            ("producer_byte_rate=1.5MB/s", "1500000"),
            ("leader.replication.throttled.rate=1kB", "1000"),
            ("compression.type=7d", "7d"),
        ] {
            assert_eq!(parse_setting(text).map(|it| it.value).as_deref(), Ok(value), "{text}");
        }
        for wrong in
            ["retention.ms=10GB", "retention.ms=1us", "retention.bytes=7d", "retention.bytes=99999PB"]
        {
            assert!(parse_setting(wrong).is_err(), "{wrong}");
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

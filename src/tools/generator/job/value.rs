//! Parses values as people write them: `16KiB`, `1.5M`, `250us`, `ramp 1k..50k`, `zipf 1M 0.99`.

use crate::arrival::Rate;
use crate::job::Machine;
use crate::shape::{KeyDistribution, SizeDistribution};
use bytesize::ByteSize;
use std::time::Duration;

/// Splits a text into its number and the unit after it.
fn number_and_unit(text: &str) -> Result<(f64, &str), String> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_').unwrap_or(text.len());
    let digits: String = text[..end].chars().filter(|c| *c != '_').collect();
    let number = digits.parse::<f64>().map_err(|_| format!("{text:?} doesn't begin with a number"))?;
    Ok((number, text[end..].trim()))
}

/// Parses a count: `1000`, `10k`, `1.5M`, `2G`.
///
/// # Errors
/// A message that says what to write instead.
pub fn parse_count(text: &str) -> Result<f64, String> {
    let (number, unit) = number_and_unit(text)?;
    let factor = match unit {
        "" => 1.0,
        "k" | "K" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        _ => return Err(format!("{unit:?} isn't a unit of a count: write 1000, 10k, 1.5M or 2G")),
    };
    Ok(number * factor)
}

/// Parses a number of bytes: `100`, `16KiB`, `1MB`.
///
/// # Errors
/// A message that says what to write instead.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = text.trim().replace('_', "").parse::<ByteSize>();
    size.map(|size| size.as_u64())
        .map_err(|_| format!("{text:?} isn't a size: write 100, 16KiB, 1MB or 2GiB"))
}

/// Parses a duration: `250us`, `5ms`, `10s`, `2m`, `1h`. Only 0 needs no unit.
///
/// # Errors
/// A message that says what to write instead.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // The library reads `M` as months, but a user who writes it means minutes.
    let parsed =
        humantime::parse_duration(&text.trim().replace('_', "")).ok().filter(|_| !text.contains('M'));
    parsed
        .ok_or_else(|| format!("{text:?} needs a number and a unit of time: write 250us, 5ms, 10s, 2m or 1h"))
}

/// Parses a fraction: `20%` or `0.2`.
fn parse_share(text: &str) -> Result<f64, String> {
    let (number, unit) = number_and_unit(text)?;
    let share = match unit {
        "%" => number / 100.0,
        "" => number,
        _ => return Err(format!("{text:?} isn't a fraction: write 20% or 0.2")),
    };
    if (0.0..=1.0).contains(&share) { Ok(share) } else { Err(format!("{text:?} isn't between 0% and 100%")) }
}

/// Parses a rate in records per second; `/s` may follow. Bytes per second are divided by the mean size of a record.
fn parse_rate_number(text: &str, mean_bytes: f64) -> Result<f64, String> {
    let text = text.trim().trim_end_matches("/s").trim();
    let rate = if text.ends_with('B') {
        parse_bytes(text)? as f64 / mean_bytes.max(1.0)
    } else {
        parse_count(text)?
    };
    if rate > 0.0 { Ok(rate) } else { Err(format!("{text:?}: a rate must be above 0")) }
}

/// Parses `a..b` as two rates.
fn parse_rate_range(text: &str, mean_bytes: f64) -> Result<(f64, f64), String> {
    let (low, high) = text.split_once("..").ok_or(format!("{text:?}: write two rates as 1k..50k"))?;
    Ok((parse_rate_number(low, mean_bytes)?, parse_rate_number(high, mean_bytes)?))
}

/// The forms of a rate, for messages and help.
pub(super) const RATE_FORMS: &str = "max | 50k | 100MB/s | ramp 1k..50k [over 20s] | \
                                     burst 1k..20k every 2s for 200ms | \
                                     poisson 10k";

/// Parses a rate. A ramp without a duration lasts as long as the phase.
pub(super) fn parse_rate(text: &str, mean_bytes: f64, phase: Duration) -> Result<Rate, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let rate = match words.as_slice() {
        ["max"] => Rate::Max,
        ["poisson", rate] => Rate::Poisson(parse_rate_number(rate, mean_bytes)?),
        ["ramp", range] => {
            let (from, to) = parse_rate_range(range, mean_bytes)?;
            Rate::Ramp { from, to, over: phase }
        }
        ["ramp", range, "over", over] => {
            let (from, to) = parse_rate_range(range, mean_bytes)?;
            Rate::Ramp { from, to, over: parse_duration(over)? }
        }
        ["burst", range, "every", every, "for", lasts] => {
            let (base, peak) = parse_rate_range(range, mean_bytes)?;
            let (every, lasts) = (parse_duration(every)?, parse_duration(lasts)?);
            if lasts >= every {
                return Err("a burst must be shorter than its period".to_owned());
            }
            Rate::Burst { base, peak, every, lasts }
        }
        [rate] if *rate != "ramp" && *rate != "burst" && *rate != "poisson" => Rate::Fixed(
            parse_rate_number(rate, mean_bytes)
                .map_err(|why| format!("{why}; write one of: {RATE_FORMS}"))?,
        ),
        _ => return Err(format!("write one of: {RATE_FORMS}")),
    };
    let over = match rate {
        Rate::Ramp { over, .. } => over,
        _ => Duration::from_secs(1),
    };
    if over.is_zero() { Err("a ramp must take some time".to_owned()) } else { Ok(rate) }
}

/// The forms of a size, for messages and help.
pub(super) const SIZE_FORMS: &str = "1KiB | 100..2000 | lognormal 500 0.8 [max 64KiB] | 100:90,10KiB:10";

/// Parses a distribution of sizes.
pub(super) fn parse_sizes(text: &str) -> Result<SizeDistribution, String> {
    let size = |text: &str| parse_bytes(text).map(|bytes| bytes as usize);
    let words: Vec<&str> = text.split_whitespace().collect();
    match words.as_slice() {
        ["lognormal", median, sigma] => log_normal(size(median)?, sigma, size(median)? * 100),
        ["lognormal", median, sigma, "max", max] => log_normal(size(median)?, sigma, size(max)?),
        [range] if range.contains("..") => {
            let (low, high) = range.split_once("..").unwrap_or_default();
            let (low, high) = (size(low)?, size(high)?);
            if low <= high {
                Ok(SizeDistribution::Uniform(low, high))
            } else {
                Err(format!("{range:?}: the first size is larger than the second"))
            }
        }
        [list] if list.contains(':') => {
            let parts = list.split(',').map(|part| {
                let (bytes, weight) = part.split_once(':').ok_or(format!("{part:?}: write SIZE:WEIGHT"))?;
                Ok((size(bytes)?, parse_count(weight)?))
            });
            let list: Vec<(usize, f64)> = parts.collect::<Result<_, String>>()?;
            if list.iter().any(|(_, weight)| *weight > 0.0) {
                Ok(SizeDistribution::Weighted(list))
            } else {
                Err("at least one weight must be above 0".to_owned())
            }
        }
        [one] => size(one).map(SizeDistribution::Fixed),
        _ => Err(format!("write one of: {SIZE_FORMS}")),
    }
}

fn log_normal(median: usize, sigma: &str, max: usize) -> Result<SizeDistribution, String> {
    let sigma = parse_count(sigma)?;
    if (0.0..=4.0).contains(&sigma) && median > 0 && max >= median {
        Ok(SizeDistribution::LogNormal { median, sigma, max })
    } else {
        Err("lognormal MEDIAN SIGMA max MAX: sigma is between 0 and 4, max at least the median".to_owned())
    }
}

/// The forms of a distribution of keys, for messages and help.
pub(super) const KEY_FORMS: &str = "none | uniform 1M | cycle 10k | zipf 1M 0.99 | hot 1M 20% 80%";

/// Parses a distribution of keys.
pub(super) fn parse_keys(text: &str) -> Result<KeyDistribution, String> {
    let count = |text: &str| match parse_count(text)? {
        count if count >= 1.0 => Ok(count as u64),
        _ => Err(format!("{text:?}: there must be at least one key")),
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    match words.as_slice() {
        ["none"] => Ok(KeyDistribution::None),
        ["uniform", keys] => Ok(KeyDistribution::Uniform(count(keys)?)),
        ["cycle", keys] => Ok(KeyDistribution::Cycle(count(keys)?)),
        ["zipf", keys, exponent] => match parse_count(exponent)? {
            exponent if exponent > 0.0 && exponent <= 10.0 => {
                Ok(KeyDistribution::Zipf { count: count(keys)?, exponent })
            }
            _ => Err(format!("{exponent:?}: the exponent must be above 0 and at most 10")),
        },
        ["hot", keys, part, share] => Ok(KeyDistribution::Hot {
            count: count(keys)?,
            part: parse_share(part)?,
            share: parse_share(share)?,
        }),
        _ => Err(format!("write one of: {KEY_FORMS}")),
    }
}

/// The forms of a source of values, for messages and help.
pub(super) const PAYLOAD_FORMS: &str = "generated | file PATH | lines PATH | pool 1000 50%";

/// Where the values of records come from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum PayloadSource<'a> {
    Generated,
    File(&'a str),
    Lines(&'a str),
    Pool { count: usize, random_share: f64 },
}

pub(super) fn parse_payload(text: &str) -> Result<PayloadSource<'_>, String> {
    let (form, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    match (form, rest.trim().split_once(' ')) {
        ("generated", None) if rest.is_empty() => Ok(PayloadSource::Generated),
        ("file", _) if !rest.is_empty() => Ok(PayloadSource::File(rest.trim())),
        ("lines", _) if !rest.is_empty() => Ok(PayloadSource::Lines(rest.trim())),
        ("pool", Some((count, share))) => {
            Ok(PayloadSource::Pool { count: parse_count(count)? as usize, random_share: parse_share(share)? })
        }
        _ => Err(format!("write one of: {PAYLOAD_FORMS}")),
    }
}

/// Parses `2/3`: the second of three machines.
pub(super) fn parse_machine(text: &str) -> Result<Machine, String> {
    let numbers =
        text.split_once('/').and_then(|(nth, all)| nth.trim().parse().ok().zip(all.trim().parse().ok()));
    match numbers {
        Some((nth @ 1.., count @ ..=1000)) if nth <= count => Ok(Machine { index: nth - 1, count }),
        _ => Err("write NUMBER/COUNT, such as 2/3, for at most 1000 machines".to_owned()),
    }
}

/// Parses a time in UTC or in seconds since 1970, and returns it in nanoseconds since 1970. An empty text is no time.
///
/// # Errors
/// A message that says what to write instead.
pub fn parse_moment(text: &str) -> Result<Option<u64>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let written = || humantime::parse_rfc3339_weak(text).ok()?.duration_since(std::time::UNIX_EPOCH).ok();
    let since =
        text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).or_else(written);
    let nanos = since.and_then(|since| u64::try_from(since.as_nanos()).ok());
    nanos
        .map(Some)
        .ok_or_else(|| "write a time in UTC, such as 2027-01-06T12:00:00Z, or seconds since 1970".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PHASE: Duration = Duration::from_secs(30);

    #[test]
    fn units_are_understood() {
        assert_eq!(parse_bytes("16KiB"), Ok(16_384));
        assert_eq!(parse_bytes("1.5 MB"), Ok(1_500_000));
        assert_eq!(parse_duration("250us"), Ok(Duration::from_micros(250)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
        assert_eq!(parse_duration("1_500ms"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_bytes("1_000_000"), Ok(1_000_000));
        assert!(parse_duration("2M").is_err());
        assert_eq!(parse_count("1_000k"), Ok(1e6));
        for (text, part) in [("5", "unit of time"), ("x", "number"), ("5 parsecs", "unit of time")] {
            assert!(parse_duration(text).unwrap_err().contains(part), "{text}");
        }
        assert!(parse_bytes("5 apples").unwrap_err().contains("16KiB"));
    }

    #[test]
    fn rates_have_their_forms() {
        let rate = |text| parse_rate(text, 1000.0, PHASE);
        assert_eq!(rate("max"), Ok(Rate::Max));
        assert_eq!(rate("50k"), Ok(Rate::Fixed(50_000.0)));
        assert_eq!(rate("100MB/s"), Ok(Rate::Fixed(100_000.0)));
        assert_eq!(rate("poisson 10k"), Ok(Rate::Poisson(10_000.0)));
        assert_eq!(rate("ramp 1k..2k"), Ok(Rate::Ramp { from: 1000.0, to: 2000.0, over: PHASE }));
        assert!(matches!(rate("ramp 1k..2k over 5s"), Ok(Rate::Ramp { over, .. }) if over.as_secs() == 5));
        assert!(matches!(rate("burst 1k..9k every 2s for 200ms"), Ok(Rate::Burst { .. })));
        for wrong in ["", "0", "ramp", "ramp 5", "burst 1..2 every 1s for 2s", "fast", "poisson"] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn payloads_machines_and_moments_have_their_forms() {
        assert_eq!(parse_payload("lines my orders.json"), Ok(PayloadSource::Lines("my orders.json")));
        assert_eq!(parse_payload("pool 1k 25%"), Ok(PayloadSource::Pool { count: 1000, random_share: 0.25 }));
        assert!(["orders.json", "file", "pool 5"].iter().all(|text| parse_payload(text).is_err()));
        assert_eq!(parse_machine("2/3"), Ok(Machine { index: 1, count: 3 }));
        assert!(["0/3", "4/3", "2", "1/1001"].iter().all(|text| parse_machine(text).is_err()));
        assert_eq!(parse_moment("1970-01-01T00:01:00Z"), parse_moment("60"));
        assert!(["noon", "-1", "1e30"].iter().all(|text| parse_moment(text).is_err()));
    }

    #[test]
    fn distributions_have_their_forms() {
        assert_eq!(parse_sizes("100..2000"), Ok(SizeDistribution::Uniform(100, 2000)));
        assert_eq!(
            parse_sizes("100:90,10KiB:10"),
            Ok(SizeDistribution::Weighted(vec![(100, 90.0), (10_240, 10.0)]))
        );
        assert!(matches!(
            parse_sizes("lognormal 500 0.8"),
            Ok(SizeDistribution::LogNormal { max: 50_000, .. })
        ));
        assert_eq!(
            parse_keys("zipf 1M 0.99"),
            Ok(KeyDistribution::Zipf { count: 1_000_000, exponent: 0.99 })
        );
        assert_eq!(
            parse_keys("hot 1k 20% 0.8"),
            Ok(KeyDistribution::Hot { count: 1000, part: 0.2, share: 0.8 })
        );
        for wrong in ["2000..100", "lognormal 5", "100:0", "a:b"] {
            assert!(parse_sizes(wrong).is_err(), "{wrong}");
        }
        for wrong in ["zipf 5", "hot 1k 200% 1", "uniform 0"] {
            assert!(parse_keys(wrong).is_err(), "{wrong}");
        }
    }
}

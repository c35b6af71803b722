//! The speed of a disk as measured by `ringlog iotune`, and the settings derived from it.
//!
//! The measurement is stored in a file in the data directory. If that file is invalid, the broker starts with its
//! defaults.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "read before any shard runs")]

use ringlog_conf::ConfigLayers;
use ringlog_rt::finish_within;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::Duration;
use toml::value::Datetime;

/// The file's name in the data directory.
pub(super) const FILE_NAME: &str = "iotune.toml";

/// A disk that hangs must not keep a broker from starting with its other disks.
const READ_PATIENCE: Duration = Duration::from_secs(2);

/// The version of the file format that this build reads and writes.
const VERSION: u32 = 1;

/// Maximum size of the file. A typical file has about 700 bytes.
const FILE_BYTES_MAX: u64 = 8 * 1024;

/// Maximum number of entries in a list of rates.
const RATES_MAX: usize = 16;

/// The plausible range of a disk's throughput.
const BYTES_PER_SECOND: std::ops::RangeInclusive<u64> = 100_000..=1_000_000_000_000;

/// What one shard appends in batches of 1 KiB, with a margin.
const OWNER_BYTES_PER_SECOND: u64 = 250_000_000;

/// The longest plausible time for a small write.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The results of `ringlog iotune`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DiskSpeed {
    pub(super) version: u32,
    /// The time of the measurement, in UTC.
    pub(super) date: Datetime,
    /// Microseconds until a block is durable: the median, and the 99th percentile.
    pub(super) durable_write_p50_us: u64,
    pub(super) durable_write_p99_us: u64,
    /// The number of random single-block reads per second.
    pub(super) small_reads_per_second: u64,
    /// The throughput of large writes, at several queue depths.
    pub(super) writes: Vec<Rate>,
    /// The throughput of large reads, at several queue depths.
    pub(super) reads: Vec<Rate>,
}

/// The throughput while `at_once` operations are in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rate {
    pub(super) at_once: u32,
    pub(super) bytes_per_second: u64,
}

/// A setting and its value.
pub(crate) type Setting = (&'static str, u64);

fn best(rates: &[Rate]) -> u64 {
    rates.iter().map(|rate| rate.bytes_per_second).max().unwrap_or(0)
}

impl DiskSpeed {
    pub(super) fn new(date: &str) -> Result<Self, String> {
        Ok(DiskSpeed {
            version: VERSION,
            date: date.parse::<Datetime>().map_err(|error| format!("{date}: {error}"))?,
            durable_write_p50_us: 0,
            durable_write_p99_us: 0,
            small_reads_per_second: 0,
            writes: Vec::new(),
            reads: Vec::new(),
        })
    }

    pub(super) fn to_toml(&self) -> Result<String, String> {
        let text = toml::to_string(self).map_err(|error| error.to_string())?;
        Ok(format!(
            "# The speed of this disk, measured by `ringlog iotune`. Delete the file to undo that.\n{text}"
        ))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let speed: DiskSpeed = toml::from_str(text).map_err(|error| error.message().to_owned())?;
        speed.check().map(|()| speed)
    }

    /// Checks that the measurements are plausible, because settings are derived from them.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.version != VERSION {
            return Err(format!("version {} isn't the one that this build knows ({VERSION})", self.version));
        }
        let latencies = [1, self.durable_write_p50_us, self.durable_write_p99_us, LATENCY_US_MAX];
        if !latencies.is_sorted() {
            return Err("the time of a durable write is impossible".to_owned());
        }
        let is_possible = |rate: &Rate| {
            (1..=1024).contains(&rate.at_once) && BYTES_PER_SECOND.contains(&rate.bytes_per_second)
        };
        for (name, rates) in [("writes", &self.writes), ("reads", &self.reads)] {
            let has_order = rates.is_sorted_by(|a, b| a.at_once < b.at_once);
            if !(1..=RATES_MAX).contains(&rates.len()) || !has_order || !rates.iter().all(is_possible) {
                return Err(format!("the rates of {name} are impossible"));
            }
        }
        Ok(())
    }

    pub(super) fn write_rate(&self) -> u64 {
        best(&self.writes)
    }

    /// The settings that depend on the disk. `docs/guide/install.md` explains them.
    pub(super) fn settings(&self, disks: usize) -> [Setting; 2] {
        let enough = self.reads.iter().find(|rate| rate.bytes_per_second >= best(&self.reads) / 10 * 9);
        let owners = (self.write_rate() * disks as u64 / OWNER_BYTES_PER_SECOND)
            .clamp(2, ringlog_base::limits::OWNERS_DEFAULT_MAX.into());
        [
            ("fetch.disk.reads", enough.map_or(4, |rate| u64::from(rate.at_once.clamp(2, 16)))),
            ("partition.shards", owners),
        ]
    }

    /// The measurements as a table.
    pub(super) fn to_text(&self) -> String {
        let ms = |us: u64| format!("{:.2} ms", us as f64 / 1000.0);
        let rate = |rate: &Rate| format!("{:.0} MB/s", rate.bytes_per_second as f64 / 1e6);
        let mut lines = vec![
            ("durable write of 4 KiB, median".to_owned(), ms(self.durable_write_p50_us)),
            ("durable write of 4 KiB, 99th percentile".to_owned(), ms(self.durable_write_p99_us)),
        ];
        let large = |what: &'static str, rates: &[Rate]| -> Vec<(String, String)> {
            rates.iter().map(|it| (format!("{what}, {} at a time", it.at_once), rate(it))).collect()
        };
        lines.extend(large("writes of 1 MiB", &self.writes));
        lines.extend(large("reads of 512 KiB", &self.reads));
        lines
            .push(("reads of 4 KiB, 32 at a time".to_owned(), format!("{} /s", self.small_reads_per_second)));
        lines.iter().map(|(what, value)| format!("{what:<42}{value:>12}\n")).collect()
    }
}

/// Reads the measurement in a data directory. `None` if the disk wasn't measured.
fn read(path: &Path) -> Result<Option<DiskSpeed>, String> {
    let mut text = String::new();
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|error| error.to_string())?,
    };
    file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text).map_err(|error| error.to_string())?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("longer than {FILE_BYTES_MAX} bytes"));
    }
    DiskSpeed::parse(&text).map(Some)
}

/// Adds the settings derived from the results of `ringlog iotune`, unless they are set explicitly. Returns the added
/// settings.
///
/// # Errors
/// The file with the results exists but can't be used. The message is for the operator.
pub(crate) fn derive_settings(layers: &mut ConfigLayers) -> Result<Vec<Setting>, String> {
    let path = Path::new(&layers.log_dirs()[0]).join(FILE_NAME);
    let shown = path.display().to_string();
    let answer = finish_within(READ_PATIENCE, [move || read(&path)]).pop().flatten();
    let speed = answer
        .ok_or_else(|| format!("{shown}: the disk hasn't answered within {READ_PATIENCE:?}"))?
        .map_err(|why| format!("{shown}: {why}; run `ringlog iotune` again, or delete the file"))?;
    let settings = speed.map(|speed| speed.settings(layers.log_dirs().len())).into_iter().flatten();
    Ok(settings.filter(|(name, value)| layers.add_measured(name, &value.to_string(), &shown)).collect())
}

/// Calls `derive_settings` at a broker's startup, and logs the result.
pub(crate) fn adapt_to_disk(layers: &mut ConfigLayers) {
    match derive_settings(layers) {
        Ok(settings) if settings.is_empty() => {}
        Ok(settings) => {
            let all: Vec<String> = settings.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            tracing::info!("for the disk that `ringlog iotune` has measured: {}", all.join(", "));
        }
        Err(problem) => tracing::warn!("ignoring the measurement of the disk: {problem}"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use ringlog_conf::{BROKER_KEYS, BrokerConf, ValueSource};

    /// A disk that writes and reads `rate` MB/s with 4 operations at a time, and hardly more with 16.
    pub(in crate::tuning) fn disk(durable_write_p50_us: u64, rate: u64) -> DiskSpeed {
        let at = |at_once, bytes_per_second| Rate { at_once, bytes_per_second };
        let rates = vec![at(1, rate * 500_000), at(4, rate * 1_000_000), at(16, rate * 1_010_000)];
        DiskSpeed {
            durable_write_p50_us,
            durable_write_p99_us: 10 * durable_write_p50_us,
            small_reads_per_second: 5000,
            writes: rates.clone(),
            reads: rates,
            ..DiskSpeed::new("2026-12-20T23:55:00Z").unwrap()
        }
    }

    #[test]
    fn settings_fit_the_disk() {
        let mut speed = disk(200, 1200);
        assert_eq!(speed.settings(1)[0], ("fetch.disk.reads", 4));
        speed.writes = vec![Rate { at_once: 1, bytes_per_second: 400_000_000 }];
        assert_eq!([1, 4, 64].map(|disks| speed.settings(disks)[1].1), [2, 6, 16]);
        speed.reads[2].bytes_per_second *= 2;
        assert_eq!(speed.settings(1)[0], ("fetch.disk.reads", 16), "the disk needs a deep queue");
        speed.reads[0].bytes_per_second = speed.reads[2].bytes_per_second;
        assert_eq!(speed.settings(1)[0], ("fetch.disk.reads", 2), "a queue gains nothing");
        for extreme in [disk(1, 1), disk(1_000_000, 100_000)] {
            let mut layers = ConfigLayers::default();
            for (name, value) in extreme.settings(64) {
                assert!(BROKER_KEYS.iter().any(|key| key.name == name));
                layers.add_measured(name, &value.to_string(), "f");
            }
            assert!(BrokerConf::check(layers, 1 << 30).is_ok());
        }
    }

    #[test]
    fn a_file_is_read_as_it_was_written() {
        let speed = disk(150, 900);
        assert_eq!(DiskSpeed::parse(&speed.to_toml().unwrap()), Ok(speed.clone()));
        assert!((speed.to_toml().unwrap().len() as u64) < FILE_BYTES_MAX / 4);
        let line = format!("{:<42}{:>12}\n", "reads of 512 KiB, 4 at a time", "900 MB/s");
        assert!(speed.to_text().contains(&line), "{}", speed.to_text());
    }

    #[test]
    fn strange_files_are_refused_with_the_reason() {
        let good = disk(150, 900).to_toml().unwrap();
        for (from, to, why) in [
            ("version = 1", "version = 2", "version 2"),
            ("version = 1", "version = 1\nmore = 1", "unknown field"),
            ("p50_us = 150", "p50_us = 0", "durable write"),
            ("p50_us = 150", "p50_us = 1501", "durable write"),
            ("p50_us = 150", "p50_us = -1", "invalid value"),
            ("at_once = 1\n", "at_once = 5\n", "rates of writes"),
            ("900000000", "9", "rates of writes"),
            ("900000000", "9000000000000", "rates of writes"),
            ("[[writes]]", "[[writes", ""),
        ] {
            assert!(good.contains(from), "{from}: {good}");
            let problem = DiskSpeed::parse(&good.replacen(from, to, 1)).unwrap_err();
            assert!(problem.contains(why), "{to}: {problem}");
        }
    }

    #[test]
    fn a_broker_uses_the_measurement_in_its_data_directory() {
        let dir = std::env::temp_dir().join(format!("ringlog-iotune-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        let derive = |explicit: Option<&str>| {
            let mut layers = ConfigLayers::default();
            layers.set("data.dir", dir.to_str().unwrap(), ValueSource::Flag("--data-dir".into()));
            if let Some(value) = explicit {
                layers.set("fetch.disk.reads", value, ValueSource::File("f".into()));
            }
            let derived = derive_settings(&mut layers).map(|settings| settings.len());
            (derived, BrokerConf::check(layers, 1 << 30).unwrap().fetch_disk_reads)
        };
        assert_eq!(derive(None), (Ok(0), 4), "nothing was measured");
        let mut speed = disk(1000, 125);
        speed.reads[2].bytes_per_second *= 2;
        std::fs::write(dir.join(FILE_NAME), speed.to_toml().unwrap()).unwrap();
        assert_eq!(derive(None), (Ok(2), 16));
        assert_eq!(derive(Some("7")), (Ok(1), 7), "an explicit value wins");
        for content in ["x".repeat(10_000), "version = 1".to_owned()] {
            std::fs::write(dir.join(FILE_NAME), content).unwrap();
            let (derived, reads) = derive(None);
            assert!(derived.unwrap_err().contains("run `ringlog iotune` again"));
            assert_eq!(reads, 4);
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
}

//! `ringlog tune`: measures this machine, and writes a configuration file for it with the reason for each value.

use super::capacity::{Capacity, Demand};
use super::disk_speed::DiskSpeed;
use super::iotune::{EFFORT, measure_dir};
use crate::args::TuneFlags;
use crate::{check, memory, sources};
use bytesize::ByteSize;
use ringlog_base::SortedSet;
use ringlog_conf::BrokerConf;
use ringlog_host::{Facts, Level, gather, judge};
use ringlog_rt::{disk_space, physical_cores, print_line};
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The first line of the file. Only a file that begins with it is replaced.
const HEADING: &str = "# Written by `ringlog tune`";

/// The broker's share of the memory, in percent. It doesn't use the page cache, so the kernel needs little.
const MEMORY_PERCENT: u64 = 70;

/// The disks of the log directories. Directories on the same file system count once.
struct Disks {
    speeds: Vec<DiskSpeed>,
    total_bytes: u64,
}

/// Runs the command.
///
/// # Errors
/// Messages for the operator.
pub(crate) fn tune(flags: &TuneFlags) -> Result<(), Vec<String>> {
    let (conf, out) = (memory::broker_conf(sources::layers(&flags.config))?, flags.out.display());
    if ringlog_rt::read_text(&flags.out).is_ok_and(|text| !text.is_empty() && !text.starts_with(HEADING)) {
        return Err(vec![format!("{out} exists, and `ringlog tune` didn't write it; choose another --out")]);
    }
    if flags.out.parent().is_some_and(|folder| !Path::new(".").join(folder).is_dir()) {
        return Err(vec![format!("{out}: the folder doesn't exist")]);
    }
    let disks = measure_disks(&conf).map_err(|problem| vec![problem])?;
    let facts = gather(&check::needs(&conf));
    let demand = flags.rate.map(|bytes_per_second| Demand {
        bytes_per_second,
        retention: flags.retention,
        replicas: flags.replicas,
    });
    let text =
        profile(&conf.log_dirs, &disks, (&facts, physical_cores() as u64, memory::ram_bytes()), demand);
    print_line(&text);
    #[expect(clippy::disallowed_methods, reason = "this command runs no shard of a broker")]
    std::fs::write(&flags.out, text).map_err(|error| vec![format!("{out}: {error}")])?;
    eprintln!("written: {out}; start the broker with --config {out}, or copy the values to your own file");
    Ok(())
}

fn measure_disks(conf: &BrokerConf) -> Result<Disks, String> {
    let (mut disks, mut devices) = (Disks { speeds: Vec::new(), total_bytes: 0 }, SortedSet::new());
    for dir in conf.log_dirs.iter().map(Path::new) {
        // `measure_dir` explains a missing directory.
        if dir.metadata().is_ok_and(|it| !devices.insert(it.dev())) {
            continue;
        }
        disks.speeds.push(measure_dir(conf, dir, EFFORT)?.0);
        disks.total_bytes += disk_space(dir).map_err(|error| format!("{}: {error}", dir.display()))?.0;
    }
    Ok(disks)
}

fn profile(
    dirs: &[String],
    disks: &Disks,
    (facts, cores, ram_bytes): (&Facts, u64, u64),
    demand: Option<Demand>,
) -> String {
    let slowest = disks.speeds.iter().min_by_key(|speed| speed.write_rate()).expect("there is a directory");
    let [(_, reads), (_, owners)] = slowest.settings(disks.speeds.len());
    let cores = cores.min(facts.processors.into());
    let capacity = Capacity {
        // Partitions are spread evenly, so the slowest disk sets the pace.
        disk_rate: slowest.write_rate() * disks.speeds.len() as u64,
        disk_bytes: disks.total_bytes,
        network_rate: facts.network.card.as_ref().and_then(|card| card.bytes_per_second),
        cores,
        owners: owners.min(cores),
    };
    let mut text = format!("{HEADING} for a machine that runs only Ringlog.\n#\n");
    for line in description(facts, &capacity, slowest, demand) {
        let _ = writeln!(text, "{}", format!("# {line}").trim_end());
    }
    let absolute =
        |dir: &String| std::path::absolute(dir).map_or_else(|_| dir.clone(), |it| it.display().to_string());
    let dirs = toml::Value::from(Vec::from_iter(dirs.iter().map(absolute)).join(","));
    let memory = (ram_bytes / 100 * MEMORY_PERCENT) >> 20 << 20;
    let settings = [
        ("log.dirs", dirs.to_string(), "The directories that were measured.".to_owned()),
        (
            "partition.shards",
            capacity.owners.to_string(),
            "One owner of partitions for each 250 MB/s of the disks, at least two, and at most one for each core.\n\
             # All processors serve connections. The broker puts the owners near the disks, and away from interrupts."
                .to_owned(),
        ),
        ("fetch.disk.reads", reads.to_string(), "This many reads at a time reach 90 % of the disk's best rate.".to_owned()),
        (
            "memory.bytes",
            memory.to_string(),
            format!("{MEMORY_PERCENT} % of {}. The broker doesn't use the page cache, so it caches records itself.", ByteSize(ram_bytes)),
        ),
    ];
    settings.iter().for_each(|(key, value, why)| _ = write!(text, "\n# {why}\n{key} = {value}\n"));
    text
}

/// What was found, and what follows from it.
fn description(facts: &Facts, capacity: &Capacity, disk: &DiskSpeed, demand: Option<Demand>) -> Vec<String> {
    let megabytes = |bytes: f64| format!("{:.0} MB/s", bytes / 1e6);
    let findings = judge(facts);
    let shown =
        findings.iter().filter(|it| ["network card", "open files", "locked memory"].contains(&it.subject));
    let mut lines = vec![
        format!(
            "processors: {} on {} cores, in {} NUMA node(s)",
            facts.processors, capacity.cores, facts.numa_nodes
        ),
        format!(
            "disks: {} in all, written at {}",
            ByteSize(capacity.disk_bytes),
            megabytes(capacity.disk_rate as f64)
        ),
    ];
    lines.extend(disk.to_text().lines().map(|line| format!("  {line}")));
    lines.extend(shown.map(|it| format!("{}: {}", it.subject, it.found)));
    let (sustained, limit) = capacity.sustained();
    lines.push(String::new());
    lines.push(format!(
        "This machine sustains about {} in batches of 16 KiB, limited by {limit}.",
        megabytes(sustained)
    ));
    lines.push("That includes the records that it receives as a follower.".to_owned());
    if let Some(demand) = demand {
        let ((brokers, reason), rate) =
            (capacity.brokers_for(demand), megabytes(demand.bytes_per_second as f64));
        let (retention, replicas) = (humantime::format_duration(demand.retention), demand.replicas);
        lines.push(format!("{rate}, kept for {retention} in {replicas} replica(s), need {brokers} such broker(s), because of {reason}."));
    }
    let flawed = Vec::from_iter(findings.iter().filter(|it| it.level > Level::Ok).map(|it| it.subject));
    lines.extend(
        (!flawed.is_empty()).then(|| format!("`ringlog check` has advice on: {}.", flawed.join(", "))),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::disk_speed::tests::disk;
    use ringlog_conf::{ConfigLayers, ValueSource};
    use std::time::Duration;

    #[test]
    fn the_file_is_a_valid_configuration_that_follows_the_machine() {
        let mut facts = gather(&check::needs(&BrokerConf::check(ConfigLayers::default(), 1 << 30).unwrap()));
        (facts.processors, facts.network.card) = (32, None);
        let disks = Disks { speeds: vec![disk(100, 2000), disk(100, 1000)], total_bytes: 4 << 40 };
        let demand =
            Demand { bytes_per_second: 3_000_000_000, retention: Duration::from_mins(1), replicas: 3 };
        let text =
            profile(&["/a \"b\"".to_owned(), "/c".to_owned()], &disks, (&facts, 16, 100 << 30), Some(demand));
        let mut layers = ConfigLayers::default();
        layers.add_toml(&text, &ValueSource::File("f".into()));
        let conf = BrokerConf::check(layers, 100 << 30).unwrap();
        assert_eq!(
            (conf.partition_shards, conf.memory.total_bytes >> 30, &*conf.log_dirs[0]),
            (8, 70, "/a \"b\"")
        );
        assert!(text.contains("about 1919 MB/s") && text.contains("need 7 such"), "{text}");
    }
}

//! All results of a run, as written to JSON and read back.

use super::latency::Latency;
use super::machines::MachinesOutcome;
use crate::gate::GateResult;
use ringlog_base::SortedMap;
use ringlog_client::{ClusterInfo, code_name};
use ringlog_generator::engine::PhaseRun;
use ringlog_generator::job::Phase;
use ringlog_generator::machines::MachineRun;
use ringlog_generator::measure::{Flow, GeneratorLoad, RunInterval, RunPart, saturation_reason};
use ringlog_generator::observe::{MachineInfo, ResourceUsage, STAGE_NAMES, StageTime, StageTimes};
use ringlog_generator::shape::SizeDistribution;
pub use ringlog_generator::verify::Verification;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How a run ended. The values are the program's exit codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    #[default]
    Good = 0,
    /// The run couldn't start, nothing was measured, or records didn't finish.
    Failed = 1,
    /// Invalid command line or settings.
    Usage = 2,
    /// A gate failed.
    Gate = 3,
    /// Verification found lost, duplicated, reordered or damaged records.
    Broken = 4,
    /// The generator was the bottleneck, so the figures say little about the broker.
    Saturated = 5,
    /// The user stopped the run.
    Interrupted = 130,
}

/// The machine that the generator ran on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GeneratorHost {
    pub host: String,
    pub processor: String,
    pub processors: String,
    pub governor: String,
    pub kernel: String,
    pub memory_bytes: u64,
    pub load: String,
    #[serde(default)]
    pub boot_id: String,
    /// The kernel's bound on the error of its clock, if the clock is synchronized.
    pub clock_error_ns: Option<u64>,
}

/// The information that the cluster reported about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterOutcome {
    pub id: String,
    pub brokers: SortedMap<String, String>,
    pub versions: Vec<(i16, i16, i16)>,
    pub config: Vec<(String, String)>,
    /// All settings of a broker, and those of a topic with the prefix `topic `.
    #[serde(default)]
    pub settings: SortedMap<String, String>,
    pub notes: Vec<String>,
}

/// The records that the producers have created, including those of the warm-up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShapesOutcome {
    pub mean_bytes: f64,
    /// The smallest value, the median, the 99th percentile and the largest, to three digits.
    pub value_bytes: [u64; 4],
    /// An estimate, within about 1 %.
    pub distinct_keys: u64,
    pub compression: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowOutcome {
    pub records: u64,
    pub bytes: u64,
    pub requests: u64,
}

/// Resource usage of the brokers during the measured time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BrokerUsage {
    pub cpu_seconds: f64,
    /// CPU time per GB of acknowledged and received values.
    pub cpu_seconds_per_gb: f64,
    /// CPU seconds used per second of the measured time.
    pub cpu_share: f64,
    /// The largest memory usage.
    pub rss_bytes: u64,
    pub threads: u64,
    pub flushes: u64,
    pub disk_writes: u64,
    pub disk_bytes: u64,
}

/// Time that requests of one API spent in one stage, measured by the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageOutcome {
    /// `produce` or `fetch`.
    pub api: String,
    /// The name of the stage; `total` is the time in the whole broker.
    pub stage: String,
    /// Requests that were timed and passed the stage.
    pub count: u64,
    /// Their total time in the stage.
    pub sum_ns: u64,
    /// The median in ns. It is an estimate, because the broker's buckets are powers of two.
    pub p50_ns: u64,
    /// The estimated 99th percentile, in ns.
    pub p99_ns: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct IntervalOutcome {
    pub start: f64,
    pub seconds: f64,
    /// The part of the run: `warmup`, `measured` or `drain`.
    pub part: String,
    pub acked: FlowOutcome,
    pub received: FlowOutcome,
    pub failures: u64,
    pub churned: u64,
    #[serde(default)]
    pub transactions: u64,
    pub service_p50_ns: u64,
    pub service_p99_ns: u64,
    pub ack_p50_ns: u64,
    pub ack_p99_ns: u64,
    pub ack_p999_ns: u64,
    pub ack_max_ns: u64,
    pub e2e_p50_ns: u64,
    pub e2e_p99_ns: u64,
    pub e2e_max_ns: u64,
    pub lag_p99_ns: u64,
    pub generator_cpu_share: f64,
    /// Rows of the heat map, with the number of records in each.
    pub heat: Vec<(u16, u32)>,
    pub broker_cpu_seconds: Option<f64>,
    pub broker_rss_bytes: Option<u64>,
    pub flushes: Option<u64>,
    pub disk_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<StageOutcome>,
}

/// The results of one phase.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PhaseOutcome {
    pub name: String,
    /// Whether the phase counts for gates, comparisons and the exit code.
    pub judged: bool,
    /// The settings that were set explicitly.
    pub settings: SortedMap<String, String>,
    pub warmup_seconds: f64,
    /// Whether the warm-up ended because throughput and latency were steady.
    pub steady: bool,
    /// Length of the measured part.
    pub seconds: f64,
    /// The main rate of the phase, per second: acknowledged records; received records if nothing is sent; connections
    /// for churn; transactions for `transact`.
    pub rate: f64,
    /// Bytes of acknowledged values per second, or of received values if nothing is sent.
    pub bytes_per_second: f64,
    /// Acknowledged records beyond those that were due in the measured time. They are left over from the warm-up, and don't
    /// count in the rates.
    #[serde(default)]
    pub overdue_records: f64,
    /// Mean number of records per second that were due; `None` for a closed loop.
    pub target_rate: Option<f64>,
    pub sent: FlowOutcome,
    pub acked: FlowOutcome,
    /// Compressed size of the acknowledged batches.
    pub acked_wire_bytes: u64,
    pub received: FlowOutcome,
    /// Number of batches that got an error response, by the name of the error.
    pub errors: SortedMap<String, u64>,
    /// The number of failures: error responses, lost connections, and records that didn't finish.
    pub failures: u64,
    /// Batches that were sent again.
    pub retries: u64,
    /// Connections that were lost or couldn't be established.
    pub disconnects: u64,
    /// Records whose delivery the producer abandoned after a failure.
    pub given_up: u64,
    /// Records, transactions or connections that were due and never succeeded. They count in the latencies with their age.
    #[serde(default)]
    pub unfinished: u64,
    /// The same for acknowledged records that never reached a consumer.
    #[serde(default)]
    pub unreceived: u64,
    #[serde(default)]
    pub offset_commits: u64,
    pub shapes: Option<ShapesOutcome>,
    /// What `merge` needs from one of several machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine_run: Option<MachineRun>,
    /// Retried batches that the broker rejected as duplicates, which acknowledges them.
    pub known_already: u64,
    /// Short-lived connections that the churn load opened and closed.
    pub churned: u64,
    #[serde(default)]
    pub committed: u64,
    /// Transactions that were aborted on purpose.
    #[serde(default)]
    pub aborted: u64,
    /// How often a group member rejoined its group.
    pub rejoined: u64,
    /// Throttle time that brokers asked for, in ms, added up over all connections.
    pub throttled_ms: u64,
    /// CPU time of the generator's busiest thread as a fraction of the measured time.
    pub generator_cpu_share: f64,
    /// Why the generator was the bottleneck, if it was.
    pub saturated: Option<String>,
    /// Latency histograms by name, see `LATENCIES`.
    pub latencies: SortedMap<String, Latency>,
    /// Resource usage of the brokers, if `--broker-pid` or `--disk` was given.
    pub broker: Option<BrokerUsage>,
    /// Time that requests spent in each stage of the brokers, if `--broker-metrics` was given.
    #[serde(default)]
    pub stages: Vec<StageOutcome>,
    #[serde(rename = "moments")]
    pub intervals: Vec<IntervalOutcome>,
}

/// All results of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunOutcome {
    /// Version of the JSON format.
    pub format: u32,
    /// Name and version of the program.
    pub tool: String,
    /// Start of the run, UTC.
    pub started: String,
    /// The user's name for the run.
    pub label: String,
    pub job: String,
    /// What the job measures.
    pub about: String,
    /// The command line.
    pub command: Vec<String>,
    /// The random seed.
    pub seed: u64,
    /// The machine that the generator ran on.
    pub host: GeneratorHost,
    pub cluster: ClusterOutcome,
    pub phases: Vec<PhaseOutcome>,
    /// For a workload of OpenMessaging Benchmark: the name of its driver.
    pub driver: Option<String>,
    /// For a run that `merge` has joined.
    pub machines: Option<MachinesOutcome>,
    /// The result of verification; `None` if nothing was verified.
    pub verification: Option<Verification>,
    /// The results of the gates.
    pub gates: Vec<GateResult>,
    pub exit: Exit,
}

/// Why a file couldn't be read as a `RunOutcome`.
#[derive(Debug)]
pub struct OutcomeError(String);

impl fmt::Display for OutcomeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for OutcomeError {}

/// The version of the JSON format that this program writes and reads.
const FORMAT: u32 = 1;

impl RunOutcome {
    /// An outcome without any results yet.
    #[must_use]
    pub fn new(job: &str, about: &str, command: &[String]) -> Self {
        RunOutcome {
            format: FORMAT,
            tool: format!("ringlog-load {}", env!("CARGO_PKG_VERSION")),
            job: job.to_owned(),
            about: about.to_owned(),
            command: command.to_vec(),
            host: MachineInfo::read().into(),
            ..RunOutcome::default()
        }
    }

    /// The phases that count for gates, comparisons and the exit code.
    pub fn judged_phases(&self) -> impl Iterator<Item = &PhaseOutcome> {
        self.phases.iter().filter(|phase| phase.judged)
    }

    /// Formats the outcome as JSON.
    #[must_use]
    pub fn json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).unwrap_or_default();
        text.push('\n');
        text
    }

    /// Reads a JSON file.
    ///
    /// # Errors
    /// The file can't be read, or isn't an outcome in the current format.
    pub fn read(path: &str) -> Result<RunOutcome, OutcomeError> {
        let text = ringlog_rt::read_text(path).map_err(|error| {
            OutcomeError(format!("{path}: {error}; give a JSON file that --out has written"))
        })?;
        let outcome: RunOutcome = serde_json::from_str(&text).map_err(|error| {
            OutcomeError(format!(
                "{path} isn't a result of ringlog-load: {error}; give a JSON file that --out has written"
            ))
        })?;
        match outcome.format {
            FORMAT => Ok(outcome),
            other => Err(OutcomeError(format!("{path} has format {other}, this program reads {FORMAT}"))),
        }
    }
}

impl PhaseOutcome {
    /// A histogram by name. Phases that only consume have no acknowledgements; for them, `ack` is the latency of
    /// fetches.
    #[must_use]
    pub fn latency(&self, name: &str) -> Option<&Latency> {
        let found = self.latencies.get(name);
        if name == "ack" { found.or_else(|| self.latencies.get("service")) } else { found }
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unfinished + self.unreceived == 0
    }

    /// Summarizes the run of a phase.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one line per field")]
    pub fn of(input: &PhaseInput<'_>) -> Self {
        let PhaseInput { phase, run } = *input;
        let (load, totals, seconds) = (&phase.load, &run.totals, run.totals.seconds.max(1e-9));
        let counts = &totals.counts;
        let mut with_drain = counts.clone();
        with_drain.merge(&totals.drained);
        let resources = sum_resources(run);
        let main = if load.produces() { counts.acked } else { counts.received };
        let due = load.rate.count_max(run.warmup_seconds, run.warmup_seconds + seconds);
        let overdue_records = if load.transact { 0.0 } else { (counts.acked.records as f64 - due).max(0.0) };
        let in_time = 1.0 - overdue_records / main.records.max(1) as f64;
        let visits = match (load.churn, load.transact) {
            (true, _) => counts.churned,
            (_, true) => counts.committed + counts.aborted,
            _ => main.records,
        };
        let hists = totals.measures.hists();
        let latencies = hists.iter().filter(|(_, hist)| !hist.is_empty());
        let latencies: SortedMap<String, Latency> =
            latencies.map(|(name, hist)| ((*name).to_owned(), Latency::of(hist))).collect();
        let value = |name: &str| latencies.get(name).map_or(0, |latency| latency.p99_ns);
        let latency_p99 = value("ack").max(value("e2e")).max(value("service"));
        let generator_load = GeneratorLoad {
            open_loop: load.rate.is_open() && load.produces() || load.churn,
            cpu_share: totals.cpu_share,
            spins: !load.spin.is_zero(),
            lag_p99_ns: value("lag"),
            latency_p99_ns: latency_p99,
            lag_max: load.lag_max,
        };
        PhaseOutcome {
            name: phase.name.clone(),
            judged: phase.judged,
            settings: phase
                .settings
                .set_values()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            warmup_seconds: run.warmup_seconds,
            steady: run.steady,
            seconds: totals.seconds,
            rate: visits as f64 * in_time / seconds,
            overdue_records,
            bytes_per_second: main.bytes as f64 * in_time / seconds,
            target_rate: load.rate.mean(load.duration).filter(|_| load.produces()),
            sent: counts.sent.into(),
            acked: counts.acked.into(),
            acked_wire_bytes: counts.acked_wire_bytes,
            received: counts.received.into(),
            errors: with_drain.errors.iter().map(|(code, count)| (code_name(*code), *count)).collect(),
            failures: with_drain.failures(),
            retries: counts.retries,
            disconnects: with_drain.disconnects,
            given_up: with_drain.given_up,
            unfinished: with_drain.unfinished,
            unreceived: with_drain.unreceived,
            offset_commits: with_drain.offset_commits,
            shapes: shapes(phase, run),
            machine_run: None,
            known_already: counts.known_already,
            churned: counts.churned,
            committed: counts.committed,
            aborted: counts.aborted,
            rejoined: counts.rejoined,
            throttled_ms: counts.throttled_ms,
            generator_cpu_share: totals.cpu_share,
            saturated: saturation_reason(&generator_load),
            broker: resources.as_ref().filter(|_| !load.pids.is_empty() || !load.disk.is_empty()).map(
                |resources| {
                    broker(resources, totals.seconds, (counts.acked.bytes + counts.received.bytes) as f64)
                },
            ),
            stages: resources.map(|resources| stages(&resources.stages)).unwrap_or_default(),
            intervals: run.intervals.iter().map(IntervalOutcome::from).collect(),
            latencies,
        }
    }
}

/// A phase and the measurements of its run.
#[derive(Clone, Copy)]
pub struct PhaseInput<'a> {
    /// The phase as configured.
    pub phase: &'a Phase,
    /// What was measured.
    pub run: &'a PhaseRun,
}

fn shapes(phase: &Phase, run: &PhaseRun) -> Option<ShapesOutcome> {
    let sizes = Some(&run.shapes.sizes).filter(|sizes| !sizes.is_empty())?;
    let exact = match phase.load.sizes {
        SizeDistribution::Fixed(size) if sizes.equivalent(size as u64, sizes.max()) => Some(size as u64),
        _ => None,
    };
    Some(ShapesOutcome {
        mean_bytes: sizes.mean(),
        value_bytes: [0.0, 0.5, 0.99, 1.0].map(|quantile| {
            exact.unwrap_or_else(|| sizes.lowest_equivalent(sizes.value_at_quantile(quantile)))
        }),
        distinct_keys: run.shapes.distinct_keys(),
        compression: phase.settings.value("compression").to_owned(),
    })
}

/// Resource usage of the brokers during the measured time.
fn sum_resources(run: &PhaseRun) -> Option<ResourceUsage> {
    let mut sum: Option<ResourceUsage> = None;
    for interval in run.intervals.iter().filter(|interval| interval.part == RunPart::Measured) {
        if let Some(resources) = &interval.resources {
            sum.get_or_insert_with(ResourceUsage::default).merge(resources);
        }
    }
    sum
}

fn broker(sum: &ResourceUsage, seconds: f64, bytes: f64) -> BrokerUsage {
    BrokerUsage {
        cpu_seconds: sum.cpu_seconds,
        cpu_seconds_per_gb: if bytes > 0.0 { sum.cpu_seconds / (bytes / 1e9) } else { 0.0 },
        cpu_share: sum.cpu_seconds / seconds.max(1e-9),
        rss_bytes: sum.rss_bytes,
        threads: sum.threads,
        flushes: sum.flushes,
        disk_writes: sum.disk_writes,
        disk_bytes: sum.disk_bytes,
    }
}

fn stages(stages: &StageTimes) -> Vec<StageOutcome> {
    let outcome = |((api, stage), spent): (&(String, usize), &StageTime)| StageOutcome {
        api: api.clone(),
        stage: STAGE_NAMES[*stage].to_owned(),
        count: spent.count,
        sum_ns: spent.sum_ns,
        p50_ns: spent.quantile(0.5),
        p99_ns: spent.quantile(0.99),
    };
    stages.iter().map(outcome).collect()
}

impl From<Flow> for FlowOutcome {
    fn from(flow: Flow) -> Self {
        FlowOutcome { records: flow.records, bytes: flow.bytes, requests: flow.requests }
    }
}

impl From<MachineInfo> for GeneratorHost {
    fn from(machine: MachineInfo) -> Self {
        GeneratorHost {
            host: machine.host,
            processor: machine.processor,
            processors: machine.processors,
            governor: machine.governor,
            kernel: machine.kernel,
            memory_bytes: machine.memory_bytes,
            load: machine.load,
            boot_id: machine.boot_id,
            clock_error_ns: machine.clock_error.map(|error| error.as_nanos() as u64),
        }
    }
}

impl From<&ClusterInfo> for ClusterOutcome {
    fn from(about: &ClusterInfo) -> Self {
        ClusterOutcome {
            id: about.cluster_id.clone(),
            brokers: about.brokers.iter().map(|(id, address)| (id.to_string(), address.clone())).collect(),
            versions: about.versions.clone(),
            config: about.config.clone(),
            settings: about.settings.clone(),
            notes: about.notes.clone(),
        }
    }
}

impl From<&RunInterval> for IntervalOutcome {
    fn from(interval: &RunInterval) -> Self {
        let resources = interval.resources.as_ref();
        let part = match interval.part {
            RunPart::Warmup => "warmup",
            RunPart::Measured => "measured",
            RunPart::Drain => "drain",
        };
        let heat =
            interval.heat.iter().zip(0..).filter(|(count, _)| **count > 0).map(|(count, at)| (at, *count));
        IntervalOutcome {
            start: interval.start,
            seconds: interval.seconds,
            part: part.to_owned(),
            acked: interval.counts.acked.into(),
            received: interval.counts.received.into(),
            failures: interval.counts.failures(),
            churned: interval.counts.churned,
            transactions: interval.counts.committed + interval.counts.aborted,
            service_p50_ns: interval.service.p50,
            service_p99_ns: interval.service.p99,
            ack_p50_ns: interval.ack.p50,
            ack_p99_ns: interval.ack.p99,
            ack_p999_ns: interval.ack.p999,
            ack_max_ns: interval.ack.max,
            e2e_p50_ns: interval.e2e.p50,
            e2e_p99_ns: interval.e2e.p99,
            e2e_max_ns: interval.e2e.max,
            lag_p99_ns: interval.lag.p99,
            generator_cpu_share: interval.cpu_share,
            heat: heat.collect(),
            broker_cpu_seconds: resources.map(|resources| resources.cpu_seconds),
            broker_rss_bytes: resources.map(|resources| resources.rss_bytes),
            flushes: resources.map(|resources| resources.flushes),
            disk_bytes: resources.map(|resources| resources.disk_bytes),
            stages: resources.map(|resources| stages(&resources.stages)).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_survives_its_json() {
        let mut outcome = RunOutcome::new("job", "about", &["ringlog-load".to_owned()]);
        outcome.phases.push(PhaseOutcome {
            name: "p".to_owned(),
            judged: true,
            rate: 12.5,
            ..PhaseOutcome::default()
        });
        outcome.verification = Some(Verification { lost: 3, ..Verification::default() });
        outcome.exit = Exit::Broken;
        let back: RunOutcome = serde_json::from_str(&outcome.json()).unwrap();
        assert_eq!((back.exit, back.judged_phases().count(), back.phases[0].rate), (Exit::Broken, 1, 12.5));
        assert_eq!(back.verification.unwrap().lost, 3);
        assert!(!back.host.kernel.is_empty());
    }
}

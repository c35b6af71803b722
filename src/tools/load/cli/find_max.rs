//! The subcommand `find-max`: finds the highest rate that meets a goal, by bisection.

use super::args::Invocation;
use super::runner::{self, JobRun, run_quietly};
use super::{Failure, print, target};
use crate::gate::Gate;
use crate::report::{Exit, PhaseOutcome, RunOutcome, format_count, format_ms};
use ringlog_generator::job::{Job, JobSettings, parse_count};
use ringlog_rt::Stop;
use std::io::Write as _;

/// The default latency goal that a rate must meet.
const GOAL: &str = "p99<10ms";

/// Default precision: the search ends when the bounds differ by at most this fraction.
const PRECISION: f64 = 0.05;

/// Maximum number of steps, whatever the precision.
const STEPS_MAX: u32 = 16;

/// A rate counts as reached if at least this fraction of it was acknowledged.
const REACHED_SHARE_MIN: f64 = 0.98;

/// One run of the search.
struct Step {
    rate: f64,
    /// Whether the goal was met, or why not.
    result: Result<(), String>,
    ran: JobRun,
}

/// The state of the bisection.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Bounds {
    /// The highest rate known to meet the goal; 0 if no rate has met it yet.
    good: f64,
    /// The lowest rate known to miss the goal. Initially an untested upper bound.
    bad: f64,
}

impl Bounds {
    fn next_rate(self) -> f64 {
        // If the bounds are far apart, their geometric mean converges faster than the midpoint.
        if self.good > 0.0 && self.bad / self.good > 4.0 {
            (self.good * self.bad).sqrt()
        } else {
            f64::midpoint(self.good, self.bad)
        }
    }

    fn add_result(&mut self, rate: f64, meets_goal: bool) {
        if meets_goal {
            self.good = self.good.max(rate);
        } else {
            self.bad = self.bad.min(rate);
        }
    }

    fn is_close(self, precision: f64) -> bool {
        self.bad - self.good <= precision * self.bad
    }
}

pub(super) fn find_max(invocation: &Invocation) -> Result<Exit, Failure> {
    let mut goals: Vec<String> = invocation.command_flag_values("goal").map(str::to_owned).collect();
    if goals.is_empty() {
        goals.push(GOAL.to_owned());
    }
    let gates = Gate::parse_all(&goals).map_err(|problems| Failure::usage(&problems))?;
    let precision = parse_precision(invocation)?;
    let stop = Stop::default();
    let mut steps: Vec<Step> = Vec::new();
    let upper = match invocation.command_flag_values("upper").last() {
        Some(text) => parse_count(text).map_err(|why| Failure::usage(&[format!("--upper {text}: {why}")]))?,
        None => closed_loop_rate(invocation, &stop)?,
    };
    // The upper bound is twice the closed-loop rate, which an open loop can't reach.
    let mut bounds = Bounds {
        good: 0.0,
        bad: upper * if invocation.command_flag_values("upper").next().is_some() { 1.0 } else { 2.0 },
    };
    let mut rate = upper;
    for _ in 0..STEPS_MAX {
        let step = measure(invocation, rate, &gates, &stop)?;
        let _ = writeln!(std::io::stderr(), "  {}", format_step(&step));
        bounds.add_result(rate, step.result.is_ok());
        steps.push(step);
        if bounds.is_close(precision) || stop.requests() > 0 || bounds.bad < 1.0 {
            break;
        }
        rate = bounds.next_rate();
    }
    finish(invocation, &goals, steps, &stop)
}

fn parse_precision(invocation: &Invocation) -> Result<f64, Failure> {
    let Some(text) = invocation.command_flag_values("precision").last() else { return Ok(PRECISION) };
    let number = text.trim_end_matches('%').parse::<f64>().ok();
    let number = number.map(|number| if text.ends_with('%') { number / 100.0 } else { number });
    number
        .filter(|share| (0.001..=0.5).contains(share))
        .ok_or_else(|| Failure::usage(&[format!("--precision {text}: write a share between 0.1% and 50%")]))
}

fn job(invocation: &Invocation, rate: &str) -> Result<Job, Failure> {
    let mut settings: JobSettings = invocation.settings.clone();
    settings.set("rate", rate, "find-max");
    if !settings.is_set("allow-saturated") {
        settings.set("allow-saturated", "true", "find-max");
    }
    settings.set("quiet", "true", "find-max");
    let job = Job::single("find-max", &settings).map_err(|problems| Failure::usage(&problems))?;
    runner::gates_of(&job)?;
    target::resolve(job)
}

/// Measures the throughput without a rate limit (closed loop), from which the search's upper bound is derived.
fn closed_loop_rate(invocation: &Invocation, stop: &Stop) -> Result<f64, Failure> {
    let _ = writeln!(std::io::stderr(), "running a closed loop to find the first rate");
    let ran = run_quietly(&job(invocation, "max")?, &invocation.command_line, stop)?;
    let rate = ran.outcome.judged_phases().next().map_or(0.0, |phase| phase.rate);
    let _ = writeln!(std::io::stderr(), "  it reaches {} records/s", format_count(rate as u64));
    if rate < 1.0 {
        return Err(Failure::run(
            &"no record was acknowledged in the closed loop; try `ringlog-load produce` to see why",
        ));
    }
    Ok(rate)
}

fn measure(invocation: &Invocation, rate: f64, gates: &[Gate], stop: &Stop) -> Result<Step, Failure> {
    let rate = rate.max(1.0).round();
    let mut ran = run_quietly(&job(invocation, &format!("{rate}"))?, &invocation.command_line, stop)?;
    runner::evaluate_gates(&mut ran.outcome, gates);
    let outcome = &ran.outcome;
    let result = match outcome.judged_phases().next() {
        Some(phase) => check_goal(phase, outcome),
        None => Err("nothing was measured".to_owned()),
    };
    Ok(Step { rate, result, ran })
}

/// Whether a run met the goal, or why not. The corrected latencies include the generator's own delays. So a met goal
/// counts even if the generator was late, but a missed goal may be the generator's fault.
fn check_goal(phase: &PhaseOutcome, outcome: &RunOutcome) -> Result<(), String> {
    let met = check_rate_and_gates(phase, outcome);
    match (met, &phase.saturated) {
        (Err(_), Some(why)) => Err(format!("generator saturated: {why}")),
        (met, _) => met,
    }
}

fn check_rate_and_gates(phase: &PhaseOutcome, outcome: &RunOutcome) -> Result<(), String> {
    let target = phase.target_rate.unwrap_or(0.0);
    if phase.rate < REACHED_SHARE_MIN * target {
        return Err(format!(
            "only {} of {} records/s were acknowledged",
            format_count(phase.rate as u64),
            format_count(target as u64)
        ));
    }
    if !phase.is_complete() {
        return Err(format!("{} records didn't finish", format_count(phase.unfinished + phase.unreceived)));
    }
    let broken = outcome.gates.iter().find(|result| !result.holds);
    broken.map_or(Ok(()), |result| Err(format!("{}: {}", result.gate, result.found)))
}

fn format_step(step: &Step) -> String {
    let p99 = step
        .ran
        .outcome
        .judged_phases()
        .next()
        .and_then(|phase| phase.latency("ack"))
        .map_or(0, |ack| ack.p99_ns);
    let verdict = match &step.result {
        Ok(()) => "meets the goal".to_owned(),
        Err(why) => format!("no: {why}"),
    };
    format!(
        "{:>12} records/s  ack p99 {:>10}  {verdict}",
        format_count(step.rate as u64),
        format_ms(p99 as f64)
    )
}

/// Describes the result of the search, mentioning only rates that were tried. `best` is the highest rate that met the
/// goal, in records and in bytes per second. `failed` is the lowest rate that missed the goal.
fn conclusion(goal: &str, best: Option<(f64, f64)>, failed: Option<f64>) -> String {
    let failed = failed.map(|rate| format_count(rate as u64));
    let Some((rate, bytes_per_second)) = best else {
        return format!("no rate down to {} records/s meets {goal}.\n", failed.unwrap_or_default());
    };
    let above =
        failed.map_or_else(|| "no higher rate was tried".to_owned(), |failed| format!("{failed} doesn't"));
    format!(
        "{} records/s ({:.1} MB/s) is the highest rate found that meets {goal}; {above}.\n",
        format_count(rate as u64),
        bytes_per_second / 1e6
    )
}

fn finish(invocation: &Invocation, goals: &[String], steps: Vec<Step>, stop: &Stop) -> Result<Exit, Failure> {
    let best = steps.iter().filter(|step| step.result.is_ok()).max_by(|a, b| a.rate.total_cmp(&b.rate));
    let failed = steps.iter().filter(|step| step.result.is_err()).min_by(|a, b| a.rate.total_cmp(&b.rate));
    let best_rates = best.map(|step| {
        let phase = step.ran.outcome.judged_phases().next();
        (step.rate, phase.map_or(0.0, |phase| phase.bytes_per_second))
    });
    let mut text = conclusion(&goals.join(" and "), best_rates, failed.map(|step| step.rate));
    let own_limit =
        failed.is_some_and(|step| step.result.as_ref().is_err_and(|why| why.starts_with("generator")));
    if own_limit {
        text.push_str("The generator itself was the limit, so this says little about the broker.\n");
    }
    print(&text);
    if let Some(step) = best.or(failed).filter(|_| !invocation.settings.value("out").is_empty()) {
        let _ = writeln!(
            std::io::stderr(),
            "the files are those of the run at {} records/s",
            format_count(step.rate as u64)
        );
        runner::write_files(&job(invocation, "max")?, &step.ran)?;
    }
    Ok(match best {
        _ if stop.requests() > 0 => Exit::Interrupted,
        _ if own_limit => Exit::Saturated,
        Some(_) => Exit::Good,
        None => Exit::Gate,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result and the number of steps of a search in which rates up to `limit` meet the goal.
    fn found(limit: f64, upper: f64) -> (f64, u32) {
        let (mut bounds, mut rate, mut steps) = (Bounds { good: 0.0, bad: 2.0 * upper }, upper, 0);
        while !bounds.is_close(PRECISION) && steps < STEPS_MAX {
            bounds.add_result(rate, rate <= limit);
            rate = bounds.next_rate();
            steps += 1;
        }
        (bounds.good, steps)
    }

    #[test]
    fn the_conclusion_names_only_rates_that_were_tried() {
        let both = conclusion("p99<5ms", Some((4000.0, 4e6)), Some(4200.0));
        assert_eq!(
            both,
            "4,000 records/s (4.0 MB/s) is the highest rate found that meets p99<5ms; 4,200 doesn't.\n"
        );
        assert!(conclusion("p99<5ms", Some((4000.0, 4e6)), None).ends_with("; no higher rate was tried.\n"));
        assert_eq!(conclusion("p99<5ms", None, Some(50.0)), "no rate down to 50 records/s meets p99<5ms.\n");
    }

    #[test]
    fn the_search_comes_close_from_below_in_a_few_steps() {
        for limit in [95_000.0, 40_000.0, 7_000.0, 120_000.0] {
            let (rate, steps) = found(limit, 100_000.0);
            assert!(rate <= limit && rate >= 0.94 * limit, "{rate} for {limit}");
            assert!(steps <= 10, "{steps} steps for {limit}");
        }
    }
}

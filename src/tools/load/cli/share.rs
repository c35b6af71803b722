//! `ringlog-load share`: writes a backlog, lets the members of a share group work it off, and verifies the deliveries.

use super::args::Invocation;
use super::{Failure, job_of, print};
use crate::report::Exit;
use crate::sink::Sinks;
use ringlog_generator::engine::{Engine, LedgerOptions, SharePlan, ShareRun};
use ringlog_generator::job::{Load, parse_count, parse_duration};
use ringlog_generator::shape::KeyDistribution;
use ringlog_rt::Stop;
use std::fmt::Write as _;

pub(super) fn share(invocation: &Invocation) -> Result<Exit, Failure> {
    let load = job_of(invocation)?.phases.swap_remove(0).load;
    let plan = plan(invocation, &load).map_err(|problem| Failure::usage(&[problem]))?;
    let mut engine = Engine::prepare(&load).map_err(Failure::of_engine)?;
    let filled = engine.run_phase(&load, LedgerOptions::default(), Box::new(Sinks(Vec::new())));
    let ran = filled.and_then(|_| engine.run_share_group(&load, &plan));
    let is_interrupted = load.stop.requests() > 0;
    let cleaned = match load.keep_topic {
        true => Ok(()),
        false => engine.delete_topics(&Load { stop: Stop::default(), ..load }),
    };
    let ran = ran.map_err(Failure::of_engine)?;
    let (ledger, records) = (&ran.ledger, engine.target().end_offsets.iter().sum::<i64>().unsigned_abs());
    print(&summary(&plan, &ran, records, is_interrupted));
    cleaned.map_err(Failure::of_engine)?;
    Ok(match ledger.duplicates + ledger.reordered + ledger.held_twice {
        0 if is_interrupted => Exit::Interrupted,
        0 if records == 0 => Exit::Failed,
        0 if ledger.unfinished == 0 => Exit::Good,
        _ => Exit::Broken,
    })
}

fn plan(invocation: &Invocation, load: &Load) -> Result<SharePlan, String> {
    let text = |name, default| invocation.command_flag_values(name).last().unwrap_or(default);
    let count = |name, default| {
        let count = parse_count(text(name, default)).ok().filter(|it| (1.0..=100_000.0).contains(it));
        count.ok_or_else(|| format!("--{name} must be a number from 1 to 100k"))
    };
    let percent = text("release", "0%").strip_suffix('%').and_then(|it| it.parse::<f64>().ok());
    let percent = percent.filter(|it| (0.0..=100.0).contains(it));
    let mut settings = vec![("share.auto.offset.reset".to_owned(), "earliest".to_owned())];
    for pair in invocation.command_flag_values("group-config") {
        let (name, value) = pair.split_once('=').ok_or("--group-config must be KEY=VALUE")?;
        settings.push((name.to_owned(), value.to_owned()));
    }
    let is_ordered = settings.iter().any(|(name, value)| name == "share.order" && value == "key");
    if is_ordered && matches!(load.keys, KeyDistribution::None) {
        return Err("share.order=key needs records with keys: add --keys 'uniform 1k'".to_owned());
    }
    Ok(SharePlan {
        members: count("workers", "16")? as usize,
        work: parse_duration(text("work", "0ms")).map_err(|why| format!("--work: {why}"))?,
        release: percent.ok_or("--release must be from 0% to 100%")? / 100.0,
        poll_records: count("poll-records", "500")? as i32,
        settings,
        is_ordered,
    })
}

fn summary(plan: &SharePlan, ran: &ShareRun, records: u64, is_interrupted: bool) -> String {
    let (ledger, seconds) = (&ran.ledger, ran.elapsed.as_secs_f64().max(1e-6));
    let (done, deliveries) = (records - ledger.unfinished, ledger.deliveries);
    let rate = done as f64 / seconds;
    let mut text =
        format!("{rate:.0} records/s: {done} records in {seconds:.2} s, {deliveries} deliveries\n");
    let working = ran.by_member.iter().filter(|count| **count > 0).count();
    let _ = write!(text, "members: {working} of {} got records", plan.members);
    if !plan.work.is_zero() {
        let _ =
            write!(text, ", {:.1} worked at a time", plan.work.as_secs_f64() * deliveries as f64 / seconds);
    }
    if ran.broker_cpu_seconds > 0.0 {
        let _ =
            write!(text, "\nbroker: {:.3} µs of CPU per record", ran.broker_cpu_seconds * 1e6 / done as f64);
    }
    let (left, word) = (ledger.unfinished, if is_interrupted { "left" } else { "lost" });
    let _ =
        write!(text, "\nverification: {left} {word}, {} delivered after their acceptance", ledger.duplicates);
    if plan.is_ordered {
        let _ = write!(text, ", {} out of order, {} held twice", ledger.reordered, ledger.held_twice);
    }
    if ledger.uncertain > 0 {
        let _ = write!(text, "; the acceptance of {} failed, and they didn't come again", ledger.uncertain);
    }
    text + "\n"
}

//! The load generator's subcommands and flags. Every setting of a job file is also a flag of the subcommands to which
//! it applies.

use clap::{Arg, ArgAction, ArgMatches, Command, builder::styling};
use ringlog_generator::job::{CommandSet, JobKey, JobSettings, KEYS, ValueType};
use std::ffi::OsString;

const ABOUT: &str = "\
A load generator for anything that speaks the Kafka protocol: Ringlog, Apache Kafka, Redpanda and others.

It sends records at given times whatever the broker does (an open loop), writes each record's intended send time into \
it, and measures latency from that time, so a stall of the broker shows in full. It verifies what comes back.";

const EXAMPLES: &str = "\
Try it:
  ringlog-load produce --bootstrap 127.0.0.1:9092                          as fast as the broker takes it
  ringlog-load e2e --rate 5k --size 1KiB --duration 30s --out runs/e2e     latency, with JSON, HTML and histograms
  ringlog-load produce --rate 50k --gate 'p99<5ms' --gate loss=0           for CI: exit code 3 if it doesn't hold
  ringlog-load run small-requests                                          a well-known job; `jobs` lists them
  ringlog-load find-max --goal 'p99<10ms'                                  the highest rate that meets a goal
  ringlog-load compare 127.0.0.1:9092 127.0.0.1:19092 --job throughput     two clusters, in turn, side by side

Without --topic a run makes a topic of its own and deletes it at the end.

Latencies: service is from sending to acknowledgement, as closed-loop tools report it. ack is from the intended send \
time to the acknowledgement, e2e from the intended send time to the receipt by a consumer: both are corrected for \
coordinated omission. lag is how late the generator itself was; if it is large, the verdict is \"generator saturated\" \
and the run is void.

Exit codes: 0 good, 1 failed or records didn't finish, 2 wrong usage, 3 a gate doesn't hold, 4 verification failed (loss, duplicates, \
order, damage), 5 the generator was saturated, 130 interrupted.";

/// The parsed command line.
pub(super) struct Invocation {
    pub(super) command: String,
    pub(super) positional: Vec<String>,
    pub(super) settings: JobSettings,
    pub(super) overrides: Vec<String>,
    /// Flags that only this subcommand has, as (name, value).
    pub(super) command_flags: Vec<(String, String)>,
    /// The original command line.
    pub(super) command_line: Vec<String>,
}

impl Invocation {
    /// The values of a flag that only this subcommand has.
    pub(super) fn command_flag_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.command_flags.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// The subcommands: name, description, and the keys that apply.
const COMMANDS: &[(&str, &str, CommandSet)] = &[
    ("produce", "Send records, as fast as possible or at a given rate", CommandSet::PRODUCE),
    ("consume", "Read a topic as fast as possible, repeatedly or once (--until end)", CommandSet::CONSUME),
    (
        "e2e",
        "Send and read at the same time: latency from the intended send time to the consumer",
        PRODUCE_AND_READ,
    ),
    (
        "drain",
        "Build a backlog, then drain it while others produce, and measure their latency",
        PRODUCE_AND_READ,
    ),
    ("churn", "Connections and group members that come and go", CommandSet::CHURN),
    ("transact", "Transactions, one after the other on every producer", CommandSet::TRANSACT),
    ("share", "Write a backlog, let a share group work it off, and verify its deliveries", CommandSet::NONE),
    ("find-max", "Find the highest rate that meets a latency goal, by bisection", PRODUCE_AND_READ),
    (
        "compare",
        "Compare two clusters (HOST:PORT, in turn), or results of earlier runs (JSON files)",
        CommandSet::ALL,
    ),
    ("run", "Run a job file, a built-in job, or a workload of OpenMessaging Benchmark", CommandSet::ALL),
    ("merge", "Join the results of the machines of one run (--machine)", CommandSet::NONE),
    ("jobs", "List the built-in jobs, or print one or a workload as a job file", CommandSet::NONE),
    ("report", "Generate the HTML pages of earlier runs again from their JSON files", CommandSet::NONE),
];

const PRODUCE_AND_READ: CommandSet = CommandSet::PRODUCE.union(CommandSet::CONSUME);

/// The keys that `share` has for its backlog.
const SHARE_KEYS: [&str; 15] = [
    "bootstrap",
    "context",
    "command-config",
    "partitions",
    "replication",
    "topic-config",
    "keep-topic",
    "client-id",
    "request-timeout",
    "size",
    "keys",
    "compression",
    "batch",
    "records",
    "broker-pid",
];

/// The keys that `merge` has for its report.
const MERGE_KEYS: [&str; 5] = ["out", "gate", "junit", "label", "allow-saturated"];

/// Returns the default settings of a subcommand. Flags override them.
pub(super) fn preset(command: &str) -> JobSettings {
    let pairs: &[(&str, &str)] = match command {
        "consume" => &[("producers", "0"), ("consumers", "1")],
        "e2e" => &[("consumers", "1"), ("rate", "1k")],
        "share" => &[("records", "100k"), ("size", "100"), ("threads", "1")],
        "merge" => &[("out", "merged")],
        "churn" => &[("churn", "true"), ("producers", "0")],
        "transact" => &[("transact", "true"), ("batch", "0"), ("size", "100"), ("idempotence", "false")],
        _ => &[],
    };
    let mut settings = JobSettings::default();
    pairs.iter().for_each(|(key, value)| settings.set(key, value, command));
    settings
}

/// Parses the command line. Prints help or a usage error and exits if there is nothing to run.
pub(super) fn parse(version: &str, arguments: impl IntoIterator<Item = OsString>) -> Invocation {
    let line: Vec<OsString> = arguments.into_iter().collect();
    let matches = program().version(version.to_owned()).get_matches_from(&line);
    let (command, matches) = matches.subcommand().expect("clap asks for one");
    invocation(command, matches, line.iter().map(|word| word.to_string_lossy().into_owned()).collect())
}

fn program() -> Command {
    let bold = styling::AnsiColor::White.on_default().bold();
    let styles =
        styling::Styles::styled().header(bold).usage(bold).literal(styling::AnsiColor::Cyan.on_default());
    let mut program = Command::new("ringlog-load")
        .about(ABOUT)
        .after_help(EXAMPLES)
        .styles(styles)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .max_term_width(120)
        .disable_help_subcommand(true);
    for (name, about, commands) in COMMANDS {
        program = program.subcommand(subcommand(name, about, *commands));
    }
    program
}

fn subcommand(name: &'static str, about: &'static str, commands: CommandSet) -> Command {
    let mut command = Command::new(name).about(about).max_term_width(120).next_line_help(true);
    command = match name {
        "run" => command
            .arg(Arg::new("JOB").required(true).help("Path of a job file or of a workload (.yaml), or the name of a built-in job"))
            .arg(option("set", "PHASE.KEY=VALUE", "Set one key of one phase.")),
        "jobs" => command.arg(Arg::new("JOB").help("Print this job or workload")),
        "merge" => command.arg(Arg::new("JSON").required(true).num_args(1..).help("The JSON file of each machine")),
        "report" => command.arg(Arg::new("JSON").required(true).num_args(1..).help("JSON files written by --out")),
        "drain" => command.arg(option("backlog", "BYTES", "Size of the backlog that is written first. [default: 1GB]")),
        "share" => command
            .arg(option("workers", "N", "Members of the group. [default: 16]"))
            .arg(option("work", "TIME", "Time that a member needs for one record. [default: 0ms]"))
            .arg(option("release", "SHARE", "First deliveries that are released instead of accepted. [default: 0%]"))
            .arg(option("poll-records", "N", "Records that a member asks for at a time. [default: 500]"))
            .arg(option("group-config", "KEY=VALUE", "A setting of the group. With share.order=key, the order is verified.")),
        "find-max" => command
            .arg(option("goal", "GATE", "Condition to meet, as for --gate; may be repeated. [default: p99<10ms]"))
            .arg(option("upper", "N", "Highest rate to try, in records/s. [default: twice that of a closed loop]"))
            .arg(option("precision", "SHARE", "Stop when the bounds are this close. [default: 5%]")),
        "compare" => command
            .arg(Arg::new("SIDE").required(true).num_args(2).help(
                "HOST:PORT of each cluster, or JSON files of earlier runs for each side (separate the runs of one \
                 side with commas)",
            ))
            .arg(option("job", "JOB", "A job file, a workload or a job's name. [default: `produce` with the flags]"))
            .arg(option("rounds", "N", "Number of runs of each side, in turn. [default: 5]"))
            .arg(option("pid-a", "PID", "Process of the first side's broker on this machine."))
            .arg(option("pid-b", "PID", "Process of the second side's broker on this machine.")),
        _ => command,
    };
    if ["run", "jobs", "compare"].contains(&name) {
        command = command.arg(option(
            "driver",
            "FILE",
            "For a workload: a file of OpenMessaging Benchmark's Kafka driver.",
        ));
    }
    let preset = preset(name);
    let applies = |key: &&JobKey| match name {
        "share" => SHARE_KEYS.contains(&key.name),
        "merge" => MERGE_KEYS.contains(&key.name),
        "find-max" | "compare" if ["machine", "start-at"].contains(&key.name) => false,
        _ => key.commands.intersects(commands) && !["churn", "transact"].contains(&key.name),
    };
    for key in KEYS.iter().filter(applies) {
        command = command.arg(flag(key, &preset));
    }
    command
}

fn option(name: &'static str, form: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(form).help(help).action(ArgAction::Append)
}

fn flag(key: &'static JobKey, preset: &JobSettings) -> Arg {
    let default = preset.value(key.name);
    let mut help = key.help.to_owned();
    if let Some(forms) = key.kind.syntax() {
        help = format!("{help} One of: {forms}.");
    }
    if !default.is_empty() {
        help = format!("{help} [default: {default}]");
    }
    let arg = Arg::new(key.name)
        // The commands of `ringlog` call the replication factor `--replicas`.
        .long(if key.name == "replication" { "replicas" } else { key.name })
        .help(help)
        .value_name(key.kind.placeholder())
        .help_heading(key.section.heading())
        .allow_negative_numbers(true)
        .action(ArgAction::Append);
    match key.kind {
        ValueType::Bool => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => arg.num_args(1),
    }
}

fn invocation(command: &str, matches: &ArgMatches, line: Vec<String>) -> Invocation {
    let mut settings = JobSettings::default();
    let mut found = Invocation {
        command: command.to_owned(),
        positional: Vec::new(),
        settings: JobSettings::default(),
        overrides: Vec::new(),
        command_flags: Vec::new(),
        command_line: line,
    };
    for id in matches.ids() {
        let name = id.as_str();
        let Ok(Some(values)) = matches.try_get_many::<String>(name) else { continue };
        let values: Vec<String> = values.cloned().collect();
        match KEYS.iter().find(|key| key.name == name) {
            Some(key) => {
                let value =
                    if key.kind == ValueType::List { Some(values.join(",")) } else { values.last().cloned() };
                settings.set(name, &value.unwrap_or_default(), &format!("--{name}"));
            }
            None if name == "set" => found.overrides = values,
            None if name == "backlog" => {
                found.overrides = values.iter().map(|value| format!("fill.bytes={value}")).collect();
            }
            None if name.chars().all(char::is_uppercase) => found.positional = values,
            None => found.command_flags.extend(values.into_iter().map(|value| (name.to_owned(), value))),
        }
    }
    found.settings = settings;
    found
}

#[cfg(test)]
#[path = "../../../../tests/reference/command_line.rs"]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_is_current() {
        expect_test::expect_file!["../../../../docs/reference/load.md"]
            .assert_eq(&reference::page(program(), "ringlog-load"));
    }

    fn parsed(line: &str) -> Invocation {
        let words: Vec<String> = line.split('|').map(str::to_owned).collect();
        let matches = program().try_get_matches_from(&words).expect("a valid line");
        let (command, matches) = matches.subcommand().unwrap();
        invocation(command, matches, words)
    }

    #[test]
    fn the_program_is_well_formed() {
        program().debug_assert();
    }

    #[test]
    fn flags_become_settings() {
        let line =
            "ringlog-load|produce|--rate|poisson 10k|--gate|p99<5ms|--gate|loss=0|--verify|--replicas|-1";
        let found = parsed(line);
        assert_eq!(found.settings.value("rate"), "poisson 10k");
        assert_eq!(found.settings.value("gate"), "p99<5ms,loss=0");
        assert_eq!(found.settings.value("verify"), "true");
        assert_eq!(parsed("ringlog-load|produce|--replicas|3").settings.value("replication"), "3");
        assert!(found.settings.problems().is_empty(), "{:?}", found.settings.problems());
    }

    #[test]
    fn subcommands_have_their_own() {
        let found = parsed("ringlog-load|drain|--backlog|2GB");
        assert_eq!(found.overrides, ["fill.bytes=2GB"]);
        let found = parsed("ringlog-load|compare|a:1|b:2|--rounds|3");
        assert_eq!((found.positional.len(), found.command_flag_values("rounds").next()), (2, Some("3")));
        let found = parsed("ringlog-load|run|durable|--set|a.rate=5");
        assert_eq!((found.positional[0].as_str(), found.overrides.len()), ("durable", 1));
        assert!(program().try_get_matches_from(["ringlog-load", "consume", "--rate", "5"]).is_err());
    }
}

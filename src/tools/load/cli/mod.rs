//! The command line of the load generator: runs the subcommands and returns the exit code.
//!
//! | file | duty |
//! |---|---|
//! | `args` | subcommands and flags, from the table of keys |
//! | `runner` | runs a job: phases, verification, gates, files |
//! | `target` | the cluster and the client's properties |
//! | `merge` | joins the results of several machines |
//! | `find_max` | finds the highest rate that meets a goal |
//! | `share` | lets a share group work off a backlog |
//! | `compare` | compares two clusters with one job, or the results of earlier runs |

mod args;
mod compare;
mod find_max;
mod merge;
mod runner;
mod share;
mod target;

use crate::omb;
use crate::report::{Exit, RunOutcome};
use args::Invocation;
use ringlog_generator::engine::EngineError;
use ringlog_generator::job::{BUILTIN, Job, JobSettings, builtin};
use std::fmt::Write as _;
use std::io::Write as _;

/// An error that ends the program, with its exit code.
#[derive(Debug)]
struct Failure {
    exit: Exit,
    text: String,
}

impl Failure {
    fn usage(problems: &[String]) -> Self {
        Failure { exit: Exit::Usage, text: problems.join("\n") }
    }

    fn of_engine(error: EngineError) -> Self {
        let exit = if matches!(error, EngineError::Interrupted) { Exit::Interrupted } else { Exit::Failed };
        Failure { exit, text: error.to_string() }
    }

    fn run(error: &impl ToString) -> Self {
        Failure { exit: Exit::Failed, text: error.to_string() }
    }
}

/// Runs the program with the arguments of the process and returns the exit code. `--version` prints `version`.
#[must_use]
pub fn run(version: &str) -> u8 {
    let invocation = args::parse(version, std::env::args_os());
    match dispatch(&invocation) {
        Ok(exit) => exit as u8,
        Err(failure) => {
            for line in failure.text.lines() {
                let _ = writeln!(std::io::stderr(), "ringlog-load: {line}");
            }
            if failure.exit == Exit::Usage {
                let _ = writeln!(
                    std::io::stderr(),
                    "ringlog-load: try `ringlog-load {} --help`",
                    invocation.command
                );
            }
            failure.exit as u8
        }
    }
}

fn dispatch(invocation: &Invocation) -> Result<Exit, Failure> {
    match invocation.command.as_str() {
        "jobs" => jobs(invocation),
        "compare" => compare::compare(invocation),
        "report" => report(invocation),
        "share" => share::share(invocation),
        "find-max" => find_max::find_max(invocation),
        "merge" => merge::merge(invocation),
        _ => runner::run(&job_of(invocation)?, &invocation.command_line),
    }
}

/// The job that an invocation asks for.
fn job_of(invocation: &Invocation) -> Result<Job, Failure> {
    let flags = &invocation.settings;
    let parsed = match invocation.command.as_str() {
        "run" => {
            let name = invocation.positional.first().map_or("", String::as_str);
            return target::resolve(job_file(invocation, name, flags)?);
        }
        "drain" => {
            let job = builtin("backlog").expect("a built-in job");
            Job::parse("drain", job.text, flags, &invocation.overrides)
        }
        name => Job::single(name, &args::preset(name).with(flags)),
    };
    target::resolve(parsed.map_err(|problems| Failure::usage(&problems))?)
}

/// Translates a workload of OpenMessaging Benchmark. Also returns it as the text of a job file.
fn workload(invocation: &Invocation, path: &str, flags: &JobSettings) -> Result<(Job, String), Failure> {
    let driver = invocation.command_flag_values("driver").last();
    let mut it = omb::translate(path, driver).map_err(|why| Failure::usage(&[why]))?;
    if flags.is_set("context") {
        it.settings.remove("bootstrap");
    }
    let table =
        toml::Table::from_iter(it.settings.into_iter().map(|(key, value)| (key.to_owned(), value.into())));
    let text = table.to_string();
    let mut job = Job::parse(path, &text, flags, &invocation.overrides)
        .map_err(|problems| Failure::usage(&problems))?;
    (job.phases[0].name, job.phases[0].load.security) = (it.name.clone(), it.security);
    Ok((Job { name: it.name, driver: Some(it.driver), notes: it.notes, ..job }, text))
}

fn job_file(invocation: &Invocation, name: &str, flags: &JobSettings) -> Result<Job, Failure> {
    if omb::is_workload(name) {
        return Ok(workload(invocation, name, flags)?.0);
    }
    if invocation.command_flag_values("driver").next().is_some() {
        return Err(Failure::usage(&[format!("--driver needs a workload (.yaml), which {name} isn't")]));
    }
    let text = match builtin(name) {
        Some(job) => job.text.to_owned(),
        None => ringlog_rt::read_text(name).map_err(|error| {
            let known: Vec<&str> = BUILTIN.iter().map(|job| job.name).collect();
            let hint = format!(
                "give the path of a file, or the name of one of the built-in jobs: {}",
                known.join(", ")
            );
            Failure::usage(&[format!("job {name:?}: {error}; {hint}")])
        })?,
    };
    Job::parse(name, &text, flags, &invocation.overrides).map_err(|problems| Failure::usage(&problems))
}

fn jobs(invocation: &Invocation) -> Result<Exit, Failure> {
    let mut text = String::new();
    match invocation.positional.first() {
        None => {
            for job in BUILTIN {
                let parsed = Job::parse(job.name, job.text, &JobSettings::default(), &[]);
                let about = parsed.map(|job| job.about).unwrap_or_default();
                let _ = writeln!(text, "{:<16} {about}", job.name);
            }
            text.push_str("\n`ringlog-load run NAME` runs one, `ringlog-load jobs NAME` prints it.\n");
        }
        Some(path) if omb::is_workload(path) => {
            let (job, settings) = workload(invocation, path, &invocation.settings)?;
            job.notes.iter().for_each(|note| _ = writeln!(text, "# {note}"));
            text.push_str(&settings);
        }
        Some(name) => match builtin(name) {
            Some(job) => text.push_str(job.text),
            None => {
                return Err(Failure::usage(&[format!(
                    "there is no job {name:?}; `ringlog-load jobs` lists them"
                )]));
            }
        },
    }
    print(&text);
    Ok(Exit::Good)
}

/// Generates the HTML pages of earlier runs again from their JSON files.
fn report(invocation: &Invocation) -> Result<Exit, Failure> {
    for path in &invocation.positional {
        let outcome = RunOutcome::read(path).map_err(|error| Failure::run(&error))?;
        let page = format!("{}.html", path.trim_end_matches(".json"));
        crate::sink::write(&page, crate::report::page(&outcome).as_bytes())
            .map_err(|error| Failure::run(&error))?;
        print(&format!("{}\n{page}\n", crate::report::summary(&outcome)));
    }
    Ok(Exit::Good)
}

/// Prints to the standard output. A closed pipe isn't an error.
fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

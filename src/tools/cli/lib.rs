//! The command line of `ringlog`. It reads the configuration, and connects a node to its pages for operators.
//!
//! | file | duty |
//! |---|---|
//! | `args`, `manual` | the commands and flags; manual pages and completion |
//! | `sources`, `memory` | where the configuration comes from |
//! | `temporary` | the data directory of a broker that keeps nothing |
//! | `features` | the optional parts that this build lacks |
//! | `logging` | the log of the process |
//! | `pages` | the commands that print a broker's pages, and whether they ask the broker of this machine |
//! | `cluster`, `user`, `check`, `tuning`, `pre_stop` | the commands that work on this machine; `ringlog-commands` has the others |
//! | `store` | the commands that work on the object store, without a broker |

mod args;
mod check;
mod cluster;
mod features;
mod logging;
mod manual;
mod memory;
mod pages;
mod pre_stop;
mod sources;
mod store;
mod temporary;
mod tuning;
mod user;

pub use args::Cli;
pub use features::MISSING_FEATURES;
pub use ringlog_commands::check_client_settings;
pub use ringlog_schemas::{DECODER_ARGUMENT, run_decoder};

use args::{Command, ConfigCommand, ConfigFlags, DiskCommand, GroupCommand};
use logging::ProcessLog;
use ringlog_base::escape::printable_lines;
use ringlog_commands::Task;
use ringlog_conf::BrokerConf;
use ringlog_conf::HttpListener;
use ringlog_node::{Node, RecentLog};
use ringlog_rt::print_line;
use ringlog_schemas::{ConfinedChecker, SharedParser};
use std::rc::Rc;
use std::sync::Arc;

/// Runs the command line and returns the process's exit code.
#[must_use]
pub fn run(cli: &Cli) -> u8 {
    let outcome = match &cli.command {
        Command::Start(flags) => start(flags),
        Command::Cluster { command: None, flags } => cluster::cluster(flags),
        Command::Cluster { command: Some(command), .. } => {
            ringlog_commands::run(Task::Cluster(command.clone()))
        }
        Command::Topic { command } => ringlog_commands::run(Task::Topic(command.clone())),
        Command::Produce(flags) => ringlog_commands::run(Task::Produce(flags.clone())),
        Command::Consume(flags) => ringlog_commands::run(Task::Consume(flags.clone())),
        Command::Disk { command: DiskCommand::Any(command) } => {
            ringlog_commands::run(Task::Disk(command.clone()))
        }
        Command::Disk { command: DiskCommand::Format { dir } } => format_dir(dir),
        Command::Txn { command } => ringlog_commands::run(Task::Txn(command.clone())),
        Command::Check { json, flags } => match check::run(*json, flags) {
            Ok(status) => return status,
            Err(problems) => Err(problems),
        },
        Command::Store { command } => store::run(command),
        Command::Restore(flags) => store::restore(flags),
        Command::Iotune(flags) => tuning::iotune(flags),
        Command::Tune(flags) => tuning::tune(flags),
        Command::PreStop(flags) => pre_stop::run(flags),
        Command::Doctor(flags) => match ringlog_commands::diagnose(flags) {
            Ok(status) => return status,
            Err(problems) => Err(problems),
        },
        Command::Top(flags) => pages::top(flags),
        Command::Slow(flags) => pages::print_broker_page(&flags.pages, "/slow"),
        Command::Metrics(flags) => pages::print_broker_page(&flags.pages, "/metrics"),
        Command::Log { command } => {
            sources::log_dirs(command.local()).and_then(|dirs| ringlog_commands::log::run(command, &dirs))
        }
        Command::Context { command } => ringlog_commands::context::run(command),
        Command::Group { command: GroupCommand::Any(command) } => {
            ringlog_commands::run(Task::Group(command.clone()))
        }
        Command::Group { command: GroupCommand::Lag { group, flags } } => pages::group_lag(group, flags),
        Command::Group { command: GroupCommand::Why { group, flags } } => {
            pages::group_why(group, &flags.pages)
        }
        Command::User { command } => user::run(command),
        Command::Acl { command } => ringlog_commands::run(Task::Acl(command.clone())),
        Command::Plan(flags) => ringlog_commands::run(Task::Plan(flags.clone())),
        Command::Apply(flags) => ringlog_commands::run(Task::Apply(flags.clone())),
        Command::Export(flags) => ringlog_commands::run(Task::Export(flags.clone())),
        Command::Audit(flags) => ringlog_commands::run(Task::Audit(flags.clone())),
        Command::Quota { command } => ringlog_commands::run(Task::Quota(command.clone())),
        Command::Schema { command } => ringlog_commands::run(Task::Schema(command.clone())),
        Command::Mirror { command } => ringlog_commands::run(Task::Mirror(command.clone())),
        Command::Config { command } => config(command),
        Command::Completion { shell } => {
            manual::completion(*shell);
            Ok(())
        }
        Command::Man { command, dir } => manual::manual(command, dir.as_deref()),
    };
    match outcome {
        Ok(()) => 0,
        Err(problems) => {
            for problem in problems {
                eprintln!("ringlog: {}", printable_lines(&problem));
            }
            1
        }
    }
}

/// Starts a node and runs it until it is asked to stop.
fn start(flags: &ConfigFlags) -> Result<(), Vec<String>> {
    let mut layers = sources::layers(flags);
    if sources::has_replaced_log_dirs(&layers) {
        // The other directories would count as removed, and all their replicas would be copied again.
        return Err(vec![
            "--data-dir would replace all directories of log.dirs; leave it out, or change log.dirs"
                .to_owned(),
        ]);
    }
    let recent = RecentLog::default();
    let log = ProcessLog::begin(&layers, recent.clone());
    let _temporary = temporary::TemporaryDir::begin(&mut layers).map_err(|problem| vec![problem])?;
    tuning::adapt_to_disk(&mut layers);
    layers.hints().iter().for_each(|hint| tracing::warn!("{hint}"));
    let mut conf = memory::broker_conf(layers)?;
    memory::warn_of_shards(&conf);
    conf.net.own_network = sources::own_network();
    conf.unused_settings().iter().for_each(|unused| tracing::warn!("{unused}"));
    features::check(&conf)?;
    features::log_missing(&conf);
    sources::prepare_container(&conf).map_err(|problem| vec![problem])?;
    run_node(conf, log, recent).map_err(|problem| vec![problem])
}

fn run_node(conf: BrokerConf, log: ProcessLog, recent: RecentLog) -> Result<(), String> {
    let parser = SharedParser::start().map_err(|error| format!("no thread can be started: {error}"))?;
    let checker = Arc::new(ConfinedChecker::new(parser.clone()));
    let node = Node::open(conf, Box::new(move || Rc::new(log.clone())), recent, checker)?;
    match serve_http(&node, parser) {
        Ok(registry_port) => node.run(registry_port),
        Err(why) => node.abandon(why),
    }
}

/// Returns the port of the schema registry, if there is one.
fn serve_http(node: &Node, parser: SharedParser) -> Result<Option<u16>, String> {
    let (id, conf, metrics) = (node.cluster_id(), node.conf(), node.metrics());
    ringlog_pages::serve(
        node.handle(),
        id,
        conf,
        metrics,
        node.http_tls(HttpListener::Admin)?,
        parser.clone(),
    )?;
    let tls = node.http_tls(HttpListener::Registry)?;
    ringlog_pages::serve_registry(node.handle(), id, conf, metrics, tls, parser)
}

fn format_dir(dir: &std::path::Path) -> Result<(), Vec<String>> {
    ringlog_node::format_dir(dir).map_err(|problem| vec![problem])?;
    print_line(&format!(
        "{} is marked as a new disk; the broker uses it from its next start on",
        dir.display()
    ));
    Ok(())
}

fn config(command: &ConfigCommand) -> Result<(), Vec<String>> {
    match command {
        ConfigCommand::Explain { key, flags } => explain(key.as_deref(), flags),
        ConfigCommand::Import { file } => import(file),
        ConfigCommand::Describe(flags) => ringlog_commands::run(Task::DescribeConfig(flags.clone())),
        ConfigCommand::Alter(flags) => ringlog_commands::run(Task::AlterConfig(flags.clone())),
    }
}

fn explain(key: Option<&str>, flags: &ConfigFlags) -> Result<(), Vec<String>> {
    let mut layers = sources::layers(flags);
    if let Err(problem) = tuning::derive_settings(&mut layers) {
        eprintln!("ringlog: ignoring the measurement of the disk: {problem}");
    }
    let text = ringlog_conf::explain(&layers, key).map_err(|problem| vec![problem])?;
    print_line(&text);
    if layers.problems().is_empty() { Ok(()) } else { Err(layers.problems().to_vec()) }
}

/// Converts a configuration file of Apache Kafka. The report goes to standard error, so that the result can be
/// redirected to a file.
#[expect(clippy::disallowed_methods, reason = "this command runs no shard")]
fn import(file: &std::path::Path) -> Result<(), Vec<String>> {
    let text = std::fs::read(file).map_err(|error| error.to_string());
    let imported = text.and_then(|text| ringlog_conf::import_properties(&text, &sources::host_name()));
    let imported = imported.map_err(|error| vec![format!("{}: {error}", file.display())])?;
    print_line(&imported.config);
    eprintln!("{}", imported.report.trim_end());
    Ok(())
}

//! Commands for any cluster that speaks the Kafka protocol: topics, records, groups, settings and transactions.
//!
//! `ringlog-admin` builds the requests of administration, and reads their responses.
//!
//! | file | duty |
//! |---|---|
//! | `topic`, `produce`, `consume`, `group`, `config`, `cluster`, `txn` | one command each: flags, steps, result |
//! | `user`, `acl`, `quota` | users, what they may do, and how much they may use |
//! | `schema` | the subjects of a schema registry |
//! | `audit` | who has changed what |
//! | `deletion`, `elect`, `voters` | deleting topics and records; electing leaders; the voters of the quorum |
//! | `confirm`, `contents`, `retention` | what a command will destroy, and the question before it |
//! | `declared` | `plan`, `apply` and `export`: topics, users and rights in a file |
//! | `health` | whether partitions work and the metadata is current; how many failures a cluster bears |
//! | `doctor` | what is wrong with a cluster, and what to change |
//! | `top` | who uses a cluster, live |
//! | `activity` | what Ringlog brokers say about their clients, which `top` reads |
//! | `placement` | where replicas are: draining brokers, balancing, and more or fewer replicas |
//! | `disk` | where replicas are within a broker: its log directories |
//! | `maintenance` | lets other brokers lead while somebody works on one |
//! | `stopping` | whether a node may stop now |
//! | `version` | shows and raises `metadata.version` |
//! | `mirror` | copies the topics and groups of another cluster, and takes them over |
//! | `log` | shows and verifies the files of a stopped broker |
//! | `target`, `context` | which cluster a command is for |
//! | `pages` | finds the pages for operators of that cluster |
//! | `session` | the client of a command's cluster |
//! | `offsets`, `lag`, `settings` | what several commands look up or change |
//! | `position` | positions in a partition, as users write them |
//! | `report` | results as tables or JSON |
//! | `advice` | what to do about an error |

pub mod acl;
pub mod activity;
mod advice;
pub mod audit;
pub mod cluster;
pub mod config;
mod confirm;
pub mod consume;
mod contents;
pub mod context;
pub mod declared;
mod deletion;
pub mod disk;
mod doctor;
mod elect;
pub mod group;
mod health;
mod lag;
pub mod log;
mod maintenance;
pub mod mirror;
mod offsets;
pub mod pages;
mod placement;
mod position;
pub mod produce;
pub mod quota;
mod report;
mod retention;
pub mod schema;
mod session;
mod settings;
mod stopping;
mod storage;
mod target;
pub mod top;
pub mod topic;
pub mod txn;
mod user;
mod version;
mod voters;

pub use activity::AdminFlags;
pub use confirm::ConfirmFlags;
pub use doctor::Doctor;
pub use target::{BrokerFlags, Target, VARIABLES, check_client_settings};

use report::Report;
use ringlog_admin::units;
use ringlog_base::escape::printable;
use ringlog_client::ClientError;
use ringlog_rt::RtConf;
use ringlog_wire::generated::AlterUserScramCredentialsRequest;
use session::Session;
use std::io::Write as _;

/// What to do with a cluster.
#[derive(Clone, Debug)]
pub enum Task {
    Topic(topic::TopicCommand),
    Produce(produce::Produce),
    Consume(consume::Consume),
    Group(group::GroupCommand),
    /// Show how far a group is behind.
    Lag {
        group: String,
        brokers: BrokerFlags,
    },
    DescribeConfig(config::DescribeConfig),
    AlterConfig(config::AlterConfig),
    Cluster(cluster::ClusterCommand),
    Disk(disk::DiskCommand),
    Txn(txn::TxnCommand),
    Acl(Box<acl::AclCommand>),
    Quota(quota::QuotaCommand),
    Schema(Box<schema::SchemaCommand>),
    Audit(audit::ListAudit),
    Mirror(Box<mirror::MirrorCommand>),
    Plan(declared::PlanFlags),
    Apply(declared::ApplyFlags),
    Export(schema::RegistryFlags),
    ListUsers(BrokerFlags),
    /// Set or remove the credentials of a user.
    AlterUser {
        name: String,
        requests: Vec<AlterUserScramCredentialsRequest>,
        /// Present if the requests remove the user.
        removal: Option<ConfirmFlags>,
        brokers: BrokerFlags,
    },
}

impl Task {
    /// Whether it lists metadata, and doesn't itself find out if that is stale.
    fn is_plain_list(&self) -> bool {
        match self {
            Task::Acl(command) => matches!(**command, acl::AclCommand::List { .. }),
            Task::Quota(command) => matches!(command, quota::QuotaCommand::List { .. }),
            other => matches!(other, Task::ListUsers(_) | Task::DescribeConfig(_)),
        }
    }

    fn brokers(&self) -> &BrokerFlags {
        match self {
            Task::Topic(command) => command.brokers(),
            Task::Produce(flags) => &flags.registry.brokers,
            Task::Consume(flags) => &flags.registry.brokers,
            Task::Group(command) => command.brokers(),
            Task::Lag { brokers, .. } | Task::AlterUser { brokers, .. } => brokers,
            Task::DescribeConfig(flags) => &flags.brokers,
            Task::AlterConfig(flags) => &flags.brokers,
            Task::Cluster(command) => command.brokers(),
            Task::Disk(command) => command.brokers(),
            Task::Txn(command) => command.brokers(),
            Task::Acl(command) => command.brokers(),
            Task::Quota(command) => command.brokers(),
            Task::Schema(command) => &command.registry().brokers,
            Task::Audit(flags) => &flags.brokers,
            Task::Mirror(command) => command.brokers(),
            Task::Plan(flags) => &flags.source.registry.brokers,
            Task::Apply(flags) => &flags.source.registry.brokers,
            Task::Export(flags) => &flags.brokers,
            Task::ListUsers(brokers) => brokers,
        }
    }
}

/// Performs a task and prints its result.
///
/// # Errors
/// What went wrong, for the user.
pub fn run(task: Task) -> Result<(), Vec<String>> {
    let flags = task.brokers().clone();
    let signals = matches!(&task, Task::Consume(consume) if consume.is_member());
    let report = in_session(&flags, signals, async move |session| {
        let is_stale = task.is_plain_list() && session.staleness().await?.is_some();
        let mut report = perform(session, &task).await?;
        report.problems.extend(is_stale.then(|| health::STALE.to_owned()));
        Ok(report)
    })?;
    // The process ends now, and freeing a long table would take as long as printing it.
    finish(&std::mem::ManuallyDrop::new(report), flags.json)
}

/// Prints a report, and returns its problems.
fn finish(report: &Report, as_json: bool) -> Result<(), Vec<String>> {
    if *report != Report::default() {
        print(&if as_json { report.json() } else { report.text() });
    }
    // Several requests may have failed for the same reason.
    let mut seen = ringlog_base::SortedSet::new();
    let problems = report.problems.iter().filter(|problem| seen.insert(*problem));
    let problems: Vec<String> = problems.map(|problem| printable(problem).into_owned()).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Prints the problems of a cluster, and returns the exit status: 0 without problems, 3 with warnings, 1 with errors.
///
/// # Errors
/// The cluster can't be examined. The messages tell the user why.
pub fn diagnose(flags: &Doctor) -> Result<u8, Vec<String>> {
    let wanted = flags.clone();
    let found = in_session(&flags.brokers, false, async move |session| doctor::run(session, &wanted).await)?;
    print(&found.text);
    if let Some((path, bundle)) = &found.bundle {
        doctor::write_bundle(path, bundle).map_err(|problem| vec![problem])?;
        eprintln!(
            "The bundle is in {}. It has no records, passwords or keys, but the names of hosts, topics, groups, users \
             and clients.",
            path.display()
        );
    }
    Ok(found.status)
}

fn print(text: &str) {
    // It isn't an error if the reader has closed the pipe.
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Opens a session with a cluster, runs a task in it, and closes the connections.
fn in_session<T: Send + 'static>(
    flags: &BrokerFlags,
    signals: bool,
    work: impl AsyncFn(&mut Session) -> Result<T, ClientError> + Clone + Send + 'static,
) -> Result<T, Vec<String>> {
    let target = flags.target().map_err(|problem| vec![problem])?;
    let conf = RtConf { signals, precise_timers: false, ..RtConf::without_files(1) };
    let results = ringlog_rt::run::<(), _, _, _>(&conf, move |_, world, _| {
        let mut session = Session::new(world, &target);
        let work = work.clone();
        async move {
            let result = work(&mut session).await;
            session.disconnect();
            result.map_err(|error| printable(&advice::explain(&error)).into_owned())
        }
    });
    let result = results.map_err(|error| vec![error.to_string()])?.pop();
    result.expect("one shard returns one result").map_err(|problem| vec![problem])
}

async fn perform(session: &mut Session, task: &Task) -> Result<Report, ClientError> {
    match task {
        Task::Topic(command) => topic::run(session, command).await,
        Task::Produce(flags) => produce::run(session, flags).await,
        Task::Consume(flags) => consume::run(session, flags).await.map(|()| Report::default()),
        Task::Group(command) => group::run(session, command).await,
        Task::Lag { group, .. } => group::lag(session, group).await,
        Task::DescribeConfig(flags) => config::describe(session, flags).await,
        Task::AlterConfig(flags) => config::alter(session, flags).await,
        Task::Cluster(command) => cluster::run(session, command).await,
        Task::AlterUser { name, requests, removal: None, .. } => user::alter(session, name, requests).await,
        Task::AlterUser { name, requests, removal: Some(confirm), .. } => {
            user::remove(session, name, requests, confirm).await
        }
        Task::Plan(flags) => declared::plan(session, flags).await,
        Task::Apply(flags) => declared::apply(session, flags).await,
        Task::Export(flags) => declared::export(session, flags).await,
        Task::Schema(command) => Ok(schema::run(session, command).await),
        Task::ListUsers(_) => user::list(session).await,
        Task::Acl(command) => acl::run(session, command).await,
        Task::Quota(command) => quota::run(session, command).await,
        Task::Audit(flags) => audit::run(session, flags).await,
        Task::Mirror(command) => mirror::run(session, command).await,
        Task::Disk(command) => disk::run(session, command).await,
        Task::Txn(command) => txn::run(session, command).await,
    }
}

//! `ringlog mirror`: copies the topics and groups of another cluster with their offsets, and takes them over
//! (`docs/guide/mirrors.md`). The brokers do the work. Only `verify` connects to the source itself.
//!
//! | file | duty |
//! |---|---|
//! | `define` | `plan`, `create` and `alter` |
//! | `status` | lag and findings |
//! | `take_over` | `promote` and `failover` |
//! | `verify`, `completeness`, `comparison` | compare both clusters |
//! | `reverse` | makes the old primary the standby |

mod comparison;
mod completeness;
mod define;
mod reverse;
mod status;
mod take_over;
mod verify;

use crate::confirm::{ConfirmFlags, counted};
use crate::report::{Report, Table};
use crate::session::{BrokerFlags, Session};
use clap::{Args, Subcommand};
use ringlog_admin::contents::Cut;
use ringlog_admin::mirrors::{self, Action};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_mirror::coverage::State;
use ringlog_wire::Str;
use ringlog_wire::generated::describe_mirrors_response::{DescribedMirror, DescribedTopic};
use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use std::time::Duration;

/// The most subjects in a hint.
const HINTS_MAX: usize = 20;

/// How long `status` and `verify` wait for the source's first answers to a mirror that has just begun.
const START_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Subcommand)]
pub enum MirrorCommand {
    /// Say what a mirror would copy, what it can't carry over, and which permissions it lacks. Nothing is changed.
    Plan(define::Definition),
    /// Begin to copy topics and the offsets of groups. The copies can be read, and refuse producers.
    Create(define::Definition),
    /// Change what a mirror copies, its throttle, or its source's addresses and credentials.
    Alter(define::Change),
    /// List the mirrors, or show the lag and the problems of one. The exit status is 1 if it has an error.
    Status(status::Status),
    /// Read both clusters, and compare their topics, records and groups.
    Verify(verify::Verify),
    /// Stop fetching, until `resume`.
    Pause(Topics),
    /// Fetch again, also for partitions that have stopped.
    Resume(Topics),
    /// Complete the copy, take the last offsets of groups, and allow writes. Nothing is changed if the copy can't be
    /// exact.
    ///
    /// Stop the source's producers and consumers first. Producers that come here meanwhile are told to retry.
    ///
    /// For all its topics together, the command demands that the source has got no record for --quiet, that all in-sync
    /// replicas here have all its acknowledged records, that no transaction is open, and that the settings and the
    /// offsets of all groups can be copied. Without --topic, each selected topic must have a copy. After --timeout it
    /// names the obstacles. Ctrl-C doesn't stop the promotion.
    Promote(take_over::Promote),
    /// Allow writes without the source, which is gone. Open transactions are aborted, and records may be missing.
    Failover(take_over::Failover),
    /// Make this cluster the standby of the cluster that has taken its topics over, and copy only what differs.
    ///
    /// The records that only this cluster has are cut. The command names them first. It creates the mirror, or uses the
    /// existing mirror of that name.
    ///
    /// It changes all selected topics or none, can be repeated, and refuses the wrong direction. If a producer adds
    /// records after you have agreed, it cuts nothing, and asks again or fails. Brokers that are down cut their logs
    /// when they return.
    Reverse(reverse::Reverse),
    /// Delete a mirror and its credentials. Promoted topics stay.
    Delete(Delete),
}

// Clap would use a doc comment as the help of the commands that have these flags.
#[derive(Clone, Debug, Args)]
pub struct Topics {
    /// Name of the mirror.
    name: String,
    /// Only these topics, separated by commas. Without this flag, all topics of the mirror.
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    topic: Vec<String>,
    #[command(flatten)]
    brokers: BrokerFlags,
}

impl Topics {
    fn request(&self, action: Action) -> AlterMirrorRequest {
        let topics = self.topic.iter().map(|name| name.as_str().into()).collect();
        AlterMirrorRequest { topics, ..action.request(&self.name) }
    }
}

#[derive(Clone, Debug, Args)]
struct Acceptance {
    /// Go on without something that is left out, such as 'topic orders' or 'group billing'. Can be repeated. The mirror
    /// remembers the subjects; '' makes it forget them.
    #[arg(long, value_name = "SUBJECT")]
    accept: Vec<String>,
}

impl Acceptance {
    fn subjects(&self) -> Vec<Str> {
        self.accept.iter().map(|it| it.as_str().into()).collect()
    }
}

/// Says how to accept the first subjects that are left out.
fn with_hint<'a>(mut report: Report, left_out: impl IntoIterator<Item = &'a str>, how: &str) -> Report {
    let flags = Vec::from_iter(
        left_out.into_iter().take(HINTS_MAX).map(|it| format!("--accept '{}'", it.replace('\'', "'\\''"))),
    );
    if !flags.is_empty() {
        report.problems.push(format!("to go on without what is left out, {how} {}", flags.join(" ")));
    }
    report
}

/// The report of a request whose errors have this effect.
fn outcome(response: &AlterMirrorResponse, report: Report, effect: &str) -> Report {
    with_hint(Findings::from(response).add_to(report, effect), texts(&response.left_out), "add")
}

fn subjects(mirror: &DescribedMirror, state: State) -> impl Iterator<Item = &str> {
    mirror.coverage.iter().filter(move |it| it.state.as_str() == state.name()).map(|it| it.subject.as_str())
}

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// Name of the mirror.
    name: String,
    /// Also delete the copies that aren't promoted. Without this flag, they prevent the deletion.
    #[arg(long)]
    delete_topics: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    brokers: BrokerFlags,
}

impl MirrorCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            Self::Plan(flags) | Self::Create(flags) => &flags.brokers,
            Self::Alter(flags) => &flags.brokers,
            Self::Reverse(flags) => &flags.definition.brokers,
            Self::Status(flags) => &flags.brokers,
            Self::Delete(flags) => &flags.brokers,
            Self::Pause(topics)
            | Self::Resume(topics)
            | Self::Verify(verify::Verify { topics, .. })
            | Self::Promote(take_over::Promote { topics, .. })
            | Self::Failover(take_over::Failover { topics, .. }) => &topics.brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &MirrorCommand) -> Result<Report, ClientError> {
    match command {
        MirrorCommand::Plan(flags) => define::create(session, flags, true).await,
        MirrorCommand::Create(flags) => define::create(session, flags, false).await,
        MirrorCommand::Alter(flags) => define::alter(session, flags).await,
        MirrorCommand::Status(flags) => status::run(session, flags).await,
        MirrorCommand::Verify(flags) => verify::run(session, flags).await,
        MirrorCommand::Pause(flags) => change(session, flags.request(Action::Pause), "paused").await,
        MirrorCommand::Resume(flags) => change(session, flags.request(Action::Resume), "resumed").await,
        MirrorCommand::Promote(flags) => take_over::promote(session, flags).await,
        MirrorCommand::Failover(flags) => take_over::failover(session, flags).await,
        MirrorCommand::Reverse(flags) => reverse::run(session, flags).await,
        MirrorCommand::Delete(flags) => delete(session, flags).await,
    }
}

async fn change(
    session: &mut Session,
    request: AlterMirrorRequest,
    done: &'static str,
) -> Result<Report, ClientError> {
    let response = session.run(mirrors::alter(request)).await?;
    Ok(Report::default().fact(done, &texts(&response.topics)[..]))
}

async fn delete(session: &mut Session, flags: &Delete) -> Result<Report, ClientError> {
    let request = |validate_only| AlterMirrorRequest {
        validate_only,
        deletes_topics: flags.delete_topics,
        ..Action::Delete.request(&flags.name)
    };
    let copies = session.run(mirrors::alter(request(true))).await?.topics;
    let names = Vec::from_iter(copies.iter().map(ToString::to_string));
    let topics = session.metadata(Some(&names)).await?.topics;
    let contents = session.contents(&topics).await;
    let loss = |it: &[String]| format!("the copy of topic {}: {}", it[0], contents.text(it, Cut::End));
    let losses: Vec<String> = names.chunks(1).map(loss).collect();
    if let Some(preview) = flags.confirm.review(session, &format!("mirror {}", flags.name), &losses).await? {
        return Ok(preview);
    }
    let all = describe(session, &flags.name, false).await?.topics;
    let kept = Vec::from_iter(all.iter().filter(|it| is_taken_over(it)).map(|it| it.name.as_str()));
    let response = session.run(mirrors::alter(request(false))).await?;
    Ok(Report::default()
        .fact("deleted", flags.name.as_str())
        .list("deleted topics", &texts(&response.topics))
        .list("promoted topics that stay", &kept))
}

async fn describe(
    session: &mut Session,
    name: &str,
    partitions: bool,
) -> Result<DescribedMirror, ClientError> {
    let found = session.run(mirrors::describe(Some(name), partitions)).await?.pop();
    found.ok_or_else(|| ClientError::Missing { what: "mirror", why: format!("{name} was deleted meanwhile") })
}

/// Like `describe`, but waits a little for a mirror that is starting.
async fn describe_started(
    session: &mut Session,
    name: &str,
    partitions: bool,
) -> Result<DescribedMirror, ClientError> {
    let until = session.world.mono() + START_MAX;
    loop {
        let mirror = describe(session, name, partitions).await?;
        if subjects(&mirror, State::Starting).next().is_none() || !session.is_before(until) {
            return Ok(mirror);
        }
        session.pause().await;
    }
}

fn is_taken_over(topic: &DescribedTopic) -> bool {
    matches!(topic.phase.as_str(), "promoted" | "failed-over")
}

fn texts(names: &[Str]) -> Vec<&str> {
    names.iter().map(Str::as_str).collect()
}

/// What the brokers have found: whether it is an error, its subject and its text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Findings(Vec<(bool, String, String)>);

impl From<&AlterMirrorResponse> for Findings {
    fn from(response: &AlterMirrorResponse) -> Self {
        let all = response.findings.iter();
        Findings(all.map(|it| (it.is_error, it.subject.to_string(), it.text.to_string())).collect())
    }
}

impl From<&DescribedMirror> for Findings {
    fn from(mirror: &DescribedMirror) -> Self {
        let all = mirror.findings.iter();
        Findings(all.map(|it| (it.is_error, it.subject.to_string(), it.text.to_string())).collect())
    }
}

impl Findings {
    fn errors(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|it| it.0).map(|(_, subject, text)| format!("{subject}: {text}"))
    }

    /// Adds the findings to a report. With an error among them the command fails, and says what the `effect` is.
    fn add_to(&self, mut report: Report, effect: &str) -> Report {
        let mut table = Table::new("findings", &["level", "subject", "finding"]);
        for (is_error, subject, text) in &self.0 {
            table.row([
                if *is_error { "error" } else { "note" }.into(),
                subject.as_str().into(),
                text.as_str().into(),
            ]);
        }
        if let count @ 1.. = self.errors().count() {
            report.problems.push(format!("{effect} ({})", counted(count, "error")));
        }
        report.table(table)
    }
}

//! `ringlog plan`, `apply` and `export`. `ringlog_declared` parses the file and computes the plan; this module does the I/O.
//!
//! | file | duty |
//! |---|---|
//! | `survey` | what the cluster has |
//! | `execute` | validates or makes the changes |
//! | `subjects` | does both for a schema registry |
//! | `rehearsal` | a registry in which new schemas are tried out |

mod execute;
mod rehearsal;
mod subjects;
mod survey;

use super::confirm::{ConfirmFlags, counted};
use super::contents::topic_name;
use super::health::STALE;
use super::report::{Cell, Report, Table};
use super::retention;
use super::schema::RegistryFlags;
use super::session::Session;
use clap::Args;
use execute::{Mode, entries, execute};
use ringlog_admin::contents::Cut;
use ringlog_admin::settings::Resource;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_declared::{Change, Declaration, Lined, Mistake, Password, Plan};
use ringlog_io::Runtime as _;
use ringlog_schemas::RegistryClient;
use std::path::{Path, PathBuf};
use std::time::Duration;
use subjects::Subjects;

/// How long a broker may take to learn of the changes.
const SETTLING_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Args)]
pub struct SourceFlags {
    /// The TOML file. `ringlog export` prints one to begin with.
    file: PathBuf,
    /// Set all passwords again. Passwords can't be compared, so by default only missing ones are set.
    #[arg(long)]
    passwords: bool,
    #[command(flatten)]
    pub(crate) registry: RegistryFlags,
}

#[derive(Clone, Debug, Args)]
pub struct PlanFlags {
    #[command(flatten)]
    pub(crate) source: SourceFlags,
    /// Exit with status 1 if the cluster differs from the file.
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ApplyFlags {
    #[command(flatten)]
    pub(crate) source: SourceFlags,
    /// Delete what the file doesn't have, and allow settings that delete records.
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

/// Why a command ends early.
enum Failure {
    Mistakes(Vec<Mistake>),
    Cluster(ClientError),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Failure::Cluster(error)
    }
}

impl From<Vec<Mistake>> for Failure {
    fn from(mistakes: Vec<Mistake>) -> Self {
        Failure::Mistakes(mistakes)
    }
}

impl SourceFlags {
    /// Where the file's relative paths begin.
    fn folder(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    fn located(&self, mistakes: Vec<Mistake>) -> Vec<String> {
        let text = |Lined { line, value }| match line {
            0 => value,
            _ => format!("{}:{line}: {value}", self.file.display()),
        };
        mistakes.into_iter().map(text).collect()
    }

    fn report(&self, outcome: Result<Report, Failure>) -> Result<Report, ClientError> {
        match outcome {
            Ok(report) => Ok(report),
            Err(Failure::Cluster(error)) => Err(error),
            Err(Failure::Mistakes(mistakes)) => {
                let mut problems = self.located(mistakes);
                problems.push("nothing was changed".to_owned());
                Ok(Report { problems, ..Report::default() })
            }
        }
    }

    /// The passwords that the changes need.
    #[expect(clippy::disallowed_methods, reason = "this command runs no shard")]
    fn passwords(&self, file: &Declaration, plan: &Plan) -> Result<SortedMap<String, String>, Vec<Mistake>> {
        let (mut passwords, mut mistakes) = (SortedMap::new(), Vec::new());
        for Lined { line, value } in &plan.changes {
            let Change::SetPassword { user, .. } = value else { continue };
            let password = match &file.users[user].value.1 {
                Password::File(path) => ringlog_rt::read_password(&self.folder().join(path)),
                Password::Variable(name) => std::env::var(name)
                    .ok()
                    .filter(|it| !it.is_empty())
                    .ok_or_else(|| format!("the variable {name} has no value")),
            };
            match password {
                Ok(password) => _ = passwords.insert(user.clone(), password),
                Err(why) => {
                    mistakes.push(Lined { line: *line, value: format!("the password of {user}: {why}") })
                }
            }
        }
        if mistakes.is_empty() { Ok(passwords) } else { Err(mistakes) }
    }
}

/// A plan that the cluster has checked.
struct Proposal {
    file: Declaration,
    plan: Plan,
    /// The records that the changed settings will delete.
    expiries: Vec<retention::Loss>,
    subjects: Option<Subjects>,
}

async fn propose(session: &mut Session, flags: &SourceFlags) -> Result<Proposal, Failure> {
    let text = ringlog_rt::read_text(&flags.file);
    let text =
        text.map_err(|error| vec![Lined { line: 0, value: format!("{}: {error}", flags.file.display()) }])?;
    let file = ringlog_declared::parse(&text)?;
    if session.staleness().await?.is_some() {
        return Err(vec![Lined { line: 0, value: STALE.to_owned() }].into());
    }
    let cluster = survey::survey(session, &file).await?;
    let mut plan = ringlog_declared::plan(&file, &cluster, flags.passwords)?;
    let refusals = execute(session, &plan.changes, Mode::Check).await?;
    if !refusals.is_empty() {
        return Err(refusals.into());
    }
    let mut expiries = Vec::new();
    for change in &plan.changes {
        if let Change::AlterSettings(Resource::Topic(name), alterations) = &change.value {
            expiries.extend(retention::losses_of_topic(session, name, &entries(alterations)).await?);
        }
    }
    let subjects = Subjects::plan(&flags.registry, &file, &cluster.copies, flags.folder(), &mut plan)?;
    if subjects.is_some() {
        session.resume().await;
    }
    Ok(Proposal { file, plan, expiries, subjects })
}

/// Makes changes, and returns the refusals. Subjects come first, so that a new topic that demands a schema has one.
async fn change(
    session: &mut Session,
    subjects: Option<&mut Subjects>,
    changes: &[Lined<Change>],
    passwords: &SortedMap<String, String>,
) -> Result<Vec<Mistake>, ClientError> {
    if let Some(subjects) = subjects {
        if let Some(refusal) = subjects.execute(changes) {
            return Ok(vec![refusal]);
        }
        session.resume().await;
    }
    execute(session, changes, Mode::Change(passwords)).await
}

/// The table row of each deletion. A topic's row says how many records it has.
async fn deletion_words(
    session: &mut Session,
    deletions: &[Change],
) -> Result<Vec<[String; 3]>, ClientError> {
    let names = deletions
        .iter()
        .filter_map(|it| if let Change::DeleteTopic(name) = it { Some(name.clone()) } else { None });
    let topics = session.metadata(Some(&Vec::from_iter(names))).await?.topics;
    let mut amounts = SortedMap::new();
    if !topics.is_empty() {
        let contents = session.contents(&topics).await;
        amounts.extend(
            topics.iter().map(topic_name).map(|name| (name.clone(), contents.text(&[name], Cut::End))),
        );
    }
    let words = |change: &Change| {
        let [action, object, details] = change.words();
        let amount = if let Change::DeleteTopic(name) = change { amounts.get(name).cloned() } else { None };
        [action, object, amount.unwrap_or(details)]
    };
    Ok(deletions.iter().map(words).collect())
}

/// Lists the changes. `deletions` is the name and the columns of the second table.
fn tables(proposal: &Proposal, mut deletions: Table, words: Vec<[String; 3]>) -> Report {
    let mut changes = Table::new("changes", &["action", "object", "details"]);
    proposal.plan.changes.iter().for_each(|it| changes.row(it.value.words().map(Cell::Text)));
    words.into_iter().for_each(|it| deletions.row(it.map(Cell::Text)));
    let mut expiries = Table::new("losses", &["the new settings delete"]);
    proposal.expiries.iter().for_each(|it| expiries.row([it.text.as_str().into()]));
    let mut lines = Table::new("differences", &["subject", "difference"]);
    for change in &proposal.plan.changes {
        if let Change::RegisterSchema { subject, difference, .. } = &change.value {
            difference.iter().for_each(|line| lines.row([subject.as_str().into(), line.as_str().into()]));
        }
    }
    let report = Report::default().table(changes).table(deletions);
    [lines, expiries].into_iter().filter(|table| !table.rows.is_empty()).fold(report, Report::table)
}

fn withheld() -> Table {
    Table::new("deletions", &["only with delete flag", "object", "details"])
}

pub(crate) async fn plan(session: &mut Session, flags: &PlanFlags) -> Result<Report, ClientError> {
    let outcome = async {
        let proposal = propose(session, &flags.source).await?;
        let mut report =
            tables(&proposal, withheld(), deletion_words(session, &proposal.plan.deletions).await?);
        let differs = flags.check && proposal.plan != Plan::default();
        report.problems.extend(differs.then(|| "the cluster differs from the file".to_owned()));
        Ok(report)
    };
    flags.source.report(outcome.await)
}

pub(crate) async fn apply(session: &mut Session, flags: &ApplyFlags) -> Result<Report, ClientError> {
    flags.source.report(try_apply(session, flags).await)
}

async fn try_apply(session: &mut Session, flags: &ApplyFlags) -> Result<Report, Failure> {
    let mut proposal = propose(session, &flags.source).await?;
    let mut subjects = proposal.subjects.take();
    let Proposal { file, plan, expiries, .. } = &proposal;
    let passwords = flags.source.passwords(file, plan)?;
    let expiring = Vec::from_iter(expiries.iter().filter(|it| !it.topics.is_empty()));
    if !flags.delete && !expiring.is_empty() {
        let mistake = |it: &retention::Loss| Lined {
            line: file.topics[&it.topics[0]].line,
            value: format!("the new settings delete records, which needs --delete: {}", it.text),
        };
        return Err(Vec::from_iter(expiring.into_iter().map(mistake)).into());
    }
    let is_own = |it: &&Change| {
        let Change::RemovePassword { user, mechanism } = it else { return false };
        session.login.as_ref().is_some_and(|it| {
            it.user() == user && (it.mechanism() == *mechanism || !file.users.contains_key(user))
        })
    };
    if let Some(own) = plan.deletions.iter().find(is_own).filter(|_| flags.delete) {
        let [_, user, mechanism] = own.words();
        let value = format!(
            "the file lacks the {user} ({mechanism}), who runs this command and would be cut off halfway"
        );
        return Err(vec![Lined { line: 0, value }].into());
    }
    let words = deletion_words(session, &plan.deletions).await?;
    let mut losses = Vec::from_iter(expiring.iter().map(|it| it.text.clone()));
    losses.extend(
        words.iter().filter(|_| flags.delete).map(|[_, object, details]| format!("{object}: {details}")),
    );
    let deletions =
        if flags.delete { Table::new("deletions", &["action", "object", "details"]) } else { withheld() };
    let mut report = tables(&proposal, deletions, words);
    if flags.confirm.review(session, "the cluster", &losses).await?.is_some() {
        return Ok(report);
    }
    let mut refusals = change(session, subjects.as_mut(), &plan.changes, &passwords).await?;
    // A refused change may be the replacement of something that is to be deleted.
    if flags.delete && refusals.is_empty() {
        let deletions = Vec::from_iter(plan.deletions.iter().cloned().map(|value| Lined { line: 0, value }));
        refusals = change(session, subjects.as_mut(), &deletions, &passwords).await?;
    }
    if !refusals.is_empty() {
        let mut problems = flags.source.located(refusals);
        problems.push("other changes may have been made; `ringlog plan` shows what is left".to_owned());
        return Ok(Report { problems, ..Report::default() });
    }
    let count = plan.changes.len() + if flags.delete { plan.deletions.len() } else { 0 };
    if count > 0 {
        report.problems.extend(settle(session, file, flags.delete).await?);
    }
    Ok(report.fact("applied", count))
}

/// Waits until the changes are visible, so that the next command sees them. On a timeout, describes what still differs.
async fn settle(
    session: &mut Session,
    file: &Declaration,
    with_deletions: bool,
) -> Result<Option<String>, ClientError> {
    let until = session.world.mono() + SETTLING_MAX;
    loop {
        let plan =
            ringlog_declared::plan(file, &survey::survey(session, file).await?, false).unwrap_or_default();
        let changes = plan.changes.into_iter().map(|it| it.value);
        let left = Vec::from_iter(changes.chain(plan.deletions.into_iter().filter(|_| with_deletions)));
        let Some(first) = left.first() else { return Ok(None) };
        if !session.is_before(until) {
            let (count, first) = (counted(left.len(), "change"), first.words().join(" "));
            return Ok(Some(format!(
                "the cluster has accepted everything, but doesn't show {count}, such as: {first}"
            )));
        }
        session.pause().await;
    }
}

pub(crate) async fn export(session: &mut Session, flags: &RegistryFlags) -> Result<Report, ClientError> {
    let mut problems = Vec::from_iter(session.staleness().await?.map(|_| STALE.to_owned()));
    let mut resources = survey::survey(session, &Declaration::default()).await?;
    let survey = |access| subjects::survey(&mut RegistryClient::new(access));
    match flags.access().and_then(|access| access.map(survey).transpose()) {
        Ok(subjects) => resources.subjects = subjects.unwrap_or_default(),
        Err(why) => problems.push(format!("the subjects are missing: {why}")),
    }
    super::print(&ringlog_declared::export(&resources));
    Ok(Report { problems, ..Report::default() })
}

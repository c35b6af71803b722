//! `ringlog mirror promote` and `failover`. The brokers go on by themselves, so these commands only begin and watch.

use super::{Acceptance, Findings, Topics, describe, is_taken_over, outcome, subjects, texts, with_hint};
use crate::confirm::{ConfirmFlags, named};
use crate::report::Report;
use crate::retention;
use crate::session::Session;
use clap::Args;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::settings::{self, Resource};
use ringlog_base::escape::printable;
use ringlog_base::{Order, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_mirror::coverage::{State, Subject};
use ringlog_wire::Str;
use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use std::time::Duration;

/// How long the command watches topics whose copy has ended. They may wait for a broker or for a new leader.
const CLOSING_MAX: Duration = Duration::from_secs(60);

/// The pause before a refused promotion is requested again.
const BEGIN_PAUSE: Duration = Duration::from_secs(1);

/// The least time between two lines about what the command waits for.
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);

/// The question lists at least this many notes.
const SHOWN_MAX: usize = 19;

const REFUSED: &str = "the failover is refused";

#[derive(Clone, Debug, Args)]
pub struct Promote {
    #[command(flatten)]
    pub(super) topics: Topics,
    /// Give up if the copy isn't complete after this time. The topics then go on copying.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_ms)]
    timeout: i32,
    /// The source must get no record for this long, at most 30s.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_ms)]
    quiet: i32,
    #[command(flatten)]
    acceptance: Acceptance,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Failover {
    #[command(flatten)]
    pub(super) topics: Topics,
    /// Remove the retention limits of the topics whose records would expire at once.
    #[arg(long)]
    keep_expired: bool,
    /// Fail over although the source still serves the topics. Both clusters then take their writes.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    acceptance: Acceptance,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

pub(super) fn parse_ms(text: &str) -> Result<i32, String> {
    crate::units::parse_duration(text)?.as_millis().try_into().map_err(|_| "must be at most 24d".to_owned())
}

fn topics_text(names: &[Str]) -> String {
    named("topic", &Vec::from_iter(names.iter().map(ToString::to_string)))
}

pub(super) async fn promote(session: &mut Session, flags: &Promote) -> Result<Report, ClientError> {
    let Topics { name, topic: wanted, .. } = &flags.topics;
    let request = AlterMirrorRequest {
        validate_only: flags.confirm.is_dry_run(),
        timeout_ms: flags.timeout,
        quiet_ms: flags.quiet,
        accepted: flags.acceptance.subjects(),
        ..flags.topics.request(Action::Promote)
    };
    if request.validate_only {
        let response = session.run(mirrors::alter(request)).await?;
        let (topics, groups) = (texts(&response.topics), texts(&response.groups));
        let report = Report::default().fact("would promote", &topics[..]).fact("groups", &groups[..]);
        return Ok(outcome(&response, report, "the promotion would have to wait"));
    }
    let open = open_topics(session, name, wanted).await?;
    let mut effects = Vec::from_iter(
        (!open.is_empty()).then(|| format!("{} will never follow the source again", topics_text(&open))),
    );
    effects.extend(
        wanted
            .is_empty()
            .then(|| "selected topics that get their copy meanwhile are promoted too".to_owned()),
    );
    flags.confirm.without_loss().review(session, name, &effects).await?;
    let timeout = Duration::from_millis(flags.timeout.unsigned_abs().into());
    let until = session.world.mono() + timeout;
    let response = begin(session, request.clone(), until).await?;
    if response.findings.iter().any(|it| it.is_error) {
        return Ok(outcome(&response, Report::default(), "nothing was promoted"));
    }
    let mut topics = response.topics;
    // An earlier command may have left topics that are closing.
    topics.extend(open);
    topics.order();
    topics.dedup();
    let (is_promoted, mut findings) = watch(session, name, &topics, until).await?;
    if is_promoted {
        findings.0.retain(|(is_error, ..)| !is_error);
        if wanted.is_empty() {
            // A topic may have appeared at the source since the promotion began.
            let again = session
                .run(mirrors::alter(AlterMirrorRequest { validate_only: true, quiet_ms: 0, ..request }))
                .await?;
            let new = again.topics.iter().map(|name| format!("topic {name}"));
            let lacking =
                texts(&again.left_out).into_iter().filter(|it| matches!(Subject::of(it), Subject::Topic(_)));
            findings.0.extend(
                new.chain(lacking.map(str::to_owned))
                    .map(|it| (true, it, "it has appeared meanwhile".to_owned())),
            );
        }
        let report = Report::default().fact("promoted", &texts(&topics)[..]);
        return Ok(findings.add_to(report, "new topics are left; see `ringlog mirror status`"));
    }
    let mut report = findings.add_to(Report::default(), "");
    report.problems = vec!["the copy couldn't be made exact in time, so nothing was promoted".to_owned()];
    Ok(with_hint(report, subjects(&describe(session, name, false).await?, State::LeftOut), "add"))
}

/// Repeats the request while it is refused, for example because a new topic has no copy yet.
async fn begin(
    session: &mut Session,
    mut request: AlterMirrorRequest,
    until: Duration,
) -> Result<AlterMirrorResponse, ClientError> {
    let mut told_at = session.world.mono();
    loop {
        let response = session.run(mirrors::alter(request.clone())).await?;
        if response.findings.iter().all(|it| !it.is_error) {
            return Ok(response);
        }
        tell_progress(session, &Findings::from(&response), &mut told_at);
        session.world.sleep(BEGIN_PAUSE).await;
        request.timeout_ms = until.saturating_sub(session.world.mono()).as_millis().try_into().unwrap_or(0);
        if request.timeout_ms <= request.quiet_ms {
            return Ok(response);
        }
    }
}

fn tell_progress(session: &Session, findings: &Findings, told_at: &mut Duration) {
    if let Some(error) = findings.errors().next().filter(|_| !session.is_before(*told_at + PROGRESS_PAUSE)) {
        eprintln!("ringlog: waiting, because {}", printable(&error));
        *told_at = session.world.mono();
    }
}

pub(super) async fn failover(session: &mut Session, flags: &Failover) -> Result<Report, ClientError> {
    let Topics { name, topic: wanted, .. } = &flags.topics;
    let request = |validate_only| AlterMirrorRequest {
        validate_only,
        is_forced: flags.force,
        accepted: flags.acceptance.subjects(),
        ..flags.topics.request(Action::Failover)
    };
    let preview = session.run(mirrors::alter(request(true))).await?;
    // A copy keeps its records while the source is gone, so they may be far beyond their retention.
    let names = Vec::from_iter(preview.topics.iter().map(ToString::to_string));
    let overdue = retention::overdue(session, &names).await?;
    let note = |loss: &retention::Loss| {
        let text = match flags.keep_expired {
            true => format!("the limits of {} are removed", named("topic", &loss.topics)),
            false => format!("without --keep-expired, it begins to delete in {}", loss.text),
        };
        (false, "retention".to_owned(), text)
    };
    // The losses come first, because a long list is cut.
    let with_losses = |response: &AlterMirrorResponse| {
        Findings(overdue.iter().map(note).chain(Findings::from(response).0).collect())
    };
    let findings = with_losses(&preview);
    if flags.confirm.is_dry_run() || findings.errors().next().is_some() {
        let report = Report::default().fact("would fail over", &texts(&preview.topics)[..]);
        return Ok(with_hint(findings.add_to(report, REFUSED), texts(&preview.left_out), "add"));
    }
    let topics = open_topics(session, name, wanted).await?;
    let mut effects = Vec::from_iter(
        (!topics.is_empty()).then(|| format!("{} will never follow the source again", topics_text(&topics))),
    );
    // A person reads the notes before the question. Otherwise they are in the report.
    let shown = if flags.confirm.asks() { findings.0 } else { Vec::new() };
    effects.extend(shown.iter().map(|(_, subject, text)| format!("{subject}: {text}")));
    flags.confirm.without_loss().review(session, name, &effects).await?;
    if flags.keep_expired && !overdue.is_empty() {
        remove_limits(session, &flags.topics, overdue.iter().flat_map(|it| &it.topics).collect()).await?;
    }
    let response = session.run(mirrors::alter(request(false))).await?;
    if response.findings.iter().any(|it| it.is_error) {
        return Ok(outcome(&response, Report::default(), REFUSED));
    }
    let mut findings = with_losses(&response);
    findings.0.retain(|it| !shown.iter().take(SHOWN_MAX).any(|known| known == it));
    let report = findings.add_to(Report::default().fact("failed over", &texts(&topics)[..]), "");
    let until = session.world.mono() + CLOSING_MAX;
    match watch(session, name, &topics, until).await? {
        (true, _) => Ok(report),
        (false, _) => {
            Err(ClientError::Missing { what: "failover", why: "a topic still follows the source".to_owned() })
        }
    }
}

/// Pauses the topics first, so that a source which comes back doesn't overwrite their settings.
async fn remove_limits(
    session: &mut Session,
    mirror: &Topics,
    names: SortedSet<&String>,
) -> Result<(), ClientError> {
    let topics = Topics { topic: names.into_iter().cloned().collect(), ..mirror.clone() };
    session.run(mirrors::alter(topics.request(Action::Pause))).await?;
    let unlimited = ["retention.ms", "retention.bytes"].map(|key| (key, Some("-1")));
    for name in topics.topic {
        session.run(settings::alter(&Resource::Topic(name), &unlimited, false)).await?;
    }
    Ok(())
}

/// The wanted topics of a mirror that don't take writes yet.
async fn open_topics(
    session: &mut Session,
    mirror: &str,
    wanted: &[String],
) -> Result<Vec<Str>, ClientError> {
    let open =
        describe(session, mirror, false).await?.topics.into_iter().filter(|topic| !is_taken_over(topic));
    Ok(open
        .map(|topic| topic.name)
        .filter(|name| wanted.is_empty() || wanted.iter().any(|it| it == name.as_str()))
        .collect())
}

/// Waits until sorted topics take writes, or follow the source again after `until`. Returns which of the two has
/// happened, and the last findings.
async fn watch(
    session: &mut Session,
    mirror: &str,
    topics: &[Str],
    until: Duration,
) -> Result<(bool, Findings), ClientError> {
    let (mut findings, mut told_at) = (Findings::default(), session.world.mono());
    let mut last_error = None;
    while session.may_retry(until + CLOSING_MAX) {
        // A broker that has just been reached may not know yet that the promotion has begun.
        let is_late = !session.is_before(until);
        match describe(session, mirror, false).await {
            Err(error) if error.is_passing() => {
                last_error = Some(error);
                session.disconnect();
                drop(session.metadata(Some(&[])).await);
            }
            Err(error) => return Err(error),
            Ok(described) => {
                let own = || described.topics.iter().filter(|it| topics.binary_search(&it.name).is_ok());
                let follows = own().any(|it| matches!(it.phase.as_str(), "copying" | "paused"));
                if !follows && !described.findings.is_empty() {
                    findings = Findings::from(&described);
                    findings.0.retain(|(_, subject, _)| {
                        !matches!(Subject::of(subject), Subject::Topic(name) if topics.binary_search(&name.into()).is_err())});
                }
                if own().all(is_taken_over) || follows && is_late {
                    return Ok((!follows, findings));
                }
                last_error = None;
            }
        }
        tell_progress(session, &findings, &mut told_at);
        session.pause().await;
    }
    let reason = last_error.map(|error| error.to_string()).or_else(|| findings.errors().next());
    let why = format!(
        "not all topics take writes yet{}. The brokers go on by themselves; see `ringlog mirror status {mirror}`",
        reason.map(|text| format!(" ({text})")).unwrap_or_default()
    );
    Err(ClientError::Missing { what: "unfinished", why })
}

//! `ringlog group delete` and `delete-offsets`.

use super::lag::share_lag;
use super::{GroupKind, members, share, stored_offsets};
use crate::advice::{explain, or_problem};
use crate::confirm::{ConfirmFlags, counted, named};
use crate::contents::{Selector, by_topic};
use crate::offsets::Place;
use crate::report::Report;
use crate::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::groups;
use ringlog_admin::shares::known;
use ringlog_base::SortedSet;
use ringlog_client::ClientError;
use ringlog_metrics::lag::TotalLag;

#[derive(Clone, Debug, Args)]
pub struct DeleteGroups {
    /// Names of the groups.
    #[arg(required = true)]
    groups: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct DeleteOffsets {
    /// Name of the group.
    group: String,
    /// The topic, or one partition of it.
    #[arg(long, required = true, value_name = "TOPIC[:PARTITION]")]
    topic: Vec<Selector>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// What a group loses with its positions in these partitions.
async fn loss(
    session: &mut Session,
    kind: GroupKind,
    group: &str,
    places: &[Place],
) -> Result<String, ClientError> {
    let topics: Vec<String> = by_topic(places).into_keys().map(str::to_owned).collect();
    let offsets = format!("group {group}: {}", counted(places.len(), "committed offset"));
    if topics.is_empty() {
        return Ok(offsets);
    }
    let offsets = format!("{offsets} in {}", named("topic", &topics));
    if kind == GroupKind::Consumer {
        return Ok(offsets);
    }
    let positions = share::positions(session, group, 0).await?;
    let all = || places.iter().filter_map(|place| positions.get(place));
    let waiting: TotalLag = all().map(share_lag).collect();
    let waiting = match waiting.records.exact() {
        Some(jobs) if waiting.is_estimate => format!("about {}", counted(jobs, "waiting job")),
        Some(jobs) => counted(jobs, "waiting job"),
        None => "an unknown number of waiting jobs".to_owned(),
    };
    Ok(match all().filter_map(|it| known(it.details.parked)).sum::<i64>() {
        0 => format!("{offsets}, with {waiting}"),
        parked => format!("{offsets}, with {waiting} and {}", counted(parked, "parked job")),
    })
}

async fn loss_of_group(session: &mut Session, name: &str) -> Result<String, ClientError> {
    let kind = GroupKind::of(&members::describe(session, name).await?);
    let places = Vec::from_iter(kind.offsets(session, name).await?.into_keys());
    loss(session, kind, name, &places).await
}

pub(super) async fn groups(session: &mut Session, flags: &DeleteGroups) -> Result<Report, ClientError> {
    let (mut names, mut losses, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    let mut seen = SortedSet::new();
    for name in flags.groups.iter().filter(|name| seen.insert(*name)) {
        match loss_of_group(session, name).await {
            Ok(loss) => {
                names.push(name.clone());
                losses.push(loss);
            }
            Err(error) => problems.push(explain(&error)),
        }
    }
    if let Some(preview) = flags.confirm.review(session, &named("group", &names), &losses).await? {
        return Ok(Report { problems, ..preview });
    }
    let mut deleted = Vec::new();
    for name in &names {
        let outcome = session.run(groups::delete(name).catching()).await?;
        deleted.extend(or_problem(outcome, &mut problems).map(|()| name.as_str()));
    }
    Ok(Report { problems, ..Report::default() }.list("deleted", &deleted))
}

pub(super) async fn offsets(session: &mut Session, flags: &DeleteOffsets) -> Result<Report, ClientError> {
    let (group, subject) = (flags.group.as_str(), format!("group {}", flags.group));
    let (kind, stored) = stored_offsets(session, group).await?;
    let (places, kept): (Vec<Place>, Vec<Place>) =
        stored.into_keys().partition(|place| flags.topic.iter().any(|selector| selector.matches(place)));
    let topics = by_topic(&places);
    if kind == GroupKind::Share && kept.iter().any(|(topic, _)| topics.contains_key(topic.as_str())) {
        let why = "a share group forgets only whole topics; leave out the partition".to_owned();
        return Err(ClientError::Missing { what: "nothing was changed", why });
    }
    if places.is_empty() {
        let why = format!("{subject} has no committed offset there; see `ringlog group describe`");
        return Err(ClientError::Missing { what: "nothing was changed", why });
    }
    let loss = loss(session, kind, group, &places).await?;
    if let Some(preview) = flags.confirm.review(session, &subject, &[loss]).await? {
        return Ok(preview);
    }
    let problems = kind.delete_offsets(session, group, &places).await?;
    let deleted = places.len().saturating_sub(problems.len());
    Ok(Report { problems, ..Report::default() }.fact("deleted offsets", deleted))
}

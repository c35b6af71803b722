//! `ringlog group delete` and `delete-offsets`.

use super::{GroupKind, stored_offsets};
use crate::advice::{check, explain};
use crate::confirm::{ConfirmFlags, counted, named};
use crate::contents::{Selector, by_topic};
use crate::offsets::Place;
use crate::report::Report;
use crate::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::generated::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ringlog_wire::generated::{
    DeleteGroupsRequest, DeleteGroupsResponse, OffsetDeleteRequest, OffsetDeleteResponse,
};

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

fn loss(group: &str, places: &[Place]) -> String {
    let topics: Vec<String> = by_topic(places).into_keys().map(str::to_owned).collect();
    let offsets = format!("group {group}: {}", counted(places.len(), "committed offset"));
    if topics.is_empty() { offsets } else { format!("{offsets} in {}", named("topic", &topics)) }
}

pub(super) async fn groups(session: &mut Session, flags: &DeleteGroups) -> Result<Report, ClientError> {
    let (mut names, mut losses, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for name in &flags.groups {
        match stored_offsets(session, name).await {
            Ok((_, offsets)) => {
                names.push(name.clone());
                losses.push(loss(name, &offsets.into_keys().collect::<Vec<_>>()));
            }
            Err(error) => problems.push(explain(&error)),
        }
    }
    if let Some(preview) = flags.confirm.review(session, &named("group", &names), &losses).await? {
        return Ok(Report { problems, ..preview });
    }
    let mut deleted = Vec::new();
    for name in &names {
        let request = DeleteGroupsRequest { groups_names: vec![name.as_str().into()] };
        let code = |answer: &DeleteGroupsResponse| answer.results.first().map_or(0, |group| group.error_code);
        let coordinator = (CoordinatorType::Group, name.as_str());
        let (answer, broker) =
            session.call_coordinator(coordinator, api::DELETE_GROUPS, &request, code).await?;
        match check(api::DELETE_GROUPS, &broker, &format!("group {name}"), code(&answer), None) {
            Ok(()) => deleted.push(name.as_str()),
            Err(error) => problems.push(explain(&error)),
        }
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
    if let Some(preview) = flags.confirm.review(session, &subject, &[loss(group, &places)]).await? {
        return Ok(preview);
    }
    let problems = kind.delete_offsets(session, group, &places).await?;
    let deleted = places.len().saturating_sub(problems.len());
    Ok(Report { problems, ..Report::default() }.fact("deleted offsets", deleted))
}

/// Returns the problems of the partitions whose offsets stay.
pub(super) async fn committed_offsets(
    session: &mut Session,
    group: &str,
    places: &[Place],
) -> Result<Vec<String>, ClientError> {
    let (topics, subject) = (by_topic(places), format!("group {group}"));
    let topic = |(name, indexes): (&str, Vec<i32>)| OffsetDeleteRequestTopic {
        name: name.into(),
        partitions: indexes
            .into_iter()
            .map(|partition_index| OffsetDeleteRequestPartition { partition_index })
            .collect(),
    };
    let request =
        OffsetDeleteRequest { group_id: group.into(), topics: topics.into_iter().map(topic).collect() };
    let (what, code) = (api::OFFSET_DELETE, |answer: &OffsetDeleteResponse| answer.error_code);
    let (answer, broker) =
        session.call_coordinator((CoordinatorType::Group, group), what, &request, code).await?;
    check(what, &broker, &subject, answer.error_code, None)?;
    let mut problems = Vec::new();
    for topic in &answer.topics {
        for partition in &topic.partitions {
            let place = format!("{}-{}", topic.name, partition.partition_index);
            problems
                .extend(check(what, &broker, &place, partition.error_code, None).err().as_ref().map(explain));
        }
    }
    Ok(problems)
}

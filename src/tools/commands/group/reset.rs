//! `ringlog group reset`: resets the committed offsets of a group that has no members.

use super::{committed_offsets, members};
use crate::offsets::{Isolation, Place};
use crate::position::{POSITION_HELP, Position};
use crate::report::{Report, Table};
use crate::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::Str;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_commit_response::OffsetCommitResponse;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Args)]
pub struct ResetGroup {
    /// Name of the group.
    group: String,
    /// The position at which the group will resume.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, help = position_help())]
    to: Position,
    /// Change only this topic, or one partition of it. Without this flag, all partitions with a committed offset.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    topic: Vec<String>,
    /// Only show the offsets that the group would get.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

fn position_help() -> String {
    format!("Where the group shall continue: {POSITION_HELP}")
}

pub(super) async fn run(session: &mut Session, flags: &ResetGroup) -> Result<Report, ClientError> {
    refuse_active_group(session, &flags.group).await?;
    let committed = committed_offsets(session, &flags.group).await?;
    let places = match &flags.topic[..] {
        [] => committed.keys().cloned().collect(),
        topics => places_of(session, topics).await?,
    };
    if places.is_empty() {
        let why = format!("group {} has no committed offsets; name the topic with --topic", flags.group);
        return Err(ClientError::Missing { what: "offsets", why });
    }
    let wanted = session.resolve(&places, flags.to, Isolation::ReadUncommitted).await?;
    if !flags.dry_run {
        commit(session, &flags.group, &wanted).await?;
    }
    let mut table = Table::new("offsets", &["topic", "partition", "before", "after"]);
    for (place, offset) in &wanted {
        let before = committed.get(place).copied();
        table.row([place.0.as_str().into(), place.1.into(), before.into(), (*offset).into()]);
    }
    let state = if flags.dry_run { "would change" } else { "changed" };
    Ok(Report::default().fact(state, format!("group {}", flags.group)).table(table))
}

/// Fails if the group has members. They would continue from their own positions, and overwrite the new offsets.
async fn refuse_active_group(session: &mut Session, group: &str) -> Result<(), ClientError> {
    match members::describe(session, group).await {
        Ok(info) if !info.members.is_empty() => Err(ClientError::Missing {
            what: "reset",
            why: format!(
                "group {group} has {} members, which would overwrite the offsets; stop them first",
                info.members.len()
            ),
        }),
        // Offsets may be set for a new group before its first member joins.
        Err(ClientError::Refused { code, .. }) if code == ErrorCode::GroupIdNotFound.code() => Ok(()),
        other => other.map(drop),
    }
}

/// Resolves arguments of the form `TOPIC` or `TOPIC:PARTITION` to partitions.
async fn places_of(session: &mut Session, names: &[String]) -> Result<Vec<Place>, ClientError> {
    let mut places = Vec::new();
    for name in names {
        // A topic's name can't contain a colon.
        if let Some((topic, partition)) = name.split_once(':') {
            let partition = partition.parse().map_err(|_| ClientError::Missing {
                what: "--topic",
                why: format!("{name}: the partition must be a number"),
            })?;
            places.push((topic.to_owned(), partition));
        } else {
            let topic = session.topic(name).await?;
            places.extend(topic.partitions.iter().map(|partition| (name.clone(), partition.partition_index)));
        }
    }
    places.sort();
    Ok(places)
}

async fn commit(
    session: &mut Session,
    group: &str,
    offsets: &BTreeMap<Place, i64>,
) -> Result<(), ClientError> {
    let request = commit_request(group, offsets, ("", -1));
    let failed = |answer: &OffsetCommitResponse| {
        let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code).find(|code| *code != 0).unwrap_or(0)
    };
    let coordinator = (CoordinatorType::Group, group);
    let (answer, broker) =
        session.call_coordinator(coordinator, api::OFFSET_COMMIT, &request, failed).await?;
    match failed(&answer) {
        0 => Ok(()),
        code => Err(ClientError::Refused {
            broker,
            api: api::OFFSET_COMMIT.name,
            subject: format!("group {group}"),
            code,
            message: None,
        }),
    }
}

/// Builds a request that commits offsets, either as a member with its epoch or, with epoch -1, from outside the group.
pub(crate) fn commit_request(
    group: &str,
    offsets: &BTreeMap<Place, i64>,
    (member, epoch): (&str, i32),
) -> OffsetCommitRequest {
    let mut topics: BTreeMap<&String, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for ((topic, partition), offset) in offsets {
        topics.entry(topic).or_default().push(OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: *offset,
            committed_metadata: Some(Str::EMPTY),
            ..OffsetCommitRequestPartition::default()
        });
    }
    let topics = topics.into_iter().map(|(name, partitions)| OffsetCommitRequestTopic {
        name: name.as_str().into(),
        partitions,
        ..OffsetCommitRequestTopic::default()
    });
    OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: epoch,
        member_id: member.into(),
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    }
}

//! The state and the members of a group, of any type.

use crate::offsets::Place;
use crate::report::Table;
use crate::session::Session;
use ringlog_admin::groups::{self, Group, GroupType, Member};
use ringlog_admin::{Refusal, api, streams};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_client::ClientError;

pub(super) fn table(group: &Group) -> Table {
    const COLUMNS: &[&str] =
        &["member", "client", "host", "partitions", "active tasks", "standby tasks", "warmup tasks"];
    let has_tasks = group.kind == GroupType::Streams;
    let mut table = Table::new("members", if has_tasks { COLUMNS } else { &COLUMNS[..4] });
    for member @ Member { id, client, host, tasks, .. } in &group.members {
        let texts = [id, client, host].map(|text| text.as_str().into()).into_iter();
        let tasks = tasks.iter().filter(|_| has_tasks).map(|tasks| tasks.len().into());
        table.rows.push(texts.chain([member.places().count().into()]).chain(tasks).collect());
    }
    table
}

/// The ID of the member that reads each partition.
pub(crate) async fn readers(
    session: &mut Session,
    name: &str,
) -> Result<SortedMap<Place, String>, ClientError> {
    let mut readers = SortedMap::new();
    for member in describe(session, name).await?.members {
        readers.extend(member.places().map(|place| (place, member.id.clone())));
    }
    Ok(readers)
}

/// Asks the coordinator about a group. If the group has no known type, the error is that of DescribeGroups, which every
/// broker has.
pub(crate) async fn describe(session: &mut Session, name: &str) -> Result<Group, ClientError> {
    if let Some(group) = of_newer_type(session, name, GroupType::Consumer).await? {
        return Ok(group);
    }
    let refusal = match session.run(groups::describe(name, GroupType::Classic).catching()).await? {
        Ok(group) if group.state != "Dead" => return Ok(group),
        Ok(dead) => Refusal {
            broker: dead.coordinator,
            api: api::DESCRIBE_GROUPS.name,
            subject: format!("group {name}"),
            code: ErrorCode::GroupIdNotFound.code(),
            message: None,
        },
        Err(refusal) => refusal,
    };
    if let Some(mut group) = of_newer_type(session, name, GroupType::Streams).await? {
        if let Some(metadata) = streams::metadata(&group) {
            streams::complete(&mut group, &session.run(metadata).await?);
        }
        return Ok(group);
    }
    of_newer_type(session, name, GroupType::Share).await?.ok_or_else(|| refusal.into())
}

/// `None` if the group has another type, or the broker is too old for this type.
async fn of_newer_type(
    session: &mut Session,
    name: &str,
    kind: GroupType,
) -> Result<Option<Group>, ClientError> {
    match session.run(groups::describe(name, kind).catching()).await {
        Err(ClientError::Unsupported { .. }) => Ok(None),
        other => other.map(Result::ok),
    }
}

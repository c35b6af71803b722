//! `ringlog group`: lists, describes, resets and deletes consumer groups and share groups.
//!
//! | file | duty |
//! |---|---|
//! | `members` | the state and the members of a group, of any type |
//! | `lag` | committed offsets, and how far they are behind |
//! | `reset` | new committed offsets |
//! | `delete` | deletes groups, or some of their offsets |
//! | `share` | the same for the start offsets of share groups |

mod delete;
mod lag;
mod members;
mod reset;
mod share;

use super::advice::explain;
use super::offsets::Place;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Subcommand;
use delete::{DeleteGroups, DeleteOffsets};
pub(crate) use lag::{committed_offsets, offsets_in};
use members::GroupInfo;
pub(crate) use members::readers;
pub use reset::ResetGroup;
pub(crate) use reset::commit_request;
use ringlog_client::{ClientError, api};
use ringlog_wire::generated::{ListGroupsRequest, ListGroupsResponse};
use share::SHARE;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups, and how many records each is behind.
    List {
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Show the state of a group, its members, and how far it is behind in each partition.
    Describe {
        /// Name of the group.
        group: String,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Change the committed offsets of a group without members, or the start offsets of a share group.
    Reset(ResetGroup),
    /// Delete groups without members, with their committed offsets.
    Delete(DeleteGroups),
    /// Delete the committed offsets of a group for topics that it no longer reads.
    DeleteOffsets(DeleteOffsets),
}

impl GroupCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            GroupCommand::List { brokers }
            | GroupCommand::Describe { brokers, .. }
            | GroupCommand::Reset(ResetGroup { brokers, .. })
            | GroupCommand::Delete(DeleteGroups { brokers, .. })
            | GroupCommand::DeleteOffsets(DeleteOffsets { brokers, .. }) => brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &GroupCommand) -> Result<Report, ClientError> {
    match command {
        GroupCommand::List { .. } => list(session).await,
        GroupCommand::Describe { group, .. } => describe(session, group).await,
        GroupCommand::Reset(flags) => reset::run(session, flags).await,
        GroupCommand::Delete(flags) => delete::groups(session, flags).await,
        GroupCommand::DeleteOffsets(flags) => delete::offsets(session, flags).await,
    }
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let (mut groups, mut problems) = (Vec::new(), Vec::new());
    let answers =
        session.call_all::<ListGroupsResponse>(api::LIST_GROUPS, &ListGroupsRequest::default()).await?;
    for (id, answer) in answers {
        match answer {
            Ok(answer) if answer.error_code == 0 => {
                for group in answer.groups {
                    if group.group_type.eq_ignore_ascii_case(SHARE) {
                        let found =
                            share::positions(session, &group.group_id, Some(id)).await.unwrap_or_default();
                        let started = found.iter().filter(|(_, it)| it.start_offset >= 0);
                        let lags: Vec<_> = started.map(|(_, it)| share::known(it.lag)).collect();
                        groups.push((group, id, BTreeMap::new(), lags));
                    } else {
                        let offsets = lag::offsets_at(session, id, &group.group_id).await?;
                        groups.push((group, id, offsets.unwrap_or_default(), Vec::new()));
                    }
                }
            }
            Ok(answer) => {
                let broker = session.broker(id).await?;
                let error = broker.refused(api::LIST_GROUPS, "its groups", answer.error_code, None);
                problems.push(explain(&error));
            }
            Err(error) => problems.push(explain(&error)),
        }
    }
    let places: BTreeSet<&Place> = groups.iter().flat_map(|(_, _, offsets, _)| offsets.keys()).collect();
    let ends =
        lag::ends(session, &places.into_iter().cloned().collect::<Vec<_>>()).await.unwrap_or_else(|error| {
            problems.push(explain(&error));
            BTreeMap::new()
        });
    let mut table = Table::new("groups", &["group", "type", "state", "coordinator", "lag"]);
    for (group, coordinator, offsets, mut lags) in groups {
        let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty()).into();
        // If the end of one partition is unknown, a sum of the others would look better than the truth.
        lags.extend(offsets.iter().map(|(place, at)| Some(((*ends.get(place)?)? - at).max(0))));
        table.row([
            group.group_id.to_string().into(),
            text(&group.group_type),
            text(&group.group_state),
            coordinator.into(),
            lags.iter().copied().sum::<Option<i64>>().filter(|_| !lags.is_empty()).into(),
        ]);
    }
    table.rows.sort_by_cached_key(|row| row[0].to_string());
    Ok(Report { problems, ..Report::default() }.table(table))
}

async fn describe(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let info = members::describe(session, name).await?;
    let tables = lag_tables(session, name, &info).await?;
    Ok(tables.into_iter().fold(facts(name, &info).table(info.table()), Report::table))
}

/// The first table has the lag in its fifth column.
async fn lag_tables(session: &mut Session, name: &str, info: &GroupInfo) -> Result<Vec<Table>, ClientError> {
    match info.protocol {
        SHARE => share::tables(session, name).await,
        _ => Ok(vec![lag::lag_table(session, name, info).await?]),
    }
}

/// The committed offsets of a consumer group or the start offsets of a share group, and whether it is a share group. A
/// start offset is -1 until the group has begun to read the partition.
async fn stored_offsets(
    session: &mut Session,
    group: &str,
) -> Result<(BTreeMap<Place, i64>, bool), ClientError> {
    if members::share_group(session, group).await?.is_none() {
        return Ok((committed_offsets(session, group).await?, false));
    }
    let positions = share::positions(session, group, None).await?;
    Ok((positions.into_iter().map(|(place, it)| (place, it.start_offset)).collect(), true))
}

/// Reports a group's lag, without its state and members.
pub(crate) async fn lag(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let info = members::describe(session, name).await?;
    let tables = lag_tables(session, name, &info).await?;
    let behind = tables[0].rows.iter().map(|row| match row[4] {
        Cell::Number(lag) => lag,
        _ => 0,
    });
    let behind: i64 = behind.sum();
    let report = Report::default().fact("group", name).fact("state", info.state.as_str()).fact("lag", behind);
    Ok(tables.into_iter().fold(report, Report::table))
}

fn facts(name: &str, info: &GroupInfo) -> Report {
    Report::default()
        .fact("group", name)
        .fact("type", info.protocol)
        .fact("state", info.state.as_str())
        .fact("assignor", info.assignor.as_str())
        .fact("coordinator", info.coordinator.as_str())
}

//! `ringlog group`: lists, describes, resets and deletes consumer groups.
//!
//! | file | duty |
//! |---|---|
//! | `members` | the state and the members of a group, from both group protocols |
//! | `lag` | committed offsets, and how far they are behind |
//! | `reset` | new committed offsets |

mod lag;
mod members;
mod reset;

use super::advice::explain;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Subcommand;
pub(crate) use lag::{committed_offsets, offsets_in};
use members::GroupInfo;
pub use reset::ResetGroup;
pub(crate) use reset::commit_request;
use ringlog_client::{ClientError, CoordinatorType, api};
use ringlog_wire::generated::{
    DeleteGroupsRequest, DeleteGroupsResponse, ListGroupsRequest, ListGroupsResponse,
};

#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups.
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
    /// Change the committed offsets of a group without members.
    Reset(ResetGroup),
    /// Delete groups without members, with their committed offsets.
    Delete {
        /// Names of the groups.
        #[arg(required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
}

impl GroupCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            GroupCommand::List { brokers }
            | GroupCommand::Describe { brokers, .. }
            | GroupCommand::Reset(ResetGroup { brokers, .. })
            | GroupCommand::Delete { brokers, .. } => brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &GroupCommand) -> Result<Report, ClientError> {
    match command {
        GroupCommand::List { .. } => list(session).await,
        GroupCommand::Describe { group, .. } => describe(session, group).await,
        GroupCommand::Reset(flags) => reset::run(session, flags).await,
        GroupCommand::Delete { groups, .. } => delete(session, groups).await,
    }
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let mut table = Table::new("groups", &["group", "type", "state", "coordinator"]);
    let mut problems = Vec::new();
    let answers =
        session.call_all::<ListGroupsResponse>(api::LIST_GROUPS, &ListGroupsRequest::default()).await?;
    for (id, answer) in answers {
        match answer {
            Ok(answer) if answer.error_code == 0 => {
                for group in &answer.groups {
                    let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty()).into();
                    table.row([
                        group.group_id.to_string().into(),
                        text(&group.group_type),
                        text(&group.group_state),
                        id.into(),
                    ]);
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
    table.rows.sort_by_cached_key(|row| row[0].to_string());
    Ok(Report { problems, ..Report::default() }.table(table))
}

async fn describe(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let info = members::describe(session, name).await?;
    let offsets = lag::lag_table(session, name, &info).await?;
    Ok(facts(name, &info).table(info.table()).table(offsets))
}

/// Reports a group's lag, without its state and members.
pub(crate) async fn lag(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let info = members::describe(session, name).await?;
    let offsets = lag::lag_table(session, name, &info).await?;
    let behind = offsets.rows.iter().map(|row| match row[4] {
        Cell::Number(lag) => lag,
        _ => 0,
    });
    let behind: i64 = behind.sum();
    Ok(Report::default()
        .fact("group", name)
        .fact("state", info.state.as_str())
        .fact("lag", behind)
        .table(offsets))
}

fn facts(name: &str, info: &GroupInfo) -> Report {
    Report::default()
        .fact("group", name)
        .fact("type", info.protocol)
        .fact("state", info.state.as_str())
        .fact("assignor", info.assignor.as_str())
        .fact("coordinator", info.coordinator.as_str())
}

async fn delete(session: &mut Session, groups: &[String]) -> Result<Report, ClientError> {
    let (mut deleted, mut problems) = (Vec::new(), Vec::new());
    for name in groups {
        let request = DeleteGroupsRequest { groups_names: vec![name.as_str().into()] };
        let code = |answer: &DeleteGroupsResponse| answer.results.first().map_or(0, |group| group.error_code);
        let coordinator = (CoordinatorType::Group, name.as_str());
        let (answer, broker) =
            session.call_coordinator(coordinator, api::DELETE_GROUPS, &request, code).await?;
        match code(&answer) {
            0 => deleted.push(name.as_str()),
            code => problems.push(explain(&ClientError::Refused {
                broker,
                api: api::DELETE_GROUPS.name,
                subject: format!("group {name}"),
                code,
                message: None,
            })),
        }
    }
    Ok(Report { problems, ..Report::default() }.list("deleted", &deleted))
}

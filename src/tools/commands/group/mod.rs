//! `ringlog group`: lists, describes, resets and deletes consumer groups, share groups and streams groups.
//!
//! | file | duty |
//! |---|---|
//! | `members` | the state and the members of a group, of any type |
//! | `lag` | committed offsets, and how far they are behind |
//! | `reset` | new committed offsets |
//! | `delete` | deletes groups, or some of their offsets |
//! | `share` | the start offsets of share groups, and how far they are behind |
//! | `queue` | the unfinished records and the pause of a share group |
//! | `letters` | the dead letters of a share group |

mod delete;
mod lag;
mod letters;
mod members;
mod queue;
mod reset;
mod share;

use super::advice::{explain, explain_refusal};
use super::offsets::Place;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Subcommand;
use delete::{DeleteGroups, DeleteOffsets};
use letters::{ListLetters, ReplayLetters, SkipLetters};
pub(crate) use members::{describe as describe_group, readers};
use queue::{ChangeRecords, ListRecords};
pub use reset::ResetGroup;
use ringlog_admin::groups::{self, Group, GroupType};
use ringlog_admin::retry::is_coordinator_loading;
use ringlog_admin::shares;
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_metrics::lag::TotalLag;
use ringlog_share::call::RecordAction;
use ringlog_wire::generated::list_groups_response::ListedGroup;

#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups, and how many records each is behind.
    List {
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Show the state of a group, its members, and how far it is behind in each partition.
    ///
    /// The offset of a share group is that of its first unfinished record, and its lag is the number of unfinished
    /// records. Ringlog also shows why a partition doesn't advance, and counts its locks and waiting records. The
    /// counts of redeliveries, dead letters and records that were given up restart when the leader changes.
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
    /// List the records of a share group that members hold, or that wait for their time, their key, their dead letter or an operator.
    Records(ListRecords),
    /// Deliver chosen records of a share group now, although they are held, delayed or parked.
    ///
    /// This uses up no delivery, and also works while no member runs. A record still waits for the earlier records of
    /// its key. If the leader can't read all headers up to the last record within two seconds, it releases nothing;
    /// repeat the command.
    Release {
        #[command(flatten)]
        records: ChangeRecords,
        /// Release only the parked ones among the records.
        #[arg(long)]
        parked: bool,
    },
    /// Let a share group skip chosen records, or all that wait. Members may be running. Other groups still get the records.
    ///
    /// The records get no dead letters. The first one may be up to a million offsets ahead of the group.
    Remove(ChangeRecords),
    /// Give the members of a share group no further records. They can finish those that they hold.
    Pause {
        /// Name of the share group.
        group: String,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// End the pause of a share group.
    Resume {
        /// Name of the share group.
        group: String,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// List the dead letters of a share group that wait for a replay.
    Letters(ListLetters),
    /// Write the records of a share group's dead letters to their topics again. The next replay leaves these letters out.
    ///
    /// A letter without a copy has its record read from the topic. The consumer group GROUP.replay notes which letters
    /// are replayed or skipped, and its offsets don't expire; reset it to replay letters again. Replays of a group take
    /// turns. After an interruption, the next one waits up to 45 seconds, and repeats up to 1 MiB of records.
    ///
    /// A replay names the records that are gone. It stops at a letter, where the next replay begins, if the letter or
    /// its record can't be fetched or decoded, or if 200 separate ranges of the partition's letters were replayed or
    /// skipped ahead of older ones. It also stops if the topic refuses the record, has settings that you may not read,
    /// isn't consumed by the group, or is compacted, so that the old record would replace a newer value (use --to).
    Replay(ReplayLetters),
    /// Leave chosen dead letters out of all later replays.
    SkipLetters(SkipLetters),
}

/// How a group stores its progress. The subcommands leave all differences between the kinds to this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupKind {
    /// As committed offsets.
    Consumer,
    /// As start offsets, which are -1 until the group has begun to read the partition.
    Share,
}

impl GroupKind {
    fn of(group: &Group) -> Self {
        if group.kind == GroupType::Share { GroupKind::Share } else { GroupKind::Consumer }
    }

    async fn offsets(self, session: &mut Session, group: &str) -> Result<SortedMap<Place, i64>, ClientError> {
        match self {
            GroupKind::Consumer => session.run(groups::committed_offsets(group, None)).await,
            GroupKind::Share => {
                let positions = share::positions(session, group, 0).await?;
                Ok(positions.into_iter().map(|(place, it)| (place, it.start_offset)).collect())
            }
        }
    }

    async fn set_offsets(
        self,
        session: &mut Session,
        group: &str,
        offsets: &SortedMap<Place, i64>,
    ) -> Result<(), ClientError> {
        match self {
            GroupKind::Consumer => session.run(groups::commit(group, offsets, None)).await,
            GroupKind::Share => session.run(shares::set_offsets(group, offsets)).await,
        }
    }

    /// Returns the problems of the partitions whose offsets stay.
    async fn delete_offsets(
        self,
        session: &mut Session,
        group: &str,
        places: &[Place],
    ) -> Result<Vec<String>, ClientError> {
        match self {
            GroupKind::Consumer => {
                let refusals = session.run(groups::delete_offsets(group, places)).await?;
                Ok(refusals.into_iter().map(explain_refusal).collect())
            }
            GroupKind::Share => session.run(shares::delete_offsets(group, places)).await.map(|()| Vec::new()),
        }
    }

    async fn lag(
        self,
        session: &mut Session,
        group: &str,
        info: &Group,
    ) -> Result<lag::GroupLag, ClientError> {
        match self {
            GroupKind::Consumer => lag::tables(session, group, info).await,
            GroupKind::Share => share::tables(session, group).await,
        }
    }
}

impl GroupCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            GroupCommand::List { brokers }
            | GroupCommand::Describe { brokers, .. }
            | GroupCommand::Pause { brokers, .. }
            | GroupCommand::Resume { brokers, .. }
            | GroupCommand::Records(ListRecords { brokers, .. })
            | GroupCommand::Release { records: ChangeRecords { brokers, .. }, .. }
            | GroupCommand::Remove(ChangeRecords { brokers, .. })
            | GroupCommand::Letters(ListLetters { brokers, .. })
            | GroupCommand::SkipLetters(SkipLetters { brokers, .. })
            | GroupCommand::Replay(ReplayLetters { brokers, .. })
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
        GroupCommand::Records(flags) => queue::records(session, flags).await,
        GroupCommand::Pause { group, .. } => queue::set_paused(session, group, true).await,
        GroupCommand::Resume { group, .. } => queue::set_paused(session, group, false).await,
        GroupCommand::Release { records, parked } => {
            let action = if *parked { RecordAction::ReleaseParked } else { RecordAction::Release };
            queue::change(session, records, action).await
        }
        GroupCommand::Remove(flags) => queue::change(session, flags, RecordAction::Remove).await,
        GroupCommand::Letters(flags) => letters::list(session, flags).await,
        GroupCommand::Replay(flags) => letters::replay(session, flags).await,
        GroupCommand::SkipLetters(flags) => letters::skip(session, flags).await,
    }
}

/// Where a listed group is in its partitions, according to the broker `id`.
async fn standings(
    session: &mut Session,
    id: i32,
    group: &ListedGroup,
) -> Result<lag::Standings, ClientError> {
    let mut kinds = [GroupType::Consumer, GroupType::Share, GroupType::Streams].into_iter();
    let kind =
        kinds.find(|it| group.group_type.eq_ignore_ascii_case(it.name())).unwrap_or(GroupType::Classic);
    if kind == GroupType::Share {
        let positions = session.run(shares::positions(&group.group_id, 0).at(id)).await?;
        return Ok(positions.into_iter().map(|(place, it)| (place, lag::of_share(&it))).collect());
    }
    let committed = session.run(groups::committed_offsets(&group.group_id, None).at(id)).await?;
    let info = match &*group.group_state {
        "Empty" => None,
        _ => Some(session.run(groups::describe(&group.group_id, kind).at(id)).await?),
    };
    Ok(lag::of_consumers(&committed, info.as_ref()))
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let (mut groups, mut problems) = (Vec::new(), Vec::from_iter(session.staleness().await?));
    problems.extend(groups::unlisted(&session.metadata(None).await?));
    for (id, listed) in session.run_each(groups::list).await? {
        let mut is_answering = true;
        // The requests reuse the connection to the coordinator, because a cluster may have thousands of groups.
        for group in listed.map_err(|error| problems.push(explain(&error))).unwrap_or_default() {
            let read = if is_answering { standings(session, id, &group).await.map(Some) } else { Ok(None) };
            // A broker that is gone or still loading would time out for each of its groups, so skip the rest.
            if let Err(error) = &read
                && !matches!(error, ClientError::Refused { code, .. } if !is_coordinator_loading(*code))
            {
                is_answering = false;
                problems.push(explain(error));
            }
            groups.push((group, id, read.ok().flatten()));
        }
    }
    let mut all = Vec::from_iter(groups.iter_mut().filter_map(|(.., standings)| standings.as_mut()));
    let logs = lag::Logs::of(session, &mut all).await.map_err(|error| problems.push(explain(&error))).ok();
    let mut table = Table::new("groups", &["group", "type", "state", "coordinator", "lag", "estimated"]);
    for (group, coordinator, standings) in groups {
        let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty()).into();
        let lag = match (standings, &logs) {
            (Some(standings), _) if standings.is_empty() => None,
            (Some(standings), Some(logs)) => Some(logs.total(&standings)),
            _ => Some(TotalLag::from(None)),
        };
        table.row([
            group.group_id.to_string().into(),
            text(&group.group_type),
            text(&group.group_state),
            coordinator.into(),
            lag.into(),
            lag.is_some_and(|it| it.is_estimate).into(),
        ]);
    }
    problems.extend(logs.into_iter().flat_map(lag::Logs::into_problems));
    table.rows.sort_by_cached_key(|row| row[0].to_string());
    Ok(Report { problems, ..Report::default() }.table(table))
}

async fn describe(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let info = members::describe(session, name).await?;
    let lag::GroupLag { tables, problems, .. } = GroupKind::of(&info).lag(session, name, &info).await?;
    let report = Report { problems, ..facts(name, &info) };
    Ok(tables.into_iter().fold(report.table(members::table(&info)), Report::table))
}

/// Describes a group. `None` if it doesn't exist.
async fn find(session: &mut Session, name: &str) -> Result<Option<Group>, ClientError> {
    match members::describe(session, name).await {
        Err(ClientError::Refused { code, .. }) if code == ErrorCode::GroupIdNotFound.code() => Ok(None),
        other => other.map(Some),
    }
}

/// Whether a group has a position in another topic than these.
pub(crate) async fn has_position_outside(
    session: &mut Session,
    name: &str,
    topics: &SortedSet<String>,
) -> Result<bool, ClientError> {
    let (_, offsets) = stored_offsets(session, name).await?;
    Ok(offsets.keys().any(|(topic, _)| !topics.contains(topic)))
}

/// The kind of a group, and its offsets. A group that doesn't exist has none.
async fn stored_offsets(
    session: &mut Session,
    name: &str,
) -> Result<(GroupKind, SortedMap<Place, i64>), ClientError> {
    let kind = find(session, name).await?.map_or(GroupKind::Consumer, |info| GroupKind::of(&info));
    Ok((kind, kind.offsets(session, name).await?))
}

/// Brokers leave out the topics that a user may not describe, so such a group may be far behind.
const NO_PARTITION: &str = "the group has no partition, or none that you may see";

/// Reports a group's lag, without its state and members.
pub(crate) async fn lag(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    let (stale, info) = (session.staleness().await?, members::describe(session, name).await?);
    let lag::GroupLag { mut total, tables, mut problems } =
        GroupKind::of(&info).lag(session, name, &info).await?;
    if tables.iter().all(|it| it.rows.is_empty()) {
        total = TotalLag::from(None);
        problems.push(NO_PARTITION.to_owned());
    }
    if problems.is_empty() && total.records.exact().is_none() {
        let why =
            "the group has no position there yet, or their topic is a mirror's copy that isn't promoted";
        problems.push(format!("the lag of some partitions isn't known: {why}"));
    }
    problems.extend(stale);
    let report =
        Report { problems, ..Report::default() }.fact("group", name).fact("state", info.state.as_str());
    let report =
        report.fact("lag", total).fact("estimated", total.is_estimate).fact("oldest", lag::age(total));
    Ok(tables.into_iter().fold(report, Report::table))
}

fn facts(name: &str, info: &Group) -> Report {
    let report = Report::default()
        .fact("group", name)
        .fact("type", info.kind.name())
        .fact("state", info.state.as_str());
    info.status
        .iter()
        .fold(report, |report, status| report.fact("status", status.as_str()))
        .fact("assignor", info.assignor.as_str())
        .fact("coordinator", info.coordinator.as_str())
}

//! `ringlog disk`: moves replicas between the log directories of a broker, and cordons directories.

mod plan;

use super::confirm::counted;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use super::settings::{Assignment, Changes, Resource};
use clap::{Args, Subcommand};
use plan::{Dir, PlannedMove};
use ringlog_admin::Place;
use ringlog_admin::cluster::{self, Disks};
use ringlog_admin::settings::value_of;
use ringlog_base::SortedSet;
use ringlog_base::shared_names::CORDON_KEY;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::generated::describe_log_dirs_response::DescribeLogDirsResult;
use std::time::Duration;

/// The time between two looks at the moves, and between two lines about their progress.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);

/// A problem names at most this many replicas.
const NAMED_MAX: usize = 10;

#[derive(Clone, Debug, Subcommand)]
pub enum DiskCommand {
    /// Fill a broker's log directories in proportion to their room, or empty one with --drain.
    ///
    /// The replicas stay in service while they move. The command waits for the moves, which go on without it. To limit their
    /// speed, set the broker's replica.alter.log.dirs.io.max.bytes.per.second.
    ///
    /// The command counts bytes, not traffic, and skips cordoned and hung directories. Each disk keeps room to grow: 10
    /// % of its size, or the size of all the broker's replicas (at least 4 GiB) if that is less. A disk without that
    /// room gives up replicas. A disk has two moves at a time, which yield to the producers on both disks.
    /// Acknowledgements wait briefly at the end of a move, and after a restart unfinished moves begin again.
    Balance(Balance),
    /// Keep new replicas off a log directory. Its present replicas stay.
    Cordon(NamedDir),
    /// Let a log directory get new replicas again.
    Uncordon(NamedDir),
}

#[derive(Clone, Debug, Args)]
pub struct Balance {
    /// ID of the broker.
    #[arg(value_name = "BROKER")]
    id: i32,
    /// Cordon this directory, and move all its replicas to the others. It can then be removed from log.dirs.
    #[arg(long, value_name = "DIR")]
    drain: Option<String>,
    /// Only show the moves.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct NamedDir {
    /// ID of the broker.
    #[arg(value_name = "BROKER")]
    id: i32,
    /// An entry of the broker's log.dirs.
    #[arg(value_name = "DIR")]
    dir: String,
    #[command(flatten)]
    brokers: BrokerFlags,
}

impl DiskCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            DiskCommand::Balance(command) => &command.brokers,
            DiskCommand::Cordon(command) | DiskCommand::Uncordon(command) => &command.brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &DiskCommand) -> Result<Report, ClientError> {
    match command {
        DiskCommand::Balance(command) => balance(session, command).await,
        DiskCommand::Cordon(NamedDir { id, dir, .. }) | DiskCommand::Uncordon(NamedDir { id, dir, .. }) => {
            let (disks, is_on) = (
                session.run(cluster::disks(*id, Some(&[]))).await?,
                matches!(command, DiskCommand::Cordon(_)),
            );
            let dir = &disks.0[find(*id, &disks, dir)?].log_dir;
            set_cordon(session, *id, &disks, dir, is_on).await?;
            Ok(Report::default().fact("broker", *id).fact("directory", dir.as_str()).fact("cordoned", is_on))
        }
    }
}

fn unchanged(why: String) -> ClientError {
    ClientError::Missing { what: "nothing was changed", why }
}

fn find(id: i32, disks: &Disks, dir: &str) -> Result<usize, ClientError> {
    disks.0.iter().position(|it| it.log_dir.trim_end_matches('/') == dir.trim_end_matches('/')).ok_or_else(
        || {
            let all: Vec<&str> = disks.0.iter().map(|it| it.log_dir.as_str()).collect();
            unchanged(format!("broker {id} has no log directory {dir}; it has {}", all.join(", ")))
        },
    )
}

/// Also drops the entries for directories that the broker no longer has.
async fn set_cordon(
    session: &mut Session,
    id: i32,
    disks: &Disks,
    dir: &str,
    is_on: bool,
) -> Result<(), ClientError> {
    let (broker, mut changes) = (Resource::Broker(Some(id)), Changes::default());
    let settings = session.settings(&broker).await?;
    let listed: Vec<&str> =
        value_of(&settings, CORDON_KEY).unwrap_or_default().split(',').map(str::trim).collect();
    let is_wanted = |path: &&str| if *path == dir { is_on } else { listed.contains(path) || listed == ["*"] };
    let value = disks.0.iter().map(|it| it.log_dir.as_str()).filter(is_wanted).collect::<Vec<_>>().join(",");
    match value.is_empty() {
        true => changes.reset.push(CORDON_KEY.to_owned()),
        false => changes.set.push(Assignment { name: CORDON_KEY.to_owned(), value }),
    }
    session.change_settings(&broker, &changes).await
}

/// The partitions in a directory with their sizes: its replicas, or the copies of those that are moving there. A replica that the
/// broker can't open has no size.
fn logs_in(dir: &DescribeLogDirsResult, are_copies: bool) -> Vec<(Place, Option<u64>)> {
    let all = dir.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let wanted = all.filter(|(_, it)| it.is_future_key == are_copies);
    wanted
        .map(|(topic, it)| {
            ((topic.name.to_string(), it.partition_index), u64::try_from(it.partition_size).ok())
        })
        .collect()
}

fn bytes(bytes: u64) -> Cell {
    Cell::Bytes(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Returns the broker's directories when no replica is moving between them.
async fn wait_for_moves(session: &mut Session, id: i32) -> Result<Disks, ClientError> {
    let mut told = session.world.mono();
    loop {
        let disks = session.run(cluster::disks(id, None)).await?;
        let copies: Vec<_> = disks.0.iter().flat_map(|dir| logs_in(dir, true)).collect();
        if copies.is_empty() {
            return Ok(disks);
        }
        if session.world.mono() >= told + PROGRESS_PAUSE {
            let copied = bytes(copies.iter().filter_map(|(_, bytes)| *bytes).sum());
            eprintln!("broker {id}: {} left, of which {copied} are copied", counted(copies.len(), "move"));
            told = session.world.mono();
        }
        session.world.sleep(LOOK_PAUSE).await;
    }
}

/// A directory that is offline or hangs reports no space.
fn works(dir: &DescribeLogDirsResult) -> bool {
    dir.error_code == 0 && dir.total_bytes >= 0
}

/// Describes a problem of some replicas, if there are any.
fn problem<'a>(places: impl Iterator<Item = &'a Place>, what: &str) -> Option<String> {
    let names: Vec<_> = places.map(|(topic, partition)| format!("{topic}-{partition}")).collect();
    let (shown, more) =
        (names[..names.len().min(NAMED_MAX)].join(", "), if names.len() > NAMED_MAX { ", ..." } else { "" });
    (!names.is_empty()).then(|| format!("{} ({shown}{more}) {what}", counted(names.len(), "replica")))
}

/// The replicas that stay in a drained directory although all `moves` succeed.
fn left_behind(dir: &DescribeLogDirsResult, moves: &[PlannedMove]) -> impl Iterator<Item = String> {
    let (logs, moved) = (logs_in(dir, false), SortedSet::from_iter(moves.iter().map(|it| &it.place)));
    let left = |is_open| {
        logs.iter()
            .filter(move |it| it.1.is_some() == is_open)
            .map(|it| &it.0)
            .filter(|it| !moved.contains(it))
    };
    let closed = problem(left(false), "can't be opened, and can't move; `ringlog doctor` says why");
    closed.into_iter().chain(problem(left(true), "can't move, because the other directories lack room"))
}

/// Finds a directory whose replicas can move to the others.
fn drainable<'a>(id: i32, disks: &'a Disks, dir: &str) -> Result<&'a DescribeLogDirsResult, ClientError> {
    let dir = &disks.0[find(id, disks, dir)?];
    let takes_replicas =
        |other: &DescribeLogDirsResult| other.log_dir != dir.log_dir && works(other) && !other.is_cordoned;
    if dir.error_code != 0 {
        return Err(unchanged(format!(
            "{} is offline; remove it from log.dirs, and its replicas are copied from other brokers",
            dir.log_dir
        )));
    }
    if !works(dir) {
        return Err(unchanged(format!("the disk of {} doesn't answer", dir.log_dir)));
    }
    if !disks.0.iter().any(takes_replicas) {
        return Err(unchanged(format!(
            "broker {id} has no other log directory that takes replicas; see `ringlog cluster drain`"
        )));
    }
    Ok(dir)
}

async fn balance(
    session: &mut Session,
    &Balance { id, ref drain, dry_run, .. }: &Balance,
) -> Result<Report, ClientError> {
    let mut disks = if dry_run {
        session.run(cluster::disks(id, None)).await?
    } else {
        wait_for_moves(session, id).await?
    };
    if let Some(dir) = drain {
        let dir = drainable(id, &disks, dir)?;
        if !dry_run {
            set_cordon(session, id, &disks, &dir.log_dir, true).await?;
            disks = session.run(cluster::disks(id, None)).await?;
        }
    }
    disks.0.retain(works);
    let drained = drain.as_ref().map(|dir| find(id, &disks, dir)).transpose()?;
    let describe = |dir: &DescribeLogDirsResult| {
        let [total_bytes, free_bytes] =
            [dir.total_bytes, dir.usable_bytes].map(|bytes| bytes.max(0).unsigned_abs());
        let replicas =
            logs_in(dir, false).into_iter().filter_map(|(place, bytes)| Some((place, bytes?))).collect();
        Dir { total_bytes, free_bytes, is_cordoned: dir.is_cordoned, replicas }
    };
    let (moves, path) =
        (plan::plan(&disks.0.iter().map(describe).collect::<Vec<_>>(), drained), |dir: usize| {
            disks.0[dir].log_dir.as_str()
        });
    let mut table = Table::new("moves", &["topic", "partition", "bytes", "from", "to"]);
    for PlannedMove { place, bytes: size, from, to } in &moves {
        table.row([
            place.0.as_str().into(),
            place.1.into(),
            bytes(*size),
            path(*from).into(),
            path(*to).into(),
        ]);
    }
    let mut report = Report::default()
        .fact("broker", id)
        .fact(if dry_run { "would move" } else { "moved" }, moves.len())
        .table(table);
    report.problems.extend(drained.into_iter().flat_map(|dir| left_behind(&disks.0[dir], &moves)));
    if dry_run {
        return Ok(report);
    }
    for to in 0..disks.0.len() {
        let places: Vec<_> = moves.iter().filter(|it| it.to == to).map(|it| it.place.clone()).collect();
        if !places.is_empty() {
            session.run(cluster::move_to_dir(id, path(to), &places)).await?;
        }
    }
    let after = wait_for_moves(session, id).await?;
    let replicas_in = |dir: usize| {
        after.0.iter().filter(move |it| it.log_dir.as_str() == path(dir)).flat_map(|it| logs_in(it, false))
    };
    let placed: SortedSet<_> =
        (0..disks.0.len()).flat_map(|dir| replicas_in(dir).map(move |(place, _)| (place, dir))).collect();
    let failed = moves.iter().filter(|it| !placed.contains(&(it.place.clone(), it.to)));
    report.problems.extend(problem(
        failed.map(|it| &it.place),
        &format!("didn't arrive; the log of broker {id} says why"),
    ));
    Ok(report)
}

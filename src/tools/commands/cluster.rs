//! `ringlog cluster brokers`, `disks` and `quorum`: show the state of a running cluster.

use super::activity::AdminFlags;
use super::advice::explain;
use super::confirm::counted;
use super::elect::{self, Elect};
use super::maintenance::{self, Maintenance};
use super::placement::{self, Drain, Forget, Move, Moves};
use super::position::time_text;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use super::stopping::{self, SafeToStop};
use super::storage::{self, Erase, GiveUp};
use super::version::{self, Version};
use super::voters::{self, Voters};
use super::{doctor, health};
use clap::Subcommand;
use ringlog_admin::cluster::{self, Disks};
use ringlog_admin::quorum;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_diagnosis::DiskUse;
use ringlog_wire::generated::describe_quorum_response::ReplicaState;

#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show what is wrong with a cluster: partitions without a leader, replicas that aren't in sync, and brokers that
    /// don't answer. Say how many further failures it bears.
    ///
    /// The exit status is 0 if nothing is wrong, and 1 otherwise.
    Health(BrokerFlags),
    /// List the brokers, with the partitions that they lead, and their disk space.
    Brokers(BrokerFlags),
    /// Show what fills each broker's disk: records, dead bytes, space that is allocated ahead, and other files.
    ///
    /// Dead bytes belong to records that are deleted, but whose space isn't freed yet. The command needs Ringlog brokers.
    ///
    /// A replica that is catching up counts with the size that it will have. Spare bytes are journal files that are
    /// allocated ahead or kept for reuse. Other bytes are indexes, the metadata log, logs that were set aside, other
    /// programs' files, and the blocks that are reserved for root. A second table has the state, cordon, replicas and
    /// load of each log directory. The exit status is 1 if one is offline.
    Disks {
        #[command(flatten)]
        brokers: BrokerFlags,
        #[command(flatten)]
        admin: AdminFlags,
    },
    /// Remove deleted records from the brokers' disks now, and free their space.
    ///
    /// The brokers copy the records that share files with deleted records, which takes up to half of the disks' time. The
    /// exit status is 0 only if every broker has finished, and knows of no deleted records that remain.
    Erase(Erase),
    /// Give up the records of a broker's missing files, which no other replica has.
    ///
    /// The command first says which records are lost. It never applies to files that go missing later.
    GiveUp(GiveUp),
    /// Show the quorum that keeps the metadata: its leader, and how far the others are behind.
    Quorum(BrokerFlags),
    /// List the voters of the quorum, or add or remove one.
    Voters(Voters),
    /// Show the cluster's metadata.version and the versions that the brokers speak, or raise it after an upgrade.
    Version(Version),
    /// Say whether a node may stop now: the quorum keeps its majority, and every partition its min.insync.replicas.
    ///
    /// The exit status is 0 if it may, and 1 otherwise. Harm that no waiting avoids, as with a topic that has one replica,
    /// is listed but is no obstacle.
    SafeToStop(SafeToStop),
    /// Move leadership away from a broker for maintenance.
    ///
    /// The broker stays in sync, so nothing has to be copied afterwards. It leads no partitions until the mode is
    /// turned off, even after a restart. `on` changes nothing unless the broker is safe to stop.
    Maintenance(Maintenance),
    /// Move all replicas away from brokers, for example before they are removed.
    ///
    /// The brokers are also put into maintenance mode, so that they get no new replicas. `drain` and `balance` keep the
    /// replicas of a partition in different racks if they can. A partition without a leader can't be copied: they move
    /// the others, and then fail with its name.
    Drain(Drain),
    /// Spread each topic's replicas and leaders, their bytes and their traffic evenly over all brokers, for example after adding one.
    Balance(placement::Balance),
    /// Move the replicas of one partition to the brokers that you name.
    Move(Move),
    /// Show the partitions that are moving, with their progress and throttles; cancel or throttle the moves.
    Moves(Moves),
    /// Let the preferred replica of each partition lead, for example after restarts.
    ///
    /// The preferred replica is the first one. The command waits up to 30 seconds for it to be in sync.
    ///
    /// The exit status is 1 if a preferred replica can't lead, unless its broker is in maintenance.
    Elect(Elect),
    /// Unregister a stopped broker that will never come back.
    Forget(Forget),
}

impl ClusterCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            ClusterCommand::Health(flags)
            | ClusterCommand::Brokers(flags)
            | ClusterCommand::Disks { brokers: flags, .. }
            | ClusterCommand::Quorum(flags) => flags,
            ClusterCommand::Erase(command) => &command.brokers,
            ClusterCommand::GiveUp(command) => &command.brokers,
            ClusterCommand::Version(command) => &command.brokers,
            ClusterCommand::SafeToStop(command) => &command.brokers,
            ClusterCommand::Maintenance(command) => &command.brokers,
            ClusterCommand::Drain(command) => &command.flags.brokers,
            ClusterCommand::Balance(command) => &command.flags.brokers,
            ClusterCommand::Forget(command) => &command.brokers,
            ClusterCommand::Voters(command) => command.brokers(),
            ClusterCommand::Move(command) => &command.brokers,
            ClusterCommand::Moves(command) => command.brokers(),
            ClusterCommand::Elect(command) => &command.brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &ClusterCommand) -> Result<Report, ClientError> {
    match command {
        ClusterCommand::Health(_) => health::run(session).await,
        ClusterCommand::Brokers(_) => brokers(session).await,
        ClusterCommand::Disks { admin, .. } => disks(session, admin).await,
        ClusterCommand::Erase(command) => storage::erase(session, command).await,
        ClusterCommand::GiveUp(command) => storage::give_up(session, command).await,
        ClusterCommand::Quorum(_) => quorum(session).await,
        ClusterCommand::Version(command) => version::run(session, command).await,
        ClusterCommand::SafeToStop(command) => stopping::run(session, command).await,
        ClusterCommand::Maintenance(command) => maintenance::run(session, command).await,
        ClusterCommand::Drain(command) => placement::drain(session, command).await,
        ClusterCommand::Balance(command) => placement::balance(session, command).await,
        ClusterCommand::Forget(command) => placement::forget(session, command).await,
        ClusterCommand::Voters(command) => voters::run(session, command).await,
        ClusterCommand::Move(command) => placement::move_partition(session, command).await,
        ClusterCommand::Moves(command) => placement::control_moves(session, command).await,
        ClusterCommand::Elect(command) => elect::run(session, command).await,
    }
}

async fn brokers(session: &mut Session) -> Result<Report, ClientError> {
    let mut problems = Vec::from_iter(session.staleness().await?);
    let answer = session.metadata(None).await?;
    let dirs = session.run_each(|id| cluster::disks(id, None).catching()).await?;
    let modes = maintenance::modes(session).await?;
    let columns =
        &["broker", "address", "rack", "leads", "replicas", "used bytes", "free bytes", "maintenance"];
    let mut table = Table::new("brokers", columns);
    let partitions = || answer.topics.iter().flat_map(|topic| &topic.partitions);
    for (id, dirs) in dirs {
        let Some(broker) = answer.brokers.iter().find(|broker| broker.node_id == id) else { continue };
        let dirs = dirs.map_err(|error| problems.push(explain(&error))).ok().and_then(Result::ok);
        let (used, free) = dirs.as_ref().map_or((None, None), disk_use);
        table.row([
            id.into(),
            format!("{}:{}", broker.host, broker.port).into(),
            broker.rack.as_deref().into(),
            partitions().filter(|partition| partition.leader_id == id).count().into(),
            partitions().filter(|partition| partition.replica_nodes.contains(&id)).count().into(),
            used.map_or(Cell::Missing, Cell::Bytes),
            free.map_or(Cell::Missing, Cell::Bytes),
            modes.get(&id).copied().flatten().into(),
        ]);
    }
    let mut absent: SortedMap<i32, usize> = SortedMap::new();
    for id in partitions().flat_map(|partition| &partition.replica_nodes) {
        if answer.brokers.iter().all(|broker| broker.node_id != *id) {
            *absent.entry(*id).or_default() += 1;
        }
    }
    let absent = absent.into_iter();
    problems.extend(
        absent.map(|(id, count)| format!("broker {id} doesn't run, and has {}", counted(count, "replica"))),
    );
    Ok(Report { problems, ..Report::default() }.table(table))
}

/// The size of a broker's partitions, and its free disk space; `None` if the broker doesn't say.
fn disk_use(dirs: &Disks) -> (Option<i64>, Option<i64>) {
    if dirs.0.is_empty() {
        return (None, None);
    }
    let free = dirs
        .0
        .iter()
        .filter(|dir| dir.error_code == 0)
        .map(|dir| dir.usable_bytes)
        .try_fold(0_i64, |sum, free| {
            Some(free).filter(|free| *free >= 0).and_then(|free| sum.checked_add(free))
        });
    (Some(dirs.replicas().map(|(.., bytes)| bytes).sum()), free)
}

async fn disks(session: &mut Session, flags: &AdminFlags) -> Result<Report, ClientError> {
    let (answer, admin) =
        (session.metadata(None).await?, flags.admin.clone().or_else(|| session.admin.clone()));
    let brokers: Vec<i32> = answer.brokers.iter().map(|broker| broker.node_id).collect();
    Ok(match doctor::broker_report(session, &answer, admin.as_deref()).await {
        Ok(report) => disks_report(&brokers, &report.disks),
        Err(why) => {
            let problem = format!("no Ringlog broker answers ({why}); name its admin.listen with --admin");
            Report { problems: vec![problem], ..Report::default() }
        }
    })
}

fn disks_report(brokers: &[i32], disks: &[DiskUse]) -> Report {
    let columns =
        &["broker", "record bytes", "dead bytes", "spare bytes", "other bytes", "free bytes", "directory"];
    let mut table = Table::new("disks", columns);
    let cell = |bytes: u64| Cell::Bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
    for disk in disks {
        table.row([
            disk.broker.into(),
            cell(disk.record_bytes),
            cell(disk.dead_bytes),
            cell(disk.spare_bytes),
            cell(disk.other_bytes),
            cell(disk.free_bytes),
            disk.dir.as_str().into(),
        ]);
    }
    let silent = brokers.iter().filter(|id| !disks.iter().any(|disk| disk.broker == **id));
    let problems = silent.map(|id| format!("broker {id} hasn't reported its disk")).collect();
    let report = with_dirs(Report { problems, ..Report::default() }.table(table), disks);
    let mut tiered = Table::new(
        "tiered",
        &["broker", "local bytes", "remote bytes", "upload lag seconds", "store requests", "store errors"],
    );
    let count = |count: u64| Cell::from(i64::try_from(count).unwrap_or(i64::MAX));
    for (broker, it) in disks.iter().filter_map(|disk| Some((disk.broker, disk.store?))) {
        tiered.row([
            broker.into(),
            cell(it.local_bytes),
            cell(it.remote_bytes),
            count(it.lag_ms / 1000),
            count(it.requests),
            count(it.errors),
        ]);
    }
    if disks.iter().any(|disk| disk.store.is_some()) { report.table(tiered) } else { report }
}

/// Adds the state and the load of the directories of the brokers that have several.
fn with_dirs(mut report: Report, disks: &[DiskUse]) -> Report {
    let columns = &[
        "broker",
        "state",
        "cordoned",
        "replicas",
        "busy percent",
        "written bytes per second",
        "read bytes per second",
        "directory",
    ];
    let (mut table, number) =
        (Table::new("directories", columns), |value: u64| i64::try_from(value).unwrap_or(i64::MAX));
    for (DiskUse { broker, dir, .. }, it) in
        disks.iter().filter_map(|disk| Some((disk, disk.detail.as_ref()?)))
    {
        table.row([
            (*broker).into(),
            it.state.as_str().into(),
            it.is_cordoned.into(),
            number(it.replicas).into(),
            number(it.busy_percent).into(),
            Cell::Bytes(number(it.written_bytes_per_second)),
            Cell::Bytes(number(it.read_bytes_per_second)),
            dir.as_str().into(),
        ]);
        report
            .problems
            .extend((!it.why.is_empty()).then(|| format!("{dir} of broker {broker} is offline: {}", it.why)));
    }
    if table.rows.is_empty() { report } else { report.table(table) }
}

async fn quorum(session: &mut Session) -> Result<Report, ClientError> {
    let (partition, _) = session.run(quorum::describe()).await?;
    let voters = partition.current_voters.iter();
    let end =
        voters.filter(|voter| voter.replica_id == partition.leader_id).map(|voter| voter.log_end_offset);
    let end = end.max().unwrap_or(partition.high_watermark);
    let mut table = Table::new("nodes", &["node", "role", "log end", "lag", "last caught up"]);
    let mut add = |replica: &ReplicaState, role: &str| {
        table.row([
            replica.replica_id.into(),
            role.into(),
            replica.log_end_offset.into(),
            (end - replica.log_end_offset).max(0).into(),
            Cell::from(time_text(replica.last_caught_up_timestamp)),
        ]);
    };
    for voter in &partition.current_voters {
        add(voter, if voter.replica_id == partition.leader_id { "leader" } else { "voter" });
    }
    partition.observers.iter().for_each(|observer| add(observer, "observer"));
    Ok(Report::default()
        .fact("leader", partition.leader_id)
        .fact("epoch", partition.leader_epoch)
        .fact("high watermark", partition.high_watermark)
        .table(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_whose_disk_is_unknown_is_named() {
        let disk = DiskUse { broker: 1, dead_bytes: 7, ..DiskUse::default() };
        let report = disks_report(&[1, 2], &[disk]);
        let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(json["disks"][0]["dead_bytes"], 7);
        assert_eq!(report.problems, ["broker 2 hasn't reported its disk"]);
    }
}

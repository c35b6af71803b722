//! `ringlog cluster drain`, `balance` and `forget`: move replicas between brokers, and remove a broker for good. Also
//! changes the number of replicas of a topic.
//!
//! | file | duty |
//! |---|---|
//! | `places` | where the replicas are, and how large |
//! | `traffic` | how busy the partitions are |
//! | `moves` | moves them, and prints the progress |
//! | `throttle` | limits how fast they move |
//! | `control` | `cluster move` and `cluster moves` |

mod control;
mod moves;
mod places;
mod throttle;
mod traffic;

pub(crate) use control::{Move, Moves, control_moves, move_partition};

use super::activity::AdminFlags;
use super::confirm::ConfirmFlags;
use super::report::Report;
use super::session::{BrokerFlags, Session};
use super::{elect, maintenance};
use clap::Args;
use moves::carry_out;
use places::{Places, table_of};
use ringlog_admin::cluster::unregister;
use ringlog_admin::moves::Factor;
use ringlog_base::SortedSet;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use std::time::Duration;

/// Default number of partitions that move at the same time.
const AT_ONCE: u16 = 10;

/// Time between two checks whether reassignments that were already in progress have finished.
const LEAVING_PAUSE: Duration = Duration::from_millis(500);

/// How replicas are moved.
#[derive(Clone, Debug, Args)]
pub(crate) struct MoveFlags {
    /// Show what would move, and move nothing.
    #[arg(long)]
    dry_run: bool,
    /// Number of partitions that move at the same time. Fewer disturb clients less.
    #[arg(long, value_name = "N", default_value_t = AT_ONCE, value_parser = clap::value_parser!(u16).range(1..))]
    at_once: u16,
    /// Let each broker send and receive at most this many bytes per second for the moves, such as 50MB.
    #[arg(long, value_name = "RATE", value_parser = crate::units::parse_rate)]
    throttle: Option<i64>,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// The arguments of `ringlog cluster drain`: the brokers to move all replicas away from.
#[derive(Clone, Debug, Args)]
pub struct Drain {
    /// IDs of the brokers.
    #[arg(required = true, value_name = "BROKER")]
    ids: Vec<i32>,
    #[command(flatten)]
    pub(crate) flags: MoveFlags,
}

/// The arguments of `ringlog cluster balance`.
#[derive(Clone, Debug, Args)]
pub struct Balance {
    /// Measure the traffic of the partitions for this long, to even out that of the leaders.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = crate::units::parse_duration)]
    measure_for: Duration,
    #[command(flatten)]
    admin: AdminFlags,
    #[command(flatten)]
    pub(crate) flags: MoveFlags,
}

/// The arguments of `ringlog cluster forget`: the broker to unregister.
#[derive(Clone, Debug, Args)]
pub struct Forget {
    /// ID of the broker.
    #[arg(value_name = "BROKER")]
    id: i32,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// Moves all replicas away from brokers. The brokers stay in maintenance afterwards, so that they get no new replicas.
pub(crate) async fn drain(session: &mut Session, command: &Drain) -> Result<Report, ClientError> {
    let leaving: SortedSet<i32> = command.ids.iter().copied().collect();
    let mut report = Report::default();
    // Check first that enough other brokers exist, so that a drain that can't succeed doesn't move leadership.
    let places = Places::gather(session).await?;
    leaving.iter().try_for_each(|id| places.check_known(*id))?;
    places.placements().drain(&leaving).map_err(|at| places.too_few_brokers(at))?;
    if !command.flags.dry_run {
        maintenance::begin_where_possible(session, &leaving).await?;
    }
    // Repeat, because topics that are created during the drain may get replicas on the drained brokers.
    loop {
        let places = Places::gather(session).await?;
        let mut changes = places.placements().drain(&leaving).map_err(|at| places.too_few_brokers(at))?;
        report.problems = places.remove_offline(&mut changes).into_iter().collect();
        let changes = places.changes(changes);
        if changes.is_empty() {
            if !report.problems.is_empty() {
                return Ok(report);
            }
            if command.flags.dry_run || !places.is_leaving(&leaving) {
                return Ok(report.fact("drained brokers", &command.ids[..]));
            }
            session.world.sleep(LEAVING_PAUSE).await;
            continue;
        }
        report = report.table(table_of(&changes));
        if command.flags.dry_run {
            return Ok(report);
        }
        carry_out(session, changes, command.flags.at_once, Factor::Stays, command.flags.throttle).await?;
    }
}

pub(crate) async fn balance(session: &mut Session, command: &Balance) -> Result<Report, ClientError> {
    let Balance { measure_for, admin, flags } = command;
    let traffic = traffic::measure(session, admin.admin.as_deref(), *measure_for).await;
    let mut places = Places::gather(session).await?;
    let basis = match traffic {
        Ok(traffic) => {
            places.set_traffic(&traffic);
            "traffic".to_owned()
        }
        Err(why) => format!("size ({why})"),
    };
    let mut changes = places.placements().balance(usize::MAX);
    let problems = places.remove_offline(&mut changes).into_iter().collect();
    let changes = places.changes(changes);
    let mut report = Report { problems, ..Report::default() }.fact("leaders evened by", basis.as_str());
    let left_out = places.left_out();
    if !left_out.is_empty() {
        report = report.fact("left out, in maintenance or cordoned", &left_out[..]);
    }
    let report = report.table(table_of(&changes));
    if !flags.dry_run {
        let moved = Vec::from_iter(changes.iter().map(|it| (it.topic.clone(), it.partition)));
        carry_out(session, changes, flags.at_once, Factor::Stays, flags.throttle).await?;
        elect::prefer(session, &moved).await?;
    }
    Ok(report)
}

/// Changes the replication factor of a topic, and waits until the replicas are in sync. With `validate_only`, only
/// checks that the change is possible.
pub(crate) async fn set_factor(
    session: &mut Session,
    topic: &str,
    factor: u16,
    validate_only: bool,
) -> Result<(), ClientError> {
    session.topic(topic).await?;
    let places = Places::gather(session).await?;
    let changes = places.placements().set_factor(places.of_topic(topic), factor.into());
    let mut changes = changes.map_err(|at| places.too_few_brokers(at))?;
    if let Some(why) = places.remove_offline(&mut changes) {
        return Err(ClientError::Missing { what: "nothing was changed", why });
    }
    places.check_in_sync(&changes)?;
    if validate_only {
        return Ok(());
    }
    let changes = places.changes(changes);
    carry_out(session, changes, AT_ONCE, Factor::Changes, None).await
}

pub(crate) async fn forget(session: &mut Session, command: &Forget) -> Result<Report, ClientError> {
    let answer = session.metadata(None).await?;
    let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
    let left = partitions.filter(|partition| partition.replica_nodes.contains(&command.id)).count();
    if left > 0 {
        let id = command.id;
        let why =
            format!("broker {id} has replicas of {left} partitions; run `ringlog cluster drain {id}` first");
        return Err(ClientError::Missing { what: "cluster", why });
    }
    let subject = format!("broker {}", command.id);
    let state =
        if answer.brokers.iter().any(|it| it.node_id == command.id) { "still runs" } else { "doesn't run" };
    let loss = format!("the registration of {subject}, which has 0 replicas and {state}");
    if let Some(preview) = command.confirm.review(session, &subject, &[loss]).await? {
        return Ok(preview);
    }
    session.run(unregister(command.id)).await?;
    Ok(Report::default().fact("forgotten broker", command.id))
}

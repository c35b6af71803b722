//! `ringlog cluster move` and `moves`: moves one partition, and shows, throttles and cancels the moves in progress.

use super::moves::{self, carry_out};
use super::places::{Change, table_of};
use super::throttle;
use crate::contents::{Selector, partitions_of, place_text};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::units::{parse_rate, size_text};
use clap::{Args, Subcommand};
use ringlog_admin::moves::Factor;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use std::slice;
use std::time::Duration;

/// How long the metadata of a broker may lag behind the end of a move.
const METADATA_LAG_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Args)]
pub struct Move {
    /// The partition.
    #[arg(value_name = "TOPIC:PARTITION")]
    partition: Selector,
    /// The brokers that will have its replicas, separated by commas. The first is the preferred leader.
    #[arg(long, required = true, value_name = "BROKERS", value_delimiter = ',')]
    to: Vec<i32>,
    /// Copy at most this many bytes per second, such as 10MB.
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    throttle: Option<i64>,
    /// End as soon as the move has begun. A throttle then stays until `ringlog cluster moves throttle off`.
    #[arg(long)]
    no_wait: bool,
    /// Show what would move, and move nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Moves {
    #[command(subcommand)]
    command: Option<MovesCommand>,
    #[command(flatten)]
    brokers: BrokerFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum MovesCommand {
    /// Cancel moves, and remove their throttles. The partitions keep the replicas that they had before.
    ///
    /// Stop a running `drain` or `balance` first, or it starts further moves. A move can't be cancelled while
    /// min.insync.replicas is met only with its new replicas.
    Cancel {
        /// Only the moves of this topic, or of one partition of it. Without this flag, all moves.
        #[arg(long, value_name = "TOPIC[:PARTITION]")]
        topic: Vec<Selector>,
        /// Show the moves that would be cancelled, and cancel nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Limit how fast each broker sends and receives the replicas that are moving, or remove all limits.
    Throttle {
        /// Bytes per second, such as 10MB, or `off`.
        #[arg(value_name = "RATE|off", value_parser = parse_limit)]
        limit: Limit,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
}

#[derive(Clone, Copy, Debug)]
enum Limit {
    Rate(i64),
    Off,
}

fn parse_limit(text: &str) -> Result<Limit, String> {
    if text == "off" { Ok(Limit::Off) } else { parse_rate(text).map(Limit::Rate) }
}

impl Moves {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match &self.command {
            None => &self.brokers,
            Some(MovesCommand::Cancel { brokers, .. } | MovesCommand::Throttle { brokers, .. }) => brokers,
        }
    }
}

pub(crate) async fn control_moves(session: &mut Session, flags: &Moves) -> Result<Report, ClientError> {
    match &flags.command {
        None => list(session).await,
        Some(MovesCommand::Cancel { topic, dry_run, .. }) => cancel(session, topic, *dry_run).await,
        Some(MovesCommand::Throttle { limit: Limit::Off, .. }) => {
            throttle::remove(session, None).await?;
            Ok(Report::default().fact("throttle", Cell::Formatted("off".to_owned(), serde_json::Value::Null)))
        }
        Some(MovesCommand::Throttle { limit: Limit::Rate(rate), .. }) => {
            let changes = in_progress(session).await?;
            throttle::set(session, &changes, *rate).await?;
            let rate = Cell::Formatted(size_text(*rate) + "/s", (*rate).into());
            Ok(Report::default().fact("throttle", rate).fact("moves", changes.len()))
        }
    }
}

/// The moves in progress, without their sizes.
async fn in_progress(session: &mut Session) -> Result<Vec<Change>, ClientError> {
    let moves = moves::under_way(session).await?.into_iter();
    Ok(moves
        .map(|((topic, partition), it)| Change {
            topic,
            partition,
            from: it.before,
            to: it.after,
            bytes: None,
        })
        .collect())
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let changes = in_progress(session).await?;
    let sizes = session.replica_sizes().await?;
    let lists = throttle::lists(session, &throttle::topics_of(&changes)).await?;
    let rates = throttle::rates_table(session).await?;
    let columns = &["topic", "partition", "replicas", "new replicas", "bytes to copy", "copied", "throttled"];
    let mut table = Table::new("moves", columns);
    for change in changes {
        let place = (change.topic.clone(), change.partition);
        let new = change.to.iter().filter(|broker| !change.from.contains(broker));
        let copied = new.map(|broker| sizes.of_replica(&place, *broker)).collect();
        let change = Change { bytes: sizes.of_partition(&place), ..change };
        let is_listed = lists.get(&place.0).is_some_and(|lists| throttle::has_partition(lists, place.1));
        table.row([
            place.0.into(),
            place.1.into(),
            change.from[..].into(),
            change.to[..].into(),
            Cell::bytes(change.bytes_to_copy()),
            Cell::bytes(copied),
            (is_listed && !rates.rows.is_empty()).into(),
        ]);
    }
    Ok(Report::default().table(table).table(rates))
}

async fn cancel(session: &mut Session, selectors: &[Selector], dry_run: bool) -> Result<Report, ClientError> {
    session.select(selectors).await?;
    let is_selected = |change: &Change| {
        let place = (change.topic.clone(), change.partition);
        selectors.is_empty() || selectors.iter().any(|selector| selector.matches(&place))
    };
    let mut problems = Vec::new();
    let (mut changes, mut others): (Vec<Change>, Vec<Change>) =
        in_progress(session).await?.into_iter().partition(is_selected);
    if !dry_run && !changes.is_empty() {
        for refusal in moves::cancel(session, &changes).await? {
            others.extend(
                changes.extract_if(.., |it| refusal.subject == format!("{}-{}", it.topic, it.partition)),
            );
            problems.push(ClientError::from(refusal).to_string());
        }
        let mut topics = throttle::topics_of(&changes);
        topics.retain(|topic| others.iter().all(|other| other.topic != *topic));
        throttle::remove(session, Some(&topics)).await?;
    }
    let mut table = Table::new("moves", &["topic", "partition", "replicas"]);
    changes
        .iter()
        .for_each(|it| table.row([it.topic.as_str().into(), it.partition.into(), it.from[..].into()]));
    let report = Report { problems, ..Report::default() };
    Ok(report.fact(if dry_run { "would cancel" } else { "cancelled" }, changes.len()).table(table))
}

pub(crate) async fn move_partition(session: &mut Session, flags: &Move) -> Result<Report, ClientError> {
    let refusal = |why| Err(ClientError::Missing { what: "nothing was changed", why });
    let topics = session.select(slice::from_ref(&flags.partition)).await?;
    let partitions = partitions_of(&topics);
    let Some((place, partition)) = partitions.first_key_value().filter(|_| partitions.len() == 1) else {
        return refusal(format!("name one partition, such as {}:0", flags.partition.topic));
    };
    let moving = moves::under_way(session).await?.remove(place);
    let from = moving.map_or_else(|| partition.replica_nodes.clone(), |moving| moving.before);
    if from.len() != flags.to.len() {
        let (name, count) = (place_text(place), from.len());
        return refusal(format!(
            "--to must name as many brokers as {name} has replicas ({count}); `ringlog topic alter --replicas` changes \
             their number"
        ));
    }
    let running = session.broker_ids().await?;
    if let Some(id) = flags.to.iter().find(|id| !running.contains(id) && !from.contains(id)) {
        return refusal(format!("the cluster has no broker {id} that runs; see `ringlog cluster brokers`"));
    }
    let bytes = session.replica_sizes().await?.of_partition(place);
    let changes =
        vec![Change { topic: place.0.clone(), partition: place.1, from, to: flags.to.clone(), bytes }];
    let report = Report::default().table(table_of(&changes));
    if flags.dry_run {
        return Ok(report);
    }
    if flags.no_wait {
        if let Some(rate) = flags.throttle {
            throttle::set(session, &changes, rate).await?;
        }
        return moves::begin(session, &changes, Factor::Stays).await.map(|()| report);
    }
    carry_out(session, changes, 1, Factor::Stays, flags.throttle).await?;
    let until = session.world.mono() + METADATA_LAG_MAX;
    while session.is_before(until) {
        let topics = session.select(slice::from_ref(&flags.partition)).await?;
        if partitions_of(&topics).values().all(|partition| partition.replica_nodes == flags.to) {
            return Ok(report);
        }
        session.pause().await;
    }
    Err(ClientError::Missing { what: "move", why: "somebody has cancelled or replaced it".to_owned() })
}

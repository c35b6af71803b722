//! `ringlog txn`: lists, describes and aborts transactions.

mod hanging;

use super::advice::explain;
use super::confirm::{ConfirmFlags, counted};
use super::position::time_text;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::{Args, Subcommand};
pub(crate) use hanging::hanging_transactions;
use ringlog_admin::transactions::{self, ListedTransaction, ONGOING, TransactionState};
use ringlog_base::{Order, SortedMap};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::Str;
use std::time::Duration;

/// The transaction timeout of the producer that takes over a transactional ID, in ms. It never begins a transaction.
const TIMEOUT_MS: i32 = 60_000;

#[derive(Clone, Debug, Subcommand)]
pub enum TxnCommand {
    /// List the transactional IDs, with the states of their transactions, and the ages of open ones.
    List {
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Show the transaction of a transactional ID, and the partitions that it has written to.
    Describe {
        /// The transactional ID.
        id: String,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Find transactions that are open in a partition, although their coordinator has forgotten them.
    ///
    /// Hanging transactions block read_committed consumers.
    Hanging {
        /// Look only at this topic.
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// Show only transactions that have been idle for at least this long.
        #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = crate::units::parse_duration)]
        idle: Duration,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Abort the transaction of a transactional ID and fence its producer. With --topic, abort a hanging transaction.
    Abort(AbortTxn),
}

#[derive(Clone, Debug, Args)]
pub struct AbortTxn {
    /// The transactional ID.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    id: Option<String>,
    /// The topic with the hanging transaction.
    #[arg(long, value_name = "NAME", requires = "partition", requires = "start_offset")]
    topic: Option<String>,
    /// The partition with the hanging transaction.
    #[arg(short, long, value_name = "N", requires = "topic")]
    partition: Option<i32>,
    /// The first offset of the hanging transaction.
    #[arg(long, value_name = "OFFSET", requires = "topic")]
    start_offset: Option<i64>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

impl TxnCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            TxnCommand::List { brokers }
            | TxnCommand::Describe { brokers, .. }
            | TxnCommand::Hanging { brokers, .. }
            | TxnCommand::Abort(AbortTxn { brokers, .. }) => brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &TxnCommand) -> Result<Report, ClientError> {
    match command {
        TxnCommand::List { .. } => list(session).await,
        TxnCommand::Describe { id, .. } => describe(session, id).await,
        TxnCommand::Hanging { topic, idle, .. } => hanging::find(session, topic.as_deref(), *idle).await,
        TxnCommand::Abort(AbortTxn { topic: Some(topic), partition, start_offset, confirm, .. }) => {
            let place = (topic.clone(), partition.unwrap_or(0));
            hanging::abort(session, &place, start_offset.unwrap_or(0), confirm).await
        }
        TxnCommand::Abort(flags) => {
            abort(session, flags.id.as_deref().unwrap_or_default(), &flags.confirm).await
        }
    }
}

/// The transactional IDs with their coordinators, and a problem for each coordinator that doesn't answer.
async fn list_transactions(
    session: &mut Session,
) -> Result<(Vec<(ListedTransaction, i32)>, Vec<String>), ClientError> {
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for (id, listed) in session.run_each(|id| transactions::list(id, &[], None)).await? {
        match listed {
            Ok(listed) => found.extend(listed.into_iter().map(|it| (it, id))),
            Err(error) => problems.push(explain(&error)),
        }
    }
    found.order_by(|a, b| a.0.transactional_id.cmp(&b.0.transactional_id));
    Ok((found, problems))
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let (found, problems) = list_transactions(session).await?;
    let (open, now_ms) = (open_transactions(session, &found).await, session.world.wall_ms());
    let columns = &["transactional id", "state", "open seconds", "producer id", "coordinator"];
    let mut table = Table::new("transactions", columns);
    for (it, coordinator) in found {
        let (id, state) = (&*it.transactional_id, &*it.transaction_state);
        let age = open.get(id).map(|open| (now_ms - open.transaction_start_time_ms).max(0) / 1000);
        table.row([id.into(), state.into(), age.into(), it.producer_id.into(), coordinator.into()]);
    }
    Ok(Report { problems, ..Report::default() }.table(table))
}

/// The open transactions of all coordinators that answer, by transactional ID.
pub(crate) async fn all_open_transactions(
    session: &mut Session,
) -> Result<SortedMap<String, TransactionState>, ClientError> {
    let (listed, _) = list_transactions(session).await?;
    Ok(open_transactions(session, &listed).await)
}

/// Describes the listed transactions that are still open. A coordinator that doesn't answer is left out.
async fn open_transactions(
    session: &mut Session,
    listed: &[(ListedTransaction, i32)],
) -> SortedMap<String, TransactionState> {
    let (mut ongoing, mut open) = (SortedMap::<i32, Vec<Str>>::new(), SortedMap::new());
    for (it, coordinator) in listed.iter().filter(|(it, _)| &*it.transaction_state == ONGOING) {
        ongoing.entry(*coordinator).or_default().push(it.transactional_id.clone());
    }
    for (coordinator, ids) in ongoing {
        let states = session.run(transactions::describe_listed(coordinator, ids)).await.into_iter().flatten();
        open.extend(
            states
                .filter(|it| &*it.transaction_state == ONGOING)
                .map(|it| (it.transactional_id.to_string(), it)),
        );
    }
    open
}

async fn describe(session: &mut Session, id: &str) -> Result<Report, ClientError> {
    let (state, coordinator) = session.run(transactions::describe(id)).await?;
    let mut table = Table::new("partitions", &["topic", "partition"]);
    for (topic, partition) in transactions::places(&state) {
        table.row([topic.into(), partition.into()]);
    }
    Ok(Report::default()
        .fact("transactional id", id)
        .fact("state", state.transaction_state.to_string())
        .fact("producer id", state.producer_id)
        .fact("producer epoch", i64::from(state.producer_epoch))
        .fact("started", time_text(state.transaction_start_time_ms))
        .fact("timeout ms", state.transaction_timeout_ms)
        .fact("coordinator", coordinator)
        .table(table))
}

/// Aborts a transaction by starting a new producer with the same transactional ID. The coordinator then fences the old
/// producer, and ends its transaction (KIP-98).
async fn abort(session: &mut Session, id: &str, confirm: &ConfirmFlags) -> Result<Report, ClientError> {
    // Check that the transactional ID exists, because InitProducerId would create a mistyped ID.
    let (before, _) = session.run(transactions::describe(id)).await?;
    let partitions = counted(transactions::places(&before).len(), "partition");
    let loss = match time_text(before.transaction_start_time_ms)
        .filter(|_| before.transaction_state == ONGOING)
    {
        Some(start) => format!("the transaction of {id}: what it has written to {partitions} since {start}"),
        None => format!("the session of the producer {id}, which is fenced; it has 0 open transactions"),
    };
    if let Some(preview) = confirm.review(session, &format!("transactional ID {id}"), &[loss]).await? {
        return Ok(preview);
    }
    session.run(transactions::start_producer(Some(id), TIMEOUT_MS)).await?;
    Ok(Report::default().fact("fenced", id).fact("state before", before.transaction_state.to_string()))
}

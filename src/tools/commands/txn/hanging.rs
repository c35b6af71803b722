//! Transactions that are open in a partition, although their coordinator has ended or forgotten them (KIP-664).

use super::list_transactions;
use crate::advice::explain;
use crate::confirm::{ConfirmFlags, counted};
use crate::offsets::{Isolation, LATEST, Place};
use crate::position::time_text;
use crate::report::{Report, Table};
use crate::session::Session;
use ringlog_admin::transactions::{self, ProducerState};
use ringlog_base::SortedSet;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::time::Duration;

/// Finds the hanging transactions of one topic, or of all topics.
pub(super) async fn find(
    session: &mut Session,
    topic: Option<&str>,
    idle: Duration,
) -> Result<Report, ClientError> {
    let topics = match topic {
        Some(name) => vec![session.topic(name).await?],
        None => session.metadata(None).await?.topics,
    };
    let (hanging, problems) = hanging_transactions(session, &topics, idle).await?;
    let columns = &["topic", "partition", "start offset", "producer id", "last written"];
    let mut table = Table::new("hanging transactions", columns);
    for (place, producer) in hanging {
        table.row([
            place.0.into(),
            place.1.into(),
            producer.current_txn_start_offset.into(),
            producer.producer_id.into(),
            time_text(producer.last_timestamp).into(),
        ]);
    }
    Ok(Report { problems, ..Report::default() }.table(table))
}

/// Returns the hanging transactions in these topics, and a message for each coordinator that doesn't answer.
pub(crate) async fn hanging_transactions(
    session: &mut Session,
    topics: &[MetadataResponseTopic],
    idle: Duration,
) -> Result<(Vec<(Place, ProducerState)>, Vec<String>), ClientError> {
    let mut places: Vec<Place> = Vec::new();
    for topic in topics {
        let led = topic.partitions.iter().filter(|partition| partition.leader_id >= 0);
        let name = topic.name.as_deref().unwrap_or_default();
        places.extend(led.map(|partition| (name.to_owned(), partition.partition_index)));
    }
    let oldest = session.world.wall_ms() - i64::try_from(idle.as_millis()).unwrap_or(i64::MAX);
    let mut open = open_transactions(session, &places).await?;
    open.retain(|(_, producer)| producer.last_timestamp <= oldest);
    let (known, problems) = known_transactions(session, &open).await?;
    open.retain(|(place, producer)| !known.contains(&(producer.producer_id, place.clone())));
    Ok((open, problems))
}

/// The transactions that are open in these partitions, as their leaders see it.
async fn open_transactions(
    session: &mut Session,
    places: &[Place],
) -> Result<Vec<(Place, ProducerState)>, ClientError> {
    let mut open = Vec::new();
    for (leader, places) in session.leaders(places).await? {
        open.extend(session.run(transactions::open_in(leader, &places)).await?);
    }
    Ok(open)
}

/// The producer IDs and partitions of the open transactions that their coordinators still know. A coordinator that
/// doesn't answer is reported as a problem, because its transactions would look as if they were hanging.
async fn known_transactions(
    session: &mut Session,
    open: &[(Place, ProducerState)],
) -> Result<(SortedSet<(i64, Place)>, Vec<String>), ClientError> {
    let mut known = SortedSet::new();
    if open.is_empty() {
        return Ok((known, Vec::new()));
    }
    let (listed, mut problems) = list_transactions(session).await?;
    if let Some(problem) = problems.first() {
        return Err(ClientError::Missing { what: "coordinators", why: problem.clone() });
    }
    let producers: SortedSet<i64> = open.iter().map(|(_, producer)| producer.producer_id).collect();
    for (it, _) in listed.iter().filter(|(it, _)| producers.contains(&it.producer_id)) {
        match session.run(transactions::describe(&it.transactional_id)).await {
            Ok((state, _)) => {
                known.extend(transactions::places(&state).into_iter().map(|place| (state.producer_id, place)))
            }
            Err(error) => problems.push(explain(&error)),
        }
    }
    Ok((known, problems))
}

/// Writes the marker that ends a hanging transaction.
pub(super) async fn abort(
    session: &mut Session,
    place: &Place,
    start: i64,
    confirm: &ConfirmFlags,
) -> Result<Report, ClientError> {
    let open = open_transactions(session, std::slice::from_ref(place)).await?;
    let Some((_, producer)) = open.iter().find(|(_, producer)| producer.current_txn_start_offset == start)
    else {
        let why = format!(
            "no transaction that began at offset {start} is open in {}-{}; see `ringlog txn hanging`",
            place.0, place.1
        );
        return Err(ClientError::Missing { what: "transaction", why });
    };
    let subject = format!("{}-{}", place.0, place.1);
    let ends = session.list_offsets(std::slice::from_ref(place), LATEST, Isolation::ReadUncommitted).await?;
    let records = counted((ends.get(place).copied().flatten().unwrap_or(start) - start).max(0), "record");
    let loss = format!("the transaction of producer {} in {subject}: up to {records}", producer.producer_id);
    if let Some(preview) = confirm.review(session, &subject, &[loss]).await? {
        return Ok(preview);
    }
    let leader = session.leaders(std::slice::from_ref(place)).await?.into_keys().next().unwrap_or(0);
    session.run(transactions::abort_hanging(leader, place, producer)).await?;
    Ok(Report::default()
        .fact("aborted", subject)
        .fact("start offset", start)
        .fact("producer id", producer.producer_id))
}

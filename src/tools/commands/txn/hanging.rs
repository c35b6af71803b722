//! Transactions that are open in a partition, although their coordinator has ended or forgotten them (KIP-664).

use super::{list_transactions, transaction};
use crate::advice::explain;
use crate::confirm::{ConfirmFlags, counted};
use crate::offsets::{Isolation, LATEST, Place};
use crate::position::time_text;
use crate::report::{Report, Table};
use crate::session::Session;
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_io::World as _;
use ringlog_wire::Str;
use ringlog_wire::generated::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use ringlog_wire::generated::describe_producers_response::{DescribeProducersResponse, ProducerState};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use ringlog_wire::generated::write_txn_markers_response::WriteTxnMarkersResponse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Whether the error code means that the coordinator is still completing the transactional ID's previous transaction.
pub(super) fn is_ending(code: i16) -> bool {
    code == ErrorCode::ConcurrentTransactions.code()
}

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
        let mut topics: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
        places.iter().for_each(|(topic, partition)| topics.entry(topic).or_default().push(*partition));
        let topics = topics.into_iter();
        let topics = topics
            .map(|(name, partition_indexes)| TopicRequest { name: Str::from(&**name), partition_indexes });
        let request = DescribeProducersRequest { topics: topics.collect() };
        let broker = session.broker(leader).await?;
        let answer: DescribeProducersResponse = broker.call(api::DESCRIBE_PRODUCERS, &request).await?;
        for topic in answer.topics {
            for partition in topic.partitions {
                let place = (topic.name.to_string(), partition.partition_index);
                if partition.error_code != 0 {
                    let (subject, message) =
                        (format!("{}-{}", place.0, place.1), partition.error_message.as_deref());
                    return Err(broker.refused(
                        api::DESCRIBE_PRODUCERS,
                        &subject,
                        partition.error_code,
                        message,
                    ));
                }
                let producers = partition.active_producers.into_iter();
                let producers = producers.filter(|producer| producer.current_txn_start_offset >= 0);
                open.extend(producers.map(|producer| (place.clone(), producer)));
            }
        }
    }
    Ok(open)
}

/// The producer IDs and partitions of the open transactions that their coordinators still know. A coordinator that
/// doesn't answer is reported as a problem, because its transactions would look as if they were hanging.
async fn known_transactions(
    session: &mut Session,
    open: &[(Place, ProducerState)],
) -> Result<(BTreeSet<(i64, Place)>, Vec<String>), ClientError> {
    let mut known = BTreeSet::new();
    if open.is_empty() {
        return Ok((known, Vec::new()));
    }
    let (listed, mut problems) = list_transactions(session).await?;
    if let Some(problem) = problems.first() {
        return Err(ClientError::Missing { what: "coordinators", why: problem.clone() });
    }
    let producers: BTreeSet<i64> = open.iter().map(|(_, producer)| producer.producer_id).collect();
    for it in listed.iter().filter(|it| producers.contains(&it.producer)) {
        match transaction(session, &it.id).await {
            Ok((state, _)) => {
                for topic in &state.topics {
                    let places =
                        topic.partitions.iter().map(|partition| (topic.topic.to_string(), *partition));
                    known.extend(places.map(|place| (state.producer_id, place)));
                }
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
    let marker = WritableTxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
        transaction_result: false,
        topics: vec![WritableTxnMarkerTopic {
            name: place.0.as_str().into(),
            partition_indexes: vec![place.1],
        }],
        // A producer that has never finished a transaction has no coordinator epoch.
        coordinator_epoch: producer.coordinator_epoch.max(0),
        ..WritableTxnMarker::default()
    };
    let leaders = session.leaders(std::slice::from_ref(place)).await?;
    let broker = session.broker(leaders.keys().next().copied().unwrap_or(0)).await?;
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let answer: WriteTxnMarkersResponse = broker.call(api::WRITE_TXN_MARKERS, &request).await?;
    let partitions =
        answer.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
    match partitions.map(|partition| partition.error_code).find(|code| *code != 0) {
        Some(code) => Err(broker.refused(api::WRITE_TXN_MARKERS, &subject, code, None)),
        None => Ok(Report::default()
            .fact("aborted", subject)
            .fact("start offset", start)
            .fact("producer id", producer.producer_id)),
    }
}

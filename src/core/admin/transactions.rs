//! Lists, describes and aborts transactions (KIP-664).

use super::{CoordinatorType, Operation, Place, Recipient, api, by_topic, place_text};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_producers_request::TopicRequest;
pub use ringlog_wire::generated::describe_producers_response::ProducerState;
pub use ringlog_wire::generated::describe_transactions_response::TransactionState;
pub use ringlog_wire::generated::list_transactions_response::TransactionState as ListedTransaction;
use ringlog_wire::generated::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ringlog_wire::generated::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
    ListTransactionsResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

/// The state of a transaction that is neither committed nor aborted yet.
pub const ONGOING: &str = "Ongoing";

fn coordinator(id: &str) -> Recipient {
    Recipient::Coordinator(CoordinatorType::Transaction, id.to_owned())
}

/// The partitions that a transaction has written to.
#[must_use]
pub fn places(transaction: &TransactionState) -> Vec<Place> {
    let topics = transaction.topics.iter();
    topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic.to_string(), *index))).collect()
}

/// The transactional IDs that a broker coordinates. Without `states`, those in any state.
pub fn list(broker: i32, states: &[&str], older_than_ms: Option<i64>) -> Operation<Vec<ListedTransaction>> {
    let request = ListTransactionsRequest {
        state_filters: states.iter().map(|state| (*state).into()).collect(),
        duration_filter: older_than_ms.unwrap_or(-1),
        ..Default::default()
    };
    Operation::new(
        api::LIST_TRANSACTIONS,
        Recipient::Broker(broker),
        request,
        |it: ListTransactionsResponse, reply| {
            reply.check("its transactions", it.error_code, None).map(|()| it.transaction_states)
        },
    )
}

/// Describes the transactions that a broker has listed. A transaction that the broker refuses has an empty state.
pub fn describe_listed(broker: i32, transactional_ids: Vec<Str>) -> Operation<Vec<TransactionState>> {
    let (api, request) = (api::DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest { transactional_ids });
    Operation::new(api, Recipient::Broker(broker), request, |it: DescribeTransactionsResponse, _| {
        Ok(it.transaction_states)
    })
}

/// The transaction of a transactional ID, and the broker that has answered.
pub fn describe(id: &str) -> Operation<(TransactionState, String)> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
    let (api, subject) = (api::DESCRIBE_TRANSACTIONS, format!("transactional ID {id}"));
    Operation::new(api, coordinator(id), request, move |it: DescribeTransactionsResponse, reply| {
        let state = reply.only(&subject, it.transaction_states)?;
        reply.check(&subject, state.error_code, None).map(|()| (state, reply.broker.clone()))
    })
}

/// Starts a producer, and returns its ID and epoch. With a transactional ID, the coordinator fences the ID's former
/// producer and aborts its transaction (KIP-98). It refuses with CONCURRENT_TRANSACTIONS until that is complete.
pub fn start_producer(id: Option<&str>, transaction_timeout_ms: i32) -> Operation<(i64, i16)> {
    let request = InitProducerIdRequest {
        transactional_id: id.map(Into::into),
        transaction_timeout_ms,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    let to = id.map_or(Recipient::AnyBroker, coordinator);
    let subject =
        id.map_or_else(|| "an idempotent producer".to_owned(), |id| format!("transactional ID {id}"));
    Operation::new(api::INIT_PRODUCER_ID, to, request, move |it: InitProducerIdResponse, reply| {
        reply.check(&subject, it.error_code, None).map(|()| (it.producer_id, it.producer_epoch))
    })
}

/// The producers that have a transaction open in these partitions, as their leader sees it.
pub fn open_in(leader: i32, places: &[Place]) -> Operation<Vec<(Place, ProducerState)>> {
    let topic = |(name, partition_indexes): (&str, _)| TopicRequest { name: name.into(), partition_indexes };
    let request = DescribeProducersRequest { topics: by_topic(places).into_iter().map(topic).collect() };
    let api = api::DESCRIBE_PRODUCERS;
    Operation::new(api, Recipient::Broker(leader), request, |it: DescribeProducersResponse, reply| {
        let mut open = Vec::new();
        for topic in it.topics {
            for it in topic.partitions {
                let place = (topic.name.to_string(), it.partition_index);
                reply.check(&place_text(&place), it.error_code, it.error_message.as_ref())?;
                let producers = it.active_producers.into_iter().filter(|it| it.current_txn_start_offset >= 0);
                open.extend(producers.map(|producer| (place.clone(), producer)));
            }
        }
        Ok(open)
    })
}

/// Writes the marker that aborts a producer's transaction in one partition, without its coordinator.
pub fn abort_hanging(leader: i32, place: &Place, producer: &ProducerState) -> Operation<()> {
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
        ..Default::default()
    };
    let (request, subject) = (WriteTxnMarkersRequest { markers: vec![marker] }, place_text(place));
    let api = api::WRITE_TXN_MARKERS;
    Operation::new(api, Recipient::Broker(leader), request, move |it: WriteTxnMarkersResponse, reply| {
        let mut partitions = it.markers.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
        partitions.try_for_each(|it| reply.check(&subject, it.error_code, None))
    })
}

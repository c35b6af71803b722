//! A Kafka client of the simulated broker. It sends typed requests over one connection.

use super::exec::Exec;
use super::net::ClientEnd;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_wire::generated::{InitProducerIdRequest, SCHEMAS};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};
use std::cell::Cell;
use std::time::Duration;

/// The run fails if the broker doesn't respond within this time.
const PATIENCE: Duration = Duration::from_secs(20);

/// An API key and the version of that API that simulated clients use.
#[derive(Clone, Copy, Debug)]
pub struct Call(pub i16, pub i16);

/// Produce, by topic name.
pub const PRODUCE: Call = Call(0, 12);
/// Fetch, by topic name.
pub const FETCH: Call = Call(1, 12);
/// Metadata, by topic name.
pub const METADATA: Call = Call(3, 9);
/// Metadata, in a version with topic IDs.
pub const METADATA_WITH_IDS: Call = Call(3, 12);
pub const LIST_OFFSETS: Call = Call(2, 7);
pub const OFFSET_COMMIT: Call = Call(8, 8);
/// `OffsetCommit`, in the version that members of the consumer protocol use.
pub const OFFSET_COMMIT_EPOCHS: Call = Call(8, 9);
pub const OFFSET_FETCH: Call = Call(9, 7);
pub const FIND_COORDINATOR: Call = Call(10, 3);
pub const JOIN_GROUP: Call = Call(11, 7);
pub const HEARTBEAT: Call = Call(12, 4);
pub const LEAVE_GROUP: Call = Call(13, 4);
pub const SYNC_GROUP: Call = Call(14, 4);
pub const CREATE_TOPICS: Call = Call(19, 7);
/// `CreateTopics`, in a version that has no error for an exceeded quota.
pub const CREATE_TOPICS_THROTTLED: Call = Call(19, 5);
pub const DELETE_TOPICS: Call = Call(20, 5);
pub const DELETE_RECORDS: Call = Call(21, 2);
pub const INIT_PRODUCER_ID: Call = Call(22, 4);
pub const OFFSET_FOR_LEADER_EPOCH: Call = Call(23, 4);
/// Produce, in the version for clients that send AddPartitionsToTxn themselves.
pub const PRODUCE_TXN_V1: Call = Call(0, 11);
pub const ADD_PARTITIONS_TO_TXN: Call = Call(24, 3);
pub const ADD_OFFSETS_TO_TXN: Call = Call(25, 3);
/// `EndTxn`, in the version in which the producer keeps its epoch.
pub const END_TXN: Call = Call(26, 4);
/// `EndTxn`, in the version that bumps the producer epoch with every transaction (KIP-890).
pub const END_TXN_V2: Call = Call(26, 5);
/// `TxnOffsetCommit`, in the version for clients that send AddOffsetsToTxn themselves.
pub const TXN_OFFSET_COMMIT: Call = Call(28, 3);
/// `TxnOffsetCommit` that also adds the group to the transaction.
pub const TXN_OFFSET_COMMIT_V2: Call = Call(28, 5);
pub const ELECT_LEADERS: Call = Call(43, 2);
pub const INCREMENTAL_ALTER_CONFIGS: Call = Call(44, 1);
pub const ALTER_CLIENT_QUOTAS: Call = Call(49, 1);
pub const ALTER_PARTITION_REASSIGNMENTS: Call = Call(45, 1);
pub const CONSUMER_HEARTBEAT: Call = Call(68, 1);
pub const SHARE_HEARTBEAT: Call = Call(76, 1);
pub const SHARE_FETCH: Call = Call(78, 2);
pub const SHARE_ACKNOWLEDGE: Call = Call(79, 2);
pub const DESCRIBE_SHARE_OFFSETS: Call = Call(90, 1);
pub const ALTER_SHARE_OFFSETS: Call = Call(91, 0);
pub const DELETE_SHARE_OFFSETS: Call = Call(92, 0);

pub const DESCRIBE_QUORUM: Call = Call(55, 2);
pub const ADD_RAFT_VOTER: Call = Call(80, 1);
pub const REMOVE_RAFT_VOTER: Call = Call(81, 0);

impl Call {
    fn is_flexible(self) -> bool {
        SCHEMAS.iter().any(|schema| schema.key == self.0 && self.1 >= schema.flexible_from)
    }
}

/// The request of a producer that has no ID yet.
pub(crate) fn init_request(transactional_id: Option<Str>, timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest { transactional_id, transaction_timeout_ms: timeout_ms, ..Default::default() }
}

/// How long a client of a cluster waits for a response before it tries another node.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(3);

/// A connection that numbers its requests.
pub struct Client {
    exec: Exec,
    /// Whether a missing response only ends the connection, as in a cluster whose network may be cut. Otherwise it
    /// fails the run.
    may_be_silent: bool,
    client_id: &'static str,
    end: ClientEnd,
    next: Cell<i32>,
    answered: Cell<i32>,
    /// Set after a timeout. The late response would be taken for the response to the next request.
    is_given_up: Cell<bool>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.end.close();
    }
}

impl Client {
    /// Creates a client for a connection that can't be cut.
    #[must_use]
    pub fn new(exec: &Exec, end: ClientEnd) -> Self {
        Self::create(exec, end, false)
    }

    /// Creates a client for a connection that may be cut.
    #[must_use]
    pub fn for_cluster(exec: &Exec, end: ClientEnd) -> Self {
        Self::create(exec, end, true)
    }

    fn create(exec: &Exec, end: ClientEnd, may_be_silent: bool) -> Self {
        let (next, answered) = (Cell::new(0), Cell::new(0));
        Client {
            exec: exec.clone(),
            may_be_silent,
            client_id: "sim",
            end,
            next,
            answered,
            is_given_up: Cell::new(false),
        }
    }

    /// The same client with another client ID.
    #[must_use]
    pub fn named(mut self, client_id: &'static str) -> Self {
        self.client_id = client_id;
        self
    }

    /// Sends a request. Responses arrive in the order of the requests.
    ///
    /// # Panics
    /// The request can't be encoded in its version, which is a mistake in the simulator.
    pub fn send(&self, call: Call, request: &impl Encode) {
        let mut writer = Writer::new();
        let Call(key, version) = call;
        writer.i32(0);
        writer.i16(key);
        writer.i16(version);
        writer.i32(self.next.replace(self.next.get() + 1));
        writer.nullable_string(Some(self.client_id), false);
        if call.is_flexible() {
            writer.no_tagged_fields();
        }
        request.encode(&mut writer, version).expect("a request that its version can carry");
        let pieces = writer.into_frame();
        self.end.send(Bytes::from(pieces.concat()).slice(4..));
    }

    /// Whether any request is still unanswered.
    #[must_use]
    pub fn awaits(&self) -> bool {
        self.answered.get() < self.next.get()
    }

    /// Waits for the response to the oldest unanswered request. Returns `None` if the connection has ended.
    ///
    /// # Panics
    /// The response is out of order, can't be decoded, or doesn't arrive. Each is a bug of the broker.
    pub async fn answer<T: Decode>(&self, call: Call) -> Option<T> {
        if self.is_given_up.get() {
            return None;
        }
        let silent = async {
            if self.may_be_silent {
                self.exec.sleep(CLUSTER_PATIENCE).await;
                self.is_given_up.set(true);
                return None;
            }
            self.exec.sleep(PATIENCE).await;
            panic!("no answer to {call:?} for {PATIENCE:?} on an open connection");
        };
        let frame: Bytes = or(self.end.receive(), silent).await?;
        let mut reader = Reader::new(frame);
        let correlation = reader.i32().expect("an answer has a header");
        assert_eq!(correlation, self.answered.replace(correlation + 1), "answers come in request order");
        if call.is_flexible() {
            reader.skip_tagged_fields().expect("an answer has a header");
        }
        let answer = T::decode(&mut reader, call.1).expect("an answer that its version allows");
        assert_eq!(reader.remaining(), 0, "nothing follows an answer");
        Some(answer)
    }

    /// Sends a request and waits for its response.
    pub async fn call<T: Decode>(&self, call: Call, request: &impl Encode) -> Option<T> {
        self.send(call, request);
        self.answer(call).await
    }
}

//! The requests to a transaction coordinator and its responses. They are sent between the shard that has the client
//! connection and the shard that owns the partition of `__transaction_state`.

use ringlog_base::memory::Holder;
use ringlog_base::{Call, ErrorCode, ProducerEpoch, ProducerId};
use ringlog_wire::Str;
use ringlog_wire::generated::{describe_transactions_response, list_transactions_response};

/// A request to the coordinator of one partition of `__transaction_state`.
pub type TxnCall = Call<TxnOp>;

/// A partition, identified by its topic's name as in the transaction requests and records.
pub type NamedPartition = (Str, i32);

/// The producer ID and epoch that a producer sends with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdentity {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// The version of the transaction protocol that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The client adds partitions to the transaction itself. Its epoch stays the same.
    V1,
    /// The broker adds partitions when the client produces to them. Every transaction raises the epoch (KIP-890).
    V2,
}

#[derive(Clone, Debug)]
pub enum TxnOp {
    /// InitProducerId with a transactional ID.
    Init {
        transactional_id: Str,
        /// The transaction timeout.
        timeout_ms: i32,
        /// The producer's current identity, if it continues after an error (KIP-360).
        expected: Option<ProducerIdentity>,
        /// An unused producer ID, in case the producer needs a new ID.
        fresh: ProducerId,
        /// The user that the memory of the transactional ID is billed to.
        user: Holder,
    },
    /// Add partitions to a transaction, and begin the transaction if it isn't open yet.
    Add {
        transactional_id: Str,
        producer: ProducerIdentity,
        partitions: Vec<NamedPartition>,
        protocol: Protocol,
        /// Whether to wait while the previous transaction is being completed. Otherwise the response is
        /// CONCURRENT_TRANSACTIONS.
        wait_for_previous: bool,
    },
    /// Check whether partitions are part of the producer's open transaction.
    Verify { transactional_id: Str, producer: ProducerIdentity, partitions: Vec<NamedPartition> },
    /// Commit or abort a transaction (EndTxn).
    End {
        transactional_id: Str,
        producer: ProducerIdentity,
        commit: bool,
        protocol: Protocol,
        /// An unused producer ID, in case the producer's epochs are exhausted.
        fresh: Option<ProducerId>,
    },
    /// DescribeTransactions for one transactional ID.
    Describe { transactional_id: Str },
    /// ListTransactions for this partition.
    List(Filter),
}

/// A broker asks whether partitions are part of a producer's open transaction, before it appends to them (KIP-890).
/// The reply is `TxnReply::Partitions`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyOp {
    pub transactional_id: Str,
    pub producer: ProducerIdentity,
    pub partitions: Vec<NamedPartition>,
    /// Whether to add the partitions that are missing, as clients of `Protocol::V2` expect.
    pub add_missing: bool,
}

impl From<VerifyOp> for TxnOp {
    fn from(VerifyOp { transactional_id, producer, partitions, add_missing }: VerifyOp) -> Self {
        if add_missing {
            let (protocol, wait_for_previous) = (Protocol::V2, true);
            TxnOp::Add { transactional_id, producer, partitions, protocol, wait_for_previous }
        } else {
            TxnOp::Verify { transactional_id, producer, partitions }
        }
    }
}

/// Which transactional IDs to list.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The names of the states to list; empty for all states.
    pub states: Vec<Str>,
    /// The producer IDs to list, sorted; empty for all producers.
    pub producer_ids: Vec<i64>,
    /// Lists only transactions that have run for longer than this. A negative value lists all.
    pub duration_ms: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TxnReply {
    /// The request failed: the coordinator isn't here (16), is loading (14) or is full (15), or it rejected the
    /// request.
    Failed(ErrorCode),
    /// The response to `Init` and `End`: the producer's identity from now on.
    Producer(ProducerIdentity),
    /// The response to `Add` and `Verify`: an error code for each partition, in order.
    Partitions(Vec<ErrorCode>),
    Described(describe_transactions_response::TransactionState),
    Listed(Vec<list_transactions_response::TransactionState>),
}

impl TxnOp {
    /// Whether the request never writes a record. Such a request can be served even while nothing can be written.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        matches!(self, TxnOp::Verify { .. } | TxnOp::Describe { .. } | TxnOp::List(_))
    }
}

/// Kafka's names of all transaction states, including those that are never used here.
pub const STATE_NAMES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

//! The state of one transactional ID: its producer and its transaction.

use super::call::{NamedPartition, ProducerIdentity, Protocol};
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId, SortedSet};
use ringlog_wire::Str;
use ringlog_wire::generated::TransactionLogValue;
use ringlog_wire::generated::transaction_log_value::PartitionsSchema;

/// The state of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// No transaction has begun since the last InitProducerId.
    Empty,
    Ongoing,
    /// The commit is decided. Markers are being written.
    PrepareCommit,
    /// The abort is decided. Markers are being written.
    PrepareAbort,
    /// The transaction is committed, and all partitions have their markers.
    CompleteCommit,
    /// The transaction is aborted, and all partitions have their markers.
    CompleteAbort,
}

impl State {
    pub(super) const ALL: &'static [State] = &[
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Ongoing => "Ongoing",
            State::PrepareCommit => "PrepareCommit",
            State::PrepareAbort => "PrepareAbort",
            State::CompleteCommit => "CompleteCommit",
            State::CompleteAbort => "CompleteAbort",
        }
    }

    /// The state's numeric code in Kafka's records, which is its position in `ALL`.
    fn number(self) -> i8 {
        self as i8
    }

    /// Whether no transaction is open or being ended.
    pub(super) fn is_idle(self) -> bool {
        matches!(self, State::Empty | State::CompleteCommit | State::CompleteAbort)
    }

    /// Whether the end of the transaction is decided, but markers are still being written.
    pub(super) fn is_decided(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }
}

/// The state of a transactional ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Txn {
    pub(super) id: Str,
    pub(super) producer: ProducerId,
    /// The previous producer ID; -1 if the ID never changed.
    pub(super) previous: ProducerId,
    /// The producer ID to use after this transaction, if the current ID has run out of epochs; otherwise -1.
    pub(super) next: ProducerId,
    pub(super) epoch: ProducerEpoch,
    /// The previous epoch, as long as the producer may repeat the request that raised it; else -1. Not stored in
    /// records, as in Kafka.
    pub(super) last_epoch: ProducerEpoch,
    pub(super) timeout_ms: i32,
    pub(super) state: State,
    pub(super) partitions: SortedSet<NamedPartition>,
    /// When the transaction began, in wall-clock milliseconds; -1 if no transaction has begun.
    pub(super) started_ms: i64,
    pub(super) updated_ms: i64,
    /// The protocol of the last request that changed the transaction.
    pub(super) protocol: Protocol,
}

const NO_EPOCH: ProducerEpoch = ProducerEpoch(-1);

/// The last epoch that a producer can get. The epoch after it is reserved for fencing (`isEpochExhausted`).
pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// Approximate memory of an open transaction without partitions: its state, its timer, and the root node of its
/// partition set.
pub(super) fn active_memory_bytes(id: &str) -> usize {
    1024 + id.len()
}

/// Approximate memory of a partition in a transaction, and in the progress of the transaction's markers.
pub(super) fn partition_memory_bytes((topic, _): &NamedPartition) -> usize {
    192 + topic.len()
}

impl Txn {
    /// The state of a new transactional ID.
    pub(super) fn new(id: Str, producer: ProducerId, timeout_ms: i32) -> Self {
        Txn {
            id,
            producer,
            previous: ProducerId::NONE,
            next: ProducerId::NONE,
            epoch: ProducerEpoch(0),
            last_epoch: NO_EPOCH,
            timeout_ms,
            state: State::Empty,
            partitions: SortedSet::new(),
            started_ms: -1,
            updated_ms: -1,
            protocol: Protocol::V1,
        }
    }

    /// Restores the state from a record. Returns `None` for states that only Apache Kafka uses, such as Dead.
    pub(super) fn from_record(id: Str, value: TransactionLogValue) -> Option<Self> {
        let state = *State::ALL.get(usize::try_from(value.transaction_status).ok()?)?;
        let partitions = value.transaction_partitions.unwrap_or_default().into_iter().flat_map(|topic| {
            let name = topic.topic.detached();
            topic.partition_ids.into_iter().map(move |index| (name.clone(), index))
        });
        Some(Txn {
            id: id.detached(),
            producer: ProducerId(value.producer_id),
            previous: ProducerId(value.previous_producer_id),
            next: ProducerId(value.next_producer_id),
            epoch: ProducerEpoch(value.producer_epoch),
            last_epoch: NO_EPOCH,
            timeout_ms: value.transaction_timeout_ms,
            state,
            partitions: partitions.collect(),
            started_ms: value.transaction_start_timestamp_ms,
            updated_ms: value.transaction_last_update_timestamp_ms,
            protocol: if value.client_transaction_version >= 2 { Protocol::V2 } else { Protocol::V1 },
        })
    }

    /// Converts the state to the value of its record in `__transaction_state`.
    pub(super) fn value(&self) -> TransactionLogValue {
        let mut topics: Vec<PartitionsSchema> = Vec::new();
        for (topic, index) in &self.partitions {
            match topics.last_mut().filter(|last| last.topic == *topic) {
                Some(last) => last.partition_ids.push(*index),
                None => topics.push(PartitionsSchema { topic: topic.clone(), partition_ids: vec![*index] }),
            }
        }
        TransactionLogValue {
            producer_id: self.producer.0,
            previous_producer_id: self.previous.0,
            next_producer_id: self.next.0,
            producer_epoch: self.epoch.0,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state.number(),
            // Like Kafka, write null instead of a partition list in the state `Empty`.
            transaction_partitions: (self.state != State::Empty).then_some(topics),
            transaction_last_update_timestamp_ms: self.updated_ms,
            transaction_start_timestamp_ms: self.started_ms,
            client_transaction_version: if self.protocol == Protocol::V2 { 2 } else { 0 },
            ..Default::default()
        }
    }

    pub(super) fn identity(&self) -> ProducerIdentity {
        ProducerIdentity { id: self.producer, epoch: self.epoch }
    }

    /// Approximate memory that the coordinator needs while the transaction is open or being ended.
    pub(super) fn memory_bytes(&self) -> usize {
        active_memory_bytes(&self.id) + self.partitions.iter().map(partition_memory_bytes).sum::<usize>()
    }

    /// An upper bound for the size of the state's record.
    pub(super) fn bytes(&self) -> usize {
        let partitions: usize = self.partitions.iter().map(|(topic, _)| topic.len() + 64).sum();
        self.id.len() + partitions + 256
    }

    /// Whether a producer that states its identity may continue with a new epoch (KIP-360). It must state either the
    /// current producer ID, or the previous ID at its last epoch. In the second case the client is retrying the request
    /// that gave it the new ID.
    pub(super) fn may_continue(&self, expected: ProducerIdentity) -> bool {
        let repeats = expected.id == self.previous && expected.epoch >= LAST_EPOCH;
        expected.id == self.producer || repeats
    }

    /// Gives the producer a new epoch or a new ID, which fences earlier producers.
    ///
    /// # Errors
    /// `expected` is not the identity of the current producer.
    pub(super) fn renew_producer(
        &mut self,
        expected: Option<ProducerIdentity>,
        fresh: ProducerId,
        timeout_ms: i32,
        now_ms: i64,
    ) -> Result<(), ErrorCode> {
        let exhausted = self.epoch >= LAST_EPOCH;
        match expected {
            Some(expected) if !self.may_continue(expected) => return Err(ErrorCode::ProducerFenced),
            _ if exhausted && expected.is_none_or(|expected| expected.epoch == self.epoch) => {
                self.last_epoch = if expected.is_some() { self.epoch } else { NO_EPOCH };
                (self.previous, self.producer, self.epoch) = (self.producer, fresh, ProducerEpoch(0));
            }
            None => {
                (self.last_epoch, self.epoch) = (NO_EPOCH, ProducerEpoch(self.epoch.0 + 1));
            }
            Some(expected) if expected.epoch == self.epoch => {
                (self.last_epoch, self.epoch) = (self.epoch, ProducerEpoch(self.epoch.0 + 1));
            }
            // The producer repeats a request whose response was lost. If another producer had taken over since,
            // `last_epoch` would be -1.
            Some(expected) if expected.epoch == self.last_epoch => {}
            Some(_) => return Err(ErrorCode::ProducerFenced),
        }
        (self.state, self.timeout_ms) = (State::Empty, timeout_ms);
        self.partitions.clear();
        (self.started_ms, self.updated_ms) = (-1, now_ms);
        Ok(())
    }

    /// Checks that a producer has the current ID and epoch.
    ///
    /// # Errors
    /// The producer ID or the epoch differs.
    pub(super) fn check(&self, producer: ProducerIdentity) -> Result<(), ErrorCode> {
        if producer.id != self.producer {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if producer.epoch != self.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(())
    }

    /// Decides how the transaction ends. With protocol V2 the producer's epoch rises. If the epochs are exhausted, the
    /// transaction ends with a new producer ID.
    pub(super) fn decide(&mut self, commit: bool, protocol: Protocol, fresh: ProducerId, now_ms: i64) {
        if self.state != State::Ongoing {
            // KIP-890 allows an abort without an open transaction. The transaction then counts as begun now.
            self.started_ms = now_ms;
        }
        if protocol == Protocol::V2 {
            self.next = if self.epoch >= LAST_EPOCH { fresh } else { ProducerId::NONE };
            (self.last_epoch, self.epoch) = (self.epoch, ProducerEpoch(self.epoch.0.saturating_add(1)));
        }
        self.protocol = protocol;
        self.state = if commit { State::PrepareCommit } else { State::PrepareAbort };
        self.updated_ms = now_ms;
    }

    /// Decides to abort the transaction and fences its producer, because another producer takes over or the timeout is
    /// exceeded.
    pub(super) fn fence(&mut self, now_ms: i64) {
        (self.last_epoch, self.epoch) = (NO_EPOCH, ProducerEpoch(self.epoch.0.saturating_add(1)));
        (self.state, self.next, self.updated_ms) = (State::PrepareAbort, ProducerId::NONE, now_ms);
    }

    /// Completes the transaction, once all partitions have their markers.
    pub(super) fn complete(&mut self, now_ms: i64) {
        self.state =
            if self.state == State::PrepareCommit { State::CompleteCommit } else { State::CompleteAbort };
        if self.next != ProducerId::NONE {
            (self.previous, self.producer, self.epoch) = (self.producer, self.next, ProducerEpoch(0));
            self.next = ProducerId::NONE;
        }
        self.partitions.clear();
        self.updated_ms = now_ms;
    }

    /// The producer's identity after the transaction, as returned by EndTxn.
    pub(super) fn next_identity(&self) -> ProducerIdentity {
        match self.next {
            ProducerId::NONE => self.identity(),
            next => ProducerIdentity { id: next, epoch: ProducerEpoch(0) },
        }
    }
}

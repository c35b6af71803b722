//! Adds partitions to transactions, and verifies that partitions belong to a transaction
//! (`docs/internals/kafka-behaviour.md`, rows 63, 65 and 67).

use super::{NamedPartition, Timer, TxnCoordinator};
use crate::call::{ProducerIdentity, Protocol, TxnReply};
use crate::state::{State, active_memory_bytes, partition_memory_bytes};
use ringlog_base::limits::WAITING_PER_TRANSACTION_MAX;
use ringlog_base::{ErrorCode, Now, ReplyTo, SortedSet};
use ringlog_wire::Str;

/// A request to add partitions to a transaction.
#[derive(Clone, Debug)]
pub(super) struct AddPartitions {
    pub(super) id: Str,
    pub(super) producer: ProducerIdentity,
    pub(super) partitions: Vec<NamedPartition>,
    pub(super) protocol: Protocol,
    pub(super) wait_for_previous: bool,
}

impl TxnCoordinator {
    pub(super) fn add(&mut self, reply_to: ReplyTo, addition: AddPartitions, now: Now) {
        match self.check_addition(&addition) {
            Err(ErrorCode::ConcurrentTransactions) if self.may_wait(&addition) => {
                let id = addition.id.detached();
                self.volatile_states.entry(id).or_default().waiting.push((reply_to, addition));
            }
            Err(error) => self.answer(reply_to, TxnReply::Failed(error)),
            Ok(()) => {
                let added = vec![ErrorCode::None; addition.partitions.len()];
                let reply = self.add_now(addition, now).map(|()| TxnReply::Partitions(added));
                self.answer(reply_to, reply.unwrap_or_else(TxnReply::Failed));
            }
        }
    }

    fn may_wait(&self, addition: &AddPartitions) -> bool {
        let waiting = self.volatile_states.get(addition.id.as_str()).map_or(0, |extra| extra.waiting.len());
        addition.wait_for_previous && !self.closing && waiting < WAITING_PER_TRANSACTION_MAX
    }

    fn check_addition(&self, addition: &AddPartitions) -> Result<(), ErrorCode> {
        let txn = self.txns.get(addition.id.as_str()).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        // The producer begins its next transaction with the identity that EndTxn returned, which may have a new
        // producer ID.
        let ends = txn.state.is_decided() && addition.producer == txn.next_identity();
        if ends {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        txn.check(addition.producer)
    }

    fn add_now(&mut self, addition: AddPartitions, now: Now) -> Result<(), ErrorCode> {
        let Some(txn) = self.txns.get(addition.id.as_str()) else { return Ok(()) };
        let is_new = |partition: &&NamedPartition| !txn.partitions.contains(*partition);
        let new: SortedSet<&NamedPartition> = addition.partitions.iter().filter(is_new).collect();
        if txn.state == State::Ongoing && new.is_empty() {
            return Ok(());
        }
        let more: usize = new.iter().map(|(topic, _)| topic.len() + 16).sum();
        if txn.bytes() + more > self.settings.record_bytes_max {
            // The transaction's record would be too large to write, and no record would list the partitions that need a
            // marker.
            self.oversized = Some(addition.id.detached());
            return Err(ErrorCode::PolicyViolation);
        }
        let (begins, pool) = (txn.state != State::Ongoing, &self.settings.memory);
        let added: usize = new.iter().copied().map(partition_memory_bytes).sum();
        let added = added + if begins { active_memory_bytes(&txn.id) } else { 0 };
        if added > pool.room_for_growth(self.txns.owner(&txn.id).unwrap_or_default()) {
            pool.count_refusal();
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let mut txn = txn.into_owned();
        if begins {
            (txn.state, txn.started_ms) = (State::Ongoing, now.wall_ms);
        }
        txn.partitions.extend(new.into_iter().map(|(topic, index)| (topic.detached(), *index)));
        (txn.protocol, txn.updated_ms) = (addition.protocol, now.wall_ms);
        if begins {
            let at = self.timeout_at(&txn, now);
            self.timers.set(Timer::Timeout(txn.id.clone()), at);
        }
        self.store(txn);
        Ok(())
    }

    pub(super) fn verify(
        &self,
        id: &str,
        producer: ProducerIdentity,
        partitions: &[NamedPartition],
    ) -> Result<TxnReply, ErrorCode> {
        let txn = self.txns.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        txn.check(producer)?;
        if txn.state.is_decided() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let found = |partition: &NamedPartition| match txn.partitions.contains(partition) {
            true => ErrorCode::None,
            false => ErrorCode::TransactionAbortable,
        };
        Ok(TxnReply::Partitions(partitions.iter().map(found).collect()))
    }
}

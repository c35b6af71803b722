//! Ends transactions on request of the client: EndTxn (`docs/internals/kafka-behaviour.md`, rows 63, 64 and 76).

use super::{Timer, TxnCoordinator};
use crate::call::{ProducerIdentity, Protocol, TxnReply};
use crate::state::{LAST_EPOCH, State, Txn};
use ringlog_base::{ErrorCode, Now, ProducerEpoch, ProducerId};
use ringlog_wire::Str;

/// A request to end a transaction.
#[derive(Clone, Debug)]
pub(super) struct EndTransaction {
    pub(super) id: Str,
    pub(super) producer: ProducerIdentity,
    pub(super) commit: bool,
    pub(super) protocol: Protocol,
    /// An unused producer ID, in case the producer's epochs are exhausted.
    pub(super) fresh: Option<ProducerId>,
}

/// What to do for a valid EndTxn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndAction {
    /// Nothing has to be done: the transaction has already ended this way, and the response was lost.
    Done,
    /// Record the decision to commit or abort the transaction.
    Decide,
}

impl TxnCoordinator {
    pub(super) fn end(&mut self, ending: EndTransaction, now: Now) -> Result<TxnReply, ErrorCode> {
        let EndTransaction { id, producer, commit, protocol, fresh } = ending;
        let mut txn = self.copy_of(&id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        let action = match protocol {
            Protocol::V1 => end_action_v1(&txn, producer, commit)?,
            Protocol::V2 => end_action_v2(&txn, producer, commit)?,
        };
        if action == EndAction::Done {
            return Ok(TxnReply::Producer(txn.identity()));
        }
        let epochs_exhausted = protocol == Protocol::V2 && txn.epoch >= LAST_EPOCH;
        let fresh = match fresh {
            // A request without a new ID has an older epoch than the producer's, and was rejected above.
            None if epochs_exhausted => return Err(ErrorCode::CoordinatorNotAvailable),
            fresh => fresh.unwrap_or(ProducerId::NONE),
        };
        txn.decide(commit, protocol, fresh, now.wall_ms);
        let (id, after) = (txn.id.clone(), txn.next_identity());
        self.timers.cancel(&Timer::Timeout(id.clone()));
        self.store(txn);
        self.order_markers(&id);
        Ok(TxnReply::Producer(after))
    }
}

/// The rules for clients that keep their epoch (`endTransactionWithTV1`).
fn end_action_v1(txn: &Txn, producer: ProducerIdentity, commit: bool) -> Result<EndAction, ErrorCode> {
    txn.check(producer)?;
    match (txn.state, commit) {
        (State::Ongoing, _) => Ok(EndAction::Decide),
        (State::CompleteCommit, true) | (State::CompleteAbort, false) => Ok(EndAction::Done),
        (State::PrepareCommit | State::PrepareAbort, _) => Err(ErrorCode::ConcurrentTransactions),
        _ => Err(ErrorCode::InvalidTxnState),
    }
}

/// The rules for clients whose epoch rises with every transaction (`endTransaction`). A request with the previous
/// transaction's epoch is a retry of a request that was already processed.
fn end_action_v2(txn: &Txn, producer: ProducerIdentity, commit: bool) -> Result<EndAction, ErrorCode> {
    if txn.state.is_decided() {
        return Err(error_while_ending(txn, producer));
    }
    let epoch = producer.epoch;
    let epoch_restarted = producer.id == txn.previous && epoch == LAST_EPOCH && txn.epoch == ProducerEpoch(0);
    let raised = epoch.0.checked_add(1) == Some(txn.epoch.0);
    if producer.id != txn.producer && !epoch_restarted {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    let (repeats, is_current) = (raised || epoch_restarted, epoch == txn.epoch);
    let valid = match txn.state {
        State::CompleteCommit | State::CompleteAbort => repeats || is_current,
        _ => is_current,
    };
    if !valid {
        return Err(ErrorCode::ProducerFenced);
    }
    match (txn.state, commit) {
        (State::Ongoing, _) | (State::Empty, false) => Ok(EndAction::Decide),
        (State::CompleteCommit, true) | (State::CompleteAbort, false) if repeats => Ok(EndAction::Done),
        // The producer aborts without having written any records. The epoch rises anyway.
        (State::CompleteCommit | State::CompleteAbort, false) if !repeats => Ok(EndAction::Decide),
        _ => Err(ErrorCode::InvalidTxnState),
    }
}

/// The error for EndTxn while the markers of the last transaction are being written. The producer retries until that is
/// done, whether it repeats the last request or already ends the next transaction with its new epoch.
fn error_while_ending(txn: &Txn, producer: ProducerIdentity) -> ErrorCode {
    let repeats = producer.id == txn.producer && producer.epoch.0.checked_add(1) == Some(txn.epoch.0);
    match txn.check(producer) {
        Err(_) if repeats || producer == txn.next_identity() => ErrorCode::ConcurrentTransactions,
        Err(error) => error,
        Ok(()) => ErrorCode::ConcurrentTransactions,
    }
}

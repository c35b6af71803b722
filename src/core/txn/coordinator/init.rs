//! Handles InitProducerId with a transactional ID, and transactions that exceed their timeout
//! (`docs/internals/kafka-behaviour.md`, rows 60 to 62 and 73).

use super::{Timer, TxnCoordinator};
use crate::call::{ProducerIdentity, TxnReply};
use crate::state::{State, Txn};
use ringlog_base::memory::Holder;
use ringlog_base::{ErrorCode, Now, ProducerId};
use ringlog_wire::Str;

/// The fields of `TxnOp::Init`.
#[derive(Clone, Copy)]
pub(super) struct InitProducer<'a> {
    pub(super) id: &'a Str,
    pub(super) timeout_ms: i32,
    pub(super) expected: Option<ProducerIdentity>,
    pub(super) fresh: ProducerId,
    pub(super) user: Holder,
}

impl TxnCoordinator {
    pub(super) fn init(&mut self, request: InitProducer<'_>, now: Now) -> Result<TxnReply, ErrorCode> {
        let InitProducer { id, timeout_ms, expected, fresh, user } = request;
        self.admit(id, user, now)?;
        let Some(mut txn) = self.copy_of(id) else {
            let mut txn = Txn::new(id.detached(), fresh, timeout_ms);
            txn.updated_ms = now.wall_ms;
            let identity = txn.identity();
            self.store_for(txn, user);
            return Ok(TxnReply::Producer(identity));
        };
        if txn.state.is_decided() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if txn.state == State::Ongoing {
            if expected.is_some_and(|expected| !txn.may_continue(expected)) {
                return Err(ErrorCode::ProducerFenced);
            }
            self.abort(id, now);
            // The client retries. By then the transaction is complete.
            return Err(ErrorCode::ConcurrentTransactions);
        }
        txn.renew_producer(expected, fresh, timeout_ms, now.wall_ms)?;
        let identity = txn.identity();
        self.store_for(txn, user);
        Ok(TxnReply::Producer(identity))
    }

    /// Decides to abort an open transaction, and fences its producer.
    fn abort(&mut self, id: &str, now: Now) {
        let Some(mut txn) = self.copy_of(id) else { return };
        txn.fence(now.wall_ms);
        let id = txn.id.clone();
        self.timers.cancel(&Timer::Timeout(id.clone()));
        self.store(txn);
        self.order_markers(&id);
    }

    pub(super) fn handle_timeout(&mut self, id: &str, now: Now) {
        if let Some(txn) = self.txns.active(id).filter(|txn| txn.state == State::Ongoing) {
            self.timed_out.push((txn.id.clone(), txn.timeout_ms));
            self.abort(id, now);
        }
    }
}

//! Describes and lists transactions for tools, and expires unused transactional IDs (`docs/kafka-behaviour.md`,
//! row 73).

use super::{Timer, TxnCoordinator, record};
use crate::call::{Filter, TxnReply};
use crate::state::{State, Txn};
use ringlog_base::{ErrorCode, Now};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_transactions_response::{TopicData, TransactionState as Described};
use ringlog_wire::generated::list_transactions_response::TransactionState as Listed;

impl TxnCoordinator {
    pub(super) fn describe(&self, id: &Str) -> TxnReply {
        let Some(txn) = self.txns.get(id.as_str()) else {
            let error_code = ErrorCode::TransactionalIdNotFound.code();
            return TxnReply::Described(Described {
                error_code,
                transactional_id: id.clone(),
                ..Default::default()
            });
        };
        let mut topics: Vec<TopicData> = Vec::new();
        for (topic, index) in &txn.partitions {
            match topics.last_mut().filter(|last| last.topic == *topic) {
                Some(last) => last.partitions.push(*index),
                None => topics.push(TopicData { topic: topic.clone(), partitions: vec![*index] }),
            }
        }
        TxnReply::Described(Described {
            error_code: 0,
            transactional_id: id.clone(),
            transaction_state: Str::from_static(txn.state.name()),
            transaction_timeout_ms: txn.timeout_ms,
            transaction_start_time_ms: txn.started_ms,
            producer_id: txn.producer.0,
            producer_epoch: txn.epoch.0,
            topics,
        })
    }

    pub(super) fn list(&self, filter: &Filter, now: Now) -> TxnReply {
        let wanted = |txn: &&Txn| {
            let states = &filter.states;
            let state = states.is_empty() || states.iter().any(|name| name.as_str() == txn.state.name());
            let ids = &filter.producer_ids;
            let producer = ids.is_empty() || ids.binary_search(&txn.producer.0).is_ok();
            let open_ms = now.wall_ms.saturating_sub(txn.started_ms);
            let duration = filter.duration_ms < 0 || open_ms > filter.duration_ms;
            state && producer && duration
        };
        let listed = self.txns.values().filter(wanted).map(|txn| Listed {
            transactional_id: txn.id.clone(),
            producer_id: txn.producer.0,
            transaction_state: Str::from_static(txn.state.name()),
        });
        TxnReply::Listed(listed.collect())
    }

    /// Describes the `most` oldest transactions that are neither committed nor aborted yet.
    #[must_use]
    pub fn oldest_open(&self, now: Now, most: usize) -> Vec<Condition> {
        let mut open: Vec<&Txn> = self.txns.values().filter(|txn| txn.state == State::Ongoing).collect();
        open.sort_unstable_by_key(|txn| txn.started_ms);
        let condition = |txn: &Txn| {
            let mut partitions = PartitionNames::default();
            txn.partitions.iter().for_each(|(topic, index)| partitions.add(topic, *index));
            let open_ms = now.wall_ms.saturating_sub(txn.started_ms).max(0).unsigned_abs();
            let timeout_ms = txn.timeout_ms.unsigned_abs().into();
            Condition::OpenTransaction { id: txn.id.to_string(), open_ms, timeout_ms, partitions }
        };
        open.into_iter().take(most).map(condition).collect()
    }

    /// Removes transactional IDs that have not been used for `id_expiration_ms`.
    pub(super) fn expire(&mut self, now: Now) {
        let expiration = self.settings.id_expiration_ms;
        let idle = |txn: &&Txn| {
            matches!(txn.state, State::Empty | State::CompleteCommit | State::CompleteAbort)
                && now.wall_ms.saturating_sub(txn.updated_ms) >= expiration
        };
        let idle: Vec<Str> = self.txns.values().filter(idle).map(|txn| txn.id.clone()).collect();
        for id in idle {
            self.remove(&id);
            self.ledger.remove(&id);
            self.records.push(record::tombstone(&id));
        }
        self.timers.set(Timer::Expiration, now.mono_ms + self.settings.expiration_check_ms);
    }
}

//! Describes and lists transactions for tools, and expires unused transactional IDs
//! (`docs/internals/kafka-behaviour.md`, row 73).

use super::{Timer, TxnCoordinator, record};
use crate::call::{Filter, TxnReply};
use crate::state::{State, Txn};
use crate::table::{Owner, idle_memory_bytes};
use ringlog_base::memory::Holder;
use ringlog_base::{ErrorCode, Now, Order};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_transactions_response::{TopicData, TransactionState as Described};
use ringlog_wire::generated::list_transactions_response::TransactionState as Listed;

/// A user's own ID may be removed early after it has been idle for an hour.
const OWN_IDLE_MS_MIN: i64 = 3_600_000;

/// An ID that was loaded from the log may be another user's, so it is kept for a day.
const LOADED_IDLE_MS_MIN: i64 = 24 * 3_600_000;

/// One search reads all IDs, so it makes room for many new ones.
const EARLY_EXPIRATIONS_MAX: usize = 256;

/// The pause after a search that has left no ID to remove.
const SEARCH_PAUSE_MS: u64 = 1000;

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
        let wanted = |txn: &Txn| {
            let states = &filter.states;
            let state = states.is_empty() || states.iter().any(|name| name.as_str() == txn.state.name());
            let ids = &filter.producer_ids;
            let producer = ids.is_empty() || ids.binary_search(&txn.producer.0).is_ok();
            let open_ms = now.wall_ms.saturating_sub(txn.started_ms);
            let duration = filter.duration_ms < 0 || open_ms > filter.duration_ms;
            state && producer && duration
        };
        let listed = |transactional_id: Str, txn: &Txn| Listed {
            transactional_id,
            producer_id: txn.producer.0,
            transaction_state: Str::from_static(txn.state.name()),
        };
        let active = self.txns.all_active().filter(|txn| wanted(txn)).map(|txn| listed(txn.id.clone(), txn));
        let idle = self.txns.all_idle().filter(|(_, txn, _)| wanted(txn));
        TxnReply::Listed(active.chain(idle.map(|(id, txn, _)| listed(id.into(), &txn))).collect())
    }

    /// Describes the `most` oldest transactions that are neither committed nor aborted yet.
    #[must_use]
    pub fn oldest_open(&self, now: Now, most: usize) -> Vec<Condition> {
        let mut open: Vec<&Txn> = self.txns.all_active().filter(|txn| txn.state == State::Ongoing).collect();
        open.order_by_key(|txn| txn.started_ms);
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
        let now_ms = self.settings.clock.confirmed_ms(now);
        let is_old = |txn: &Txn| now_ms.saturating_sub(txn.updated_ms) >= self.settings.id_expiration_ms;
        let old = self.txns.all_idle().filter(|(_, txn, _)| is_old(txn)).map(|(id, ..)| id.into()).collect();
        self.forget(old);
        self.timers.set(Timer::Expiration, now.mono_ms + self.settings.expiration_check_ms);
    }

    /// Makes room for a user's new ID by removing the IDs that have been idle longest. Returns the freed bytes. An idle
    /// ID is rarely used again, but a refusal would stop every new producer of the user for up to a week.
    pub(super) fn expire_early(&mut self, user: Holder, now: Now) -> usize {
        if now.mono_ms < self.next_search_ms {
            return 0;
        }
        let now_ms = self.settings.clock.outlasted_ms(now, LOADED_IDLE_MS_MIN.max(OWN_IDLE_MS_MIN));
        let may_go = |(_, txn, owner): &(&str, Txn, Owner)| {
            let idle_ms = now_ms.saturating_sub(txn.updated_ms);
            owner.map_or(idle_ms >= LOADED_IDLE_MS_MIN, |owner| owner == user && idle_ms >= OWN_IDLE_MS_MIN)
        };
        let mut old: Vec<_> =
            self.txns.all_idle().filter(may_go).map(|(id, txn, _)| (txn.updated_ms, id)).collect();
        if old.len() > EARLY_EXPIRATIONS_MAX {
            old.select_nth_unstable(EARLY_EXPIRATIONS_MAX);
            old.truncate(EARLY_EXPIRATIONS_MAX);
        } else {
            self.next_search_ms = now.mono_ms + SEARCH_PAUSE_MS;
        }
        let old: Vec<Str> = old.into_iter().map(|(_, id)| id.into()).collect();
        self.settings.memory.count_evictions(old.len());
        let freed = old.iter().map(|id| idle_memory_bytes(id)).sum();
        self.forget(old);
        freed
    }

    fn forget(&mut self, ids: Vec<Str>) {
        for id in ids {
            self.txns.remove(&id);
            self.records.push(record::tombstone(&id));
        }
    }
}

//! Limits the memory for the state of idempotent producers. Clients choose their producer IDs, and each partition
//! remembers each ID for a day.
//!
//! The memory is charged to topics, so a flood of IDs affects only the topics that its sender may write to. A topic
//! that has used up its share still serves known producers. New producers get a retriable error, and idle producers
//! expire early to make room for them. A follower can't reject batches, so it only expires idle producers.

use ringlog_base::memory::{Holder, Ledger, Pool};
use ringlog_base::{ProducerId, SortedMap, SortedSet};
use ringlog_log::history::RETRY_MS;
use ringlog_log::producers::{PRODUCER_BYTES, ProducerStates};
use ringlog_shard_replicas::Replicas;
use ringlog_wire::Str;
use ringlog_wire::batch::BatchMeta;
use std::sync::Arc;

/// A topic with less than this fraction (1/256) of the pool on a shard may use all free memory.
const SMALL_SHARE: usize = 256;

/// Larger topics must leave this fraction (1/16) of the pool free, so that many of them can't lock out small topics.
const RESERVED_SHARE: usize = 16;

/// A partition may always begin transactions while its aborted transactions take less memory than this.
const ABORTED_BYTES_MIN: usize = 256 * 1024;

/// The memory of the producers on one shard.
pub(super) struct ProducerMemory {
    ledger: Ledger<Str>,
    /// The producer memory of each topic, in bytes: the result of the last `recount`, plus the producers admitted after
    /// it.
    topics: SortedMap<Str, usize>,
    /// The topics that have admitted a producer since the last `recount`. The producer's batch may have been rejected.
    reserved: SortedSet<Str>,
    /// The topics that had more than `SMALL_SHARE` allows when they were last counted.
    large: SortedSet<Str>,
}

impl ProducerMemory {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        ProducerMemory {
            ledger: Ledger::new(pool),
            topics: SortedMap::new(),
            reserved: SortedSet::new(),
            large: SortedSet::new(),
        }
    }

    /// Whether there is memory for the producer state that a batch would add to its partition. If so, reserves that
    /// memory.
    pub(super) fn admits_batch(&mut self, topic: &Str, producers: &ProducerStates, meta: &BatchMeta) -> bool {
        if !meta.is_idempotent() {
            return true;
        }
        // Each transaction may be aborted, and only retention frees the memory of aborted transactions.
        let may_pile_up = meta.is_transactional()
            && producers.transactions().aborted_bytes() > ABORTED_BYTES_MIN
            && !producers.has_any_open_transaction(meta.producer_id);
        (!may_pile_up || self.has_room(topic)) && self.admits_producer(topic, producers, meta.producer_id)
    }

    /// Whether a partition already knows a producer or has memory for it. Reserves the memory for a new producer.
    fn admits_producer(&mut self, topic: &Str, producers: &ProducerStates, id: ProducerId) -> bool {
        if producers.contains(id) {
            return true;
        }
        if !self.has_room(topic) {
            return false;
        }
        self.reserved.insert(topic.clone());
        let bytes = self.topics.entry(topic.clone()).or_default();
        *bytes += PRODUCER_BYTES;
        self.ledger.bill(topic, Holder::named(topic));
        self.ledger.set(topic, *bytes);
        true
    }

    fn fits(&self, topic: &str) -> bool {
        let pool = self.ledger.pool();
        if self.topics.get(topic).is_none_or(|bytes| *bytes < pool.limit() / SMALL_SHARE) {
            return pool.used() + PRODUCER_BYTES <= pool.limit();
        }
        pool.room_for_new_state(Holder::named(topic)) >= pool.limit() / RESERVED_SHARE
    }

    fn has_room(&self, topic: &str) -> bool {
        let fits = self.fits(topic);
        if !fits {
            self.ledger.pool().count_refusal();
        }
        fits
    }

    /// Whether any topic is short of memory.
    fn is_short(&self) -> bool {
        let pool = self.ledger.pool();
        pool.used() + PRODUCER_BYTES > pool.limit()
            || self.large.iter().chain(&self.reserved).any(|topic| !self.fits(topic))
    }

    /// Expires idle producers in topics that are short of memory, and returns whether there were any. A copy's live
    /// producers may look idle, so `copied_producers` makes room there.
    pub(super) fn expire_if_short(&self, replicas: &Replicas) -> bool {
        if !self.is_short() {
            return false;
        }
        let node = replicas.node();
        let (now_ms, mut has_expired) = (node.clock().outlasted_ms(node.now(), RETRY_MS), false);
        let keys = replicas.totals().with_idle_producers(now_ms.saturating_sub(RETRY_MS));
        for key in keys {
            if let Some(mut partition) =
                replicas.get_mut(key).filter(|it| !it.is_copy() && !self.fits(it.topic()))
            {
                partition.forget_idle_producers(now_ms, RETRY_MS);
                has_expired = true;
            }
        }
        has_expired
    }

    /// Bills the topics that have `changed` or have reserved memory for what they really use.
    pub(super) fn recount(&mut self, changed: SortedSet<Str>, bytes_of: impl Fn(&Str) -> usize) {
        for topic in changed.into_iter().chain(std::mem::take(&mut self.reserved)) {
            let bytes = bytes_of(&topic);
            self.large.remove(&topic);
            if bytes == 0 {
                self.topics.remove(&topic);
                self.ledger.remove(&topic);
                continue;
            }
            self.ledger.bill(&topic, Holder::named(&topic));
            self.ledger.set(&topic, bytes);
            if bytes >= self.ledger.pool().limit() / SMALL_SHARE {
                self.large.insert(topic.clone());
            }
            self.topics.insert(topic, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::BatchBuilder;
    use ringlog_wire::batch::Codec;

    #[test]
    fn a_flooded_topic_refuses_only_its_own_new_producers() {
        let mut memory = ProducerMemory::new(Pool::new(100 * PRODUCER_BYTES));
        let batch = BatchBuilder::new(Codec::None, 0).producer(0, 0, 0).record(0, None, None).build();
        let of = |id| BatchMeta { producer_id: ProducerId(id), ..BatchMeta::read(&batch).unwrap() };
        let (flooded, mut producers) = (Str::from("flooded"), ProducerStates::default());
        let refused = (0..100).find(|id| {
            let is_admitted = memory.admits_batch(&flooded, &producers, &of(*id));
            is_admitted.then(|| producers.apply(&of(*id), *id, 0)).is_none()
        });
        assert_eq!(refused, Some(69));
        assert!(memory.admits_batch(&flooded, &producers, &of(0)), "a known producer");
        assert!(memory.admits_batch(&flooded, &producers, &of(-1)), "a producer without an ID");
        assert!(memory.admits_batch(&"other".into(), &ProducerStates::default(), &of(99)));
        memory.recount(SortedSet::new(), |topic| if *topic == flooded { 69 * PRODUCER_BYTES } else { 0 });
        assert_eq!(memory.ledger.pool().used(), 69 * PRODUCER_BYTES, "an unused reservation ends");
        memory.recount(SortedSet::new(), |_| unreachable!("no topic has changed"));
        assert!(memory.is_short());
        memory.recount([flooded].into(), |_| 0);
        assert!(!memory.is_short());
    }
}

//! The reads of one fetch on all shards that own its partitions. A fetch reads in rounds, and begins a new round when
//! there may be more records.
//!
//! An owner that has found nothing for a waiting consumer is *quiet*: it watches the partitions, and reports their next change.
//! Until then its replies stay valid, so later rounds leave it alone, and so may the connection's next fetch (`resume`).

use super::message::{FetchEvent, ReadBudget, ToPartitions};
use super::operation::by_owner;
use super::outbox::Outbox;
use bytes::Bytes;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{Order, ShardId, SortedMap, SortedSet, TopicPartition, ids::owner_shard};
use ringlog_replica::call::{ReadOp, ReadReply};
use ringlog_replica::{Awaited, WaitingFetch};

/// Tracks the read attempts (rounds) of one fetch.
pub struct FetchRounds {
    fetch: WaitingFetch,
    owners: u16,
    reads: Vec<(TopicPartition, ReadOp)>,
    /// The replies of the last round, one for each read.
    replies: Vec<ReadReply>,
    round: u32,
    /// The number of shards that haven't replied in this round.
    missing: usize,
    /// A partition has more records than this round has read.
    woken: bool,
    /// What each owner could read in the last round.
    share_bytes: usize,
    /// The quiet owners. During a round, also those that will be quiet unless they report something.
    quiet: SortedSet<ShardId>,
}

/// The state of a fetch after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundState {
    /// Replies of some shards are missing, or the event belonged to an earlier round.
    Wait,
    Complete,
    /// New records have arrived and no read attempt is in progress, so the fetch should read again.
    ReadAgain,
}

impl FetchRounds {
    pub fn new(fetch: WaitingFetch, owners: u16, reads: Vec<(TopicPartition, ReadOp)>) -> Self {
        FetchRounds {
            fetch,
            owners,
            reads,
            replies: Vec::new(),
            round: 0,
            missing: 0,
            woken: false,
            share_bytes: 0,
            quiet: SortedSet::new(),
        }
    }

    pub fn reads(&self) -> &[(TopicPartition, ReadOp)] {
        &self.reads
    }

    pub fn replies(&self) -> &[ReadReply] {
        &self.replies
    }

    pub fn replies_mut(&mut self) -> &mut Vec<ReadReply> {
        &mut self.replies
    }

    /// Whether all shards have replied.
    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Whether a partition has more records than the last round has read.
    pub fn is_woken(&self) -> bool {
        self.woken
    }

    /// Begins a round. If there is nothing to read, it is complete at once. The budget is divided by `sharers`, or by
    /// the number of owners if that is smaller.
    pub fn begin(&mut self, mut budget: ReadBudget, sharers: usize, out: &mut Outbox) {
        let is_watched =
            budget.wake_below > 0 && !budget.without_records && self.fetch.awaited == Awaited::Committed;
        if !is_watched {
            self.quiet.clear();
        }
        let reads = (0u32..).zip(&self.reads).map(|(index, (key, op))| (index, *key, *op));
        let reads = reads.filter(|(_, key, _)| !self.is_quiet(*key));
        let by_owner = by_owner(reads, |(_, key, _)| *key, self.owners);
        self.round += 1;
        self.woken = false;
        self.missing = by_owner.len();
        if self.quiet.is_empty() {
            self.replies.clear();
        }
        if self.missing > 1 {
            self.replies.resize_with(self.reads.len(), ReadReply::default);
        }
        // A single owner is always the one that has news.
        let may_be_quiet = is_watched && self.missing + self.quiet.len() > 1;
        let (fetch, round) = (self.fetch, self.round);
        budget.max_bytes = budget.max_bytes.div_ceil(by_owner.len().min(sharers).max(1));
        self.share_bytes = budget.max_bytes;
        for (shard, reads) in by_owner {
            self.quiet.extend(may_be_quiet.then_some(shard));
            out.send(shard, ToPartitions::Read { fetch, round, budget, reads });
        }
    }

    /// Makes the next round read from all owners.
    pub fn distrust_replies(&mut self) {
        self.quiet.clear();
    }

    fn is_quiet(&self, key: TopicPartition) -> bool {
        !self.quiet.is_empty() && self.quiet.contains(&owner_shard(key, self.owners))
    }

    /// The number of owners that have used at least half of their share in the last round.
    pub fn hungry_owners(&self) -> usize {
        if self.replies.iter().map(ReadReply::bytes).sum::<usize>() < self.share_bytes / 2 || self.owners == 1
        {
            return 0;
        }
        let mut bytes = SortedMap::<_, usize>::new();
        for ((key, _), reply) in
            self.reads.iter().zip(&self.replies).filter(|(_, reply)| !reply.records.is_empty())
        {
            *bytes.entry(owner_shard(*key, self.owners)).or_default() += reply.bytes();
        }
        bytes.into_values().filter(|bytes| *bytes >= self.share_bytes / 2).count()
    }

    pub fn handle_event(&mut self, event: FetchEvent) -> RoundState {
        match event {
            FetchEvent::MoreRecords(owner) => {
                self.quiet.remove(&owner);
                self.woken = true;
                if self.is_complete() { RoundState::ReadAgain } else { RoundState::Wait }
            }
            FetchEvent::Read { round, .. } if round != self.round => RoundState::Wait,
            FetchEvent::Read { replies, .. } => {
                if let Some((index, _)) = replies.iter().find(|(_, reply)| has_news(reply)) {
                    self.quiet.remove(&owner_shard(self.reads[*index as usize].0, self.owners));
                }
                if replies.len() == self.reads.len() {
                    self.replies.clear();
                    self.replies.extend(replies.into_iter().map(|(_, reply)| reply));
                } else {
                    replies.into_iter().for_each(|(index, reply)| self.replies[index as usize] = reply);
                }
                self.missing -= 1;
                if self.is_complete() { RoundState::Complete } else { RoundState::Wait }
            }
        }
    }

    /// Ends the fetch, so that no partition wakes it any more. For a consumer, also tells each partition how many bytes
    /// were fetched. The console isn't a consumer.
    pub fn end(&self, is_consumer: bool, out: &mut Outbox) {
        let consumed = |nth| self.replies.get(nth).filter(|_| is_consumer).map_or(0, ReadReply::bytes);
        let partitions = self.reads.iter().enumerate().map(|(nth, (key, _))| (*key, consumed(nth)));
        unwatch(self.fetch, self.owners, partitions, out);
    }

    /// Ends a consumer's fetch without a message, so that the next fetch of its connection can take over the watches. `None` if no
    /// owner is quiet.
    pub fn keep_watches(&self) -> Option<StandingWatches> {
        self.quiet.first()?;
        let partition = |((key, op), reply): (&(TopicPartition, ReadOp), &ReadReply)| Watched {
            key: *key,
            op: *op,
            fetched_bytes: reply.bytes(),
            reply: self.is_quiet(*key).then(|| reply.clone()),
        };
        let partitions = self.reads.iter().zip(&self.replies).map(partition).collect();
        let (fetch, owners, round, quiet) = (self.fetch, self.owners, self.round, self.quiet.clone());
        Some(StandingWatches { fetch, owners, round, quiet, partitions })
    }

    /// Takes over the watches of the quiet owners for which this fetch has the same reads, and ends the other watches.
    pub fn resume(&mut self, mut earlier: StandingWatches, out: &mut Outbox) {
        assert_eq!(self.fetch, earlier.fetch, "the owners know a fetch by its number");
        let partitions = &mut earlier.partitions;
        partitions.order_by_key(|it| it.key);
        (self.round, self.quiet) = (earlier.round, std::mem::take(&mut earlier.quiet));
        let mut places = Vec::with_capacity(self.reads.len());
        for (key, op) in &self.reads {
            let place = partitions
                .binary_search_by_key(key, |it| it.key)
                .ok()
                .filter(|place| partitions[*place].op == *op);
            let reply = place.and_then(|place| partitions[place].reply.take());
            if reply.is_none() {
                self.quiet.remove(&owner_shard(*key, self.owners));
            }
            self.replies.push(reply.unwrap_or_default());
            places.extend(place);
        }
        let mut is_kept = vec![false; partitions.len()];
        places.into_iter().for_each(|place| is_kept[place] = self.is_quiet(partitions[place].key));
        let mut is_kept = is_kept.into_iter();
        partitions.retain(|_| is_kept.next() == Some(false));
        earlier.end(out);
    }

    /// The reads with the replies of the last round.
    pub fn parts_mut(&mut self) -> (&[(TopicPartition, ReadOp)], &mut [ReadReply]) {
        (&self.reads, &mut self.replies)
    }

    pub fn into_replies(self) -> Vec<ReadReply> {
        self.replies
    }
}

/// Whether a reply has anything but the offsets of a partition that the reader has read to its end.
fn has_news(reply: &ReadReply) -> bool {
    let is_held_back = reply.deferral.is_some() || reply.is_size_limited || reply.unread_batch_bytes > 0;
    !reply.records.is_empty() || !reply.error.is_ok() || reply.diverging.is_some() || is_held_back
}

/// What the owners still watch for a fetch that has been answered.
pub struct StandingWatches {
    fetch: WaitingFetch,
    owners: u16,
    round: u32,
    quiet: SortedSet<ShardId>,
    partitions: Vec<Watched>,
}

struct Watched {
    key: TopicPartition,
    op: ReadOp,
    /// What the consumer got, which the owner doesn't know yet.
    fetched_bytes: usize,
    /// `None` unless the owner was quiet.
    reply: Option<ReadReply>,
}

impl StandingWatches {
    pub fn note_news(&mut self, owner: ShardId) {
        self.quiet.remove(&owner);
    }

    pub fn end(self, out: &mut Outbox) {
        unwatch(self.fetch, self.owners, self.partitions.iter().map(|it| (it.key, it.fetched_bytes)), out);
    }
}

/// Stops partitions from waking a fetch. Each partition comes with the bytes that a consumer gets from it.
pub fn unwatch(
    fetch: WaitingFetch,
    owners: u16,
    partitions: impl Iterator<Item = (TopicPartition, usize)>,
    out: &mut Outbox,
) {
    for (shard, partitions) in by_owner(partitions, |(key, _)| *key, owners) {
        out.send(shard, ToPartitions::Unwatch { fetch, partitions });
    }
}

/// Copies records that are shorter than one read from the disk. As slices they would keep whole blocks of the log in
/// memory, which for a fetch of thousands of partitions is a gigabyte.
pub fn detach_short(records: &mut Vec<Bytes>) {
    if (1..READ_BYTES_MAX).contains(&records.iter().map(Bytes::len).sum()) {
        *records = vec![records.concat().into()];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::ShardMessage;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};

    const OWNERS: u16 = 4;
    const FETCH: WaitingFetch = WaitingFetch { shard: ShardId(9), set: 1, awaited: Awaited::Committed };

    fn key(index: i32) -> TopicPartition {
        TopicPartition { topic: TopicId::default(), partition: PartitionIndex(index) }
    }

    /// A fetch of 32 partitions. It reads the first from `offset`.
    fn fetch(offset: i64) -> FetchRounds {
        let (current_leader_epoch, last_fetched_epoch) = (LeaderEpoch(0), LeaderEpoch(0));
        let op = |offset| ReadOp {
            current_leader_epoch,
            offset,
            last_fetched_epoch,
            max_bytes: 100,
            first_whole: false,
            read_committed: false,
            follower: None,
        };
        FetchRounds::new(
            FETCH,
            OWNERS,
            (0..32).map(|index| (key(index), op(if index == 0 { offset } else { 0 }))).collect(),
        )
    }

    /// Completes a round, in which only the first partition may have records. Returns the owners that got any message.
    fn round(rounds: &mut FetchRounds, earlier: Option<StandingWatches>, has_records: bool) -> Vec<ShardId> {
        let (mut out, mut asked) = (Outbox::new(FETCH.shard, Vec::new()), SortedSet::new());
        earlier.into_iter().for_each(|earlier| rounds.resume(earlier, &mut out));
        rounds.begin(
            ReadBudget { max_bytes: 100, wake_below: 1, without_records: false, large_batch: None },
            1,
            &mut out,
        );
        for (shard, message) in out.drain() {
            asked.insert(shard);
            let ShardMessage::Partitions(ToPartitions::Read { round, reads, .. }) = message else { continue };
            let reply = |index| ReadReply {
                records: Vec::from_iter((has_records && index == 0).then(|| Bytes::from_static(b"batch"))),
                high_watermark: 7,
                ..ReadReply::default()
            };
            let replies = reads.iter().map(|(index, ..)| (*index, reply(*index))).collect();
            rounds.handle_event(FetchEvent::Read { round, replies });
        }
        assert!(rounds.is_complete() && rounds.replies().iter().map(|it| it.high_watermark).eq([7; 32]));
        asked.into_iter().collect()
    }

    #[test]
    fn only_owners_with_news_are_asked_again() {
        let (mut first, busy) = (fetch(0), owner_shard(key(0), OWNERS));
        assert_eq!(round(&mut first, None, false).len(), usize::from(OWNERS));
        assert_eq!(first.handle_event(FetchEvent::MoreRecords(busy)), RoundState::ReadAgain);
        assert_eq!(round(&mut first, None, true), [busy]);
        assert_eq!(round(&mut fetch(1), first.keep_watches(), false), [busy]);
        let (mut watches, other) = (first.keep_watches().unwrap(), ShardId((busy.0 + 1) % OWNERS));
        watches.note_news(other);
        assert_eq!(round(&mut fetch(1), Some(watches), false), [busy.min(other), busy.max(other)]);
    }
}

//! The reads of one fetch on all shards that own its partitions. A fetch reads in rounds, and begins a new round when
//! there may be more records.

use super::message::{FetchEvent, ReadBudget, ToPartitions};
use super::operation::by_owner;
use super::outbox::Outbox;
use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{SortedMap, ids::owner_shard};
use ringlog_replica::WaitingFetch;
use ringlog_replica::call::{ReadOp, ReadReply};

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
        let reads = (0u32..).zip(&self.reads).map(|(index, (key, op))| (index, *key, *op));
        let by_owner = by_owner(reads, |(_, key, _)| *key, self.owners);
        self.round += 1;
        self.woken = false;
        self.missing = by_owner.len();
        self.replies.clear();
        if self.missing > 1 {
            self.replies.resize_with(self.reads.len(), ReadReply::default);
        }
        let (fetch, round) = (self.fetch, self.round);
        budget.max_bytes = budget.max_bytes.div_ceil(by_owner.len().min(sharers).max(1));
        self.share_bytes = budget.max_bytes;
        for (shard, reads) in by_owner {
            out.send(shard, ToPartitions::Read { fetch, round, budget, reads });
        }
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
            FetchEvent::MoreRecords => {
                self.woken = true;
                if self.is_complete() { RoundState::ReadAgain } else { RoundState::Wait }
            }
            FetchEvent::Read { round, .. } if round != self.round => RoundState::Wait,
            FetchEvent::Read { replies, .. } => {
                if replies.len() == self.reads.len() {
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

    /// The reads with the replies of the last round.
    pub fn parts_mut(&mut self) -> (&[(TopicPartition, ReadOp)], &mut [ReadReply]) {
        (&self.reads, &mut self.replies)
    }

    pub fn into_replies(self) -> Vec<ReadReply> {
        self.replies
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

//! Decides which records of a fetch's replies go into its response, and which partition comes first the next time.

use ringlog_base::TopicPartition;
use ringlog_replica::call::{ReadOp, ReadReply};
use ringlog_storage::batches_within;

/// Trims replies to the limits. Each shard may have returned a first batch that exceeds them, but only the first reply
/// with records may do so (KIP-74). The other replies keep the batches that fit (row 78 of
/// `docs/internals/kafka-behaviour.md`).
pub(super) fn trim(replies: &mut [ReadReply], reads: &[(TopicPartition, ReadOp)], mut room: usize) {
    let mut first = true;
    for (reply, (_, op)) in replies.iter_mut().zip(reads) {
        let fits = room.min(op.max_bytes);
        if !first && reply.bytes() > fits {
            reply.records = batches_within(std::mem::take(&mut reply.records), fits);
        }
        first &= reply.records.is_empty();
        room = room.saturating_sub(reply.bytes());
    }
}

/// If the partitions of a fetch take turns, the first whose records had to wait. The search skips the partition with which
/// the fetch began, so that the turn always moves on.
///
/// librdkafka and franz-go rotate their requests by one partition. A partition then stays near the front for many
/// fetches, and runs so far ahead in the journal that the cache can't keep its neighbours' batches. Kafka's fetch
/// sessions also move the partitions that got records to the end (KIP-227).
pub(super) fn next_in_turn(
    replies: &[ReadReply],
    reads: &[(TopicPartition, ReadOp)],
) -> Option<TopicPartition> {
    replies.iter().find(|reply| reply.takes_turns)?;
    let has_waited = |reply: &ReadReply, op: &ReadOp| {
        let end = if op.read_committed { reply.last_stable_offset } else { reply.high_watermark };
        reply.records.is_empty() && op.offset < end
    };
    replies.iter().zip(reads).skip(1).find(|(reply, (_, op))| has_waited(reply, op)).map(|(_, (key, _))| *key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};

    /// The partition after a `read_committed` fetch. Each letter is a reply: with records that are whole (`w`) or
    /// shortened (`s`), or empty although there are records (`e`), after a shortened read (`t`), or at an open transaction.
    fn next_after(letters: &str) -> Option<i32> {
        let reply = |letter| ReadReply {
            records: Vec::from_iter(matches!(letter, 'w' | 's').then(|| Bytes::from_static(b"batch"))),
            takes_turns: matches!(letter, 's' | 't'),
            high_watermark: 1,
            last_stable_offset: (letter != 'o').into(),
            ..ReadReply::default()
        };
        let op = ReadOp {
            current_leader_epoch: LeaderEpoch(0),
            offset: 0,
            last_fetched_epoch: LeaderEpoch(0),
            max_bytes: 1,
            first_whole: false,
            read_committed: true,
            follower: None,
        };
        let key = |index| TopicPartition { topic: TopicId::default(), partition: PartitionIndex(index) };
        let (replies, reads): (Vec<_>, Vec<_>) =
            letters.chars().zip(0..).map(|(letter, index)| (reply(letter), (key(index), op))).unzip();
        next_in_turn(&replies, &reads).map(|key| key.partition.0)
    }

    #[test]
    fn the_turn_passes_no_partition_that_has_waited() {
        assert_eq!(["ssee", "wese", "wtwt", "tse"].map(next_after), [Some(2), Some(1), Some(1), Some(2)]);
        assert_eq!(next_after("sose"), Some(3), "an open transaction has nothing to read");
        assert_eq!(["wee", "sws"].map(next_after), [None, None], "the request's order holds");
    }
}

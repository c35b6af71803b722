//! When partitions are uploaded. A *round* uploads some partitions of a shard, and commits them with one command.

use crate::packing::OBJECT_BYTES;
use ringlog_base::{Offset, Order, TopicPartition};
use ringlog_cluster::TierHead;
use ringlog_log::retention::RetentionCandidate;
use std::collections::VecDeque;

/// A partition with less waits for the end of the interval, even if its batches leave the cache.
const BUSY_BYTES_MIN: u64 = 32 << 10;
/// A backlog is uploaded in blocks of at least this size.
const STEP_BYTES_MIN: u64 = 64 << 10;
/// The number of high watermarks that `Progress` keeps.
const MARKS_MAX: usize = 4;

/// How a shard divides its part of the pool `remote`.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// For each of the `ROUNDS_MAX` rounds.
    pub round_bytes: usize,
    pub downloaded_block_bytes: usize,
    /// For manifests and pages.
    pub index_bytes: usize,
    /// A block ends at this size, unless its only batch is larger.
    pub block_bytes: usize,
}

/// The rounds of a shard that hold blocks at the same time. One of them is kept for the end of the interval, unless
/// `RoundSize::lacks_memory`.
pub const ROUNDS_MAX: usize = 3;

impl Budget {
    /// A shard takes at least 4 MiB, even if the pool has less.
    #[must_use]
    pub fn divide(bytes: usize) -> Self {
        let eighth = (bytes / 8).max(512 << 10);
        Budget {
            round_bytes: eighth,
            downloaded_block_bytes: 4 * eighth,
            index_bytes: eighth,
            block_bytes: (eighth / 4).clamp(64 << 10, 4 << 20),
        }
    }
}

/// Estimates the bytes of some offsets, from the segments that end after the first of them.
pub fn bytes_between(
    from: Offset,
    upto: Offset,
    segments: impl Iterator<Item = (Offset, RetentionCandidate)>,
) -> u64 {
    let part = |(base, it): (Offset, RetentionCandidate)| {
        let offsets = it.next_offset.min(upto) - base.max(from);
        u64::try_from(i128::from(it.bytes) * i128::from(offsets) / i128::from((it.next_offset - base).max(1)))
            .unwrap_or(0)
    };
    segments.map(part).sum()
}

/// Whether the store's copy of a compacted log should be replaced. Each block counts as some bytes, for its request.
#[must_use]
pub fn needs_rewrite(head: &TierHead, local_bytes: u64) -> bool {
    head.has_gap() || head.all.bytes + head.all.blocks * 4096 > 2 * local_bytes + (256 << 10)
}

/// A partition that a round could take.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub partition: TopicPartition,
    /// What could be uploaded now.
    pub bytes: u64,
    /// Whether these bytes are part of the `Backlog`.
    pub is_scattered: bool,
    pub segment_bytes: u64,
    /// `Progress::is_due`.
    pub is_due: bool,
    /// The number of the last round that has uploaded the partition. The lowest goes first, so none is left out.
    pub last_round: u64,
}

/// The partitions that don't wait for the end of the interval. Together they may lag by `cached_bytes`, because an upload
/// costs the disk nothing while the batches are in the cache.
pub fn busy(candidates: &[Candidate], cached_bytes: u64) -> impl Fn(&Candidate) -> bool + use<> {
    let total: u64 = candidates.iter().map(|it| it.bytes).sum();
    let least =
        if total > cached_bytes { (total / candidates.len() as u64).max(BUSY_BYTES_MIN) } else { u64::MAX };
    move |it| it.bytes >= least.min(it.segment_bytes).min(OBJECT_BYTES as u64)
}

/// The batches that have left the cache, and lie interleaved in the journal. Reading them for one partition at a time takes an
/// operation for each batch, which is slower on many volumes than the producers are. So the partitions advance together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    partitions: u64,
    bytes: u64,
}

impl Backlog {
    /// Whether a partition has more pending bytes than the smallest upload step.
    #[must_use]
    pub fn needs_steps(bytes: u64) -> bool {
        bytes > STEP_BYTES_MIN
    }

    /// Adds a partition's pending bytes.
    pub fn add(&mut self, bytes: u64) {
        self.partitions += 1;
        self.bytes += bytes;
    }

    /// A partition's share of the rounds that run at the same time. `None` if there is no need or no room to share them.
    fn step_bytes(self, it: &Candidate, round_bytes: usize) -> Option<usize> {
        let room = ((ROUNDS_MAX - 1) * round_bytes) as u64;
        let shares = it.is_scattered && (self.partitions * STEP_BYTES_MIN..self.bytes).contains(&room);
        let share = shares.then(|| u128::from(it.bytes) * u128::from(room) / u128::from(self.bytes))?;
        usize::try_from(share.max(STEP_BYTES_MIN.into())).ok()
    }
}

/// Removes the next round's partitions from `candidates` and returns them. Backlog partitions come with a byte limit.
/// The flag is true if the round is full.
pub fn take_round(
    candidates: &mut Vec<Candidate>,
    round_bytes: usize,
    backlog: Backlog,
    is_wanted: &dyn Fn(&Candidate) -> bool,
) -> (Vec<(TopicPartition, Option<usize>)>, bool) {
    candidates.order_by_key(|it| (it.last_round, it.partition));
    let limit = |it: &Candidate| backlog.step_bytes(it, round_bytes);
    let mut room = round_bytes as u64;
    let mut fits = |it: &Candidate| {
        let had_room = room > 0;
        room = room.saturating_sub(limit(it).map_or(it.bytes, |limit| it.bytes.min(limit as u64)));
        had_room
    };
    let taken = candidates
        .extract_if(.., |it| is_wanted(it) && fits(it))
        .map(|it| (it.partition, limit(&it)))
        .collect();
    (taken, room == 0)
}

/// Relates a leader's offsets to the time. Records' timestamps can't do that, because producers choose them.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// High watermarks that the tier hadn't reached, each with its time.
    marks: VecDeque<(i64, Offset)>,
    /// The offset that has to be uploaded, because an interval has ended.
    due_upto: Option<Offset>,
}

impl Progress {
    pub fn end_interval(&mut self, now_ms: i64, high_watermark: Offset, stable: Offset) {
        self.marks.truncate(MARKS_MAX - 1);
        self.marks.push_back((now_ms, high_watermark));
        self.due_upto = Some(stable);
    }

    #[must_use]
    pub fn is_due(&self) -> bool {
        self.due_upto.is_some()
    }

    /// `TierHead::complete_ms` for a tier with this end; 0 if it is unknown.
    #[must_use]
    pub fn complete_ms(&self, end: Offset) -> i64 {
        self.marks.iter().rfind(|(_, offset)| *offset <= end).map_or(0, |(ms, _)| *ms)
    }

    /// Notes that a round has committed a tier with this end.
    pub fn note_committed(&mut self, end: Offset) {
        self.marks.retain(|(_, offset)| *offset > end);
        self.due_upto.take_if(|upto| *upto <= end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::tests::KEY;
    use ringlog_base::PartitionIndex;

    #[test]
    fn an_open_transaction_delays_the_stated_time_but_causes_no_more_uploads() {
        let mut progress = Progress::default();
        progress.end_interval(1000, 50, 40);
        progress.note_committed(40);
        assert_eq!((progress.is_due(), progress.complete_ms(40)), (false, 0));
        (2..100).for_each(|nth| progress.end_interval(1000 * nth, 50 * nth, 40));
        assert_eq!([50, 4949, 4950].map(|end| progress.complete_ms(end)), [1000, 3000, 99_000]);
    }

    #[test]
    fn many_partitions_go_up_in_turn_before_they_leave_the_cache() {
        let candidate = |index: i32| Candidate {
            partition: TopicPartition { partition: PartitionIndex(index), ..KEY },
            bytes: if index < 10 { 1 << 20 } else { 100 },
            segment_bytes: 1 << 30,
            is_due: false,
            is_scattered: true,
            last_round: (20 - index).unsigned_abs().into(),
        };
        let mut all: Vec<_> = (0..20).map(candidate).collect();
        assert!(!all.iter().any(busy(&all, 11 << 20)));
        let is_busy = busy(&all, 9 << 20);
        let round = |indexes: &[i32], limit| {
            (indexes.iter().map(|it| (candidate(*it).partition, limit)).collect(), true)
        };
        let mut backlog = Backlog::default();
        assert_eq!(take_round(&mut all, 2 << 20, backlog, &is_busy), round(&[9, 8], None));
        // The other eight have left the cache meanwhile.
        all.retain(|it| Backlog::needs_steps(it.bytes));
        all.iter().for_each(|it| backlog.add(it.bytes));
        assert_eq!(take_round(&mut all, 2 << 20, backlog, &is_busy), round(&[7, 6, 5, 4], Some(512 << 10)));
        assert_eq!(take_round(&mut all, 100 << 10, backlog, &is_busy), round(&[3], None));
    }
}

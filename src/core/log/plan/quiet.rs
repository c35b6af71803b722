//! Running totals and deadlines that stand in for the logs that don't change, so that no periodic work visits those logs.

use super::{Demand, FileUse, JournalFile, Ruler, Scattered, TopicLogs};
use crate::journal::{Address, ChainId, FileId};
use crate::layout::Extent;
use ringlog_base::{PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use std::ops::Range;

/// Estimates are multiples of this fraction. With floating point, removing a log would leave an error in the totals.
const UNIT: i128 = 1 << 48;

const FIRST_KEY: TopicPartition =
    TopicPartition { topic: TopicId([0; 16]), partition: PartitionIndex(i32::MIN) };

/// The orders in which quiet logs wait for work. Each has its own kind of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// The shard's count of fragments at the log's oldest fragment that no checkpoint covers.
    Uncovered,
    /// The same count when the log gave up an extent that its checkpoint still has.
    Released,
    /// Since when the log differs from its checkpoint, in ms of the monotonic clock.
    Uncheckpointed,
    /// From when retention may delete a segment, in ms of the wall clock.
    Retention,
    /// From when compaction has to look at the log again, in ms of the wall clock.
    Compaction,
    /// The logs with something to scrub. Their values are 0.
    Stored,
    /// `CompactionPlan::dirty_millionths`.
    Dirty,
    /// The bytes that the log has in the journal, and the same if a copy of them may pay (`Scattered::may_pay`).
    Scattered,
    Copyable,
}

/// All that periodic work has to know about a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    pub size_bytes: u64,
    pub is_tiered: bool,
    /// Each extent with whether it is live, as for `survey`.
    pub extents: Vec<(Extent, bool)>,
    /// The addresses from which a restart has to replay the log's fragments.
    pub uncovered: Vec<Address>,
    pub queues: Vec<(Queue, u64)>,
}

/// A log's part of the totals. `QuietLogs::remove` takes it back.
#[derive(Debug)]
pub struct Counted {
    summary: LogSummary,
    /// The length of each extent in its first file, in its last file if that is another, and in all files.
    lengths: Box<[[u64; 3]]>,
}

impl Counted {
    #[must_use]
    pub fn summary(&self) -> &LogSummary {
        &self.summary
    }
}

/// What the extents change at one file. The pairs are bytes and fragments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Edge {
    /// The live extents that begin in the file, and the contents of the extents that begin or end there.
    begun: i128,
    contents: [i128; 2],
    /// For all files from here on: the extents and the live extents that come from an earlier file, and the contents of each
    /// byte from the extents that pass through.
    pins: i128,
    extents: i128,
    density: [i128; 2],
}

/// The sizes of some logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSizes {
    pub record_bytes: u64,
    /// The bytes in live extents, and in the extents of tiered logs.
    pub live_bytes: u64,
    pub tiered_bytes: u64,
}

/// The totals of a shard's quiet logs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct QuietLogs {
    sizes: LogSizes,
    /// The number and the size of each topic's logs.
    topics: SortedMap<TopicId, (u64, u64)>,
    edges: SortedMap<FileId, Edge>,
    /// The start addresses of the extents: index 1 has the live extents, and index 0 the others.
    starts: [SortedSet<(Address, TopicPartition)>; 2],
    /// The end and the start of each extent.
    ends: SortedSet<((Address, Address), TopicPartition)>,
    /// `LogSummary::uncovered` of the logs that aren't in `Queue::Released`, and of the logs that are.
    uncovered: [SortedSet<(Address, TopicPartition)>; 2],
    queues: [SortedSet<(u64, TopicPartition)>; Queue::Copyable as usize + 1],
}

fn set_member<T: Ord>(set: &mut SortedSet<T>, item: T, is_member: bool) {
    _ = if is_member { set.insert(item) } else { set.remove(&item) };
}

impl QuietLogs {
    /// Adds a log whose batches are all durable. The ruler affects only estimates, and never which files are needed.
    pub fn add(&mut self, key: TopicPartition, summary: LogSummary, ruler: &Ruler<'_>) -> Counted {
        let measure = |(extent, _): &(Extent, bool)| {
            let (start, end) = (ruler.at(extent.addresses.start), ruler.at(extent.addresses.end));
            let (first, last) = extent.files().into_inner();
            let all = end.saturating_sub(start);
            match first == last {
                true => [all, 0, all],
                false => [ruler.at(first.end()) - start, end - ruler.at(last.at(0)), all],
            }
        };
        let counted = Counted { lengths: summary.extents.iter().map(measure).collect(), summary };
        self.count(key, &counted, true);
        counted
    }

    pub fn remove(&mut self, key: TopicPartition, counted: &Counted) {
        self.count(key, counted, false);
    }

    fn count(&mut self, key: TopicPartition, Counted { summary, lengths }: &Counted, adds: bool) {
        let change = |total: &mut u64, by: u64| *total = if adds { *total + by } else { *total - by };
        change(&mut self.sizes.record_bytes, summary.size_bytes);
        let (logs, size_bytes) = self.topics.entry(key.topic).or_default();
        change(logs, 1);
        change(size_bytes, summary.size_bytes);
        if *logs == 0 {
            self.topics.remove(&key.topic);
        }
        for ((extent, is_live), lengths) in summary.extents.iter().zip(lengths) {
            let Range { start, end } = extent.addresses;
            change(&mut self.sizes.live_bytes, u64::from(*is_live) * extent.bytes());
            change(&mut self.sizes.tiered_bytes, u64::from(*is_live && summary.is_tiered) * extent.bytes());
            set_member(&mut self.starts[usize::from(*is_live)], (start, key), adds);
            set_member(&mut self.ends, ((end, start), key), adds);
            self.count_extent(extent, *is_live, *lengths, if adds { 1 } else { -1 });
        }
        let has_released = summary.queues.iter().any(|(queue, _)| *queue == Queue::Released);
        for from in &summary.uncovered {
            set_member(&mut self.uncovered[usize::from(has_released)], (*from, key), adds);
        }
        for (queue, value) in &summary.queues {
            set_member(&mut self.queues[*queue as usize], (*value, key), adds);
        }
    }

    fn count_extent(&mut self, extent: &Extent, is_live: bool, lengths: [u64; 3], sign: i128) {
        let ((first, last), [in_first, in_last, all]) =
            (extent.files().into_inner(), lengths.map(i128::from));
        let (live, none) = (sign * i128::from(is_live), Edge::default());
        let density =
            [extent.bytes(), extent.fragments].map(|it| live * (i128::from(it) * UNIT / all.max(1)));
        let times = |factor: i128| density.map(|it| it * factor);
        self.change_edge(first, Edge { begun: live, contents: times(in_first), ..none });
        if first != last {
            self.change_edge(first.next(), Edge { pins: sign, extents: live, density, ..none });
            self.change_edge(last, Edge { contents: times(in_last), density: times(-1), ..none });
            self.change_edge(last.next(), Edge { pins: -sign, extents: -live, ..none });
        }
    }

    fn change_edge(&mut self, id: FileId, by: Edge) {
        let edge = self.edges.entry(id).or_default();
        edge.add(&by);
        if *edge == Edge::default() {
            self.edges.remove(&id);
        }
    }

    /// The `survey` of the logs' extents. Its time depends only on the number of files.
    #[must_use]
    pub fn survey(&self, files: &[JournalFile]) -> Vec<FileUse> {
        let (mut edges, mut sum) = (self.edges.iter().peekable(), Edge::default());
        let use_of = |file: &JournalFile| {
            let mut own = Edge::default();
            while let Some((id, edge)) = edges.next_if(|(id, _)| **id <= file.id) {
                sum.add(edge);
                own = if *id == file.id { *edge } else { own };
            }
            let [pinned, live] =
                [(&self.starts[0], sum.pins), (&self.starts[1], sum.extents)].map(|(starts, earlier)| {
                    let first =
                        starts.range((file.id.at(0), FIRST_KEY)..).next().filter(|it| it.0.file == file.id);
                    if earlier > 0 { Some(0) } else { first.map(|it| it.0.position.min(file.end)) }
                });
            let [bytes, fragments] = [0, 1].map(|kind| {
                let units = own.contents[kind] + sum.density[kind] * i128::from(file.end);
                u64::try_from((units + UNIT / 2) / UNIT).expect("only counted extents are removed")
            });
            let extents = u32::try_from(own.begun + sum.extents).expect("an extent ends after it has begun");
            let pinned_from = pinned.into_iter().chain(live).min();
            FileUse { bytes, fragments, extents, first: live.unwrap_or(u32::MAX), pinned_from }
        };
        files.iter().map(use_of).collect()
    }

    /// The live bytes of each file as one extent, which `CopyPlanner` prices as neighbours that stay.
    #[must_use]
    pub fn as_neighbours(&self, files: &[JournalFile]) -> Vec<Scattered> {
        let neighbour = |(file, used): (&JournalFile, FileUse)| Scattered {
            log: Scattered::STAYING,
            log_bytes: 0,
            extent: Extent {
                positions: 0..used.bytes,
                addresses: file.id.at(used.first)..file.id.at(file.end),
                fragments: used.fragments,
            },
            demand: Demand::Possible,
            outlives_erasure: true,
        };
        files.iter().zip(self.survey(files)).filter(|(_, used)| used.extents > 0).map(neighbour).collect()
    }

    #[must_use]
    pub fn sizes(&self) -> LogSizes {
        self.sizes
    }

    pub fn add_to_topic(&self, id: TopicId, topic: &mut TopicLogs) {
        let (logs, size_bytes) = self.topics.get(&id).copied().unwrap_or_default();
        topic.logs += logs;
        topic.size_bytes += size_bytes;
    }

    #[must_use]
    pub fn queue(&self, queue: Queue) -> &SortedSet<(u64, TopicPartition)> {
        &self.queues[queue as usize]
    }

    /// The logs whose deadline by the wall clock has come.
    #[must_use]
    pub fn due(&self, queue: Queue, now_ms: i64) -> Vec<TopicPartition> {
        self.queue(queue)
            .iter()
            .take_while(|it| it.0 <= now_ms.max(0).unsigned_abs())
            .map(|it| it.1)
            .collect()
    }

    /// The address from which a restart has to replay a chain.
    #[must_use]
    pub fn needed_from(&self, chain: ChainId) -> Option<Address> {
        let firsts = self.uncovered.iter().filter_map(|all| all.range((chain.start(), FIRST_KEY)..).next());
        firsts.map(|it| it.0).filter(|from| from.chain() == chain).min()
    }

    /// The logs that need a checkpoint for an address of `SpacePlan::cover`. Logs in `Queue::Released` await their turn there.
    pub fn to_cover(&self, end: Address) -> impl Iterator<Item = TopicPartition> {
        self.uncovered[0].range((end.chain().start(), FIRST_KEY)..(end, FIRST_KEY)).map(|it| it.1)
    }

    /// The log of each extent that overlaps a stretch of one chain.
    pub fn overlapping(&self, Range { start, end }: Range<Address>) -> impl Iterator<Item = TopicPartition> {
        self.ends
            .range(((start, start), FIRST_KEY)..)
            .take_while(move |((to, _), _)| to.chain() == start.chain())
            .filter(move |((to, from), _)| *from < end && start < *to)
            .map(|(_, key)| *key)
    }
}

impl Edge {
    fn add(&mut self, other: &Edge) {
        self.begun += other.begun;
        self.pins += other.pins;
        self.extents += other.extents;
        for kind in 0..2 {
            self.contents[kind] += other.contents[kind];
            self.density[kind] += other.density[kind];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{CheckpointPlanner, FileState, Limits, survey};
    use ringlog_base::random::Random;

    fn key(index: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) }
    }

    fn file(id: FileId) -> JournalFile {
        let (state, end) = (FileState::Covered, 900 + 10 * id.number);
        JournalFile { id, state, end, freed: 0, bytes: 1000, erase_by_ms: None, others: None }
    }

    fn any_extent(random: &mut Random) -> (Extent, bool) {
        let mut below = |end: u64| random.next_u64() % end;
        let chain = ChainId { stream: below(2) as u8, ..ChainId::default() };
        let address = |tenths: u64| chain.file(tenths as u32 / 10).at(tenths as u32 % 10 * 100);
        let start = below(60);
        let addresses = address(start)..address(start + 1 + below(35));
        (Extent { positions: 0..below(5000), addresses, fragments: below(90) }, below(4) > 0)
    }

    #[test]
    fn the_totals_agree_with_a_survey_of_all_extents_and_return_to_nothing() {
        let mut random = Random::new(3);
        for _ in 0..100 {
            let ids =
                (0..20).map(|it| ChainId { stream: it / 10, ..ChainId::default() }.file(u32::from(it % 10)));
            let files: Vec<_> = ids.filter(|_| !random.next_u64().is_multiple_of(8)).map(file).collect();
            let (mut quiet, mut logs) = (QuietLogs::default(), Vec::new());
            for key in (0..10).map(key) {
                let extents = vec![any_extent(&mut random), any_extent(&mut random)];
                let (uncovered, queues) = (vec![extents[0].0.addresses.start], vec![(Queue::Retention, 7)]);
                let summary = LogSummary { size_bytes: 9, is_tiered: true, extents, uncovered, queues };
                logs.push((key, quiet.add(key, summary, &Ruler::of(&files))));
            }
            while !logs.is_empty() {
                let extents = logs
                    .iter()
                    .flat_map(|(_, it)| &it.summary.extents)
                    .map(|(extent, is_live)| (extent, *is_live));
                for ((file, all), it) in files.iter().zip(survey(&files, extents)).zip(quiet.survey(&files)) {
                    assert_eq!(
                        (it.extents, it.first, it.pinned_from),
                        (all.extents, all.first, all.pinned_from)
                    );
                    assert!(it.bytes.abs_diff(all.bytes) <= 1 && it.fragments.abs_diff(all.fragments) <= 1);
                    let user = quiet.overlapping(file.id.at(0)..file.id.end()).next();
                    assert_eq!(user.is_some(), all.pinned_from.is_some());
                }
                let (key, counted) = logs.swap_remove(0);
                quiet.remove(key, &counted);
            }
            assert_eq!(quiet, QuietLogs::default());
        }
    }

    #[test]
    fn quiet_logs_get_their_checkpoints_at_the_same_time_as_other_logs() {
        let limits = Limits { replay_fragments: 10_000, ..Limits::new(1 << 30, 1 << 20, 1 << 40) };
        let (mut plain, mut queued) = (CheckpointPlanner::default(), CheckpointPlanner::default());
        let mut logs: Vec<(u64, u64)> = (0..300).map(|log| (log, log)).collect();
        for appended in (300..12_000).step_by(170) {
            let (active, quiet): (Vec<_>, Vec<_>) = logs.iter().copied().partition(|it| it.1 % 7 == 3);
            let due = plain.due(&limits, appended, logs.clone());
            assert_eq!(queued.due_with_quiet(&limits, appended, active, &quiet.into_iter().collect()), due);
            logs.retain(|it| !due.contains(&it.1));
        }
        assert_eq!(logs, []);
    }
}

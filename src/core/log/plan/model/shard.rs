//! One shard of the model. It asks the planners and performs their answers, as `tasks/planning.rs` and `tasks/sorter.rs`
//! do. The disk's time is counted in bytes. Of its operations, only the reads of single batches and the visits of copies count.

use super::disk::Disk;
use super::logs::{Keep, Log, Topic};
use crate::journal::{Address, ChainId, STREAMS};
use crate::layout::{Extent, Layout, PAGE_BYTES};
use crate::plan::*;
use crate::scheduler::OPERATION_BYTES;
use ringlog_base::{SortedMap, TopicId};
use std::time::Duration;

/// The speed of the disk, in bytes per second.
pub(super) const DISK_RATE: u64 = 125_000_000;

/// What a batch takes in the index of its journal file, and in a page. `scale` checks both against the formats.
pub(super) const RECORD_BYTES: u64 = 156;
pub(super) const PAGE_ENTRY_BYTES: u64 = 20;

/// The cache's share of a `memory.bytes` of 256 MiB: `MemorySettings::divide` leaves it a quarter.
pub(super) const CACHE_BYTES: usize = 64 << 20;

/// What has happened since the figures were last taken.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    pub(super) seconds: u64,
    pub(super) appended: u64,
    /// All writes: entries, indexes, checkpoints and copies.
    pub(super) written: u64,
    pub(super) copied: u64,
    /// The part of `copied` for which producers may have waited, and the part that was read from the disk.
    pub(super) forced: u64,
    pub(super) read_again: u64,
    /// The steps in which appends have waited, and those in which the disk was full.
    pub(super) held: u64,
    pub(super) full: u64,
    pub(super) freed_files: u64,
    pub(super) deallocations: u64,
}

#[derive(Default)]
struct Planners {
    streams: StreamPlanner,
    checkpoints: CheckpointPlanner,
    space: SpacePlanner,
    copies: CopyPlanner,
}

pub(super) struct Shard {
    pub(super) limits: Limits,
    pub(super) disk: Disk,
    pub(super) logs: Vec<Log>,
    pub(super) now: Duration,
    pub(super) erase_within: Duration,
    pub(super) figures: Figures,
    pub(super) sorts_for_reads: bool,
    /// The cache for copies. It has to outlast a few steps to be of any use.
    pub(super) cache_bytes: u64,
    wants_room: bool,
    planners: Planners,
    traffic: Traffic,
    /// The number of appended batches.
    batches: u64,
    /// The round in progress, and the logs that it has visited.
    running: Option<(Round, usize)>,
    /// The disk's time that sorting has taken beyond its share, and has to give back.
    debt: u64,
    topics: u8,
}

impl Shard {
    pub(super) fn new(journal_bytes: u64, disk_bytes: u64, topics: &[Topic]) -> Self {
        let limits = Limits::new(journal_bytes, CACHE_BYTES, disk_bytes);
        let mut shard = Shard {
            limits,
            disk: Disk::new(limits, disk_bytes),
            logs: Vec::new(),
            now: Duration::ZERO,
            erase_within: Duration::from_hours(7 * 24),
            figures: Figures::default(),
            planners: Planners::default(),
            traffic: Traffic::default(),
            batches: 0,
            running: None,
            debt: 0,
            sorts_for_reads: true,
            cache_bytes: CACHE_BYTES as u64,
            wants_room: false,
            topics: 0,
        };
        topics.iter().for_each(|topic| _ = shard.create_topic(*topic));
        shard
    }

    fn now_ms(&self) -> i64 {
        self.now.as_millis().try_into().unwrap()
    }

    pub(super) fn retained_bytes(&self) -> u64 {
        self.disk.live_bytes + self.disk.sorted_bytes
    }

    pub(super) fn allowance(&self) -> u64 {
        self.limits.allowance(self.retained_bytes(), self.logs.len() as u64)
    }

    /// The speed at which the logs of a topic can be read from the disk, in MB/s.
    pub(super) fn replay_rate(&self, topic: u8) -> u64 {
        let sum = |of: &dyn Fn(&Log) -> u64| {
            self.logs.iter().filter(|log| log.topic_number == topic).map(of).sum::<u64>()
        };
        DISK_RATE / 1_000_000 * sum(&|log| log.bytes) / sum(&|log| log.read_time(&self.disk))
    }

    /// Returns the topic's number.
    pub(super) fn create_topic(&mut self, topic: Topic) -> u8 {
        self.topics += 1;
        self.logs.extend((0..topic.logs).map(|index| Log::new(self.topics, topic, index)));
        self.topics
    }

    pub(super) fn delete_topic(&mut self, number: u8) {
        for index in 0..self.logs.len() {
            if self.logs[index].topic_number == number {
                self.delete_segments(index, self.logs[index].segments.len());
                self.checkpoint(index);
            }
        }
        self.logs.retain(|log| log.topic_number != number);
        self.running = None;
    }

    /// A crash and a start. The planners forget all, and the logs keep their holds until their next checkpoints.
    pub(super) fn restart(&mut self) {
        self.disk.restart(self.now);
        (self.planners, self.traffic, self.running, self.batches) = Default::default();
        for log in &mut self.logs {
            log.is_due = true;
            log.uncovered.iter_mut().for_each(|(_, since)| *since = 0);
            for layout in log.segments.iter_mut().map(|segment| &mut segment.layout) {
                *layout = Layout::restore(0, layout.end(), 0, &layout.stored(layout.end()));
            }
        }
    }

    /// Lets some time pass, in which producers offer `rate` bytes per second.
    pub(super) fn step(&mut self, seconds: u64, rate: u64) {
        let (time, offered) = (seconds * DISK_RATE, seconds * rate);
        self.now += Duration::from_secs(seconds);
        for index in 0..self.logs.len() {
            let now_ms = self.now_ms();
            let count = self.logs[index].count_expired(now_ms);
            self.delete_segments(index, count);
        }
        self.revise_streams(seconds);
        let (spent, admitted) = self.work(time, offered);
        let oldest = self.logs.iter().filter_map(|log| Some(log.uncovered.first()?.1)).min();
        let is_held = admitted == 0
            || oldest.is_some_and(|it| self.batches >= it + CheckpointPlanner::age_max(&self.limits));
        let before = self.figures.appended;
        if !is_held {
            self.append(offered.min(time - spent).min(admitted), rate < 1 << 20);
        }
        let written_bytes_per_second = (self.figures.appended - before) / seconds;
        // The rates follow `SpareTime`.
        let ceiling = DISK_RATE * 88 / 100;
        let spare_bytes_per_second = ceiling.saturating_sub(rate).max(ceiling / 16);
        self.traffic = Traffic {
            written_bytes_per_second,
            read_bytes_per_second: 0,
            spare_bytes_per_second,
            has_spare_time: spare_bytes_per_second > ceiling / 16,
        };
        self.figures.seconds += seconds;
        self.figures.held += u64::from(is_held && rate > 0);
    }

    /// Appends in turns, so that each file gets fragments of all logs of its stream.
    fn append(&mut self, bytes: u64, is_light: bool) {
        let (weights, now_ms) = (self.logs.iter().map(|log| log.topic.weight).sum::<u64>(), self.now_ms());
        let turns = bytes
            .div_ceil(self.limits.new_file_bytes(self.disk.live_bytes).min(2 * self.limits.file_bytes) / 2);
        for _ in 0..turns {
            for log in &mut self.logs {
                let share = bytes / turns * log.topic.weight / weights;
                let stream = self.planners.streams.stream_of(TopicId([log.topic_number; 16]));
                let mut left = share * share / (share + log.topic.overhead(share)).max(1);
                while left > 0 {
                    let len = left.min(self.limits.file_bytes / 4);
                    let (room, batches) =
                        (len + log.topic.overhead(len), len.div_ceil(log.topic.batch_bytes));
                    let Some(address) = self.disk.write(stream, len as u32, room as u32, self.now, is_light)
                    else {
                        self.figures.full += 1;
                        return;
                    };
                    log.append(
                        address,
                        len as u32,
                        now_ms,
                        self.disk.passed_bytes(stream) - room,
                        &self.limits,
                    );
                    if log.uncovered.iter().all(|(from, _)| from.chain() != address.chain()) {
                        log.uncovered.push((address, self.batches));
                    }
                    (self.batches, left) = (self.batches + batches, left - len);
                    log.uncovered_batches += batches;
                    self.figures.appended += len;
                    self.figures.written += room + batches * RECORD_BYTES;
                }
            }
        }
    }

    fn delete_segments(&mut self, index: usize, count: usize) {
        for segment in self.logs[index].remove_oldest(count) {
            segment.fragments.iter().for_each(|fragment| self.disk.note_deleted(fragment, self.now));
            let unsorted = segment.fragments.iter().filter(|fragment| !fragment.is_sorted);
            self.logs[index].given_up.extend(unsorted.map(|fragment| fragment.address));
            self.release(index, segment.layout.extents(), true);
        }
    }

    fn release(&mut self, index: usize, extents: &[Extent], frees_at_once: bool) {
        let deadline_ms = (self.now + self.erase_within).as_millis().try_into().unwrap();
        extents.iter().for_each(|extent| self.disk.add_deadline(extent.files(), deadline_ms));
        self.logs[index].released.extend_from_slice(extents);
        self.logs[index].is_due |= frees_at_once && !extents.is_empty();
    }

    fn checkpoint(&mut self, index: usize) {
        let (now_ms, log) = (self.now_ms(), &mut self.logs[index]);
        log.given_up.drain(..).for_each(|fragment| self.disk.note_unneeded(fragment));
        let pages = (log.uncovered_batches * PAGE_ENTRY_BYTES).next_multiple_of(PAGE_BYTES as u64);
        self.figures.written += pages + (log.segments.len() as u64 * 100).next_multiple_of(PAGE_BYTES as u64);
        log.uncovered.clear();
        log.released.clear();
        (log.uncovered_batches, log.is_due, log.checkpointed_ms) = (0, false, now_ms);
    }

    fn revise_streams(&mut self, seconds: u64) {
        let (mut topics, now_ms) = (SortedMap::<TopicId, TopicLogs>::new(), self.now_ms());
        for log in &mut self.logs {
            let it = topics.entry(TopicId([log.topic_number; 16])).or_default();
            match log.topic.keep {
                Keep::Always => {}
                Keep::Seconds(seconds) => it.retention_ms = Some(seconds * 1000),
                Keep::Bytes(bytes) => it.retention_bytes = Some(bytes),
                Keep::Compacted => {
                    it.compacted_segment = Some((log.topic.segment_bytes, log.topic.segment_ms))
                }
                Keep::Trimmed(_) => it.trimmed_before_ms = log.trimmed_ms.map(|at| now_ms - at),
            }
            (it.logs, it.size_bytes) = (it.logs + 1, it.size_bytes + log.bytes);
            it.appended_bytes += std::mem::take(&mut log.appended_bytes);
        }
        self.planners.streams.observe(self.now, Duration::from_secs(seconds), &self.limits, &topics);
        for stream in (0..STREAMS as u8).filter(|stream| !self.planners.streams.is_open((*stream).into())) {
            self.disk.close(stream);
            self.disk.drop_ready(stream);
        }
    }

    /// Plans and performs until nothing is left to do, or sorting has had its share of `time`. Returns the time that it
    /// has taken, and the bytes that may be appended.
    fn work(&mut self, time: u64, offered: u64) -> (u64, u64) {
        let (mut spent, mut allowed) = (self.debt, 0);
        for _ in 0..10_000 {
            let (plan, files, mut has_worked) = self.pass();
            let proposed = plan
                .round
                .as_ref()
                .map(|round| round.pace)
                .or(self.traffic.has_spare_time.then_some(Pace::Spare));
            self.running.take_if(|(it, _)| Some(it.pace) != proposed);
            let spare = time / DISK_RATE * self.traffic.spare_bytes_per_second;
            if !has_worked
                && spent < spare
                && let Some(took) = self.copy(&plan, &files)
            {
                (spent, allowed, has_worked) = (spent + took, allowed.max(spare), true);
            }
            let admitted = plan.append_bytes_max.unwrap_or(u64::MAX);
            if let Some(round) = plan.round.or(self.running.as_ref().map(|(round, _)| round.clone())) {
                // The shares follow `Scheduler::pause_after`. Urgent sorting competes with the commits as an equal.
                allowed = allowed.max(match round.pace {
                    Pace::Spare | Pace::Steady => spare,
                    Pace::Needed if self.traffic.written_bytes_per_second >= DISK_RATE / 2 => time / 3,
                    Pace::Needed => time / 2,
                    Pace::Urgent => time.saturating_sub(offered.min(admitted)).max(time / 2),
                });
                if spent < allowed {
                    spent += self.sort(round, allowed - spent);
                    has_worked = true;
                }
            }
            if !has_worked {
                let taken = spent.min(if allowed == 0 { spare } else { allowed });
                self.debt = spent - taken;
                return (taken, admitted);
            }
        }
        panic!("the plans never come to an end");
    }

    /// Goes on with the round in progress, or begins the proposed one. Returns the time that it has taken.
    fn sort(&mut self, proposed: Round, time: u64) -> u64 {
        let ((round, mut next), mut spent) = (self.running.take().unwrap_or((proposed, 0)), 0);
        if next == 0 && round.source == Source::Pass {
            spent += self.disk.length_of(&round.addresses);
        }
        while next < self.logs.len() && (next == 0 || spent < time) {
            (next, spent) = (next + 1, spent + self.sort_log(next, &round));
        }
        self.running = (next < self.logs.len()).then_some((round, next));
        spent
    }

    /// Returns the time for the writes, and for the reads of single fragments.
    fn sort_log(&mut self, index: usize, round: &Round) -> u64 {
        let (fragments, released) = self.logs[index].sort(&round.addresses);
        fragments.iter().for_each(|fragment| self.disk.note_sorted(fragment));
        self.logs[index].given_up.extend(fragments.iter().map(|fragment| fragment.address));
        self.release(index, &released, round.frees_at_once);
        let bytes: u64 = fragments.iter().map(|fragment| u64::from(fragment.len)).sum();
        self.figures.copied += bytes;
        self.figures.written += bytes;
        self.figures.forced += if round.pace >= Pace::Needed { bytes } else { 0 };
        self.figures.read_again += if round.source == Source::Cache { 0 } else { bytes };
        let batch_bytes = self.logs[index].topic.batch_bytes;
        bytes
            + if round.source == Source::Fragments {
                bytes * batch_bytes.max(OPERATION_BYTES) / batch_bytes
            } else {
                0
            }
    }

    /// Makes the next copy for readers. Returns the time that it has taken, or `None` if no copy pays.
    fn copy(&mut self, space: &SpacePlan, files: &[JournalFile]) -> Option<u64> {
        let (mut all, mut extents) = (Vec::new(), Vec::new());
        for (index, log) in self.logs.iter().enumerate() {
            let lifetime = self.planners.streams.lifetime_of(TopicId([log.topic_number; 16]));
            let demand = Demand::of(log.topic.keep == Keep::Compacted, lifetime, log.was_read);
            log.describe(&mut extents);
            all.extend(extents.drain(..).filter(|(_, is_live)| *is_live).map(|(extent, _)| Scattered {
                log: index,
                log_bytes: log.bytes,
                extent,
                demand,
                outlives_erasure: lifetime > self.erase_within,
            }));
        }
        let (cache_bytes, cached) = (self.cache_bytes, &self.disk.cached(self.cache_bytes));
        let budget = Budget {
            now: self.now,
            traffic: self.traffic,
            cache_bytes,
            cached,
            bytes_max: space.copy_bytes_max,
        };
        let plan = self.planners.copies.plan(&self.limits, &budget, files, &all);
        self.wants_room = plan.wants_room;
        let (round, logs) = plan.copy?;
        assert!(
            round.source != Source::Cache
                || cached.iter().any(|it| it.addresses.contains(&round.addresses.start))
        );

        let reading = if round.source == Source::Pass { self.disk.length_of(&round.addresses) } else { 0 };
        let visits = logs.len() as u64 * OPERATIONS_PER_LOG * OPERATION_BYTES;
        Some(visits.max(reading + logs.into_iter().map(|log| self.sort_log(log, &round)).sum::<u64>()))
    }

    /// Plans once, and performs all but the round. Also returns whether the next pass may decide otherwise.
    fn pass(&mut self) -> (SpacePlan, Vec<JournalFile>, bool) {
        let (mut oldest, mut extents) = (SortedMap::<ChainId, Address>::new(), Vec::new());
        for log in &self.logs {
            log.describe(&mut extents);
            for &(from, _) in &log.uncovered {
                oldest.entry(from.chain()).and_modify(|it| *it = from.min(*it)).or_insert(from);
            }
        }
        let files = self.disk.describe(self.now, &oldest);
        let uses = survey(&files, extents.iter().map(|(extent, is_live)| (extent, *is_live)));
        let open = (0..STREAMS as u8).filter(|stream| self.planners.streams.is_open((*stream).into()));
        let situation = Situation {
            now: self.now,
            now_ms: self.now_ms(),
            near_ms: None,
            traffic: self.traffic,
            free_bytes: self.disk.free_bytes(),
            shards: 1,
            room: Room::of(&self.limits, open.map(|stream| self.disk.room(stream))),
            is_nearly_full: self.disk.is_nearly_full(),
            has_stalled_logs: false,
            may_sort: true,
            is_sorting: self.running.is_some(),
            is_last: false,
            tiered_bytes: 0,
            sorts_for_reads: self.sorts_for_reads,
            is_copying: false,
            wants_room: std::mem::take(&mut self.wants_room),
            record_bytes: self.retained_bytes(),
        };
        let plan = self.planners.space.plan(&self.limits, &situation, &files, &uses);
        let (estimate, truth) = (plan.space.live_bytes, self.disk.live_bytes);
        assert!(estimate.abs_diff(truth) <= files.len() as u64, "{estimate} live bytes instead of {truth}");

        plan.free.iter().for_each(|id| self.disk.free(*id, self.now));
        plan.deallocate.iter().for_each(|blocks| self.disk.deallocate(blocks.clone()));
        plan.close.iter().for_each(|chain| self.disk.close(chain.stream));
        self.disk.remove_surplus(self.now, plan.needs_spare_files);
        self.figures.freed_files += plan.free.len() as u64;
        self.figures.deallocations += plan.deallocate.len() as u64;
        let has_freed_for_more = plan.is_short && !(plan.free.is_empty() && plan.deallocate.is_empty());
        let has_worked = self.write_checkpoints(&plan) || !plan.close.is_empty() || has_freed_for_more;
        (plan, files, has_worked)
    }

    /// Returns whether a checkpoint was due.
    fn write_checkpoints(&mut self, plan: &SpacePlan) -> bool {
        let (mut aging, mut freeing, mut due) = (Vec::new(), Vec::new(), Vec::new());
        for (index, log) in self.logs.iter().enumerate() {
            let is_wanted = |(from, _): &(Address, u64)| {
                log.released.is_empty()
                    && plan.cover.iter().any(|end| end.chain() == from.chain() && from < end)
            };
            let is_old = !log.uncovered.is_empty() && self.now_ms() > log.checkpointed_ms + 60_000;
            if log.is_due || is_old || log.uncovered.iter().any(is_wanted) {
                due.push(index);
            } else {
                freeing.extend(
                    (!log.released.is_empty()).then_some((log.checkpointed_ms.cast_unsigned(), index)),
                );
                aging.extend(log.uncovered.first().map(|(_, since)| (*since, index)));
            }
        }
        due.extend(self.planners.checkpoints.due(&self.limits, self.batches, aging));
        due.extend(self.planners.checkpoints.due_to_free(self.now, plan.free_pause, freeing));
        due.iter().for_each(|index| self.checkpoint(*index));
        !due.is_empty()
    }
}

//! One shard of the model. It asks the planners and performs their answers, as `engine/planning.rs` and `engine/sorter.rs`
//! do. The disk's time is counted in bytes. Of its operations, only the reads of single batches count.

use super::disk::Disk;
use super::logs::{Keep, Log, Topic};
use crate::journal::{Address, ChainId, LANES};
use crate::layout::{Layout, PAGE_BYTES, Span};
use crate::plan::*;
use ringlog_base::{SortedMap, TopicId};
use std::time::Duration;

/// The speed of the disk, in bytes per second.
pub(super) const DISK_RATE: u64 = 125_000_000;

/// The disk makes 3,000 operations per second, so a read takes at least the time of this many bytes.
const READ_BYTES_MIN: u64 = DISK_RATE / 3000;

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
    /// The steps in which appends have waited, and those in which the disk was full.
    pub(super) held: u64,
    pub(super) full: u64,
    pub(super) freed_files: u64,
    pub(super) deallocations: u64,
}

#[derive(Default)]
struct Planners {
    lanes: LanePlanner,
    checkpoints: CheckpointPlanner,
    space: SpacePlanner,
}

pub(super) struct Shard {
    pub(super) limits: Limits,
    pub(super) disk: Disk,
    pub(super) logs: Vec<Log>,
    pub(super) now: Duration,
    pub(super) erase_within: Duration,
    pub(super) figures: Figures,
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
        self.revise_lanes(seconds);
        let (spent, admitted) = self.work(time, offered);
        let oldest = self.logs.iter().filter_map(|log| Some(log.uncovered.first()?.1)).min();
        let is_held = admitted == 0
            || oldest.is_some_and(|it| self.batches >= it + CheckpointPlanner::age_max(&self.limits));
        let before = self.figures.appended;
        if !is_held {
            self.append(offered.min(time - spent).min(admitted), rate < 1 << 20);
        }
        let written_bytes_per_second = (self.figures.appended - before) / seconds;
        let is_busy = written_bytes_per_second >= DISK_RATE / 2;
        self.traffic = Traffic { written_bytes_per_second, read_bytes_per_second: 0, is_busy };
        self.figures.seconds += seconds;
        self.figures.held += u64::from(is_held && rate > 0);
    }

    /// Appends in turns, so that each file gets pieces of all logs of its lane.
    fn append(&mut self, bytes: u64, is_light: bool) {
        let (weights, now_ms) = (self.logs.iter().map(|log| log.topic.weight).sum::<u64>(), self.now_ms());
        let turns = bytes
            .div_ceil(self.limits.new_file_bytes(self.disk.live_bytes).min(2 * self.limits.file_bytes) / 2);
        for _ in 0..turns {
            for log in &mut self.logs {
                let share = bytes / turns * log.topic.weight / weights;
                let lane = self.planners.lanes.lane_of(TopicId([log.topic_number; 16]));
                let mut left = share * share / (share + log.topic.overhead(share)).max(1);
                while left > 0 {
                    let len = left.min(self.limits.file_bytes / 4);
                    let (room, batches) =
                        (len + log.topic.overhead(len), len.div_ceil(log.topic.batch_bytes));
                    let Some(address) = self.disk.write(lane, len as u32, room as u32, self.now, is_light)
                    else {
                        self.figures.full += 1;
                        return;
                    };
                    log.append(address, len as u32, now_ms);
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
            segment.pieces.iter().for_each(|piece| self.disk.note_deleted(piece, self.now));
            let unsorted = segment.pieces.iter().filter(|piece| !piece.is_sorted);
            self.logs[index].given_up.extend(unsorted.map(|piece| piece.address));
            self.release(index, segment.layout.spans());
        }
    }

    fn release(&mut self, index: usize, spans: &[Span]) {
        let deadline_ms = (self.now + self.erase_within).as_millis().try_into().unwrap();
        spans.iter().for_each(|span| self.disk.add_deadline(span.files(), deadline_ms));
        self.logs[index].released.extend_from_slice(spans);
        self.logs[index].is_due |= !spans.is_empty();
    }

    fn checkpoint(&mut self, index: usize) {
        let (now_ms, log) = (self.now_ms(), &mut self.logs[index]);
        log.given_up.drain(..).for_each(|piece| self.disk.note_unneeded(piece));
        let pages = (log.uncovered_batches * PAGE_ENTRY_BYTES).next_multiple_of(PAGE_BYTES as u64);
        self.figures.written += pages + (log.segments.len() as u64 * 100).next_multiple_of(PAGE_BYTES as u64);
        log.uncovered.clear();
        log.released.clear();
        (log.uncovered_batches, log.is_due, log.checkpointed_ms) = (0, false, now_ms);
    }

    fn revise_lanes(&mut self, seconds: u64) {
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
        self.planners.lanes.observe(self.now, Duration::from_secs(seconds), &self.limits, &topics);
        for lane in (0..LANES as u8).filter(|lane| !self.planners.lanes.is_open((*lane).into())) {
            self.disk.close(lane);
            self.disk.drop_ready(lane);
        }
    }

    /// Plans and performs until nothing is left to do, or sorting has had its share of `time`. Returns the time that it
    /// has taken, and the bytes that may be appended.
    fn work(&mut self, time: u64, offered: u64) -> (u64, u64) {
        let (mut spent, mut allowed) = (self.debt, 0);
        for _ in 0..10_000 {
            let (plan, mut has_worked) = self.pass();
            self.running.take_if(|(it, _)| Some(it.pace) != plan.round.as_ref().map(|round| round.pace));
            let admitted = plan.append_bytes_max.unwrap_or(u64::MAX);
            if let Some(round) = plan.round {
                // The shares follow `Scheduler::pause_after`. Urgent sorting competes with the commits as an equal.
                allowed = allowed.max(match round.pace {
                    Pace::Spare => time.saturating_sub(offered) / 2,
                    Pace::Needed if self.traffic.is_busy => time / 3,
                    Pace::Needed => time / 2,
                    Pace::Urgent => time.saturating_sub(offered.min(admitted)).max(time / 2),
                });
                if spent < allowed {
                    spent += self.sort(round, allowed - spent);
                    has_worked = true;
                }
            }
            if !has_worked {
                let taken = spent.min(if allowed == 0 { time } else { allowed });
                self.debt = spent - taken;
                return (taken, admitted);
            }
        }
        panic!("the plans never come to an end");
    }

    /// Goes on with the round in progress, or begins the proposed one. Returns the time that it has taken.
    fn sort(&mut self, proposed: Round, time: u64) -> u64 {
        let ((round, mut next), mut spent) = (self.running.take().unwrap_or((proposed, 0)), 0);
        if next == 0 && round.is_dense {
            let end = round.addresses.end.position.min(self.disk.end_of(round.addresses.start.file));
            spent += u64::from(end.saturating_sub(round.addresses.start.position));
        }
        while next < self.logs.len() && (next == 0 || spent < time) {
            let (pieces, released) = self.logs[next].sort(&round.addresses);
            pieces.iter().for_each(|piece| self.disk.note_sorted(piece));
            self.logs[next].given_up.extend(pieces.iter().map(|piece| piece.address));
            self.release(next, &released);
            let bytes: u64 = pieces.iter().map(|piece| u64::from(piece.len)).sum();
            self.figures.copied += bytes;
            self.figures.written += bytes;
            let batch_bytes = self.logs[next].topic.batch_bytes;
            let reads =
                if round.is_dense { 0 } else { bytes * batch_bytes.max(READ_BYTES_MIN) / batch_bytes };
            (next, spent) = (next + 1, spent + reads + bytes);
        }
        self.running = (next < self.logs.len()).then_some((round, next));
        spent
    }

    /// Plans once, and performs all but the round. Also returns whether the next pass may decide otherwise.
    fn pass(&mut self) -> (SpacePlan, bool) {
        let (mut oldest, mut spans) = (SortedMap::<ChainId, Address>::new(), Vec::new());
        for log in &self.logs {
            log.describe(&mut spans);
            for &(from, _) in &log.uncovered {
                oldest.entry(from.chain()).and_modify(|it| *it = from.min(*it)).or_insert(from);
            }
        }
        let files = self.disk.describe(self.now, &oldest);
        let uses = survey(&files, spans.iter().map(|(span, is_live)| (span, *is_live)));
        let open = (0..LANES as u8).filter(|lane| self.planners.lanes.is_open((*lane).into()));
        let situation = Situation {
            now: self.now,
            now_ms: self.now_ms(),
            traffic: self.traffic,
            free_bytes: self.disk.free_bytes(),
            shards: 1,
            room: Room::of(&self.limits, open.map(|lane| self.disk.room(lane))),
            is_nearly_full: self.disk.is_nearly_full(),
            has_stalled_logs: false,
            may_sort: true,
            is_sorting: self.running.is_some(),
            is_last: false,
            tiered_bytes: 0,
        };
        let plan = self.planners.space.plan(&self.limits, &situation, &files, &uses);
        let (estimate, truth) = (plan.space.live_bytes, self.disk.live_bytes);
        assert!(estimate.abs_diff(truth) <= files.len() as u64, "{estimate} live bytes instead of {truth}");

        plan.free.iter().for_each(|id| self.disk.free(*id, self.now));
        plan.deallocate.iter().for_each(|blocks| self.disk.deallocate(blocks.clone()));
        plan.close.iter().for_each(|chain| self.disk.close(chain.lane));
        self.disk.remove_surplus(self.now, plan.needs_spare_files);
        self.figures.freed_files += plan.free.len() as u64;
        self.figures.deallocations += plan.deallocate.len() as u64;
        let has_freed_for_more = plan.is_short && !(plan.free.is_empty() && plan.deallocate.is_empty());
        let has_worked = self.write_checkpoints(&plan.cover) || !plan.close.is_empty() || has_freed_for_more;
        (plan, has_worked)
    }

    /// Returns whether a checkpoint was due.
    fn write_checkpoints(&mut self, cover: &[Address]) -> bool {
        let (mut aging, mut due) = (Vec::new(), Vec::new());
        for (index, log) in self.logs.iter().enumerate() {
            let is_wanted = |(from, _): &(Address, u64)| {
                cover.iter().any(|end| end.chain() == from.chain() && from < end)
            };
            let is_old = !log.uncovered.is_empty() && self.now_ms() > log.checkpointed_ms + 60_000;
            if log.is_due || is_old || log.uncovered.iter().any(is_wanted) {
                due.push(index);
            } else {
                aging.extend(log.uncovered.first().map(|(_, since)| (*since, index)));
            }
        }
        due.extend(self.planners.checkpoints.due(&self.limits, self.batches, aging));
        due.iter().for_each(|index| self.checkpoint(*index));
        !due.is_empty()
    }
}

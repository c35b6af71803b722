//! Decides which files of the journal are freed, and which of their bytes are sorted for that: copied to the segment files.
//! `copies` decides what is sorted for readers. A file is emptied for the first of these reasons that applies:
//!
//! | reason | files | at any load | in spare time |
//! |---|---|---|---|
//! | space | those with the fewest live bytes | dead bytes exceed a limit; `Urgent` if the disk is about to be full | they reach half of a limit |
//! | erasure | those with deleted records | at their deadline | the deadline is near, or the traffic is light |
//! | the journal is small | all | the broker stops | the broker is idle |

use super::{
    CopyRoom, FILE_AGE_MAX, FileState, FileUse, JournalFile, Limits, OPERATIONS_PER_LOG, Pace, Round, Source,
    Traffic,
};
use crate::journal::{Address, ChainId, FileId};
use crate::scheduler::OPERATION_BYTES;
use ringlog_base::limits::BLOCK_BYTES;
use std::ops::Range;
use std::time::Duration;

/// A file is sparse if at most this share of it is live, in percent. Sorting a fuller file copies so much for each freed
/// byte that only a lack of space justifies it. Dead bytes beyond the allowance imply that such a file exists.
const LIVE_PERCENT_MAX: u64 = 84;

/// A journal of up to this many of the smallest files, and of this many logs, is cheap to sort.
const SMALL_JOURNAL_FILES: u64 = 32;
const SMALL_JOURNAL_LOGS: u32 = 256;

/// A round is worth its flushes and checkpoints once the logs have this many bytes each.
const BYTES_PER_LOG: u64 = 512 << 10;

/// A checkpoint costs about this many operations.
pub const CHECKPOINT_OPERATIONS: u32 = 16;

/// Checkpoints that nothing waits for follow each other at this interval, however many logs a shard has.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(250);

/// The pause after a round that only an idle disk has made worthwhile. It limits the flushes for a trickle of records.
const IDLE_PAUSE_PER_LOG: Duration = Duration::from_millis(100);
const IDLE_PAUSE_MIN: Duration = Duration::from_secs(2);

/// Traffic counts as light only this long after commits or readers have needed much of the disk.
const CALM_AFTER: Duration = Duration::from_secs(2);

/// A broker that stops sorts its journal if that has at most this many live bytes.
const LAST_BYTES_MAX: u64 = 256 << 20;

/// The disk is about to be full if the commits would fill it in this time. Sorting then stays urgent for a while, because
/// each change of the pace interrupts a round.
const FILL_SECONDS: u64 = 60;
const URGENT_MIN: Duration = Duration::from_secs(10);

/// A file of which more than this share is live, in percent, frees too little to take the disk from readers.
const URGENT_LIVE_PERCENT_MAX: u64 = 97;

/// Appends wait for space at most this long. Other shards or programs may be taking all that sorting frees.
const HOLD_MAX: Duration = Duration::from_secs(10);

/// The length of a round on a full disk.
const ROUND_BYTES_MIN: u64 = 256 << 10;

/// The state of a shard besides its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    /// The monotonic clock, and the wall clock in ms.
    pub now: Duration,
    pub now_ms: i64,
    /// The deadlines up to this time are near. Their files are erased in spare time, however heavy the traffic is.
    pub near_ms: Option<i64>,
    pub traffic: Traffic,
    /// This shard's share of the disk's free space.
    pub free_bytes: u64,
    pub shards: u16,
    pub room: Room,
    /// The disk has too little space for stalled replicas to return.
    pub is_nearly_full: bool,
    /// Logs of this shard wait for space or for file descriptors.
    pub has_stalled_logs: bool,
    /// Whether sorting may begin at all, and whether `journal.sort.for.reads` is on.
    pub may_sort: bool,
    pub sorts_for_reads: bool,
    /// Whether a round of this planner is in progress, and a round of `CopyPlanner`.
    pub is_sorting: bool,
    pub is_copying: bool,
    /// `CopyPlan::wants_room` of the last plan.
    pub wants_room: bool,
    /// The size of the shard's logs, in the journal and in segment files.
    pub record_bytes: u64,
    /// The broker stops, and takes no more appends.
    pub is_last: bool,
    /// The live bytes of the logs that an object store gets. Those aren't worth a second write just because the disk is idle.
    pub tiered_bytes: u64,
}

/// The open streams, and the bytes that their files can still take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    streams: u64,
    bytes: u64,
}

impl Room {
    /// Adds up the unused bytes of each open stream. A stream counts with at most one file, because its room serves no other stream.
    pub fn of(limits: &Limits, streams: impl IntoIterator<Item = u64>) -> Self {
        streams.into_iter().fold(Room::default(), |sum, bytes| Room {
            streams: sum.streams + 1,
            bytes: sum.bytes + bytes.min(limits.file_bytes),
        })
    }
}

/// What a shard's part of the journal takes on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The batches that the logs have there.
    pub live_bytes: u64,
    /// The rest of the entries: deleted and sorted batches, directories and padding.
    pub dead_bytes: u64,
}

/// What to do next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpacePlan {
    /// The files that this shard doesn't need any more.
    pub free: Vec<FileId>,
    /// The blocks to free at the start of files that are still needed. Only a nearly full disk is worth that.
    pub deallocate: Vec<Range<Address>>,
    /// The chains whose open file is to be closed, so that it can be freed.
    pub close: Vec<ChainId>,
    /// The logs need a checkpoint if a restart would replay their fragments from below one of these addresses, in its chain.
    pub cover: Vec<Address>,
    pub round: Option<Round>,
    /// The time between two checkpoints that only free sorted bytes.
    pub free_pause: Duration,
    pub copy_bytes_max: CopyRoom,
    /// More can be freed than is free now, or the disk is nearly full and has dead bytes.
    pub is_short: bool,
    /// The bytes that may be appended before the next plan. More would take the space that sorting needs to free much more.
    pub append_bytes_max: Option<u64>,
    /// Sorting needs the space of the files that wait for entries.
    pub needs_spare_files: bool,
    /// Another shard has the turn in a shared file, so the next plan is due soon.
    pub awaits_turn: bool,
    pub space: Space,
}

/// A file with its use.
#[derive(Clone, Copy)]
struct Used<'a> {
    file: &'a JournalFile,
    used: &'a FileUse,
}

impl Used<'_> {
    /// The space of the file's entries. The unused rest of an open file isn't dead.
    fn bytes(self) -> u64 {
        match self.file.state {
            FileState::Open(_) => self.file.end.into(),
            _ => self.file.bytes,
        }
    }

    /// The live bytes of all shards.
    fn live_bytes(self) -> u64 {
        self.used.bytes + self.file.others.map_or(0, |others| others.bytes)
    }

    fn live_percent(self) -> u64 {
        self.live_bytes() * 100 / self.bytes().max(1)
    }

    /// This shard's share of the dead bytes.
    fn dead_bytes(self) -> u64 {
        let live = self.live_bytes();
        let dead = self.bytes().saturating_sub(live);
        if self.file.others.is_none() { dead } else { (dead * self.used.bytes.max(1)).div_ceil(live) }
    }

    fn is_live(self) -> bool {
        self.used.extents > 0
    }

    fn is_sparse(self) -> bool {
        self.is_live() && self.live_percent() <= LIVE_PERCENT_MAX
    }

    /// Whether the file is worth sorting when the disk runs short: it is sparse, or has deleted records.
    fn is_reclaimable(self) -> bool {
        let has_deleted = self.file.erase_by_ms.is_some() && self.dead_bytes() > 0;
        self.is_sparse() || (self.is_live() && has_deleted)
    }

    /// Whether a round that reclaims another file should go on through this file.
    fn is_like(self, other: Used<'_>) -> bool {
        self.is_reclaimable()
            && self.is_sparse() == other.is_sparse()
            && self.live_percent() <= other.live_percent() + 16
    }

    /// Whether another shard has to sort its part of the file first.
    fn is_ahead(self) -> bool {
        self.file.others.is_some_and(|others| others.turn < self.used.turn())
    }

    /// Whether this shard may sort the file while the shards take turns in the file `shared`.
    fn has_turn(self, shared: Option<Used<'_>>) -> bool {
        self.file.others.is_none() || shared.is_none_or(|it| it.file.id == self.file.id && !it.is_ahead())
    }

    fn is_deadline_near(self, now: &Situation) -> bool {
        self.file.erase_by_ms.is_some() && self.file.erase_by_ms <= now.near_ms
    }

    fn is_open(self) -> bool {
        matches!(self.file.state, FileState::Open(_))
    }
}

/// The dead bytes of a shard.
#[derive(Clone, Copy)]
struct Dead {
    /// The dead bytes of files without live bytes. These files are about to be freed.
    leaving: u64,
    /// The dead bytes of all other files, of the reclaimable files among them, and of the sparse files.
    lasting: u64,
    reclaimable: u64,
    sparse: u64,
    /// The most extents in one file, which stands for the number of logs that a round visits.
    logs: u32,
}

impl Dead {
    fn of(all: &[Used<'_>]) -> Self {
        let sum = |is_counted: fn(&Used<'_>) -> bool| {
            all.iter().filter(|it| is_counted(it)).map(|it| it.dead_bytes()).sum::<u64>()
        };
        // If the survey overestimates one file, it underestimates others by as much. The excess isn't dead.
        let misplaced = all.iter().map(|it| it.used.bytes.saturating_sub(it.bytes())).sum();
        let lasting = sum(|it| it.is_live()).saturating_sub(misplaced);
        Dead {
            leaving: sum(|it| !it.is_live()),
            lasting,
            reclaimable: sum(|it| it.is_reclaimable()).min(lasting),
            sparse: sum(|it| it.is_sparse()).min(lasting),
            logs: all.iter().map(|it| it.used.extents).max().unwrap_or(0),
        }
    }

    /// Each kind of dead bytes with its limit.
    fn bounds(self, limits: &Limits, now: &Situation, live_bytes: u64) -> Bounds {
        Bounds([
            (self.lasting, limits.allowance(now.record_bytes.max(live_bytes), self.logs.into())),
            (self.sparse, limits.dead_bytes.max(limits.file_bytes)),
            (self.reclaimable, (now.free_bytes / 2).max(limits.file_bytes)),
        ])
    }
}

#[derive(Clone, Copy)]
struct Bounds([(u64, u64); 3]);

impl Bounds {
    fn exceed(self, quarters: u64) -> bool {
        self.0.iter().any(|(bytes, max)| *bytes > max / 4 * quarters)
    }

    /// The dead bytes that can be added without exceeding a limit.
    fn room(self) -> u64 {
        self.0.iter().map(|(bytes, max)| max.saturating_sub(*bytes)).min().unwrap_or(0)
    }
}

/// Plans the space of one shard.
#[derive(Debug, Default)]
pub struct SpacePlanner {
    /// From then on the traffic counts as light.
    light_from: Duration,
    /// The earliest time for a round that only an idle disk makes worthwhile.
    next_idle_round: Duration,
    /// The dead bytes have exceeded a limit, and aren't well below it yet.
    is_over: bool,
    /// The same for half of a limit, if spare time should make room.
    is_crowded: bool,
    /// Until then copies want room for their dead bytes.
    copied_until: Duration,
    /// Light traffic erases the files with deadlines up to the first time, in ms. Later deadlines wait for the second time.
    erasing: (i64, Duration),
    /// Until then the disk counts as about to be full.
    urgent_until: Duration,
    /// Since then no space has been left for appends.
    held_since: Option<Duration>,
    needs_spare_files: bool,
}

impl SpacePlanner {
    /// `uses` is the `survey` of `files`.
    pub fn plan(
        &mut self,
        limits: &Limits,
        now: &Situation,
        files: &[JournalFile],
        uses: &[FileUse],
    ) -> SpacePlan {
        assert_eq!(files.len(), uses.len(), "each file has its use");
        let all: Vec<Used<'_>> = files.iter().zip(uses).map(|(file, used)| Used { file, used }).collect();
        self.note_traffic(limits, now);
        self.note_space(limits, now);
        let (dead, live_bytes) = (Dead::of(&all), uses.iter().map(|used| used.bytes).sum());
        let space = Space { live_bytes, dead_bytes: dead.lasting + dead.leaving };

        // Less than a quarter of a file is never worth the trouble, and that much space is too little for a new file.
        let (gain, gain_min) = (dead.reclaimable + dead.leaving, limits.file_bytes / 4);
        let shared = next_shared(&all).filter(|_| now.is_nearly_full);
        let is_short = shared.is_some() || ((now.is_nearly_full || now.free_bytes < gain) && gain > gain_min);
        let awaits_turn = shared.is_some_and(Used::is_ahead);
        let mut plan = SpacePlan { space, is_short, awaits_turn, ..SpacePlan::default() };
        let bounds = dead.bounds(limits, now, live_bytes);
        self.note_dead_bytes(now, bounds);
        // A trickle of records makes each open file sparse, and closing it costs the space of another file.
        let is_new = |it: &Used<'_>| it.is_open() && it.dead_bytes() <= gain_min;
        let sparsest = || {
            all.iter()
                .enumerate()
                .filter(|(_, it)| it.is_reclaimable() && it.has_turn(shared))
                .min_by_key(|(_, it)| (is_new(it), it.live_percent() / if it.is_sparse() { 8 } else { 1 }))
        };
        let is_urgent = |it: &Used<'_>| {
            is_short && now.now < self.urgent_until && it.live_percent() <= URGENT_LIVE_PERCENT_MAX
        };
        let is_overdue = |it: &Used<'_>| it.file.erase_by_ms.is_some_and(|deadline| deadline <= now.now_ms);
        let overdue = earliest_deadline(&all, shared).filter(|index| is_overdue(&all[*index]));
        let round = |first: usize, pace, belongs: &dyn Fn(&Used<'_>) -> bool| {
            round_from(limits, now, &all[first..], pace, true, belongs)
        };
        let reclaim = |(first, it): (usize, &Used<'_>), pace| {
            round_from(limits, now, &all[first..], pace, pace > Pace::Spare, &|other| other.is_like(*it))
        };
        plan.round = if !now.may_sort {
            None
        } else if now.is_last {
            // A directory without a journal is easier to inspect and to copy, and has no deleted records.
            let is_quick = live_bytes <= LAST_BYTES_MAX.min(now.free_bytes / 2);
            all.iter()
                .position(|it| it.is_live() && is_quick)
                .map(|first| round(first, Pace::Urgent, &|_| true))
        } else if let Some(found) =
            sparsest().filter(|(_, it)| is_urgent(it) || ((is_short || self.is_over) && overdue.is_none()))
        {
            Some(reclaim(found, if is_urgent(found.1) { Pace::Urgent } else { Pace::Needed }))
        } else if let Some(first) = overdue {
            Some(round(first, Pace::Needed, &is_overdue))
        } else if now.traffic.has_spare_time && !awaits_turn && now.free_bytes >= 2 * limits.file_bytes {
            self.light_round(limits, now, &all, live_bytes, dead.logs)
                .or_else(|| self.crowded_file(&all).map(|found| reclaim(found, Pace::Spare)))
        } else {
            None
        };
        plan.allow_copies(limits, now, bounds, dead, all.iter().any(is_overdue));
        self.limit_appends(limits, now, dead, &mut plan);

        for it in &all {
            let is_wanted = plan
                .round
                .as_ref()
                .is_some_and(|round| round.pace > Pace::Spare && round.addresses.start.file == it.file.id);
            let is_old = matches!(it.file.state, FileState::Open(age) if age >= FILE_AGE_MAX)
                && it.file.erase_by_ms.is_some();
            let is_in_the_way =
                is_short && it.live_percent() <= LIVE_PERCENT_MAX && !(is_new(it) && plan.round.is_some());
            let may_erase = now.now >= self.light_from || it.is_deadline_near(now);
            if it.is_open() && (is_wanted || is_overdue(it) || is_in_the_way || (is_old && may_erase)) {
                plan.close.push(it.file.id.chain);
            }
            plan.release(*it, is_short);
        }
        plan
    }

    /// Keeps appends from taking the space that sorting needs.
    fn limit_appends(&mut self, limits: &Limits, now: &Situation, dead: Dead, plan: &mut SpacePlan) {
        // Only sparse files free space fast enough to let producers wait. Without them, a full disk returns errors.
        if !plan.is_short || (plan.round.is_none() && !plan.awaits_turn) || dead.sparse <= limits.file_bytes {
            (self.held_since, self.needs_spare_files) = (None, false);
            return;
        }
        let left = (now.free_bytes + now.room.bytes).saturating_sub(limits.reserved_bytes(now.room.streams));
        // A stream prepares up to two files ahead. They have to fit twice before that begins again, or they would come and go.
        let ahead = 2 * now.room.streams * limits.file_bytes;
        plan.needs_spare_files = left <= ahead * if self.needs_spare_files { 2 } else { 1 };
        self.needs_spare_files = plan.needs_spare_files;
        self.held_since = (left == 0).then(|| self.held_since.unwrap_or(now.now));
        let may_wait = self.held_since.is_none_or(|since| now.now < since + HOLD_MAX);
        plan.append_bytes_max =
            may_wait.then(|| if plan.needs_spare_files { left } else { left - ahead / 2 });
    }

    fn note_space(&mut self, limits: &Limits, now: &Situation) {
        let written = FILL_SECONDS * now.traffic.written_bytes_per_second / u64::from(now.shards.max(1));
        if now.has_stalled_logs || now.free_bytes < limits.reserved_bytes(now.room.streams) + written {
            self.urgent_until = now.now + URGENT_MIN;
        }
    }

    /// Sorting goes on until the dead bytes are well below their limits. Right at a limit, the sparsest file is the one that
    /// is dying anyway. For the same reason spare time makes room only for copies, and for the padding of light traffic.
    fn note_dead_bytes(&mut self, now: &Situation, bounds: Bounds) {
        self.is_over = bounds.exceed(if self.is_over { 3 } else { 4 });
        if now.wants_room {
            self.copied_until = now.now + FILE_AGE_MAX;
        }
        // A copy in progress has emptied its files only in part.
        let may_begin = !now.is_copying && (now.now < self.copied_until || now.now >= self.light_from);
        self.is_crowded = if self.is_crowded { bounds.exceed(1) } else { may_begin && bounds.exceed(2) };
    }

    fn note_traffic(&mut self, limits: &Limits, Situation { now, traffic, .. }: &Situation) {
        // The clients are about to return to a broker that has just started. Writes are light if the smallest file lasts for
        // two seconds.
        if self.light_from.is_zero()
            || !traffic.has_spare_time
            || traffic.written_bytes_per_second > limits.file_bytes / 2
            || traffic.read_bytes_per_second > limits.file_bytes.max(32 << 20) / 8
        {
            self.light_from = *now + CALM_AFTER;
        }
    }

    /// The file with which spare time should make room, and its index.
    fn crowded_file<'a>(&self, all: &'a [Used<'a>]) -> Option<(usize, &'a Used<'a>)> {
        let closed =
            all.iter().enumerate().filter(|(_, it)| self.is_crowded && it.is_reclaimable() && !it.is_open());
        closed.min_by_key(|(_, it)| it.live_percent() / 8)
    }

    /// A round that erases deleted records before their deadline, or that empties the small journal of an idle broker.
    fn light_round(
        &mut self,
        limits: &Limits,
        now: &Situation,
        all: &[Used<'_>],
        live_bytes: u64,
        logs: u32,
    ) -> Option<Round> {
        if let Some(round) = near_round(limits, now, all) {
            return Some(round);
        }
        if now.now < self.light_from || now.tiered_bytes > live_bytes / 2 {
            return None;
        }
        let deadline = |it: &Used<'_>| it.file.erase_by_ms.filter(|_| it.is_live() && !it.is_open());
        if let Some(latest) = all.iter().filter_map(deadline).max().filter(|_| now.now >= self.erasing.1) {
            self.erasing = (latest, now.now + CHECKPOINT_PAUSE * logs);
        }
        let has_deleted = |it: &Used<'_>| deadline(it).is_some_and(|ms| ms <= self.erasing.0);
        if let Some(first) = all.iter().position(has_deleted) {
            return Some(round_from(limits, now, &all[first..], Pace::Spare, true, &has_deleted));
        }
        let is_small = live_bytes <= SMALL_JOURNAL_FILES * limits.file_bytes && logs <= SMALL_JOURNAL_LOGS;
        let is_idle = now.traffic.written_bytes_per_second + now.traffic.read_bytes_per_second == 0;
        let may_begin = is_small && is_idle && now.sorts_for_reads && !now.is_sorting && !now.is_copying;
        let first = all.iter().position(|it| it.is_live() && may_begin)?;
        if all[first].is_open() {
            if now.now < self.next_idle_round {
                return None;
            }
            self.next_idle_round = now.now + (IDLE_PAUSE_PER_LOG * logs).max(IDLE_PAUSE_MIN);
        }
        Some(round_from(limits, now, &all[first..], Pace::Spare, true, &|it| it.is_live()))
    }
}

impl SpacePlan {
    /// Sets how much may be copied for readers, and how long the old copies may wait for their checkpoints.
    fn allow_copies(
        &mut self,
        limits: &Limits,
        now: &Situation,
        bounds: Bounds,
        dead: Dead,
        has_overdue: bool,
    ) {
        if self.is_short || now.is_last {
            return;
        }
        if now.may_sort && now.sorts_for_reads && !now.is_nearly_full {
            let steady =
                now.free_bytes.saturating_sub(limits.reserved_bytes(now.room.streams) + dead.leaving) / 4;
            self.copy_bytes_max = CopyRoom {
                steady,
                spare: if bounds.exceed(3) { 0 } else { steady.min(bounds.room() / 4 * 3) },
            };
        }
        let unused = bounds.room().saturating_sub(dead.leaving) as f64 / bounds.room().max(1) as f64;
        self.free_pause = if has_overdue { Duration::ZERO } else { CHECKPOINT_PAUSE.mul_f64(unused) };
    }

    /// Frees what no log needs of a file, or takes the next step towards that.
    fn release(&mut self, it: Used<'_>, is_short: bool) {
        let Used { file, used } = it;
        match (file.state, used.pinned_from) {
            (FileState::Covered, None) => {
                assert!(!it.is_live(), "a file with live bytes is pinned");
                self.free.push(file.id);
            }
            (FileState::Replayed(_), _) if !it.is_live() => self.cover.push(file.id.end()),
            (FileState::Replayed(from), _) if is_short && from < used.first => {
                self.cover.push(file.id.at(used.first))
            }
            _ => {}
        }
        let needed_from = match file.state {
            FileState::Open(_) => None,
            FileState::Replayed(from) => Some(from.min(used.pinned_from.unwrap_or(from))),
            FileState::Covered => used.pinned_from,
        };
        let from = needed_from.unwrap_or(0).min(file.others.map_or(u32::MAX, |others| others.pinned_from));
        let upto = from - from % BLOCK_BYTES as u32;
        if is_short && upto > file.freed {
            self.deallocate.push(file.id.at(file.freed)..file.id.at(upto));
        }
    }
}

/// A round in spare time for the files whose deadlines are near.
fn near_round(limits: &Limits, now: &Situation, all: &[Used<'_>]) -> Option<Round> {
    let is_near = |it: &Used<'_>| it.is_deadline_near(now) && it.is_live() && !it.is_open();
    let first = all.iter().position(is_near)?;
    Some(round_from(limits, now, &all[first..], Pace::Spare, true, &is_near))
}

/// The shared file to sort on a nearly full disk, however little this shard gains. Its blocks are freed only when all shards
/// have sorted them, so the order depends only on what all shards see alike.
fn next_shared<'a>(all: &[Used<'a>]) -> Option<Used<'a>> {
    let shared = all.iter().copied().filter(|it| it.file.others.is_some() && it.is_reclaimable());
    shared.min_by_key(|it| (it.file.freed == 0, it.live_percent() / 8, it.file.id))
}

/// The index of the file with the earliest deadline that this shard may sort.
fn earliest_deadline(all: &[Used<'_>], shared: Option<Used<'_>>) -> Option<usize> {
    (0..all.len())
        .filter(|index| all[*index].is_live() && all[*index].has_turn(shared))
        .min_by_key(|index| all[*index].file.erase_by_ms.unwrap_or(i64::MAX))
}

/// The round that begins in the first of `files`, and goes on through its neighbours as far as they belong to it.
fn round_from(
    limits: &Limits,
    now: &Situation,
    files: &[Used<'_>],
    pace: Pace,
    frees_at_once: bool,
    belongs: &dyn Fn(&Used<'_>) -> bool,
) -> Round {
    let Used { file, used } = files[0];
    assert!(used.extents > 0, "a round begins with live bytes");
    let (start, logs) = (file.id.at(used.first), u64::from(used.extents));
    let (length, bytes) = (u64::from(file.end.saturating_sub(used.first)).max(1), used.bytes.max(1));
    // Sorting needs space before it frees any.
    let room = (now.free_bytes / 2).max(ROUND_BYTES_MIN);
    let fitting = (length * room.min(bytes)).div_ceil(bytes);
    let upto = |length: u64| match u32::try_from(length).ok().and_then(|it| used.first.checked_add(it)) {
        Some(end) if end < file.end => file.id.at(end),
        // What an open file gets later is left to the next round.
        _ if files[0].is_open() => file.id.at(file.end.max(used.first + 1)),
        _ => file.id.end(),
    };
    // A pass also reads the dead bytes, and visits each log more often, because its stretch has to fit into the cache.
    let visits = logs * (OPERATIONS_PER_LOG + u64::from(frees_at_once) * u64::from(CHECKPOINT_OPERATIONS));
    let for_passes = length.div_ceil(OPERATION_BYTES) + length * visits / limits.pass_bytes();
    let for_fragments = used.fragments + visits.min(visits * bytes / (logs * BYTES_PER_LOG));
    let (source, length_max, bytes_max) = match for_passes < for_fragments {
        true => (Source::Pass, limits.pass_bytes(), room),
        false => (
            Source::Fragments,
            u64::MAX,
            room.min(if now.is_last { LAST_BYTES_MAX } else { logs * BYTES_PER_LOG }),
        ),
    };
    let (mut end, mut sums) = (upto(fitting.min(length_max)), (length, bytes));
    for next in files[1..].iter().take_while(|next| belongs(next) && !next.is_open()) {
        sums = (sums.0 + u64::from(next.file.end), sums.1 + next.used.bytes);
        if end != next.file.id.chain.file(next.file.id.number.wrapping_sub(1)).end()
            || sums.0 > length_max
            || sums.1 > bytes_max
        {
            break;
        }
        end = next.file.id.end();
    }
    assert!(start < end && start.chain() == end.chain(), "a round is a stretch of one chain");
    Round { addresses: start..end, pace, source, frees_at_once }
}

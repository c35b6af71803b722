//! Decides which files of the journal are freed, and which of their bytes are sorted: copied to the segment files.
//!
//! Sorting is never owed. It happens for these reasons, the first that applies:
//!
//! | reason | files | pace |
//! |---|---|---|
//! | the broker stops, and the journal is small | all | `Urgent` |
//! | dead bytes exceed the free space, or the disk is nearly full | those with the fewest live bytes | `Urgent` if the disk is about to be full, or else `Needed` |
//! | deleted records have reached their deadline | the earliest deadline | `Needed` |
//! | dead bytes exceed their allowance, `journal.bytes`, or half of the free space | the fewest live bytes | `Needed` |
//! | the disk has time to spare, and the files are hard to read or cheap to sort | the oldest | `Spare` |

use super::{FILE_AGE_MAX, FileState, FileUse, JournalFile, Limits};
use crate::journal::{Address, ChainId, FileId};
use ringlog_base::limits::BLOCK_BYTES;
use std::ops::Range;
use std::time::Duration;

/// A file is sparse if at most this share of it is live, in percent. Sorting a fuller file copies so much for each freed
/// byte that only a lack of space justifies it. Dead bytes beyond the allowance imply that such a file exists.
const LIVE_PERCENT_MAX: u64 = 84;

/// Pieces below the first size are slow to read one by one from any disk, and those below the second from a volume
/// that limits its operations.
const TINY_PIECE_BYTES: u64 = 4 << 10;
const SMALL_PIECE_BYTES: u64 = 64 << 10;

/// A journal of up to this many of the smallest files is cheap to sort.
const SMALL_JOURNAL_FILES: u64 = 32;

/// A round is worth its flushes and checkpoints once the logs have this many bytes each.
const BYTES_PER_LOG: u64 = 512 << 10;

/// A round costs about this many operations for each log.
const OPERATIONS_PER_LOG: u64 = 10;

/// The pause after a round that only an idle disk has made worthwhile. It limits the flushes for a trickle of records.
const IDLE_PAUSE_PER_LOG: Duration = Duration::from_millis(100);
const IDLE_PAUSE_MIN: Duration = Duration::from_secs(2);

/// The disk has time to spare only this long after commits or readers have needed much of it.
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

/// What the commits and the readers of all shards have lately needed of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub written_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
    /// The commits keep the disk or the processor busy.
    pub is_busy: bool,
}

/// The state of a shard besides its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    /// The monotonic clock, and the wall clock in ms.
    pub now: Duration,
    pub now_ms: i64,
    pub traffic: Traffic,
    /// This shard's share of the disk's free space.
    pub free_bytes: u64,
    pub shards: u16,
    pub room: Room,
    /// The disk has too little space for stalled replicas to return.
    pub is_nearly_full: bool,
    /// Logs of this shard wait for space or for file descriptors.
    pub has_stalled_logs: bool,
    /// Whether sorting may begin at all, and whether a round is in progress.
    pub may_sort: bool,
    pub is_sorting: bool,
    /// The broker stops, and takes no more appends.
    pub is_last: bool,
    /// The live bytes of the logs that an object store gets. Those aren't worth a second write just because the disk is idle.
    pub tiered_bytes: u64,
}

/// The open lanes, and the bytes that their files can still take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    lanes: u64,
    bytes: u64,
}

impl Room {
    /// Adds up the unused bytes of each open lane. A lane counts with at most one file, because its room serves no other lane.
    pub fn of(limits: &Limits, lanes: impl IntoIterator<Item = u64>) -> Self {
        lanes.into_iter().fold(Room::default(), |sum, bytes| Room {
            lanes: sum.lanes + 1,
            bytes: sum.bytes + bytes.min(limits.file_bytes),
        })
    }
}

/// How much of the disk a round may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// Only what commits and readers don't notice.
    Spare,
    /// A share of the disk's time, at any load.
    Needed,
    /// All that it can get, because the disk is about to be full.
    Urgent,
}

/// A stretch of one chain whose live bytes are sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub addresses: Range<Address>,
    pub pace: Pace,
    /// One pass over the stretch takes fewer operations than a read for each piece. The stretch is in one file then.
    pub is_dense: bool,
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
    /// The logs need a checkpoint if a restart would replay their pieces from below one of these addresses, in its chain.
    pub cover: Vec<Address>,
    pub round: Option<Round>,
    /// More can be freed than is free now, or the disk is nearly full and has dead bytes.
    pub is_short: bool,
    /// The bytes that may be appended before the next plan. More would take the space that sorting needs to free much more.
    pub append_bytes_max: Option<u64>,
    /// Sorting needs the space of the files that wait for entries.
    pub needs_spare_files: bool,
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

    fn live_percent(self) -> u64 {
        (self.used.bytes + self.file.others_bytes) * 100 / self.bytes().max(1)
    }

    /// This shard's share of the dead bytes.
    fn dead_bytes(self) -> u64 {
        let live = self.used.bytes + self.file.others_bytes;
        let dead = self.bytes().saturating_sub(live);
        if self.file.others_bytes == 0 { dead } else { dead * self.used.bytes / live }
    }

    fn is_live(self) -> bool {
        self.used.spans > 0
    }

    fn is_sparse(self) -> bool {
        self.is_live() && self.live_percent() <= LIVE_PERCENT_MAX
    }

    /// Whether the file is worth sorting when the disk runs short: it is sparse, or has deleted records. A file that other
    /// shards share must be sparse, because it is freed only after a complete copy, which may not fit.
    fn is_reclaimable(self) -> bool {
        let has_deleted = self.file.erase_by_ms.is_some() && self.dead_bytes() > 0;
        self.is_sparse() || (self.is_live() && has_deleted && self.file.others_bytes == 0)
    }

    fn is_open(self) -> bool {
        matches!(self.file.state, FileState::Open(_))
    }

    fn has_pieces_below(self, bytes: u64) -> bool {
        self.used.bytes < self.used.pieces * bytes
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
        }
    }
}

/// Plans the space of one shard.
#[derive(Debug, Default)]
pub struct SpacePlanner {
    /// From then on the disk has time to spare.
    calm_from: Duration,
    /// From then on the traffic counts as light.
    light_from: Duration,
    /// The earliest time for a round that only an idle disk makes worthwhile.
    next_idle_round: Duration,
    /// The dead bytes have exceeded a limit, and aren't well below it yet.
    is_over: bool,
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
        let is_short = (now.is_nearly_full || now.free_bytes < gain) && gain > gain_min;
        let mut plan = SpacePlan { space, is_short, ..SpacePlan::default() };
        let is_over = self.exceeds_limits(limits, now, live_bytes, dead);
        // A trickle of records makes each open file sparse, and closing it costs the space of another file.
        let is_new = |it: &Used<'_>| it.is_open() && it.dead_bytes() <= gain_min;
        let sparsest = || {
            all.iter()
                .enumerate()
                .filter(|(_, it)| it.is_reclaimable())
                .min_by_key(|(_, it)| (is_new(it), it.live_percent() / if it.is_sparse() { 8 } else { 1 }))
        };
        let is_urgent = |it: &Used<'_>| {
            is_short && now.now < self.urgent_until && it.live_percent() <= URGENT_LIVE_PERCENT_MAX
        };
        let is_overdue = |it: &Used<'_>| it.file.erase_by_ms.is_some_and(|deadline| deadline <= now.now_ms);
        let overdue = (0..all.len())
            .filter(|index| all[*index].is_live() && is_overdue(&all[*index]))
            .min_by_key(|index| all[*index].file.erase_by_ms);
        let round = |first: usize, pace, belongs: &dyn Fn(&Used<'_>) -> bool| {
            round_from(limits, now, &all[first..], pace, belongs)
        };
        plan.round = if !now.may_sort {
            None
        } else if now.is_last {
            // A directory without a journal is easier to inspect and to copy, and has no deleted records.
            let is_quick = live_bytes <= LAST_BYTES_MAX.min(now.free_bytes / 2);
            all.iter()
                .position(|it| it.is_live() && is_quick)
                .map(|first| round(first, Pace::Urgent, &|_| true))
        } else if let Some((first, it)) =
            sparsest().filter(|(_, it)| is_urgent(it) || ((is_short || is_over) && overdue.is_none()))
        {
            let pace = if is_urgent(it) { Pace::Urgent } else { Pace::Needed };
            Some(round(first, pace, &|other| {
                other.is_reclaimable()
                    && other.is_sparse() == it.is_sparse()
                    && other.live_percent() <= it.live_percent() + 16
            }))
        } else if let Some(first) = overdue {
            Some(round(first, Pace::Needed, &is_overdue))
        } else {
            self.spare_round(limits, now, &all, live_bytes)
        };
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
            if it.is_open()
                && (is_wanted || is_overdue(it) || is_in_the_way || (is_old && now.now >= self.light_from))
            {
                plan.close.push(it.file.id.chain);
            }
            plan.release(*it, is_short);
        }
        plan
    }

    /// Keeps appends from taking the space that sorting needs.
    fn limit_appends(&mut self, limits: &Limits, now: &Situation, dead: Dead, plan: &mut SpacePlan) {
        // Only sparse files free space fast enough to let producers wait. Without them, a full disk returns errors.
        if !plan.is_short || plan.round.is_none() || dead.sparse <= limits.file_bytes {
            (self.held_since, self.needs_spare_files) = (None, false);
            return;
        }
        let left = (now.free_bytes + now.room.bytes).saturating_sub(limits.reserved_bytes(now.room.lanes));
        // A lane prepares up to two files ahead. They have to fit twice before that begins again, or they would come and go.
        let ahead = 2 * now.room.lanes * limits.file_bytes;
        plan.needs_spare_files = left <= ahead * if self.needs_spare_files { 2 } else { 1 };
        self.needs_spare_files = plan.needs_spare_files;
        self.held_since = (left == 0).then(|| self.held_since.unwrap_or(now.now));
        let may_wait = self.held_since.is_none_or(|since| now.now < since + HOLD_MAX);
        plan.append_bytes_max =
            may_wait.then(|| if plan.needs_spare_files { left } else { left - ahead / 2 });
    }

    fn note_space(&mut self, limits: &Limits, now: &Situation) {
        let written = FILL_SECONDS * now.traffic.written_bytes_per_second / u64::from(now.shards.max(1));
        if now.has_stalled_logs || now.free_bytes < limits.reserved_bytes(now.room.lanes) + written {
            self.urgent_until = now.now + URGENT_MIN;
        }
    }

    /// Whether the dead bytes call for sorting. Sorting goes on until they are well below their limits. Right at a limit,
    /// the sparsest file is the one that is dying anyway.
    fn exceeds_limits(&mut self, limits: &Limits, now: &Situation, live: u64, dead: Dead) -> bool {
        let bounds = [
            (dead.lasting, limits.allowance(live)),
            (dead.sparse, limits.dead_bytes.max(limits.file_bytes)),
            (dead.reclaimable, (now.free_bytes / 2).max(limits.file_bytes)),
        ];
        self.is_over =
            bounds.into_iter().any(|(bytes, max)| bytes > if self.is_over { max - max / 4 } else { max });
        self.is_over
    }

    fn note_traffic(&mut self, limits: &Limits, Situation { now, traffic, .. }: &Situation) {
        // The clients are about to return to a broker that has just started.
        let has_started = self.calm_from.is_zero();
        if has_started
            || traffic.is_busy
            || traffic.read_bytes_per_second > limits.file_bytes.max(32 << 20) / 8
        {
            self.calm_from = *now + CALM_AFTER;
        }
        // Traffic is light if the smallest file lasts for two seconds.
        if traffic.is_busy || traffic.written_bytes_per_second > limits.file_bytes / 2 {
            self.light_from = *now + CALM_AFTER;
        }
    }

    /// A round that can wait, if the disk has time to spare and one pays.
    fn spare_round(
        &mut self,
        limits: &Limits,
        now: &Situation,
        all: &[Used<'_>],
        live_bytes: u64,
    ) -> Option<Round> {
        let is_light = now.now >= self.light_from && now.tiered_bytes <= live_bytes / 2;
        let is_small = live_bytes <= SMALL_JOURNAL_FILES * limits.file_bytes;
        let pays = |it: &Used<'_>| {
            let if_light = is_small || it.has_pieces_below(SMALL_PIECE_BYTES) || it.live_percent() < 50;
            it.is_live() && (it.has_pieces_below(TINY_PIECE_BYTES) || (is_light && if_light))
        };
        // Deleted records go first. A full disk has no room for a copy that frees nothing.
        let has_deleted =
            |it: &Used<'_>| is_light && it.is_live() && it.file.erase_by_ms.is_some() && !it.is_open();
        let first = all.iter().position(has_deleted).or_else(|| all.iter().position(pays))?;
        if now.now < self.calm_from || now.free_bytes < 2 * limits.file_bytes {
            return None;
        }
        let round = round_from(limits, now, &all[first..], Pace::Spare, &|it| pays(it) || has_deleted(it));
        let (it, logs) = (all[first], all[first].used.spans);
        let is_worth_it = it.used.bytes >= (u64::from(logs) * BYTES_PER_LOG).max(limits.file_bytes / 2);
        match it.file.state {
            FileState::Open(age) if age < FILE_AGE_MAX && !is_worth_it && !now.is_sorting => {
                let is_idle = now.traffic == Traffic::default() && now.now >= self.next_idle_round;
                is_idle.then(|| {
                    self.next_idle_round =
                        now.now + (IDLE_PAUSE_PER_LOG * logs).clamp(IDLE_PAUSE_MIN, FILE_AGE_MAX);
                    round
                })
            }
            _ => Some(round),
        }
    }
}

impl SpacePlan {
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
        let upto = needed_from.map_or(0, |from| from - from % BLOCK_BYTES as u32);
        if is_short && upto > file.freed && file.others_bytes == 0 {
            self.deallocate.push(file.id.at(file.freed)..file.id.at(upto));
        }
    }
}

/// The round that begins in the first of `files`, and goes on through its neighbours as far as they belong to it.
fn round_from(
    limits: &Limits,
    now: &Situation,
    files: &[Used<'_>],
    pace: Pace,
    belongs: &dyn Fn(&Used<'_>) -> bool,
) -> Round {
    let Used { file, used } = files[0];
    assert!(used.spans > 0, "a round begins with live bytes");
    let (start, logs) = (file.id.at(used.first), u64::from(used.spans));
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
    let in_one_pass = fitting.min((limits.read_around_bytes / 2).max(limits.entry_bytes()) as u64);
    // A pass also reads the dead bytes. Reading `SMALL_PIECE_BYTES` takes about as long as another operation.
    let for_one_pass = length.div_ceil(SMALL_PIECE_BYTES)
        + 2 * (length.div_ceil(in_one_pass) - 1) * logs * OPERATIONS_PER_LOG;
    if for_one_pass < used.pieces {
        return Round { addresses: start..upto(in_one_pass), pace, is_dense: true };
    }
    let bytes_max = if now.is_last { LAST_BYTES_MAX } else { logs * BYTES_PER_LOG };
    let (mut end, mut sum) = (upto(fitting), bytes);
    for next in files[1..].iter().take_while(|next| belongs(next) && !next.is_open()) {
        sum += next.used.bytes;
        if end != next.file.id.chain.file(next.file.id.number.wrapping_sub(1)).end()
            || sum > room.min(bytes_max)
        {
            break;
        }
        end = next.file.id.end();
    }
    assert!(start < end && start.chain() == end.chain(), "a round is a stretch of one chain");
    Round { addresses: start..end, pace, is_dense: false }
}

//! Decides which batches are sorted for their readers. A copy is worth the disk time that it saves readers, and costs its
//! own bytes and operations. The spare time of the disk goes to the copy with the best ratio, if that exceeds 1.
//!
//! Time is counted in bytes, and an operation takes as long as `OPERATION_BYTES`.
//!
//! | source | stretch | logs | cost besides the writes |
//! |---|---|---|---|
//! | `Cache` | the end of a stream, before it leaves the cache | all with enough for a write | nothing |
//! | `Pass` | as much as the cache can hold | the same | reading the stretch |
//! | `Fragments` | the start of one extent | one that is sure to be read | a read for each fragment |

use super::{JournalFile, Limits, OPERATIONS_PER_LOG, Pace, Round, Source, Traffic};
use crate::journal::Address;
use crate::layout::Extent;
use crate::scheduler::OPERATION_BYTES;
use ringlog_base::Order;
use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

/// A log that is sure to be read is copied if that saves the first number of reads. A compacted log keeps growing, so it
/// gets a round of its own only for the second number. A round gathers about twice as many fragments.
const SAVED_READS_MIN: u64 = 16;
const SAVED_READS_PER_ROUND: u64 = 64;

/// A reader has to look up, verify and copy each fragment, even if the fragments touch. That is estimated at 4 µs, or this many bytes.
const FRAGMENT_BYTES: u64 = 512;

/// This many logs with too few bytes for a write are copied with their neighbours anyway, so that the files are freed.
const SMALL_LOGS_MIN: usize = 8;

/// A copy may divide an extent while the log has fewer extents than this, plus one for each `Limits::file_bytes` of its size.
const EXTENTS_MIN: u64 = 16;

/// A plan prices copies for this many of the most scattered extents, and for as many others in turn.
const EXTENTS_TRIED: usize = 3;

/// Few readers come back for records that live for less than this time.
const SHORT_LIFETIME: Duration = Duration::from_mins(10);

/// The stored batches are searched at this interval while no copy of them pays.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Every plan gets the extents of up to this many quiet logs.
const QUIET_LOGS_FEW: usize = 128;

/// While no copy of more quiet logs pays, the pause between their searches grows to this time for each log. The searches
/// never end, because the prices depend on the load and on the free space.
const SEARCH_PAUSE_PER_QUIET_LOG: Duration = Duration::from_millis(10);

/// The shortest wait for cached batches. It is only an estimate, because the traffic is that of all streams and shards.
const WAIT_MIN: Duration = Duration::from_millis(40);

/// Whether readers will want the batches of an extent from the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// The batches expire soon, or move to an object store.
    Unlikely,
    Possible,
    /// A reader has had to gather batches of the extent.
    Proven,
    /// The log is compacted, so it is read whole: by compaction, by a coordinator, or to restore a table.
    Certain,
}

impl Demand {
    /// `lifetime` is how long readers get the records from the disk.
    #[must_use]
    pub fn of(is_compacted: bool, lifetime: Duration, was_gathered: bool) -> Self {
        match (is_compacted, was_gathered) {
            (true, _) => Demand::Certain,
            _ if lifetime < SHORT_LIFETIME => Demand::Unlikely,
            (_, true) => Demand::Proven,
            (_, false) => Demand::Possible,
        }
    }

    /// How much spare time a reader's time is worth. At 3, batches below 31 KB are copied from the cache. Larger batches
    /// are read at three quarters of the volume's speed or more without a copy.
    fn weight(self) -> u64 {
        match self {
            Demand::Unlikely => 0,
            Demand::Possible => 3,
            Demand::Proven | Demand::Certain => 12,
        }
    }
}

/// An extent that can be sorted.
#[derive(Clone, Debug)]
pub struct Scattered {
    /// The caller's number for the log, and the log's size.
    pub log: usize,
    pub log_bytes: u64,
    pub extent: Extent,
    pub demand: Demand,
    /// The log keeps its records for longer than `journal.erase.ms`. So it has to be sorted when a neighbour was.
    pub outlives_erasure: bool,
}

impl Scattered {
    /// The number that stands for all logs which a plan can't copy.
    pub(super) const STAYING: usize = usize::MAX;

    /// Whether a log with this much in the journal can justify a copy. Smaller logs are copied only with their neighbours.
    #[must_use]
    pub fn may_pay(limits: &Limits, bytes: u64, fragments: u64) -> bool {
        bytes >= limits.file_bytes / 256
            || fragments * (OPERATION_BYTES + FRAGMENT_BYTES) >= SAVED_READS_MIN * OPERATION_BYTES
    }
}

/// The durable entries of a stream that are in the cache.
#[derive(Clone, Debug)]
pub struct CachedStream {
    pub addresses: Range<Address>,
    pub bytes: u64,
}

/// What a shard can spend on copies.
#[derive(Clone, Copy, Debug)]
pub struct Budget<'a> {
    pub now: Duration,
    pub traffic: Traffic,
    /// The size of the cache, and its entries.
    pub cache_bytes: u64,
    pub cached: &'a [CachedStream],
    /// `SpacePlan::copy_bytes_max`.
    pub bytes_max: CopyRoom,
}

/// The bytes that one copy may write. They are dead in the journal afterwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyRoom {
    /// The limit that the free space sets.
    pub steady: u64,
    /// The lower limit below which the dead bytes force no sorting, which producers would pay for.
    pub spare: u64,
}

/// What to copy next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyPlan {
    /// A round, and the numbers of its logs.
    pub copy: Option<(Round, Vec<usize>)>,
    /// Cached batches will be due after this time.
    pub due_in: Option<Duration>,
    /// A copy in spare time pays, even if there is no room for its dead bytes.
    pub wants_room: bool,
}

/// Plans the copies of one shard.
#[derive(Debug, Default)]
pub struct CopyPlanner {
    /// The position at which the next search samples the lower-ranked extents. It rotates, so that top-ranked extents whose
    /// copies cost too much hide no better candidate.
    turn: usize,
    /// The earliest time for the next search among the batches on the disk.
    search_at: Duration,
    /// When compacted logs next get priority over cached batches.
    steady_at: Duration,
    /// The first and the last search among many quiet logs since a quiet log was copied.
    quiet_searches: Option<(Duration, Duration)>,
}

impl CopyPlanner {
    /// Whether the next plan should get the extents of the quiet logs, instead of `QuietLogs::as_neighbours`. `logs` of them
    /// have extents, and `may_pay` says whether any can justify a copy.
    pub fn takes_quiet(&mut self, now: Duration, logs: usize, may_pay: bool) -> bool {
        if logs <= QUIET_LOGS_FEW || !may_pay {
            self.quiet_searches = None;
            return logs <= QUIET_LOGS_FEW;
        }
        let (first, last) = self.quiet_searches.unwrap_or((now, now));
        let pause = ((last - first) / 4).min(SEARCH_PAUSE_PER_QUIET_LOG * logs as u32);
        let is_due = now >= self.search_at.max(last + pause);
        if is_due {
            self.quiet_searches = Some((first, now));
        }
        is_due
    }

    /// Records that a plan copies a quiet log, so that the next search follows at once.
    pub fn note_quiet_copied(&mut self) {
        self.quiet_searches = None;
    }

    /// `files` must be in order, and the extents of each log must follow each other.
    pub fn plan(
        &mut self,
        limits: &Limits,
        budget: &Budget<'_>,
        files: &[JournalFile],
        extents: &[Scattered],
    ) -> CopyPlan {
        let (ruler, mut due_in) = (Ruler::of(files), None);
        let CopyRoom { steady, spare } = budget.bytes_max;
        let pricing = |pace, least, bytes_max: u64| {
            let may_copy = bytes_max > 0 && (pace == Pace::Steady || budget.traffic.has_spare_time);
            let extents = ruler.place(limits, if may_copy { extents } else { &[] }, least);
            Pricing { limits, budget, ruler: &ruler, extents, pace, bytes_max }
        };
        let both = [
            pricing(Pace::Steady, Demand::Certain, steady),
            pricing(Pace::Spare, Demand::Unlikely, if spare > 0 { spare } else { steady }),
        ];
        let (mut wants_room, may_search) = (false, budget.now >= self.search_at);
        let mut has_room = |it: &Offer| {
            wants_room |= it.pace == Pace::Spare;
            it.pace == Pace::Steady || spare > 0
        };
        let mut offer = None;
        if budget.now >= self.steady_at {
            (offer, self.steady_at) = (both[0].best_stored(self.turn), budget.now + SEARCH_PAUSE);
        }
        // A cached batch goes first, because its copy costs twice as much later.
        offer =
            offer.or_else(|| both.iter().filter_map(|it| it.best_cached(&mut due_in)).find(&mut has_room));
        if offer.is_none() && may_search {
            offer = both.iter().filter_map(|it| it.best_stored(self.turn)).find(&mut has_room);
            if offer.is_none() {
                (self.turn, self.search_at) =
                    (self.turn.wrapping_add(EXTENTS_TRIED), budget.now + SEARCH_PAUSE);
            }
        }
        let copy = offer.map(|Offer { stretch, pace, source, logs, .. }| {
            (Round { addresses: ruler.addresses(&stretch), pace, source, frees_at_once: false }, logs)
        });
        CopyPlan { copy, due_in, wants_room }
    }
}

/// Numbers the bytes of all files in order, so that stretches can be measured.
pub struct Ruler<'a> {
    files: &'a [JournalFile],
    /// The number of each file's first byte, and the total.
    starts: Vec<u64>,
}

impl<'a> Ruler<'a> {
    #[must_use]
    pub fn of(files: &'a [JournalFile]) -> Self {
        let mut starts = vec![0];
        files.iter().for_each(|file| starts.push(starts[starts.len() - 1] + u64::from(file.end)));
        Ruler { files, starts }
    }

    pub(super) fn at(&self, address: Address) -> u64 {
        let index = self.files.partition_point(|file| file.id < address.file);
        let file = self.files.get(index).filter(|file| file.id == address.file);
        self.starts[index] + file.map_or(0, |file| address.position.min(file.end).into())
    }

    fn file_at(&self, byte: u64) -> &JournalFile {
        &self.files[self.starts.partition_point(|start| *start <= byte) - 1]
    }

    fn address(&self, byte: u64) -> Address {
        let id = self.file_at(byte).id;
        id.at((byte - self.at(id.at(0))) as u32)
    }

    fn addresses(&self, stretch: &Range<u64>) -> Range<Address> {
        let (start, end) = (self.address(stretch.start), self.address(stretch.end - 1).plus(1));
        assert!(start < end && start.chain() == end.chain(), "a round is a stretch of one chain");
        start..end
    }

    /// The extents with durable bytes and at least some demand.
    fn place<'s>(&self, limits: &Limits, extents: &'s [Scattered], least: Demand) -> Vec<Placed<'s>> {
        let mut placed = Vec::new();
        for log in extents.chunk_by(|a, b| a.log == b.log) {
            let may_divide = (log.len() as u64) < EXTENTS_MIN + log[0].log_bytes / limits.file_bytes;
            for it in log.iter().filter(|it| it.demand >= least) {
                let stretch = self.at(it.extent.addresses.start)..self.at(it.extent.addresses.end);
                placed.extend((!stretch.is_empty()).then_some(Placed { it, stretch, may_divide }));
            }
        }
        placed
    }
}

/// An extent on the ruler.
struct Placed<'a> {
    it: &'a Scattered,
    stretch: Range<u64>,
    may_divide: bool,
}

impl Placed<'_> {
    /// The estimated part of the extent in a stretch.
    fn part(&self, stretch: &Range<u64>) -> Option<Part> {
        let (start, end) = (self.stretch.start.max(stretch.start), self.stretch.end.min(stretch.end));
        let length = end.checked_sub(start).filter(|length| *length > 0)?;
        let share = length as f64 / (self.stretch.end - self.stretch.start) as f64;
        let [bytes, reads] = [self.it.extent.bytes(), self.it.extent.fragments * OPERATION_BYTES]
            .map(|all| (all as f64 * share).ceil() as u64);
        // A reader takes each fragment alone, or reads the whole stretch.
        let mut saved = reads.min(length).saturating_sub(bytes);
        // Only spare time pays for this saving, and compacted logs are copied at any load.
        if self.it.demand < Demand::Certain {
            saved += reads / OPERATION_BYTES * FRAGMENT_BYTES;
        }
        let is_movable =
            self.it.log != Scattered::STAYING && (self.may_divide || start == self.stretch.start);
        Some(Part { log: self.it.log, start, bytes, saved, demand: self.it.demand, is_movable })
    }
}

/// What an extent has in a stretch.
#[derive(Clone, Copy)]
struct Part {
    log: usize,
    start: u64,
    bytes: u64,
    /// The time that a copy saves one reader.
    saved: u64,
    demand: Demand,
    is_movable: bool,
}

impl Part {
    fn value(&self) -> u64 {
        self.saved * self.demand.weight()
    }

    /// Whether a write of the part pays for its operations. A smaller part may still grow. `least` is the lowest demand
    /// in the copy: a few bytes that are sure to be read justify their own copy, but not that of their neighbours.
    fn is_large(&self, limits: &Limits, least: Demand) -> bool {
        self.bytes >= limits.file_bytes / 256
            || (least >= Demand::Proven && self.saved >= SAVED_READS_MIN * OPERATION_BYTES)
    }
}

/// A copy that pays.
struct Offer {
    stretch: Range<u64>,
    pace: Pace,
    source: Source,
    logs: Vec<usize>,
    bytes: u64,
    /// The value in percent of the cost.
    percent: u64,
}

/// The end of a stream that can be copied before it leaves the cache.
struct CacheWindow {
    stretch: Range<u64>,
    /// A copy is due when its stretch is this long.
    due_bytes: u64,
}

/// Finds and prices the copies of some extents.
struct Pricing<'a> {
    limits: &'a Limits,
    budget: &'a Budget<'a>,
    ruler: &'a Ruler<'a>,
    extents: Vec<Placed<'a>>,
    pace: Pace,
    bytes_max: u64,
}

impl Pricing<'_> {
    /// The rule. Returns the copy of some extents in a stretch, if its value exceeds its cost.
    fn offer(&self, extents: &[Placed<'_>], mut stretch: Range<u64>, source: Source) -> Option<Offer> {
        let mut parts: Vec<Part> = extents.iter().filter_map(|it| it.part(&stretch)).collect();
        parts.dedup_by(|next, it| {
            let is_same = next.log == it.log;
            if is_same {
                (it.bytes, it.saved) = (it.bytes + next.bytes, it.saved + next.saved);
            }
            is_same
        });
        let least = parts.iter().map(|it| it.demand).min()?;
        let is_large = |it: &Part| it.is_large(self.limits, least);
        let large = parts.iter().filter(|it| it.is_movable && is_large(it)).count();
        let takes_all = large > 0 && parts.len() - large <= large.max(SMALL_LOGS_MIN);
        let (mut value, mut cost, mut bytes, mut logs) = (0, 0, 0, Vec::new());
        stretch.start = stretch.end;
        for it in parts {
            if it.is_movable && (takes_all || is_large(&it)) {
                let reading = if source == Source::Fragments { it.bytes + it.saved } else { 0 };
                cost += reading + it.bytes + OPERATIONS_PER_LOG * OPERATION_BYTES;
                value += if is_large(&it) { it.value() } else { 0 };
                (bytes, stretch.start) = (bytes + it.bytes, stretch.start.min(it.start));
                logs.push(it.log);
            } else {
                // The neighbours that stay have to be read and written later, to free the space of the old copies.
                cost += 2 * it.bytes;
            }
        }
        cost += match source {
            Source::Cache => 0,
            Source::Pass => stretch.end - stretch.start,
            Source::Fragments => self.cost_of_erasure(&stretch),
        };
        (value > cost && bytes <= self.bytes_max).then(|| Offer {
            stretch,
            pace: self.pace,
            source,
            logs,
            bytes,
            percent: value * 100 / cost,
        })
    }

    /// The old copy of a log's fragments has to be erased in time, so long-lived neighbours get a copy that they may not need.
    /// The logs that were read share that loss.
    fn cost_of_erasure(&self, stretch: &Range<u64>) -> u64 {
        if stretch.is_empty()
            || self.pace == Pace::Steady
            || self.ruler.file_at(stretch.end - 1).erase_by_ms.is_some()
        {
            return 0;
        }
        let (mut loss, mut sharers) = (0, 0);
        for (extent, part) in
            self.extents.iter().filter_map(|extent| Some((extent.it, extent.part(stretch)?)))
        {
            loss += u64::from(extent.outlives_erasure) * (2 * part.bytes).saturating_sub(part.value());
            sharers += u64::from(part.demand >= Demand::Proven);
        }
        loss / sharers.max(1)
    }

    /// How many bytes producers write while one byte is copied.
    fn load(&self) -> f64 {
        let traffic = self.budget.traffic;
        traffic.written_bytes_per_second as f64 / traffic.spare_bytes_per_second.max(1) as f64
    }

    /// The windows of the streams with which copies can keep up. In other streams they would only chop up the extents.
    fn cache_windows(&self) -> Vec<CacheWindow> {
        let total: u64 = self.budget.cached.iter().map(|stream| stream.bytes).sum();
        let window = |CachedStream { addresses, bytes }: &CachedStream| {
            let load = self.load() * *bytes as f64 / total.max(1) as f64;
            let has_evicted = addresses.start > addresses.start.chain().start();
            let capacity = if has_evicted { *bytes } else { self.budget.cache_bytes };
            // The cache must have room for the round, and for all that arrives meanwhile.
            let length = ((0.9 * capacity as f64 / (1.0 + load.max(0.8))) as u64).min(self.bytes_max);
            let end = self.ruler.at(addresses.end);
            let stretch = end.saturating_sub(length).max(self.ruler.at(addresses.start))..end;
            (load <= 1.0).then_some(CacheWindow { stretch, due_bytes: length / 2 })
        };
        self.budget.cached.iter().filter_map(window).collect()
    }

    /// Cached batches wait for more, until their writes are large, their window is half full, or no more come.
    fn best_cached(&self, due_in: &mut Option<Duration>) -> Option<Offer> {
        let rate = self.budget.traffic.written_bytes_per_second;
        let due = |window: &CacheWindow| {
            let it = self.offer(&self.extents, window.stretch.clone(), Source::Cache)?;
            let missing = window.due_bytes.saturating_sub(it.stretch.end - it.stretch.start);
            if missing == 0 || rate == 0 || it.bytes >= it.logs.len() as u64 * self.limits.file_bytes / 8 {
                return Some(it);
            }
            let wait = Duration::from_micros(missing * 1_000_000 / rate).max(WAIT_MIN);
            *due_in = Some(due_in.map_or(wait, |other| other.min(wait)));
            None
        };
        self.cache_windows().iter().filter_map(due).max_by_key(|it| it.percent)
    }

    /// The best copy of batches that have to be read from the disk.
    fn best_stored(&self, turn: usize) -> Option<Offer> {
        let mut length = self.limits.pass_bytes().min(self.bytes_max);
        if self.load() <= 1.0 {
            // The next cached batches become due meanwhile, and must still be there afterwards.
            length = length.min((self.budget.cache_bytes as f64 / 10.0 / self.load().max(0.1)) as u64);
        }
        let (mut ranked, windows) = (Vec::new(), self.cache_windows());
        for (index, it) in self.extents.iter().enumerate() {
            let start = it.stretch.start;
            let first = it
                .part(&(start..start + length))
                .filter(|first| first.is_movable && first.value() > first.bytes);
            let is_due = |first: &Part| {
                self.by_fragments(it).is_some()
                    || (first.demand < Demand::Certain && first.is_large(self.limits, Demand::Possible))
            };
            if let Some(first) = first.filter(is_due)
                && !windows.iter().any(|window| window.stretch.contains(&start))
            {
                ranked.push((Reverse((first.value() / first.bytes).ilog2()), start, index));
            }
        }
        ranked.order();
        let (best, others) = ranked.split_at(EXTENTS_TRIED.min(ranked.len()));
        let in_turn = others.iter().cycle().skip(turn % others.len().max(1)).take(EXTENTS_TRIED);
        let offers = |&(_, _, index): &(_, _, usize)| {
            let alone = |stretch| self.offer(&self.extents[index..=index], stretch, Source::Fragments);
            let it = &self.extents[index];
            [
                self.offer(&self.extents, self.in_one_pass(it, length), Source::Pass),
                self.by_fragments(it).and_then(alone),
            ]
        };
        best.iter().chain(in_turn).flat_map(offers).flatten().min_by_key(|it| Reverse(it.percent))
    }

    /// The stretch for a pass over the start of an extent. It also has the ends of the extents nearby, and leaves no slivers.
    fn in_one_pass(&self, it: &Placed<'_>, length: u64) -> Range<u64> {
        let chain = it.it.extent.addresses.start.chain();
        let others = || {
            self.extents
                .iter()
                .filter(|other| other.it.extent.addresses.start.chain() == chain)
                .map(|other| &other.stretch)
        };
        let near = it.stretch.start.saturating_sub(length / 4)..it.stretch.start;
        let start =
            others().map(|other| other.start).filter(|start| near.contains(start)).min().unwrap_or(near.end);
        let near = it.stretch.end..it.stretch.end + length / 4;
        let end =
            others().map(|other| other.end).filter(|end| near.contains(end)).max().unwrap_or(near.start);
        start..start + (end - start).div_ceil((end - start).div_ceil(length))
    }

    /// The stretch for a copy of one extent alone. Gathering the fragments costs as much as it saves one reader, so the demand
    /// must be known.
    fn by_fragments(&self, it: &Placed<'_>) -> Option<Range<u64>> {
        let (Range { start, end }, all) = (it.stretch.clone(), it.part(&it.stretch)?);
        let least = match all.demand {
            Demand::Unlikely | Demand::Possible => return None,
            Demand::Proven => SAVED_READS_MIN,
            Demand::Certain => SAVED_READS_PER_ROUND,
        };
        let reads = Some(all.saved / OPERATION_BYTES).filter(|reads| *reads >= least)?;
        let rounds = (reads / SAVED_READS_PER_ROUND / 2).max(all.bytes / self.bytes_max + 1);
        Some(start..start + (end - start).div_ceil(rounds))
    }
}

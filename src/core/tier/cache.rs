//! The blobs that a shard has downloaded, is downloading, or has to download.
//!
//! A download belongs to no request. So a consumer whose fetch ends first finds the blob with its next fetch. Blobs that
//! readers wait for get memory before any blob that is read ahead. Topics take turns, so that a reader of many partitions
//! doesn't hold up all others.
//!
//! A block that a reader still needs would have to be downloaded again. So it stays while the reader asks for it, and the
//! readers of other blocks wait, unless their topic has no block at all.

use crate::link::{SMALL_BYTES, Transfer, Window};
use crate::{Block, Index, Manifest};
use ringlog_base::{SortedMap, SortedSet, TopicId};
use ringlog_cluster::Location;
use std::rc::Rc;

/// The downloads in progress.
const DOWNLOADS_MAX: usize = 64;
/// The blobs that wait for memory. Readers of further blobs have to ask again.
const QUEUED_MAX: usize = 4096;
/// How long a block with unread data is safe from eviction after its reader has asked for it.
const PROTECTED_MS: u64 = 3000;
/// The protection ends this long after the download, so that a slow reader doesn't keep the memory from all others.
const PROTECTED_MS_MAX: u64 = 30_000;
/// A blob waits this long before it evicts unread data. A consumer that returns after a pause asks for all its blocks meanwhile.
const EVICTION_DELAY_MS: u64 = 100;
/// Unread data counts as abandoned this long after its protection has ended.
const ABANDONED_MS: u64 = 15_000;
/// After this time, the readers that wait for a blob have to ask for it again. After twice the time they count as gone.
const REMINDER_MS: u64 = 1000;
/// The memory of a slot, beside its blob.
const SLOT_BYTES: usize = 400;

#[derive(Clone, Debug)]
pub enum Blob {
    Manifest(Rc<Manifest>),
    Page(Rc<Index>),
    Block(Rc<Block>),
}

pub enum Lookup<T, E> {
    Ready(T),
    Pending,
    /// The last download has failed. The next lookup begins another.
    Failed(E),
}

enum State<T, E> {
    Queued { task: T, since_ms: u64, asked_ms: u64 },
    Downloading,
    Done { outcome: Result<Blob, E>, since_ms: u64, evictable_ms: u64, is_released: bool },
}

struct Download<T> {
    /// `None` for a small blob.
    transfer: Option<Transfer>,
    /// The reader that waits, and when it has last asked or was reminded.
    reader: Option<(T, u64)>,
}

/// `T` is what the caller needs to perform a download, and `E` its error.
pub struct Cache<T, E> {
    slots: SortedMap<Location, State<T, E>>,
    /// The topic of each blob that was requested or read ahead.
    topics: SortedMap<Location, TopicId>,
    /// The queued slots by their turns.
    queue: SortedSet<(u64, Location)>,
    /// The turn of each topic's last queued slot, and of the last download.
    turns: SortedMap<TopicId, u64>,
    turn: u64,
    /// The slots that are done, by the time from which they may be evicted.
    done: SortedSet<(u64, Location)>,
    downloads: SortedMap<Location, Download<T>>,
    window: Window,
    bytes: usize,
    bytes_max: usize,
}

fn cost(at: Location) -> usize {
    at.len as usize + SLOT_BYTES
}

impl<T: Copy, E> Cache<T, E> {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Cache {
            slots: SortedMap::new(),
            topics: SortedMap::new(),
            queue: SortedSet::new(),
            turns: SortedMap::new(),
            turn: 0,
            done: SortedSet::new(),
            downloads: SortedMap::new(),
            window: Window::new(DOWNLOADS_MAX),
            bytes: 0,
            bytes_max,
        }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[must_use]
    pub fn is_downloading(&self) -> bool {
        !self.downloads.is_empty()
    }

    /// Returns a blob, or queues its download. Call `next_download` afterwards.
    pub fn demand(&mut self, at: Location, topic: TopicId, task: T, now_ms: u64) -> Lookup<Blob, E> {
        self.protect(at, now_ms);
        match self.slots.get_mut(&at) {
            Some(State::Done { outcome: Ok(blob), .. }) => return Lookup::Ready(blob.clone()),
            Some(State::Done { .. }) => return self.evict(at).map_or(Lookup::Pending, Lookup::Failed),
            Some(State::Downloading) => {
                _ = self.downloads.entry(at).and_modify(|it| it.reader = Some((task, now_ms)))
            }
            None if self.queue.len() < QUEUED_MAX => {
                let turn = self.turns.entry(topic).or_default();
                *turn = self.turn.max(*turn) + 1;
                self.queue.insert((*turn, at));
                self.topics.insert(at, topic);
                self.slots.insert(at, State::Queued { task, since_ms: now_ms, asked_ms: now_ms });
            }
            Some(State::Queued { asked_ms, .. }) => *asked_ms = now_ms,
            None => {}
        }
        Lookup::Pending
    }

    /// The next download that a reader waits for, if it can begin now.
    pub fn next_download(&mut self, now_ms: u64) -> Option<(Location, T)> {
        let (turn, at) = *self.queue.first()?;
        let State::Queued { task, since_ms, asked_ms } = self.slots[&at] else {
            unreachable!("the queue has the queued slots")
        };
        if !self.begin(at, Some((task, asked_ms)), now_ms >= since_ms + EVICTION_DELAY_MS, now_ms) {
            return None;
        }
        self.queue.pop_first();
        self.turn = self.turn.max(turn);
        Some((at, task))
    }

    fn begin(&mut self, at: Location, reader: Option<(T, u64)>, evicts_unread: bool, now_ms: u64) -> bool {
        let is_large = at.len as usize > SMALL_BYTES;
        let begins = self.downloads.len() < DOWNLOADS_MAX
            && (!is_large || self.window.has_room(now_ms))
            && self.reserve(at, evicts_unread, now_ms);
        if begins {
            self.downloads
                .insert(at, Download { transfer: is_large.then(|| self.window.begin(now_ms)), reader });
            self.slots.insert(at, State::Downloading);
        }
        begins
    }

    /// Drops the queued blobs whose readers have gone, and calls `remind` for those whose readers have to ask again.
    pub fn review_queue(&mut self, now_ms: u64, remind: &mut dyn FnMut(&T)) {
        // A reader that waits for one block keeps the blocks after it only by asking.
        for (task, asked_ms) in self.downloads.values_mut().filter_map(|it| it.reader.as_mut()) {
            if now_ms >= *asked_ms + REMINDER_MS {
                *asked_ms = now_ms;
                remind(task);
            }
        }
        self.queue.retain(|(_, at)| {
            let Some(State::Queued { task, asked_ms, .. }) = self.slots.get(at) else {
                unreachable!("the queue has the queued slots")
            };
            if now_ms >= asked_ms + REMINDER_MS {
                remind(task);
            }
            let is_wanted = now_ms < asked_ms + 2 * REMINDER_MS;
            if !is_wanted {
                self.slots.remove(at);
                self.topics.remove(at);
            }
            is_wanted
        });
        self.turns.retain(|_, turn| *turn > self.turn && !self.queue.is_empty());
        if !self.queue.is_empty() && self.window.has_room(now_ms) {
            self.help_starved_topic(now_ms);
        }
    }

    /// Gives a topic that waits for its first blob the next turn, and the memory of topics that have several blobs.
    fn help_starved_topic(&mut self, now_ms: u64) -> Option<()> {
        let mut held = SortedMap::<TopicId, u64>::new();
        for (_, topic) in self.topics.iter().filter(|(at, _)| !matches!(self.slots[at], State::Queued { .. }))
        {
            *held.entry(*topic).or_default() += 1;
        }
        let has_waited =
            |at| matches!(self.slots[at], State::Queued { since_ms, .. } if now_ms >= since_ms + REMINDER_MS);
        let (turn, at) =
            *self.queue.iter().find(|(_, at)| has_waited(at) && !held.contains_key(&self.topics[at]))?;
        self.queue.remove(&(turn, at));
        self.queue.insert((0, at));
        while self.bytes + cost(at) > self.bytes_max {
            let has_several = |at| self.topics.get(at).is_some_and(|topic| held[topic] > 1);
            let (_, spare) = *self.done.iter().find(|(_, at)| has_several(at) && !self.is_in_use(*at))?;
            *held.get_mut(&self.topics[&spare])? -= 1;
            self.evict(spare);
        }
        Some(())
    }

    /// Returns whether the caller should download a blob that the reader of `current` needs later.
    pub fn read_ahead(&mut self, current: Location, at: Location, now_ms: u64) -> bool {
        // Later blocks are protected only once the current block has its memory, which they could otherwise occupy.
        if matches!(self.slots.get(&current), Some(State::Downloading | State::Done { .. })) {
            self.protect(at, now_ms);
        }
        let begins = self.queue.is_empty()
            && self.downloads.len() < DOWNLOADS_MAX * 3 / 4
            && !self.slots.contains_key(&at)
            && self.begin(at, None, false, now_ms);
        self.topics.extend(self.topics.get(&current).filter(|_| begins).map(|topic| (at, *topic)));
        begins
    }

    /// Ends a download. Returns whether a reader has asked for the blob.
    pub fn finish(&mut self, at: Location, outcome: Result<Blob, E>, now_ms: u64) -> bool {
        let Download { transfer, reader } = self.downloads.remove(&at).expect("the download has begun");
        if let Some(transfer) = transfer {
            self.window.end(transfer, outcome.is_ok().then_some(at.len as usize), now_ms);
        }
        self.keep(at, outcome, now_ms);
        self.protect(at, now_ms);
        reader.is_some()
    }

    /// Keeps a blob that this shard has written, if there is room.
    pub fn insert(&mut self, at: Location, blob: Blob, now_ms: u64) {
        if !self.slots.contains_key(&at) && self.reserve(at, true, now_ms) {
            self.keep(at, Ok(blob), now_ms);
        }
    }

    /// Lets a blob be evicted from a time on. Blobs with lower times go first.
    pub fn release(&mut self, at: Location, from_ms: u64) {
        self.set_evictable(at, from_ms, true);
    }

    fn protect(&mut self, at: Location, now_ms: u64) {
        if let Some(State::Done { since_ms, .. }) = self.slots.get(&at) {
            self.set_evictable(at, (since_ms + PROTECTED_MS_MAX).clamp(now_ms, now_ms + PROTECTED_MS), false);
        }
    }

    fn set_evictable(&mut self, at: Location, from_ms: u64, releases: bool) {
        if let Some(State::Done { evictable_ms, is_released, .. }) = self.slots.get_mut(&at) {
            *is_released = releases;
            self.done.remove(&(std::mem::replace(evictable_ms, from_ms), at));
            self.done.insert((from_ms, at));
        }
    }

    /// Frees the blobs that could be evicted since a time.
    pub fn evict_older(&mut self, ms: u64) {
        while self.evict_oldest(true, ms) {}
    }

    fn keep(&mut self, at: Location, outcome: Result<Blob, E>, now_ms: u64) {
        self.slots
            .insert(at, State::Done { outcome, since_ms: now_ms, evictable_ms: now_ms, is_released: true });
        self.done.insert((now_ms, at));
    }

    /// A blob larger than the cache is admitted once the cache is empty, because every batch must be readable.
    fn reserve(&mut self, at: Location, evicts_unread: bool, now_ms: u64) -> bool {
        while self.bytes > 0 && self.bytes + cost(at) > self.bytes_max {
            if !self.evict_oldest(evicts_unread, now_ms) {
                return false;
            }
        }
        self.bytes += cost(at);
        true
    }

    /// A block that a response still has would take its memory with it, uncounted.
    fn is_in_use(&self, at: Location) -> bool {
        matches!(&self.slots[&at], State::Done { outcome: Ok(Blob::Block(it)), .. } if it.is_shared() || Rc::strong_count(it) > 1)
    }

    fn evict_oldest(&mut self, evicts_unread: bool, now_ms: u64) -> bool {
        let may_go = |ms, at| {
            evicts_unread
                || ms + ABANDONED_MS <= now_ms
                || matches!(self.slots[at], State::Done { is_released: true, .. })
        };
        let oldest = self
            .done
            .iter()
            .take_while(|(ms, _)| *ms <= now_ms)
            .find(|(ms, at)| may_go(*ms, at) && !self.is_in_use(*at))
            .copied();
        oldest.map(|(_, at)| self.evict(at)).is_some()
    }

    /// Returns the error of the slot's download.
    fn evict(&mut self, at: Location) -> Option<E> {
        let Some(State::Done { outcome, evictable_ms, .. }) = self.slots.remove(&at) else {
            unreachable!("only a slot that is done is evicted")
        };
        self.done.remove(&(evictable_ms, at));
        self.topics.remove(&at);
        self.bytes -= cost(at);
        outcome.err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::tests::block;

    fn at(position: u32) -> Location {
        Location { position, len: 10_000, ..Location::default() }
    }

    fn download(cache: &mut Cache<(), ()>, now_ms: u64) -> Option<u32> {
        let (at, ()) = cache.next_download(now_ms)?;
        assert!(cache.finish(at, Ok(Blob::Block(Rc::new(block(0, 10, &[])))), now_ms));
        Some(at.position)
    }

    #[test]
    fn readers_take_turns_with_the_memory_and_no_unread_block_is_evicted_at_once() {
        let mut cache = Cache::new(25_000);
        [3, 1, 3, 2, 0]
            .into_iter()
            .for_each(|it| assert!(matches!(cache.demand(at(it), TopicId::ZERO, (), 0), Lookup::Pending)));
        assert_eq!([(); 3].map(|()| download(&mut cache, 0)), [Some(3), Some(1), None]);
        cache.release(at(1), 10);
        assert!(!cache.read_ahead(at(3), at(9), 10));
        assert_eq!([10, 10, PROTECTED_MS].map(|ms| download(&mut cache, ms)), [Some(2), None, Some(0)]);
    }

    #[test]
    fn a_reader_keeps_its_blocks_while_it_asks_for_them_but_not_for_ever() {
        let mut cache = Cache::new(25_000);
        (0..2).for_each(|it| drop(cache.demand(at(it), TopicId::ZERO, (), 0)));
        assert_eq!([(); 2].map(|()| download(&mut cache, 0)), [Some(0), Some(1)]);
        // The consumer returns after a pause, and asks for another partition first.
        let evicted_ms = (10_000..60_000).step_by(500).find(|&ms| {
            cache.demand(at(2), TopicId::ZERO, (), ms);
            let has_evicted = download(&mut cache, ms).is_some();
            cache.demand(at(0), TopicId::ZERO, (), ms);
            cache.read_ahead(at(0), at(1), ms);
            has_evicted
        });
        assert_eq!(evicted_ms, Some(PROTECTED_MS_MAX));
    }

    #[test]
    fn another_topic_gets_the_next_turn_and_nothing_is_downloaded_for_a_reader_that_has_gone() {
        let (mut cache, mut reminded) = (Cache::new(1 << 20), 0);
        (0..9).for_each(|it| drop(cache.demand(at(it), TopicId::ZERO, (), 0)));
        cache.demand(at(9), TopicId([1; 16]), (), 0);
        assert_eq!([(); 2].map(|()| download(&mut cache, 0)), [Some(0), Some(9)]);
        cache.review_queue(REMINDER_MS, &mut |()| reminded += 1);
        cache.demand(at(5), TopicId::ZERO, (), REMINDER_MS);
        cache.review_queue(2 * REMINDER_MS, &mut |()| ());
        assert_eq!((reminded, [(); 2].map(|()| download(&mut cache, 0))), (8, [Some(5), None]));
    }

    #[test]
    fn a_topic_without_a_block_takes_the_memory_of_a_topic_with_several() {
        let mut cache = Cache::new(25_000);
        (0..2).for_each(|it| drop(cache.demand(at(it), TopicId::ZERO, (), 0)));
        assert_eq!([(); 2].map(|()| download(&mut cache, 0)), [Some(0), Some(1)]);
        let downloads = [0, 1, 2].map(|second| {
            [(2, 0), (3, 1), (4, 2)]
                .into_iter()
                .for_each(|(it, topic)| drop(cache.demand(at(it), TopicId([topic; 16]), (), 1000 * second)));
            cache.review_queue(1000 * second, &mut |()| ());
            download(&mut cache, 1000 * second)
        });
        assert_eq!(downloads, [None, Some(3), None]);
    }

    #[test]
    fn a_block_counts_until_its_last_response_is_sent() {
        let mut cache = Cache::new(1);
        cache.demand(at(0), TopicId::ZERO, (), 0);
        download(&mut cache, 0);
        let Lookup::Ready(Blob::Block(block)) = cache.demand(at(0), TopicId::ZERO, (), 0) else { panic!() };
        let (_small, large) = (block.read(0..100, 1, true), block.read(0..100, 5000, true));
        drop(block);
        assert!(!cache.read_ahead(at(0), at(1), 60_000));
        drop(large);
        assert!(cache.read_ahead(at(0), at(1), 60_000));
    }

    #[test]
    fn a_failure_is_reported_once_and_then_tried_again() {
        let mut cache = Cache::new(25_000);
        assert!(cache.read_ahead(at(9), at(0), 0) && !cache.finish(at(0), Err(()), 0));
        assert!(matches!(
            [(); 2].map(|()| cache.demand(at(0), TopicId::ZERO, (), 0)),
            [Lookup::Failed(()), Lookup::Pending]
        ));
        assert_eq!((cache.bytes(), download(&mut cache, 0)), (0, Some(0)));
    }
}

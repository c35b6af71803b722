//! The cursors of a shard, and the choice of the next read-ahead.
//!
//! A read-ahead begins at the hindmost cursor of a fetch, and ends for all its cursors at the same address. A log that is ahead
//! of the read-ahead gets one batch for each fetch. So the logs of a reader come together, and then stay together.

use super::cursor::{Cursor, Listed, Listing, buffer_bytes};
use super::{LARGE_FRAGMENT_BYTES, OPERATION_BYTES};
use crate::journal::{Address, ChainId};
use crate::layout::OffsetPosition;
use bytes::Bytes;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::RangeInclusive;

/// A read-ahead takes the disk's time for this many bytes at most, because a fetch waits for it.
const READ_AHEAD_BYTES_MAX: u64 = 16 << 20;

/// The most fragments of a read-ahead, which is planned without a pause.
const READ_AHEAD_FRAGMENTS_MAX: usize = 8 << 10;

/// The most bytes that a read-ahead gathers for one cursor. A slice in a response keeps their whole buffer in memory.
const MEMBER_BYTES_MAX: usize = 1 << 20;

/// The number of fragments that a cursor lists. Only a cursor that has used up its fragments lists more than the second value.
const LISTED_FRAGMENTS: [usize; 3] = [8, 1024, 8192];

/// The memory of a cursor with the shortest list.
const CURSOR_BYTES: usize = 512;

/// The least and the most cursors for which a shard has room. Further readers share no reads.
const CURSORS_MAX: [usize; 2] = [256, 16 << 10];

/// One fetch announces at most this many new cursors, because it waits for a search in the index of each.
const NEW_CURSORS_MAX: usize = 1024;

/// A log waits for a log of its fetch that is behind by less than this many times its own way to the end. So a log near its
/// end never waits for a long replay, and the passes of a reader add up to 1 + 1/4 + 1/16 + ... = 4/3 at most.
const WAITING_FACTOR: u64 = 3;

/// A reader lets other readers catch up for at most this many reads in a row.
const WAITS_MAX: u32 = 8;

/// After this many ticks, a cursor that nobody asks for isn't read ahead, and a cursor that doesn't move holds nobody up.
const TIMEOUT_TICKS: u32 = 3;

/// After this many ticks, both kinds of cursors lose their batches.
const KEPT_TICKS: u32 = 30;

/// Names a cursor. A log has one for each reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CursorId(TopicPartition, u64);

impl CursorId {
    fn all_of(log: TopicPartition) -> RangeInclusive<Self> {
        CursorId(log, 0)..=CursorId(log, u64::MAX)
    }
}

/// Names the cursors that were last asked for together. They count as one reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId(u64);

/// A read that a reader wants now or soon. `S` names a segment and its contents.
#[derive(Clone, Debug)]
pub struct Want<S> {
    pub log: TopicPartition,
    pub segment: S,
    pub from: Offset,
    pub max_bytes: usize,
    /// The end of the log's fragments in the chain that `Cursors::chain` names.
    pub end: Option<Address>,
}

/// The fragments that a read-ahead gathers for one cursor. They follow each other in the segment, from a position on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: CursorId,
    pub position: u64,
    pub fragments: Vec<Listed>,
    pub bytes: usize,
}

/// What a read has to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Return these batches, which begin at the boundary.
    Take(OffsetPosition, Vec<Bytes>),
    /// Read without a read-ahead.
    Bypass,
    /// Wait until another read has called `end_work` for this cursor.
    Wait(CursorId),
    /// List this many further fragments for each cursor, and then call `end_work`.
    List(Vec<(CursorId, usize)>),
    /// Gather fragments, and then call `end_work`.
    ReadAhead(Vec<Member>),
}

#[derive(Debug)]
struct Slot<S> {
    want: Want<S>,
    cursor: Cursor,
    fetch: FetchId,
    /// The offset after the last read. The reader may get only a part of a read, and asks for the rest again.
    served: Offset,
    /// The gathered bytes that the reader has passed. As many may be gathered ahead, so a short visit costs little.
    passed_bytes: usize,
    /// The fetch that caused the cursor's last read-ahead, and the number of its fragments in that read-ahead.
    shared: (FetchId, usize),
    /// The reads in a row that no read-ahead has reached.
    waits: u32,
    /// A fetch for which no further read-ahead reaches the cursor. Its other reads needn't look at all cursors again.
    unreached_in: FetchId,
    /// The memory that is promised to the work in progress for this cursor, if there is any work.
    work: Option<usize>,
    /// The ticks since the cursor was asked for, and the ticks in which it was asked for since it has moved.
    idle_ticks: u32,
    still_ticks: u32,
}

impl<S> Slot<S> {
    fn held_bytes(&self) -> usize {
        self.cursor.held_bytes() + self.work.unwrap_or(0)
    }

    fn is_active(&self) -> bool {
        self.idle_ticks < TIMEOUT_TICKS && self.still_ticks < KEPT_TICKS
    }

    fn member(&self, id: CursorId, (fragments, bytes): (usize, usize)) -> Option<Member> {
        let position = self.cursor.gathered_end().filter(|_| fragments > 0)?;
        Some(Member {
            id,
            position,
            fragments: self.cursor.listed().range(..fragments).copied().collect(),
            bytes,
        })
    }
}

/// The cursors of one shard.
#[derive(Debug)]
pub struct Cursors<S> {
    slots: SortedMap<CursorId, Slot<S>>,
    /// The memory for gathered batches. The cursors and their lists take less than as much again.
    bytes_max: usize,
    /// The size of the smallest file of the journal.
    file_bytes: u64,
    /// The last number that a cursor or a fetch got.
    serial: u64,
    /// An upper bound of the memory of all gathered batches. `gather_alone` may exceed `bytes_max` until the batches are
    /// served, because their fetch has reserved the memory.
    promised_bytes: usize,
}

impl<S: PartialEq> Cursors<S> {
    #[must_use]
    pub fn new(bytes_max: usize, file_bytes: u64) -> Self {
        Cursors { slots: SortedMap::new(), bytes_max, file_bytes, serial: 0, promised_bytes: 0 }
    }

    pub fn begin_fetch(&mut self) -> FetchId {
        self.serial += 1;
        FetchId(self.serial)
    }

    /// Finds the cursor that a read from `from` continues.
    fn find(&self, log: TopicPartition, from: Offset) -> Option<CursorId> {
        let of_log = self.slots.range(CursorId::all_of(log));
        let fitting = of_log.filter(|(_, it)| (it.want.from..=it.served).contains(&from));
        fitting.max_by_key(|(_, it)| (it.want.from == from, it.served == from)).map(|(id, _)| *id)
    }

    /// The chain in which the reader at an offset is, if that is known.
    #[must_use]
    pub fn chain(&self, log: TopicPartition, from: Offset) -> Option<ChainId> {
        Some(self.slots.get(&self.find(log, from)?)?.cursor.next_address()?.chain())
    }

    /// Drops the cursor of a reader that needs no read-aheads from an offset on.
    pub fn leave(&mut self, log: TopicPartition, from: Offset) {
        if let Some(id) = self.find(log, from) {
            self.slots.remove(&id);
        }
    }

    /// Moves a reader's cursor, or creates it. Without `fetch`, a read that no fetch has announced is a fetch of its own.
    /// `None` if there are too many cursors.
    pub fn want(&mut self, want: Want<S>, fetch: Option<FetchId>) -> Option<CursorId> {
        if let Some(id) = self.find(want.log, want.from) {
            // Readers that have met go on with one cursor.
            let is_spare = |other: &CursorId, it: &mut Slot<S>| *other != id && it.served == want.from;
            let has_met = self.slots.extract_if(CursorId::all_of(want.log), is_spare).count() > 0;
            let has_moved = has_met || self.slots.get(&id)?.want.from < want.from;
            let fetch = fetch.or_else(|| has_moved.then(|| self.begin_fetch()));
            let slot = self.slots.get_mut(&id)?;
            if slot.want.segment == want.segment {
                if slot.cursor.start().is_some_and(|(offset, _)| offset > want.from) {
                    slot.cursor = Cursor::default();
                }
                slot.passed_bytes += slot.cursor.release(want.from);
                slot.still_ticks *= u32::from(!has_moved);
                (slot.fetch, slot.idle_ticks) = (fetch.unwrap_or(slot.fetch), 0);
                slot.want = Want { max_bytes: want.max_bytes.max(slot.want.max_bytes), ..want };
                return Some(id);
            }
            self.slots.remove(&id);
        }
        let fetch = fetch.unwrap_or_else(|| self.begin_fetch());
        self.create(want, fetch)
    }

    fn create(&mut self, want: Want<S>, fetch: FetchId) -> Option<CursorId> {
        if self.slots.len() >= self.cursors_max() || self.serial - fetch.0 >= NEW_CURSORS_MAX as u64 {
            return None;
        }
        self.serial += 1;
        let (id, served) = (CursorId(want.log, self.serial), want.from);
        let (cursor, passed_bytes, shared, waits, unreached_in, work, idle_ticks, still_ticks) =
            Default::default();
        let slot = Slot {
            want,
            cursor,
            fetch,
            served,
            passed_bytes,
            shared,
            waits,
            unreached_in,
            work,
            idle_ticks,
            still_ticks,
        };
        self.slots.insert(id, slot);
        Some(id)
    }

    /// Gives the reader of a cursor another cursor at the start of the next segment. Its log would otherwise miss the rest of
    /// the read-ahead in which the segment ends.
    pub fn want_next(&mut self, id: CursorId, want: Want<S>) -> Option<CursorId> {
        let (fetch, passed_bytes) =
            self.slots.get(&id).map(|it| (it.fetch, it.passed_bytes.max(want.max_bytes)))?;
        let is_next = |(_, it): &(_, &Slot<S>)| it.want.from == want.from && it.want.segment == want.segment;
        let known = self.slots.range(CursorId::all_of(want.log)).find(is_next).map(|(next, _)| *next);
        let next = known.or_else(|| self.create(want, fetch))?;
        let slot = self.slot(next);
        (slot.fetch, slot.passed_bytes, slot.idle_ticks) = (fetch, passed_bytes, 0);
        Some(next)
    }

    fn cursors_max(&self) -> usize {
        (self.bytes_max / 2 / CURSOR_BYTES).clamp(CURSORS_MAX[0], CURSORS_MAX[1])
    }

    /// The bytes that a fetch should reserve for a read. A larger reservation would crowd out the fetch's other logs.
    #[must_use]
    pub fn expected_bytes(&self) -> usize {
        (self.bytes_max / self.slots.len().max(1)).max(LARGE_FRAGMENT_BYTES as usize)
    }

    /// The batches that are gathered for the last `want` of a cursor, and the boundary before them.
    #[must_use]
    pub fn gathered(&self, id: CursorId) -> Option<(OffsetPosition, Vec<Bytes>)> {
        let cursor = &self.slots.get(&id).filter(|it| it.cursor.gathered_bytes() > 0)?.cursor;
        Some((cursor.start()?, cursor.gathered().cloned().collect()))
    }

    /// The position of a cursor's first batch, if it is known.
    #[must_use]
    pub fn position(&self, id: CursorId) -> Option<u64> {
        Some(self.slots.get(&id)?.cursor.start()?.1)
    }

    /// What a cursor's reader wants, and the position after the listed fragments, if it is known.
    #[must_use]
    pub fn listed_end(&self, id: CursorId) -> Option<(&Want<S>, Option<u64>)> {
        self.slots.get(&id).map(|it| (&it.want, it.cursor.listed_end()))
    }

    /// Takes the boundary that the index has for a new cursor.
    pub fn note_found(&mut self, id: CursorId, start: OffsetPosition) {
        if let Some(slot) = self.slots.get_mut(&id).filter(|it| it.cursor.start().is_none()) {
            slot.cursor.move_to(start);
        }
    }

    /// `None` if the index can't be read.
    pub fn note_listed(&mut self, id: CursorId, listing: Option<Listing>) {
        match (self.slots.get_mut(&id), listing) {
            (Some(slot), Some(listing)) => slot.cursor.extend(listing),
            (Some(slot), None) => slot.cursor.give_up(),
            (None, _) => {}
        }
    }

    /// Takes a member's bytes, of which the first `valid_bytes` match the CRCs of their fragments.
    pub fn note_gathered(&mut self, member: &Member, bytes: &Bytes, valid_bytes: usize) {
        let Some(Slot { cursor, .. }) = self.slots.get_mut(&member.id) else { return };
        if cursor.gathered_end() != Some(member.position) {
            return;
        }
        let (mut end, mut whole) = (0, 0);
        for fragment in &member.fragments {
            end += fragment.location.len as usize;
            whole = if fragment.ends_batch && end <= valid_bytes { end } else { whole };
        }
        cursor.gather(bytes.slice(..whole), buffer_bytes(member.bytes));
        if whole < member.bytes {
            cursor.give_up();
        }
    }

    #[must_use]
    pub fn has_work(&self, id: CursorId) -> bool {
        self.slots.get(&id).is_some_and(|it| it.work.is_some())
    }

    pub fn end_work(&mut self, id: CursorId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.work = None;
        }
    }

    /// Records the boundary at which a read has ended.
    pub fn note_served(&mut self, id: CursorId, end: OffsetPosition) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.served = slot.served.max(end.0);
        if slot.cursor.gathered_end() < Some(end.1) || self.promised_bytes > self.bytes_max && slot.waits > 0
        {
            slot.cursor.move_to(end);
        }
    }

    /// Lets about a second pass.
    pub fn tick(&mut self) {
        let idle_max = if self.slots.len() > self.cursors_max() / 2 { TIMEOUT_TICKS } else { KEPT_TICKS };
        self.slots.retain(|_, slot| {
            slot.still_ticks = slot.still_ticks.saturating_add((slot.idle_ticks == 0).into());
            slot.idle_ticks += u32::from(slot.work.is_none());
            if slot.still_ticks >= KEPT_TICKS && slot.work.is_none() {
                slot.cursor = Cursor::default();
            }
            slot.idle_ticks < idle_max
        });
    }

    fn held_bytes(&self) -> usize {
        self.slots.values().map(Slot::held_bytes).sum()
    }

    fn listed_bytes(&self) -> usize {
        self.slots.values().map(|it| it.cursor.listed().capacity() * size_of::<Listed>()).sum()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.held_bytes() + self.listed_bytes() + self.slots.len() * size_of::<Slot<S>>()
    }

    /// Decides how a read of up to `max_bytes` from an offset goes on.
    pub fn step(&mut self, id: CursorId, from: Offset, max_bytes: usize) -> Step {
        let Some(own) = self.slots.get_mut(&id) else { return Step::Bypass };
        own.cursor.release(from);
        own.idle_ticks = 0;
        match own.cursor.start() {
            Some((offset, _)) if offset > from => return Step::Bypass,
            Some(start) if own.cursor.gathered_bytes() > 0 => {
                return Step::Take(start, own.cursor.gathered().cloned().collect());
            }
            _ if own.work.is_some() => return Step::Wait(id),
            _ if own.cursor.listed().is_empty() && own.cursor.is_last() => return Step::Bypass,
            _ if own.unreached_in == own.fetch && !own.cursor.listed().is_empty() => {
                return self.gather_alone(id, 0);
            }
            _ => {}
        }
        let fetch = own.fetch;
        self.plan(id, fetch, max_bytes)
    }

    /// Decides how a read without gathered batches goes on. That takes a look at all cursors.
    fn plan(&mut self, id: CursorId, fetch: FetchId, max_bytes: usize) -> Step {
        // Idle readers keep their batches as long as nobody else needs the memory.
        if self.held_bytes() > self.bytes_max / 4 * 3 {
            self.slots.retain(|_, it| it.fetch == fetch || it.idle_ticks < TIMEOUT_TICKS);
        }
        self.promised_bytes = self.held_bytes();
        let party = self.party(id);
        if let Some((busy, _)) = party.iter().find(|(_, it)| it.work.is_some()) {
            return Step::Wait(*busy);
        }
        let lists = self.short_lists(&party);
        if !lists.is_empty() {
            lists.iter().for_each(|(id, _)| self.slot(*id).work = Some(0));
            return Step::List(lists);
        }
        let members = self.read_ahead(id, &party);
        if members.is_empty() {
            let at = self.slots.get(&id).and_then(|own| own.cursor.next_address());
            let is_close = |it: &Slot<S>| {
                at.zip(it.cursor.next_address())
                    .is_some_and(|(at, other)| self.distance(at, other) <= self.near_bytes())
            };
            let close = Vec::from_iter(
                party.iter().filter(|(_, it)| it.fetch == fetch && is_close(it)).map(|it| it.0),
            );
            // The reader of a single log needn't wait for memory that other readers have taken.
            let lacks_memory = self.promised_bytes > self.bytes_max - self.bytes_max / 64;
            let max_bytes = if party.len() == 1 || close.len() == 1 && lacks_memory { max_bytes } else { 0 };
            close.into_iter().for_each(|other| self.slot(other).unreached_in = fetch);
            return self.gather_alone(id, max_bytes);
        }
        for member in &members {
            let slot = self.slot(member.id);
            (slot.shared, slot.waits) = ((fetch, member.fragments.len()), 0);
        }
        self.begin_read_ahead(members)
    }

    fn begin_read_ahead(&mut self, members: Vec<Member>) -> Step {
        for member in &members {
            self.slot(member.id).work = Some(buffer_bytes(member.bytes));
            self.promised_bytes += buffer_bytes(member.bytes);
        }
        Step::ReadAhead(members)
    }

    /// Cursors within this distance of each other count as being at one place.
    fn near_bytes(&self) -> u64 {
        2 * self.bytes_max as u64
    }

    fn slot(&mut self, id: CursorId) -> &mut Slot<S> {
        self.slots.get_mut(&id).expect("a step drops no cursor that it has chosen")
    }

    /// Gathers the first batch of a cursor that no read-ahead has reached, and as many more as fit into `max_bytes`.
    fn gather_alone(&mut self, id: CursorId, max_bytes: usize) -> Step {
        let (own, mut taken) = (self.slot(id), (0, 0));
        own.waits = own.waits.saturating_add(1);
        while let Some((fragments, bytes)) = own.cursor.batch_at(taken.0)
            && (taken.0 == 0 || taken.1 + bytes <= max_bytes.min(MEMBER_BYTES_MAX))
        {
            taken = (taken.0 + fragments, taken.1 + bytes);
        }
        own.member(id, taken).map_or(Step::Bypass, |member| self.begin_read_ahead(vec![member]))
    }

    /// An estimate of the bytes from one address up to another in the same chain; 0 if the other is lower.
    fn distance(&self, from: Address, to: Address) -> u64 {
        let file_bytes = self.file_bytes.max(from.position.max(to.position).into());
        let linear = |it: Address| u64::from(it.file.number) * file_bytes + u64::from(it.position);
        linear(to).saturating_sub(linear(from))
    }

    /// The cursors that a read-ahead for a cursor has to consider, including itself.
    fn party(&self, id: CursorId) -> Vec<(CursorId, &Slot<S>)> {
        let Some(own) = self.slots.get(&id) else { return Vec::new() };
        let Some(at) = own.cursor.next_address() else { return vec![(id, own)] };
        let (near, end) = (self.near_bytes(), own.want.end);
        // The end is unknown during the first fetch in a chain.
        let listed = own.cursor.listed().back().map_or(at, |it| it.location.address);
        let way = self.distance(at, end.filter(|end| end.chain() == at.chain()).unwrap_or(listed));
        let reach = near.max(READ_AHEAD_BYTES_MAX);
        let is_near =
            |it: &Slot<S>| match it.cursor.next_address().filter(|other| other.chain() == at.chain()) {
                None => false,
                Some(other) if it.fetch == own.fetch => {
                    self.distance(other, at) <= near.max(way.saturating_mul(WAITING_FACTOR))
                }
                Some(other) if other < at => own.waits < WAITS_MAX && self.distance(other, at) <= reach,
                Some(other) => self.distance(at, other) <= reach,
            };
        let is_present =
            |it: &Slot<S>| it.is_active() || it.fetch == own.fetch && it.still_ticks < KEPT_TICKS;
        let present = || self.slots.iter().filter(|(other, it)| **other == id || is_present(it));
        let mut readers = SortedSet::new();
        readers.extend(present().filter(|(_, it)| is_near(it)).map(|(_, it)| it.fetch));
        let may_be_near = |it: &Slot<S>| {
            it.cursor.listed().is_empty()
                && !it.cursor.is_last()
                && (it.cursor.gathered_bytes() + it.passed_bytes > 0 || readers.contains(&it.fetch))
        };
        present().filter(|(_, it)| is_near(it) || may_be_near(it)).map(|(other, it)| (*other, it)).collect()
    }

    /// The cursors whose lists would end a read-ahead early, each with the number of fragments that it lacks.
    fn short_lists(&self, party: &[(CursorId, &Slot<S>)]) -> Vec<(CursorId, usize)> {
        let [least, usual, most] = LISTED_FRAGMENTS;
        let fair = (self.bytes_max / 8 / size_of::<Listed>() / self.slots.len()).clamp(least, usual);
        let mut spare = (self.bytes_max / 4).saturating_sub(self.listed_bytes()) / size_of::<Listed>();
        let lack = |(id, it): &(CursorId, &Slot<S>)| {
            let (has, wanted) = (it.cursor.listed().len(), (3 * it.shared.1).min(spare).clamp(fair, most));
            let lacking = (!it.cursor.is_last() && has < wanted / 2).then(|| wanted - has)?;
            spare = spare.saturating_sub(lacking);
            Some((*id, lacking))
        };
        party.iter().filter_map(lack).collect()
    }

    /// The memory that each reader may take in a read-ahead. A quarter of the memory is left for readers that come later.
    fn rooms(&self, fetch: FetchId) -> SortedMap<FetchId, usize> {
        let mut rooms = SortedMap::<FetchId, usize>::new();
        for it in self.slots.values().filter(|it| it.is_active() || it.fetch == fetch) {
            if it.held_bytes() > 0 || it.cursor.next_address().is_some() {
                *rooms.entry(it.fetch).or_default() += it.held_bytes();
            }
        }
        let share = (self.bytes_max / 4 * 3 / rooms.len().max(1)).max(LARGE_FRAGMENT_BYTES as usize);
        // A reader needs room to join another reader's read-ahead while its last batches are still on their way.
        let most = share / rooms.len().clamp(1, 2);
        rooms.values_mut().for_each(|held| *held = share.saturating_sub(*held).min(most));
        rooms
    }

    /// Takes batches in the order of their addresses, until the reader of a cursor can take no more.
    fn read_ahead(&self, id: CursorId, party: &[(CursorId, &Slot<S>)]) -> Vec<Member> {
        let fetch = self.slots.get(&id).map(|own| own.fetch).unwrap_or_default();
        let (mut rooms, mut free) = (self.rooms(fetch), self.bytes_max.saturating_sub(self.promised_bytes));
        let first = |index: usize| Some(Reverse((party[index].1.cursor.next_address()?, index)));
        let mut next: BinaryHeap<_> = (0..party.len()).filter_map(first).collect();
        let mut own_left = next.iter().filter(|it| party[it.0.1].1.fetch == fetch).count();
        let (mut taken, mut last, mut cost, mut count) = (vec![(0, 0); party.len()], None::<Address>, 0, 0);
        let mut joined = SortedSet::new();
        while let Some(Reverse((address, index))) = next.pop()
            && own_left > 0
            && cost < READ_AHEAD_BYTES_MAX
            && count < READ_AHEAD_FRAGMENTS_MAX
        {
            let ((other, it), (had_fragments, had_bytes)) = (party[index], taken[index]);
            let (fragments, bytes) = it.cursor.batch_at(had_fragments).expect("a list has whole batches");
            let Some(room) = rooms.get_mut(&it.fetch) else { continue };
            let (is_own, ahead) = (it.fetch == fetch, it.cursor.gathered_bytes() + had_bytes);
            let is_full = ahead > 0 && ahead + bytes > it.want.max_bytes.max(it.passed_bytes);
            let needed = buffer_bytes(had_bytes + bytes) - buffer_bytes(had_bytes);
            if is_full && it.still_ticks >= TIMEOUT_TICKS {
                own_left -= usize::from(is_own);
                continue;
            }
            // A fetch waits for only one read-ahead of the cursors that are behind.
            if count == 0 && other != id && it.shared.0 == fetch {
                break;
            }
            if is_full || needed > free.min(*room) || had_bytes + bytes > MEMBER_BYTES_MAX {
                // All cursors of a reader end at the same address, so that its next read-ahead repeats nothing.
                // Only a reader that can take nothing at all is left behind.
                if is_own || joined.contains(&it.fetch) {
                    break;
                }
                rooms.remove(&it.fetch);
                continue;
            }
            joined.insert(it.fetch);
            (*room, free, count) = (*room - needed, free - needed, count + fragments);
            let gap = last.replace(address.plus(bytes)).map_or(0, |last| self.distance(last, address));
            cost += gap.min(OPERATION_BYTES.into()) + bytes as u64;
            taken[index] = (had_fragments + fragments, had_bytes + bytes);
            match it.cursor.listed().get(had_fragments + fragments) {
                Some(fragment) => next.push(Reverse((fragment.location.address, index))),
                None if it.cursor.is_last() => own_left -= usize::from(is_own),
                None => break,
            }
        }
        party.iter().zip(taken).filter_map(|((id, it), taken)| it.member(*id, taken)).collect()
    }
}

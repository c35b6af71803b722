//! The members that hold locks in a share partition, and those that wait for its records.

use super::unfinished::Unfinished;
use ringlog_base::Origin;
use ringlog_base::digest::DigestKey;

/// At most this many members hold locks, and as many wait. The lists are searched linearly.
const MEMBERS_MAX: usize = 2048;

/// The digest of a member's ID. It is the same on all brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberKey(pub(super) u64);

impl MemberKey {
    #[must_use]
    pub fn of(member_id: &str) -> Self {
        MemberKey(
            DigestKey::new([0x9e37_79b9_7f4a_7c15, 0xc2b2_ae3d_27d4_eb4f]).of(member_id.as_bytes()) as u64
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) member: MemberKey,
    /// The member got its locks from an earlier leader.
    pub(super) is_inherited: bool,
}

#[derive(Debug)]
struct Waiter {
    member: MemberKey,
    /// `None` from the wake-up until the member tries again.
    fetch: Option<Origin>,
    /// The number of changes that the partition had seen at the member's last attempt.
    seen: u64,
    holds_locks: bool,
}

#[derive(Debug, Default)]
pub(super) struct Members {
    /// By the numbers that runs use. The number of a holder without locks is free.
    holders: Vec<Holder>,
    /// In the order of their arrival.
    waiters: Vec<Waiter>,
}

impl Members {
    pub(super) fn holder(&self, number: u16) -> Holder {
        self.holders[usize::from(number)]
    }

    /// The holders that have locks.
    fn holding<'a>(&'a self, records: &'a Unfinished) -> impl Iterator<Item = &'a Holder> {
        self.holders.iter().enumerate().filter(|(number, _)| records.locks_of(*number) > 0).map(|(_, it)| it)
    }

    pub(super) fn holds(&self, records: &Unfinished, is_meant: impl Fn(&Holder) -> bool) -> bool {
        self.holding(records).any(is_meant)
    }

    /// The number for a holder's new locks. `None` if too many members hold locks.
    pub(super) fn number_for(&mut self, holder: Holder, is_free: impl Fn(usize) -> bool) -> Option<u16> {
        let known = self.holders.iter().position(|it| *it == holder);
        let number =
            known.or_else(|| (0..self.holders.len()).find(|it| is_free(*it))).unwrap_or(self.holders.len());
        if number == MEMBERS_MAX {
            return None;
        }
        self.holders.resize(self.holders.len().max(number + 1), holder);
        self.holders[number] = holder;
        u16::try_from(number).ok()
    }

    /// The numbers of other members that wait, and of other members that wait or hold locks.
    pub(super) fn others(&self, member: MemberKey, records: &Unfinished) -> (u64, u64) {
        let waiting = || self.waiters.iter().filter(|it| it.member != member);
        let holding = self.holding(records).filter(|it| it.member != member).count();
        (waiting().count() as u64, (holding + waiting().filter(|it| !it.holds_locks).count()) as u64)
    }

    /// Lets a member wait. A member that waits already keeps its place.
    pub(super) fn wait(&mut self, member: MemberKey, fetch: Origin, seen: u64, records: &Unfinished) {
        let holds_locks = self.holds(records, |it| it.member == member);
        let waiter = Waiter { member, fetch: Some(fetch), seen, holds_locks };
        match self.waiters.iter().position(|it| it.member == member) {
            Some(place) => self.waiters[place] = waiter,
            None if self.waiters.len() < MEMBERS_MAX => self.waiters.push(waiter),
            None => {}
        }
    }

    pub(super) fn stop_waiting(&mut self, member: MemberKey) {
        self.waiters.retain(|it| it.member != member);
    }

    /// Wakes the first member that hasn't seen all changes. Members are woken one at a time, because the first may take
    /// all there is.
    pub(super) fn wake_next(&mut self, changes: u64) -> Option<Origin> {
        if self.waiters.iter().any(|it| it.fetch.is_none()) {
            return None;
        }
        self.waiters.iter_mut().find(|it| it.seen < changes)?.fetch.take()
    }

    pub(super) fn wake_all(&mut self) -> Vec<Origin> {
        self.waiters.drain(..).filter_map(|it| it.fetch).collect()
    }

    pub(super) fn is_anyone_waiting(&self) -> bool {
        !self.waiters.is_empty()
    }
}

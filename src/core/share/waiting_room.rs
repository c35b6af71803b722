//! Brings the members of one group together with its records, on one shard.
//!
//! A member waits once for all its partitions, and a partition with records calls one member at a time, because the first
//! may take all there is. Members that hold no records are called first.
//!
//! librdkafka, and Java's client with `record_limit`, ask one broker at a time. So while records are ready here, such a
//! member may be waiting at a broker that has none. If no member waits here, those that are away are *recalled*: the other
//! brokers end their waits.

use crate::MemberKey;
use ringlog_base::{Order, Origin, SortedMap, TopicPartition};

/// The most members in a room. The list is searched linearly.
const MEMBERS_MAX: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    /// The member's fetch is answered at this address when it should try again.
    Waiting(Origin),
    /// The member's fetch looks for records, or was told to.
    Trying,
    /// The member has no fetch here.
    Away,
    /// The member is away, and the other brokers were told to send it on.
    Recalled,
}

#[derive(Debug)]
struct Visitor {
    member: MemberKey,
    /// Sorted.
    partitions: Vec<TopicPartition>,
    presence: Presence,
    /// The value of `WaitingRoom::changes` when the last attempt began.
    seen: u64,
    holds_locks: bool,
    /// The partition that has called the member, and calls no other until the attempt is over.
    called_by: Option<TopicPartition>,
    came_ms: u64,
}

impl Visitor {
    fn wants(&self, key: TopicPartition) -> bool {
        self.partitions.binary_search(&key).is_ok()
    }

    fn is_waiting(&self) -> bool {
        matches!(self.presence, Presence::Waiting(_))
    }
}

/// What a partition has for members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    Empty,
    /// A fetch is reading the records, and others would read the same.
    Reading,
    Ready,
}

/// A partition that has records.
#[derive(Debug, Default)]
struct Offer {
    /// The value of `WaitingRoom::changes` at the partition's last change.
    version: u64,
    is_ready: bool,
    called: Option<MemberKey>,
}

/// The other members that want the records of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rivals {
    pub waiting: u64,
    /// The waiting members that hold no locks.
    pub idle: u64,
}

/// What the shard has to do after changes of a room.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// Fetches that should try again.
    pub woken: Vec<Origin>,
    /// Members that should not wait at other brokers.
    pub recalled: Vec<MemberKey>,
}

#[derive(Debug, Default)]
pub struct WaitingRoom {
    /// In the order in which their fetches have arrived.
    visitors: Vec<Visitor>,
    offers: SortedMap<TopicPartition, Offer>,
    /// Counts the events after which a fetch that got nothing may get something.
    changes: u64,
    calls: Calls,
}

impl WaitingRoom {
    /// Whether a member has fetched here, and still has its session.
    #[must_use]
    pub fn has_members(&self) -> bool {
        !self.visitors.is_empty()
    }

    #[must_use]
    pub fn has_records(&self, key: TopicPartition) -> bool {
        self.offers.contains_key(&key)
    }

    #[must_use]
    pub fn rivals(&self, member: MemberKey, key: TopicPartition) -> Rivals {
        let others = self.visitors.iter().filter(|it| it.member != member);
        let present = others.filter(|it| (it.is_waiting() || it.called_by.is_some()) && it.wants(key));
        present.fold(Rivals::default(), |sum, it| Rivals {
            waiting: sum.waiting + 1,
            idle: sum.idle + u64::from(!it.holds_locks),
        })
    }

    pub fn take_calls(&mut self) -> Calls {
        std::mem::take(&mut self.calls)
    }

    fn place(&self, member: MemberKey) -> Option<usize> {
        self.visitors.iter().position(|it| it.member == member)
    }

    /// Begins an attempt of a member's fetch. A fetch that was woken keeps its place in the queue.
    pub fn begin_attempt(&mut self, now_ms: u64, member: MemberKey, partitions: &[TopicPartition]) {
        let place = self.place(member);
        let is_in_queue =
            |place: &usize| !matches!(self.visitors[*place].presence, Presence::Away | Presence::Recalled);
        let mut partitions = partitions.to_vec();
        partitions.order();
        let (presence, seen) = (Presence::Trying, self.changes);
        let visitor = Visitor {
            member,
            partitions,
            presence,
            seen,
            holds_locks: false,
            called_by: None,
            came_ms: now_ms,
        };
        if let Some(place) = place.filter(is_in_queue) {
            self.visitors[place] = Visitor { called_by: self.visitors[place].called_by, ..visitor };
        } else if place.map(|place| self.visitors.remove(place)).is_some()
            || self.visitors.len() < MEMBERS_MAX
        {
            self.visitors.push(visitor);
        }
    }

    /// Ends an attempt that got nothing. `fetch` is woken when another attempt may succeed. `is_incomplete` means that
    /// the attempt has left records unread, so any partition that is ready wakes the fetch.
    pub fn wait(&mut self, member: MemberKey, fetch: Origin, holds_locks: bool, is_incomplete: bool) {
        let Some(place) = self.place(member) else { return };
        let visitor = &mut self.visitors[place];
        (visitor.holds_locks, visitor.seen) = (holds_locks, if is_incomplete { 0 } else { visitor.seen });
        self.set_presence(place, Presence::Waiting(fetch));
    }

    /// Ends a member's fetch. If it `is_served`, `recall` follows.
    pub fn stop_waiting(&mut self, member: MemberKey, is_served: bool) {
        let place = self.place(member).filter(|place| self.visitors[*place].presence != Presence::Recalled);
        place.into_iter().for_each(|place| {
            self.set_presence(place, if is_served { Presence::Recalled } else { Presence::Away })
        });
    }

    /// Recalls a member that is about to get records, or the answer to its acknowledgement.
    ///
    /// A client that asks one broker at a time then finds the next record of a key without a wait. librdkafka passes this
    /// broker while its acknowledgement is unanswered, and so needs both recalls. A client that asks all brokers loses its
    /// other fetches, which would take records while its application is busy.
    pub fn recall(&mut self, member: MemberKey) {
        self.calls.recalled.push(member);
    }

    /// Forgets a member whose session has ended.
    pub fn leave(&mut self, member: MemberKey) {
        if let Some(place) = self.place(member) {
            self.set_presence(place, Presence::Recalled);
            self.visitors.remove(place);
        }
    }

    /// Forgets the members that have been away since a time.
    pub fn forget_absent(&mut self, since_ms: u64) {
        self.visitors.retain(|it| it.came_ms >= since_ms || it.is_waiting() || it.called_by.is_some());
    }

    fn set_presence(&mut self, place: usize, presence: Presence) {
        let visitor = &mut self.visitors[place];
        visitor.presence = presence;
        if let Some(key) = visitor.called_by.take() {
            let member = visitor.member;
            self.offers
                .get_mut(&key)
                .into_iter()
                .for_each(|offer| _ = offer.called.take_if(|it| *it == member));
            self.call_for(key);
        }
        let visitor = &self.visitors[place];
        if visitor.presence == presence && presence != Presence::Recalled {
            let is_new = |offer: &Offer| !visitor.is_waiting() || offer.version > visitor.seen;
            let mut open =
                self.offers.iter().filter(|(_, it)| it.is_ready && it.called.is_none() && is_new(it));
            open.find(|(key, _)| visitor.wants(**key))
                .map(|(key, _)| *key)
                .inspect(|key| self.call_for(*key));
        }
    }

    /// Notes what a partition has, after each of its changes. `is_changed`: a fetch that got nothing may now get something.
    pub fn offer(&mut self, key: TopicPartition, supply: Supply, is_changed: bool) {
        if supply == Supply::Empty {
            self.offers.remove(&key);
            return;
        }
        let offer = self.offers.entry(key).or_default();
        let (is_changed, was_ready) = (is_changed || offer.version == 0, offer.is_ready);
        if is_changed {
            self.changes += 1;
            offer.version = self.changes;
        }
        offer.is_ready = supply == Supply::Ready;
        offer.called = offer.called.filter(|_| offer.is_ready);
        if is_changed || !was_ready {
            self.call_for(key);
        }
    }

    /// Wakes all that wait for a partition which has ended, so that they learn why.
    pub fn close(&mut self, key: TopicPartition) {
        self.offers.remove(&key);
        self.changes += 1;
        for visitor in self.visitors.iter_mut().filter(|it| it.wants(key)) {
            if let Presence::Waiting(fetch) = visitor.presence {
                visitor.presence = Presence::Trying;
                self.calls.woken.push(fetch);
            }
        }
    }

    /// Wakes the first member that hasn't seen the partition's last change, or recalls those that are away.
    fn call_for(&mut self, key: TopicPartition) {
        let Some(offer) = self.offers.get_mut(&key).filter(|it| it.is_ready && it.called.is_none()) else {
            return;
        };
        let waiting =
            self.visitors.iter_mut().filter(|it| it.is_waiting() && it.seen < offer.version && it.wants(key));
        if let Some(visitor) = waiting.min_by_key(|it| it.holds_locks) {
            if let Presence::Waiting(fetch) = std::mem::replace(&mut visitor.presence, Presence::Trying) {
                self.calls.woken.push(fetch);
            }
            (offer.called, visitor.called_by) = (Some(visitor.member), Some(key));
            return;
        }
        for visitor in self.visitors.iter_mut().filter(|it| it.presence == Presence::Away && it.wants(key)) {
            visitor.presence = Presence::Recalled;
            self.calls.recalled.push(visitor.member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, ShardId, TopicId};

    fn key(index: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) }
    }

    impl WaitingRoom {
        /// A fetch for partitions 0 and 1 that gets nothing.
        fn waits(&mut self, member: u64, holds_locks: bool) {
            self.begin_attempt(0, MemberKey(member), &[key(1), key(0)]);
            self.wait(MemberKey(member), Origin { shard: ShardId(0), set: member }, holds_locks, false);
        }

        /// The woken and the recalled members.
        fn called(&mut self) -> (Vec<u64>, Vec<u64>) {
            let Calls { woken, recalled } = self.take_calls();
            (woken.iter().map(|it| it.set).collect(), recalled.iter().map(|it| it.0).collect())
        }
    }

    #[test]
    fn each_partition_calls_one_member_at_a_time_and_idle_members_first() {
        let mut room = WaitingRoom::default();
        (1..5).for_each(|member| room.waits(member, member == 1));
        [0, 0, 1, 2].into_iter().for_each(|index| room.offer(key(index), Supply::Ready, true));
        assert_eq!(room.called(), (vec![2, 3], vec![]));
        assert_eq!(room.rivals(MemberKey(2), key(0)), Rivals { waiting: 3, idle: 2 });
        room.offer(key(0), Supply::Reading, true);
        assert_eq!(room.called(), (vec![], vec![]));
        room.offer(key(0), Supply::Ready, false);
        room.stop_waiting(MemberKey(2), true);
        assert_eq!(room.called(), (vec![4], vec![]));
        room.leave(MemberKey(3));
        assert_eq!(room.called(), (vec![1], vec![]), "the call passes on");
    }

    #[test]
    fn a_member_that_got_nothing_is_called_again_only_after_a_change() {
        let mut room = WaitingRoom::default();
        room.offer(key(0), Supply::Ready, true);
        room.waits(1, false);
        [Supply::Reading, Supply::Ready].into_iter().for_each(|supply| room.offer(key(0), supply, false));
        assert_eq!(room.called(), (vec![], vec![]));
        room.begin_attempt(0, MemberKey(1), &[key(0)]);
        room.offer(key(0), Supply::Ready, true);
        room.wait(MemberKey(1), Origin { shard: ShardId(0), set: 1 }, false, false);
        assert_eq!(room.called(), (vec![1], vec![]), "the change came during the attempt");
    }

    #[test]
    fn members_that_are_away_are_recalled_once_if_nobody_waits() {
        let mut room = WaitingRoom::default();
        (1..4).for_each(|member| room.waits(member, false));
        [1, 2].into_iter().for_each(|member| room.stop_waiting(MemberKey(member), false));
        room.offer(key(0), Supply::Ready, true);
        assert_eq!(room.called(), (vec![3], vec![]));
        room.stop_waiting(MemberKey(3), true);
        room.offer(key(1), Supply::Ready, true);
        assert_eq!(room.called(), (vec![], vec![1, 2]));
        room.forget_absent(1);
        assert!(!room.has_members());
    }
}

//! The transactional IDs of one coordinator, and the memory that they take.
//!
//! Nearly all IDs are idle: their last transaction is complete. Apache Flink's exactly-once sink takes a new ID for each
//! checkpoint, and every ID is kept for a week. So an idle ID is packed into one small allocation.
//!
//! This file uses `BTreeSet`, because there may be millions of idle transactional IDs.

use super::call::Protocol;
use super::state::{State, Txn};
use ringlog_base::memory::{Holder, Pool};
use ringlog_base::{ProducerEpoch, ProducerId, SortedMap, SortedSet};
use ringlog_wire::Str;
use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use zerocopy::{FromBytes, Immutable, IntoBytes};

/// The user whose memory an ID takes. `None` for an ID that is unchanged since it was loaded, because the log doesn't
/// name users.
pub(super) type Owner = Option<Holder>;

/// The fields of a `Txn` that an idle ID needs.
#[derive(Clone, Copy, FromBytes, Immutable, IntoBytes)]
#[repr(C, packed)]
struct Fields {
    producer: i64,
    previous: i64,
    next: i64,
    started_ms: i64,
    updated_ms: i64,
    timeout_ms: i32,
    epoch: i16,
    last_epoch: i16,
    /// `Holder::number`, or `NO_OWNER`.
    owner: u16,
    /// The position in `State::ALL`.
    state: u8,
    is_protocol_v2: u8,
}

const NO_OWNER: u16 = u16::MAX;

/// `Fields`, followed by the ID. Values are compared by their IDs.
#[derive(Debug)]
struct Idle(Box<[u8]>);

impl Idle {
    fn pack(txn: &Txn, owner: Owner) -> Self {
        let fields = Fields {
            producer: txn.producer.0,
            previous: txn.previous.0,
            next: txn.next.0,
            started_ms: txn.started_ms,
            updated_ms: txn.updated_ms,
            timeout_ms: txn.timeout_ms,
            epoch: txn.epoch.0,
            last_epoch: txn.last_epoch.0,
            owner: owner.map_or(NO_OWNER, Holder::number),
            state: txn.state as u8,
            is_protocol_v2: (txn.protocol == Protocol::V2).into(),
        };
        Idle([fields.as_bytes(), txn.id.as_bytes()].concat().into())
    }

    fn fields(&self) -> Fields {
        Fields::read_from_prefix(&self.0).expect("`pack` has written the fields").0
    }

    fn key(&self) -> &[u8] {
        &self.0[size_of::<Fields>()..]
    }

    fn id(&self) -> &str {
        str::from_utf8(self.key()).expect("`pack` has written a string")
    }

    fn owner(&self) -> Owner {
        Some(self.fields().owner).filter(|number| *number != NO_OWNER).map(Holder::from_number)
    }

    fn unpack(&self, id: Str) -> Txn {
        let fields = self.fields();
        Txn {
            id,
            producer: ProducerId(fields.producer),
            previous: ProducerId(fields.previous),
            next: ProducerId(fields.next),
            epoch: ProducerEpoch(fields.epoch),
            last_epoch: ProducerEpoch(fields.last_epoch),
            timeout_ms: fields.timeout_ms,
            state: State::ALL[usize::from(fields.state)],
            partitions: SortedSet::new(),
            started_ms: fields.started_ms,
            updated_ms: fields.updated_ms,
            protocol: if fields.is_protocol_v2 == 0 { Protocol::V1 } else { Protocol::V2 },
        }
    }
}

impl Borrow<[u8]> for Idle {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for Idle {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Idle {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Idle {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Idle {}

/// Approximate memory of an idle ID: its allocation, and its place in a tree whose nodes may be half empty.
pub(super) fn idle_memory_bytes(id: &str) -> usize {
    (size_of::<Fields>() + id.len()).next_multiple_of(16) + 2 * size_of::<Idle>()
}

/// The state of each transactional ID. Dropping the table returns its memory to the pool.
#[derive(Debug)]
pub(super) struct TxnTable {
    pool: Arc<Pool>,
    /// The IDs whose transaction is open, or whose markers are being written.
    active: SortedMap<Str, (Txn, Owner)>,
    idle: BTreeSet<Idle>,
    /// The memory that is charged to the pool for each owner.
    charged: SortedMap<Owner, usize>,
}

impl TxnTable {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        TxnTable { pool, active: SortedMap::new(), idle: BTreeSet::new(), charged: SortedMap::new() }
    }

    pub(super) fn get(&self, id: &str) -> Option<Cow<'_, Txn>> {
        match self.active(id) {
            Some(txn) => Some(Cow::Borrowed(txn)),
            None => self.idle.get(id.as_bytes()).map(|idle| Cow::Owned(idle.unpack(id.into()))),
        }
    }

    pub(super) fn active(&self, id: &str) -> Option<&Txn> {
        self.active.get(id).map(|(txn, _)| txn)
    }

    pub(super) fn all_active(&self) -> impl Iterator<Item = &Txn> {
        self.active.values().map(|(txn, _)| txn)
    }

    /// Each idle ID with its state and its owner. `Txn::id` is empty, which saves an allocation for each ID.
    pub(super) fn all_idle(&self) -> impl Iterator<Item = (&str, Txn, Owner)> {
        self.idle.iter().map(|idle| (idle.id(), idle.unpack(Str::EMPTY), idle.owner()))
    }

    pub(super) fn owner(&self, id: &str) -> Owner {
        self.active.get(id).map_or_else(|| self.idle.get(id.as_bytes())?.owner(), |(_, owner)| *owner)
    }

    /// Sets the state of an ID, even if the pool then exceeds its limit. An ID keeps its first owner.
    pub(super) fn put(&mut self, txn: Txn, owner: Owner) {
        let (before, first_owner) = self.take(&txn.id).unwrap_or_default();
        let (owner, is_idle) = (first_owner.or(owner), txn.state.is_idle() && txn.partitions.is_empty());
        let after = if is_idle { idle_memory_bytes(&txn.id) } else { txn.memory_bytes() };
        if owner == first_owner {
            self.charge(owner, before, after);
        } else {
            self.charge(first_owner, before, 0);
            self.charge(owner, 0, after);
        }
        if is_idle {
            self.idle.insert(Idle::pack(&txn, owner));
        } else {
            self.active.insert(txn.id.clone(), (txn, owner));
        }
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some((bytes, owner)) = self.take(id) {
            self.charge(owner, bytes, 0);
        }
    }

    /// Removes an ID, and returns the memory that is still charged for it.
    fn take(&mut self, id: &str) -> Option<(usize, Owner)> {
        match self.active.remove(id) {
            Some((txn, owner)) => Some((txn.memory_bytes(), owner)),
            None => self.idle.take(id.as_bytes()).map(|idle| (idle_memory_bytes(id), idle.owner())),
        }
    }

    fn charge(&mut self, owner: Owner, before: usize, after: usize) {
        let charged = self.charged.entry(owner).or_default();
        *charged = *charged - before + after;
        match owner {
            Some(holder) => self.pool.rebill(holder, before, after),
            None => self.pool.resize(before, after),
        }
    }
}

impl Drop for TxnTable {
    fn drop(&mut self) {
        self.charged.clone().into_iter().for_each(|(owner, bytes)| self.charge(owner, bytes, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_comes_back_as_it_was_stored_and_its_memory_is_returned() {
        let (pool, alice) = (Pool::unlimited(), Holder::named("alice"));
        let mut table = TxnTable::new(pool.clone());
        let mut txn = Txn::new("größe".into(), ProducerId(1), 2);
        (txn.previous, txn.next, txn.protocol) = (ProducerId(3), ProducerId(4), Protocol::V2);
        (txn.epoch, txn.last_epoch, txn.started_ms, txn.updated_ms) =
            (ProducerEpoch(5), ProducerEpoch(6), 7, 8);
        table.put(txn.clone(), None);
        assert_eq!((pool.used(), pool.held_by(alice)), (96, 0));
        for (state, user) in State::ALL.iter().zip([alice, Holder::default()].into_iter().cycle()) {
            txn.state = *state;
            table.put(txn.clone(), Some(user));
            assert_eq!((table.get(&txn.id).as_deref(), table.owner(&txn.id)), (Some(&txn), Some(alice)));
            assert_eq!(
                (pool.held_by(alice), table.all_idle().count()),
                (pool.used(), state.is_idle().into())
            );
        }
        drop(table);
        assert_eq!((pool.used(), pool.held_by(alice)), (0, 0));
    }
}

//! The share coordinator: stores the states of the share partitions that hash to one partition of `__share_group_state`.
//!
//! The group's coordinator decides which states exist, and where each begins. So altering or deleting offsets is one step
//! of that coordinator: it begins a new generation, and the first load of that generation replaces the state here. States
//! that nobody replaces are found by `idle_states`, and deleted.

use crate::call::{PersistCall, PersistOp, ShareReply, StateEpoch};
use crate::records::{Content, Records, ShareRecord, StateRecord};
use crate::state::StoredState;
use bytes::Bytes;
use ringlog_base::memory::{Ledger, Pool, name_hash};
use ringlog_base::{
    CoordinatorEffects, CoordinatorEvent, ErrorCode, Offset, ReplyTo, SortedMap, TopicPartition,
};
use ringlog_wire::{DecodeError, Reader, Str};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

/// The generation of a state whose replacement a crash has interrupted.
const NO_GENERATION: StateEpoch = StateEpoch(-1);

/// What the shard has to do after a step.
pub type ShareEffects = CoordinatorEffects<StateRecord, ShareReply, Infallible>;

/// The partition of `__share_group_state`, which has `count` of them, that stores a state. The partitions of a topic take
/// turns, so that a group's writes are spread over the cluster.
#[must_use]
pub fn state_partition(group: &str, partition: TopicPartition, count: usize) -> i32 {
    (name_hash(group).wrapping_add(partition.distribution_number()) as usize % count.max(1)) as i32
}

#[derive(Debug, Default)]
struct Entry {
    state: StoredState,
    /// Whether a leader has loaded or written the state since the last call of `idle_states`.
    is_used: bool,
}

impl Entry {
    fn generation(&self) -> StateEpoch {
        self.state.header.and_then(|header| header.generation).unwrap_or(NO_GENERATION)
    }
}

/// The coordinator of one partition of `__share_group_state`.
#[derive(Debug)]
pub struct ShareCoordinator {
    states: SortedMap<(Str, TopicPartition), Entry>,
    bytes: usize,
    memory: Ledger<Str>,
    /// Replies, each with the offset up to which the log must be durable. The last may still wait for `placed`.
    replies: VecDeque<(Option<Offset>, ReplyTo, ShareReply)>,
    appended: Offset,
    durable: Offset,
}

impl ShareCoordinator {
    /// An empty coordinator. `replay` passes it the records of the log, and `loaded` puts it into service.
    #[must_use]
    pub fn new(memory: Arc<Pool>) -> Self {
        let (states, replies) = Default::default();
        ShareCoordinator { states, bytes: 0, memory: Ledger::new(memory), replies, appended: 0, durable: 0 }
    }

    /// Applies one record of the log, in order. Records of other types are skipped.
    ///
    /// # Errors
    /// The record is malformed. The caller may go on with the next one.
    pub fn replay(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), DecodeError> {
        let mut key = Reader::new(key);
        let Some(ShareRecord { group, content, .. }) = ShareRecord::decode(key.i16()?, &mut key, value)?
        else {
            return Ok(());
        };
        let name = |partition| (group.detached(), partition);
        match content {
            Content::StateHeader(partition, None) => drop(self.states.remove(&name(partition))),
            Content::StateHeader(partition, header) => {
                self.states.entry(name(partition)).or_default().state.header = header
            }
            Content::StateSlot(partition, slot, chunk) => {
                self.states.entry(name(partition)).or_default().state.set_slot(slot, chunk)
            }
            Content::Group(_) | Content::Member(..) => {}
        }
        Ok(())
    }

    /// Ends the replay. The log is read up to `end`, which is durable.
    pub fn loaded(&mut self, end: Offset) {
        self.states.retain(|_, entry| entry.state.header.is_some());
        self.bytes = self.states.values().map(|entry| entry.state.bytes()).sum();
        self.memory.load("", self.bytes);
        (self.appended, self.durable) = (end, end);
    }

    /// Handles one event.
    pub fn step(&mut self, event: CoordinatorEvent<PersistCall, Infallible>, out: &mut ShareEffects) {
        match event {
            CoordinatorEvent::Request { reply_to, op } => {
                let reply = self.execute(*op, &mut out.records).unwrap_or_else(ShareReply::Failed);
                self.replies.push_back((out.records.is_empty().then_some(self.appended), reply_to, reply));
                // The leaders have the limit. A write that is refused here might be the one that frees memory.
                self.memory.load("", self.bytes);
            }
            CoordinatorEvent::Durable { upto } => self.durable = self.durable.max(upto),
            CoordinatorEvent::Stalled => self.fail(ErrorCode::CoordinatorNotAvailable, out),
            CoordinatorEvent::Resign(error) => self.fail(error, out),
            CoordinatorEvent::Tick | CoordinatorEvent::Close => {}
        }
        self.send_durable_replies(out);
    }

    /// Must be called after a step's records were appended. `end` is the new end of the log.
    pub fn placed(&mut self, end: Offset, out: &mut ShareEffects) {
        self.appended = end;
        self.replies.back_mut().into_iter().for_each(|(upto, ..)| _ = upto.get_or_insert(end));
        self.send_durable_replies(out);
    }

    fn send_durable_replies(&mut self, out: &mut ShareEffects) {
        let durable = self.durable;
        while let Some((_, to, reply)) =
            self.replies.pop_front_if(|(upto, ..)| upto.is_some_and(|it| it <= durable))
        {
            out.replies.push((to, reply));
        }
    }

    fn fail(&mut self, error: ErrorCode, out: &mut ShareEffects) {
        out.replies.extend(self.replies.drain(..).map(|(_, to, _)| (to, ShareReply::Failed(error))));
    }

    fn execute(&mut self, call: PersistCall, out: &mut Vec<StateRecord>) -> Result<ShareReply, ErrorCode> {
        let PersistCall { group, partition, op } = call;
        let (name, records) = ((group.clone(), partition), &mut Records { group: &group, out });
        if matches!(op, PersistOp::Load { .. }) && !self.states.contains_key(&name) {
            self.bytes += self.states.entry((group.detached(), partition)).or_default().state.bytes();
        }
        let entry = self.states.get_mut(&name).ok_or(ErrorCode::FencedStateEpoch)?;
        let (generation, before) = (entry.generation(), entry.state.bytes());
        let reply = match op {
            PersistOp::Load { leader_epoch, origin } if origin.epoch >= generation => {
                if origin.epoch > generation {
                    entry.state.replace(partition, &origin, records);
                }
                entry
                    .state
                    .load(partition, leader_epoch, StateEpoch(self.appended), records)
                    .map(ShareReply::Loaded)
            }
            PersistOp::Write(write) => {
                entry.state.write(partition, &write, records).map(|()| ShareReply::Done)
            }
            PersistOp::Describe(asked) if asked == generation => {
                let start = entry.state.header.map_or(-1, |header| header.start);
                return Ok(ShareReply::Position { start, lag: -1, details: Box::default() });
            }
            PersistOp::Delete(asked) if asked == generation => {
                std::mem::take(&mut entry.state).delete(partition, StateEpoch(self.appended), records);
                self.states.remove(&name);
                self.bytes -= before;
                return Ok(ShareReply::Done);
            }
            _ => return Err(ErrorCode::FencedStateEpoch),
        };
        entry.is_used |= reply.is_ok();
        self.bytes = self.bytes + entry.state.bytes() - before;
        reply
    }

    /// The group, the partition and the generation of each state that no leader has used since the last call.
    pub fn idle_states(&mut self) -> Vec<(Str, TopicPartition, StateEpoch)> {
        let idle = |((group, partition), entry): (&(Str, _), &mut Entry)| {
            (!std::mem::take(&mut entry.is_used)).then(|| (group.clone(), *partition, entry.generation()))
        };
        self.states.iter_mut().filter_map(idle).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{LoadedState, StateWrite};
    use ringlog_base::{LeaderEpoch, Origin, PartitionIndex, ShardId, TopicId};

    const PARTITION: TopicPartition =
        TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(0) };
    const FENCED: ShareReply = ShareReply::Failed(ErrorCode::FencedStateEpoch);

    struct Fixture {
        coordinator: ShareCoordinator,
        log: Vec<StateRecord>,
        pool: Arc<Pool>,
    }

    impl Fixture {
        fn replaying(log: &[StateRecord]) -> Self {
            let pool = Pool::unlimited();
            let mut coordinator = ShareCoordinator::new(pool.clone());
            log.iter().for_each(|(key, value)| coordinator.replay(key.clone(), value.clone()).unwrap());
            coordinator.loaded(log.len() as Offset);
            Fixture { coordinator, log: log.to_vec(), pool }
        }

        fn call(&mut self, op: PersistOp) -> ShareReply {
            let (op, out) = (
                Box::new(PersistCall { group: "g".into(), partition: PARTITION, op }),
                &mut ShareEffects::default(),
            );
            let reply_to = Origin { shard: ShardId(0), set: 1 }.call(0);
            self.coordinator.step(CoordinatorEvent::Request { reply_to, op }, out);
            if !out.records.is_empty() {
                self.log.append(&mut out.records);
                self.coordinator.placed(self.log.len() as Offset, out);
                assert!(out.replies.is_empty(), "a reply waits until its records are durable");
                self.coordinator.step(CoordinatorEvent::Durable { upto: self.log.len() as Offset }, out);
            }
            assert_eq!(self.pool.used(), Fixture::replaying(&self.log).pool.used());
            out.replies.pop().unwrap().1
        }

        /// Loads the state of a generation that begins at 100 times its number, with one chunk.
        fn load(&mut self, leader_epoch: i32, generation: i64) -> Result<LoadedState, ShareReply> {
            let origin = LoadedState {
                epoch: StateEpoch(generation),
                end: 100 * generation,
                chunks: vec![(generation, "first".into())],
            };
            match self.call(PersistOp::Load { leader_epoch: LeaderEpoch(leader_epoch), origin }) {
                ShareReply::Loaded(state) => Ok(state),
                other => Err(other),
            }
        }

        fn write(&mut self, epoch: StateEpoch, end: Offset) -> ShareReply {
            let chunks = vec![(7, "a".into()), (8, "b".into())];
            self.call(PersistOp::Write(StateWrite {
                epoch,
                version: end,
                start: 5,
                end,
                replaces_from: 0,
                chunks,
            }))
        }
    }

    #[test]
    fn only_the_last_leader_that_has_loaded_a_state_may_write_it() {
        let mut it = Fixture::replaying(&[]);
        let [old, new] = [1, 2].map(|leader_epoch| it.load(leader_epoch, 1).unwrap().epoch);
        assert_eq!(it.load(1, 1), Err(ShareReply::Failed(ErrorCode::FencedLeaderEpoch)));
        assert_eq!(
            [it.write(old, 300), it.write(new, 200), it.write(new, 150)],
            [FENCED, ShareReply::Done, ShareReply::Done]
        );
        assert_eq!(
            Fixture::replaying(&it.log).load(3, 1).map(|state| (state.end, state.chunks.len())),
            Ok((200, 2))
        );
    }

    #[test]
    fn a_new_generation_replaces_the_state_wherever_a_crash_interrupts_that() {
        let mut it = Fixture::replaying(&[]);
        let epoch = it.load(1, 1).unwrap().epoch;
        it.write(epoch, 150);
        let before = it.log.len();
        it.load(1, 2).unwrap();
        assert_eq!((it.write(epoch, 160), it.load(1, 1)), (FENCED, Err(FENCED)));
        for kept in before..=it.log.len() {
            let mut it = Fixture::replaying(&it.log[..kept]);
            it.load(2, 2).unwrap();
            let state = Fixture::replaying(&it.log).load(3, 2).unwrap();
            assert_eq!((state.end, state.chunks), (200, vec![(2, "first".into())]), "{kept}");
        }
    }

    #[test]
    fn an_idle_state_is_deleted_only_in_the_generation_that_was_found() {
        let mut it = Fixture::replaying(&[]);
        it.load(1, 1).unwrap();
        assert_eq!([(); 2].map(|()| it.coordinator.idle_states().len()), [0, 1]);
        it.load(1, 2).unwrap();
        assert_eq!(
            [1, 2].map(|generation| it.call(PersistOp::Delete(StateEpoch(generation)))),
            [FENCED, ShareReply::Done]
        );
        assert_eq!(it.pool.used(), 0);
    }
}

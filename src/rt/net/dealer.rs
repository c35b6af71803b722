//! Chooses the shard for a client's connection. Clients keep idle connections next to their busy ones, so round robin
//! would leave some shards without work.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The extra weight of a busy connection. Idle ones weigh 1, so that a burst of new connections is spread out too.
const BUSY_WEIGHT: usize = 3;

/// The connections of clients on one shard, of all listeners.
#[derive(Debug, Default)]
pub(super) struct ShardLoad {
    open: AtomicUsize,
    busy: AtomicUsize,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Seat {
    load: Arc<ShardLoad>,
    is_busy: Cell<bool>,
}

impl Seat {
    pub(super) fn set_busy(&self) {
        if !self.is_busy.replace(true) {
            self.load.busy.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.load.open.fetch_sub(1, Relaxed);
        self.load.busy.fetch_sub(self.is_busy.get().into(), Relaxed);
    }
}

/// Chooses the least loaded shard, preferring those with fewer than `open_max` connections. Ties go to the first shard
/// from `turn` on.
pub(super) fn deal(loads: &[Arc<ShardLoad>], open_max: usize, turn: usize) -> (usize, Seat) {
    let weight = |shard: &usize| {
        let (open, busy) = (loads[*shard].open.load(Relaxed), loads[*shard].busy.load(Relaxed));
        if open < open_max { (false, open + BUSY_WEIGHT * busy) } else { (true, open) }
    };
    let shards = (0..loads.len()).map(|nth| (turn + nth) % loads.len());
    let shard = shards.min_by_key(weight).expect("a process has a shard");
    loads[shard].open.fetch_add(1, Relaxed);
    (shard, Seat { load: loads[shard].clone(), is_busy: Cell::new(false) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_with_an_idle_connection_each_use_nearly_all_shards() {
        let (loads, mut seats) = (Vec::from_iter((0..16).map(|_| Arc::default())), Vec::new());
        for turn in 0..32 {
            let (_, seat) = deal(&loads, usize::MAX, turn);
            if turn % 2 == 1 {
                seat.set_busy();
            }
            seats.push(seat);
        }
        assert!(loads.iter().filter(|it| it.busy.load(Relaxed) > 0).count() >= 14);
    }

    #[test]
    fn no_shard_is_overfilled_while_another_has_room() {
        let loads = [Arc::default(), Arc::default()];
        let (_, busy) = deal(&loads, 2, 0);
        busy.set_busy();
        let dealt = [0; 3].map(|turn| deal(&loads, 2, turn));
        assert_eq!(dealt.each_ref().map(|it| it.0), [1, 1, 0]);
        drop((busy, dealt));
        assert!(loads.iter().all(|it| it.open.load(Relaxed) + it.busy.load(Relaxed) == 0));
    }
}

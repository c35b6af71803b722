//! Limits the time for which a task keeps its shard from running other tasks.

use super::World;
use ringlog_base::{Permit, Semaphore};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The time that one kind of work may take in one event-loop iteration of a shard.
pub const TIME_SLICE: Duration = Duration::from_millis(2);

/// Takes `lock`, and then yields once. So at most one user of the lock starts its work in each event-loop iteration.
pub async fn take_turn(lock: &Rc<Semaphore>, world: &World) -> Permit {
    let permit = lock.acquire(1).await;
    world.yield_now().await;
    permit
}

/// The time that is left for a loop before it must yield. Work takes no time in the simulator, so a slice never ends
/// there.
#[derive(Debug)]
pub struct TimeSlice {
    end: Cell<Duration>,
}

impl TimeSlice {
    pub fn begin(world: &World) -> Self {
        TimeSlice { end: Cell::new(world.mono() + TIME_SLICE) }
    }

    pub fn is_over(&self, world: &World) -> bool {
        world.mono() >= self.end.get()
    }

    /// If the slice is over, lets the other tasks run and begins the next slice.
    pub async fn yield_if_over(&self, world: &World) {
        if self.is_over(world) {
            world.yield_now().await;
            self.end.set(world.mono() + TIME_SLICE);
        }
    }
}

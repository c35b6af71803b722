//! The timers of a state machine, ordered by deadline.

use crate::{SortedMap, SortedSet};

/// Named timers. Each name has at most one timer; setting the timer again changes its deadline.
#[derive(Debug)]
pub struct Timers<T> {
    due: SortedSet<(u64, T)>,
    at: SortedMap<T, u64>,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Timers { due: SortedSet::new(), at: SortedMap::new() }
    }
}

impl<T: Ord + Clone> Timers<T> {
    /// Starts a timer, or changes its deadline.
    pub fn set(&mut self, timer: T, at_ms: u64) {
        self.cancel(&timer);
        self.due.insert((at_ms, timer.clone()));
        self.at.insert(timer, at_ms);
    }

    pub fn cancel(&mut self, timer: &T) {
        if let Some(at_ms) = self.at.remove(timer) {
            self.due.remove(&(at_ms, timer.clone()));
        }
    }

    #[must_use]
    pub fn is_running(&self, timer: &T) -> bool {
        self.at.contains_key(timer)
    }

    /// The earliest deadline.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.due.first().map(|(at_ms, _)| *at_ms)
    }

    /// Removes and returns one timer whose deadline has passed.
    pub fn take_due(&mut self, now_ms: u64) -> Option<T> {
        if self.next_deadline_ms()? > now_ms {
            return None;
        }
        let (_, timer) = self.due.pop_first()?;
        self.at.remove(&timer);
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use super::Timers;

    #[test]
    fn a_timer_fires_once_at_its_last_time() {
        let mut timers = Timers::default();
        timers.set("join", 10);
        timers.set("join", 30);
        timers.set("sync", 20);
        assert!(timers.is_running(&"sync") && !timers.is_running(&"retention"));
        assert_eq!(timers.next_deadline_ms(), Some(20));
        assert_eq!(timers.take_due(19), None);
        assert_eq!(timers.take_due(100), Some("sync"));
        assert_eq!(timers.take_due(100), Some("join"));
        assert_eq!(timers.take_due(100), None);
        timers.set("join", 5);
        timers.cancel(&"join");
        timers.cancel(&"sync");
        assert_eq!(timers.next_deadline_ms(), None);
    }
}

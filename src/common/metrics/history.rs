//! A node's memory of what has happened to itself and to the other nodes. A broker that crashes or stalls again and
//! again looks healthy most of the time, so only its history shows the problem.

/// Maximum number of events of one kind. A new event replaces the oldest event of its kind.
const OF_ONE_KIND_MAX: usize = 32;

/// How long an event is remembered, in ms.
pub const MEMORY_MS: u64 = 3_600_000;

/// Details are cut after this many bytes.
const DETAIL_BYTES_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// This node has started after a clean stop.
    Restarted,
    /// This node has started after an unclean stop. `detail` is why the earlier process ended, if it could say so.
    RestartedUnclean,
    /// Another broker has registered with a new process.
    Registered,
    /// A broker that wasn't stopping has been fenced. `detail` is the ID of the active controller.
    Fenced,
    /// A shard of this node hasn't run for `lasted_ms`.
    Stalled,
    /// Another node has announced that it ends, for the reason `detail`.
    Failed,
    /// A node has become the active controller in place of another node.
    Elected,
}

/// Something that has happened to `node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    pub node: i32,
    pub ago_ms: u64,
    pub lasted_ms: u64,
    pub detail: String,
}

impl Event {
    /// An event that happens now.
    #[must_use]
    pub fn new(kind: EventKind, node: i32) -> Self {
        Event { kind, node, ago_ms: 0, lasted_ms: 0, detail: String::new() }
    }
}

/// The events that one shard remembers, oldest first. Each has the time at which it was added.
#[derive(Debug, Default)]
pub struct History(Vec<(u64, Event)>);

impl History {
    pub fn add(&mut self, now_ms: u64, mut event: Event) {
        event.detail = event.detail[..event.detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned();
        let alike: Vec<usize> = (0..self.0.len()).filter(|at| self.0[*at].1.kind == event.kind).collect();
        if alike.len() == OF_ONE_KIND_MAX {
            self.0.remove(alike[0]);
        }
        self.0.push((now_ms, event));
    }

    /// The events that are still remembered, oldest first.
    pub fn recent(&self, now_ms: u64) -> impl Iterator<Item = Event> {
        self.0.iter().filter_map(move |(added_ms, event)| {
            let ago_ms = event.ago_ms.saturating_add(now_ms.saturating_sub(*added_ms));
            (ago_ms < MEMORY_MS).then(|| Event { ago_ms, ..event.clone() })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_stalls_hides_no_crash_and_events_lapse() {
        let mut history = History::default();
        history.add(0, Event { ago_ms: 5000, ..Event::new(EventKind::RestartedUnclean, 1) });
        (0..100).for_each(|ms| history.add(ms, Event::new(EventKind::Stalled, 1)));
        let recent: Vec<Event> = history.recent(100).collect();
        assert_eq!((recent.len(), recent[0].ago_ms, recent[1].ago_ms), (OF_ONE_KIND_MAX + 1, 5100, 32));
        assert_eq!(history.recent(MEMORY_MS).count(), OF_ONE_KIND_MAX);
    }
}

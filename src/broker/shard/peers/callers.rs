//! Remembers which processes of other nodes send requests. Two processes that do so under one ID at the same time have
//! the same `node.id`. The second of them never gets registered, so the metadata doesn't show it.

use ringlog_base::{NodeId, SortedMap};
use ringlog_metrics::condition::Condition;

/// Maximum number of processes. A new process replaces the process that has been silent for longest.
const PROCESSES_MAX: usize = 256;

/// A process is reported until it has been silent for this many ms.
const CURRENT_MS: u64 = 30_000;

/// The processes, by their node and by `Hello::started_ms`.
#[derive(Debug, Default)]
pub(super) struct Callers(SortedMap<(NodeId, i64), Caller>);

#[derive(Debug)]
struct Caller {
    host: String,
    first_ms: u64,
    last_ms: u64,
}

impl Callers {
    /// Records a request. A request of a known process allocates nothing.
    pub(super) fn observe(&mut self, now_ms: u64, process: (NodeId, i64), host: &str) {
        if let Some(caller) = self.0.get_mut(&process) {
            caller.last_ms = now_ms;
            return;
        }
        if self.0.len() == PROCESSES_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, caller)| caller.last_ms)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(process, Caller { host: host.to_owned(), first_ms: now_ms, last_ms: now_ms });
    }

    pub(super) fn conditions(&self, now_ms: u64) -> impl Iterator<Item = Condition> {
        self.0.iter().filter_map(move |((node, started_ms), Caller { host, first_ms, last_ms })| {
            let (span_ms, ago_ms) = (last_ms.saturating_sub(*first_ms), now_ms.saturating_sub(*last_ms));
            let (node, started_ms) = (node.0, *started_ms);
            (ago_ms < CURRENT_MS).then(|| Condition::Caller {
                node,
                started_ms,
                host: host.clone(),
                span_ms,
                ago_ms,
            })
        })
    }
}

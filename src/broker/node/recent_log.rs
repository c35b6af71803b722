//! The recent warnings and errors of this process. The logging layer writes them, and the first shard reports them.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "every thread logs, and a line takes the lock of standard error anyway"
)]

use ringlog_metrics::recent_lines::{LoggedLine, RecentLines};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Clones share the lines.
#[derive(Clone, Debug)]
pub struct RecentLog {
    begun: Instant,
    lines: Arc<Mutex<RecentLines>>,
}

impl Default for RecentLog {
    fn default() -> Self {
        RecentLog { begun: Instant::now(), lines: Arc::default() }
    }
}

impl RecentLog {
    /// Records a warning or an error. `place` is the module that logs it, and the line number there.
    pub fn add(&self, is_error: bool, place: (&str, u64), text: &str) {
        self.lock().add(self.now_ms(), is_error, place, text);
    }

    /// Records that a module has logged a line of the level INFO.
    pub fn follow(&self, module: &str) {
        self.lock().follow(module);
    }

    /// The remembered lines, the least recent first.
    #[must_use]
    pub fn lines(&self) -> Vec<LoggedLine> {
        self.lock().recent(self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        crate::millis(self.begun.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, RecentLines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! The thread that writes the audit log. Lines that the disk refuses wait in memory.

use super::files::AuditFiles;
use super::{Audit, WAITING_MAX, Work};
use ringlog_audit::{Entry, Stream, Value};
use ringlog_base::SortedMap;
use std::io;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Writer {
    audit: Arc<Audit>,
    files: AuditFiles,
    has_closed_earlier: bool,
    /// The lines of the changes that have begun, by their numbers.
    open: SortedMap<u64, String>,
    is_open_stale: bool,
    unwritten: SortedMap<Stream, Vec<String>>,
    lost: u64,
    is_failing: bool,
}

impl Writer {
    pub(super) fn new(audit: Arc<Audit>, files: AuditFiles) -> Self {
        let (has_closed_earlier, open, is_open_stale, unwritten, lost, is_failing) = Default::default();
        Writer { audit, files, has_closed_earlier, open, is_open_stale, unwritten, lost, is_failing }
    }

    pub(super) fn run(mut self) {
        loop {
            let Work { announced, ended, entries, lost, waiting } = self.next_work();
            let flushes_open = !announced.is_empty();
            self.is_open_stale |= flushes_open || !ended.is_empty();
            self.open.extend(
                announced.into_iter().map(|(it, all)| (it, all.into_iter().map(Entry::into_line).collect())),
            );
            ended.iter().for_each(|number| _ = self.open.remove(number));
            self.lost += lost;
            for entry in entries {
                let lines = self.unwritten.entry(entry.stream).or_default();
                if lines.len() < WAITING_MAX { lines.push(entry.into_line()) } else { self.lost += 1 }
            }
            let outcome = self.write(flushes_open).inspect_err(|_| self.files.note_failure());
            match (std::mem::replace(&mut self.is_failing, outcome.is_err()), outcome) {
                (false, Err(error)) => {
                    tracing::error!(%error, "the audit log can't be written, and its lines wait in memory")
                }
                (true, Ok(())) => tracing::info!("the audit log is written again"),
                _ => {}
            }
            waiting.into_iter().for_each(|then| then(&self.files));
        }
    }

    fn next_work(&self) -> Work {
        let (audit, mut state) = (&self.audit, self.audit.lock());
        state.busy_since = None;
        let Work { announced, ended, entries, waiting, .. } = &state.work;
        if announced.is_empty() && ended.is_empty() && entries.is_empty() && waiting.is_empty() {
            let due_ms = state.bursts.iter().filter_map(ringlog_audit::Bursts::deadline_ms).min();
            let pause =
                due_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms.saturating_sub(audit.now_ms())));
            let pause =
                if self.is_failing || !self.has_closed_earlier { pause.min(RETRY_PAUSE) } else { pause };
            state = audit.has_work.wait_timeout(state, pause).unwrap_or_else(PoisonError::into_inner).0;
        }
        audit.take_counts(&mut state, false);
        state.busy_since = Some(Instant::now());
        std::mem::take(&mut state.work)
    }

    /// A change stays in the file `open` until its final line is durable.
    fn write(&mut self, flushes_open: bool) -> io::Result<()> {
        let now_ms = crate::millis(UNIX_EPOCH.elapsed().unwrap_or_default());
        if !self.has_closed_earlier {
            self.files.close_earlier(now_ms)?;
            self.has_closed_earlier = true;
        }
        for (stream, lines) in &mut self.unwritten {
            self.files.append(*stream, lines, now_ms)?;
            *lines = Vec::new();
        }
        if self.lost > 0 {
            let entry = Entry { count: Some(self.lost), ..Entry::change("lost-lines", "", Value::Null) };
            self.files.append(Stream::Changes, &[self.audit.stamped(entry).into_line()], now_ms)?;
            self.lost = 0;
        }
        if self.is_open_stale {
            self.files.set_open(&self.open.values().cloned().collect::<String>(), flushes_open)?;
            self.is_open_stale = false;
        }
        Ok(())
    }
}

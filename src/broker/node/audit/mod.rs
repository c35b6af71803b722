//! A node's audit log (`docs/guide/audit.md`). Shards decide under a lock whether an entry gets a line, and one thread
//! writes.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "only the log's thread uses files, and it never holds the lock meanwhile"
)]

mod files;
mod writer;

use futures_lite::future::or;
use ringlog_audit::{AuditLog, Bursts, Entry, PATIENCE, Page, Stream, Written};
use ringlog_io::Runtime as _;
use ringlog_rt::{RtWorld, spawn_helper};
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

const READ_PATIENCE: Duration = Duration::from_secs(10);
/// The most entries that wait for the disk. Further ones are only counted.
const WAITING_MAX: usize = 50_000;

type Waiter = Box<dyn FnOnce(&files::AuditFiles) + Send>;

/// What the thread has to do next.
#[derive(Default)]
struct Work {
    announced: Vec<(u64, Vec<Entry>)>,
    ended: Vec<u64>,
    entries: Vec<Entry>,
    /// The entries that had no room.
    lost: u64,
    /// Each is called when all earlier work is durable.
    waiting: Vec<Waiter>,
}

struct State {
    work: Work,
    bursts: [Bursts; 2],
    last_number: u64,
    /// When the thread began its current batch of work. `None` while it is idle.
    busy_since: Option<Instant>,
}

pub(crate) struct Audit {
    node: i32,
    begun: Instant,
    state: Mutex<State>,
    has_work: Condvar,
}

impl Audit {
    /// `None` if the log gets no space.
    pub(crate) fn start(node: i32, dirs: &[PathBuf], bytes_max: u64) -> Result<Option<Arc<Self>>, String> {
        if bytes_max == 0 {
            return Ok(None);
        }
        let bursts = [Stream::Routine, Stream::Refusals].map(Bursts::new);
        let state = Mutex::new(State { work: Work::default(), bursts, last_number: 0, busy_since: None });
        let audit = Arc::new(Audit { node, begun: Instant::now(), state, has_work: Condvar::new() });
        let writer = writer::Writer::new(audit.clone(), files::AuditFiles::new(dirs, bytes_max));
        spawn_helper("audit", move || writer.run())
            .map_err(|error| format!("no thread can be started: {error}"))?;
        Ok(Some(audit))
    }

    pub(crate) fn for_shard(self: &Arc<Self>, world: &RtWorld) -> Rc<dyn AuditLog> {
        Rc::new(ShardAudit { audit: self.clone(), world: world.clone() })
    }

    /// Writes what was counted, before the process ends.
    pub(crate) fn finish(&self) {
        let (sender, done) = channel();
        self.after_counts(Box::new(move |_| _ = sender.send(())));
        _ = done.recv_timeout(PATIENCE);
    }

    /// See `AuditLog::announce`.
    pub(crate) fn announce(&self, entries: Vec<Entry>) -> u64 {
        let entries = entries.into_iter().map(|it| self.stamped(it)).collect();
        let mut state = self.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.work.announced.push((number, entries));
        number
    }

    /// See `AuditLog::write`. Returns whether there is something to wait for.
    pub(crate) fn write(&self, mut entries: Vec<Entry>, announced: Option<u64>) -> bool {
        // Changes also go to the broker's log, for log collectors and in case the audit disk fails.
        for Entry { author, action, name, details, result, .. } in
            entries.iter().filter(|it| it.stream == Stream::Changes)
        {
            let (user, host, details) =
                (&author.user, &author.host, (!details.is_null()).then(|| details.to_string()));
            let details = details.as_deref().map(|it| &it[..it.floor_char_boundary(1024)]);
            tracing::info!(target: "audit", user, host, action, name, details, result, "a change");
        }
        let (now_ms, mut state) = (self.now_ms(), self.lock());
        entries.retain(|it| match it.stream {
            Stream::Changes => true,
            Stream::Routine => state.bursts[0].admits(it, now_ms),
            Stream::Refusals => state.bursts[1].admits(it, now_ms),
        });
        let (work, has_lines) = (&mut state.work, !entries.is_empty());
        // If the change ended before its announcement was written, drop the announcement. Otherwise announcements would
        // pile up while the disk hangs.
        work.announced.retain(|(number, _)| Some(*number) != announced);
        work.ended.extend(announced);
        let room = WAITING_MAX.saturating_sub(work.entries.len());
        work.lost += entries.len().saturating_sub(room) as u64;
        work.entries.extend(entries.into_iter().take(room).map(|it| self.stamped(it)));
        has_lines || announced.is_some()
    }

    /// Calls `done` when all earlier lines are durable, or at once if the disk hangs.
    pub(crate) fn when_written(&self, done: Box<dyn FnOnce(()) + Send>) {
        let mut state = self.lock();
        if state.busy_since.is_some_and(|since| since.elapsed() > PATIENCE) {
            return done(());
        }
        state.work.waiting.push(Box::new(|_| done(())));
        self.has_work.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        crate::millis(self.begun.elapsed())
    }

    fn stamped(&self, entry: Entry) -> Entry {
        Entry {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            broker: self.node,
            ..entry
        }
    }

    /// Queues the counts of all bursts, or of those whose period is over.
    fn take_counts(&self, state: &mut State, is_early: bool) {
        let now_ms = self.now_ms();
        for it in
            state.bursts.iter_mut().filter(|it| is_early || it.deadline_ms().is_some_and(|ms| ms <= now_ms))
        {
            state.work.entries.extend(it.take_counts(now_ms).into_iter().map(|it| self.stamped(it)));
        }
    }

    fn after_counts(&self, then: Waiter) {
        let mut state = self.lock();
        self.take_counts(&mut state, true);
        state.work.waiting.push(then);
        self.has_work.notify_one();
    }
}

struct ShardAudit {
    audit: Arc<Audit>,
    world: RtWorld,
}

impl ShardAudit {
    fn written(&self) -> Written {
        let (audit, world) = (self.audit.clone(), self.world.clone());
        audit.has_work.notify_one();
        Box::pin(async move {
            or(world.wait_for_answer(|done| audit.when_written(done)), world.sleep(PATIENCE)).await
        })
    }
}

impl AuditLog for ShardAudit {
    fn announce(&self, entries: Vec<Entry>) -> (u64, Written) {
        (self.audit.announce(entries), self.written())
    }

    fn write(&self, entries: Vec<Entry>, announced: Option<u64>) -> Option<Written> {
        self.audit.write(entries, announced).then(|| self.written())
    }

    fn read(&self, cursor: String, since_ms: i64) -> Pin<Box<dyn Future<Output = Page>>> {
        let (audit, world) = (self.audit.clone(), self.world.clone());
        Box::pin(async move {
            let page = world.wait_for_answer(|answer| {
                audit.after_counts(Box::new(move |files| answer(files.read(&cursor, since_ms))));
            });
            let late = async {
                world.sleep(READ_PATIENCE).await;
                Err("The disk with its audit log doesn't answer.".to_owned())
            };
            or(page, late).await
        })
    }
}

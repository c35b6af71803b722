//! Shares the link to the store between the calls of a process.

use ringlog_io::{ObjectError, ObjectErrorKind};
use ringlog_tier::link::{SMALL_BYTES, Window};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// The large transfers in one direction.
const TRANSFERS_MAX: usize = 256;
/// If a transfer fails after this time, and no other has succeeded meanwhile, the store counts as stalled.
const STALLED_MS: u64 = 10_000;
/// An upload is handed to its connection in pieces of at most this size.
const PIECE_BYTES_MAX: u64 = 256 << 10;
/// Limited uploads may make up for a pause of this length, such as a timer's delay.
const BURST: Duration = Duration::from_millis(100);
/// A request fails if no byte moves for this long.
pub(crate) const STALL: Duration = Duration::from_secs(30);
/// Bytes whose progress can't be seen get the time that they take at this speed.
const UNSEEN_BYTES_PER_SECOND: usize = 32 << 10;

/// The time limit for a step that moves some bytes out of sight.
pub(crate) fn patience(unseen_bytes: usize) -> Duration {
    STALL + Duration::from_secs((unseen_bytes / UNSEEN_BYTES_PER_SECOND) as u64)
}

/// Lets the large transfers of one direction begin in turn, as a `Window` allows. The callers count the memory of the
/// transfers that wait.
pub(crate) struct Gate {
    line: Mutex<()>,
    state: watch::Sender<State>,
    started: Instant,
}

struct State {
    window: Window,
    success_ms: u64,
    /// The last stall, with its time.
    stall: Option<(u64, ObjectError)>,
}

impl Gate {
    pub(crate) fn new() -> Self {
        let state = State { window: Window::new(TRANSFERS_MAX), success_ms: 0, stall: None };
        Gate { line: Mutex::new(()), state: watch::Sender::new(state), started: Instant::now() }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Must not be cancelled. A stall also fails the calls that wait, because each would take as long to find it.
    pub(crate) async fn pass<T>(
        &self,
        bytes: usize,
        call: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        if bytes <= SMALL_BYTES {
            return call.await;
        }
        let queued_ms = self.now_ms();
        let stall = |state: &State| state.stall.as_ref().filter(|it| it.0 > queued_ms).map(|it| it.1.clone());
        let first = self.line.lock().await;
        let may_go = |it: &State| it.window.has_room(self.now_ms()) || stall(it).is_some();
        // A window also opens with time.
        while timeout(Duration::from_millis(250), self.state.subscribe().wait_for(may_go)).await.is_err() {}
        stall(&self.state.borrow()).map_or(Ok(()), Err)?;
        let (began_ms, mut transfer) = (self.now_ms(), None);
        self.state.send_modify(|it| transfer = Some(it.window.begin(began_ms)));
        drop(first);
        let (outcome, now_ms) = (call.await, self.now_ms());
        self.state.send_modify(|it| {
            it.window.end(transfer.expect("it has begun"), outcome.is_ok().then_some(bytes), now_ms);
            let is_stalled = now_ms >= began_ms + STALLED_MS && it.success_ms <= began_ms;
            match &outcome {
                Ok(_) => it.success_ms = now_ms,
                // The loss of one object must not be reported for others.
                Err(error) if is_stalled && error.kind == ObjectErrorKind::Unavailable => {
                    it.stall = Some((now_ms, error.clone()))
                }
                Err(_) => {}
            }
        });
        outcome
    }
}

/// Limits the bytes per second of all uploads. They take turns piece by piece, so a small upload ends soon.
#[derive(Debug)]
pub(crate) struct Pacer {
    bytes_per_second: AtomicU64,
    free_at: Mutex<Instant>,
}

impl Pacer {
    pub(crate) fn new() -> Self {
        Pacer { bytes_per_second: u64::MAX.into(), free_at: Mutex::new(Instant::now()) }
    }

    pub(crate) fn set_limit(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until some of the bytes may be sent, and returns their number.
    pub(crate) async fn admit(&self, bytes: usize) -> usize {
        let mut free_at = self.free_at.lock().await;
        let (rate, now) = (self.bytes_per_second.load(Relaxed), Instant::now());
        let piece = (rate / 32).clamp(1, PIECE_BYTES_MAX).min(bytes as u64);
        *free_at = now.checked_sub(BURST).unwrap_or(now).max(*free_at)
            + Duration::from_nanos(piece * 1_000_000_000 / rate);
        if *free_at > now {
            sleep_until(*free_at).await;
        }
        usize::try_from(piece).expect("a piece is small")
    }
}

//! Adapts the work to the link between a broker and the store (`docs/guide/tiered-storage.md`). Too few transfers leave
//! a distant link idle. Too many share a narrow link, so that no transfer ends for minutes.

/// Transfers up to this size need no place in a `Window`. So manifests and snapshots don't wait behind blocks.
pub const SMALL_BYTES: usize = 128 << 10;

/// The second transfer uses the link while the first waits for its answer.
const TRANSFERS_MIN: usize = 2;
const TRANSFERS_INITIAL: usize = 4;
/// A transfer that ends within this time shows that the link has room for more.
const QUICK_MS: u64 = 2000;
/// A window starts over after this time without transfers, because the link may have changed.
const IDLE_MS: u64 = 30_000;

/// How many transfers may run at the same time in one direction. The number grows until the transfers take long *and* slow
/// each other down. Transfers that are slow on their own, as with a distant store, need more concurrency instead.
#[derive(Debug)]
pub struct Window {
    limit: usize,
    limit_max: usize,
    running: usize,
    /// The bytes per millisecond of a transfer that others don't slow down; `None` until one was seen.
    free_speed: Option<f64>,
    /// When `running` has last changed, and its sum over all milliseconds until then.
    changed_ms: u64,
    busy_ms: u64,
}

/// A place in a `Window`.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    began_ms: u64,
    /// `Window::busy_ms` at that time.
    busy_ms: u64,
}

impl Window {
    #[must_use]
    pub fn new(limit_max: usize) -> Self {
        Window {
            limit: TRANSFERS_INITIAL,
            limit_max,
            running: 0,
            free_speed: None,
            changed_ms: 0,
            busy_ms: 0,
        }
    }

    /// One more transfer may begin if nothing has happened for a while, because the others may hang on dead connections.
    #[must_use]
    pub fn has_room(&self, now_ms: u64) -> bool {
        self.running < self.limit + usize::from(now_ms >= self.changed_ms + 2 * QUICK_MS)
    }

    pub fn begin(&mut self, now_ms: u64) -> Transfer {
        if self.running == 0 && now_ms >= self.changed_ms + IDLE_MS {
            *self = Window::new(self.limit_max);
        }
        self.advance(now_ms);
        self.running += 1;
        Transfer { began_ms: now_ms, busy_ms: self.busy_ms }
    }

    fn advance(&mut self, now_ms: u64) {
        self.busy_ms += self.running as u64 * now_ms.saturating_sub(self.changed_ms);
        self.changed_ms = now_ms;
    }

    /// `bytes` is `None` if the transfer has failed.
    pub fn end(&mut self, transfer: Transfer, bytes: Option<usize>, now_ms: u64) {
        self.advance(now_ms);
        let took_ms = now_ms.saturating_sub(transfer.began_ms).max(1);
        // The mean number of transfers that have shared the link.
        let running = ((self.busy_ms - transfer.busy_ms).div_ceil(took_ms) as usize).max(1);
        let (is_quick, speed) = (took_ms < QUICK_MS, bytes.map(|it| it as f64 / took_ms as f64));
        if let Some(speed) = speed.filter(|_| running <= TRANSFERS_MIN) {
            // The harmonic mean soon forgets a link that was much faster.
            self.free_speed =
                Some(self.free_speed.map_or(speed, |free| 2.0 / (free.recip() + speed.recip())));
        }
        let limit = match (speed, self.free_speed) {
            // A refusal says nothing about the link.
            (None, _) if is_quick => self.limit,
            (None, _) => self.limit / 2,
            (_, None) if !is_quick => self.limit - 1,
            // Transfers often end together. The window keeps one and a half times as many as would fill the link.
            (Some(speed), Some(free)) if !is_quick && speed < 0.6 * free => {
                self.limit - usize::from(self.limit as f64 > 1.5 * running as f64 * speed / free)
            }
            // A window that isn't used proves nothing about a larger one.
            _ if took_ms < QUICK_MS / 4 => self.limit.max((self.limit + 3).min(4 * running)),
            _ => self.limit.max((self.limit + 1).min(2 * running)),
        };
        self.limit = limit.clamp(TRANSFERS_MIN, self.limit_max);
        self.running -= 1;
    }
}

/// A round should take this long to write its blocks. A crash or a change of leader wastes about as much.
const ROUND_MS: u64 = 8000;
/// One block of the largest size.
const ROUND_BYTES_MIN: usize = 4 << 20;

/// How much a round uploads before it commits.
#[derive(Clone, Copy, Debug)]
pub struct RoundSize {
    bytes: usize,
    bytes_max: usize,
    was_quick: bool,
}

impl RoundSize {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        RoundSize { bytes: 0, bytes_max, was_quick: false }
    }

    #[must_use]
    pub fn bytes(self) -> usize {
        self.bytes.max(ROUND_BYTES_MIN).min(self.bytes_max)
    }

    /// Whether the link could take much more than the memory allows.
    #[must_use]
    pub fn lacks_memory(self) -> bool {
        self.was_quick && self.bytes >= self.bytes_max
    }

    /// The size after a round has written its blocks. A size that no round uses decays, because the link may have changed.
    #[must_use]
    pub fn after(self, bytes: usize, took_ms: u64) -> Self {
        let fitting = usize::try_from(bytes as u64 * ROUND_MS / took_ms.max(1)).unwrap_or(usize::MAX);
        let kept = if took_ms > ROUND_MS { 0 } else { self.bytes() / 4 * 3 };
        RoundSize { bytes: fitting.min(4 * bytes).max(kept), was_quick: took_ms < QUICK_MS / 2, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = 4 << 20;

    /// Transfers blocks for ten minutes. The speeds are in bytes per millisecond. Returns the percentage of the link that the
    /// last five minutes have used, and their longest transfer. The latency varies by half.
    fn run(window: &mut Window, link: usize, connection: usize, latency_ms: u64) -> (usize, u64) {
        let (mut running, mut bytes, mut longest_ms) = (Vec::new(), 0, 0);
        let (from_ms, mut count) = (window.changed_ms, 0);
        for now_ms in (from_ms..from_ms + 600_000).step_by(10) {
            while window.has_room(now_ms) {
                count += 1;
                running.push((window.begin(now_ms), BLOCK, now_ms + latency_ms * (5 + count * 7 % 11) / 10));
            }
            let moving: Vec<_> = running.iter_mut().filter(|it| now_ms >= it.2).collect();
            let step = 10 * connection.min(link / moving.len().max(1));
            moving.into_iter().for_each(|it| it.1 = it.1.saturating_sub(step));
            for (transfer, ..) in running.extract_if(.., |it| it.1 == 0) {
                window.end(transfer, Some(BLOCK), now_ms);
                if now_ms >= from_ms + 300_000 {
                    (bytes, longest_ms) = (bytes + BLOCK, longest_ms.max(now_ms - transfer.began_ms));
                }
            }
        }
        window.running = 0;
        (bytes / 3000 / link, longest_ms)
    }

    #[test]
    fn a_window_fills_links_that_change_and_keeps_the_transfers_short() {
        let mut window = Window::new(64);
        // The last two stores are slow for each request, although their links are wide.
        for (link, connection, latency_ms) in [
            (2500, 2500, 50),
            (125_000, 50_000, 50),
            (2500, 2500, 0),
            (12_500, 12_500, 50),
            (25_000, 1000, 50),
            (25_000, 25_000, 3000),
        ] {
            let (percent, longest_ms) = run(&mut window, link, connection, latency_ms);
            assert!(
                percent >= 80 && longest_ms < 15_000,
                "{link}, {connection}: {percent} %, {longest_ms} ms"
            );
        }
    }

    #[test]
    fn a_window_shrinks_after_a_stall_or_a_long_pause_but_not_after_a_refusal() {
        let mut window = Window { limit: 64, ..Window::new(64) };
        let limits = [(0, 10), (10, 30_000), (90_000, 90_010)].map(|(from_ms, to_ms)| {
            let transfer = window.begin(from_ms);
            window.end(transfer, None, to_ms);
            window.limit
        });
        assert_eq!(limits, [64, 32, TRANSFERS_INITIAL]);
    }

    #[test]
    fn hanging_transfers_do_not_close_a_window() {
        let mut window = Window::new(64);
        (0..TRANSFERS_INITIAL).for_each(|_| _ = window.begin(0));
        assert_eq!([1000, 5000].map(|ms| window.has_room(ms)), [false, true]);
        let probe = window.begin(5000);
        assert!(!window.has_room(20_000));
        window.end(probe, Some(BLOCK), 5100);
        assert!(window.has_room(5100));
    }

    #[test]
    fn rounds_grow_with_the_link_and_shrink_with_it() {
        let mut size = RoundSize::new(200 << 20);
        let mebibytes = [1000, 1000, 1000, 1, 1].map(|mebibytes_per_second| {
            size = size.after(size.bytes(), (size.bytes() as u64 >> 20) * 1000 / mebibytes_per_second);
            (size.bytes() >> 20, size.lacks_memory())
        });
        assert_eq!(mebibytes, [(16, false), (64, false), (200, true), (8, false), (8, false)]);
    }
}

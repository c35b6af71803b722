//! Lets the connections of a shard take turns (`docs/internals/design/runtime.md`).
//!
//! Requests get one time slice in each event-loop iteration. So heartbeats, Raft and replication wait for a few
//! milliseconds at most, however many requests there are. Requests that don't fit into the slice wait in a queue. A
//! connection waits there in proportion to what its last requests have cost, so all connections get similar time.
//!
//! Cheap requests have a slice of their own. They would otherwise be queued whenever an expensive request came first.
//!
//! A Produce request needs several iterations and a flush, and must not find a long step in each iteration. So after a
//! long step, the connections that may make long steps rest for a while: those that have made one, and new ones.

use ringlog_base::WaitQueue;
use ringlog_base::notify::Notify;
use ringlog_io::{TIME_SLICE, World};
use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

const CHEAP_MAX: Duration = Duration::from_micros(200);

/// The assumed cost of a new connection's first request. It is high enough that known clients with cheap requests go
/// before a flood of new connections.
const FIRST_ESTIMATE: Duration = Duration::from_micros(400);

/// A step of at least this length is followed by a rest of half its length, but at most of this length.
const LONG_MIN: Duration = Duration::from_millis(8);

/// Reading the CPU time is a system call, so all steps that begin within this time share one reading.
const CPU_READING_AGE_MAX: Duration = Duration::from_micros(100);

/// A frame without records that has this size may have enough elements for a long step.
const LONG_FRAME_BYTES_MIN: usize = 64 * 1024;

/// Maximum number of waiting requests that are woken in one event-loop iteration. This many of the cheapest requests
/// fill half a time slice.
const CALLED_PER_TURN: usize = 256;

/// What the next request of a connection is expected to cost. `None` for a new connection.
#[derive(Debug, Default)]
pub(super) struct CostEstimate(Cell<Option<Duration>>);

impl CostEstimate {
    fn get(&self) -> Duration {
        self.0.get().unwrap_or(FIRST_ESTIMATE)
    }

    fn is_cheap(&self) -> bool {
        self.get() <= CHEAP_MAX
    }

    fn may_be_long(&self) -> bool {
        self.0.get().is_none_or(|cost| cost >= LONG_MIN)
    }

    /// Takes into account the size of the connection's next request, which has no records.
    pub(super) fn expect_frame(&self, bytes: usize) {
        if bytes >= LONG_FRAME_BYTES_MIN {
            self.0.set(Some(self.get().max(LONG_MIN)));
        }
    }

    /// Takes into account that the connection's request continues after a pause. Only large requests pause, but their
    /// last step may have been short, for example if it only found that there is no memory.
    pub(super) fn expect_further_step(&self) {
        self.0.set(Some(self.get().max(FIRST_ESTIMATE)));
    }

    /// Lets a connection stay new after a request that was part of its setup, which says nothing about the client's
    /// work. Otherwise a crowd of new connections would pass for cheap, and each would overtake the known clients once.
    /// The estimate never falls by this, or a client could send ApiVersions to make its expensive requests forgotten.
    pub(super) fn note_setup(&self) {
        self.0.update(|cost| cost.filter(|cost| *cost > FIRST_ESTIMATE));
    }

    fn nanos(&self) -> u64 {
        u64::try_from(self.get().as_nanos()).unwrap_or(u64::MAX)
    }
}

#[derive(Default)]
pub(super) struct Turns {
    /// The waiting requests, ordered by the value of `clock` at which each is due.
    queue: WaitQueue,
    queued: Notify,
    /// The virtual time of fair queuing, in ns: the time that each connection would have had so far if all waiting
    /// requests shared the shard equally.
    clock: Cell<u64>,
    /// The start of the event-loop iteration that `used` refers to.
    turn: Cell<Duration>,
    /// The time that expensive requests and cheap requests have taken in that iteration.
    used: [Cell<Duration>; 2],
    /// The end of the rest after the last long step.
    rest_end: Cell<Duration>,
    /// The last reading of the shard's CPU time, and when that reading expires.
    cpu_reading: Cell<(Duration, Duration)>,
}

impl Turns {
    fn used(&self, estimate: &CostEstimate, turn: Duration) -> &Cell<Duration> {
        if self.turn.replace(turn) != turn {
            self.used.iter().for_each(|used| used.set(Duration::ZERO));
        }
        &self.used[usize::from(estimate.is_cheap())]
    }

    /// Waits until a request may start. `turn` returns the start of the current event-loop iteration.
    pub(super) async fn wait(&self, estimate: &CostEstimate, turn: impl Fn() -> Duration) {
        let rests = || estimate.may_be_long() && turn() < self.rest_end.get();
        let has_time = || self.used(estimate, turn()).get() < TIME_SLICE && !rests();
        let due = self.clock.get().saturating_add(estimate.nanos());
        if !has_time() || self.queue.first_rank().is_some_and(|first| first < due) {
            self.queued.notify();
            self.queue.wait(due, has_time).await;
        }
        // An expensive request doesn't advance the clock when it overtakes cheap requests whose slice is used up.
        // Otherwise the waiting requests would all become overdue, and even a much cheaper one would queue behind them.
        if self.queue.first_rank().is_some_and(|first| estimate.is_cheap() || first >= due) {
            self.clock.set(self.clock.get() + estimate.nanos() / (self.queue.len() as u64 + 1) + 1);
        }
    }

    /// Does work for a connection, and counts its time.
    pub(super) fn measure<T>(&self, world: &World, estimate: &CostEstimate, work: impl FnOnce() -> T) -> T {
        let (result, span) = self.time_on_cpu(|| world.mono(), || world.cpu_time(), work);
        self.count(estimate, world.turn_start(), span);
        result
    }

    /// Runs `work` and times it, excluding any time for which the shard was preempted. Otherwise one preemption would
    /// make a cheap client look expensive, and its next requests would wait behind all other connections.
    fn time_on_cpu<T>(
        &self,
        mono: impl Fn() -> Duration,
        cpu: impl Fn() -> Duration,
        work: impl FnOnce() -> T,
    ) -> (T, Range<Duration>) {
        let began = mono();
        if began >= self.cpu_reading.get().1 {
            self.cpu_reading.set((cpu(), began + CPU_READING_AGE_MAX));
        }
        let (cpu_before, result, end) = (self.cpu_reading.get().0, work(), mono());
        let mut cost = end - began;
        if cost > CHEAP_MAX {
            cost = cost.min(cpu().saturating_sub(cpu_before));
        }
        (result, end - cost..end)
    }

    /// Wakes waiting requests once in each event-loop iteration, until the shard ends.
    pub(super) async fn call_task(&self, world: &World) {
        loop {
            self.queued.notified().await;
            while !self.queue.is_empty() {
                self.queue.call_first(CALLED_PER_TURN);
                world.yield_now().await;
            }
        }
    }

    fn count(&self, estimate: &CostEstimate, turn: Duration, work: Range<Duration>) {
        let cost = work.end - work.start;
        if cost >= LONG_MIN {
            self.rest_end.set(work.end + (cost / 2).min(LONG_MIN));
        }
        let used = self.used(estimate, turn);
        used.set(used.get() + cost);
        // The estimate falls slowly, or a client could hide each expensive request behind a cheap request.
        estimate.0.set(Some(cost.max(estimate.get() / 2)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use std::pin::Pin;

    /// Runs connections that always have a request with the given cost in microseconds. Returns the number of requests
    /// of each connection, and the longest turn.
    fn run(costs: &[u64], turn_count: usize) -> (Vec<u64>, Duration) {
        let (turns, turn, now) =
            (Turns::default(), Cell::new(Duration::ZERO), Cell::new(Duration::from_secs(1)));
        let served: Vec<Cell<u64>> = costs.iter().map(|_| Cell::new(0)).collect();
        let connection = async |nth: usize| {
            let (estimate, cost) = (CostEstimate::default(), Duration::from_micros(costs[nth]));
            loop {
                turns.wait(&estimate, || turn.get()).await;
                let began = now.replace(now.get() + cost);
                turns.count(&estimate, turn.get(), began..now.get());
                served[nth].set(served[nth].get() + 1);
            }
        };
        let mut tasks: Vec<Pin<Box<_>>> = (0..costs.len()).map(|nth| Box::pin(connection(nth))).collect();
        let mut longest = Duration::ZERO;
        for _ in 0..turn_count {
            turn.set(now.get());
            // An executor runs the tasks in the order in which they are called.
            for _ in 0..costs.len() {
                turns.queue.call_first(1);
                tasks.iter_mut().for_each(|task| _ = block_on(poll_once(task)));
            }
            longest = longest.max(now.get() - turn.get());
            now.set(now.get() + Duration::from_micros(1));
        }
        (served.iter().map(Cell::get).collect(), longest)
    }

    #[test]
    fn only_connections_that_may_make_a_long_step_rest_after_one() {
        let (turns, ms) = (Turns::default(), Duration::from_millis);
        let [long, large, new, other] = std::array::from_fn(|_| CostEstimate::default());
        turns.count(&large, ms(0), ms(0)..ms(1));
        turns.count(&other, ms(0), ms(0)..ms(1));
        large.expect_frame(LONG_FRAME_BYTES_MIN);
        turns.count(&long, ms(100), ms(100)..ms(110));
        let starts = |estimate, turn| block_on(poll_once(turns.wait(estimate, || ms(turn)))).is_some();
        assert_eq!(
            [&long, &large, &new, &other].map(|estimate| starts(estimate, 114)),
            [false, false, false, true]
        );
        assert!(starts(&long, 115) && starts(&large, 115) && starts(&new, 115));
    }

    #[test]
    fn a_known_cheap_client_goes_before_connections_that_have_only_logged_in() {
        let (turns, us) = (Turns::default(), Duration::from_micros);
        let [known, first, second] = std::array::from_fn(|_| CostEstimate::default());
        for estimate in [&known, &first, &second].repeat(3) {
            turns.count(estimate, us(0), us(0)..us(20));
        }
        first.note_setup();
        second.note_setup();
        turns.count(&first, us(100), us(100)..us(100) + TIME_SLICE);
        let starts = |estimate| block_on(poll_once(turns.wait(estimate, || us(100)))).is_some();
        assert_eq!([&second, &known].map(starts), [false, true]);
    }

    #[test]
    fn a_step_costs_its_cpu_time_and_not_a_pause_of_the_shard() {
        let (turns, now, cpu) = (Turns::default(), Cell::new(Duration::ZERO), Cell::new(Duration::ZERO));
        let costs = [(9000, 0), (20, 100_000), (20, 0), (3000, 5000)].map(|(busy, paused)| {
            let work = || {
                cpu.update(|cpu| cpu + Duration::from_micros(busy));
                now.update(|now| now + Duration::from_micros(busy + paused));
            };
            let ((), span) = turns.time_on_cpu(|| now.get(), || cpu.get(), work);
            (span.end - span.start).as_micros()
        });
        assert_eq!(costs, [9000, 20, 20, 3020], "the last step shares a reading with the step before");
    }

    #[test]
    fn a_setup_request_does_not_lower_the_estimate() {
        let estimate = CostEstimate(Cell::new(Some(Duration::from_millis(3))));
        estimate.note_setup();
        assert_eq!(estimate.get(), Duration::from_millis(3));
    }

    #[test]
    fn a_cheap_client_goes_before_large_requests_that_have_only_waited_for_memory() {
        let (turns, us) = (Turns::default(), Duration::from_micros);
        let [known, first, second] = std::array::from_fn(|_| CostEstimate::default());
        for estimate in [&known, &first, &second].repeat(5) {
            turns.count(estimate, us(0), us(0)..us(20));
        }
        first.expect_further_step();
        second.expect_further_step();
        turns.count(&first, us(100), us(100)..us(100) + TIME_SLICE);
        let starts = |estimate| block_on(poll_once(turns.wait(estimate, || us(100)))).is_some();
        assert_eq!([&second, &known].map(starts), [false, true]);
    }

    #[test]
    fn requests_that_wait_for_their_slice_do_not_all_go_before_a_cheaper_one() {
        let (turns, turn, us) = (Turns::default(), Cell::new(Duration::ZERO), Duration::from_micros);
        let [cheapest, first, second, expensive] =
            [20, 100, 190, 900].map(|cost| CostEstimate(Cell::new(Some(us(cost)))));
        turns.used(&first, turn.get()).set(TIME_SLICE);
        let enqueue = |estimate| {
            let mut wait = Box::pin(turns.wait(estimate, || turn.get()));
            assert!(block_on(poll_once(&mut wait)).is_none());
            wait
        };
        let held = [&first, &second].map(enqueue);
        let overtaking = enqueue(&expensive);
        turns.queue.call_first(3);
        assert!(block_on(poll_once(overtaking)).is_some(), "the other slice has time left");

        let ([mut first, mut second], cheapest) = (held, enqueue(&cheapest));
        assert!([&mut first, &mut second].iter_mut().all(|wait| block_on(poll_once(wait)).is_none()));
        turn.set(us(5000));
        turns.queue.call_first(2);
        let starts = [first, cheapest, second].map(|wait| block_on(poll_once(wait)).is_some());
        assert_eq!(starts, [true, true, false]);
    }

    #[test]
    fn connections_get_similar_time_and_a_turn_stays_short() {
        let costs = [7900, 7900, 7900, 3000, 500, 100];
        let (served, longest) = run(&costs, 200);
        assert!(longest <= 2 * TIME_SLICE + Duration::from_micros(8100), "{longest:?}");
        let times: Vec<u64> = served.iter().zip(costs).map(|(count, cost)| count * cost).collect();
        let (least, most) = (times.iter().min().unwrap(), times.iter().max().unwrap());
        assert!(*least > 0 && *most < 4 * least, "{times:?}");
    }
}

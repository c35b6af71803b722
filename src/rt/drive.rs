//! The driver task, which is a shard's event loop.
//!
//! glommio runs tasks first in, first out. The driver task is always ready, so between two of its steps every other
//! ready task runs once. An event-loop iteration, which the code calls a "turn", is one of these rounds, or several short
//! ones. After each iteration the driver submits new
//! I/O to the io_uring, exchanges messages with other shards and reaps completions. If no task has anything to do, the
//! shard sleeps in the io_uring. glommio's own reactor never sleeps and has next to nothing to do, so its known hang
//! (an executor that parks although tasks are ready) can't happen. Without io_uring, `executor` runs the tasks in the
//! same order, and the ring uses epoll and threads.
//!
//! A housekeeping tick runs about every 5 ms on a busy shard and every 100 ms on an idle shard. The tick reclaims
//! memory lent to other shards, closes timed-out connections, answers requests for admin pages and checks for stop
//! requests. Iterations in which a task kept the shard busy for long are counted, and logged at most every 10 s.

use super::clock::thread_cpu_time;
use super::local::yield_now;
use super::memory::ThreadCache;
use super::ring::Readiness;
use super::spin::SpinPolicy;
use super::thread_waker::ThreadWaker;
use super::world::RtWorld;
use ringlog_io::{Runtime as _, TIME_SLICE};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Interval between the ticks of a shard that is busy, or whose tasks wait for memory held by other shards or slow
/// peers.
const TICK: Duration = Duration::from_millis(5);

/// Tasks that wake each other stay in one event-loop iteration for this long. A request passes through several tasks, and
/// a system call between each two of them would cost more than their work.
const CHAIN_TIME: Duration = Duration::from_micros(100);

/// A shard without connections and I/O rests: its ticks are this many times further apart than those of an idle shard.
const REST_FACTOR: u32 = 10;

/// An event-loop iteration that takes longer than this counts as a stall, if the shard also used this much CPU time.
const STALL_MIN: Duration = Duration::from_millis(10);

/// Minimum interval between two log lines about stalls.
const STALL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between two checks for memory that an idle shard can free.
const TRIM_INTERVAL: Duration = Duration::from_secs(2);

/// The longest event-loop iteration is remembered for one to two of these periods, so that every scrape of the metrics can see it.
const LONGEST_TURN_PERIOD: Duration = Duration::from_secs(60);

/// The duration of the longest event-loop iteration in the current `LONGEST_TURN_PERIOD`, and in the previous period.
#[derive(Default)]
struct LongestTurn {
    period_start: Duration,
    current: Duration,
    previous: Duration,
}

impl LongestTurn {
    /// Records the duration of an event-loop iteration. `cpu` returns an upper bound on its CPU time, and is called
    /// only if the iteration may be the longest.
    fn note(&mut self, turn: Duration, cpu: impl FnOnce() -> Duration) {
        if turn > self.current {
            self.current = self.current.max(turn.min(cpu()));
        }
    }

    fn get(&mut self, now: Duration) -> Duration {
        if now - self.period_start >= LONGEST_TURN_PERIOD {
            *self = LongestTurn { period_start: now, current: Duration::ZERO, previous: self.current };
        }
        self.current.max(self.previous)
    }
}

/// Why an event-loop iteration took long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TurnDelay {
    /// The iteration didn't take long.
    None,
    /// A task kept the shard busy.
    Stall,
    /// The kernel didn't run the shard's thread, which isn't the broker's fault.
    Descheduled,
}

/// Classifies an event-loop iteration by its duration and by the CPU time that the shard has used since the last tick.
fn classify_turn(turn: Duration, cpu: impl FnOnce() -> Duration) -> TurnDelay {
    if turn < STALL_MIN {
        TurnDelay::None
    } else if cpu() >= STALL_MIN {
        TurnDelay::Stall
    } else {
        TurnDelay::Descheduled
    }
}

/// The driver's state between event-loop iterations.
struct Driver {
    world: RtWorld,
    /// Wakes this shard.
    waker: Arc<ThreadWaker>,
    waker_eventfd: Rc<OwnedFd>,
    waker_readiness: Rc<Readiness>,
    spin_policy: SpinPolicy,
    idle_tick: Duration,
    turn_start: Duration,
    last_tick: Duration,
    /// The time for which the shard has slept since the last tick.
    slept: Duration,
    /// CPU time used until the last tick.
    last_tick_cpu: Duration,
    longest_turn: LongestTurn,
    last_stall_log: Duration,
    last_trim: Duration,
    /// Total number of frames received at the last check for memory to free.
    last_trim_frames: u64,
    heap_cache: ThreadCache,
}

/// Runs the shard's event loop until the shard ends.
pub(super) async fn drive(
    world: RtWorld,
    waker: Arc<ThreadWaker>,
    spin_policy: SpinPolicy,
    idle_tick: Duration,
) {
    let waker_eventfd = waker.eventfd().try_clone().expect("a descriptor for the waker");
    let now = world.mono();
    let mut driver = Driver {
        world,
        waker,
        waker_eventfd: Rc::new(waker_eventfd),
        waker_readiness: Rc::default(),
        spin_policy,
        idle_tick,
        turn_start: now,
        last_tick: now,
        slept: Duration::ZERO,
        last_tick_cpu: thread_cpu_time(),
        longest_turn: LongestTurn::default(),
        last_stall_log: Duration::ZERO,
        last_trim: now,
        last_trim_frames: 0,
        heap_cache: ThreadCache::begin(),
    };
    // The executor stops only when no task is ready, so this task must end with the shard.
    while !driver.world.is_finished() {
        driver.step();
        yield_now().await;
    }
}

impl Driver {
    /// Ends one event-loop iteration and begins the next.
    fn step(&mut self) {
        let now = self.world.mono();
        // Check both polls and events: tasks that ran may have woken other tasks, and completions wake tasks too.
        let tasks_ran = self.world.take_polls() > 0;
        if tasks_ran && now - self.turn_start < CHAIN_TIME {
            self.spin_policy.end_wait(thread_cpu_time);
            return;
        }
        self.world.net().begin_turn(now);
        self.report_stall(now);
        let has_ticked = self.tick_if_due(now);
        let has_events = self.world.process_events(now);
        let is_busy = tasks_ran || has_events || has_ticked && self.world.take_polls() > 0;
        if is_busy {
            self.spin_policy.end_wait(thread_cpu_time);
        }
        if is_busy || self.spin_policy.should_spin(now, thread_cpu_time) {
            self.world.ring().submit();
            // One system call delivers only a few completions. When iterations are slow, a backlog would take too long
            // to drain at that rate, and would delay other clients' requests and flushes.
            if now - self.turn_start >= TIME_SLICE {
                self.world.ring().post_backlog();
            }
            // Small sends complete during submission, so their completions are already available.
            let has_completions = self.world.ring().reap() > 0;
            let needs_threads = self.world.ring().take_file_calls() || self.world.ring().is_flushing();
            let yields = if is_busy { needs_threads } else { !has_completions };
            if yields {
                self.yield_processor(is_busy);
            }
        } else {
            self.sleep(now);
        }
        self.turn_start = self.world.mono();
    }

    /// Yields the processor, above all to the kernel's threads that begin a call on a file and that complete a flush. On
    /// this core they might otherwise wait milliseconds, until the shard's time slice ends.
    fn yield_processor(&mut self, is_busy: bool) {
        let began = self.world.mono();
        if !is_busy || self.spin_policy.may_yield(began) {
            std::thread::yield_now();
            self.spin_policy.end_yield(began, self.world.mono());
        }
    }

    fn sleep(&mut self, now: Duration) {
        self.waker_readiness.start_poll(self.world.ring(), &self.waker_eventfd, libc::POLLIN as u32);
        self.waker.arm();
        let tick = self.next_tick(now);
        let until = self.world.next_timer().map_or(tick, |timer| timer.min(tick));
        // Check once more before sleeping: messages that arrived before the waker was armed didn't trigger a wake-up.
        if !self.world.process_events(now) {
            self.world.ring().wait(until.saturating_sub(now));
        }
        self.waker.disarm();
        let after = self.world.mono();
        self.world.add_rest(after.min(until).saturating_sub(now + self.idle_tick));
        self.world.net().begin_turn(after);
        self.world.process_events(after);
        if self.waker_readiness.take_ready() {
            self.waker.reset();
        }
        self.slept += after - now;
        self.tick_if_due(after);
    }

    /// A shard that mostly sleeps has little for a tick to do, however often it wakes up.
    fn tick_if_due(&mut self, now: Duration) -> bool {
        let elapsed = now - self.last_tick;
        let is_due = elapsed >= TICK
            && (elapsed >= (self.slept + TICK).min(self.idle_tick / 2)
                || self.waker.wants_tick()
                || self.world.net().needs_frequent_ticks());
        if is_due {
            self.tick(now);
        }
        is_due
    }

    /// When a sleeping shard has to tick. The waker must be armed, or a request for a tick could be missed.
    fn next_tick(&self, now: Duration) -> Duration {
        if self.waker.wants_tick() {
            self.last_tick + TICK
        } else if self.world.net().needs_frequent_ticks() {
            now + TICK
        } else if self.world.may_rest(now.saturating_sub(self.idle_tick)) {
            now + self.idle_tick * REST_FACTOR
        } else {
            now + self.idle_tick
        }
    }

    fn report_stall(&mut self, now: Duration) {
        let turn = now - self.turn_start;
        let cpu = || thread_cpu_time().saturating_sub(self.last_tick_cpu);
        self.longest_turn.note(turn, cpu);
        if classify_turn(turn, cpu) != TurnDelay::Stall {
            return;
        }
        let stalls = self.world.metrics().stalls_total.add(1);
        if now - self.last_stall_log >= STALL_LOG_INTERVAL {
            self.last_stall_log = now;
            tracing::warn!(shard = self.world.shard().0, stalls, "a turn took {} ms", turn.as_millis());
        }
    }

    fn tick(&mut self, now: Duration) {
        let elapsed = now - self.last_tick;
        (self.last_tick, self.last_tick_cpu, self.slept) = (now, thread_cpu_time(), Duration::ZERO);
        self.world.metrics().ticks_total.add(1);
        self.world.set_spin_cpu(self.spin_policy.spin_cpu());
        self.world.update_gauges();
        self.world.tick(now, elapsed);
        // The tick's own work, such as answering admin pages, delays tasks too, so it counts as an iteration.
        self.longest_turn.note(self.world.mono() - now, || thread_cpu_time() - self.last_tick_cpu);
        let longest = usize::try_from(self.longest_turn.get(now).as_micros()).unwrap_or(usize::MAX);
        self.world.metrics().longest_turn_seconds.set(longest);
        if now - self.last_trim >= TRIM_INTERVAL {
            self.last_trim = now;
            self.heap_cache.empty();
            let frames = self.world.metrics().frames_received_total.get();
            if std::mem::replace(&mut self.last_trim_frames, frames) == frames {
                self.world.net().free_unused_buffers();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NEVER, Scratch, on_one_shard};
    use crate::{RtConf, RtMesh, run};
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_shard_without_connections_leaves_out_most_ticks() {
        let scratch = Scratch::new("rest");
        let main = |_, world: RtWorld, _: RtMesh<()>| async move {
            let before = world.metrics().ticks_total.get();
            world.sleep(ms(1000)).await;
            world.metrics().ticks_total.get() - before
        };
        let ticks = run(&RtConf { idle_tick: ms(10), ..scratch.conf(1) }, main).unwrap()[0];
        assert!(ticks < 40, "{ticks} of 100");
    }

    #[test]
    fn a_request_to_stop_wakes_all_shards() {
        let scratch = Scratch::new("stop-wakes");
        let conf = RtConf { idle_tick: NEVER, signals: true, ..scratch.conf(2) };
        let stop = conf.stop.clone();
        let main = move |_, world: RtWorld, _: RtMesh<()>| {
            let stop = stop.clone();
            async move {
                if world.shard().0 == 0 {
                    world.sleep(ms(50)).await;
                    stop.request();
                }
                world.stopping().await;
                world.stop_requests()
            }
        };
        assert_eq!(run(&conf, main).unwrap(), [1, 1], "the end of a shard is no request to stop");
    }

    #[test]
    fn a_long_turn_is_followed_by_hundreds_of_completions() {
        let completed = on_one_shard("backlog", |world| async move {
            // The driver can time this turn only if it has started, so let it run first.
            yield_now().await;
            let (socket, mut peer) = UnixStream::pair().unwrap();
            let socket = Rc::new(OwnedFd::from(socket));
            let polls: Vec<Rc<Readiness>> = (0..200).map(|_| Rc::default()).collect();
            polls.iter().for_each(|poll| poll.start_poll(world.ring(), &socket, libc::POLLIN as u32));
            world.ring().submit();
            peer.write_all(b"x").unwrap();
            let began = world.mono();
            while world.mono() - began < TIME_SLICE {}
            yield_now().await;
            polls.iter().filter(|poll| poll.take_ready()).count()
        });
        assert_eq!(completed, 200);
    }

    #[test]
    fn the_longest_turn_counts_cpu_time_and_is_forgotten_after_two_periods() {
        let mut longest = LongestTurn::default();
        longest.note(ms(30), || ms(34));
        longest.note(ms(900), || ms(2));
        assert_eq!(longest.get(ms(60_000)), ms(30));
        longest.note(ms(3), || ms(3));
        assert_eq!([119_000, 120_000].map(|now| longest.get(ms(now))), [ms(30), ms(3)]);
    }

    #[test]
    fn a_long_turn_is_a_stall_only_if_the_shard_used_the_time() {
        assert_eq!(
            classify_turn(ms(6), || unreachable!("CPU time is read only for long turns")),
            TurnDelay::None
        );
        assert_eq!(classify_turn(ms(20), || ms(24)), TurnDelay::Stall);
        assert_eq!(classify_turn(ms(20), || ms(2)), TurnDelay::Descheduled);
    }
}

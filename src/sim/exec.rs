//! A single-threaded executor that draws every choice from a seed: which ready task runs next, and how far the virtual
//! clock advances. Only the executor advances that clock, so a simulated second takes no longer than the steps in it.

use ringlog_base::SortedMap;
use ringlog_base::random::Random;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// Virtual time that one step of a task takes.
const STEP: Duration = Duration::from_nanos(700);

/// A group of tasks that end together, like the tasks of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskGroup(pub u32);

impl TaskGroup {
    /// Shifts the periods of the process's periodic tasks against those of other processes.
    pub(crate) fn phase(self) -> Duration {
        Duration::from_micros(618_034) * self.0
    }
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

struct Entry {
    group: TaskGroup,
    /// The task's future; `None` while it is being polled.
    task: Option<Task>,
    waker: Arc<Wakeup>,
}

/// Wakes one task. Queues the task's number at most once until the task runs.
struct Wakeup {
    number: u64,
    queued: AtomicBool,
    woken: Sender<u64>,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            // Fails only if the executor is gone, and the task with it.
            let _ = self.woken.send(self.number);
        }
    }
}

struct Inner {
    random: RefCell<Random>,
    now: Cell<Duration>,
    tasks: RefCell<SortedMap<u64, Entry>>,
    ready: RefCell<Vec<u64>>,
    woken: Receiver<u64>,
    wake: Sender<u64>,
    timers: RefCell<SortedMap<(Duration, u64), Waker>>,
    /// Groups whose tasks don't run before the given time.
    paused: RefCell<SortedMap<u32, Duration>>,
    /// By how much the wall clock of each host is ahead.
    clock_errors_ms: RefCell<SortedMap<i32, i64>>,
    next: Cell<u64>,
    steps: Cell<u64>,
    saturated_since: Cell<Option<Duration>>,
    trace: Cell<u64>,
}

/// The executor. Clones share one state.
#[derive(Clone)]
pub struct Exec(Rc<Inner>);

/// Prints the brokers' log messages if `RINGLOG_LOG` is set to a level, such as `info` or `debug`.
fn print_log_on_request() {
    #[expect(clippy::disallowed_methods, reason = "the environment selects the level")]
    let Ok(level) = std::env::var("RINGLOG_LOG") else { return };
    let level: tracing::Level = level.parse().expect("RINGLOG_LOG is a level, such as `info`");
    // Only the first run of a process can install the subscriber.
    let _ = tracing_subscriber::fmt().with_max_level(level).without_time().with_test_writer().try_init();
}

impl Exec {
    /// Creates an executor without tasks. Its clock starts at 0.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        print_log_on_request();
        let (wake, woken) = channel();
        Exec(Rc::new(Inner {
            random: RefCell::new(Random::stream(seed, 1)),
            now: Cell::new(Duration::ZERO),
            tasks: RefCell::default(),
            ready: RefCell::default(),
            woken,
            wake,
            timers: RefCell::default(),
            clock_errors_ms: RefCell::default(),
            paused: RefCell::default(),
            next: Cell::new(0),
            steps: Cell::new(0),
            saturated_since: Cell::new(None),
            trace: Cell::new(0xcbf2_9ce4_8422_2325),
        }))
    }

    #[must_use]
    pub fn now(&self) -> Duration {
        self.0.now.get()
    }

    /// Lets all shards seem to need their whole processor from now on.
    pub fn saturate(&self) {
        self.0.saturated_since.set(Some(self.now()));
    }

    /// The processor time that each shard seems to have used.
    #[must_use]
    pub fn cpu_time(&self) -> Duration {
        self.0.saturated_since.get().map_or(Duration::ZERO, |since| self.now() - since)
    }

    /// Number of steps that tasks have taken.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.0.steps.get()
    }

    /// A hash over everything passed to `add_to_trace`. Identical runs have identical traces.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.0.trace.get()
    }

    /// Adds a word to the trace (FNV-1a over whole words).
    pub fn add_to_trace(&self, word: u64) {
        self.0.trace.set((self.0.trace.get() ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(23));
    }

    /// Draws a number from `0..bound`.
    pub fn below(&self, bound: u64) -> u64 {
        self.0.random.borrow_mut().below(bound)
    }

    /// Returns true with a probability of `percent`.
    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Draws a duration between `low` and `high` microseconds, both inclusive.
    pub fn micros(&self, low: u64, high: u64) -> Duration {
        Duration::from_micros(low + self.below(high - low + 1))
    }

    fn number(&self) -> u64 {
        self.0.next.set(self.0.next.get() + 1);
        self.0.next.get()
    }

    pub fn spawn(&self, group: TaskGroup, task: impl Future<Output = ()> + 'static) {
        let number = self.number();
        let waker = Arc::new(Wakeup { number, queued: AtomicBool::new(true), woken: self.0.wake.clone() });
        self.0.tasks.borrow_mut().insert(number, Entry { group, task: Some(Box::pin(task)), waker });
        self.0.ready.borrow_mut().push(number);
    }

    /// Runs no task of a group for a while, as with SIGSTOP.
    pub fn pause(&self, group: TaskGroup, time: Duration) {
        self.0.paused.borrow_mut().insert(group.0, self.now() + time);
    }

    /// Sets the wall clock of a host ahead, or back.
    pub fn set_clock_error(&self, host: i32, ms: i64) {
        self.0.clock_errors_ms.borrow_mut().insert(host, ms);
    }

    #[must_use]
    pub fn clock_error_ms(&self, host: i32) -> i64 {
        self.0.clock_errors_ms.borrow().get(&host).copied().unwrap_or(0)
    }

    /// Ends all tasks of a group immediately.
    pub fn kill(&self, group: TaskGroup) {
        let mut killed = Vec::new();
        self.0.tasks.borrow_mut().retain(|_, entry| {
            let lives = entry.group != group;
            if !lives {
                killed.push(entry.task.take());
            }
            lives
        });
        // Drop the tasks after the borrow has ended, because dropping a task may wake others.
        drop(killed);
    }

    /// Ends all tasks. Tasks and executor refer to each other, so a run's memory would never be freed without this.
    pub fn end_all_tasks(&self) {
        let tasks = std::mem::take(&mut *self.0.tasks.borrow_mut());
        drop(tasks);
    }

    /// Completes after `duration`.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        Sleep { exec: self.clone(), at: self.now() + duration, number: self.number() }
    }

    /// Runs the executor until a future completes.
    ///
    /// # Panics
    /// All tasks wait and no timer is set, or the run has taken `steps_max` steps. Either means that it hangs.
    pub fn run<T>(&self, future: impl Future<Output = T>, steps_max: u64) -> T {
        let main = Arc::new(Wakeup { number: 0, queued: AtomicBool::new(true), woken: self.0.wake.clone() });
        let waker = Waker::from(main.clone());
        let mut future = pin!(future);
        self.0.ready.borrow_mut().push(0);
        loop {
            let number = self.next_ready();
            self.0.steps.set(self.steps() + 1);
            assert!(self.steps() < steps_max, "the run doesn't end: {steps_max} steps");
            self.0.now.set(self.now() + STEP);
            self.add_to_trace(number ^ (self.0.now.get().as_nanos() as u64) << 20);
            if number == 0 {
                main.queued.store(false, Ordering::Relaxed);
                if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return value;
                }
            } else {
                self.step(number);
            }
        }
    }

    fn step(&self, number: u64) {
        let taken = self.0.tasks.borrow_mut().get_mut(&number).and_then(|entry| {
            entry.waker.queued.store(false, Ordering::Relaxed);
            if let Some(until) =
                self.0.paused.borrow().get(&entry.group.0).filter(|until| **until > self.now())
            {
                self.0.timers.borrow_mut().insert((*until, number), Waker::from(entry.waker.clone()));
                return None;
            }
            Some((entry.task.take()?, Waker::from(entry.waker.clone())))
        });
        let Some((mut task, waker)) = taken else { return };
        let done = task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let mut tasks = self.0.tasks.borrow_mut();
        match tasks.get_mut(&number) {
            Some(entry) if !done => entry.task = Some(task),
            _ => {
                let entry = tasks.remove(&number);
                drop(tasks);
                drop((entry, task));
            }
        }
    }

    /// Draws the next task to run. If none is ready, advances the clock to the next timer.
    fn next_ready(&self) -> u64 {
        loop {
            self.fire_timers();
            let mut ready = self.0.ready.borrow_mut();
            ready.extend(self.0.woken.try_iter());
            if !ready.is_empty() {
                let index = usize::try_from(self.below(ready.len() as u64)).expect("fits");
                return ready.swap_remove(index);
            }
            drop(ready);
            let next = self.0.timers.borrow().first_key_value().map(|((at, _), _)| *at);
            let at = next.expect("every task waits and no timer is set: a deadlock");
            self.0.now.set(at.max(self.now()));
        }
    }

    fn fire_timers(&self) {
        let now = self.now();
        let mut timers = self.0.timers.borrow_mut();
        while timers.first_key_value().is_some_and(|((at, _), _)| *at <= now) {
            if let Some((_, waker)) = timers.pop_first() {
                waker.wake();
            }
        }
    }
}

struct Sleep {
    exec: Exec,
    at: Duration,
    number: u64,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.exec.now() >= self.at {
            return Poll::Ready(());
        }
        self.exec.0.timers.borrow_mut().insert((self.at, self.number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.exec.0.timers.borrow_mut().remove(&(self.at, self.number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(seed: u64) -> (u64, Vec<u64>) {
        let exec = Exec::new(seed);
        let order = Rc::new(RefCell::new(Vec::new()));
        for id in 0..20 {
            let (inner, order) = (exec.clone(), order.clone());
            exec.spawn(TaskGroup(1), async move {
                inner.sleep(inner.micros(0, 50)).await;
                order.borrow_mut().push(id);
            });
        }
        let wait = exec.sleep(Duration::from_millis(1));
        exec.run(wait, 10_000);
        let order = order.borrow().clone();
        (exec.trace(), order)
    }

    #[test]
    fn a_seed_is_a_run() {
        assert_eq!(run(1), run(1));
        assert_ne!(run(1).0, run(2).0);
        assert_ne!(run(1).1, run(2).1);
        assert_eq!(run(3).1.len(), 20);
    }

    #[test]
    fn a_killed_group_runs_no_more() {
        let exec = Exec::new(1);
        let count = Rc::new(Cell::new(0));
        for group in [1, 2] {
            let (inner, count) = (exec.clone(), count.clone());
            exec.spawn(TaskGroup(group), async move {
                inner.sleep(Duration::from_millis(1)).await;
                count.set(count.get() + group);
            });
        }
        exec.kill(TaskGroup(1));
        let wait = exec.sleep(Duration::from_millis(2));
        exec.run(wait, 1000);
        assert_eq!(count.get(), 2);
    }
}

//! Runs the tasks of a shard without io_uring, which glommio's executor needs even if it does no I/O. Like glommio,
//! this executor runs tasks first in, first out. It never sleeps, because the driver task is always ready (`drive`).
#![expect(clippy::disallowed_types, reason = "a `Waker` must be `Send`; only the shard takes the lock")]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

pub(super) type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

/// The numbers of the tasks that are ready, in the order in which they were woken.
#[derive(Default)]
struct ReadyQueue(Mutex<VecDeque<usize>>);

impl ReadyQueue {
    fn lock(&self) -> MutexGuard<'_, VecDeque<usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct TaskWaker {
    number: usize,
    /// Stays set when the task has ended, so that old wakers can't wake the next task with this number.
    is_queued: AtomicBool,
    ready: Arc<ReadyQueue>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.ready.lock().push_back(self.number);
        }
    }
}

struct Task {
    future: BoxedTask,
    state: Arc<TaskWaker>,
    waker: Waker,
}

#[derive(Default)]
struct Executor {
    /// The tasks by number. `None` if the number is vacant, or if its task is being polled.
    tasks: RefCell<Vec<Option<Task>>>,
    vacant_numbers: RefCell<Vec<usize>>,
    ready: Arc<ReadyQueue>,
}

impl Executor {
    fn spawn(&self, future: BoxedTask) -> usize {
        let mut tasks = self.tasks.borrow_mut();
        let number = self.vacant_numbers.borrow_mut().pop().unwrap_or_else(|| {
            tasks.push(None);
            tasks.len() - 1
        });
        let ready = Arc::clone(&self.ready);
        let state = Arc::new(TaskWaker { number, is_queued: AtomicBool::new(false), ready });
        state.wake_by_ref();
        tasks[number] = Some(Task { future, waker: Waker::from(Arc::clone(&state)), state });
        number
    }

    /// Polls the task that has been ready for longest, and returns its number if the task has ended.
    fn poll_next(&self) -> Option<usize> {
        let number = self.ready.lock().pop_front().expect("the driver task is always ready");
        let Some(mut task) = self.tasks.borrow_mut()[number].take() else {
            // The task was woken during its last poll.
            self.vacant_numbers.borrow_mut().push(number);
            return None;
        };
        task.state.is_queued.swap(false, Ordering::AcqRel);
        if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending() {
            self.tasks.borrow_mut()[number] = Some(task);
            return None;
        }
        if !task.state.is_queued.swap(true, Ordering::AcqRel) {
            self.vacant_numbers.borrow_mut().push(number);
        }
        Some(number)
    }
}

/// Drops the remaining tasks when the main task has ended, or when any task has panicked.
struct Running(Rc<Executor>);

impl Drop for Running {
    fn drop(&mut self) {
        // The destructor of a task may spawn another task.
        while !self.0.tasks.borrow().is_empty() {
            self.0.vacant_numbers.take();
            drop(self.0.tasks.take());
        }
        CURRENT.take();
    }
}

/// Runs `main`, and the tasks that it spawns, on this thread until `main` has ended.
pub(super) fn run(main: BoxedTask) {
    let running = Running(Rc::default());
    CURRENT.set(Some(Rc::clone(&running.0)));
    let main = running.0.spawn(main);
    while running.0.poll_next() != Some(main) {}
}

/// Queues a task behind those that are ready. Returns the task if this thread isn't in `run`.
pub(super) fn try_spawn(task: BoxedTask) -> Result<(), BoxedTask> {
    CURRENT.with_borrow(|current| match current {
        Some(executor) => {
            executor.spawn(task);
            Ok(())
        }
        None => Err(task),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::yield_now;
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::task::Poll;

    fn spawn(task: impl Future<Output = ()> + 'static) {
        assert!(try_spawn(Box::pin(task)).is_ok());
    }

    #[test]
    fn tasks_take_turns_in_the_order_in_which_they_became_ready() {
        let trace = Rc::new(RefCell::new(String::new()));
        let noted = Rc::clone(&trace);
        let repeat = move |name, times| {
            let trace = Rc::clone(&noted);
            async move {
                for _ in 0..times {
                    trace.borrow_mut().push(name);
                    yield_now().await;
                }
            }
        };
        run(Box::pin(async move {
            spawn(repeat('a', 2));
            spawn(repeat('b', 3));
            repeat('m', 4).await;
        }));
        assert_eq!(*trace.borrow(), "mabmabmbm");
    }

    #[test]
    fn the_waker_of_an_ended_task_does_not_wake_its_successor() {
        for wakes_itself in [false, true] {
            let polls = Rc::new(Cell::new(0));
            let counted = Rc::clone(&polls);
            run(Box::pin(async move {
                let old = Rc::new(Cell::new(None));
                let kept = Rc::clone(&old);
                spawn(poll_fn(move |context| {
                    kept.set(Some(context.waker().clone()));
                    if wakes_itself {
                        context.waker().wake_by_ref();
                    }
                    Poll::Ready(())
                }));
                yield_now().await;
                spawn(poll_fn(move |_| {
                    counted.set(counted.get() + 1);
                    Poll::Pending
                }));
                yield_now().await;
                old.take().unwrap().wake();
                yield_now().await;
            }));
            assert_eq!(polls.get(), 1);
            assert_eq!(Rc::strong_count(&polls), 1, "the waiting task was dropped");
        }
        assert!(try_spawn(Box::pin(pending())).is_err());
    }
}

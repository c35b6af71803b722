//! Jobs: work whose cost depends on a client's input, such as decompressing batches or matching patterns. Helper
//! threads do the work, so that the shard goes on serving other clients (`docs/internals/design/runtime.md`).
//!
//! A job consists of steps, and runs in time slices of a few milliseconds, called rounds. After each round it queues
//! again behind the other jobs. There are three queues, called lanes, each with its own thread. A job starts in the short
//! lane. If it turns out to be long, it moves to the long lane, where it delays only other long jobs. If it must wait for
//! another process, it moves to the waiting lane.

use std::any::Any;
use std::time::Duration;

/// The length of a job's time slice (round). No further step begins after this time.
const ROUND: Duration = Duration::from_millis(5);

/// Outside of the long lane, a running step is interrupted once its time slice has lasted this long.
const SHORT_ROUND_MAX: Duration = Duration::from_millis(50);

/// A job moves to the thread for long jobs when it has used this much CPU time.
const SHORT_JOB_MAX: Duration = Duration::from_millis(100);

/// A job is abandoned when it has used this much CPU time.
const JOB_MAX: Duration = Duration::from_secs(5);

/// A callback that long-running work calls periodically. The work stops if the callback returns true.
pub type Interrupt<'a> = &'a dyn Fn() -> bool;

/// An `Interrupt` that never stops the work.
pub const NEVER: Interrupt<'static> = &|| false;

/// Work that runs in steps on a helper thread, and stores its own results. A job's CPU time is limited, so its owner
/// must expect that some steps never run.
pub trait Job: Any + Send {
    /// Does the next step. Without `interrupt`, the step must run to its end.
    fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep;

    /// The memory by which the job has grown since it began, in bytes.
    fn grown_bytes(&self) -> usize;

    /// The most memory that one of the remaining steps takes while it runs in the long lane, in bytes.
    fn step_bytes(&self) -> usize {
        0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobStep {
    More,
    Done,
    /// The step took too long and was interrupted. The next call restarts the same step.
    Interrupted,
    /// The next step may block, so it must not run in the short lane. This ends the time slice.
    Waits,
}

/// The queue in which a job runs. Each has a helper thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobLane {
    Short,
    Waiting,
    Long,
}

/// A job, and the time that it has used.
pub struct RunningJob {
    job: Box<dyn Job>,
    used: Duration,
    lane: Option<JobLane>,
    is_done: bool,
}

impl RunningJob {
    #[must_use]
    pub fn new(job: Box<dyn Job>) -> Self {
        RunningJob { job, used: Duration::ZERO, lane: Some(JobLane::Short), is_done: false }
    }

    /// The queue in which the job runs next. `None` if the job is done, or has used up its time.
    #[must_use]
    pub fn lane(&self) -> Option<JobLane> {
        self.lane
    }

    /// Whether all steps of the job have run.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// The CPU time that the job has used so far.
    #[must_use]
    pub fn used(&self) -> Duration {
        self.used
    }

    #[must_use]
    pub fn grown_bytes(&self) -> usize {
        self.job.grown_bytes()
    }

    /// The memory that the next time slice takes while it runs.
    #[must_use]
    pub fn round_bytes(&self) -> usize {
        if self.lane == Some(JobLane::Long) { self.job.step_bytes() } else { 0 }
    }

    /// Runs the job for one time slice. `elapsed` returns the CPU time since the slice began.
    pub fn run_round(&mut self, elapsed: &dyn Fn() -> Duration) {
        let Some(lane) = self.lane else { return };
        let is_long = || elapsed() >= SHORT_ROUND_MAX;
        let interrupt = (lane != JobLane::Long).then_some(&is_long as Interrupt<'_>);
        let mut step = self.job.step(interrupt);
        while step == JobStep::More && elapsed() < ROUND {
            step = self.job.step(interrupt);
        }
        self.used += elapsed();
        self.is_done = step == JobStep::Done;
        self.lane = match step {
            JobStep::Done => None,
            _ if self.used >= JOB_MAX => None,
            JobStep::More if self.used < SHORT_JOB_MAX => Some(lane),
            JobStep::Waits if self.used < SHORT_JOB_MAX && lane != JobLane::Long => Some(JobLane::Waiting),
            JobStep::More | JobStep::Waits | JobStep::Interrupted => Some(JobLane::Long),
        };
    }

    /// Runs the job to its end on this thread, without a time limit.
    #[must_use]
    pub fn run_here(mut self) -> Self {
        while self.lane.is_some() {
            self.run_round(&|| Duration::ZERO);
        }
        self
    }

    /// Returns the job as its concrete type, with its results.
    ///
    /// # Panics
    /// The job isn't of type `J`.
    #[must_use]
    pub fn into_job<J: Job>(self) -> J {
        let job: Box<dyn Any> = self.job;
        *job.downcast().expect("the owner of a job knows its type")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A test job in which each step advances a clock by `step_ms`.
    struct Steps {
        clock_ms: Arc<AtomicU64>,
        step_ms: u64,
        left: usize,
    }

    impl Job for Steps {
        fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep {
            for _ in 0..self.step_ms {
                if interrupt.is_some_and(|interrupt| interrupt()) {
                    return JobStep::Interrupted;
                }
                self.clock_ms.fetch_add(1, Ordering::Relaxed);
            }
            self.left -= 1;
            if self.left == 0 { JobStep::Done } else { JobStep::More }
        }

        fn grown_bytes(&self) -> usize {
            0
        }
    }

    /// Runs a job. Returns its number of time slices as a short job and as a long job, and the steps that never ran.
    fn run(steps: usize, step_ms: u64) -> (usize, usize, usize) {
        let clock_ms = Arc::new(AtomicU64::new(0));
        let mut job = RunningJob::new(Box::new(Steps { clock_ms: clock_ms.clone(), step_ms, left: steps }));
        let mut rounds = [0; 3];
        while let Some(lane) = job.lane() {
            rounds[lane as usize] += 1;
            clock_ms.store(0, Ordering::Relaxed);
            job.run_round(&|| Duration::from_millis(clock_ms.load(Ordering::Relaxed)));
        }
        let (is_done, left) = (job.is_done(), job.into_job::<Steps>().left);
        assert_eq!(is_done, left == 0);
        (rounds[JobLane::Short as usize], rounds[JobLane::Long as usize], left)
    }

    #[test]
    fn long_jobs_leave_the_short_lane() {
        assert_eq!(run(12, 1), (3, 0, 0));
        assert_eq!(run(150, 1), (20, 10, 0), "many short steps");
        assert_eq!(run(2, 300), (1, 2, 0), "the first long step is interrupted and repeated");
    }

    #[test]
    fn a_job_that_waits_shares_its_lane_with_neither_short_nor_long_jobs() {
        struct Script(std::vec::IntoIter<JobStep>);
        impl Job for Script {
            fn step(&mut self, _: Option<Interrupt<'_>>) -> JobStep {
                self.0.next().unwrap()
            }

            fn grown_bytes(&self) -> usize {
                0
            }
        }
        let steps = vec![JobStep::Waits, JobStep::Waits, JobStep::Interrupted, JobStep::Waits, JobStep::Done];
        let (mut job, mut lanes) = (RunningJob::new(Box::new(Script(steps.into_iter()))), Vec::new());
        while let Some(lane) = job.lane() {
            lanes.push(lane);
            job.run_round(&|| Duration::ZERO);
        }
        assert_eq!(lanes, [JobLane::Short, JobLane::Waiting, JobLane::Waiting, JobLane::Long, JobLane::Long]);
    }

    #[test]
    fn the_time_of_a_whole_job_is_limited() {
        assert_eq!(run(1000, 1000), (1, 5, 995));
    }
}

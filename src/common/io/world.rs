//! The interface through which a shard uses its machine.

use super::{Encryption, Files, NetError, Stream};
use async_trait::async_trait;
use ringlog_base::ClientTls;
use ringlog_base::job::RunningJob;
use std::any::Any;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// A handle to the runtime of one shard.
pub type World = Rc<dyn Runtime>;

pub type Task = LocalBoxFuture<'static, ()>;

/// An `async fn` is compiled in each package that awaits it, at that package's level of optimization. A large function that
/// other packages await returns this type instead.
pub type LocalBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A checked configuration for TLS with the brokers of any cluster. Only the runtime knows its type.
pub type CheckedTls = Rc<dyn Any>;

/// A shard's interface to the outside: clock, files, network and helper threads.
#[async_trait(?Send)]
pub trait Runtime {
    /// Monotonic time since an arbitrary start, for timeouts and latencies.
    fn mono(&self) -> Duration;

    /// The time at which the shard's current event-loop iteration began. A cheap approximation of `mono`, for frequent
    /// measurements.
    fn turn_start(&self) -> Duration;

    /// The processor time that this shard has used for work since it started. Each call is a system call.
    fn cpu_time(&self) -> Duration;

    /// The time for which this shard has had work but no processor; zero if the kernel doesn't tell. Each call is a system call.
    fn processor_wait(&self) -> Duration;

    /// Milliseconds since 1970-01-01 UTC. It may jump, so use it only for record timestamps and retention.
    fn wall_ms(&self) -> i64;

    /// 64 random bits, for IDs and jitter but not for secrets.
    fn random(&self) -> u64;

    /// 32 cryptographically secure random bytes, for keys and nonces.
    fn secret(&self) -> [u8; 32];

    /// `compute` for a result of any type.
    async fn compute_boxed(
        &self,
        work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    ) -> Box<dyn Any + Send>;

    /// Runs one time slice of a job on the helper thread of its lane. Jobs don't delay `compute`.
    async fn run_round(&self, job: RunningJob) -> RunningJob;

    fn files(&self) -> &Files;

    /// Connects to another node at HOST:PORT. `timeout` applies to the DNS lookup, and to each address. A lookup that
    /// times out continues in the background, and a later call uses its answer.
    ///
    /// # Errors
    /// `Unreachable`. With TLS also `Tls`, if the nodes don't accept each other.
    async fn connect(
        &self,
        address: &str,
        encryption: Encryption,
        timeout: Duration,
    ) -> Result<Box<dyn Stream>, NetError>;

    /// Checks the certificates and the key of a client.
    ///
    /// # Errors
    /// A message for the operator.
    fn client_tls(&self, tls: &ClientTls) -> Result<CheckedTls, String>;

    /// Connects to a broker of any cluster at HOST:PORT, as a client. `timeout` applies as in `connect`.
    ///
    /// # Errors
    /// `Unreachable`. With TLS also `Tls`, if one side doesn't accept the other.
    async fn connect_to_broker(
        &self,
        address: &str,
        tls: Option<&CheckedTls>,
        timeout: Duration,
    ) -> Result<Box<dyn Stream>, NetError>;

    /// `spawn` for a task of any type.
    fn spawn_boxed(&self, task: Task);

    /// Completes after at least `duration`.
    fn sleep(&self, duration: Duration) -> Task;

    /// `ringlog_io::rest_of_period` by this shard's clock. Each node has its own phase, because voters that tick together
    /// split their votes more often.
    fn rest_of_period(&self, period: Duration) -> Duration;

    /// Lets other ready tasks of this shard run. Loops that may never run out of work must call this.
    fn yield_now(&self) -> Task;

    /// Reports that requests wait for memory that unsent responses hold. For a second, clients that receive nothing at
    /// all are then disconnected sooner.
    fn disconnect_slow_clients_sooner(&self);
}

impl dyn Runtime {
    /// Runs a task on this shard until it ends. If the task panics, the process ends.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Completes when the next period begins, which may be very soon. Periodic tasks use this instead of `sleep`, so
    /// that the shard wakes once for all of them.
    pub fn next_period(&self, period: Duration) -> Task {
        self.sleep(self.rest_of_period(period))
    }

    /// Runs work that takes a millisecond or more without holding up this shard.
    pub async fn compute<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        *self
            .compute_boxed(Box::new(|| Box::new(work())))
            .await
            .downcast()
            .expect("the work returns this type")
    }

    /// Waits for an event, at most for `timeout`. Returns whether it happened.
    pub async fn within(&self, timeout: Duration, event: impl Future<Output = ()>) -> bool {
        let happened = async {
            event.await;
            true
        };
        let late = async {
            self.sleep(timeout).await;
            false
        };
        futures_lite::future::or(happened, late).await
    }
}

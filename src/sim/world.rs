//! The simulated `ringlog_io::Runtime` and `ringlog_io::Mesh`, driven by a seed.

use super::exec::{Exec, TaskGroup};
use super::net::{Host, Network, Pipe};
use futures_lite::future::yield_now;
use ringlog_base::ShardId;
use ringlog_base::job::RunningJob;
use ringlog_io::{CheckedTls, Encryption, Files, Mesh, NetError, Runtime, Stream, Task};
use std::any::Any;
use std::rc::Rc;
use std::time::Duration;

/// 2026-01-01, the start of every simulated wall clock.
const EPOCH_MS: i64 = 1_767_225_600_000;

/// Maximum number of messages that one `receive` takes from the queue.
const RECEIVE_MAX: usize = 16;

/// The time of the simulated wall clock.
#[must_use]
pub fn wall_ms(exec: &Exec) -> i64 {
    EPOCH_MS + i64::try_from(exec.now().as_millis()).expect("a run is short")
}

/// The simulated environment of one shard: its executor, disk and network.
pub struct SimRuntime {
    pub exec: Exec,
    /// The process that the shard belongs to.
    pub group: TaskGroup,
    pub disk: Files,
    pub network: Network,
    pub host: Host,
}

#[ringlog_io::async_trait(?Send)]
impl Runtime for SimRuntime {
    fn mono(&self) -> Duration {
        self.exec.now()
    }

    fn turn_start(&self) -> Duration {
        self.exec.now()
    }

    fn processor_wait(&self) -> Duration {
        Duration::ZERO
    }

    fn cpu_time(&self) -> Duration {
        self.exec.cpu_time()
    }

    fn wall_ms(&self) -> i64 {
        wall_ms(&self.exec) + self.exec.clock_error_ms(self.host.0)
    }

    fn random(&self) -> u64 {
        self.exec.below(u64::MAX)
    }

    fn secret(&self) -> [u8; 32] {
        std::array::from_fn(|_| self.exec.below(256) as u8)
    }

    async fn compute_boxed(
        &self,
        work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    ) -> Box<dyn Any + Send> {
        work()
    }

    async fn run_round(&self, job: RunningJob) -> RunningJob {
        self.exec.sleep(self.exec.micros(0, 5000)).await;
        job.run_here()
    }

    fn files(&self) -> &Files {
        &self.disk
    }

    async fn connect(
        &self,
        address: &str,
        _: Encryption,
        patience: Duration,
    ) -> Result<Box<dyn Stream>, NetError> {
        Ok(Box::new(self.network.connect(self.host, address, patience).await?))
    }

    fn client_tls(&self, _: &ringlog_base::ClientTls) -> Result<CheckedTls, String> {
        Ok(Rc::new(()))
    }

    async fn connect_to_broker(
        &self,
        address: &str,
        _: Option<&CheckedTls>,
        patience: Duration,
    ) -> Result<Box<dyn Stream>, NetError> {
        Ok(Box::new(self.network.connect(self.host, address, patience).await?))
    }

    fn spawn_boxed(&self, task: Task) {
        self.exec.spawn(self.group, task);
    }

    fn sleep(&self, duration: Duration) -> Task {
        Box::pin(self.exec.sleep(duration))
    }

    fn rest_of_period(&self, period: Duration) -> Duration {
        ringlog_io::rest_of_period(self.mono() + self.group.phase(), period)
    }

    fn yield_now(&self) -> Task {
        Box::pin(yield_now())
    }

    // Does nothing: simulated peers read everything at once, so they never tie up memory.
    fn disconnect_slow_clients_sooner(&self) {}
}

/// One shard's end of the simulated message queues between shards (`ringlog_io::Mesh`).
pub struct SimMesh<M> {
    exec: Exec,
    this: ShardId,
    queues: Rc<Vec<Pipe<M>>>,
}

impl<M: Send + 'static> SimMesh<M> {
    /// Creates a mesh and returns the end of each shard.
    #[must_use]
    pub fn of(exec: &Exec, shards: u16) -> Vec<Self> {
        let queues: Rc<Vec<Pipe<M>>> = Rc::new((0..shards).map(|_| Pipe::default()).collect());
        (0..shards)
            .map(|shard| SimMesh { exec: exec.clone(), this: ShardId(shard), queues: queues.clone() })
            .collect()
    }
}

#[ringlog_io::async_trait(?Send)]
impl<M: Send + 'static> Mesh<M> for SimMesh<M> {
    fn shards(&self) -> u16 {
        u16::try_from(self.queues.len()).expect("made from a u16")
    }

    fn shard_id(&self) -> ShardId {
        self.this
    }

    fn send(&self, to: ShardId, message: M) -> Result<(), M> {
        // Simulate a full queue for 1 % of the messages, because callers must cope with that.
        if self.exec.chance(1) {
            return Err(message);
        }
        self.queues[usize::from(to.0)].push(message);
        Ok(())
    }

    async fn receive(&self, inbox: &mut Vec<M>) {
        let queue = &self.queues[usize::from(self.this.0)];
        let Some(first) = queue.next().await else { return };
        self.exec.sleep(self.exec.micros(0, 60)).await;
        inbox.push(first);
        inbox.extend(queue.take_queued(RECEIVE_MAX));
    }
}

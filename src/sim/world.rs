//! The simulated `ringlog_io::World` and `ringlog_io::Mesh`, driven by a seed.

use super::disk::Disk;
use super::exec::{Exec, TaskGroup};
use super::net::{BrokerEnd, Host, Network, Pipe};
use futures_lite::future::yield_now;
use ringlog_base::ShardId;
use ringlog_base::job::RunningJob;
use ringlog_io::{Encryption, Mesh, NetError};
use std::future::Future;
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
#[derive(Clone)]
pub struct World {
    pub exec: Exec,
    /// The process that the shard belongs to.
    pub group: TaskGroup,
    pub disk: Disk,
    pub network: Network,
    pub host: Host,
}

impl ringlog_io::World for World {
    type Files = Disk;
    type Stream = BrokerEnd;
    type Tls = ();

    fn mono(&self) -> Duration {
        self.exec.now()
    }

    fn turn_start(&self) -> Duration {
        self.exec.now()
    }

    fn cpu_time(&self) -> Duration {
        self.exec.cpu_time()
    }

    fn wall_ms(&self) -> i64 {
        wall_ms(&self.exec)
    }

    fn random(&self) -> u64 {
        self.exec.below(u64::MAX)
    }

    fn secret(&self) -> [u8; 32] {
        std::array::from_fn(|_| self.exec.below(256) as u8)
    }

    async fn compute<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        work()
    }

    async fn run_round(&self, job: RunningJob) -> RunningJob {
        self.exec.sleep(self.exec.micros(0, 5000)).await;
        job.run_here()
    }

    fn files(&self) -> &Disk {
        &self.disk
    }

    async fn connect(&self, address: &str, _: Encryption, patience: Duration) -> Result<BrokerEnd, NetError> {
        self.network.connect(self.host, address, patience).await
    }

    fn client_tls(&self, _: &ringlog_base::ClientTls) -> Result<(), String> {
        Ok(())
    }

    async fn connect_to_broker(
        &self,
        address: &str,
        _: Option<&()>,
        patience: Duration,
    ) -> Result<BrokerEnd, NetError> {
        self.network.connect(self.host, address, patience).await
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.exec.spawn(self.group, task);
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        self.exec.sleep(duration)
    }

    fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        yield_now()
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

impl<M> Clone for SimMesh<M> {
    fn clone(&self) -> Self {
        SimMesh { exec: self.exec.clone(), this: self.this, queues: self.queues.clone() }
    }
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

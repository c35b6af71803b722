//! Starts the shards and waits for them to end.

use super::clock::disable_timer_slack;
use super::conf::RtConf;
use super::drive::drive;
use super::executor::{self, BoxedTask};
use super::memory::ArenaMap;
use super::mesh::{MeshSetup, RtMesh, mesh_setups};
use super::ring_access::{backend_from_environment, check_ring_access, explain_failed_start};
use super::spin::SpinPolicy;
use super::start::{PreparedConf, StartError, prepare};
use super::stop::{SignalWaiter, StopSignals};
use super::thread_waker::ThreadWaker;
use super::topology::{allowed_processors, describe, in_shard_order, pin_thread};
use super::world::{RtWorld, spawn};
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement, PoolPlacement};
use ringlog_base::ShardId;
use ringlog_conf::IoBackend;
use ringlog_io::Runtime as _;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// Memory that glommio registers with its rings for I/O buffers. It registers this memory with three rings, each
/// charged to RLIMIT_MEMLOCK; glommio's default of 10 MiB exceeds the usual limit of 8 MiB even once. Larger buffers
/// come from the heap.
const IO_MEMORY_BYTES: usize = 64 * 1024;

/// Submission queue entries of each of glommio's rings. They are hardly used (see `drive`), and their memory is charged
/// to RLIMIT_MEMLOCK too.
const RING_DEPTH: usize = 16;

/// Period of glommio's preemption timer, after which it polls its own rings, in which nothing happens (see `drive`). If
/// an executor's thread is descheduled for longer than this between arming the timer and first checking it, the
/// executor concludes that no task is ready and parks forever, although the driver task is ready. With 20 µs every run
/// of the load generator hung within seconds. With 100 ms about one run in sixty hung on a machine with twice as many
/// busy threads as processors.
const PREEMPT_PERIOD: Duration = Duration::from_hours(1);

/// How long the starting thread waits for a signal. A shard that ends interrupts the wait.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Replaces `CHECK_INTERVAL` once a shard has ended, so that the process exits promptly.
const STOPPING_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A message from a shard to the starting thread.
enum ShardStatus {
    /// The shard's executor is running.
    Started,
    /// The executor runs, but the shard can't start.
    Failed(StartError),
    /// The main task has ended, or the executor never ran.
    Ended,
    /// The shard panicked. In the release binary a panic aborts the process, so this is never received there.
    Panicked,
}

/// Reports the end of a shard when dropped, after a normal return as well as after a panic.
struct StatusReporter(Sender<ShardStatus>, Option<SignalWaiter>);

impl Drop for StatusReporter {
    fn drop(&mut self) {
        let status = if std::thread::panicking() { ShardStatus::Panicked } else { ShardStatus::Ended };
        // The receiver is gone only if `run` has already returned an error.
        let _ = self.0.send(status);
        self.1.iter().for_each(SignalWaiter::interrupt);
    }
}

/// Keeps the main tasks waiting until all shards have started.
#[derive(Default)]
struct StartGate(AtomicU32);

impl StartGate {
    const OPEN: u32 = 1;
    const CANCELLED: u32 = 2;

    async fn pass(&self, world: &RtWorld) -> bool {
        loop {
            match self.0.load(Ordering::Acquire) {
                StartGate::OPEN => return true,
                StartGate::CANCELLED => return false,
                _ => world.sleep(Duration::from_millis(1)).await,
            }
        }
    }
}

/// Runs `shard_main` on every shard and returns the results in shard order once all shards have ended.
///
/// A shard ends with its main task; remaining listeners, connections and tasks are ended then. The calling thread waits
/// and, if `conf.signals` is set, turns SIGTERM, SIGINT and SIGHUP into stop requests.
///
/// # Errors
/// The runtime can't start, in which case no `shard_main` has run, or a shard panicked: see `StartError`.
pub fn run<M, F, Fut, T>(conf: &RtConf, shard_main: F) -> Result<Vec<T>, StartError>
where
    M: Send + 'static,
    F: Fn(ShardId, RtWorld, RtMesh<M>) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let (senders, results): (Vec<_>, Vec<_>) = (0..conf.shards).map(|_| channel()).unzip();
    run_shards(conf, &|wakers| {
        let root = |(mesh, sender): (MeshSetup<M>, &Sender<T>)| -> RootTask {
            let (shard_main, results) = (shard_main.clone(), sender.clone());
            Box::new(move |start| Box::pin(shard_task(start, mesh, shard_main, results)))
        };
        mesh_setups(wakers).into_iter().zip(&senders).map(root).collect()
    })?;
    Ok(results.iter().filter_map(|result| result.try_recv().ok()).collect())
}

/// Creates the root task of a shard, on the shard's thread. The task is boxed, so that its code is compiled once for
/// both executors.
type RootTask = Box<dyn FnOnce(ShardStart) -> BoxedTask + Send>;

/// Returns the root tasks of all shards, given the wakers of the shards.
type RootTasks<'a> = &'a dyn Fn(&[Arc<ThreadWaker>]) -> Vec<RootTask>;

fn run_shards(conf: &RtConf, roots: RootTasks<'_>) -> Result<(), StartError> {
    assert!(conf.shards > 0, "a process has at least one shard");
    let prepared = prepare(conf)?;
    let signals = conf.signals.then(StopSignals::block);
    let shards = start_on_backend(conf, &prepared, roots)?;
    shards.gate.0.store(StartGate::OPEN, Ordering::Release);
    if !all_ended(&shards.statuses, signals.as_ref(), conf) {
        // Don't join the other shards: they may wait for the panicked one forever.
        return Err(StartError::Panicked);
    }
    join_all(shards.threads)
}

/// Starts the shards on io_uring if that is wanted and possible, and otherwise on epoll. Only an attempt shows whether
/// the locked memory suffices for all shards, because the processes of a user share the limit.
fn start_on_backend(
    conf: &RtConf,
    prepared: &PreparedConf,
    roots: RootTasks<'_>,
) -> Result<Shards, StartError> {
    let backend = conf.backend.map_or_else(backend_from_environment, Ok)?;
    let start = |uses_uring| {
        let arena_map = ArenaMap::new(conf.shards);
        start_shards(conf, &PreparedConf { uses_uring, arena_map, ..prepared.clone() }, roots)
    };
    if backend == IoBackend::Epoll {
        return start(false);
    }
    let refusal = match check_ring_access().and_then(|()| start(true).map_err(|it| explain_failed_start(&it)))
    {
        Ok(shards) => return Ok(shards),
        Err(refusal) if backend == IoBackend::IoUring => return Err(StartError::RingRefused(refusal)),
        Err(refusal) => refusal,
    };
    let shards = start(false)?;
    if conf.logs_fallback {
        tracing::warn!(
            "running on epoll and threads: records are as safe, but small requests take more processor time than with \
             io_uring. The reason: {refusal}"
        );
    }
    Ok(shards)
}

/// Shards whose main tasks wait at the gate.
struct Shards {
    threads: Vec<ShardThread>,
    statuses: Receiver<ShardStatus>,
    gate: Arc<StartGate>,
}

/// Starts all shards. After an error, no shard is left and no main task has run.
fn start_shards(conf: &RtConf, prepared: &PreparedConf, roots: RootTasks<'_>) -> Result<Shards, StartError> {
    let gate = Arc::new(StartGate::default());
    let (sender, statuses) = channel();
    let processors = processors_to_pin(conf, prepared);
    let wakers = (0..conf.shards).map(|_| ThreadWaker::new().map(Arc::new)).collect::<Result<Vec<_>, _>>();
    let wakers = wakers.map_err(StartError::Ring)?;
    let mut threads = Vec::new();
    let started = roots(&wakers).into_iter().enumerate().try_for_each(|(index, root)| {
        let start = ShardStart {
            waker: Arc::clone(&wakers[index]),
            spin_policy: SpinPolicy::new(conf.spin),
            idle_tick: conf.idle_tick,
            precise_timers: conf.precise_timers,
            conf: match index < usize::from(conf.owners) {
                true => prepared.clone(),
                false => PreparedConf { file_memory_bytes: 0, kept_regions: None, ..prepared.clone() },
            },
            reporter: StatusReporter(sender.clone(), conf.signals.then(SignalWaiter::this_thread)),
            gate: Arc::clone(&gate),
        };
        let processor = processors.get(index % processors.len().max(1)).copied();
        threads.push(ShardThread::spawn(index, processor, root, start).map_err(StartError::Shard)?);
        Ok(())
    });
    match started.and_then(|()| all_started(&statuses, threads.len())) {
        Ok(true) => Ok(Shards { threads, statuses, gate }),
        failed => {
            gate.0.store(StartGate::CANCELLED, Ordering::Release);
            Err(failed.and(join_all(threads)).err().unwrap_or(StartError::Panicked))
        }
    }
}

/// The processor for each shard. Empty if the shards aren't to be pinned.
///
/// On a shared machine, shards aren't pinned if there are fewer shards than processors, as in a container with a CPU limit.
/// Pinning would then put every broker on the machine on the same few processors.
fn processors_to_pin(conf: &RtConf, prepared: &PreparedConf) -> Vec<usize> {
    let ids = allowed_processors();
    if !conf.pin || !conf.owns_processors && usize::from(conf.shards) < ids.len() {
        return Vec::new();
    }
    let working = prepared.dirs.iter().filter(|dir| dir.root.is_some());
    in_shard_order(describe(&ids, working.map(|dir| dir.path.clone())), conf.owners)
}

enum ShardThread {
    Glommio(ExecutorJoinHandle<()>),
    Plain(std::thread::JoinHandle<()>),
}

impl ShardThread {
    fn spawn(
        index: usize,
        processor: Option<usize>,
        root: RootTask,
        start: ShardStart,
    ) -> Result<Self, String> {
        if start.conf.uses_uring {
            let thread = builder().spawn(move || {
                processor.into_iter().for_each(pin_thread);
                root(start)
            });
            return thread.map(ShardThread::Glommio).map_err(|error| error.to_string());
        }
        let thread = std::thread::Builder::new().name(format!("shard-{}", index + 1)).spawn(move || {
            processor.into_iter().for_each(pin_thread);
            executor::run(root(start));
        });
        thread.map(ShardThread::Plain).map_err(|error| error.to_string())
    }

    fn join(self) -> Result<(), StartError> {
        match self {
            ShardThread::Plain(thread) => thread.join().map_err(|_| StartError::Panicked),
            ShardThread::Glommio(thread) => thread.join().map_err(|error| match error {
                glommio::GlommioError::BuilderError(glommio::BuilderErrorKind::ThreadPanic(_)) => {
                    StartError::Panicked
                }
                error => StartError::Shard(error.to_string()),
            }),
        }
    }
}

/// glommio would parse the whole topology to pin a thread, and panics if that is hidden.
fn builder() -> LocalExecutorBuilder {
    LocalExecutorBuilder::new(Placement::Unbound)
        .name("shard")
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(RING_DEPTH)
        .preempt_timer(PREEMPT_PERIOD)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
}

/// The arguments of a shard's thread.
struct ShardStart {
    waker: Arc<ThreadWaker>,
    spin_policy: SpinPolicy,
    idle_tick: Duration,
    precise_timers: bool,
    conf: PreparedConf,
    reporter: StatusReporter,
    gate: Arc<StartGate>,
}

/// The root task of a shard's thread.
async fn shard_task<M, F, Fut, T>(start: ShardStart, mesh: MeshSetup<M>, shard_main: F, results: Sender<T>)
where
    M: Send + 'static,
    F: Fn(ShardId, RtWorld, RtMesh<M>) -> Fut,
    Fut: Future<Output = T> + 'static,
{
    let ShardStart { waker, spin_policy, idle_tick, precise_timers, conf, reporter, gate } = start;
    let shard = mesh.shard_id();
    if precise_timers {
        disable_timer_slack();
    }
    let mesh = RtMesh::new(mesh, conf.metrics.of(usize::from(shard.0)).runtime.clone());
    let exchanged = mesh.clone();
    let world = match RtWorld::new(shard, &conf, Arc::clone(&waker), Box::new(move || exchanged.exchange())) {
        Ok(world) => world,
        Err(error) => {
            let _ = reporter.0.send(ShardStatus::Failed(error));
            return;
        }
    };
    spawn(drive(world.clone(), waker, spin_policy, idle_tick));
    let _ = reporter.0.send(ShardStatus::Started);
    let life = async {
        if gate.pass(&world).await {
            let result = shard_main(shard, world.clone(), mesh).await;
            world.close().await;
            // The receiver is gone only if another shard has panicked.
            let _ = results.send(result);
        }
    };
    world.count_polls(life).await;
    world.finish();
}

/// Waits until every shard has started; false if an executor couldn't be created, in which case its handle has the
/// error.
fn all_started(statuses: &Receiver<ShardStatus>, shards: usize) -> Result<bool, StartError> {
    for _ in 0..shards {
        match statuses.recv() {
            Ok(ShardStatus::Started) => {}
            Ok(ShardStatus::Failed(error)) => return Err(error),
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Waits until every shard has ended and turns signals into stop requests meanwhile. Returns false as soon as a shard
/// has panicked.
fn all_ended(statuses: &Receiver<ShardStatus>, signals: Option<&StopSignals>, conf: &RtConf) -> bool {
    let mut pause = CHECK_INTERVAL;
    loop {
        let next = match signals {
            None => statuses.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(signals) => {
                if signals.wait(pause) {
                    conf.stop.request();
                }
                statuses.recv_timeout(Duration::ZERO)
            }
        };
        match next {
            Ok(ShardStatus::Panicked) => return false,
            Ok(_) => pause = STOPPING_CHECK_INTERVAL,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return true,
        }
    }
}

/// Joins all threads, and returns the first failure.
fn join_all(threads: Vec<ShardThread>) -> Result<(), StartError> {
    let ends: Vec<_> = threads.into_iter().map(ShardThread::join).collect();
    ends.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_that_share_a_machine_do_not_crowd_its_first_processors() {
        let count = allowed_processors().len();
        let pinned = |shards: usize, owns_processors| {
            let conf =
                RtConf { pin: true, owns_processors, ..RtConf::without_files(shards.try_into().unwrap()) };
            processors_to_pin(&conf, &prepare(&conf).unwrap()).len()
        };
        assert_eq!([pinned(count, false), pinned(count + 1, false), pinned(1, true)], [count; 3]);
        assert_eq!(pinned(1, false), if count == 1 { 1 } else { 0 });
    }
}

//! The implementation of `ringlog_io::Runtime` for one shard.

use super::blocking::BlockingThread;
use super::clock::{ProcessClock, RunQueueClock, random_secret, random_seed, thread_cpu_time};
use super::executor::{self, BoxedTask};
use super::files::DirectFiles;
use super::local::{Latch, yield_now};
use super::memory::Arena;
use super::net::{NetShard, TlsClientConfig};
use super::ring::Ring;
use super::start::{PreparedConf, StartError};
use super::stop::Stop;
use super::thread_waker::{ThreadWaker, TickTrigger};
use super::timers::SleepTimers;
use arc_swap::ArcSwap;
use glommio::TaskQueueHandle;
use ringlog_base::ShardId;
use ringlog_base::job::{JobLane, RunningJob};
use ringlog_base::random::Random;
use ringlog_io::{CheckedTls, Encryption, Files, NetError, Runtime, Stream, Task, World};
use ringlog_metrics::{RuntimeMetrics, RuntimeSnapshot};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long an ending shard waits for the calls on several disks, of which one may hang.
const HUNG_DISK_PATIENCE: Duration = Duration::from_secs(2);

/// One shard's access to the machine: clock, randomness, files, network and tasks. Cheap to clone; never leaves its
/// shard.
#[derive(Clone)]
pub struct RtWorld {
    inner: Rc<Inner>,
}

struct Inner {
    shard: ShardId,
    clock: ProcessClock,
    run_queue: RunQueueClock,
    /// Shifts the periods of periodic tasks.
    phase: Duration,
    random: RefCell<Random>,
    ring: Rc<Ring>,
    timers: Rc<SleepTimers>,

    /// Resolves host names.
    resolver: BlockingThread,
    names: super::net::KnownNames,
    /// The helper thread for CPU-heavy work (`Runtime::compute`).
    computing: BlockingThread,
    /// The helper thread for short jobs (`ringlog_base::job`). Ordinary producers wait for these jobs, so the thread
    /// has the same priority as the shard.
    short_jobs: BlockingThread,
    waiting_jobs: BlockingThread,
    long_jobs: BlockingThread,
    trimmer: Option<Arc<super::memory::HeapTrimmer>>,
    /// The files of the first directory. All directories share its memory.
    files: DirectFiles,
    all_files: Vec<DirectFiles>,
    /// `files` as a trait object.
    shared_files: Files,
    net: Rc<NetShard>,
    metrics: Arc<RuntimeMetrics>,
    /// The TLS configuration for connections to other nodes.
    peer_tls: Option<Arc<ArcSwap<TlsClientConfig>>>,
    /// Wakes this shard.
    waker: Arc<ThreadWaker>,
    on_tick: RefCell<Option<Box<dyn Fn()>>>,
    /// When the last message, completion or connection arrived.
    last_io: Cell<Duration>,
    /// See `take_rest`.
    rest: Cell<Duration>,
    stop: Stop,
    stopping: Latch,
    closed: Latch,
    is_finished: Cell<bool>,
    /// Number of tasks that haven't ended.
    tasks: Cell<usize>,
    /// The number of task polls since the last `take_polls`.
    polls: Cell<u64>,
    /// Processor time that the shard has used for spinning.
    spin_cpu: Cell<Duration>,
    /// Exchanges messages with other shards; true if any were received.
    exchange: Box<dyn Fn() -> bool>,
}

impl RtWorld {
    /// Creates the world of one shard, on that shard's thread.
    pub(super) fn new(
        shard: ShardId,
        conf: &PreparedConf,
        waker: Arc<ThreadWaker>,
        exchange: Box<dyn Fn() -> bool>,
    ) -> Result<Self, StartError> {
        let ring = if conf.uses_uring {
            Ring::on_uring(conf.large_rings, Arc::clone(&waker))
        } else {
            Ring::on_epoll(Arc::clone(&waker))
        };
        let ring = ring.map_err(StartError::Ring)?;

        let resolver = BlockingThread::new("names", Arc::clone(&waker));
        let computing = BlockingThread::with_low_priority("computing", Arc::clone(&waker));
        let metrics = Arc::clone(&conf.metrics.of(usize::from(shard.0)).runtime);
        let timers = SleepTimers::new(conf.clock);
        let net = NetShard::new(conf, Rc::clone(&ring), Rc::clone(&timers), Arc::clone(&metrics));
        let arena = match conf.kept_regions.clone() {
            None => Arena::new(conf.file_memory_bytes),
            Some((kept, owners)) => Arena::with_prefault(conf.file_memory_bytes, kept, owners),
        };
        conf.arena_map.register(shard, arena.range(), Arc::clone(arena.splice_marks()));
        let all_files = DirectFiles::for_each_dir(&conf.dirs, &ring, &arena, &waker);
        let files = all_files[0].clone();
        conf.stop.add_shard(&waker.tick_trigger());
        Ok(RtWorld {
            inner: Rc::new(Inner {
                shard,
                clock: conf.clock,
                run_queue: RunQueueClock::open(),
                phase: Duration::from_micros(random_seed() % 1_000_000),
                random: RefCell::new(Random::new(random_seed())),
                ring,
                timers,
                resolver,
                names: super::net::KnownNames::default(),
                computing,
                short_jobs: BlockingThread::new("short-jobs", Arc::clone(&waker)),
                waiting_jobs: BlockingThread::new("waiting-jobs", Arc::clone(&waker)),
                long_jobs: BlockingThread::with_low_priority("long-jobs", Arc::clone(&waker)),
                trimmer: conf.trimmer.clone(),
                shared_files: Rc::new(files.clone()),
                files,
                all_files,
                net: Rc::new(net),
                metrics,
                peer_tls: conf.peer_tls.clone(),
                waker,
                on_tick: RefCell::default(),
                last_io: Cell::new(conf.clock.mono()),
                rest: Cell::default(),
                stop: conf.stop.clone(),
                stopping: Latch::default(),
                closed: Latch::default(),
                is_finished: Cell::new(false),
                tasks: Cell::new(0),
                polls: Cell::new(0),
                spin_cpu: Cell::default(),
                exchange,
            }),
        })
    }

    /// This runtime as a trait object.
    #[must_use]
    pub fn shared(&self) -> World {
        Rc::new(self.clone())
    }

    /// Runs a task on this shard until it ends. If the task panics, the process ends.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.inner.shard
    }

    /// The files of a directory. Index 0 is `RtConf::data_dir`, and `RtConf::more_dirs` follow.
    #[must_use]
    pub fn files_in(&self, dir: usize) -> Files {
        Rc::new(self.inner.all_files[dir].clone())
    }

    /// Gives `start` a function that any thread may call, and waits for the function's argument. The wakers of a shard's
    /// tasks must not be used on other threads.
    pub async fn wait_for_answer<R: Send + 'static>(
        &self,
        start: impl FnOnce(Box<dyn FnOnce(R) + Send>),
    ) -> R {
        self.inner.computing.wait_for_answer(start).await
    }

    /// Completes when the process has been asked to stop (SIGTERM, SIGINT, SIGHUP or `Stop::request`).
    pub fn stopping(&self) -> impl Future<Output = ()> + 'static {
        let inner = Rc::clone(&self.inner);
        async move { inner.stopping.wait().await }
    }

    /// Number of stop requests so far. The first request asks for a graceful stop, a second for a fast stop.
    #[must_use]
    pub fn stop_requests(&self) -> u32 {
        self.inner.stop.requests()
    }

    /// Calls `work` at every tick from now on, and drops it when the shard ends. Ticks are 5 ms apart on a busy shard,
    /// 100 ms on an idle one, and a second on one that rests. Other threads can leave work for the shard in this way.
    pub fn on_tick(&self, work: impl Fn() + 'static) {
        let earlier = self.inner.on_tick.replace(Some(Box::new(work)));
        assert!(earlier.is_none(), "a shard has one function for its ticks");
    }

    #[must_use]
    pub fn tick_trigger(&self) -> TickTrigger {
        self.inner.waker.tick_trigger()
    }

    /// By how much the shard has postponed its ticks since the last call, because they had nothing to do.
    #[must_use]
    pub fn take_rest(&self) -> Duration {
        self.inner.rest.take()
    }

    pub(super) fn add_rest(&self, time: Duration) {
        self.inner.rest.update(|rest| rest + time);
    }

    /// Whether a tick would have nothing to do: no connection can time out, no memory can come back, and nothing has
    /// arrived from `since` on.
    pub(super) fn may_rest(&self, since: Duration) -> bool {
        let Inner { net, files, last_io, .. } = &*self.inner;
        let held_bytes = || net.receive_bytes() + net.peer_receive_bytes() + files.loans().lent_bytes();
        last_io.get() < since && net.open_connections() == 0 && held_bytes() == 0
    }

    /// The current counters and gauges of the shard's runtime.
    #[must_use]
    pub fn stats(&self) -> RuntimeSnapshot {
        self.update_gauges();
        self.inner.metrics.snapshot()
    }

    pub(super) fn update_gauges(&self) {
        let (metrics, net, files) = (&self.inner.metrics, &self.inner.net, &self.inner.files);
        metrics.connections_open.set(net.open_connections());
        metrics.receive_bytes.set(net.receive_bytes());
        metrics.peer_receive_bytes.set(net.peer_receive_bytes());
        metrics.unsent_bytes.set(net.unsent_bytes());
        metrics.lent_bytes.set(files.loans().lent_bytes());
        metrics.file_memory_bytes.set(files.memory_used_bytes());
        metrics.renewed_bytes_total.add(files.take_replaced_bytes());
    }

    /// The wall-clock time at which `mono` was zero, in nanoseconds since 1970-01-01 UTC, the same on all shards.
    /// Adding `mono` gives a time that other processes understand and that doesn't jump within this one.
    #[must_use]
    pub fn start_epoch_ns(&self) -> u64 {
        self.inner.clock.start_epoch_ns()
    }

    /// CPU time used by this shard's thread.
    #[must_use]
    pub fn cpu(&self) -> Duration {
        thread_cpu_time()
    }

    /// CPU time that this shard's thread has used for work, as opposed to spinning.
    #[must_use]
    pub fn busy_cpu(&self) -> Duration {
        thread_cpu_time().saturating_sub(self.inner.spin_cpu.get())
    }

    pub(super) fn set_spin_cpu(&self, cpu: Duration) {
        self.inner.spin_cpu.set(cpu);
    }

    pub(super) fn net(&self) -> &Rc<NetShard> {
        &self.inner.net
    }

    pub(super) fn names(&self) -> &super::net::KnownNames {
        &self.inner.names
    }

    /// The helper thread that starts one thread for each DNS lookup.
    pub(super) fn resolver(&self) -> &BlockingThread {
        &self.inner.resolver
    }

    /// The current configuration for calls to other nodes with TLS, if this node has one.
    pub(super) fn peer_tls(&self) -> Option<Arc<TlsClientConfig>> {
        self.inner.peer_tls.as_ref().map(|config| config.load_full())
    }

    pub(super) fn ring(&self) -> &Ring {
        &self.inner.ring
    }

    pub(super) fn waker(&self) -> &Arc<ThreadWaker> {
        &self.inner.waker
    }

    pub(super) fn metrics(&self) -> &RuntimeMetrics {
        &self.inner.metrics
    }

    /// Completes when the shard's main task has ended.
    pub(super) async fn wait_closed(&self) {
        self.inner.closed.wait().await;
    }

    /// Ends the driver, and with it the shard's executor.
    pub(super) fn finish(&self) {
        self.inner.is_finished.set(true);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.inner.is_finished.get()
    }

    /// Polls of tasks since the last call.
    pub(super) fn take_polls(&self) -> u64 {
        self.inner.polls.take()
    }

    /// When the next timer is due.
    pub(super) fn next_timer(&self) -> Option<Duration> {
        self.inner.timers.next_due()
    }

    /// Sends the queued messages to other shards, then processes incoming messages, completions, due timers, finished
    /// blocking calls and new connections; true if there were any.
    pub(super) fn process_events(&self, now: Duration) -> bool {
        let inner = &self.inner;
        let messages = (inner.exchange)();
        let completions = inner.ring.reap() > 0;
        let timers = inner.timers.wake_due(now) > 0;
        let helpers =
            [&inner.resolver, &inner.computing, &inner.short_jobs, &inner.waiting_jobs, &inner.long_jobs];
        let helpers = inner.all_files.iter().map(DirectFiles::blocking).chain(helpers);
        let calls = helpers.filter(|thread| thread.deliver_results()).count() > 0;
        let connections = inner.net.accept_queues().receive();
        let handshakes = inner.net.call_handshakes();
        if messages || completions || connections {
            inner.last_io.set(now);
        }
        messages || completions || timers || calls || connections || handshakes
    }

    pub(super) fn tick(&self, now: Duration, elapsed: Duration) {
        // A requested tick may wake tasks, and the driver must not sleep before they have run.
        self.inner.polls.update(|polls| polls + u64::from(self.inner.waker.begin_tick()));
        self.inner.files.loans().reclaim();
        self.inner.files.return_reserve(now);
        self.inner.net.tick(now, elapsed);
        if let Some(trim) = self.inner.trimmer.as_ref().and_then(|trimmer| trimmer.due_trim()) {
            self.inner.short_jobs.queue(Box::new(trim));
        }
        self.inner.on_tick.borrow().iter().for_each(|work| work());
        if !self.inner.stopping.is_set() && self.inner.stop.requests() > 0 {
            self.inner.stopping.set();
        }
    }

    /// Ends what the main task left behind: listeners, connections, and calls on the blocking thread. Tasks get about
    /// 100 ms to end; the rest are dropped with the shard.
    pub(super) async fn close(&self) {
        self.inner.closed.set();
        self.inner.on_tick.take();
        self.inner.net.shutdown_all();
        for _ in 0..50 {
            if self.inner.tasks.get() == 0 {
                break;
            }
            self.inner.timers.sleep(Duration::from_millis(2)).await;
        }
        // A blocking thread works in order: when this call returns, all earlier ones have finished.
        let finished = async {
            for files in &self.inner.all_files {
                files.blocking().run(|| ()).await;
            }
        };
        if self.inner.all_files.len() == 1 {
            finished.await;
        } else {
            futures_lite::future::or(finished, self.inner.timers.sleep(HUNG_DISK_PATIENCE)).await;
        }
    }

    /// Wraps a future so that its polls are counted. The driver uses the count to detect that the shard is idle.
    pub(super) async fn count_polls<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        std::future::poll_fn(|context| {
            self.inner.polls.set(self.inner.polls.get() + 1);
            future.as_mut().poll(context)
        })
        .await
    }
}

/// Counts a task as alive until dropped.
struct TaskGuard(Rc<Inner>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.tasks.set(self.0.tasks.get() - 1);
    }
}

#[ringlog_io::async_trait(?Send)]
impl Runtime for RtWorld {
    fn mono(&self) -> Duration {
        self.inner.clock.mono()
    }

    fn turn_start(&self) -> Duration {
        self.inner.net.turn_start()
    }

    fn processor_wait(&self) -> Duration {
        self.inner.run_queue.wait().unwrap_or_default()
    }

    fn cpu_time(&self) -> Duration {
        self.busy_cpu()
    }

    fn wall_ms(&self) -> i64 {
        ProcessClock::wall_ms()
    }

    fn random(&self) -> u64 {
        self.inner.random.borrow_mut().next_u64()
    }

    fn secret(&self) -> [u8; 32] {
        random_secret()
    }

    async fn compute_boxed(
        &self,
        work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    ) -> Box<dyn Any + Send> {
        self.inner.computing.run(work).await
    }

    async fn run_round(&self, mut job: RunningJob) -> RunningJob {
        let thread = match job.lane() {
            Some(JobLane::Long) => &self.inner.long_jobs,
            Some(JobLane::Waiting) => &self.inner.waiting_jobs,
            Some(JobLane::Short) | None => &self.inner.short_jobs,
        };
        let clock = self.inner.clock;
        let round = move || {
            job.run_round(&clock.cpu_stopwatch());
            job
        };
        thread.run(round).await
    }

    fn files(&self) -> &Files {
        &self.inner.shared_files
    }

    async fn connect(
        &self,
        address: &str,
        encryption: Encryption,
        timeout: Duration,
    ) -> Result<Box<dyn Stream>, NetError> {
        Ok(Box::new(self.connect_to_node(address, encryption, timeout).await?))
    }

    fn client_tls(&self, tls: &ringlog_base::ClientTls) -> Result<CheckedTls, String> {
        Ok(Rc::new(TlsClientConfig::from_pem(tls)?))
    }

    async fn connect_to_broker(
        &self,
        address: &str,
        tls: Option<&CheckedTls>,
        timeout: Duration,
    ) -> Result<Box<dyn Stream>, NetError> {
        let tls = tls.map(|it| it.downcast_ref().expect("the configuration is a TlsClientConfig"));
        Ok(Box::new(self.connect_as_client(address, tls, timeout).await?))
    }

    fn spawn_boxed(&self, mut task: Task) {
        self.inner.tasks.set(self.inner.tasks.get() + 1);
        let guard = TaskGuard(Rc::clone(&self.inner));
        let world = self.clone();
        // A new task counts as work: the driver must not sleep before its first poll.
        self.inner.polls.set(self.inner.polls.get() + 1);
        spawn(std::future::poll_fn(move |context| {
            let _ends_with_the_task = &guard;
            world.inner.polls.set(world.inner.polls.get() + 1);
            task.as_mut().poll(context)
        }));
    }

    fn sleep(&self, duration: Duration) -> Task {
        Box::pin(self.inner.timers.sleep(duration))
    }

    fn rest_of_period(&self, period: Duration) -> Duration {
        ringlog_io::rest_of_period(self.mono() + self.inner.phase, period)
    }

    fn yield_now(&self) -> Task {
        Box::pin(yield_now())
    }

    fn disconnect_slow_clients_sooner(&self) {
        self.inner.net.begin_memory_shortage(self.mono());
    }
}

/// Queues a task on this shard. glommio's `spawn_local` would run it at once, while its caller may have something
/// borrowed.
pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(task));
}

/// glommio's task code is large, and would otherwise be compiled once for each type of future.
fn spawn_boxed(task: BoxedTask) {
    let Err(task) = executor::try_spawn(task) else { return };
    let queued = glommio::spawn_local_into(task, TaskQueueHandle::default());
    queued.expect("the default queue lives as long as its executor").detach();
}

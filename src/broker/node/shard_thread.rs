//! What each shard's thread does, from creating its shard to the last flush.

use super::activity::Recorder;
use super::sockets::limits_task;
use crate::answers::answer;
use crate::banner::Banner;
use crate::certificates::CertificateEnds;
use crate::dir_watch::DirWatch;
use crate::handle::Handle;
use crate::initial::{self, Opening};
use crate::log_dirs::remove_clean_markers;
use crate::watch::{ProcessFacts, Watch};
use crate::{LogForShard, RecentLog, new_users, starts};
use futures_lite::future::or;
use ringlog_api::{NodeInfo, advertised_endpoints};
use ringlog_base::memory::Pools;
use ringlog_base::{BrokerEpoch, ShardId};

use ringlog_conf::BrokerConf;
use ringlog_io::Runtime as _;
use ringlog_metrics::Registry;
use ringlog_metrics::dirs::LogDirs;
use ringlog_metrics::history::Event;
use ringlog_objects::StoreClient;
use ringlog_peer::query::Query;
use ringlog_rt::{
    ConnectionLimiter, Listeners, RtMesh, RtWorld, ServiceManager, SocketStream, Stop, print_line,
    spawn_helper,
};
use ringlog_security::peers::PeerSecrets;
use ringlog_shard::{
    DirSetup, PayloadChecker, Shard, ShardMessage, ShardSetup, SharedDisk, StartWatch, TokenVerifiers,
};
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};

/// What each shard's thread needs to create its shard.
pub(crate) struct ShardContext {
    pub(crate) conf: BrokerConf,
    pub(crate) log: LogForShard,
    pub(crate) recent_log: RecentLog,
    pub(crate) dir_watch: DirWatch,
    /// The data directory didn't exist before this start.
    pub(crate) is_new: bool,
    pub(crate) log_dirs: Arc<LogDirs>,
    /// For each usable directory, its use by all shards, and whether it is new.
    pub(crate) disks: Vec<(SharedDisk, bool)>,
    pub(crate) cluster_id: String,
    /// The secrets by which the nodes of the cluster recognise each other, if they have any.
    pub(crate) peer_secrets: Option<Arc<PeerSecrets>>,
    /// The verifiers of clients' bearer tokens, by listener name.
    pub(crate) token_verifiers: TokenVerifiers,
    pub(crate) checker: Arc<dyn PayloadChecker>,
    /// The broker epoch of the last shutdown, if that was clean.
    pub(crate) clean_epoch: Option<BrokerEpoch>,
    /// The listeners for clients, in the order of `conf.net.listeners`. Empty if this process isn't a broker.
    pub(crate) clients: Vec<Listeners>,
    pub(crate) limiter: ConnectionLimiter,
    /// Accepts the other nodes of the cluster, if there are any.
    pub(crate) peers: Option<Listeners>,
    /// The number of shards. It is counted before the shards are pinned, because a pinned thread sees only one
    /// processor.
    pub(crate) shards: u16,
    pub(crate) owners: u16,
    pub(crate) metrics: Registry,
    pub(crate) pools: Pools,
    pub(crate) time: ringlog_shard::SharedTime,
    pub(crate) audit: Option<Arc<crate::audit::Audit>>,
    pub(crate) certificates: CertificateEnds,
    pub(crate) objects: Option<StoreClient>,
    /// Passes operators' queries to the shards.
    pub(crate) handle: Arc<Handle>,
    /// The port of the schema registry's listener, if there is one.
    pub(crate) registry_port: OnceLock<u16>,
    pub(crate) was_clean: bool,
    pub(crate) has_crashed: bool,
    /// Stops all shards.
    pub(crate) stop: Stop,
    /// Why the process gave up joining the cluster, if it did.
    pub(crate) rejection: OnceLock<String>,
    pub(crate) service_manager: ServiceManager,
    pub(crate) start_barrier: StartBarrier,
    pub(crate) opening: Opening,
}

/// All shards pass this barrier before any of them writes. If startup fails earlier, for lack of memory or file
/// descriptors, the data directory is unchanged and keeps its clean-shutdown marker.
pub(crate) struct StartBarrier {
    dirs: Vec<PathBuf>,
    arrived: AtomicU16,
    open: AtomicBool,
    /// Shard 0 has read the metadata. From now on partitions may be written to.
    started: AtomicBool,
}

/// Interval at which a waiting shard polls the barrier.
const BARRIER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(1);

impl StartBarrier {
    pub(crate) fn new(dirs: Vec<PathBuf>) -> Self {
        let (arrived, open, started) = Default::default();
        StartBarrier { dirs, arrived, open, started }
    }

    pub(crate) fn dirs(&self) -> &[PathBuf] {
        &self.dirs
    }

    pub(crate) fn has_started(&self) -> bool {
        self.started.load(Ordering::Acquire)
    }

    /// Waits for the other shards. Returns false if the process has to stop instead.
    async fn wait(&self, ctx: &ShardContext, id: ShardId, world: &RtWorld) -> Result<bool, String> {
        self.arrived.fetch_add(1, Ordering::AcqRel);
        let open = async {
            while !self.open.load(Ordering::Acquire) {
                if id == ShardId(0) && self.arrived.load(Ordering::Acquire) == ctx.shards {
                    let (dirs, state) = (self.dirs.clone(), ctx.log_dirs.clone());
                    off_shard(world, move || remove_clean_markers(&dirs, &state)).await??;
                    self.open.store(true, Ordering::Release);
                }
                world.sleep(BARRIER_POLL_INTERVAL).await;
            }
            Ok(true)
        };
        let stopped = async {
            world.stopping().await;
            Ok(false)
        };
        or(open, stopped).await
    }
}

/// Runs work that waits for disks on a thread of its own.
async fn off_shard<T: Send + 'static>(
    world: &RtWorld,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, answers) = channel::<Box<dyn FnOnce(T) + Send>>();
    let run = move || answers.recv().into_iter().zip([work()]).for_each(|(answer, result)| answer(result));
    spawn_helper("disk-work", run).map_err(|error| format!("no thread can be started: {error}"))?;
    Ok(world.wait_for_answer(|answer| _ = sender.send(answer)).await)
}

/// How a shard ended.
pub(crate) enum ShardEnd {
    /// All data was flushed. Contains the epoch under which the broker was registered.
    Clean(Option<BrokerEpoch>),
    /// Some data wasn't flushed, so the next start has to scan the logs.
    Unclean,
    /// The process was asked to stop before the shard had written anything.
    Early,
}

/// Runs a shard to its end. If it fails, the other shards are stopped too, because they would wait for it.
pub(crate) async fn run_shard(
    ctx: Arc<ShardContext>,
    id: ShardId,
    world: RtWorld,
    mesh: RtMesh<ShardMessage>,
) -> Result<ShardEnd, String> {
    let shard = make_shard(&ctx, id, &world, mesh);
    let end = serve(&ctx, id, &world, shard).await;
    if end.is_err() {
        ctx.stop.request();
    }
    end
}

fn make_shard(ctx: &ShardContext, id: ShardId, world: &RtWorld, mesh: RtMesh<ShardMessage>) -> Shard {
    let conf = &ctx.conf;
    let node = NodeInfo {
        id: conf.node_id,
        endpoints: advertised_endpoints(&conf.net.listeners),
        peer: peer_address(ctx).into(),
        rack: conf.rack.as_deref().map(Into::into),
        log_dirs: ctx.log_dirs.clone(),
        log: (ctx.log)(),
    };
    Shard::new(ShardSetup {
        world: world.shared(),
        mesh: Rc::new(mesh),
        conf: Rc::new(conf.clone()),
        node,
        dirs: (0..)
            .zip(ctx.disks.iter().cloned())
            .map(|(index, (disk, is_new))| {
                let path = std::path::absolute(&ctx.start_barrier.dirs[index]).unwrap_or_else(|_| ".".into());
                DirSetup { files: world.files_in(index), path, disk, is_new }
            })
            .collect(),
        owners: ctx.owners,
        cluster_id: ctx.cluster_id.clone(),
        peer_secrets: ctx.peer_secrets.clone(),
        token_verifiers: ctx.token_verifiers.clone(),
        checker: ctx.checker.clone(),
        clean_epoch: ctx.clean_epoch,
        pools: ctx.pools.clone(),
        time: ctx.time.clone(),
        audit: ctx.audit.as_ref().map(|it| it.for_shard(world)),
        objects: ctx.objects.as_ref().map(|client| Box::new(client.store(Some(world.clone()))) as _),
        tables: ctx.metrics.of(usize::from(id.0)).clone(),
    })
}

/// The HOST:PORT that other nodes are to use; empty if there are no other nodes.
fn peer_address(ctx: &ShardContext) -> String {
    let told = &ctx.conf.cluster.peer_advertised;
    match told.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        Some((host, port)) => format!("{host}:{}", port_of(port, ctx.peers.as_ref())),
        None => String::new(),
    }
}

/// The configured port, or the port that the system has chosen.
fn port_of(configured: u16, listeners: Option<&Listeners>) -> u16 {
    let bound = listeners.filter(|_| configured == 0).map(|listeners| listeners.local_addr().port());
    bound.unwrap_or(configured)
}

/// Carries out what `ringlog restore` and `ringlog user` have left in a directory. Its disk may have another mount point by now.
async fn take_over_files(ctx: &ShardContext, world: &RtWorld, shard: &Shard) -> Result<(), String> {
    let watch = |index| StartWatch::begin(&world.shared(), &ctx.log_dirs, index, world.files_in(index));
    let (watches, dirs): (Vec<_>, Vec<_>) = (0..ctx.disks.len()).map(watch).unzip();
    for (files, state) in dirs.iter().zip(ctx.log_dirs.all()) {
        let outcome = crate::restore::begin(shard, world, files).await;
        // A restore is prepared only in a directory that no broker has used.
        if outcome.is_err() && (ctx.is_new || state.failure().is_none()) {
            return outcome;
        }
    }
    for files in dirs {
        // User changes that a shutdown interrupts here are applied at the next start.
        or(new_users::begin(shard, world, files), world.stopping()).await;
    }
    watches.iter().flatten().for_each(|watch| watch.end());
    Ok(())
}

async fn serve(
    ctx: &Arc<ShardContext>,
    id: ShardId,
    world: &RtWorld,
    shard: Shard,
) -> Result<ShardEnd, String> {
    let failure = ShardFailure::default();
    if !ctx.start_barrier.wait(ctx, id, world).await? {
        return Ok(ShardEnd::Early);
    }
    let starts = if shard.is_first() && !ctx.is_new { record_start(ctx, world).await? } else { Vec::new() };
    // Other nodes come for partitions or for the first shard.
    if let Some(peers) = ctx.peers.as_ref().filter(|_| id.0 < ctx.owners) {
        // Accept peers right away, because the shard needs other nodes to become ready.
        let (shard, spawning) = (shard.clone(), world.clone());
        let on_stream = move |stream| spawning.spawn_boxed(shard.clone().serve_peer(Box::new(stream)));
        world.spawn(accept(ctx.clone(), peers.clone(), world.clone(), (|| (), on_stream), failure.clone()));
    }
    // Startup may wait for disk space, and must still stop on a signal. The next start repeats the unfinished work.
    let interrupted = async {
        world.stopping().await;
        Ok(false)
    };
    let has_started = or(async { shard.start().await.map(|()| true) }, interrupted).await?;
    if has_started && id == ShardId(0) {
        ctx.start_barrier.started.store(true, Ordering::Release);
        if ctx.peers.is_some() {
            ctx.service_manager.status("waiting for the other nodes of the cluster");
        }
    }
    answer_operators(ctx, world, &shard, starts);
    let ready = async {
        // A process that isn't a broker has nothing to prepare.
        if !ctx.clients.is_empty() {
            shard.ready().await;
        }
        true
    };
    let stopped = async {
        or(stop_if_rejected(ctx, &shard), world.stopping()).await;
        false
    };
    if !has_started || !or(ready, stopped).await {
        // The shard was stopped before it became ready, perhaps while it waited for other nodes. A directory that was
        // clean is still clean.
        let clean = shard.close(ctx.conf.drain_timeout).await && ctx.was_clean;
        let epoch = shard.broker_epoch().or(ctx.clean_epoch);
        return failure
            .take()
            .map_or(Ok(if clean { ShardEnd::Clean(epoch) } else { ShardEnd::Unclean }), Err);
    }
    if shard.is_first() {
        take_over_files(ctx, world, &shard).await?;
    }
    or(prepare_and_serve(ctx, id, world, &shard, &failure), world.stopping()).await;
    let lost = async {
        shard.log_dir_lost().await;
        true
    };
    let stopped = async {
        or(stop_if_rejected(ctx, &shard), world.stopping()).await;
        false
    };
    if or(stopped, lost).await {
        exit_without_log_dir(ctx, world, &shard).await;
    }
    if shard.is_first() {
        ctx.service_manager.stopping("handing over to other nodes and writing everything");
    }
    shard.hand_over(ctx.conf.drain_timeout).await;
    let clean = shard.close(ctx.conf.drain_timeout).await;
    match failure.take() {
        Some(failure) => Err(failure),
        None if clean => Ok(ShardEnd::Clean(shard.broker_epoch())),
        None => Ok(ShardEnd::Unclean),
    }
}

async fn record_start(ctx: &ShardContext, world: &RtWorld) -> Result<Vec<Event>, String> {
    let (dir, node, wall_ms) = (ctx.start_barrier.dirs[0].clone(), ctx.conf.node_id, world.wall_ms());
    let was_stopped = !ctx.has_crashed;
    off_shard(world, move || starts::record(dir, node, wall_ms, was_stopped)).await
}

/// A broker that fails waits this long to tell the others why. Its clients get new leaders only after its end.
const LAST_WORDS_TIME: std::time::Duration = std::time::Duration::from_millis(300);

/// Ends the process, because no data can be saved any more, and a broker that rejects every request helps no client. The
/// exit code informs the process's supervisor. The other brokers and the next process learn the cause for a diagnosis.
async fn exit_without_log_dir(ctx: &ShardContext, world: &RtWorld, shard: &Shard) {
    let mut errors = ctx.recent_log.lines().into_iter().filter(|line| line.is_error);
    let cause = errors.rfind(|line| line.module.starts_with("ringlog_storage"));
    let why = cause.map_or_else(|| "the log directory failed".to_owned(), |line| line.text);
    eprintln!("ringlog: the log directory failed, so this broker can't continue; its log has the cause");
    let last_words = Query::LastWords { node: ctx.conf.node_id, why: why.clone() };
    or(async { drop(shard.ask_other_brokers(&last_words).await) }, world.sleep(LAST_WORDS_TIME)).await;
    starts::record_failure(&ctx.start_barrier.dirs[0], &why);
    std::process::exit(1);
}

/// Lets the shard answer the queries of operators' pages, from this broker and from other brokers.
fn answer_operators(ctx: &ShardContext, world: &RtWorld, shard: &Shard, starts: Vec<Event>) {
    let tables = ctx.metrics.of(usize::from(world.shard().0));
    let process = shard.is_first().then(|| ProcessFacts {
        pools: ctx.pools.clone(),
        certificates: ctx.certificates.clone(),
        listeners: ctx.clients.len(),
        opening: ctx.opening.clone(),
        log: ctx.recent_log.clone(),
        dir: ctx.dir_watch.clone(),
        starts,
    });
    let (recorder, watch) = (Recorder::new(world, tables), Watch::start(world, tables, process));
    let (answering, watched, ticking) = (shard.clone(), shard.clone(), watch.clone());
    let answer = move |query: &Query| answer(&answering, &recorder, &watch, query);
    ctx.handle.register(shard.clone(), world, answer.clone(), move || ticking.tick(&watched));
    shard.set_inquiry_handler(answer);
}

/// Waits until this process gives up joining the cluster, and then stops all shards.
async fn stop_if_rejected(ctx: &ShardContext, shard: &Shard) {
    // `rejected` completes only on the first shard, and only once.
    let _ = ctx.rejection.set(shard.rejected().await);
    ctx.stop.request();
}

/// Creates the initial users and topics, starts accepting clients on all listeners, and then prints the broker's ready message.
async fn prepare_and_serve(
    ctx: &Arc<ShardContext>,
    id: ShardId,
    world: &RtWorld,
    shard: &Shard,
    failure: &ShardFailure,
) {
    if !ctx.clients.is_empty()
        && let Err(problem) = initial::prepare(&ctx.conf, shard, world).await
    {
        failure.set(Some(problem));
        return ctx.stop.request();
    }
    let announces = id == ShardId(0);
    if announces && ctx.clients.is_empty() {
        announce(ctx);
    }
    if shard.is_first() {
        world.spawn(limits_task(shard.clone(), world.clone(), ctx.limiter.clone()));
        // The initial users and the ACLs exist now, so the schema registry opens together with the listeners.
        ctx.handle.publish_metadata(shard);
        if ctx.registry_port.get().is_some() {
            world.spawn(ctx.handle.clone().serve_proposals(shard.clone(), world.clone()));
        }
    }
    let closed = Rc::new(Cell::new(ctx.clients.len()));
    for (number, clients) in ctx.clients.iter().enumerate() {
        let (announced, closed) = (ctx.clone(), closed.clone());
        let on_open = move || {
            closed.set(closed.get() - 1);
            if announces && closed.get() == 0 {
                announce(&announced);
            }
        };
        let (serving, spawning) = (shard.clone(), world.clone());
        let on_stream = move |stream| spawning.spawn_boxed(serving.clone().serve(Box::new(stream), number));
        let callbacks = (on_open, on_stream);
        world.spawn(accept(ctx.clone(), clients.clone(), world.clone(), callbacks, failure.clone()));
    }
}

/// Why the process can't continue, if it can't.
type ShardFailure = Rc<Cell<Option<String>>>;

/// Accepts connections until the shard ends. If the address can't be listened on, stops the whole process.
async fn accept(
    ctx: Arc<ShardContext>,
    listeners: Listeners,
    world: RtWorld,
    (on_open, on_stream): (impl Fn(), impl Fn(SocketStream)),
    failure: ShardFailure,
) {
    if let Err(error) = listeners.serve(&world, on_open, on_stream).await {
        failure.set(Some(error.to_string()));
        ctx.stop.request();
    }
}

fn announce(ctx: &ShardContext) {
    let peers = ctx.peers.as_ref().map(|_| peer_address(ctx));
    let banner = Banner {
        conf: &ctx.conf,
        cluster_id: &ctx.cluster_id,
        shards: ctx.shards,
        was_clean: ctx.was_clean,
        peers,
        registry_port: ctx.registry_port.get().copied(),
    };
    ctx.opening.finish();
    print_line(&banner.text());
    ctx.service_manager.ready("serving");
}

//! Runs one node, from its configuration to its last flush.

use super::activity::Recorder;
use super::sockets::{bind_clients, bind_peers, limits_task};
use super::token_keys;
use crate::answers::answer;
use crate::banner::Banner;
use crate::certificates::{self, CertificateEnds, Certificates};
use crate::dir_watch::DirWatch;
use crate::handle::Handle;
use crate::initial::{self, Opening};
use crate::log_dirs::{NodeDirs, remove_clean_markers};
use crate::watch::{ProcessFacts, Watch};
use crate::{RecentLog, new_users, starts};
use futures_lite::future::or;
use ringlog_api::{NodeInfo, advertised_endpoints};
use ringlog_base::limits::CONNECTIONS_PER_SHARD_MAX;
use ringlog_base::memory::{PoolKind, Pools};
use ringlog_base::{BrokerEpoch, ShardId};

use ringlog_conf::loggers::LogControl;
use ringlog_conf::{BrokerConf, FlushScopeChoice, Listener, connection_limits};
use ringlog_io::{FlushScope, Runtime as _};
use ringlog_metrics::Registry;
use ringlog_metrics::dirs::LogDirs;
use ringlog_metrics::history::Event;
use ringlog_objects::StoreClient;
use ringlog_peer::query::{NodeHandle, Query};
use ringlog_rt::{
    ConnectionLimiter, FILE_MEMORY_BYTES, Listeners, NOTIFY_SOCKET, RtConf, RtMesh, RtWorld, ServiceManager,
    SocketStream, Stop, TlsConfig, print_line, read_private_file, spawn_helper,
};
use ringlog_security::peers::PeerSecrets;
use ringlog_shard::{DirSetup, Shard, ShardMessage, ShardSetup, SharedDisk, StartWatch, TokenVerifiers};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};

/// The smallest receive budget of a shard. It has room for several requests with the clients' default size limit.
const RECEIVE_BYTES_MIN: usize = 4 << 20;

/// Maximum size of the file with the cluster's shared secrets. A larger file is probably the wrong file.
const PEER_SECRET_BYTES_MAX: u64 = 4096;

/// Gives a shard its own access to the log levels of the process. It is called on the shard's thread.
pub type LogForShard = Box<dyn Fn() -> Rc<dyn LogControl> + Send + Sync>;

/// A node that has its data directory and its sockets, and is ready to run.
pub struct Node {
    ctx: Arc<ShardContext>,
    rt: RtConf,
    dirs: NodeDirs,
}

/// What each shard's thread needs to create its shard.
struct ShardContext {
    conf: BrokerConf,
    log: LogForShard,
    recent_log: RecentLog,
    dir_watch: DirWatch,
    /// The data directory didn't exist before this start.
    is_new: bool,
    log_dirs: Arc<LogDirs>,
    /// For each usable directory, its use by all shards, and whether it is new.
    disks: Vec<(SharedDisk, bool)>,
    cluster_id: String,
    /// The secrets by which the nodes of the cluster recognise each other, if they have any.
    peer_secrets: Option<Arc<PeerSecrets>>,
    /// The verifiers of clients' bearer tokens, by listener name.
    token_verifiers: TokenVerifiers,
    /// The broker epoch of the last shutdown, if that was clean.
    clean_epoch: Option<BrokerEpoch>,
    /// The listeners for clients, in the order of `conf.net.listeners`. Empty if this process isn't a broker.
    clients: Vec<Listeners>,
    limiter: ConnectionLimiter,
    /// Accepts the other nodes of the cluster, if there are any.
    peers: Option<Listeners>,
    /// The number of shards. It is counted before the shards are pinned, because a pinned thread sees only one
    /// processor.
    shards: u16,
    metrics: Registry,
    pools: Pools,
    time: ringlog_shard::SharedTime,
    certificates: CertificateEnds,
    objects: Option<StoreClient>,
    /// Passes operators' queries to the shards.
    handle: Arc<Handle>,
    was_clean: bool,
    has_crashed: bool,
    /// Stops all shards.
    stop: Stop,
    /// Why the process gave up joining the cluster, if it did.
    rejection: OnceLock<String>,
    service_manager: ServiceManager,
    start_barrier: StartBarrier,
    opening: Opening,
}

/// All shards pass this barrier before any of them writes. If startup fails earlier, for lack of memory or file
/// descriptors, the data directory is unchanged and keeps its clean-shutdown marker.
struct StartBarrier {
    dirs: Vec<PathBuf>,
    arrived: AtomicU16,
    open: AtomicBool,
    /// Shard 0 has read the metadata. From now on partitions may be written to.
    started: AtomicBool,
}

/// Interval at which a waiting shard polls the barrier.
const BARRIER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(1);

impl StartBarrier {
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
enum ShardEnd {
    /// All data was flushed. Contains the epoch under which the broker was registered.
    Clean(Option<BrokerEpoch>),
    /// Some data wasn't flushed, so the next start has to scan the logs.
    Unclean,
    /// The process was asked to stop before the shard had written anything.
    Early,
}

impl Node {
    /// Locks the data directory, reads the secrets, and binds the sockets.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn open(mut conf: BrokerConf, log: LogForShard, recent_log: RecentLog) -> Result<Self, String> {
        let shards = shard_count(&conf);
        let dirs = NodeDirs::open(&conf, shards)?;
        let paths: Vec<PathBuf> = dirs.used.iter().map(|dir| dir.path.clone()).collect();
        // Commands look for the socket in the first entry of `log.dirs`, whatever disk is mounted there.
        let is_used = |path: &&String| dirs.state.find(path).is_some_and(|index| index < dirs.used.len());
        conf.data_dir = conf.log_dirs.iter().find(is_used).expect("a directory is used").clone();
        let peer_secrets = read_peer_secrets(&conf)?;
        let token_verifiers = token_keys::load(&conf.net.listeners)?;
        let limiter = ConnectionLimiter::new(connection_limits(|name| conf.layers.value(name).0));
        let certificates = CertificateEnds::default();
        let clients = bind_clients(&mut conf, shards, &limiter, &certificates)?;
        let (peers, peer_tls) = bind_peers(&conf, shards, &certificates)?.unzip();
        let pools = conf.memory.new_pools();
        let metrics = Registry::new(shards).with_pools(pools.clone()).with_dirs(dirs.state.clone());
        let mut rt = runtime_conf(&conf, shards, &paths, &metrics);
        rt.receive_memory = pools.of(PoolKind::Requests).clone();
        (rt.peer_tls, rt.dir_states) = (peer_tls.flatten(), Some(dirs.state.clone()));
        let ctx = Arc::new(ShardContext {
            log_dirs: dirs.state.clone(),
            cluster_id: dirs.used[0].identity.cluster_id.clone(),
            peer_secrets,
            token_verifiers,
            clean_epoch: dirs.clean_epoch(),
            was_clean: dirs.was_clean(),
            has_crashed: dirs.has_crashed(),
            clients,
            limiter,
            peers,
            shards,
            stop: rt.stop.clone(),
            rejection: OnceLock::new(),
            service_manager: ServiceManager::new(std::env::var_os(NOTIFY_SOCKET).as_deref()),
            start_barrier: StartBarrier {
                dirs: paths,
                arrived: AtomicU16::new(0),
                open: AtomicBool::new(false),
                started: AtomicBool::new(false),
            },
            opening: Opening::default(),
            metrics,
            pools,
            time: ringlog_shard::SharedTime::default(),
            certificates,
            disks: dirs.are_new().into_iter().map(|is_new| (SharedDisk::new(shards), is_new)).collect(),
            objects: conf
                .remote
                .url
                .as_deref()
                .filter(|_| conf.cluster.roles.broker)
                .map(StoreClient::start)
                .transpose()?,
            handle: Arc::new(Handle::new(shards)),
            conf,
            log,
            recent_log,
            dir_watch: DirWatch::default(),
            is_new: dirs.is_new(),
        });
        Ok(Node { ctx, rt, dirs })
    }

    /// The configuration, with the ports that the system has chosen.
    #[must_use]
    pub fn conf(&self) -> &BrokerConf {
        &self.ctx.conf
    }

    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.ctx.cluster_id
    }

    #[must_use]
    pub fn metrics(&self) -> &Registry {
        &self.ctx.metrics
    }

    /// Returns the handle through which other threads query the shards. Shards answer `NotYet` until they have started.
    #[must_use]
    pub fn handle(&self) -> Arc<dyn NodeHandle> {
        self.ctx.handle.clone()
    }

    /// The certificates for `admin.listen`, if operators log in with TLS. Changed certificates arrive on the channel.
    ///
    /// # Errors
    /// What is wrong with the certificates, for the operator.
    pub fn admin_tls(&self) -> Result<Option<(TlsConfig, Receiver<TlsConfig>)>, String> {
        let net = &self.ctx.conf.net;
        let Some(login) = net.admin_listen.as_ref().and(net.admin_login) else { return Ok(None) };
        let listener = Listener { name: "admin.listen".to_owned(), ..net.listeners[login.listener].clone() };
        let Some((files, tls)) = Certificates::load(&listener)? else { return Ok(None) };
        let (updates, newer) = channel();
        // The listener whose certificate this is reports the end already.
        certificates::watch(vec![(files, updates)], CertificateEnds::default())?;
        Ok(Some((tls, newer)))
    }

    /// Runs the shards until the process is asked to stop.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn run(self) -> Result<(), String> {
        let ctx = self.ctx.clone();
        starts::record_panics(&ctx.start_barrier.dirs[0]);
        ctx.dir_watch.start(&ctx.start_barrier.dirs)?;
        let shard_main = move |shard, world, mesh| run_shard(ctx.clone(), shard, world, mesh);
        let ends = ringlog_rt::run(&self.rt, shard_main).map_err(|error| error.to_string())?;
        end(&self.ctx, &self.dirs, ends)
    }
}

/// Writes the clean-shutdown marker if all shards have stopped cleanly.
fn end(ctx: &ShardContext, dirs: &NodeDirs, ends: Vec<Result<ShardEnd, String>>) -> Result<(), String> {
    let ends = match ends.into_iter().collect::<Result<Vec<ShardEnd>, String>>() {
        Ok(ends) => ends,
        Err(error) => {
            if ctx.was_clean && !ctx.start_barrier.started.load(Ordering::Acquire) {
                // Nothing was written, so a clean directory is still clean. If the marker can't be written, the first
                // error matters more.
                let _ = dirs.mark_clean(ctx.clean_epoch);
            }
            return Err(error);
        }
    };
    if ends.iter().all(|end| matches!(end, ShardEnd::Clean(_))) {
        let epoch = ends.iter().find_map(|end| if let ShardEnd::Clean(epoch) = end { *epoch } else { None });
        match dirs.mark_clean(epoch) {
            Ok(()) if dirs.state.is_any_offline() => {
                print_line("stopped; everything is written, except to the offline log directories")
            }
            Ok(()) => print_line("stopped; everything is written"),
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                print_line("stopped on a full disk; the next start scans the logs");
            }
            Err(error) => return Err(format!("the clean-shutdown marker can't be written: {error}")),
        }
    } else if ends.iter().any(|end| matches!(end, ShardEnd::Early)) {
        print_line("stopped before it had started");
    } else {
        print_line("stopped; the next start scans the logs");
    }
    ctx.rejection.get().cloned().map_or(Ok(()), Err)
}

fn runtime_conf(conf: &BrokerConf, shards: u16, dirs: &[PathBuf], metrics: &Registry) -> RtConf {
    let mut rt = RtConf::new(shards, &dirs[0]);
    rt.more_dirs = dirs[1..].to_vec();
    (rt.backend, rt.logs_fallback) = (Some(conf.io_backend), true);
    rt.spin = conf.spin;
    rt.metrics = Some(metrics.clone());
    let memory = conf.memory.append_bytes + conf.memory.tail_cache_bytes;
    rt.file_memory_bytes = memory / usize::from(shards) + FILE_MEMORY_BYTES;
    // `FILE_MEMORY_BYTES` is a reserve and isn't prefaulted, or the resident memory would grow with the number of
    // shards.
    rt.prefault_bytes_max = (memory / usize::from(shards)).max(1);
    rt.resident_bytes_max = Some(conf.memory.total_bytes);
    rt.send_bytes_max = conf.memory.response_bytes / usize::from(shards);
    rt.unreserved_bytes_max = (conf.memory.request_bytes / usize::from(shards)).max(RECEIVE_BYTES_MIN);
    rt.connections_max = (conf.memory.connections_max / usize::from(shards)).min(CONNECTIONS_PER_SHARD_MAX);
    rt.signals = true;
    rt.flush_scope = match conf.flush_scope {
        FlushScopeChoice::Auto => None,
        FlushScopeChoice::Device => Some(FlushScope::Device),
        FlushScopeChoice::File => Some(FlushScope::File),
    };
    rt
}

/// The number of shards that a node with this configuration has on this machine.
#[must_use]
pub fn shard_count(conf: &BrokerConf) -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    match conf.shards {
        0 => u16::try_from(cores).unwrap_or(u16::MAX).min(ringlog_base::limits::SHARDS_MAX),
        shards => shards,
    }
}

fn read_peer_secrets(conf: &BrokerConf) -> Result<Option<Arc<PeerSecrets>>, String> {
    if conf.cluster.accepts_strangers() {
        tracing::warn!(
            "every program that can reach peer.listen can act as a node: set peer.secret.file, and leave \
             peer.secret.required at true"
        );
    }
    let Some(path) = &conf.cluster.peer_secret_file else { return Ok(None) };
    let failed = |why: &str| format!("peer.secret.file = {path}: {why}");
    let bytes = read_private_file(Path::new(path), PEER_SECRET_BYTES_MAX);
    let bytes = bytes.map_err(|why| format!("peer.secret.file = {why}"))?;
    let text = String::from_utf8(bytes).map_err(|_| failed("it isn't text"))?;
    PeerSecrets::parse(&text).map(|secrets| Some(Arc::new(secrets))).map_err(|why| failed(&why))
}

/// Runs a shard to its end. If it fails, the other shards are stopped too, because they would wait for it.
async fn run_shard(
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
        cluster_id: ctx.cluster_id.clone(),
        peer_secrets: ctx.peer_secrets.clone(),
        token_verifiers: ctx.token_verifiers.clone(),
        clean_epoch: ctx.clean_epoch,
        pools: ctx.pools.clone(),
        time: ctx.time.clone(),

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
    if let Some(peers) = &ctx.peers {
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
    };
    ctx.opening.finish();
    print_line(&banner.text());
    ctx.service_manager.ready("serving");
}

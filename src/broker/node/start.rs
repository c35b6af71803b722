//! Opens a node from its configuration, runs its shards, and marks a clean shutdown.

use super::sockets::{bind_clients, bind_peers};
use super::token_keys;
use crate::audit::Audit;
use crate::certificates::{self, CertificateEnds, Certificates};
use crate::dir_watch::DirWatch;
use crate::handle::Handle;
use crate::initial::Opening;
use crate::log_dirs::NodeDirs;
use crate::shard_thread::{ShardContext, ShardEnd, StartBarrier, run_shard};
use crate::{RecentLog, starts};
use crate::{owner_count, shard_count};
use ringlog_base::limits::CONNECTIONS_PER_SHARD_MAX;
use ringlog_base::memory::PoolKind;

use ringlog_conf::loggers::LogControl;
use ringlog_conf::{BrokerConf, FlushScopeChoice, HttpListener, Listener, connection_limits};
use ringlog_io::FlushScope;
use ringlog_metrics::Registry;
use ringlog_objects::StoreClient;
use ringlog_peer::query::RegistryHandle;
use ringlog_rt::{
    ConnectionLimiter, NOTIFY_SOCKET, RtConf, ServiceManager, TlsConfig, print_line, read_private_file,
};
use ringlog_security::peers::PeerSecrets;
use ringlog_shard::{PayloadChecker, SharedDisk};
use std::path::{Path, PathBuf};
use std::rc::Rc;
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

impl Node {
    /// Locks the data directory, reads the secrets, and binds the sockets.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn open(
        mut conf: BrokerConf,
        log: LogForShard,
        recent_log: RecentLog,
        checker: Arc<dyn PayloadChecker>,
    ) -> Result<Self, String> {
        let (shards, owners) = (shard_count(&conf), owner_count(&conf));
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
        let (peers, peer_tls) = bind_peers(&conf, owners, &certificates)?.unzip();
        let pools = conf.memory.new_pools();
        let metrics = Registry::new(shards).with_pools(pools.clone()).with_dirs(dirs.state.clone());
        let mut rt = runtime_conf(&conf, (shards, owners), &paths, &metrics);
        rt.receive_memory = pools.of(PoolKind::Requests).clone();
        (rt.peer_tls, rt.dir_states) = (peer_tls.flatten(), Some(dirs.state.clone()));
        let audit = Audit::start(conf.node_id, &paths, conf.audit_bytes)?;
        let ctx = Arc::new(ShardContext {
            log_dirs: dirs.state.clone(),
            cluster_id: dirs.used[0].identity.cluster_id.clone(),
            peer_secrets,
            token_verifiers,
            checker,
            clean_epoch: dirs.clean_epoch(),
            was_clean: dirs.was_clean(),
            has_crashed: dirs.has_crashed(),
            clients,
            limiter,
            peers,
            shards,
            owners,
            stop: rt.stop.clone(),
            rejection: OnceLock::new(),
            service_manager: ServiceManager::new(std::env::var_os(NOTIFY_SOCKET).as_deref()),
            registry_port: OnceLock::new(),
            start_barrier: StartBarrier::new(paths),
            opening: Opening::default(),
            metrics,
            pools,
            time: ringlog_shard::SharedTime::default(),
            certificates,
            disks: SharedDisk::for_node(1 + rt.more_dirs.len(), owners)
                .into_iter()
                .zip(dirs.are_new())
                .collect(),
            objects: conf
                .remote
                .url
                .as_deref()
                .filter(|_| conf.cluster.roles.broker)
                .map(StoreClient::start)
                .transpose()?,
            handle: Arc::new(Handle::new(shards, audit.clone())),
            audit,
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
    pub fn handle(&self) -> Arc<dyn RegistryHandle> {
        self.ctx.handle.clone()
    }

    /// The certificates for an HTTP listener, if it has TLS. Changed certificates arrive on the channel.
    ///
    /// # Errors
    /// What is wrong with the certificates, for the operator.
    pub fn http_tls(&self, of: HttpListener) -> Result<Option<(TlsConfig, Receiver<TlsConfig>)>, String> {
        let net = &self.ctx.conf.net;
        let Some(login) = of.login(net) else { return Ok(None) };
        let listener = Listener { name: of.key().to_owned(), ..net.listeners[login.listener].clone() };
        let Some((files, tls)) = Certificates::load(&listener)? else { return Ok(None) };
        let (updates, newer) = channel();
        // The listener whose certificate this is reports the end already.
        certificates::watch(vec![(files, updates)], CertificateEnds::default())?;
        Ok(Some((tls, newer)))
    }

    /// Ends a start that has failed before `run`, so that the next one doesn't take it for a crash.
    ///
    /// # Errors
    /// Always `why`.
    pub fn abandon(self, why: String) -> Result<(), String> {
        starts::record_failure(&self.ctx.start_barrier.dirs()[0], &why);
        end(&self.ctx, &self.dirs, vec![Err(why)])
    }

    /// Runs the shards until the process is asked to stop. `registry_port` is for the banner.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn run(self, registry_port: Option<u16>) -> Result<(), String> {
        let ctx = self.ctx.clone();
        registry_port.inspect(|port| _ = ctx.registry_port.set(*port));
        starts::record_panics(&ctx.start_barrier.dirs()[0]);
        ctx.dir_watch.start(ctx.start_barrier.dirs())?;
        let shard_main = move |shard, world, mesh| run_shard(ctx.clone(), shard, world, mesh);
        let ends = ringlog_rt::run(&self.rt, shard_main).map_err(|error| error.to_string())?;
        self.ctx.audit.iter().for_each(|audit| audit.finish());
        end(&self.ctx, &self.dirs, ends)
    }
}

/// Writes the clean-shutdown marker if all shards have stopped cleanly.
fn end(ctx: &ShardContext, dirs: &NodeDirs, ends: Vec<Result<ShardEnd, String>>) -> Result<(), String> {
    let ends = match ends.into_iter().collect::<Result<Vec<ShardEnd>, String>>() {
        Ok(ends) => ends,
        Err(error) => {
            if ctx.was_clean && !ctx.start_barrier.has_started() {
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

fn runtime_conf(
    conf: &BrokerConf,
    (shards, owners): (u16, u16),
    dirs: &[PathBuf],
    metrics: &Registry,
) -> RtConf {
    let mut rt = RtConf::new(shards, &dirs[0]);
    (rt.owners, rt.more_dirs) = (owners, dirs[1..].to_vec());
    (rt.backend, rt.logs_fallback) = (Some(conf.io_backend), true);
    (rt.spin, rt.owns_processors) = (conf.spin, !conf.processors.is_empty());
    rt.metrics = Some(metrics.clone());
    rt.kept_file_bytes = conf.memory.append_bytes + conf.memory.tail_cache_bytes;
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

pub(super) fn read_peer_secrets(conf: &BrokerConf) -> Result<Option<Arc<PeerSecrets>>, String> {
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
    let text = ringlog_conf::text::decode(&bytes);
    PeerSecrets::parse(&text).map(|secrets| Some(Arc::new(secrets))).map_err(|why| failed(&why))
}

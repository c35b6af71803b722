//! What a shard gets from its process.

use crate::ShardMessage;
use ringlog_base::BrokerEpoch;
use ringlog_base::memory::Pools;
use ringlog_cluster::NodeInfo;
use ringlog_conf::BrokerConf;
use ringlog_io::{Files, Mesh, World};
use ringlog_metrics::ShardTables;
use ringlog_security::peers::PeerSecrets;
use ringlog_shard_context::node::SharedTime;
use ringlog_shard_requests::{PayloadChecker, TokenVerifiers};
use ringlog_storage::SharedDisk;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

/// The dependencies of a shard.
pub struct ShardSetup {
    pub world: World,
    pub mesh: Rc<dyn Mesh<ShardMessage>>,
    /// The number of shards that own partitions.
    pub owners: u16,
    pub conf: Rc<BrokerConf>,
    /// What this broker reports to clients about itself.
    pub node: NodeInfo,
    /// The usable directories, in the order of `node.log_dirs`.
    pub dirs: Vec<DirSetup>,
    pub cluster_id: String,
    /// The secrets by which the nodes of the cluster recognise each other, if they have any.
    pub peer_secrets: Option<Arc<PeerSecrets>>,
    pub token_verifiers: TokenVerifiers,
    pub checker: Arc<dyn PayloadChecker>,
    /// The broker epoch of the previous process, if that stopped cleanly.
    pub clean_epoch: Option<BrokerEpoch>,
    /// The broker's memory, which all its shards share.
    pub pools: Pools,
    /// The same value for all shards of a process.
    pub time: SharedTime,
    /// `None` if the node keeps no audit log.
    pub audit: Option<Rc<dyn ringlog_audit::AuditLog>>,
    /// The place that `remote.storage.url` names.
    pub objects: Option<Box<dyn ringlog_io::ObjectStore>>,
    pub tables: ShardTables,
}

/// One log directory.
pub struct DirSetup {
    pub files: Files,
    /// The path of the directory for `files`. Errors and logs name files by it.
    pub path: PathBuf,
    /// The use of the disk by all shards.
    pub disk: SharedDisk,
    /// No earlier process has had logs in the directory.
    pub is_new: bool,
}

//! What a node knows about itself without the metadata.

use crate::Endpoint;
use ringlog_conf::loggers::LogControl;
use ringlog_metrics::dirs::LogDirs;
use ringlog_wire::Str;
use std::rc::Rc;
use std::sync::Arc;

/// How this broker describes itself to clients.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub id: i32,
    /// The addresses for clients, one for each advertised listener.
    pub endpoints: Vec<Endpoint>,
    /// HOST:PORT that other nodes connect to; empty if there are no other nodes.
    pub peer: Str,
    pub rack: Option<Str>,
    pub log_dirs: Arc<LogDirs>,
    /// The log levels of this process.
    pub log: Rc<dyn LogControl>,
}

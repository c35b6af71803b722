//! What a node prints when it serves.

use ringlog_base::NodeId;
use ringlog_cluster::Endpoint;
use ringlog_conf::address::join_host_port;
use ringlog_conf::{BrokerConf, Listener, SecurityProtocol};

pub(crate) struct Banner<'a> {
    pub(crate) conf: &'a BrokerConf,
    pub(crate) cluster_id: &'a str,
    pub(crate) shards: u16,
    pub(crate) was_clean: bool,
    /// The address for other nodes, if there are any.
    pub(crate) peers: Option<String>,
    pub(crate) registry_port: Option<u16>,
}

impl Banner<'_> {
    pub(crate) fn text(self) -> String {
        let Banner { conf, cluster_id, shards, was_clean, peers, registry_port } = self;
        let restart = if was_clean { "" } else { " (after an unclean stop: logs were scanned)" };
        let mut text = format!(
            "ringlog {} node {} of cluster {}{restart}\n  {shards} shard(s), durability {}, data in {}",
            env!("CARGO_PKG_VERSION"),
            conf.node_id,
            cluster_id,
            conf.layers.value("durability").0,
            conf.log_dirs.join(", "),
        );
        if let Some(peers) = peers {
            let voter = conf.cluster.is_voter(NodeId(conf.node_id));
            let role = match (voter, conf.cluster.roles.coordinator) {
                (true, _) => "one of the coordinators",
                (false, true) => "may be added to the coordinators",
                (false, false) => "not a coordinator; coordinators:",
            };
            let voters = conf.layers.value("coordinator.voters").0;
            text.push_str(&format!("\n  peers: {peers}; {role} {voters}"));
        }
        if let Some((registry, port)) = conf.net.registry_listener.as_ref().zip(registry_port) {
            text.push_str(&format!("\n  schema registry: {}", registry.url(&conf.net.listeners, port)));
        }
        conf.net.listeners.iter().for_each(|listener| text.push_str(&describe_listener(listener)));
        text
    }
}

fn describe_listener(listener: &Listener) -> String {
    let Listener { name, protocol, listen, advertised, .. } = listener;
    let server = match advertised {
        Some((host, port)) => join_host_port(host, port),
        None => listen.clone(),
    };
    let hint = match protocol {
        SecurityProtocol::Plaintext => format!("e.g. kcat -b {server} -L"),
        other => format!("security protocol {}", other.name()),
    };
    let name = if name == Endpoint::PLAINTEXT { String::new() } else { format!(" (listener {name})") };
    let arrival = match listener.follows_arrival {
        true => {
            "\n    Each client is told the address at which it has arrived. For clients that can't reach that address \
                 behind a port mapping, set published.address."
        }
        false => "",
    };
    format!("\n  clients: bootstrap server {server}, {hint}{name}{arrival}")
}

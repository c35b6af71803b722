//! `ringlog cluster`: runs a cluster on this machine, for trying it out. Each node is a separate process with its own
//! configuration, data and log. To see a node fail, kill its process. The command that starts it again is in its
//! configuration file.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this command runs no shard")]

use super::memory;
use crate::args::ClusterFlags;
use ringlog_commands::activity::ADMIN_PORT_OFFSET;
use ringlog_rt::{ChildProcesses, PageLogin, get_page, print_line, random_secret, write_private_file};
use std::fmt::Write;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Distance between a node's port for clients and its port for peers.
const PEER_PORT_OFFSET: u16 = 1000;

/// How far a broker's port for the schema registry lies below its port for clients. The usual ports are 8081 and 9092.
const REGISTRY_PORT_OFFSET: u16 = 1011;

/// Maximum number of polls while waiting for all nodes to serve: 60 s in total.
const START_POLLS_MAX: u32 = 1200;

/// Maximum number of polls while waiting for the nodes to become ready, and the timeout of each request.
const READY_POLLS_MAX: u32 = 60;
const READY_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of polls while waiting for all nodes to stop: 30 s in total.
const STOP_POLLS_MAX: u32 = 600;

/// The name of the file that contains the secret shared by all nodes.
const PEER_SECRET: &str = "peer.secret";

/// A node prints this text once it serves clients.
const SERVING_LINE: &str = "\n  clients: bootstrap server ";

/// The URL of a broker's schema registry follows this text.
const REGISTRY_LINE: &str = "\n  schema registry: ";

struct LocalNode {
    id: u16,
    /// The port for clients; `None` if the node is only a coordinator.
    port: Option<u16>,
    registry_port: Option<u16>,
    peer_port: u16,
    admin_port: u16,
    name: String,
}

/// Starts a cluster and runs it until it is asked to stop.
///
/// # Errors
/// Messages for the operator.
pub(super) fn cluster(flags: &ClusterFlags) -> Result<(), Vec<String>> {
    run(flags).map_err(|problem| vec![problem])
}

fn run(flags: &ClusterFlags) -> Result<(), String> {
    let nodes = plan_nodes(flags)?;
    let dir = create_dir(&flags.data_dir)?;
    let program = std::env::current_exe().map_err(|error| format!("this program's own file: {error}"))?;
    let cluster_id = cluster_id(&dir)?;
    create_peer_secret(&dir)?;
    let mut children = ChildProcesses::default();
    for node in &nodes {
        let config = dir.join(format!("{}.toml", node.name));
        let text = configuration(node, &nodes, flags, &dir, &cluster_id);
        // The file is private, because `--set` may have put a secret into it.
        write_private_file(&config, text.as_bytes())
            .map_err(|error| format!("{}: {error}", config.display()))?;
        let log = log_path(&dir, node);
        let output = File::create(&log).map_err(|error| format!("{}: {error}", log.display()))?;
        let mut args = vec!["start".to_owned(), "--config".to_owned(), config.display().to_string()];
        args.extend(flags.profile.iter().map(|profile| format!("--profile={profile}")));
        let started = children.start(&node.name, &program, &args, output);
        started.map_err(|error| format!("{}: {error}", node.name))?;
    }
    let asked_to_stop = wait_until_serving(&mut children, &nodes, &dir)?;
    if !asked_to_stop {
        print_summary(&nodes, &dir, &program);
        wait_for_end(&mut children, &dir);
    }
    stop(&mut children);
    Ok(())
}

fn plan_nodes(flags: &ClusterFlags) -> Result<Vec<LocalNode>, String> {
    let (brokers, coordinators) =
        (flags.brokers, flags.coordinators.unwrap_or(if flags.n_minus_one { 3 } else { 0 }));
    if flags.n_minus_one && coordinators == 0 {
        return Err("--n-minus-one needs coordinators that aren't brokers".to_owned());
    }
    if brokers == 0 {
        return Err("--brokers: at least 1".to_owned());
    }
    let last =
        u32::from(flags.port) + u32::from(PEER_PORT_OFFSET) + u32::from(brokers) + u32::from(coordinators);
    if last > u32::from(u16::MAX) {
        return Err(format!("--port {}: leaves no ports for so many nodes and their peers", flags.port));
    }
    if flags.schema_registry && flags.port <= REGISTRY_PORT_OFFSET {
        return Err(format!("--port {}: leaves no lower port for the schema registry", flags.port));
    }
    let node = |nth: u16| {
        let (is_broker, id) = (nth < brokers, nth + 1);
        LocalNode {
            id,
            port: is_broker.then(|| flags.port + nth),
            registry_port: (is_broker && flags.schema_registry)
                .then(|| flags.port - REGISTRY_PORT_OFFSET + nth),
            peer_port: flags.port + PEER_PORT_OFFSET + nth,
            admin_port: flags.port + ADMIN_PORT_OFFSET + nth,
            name: format!("{}-{id}", if is_broker { "broker" } else { "coordinator" }),
        }
    };
    Ok((0..brokers + coordinators).map(node).collect())
}

/// Returns the text of a node's configuration file.
fn configuration(
    node: &LocalNode,
    nodes: &[LocalNode],
    flags: &ClusterFlags,
    dir: &Path,
    cluster_id: &str,
) -> String {
    let apart = nodes.iter().any(|node| node.port.is_none());
    let votes = |node: &&LocalNode| !apart || node.port.is_none();
    let voters: Vec<String> =
        nodes.iter().filter(votes).map(|node| format!("{}@127.0.0.1:{}", node.id, node.peer_port)).collect();
    let roles = match (node.port, apart) {
        (None, _) => "coordinator",
        (Some(_), true) => "broker",
        (Some(_), false) => "broker,coordinator",
    };
    let factor = if flags.n_minus_one { flags.brokers } else { flags.brokers.min(3) };
    let min_isr = if factor > 2 && !flags.n_minus_one { 2 } else { 1 };
    let node_count = u64::try_from(nodes.len()).unwrap_or(1).max(1);
    let text = |value: &dyn std::fmt::Display| format!("\"{value}\"");
    let mut keys = vec![
        ("node.id", node.id.to_string()),
        ("cluster.id", text(&cluster_id)),
        ("process.roles", text(&roles)),
        ("data.dir", text(&dir.join(&node.name).display())),
        ("peer.listen", text(&format_args!("127.0.0.1:{}", node.peer_port))),
        ("admin.listen", text(&format_args!("127.0.0.1:{}", node.admin_port))),
        ("peer.secret.file", text(&dir.join(PEER_SECRET).display())),
        ("coordinator.voters", text(&voters.join(","))),
        ("shards", flags.shards.to_string()),
        ("remote.storage.url", text(&format_args!("file://{}", dir.join("remote").display()))),
        ("memory.bytes", (memory::default_bytes() / node_count).to_string()),
    ];
    if let Some(port) = node.port {
        keys.push(("listeners", text(&format_args!("{}://127.0.0.1:{port}", flags.protocol))));
    }
    if let Some(port) = node.registry_port {
        keys.push(("schema.registry.listener", text(&format_args!(":{port}"))));
    }
    keys.extend([
        ("default.replication.factor", factor.to_string()),
        ("offsets.topic.replication.factor", factor.to_string()),
        ("transaction.state.log.replication.factor", factor.to_string()),
        ("min.insync.replicas", min_isr.to_string()),
        ("transaction.state.log.min.isr", min_isr.to_string()),
    ]);
    let mut out = format!(
        "# Written by `ringlog cluster`. To run this node alone: ringlog start --config {}.toml\n",
        node.name
    );
    for (key, value) in &keys {
        let _ = writeln!(out, "{key} = {value}");
    }
    // A node that is only a coordinator has no listeners, and would refuse their settings.
    for pair in flags.set.iter().filter(|pair| node.port.is_some() || !pair.starts_with("listener.name.")) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let bare = value.parse::<i64>().is_ok() || value == "true" || value == "false";
        let value = if bare { value.to_owned() } else { text(&value) };
        out = remove_key(&out, key.trim());
        let _ = writeln!(out, "{} = {value}", key.trim());
    }
    out
}

/// Returns the text of a configuration file without the line that sets `key`.
fn remove_key(text: &str, key: &str) -> String {
    let sets = |line: &&str| line.split_once(" = ").is_some_and(|(name, _)| name == key);
    text.lines().filter(|line| !sets(line)).fold(String::new(), |out, line| out + line + "\n")
}

/// Creates the secret by which the nodes recognise each other, unless it exists.
fn create_peer_secret(dir: &Path) -> Result<(), String> {
    let path = dir.join(PEER_SECRET);
    if path.exists() {
        return Ok(());
    }
    let secret: String = random_secret().iter().map(|byte| format!("{byte:02x}")).collect();
    write_private_file(&path, secret.as_bytes()).map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads the ID of the cluster in this directory, or creates an ID for a new cluster.
fn cluster_id(dir: &Path) -> Result<String, String> {
    let path = dir.join("cluster.id");
    match fs::read_to_string(&path) {
        Ok(id) => Ok(id.trim().to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let id = ringlog_node::new_cluster_id();
            write(&path, &id)?;
            Ok(id)
        }
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

fn create_dir(dir: &Path) -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
    fs::create_dir_all(dir).map_err(failed)?;
    dir.canonicalize().map_err(failed)
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

fn log_path(dir: &Path, node: &LocalNode) -> PathBuf {
    dir.join(format!("{}.log", node.name))
}

/// Waits until all brokers serve. Returns true if this process was asked to stop in the meantime.
fn wait_until_serving(
    children: &mut ChildProcesses,
    nodes: &[LocalNode],
    dir: &Path,
) -> Result<bool, String> {
    let serves = |node: &&LocalNode| {
        let log = fs::read_to_string(log_path(dir, node)).unwrap_or_default();
        node.port.is_none() || log.contains(SERVING_LINE)
    };
    let mut ready_polls = 0;
    for _ in 0..START_POLLS_MAX {
        if let Some((name, status)) = children.take_ended().into_iter().next() {
            let log = dir.join(format!("{name}.log"));
            let text = fs::read_to_string(&log).unwrap_or_default();
            let last = text.lines().last().unwrap_or("its log is empty").to_owned();
            stop(children);
            return Err(format!("{name} ended ({status}): {last}\n  its log: {}", log.display()));
        }
        if nodes.iter().all(|node| serves(&node)) {
            // A broker is fenced until its first heartbeat. After a restart, readiness may also wait for replicas to catch up.
            let is_ready = |node: &LocalNode| {
                let admin = format!("127.0.0.1:{}", node.admin_port);
                get_page(&admin, "/health/ready", &PageLogin::default(), READY_TIMEOUT).is_ok()
            };
            ready_polls += 1;
            if ready_polls > READY_POLLS_MAX || nodes.iter().all(is_ready) {
                return Ok(false);
            }
        }
        if children.wait_for_stop() {
            return Ok(true);
        }
    }
    stop(children);
    Err(format!("not all nodes serve after a minute; their logs are in {}", dir.display()))
}

fn print_summary(nodes: &[LocalNode], dir: &Path, program: &Path) {
    let servers: Vec<String> =
        nodes.iter().filter_map(|node| Some(format!("127.0.0.1:{}", node.port?))).collect();
    let mut out = format!("cluster of {} nodes in {}\n", nodes.len(), dir.display());
    for node in nodes {
        let clients =
            node.port.map_or_else(|| "no clients".to_owned(), |port| format!("clients 127.0.0.1:{port}"));
        let (peers, admin) = (node.peer_port, node.admin_port);
        let _ = writeln!(
            out,
            "  {}: {clients}, peers 127.0.0.1:{peers}, metrics and health http://127.0.0.1:{admin}",
            node.name
        );
    }
    let first = &nodes[0].name;
    let _ = writeln!(out, "bootstrap servers: {}", servers.join(","));
    let registry = |node| {
        let log = fs::read_to_string(log_path(dir, node)).ok()?;
        Some(log.split_once(REGISTRY_LINE)?.1.lines().next()?.to_owned())
    };
    let urls: Vec<String> = nodes.iter().filter_map(registry).collect();
    if !urls.is_empty() {
        let _ = writeln!(out, "schema registry: {}", urls.join(","));
    }
    let _ = writeln!(out, "logs: {}", dir.join("*.log").display());
    let config = dir.join(format!("{first}.toml"));
    let _ = writeln!(out, "a node alone: {} start --config {}", program.display(), config.display());
    out.push_str("Ctrl-C stops all");
    print_line(&out);
}

/// Waits until the process is asked to stop, or no node is left.
fn wait_for_end(children: &mut ChildProcesses, dir: &Path) {
    while !children.is_empty() && !children.wait_for_stop() {
        for (name, status) in children.take_ended() {
            let log = dir.join(format!("{name}.log"));
            print_line(&format!("{name} ended ({status}), the others continue; its log: {}", log.display()));
        }
    }
}

/// Stops all nodes cleanly, and kills nodes that take too long.
fn stop(children: &mut ChildProcesses) {
    children.terminate();
    for _ in 0..STOP_POLLS_MAX {
        for (name, status) in children.take_ended() {
            print_line(&format!("{name} stopped ({status})"));
        }
        if children.is_empty() {
            return;
        }
        if children.wait_for_stop() {
            // This is the second stop signal, so don't wait any longer.
            break;
        }
    }
    children.kill();
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_conf::{BrokerConf, ConfigLayers, ValueSource};

    fn flags(brokers: u16, coordinators: Option<u16>) -> ClusterFlags {
        ClusterFlags {
            n_minus_one: false,
            schema_registry: true,
            brokers,
            coordinators,
            port: 9092,
            protocol: "PLAINTEXT".to_owned(),
            data_dir: "c".into(),
            shards: 1,
            profile: None,
            set: vec!["num.partitions=7".to_owned(), "min.insync.replicas=1".to_owned()],
        }
    }

    fn confs(flags: &ClusterFlags) -> Vec<BrokerConf> {
        let nodes = plan_nodes(flags).unwrap();
        let id = ringlog_node::new_cluster_id();
        let conf = |node: &LocalNode| {
            let mut layers = ConfigLayers::default();
            let text = configuration(node, &nodes, flags, Path::new("/c"), &id);
            layers.add_toml(&text, &ValueSource::File(node.name.clone()));
            BrokerConf::check(layers, 1 << 30).unwrap()
        };
        nodes.iter().map(conf).collect()
    }

    #[test]
    fn brokers_coordinate_themselves_by_default() {
        let confs = confs(&flags(3, None));
        assert_eq!(confs.len(), 3);
        assert!(confs.iter().all(|conf| conf.cluster.voters == confs[0].cluster.voters));
        assert!(confs.iter().all(|conf| conf.cluster.roles.broker && conf.cluster.roles.coordinator));
        assert_eq!(confs[2].net.listeners[0].listen, "127.0.0.1:9094");
        assert_eq!(confs[2].cluster.peer_advertised, "127.0.0.1:10094");
        let admin = confs[0].net.admin_listen.as_ref().unwrap();
        assert!(admin.address == ConfigLayers::default().value("admin.listen").0 && !admin.is_default);
        assert_eq!(confs[1].net.registry_listener.as_ref().unwrap().address, "127.0.0.1:8082");
        assert_eq!(confs[1].topics.replication_factor, 3);
        assert_eq!(confs[1].topics.partitions, 7);
        assert_eq!(confs[1].layers.value("min.insync.replicas").0, "1", "`--set` has precedence");
    }

    #[test]
    fn coordinators_may_stand_apart() {
        let confs = confs(&flags(2, Some(3)));
        let voters: Vec<i32> = confs[0].cluster.voters.iter().map(|voter| voter.id.0).collect();
        assert_eq!(voters, [3, 4, 5]);
        assert!(confs[..2].iter().all(|conf| conf.cluster.roles.broker && !conf.cluster.roles.coordinator));
        assert!(confs[2..].iter().all(|conf| !conf.cluster.roles.broker && conf.cluster.roles.coordinator));
    }

    #[test]
    fn what_cannot_be_is_told() {
        assert!(plan_nodes(&flags(0, None)).is_err());
        assert!(plan_nodes(&ClusterFlags { port: 64_600, ..flags(3, None) }).is_err());
    }
}

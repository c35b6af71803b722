//! Nodes that are down, cut off, out of service or at a limit.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, capitalized, names, numbered, size, time};
use ringlog_metrics::condition::{Condition, ConnectionLimit};
use std::collections::{BTreeMap, BTreeSet};

/// A certificate is a warning this many seconds before its end, and an error from the second limit on.
const CERTIFICATE_WARNING_S: i64 = 14 * 24 * 3600;
const CERTIFICATE_ERROR_S: i64 = 3600;

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = closed_ports(facts);
    found.extend(no_controller(facts));
    for id in facts.silent() {
        if !found.iter().any(|finding| finding.brokers.contains(&id)) {
            found.push(silent_node(facts, id));
        }
    }
    for (id, condition) in facts.conditions() {
        found.extend(of_condition(facts, id, condition));
    }
    for (id, conditions) in &facts.nodes {
        found.extend(connections(*id, conditions));
    }
    found.extend(versions(facts));
    found
}

fn closed_ports(facts: &Facts) -> Vec<Finding> {
    let mut ports = BTreeMap::new();
    for (_, condition) in facts.conditions() {
        if let Condition::PortClosed { broker, address } = condition {
            ports.insert(*broker, address);
        }
    }
    let finding = |(id, address)| {
        Kind::PeerPortClosed
            .error(
                format!("The other nodes can't connect to broker {id} at {address}."),
                "The broker runs, but no follower can fetch from it, so it leads nothing and isn't in sync.",
                "Open this port in the firewall, or correct peer.listen and peer.advertised there. No restart is \
                 needed after a change of the firewall.",
            )
            .on(id)
    };
    ports.into_iter().map(finding).collect()
}

/// The quorum has no leader if no node knows one. Otherwise the nodes that know no leader are cut off.
fn no_controller(facts: &Facts) -> Option<Finding> {
    let (mut without, mut silent) = (Vec::new(), BTreeSet::new());
    for (id, condition) in facts.conditions() {
        if let Condition::NoController { silent: ids } = condition {
            without.push(id);
            silent.extend(ids);
        }
    }
    without.first()?;
    // A node may still name a controller that has lost its majority.
    let voters = &facts.layout.voters;
    let has_majority = voters.iter().filter(|id| facts.nodes.contains_key(id)).count() * 2 > voters.len();
    if without.len() < facts.nodes.len() && has_majority {
        let finding = Kind::NoController.error(
            format!(
                "{} can't reach the active controller, although other nodes can.",
                capitalized(&numbered("node", &without))
            ),
            "A broker without a controller is fenced, and gives clients outdated metadata.",
            "If the node has just started, wait. Otherwise repair its network to the voters, or correct its \
             coordinator.voters. Its log says which nodes it can't reach.",
        );
        return Some(Finding { brokers: without, ..finding });
    }
    silent.extend(facts.silent().into_iter().filter(|id| facts.layout.voters.contains(id)));
    let brokers: Vec<i32> = silent.into_iter().filter(|id| !facts.nodes.contains_key(id)).collect();
    let (why, whom) = match (brokers.len(), numbered("node", &brokers)) {
        (0, _) => (String::new(), "the voters (controllers) that are down".to_owned()),
        (1, whom) => (format!(": {whom} doesn't answer"), whom),
        (_, whom) => (format!(": {whom} don't answer"), whom),
    };
    let finding = Kind::NoController.error(
        format!("The metadata quorum has lost its majority and has no leader{why}."),
        "No topic can be created or changed, and no partition gets a new leader when a broker fails.",
        format!(
            "Start {whom}. More than half of all voters must run. If they do, repair the network between them and {}.",
            numbered("node", &without)
        ),
    );
    Some(Finding { brokers, ..finding })
}

/// The finding about a node that hasn't answered, with what the other nodes know about it.
fn silent_node(facts: &Facts, id: i32) -> Finding {
    let name = facts.name(id);
    let failure = facts.conditions().find_map(|(_, condition)| match condition {
        Condition::Unreachable { node, for_ms, why } if *node == id => Some((*for_ms, why)),
        _ => None,
    });
    if facts.is_active(id) && failure.is_none() && facts.has_older_nodes {
        let finding = Kind::Versions.warning(
            format!("{} runs an older version than node {}.", capitalized(&name), facts.layout.node),
            "The older version doesn't report its conditions, so problems there may be missing here.",
            "Finish the upgrade. `ringlog cluster version` shows what each broker supports.",
        );
        return finding.on(id);
    }
    if facts.is_active(id) {
        let why = failure.map_or_else(String::new, |(ms, why)| format!(" for {}: {why}", time(ms)));
        let finding = Kind::PeerUnreachable.warning(
            format!("{} hasn't answered node {}{why}.", capitalized(&name), facts.layout.node),
            "The cluster still counts this broker as running. Whether it has just failed, is overloaded or is cut off \
             from this node isn't known yet.",
            "Look again in ten seconds. If nothing has changed, test the connection between the two nodes at \
             peer.listen, and read the broker's log.",
        );
        return finding.on(id);
    }
    let state = match failure {
        Some((_, why)) if why.to_lowercase().contains("refused") => format!("is down ({why})"),
        Some((_, why)) => format!("is down, frozen or cut off from the other nodes ({why})"),
        None => "is down, frozen or cut off from the other nodes".to_owned(),
    };
    let voters = &facts.layout.voters;
    let running =
        voters.iter().filter(|voter| facts.nodes.contains_key(voter) || facts.is_active(**voter)).count();
    let effect = match (voters.contains(&id), running.saturating_sub(voters.len() / 2 + 1)) {
        (false, _) => "It leads no partitions.".to_owned(),
        (true, 0) => "If one more voter fails, the metadata quorum stops.".to_owned(),
        (true, spare) => format!("It is a voter, and the metadata quorum can lose {spare} more."),
    };
    let is_unused = !voters.contains(&id) && !facts.partitions().any(|(_, it)| it.replicas.contains(&id));
    let forget = if is_unused {
        format!(" If it is gone for good: `ringlog cluster forget {id}`.")
    } else {
        String::new()
    };
    let advice = format!(
        "Start {name}. If its process exists, resume or restart it, and check the network to its peer.listen. A node \
         with a wrong peer.secret.file or cluster.id also looks like this, and the logs then say so.{forget}"
    );
    Kind::NodeDown.warning(format!("{} {state}.", capitalized(&name)), effect, advice).on(id)
}

fn of_condition(facts: &Facts, id: i32, condition: &Condition) -> Option<Finding> {
    let finding = match condition {
        // Findings about silent nodes cover the attempts to reach those.
        Condition::Unreachable { node, for_ms, why } if facts.nodes.contains_key(node) => {
            let finding = Kind::PeerUnreachable.warning(
                format!("Node {id} hasn't been able to connect to node {node} for {}: {why}.", time(*for_ms)),
                format!("Both run, but node {id} can't copy the partitions that node {node} leads."),
                "Repair the network or the firewall between the two, or the peer secret or certificates.",
            );
            return Some(Finding { brokers: vec![id, *node], ..finding });
        }
        Condition::NotRegistered { why } if !why.is_empty() => Kind::OutOfService.error(
            format!("The active controller doesn't register broker {id}: {why}."),
            "The broker serves no clients.",
            "Remove this reason. The broker keeps trying.",
        ),
        Condition::NotRegistered { .. } | Condition::Starting | Condition::Stopping | Condition::Fenced => {
            return out_of_service(&facts.nodes[&id], id, condition);
        }
        Condition::Maintenance => Kind::Maintenance.warning(
            format!("Broker {id} is in maintenance."),
            "It leads no partitions, so the other brokers do its work.",
            format!("When the maintenance is over: `ringlog cluster maintenance off {id}`."),
        ),
        Condition::MemoryFull { pool, limit_bytes } => Kind::Memory.error(
            format!(
                "The memory pool \"{pool}\" of broker {id} ({}) has no room for some clients.",
                size(*limit_bytes)
            ),
            "Within the last minute, the broker has refused new groups, offsets, transactions or producers.",
            format!(
                "{}, or raise memory.bytes and restart the broker.",
                match pool.as_str() {
                    "groups" =>
                        "Delete the groups that aren't needed (`ringlog group list`, `ringlog group delete`)",
                    "transactions" =>
                        "Make the client that creates so many IDs (`ringlog txn list`) reuse them",
                    _ => "Make the client that creates so many producers (`ringlog top`) reuse them",
                }
            ),
        ),
        Condition::Certificate { listener, file, left_s, .. } if *left_s < CERTIFICATE_WARNING_S => {
            let when = time(left_s.unsigned_abs().saturating_mul(1000));
            let (state, effect) = match left_s {
                ..0 => (format!("expired {when} ago"), "Nobody can open a new connection there."),
                _ => (format!("expires in {when}"), "After its end, nobody can open a new connection there."),
            };
            let problem = format!("The certificate of listener {listener} of broker {id} {state}.");
            let advice = format!("Put a new certificate into {file}. The broker loads it without a restart.");
            let level = if *left_s < CERTIFICATE_ERROR_S { Level::Error } else { Level::Warning };
            Kind::Certificate.error(problem, effect, advice).at(level)
        }
        _ => return None,
    };
    Some(finding.on(id))
}

/// The finding about a broker that runs but may not lead, unless another of its conditions is the reason.
fn out_of_service(all: &[Condition], id: i32, condition: &Condition) -> Option<Finding> {
    if all
        .iter()
        .any(|it| matches!(it, Condition::NoController { .. } | Condition::DiskHangs | Condition::DiskFailed))
    {
        return None;
    }
    let (state, advice) = match condition {
        Condition::Stopping => ("is stopping", "Start it again when it has stopped."),
        Condition::Fenced => (
            "runs, but is fenced",
            "If it has just started, wait. Otherwise its heartbeats don't arrive in time: read its log.",
        ),
        _ => ("is starting", "Wait until its /health/ready says that it is ready."),
    };
    Some(
        Kind::OutOfService.warning(format!("Broker {id} {state}."), "It leads no partitions.", advice).on(id),
    )
}

/// One finding for each limit that new connections have met on any shard of a broker.
fn connections(id: i32, conditions: &[Condition]) -> Vec<Finding> {
    let mut limits: BTreeMap<ConnectionLimit, (u64, BTreeMap<&str, u64>)> = BTreeMap::new();
    for condition in conditions {
        if let Condition::ConnectionsLimited { limit, open, top_client, top_open } = condition {
            let (all, clients) = limits.entry(*limit).or_default();
            *all += open;
            *clients.entry(top_client).or_default() += top_open;
        }
    }
    let finding = |(limit, (open, clients)): (ConnectionLimit, (u64, BTreeMap<&str, u64>))| {
        let (what, cure) = match limit {
            ConnectionLimit::Resources { files_max } => (
                format!(
                    "they have used up its file descriptors (the limit of open files is {files_max}) or their memory"
                ),
                "raise the limit of open files (`ulimit -n`, LimitNOFILE= in systemd) and restart the broker. If that \
                 limit is far away, raise memory.bytes",
            ),
            ConnectionLimit::PerAddress => (
                "an address has reached max.connections.per.ip".to_owned(),
                "raise max.connections.per.ip with `ringlog config alter`. The broker's log names the address",
            ),
            ConnectionLimit::Configured => (
                "max.connections or max.connection.creation.rate is reached".to_owned(),
                "raise the setting with `ringlog config alter`",
            ),
        };
        let top =
            clients.into_iter().max_by_key(|(_, count)| *count).filter(|(_, count)| count * 4 > open.max(8));
        let top =
            top.map_or_else(String::new, |(client, count)| format!(" Client {client} has {count} of them."));
        let problem = format!("Broker {id} doesn't accept more connections: {what}.");
        let effect = format!(
            "New clients were turned away or had to wait in the last minute. Open connections: {open}.{top}"
        );
        Kind::Connections
            .error(problem, effect, format!("Close connections that aren't needed, or {cure}."))
            .on(id)
    };
    limits.into_iter().map(finding).collect()
}

fn versions(facts: &Facts) -> Option<Finding> {
    let mut nodes: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (id, condition) in facts.conditions() {
        if let Condition::Version(version) = condition {
            nodes.entry(version).or_default().push(id);
        }
    }
    let list = nodes.iter().map(|(version, ids)| format!("{version} on {}", numbered("node", ids)));
    (nodes.len() > 1).then(|| {
        Kind::Versions.warning(
            format!("The nodes run different versions: {}.", names(list)),
            "That is meant for the time of an upgrade. New features stay off until all nodes have them.",
            "Finish the upgrade, and then run `ringlog cluster version`.",
        )
    })
}

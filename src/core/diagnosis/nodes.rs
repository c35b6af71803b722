//! Nodes that are down, cut off, out of service or at a limit.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, capitalized, names, numbered, size, time};
use crate::{peers, producers};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_metrics::condition::{Condition, ConnectionLimit};
use std::net::IpAddr;

/// A certificate is a warning this many seconds before its end, and an error from the second limit on. A
/// short-lived certificate gets only a part of its life for each, because tools renew it when a third is left.
const CERTIFICATE_WARNING_S: i64 = 14 * 24 * 3600;
const CERTIFICATE_ERROR_S: i64 = 3600;
const WARNING_PART_OF_LIFE: i64 = 5;
const ERROR_PART_OF_LIFE: i64 = 10;

/// The state of a node about which nothing is known.
pub(crate) const DOWN_OR_CUT_OFF: &str = "is down, frozen or cut off from the other nodes";

pub(crate) fn start_advice(name: &str) -> String {
    format!(
        "Start {name}. If its process exists, resume or restart it, and check the network to its peer.listen."
    )
}

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = closed_ports(facts);
    found.extend(peers::judge(facts));
    found.extend(no_controller(facts));
    let isolated = isolated(facts).filter(|_| found.is_empty());
    let is_isolated = isolated.is_some();
    found.extend(isolated);
    for id in facts.silent().into_iter().filter(|id| !(is_isolated && facts.is_active(*id))) {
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

/// A node that hears none of several running brokers is more likely to be the cause than all of them are.
fn isolated(facts: &Facts) -> Option<Finding> {
    let (own, unheard) = (facts.layout.node, facts.unheard());
    let is_alone = facts.nodes.keys().eq([&own]);
    (is_alone && unheard.len() > 1).then(|| {
        let finding = Kind::PeerUnreachable.warning(
            format!("{} gets no answer from any other node over the network.", capitalized(&facts.name(own))),
            format!("As far as it knows, {} are running.", numbered("broker", &unheard)),
            "Ask another node with --admin. If that node reaches the others, repair the network of this one.",
        );
        finding.on(own)
    })
}

fn closed_ports(facts: &Facts) -> Vec<Finding> {
    let mut ports = SortedMap::new();
    for (_, condition) in facts.conditions() {
        if let Condition::PortClosed { broker, address } = condition {
            ports.insert(*broker, address);
        }
    }
    let finding = |(id, address): (i32, &String)| {
        let (why, advice) = match stale_address(facts, id) {
            Some((stale, real)) => (
                format!(": in DNS its name leads to {stale}, but it calls from {real}"),
                "Correct the name in DNS, or wait until the caches have expired. If the broker has both addresses, open \
                 this port in the firewall.",
            ),
            None => (
                String::new(),
                "Open this port in the firewall, or correct peer.listen and peer.advertised there. No restart is needed \
                 after a change of the firewall.",
            ),
        };
        let problem = format!("The other nodes can't connect to broker {id} at {address}{why}.");
        let effect =
            "The broker runs, but no follower can fetch from it, so it leads nothing and isn't in sync.";
        Kind::PeerPortClosed.error(problem, effect, advice).on(id)
    };
    ports.into_iter().map(finding).collect()
}

/// The address that the other nodes have tried for a node's name, and the address of the node's own requests, if they differ.
fn stale_address(facts: &Facts, id: i32) -> Option<(IpAddr, IpAddr)> {
    let tried = peers::last_error(facts, id)?.rsplit_once(" at ")?.1.parse().ok()?;
    let callers = facts.conditions().filter_map(|(_, condition)| match condition {
        Condition::Caller { node, host, ago_ms, .. } if *node == id => Some((ago_ms, host.parse().ok()?)),
        _ => None,
    });
    callers.min().map(|(_, real)| (tried, real)).filter(|(tried, real)| tried != real)
}

/// The quorum has no leader if no node knows one. Otherwise the nodes that know no leader are cut off.
fn no_controller(facts: &Facts) -> Option<Finding> {
    let (mut without, mut silent) = (Vec::new(), SortedSet::new());
    for (id, condition) in facts.conditions() {
        if let Condition::NoController { silent: ids } = condition {
            without.push(id);
            silent.extend(ids);
        }
    }
    without.first()?;
    // A node may still name a controller that has lost its majority.
    if without.len() < facts.nodes.len() && facts.has_majority() {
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
            "Start {whom}. More than half of all voters must run, and all of them for a new cluster's first start. If they do, repair the network between them and {}.",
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
    let last_error = peers::last_error(facts, id);
    if facts.is_active(id) {
        let why = failure.map(|(ms, why)| format!(" for {}: {why}", time(ms)));
        let why = why.or(last_error.map(|why| format!(": {why}"))).unwrap_or_default();
        let finding = Kind::PeerUnreachable.warning(
            format!("{} hasn't answered node {}{why}.", capitalized(&name), facts.layout.node),
            "The cluster still counts this broker as running. Whether it has just failed, is overloaded or is cut off \
             from this node isn't known yet.",
            "Look again in ten seconds. If nothing has changed, test the connection between the two nodes at \
             peer.listen, and read the broker's log.",
        );
        return finding.on(id);
    }
    let state = match last_error.or(failure.map(|(_, why)| why.as_str())) {
        Some(why) if why.to_lowercase().contains("refused") => format!("is down ({why})"),
        Some(why) => format!("{DOWN_OR_CUT_OFF} ({why})"),
        None => DOWN_OR_CUT_OFF.to_owned(),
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
    let advice = start_advice(&name) + &forget;
    Kind::NodeDown.warning(format!("{} {state}.", capitalized(&name)), effect, advice).on(id)
}

fn of_condition(facts: &Facts, id: i32, condition: &Condition) -> Option<Finding> {
    let finding = match condition {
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
        Condition::MemoryFull { pool, limit_bytes } => memory_full(facts, id, pool, *limit_bytes),
        Condition::Certificate { listener, file, left_s, .. } => {
            certificate(facts, id, (listener, file), *left_s)?
        }
        _ => return None,
    };
    Some(finding.on(id))
}

fn memory_full(facts: &Facts, id: i32, pool: &str, limit_bytes: u64) -> Finding {
    let culprit = producers::busiest_creator(facts).filter(|_| pool == "producers").map(|it| {
        format!(": client {} at {} keeps creating producers for topic {}", it.client, it.host, it.name)
    });
    let cure = match pool {
        "groups" => "Delete the groups that aren't needed (`ringlog group list`, `ringlog group delete`)",
        "transactions" => "Make the client that creates so many IDs (`ringlog txn list`) reuse them",
        _ => "Make the client that creates so many producers reuse them",
    };
    Kind::Memory.error(
        format!(
            "The memory pool \"{pool}\" of broker {id} ({}) has no room for some clients{}.",
            size(limit_bytes),
            culprit.unwrap_or_default()
        ),
        "Within the last minute, the broker has refused new groups, offsets, transactions or producers.",
        format!("{cure}, or raise memory.bytes and restart the broker."),
    )
}

fn certificate(facts: &Facts, id: i32, (listener, file): (&str, &str), left_s: i64) -> Option<Finding> {
    let life_s = facts.nodes[&id].iter().find_map(|condition| match condition {
        Condition::CertificateLifetime { listener: name, seconds } if name == listener => {
            Some(*seconds.max(&0))
        }
        _ => None,
    });
    let is_within = |seconds: i64, part| left_s < seconds.min(life_s.unwrap_or(i64::MAX) / part);
    if !is_within(CERTIFICATE_WARNING_S, WARNING_PART_OF_LIFE) {
        return None;
    }
    let when = time(left_s.unsigned_abs().saturating_mul(1000));
    let (state, effect) = match left_s {
        ..0 => (format!("expired {when} ago"), "Nobody can open a new connection there."),
        _ => (format!("expires in {when}"), "After its end, nobody can open a new connection there."),
    };
    let problem = format!("The certificate of listener {listener} of broker {id} {state}.");
    let advice = format!("Put a new certificate into {file}. The broker loads it without a restart.");
    let level =
        if is_within(CERTIFICATE_ERROR_S, ERROR_PART_OF_LIFE) { Level::Error } else { Level::Warning };
    Some(Kind::Certificate.error(problem, effect, advice).at(level))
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
    let mut limits: SortedMap<ConnectionLimit, (u64, SortedMap<&str, u64>)> = SortedMap::new();
    for condition in conditions {
        if let Condition::ConnectionsLimited { limit, open, top_client, top_open } = condition {
            let (all, clients) = limits.entry(*limit).or_default();
            *all += open;
            *clients.entry(top_client).or_default() += top_open;
        }
    }
    let finding = |(limit, (open, clients)): (ConnectionLimit, (u64, SortedMap<&str, u64>))| {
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
            top.map_or_else(String::new, |(client, count)| format!(", and client {client} has {count} open"));
        let problem = format!("Broker {id} doesn't accept more connections: {what}{top}.");
        let effect = format!(
            "New clients were turned away or had to wait in the last minute. Open connections: {open}."
        );
        Kind::Connections
            .error(problem, effect, format!("Close connections that aren't needed, or {cure}."))
            .on(id)
    };
    limits.into_iter().map(finding).collect()
}

fn versions(facts: &Facts) -> Option<Finding> {
    let mut nodes: SortedMap<&str, Vec<i32>> = SortedMap::new();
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

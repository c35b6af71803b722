//! Nodes that run, but don't accept each other, share an ID, or have a bad connection.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, capitalized, names, numbered, time};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::incidents::{Incident, IncidentKind};

/// An error of a connection describes the present for this long.
const CURRENT_MS: u64 = 10_000;

/// Errors of a connection are lasting from this number and this time on, if they come once in `CURRENT_MS` on average.
const LASTING_COUNT_MIN: u64 = 6;
const LASTING_MS: u64 = 15_000;

/// Two processes are alive at once if both have sent requests for this long. The last requests of a process that has
/// ended may arrive late.
const OVERLAP_MIN_MS: u64 = 3000;

/// The current errors of this kind: the node that reports the error, the other node, and the incident.
fn errors(facts: &Facts, kind: IncidentKind) -> impl Iterator<Item = (i32, i32, &Incident)> {
    let current = facts.incidents(kind).filter(|(_, it)| it.ago_ms < CURRENT_MS);
    current.filter_map(|(id, it)| Some((id, it.name.parse().ok()?, it)))
}

fn is_lasting(it: &Incident) -> bool {
    let is_frequent = it.count >= LASTING_COUNT_MIN.max(it.span_ms / CURRENT_MS);
    is_frequent && it.span_ms >= LASTING_MS && it.ago_ms < CURRENT_MS
}

/// Why the last attempt to connect to a node has failed.
pub(crate) fn last_error(facts: &Facts, node: i32) -> Option<&str> {
    let to_node = errors(facts, IncidentKind::PeerUnreachable).filter(|(_, to, _)| *to == node);
    to_node.min_by_key(|(.., it)| it.ago_ms).map(|(.., it)| it.what.as_str())
}

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = duplicates(facts);
    found.extend(rejections(facts));
    found.extend(strangers(facts, &found));
    found.extend(links(facts, &found));
    found
}

fn duplicates(facts: &Facts) -> Vec<Finding> {
    // For each process of each node: its host, and how long ago its first and its last request arrived.
    let mut nodes: SortedMap<i32, SortedMap<i64, (&str, u64, u64)>> = SortedMap::new();
    for (_, condition) in facts.conditions() {
        let Condition::Caller { node, started_ms, host, span_ms, ago_ms } = condition else { continue };
        let (_, first, last) =
            nodes.entry(*node).or_default().entry(*started_ms).or_insert((host, 0, u64::MAX));
        (*first, *last) = (ago_ms.saturating_add(*span_ms).max(*first), *ago_ms.min(last));
    }
    let finding = |(id, processes): (i32, SortedMap<i64, (&str, u64, u64)>)| {
        let all: Vec<_> = processes.into_values().collect();
        let pairs =
            all.iter().enumerate().flat_map(|(at, one)| all[at + 1..].iter().map(move |other| (one, other)));
        // A stalled observer may see the requests of an ended process late, so both must also be current.
        let ((older, ..), (newer, ..)) =
            pairs.into_iter().find(|((_, first, last), (_, other_first, other_last))| {
                let last = *last.max(other_last);
                last < CURRENT_MS && first.min(other_first).saturating_sub(last) >= OVERLAP_MIN_MS
            })?;
        let finding = Kind::DuplicateNode.error(
            format!("Two processes run with node.id {id}: one at {older}, and a later one at {newer}."),
            "The cluster uses only one of them. When that one restarts, the other may take its place, without its data.",
            "Stop the process that doesn't belong there. Give it a node.id of its own and a new data directory.",
        );
        Some(finding.on(id))
    };
    nodes.into_iter().filter_map(finding).collect()
}

/// The findings about nodes that answer at their address, but whose handshake fails.
fn rejections(facts: &Facts) -> Vec<Finding> {
    let silent = facts.silent();
    let mut reasons: SortedMap<i32, (i32, &str)> = SortedMap::new();
    for (from, to, it) in errors(facts, IncidentKind::PeerRejected) {
        let has_ended = errors(facts, IncidentKind::PeerUnreachable)
            .any(|(_, id, later)| id == to && later.ago_ms < it.ago_ms);
        if silent.contains(&to) && !has_ended {
            reasons.insert(to, (from, &it.what));
        }
    }
    let finding = |id: i32, whom: String, why: &str| {
        let finding = Kind::PeerRejected.error(
            format!("{} can't work with {whom}, because their handshake fails ({why}).", capitalized(&facts.name(id))),
            "A process answers at the address, but the nodes don't accept each other.",
            "Correct what the reason names. All nodes need the same cluster.id and peer.secret.file, certificates that \
             the others trust, and a peer.advertised that leads to themselves.",
        );
        finding.on(id)
    };
    // A node that is alone, and that several nodes reject, is the odd one itself.
    if let Some((own, why)) = reasons.values().next().filter(|_| facts.nodes.len() == 1 && reasons.len() > 1)
    {
        return vec![finding(*own, numbered("node", &Vec::from_iter(reasons.keys().copied())), why)];
    }
    reasons.into_iter().map(|(id, (_, why))| finding(id, "the other nodes".to_owned(), why)).collect()
}

/// The findings about processes that keep trying to join, and that the cluster refuses.
fn strangers(facts: &Facts, found: &[Finding]) -> Vec<Finding> {
    let refusals = facts.incidents(IncidentKind::CallerRefused).filter(|(_, it)| is_lasting(it));
    let by_caller: SortedMap<_, _> = refusals.map(|(id, it)| ((&it.host, &it.name), (id, it))).collect();
    let finding = |(by, Incident { host, name, what, .. }): (i32, &Incident)| {
        // A caller that has failed before it has named its ID may be any node that is reported already.
        let is_reported = |it: &Finding| name.parse().map_or(true, |id| it.brokers.contains(&id));
        let who =
            if name.is_empty() { "A process".to_owned() } else { format!("A process with node.id {name}") };
        (!found.iter().any(is_reported)).then(|| {
            Kind::PeerRejected.warning(
                format!("{who} at {host} keeps trying to join, and node {by} refuses it: {what}."),
                "The process isn't a part of the cluster.",
                "If it should be, correct what the reason names. If it is a client, it needs the port of a listener \
                 instead of peer.listen. Otherwise stop it.",
            )
        })
    };
    by_caller.into_values().filter_map(finding).collect()
}

/// The findings about nodes that both answer, and can't talk to each other. Findings about silent nodes cover the
/// attempts to reach those.
fn links(facts: &Facts, found: &[Finding]) -> Vec<Finding> {
    let mut bad: SortedMap<(i32, i32), String> = SortedMap::new();
    for (id, condition) in facts.conditions() {
        if let Condition::Unreachable { node, for_ms, why } = condition {
            let text =
                format!("node {id} hasn't been able to connect to node {node} for {}: {why}", time(*for_ms));
            bad.insert((id, *node), text);
        }
    }
    for (id, node, it) in errors(facts, IncidentKind::PeerInterrupted).filter(|(.., it)| is_lasting(it)) {
        let (what, count, span) = (&it.what, it.count, time(it.span_ms));
        let text = format!(
            "the connection from node {id} to node {node} keeps failing: {what}, {count} times in {span}"
        );
        if !bad.contains_key(&(node, id)) {
            bad.entry((id, node)).or_insert(text);
        }
    }
    let is_reported = |id: &i32| found.iter().any(|it| it.brokers.contains(id));
    bad.retain(|(id, node), _| facts.nodes.contains_key(node) && !is_reported(id) && !is_reported(node));
    let partners = |id: i32| -> SortedSet<i32> {
        bad.keys()
            .filter_map(|&(one, other)| (one == id).then_some(other).or((other == id).then_some(one)))
            .collect()
    };
    // A node that is at one end of all bad connections to several nodes is their cause.
    let is_common =
        |id: &&i32| partners(**id).len() > 1 && bad.keys().all(|(one, other)| one == *id || other == *id);
    if let Some(&id) = facts.nodes.keys().find(is_common) {
        let finding = Kind::PeerUnreachable.warning(
            format!("{} has a bad network connection to the other nodes.", capitalized(&facts.name(id))),
            format!("{}.", capitalized(&names(bad.values()))),
            "Look at the network of its machine: lost packets, the MTU, the firewall, and its name in DNS.",
        );
        return vec![finding.on(id)];
    }
    let finding = |((id, node), text): ((i32, i32), String)| {
        let finding = Kind::PeerUnreachable.warning(
            format!("{}.", capitalized(&text)),
            "Both run, but replication between them stalls, so producers with acks=all may wait.".to_owned(),
            "Repair what the reason names, or look for a firewall or lost packets at both machines.",
        );
        Finding { brokers: vec![id, node], ..finding }
    };
    bad.into_iter().map(finding).collect()
}

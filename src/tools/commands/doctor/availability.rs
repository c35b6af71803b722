//! Problems that keep clients from writing or reading, or that soon may: partitions, brokers and the metadata quorum.

use super::facts::{Facts, Partition, Topic};
use super::finding::{Finding, names};
use ringlog_base::plural;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A voter that has lagged behind the leader for this long is no help if another voter fails.
const VOTER_BEHIND_MS: i64 = 10_000;

/// The advice for partitions that stay without a leader although their brokers run.
const NO_ELECTION: &str = "If none follows and `ringlog cluster quorum` shows a leader, the last in-sync replicas have \
    lost their disks. Then only `kafka-leader-election --election-type unclean` helps, and records may be lost.";

pub(super) fn judges() -> [fn(&Facts) -> Option<Finding>; 9] {
    [
        closed_port,
        no_leader,
        too_few_in_sync,
        quorum_without_leader,
        unreachable_brokers,
        addresses_for_no_client,
        same_address,
        quorum_behind,
        under_replicated,
    ]
}

fn labels(partitions: &[(&Topic, &Partition)]) -> String {
    let labels: Vec<String> =
        partitions.iter().map(|(topic, partition)| format!("{}-{}", topic.name, partition.index)).collect();
    names(&labels)
}

fn brokers(ids: &BTreeSet<i32>) -> String {
    let ids: Vec<&i32> = ids.iter().collect();
    format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, names(&ids))
}

/// The number of affected partitions, followed by the singular or plural verb.
fn partitions_with(found: usize, one: &str, many: &str) -> String {
    format!("{} {}", plural(found, "partition"), if found == 1 { one } else { many })
}

fn is_or_are(ids: &BTreeSet<i32>) -> &'static str {
    if ids.len() == 1 { "is" } else { "are" }
}

/// Returns the running brokers whose peer port is unreachable for other nodes, each with its address.
fn closed_ports(facts: &Facts) -> BTreeMap<i32, &str> {
    let told = facts.activity.shards.iter().flat_map(|shard| &shard.closed_ports);
    told.map(|port| (port.broker, port.address.as_str())).collect()
}

fn closed_port(facts: &Facts) -> Option<Finding> {
    let ports = closed_ports(facts);
    let ids: BTreeSet<i32> = ports.keys().copied().collect();
    let addresses: Vec<&str> = ports.into_values().collect();
    ids.first()?;
    Some(Finding::error(
        format!("The other nodes can't connect to {} at {}.", brokers(&ids), names(&addresses)),
        "No follower can fetch from there. A broker in this state runs, but leads nothing and isn't in sync.",
        "Open this port in the firewall, or correct peer.listen and peer.advertised there. No restart is needed \
         after a change of the firewall.",
    ))
}

/// Splits brokers that are out of service into two groups: peer port closed, and down. Returns the reasons and the
/// advice.
fn absence_and_advice(facts: &Facts, absent: &BTreeSet<i32>) -> (Vec<String>, Vec<String>) {
    let ports = closed_ports(facts);
    let (closed, down): (BTreeSet<i32>, BTreeSet<i32>) = absent.iter().partition(|id| ports.contains_key(id));
    let (mut why, mut advice) = (Vec::new(), Vec::new());
    if !closed.is_empty() {
        why.push(format!("the other nodes can't connect to {}", brokers(&closed)));
        advice.push(format!("Open the peer port of {}.", brokers(&closed)));
    }
    if !down.is_empty() {
        why.push(format!("{} {} down", brokers(&down), is_or_are(&down)));
        advice.push(format!("Start {}.", brokers(&down)));
    }
    (why, advice)
}

/// Returns the brokers that are missing from the ISRs of these partitions: brokers that are down, and running brokers
/// that lag.
fn causes(facts: &Facts, found: &[(&Topic, &Partition)]) -> (BTreeSet<i32>, BTreeSet<i32>) {
    let missing = found.iter().flat_map(|(_, partition)| {
        partition.replicas.iter().copied().filter(|id| !partition.in_sync.contains(id))
    });
    missing.partition(|id| !facts.is_up(*id))
}

/// Describes by how many records these brokers lag, if that is known.
fn lag(facts: &Facts, brokers: &BTreeSet<i32>) -> String {
    let lags = facts.activity.shards.iter().flat_map(|shard| &shard.followers);
    let records: u64 = lags.filter(|lag| brokers.contains(&lag.broker)).map(|lag| lag.records).sum();
    if records == 0 { String::new() } else { format!(" by {records} records") }
}

/// Explains why replicas of these partitions are out of sync. Returns the cause and the advice.
fn cause_and_advice(facts: &Facts, found: &[(&Topic, &Partition)]) -> (String, String) {
    let (down, behind) = &causes(facts, found);
    let (mut why, mut advice) = absence_and_advice(facts, down);
    let (full, behind): &(BTreeSet<i32>, BTreeSet<i32>) =
        &behind.iter().partition(|id| facts.partitions_refusing(**id) > 0);
    if !full.is_empty() {
        why.push(format!("{} {} out of disk space or file descriptors", brokers(full), is_or_are(full)));
        advice
            .push(format!("Make room on {}. The replicas there then catch up by themselves.", brokers(full)));
    }
    if !behind.is_empty() {
        why.push(format!("{} {} behind{}", brokers(behind), is_or_are(behind), lag(facts, behind)));
        advice.push(format!(
            "If {} just started, wait. Otherwise its disk, its processor or its network is too slow: look there, and \
             at its log.",
            brokers(behind)
        ));
    }
    (why.join(", and "), advice.join(" "))
}

fn no_leader(facts: &Facts) -> Option<Finding> {
    let found: Vec<_> = facts.partitions().filter(|(_, partition)| partition.leader.is_none()).collect();
    if found.is_empty() {
        return None;
    }
    // Only a replica that was in sync has all records and may lead.
    let able = found.iter().flat_map(|(_, partition)| match &partition.in_sync[..] {
        [] => &partition.replicas,
        _ => &partition.in_sync,
    });
    let down: BTreeSet<i32> = able.copied().filter(|id| !facts.is_up(*id)).collect();
    let problem = partitions_with(found.len(), "has no leader", "have no leader");
    let effect = format!("Clients can neither write to nor read from {}.", labels(&found));
    if down.is_empty() {
        let advice = format!(
            "All their brokers run. If a broker has just started, wait for the election. {NO_ELECTION}"
        );
        return Some(Finding::error(format!("{problem}."), effect, advice));
    }
    let (why, advice) = absence_and_advice(facts, &down);
    let advice = format!(
        "{} If a broker is lost for good, or no leader follows its start: `kafka-leader-election --election-type \
         unclean` lets an outdated replica lead, and the newest records are lost.",
        advice.join(" ")
    );
    let problem = format!("{problem}, because {}.", why.join(", and "));
    Some(Finding::error(problem, effect, advice))
}

/// Whether a partition has a leader, but refuses records with `acks=all`.
fn refuses_records((topic, partition): &(&Topic, &Partition)) -> bool {
    partition.leader.is_some() && topic.min_in_sync.is_some_and(|min| partition.in_sync.len() < min)
}

fn too_few_in_sync(facts: &Facts) -> Option<Finding> {
    // A `min.insync.replicas` above the number of replicas is a mistake in the settings.
    let (found, impossible): (Vec<_>, Vec<_>) = facts
        .partitions()
        .filter(refuses_records)
        .partition(|(topic, partition)| topic.min_in_sync.is_some_and(|min| min <= partition.replicas.len()));
    if found.is_empty() {
        let (topic, partition) = impossible.first()?;
        let (min, replicas) = (topic.min_in_sync?, partition.replicas.len());
        return Some(Finding::error(
            format!(
                "Topic {} needs {min} replicas in sync, but has {}.",
                topic.name,
                plural(replicas, "replica")
            ),
            "Producers with acks=all can't write to it.",
            format!("`ringlog topic alter {} --set min.insync.replicas={replicas}`", topic.name),
        ));
    }
    let (why, advice) = cause_and_advice(facts, &found);
    let problem = partitions_with(found.len(), "refuses records", "refuse records");
    Some(Finding::error(
        format!("{problem}, because {why}: fewer replicas are in sync than min.insync.replicas demands."),
        format!("Producers with acks=all get NOT_ENOUGH_REPLICAS for {}.", labels(&found)),
        advice,
    ))
}

fn under_replicated(facts: &Facts) -> Option<Finding> {
    let found: Vec<_> = facts
        .partitions()
        .filter(|it| {
            it.1.leader.is_some() && it.1.in_sync.len() < it.1.replicas.len() && !refuses_records(it)
        })
        .collect();
    if found.is_empty() {
        return None;
    }
    let (why, advice) = cause_and_advice(facts, &found);
    let problem = partitions_with(found.len(), "lacks a replica", "lack a replica");
    Some(Finding::warning(
        format!("{problem}, because {why}."),
        format!("Clients notice nothing yet. If another broker fails, they may: {}.", labels(&found)),
        advice,
    ))
}

fn unreachable_brokers(facts: &Facts) -> Option<Finding> {
    let mut found = facts.brokers.iter().filter(|broker| broker.problem.is_some());
    let broker = found.next()?;
    let more: Vec<i32> = found.map(|broker| broker.id).collect();
    let more = if more.is_empty() { String::new() } else { format!(" The same goes for {}.", names(&more)) };
    let why = broker.problem.as_deref().unwrap_or_default();
    Some(Finding::error(
        format!("Broker {} can't be reached at {}: {why}.{more}", broker.id, broker.address),
        "Clients get this address from the cluster, and fail when they need this broker.",
        "If the broker is down, start it. If it runs, correct its advertised.listeners, or open the firewall.",
    ))
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

fn is_loopback(address: &str) -> bool {
    let host = host(address);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Finds advertised addresses that clients on other machines can't use.
fn addresses_for_no_client(facts: &Facts) -> Option<Finding> {
    let is_remote =
        !facts.bootstrap.is_empty() && !facts.bootstrap.iter().any(|address| is_loopback(address));
    let is_wrong = |address: &str| {
        let is_unspecified = host(address).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        is_unspecified || is_remote && is_loopback(address)
    };
    let broker = facts.brokers.iter().find(|broker| is_wrong(&broker.address))?;
    Some(Finding::error(
        format!("Broker {} tells clients to connect to {}.", broker.id, broker.address),
        "That address leads each client to its own machine, so clients elsewhere fail.",
        "Set advertised.listeners to a name or an address of the broker that clients can reach.",
    ))
}

/// Finds two brokers that advertise the same address, so that clients reach only one of them.
fn same_address(facts: &Facts) -> Option<Finding> {
    let mut by_address: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for broker in &facts.brokers {
        by_address.entry(&broker.address).or_default().insert(broker.id);
    }
    let (address, ids) = by_address.into_iter().find(|(_, ids)| ids.len() > 1)?;
    Some(Finding::error(
        format!("{} tell clients the same address, {address}.", capitalized(&brokers(&ids))),
        "Clients reach only one of them there, and get errors for the partitions of the others.",
        "Set advertised.listeners of each broker to an address of its own.",
    ))
}

fn capitalized(text: &str) -> String {
    let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
    first.to_uppercase() + rest
}

fn quorum_without_leader(facts: &Facts) -> Option<Finding> {
    facts.quorum.as_ref().filter(|quorum| quorum.leader.is_none())?;
    let told = facts.activity.shards.iter().flat_map(|shard| shard.silent_voters.iter().copied());
    let silent: BTreeSet<i32> = told.collect();
    let ids: Vec<&i32> = silent.iter().collect();
    let (why, advice) = match ids.len() {
        0 => (String::new(), "the coordinators (controllers) that are down".to_owned()),
        1 => (format!(": node {} doesn't answer", names(&ids)), format!("node {}", names(&ids))),
        _ => (format!(": nodes {} don't answer", names(&ids)), format!("nodes {}", names(&ids))),
    };
    Some(Finding::error(
        format!("The metadata quorum has lost its majority and has no leader{why}."),
        "No topic can be created or changed, and no partition gets a new leader when a broker fails.",
        format!("Start {advice}, or repair the network to them. More than half of all voters must run."),
    ))
}

fn quorum_behind(facts: &Facts) -> Option<Finding> {
    let quorum = facts.quorum.as_ref().filter(|quorum| quorum.leader.is_some())?;
    let behind: BTreeSet<i32> = quorum
        .voters
        .iter()
        .filter(|voter| Some(voter.id) != quorum.leader)
        .filter(|voter| voter.behind_ms.is_none_or(|ms| ms > VOTER_BEHIND_MS))
        .map(|voter| voter.id)
        .collect();
    if behind.is_empty() {
        return None;
    }
    let all = quorum.voters.len();
    let spare = (all - behind.len()).saturating_sub(all / 2 + 1);
    let effect = match spare {
        0 => "If one more fails, no topic can be changed, and partitions get no new leaders.".to_owned(),
        more => format!("The quorum can lose {more} more."),
    };
    let ids: Vec<&i32> = behind.iter().collect();
    let ports = closed_ports(facts);
    let step = if behind.iter().all(|id| ports.contains_key(id)) { "Open the peer port of" } else { "Start" };
    Some(Finding::warning(
        format!(
            "{} of {all} voters of the metadata quorum {} down or behind: node {}.",
            behind.len(),
            is_or_are(&behind),
            names(&ids)
        ),
        effect,
        format!(
            "{step} node {}, or look at its log. `ringlog cluster quorum` shows the progress.",
            names(&ids)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Broker, Quorum, Voter};
    use super::*;
    use ringlog_metrics::activity::{ClosedPort, FollowerActivity, ShardActivity};

    /// Creates a cluster with one partition and brokers 1 to 3. Broker 3 is down.
    fn facts(leader: Option<i32>, replicas: &[i32], in_sync: &[i32], min: usize) -> Facts {
        let broker = |id| Broker { id, address: format!("b{id}:9092"), problem: None };
        let partition = Partition {
            leader,
            replicas: replicas.to_vec(),
            in_sync: in_sync.to_vec(),
            ..Partition::default()
        };
        let topic = Topic {
            name: "t".to_owned(),
            min_in_sync: Some(min),
            partitions: vec![partition],
            ..Topic::default()
        };
        Facts { brokers: vec![broker(1), broker(2)], topics: vec![topic], ..Facts::default() }
    }

    fn all(facts: &Facts) -> Vec<String> {
        judges().iter().filter_map(|judge| judge(facts)).map(|finding| finding.problem).collect()
    }

    #[test]
    fn a_partition_has_one_finding_that_names_the_broker() {
        assert_eq!(all(&facts(Some(1), &[1, 2], &[1, 2], 2)), [""; 0]);
        let found = all(&facts(None, &[3], &[3], 1));
        assert_eq!(found, ["1 partition has no leader, because broker 3 is down."]);
        let found = all(&facts(Some(1), &[1, 2, 3], &[1, 2], 2));
        assert_eq!(found, ["1 partition lacks a replica, because broker 3 is down."]);
        let found = all(&facts(Some(1), &[1, 2, 3], &[1], 2));
        assert_eq!(found.len(), 1);
        assert!(
            found[0].contains("refuses records, because broker 3 is down, and broker 2 is behind"),
            "{found:?}"
        );
    }

    #[test]
    fn waiting_is_not_the_only_advice_if_all_brokers_of_a_leaderless_partition_run() {
        let advice = no_leader(&facts(None, &[1, 2], &[], 1)).unwrap().advice;
        assert!(advice.contains("--election-type unclean"), "{advice}");
    }

    #[test]
    fn a_broker_with_a_closed_peer_port_is_named_and_not_called_down() {
        let mut facts = facts(Some(1), &[1, 2, 3], &[1, 2], 2);
        let closed_ports = vec![ClosedPort { broker: 3, address: "b3:9093".to_owned() }];
        facts.activity.shards.push(ShardActivity { closed_ports, ..ShardActivity::default() });
        let expected = [
            "The other nodes can't connect to broker 3 at b3:9093.",
            "1 partition lacks a replica, because the other nodes can't connect to broker 3.",
        ];
        assert_eq!(all(&facts), expected);
    }

    #[test]
    fn a_follower_that_lags_comes_with_its_lag() {
        let mut facts = facts(Some(1), &[1, 2], &[1], 1);
        let followers = vec![FollowerActivity { broker: 2, partitions: 1, records: 5000 }];
        facts.activity.shards.push(ShardActivity { followers, ..ShardActivity::default() });
        assert_eq!(all(&facts), ["1 partition lacks a replica, because broker 2 is behind by 5000 records."]);
    }

    #[test]
    fn more_replicas_in_sync_than_there_are_is_a_mistake_of_the_settings() {
        let finding = too_few_in_sync(&facts(Some(1), &[1], &[1], 2)).unwrap();
        assert_eq!(finding.advice, "`ringlog topic alter t --set min.insync.replicas=1`");
    }

    #[test]
    fn addresses_that_clients_cannot_use_are_found() {
        let mut facts = facts(Some(1), &[1], &[1], 1);
        facts.brokers[0].address = "0.0.0.0:9092".to_owned();
        assert!(all(&facts)[0].contains("Broker 1 tells clients to connect to 0.0.0.0:9092"));
        facts.brokers[0].address = "[::]:9092".to_owned();
        assert_eq!(all(&facts).len(), 1);
        facts.brokers[0] = Broker { id: 1, address: "b:1".to_owned(), problem: Some("refused".to_owned()) };
        assert_eq!(all(&facts), ["Broker 1 can't be reached at b:1: refused."]);
        let broker = |id, address: &str| Broker { id, address: address.to_owned(), problem: None };
        facts.brokers = vec![broker(1, "b1:9092"), broker(2, "localhost:9092")];
        facts.bootstrap = vec!["127.0.0.1:9092".to_owned()];
        assert_eq!(all(&facts), [""; 0], "everything is on this machine");
        facts.bootstrap = vec!["b1:9092".to_owned()];
        assert_eq!(all(&facts), ["Broker 2 tells clients to connect to localhost:9092."]);
        facts.brokers[1].address = "b1:9092".to_owned();
        assert_eq!(all(&facts), ["Brokers 1 and 2 tell clients the same address, b1:9092."]);
    }

    #[test]
    fn the_quorum_needs_a_leader_and_a_spare_voter() {
        let voter = |id, behind_ms| Voter { id, behind_ms };
        let voters = vec![voter(1, Some(0)), voter(2, Some(100)), voter(3, Some(60_000))];
        let mut facts = Facts { quorum: Some(Quorum { leader: Some(1), voters }), ..Facts::default() };
        let finding = quorum_behind(&facts).unwrap();
        assert!(finding.problem.contains("1 of 3 voters"), "{finding:?}");
        assert!(finding.effect.contains("one more"), "{finding:?}");
        facts.quorum.as_mut().unwrap().leader = None;
        assert_eq!(all(&facts), ["The metadata quorum has lost its majority and has no leader."]);
        let silent_voters = vec![2, 3];
        facts.activity.shards.push(ShardActivity { silent_voters, ..ShardActivity::default() });
        assert!(all(&facts)[0].ends_with("no leader: nodes 2 and 3 don't answer."), "{facts:?}");
        facts.quorum = Some(Quorum { leader: Some(1), voters: vec![voter(1, None)] });
        assert_eq!(all(&facts), [""; 0]);
    }
}

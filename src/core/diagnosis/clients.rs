//! Clients that brokers refuse or throttle, and requests that keep failing.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, size, time};
use crate::{producers, rejections, transactions};
use ringlog_base::escape::shell_word;
use ringlog_base::{Order, SortedMap, plural};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::incidents::{Incident, IncidentKind};
use ringlog_metrics::recent_lines::shape;

/// A refusal is a warning from this many repetitions on. Fewer are a note, because people mistype passwords and names.
pub(crate) const REPEATED_MIN: u64 = 3;

/// A throttled client is reported once it has paused this long, if it also pauses for half of its time.
const PAUSED_MIN_MS: u64 = 5000;

/// An internal topic is created when a client first asks for a coordinator, which takes less than this time.
const NO_COORDINATOR_MS: u64 = 10_000;

/// An error that also comes at times in a healthy cluster is reported from this number and this time on, if it comes
/// once in the third time on average, and still does.
const FAILING_MIN: u64 = 10;
pub(crate) const FAILING_MS: u64 = 20_000;
const FAILING_INTERVAL_MS: u64 = 5000;

/// A client that opens this many connections a second to the cluster doesn't keep them.
const CONNECTIONS_PER_SECOND_MIN: u64 = 10;

/// Errors that say that the cluster can't serve a request, whatever the client does.
pub(crate) const OF_THE_CLUSTER: [&str; 15] = [
    "BROKER_NOT_AVAILABLE",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "FENCED_LEADER_EPOCH",
    "KAFKA_STORAGE_ERROR",
    "LEADER_NOT_AVAILABLE",
    "NOT_CONTROLLER",
    "NOT_COORDINATOR",
    "NOT_ENOUGH_REPLICAS",
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    "NOT_LEADER_OR_FOLLOWER",
    "OFFSET_NOT_AVAILABLE",
    "REPLICA_NOT_AVAILABLE",
    "REQUEST_TIMED_OUT",
    "UNKNOWN_LEADER_EPOCH",
    "UNKNOWN_SERVER_ERROR",
];

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = transactions::judge(facts);
    let storm = producers::storm(facts);
    // Each new producer opens new connections.
    let has_storm = storm.is_some();
    found.extend(storm);
    // Clients reject an expired certificate, which isn't their fault.
    let has_expired =
        facts.conditions().any(|(_, it)| matches!(it, Condition::Certificate { left_s: ..0, .. }));
    let incidents = merged(facts);
    found.extend(rejections::judge(facts, &incidents));
    let timeouts = incidents.iter().filter(|it| it.kind == IncidentKind::TransactionTimedOut);
    found.extend(timeouts.filter_map(|it| transactions::timed_out(it, &incidents)));
    for incident in incidents {
        found.extend(match incident.kind {
            IncidentKind::Throttled => throttled(&incident),
            IncidentKind::Rejected if incident.what == "COORDINATOR_NOT_AVAILABLE" => {
                no_coordinator(facts, &incident)
            }
            IncidentKind::ExpiredOnArrival => Some(with_count(producers::expired(&incident), &incident, 1)),
            IncidentKind::NewConnection if !has_storm => churn(&incident),
            IncidentKind::Denied => Some(denied(&incident)),
            IncidentKind::TlsFailed if has_expired => None,
            _ => disconnected(&incident),
        });
    }
    found
}

/// The incidents of all shards, with equal incidents added up, and the most frequent first.
fn merged(facts: &Facts) -> Vec<Incident> {
    let mut all: SortedMap<_, Incident> = SortedMap::new();
    for (_, condition) in facts.conditions() {
        let Condition::Incident(it) = condition else { continue };
        // The reasons of these kinds have ages, sizes or days, which differ from one event to the next.
        let what = match it.kind {
            IncidentKind::TlsFailed
            | IncidentKind::BadRequest
            | IncidentKind::Disconnected
            | IncidentKind::ExpiredOnArrival => shape(&it.what),
            _ => it.what.clone(),
        };
        let key = (it.kind, what, [&it.client, &it.host, &it.resource, &it.name, &it.detail.group]);
        let sum = all.entry(key).or_insert_with(|| Incident { count: 0, ..it.clone() });
        if it.ago_ms < sum.ago_ms {
            sum.what.clone_from(&it.what);
        }
        (sum.count, sum.ago_ms) = (sum.count + it.count, sum.ago_ms.min(it.ago_ms));
        if (it.paused_ms, it.span_ms) > (sum.paused_ms, sum.span_ms) {
            (sum.paused_ms, sum.span_ms) = (it.paused_ms, it.span_ms);
        }
    }
    let mut all: Vec<Incident> = all.into_values().collect();
    all.order_by_key(|incident| std::cmp::Reverse(incident.count));
    all
}

/// Finds a client that opens a connection for each piece of work. Scripts do so with `ringlog` on purpose.
fn churn(it: &Incident) -> Option<Finding> {
    let is_lasting = it.span_ms >= FAILING_MS && it.ago_ms < FAILING_INTERVAL_MS;
    let rate = it.count.saturating_mul(1000) / it.span_ms.max(1);
    (is_lasting && rate >= CONNECTIONS_PER_SECOND_MIN && it.client != "ringlog-cli").then(|| {
        Kind::Load.warning(
            format!("{} keeps opening new connections: {rate} a second for {}.", client(it), time(it.span_ms)),
            "Each connection costs a handshake, and perhaps a login.",
            "Make the application keep its producer, consumer or admin client, instead of creating one for each \
             request. If another finding says why its connections end, begin there.",
        )
    })
}

pub(crate) fn keeps_failing(it: &Incident) -> bool {
    let is_frequent = it.count >= FAILING_MIN.max(it.span_ms / FAILING_INTERVAL_MS);
    is_frequent && it.span_ms >= FAILING_MS && it.ago_ms < 2 * FAILING_INTERVAL_MS
}

/// Adds the requests that the cluster keeps failing, unless a finding about the nodes may explain that. A node's own
/// metrics are judged without the layout, and so without most explanations.
pub(crate) fn add_failing_requests(facts: &Facts, found: &mut Vec<Finding>) {
    let is_cause = |it: &Finding| it.level != Level::Note && it.kind <= Kind::FollowerBehind;
    if facts.layout.brokers.is_empty() || found.iter().any(is_cause) {
        return;
    }
    let failing = facts.incidents(IncidentKind::Failed);
    let failing = failing.filter(|(_, it)| keeps_failing(it) && OF_THE_CLUSTER.contains(&&*it.what));
    let by_error: SortedMap<_, _> = failing.map(|(id, it)| ((id, &it.what), it)).collect();
    for ((id, error), it) in by_error {
        let place = rejections::place(it);
        let finding = Kind::RequestsFail.warning(
            format!("Broker {id} keeps answering {} requests with {error}{place}.", it.resource),
            format!("{} gets this error, and perhaps others do.", client(it)),
            "No other finding explains it. Read the evidence, if there is any, and the client's log. A client that is \
             sent to the wrong broker, as by a load balancer at an advertised address, also gets errors about leaders.",
        );
        found.push(with_count(finding, it, FAILING_MIN).on(id));
    }
}

pub(crate) fn client(Incident { client, host, .. }: &Incident) -> String {
    if client.is_empty() { format!("A client at {host}") } else { format!("Client {client} at {host}") }
}

/// Says how often an incident has happened, and makes a rare incident a note.
pub(crate) fn with_count(mut finding: Finding, incident: &Incident, warning_min: u64) -> Finding {
    let (times, ago) = (plural(incident.count, "time"), time(incident.ago_ms));
    finding.effect += &format!(" That has happened {times}, last {ago} ago.");
    finding.at(if incident.count >= warning_min { Level::Warning } else { Level::Note })
}

fn denied(incident: &Incident) -> Finding {
    let Incident { client: principal, host, what, resource, name, .. } = incident;
    let [operation, resource] = [what, resource].map(|word| word.to_lowercase().replace('_', "-"));
    let (target, flag) = match resource.as_str() {
        "cluster" => ("the cluster".to_owned(), "--cluster".to_owned()),
        "user" => (format!("user {name}"), format!("--token-owner {}", shell_word(name))),
        _ => (format!("{resource} {name}"), format!("--{resource} {}", shell_word(name))),
    };
    // Describing a topic is only a client's first step.
    let grant = match (operation.as_str(), resource.as_str()) {
        ("describe", "topic") => "--producer` (or `--consumer --group GROUP`)".to_owned(),
        ("describe", "group") => "--operation read`".to_owned(),
        ("describe", "transactional-id") => "--operation write`".to_owned(),
        _ => format!("--operation {operation}`"),
    };
    let finding = Kind::ClientDenied.warning(
        format!("The ACLs don't allow {principal} at {host} to {operation} {target}."),
        "The client gets an authorization error.",
        format!(
            "If the client should be allowed: `ringlog acl add --principal {} {flag} {grant}. `ringlog acl list` shows \
             whether an ACL denies it.",
            shell_word(principal)
        ),
    );
    with_count(finding, incident, REPEATED_MIN)
}

fn disconnected(incident: &Incident) -> Option<Finding> {
    let (kind, problem, advice) = match incident.kind {
        IncidentKind::LoginFailed => (
            Kind::ClientLogin,
            "can't log in",
            "Correct the user, the password, sasl.mechanism and security.protocol of that client. `ringlog user list` \
             shows the users, and `ringlog user add` sets a password.",
        ),
        IncidentKind::TlsFailed => (
            Kind::ClientTls,
            "fails in the TLS handshake",
            "The client needs security.protocol SSL or SASL_SSL, must trust the authority of the broker's certificate, \
             and must use a name that the certificate has. If it shows a certificate, that must be valid and trusted.",
        ),
        IncidentKind::BadRequest => (
            Kind::ClientRejected,
            "sends requests that the broker can't serve",
            "Check that the client's security.protocol fits the listener, that its requests are below \
             socket.request.max.bytes, and that it is a Kafka client that isn't too old.",
        ),
        IncidentKind::Disconnected => (
            Kind::ClientRejected,
            "is disconnected because of a limit",
            "Look at the client's quotas (`ringlog quota list`), and whether it reads its responses. If the broker \
             lacks memory for requests, raise memory.bytes.",
        ),
        _ => return None,
    };
    let problem = format!("{} {problem}: {}.", client(incident), incident.what);
    Some(with_count(
        kind.warning(problem, "The broker closes its connections.", advice),
        incident,
        REPEATED_MIN,
    ))
}

/// Finds an internal topic that can't be created. Other causes of a missing coordinator have findings of their own.
fn no_coordinator(facts: &Facts, incident: &Incident) -> Option<Finding> {
    let is_lasting = incident.resource == "FindCoordinator" && incident.span_ms >= NO_COORDINATOR_MS;
    let have_leaders = facts.partitions().all(|(_, partition)| partition.leader.is_some());
    if !is_lasting || incident.ago_ms > NO_COORDINATOR_MS || !have_leaders {
        return None;
    }
    let (topic, users, setting) = match incident.detail.transactional_id.is_empty() {
        true => ("__consumer_offsets", "consumer group", "offsets.topic.replication.factor"),
        false => ("__transaction_state", "transaction", "transaction.state.log.replication.factor"),
    };
    if facts.layout.topics.iter().any(|it| it.name == topic) {
        return None;
    }
    let brokers = facts.layout.brokers.iter().filter(|broker| broker.is_active).count();
    Some(Kind::TopicSettings.warning(
        format!("{} finds no coordinator, because the topic {topic} can't be created.", client(incident)),
        format!("No {users} can work."),
        format!(
            "Start as many brokers as {setting} demands, or lower that setting to {brokers} on all brokers."
        ),
    ))
}

pub(crate) fn is_held_back(incident: &Incident) -> bool {
    incident.paused_ms >= PAUSED_MIN_MS && incident.paused_ms * 2 >= incident.span_ms
}

fn throttled(incident: &Incident) -> Option<Finding> {
    let Incident { what: quota, name: user, paused_ms, span_ms, rate, .. } = incident;
    let rate =
        if quota.ends_with("byte_rate") { format!("{} a second", size(*rate)) } else { rate.to_string() };
    is_held_back(incident).then(|| {
        Kind::ClientThrottled.warning(
            format!("{} (user {user}) is throttled by its quota {quota} of {rate}.", client(incident)),
            format!("It has to pause for {} of {}, so it falls behind or times out.", time(*paused_ms), time(*span_ms)),
            format!(
                "If that isn't intended, find the quota with `ringlog quota list`, and change it with `ringlog quota \
                 set {quota}=N` or `ringlog quota remove {quota}`, for the user, client ID or default that has it."
            ),
        )
    })
}

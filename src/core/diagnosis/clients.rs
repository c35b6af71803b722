//! Clients that brokers refuse or throttle, and transactions that hold up readers.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, size, time};
use ringlog_base::escape::shell_word;
use ringlog_base::plural;
use ringlog_metrics::condition::Condition;
use ringlog_metrics::incidents::{Incident, IncidentKind};
use std::collections::BTreeMap;

/// A refusal is a warning from this many repetitions on. Fewer are a note, because people mistype passwords and names.
const REPEATED_MIN: u64 = 3;

/// A throttled client is reported once it has paused this long, if it also pauses for half of its time.
const PAUSED_MIN_MS: u64 = 5000;

/// Clients ask for topics that are about to be created, so an unknown topic is reported only after this time.
const UNKNOWN_TOPIC_MS: u64 = 20_000;

/// An internal topic is created when a client first asks for a coordinator, which takes less than this time.
const NO_COORDINATOR_MS: u64 = 10_000;

/// A transaction is reported after this time. If its timeout is above the clients' default, so that its coordinator
/// won't end it soon, the shorter time applies.
const OPEN_MS: u64 = 45_000;
const OPEN_WITH_LONG_TIMEOUT_MS: u64 = 25_000;
const DEFAULT_TIMEOUT_MS: u64 = 60_000;

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = transactions(facts);
    // Clients reject an expired certificate, which isn't their fault.
    let has_expired =
        facts.conditions().any(|(_, it)| matches!(it, Condition::Certificate { left_s: ..0, .. }));
    for incident in merged(facts) {
        found.extend(match incident.kind {
            IncidentKind::Throttled => throttled(&incident),
            IncidentKind::Rejected if incident.what == "COORDINATOR_NOT_AVAILABLE" => {
                no_coordinator(facts, &incident)
            }
            IncidentKind::Rejected => rejected(&incident),
            IncidentKind::Denied => Some(denied(&incident)),
            IncidentKind::TlsFailed if has_expired => None,
            _ => disconnected(&incident),
        });
    }
    found
}

/// The incidents of all shards, with equal incidents added up, and the most frequent first.
fn merged(facts: &Facts) -> Vec<Incident> {
    let mut all: BTreeMap<_, Incident> = BTreeMap::new();
    for (_, condition) in facts.conditions() {
        let Condition::Incident(it) = condition else { continue };
        let key = (it.kind, [&it.client, &it.host, &it.what, &it.resource, &it.name]);
        let sum = all.entry(key).or_insert_with(|| Incident { count: 0, ..it.clone() });
        (sum.count, sum.ago_ms) = (sum.count + it.count, sum.ago_ms.min(it.ago_ms));
        if (it.paused_ms, it.span_ms) > (sum.paused_ms, sum.span_ms) {
            (sum.paused_ms, sum.span_ms) = (it.paused_ms, it.span_ms);
        }
    }
    let mut all: Vec<Incident> = all.into_values().collect();
    all.sort_by_key(|incident| std::cmp::Reverse(incident.count));
    all
}

fn client(Incident { client, host, .. }: &Incident) -> String {
    if client.is_empty() { format!("A client at {host}") } else { format!("Client {client} at {host}") }
}

/// Says how often an incident has happened, and makes a rare incident a note.
fn with_count(mut finding: Finding, incident: &Incident, warning_min: u64) -> Finding {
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
    let (topic, users, setting) = [
        ("__consumer_offsets", "consumer group", "offsets.topic.replication.factor"),
        ("__transaction_state", "transaction", "transaction.state.log.replication.factor"),
    ]
    .into_iter()
    .find(|(name, ..)| facts.layout.topics.iter().all(|topic| topic.name != *name))?;
    let brokers = facts.layout.brokers.iter().filter(|broker| broker.is_active).count();
    Some(Kind::TopicSettings.warning(
        format!("{} finds no coordinator, because the topic {topic} can't be created.", client(incident)),
        format!("No {users} can work."),
        format!(
            "Start as many brokers as {setting} demands, or lower that setting to {brokers} on all brokers."
        ),
    ))
}

fn rejected(incident: &Incident) -> Option<Finding> {
    let Incident { what: error, resource: api, name, .. } = incident;
    let topic = if name.is_empty() { "TOPIC" } else { name };
    // A producer doesn't retry a rejected record, so one rejection is a loss already.
    let (problem, advice, warning_min) = match error.as_str() {
        "MESSAGE_TOO_LARGE" | "RECORD_LIST_TOO_LARGE" => (
            "sends records that are too large",
            format!(
                "Send smaller records or batches, or raise the limit: `ringlog topic alter {topic} --set \
                 max.message.bytes=N`. A batch must also fit into segment.bytes."
            ),
            1,
        ),
        "INVALID_TIMESTAMP" => (
            "sends records whose times are too far from the broker's clock",
            "Correct the client's clock, or message.timestamp.after.max.ms and message.timestamp.before.max.ms of the \
             topic."
                .to_owned(),
            1,
        ),
        "INVALID_RECORD" | "CORRUPT_MESSAGE" => (
            "sends invalid records",
            "The client's error has the reason. Most often, records for a compacted topic have no key.".to_owned(),
            1,
        ),
        "UNKNOWN_TOPIC_OR_PARTITION" if incident.span_ms < UNKNOWN_TOPIC_MS || incident.client == "ringlog-cli" => {
            return None;
        }
        other => {
            let (problem, advice) = rejection(other);
            (problem, advice.to_owned(), REPEATED_MIN)
        }
    };
    let place = if name.is_empty() { String::new() } else { format!(" (topic {name})") };
    let problem = format!("{} {problem}{place}.", client(incident));
    let finding = Kind::ClientRejected.warning(problem, format!("Its {api} requests get {error}."), advice);
    Some(with_count(finding, incident, warning_min))
}

/// What an error says about a client, and the advice.
fn rejection(error: &str) -> (&'static str, &'static str) {
    match error {
        "UNKNOWN_TOPIC_OR_PARTITION" => (
            "keeps asking for a topic or partition that doesn't exist",
            "The client's log has the name. Correct the name, or create the topic: `ringlog topic create`.",
        ),
        "OFFSET_OUT_OF_RANGE" => (
            "asks for offsets that its partitions don't have, most likely because retention has deleted unread records",
            "Raise retention.ms or retention.bytes of the topics that it reads, or make the consumer faster.",
        ),
        "PRODUCER_FENCED" | "INVALID_PRODUCER_EPOCH" => (
            "is fenced: another producer has its transactional.id, or its transaction has timed out",
            "Give each producer a transactional.id of its own, or raise its transaction.timeout.ms.",
        ),
        "FENCED_INSTANCE_ID" => {
            ("shares its group.instance.id with another consumer", "Give each consumer an ID of its own.")
        }
        "INCONSISTENT_GROUP_PROTOCOL" => (
            "can't join its group, because the members have no assignor in common",
            "Give all members the same partition.assignment.strategy, or use another group.id.",
        ),
        "INVALID_SESSION_TIMEOUT" => (
            "can't join its group with its session.timeout.ms",
            "Choose a value between group.min.session.timeout.ms and group.max.session.timeout.ms.",
        ),
        "GROUP_MAX_SIZE_REACHED" => ("can't join a full group", "Stop members, or raise group.max.size."),
        "INVALID_TRANSACTION_TIMEOUT" => (
            "can't begin transactions with its transaction.timeout.ms",
            "Lower the value, or raise transaction.max.timeout.ms of the brokers.",
        ),
        "INVALID_REPLICATION_FACTOR" => (
            "wants a topic with more replicas than there are brokers",
            "Start more brokers, or lower the replication factor.",
        ),
        _ => ("gets an error that a retry doesn't cure", "The client's log has the details."),
    }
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
                 set {quota}=N` or `ringlog quota remove {quota}`, for the same --user or --client-id."
            ),
        )
    })
}

fn transactions(facts: &Facts) -> Vec<Finding> {
    const EFFECT: &str = "Consumers with isolation.level=read_committed get no newer records from";
    let mut open = Vec::new();
    for (_, condition) in facts.conditions() {
        let Condition::OpenTransaction { id, open_ms, timeout_ms, partitions } = condition else { continue };
        if *open_ms >= if *timeout_ms > DEFAULT_TIMEOUT_MS { OPEN_WITH_LONG_TIMEOUT_MS } else { OPEN_MS } {
            let finding = Kind::Transaction.warning(
                format!("The producer with the transactional ID {id} has left a transaction open for {}.", time(*open_ms)),
                format!("{EFFECT} {partitions} until it ends. It times out in {}.", time(timeout_ms.saturating_sub(*open_ms))),
                format!(
                    "If the producer is gone or stuck, `ringlog txn abort {}` discards the transaction. A lower \
                     transaction.timeout.ms of the producer limits the next wait.",
                    shell_word(id)
                ),
            );
            open.push((*open_ms, finding));
        }
    }
    open.sort_by_key(|(ms, _)| std::cmp::Reverse(*ms));
    let mut found: Vec<Finding> = open.into_iter().map(|(_, finding)| finding).collect();
    // A transaction that a coordinator knows, or may know, isn't hanging.
    if found.is_empty() && !facts.layout.brokers.is_empty() && facts.silent().is_empty() {
        for (_, condition) in facts.conditions() {
            let Condition::StableOffsetStuck { topic, partition, offset } = condition else { continue };
            found.push(Kind::Transaction.error(
                format!("A transaction is open in {topic}-{partition}, and nobody will end it."),
                format!("{EFFECT} there."),
                format!(
                    "`ringlog txn abort --topic {topic} --partition {partition} --start-offset {offset}`; `ringlog txn \
                     hanging` lists all."
                ),
            ));
        }
    }
    found
}

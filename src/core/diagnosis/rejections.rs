//! The errors that clients get because of what they ask for.

use crate::clients::{FAILING_MS, OF_THE_CLUSTER, REPEATED_MIN, client, keeps_failing, with_count};
use crate::error_codes::{Meaning, Patience, meaning};
use crate::facts::Facts;
use crate::finding::{Finding, Kind, names};
use crate::{groups, transactions};
use ringlog_base::escape::shell_word;
use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_metrics::incidents::{Incident, IncidentKind};

/// `ringlog` shows its errors to its user, and `doctor` provokes an error to learn which broker answers at an address.
const OWN_CLIENT: &str = "ringlog-cli";

/// Returns the findings, with the errors that name a cause before the errors that may follow from other problems.
pub(crate) fn judge(facts: &Facts, incidents: &[Incident]) -> Vec<Finding> {
    let is_meant = |it: &&Incident| match it.kind {
        IncidentKind::Rejected => it.what != "COORDINATOR_NOT_AVAILABLE",
        IncidentKind::Failed => it.client != OWN_CLIENT && !OF_THE_CLUSTER.contains(&&*it.what),
        _ => false,
    };
    let is_unknown = |it: &&Incident| matches!(&*it.what, "UNKNOWN_TOPIC_OR_PARTITION" | "UNKNOWN_TOPIC_ID");
    let (unknown, mut others): (Vec<&Incident>, Vec<_>) =
        incidents.iter().filter(is_meant).partition(is_unknown);
    others.retain(|it| !incidents.iter().any(|timeout| transactions::explains(timeout, it)));
    others.order_by_key(|it| meaning(&it.what, &it.resource).patience);
    let mut found = missing(facts, &unknown);
    found.extend(others.into_iter().filter_map(|it| rejected(facts, it)));
    found
}

fn lasts(it: &Incident) -> bool {
    it.count >= REPEATED_MIN && it.span_ms >= FAILING_MS
}

/// Formats what an error is about as ` (group g, topic t)`.
pub(crate) fn place(Incident { name, detail, .. }: &Incident) -> String {
    let parts = [("group", &detail.group), ("transactional ID", &detail.transactional_id), ("topic", name)];
    let known: Vec<String> = parts
        .iter()
        .filter(|(_, name)| !name.is_empty())
        .map(|(noun, name)| format!("{noun} {name}"))
        .collect();
    if known.is_empty() { String::new() } else { format!(" ({})", known.join(", ")) }
}

/// One finding for each missing topic, however many clients and APIs ask for it. Clients also ask for topics that are
/// about to be created, so the errors have to last.
fn missing(facts: &Facts, errors: &[&Incident]) -> Vec<Finding> {
    let mut by_topic: SortedMap<&str, Vec<&Incident>> = SortedMap::new();
    for it in errors.iter().copied().filter(|it| it.client != OWN_CLIENT) {
        // The ID of a deleted topic has no name any more, but its client also asks by name.
        let is_named = |other: &&Incident| {
            !other.name.is_empty() && (&other.client, &other.host) == (&it.client, &it.host)
        };
        let named = std::iter::once(it).chain(errors.iter().copied()).find(is_named);
        by_topic.entry(named.map_or("", |it| it.name.as_str())).or_default().push(it);
    }
    let mut by_topic = Vec::from_iter(by_topic);
    by_topic.order_by_key(|(topic, _)| topic.is_empty());
    by_topic.iter().filter_map(|(topic, errors)| missing_topic(facts, topic, errors)).collect()
}

fn missing_topic(facts: &Facts, topic: &str, errors: &[&Incident]) -> Option<Finding> {
    let (first, word) = (errors.iter().find(|it| lasts(it))?, shell_word(topic));
    let (what, advice) = match facts.layout.topics.iter().find(|it| it.name == topic) {
        Some(known) => {
            let count = known.partitions.len();
            let mut asked = errors.iter().filter_map(|it| it.detail.partition);
            let index = asked.find(|index| !usize::try_from(*index).is_ok_and(|index| index < count))?;
            (
                format!("partition {index} of topic {topic}, which has only {count}"),
                format!(
                    "Correct or restart the client, or add partitions: `ringlog topic alter {word} --partitions N`."
                ),
            )
        }
        None if topic.is_empty() => (
            "a topic that doesn't exist, or by the ID of a deleted topic".to_owned(),
            "The client's log has the name. If the topic was created again, restart the client.".to_owned(),
        ),
        None => (
            format!("topic {topic}, which doesn't exist"),
            format!(
                "Compare the spelling with `ringlog topic list`. If the topic was deleted or never created: \
                 `ringlog topic create {word}`."
            ),
        ),
    };
    let clients: SortedSet<String> =
        errors.iter().map(|it| format!("{} at {}", it.client, it.host)).collect();
    let effect = format!("Requests of {} get {}.", names(clients), first.what);
    let finding =
        Kind::ClientRejected.warning(format!("{} keeps asking for {what}.", client(first)), effect, advice);
    Some(with_count(finding, first, REPEATED_MIN))
}

fn rejected(facts: &Facts, it: &Incident) -> Option<Finding> {
    let Incident { what: error, resource: api, name, detail, .. } = it;
    let Meaning { patience, problem, advice } = meaning(error, api);
    let is_due = match patience {
        Patience::Never | Patience::FewTimes => true,
        Patience::Lasting => lasts(it),
        Patience::Frequent => keeps_failing(it),
    };
    if let Some(finding) = overtaken(facts, it) {
        return Some(finding);
    }
    let (problem, advice) = beyond_end(facts, it).unwrap_or_else(|| match problem {
        "" => (format!("keeps getting {error} for its {api} requests"), advice),
        known => (known.to_owned(), advice),
    });
    let mut effect = format!("Its {api} requests get {error}");
    effect.extend(detail.partition.map(|index| format!(", last in partition {index}")));
    effect.extend(detail.offset.map(|offset| format!(" at offset {offset}")));
    effect
        .extend((!detail.message.is_empty()).then(|| format!(": {}", detail.message.trim_end_matches('.'))));
    // No advice has both placeholders, so a name is never taken for a placeholder.
    let advice =
        match [("TOPIC", name), ("GROUP", &detail.group)].into_iter().find(|(word, _)| advice.contains(word))
        {
            Some((word, name)) if !name.is_empty() => advice.replace(word, &shell_word(name)),
            _ => advice.to_owned(),
        };
    let finding =
        Kind::ClientRejected.warning(format!("{} {problem}{}.", client(it), place(it)), effect + ".", advice);
    is_due.then(|| with_count(finding, it, if patience == Patience::Never { 1 } else { REPEATED_MIN }))
}

/// Finds a consumer whose next records were deleted.
fn overtaken(facts: &Facts, it: &Incident) -> Option<Finding> {
    let (topic, partition, offset) = (&it.name, it.detail.partition?, it.detail.offset?);
    let start = facts.missed_logs.get(&(topic.clone(), partition)).filter(|log| offset < log.start)?.start;
    let finding = Kind::ClientRejected.warning(
        format!(
            "{} has lost records of {topic}-{partition}: retention or a deletion removed them before it read them.{}",
            client(it),
            groups::retention(facts, topic)
        ),
        format!("It asked for offset {offset} and got {}. The log now starts at {start}.", it.what),
        format!(
            "Keep records longer (`ringlog topic alter {topic} --set retention.ms=N`, and retention.bytes), or make \
             the consumer read sooner."
        ),
    );
    // A consumer resets its offset after one error. But people try offsets out, and ask for 0 to get the oldest record.
    let may_be_trial = offset <= 0 || it.client == OWN_CLIENT;
    Some(with_count(finding, it, if may_be_trial { REPEATED_MIN } else { 1 }))
}

/// The problem and the advice for a fetch that has missed the log, and wasn't `overtaken`.
fn beyond_end(facts: &Facts, it: &Incident) -> Option<(String, &'static str)> {
    let (offset, log) = (it.detail.offset?, facts.missed_logs.get(&(it.name.clone(), it.detail.partition?))?);
    let advice =
        "Its offsets come from another cluster or an earlier topic, or the log has lost its end. Reset them.";
    Some((
        format!("asks for offset {offset}, beyond the end of a partition that now ends at {}", log.end),
        advice,
    ))
}

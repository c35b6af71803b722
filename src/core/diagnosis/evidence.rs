//! What the nodes have logged. A finding that doesn't know its cause shows the recent warnings instead of a guess, and a
//! line that no rule covers becomes a finding of its own.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, capitalized, numbered, time};
use ringlog_base::{Order, SortedMap, plural};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::incidents::IncidentKind;
use ringlog_metrics::recent_lines::{LoggedLine, shape};

/// Maximum number of lines of evidence in a finding.
const LINES_MAX: usize = 6;

/// A line is evidence for this long, and an error is a warning for as long.
const RECENT_MS: u64 = 600_000;

/// Warnings are a finding from this number and this time on, until they have ceased for the last time.
const REPEATED_MIN: u64 = 3;
const REPEATED_MS: u64 = 20_000;
const CEASED_MS: u64 = 60_000;

/// Modules whose lines describe how the node was set up, or what a busy node does at times. They explain no problem.
const ROUTINE: [&str; 5] =
    ["ringlog_cli", "ringlog_node::start", "ringlog_pages", "ringlog_rt::run", "ringlog_rt::drive"];

/// Modules whose problems have typed conditions, which also tell when the problem is over. Their lines are only evidence.
const TYPED: [&str; 24] = [
    "ringlog_api::admin",
    "ringlog_node::watch",
    "ringlog_rt::net::listen",
    "ringlog_shard::memory",
    "ringlog_shard_metadata::broker_epoch",
    "ringlog_shard_metadata::contact",
    "ringlog_shard_metadata::health",
    "ringlog_shard_metadata::logging",
    "ringlog_shard_metadata::registration",
    "ringlog_shard_tiering::objects",
    "ringlog_shard_partitions::damage",
    "ringlog_shard_replicas::roles",
    "ringlog_shard_partitions::set_aside",
    "ringlog_shard_partitions::shortage",
    "ringlog_shard_peers",
    "ringlog_shard_replication",
    "ringlog_shard_shares::background",
    "ringlog_storage::journal::load",
    "ringlog_storage::journal::search",
    "ringlog_storage::log",
    "ringlog_storage::files::reserve",
    "ringlog_storage::state::dir",
    "ringlog_storage::state::repairs",
    "ringlog_storage::tasks::repair",
];

/// Modules that log a problem once, and log again when it is over. Their problem lasts until then.
const LASTING: [&str; 3] = [CERTIFICATES, "ringlog_node::key_server", "ringlog_node::token_keys"];
const CERTIFICATES: &str = "ringlog_node::certificates";

fn is_in(modules: &[&str], line: &LoggedLine) -> bool {
    modules.iter().any(|module| line.module.starts_with(module))
}

/// Equal lines of several nodes.
struct Group<'a> {
    nodes: Vec<i32>,
    count: u64,
    last: &'a LoggedLine,
}

/// The groups of the lines that are meant: errors first, and the most recent first.
fn groups(facts: &Facts, is_meant: impl Fn(i32, &LoggedLine) -> bool) -> Vec<Group<'_>> {
    let mut groups: SortedMap<String, Group<'_>> = SortedMap::new();
    for (id, condition) in facts.conditions() {
        let Condition::Logged(line) = condition else { continue };
        if !is_in(&ROUTINE, line) && is_meant(id, line) {
            let group =
                groups.entry(shape(&line.text)).or_insert(Group { nodes: Vec::new(), count: 0, last: line });
            group.nodes.extend((!group.nodes.contains(&id)).then_some(id));
            group.count = group.count.saturating_add(line.count);
            group.last = std::cmp::min_by_key(group.last, line, |it| it.ago_ms);
        }
    }
    let mut groups: Vec<Group<'_>> = groups.into_values().collect();
    groups.order_by_key(|it| (!it.last.is_error, it.last.ago_ms));
    groups
}

fn line_text(nodes: &[i32], count: u64, ago_ms: u64, text: &str) -> String {
    format!("{}, {}, last {} ago: {text}", numbered("node", nodes), plural(count, "time"), time(ago_ms))
}

/// Whether a text has these words, and not only as a part of longer words or numbers.
pub(crate) fn has_words(text: &str, words: &str) -> bool {
    let goes_on = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    text.match_indices(words).any(|(at, _)| {
        let after = &text[at + words.len()..];
        // A dot may end the sentence, or be a part of a name.
        let is_longer = after.strip_prefix('.').unwrap_or(after).starts_with(goes_on);
        !is_longer && !text[..at].ends_with(|c| goes_on(c) || c == '.')
    })
}

/// The recent warnings by or about these nodes, and the last errors of their connections. Without nodes, all of them.
#[must_use]
pub fn recent_warnings(facts: &Facts, nodes: &[i32]) -> Vec<String> {
    let is_wanted = |id: i32| nodes.is_empty() || nodes.contains(&id);
    let is_about = |line: &LoggedLine| {
        nodes
            .iter()
            .any(|id| ["broker", "node"].iter().any(|it| has_words(&line.text, &format!("{it} {id}"))))
    };
    let logged = groups(facts, |id, line| line.ago_ms < RECENT_MS && (is_wanted(id) || is_about(line)));
    let mut errors = SortedMap::new();
    for kind in [IncidentKind::PeerUnreachable, IncidentKind::PeerRejected, IncidentKind::PeerInterrupted] {
        for (id, it) in
            facts.incidents(kind).filter(|(id, it)| is_wanted(*id) || it.name.parse().is_ok_and(is_wanted))
        {
            let (_, ids, count, ago_ms) =
                errors.entry((&it.name, shape(&it.what))).or_insert((&it.what, Vec::new(), 0_u64, it.ago_ms));
            ids.extend((!ids.contains(&id)).then_some(id));
            (*count, *ago_ms) = (count.saturating_add(it.count), it.ago_ms.min(*ago_ms));
        }
    }
    let mut errors = Vec::from_iter(errors);
    errors.order_by_key(|(_, (.., ago_ms))| *ago_ms);
    errors.truncate(LINES_MAX.saturating_sub(logged.len()).max(LINES_MAX / 3));
    let logged = logged.iter().take(LINES_MAX - errors.len());
    let logged = logged.map(|it| line_text(&it.nodes, it.count, it.last.ago_ms, &it.last.text));
    let errors = errors.iter().map(|((to, _), (what, ids, count, ago_ms))| {
        line_text(ids, *count, *ago_ms, &format!("calling node {to}: {what}"))
    });
    logged.chain(errors).collect()
}

/// The last error that a node has logged from one of these modules.
pub(crate) fn last_logged_error<'a>(facts: &'a Facts, node: i32, modules: &[&str]) -> Option<&'a str> {
    let all = groups(facts, |id, line| id == node && line.is_error && is_in(modules, line));
    all.first().map(|group| group.last.text.as_str())
}

/// Whether findings of this kind describe a symptom, whose cause only the log may have.
fn is_symptom(kind: Kind) -> bool {
    use Kind as K;
    let of_nodes =
        [K::NoController, K::NodeDown, K::PeerUnreachable, K::OutOfService, K::Fencings, K::Elections];
    let of_logs =
        [K::DiskFailed, K::NoFiles, K::Damage, K::CompactionStopped, K::NoLeader, K::FollowerBehind];
    of_nodes.contains(&kind) || of_logs.contains(&kind) || kind == K::RequestsFail
}

pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    for finding in found.iter_mut().filter(|it| is_symptom(it.kind)) {
        finding.evidence = recent_warnings(facts, &finding.brokers);
    }
    // The warnings about the end of a certificate have a condition too.
    let has_condition = |line: &LoggedLine| {
        is_in(&TYPED, line) || line.module == CERTIFICATES && line.text.contains("put a new one")
    };
    // The healthy nodes repeat warnings while another node has a problem.
    let has_cause = found.iter().any(|it| it.level != Level::Note && it.kind <= Kind::FollowerBehind);
    for Group { nodes, count, last } in groups(facts, |_, line| !has_condition(line)) {
        let is_lasting = is_in(&LASTING, last);
        let is_repeated =
            last.count >= REPEATED_MIN && last.span_ms >= REPEATED_MS && last.ago_ms < CEASED_MS;
        let is_shown = found.iter().flat_map(|it| &it.evidence).any(|it| it.ends_with(&last.text));
        if is_lasting && last.is_followed || !is_lasting && last.ago_ms >= RECENT_MS || is_shown {
            continue;
        }
        let level = if is_lasting || is_repeated && !has_cause || last.is_error {
            Level::Warning
        } else {
            Level::Note
        };
        let who =
            if let [id] = nodes[..] { facts.name(id) + " has" } else { numbered("node", &nodes) + " have" };
        let what = if last.is_error { "an error" } else { "a warning" };
        let finding = Kind::Logged.warning(
            format!("{} logged {what}: {}.", capitalized(&who), last.text),
            format!("That has happened {}, last {} ago.", plural(count, "time"), time(last.ago_ms)),
            "docs/reference/logs.md explains the line, and says what to do.",
        );
        found.push(Finding { brokers: nodes, ..finding.at(level) });
    }
}

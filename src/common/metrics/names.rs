//! Tests that documents, dashboards and alerts mention only metrics that exist, and that one document lists all
//! metrics.

use super::export::ShardTables;
use super::families::{FAMILIES, MetricFamily};
use super::table::MetricKind;
use ringlog_base::{Order, SortedSet};
use std::fmt::Write;

const DOCUMENT: &str = include_str!("../../../docs/reference/metrics.md");
const USERS: [(&str, &str); 3] = [
    ("docs/reference/metrics.md", DOCUMENT),
    ("config/grafana/ringlog.json", include_str!("../../../config/grafana/ringlog.json")),
    ("config/prometheus/alerts.yml", include_str!("../../../config/prometheus/alerts.yml")),
];

/// All metrics, sorted by name.
fn all() -> Vec<MetricFamily> {
    let tables = ShardTables::default();
    let in_tables = tables.metrics().into_iter().chain(tables.node.metrics()).map(|metric| metric.family);
    let mut all: Vec<MetricFamily> = in_tables.chain(FAMILIES.iter().copied()).collect();
    all.order_by_key(|family| family.name);
    all
}

/// Words of a text that look like names of metrics. Beginnings of names, such as `ringlog_cluster_*`, don't count.
fn names_in(text: &str) -> SortedSet<&str> {
    let words =
        text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.ends_with('_'));
    words
        .filter(|word| {
            ["ringlog_", "process_", "kafka_topic_", "kafka_consumergroup_"]
                .iter()
                .any(|it| word.starts_with(it))
        })
        .collect()
}

#[test]
fn dashboards_and_alerts_name_only_metrics_that_exist() {
    let mut names = SortedSet::new();
    for family in all() {
        let parts: &[&str] =
            if family.kind == MetricKind::Histogram { &["_bucket", "_sum", "_count"] } else { &[""] };
        names.extend(parts.iter().map(|part| family.full_name() + part));
        names.insert(family.full_name());
    }
    for (path, text) in USERS {
        let used = names_in(text);
        assert!(used.len() > 5, "{path}: names are found");
        let unknown: Vec<_> = used.into_iter().filter(|name| !names.contains(*name)).collect();
        assert!(unknown.is_empty(), "{path}: no such metrics: {unknown:?}");
    }
}

#[test]
fn the_document_has_every_metric() {
    const HEAD: &str = "| metric | type | meaning |\n|---|---|---|\n";
    let mut page = format!("{}{HEAD}", DOCUMENT.split_once(HEAD).expect("the page ends with the table").0);
    for family in all() {
        let _ = writeln!(page, "| `{}` | {} | {} |", family.full_name(), family.kind.name(), family.help);
    }
    expect_test::expect_file!["../../../docs/reference/metrics.md"].assert_eq(&(page + "<!-- to here -->\n"));
}

#[test]
fn names_and_help_texts_follow_prometheus_conventions() {
    for MetricFamily { name, kind, help } in all() {
        assert_eq!(name.ends_with("_total"), kind == MetricKind::Counter, "{name}");
        assert!(help.ends_with('.') && !help.contains(['"', '\\', '|', '\n']), "{name}: {help}");
        let units = ["_micros", "_ms", "_millis", "_percent", "_millionths", "_kib"];
        assert!(!units.iter().any(|unit| name.contains(unit)), "{name} isn't in base units");
    }
}

//! Names the settings in which two clusters differ, durability first. A broker that doesn't flush wins most comparisons.

use super::ComparedSide;
use crate::report::{ClusterOutcome, TableRow};
use ringlog_base::{Order, SortedSet};

/// Parts of the names of the settings that decide what an acknowledgement means.
const DURABILITY_WORDS: [&str; 6] =
    ["durability", "flush", "write.caching", "insync", "topic replicas", "unclean"];

fn value<'a>(cluster: &'a ClusterOutcome, key: &str) -> Option<&'a str> {
    let changed = || cluster.config.iter().find(|it| it.0 == key).map(|it| &it.1);
    cluster.settings.get(key).or_else(changed).map(String::as_str)
}

/// When a cluster acknowledges a record with acks=all: by the settings of Ringlog, Redpanda and Apache Kafka.
fn durability(cluster: &ClusterOutcome) -> &'static str {
    let is = |key, wanted: &[&str]| value(cluster, key).map(|it| wanted.contains(&it));
    let flushes = [
        is("durability", &["durable"]),
        is("topic write.caching", &["false", "disabled"]),
        is("topic flush.messages", &["1"]),
    ];
    match flushes.into_iter().max().flatten() {
        Some(true) => "flushes before it acknowledges",
        Some(false) => "acknowledges before it flushes",
        None => "doesn't say when it flushes",
    }
}

pub(super) fn differences(a: &ComparedSide, b: &ComparedSide) -> Vec<TableRow> {
    let sides = [a, b].map(|side| Vec::from_iter(side.runs.iter().map(|run| &run.cluster)));
    let both = |of: &dyn Fn(&ClusterOutcome) -> String| {
        sides
            .each_ref()
            .map(|side| Vec::from_iter(SortedSet::from_iter(side.iter().map(|it| of(it)))).join(" or "))
    };
    let mut rows = Vec::new();
    let [in_a, in_b] = both(&|cluster| durability(cluster).to_owned());
    if in_a != in_b {
        rows.push(TableRow::Warning(format!("the durability differs: A {in_a}, and B {in_b}")));
    }
    let clusters = || sides.iter().flatten();
    // A setting that only one kind of broker has is a difference if somebody has set it.
    let common = clusters()
        .flat_map(|it| it.settings.keys())
        .filter(|key| clusters().all(|it| it.settings.contains_key(*key)));
    let keys: SortedSet<&String> =
        common.chain(clusters().flat_map(|it| it.config.iter().map(|it| &it.0))).collect();
    let mut keys = Vec::from_iter(keys);
    keys.order_by_key(|key| {
        DURABILITY_WORDS.iter().position(|word| key.contains(word)).unwrap_or(usize::MAX)
    });
    for key in keys {
        let [in_a, in_b] =
            both(&|it| value(it, key).filter(|it| !it.is_empty()).unwrap_or("not set").to_owned());
        rows.extend((in_a != in_b).then(|| TableRow::Note(format!("{key} is {in_a} in A and {in_b} in B"))));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::comparison_text;
    use crate::report::RunOutcome;

    fn side(settings: &[(&str, &str)]) -> ComparedSide {
        let mut run = RunOutcome::default();
        run.cluster.settings =
            settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        ComparedSide { name: String::new(), runs: vec![run] }
    }

    #[test]
    fn weaker_durability_comes_first_also_between_two_defaults() {
        let ringlog = side(&[
            ("durability", "durable"),
            ("topic flush.messages", "9"),
            ("a", "1"),
            ("topic replicas", "3"),
        ]);
        let kafka = |flush| {
            side(&[("topic flush.messages", flush), ("a", "2"), ("own", "1"), ("topic replicas", "1")])
        };
        assert_eq!(
            comparison_text(&differences(&ringlog, &kafka("9"))),
            "warning: the durability differs: A flushes before it acknowledges, and B acknowledges before it flushes\n\
             topic replicas is 3 in A and 1 in B\na is 1 in A and 2 in B\n"
        );
        assert!(!comparison_text(&differences(&ringlog, &kafka("1"))).contains("warning"));
        assert!(differences(&ringlog, &ringlog).is_empty());
    }
}

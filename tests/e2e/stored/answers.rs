//! Asks a broker for all that it has stored.

use crate::broker::{WAIT_MAX, binary, wait_for};
use crate::commands::Cluster;
use serde_json::{Map, Value};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

/// The lines of JSON that each command has printed.
pub(super) type Answers = Map<String, Value>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// Only what a restore from the object store brings back.
    Store,
}

const QUESTIONS: [(&str, Scope); 22] = [
    ("consume cold --from earliest -e", Scope::Store),
    ("consume paid --from earliest -e", Scope::Store),
    ("consume paid --from earliest -e --read-committed", Scope::Store),
    ("consume table --from earliest -e", Scope::Store),
    ("consume plain --from earliest -e", Scope::All),
    ("consume open jobs copied promoted --from earliest -e", Scope::All),
    ("topic list", Scope::All),
    ("config describe --topic plain", Scope::Store),
    ("config describe --topic cold", Scope::Store),
    ("config describe --topic table", Scope::Store),
    ("config describe --group workers", Scope::Store),
    ("config describe --all-brokers", Scope::Store),
    ("user list", Scope::Store),
    ("acl list", Scope::Store),
    ("quota list", Scope::Store),
    ("group describe readers", Scope::Store),
    ("group describe copiers", Scope::All),
    ("group describe workers", Scope::All),
    ("txn describe billing", Scope::All),
    ("topic describe plain", Scope::All),
    ("mirror status", Scope::All),
    ("mirror status m", Scope::All),
];

/// Fields that depend on the time, the machine or the wording, and not on the stored data.
const PASSING: [&str; 9] =
    ["behind", "blocked", "coordinator", "copy", "delayed", "errors", "findings", "in_store", "oldest"];

/// Waits until the object store has everything, and asks all questions.
pub(super) fn ask(cluster: &Cluster) -> Answers {
    let url =
        cluster.broker.launch.args.iter().find(|it| it.starts_with("remote.storage.url")).expect("a store");
    // The command prints whole seconds.
    let written = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(1)).to_string();
    wait_for("a restore would find everything", || {
        let status = Command::new(binary()).args(["store", "status", "--set", url]).output().ok()?.stdout;
        let status = String::from_utf8(status).expect("text");
        (status.split_once("committed before ")?.1 > written.as_str()).then_some(())
    });
    QUESTIONS.into_iter().map(|(question, _)| (question.to_owned(), answer(cluster, question))).collect()
}

/// Each answer must become the expected one. Coordinators and restored topics take a moment after a start.
pub(super) fn compare(cluster: &Cluster, expected: &Answers, scope: Scope) {
    let begun = Instant::now();
    for (question, _) in QUESTIONS.into_iter().filter(|(_, of)| scope == Scope::All || *of == scope) {
        wait_for(question, || {
            let (found, expected) = (answer(cluster, question), &expected[question]);
            let is_whole = contains(&found, expected);
            assert!(
                is_whole || begun.elapsed() < WAIT_MAX / 3,
                "{question}:\n{found}\ninstead of\n{expected}"
            );
            is_whole.then_some(())
        });
    }
}

/// A later release may add fields, but no elements to lists.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| found.get(name).is_some_and(|it| contains(it, value)))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(it, value)| contains(it, value))
        }
        _ => found == expected,
    }
}

fn answer(cluster: &Cluster, question: &str) -> Value {
    let printed = cluster.run(&format!("{question} --json"), "").stdout;
    let values = serde_json::Deserializer::from_slice(&printed).into_iter::<Value>();
    let mut values = Vec::from_iter(values.map(|it| it.expect("valid JSON")));
    if question.starts_with("consume") {
        values = records(values, question.contains("table"));
    }
    values.iter_mut().for_each(drop_passing);
    Value::Array(values)
}

/// Orders records by their places. Of a table, only the present values count, because compaction may go on.
fn records(printed: Vec<Value>, is_table: bool) -> Vec<Value> {
    let place = |it: &Value| match is_table {
        true => (it["key"].to_string(), 0, 0),
        false => (
            it["topic"].to_string(),
            it["partition"].as_i64().unwrap_or(-1),
            it["offset"].as_i64().unwrap_or(-1),
        ),
    };
    let ordered = std::collections::BTreeMap::from_iter(printed.into_iter().map(|it| (place(&it), it)));
    ordered.into_values().filter(|it| !it["value"].is_null()).collect()
}

fn drop_passing(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !PASSING.contains(&name.as_str()));
            fields.values_mut().for_each(drop_passing);
        }
        Value::Array(values) => {
            // Of a mirror's other subjects, only those that are left out are stored.
            values.retain(|it| it["copy"] == "left out" || it["subject"].is_null());
            values.iter_mut().for_each(drop_passing);
        }
        _ => {}
    }
}

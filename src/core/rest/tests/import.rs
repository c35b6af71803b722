//! Moving in from another registry.

use super::*;

fn entry(subject: &str, version: i32, id: i32, schema: Value) -> Value {
    with(schema, json!({"subject": subject, "version": version, "id": id}))
}

#[test]
fn a_batch_keeps_ids_and_texts_and_can_be_sent_again() {
    let sorted = r#"{"fields": [], "name": "P", "type": "record"}"#;
    let guid = "00000000-0000-0000-0000-000000000009";
    let batch = json!({
        "versions": [
            entry("whole", 3, 70, referring("W", "P", "part")),
            entry("part", 1, 50, json!({"schema": sorted})),
            entry(":.eu:old", 1, 9, json!({"schema": "{broken", "deleted": true, "guid": guid})),
        ],
        "configs": [{"compatibilityLevel": "FULL"}, {"subject": ":.__GLOBAL:", "normalize": true}],
        "modes": [{"subject": "part", "mode": "READONLY"}],
        "idFloor": 1000,
    });
    let mut cluster = Cluster::default();
    let planned = cluster.ok("POST /import?dryRun=true", batch.clone());
    assert!(cluster.controller.is_empty() && cluster.audit.is_none());
    assert_eq!(cluster.ok("POST /import", batch.clone()), planned);
    assert_eq!([&planned["versions"], &planned["configs"], &planned["modes"]], [3, 1, 1]);
    assert_has(&planned["warnings"].to_string(), &["Version 1 of :.eu:old is kept", "__GLOBAL"]);
    assert_eq!(cluster.ok("POST /import", batch)["unchanged"], 5);
    assert_eq!(cluster.effects, "c");
    assert_eq!(cluster.get(&format!("/schemas/guids/{guid}"))["schema"], "{broken");
    assert_eq!(cluster.get("/schemas/ids/50")["schema"], sorted);
    assert_eq!(cluster.register("part", record("P", &[])), [50, 1]);
    assert_eq!(cluster.register("new", record("N", &[])), [1001, 1]);
}

#[test]
fn a_client_finds_the_schema_that_karapace_has_reprinted() {
    let json = |text: &str| json!({"schemaType": "JSON", "schema": text});
    let protobuf = |option: &str, more: &str| {
        let entry = format!("message StockEntry {{ {option} string key = 1; int32 value = 2; }}");
        let text =
            format!("syntax = 'proto3'; message M {{ repeated StockEntry stock = 1; {more} {entry} }}");
        json!({"schemaType": "PROTOBUF", "schema": text})
    };
    let versions =
        [entry("j", 1, 5, json(r#"{"maximum":1000.0,"type":"number"}"#)), entry("p", 1, 6, protobuf("", ""))];
    let mut cluster = Cluster::default();
    cluster.ok("POST /import", json!({"versions": versions}));
    assert_eq!(cluster.register("j", json(r#"{"type":"number","maximum":1e3}"#)), [5, 1]);
    let option = "option map_entry = true;";
    assert_eq!(cluster.register("p", protobuf(option, "")), [6, 1]);
    assert_eq!(cluster.register("p", protobuf(option, "int32 count = 2;")), [7, 2]);
}

#[test]
fn a_batch_with_a_conflict_changes_nothing() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    let before = cluster.controller.clone();
    for conflict in [entry("t", 1, 1, record("T", &[])), entry("s", 1, 8, record("T", &[]))] {
        cluster.fails(
            "POST /import",
            json!({"versions": [entry("u", 1, 5, record("U", &[])), conflict]}),
            42205,
        );
    }
    cluster.fails("POST /import", json!({"schemas": []}), 400);
    assert_eq!(cluster.controller, before);
}

#[test]
fn import_mode_takes_ids_and_never_overwrites() {
    let register = "POST /subjects/s/versions";
    let mut cluster = Cluster::default();
    cluster.register("other", record("O", &[]));
    cluster.fails(register, entry("s", 5, 100, record("R", &[])), 42205);
    cluster.fails("PUT /mode", json!({"mode": "IMPORT"}), 42205);
    cluster.ok("PUT /mode/s", json!({"mode": "import"}));
    cluster.fails(register, record("R", &[]), 42205);
    for _ in 0..2 {
        assert_eq!(cluster.register("s", entry("s", 5, 100, record("R", &[]))), [100, 5]);
        assert_eq!(cluster.register("s", json!({"id": 7, "schema": "{broken"})), [7, 6]);
    }
    cluster.fails(register, entry("s", 5, 101, record("Other", &[])), 42205);
    cluster.fails(register, entry("s", 9, 100, record("Other", &[])), 42205);
    cluster.ok("DELETE /mode/s", NONE);
    assert_has(&cluster.fails(register, record("R", &["a"]), 40901), &["Version 6 can't be compared"]);
}

#[test]
fn cycles_and_long_chains_of_references_end() {
    let link = |n: i32, next: i32| {
        let schema = referring(&format!("T{n}"), &format!("T{next}"), &format!("s{next}"));
        entry(&format!("s{n}"), 1, n, schema)
    };
    let versions = Vec::from_iter((1..=202).map(|n| link(n, n + 1)).chain([link(300, 301), link(301, 300)]));
    let mut cluster = Cluster::default();
    cluster.ok("POST /import", json!({"versions": versions}));
    let source = |id| cluster.broker.source_of(&ringlog_registry::SchemaKey::of("", id));
    assert_has(&source(1).unwrap_err(), &["at most 200"]);
    assert_has(&source(202).unwrap_err(), &["version 1 of s203"]);
    assert_eq!(Vec::from_iter(source(300).unwrap().files.iter().map(|it| &it.0)), ["T300", "T301", ""]);
    cluster.user = Some(User(|_, _| false));
    cluster.fails("GET /subjects/s300/versions/1", NONE, 40301);
}

//! `ringlog schema`, and subjects in `apply` and `produce`, against a real broker.
#![expect(clippy::disallowed_methods, reason = "the tests write the files that the commands read")]

use crate::broker::{TestDir, wait_for};
use crate::commands::Cluster;
use serde_json::{Value, json};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;

fn with_field(field: &str) -> String {
    ORDER.replace("}]", &format!("}},{field}]"))
}

struct Registry {
    cluster: Cluster,
    url: String,
    files: TestDir,
}

impl Registry {
    fn start(name: &str) -> Self {
        let cluster = Cluster::start_in(TestDir::new(name), &|launch| {
            launch.set("schema.registry.listener", "127.0.0.1:0")
        });
        let url = wait_for("the registry's URL", || {
            Some(
                cluster
                    .broker
                    .launch
                    .output()
                    .split_once("schema registry: ")?
                    .1
                    .split_once('\n')?
                    .0
                    .to_owned(),
            )
        });
        Registry { cluster, url, files: TestDir::new(&format!("{name}-files")) }
    }

    /// Writes a file as Windows saves it, and returns its path.
    fn save(&self, name: &str, text: &str) -> String {
        let path = self.files.0.join(name);
        std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("it can be written");
        path.display().to_string()
    }

    fn line(&self, arguments: &str) -> String {
        format!("{arguments} --schema-registry {}", self.url)
    }

    fn expect(&self, arguments: &str) -> String {
        self.cluster.expect(&self.line(arguments), "")
    }

    fn json(&self, arguments: &str) -> Value {
        self.cluster.json(&self.line(arguments))
    }

    fn refused(&self, arguments: &str) -> String {
        self.cluster.refused(&self.line(arguments))
    }
}

#[test]
fn a_subject_is_registered_compared_and_deleted() {
    let it = Registry::start("schema-subject");
    let first = it.save("Order.AVSC", ORDER);
    assert_eq!(
        it.json(&format!("schema register a/b {first}")),
        json!({ "subject": "a/b", "version": 1, "id": 1 })
    );
    let breaking = it.save("new.avsc", &with_field(r#"{"name":"price","type":"int"}"#));
    assert!(it.refused(&format!("schema check a/b {breaking}")).contains("price"));
    assert_eq!(it.json("schema settings a/b --level forward")["level"], "FORWARD");
    assert_eq!(it.json(&format!("schema register a/b {breaking}"))["version"], 2);
    assert!(it.expect("schema diff a/b").contains("\n+     {\"name\": \"price\", \"type\": \"int\"}\n"));
    let shown = it.save("shown.avsc", &it.expect("schema show --id 1"));
    assert_eq!(it.json(&format!("schema register a/b {shown}"))["version"], 1);
    assert_eq!(it.json("schema settings a/b --reset")["level"], "BACKWARD");

    it.expect("schema settings 7 --set alias=a/b");
    it.expect("schema settings seven --set alias=7");
    assert!(it.refused("schema delete 7 --dry-run").contains("7 is an alias of a/b"));
    assert!(it.refused("schema settings :.eu --level full").contains("ends with a colon"));

    it.expect("schema delete a/b 1");
    assert_eq!(it.json("schema list")["subjects"][0]["versions"], 1);
    assert_eq!(it.json("schema list a/b --deleted")["versions"][0]["deleted"], true);
    assert!(it.expect("schema delete a/b --permanent --dry-run").contains("ID 2 become unreadable"));
    it.cluster.expect("topic create t --set value.schema.validation=id --set schema.subject.prefix=a/", "");
    assert!(it.refused("schema delete a/b --permanent").contains("may hold records with the ID"));
    assert_eq!(it.json("schema show a/b")["version"], 2, "a refusal changes nothing");
    it.cluster.expect("topic delete t", "");
    assert_eq!(it.json("schema delete a/b --permanent")["versions"], json!([1, 2]));
    assert_eq!(it.expect("schema list --deleted"), "no subjects\n");
}

#[test]
fn an_import_keeps_ids_catches_up_and_stops_at_a_conflict() {
    let (old, new) = (Registry::start("schema-import-old"), Registry::start("schema-import-new"));
    let record = |subject: &str, version: i32, id: i32, text: &str| {
        let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": version });
        format!(
            "{key}|{}\n",
            json!({ "subject": subject, "version": version, "id": id, "schema": text, "deleted": version == 1 })
        )
    };
    let produce = |records: &str| old.cluster.expect("produce _schemas --separator |", records);
    old.cluster.expect("topic create _schemas --partitions 1", "");
    let level = r#"{"keytype":"CONFIG","subject":"a"}|{"compatibilityLevel":"NONE"}"#;
    produce(&(record("a", 1, 7, ORDER) + &record(":.eu:a", 4, 7, "\"int\"") + level));
    old.expect("schema import --from-topic --dry-run");
    assert_eq!(old.expect("schema list --deleted"), "no subjects\n");
    assert_eq!(old.json("schema import --from-topic")["changed_versions"], 2);

    let import = format!("schema import --from-registry {}", old.url);
    assert_eq!(new.json(&import)["changed_versions"], 2);
    produce(&record("a", 2, 8, "\"long\""));
    assert_eq!(old.json("schema import --from-topic")["changed_versions"], 1);
    assert_eq!([1, 0].map(|_| new.json(&import)["changed_versions"].clone()), [1, 0]);
    assert_eq!(new.json("schema list a --deleted"), old.json("schema list a --deleted"));
    assert_eq!(new.json("schema show :.eu:a")["id"], 7);
    assert_eq!(new.json(&format!("schema register a {}", new.save("a.avsc", "\"null\"")))["id"], 200_001);

    produce(&(record("b", 2, 9, ORDER) + &record("a", 3, 10, "\"float\"")));
    let refusal = new.refused(&format!("schema import --from-topic --source {}", old.cluster.broker.address));
    assert!(refusal.contains("version 3 of a has the ID 10 in the source, but 200001 here"), "{refusal}");
    new.refused("schema show b");

    new.expect("schema delete a 3");
    new.expect("schema settings a --mode readonly");
    new.expect(&format!("schema import --from-topic --source {}", old.cluster.broker.address));
    let ids = new.json("schema list a --deleted")["versions"].as_array().unwrap().clone();
    assert_eq!(Vec::from_iter(ids.iter().map(|it| it["id"].clone())), [7, 8, 10, 200_001]);
}

#[test]
fn a_plan_tries_out_levels_and_references_before_they_exist() {
    let it = Registry::start("schema-declared");
    let guide = include_str!("../../docs/guide/apply.md")
        .split("```toml\n")
        .nth(2)
        .and_then(|it| it.split("```").next());
    let text = format!(
        "{}\n[[subject]]\nname = 'item'\nschema-file = 'item.proto'\n",
        guide.expect("the guide has a subject")
    );
    let save = |text: &str, items: &str, order: &str| {
        it.save("item.proto", &format!("syntax = \"proto3\";\nmessage Item {{}}\n{items}"));
        it.save(
            "order.proto",
            &format!("// Sold.\nsyntax = \"proto3\";\nimport \"item.proto\";\nmessage Order {{ {order} }}"),
        );
        it.save("cluster.toml", text)
    };
    let file = save(&text, "", "Item item = 1;");
    assert_eq!([3, 0].map(|_| it.json(&format!("apply {file}"))["applied"].clone()), [3, 0]);
    assert!(it.cluster.refused(&format!("plan {file}")).contains("--schema-registry"));

    save(&text, "message Gift {}", "Gift item = 1;");
    assert!(it.refused(&format!("apply {file}")).contains("cluster.toml:1: subject orders-value"));
    assert_eq!(it.json("schema show item")["version"], 1);
    save(&text.replace("FULL", "NONE"), "message Gift {}", "Gift item = 1;");
    let plan = it.expect(&format!("plan {file}"));
    assert!(plan.contains("+   Gift item = 1;") && !plan.contains("Sold"), "{plan}");
    assert_eq!(it.json(&format!("apply {file}"))["applied"], 3);

    let pinned = text.replace(r#"subject = "item" }"#, r#"subject = "item", version = 3 }"#);
    let refusal = it.refused(&format!("plan {}", it.save("pinned.toml", &pinned)));
    assert!(refusal.contains("version 3 of item, which the registry lacks"), "{refusal}");

    let exported = it.save("export.toml", &it.expect("export"));
    assert_eq!(it.json(&format!("plan {exported} --check")), json!({ "changes": [], "deletions": [] }));
    for (text, flag, applied) in
        [("topic = []", " --delete", 0), ("subject = []", "", 0), ("subject = []", " --delete", 2)]
    {
        assert_eq!(it.json(&format!("apply {}{flag}", it.save("none.toml", text)))["applied"], applied);
    }
}

#[test]
fn an_export_has_the_subjects_of_copied_topics() {
    let (source, copy) = (Registry::start("schema-export-source"), Registry::start("schema-export-copy"));
    source.cluster.expect("topic create orders --partitions 1", "");
    source.expect(&format!("schema register orders-value {}", source.save("order.avsc", ORDER)));
    copy.cluster.expect(&format!("mirror create m --source {}", source.cluster.broker.address), "");
    wait_for("the copy", || copy.cluster.expect("topic list", "").contains("orders").then_some(()));
    let exported =
        wait_for("the subject", || Some(copy.expect("export")).filter(|it| it.contains("orders-value")));
    assert!(exported.contains("\n# [[subject]]\n") && !exported.contains("\n[["), "{exported}");
    for text in [exported.as_str(), "subject = []"] {
        assert_eq!(copy.json(&format!("apply {} --delete", copy.save("cluster.toml", text)))["applied"], 0);
    }
}

#[cfg(feature = "schemas")]
#[test]
fn what_consume_prints_is_produced_as_the_same_bytes() {
    let it = Registry::start("schema-produce");
    it.expect(&format!("schema register key {}", it.save("key.avsc", ORDER)));
    it.expect(&format!(
        "schema register value {}",
        it.save("a.proto", "syntax = 'proto3'; message A { int32 n = 1; } message B { int32 n = 1; }")
    ));
    for topic in ["first", "copy"] {
        it.cluster.expect(&format!("topic create {topic} --partitions 1"), "");
    }
    let produce =
        it.line("produce first --separator | --null - --key-schema key --value-schema 2 --value-message B");
    let ran = it.cluster.run(&produce, "{\"id\":1}|{\"n\":2}\r\n\n{\"id\":1}|-\n{\"id\":\"x\"}|{}\n");
    let problem = String::from_utf8_lossy(&ran.stderr);
    assert!(
        !ran.status.success() && problem.contains("line 4 has a key") && problem.contains("field id"),
        "{problem}"
    );
    it.cluster.expect(&it.line("produce copy --input json"), &it.expect("consume first -e --json"));
    let raw = |topic| it.cluster.expect(&format!("consume {topic} -e --json"), "").replace(topic, "");
    assert_eq!(raw("copy"), raw("first"));
    assert!(
        raw("copy").contains(r#""value":"\u0000\u0000\u0000\u0000\u0002\u0002\u0002\b\u0002""#),
        "{}",
        raw("copy")
    );
}

#[cfg(feature = "schemas")]
#[test]
fn consume_reads_an_id_in_the_context_of_the_topics_prefix_or_subject() {
    let it = Registry::start("schema-context");
    it.expect(&format!("schema register orders-value {}", it.save("order.avsc", ORDER)));
    let refund = it.save("pay.avsc", &ORDER.replace("id", "cents"));
    assert_eq!(it.json(&format!("schema register :.us:acme.Refund {refund}"))["id"], 1);
    it.cluster.expect("topic create pay --set schema.subject.prefix=:.us:acme.", "");
    it.cluster.expect(&it.line("produce pay --value-schema :.us:acme.Refund"), "{\"cents\":5}\n");
    assert_eq!(it.expect("consume pay -e"), "{\"cents\":5}\n");
    it.expect(&format!("schema register :.us:pay-value {refund}"));
    it.cluster.expect("topic alter pay --unset schema.subject.prefix", "");
    it.cluster.expect(&it.line("produce pay --input json"), &it.expect("consume pay -e --json"));
    assert_eq!(it.expect("consume pay -e"), "{\"cents\":5}\n".repeat(2));
}

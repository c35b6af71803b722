//! Tests the console's JSON API (`docs/guide/console.md`) against a real broker.
#![expect(clippy::disallowed_types, reason = "the test's client is a plain socket")]

use crate::broker::client::{now_ms, one_record_batch};
use crate::broker::{BrokerProcess, Launch, TestDir, WAIT_MAX, wait_for};
use ringlog_base::ErrorCode;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// A broker and the address of its console.
struct Console {
    broker: BrokerProcess,
    address: String,
}

impl Console {
    fn start(dir: &TestDir) -> Self {
        let broker = Launch::new(dir).shards(2).set("admin.listen", "127.0.0.1:0").start();
        Console { address: broker.admin_address(), broker }
    }

    /// Sends a request and returns the status and the body.
    fn send(&self, head: &str, body: &str) -> (u16, String) {
        let mut socket = TcpStream::connect(&self.address).expect("the console is served");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a time limit");
        let (address, length) = (&self.address, body.len());
        let request = format!("{head}\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}");
        socket.write_all(request.as_bytes()).expect("the request is read");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a whole response");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        (status, body.to_owned())
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = self.send(&format!("GET /api/{path} HTTP/1.1"), "");
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    fn change(&self, name: &str, body: &Value) -> (u16, Value) {
        let head = format!("POST /api/change/{name} HTTP/1.1\r\nContent-Type: application/json");
        let (status, body) = self.send(&head, &body.to_string());
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    /// Makes a change, and checks that its preview says the same and changes nothing.
    fn change_after_preview(&self, name: &str, mut body: Value, unchanged: &str) -> Value {
        let before = self.get(unchanged);
        body["preview"] = json!(true);
        let (status, preview) = self.change(name, &body);
        assert_eq!((status, &preview["done"]), (200, &json!(false)), "{preview}");
        assert_eq!(self.get(unchanged), before, "a preview of {name} changes nothing");
        body["preview"] = json!(false);
        if preview["offsets"].is_object() {
            body["offsets"] = preview["offsets"].clone();
        }
        let (status, done) = self.change(name, &body);
        assert_eq!((status, &done["done"]), (200, &json!(true)), "{done}");
        assert_eq!(done["steps"], preview["steps"]);
        done
    }

    /// Appends a compressed batch with these keys.
    fn produce(&self, partition: i32, keys: &[&str]) {
        let mut batch = BatchBuilder::new(Codec::Zstd, now_ms());
        for key in keys {
            batch = batch.record(now_ms(), Some(key.as_bytes()), Some(br#"{"paid":true}"#));
        }
        let produced = self.broker.client().produce("orders", partition, batch.build()).expect("an answer");
        assert_eq!(produced.0, ErrorCode::None);
    }

    fn keys(&self, query: &str) -> Vec<String> {
        let found = self.get(&format!("messages?topic=orders&{query}"));
        let keys = found["messages"].as_array().expect("a list").iter();
        keys.map(|message| message["key"]["text"].as_str().expect("a key").to_owned()).collect()
    }
}

#[test]
fn a_search_finds_no_record_before_its_time_and_tells_an_empty_key_from_others() {
    let dir = TestDir::new("console-filters");
    let (console, now) = (Console::start(&dir), now_ms());
    console.broker.client().create_topic("orders", 1, &[]);
    let records = [("ahead", now + 60_000), ("old", now - 1), ("", now), ("new", now + 1)];
    let batch = records.into_iter().fold(BatchBuilder::new(Codec::None, now), |batch, (key, ms)| {
        batch.record(ms, Some(key.as_bytes()), None)
    });
    let produced = console.broker.client().produce("orders", 0, batch.record(now - 1, None, None).build());
    assert_eq!(produced.expect("an answer").0, ErrorCode::None);
    assert_eq!(console.keys(&format!("from=time&at={now}")), ["ahead", "", "new"]);
    assert_eq!(console.keys("from=oldest&key=&whole_key=true"), [""]);
}

#[test]
fn the_console_shows_and_changes_a_broker() {
    let dir = TestDir::new("console");
    let console = Console::start(&dir);
    let topic = json!({ "name": "orders", "partitions": 2, "settings": { "retention.ms": "86400000" } });
    let created = console.change_after_preview("create-topic", topic.clone(), "topics");
    assert_eq!(created["steps"][0], "Create the topic orders with 2 partitions and 1 replica of each.");
    let (status, again) = console.change("create-topic", &topic);
    assert_eq!(status, 400, "{again}");
    assert!(again["error"].as_str().is_some_and(|text| text.contains("TOPIC_ALREADY_EXISTS")), "{again}");

    console.produce(0, &["a", "b", "c"]);
    console.produce(1, &["x"]);
    assert_eq!(console.keys("partition=0&from=newest&limit=2"), ["c", "b"]);
    assert_eq!(console.keys("partition=0&from=oldest&limit=2"), ["a", "b"]);
    assert_eq!(console.keys("partition=0&from=offset&at=1"), ["b", "c"]);
    assert_eq!(console.keys("from=newest&key=x"), ["x"]);
    assert_eq!(console.keys("from=time&at=0").len(), 4);
    let far = now_ms() + 3_600_000;
    assert_eq!(console.keys(&format!("from=time&at={far}")).len(), 0);
    let (status, _) = console.send("GET /api/messages?topic=orders&from=offset HTTP/1.1", "");
    assert_eq!(status, 400, "the offset is missing");

    let shown = console.get("topic?name=orders");
    assert_eq!(shown["partitions"][0]["end"], 3);
    assert_eq!(shown["partitions"][1]["isr"], json!([shown["partitions"][1]["leader"]]));
    assert!(shown["partitions"][0]["bytes"].as_i64().is_some_and(|bytes| bytes > 0), "{shown}");
    let traffic = console.get("traffic");
    assert_eq!(traffic["topics"]["orders"]["records_in"], 4, "{traffic}");
    assert_eq!(traffic["topics"]["orders"]["bytes_out"], 0, "the console is no consumer");
    let cluster = console.get("cluster");
    assert_eq!((&cluster["partitions"], &cluster["offline"]), (&json!(2), &json!(0)), "{cluster}");
    assert_eq!(cluster["brokers"][0]["id"], cluster["controller"]);
    assert!(cluster["brokers"][0]["free_bytes"].as_i64().is_some_and(|bytes| bytes > 0), "{cluster}");
    let report = console.get("findings");
    assert!(report["disks"][0]["record_bytes"].as_i64().is_some_and(|bytes| bytes > 0), "{report}");

    let quota = json!({ "entity": { "user": null }, "quotas": { "producer_byte_rate": 1024 } });
    console.change_after_preview("quotas", quota, "quotas");
    assert_eq!(console.get("quotas")["entries"][0]["quotas"], json!({ "producer_byte_rate": 1024.0 }));
    assert_eq!(console.get("acls"), json!({ "enforced": false, "acls": [] }));
    let record = json!({ "topic": "orders", "partition": 1, "key": "y", "value": "unpaid" });
    assert_eq!(console.change_after_preview("produce", record, "messages?topic=orders")["offset"], 1);
    assert_eq!(console.keys("from=oldest&value=unpaid"), ["y"]);

    let headers = json!([{ "name": "shop", "value": "a=b" }, { "name": "till", "value": "1" }]);
    console.change("produce", &json!({ "topic": "orders", "partition": 1, "key": "yy", "headers": headers }));
    assert_eq!(console.keys("from=time&at=0&key=y&whole_key=true"), ["y"]);
    assert_eq!(console.keys("key=y&header=shop%3Da%3Db&header=till%3D1"), ["yy"]);
    assert_eq!(console.keys("header=shop%3Da%3Db&header=till%3D2").len(), 0);

    let settings =
        json!({ "topic": "orders", "settings": { "retention.ms": null, "max.message.bytes": "2000000" } });
    let changed = console.change_after_preview("topic-settings", settings, "topic?name=orders");
    assert!(changed["steps"].to_string().contains("to 2000000"), "{changed}");
    let settings = console.get("topic?name=orders")["settings"].clone();
    let is_set = |name: &str| {
        let mut all = settings.as_array().expect("a list").iter();
        all.find(|setting| setting["name"] == name).map(|setting| setting["set"] == true)
    };
    assert_eq!([is_set("retention.ms"), is_set("max.message.bytes")], [Some(false), Some(true)]);

    let deleted = console.change_after_preview("delete-topic", json!({ "topic": "orders" }), "topics");
    assert!(deleted["steps"].to_string().contains("6 at most"), "{deleted}");
    assert!(!console.get("topics").to_string().contains("orders"));
    console.broker.stop();
}

#[test]
fn the_console_sets_the_offsets_of_a_group() {
    let dir = TestDir::new("console-groups");
    let console = Console::start(&dir);
    console.broker.client().create_topic("orders", 2, &[]);
    console.produce(0, &["a", "b", "c"]);
    let offsets = json!({ "group": "billing", "topic": "orders", "to": "offset", "at": 1 });
    let done = console.change_after_preview("group-offsets", offsets, "groups");
    assert_eq!(done["offsets"], json!({ "0": 1, "1": 0 }));
    let lag = wait_for("the lag", || {
        let lag = console.get("lag")["groups"]["billing"].clone();
        (lag["records"] == 2).then_some(lag)
    });
    assert_eq!((&lag["partitions"], &lag["topics"]), (&json!(2), &json!(["orders"])));
    let partitions = console.get("lag?group=billing")["partitions"].clone();
    assert!(partitions.to_string().contains(r#""committed":1"#), "{partitions}");
    assert_eq!(console.get("groups")["groups"][0]["name"], "billing");
    assert_eq!(console.get("group?name=billing")["state"], "Empty");
    assert!(console.get("rebalances?group=billing")["rebalances"].is_array());
    assert!(console.get("requests")["slowest"].is_array());
}

#[test]
fn an_export_gets_no_records_while_its_quota_is_exceeded() {
    let dir = TestDir::new("console-quota");
    let console = Console::start(&dir);
    let mut client = console.broker.client();
    client.create_topic("orders", 1, &[]);
    for _ in 0..2 {
        client.produce("orders", 0, one_record_batch(&[b'x'; 100_000])).expect("an answer");
    }
    // The first batch uses up the quota of more than a day.
    let entity = vec![EntityData { entity_type: "client-id".into(), entity_name: Some("console".into()) }];
    let ops = vec![OpData { key: "consumer_byte_rate".into(), value: 1.0, remove: false }];
    let quota = AlterClientQuotasRequest { entries: vec![EntryData { entity, ops }], validate_only: false };
    client.call::<AlterClientQuotasResponse>((49, 1), &quota).expect("an answer");
    for records in [1, 0] {
        let answer = console.get("messages?topic=orders&export=true&from=oldest");
        assert_eq!(answer["messages"].as_array().map(Vec::len), Some(records));
        assert!(answer["throttle_ms"].as_i64() > Some(0) && answer["cursor"].is_string());
    }
}

#[test]
fn other_web_sites_change_nothing() {
    let dir = TestDir::new("console-sites");
    let console = Console::start(&dir);
    let post = |headers: &str| {
        let head = format!("POST /api/change/create-topic HTTP/1.1\r\n{headers}");
        console.send(&head, r#"{"name": "evil"}"#).0
    };
    assert_eq!(post("Content-Type: text/plain"), 403);
    assert_eq!(post("Content-Type: application/json\r\nOrigin: http://evil.example"), 403);
    assert_eq!(post("Content-Type: application/json\r\nSec-Fetch-Site: cross-site"), 403);
    assert_eq!(console.get("topics"), json!({ "topics": [] }));
    let (_, page) = console.send("GET / HTTP/1.1\r\nAccept: text/html", "");
    assert!(page.contains("<!doctype html>"), "{page}");
    let (_, list) = console.send("GET / HTTP/1.1\r\nAccept: */*", "");
    assert!(list.starts_with("pages of this broker"), "{list}");
}

#[test]
fn a_tiered_topic_shows_its_bytes_in_the_store_and_what_a_change_would_delete() {
    let dir = TestDir::new("console-tiered");
    let broker =
        Launch::new(&dir).set("admin.listen", "127.0.0.1:0").set("remote.upload.interval.ms", 200).start();
    let console = Console { address: broker.admin_address(), broker };
    let settings = json!({ "remote.storage.enable": "true", "local.retention.ms": "1" });
    console.change("create-topic", &json!({ "name": "t", "partitions": 1, "settings": settings }));
    console.change("produce", &json!({ "topic": "t", "value": "old" }));
    let cold =
        || Some(console.get("topic?name=t")["partitions"][0].take()).filter(|it| it["local_start"] == 1);
    let bytes = wait_for("the disk is freed", cold)["store_bytes"].as_i64().expect("a size");
    assert!(bytes > 0);
    assert_eq!(console.get("topics")["topics"][0]["store_bytes"], bytes);
    let preview = |name, ms| {
        console.change(name, &json!({ "topic": "t", "settings": { "retention.ms": ms }, "preview": true })).1
    };
    for name in ["topic-settings", "delete-topic"] {
        let steps = preview(name, "1")["steps"].to_string();
        assert!(steps.contains(&format!("on the disks and {bytes} B in the object store")), "{steps}");
    }
    assert_eq!(["1", "-1"].map(|ms| preview("topic-settings", ms)["destroys"].take()), [true, false]);
    assert_eq!(console.get("topic?name=t")["partitions"][0]["start"], 0);
}

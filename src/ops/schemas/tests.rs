//! Decodes records in a real child process, which is this test program.

use crate::process::Launcher;
use crate::registry::{Registry, Servers};
use crate::{Framed, Reading, RecordPart, SchemaId, SchemaRegistry, SchemaType};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(crate) struct FakeServers {
    documents: BTreeMap<String, Value>,
    pub(crate) now: Instant,
    pub(crate) requests: usize,
    pub(crate) is_away: bool,
}

impl Default for FakeServers {
    fn default() -> Self {
        FakeServers { documents: BTreeMap::new(), now: Instant::now(), requests: 0, is_away: false }
    }
}

impl FakeServers {
    pub(crate) fn add(&mut self, id: i32, document: Value) {
        self.documents.insert(format!("/schemas/ids/{id}"), document);
    }

    pub(crate) fn add_subject(&mut self, subject: &str, document: Value) {
        self.documents.insert(format!("/subjects/{subject}/versions/1?deleted=true"), document);
    }
}

impl Servers for FakeServers {
    fn now(&self) -> Instant {
        self.now
    }

    fn get(&mut self, path: &str) -> Result<(u16, Option<Vec<u8>>), String> {
        self.requests += 1;
        match self.documents.get(path) {
            _ if self.is_away => Err("Away.".to_owned()),
            Some(document) => Ok((200, Some(document.to_string().into()))),
            None => Ok((404, Some(br#"{"error_code": 40403}"#.into()))),
        }
    }

    fn disconnect(&mut self) {}
}

pub(crate) fn reference(name: &str) -> Value {
    json!({ "name": name, "subject": name, "version": 1 })
}

/// Only a child process has this variable, which `Launcher` sets, and no other.
fn is_child() -> bool {
    std::env::vars_os().map(|(name, _)| name).eq(["MIMALLOC_ARENA_RESERVE"])
}

#[test]
fn decoder_process() {
    if is_child() {
        // The program runs the decoder on its main thread, whose stack is larger than a test's.
        let _ = std::thread::Builder::new().stack_size(8 << 20).spawn(crate::run_decoder).unwrap().join();
    }
}

#[test]
fn idle_process() {
    if is_child() {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    }
}

fn registry(servers: FakeServers) -> SchemaRegistry {
    let launcher = Launcher {
        arguments: &["--test-threads=1", "--exact", "tests::decoder_process"],
        time_max: Duration::from_secs(120),
    };
    SchemaRegistry { registry: Registry::default(), servers: Box::new(servers), launcher }
}

/// A registry whose schemas have the IDs from 1 on. Each has all the references.
fn with_schemas(schema_type: &str, texts: &[&str], references: &[(&str, &str)]) -> SchemaRegistry {
    let mut servers = FakeServers::default();
    references.iter().for_each(|(name, text)| servers.add_subject(name, json!({ "schema": text })));
    let references: Value = references.iter().map(|(name, _)| reference(name)).collect();
    for (id, text) in (1..).zip(texts) {
        servers.add(id, json!({ "schema": text, "schemaType": schema_type, "references": references }));
    }
    registry(servers)
}

fn framed(id: i32, payload: &[u8]) -> Framed<'_> {
    Framed { id: SchemaId::Number(id), indexes: Vec::new().into(), payload: payload.into() }
}

/// The JSON and the note of each payload, with the first schema.
fn read<const N: usize>(mut registry: SchemaRegistry, payloads: [&[u8]; N]) -> [String; N] {
    let mut decoder = registry.decoder();
    payloads.map(|payload| shown(decoder.decode(&framed(1, payload))))
}

fn shown(reading: Reading) -> String {
    reading.json.into_iter().chain(reading.note).collect::<Vec<_>>().join(" ")
}

fn avro(schema: &Value, payload: &[u8]) -> String {
    let [text] = read(with_schemas("AVRO", &[&schema.to_string()], &[]), [payload]);
    text
}

fn long(number: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost_reflect::prost::encoding::encode_varint(
        ((number << 1) ^ (number >> 63)).cast_unsigned(),
        &mut bytes,
    );
    bytes
}

fn record(name: &str, fields: &[(&str, Value)]) -> Value {
    let fields: Value = fields.iter().map(|(name, kind)| json!({ "name": name, "type": kind })).collect();
    json!({ "type": "record", "name": name, "fields": fields })
}

#[test]
fn avro_keeps_the_order_of_fields_and_shows_unions_as_their_values() {
    let state = json!({ "type": "enum", "name": "State", "symbols": ["NEW", "PAID"] });
    let fields = [
        ("z", json!(["null", "string"])),
        ("state", state),
        ("again", json!({ "type": "array", "items": "State" })),
        ("map", json!({ "type": "map", "values": "float" })),
        ("a", json!("bytes")),
    ];
    let payload = [
        &b"\x02\x04hi\x02\x02\0\0\x04\x02y"[..],
        &0.1f32.to_le_bytes(),
        b"\x02x",
        &f32::NAN.to_le_bytes(),
        b"\0\x02\xff",
    ];
    let expected = r#"{"z":"hi","state":"PAID","again":["NEW"],"map":{"x":"NaN","y":0.1},"a":"/w=="}"#;
    assert_eq!(avro(&record("shop.Order", &fields), &payload.concat()), expected);
    assert_eq!(avro(&json!("string"), b"\x02k"), r#""k""#);
    assert_eq!(avro(&json!("bytes"), b"\xff"), r#""/w==""#);
}

#[test]
fn logical_types_of_avro_are_readable() {
    let logical =
        |kind: &str, name: &str| json!({ "type": kind, "logicalType": name, "precision": 9, "scale": 2 });
    for (schema, payload, expected) in [
        (logical("bytes", "decimal"), b"\x04\xf8\x30".to_vec(), r#""-20.00""#),
        (logical("int", "date"), long(-1), r#""1969-12-31""#),
        (logical("int", "time-millis"), long(3_600_500), r#""01:00:00.500""#),
        (logical("long", "time-micros"), long(-5), "-5"),
        (logical("long", "timestamp-millis"), long(-1), r#""1969-12-31T23:59:59.999Z""#),
        (logical("long", "timestamp-millis"), long(i64::MAX), "9223372036854775807"),
        (logical("long", "local-timestamp-micros"), long(1), r#""1970-01-01T00:00:00.000001""#),
        (logical("string", "uuid"), b"\x04no".to_vec(), r#""no""#),
        (logical("long", "unheard-of"), long(7), "7"),
    ] {
        assert_eq!(avro(&schema, &payload), expected, "{schema}");
    }
}

#[test]
fn avro_finds_types_inside_of_references_and_ignores_wrong_defaults() {
    let price = json!({ "type": "fixed", "name": "Price", "size": 1, "logicalType": "decimal", "precision": 2, "scale": 1 });
    let mut item = record("shop.Item", &[("price", price.clone())]);
    item["fields"][0]["default"] = json!(["nonsense"]);
    let refund = record("shop.Refund", &[("sum", json!("Price")), ("fee", price)]);
    let references = [("item", &*item.to_string()), ("refund", &*refund.to_string())];
    let found = read(
        with_schemas("AVRO", &[r#"["shop.Item", "shop.Refund"]"#], &references),
        [b"\0\x0f", b"\x02\x01\x02"],
    );
    assert_eq!(found, [r#"{"price":"1.5"}"#, r#"{"sum":"0.1","fee":"0.2"}"#]);
}

#[test]
fn avro_may_have_names_that_its_specification_forbids() {
    let state = json!({ "type": "enum", "name": "State", "namespace": "db-1", "symbols": ["on-hold"] });
    let schema = record("db-1.2026.Value", &[("größe", state), ("old state", json!("db-1.State"))]);
    assert_eq!(avro(&schema, &[0, 0]), r#"{"größe":"on-hold","old state":"on-hold"}"#);
}

#[test]
fn avro_that_ends_early_is_not_filled_with_nulls() {
    for last in [json!("string"), json!("boolean"), json!(["null", "int"])] {
        let text = avro(&record("R", &[("first", json!("int")), ("last", last)]), &[2]);
        assert!(text.starts_with("The bytes can't be read"), "{text}");
    }
}

#[test]
fn bytes_that_only_begin_like_a_record_with_a_schema_are_not_misread() {
    let number = 0x0102_0304_i64.to_be_bytes();
    let key = Framed::find(RecordPart::Key, &number, std::iter::empty()).unwrap();
    for (schema_type, text) in
        [("AVRO", "\"long\""), ("PROTOBUF", "message A { optional int32 a = 1; }"), ("JSON", "{}")]
    {
        let reading = with_schemas(schema_type, &[text], &[]).decoder().decode(&key);
        assert!(reading.json.is_none() && reading.note.unwrap().starts_with("The bytes can't be read"));
    }
}

const SHOP: &str = r#"
    syntax = "proto3";
    package shop;
    import "confluent/meta.proto";
    import "customer.proto";
    import "google/protobuf/any.proto";
    import "google/protobuf/timestamp.proto";
    import "google/type/date.proto";
    import "google/type/dayofweek.proto";
    message Order {
        int64 order_id = 1 [(confluent.field_meta) = { doc: "x" }];
        crm.Customer customer = 2;
        google.protobuf.Timestamp at = 3;
        google.type.Date due = 4;
        google.type.DayOfWeek day = 5;
    }
    message Box {
        map<string, int32> sizes = 1;
        message Label { google.protobuf.Any content = 1; }
        message CountsEntry { option map_entry = true; string key = 1; int32 value = 2; }
        repeated CountsEntry counts = 2;
    }"#;

fn shop() -> SchemaRegistry {
    let customer = "syntax = 'proto3'; package crm; message Customer { string name = 1; }";
    with_schemas("PROTOBUF", &[SHOP], &[("customer.proto", customer)])
}

#[test]
fn protobuf_has_references_and_well_known_types() {
    let [order, more, other] = read(
        shop(),
        [
            b"\0\x08\x07\x12\x03\x0a\x01A\x1a\x02\x08\x3c\x22\x02\x10\x02",
            b"\0\x28\x01\x48\x01",
            b"\0\x48\x01",
        ],
    );
    let expected = r#"{"order_id":"7","customer":{"name":"A"},"at":"1970-01-01T00:01:00Z","due":{"year":0,"month":2,"day":0},"day":"DAY_OF_WEEK_UNSPECIFIED"}"#;
    assert_eq!(order, expected);
    assert_eq!(
        more,
        r#"{"order_id":"0","day":"MONDAY"} The schema lacks fields, which aren't shown: 9 of shop.Order."#
    );
    assert!(other.ends_with("they have no field of shop.Order."), "{other}");
}

#[test]
fn message_indexes_choose_the_type() {
    let [second, nested, without_map, beyond, negative] = read(
        shop(),
        [b"\x02\x02\x12\x05\x0a\x01k\x10\x03", b"\x04\x02\x02", b"\x04\x02\0", b"\x02\x04", b"\x01"],
    );
    assert_eq!([second, nested, without_map], [r#"{"sizes":{},"counts":{"k":3}}"#, "{}", "{}"]);
    assert!(beyond.contains("no message type") && negative.contains("no message type"));
    let in_header = Framed { indexes: vec![2, 2].into(), ..framed(1, b"") };
    assert_eq!(shown(shop().decoder().decode(&in_header)), r#"{"sizes":{},"counts":{}}"#);
}

#[test]
fn an_any_of_an_unknown_type_keeps_its_bytes() {
    let label =
        |name: &[u8; 12]| [&b"\x04\x02\x02\x0a\x15\x0a\x0ea/"[..], name, b"\x12\x03\x0a\x01A"].concat();
    let [known, unknown] = read(shop(), [&label(b"crm.Customer"), &label(b"crm.Supplier")]);
    assert!(known.ends_with(r#"crm.Customer","name":"A"}}"#), "{known}");
    assert!(unknown.ends_with(r#""type_url":"a/crm.Supplier","value":"CgFB"}}"#), "{unknown}");
}

#[test]
fn json_keeps_its_digits_and_becomes_one_line() {
    let reading = with_schemas("JSON", &["{}"], &[]).decoder().decode(&framed(1, b"{\r\n \"a b\": 1.10\n}"));
    let json = Some(r#"{"a b": 1.10}"#.to_owned());
    assert_eq!(reading, Reading { schema_type: Some(SchemaType::Json), json, note: None });
}

#[test]
fn hostile_avro_gets_a_note() {
    let list = record("Node", &[("next", json!(["null", "Node"]))]);
    let text = avro(&list, &[&[2; 40][..], &[0]].concat());
    assert!(text.starts_with(r#"{"next":{"next":"#), "{text}");
    let long_name = "n".repeat(100_000);
    for (schema, payload) in [
        (list, vec![2; 1 << 20]),
        (record("Endless", &[("again", json!("Endless"))]), vec![]),
        (json!({ "type": "array", "items": "null" }), long(1 << 40)),
        (json!("string"), long(1 << 40)),
        (json!({ "type": "fixed", "name": "F", "size": 1_u64 << 40 }), vec![]),
        (
            json!({ "type": "array", "items": record("R", &[(&long_name, json!("null"))]) }),
            [long(200), long(0)].concat(),
        ),
    ] {
        let text = avro(&schema, &payload);
        assert!(text.starts_with("The bytes can't be read") && text.len() < 500, "{text:.500}");
    }
}

#[test]
fn the_next_record_is_decoded_after_the_decoder_has_crashed() {
    let mut registry = with_schemas("JSON", &["{}", "{}"], &[]);
    let mut decoder = registry.decoder();
    for (id, what) in [(1, "record"), (2, "schema")] {
        assert_eq!(shown(decoder.decode(&framed(1, b"7"))), "7");
        decoder.process.as_mut().unwrap().kill();
        let note = shown(decoder.decode(&framed(id, b"7")));
        assert!(note.starts_with(&format!("The decoder has crashed on this {what}")), "{note}");
    }
    assert_eq!(shown(decoder.decode(&framed(1, b"7"))), "7");
    assert!(shown(decoder.decode(&framed(2, b"7"))).contains("crashed"), "the schema isn't tried again");
}

#[test]
fn a_decoder_that_hangs_is_ended() {
    let mut registry = with_schemas("JSON", &["{}"], &[]);
    registry.launcher =
        Launcher { arguments: &["--exact", "tests::idle_process"], time_max: Duration::from_millis(300) };
    let [note] = read(registry, [b"7"]);
    assert!(note.ends_with("takes too long."), "{note}");
}

#[test]
fn a_confined_process_gets_no_more_than_its_memory() {
    const BYTES_MAX: usize = 64 << 20;
    if is_child() {
        ringlog_rt::confine_process(c"confined", BYTES_MAX as u64).unwrap();
        let fits = |bytes| std::hint::black_box(&mut Vec::<u8>::new()).try_reserve(bytes).is_ok();
        return assert_eq!((fits(BYTES_MAX / 4), fits(2 * BYTES_MAX)), (true, false));
    }
    let mut child = std::process::Command::new("/proc/self/exe");
    child.args(["--exact", "tests::a_confined_process_gets_no_more_than_its_memory"]);
    let output = child.env_clear().env("MIMALLOC_ARENA_RESERVE", "0").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn nothing_is_decoded_after_the_deadline() {
    let mut registry = with_schemas("JSON", &["{}"], &[]);
    let mut decoder = registry.decoder();
    decoder.set_deadline(Instant::now());
    assert!(shown(decoder.decode(&framed(1, b"1"))).contains("no time left"));
}

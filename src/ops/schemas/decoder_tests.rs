//! Avro and Protobuf, through the child process.

use super::*;
use crate::RecordPart;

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

//! JSON becomes Avro and Protobuf, and is printed the same again.

use crate::MessageType;
use crate::avro::AvroSchema;
use crate::child::JsonText;
use crate::protobuf::ProtobufSchema;
use ringlog_payload::Misfit;
use serde_json::{Value, json};

/// What `consume` prints of the record that the JSON becomes, or the misfit.
fn shown(encoded: Result<Vec<u8>, Misfit>, decode: impl Fn(&[u8], &mut JsonText)) -> String {
    let mut json = JsonText::default();
    match encoded {
        Ok(bytes) => decode(&bytes, &mut json),
        Err(Misfit { field, cause }) => return format!("{field}: {cause}"),
    }
    String::from_utf8(json.0).unwrap()
}

fn avro(schema: &Value, json: &str) -> String {
    let schema = AvroSchema::new(&[(String::new(), schema.to_string())]).unwrap();
    shown(schema.encode(json.as_bytes()), |bytes, out| schema.decode(bytes, out).unwrap())
}

fn logical(kind: &str, name: &str) -> Value {
    json!({ "type": kind, "name": "F", "size": 12, "logicalType": name, "precision": 5, "scale": 2 })
}

#[test]
fn each_avro_type_takes_what_is_printed_for_it() {
    for (schema, texts) in [
        (
            json!(["null", "boolean", "float", "double", "int", "long"]),
            "null true 0.1 0.123456789 16777217 -9223372036854775808 \"NaN\"",
        ),
        (json!("double"), "2.2250738585072014e-308 0.21291890726713458 \"-Infinity\""),
        (json!("bytes"), r#""/w==" """#),
        (
            json!({ "type": "map", "values": { "type": "array", "items": "bytes" } }),
            r#"{} {"a":[],"é":["/w=="]}"#,
        ),
        (json!([{ "type": "enum", "name": "E", "symbols": ["A", "B"] }, "string"]), r#""B" "C""#),
        (logical("bytes", "decimal"), r#""-20.00" "0.00" "999.99""#),
        (logical("fixed", "decimal"), r#""-0.01" "1.28""#),
        (logical("bytes", "big-decimal"), r#""-123456789012345678901234567890.5""#),
        (logical("fixed", "duration"), r#"{"days":2,"millis":3,"months":1}"#),
        (logical("int", "date"), r#""1969-12-31" "0001-01-01" 2147483647"#),
        (logical("int", "time-millis"), r#""01:00:00.500" -5"#),
        (logical("long", "timestamp-millis"), r#""1969-12-31T23:59:59.999Z" 9223372036854775807"#),
        (logical("long", "timestamp-nanos"), r#""1677-09-21T00:12:43.145224192Z""#),
        (logical("long", "local-timestamp-micros"), r#""1970-01-01T00:00:00.000001""#),
    ] {
        texts.split(' ').for_each(|text| assert_eq!(avro(&schema, text), text, "{schema}"));
    }
}

#[test]
fn avro_rounds_nothing() {
    for (schema, text) in [
        (json!("int"), "2147483648"),
        (json!("long"), "1.5"),
        (json!("float"), "1e39"),
        (logical("bytes", "decimal"), r#""1.005""#),
        (logical("bytes", "decimal"), r#""1000""#),
        (logical("bytes", "decimal"), r#""1e999999999""#),
        (logical("long", "timestamp-millis"), r#""2026-01-31T00:00:00.0001Z""#),
    ] {
        assert!(avro(&schema, text).starts_with(": it must be"), "{text}");
    }
}

#[test]
fn avro_fills_in_defaults_and_names_the_field_that_is_wrong() {
    let event = |name| json!({ "type": "record", "name": name, "fields": [{ "name": "id", "type": "int" }] });
    let order = json!({ "type": "record", "name": "shop.Order", "fields": [
        { "name": "tag", "type": "bytes", "default": "\u{ff}" },
        { "name": "events", "type": { "type": "array", "items": [event("Paid"), event("Sent")] }, "default": [] },
        { "name": "next", "type": ["null", "Order"] },
    ] });
    for (json, expected) in [
        (
            r#"{"next":null,"events":[{"shop.Sent":{"id":1}}]}"#,
            r#"{"tag":"/w==","events":[{"id":1}],"next":null}"#,
        ),
        (r#"{"next":{"next":{}}}"#, "next.next.next: it is missing, and has no default"),
        (r#"{"nxt":null}"#, "nxt: the schema has no such field"),
        (r#"{"events":[{"id":"1"}]}"#, "events.0.id: it must be of the type int"),
        (r#"{"events":[7]}"#, "events.0: it must be of a type in [shop.Paid, shop.Sent]"),
        (
            r#"{"events":[{"id":1}]}"#,
            r#"events.0: it fits shop.Paid and shop.Sent; write {"shop.Paid": ...} to choose"#,
        ),
    ] {
        assert_eq!(avro(&order, json), expected);
    }
}

#[test]
fn protobuf_finds_its_message_and_names_the_field_that_is_wrong() {
    let text = "package shop; import 'google/protobuf/any.proto';
        message Order { repeated Item items = 1; optional google.protobuf.Any more = 2; message Item { required int64 unit_price = 1; } }";
    let schema = ProtobufSchema::new(&[(String::new(), text.to_owned())]).unwrap();
    let shown = |json: &str| {
        shown(schema.encode(None, json.as_bytes(), true), |bytes, out| {
            _ = schema.decode(&[], bytes, out).unwrap()
        })
    };
    let more = r#"{"@type":"type.googleapis.com/ringlog.UnknownType","type_url":"x/Y","value":"/w=="}"#;
    let order = format!(r#"{{"items":[{{"unit_price":"7"}}],"more":{more}}}"#);
    assert_eq!(shown(&order), order);
    assert!(shown(r#"{"items":[{"unitPrice":true}]}"#).starts_with("items[0].unitPrice: invalid type"));
    assert_eq!(shown(r#"{"items":[{}]}"#), ": the field shop.Order.Item.unit_price is required");
    for message in [MessageType::Name("Order.Item".to_owned()), MessageType::Indexes(vec![0, 0])] {
        assert_eq!(schema.encode(Some(message), br#"{"unit_price":1}"#, true), Ok(vec![4, 0, 0, 8, 1]));
    }
}

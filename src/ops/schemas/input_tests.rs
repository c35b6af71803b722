//! JSON becomes Avro and Protobuf, and is printed the same again.

use crate::MessageType;
use crate::avro::AvroSchema;
use crate::avro_input::long;
use crate::child::JsonText;
use crate::protobuf::ProtobufSchema;
use ringlog_base::random::Random;
use ringlog_payload::Misfit;
use ringlog_seeds::Seeds;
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
            r#"{"tag":"/w==","events":[{"shop.Sent":{"id":1}}],"next":null}"#,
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
fn a_union_names_its_branch_only_if_its_value_would_be_taken_for_another() {
    let record =
        |name, field| json!({ "type": "record", "name": name, "fields": [{ "name": field, "type": "int" }] });
    let map = json!({ "type": "map", "values": "int" });
    for (schema, texts) in [
        (json!(["null", "int", "long"]), r#"null 1 {"long":1} 2147483648"#),
        (json!(["bytes", "string"]), r#""YQ==" {"string":"YQ=="} "a""#),
        (json!(["string", logical("int", "date")]), r#""2026-01-31" {"int":"2026-01-31"}"#),
        (json!([record("A", "a"), record("B", "b")]), r#"{"a":1} {"b":1}"#),
        (json!([map, record("A", "a")]), r#"{"a":1} {"map":{"a":1}} {"b":1} {}"#),
        (json!(["null", map]), r#"{"a":1} {"map":{"map":1}}"#),
    ] {
        texts.split(' ').for_each(|text| assert_eq!(avro(&schema, text), text, "{schema}"));
    }
}

/// Types that are printed alike, each with some payloads. A union takes one type of each group.
fn similar_types(id: u64) -> Vec<Vec<(Value, Vec<Vec<u8>>)>> {
    let sized = |bytes: &[u8]| [&long(bytes.len() as i64), bytes].concat();
    let texts = ["", "A", "YWJj", "NaN", "1.28", "1970-01-02", "00:00:00.001", "1970-01-01T00:00:00Z"];
    let texts = texts.map(|it| sized(it.as_bytes())).to_vec();
    let ints = [0, 1, -1, i32::MAX.into()].map(long).to_vec();
    let longs = [0, 1, 1 << 40, i64::MIN].map(long).to_vec();
    let bytes = [&b"abc"[..], &[0, 0x80]].map(sized).to_vec();
    let floats = [0.1, 1.0, -0.0, 3e38, f32::NAN];
    let doubles = floats.map(f64::from).into_iter().chain([0.1, 1e300]);
    let named = |mut schema: Value, name| {
        schema["name"] = format!("{name}{id}").into();
        schema
    };
    let decimal = json!({ "type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2 });
    let times = ["time-micros", "timestamp-millis", "local-timestamp-nanos", "none"];
    vec![
        vec![(json!("null"), vec![vec![]])],
        vec![(json!("boolean"), vec![vec![0], vec![1]])],
        ["date", "time-millis", "none"].map(|it| (logical("int", it), ints.clone())).into(),
        times.map(|it| (logical("long", it), longs.clone())).into(),
        vec![(json!("float"), floats.map(|it| it.to_le_bytes().into()).into())],
        vec![(json!("double"), doubles.map(|it| it.to_le_bytes().into()).collect())],
        vec![(json!("string"), texts.clone()), (logical("string", "uuid"), texts)],
        vec![(json!("bytes"), bytes.clone()), (decimal, bytes)],
        vec![(named(json!({ "type": "enum", "symbols": ["A", "NaN"] }), "E"), vec![vec![0], vec![2]])],
        vec![(named(json!({ "type": "enum", "symbols": ["YWJj", "A"] }), "N"), vec![vec![0], vec![2]])],
        vec![(named(json!({ "type": "fixed", "size": 3 }), "F"), vec![b"abc".into()])],
        vec![(named(logical("fixed", "decimal"), "D"), vec![[&[0; 11][..], &[0x80]].concat()])],
        vec![(named(logical("fixed", "duration"), "P"), vec![vec![0; 12]])],
    ]
}

/// A union and a payload of it.
fn random_union(random: &mut Random, depth: u64) -> (Value, Vec<u8>) {
    // A map is printed in the order of its keys.
    const KEYS: [&[&str]; 5] = [&[], &["a"], &["int"], &["map"], &["days", "millis", "months"]];
    let mut branches = Vec::new();
    for mut group in similar_types(random.next_u64()) {
        let (schema, mut payloads) = group.swap_remove(random.below(group.len() as u64) as usize);
        if random.chance(30) {
            branches.push((schema, payloads.swap_remove(random.below(payloads.len() as u64) as usize)));
        }
    }
    for kind in ["array", "map", "record", "record"] {
        if depth == 0 || random.chance(40) {
            continue;
        }
        let keys = KEYS[random.below(KEYS.len() as u64) as usize];
        let (inner, payload) = random_union(random, depth - 1);
        let block = |items: Vec<u8>| {
            if keys.is_empty() { vec![0] } else { [long(keys.len() as i64), items, vec![0]].concat() }
        };
        let entry = |key: &&str| [&long(key.len() as i64), key.as_bytes(), &payload].concat();
        let field = |key: &&str| json!({ "name": key, "type": inner });
        branches.push(match kind {
            "array" => (json!({ "type": kind, "items": inner }), block(payload.repeat(keys.len()))),
            "map" => (json!({ "type": kind, "values": inner }), block(keys.iter().flat_map(entry).collect())),
            _ => {
                let (name, fields) =
                    (format!("R{}", random.next_u64()), Value::from_iter(keys.iter().map(field)));
                (json!({ "type": kind, "name": name, "fields": fields }), payload.repeat(keys.len()))
            }
        });
    }
    if branches.is_empty() {
        return (json!(["int"]), vec![0, 2]);
    }
    for last in 1..branches.len() {
        branches.swap(last, random.below(last as u64 + 1) as usize);
    }
    let chosen = random.below(branches.len() as u64) as usize;
    let payload = [&long(chosen as i64)[..], &branches[chosen].1].concat();
    (branches.into_iter().map(|(schema, _)| schema).collect(), payload)
}

#[test]
fn a_printed_union_becomes_the_same_bytes_again() {
    let outcomes = Seeds::new(200, 10_000).run(|seed| {
        let (text, payload) = random_union(&mut Random::new(seed), seed % 3);
        let schema = AvroSchema::new(&[(String::new(), text.to_string())]).unwrap();
        let json = shown(Ok(payload.clone()), |bytes, out| schema.decode(bytes, out).unwrap());
        assert_eq!(schema.encode(json.as_bytes()), Ok(payload), "{json} of {text}");
        json.starts_with('{')
    });
    outcomes.assert_kinds(2);
}

#[test]
fn nested_unions_that_fit_no_branch_are_refused_without_trying_all() {
    let inner =
        json!({ "type": "record", "name": "B", "fields": [{ "name": "v", "type": ["null", "A", "B"] }] });
    let schema =
        json!({ "type": "record", "name": "A", "fields": [{ "name": "v", "type": ["null", "A", inner] }] });
    let json = format!("{}1{}", r#"{"v":"#.repeat(60), "}".repeat(60));
    assert!(avro(&schema, &json).ends_with("name the types of its unions"));
}

#[test]
fn avro_has_errors_and_types_without_a_namespace_inside_of_one() {
    let plain = json!({ "type": "enum", "name": "E", "namespace": "", "symbols": ["A"] });
    let fields =
        json!([{ "name": "a", "type": plain }, { "name": "b", "type": "E" }, { "name": "c", "type": plain }]);
    let json = r#"{"a":"A","b":"A","c":"A"}"#;
    assert_eq!(avro(&json!({ "type": "error", "name": "shop.Fault", "fields": fields }), json), json);
}

#[test]
fn a_message_beside_a_map_is_found_however_its_writer_counts() {
    let text = "syntax = 'proto3'; message M { repeated MEntry m = 1;
        message MEntry { option map_entry = true; bool key = 1; bool value = 2; }
        message A { string a = 1; } message B { bool b = 2; } }";
    let schema = ProtobufSchema::new(&[(String::new(), text.to_owned())]).unwrap();
    let (a, b) = ((r#"{"a":"x"}"#, &b"\x0a\x01x"[..]), (r#"{"b":true}"#, &b"\x10\x01"[..]));
    for (index, (json, body)) in [(0, a), (1, a), (1, b), (2, b)] {
        let payload = [&[4, 0, 2 * index], body].concat();
        let mut printed = JsonText::default();
        assert_eq!(schema.decode(&[], &payload, &mut printed).unwrap(), None);
        assert_eq!(printed.0, json.as_bytes());
        let message = MessageType::Indexes(vec![0, index.into()]);
        assert_eq!(schema.encode(Some(message), json.as_bytes(), true), Ok(payload));
    }
    let note = schema.decode(&[4, 0, 2], b"", &mut JsonText::default()).unwrap().unwrap();
    assert!(note.starts_with("It is shown as M.A, but may be M.B"), "{note}");
}

#[test]
fn a_named_message_gets_the_indexes_of_the_text() {
    let text = "syntax = 'proto3'; message M { map<bool, bool> m = 1; message A {} message B {} }";
    let schema = ProtobufSchema::new(&[(String::new(), text.to_owned())]).unwrap();
    let encode = |name: &str| schema.encode(Some(MessageType::Name(name.to_owned())), b"{}", true).ok();
    assert_eq!(
        ["M.A", "M.B", "M.MEntry", "google.protobuf.Empty"].map(encode),
        [Some(vec![4, 0, 0]), Some(vec![4, 0, 2]), None, None]
    );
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
    assert!(shown("{} {}").starts_with(": trailing characters"));
    for message in [MessageType::Name("Order.Item".to_owned()), MessageType::Indexes(vec![0, 0])] {
        assert_eq!(schema.encode(Some(message), br#"{"unit_price":1}"#, true), Ok(vec![4, 0, 0, 8, 1]));
    }
}

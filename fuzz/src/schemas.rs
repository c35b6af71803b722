//! Schemas that clients register, and payloads that they produce.

use ringlog_languages::{Avro, Form, JsonSchema, Language, Protobuf, Source};
use ringlog_registry::SchemaType;

fn parse<L: Language>(schema_type: SchemaType, texts: &[&[u8]], is_new: bool) -> Option<L> {
    let files = texts.iter().map(|text| ("other".to_owned(), String::from_utf8_lossy(text).into_owned()));
    L::parse(&Source { schema_type, files: files.collect() }, is_new).ok()
}

/// What comes before the first zero byte, and what comes after it.
fn halves(data: &[u8]) -> (&[u8], &[u8]) {
    data.iter().position(|it| *it == 0).map_or((data, &[]), |at| (&data[..at], &data[at + 1..]))
}

/// Two texts. They are two versions of a schema, and the first is also a reference of the second.
fn language<L: Language>(schema_type: SchemaType, data: &[u8]) {
    let (first, second) = halves(data);
    let mut schemas = Vec::new();
    for (references, text, is_new) in [(&[][..], first, false), (&[], second, true), (&[first], second, true)]
    {
        let Some(schema) = parse::<L>(schema_type, &[references, &[text]].concat(), is_new) else { continue };
        let [stored, ..] = [
            Form::Stored,
            Form::Normalized,
            Form::Likeness,
            Form::Imported,
            Form::Resolved,
            Form::Serialized,
        ]
        .map(|form| schema.print(form));
        let again = parse::<L>(schema_type, &[references, &[stored.as_bytes()]].concat(), false);
        assert_eq!(again.map(|it| it.print(Form::Stored)), Some(stored));
        schemas.push(schema);
    }
    schemas.iter().for_each(|reader| schemas.iter().for_each(|writer| drop(L::compare(reader, writer))));
}

pub fn avro_schema(data: &[u8]) {
    language::<Avro>(SchemaType::Avro, data);
}

/// A schema and a payload.
pub fn avro_payload(data: &[u8]) {
    let (text, payload) = halves(data);
    for text in [text, AVRO_ORDER.as_bytes()] {
        _ = parse::<Avro>(SchemaType::Avro, &[text], false).map(|schema| schema.shape().check(payload));
    }
}

const AVRO_ORDER: &str = r#"{"type":"record","name":"Order","namespace":"shop","aliases":["a.Sale"],"fields":[
{"name":"id","type":"long","aliases":["key"]},{"name":"note","type":["null","string"],"default":null},
{"name":"state","type":{"type":"enum","name":"State","symbols":["A","B"],"default":"A"},"order":"ignore"},
{"name":"price","type":{"type":"fixed","name":"Price","size":2,"logicalType":"decimal","scale":2}},
{"name":"rates","type":{"type":"map","values":"float"},"default":{"a":1e7}},
{"name":"parts","type":{"type":"array","items":"Order"},"doc":"\u00e9"}]}"#;

pub(super) fn avro_schema_seeds() -> Vec<Vec<u8>> {
    let users = [AVRO_ORDER, r#"["shop.State", /* a */ "shop.Order"]"#, &AVRO_ORDER.replace("long", "int")];
    users.map(|text| format!("{AVRO_ORDER}\0{text}").into_bytes()).into()
}

pub(super) fn avro_payload_seeds() -> Vec<Vec<u8>> {
    let order = b"\0\x02\x02\x04hi\x02ab\x01\x0c\x02k1234\0\x02\x04\0\0cd\0\0\0";
    vec![[AVRO_ORDER.as_bytes(), order].concat(), order.to_vec()]
}

pub fn json_schema(data: &[u8]) {
    language::<JsonSchema>(SchemaType::Json, data);
}

const JSON_ORDER: &str = r##"{"$id":"a://b/order","type":"object","required":["id"],"properties":{
"id":{"type":["integer","null"],"multipleOf":0.5,"maximum":1e3},"parts":{"items":{"$ref":"#"},"contains":true},
"state":{"oneOf":[{"enum":["A",1.0]},{"$ref":"#/$defs/a~1b"},{"not":{"pattern":"^(a|[b])"}}]}},
"patternProperties":{"^s":{"if":{"const":1},"then":false}},"unevaluatedProperties":false,"$defs":{"a/b":{}}}"##;

pub(super) fn json_schema_seeds() -> Vec<Vec<u8>> {
    let modern = JSON_ORDER.replacen('{', r#"{"$schema":"draft/2020-12","#, 1).replace("state", "step");
    let users = [JSON_ORDER, r#"{"allOf":[{"$ref":"other"},{"minProperties":1}]}"#, &modern];
    users.map(|text| format!("{JSON_ORDER}\0{text}").into_bytes()).into()
}

pub fn protobuf_schema(data: &[u8]) {
    language::<Protobuf>(SchemaType::Protobuf, data);
}

/// A schema, and a payload that begins with its message indexes.
pub fn protobuf_payload(data: &[u8]) {
    let (text, payload) = halves(data);
    for text in [text, PROTOBUF_ORDER.as_bytes()] {
        _ = parse::<Protobuf>(SchemaType::Protobuf, &[text], false)
            .map(|schema| schema.shape().check(&[], payload));
    }
}

const PROTOBUF_ORDER: &str = r#"package shop; import public "other"; option (a).b = { c: [-1.5, "\303"] };
message Order { required int64 id = 1 [default = 0x7]; map<string, Order> parts = 2; repeated float rates = 3;
oneof o { group G = 4 { optional E e = 1; } } reserved 7 to 9; extensions 10; enum E { A = 0; } }
extend Order { optional google.type.Date due = 10 [(confluent.field_meta).tags = "x"]; }
service S { rpc Get (stream Order) returns (Order); }"#;

pub(super) fn protobuf_schema_seeds() -> Vec<Vec<u8>> {
    let order =
        parse::<Protobuf>(SchemaType::Protobuf, &[PROTOBUF_ORDER.as_bytes()], true).expect("a schema");
    let user = "syntax = 'proto3'; import 'other'; message M { optional shop.Order order = 1; }";
    let seeds = [format!("{PROTOBUF_ORDER}\0{user}"), format!("{}\0{user}", order.print(Form::Serialized))];
    seeds.map(String::into_bytes).into()
}

pub(super) fn protobuf_payload_seeds() -> Vec<Vec<u8>> {
    let order = b"\0\0\x08\x81\x01\x12\x07\x0a\x01k\x12\x02\x08\x01\x1a\x041234\x23\x08\x01\x24";
    vec![[&b"syntax = 'proto3'; message M { map<string, M> m = 2; }"[..], order].concat(), order.to_vec()]
}

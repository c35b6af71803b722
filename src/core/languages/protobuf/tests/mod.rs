mod compatibility;
mod payloads;
mod seeded;
mod texts;

use super::Protobuf;
use crate::{Form, Language as _, Source};
use ringlog_registry::SchemaType;

/// The references are named `0.proto`, `1.proto` and so on.
fn source(texts: &[&str]) -> Source {
    let files = texts.iter().enumerate().map(|(index, text)| (format!("{index}.proto"), (*text).to_owned()));
    Source { schema_type: SchemaType::Protobuf, files: files.collect() }
}

fn try_parse(texts: &[&str], is_new: bool) -> Result<Protobuf, String> {
    Protobuf::parse(&source(texts), is_new)
}

fn parse(text: &str) -> Protobuf {
    try_parse(&[text], true).unwrap_or_else(|why| panic!("{why}\n{text}"))
}

fn proto3(text: &str) -> String {
    format!("syntax = 'proto3'; package p; {text}")
}

/// Has every kind of statement.
const EVERYTHING: &str = r#"
    syntax = "proto2"; package p; // A comment with a { and a "
    import public "google/protobuf/empty.proto"; import "google/protobuf/descriptor.proto";
    option (rule).low = 0x10; option java_package = 'a\n' "é\377"; option (rule).tags = "x";
    enum E { option allow_alias = true; reserved 9 to max; B = 1 [deprecated = true]; A = 1; }
    service S { rpc Get (stream M) returns (google.protobuf.Empty) { option deprecated = true; } }
    extend google.protobuf.FileOptions { optional Rule rule = 5000; }
    message Rule { optional sint32 low = 1; repeated string tags = 2; optional double rate = 3; }
    message M {
        extensions 200 to 300, 100; reserved "z"; reserved 9, 6 to 8;
        enum Inner { X = 0; } message Empty {}
        oneof o { Empty e = 5; bytes b = 4 [default = "\0a"]; }
        repeated group G = 3 { required E e = 1 [json_name = "É", default = A]; }
        map<int32, M> m = 2 [(unknown) = { b: -1.50 a < c: [] > b: inf }];
        extend M { optional int32 x = 100; }
    }"#;

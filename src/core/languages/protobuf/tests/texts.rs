use super::*;
use crate::protobuf::parse::MESSAGE_DEPTH_MAX;
use crate::{Answer, DEPTH_MAX, Question, SCHEMA_BYTES_MAX, answer};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorProto};

fn descriptor(schema: &Protobuf) -> FileDescriptorProto {
    FileDescriptorProto::decode(&STANDARD.decode(schema.print(Form::Serialized)).unwrap()[..]).unwrap()
}

/// Blank lines within a block are indented, which these texts show as dots.
fn assert_text(schema: &Protobuf, form: Form, expected: &str) {
    let text = schema.print(form);
    assert!(text == expected.replace("\n..\n", "\n  \n"), "{text}");
}

#[test]
fn the_stored_text_keeps_order_and_spelling() {
    let expected = r#"syntax = "proto2";
package p;

import "google/protobuf/descriptor.proto";
import public "google/protobuf/empty.proto";

option (rule).low = 0x10;
option java_package = "a\né\377";
option (rule).tags = "x";

message Rule {
  optional sint32 low = 1;
  repeated string tags = 2;
  optional double rate = 3;
}
message M {
  reserved "z";
  reserved 9, 6 to 8;

  map<int32, M> m = 2 [(unknown) = {
    b: [
      -1.50,
      inf
    ],
    a: {
      c: [
      ]
    }
  }];

  oneof o {
    Empty e = 5;
    bytes b = 4 [default = "\000a"];
  }

  repeated group G = 3 {
    required E e = 1 [
      default = A,
      json_name = "É"
    ];
  }

  extensions 200 to 300, 100;

  extend M {
    optional int32 x = 100;
  }

  message Empty {}
  enum Inner {
    X = 0;
  }
}
enum E {
  reserved 9 to max;
  option allow_alias = true;
  B = 1 [deprecated = true];
  A = 1;
}

extend google.protobuf.FileOptions {
  optional Rule rule = 5000;
}

service S {
  rpc Get (stream M) returns (google.protobuf.Empty) {
    option deprecated = true;
  };
}
"#;
    assert_text(&parse(EVERYTHING), Form::Stored, expected);
    assert_text(&parse(&format!("\u{feff}{}", EVERYTHING.replace('\n', "\r\n"))), Form::Likeness, expected);
}

#[test]
fn the_normal_text_is_sorted_and_qualified() {
    let expected = r#"package p;

import "google/protobuf/descriptor.proto";
import public "google/protobuf/empty.proto";

option java_package = "a\né\377";
option (p.rule) = {
  low: 16,
  tags: "x"
};

message Rule {
  optional sint32 low = 1;
  repeated string tags = 2;
  optional double rate = 3;
}
message M {
  reserved 6 to 8;
  reserved 9;
  reserved "z";

  map<int32, .p.M> m = 2 [(unknown) = {
    a: {
    },
    b: [
      -1.5,
      inf
    ]
  }];

  oneof o {
    bytes b = 4 [default = "\000a"];
    .p.M.Empty e = 5;
  }

  repeated group G = 3 {
    required .p.E e = 1 [
      default = A,
      json_name = "É"
    ];
  }

  extensions 100;
  extensions 200 to 300;

  extend .p.M {
    optional int32 x = 100;
  }

  message Empty {}
  enum Inner {
    X = 0;
  }
}
enum E {
  reserved 9 to max;
  option allow_alias = true;
  A = 1;
  B = 1 [deprecated = true];
}

extend .google.protobuf.FileOptions {
  optional .p.Rule rule = 5000;
}

service S {
  rpc Get (stream .p.M) returns (.google.protobuf.Empty) {
    option deprecated = true;
  };
}
"#;
    assert_text(&parse(EVERYTHING), Form::Normalized, expected);
}

#[test]
fn a_descriptor_keeps_the_options_that_have_a_definition() {
    let options = "import 'google/protobuf/descriptor.proto'; extend google.protobuf.FieldOptions { repeated float at = 1000; }";
    let text = proto3(
        "import '0.proto'; message M { map<string, bool> m = 1;
        optional int32 a = 2 [(confluent.field_meta).tags = 'PII', (at) = 1, (at) = -2.5, (unknown) = 1, deprecated = true]; }",
    );
    let serialized = try_parse(&[options, &text], true).unwrap().print(Form::Serialized);
    let expected = r#"syntax = "proto3";
package p;

import "0.proto";

message M {
  repeated .p.M.MEntry m = 1;
  optional int32 a = 2 [
    deprecated = true,
    (at) = 1.0,
    (at) = -2.5,
    (confluent.field_meta) = {
      tags: [
        "PII"
      ]
    }
  ];

  message MEntry {
    option map_entry = true;
..
    string key = 1;
    bool value = 2;
  }
}
"#;
    assert_text(&try_parse(&[options, &serialized], true).unwrap(), Form::Stored, expected);
}

#[test]
fn a_descriptor_imports_what_it_needs_and_counts_messages_like_the_text() {
    let text = "import 'lost.proto'; message M { map<string, google.type.Money> m = 1; message A {} optional A a = 2; }";
    let file = descriptor(&parse(&proto3(text)));
    assert_eq!(file.dependency, ["google/type/money.proto"]);
    let message = &file.message_type[0];
    assert_eq!(Vec::from_iter(message.nested_type.iter().map(|it| it.name())), ["A", "MEntry"]);
    assert_eq!((message.field[1].type_name(), message.oneof_decl[0].name()), (".p.M.A", "_a"));
}

#[test]
fn types_come_from_imports_and_their_public_imports() {
    let with = |import: &str, is_new| {
        try_parse(&["message A {}", import, "import '1.proto'; message M { optional A a = 1; }"], is_new)
            .err()
    };
    assert_eq!(with("import public '0.proto';", true), None);
    assert_eq!(
        with("import '0.proto';", true).unwrap(),
        "M.a has the type A, but the schema doesn't import 0.proto."
    );
    assert_eq!(with("import '0.proto';", false), None);
}

#[test]
fn only_a_new_schema_must_keep_the_rules() {
    for (text, expected) in [
        ("message M { Lost a = 1; }", "p.M.a has the type Lost, which neither"),
        ("message M { int32 a = 1; int32 b = 1; }", "p.M.b has the number of another field."),
        ("message M { int32 a = 1; int32 a = 2; }", "p.M.a is defined twice."),
        ("message M {} enum M { A = 0; }", "p.M is defined twice."),
        ("enum E {}", "p.E is an enum without values."),
        ("message M { repeated string a = 1 [packed = true]; }", "p.M.a is packed"),
        ("message M { map<bool, bool> m = 1; MEntry e = 2; }", "p.M.e has a map's entry"),
        ("message M {} extend M { int32 x = 1; }", "p.x has a number that the extended message"),
        ("enum E { A = 0; } service S { rpc Get (E) returns (E); }", "p.Get needs a message"),
    ] {
        let why = try_parse(&[&proto3(text)], true).err().unwrap();
        assert!(why.starts_with(expected), "{why}");
        assert!(try_parse(&[&proto3(text)], false).is_ok(), "{text}");
    }
}

#[test]
fn a_refusal_names_the_place_or_the_limit() {
    let nested = |depth| "message M {".repeat(depth) + &"}".repeat(depth);
    let deepest = parse(&nested(MESSAGE_DEPTH_MAX));
    assert!(try_parse(&[&deepest.print(Form::Stored)], true).is_ok());
    let nest =
        |inner| DescriptorProto { name: Some("M".into()), nested_type: vec![inner], ..Default::default() };
    let deep = (0..DEPTH_MAX).fold(DescriptorProto::default(), |inner, _| nest(inner));
    let deep = FileDescriptorProto { message_type: vec![deep], ..Default::default() };
    for (text, expected) in [
        ("message M {\n  int32 = 1; }".to_owned(), "Line 2, column 9: expected"),
        ("option (a) = { b: [[1]] };".to_owned(), "Line 1, column 20: expected a value"),
        ("edition = '2023';".to_owned(), "no editions"),
        ("AAAA".to_owned(), "no Protobuf descriptor"),
        (nested(MESSAGE_DEPTH_MAX + 1), "more than 31 levels"),
        (format!("option (a) = {}", "{ a ".repeat(DEPTH_MAX + 1)), "more than 100 levels"),
        (STANDARD.encode(deep.encode_to_vec()), "nested too deeply"),
        (format!("option (a) = {{ {} }};", "a <".repeat(10_000)), "nested too deeply"),
        (format!("option (a){} = 1;", ".b".repeat(200)), "nested too deeply"),
        (format!("extend {}a {{}}", "a . ".repeat(2000)), "longer than 1024 bytes"),
        (
            format!("message M {{ extensions {}1 [a = '{}']; }}", "1,".repeat(2000), "a".repeat(2000)),
            "too many ranges",
        ),
    ] {
        let why = try_parse(&[&text], true).err().unwrap();
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn a_text_that_grows_beyond_the_limit_when_it_is_printed_is_refused() {
    let text = format!("option a='{}';", "\t".repeat(SCHEMA_BYTES_MAX / 16));
    let reference = format!("//{}", " ".repeat(SCHEMA_BYTES_MAX / 8 * 7));
    let print = |texts: &[&str]| {
        answer(Question::Print { source: source(texts), is_new: true, forms: vec![Form::Stored] })
    };
    assert!(matches!(print(&[&text]), Answer::Printed(_)));
    assert!(matches!(print(&[&reference, &text]), Answer::Invalid(why) if why.contains("larger than 2 MiB")));
}

#[test]
fn the_grammar_has_the_rules_of_protoc() {
    let proto2 = |body: &str| format!("message M {{ {body} }}");
    let proto3 = |body: &str| proto3(&proto2(body));
    for (text, expected) in [
        (proto2("int32 a = 1;"), "must be optional, required or repeated"),
        (proto3("required int32 a = 1;"), "no required fields"),
        (proto3("int32 a = 0;"), "a number from 1 to 536870911"),
        (proto3("int32 a = 536870912;"), "a number from 1 to 536870911"),
        (proto3("int32 a = 1x;"), "but found '1x'"),
        (proto3("int32 a = 19000;"), "belong to Protobuf itself"),
        (proto3("int32 a = 1 [default = 1];"), "no defaults"),
        (proto3("int32 a = 1 [json_name = b];"), "must be a string"),
        (proto3("int32 a = 1 [json_name = 'a', json_name = 'b'];"), "only one"),
        (proto3("int32 größe = 1;"), "expected '=', but found 'ö'"),
        (proto3("optional group G = 1 {}"), "no groups"),
        (proto2("optional group g = 1 {}"), "a capital"),
        (proto2("optional uint32 a = 1 [default = -1];"), "doesn't fit"),
        (proto2("repeated bool a = 1 [default = true];"), "has no default"),
        (proto2("extensions 1; extend M { required bool a = 1; }"), "can't be required"),
        (proto3("map<float, bool> m = 1;"), "a map's key"),
        (proto3("repeated map<bool, bool> m = 1;"), "a map has no label"),
        (proto3("oneof o { map<bool, bool> m = 1; }"), "in a oneof"),
        (proto3("oneof o { optional bool a = 1; }"), "has no label"),
        (proto3("oneof o {}"), "must have a field"),
        (proto3("reserved 1, 'a';"), "expected a number"),
        (proto3("enum E { A = 2147483648; }"), "a number from -2147483648"),
        (proto3("option a = 'b\n';"), "a string with an end"),
        (proto3("/*"), "but found '/*"),
        ("message M {".to_owned(), "expected '}', but the text ends"),
        ("package a; package b;".to_owned(), "only one package"),
    ] {
        let why = try_parse(&[&text], false).err().unwrap_or_default();
        assert!(why.contains(expected), "{text}: {why}");
    }
    let text = "message M { optional.p . M package = 0x1;; optional sint64 b = 02 [default = -0x10];
        optional float c = 3 [default = .5e1]; map<bool, M> unit_prices_2 = 4; } package p;";
    let message = &descriptor(&parse(text)).message_type[0];
    let fields = message.field.iter().map(|it| (it.number(), it.type_name(), it.default_value()));
    assert_eq!(
        Vec::from_iter(fields),
        [(1, ".p.M", ""), (2, "", "-16"), (3, "", "5"), (4, ".p.M.UnitPrices2Entry", "")]
    );
}

#[test]
fn long_comments_and_strings_fit_the_stack() {
    let long = "é*".repeat(30_000);
    let schema = parse(&format!("// {long}\n/* {long} */ option a = '{long}';"));
    assert_eq!(schema.print(Form::Stored), format!("\noption a = \"{long}\";\n"));
}

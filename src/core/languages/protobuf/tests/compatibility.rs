use super::*;
use crate::{Answer, Question, Severity, answer};

/// The rules that a reader breaks. Warnings are in lower case.
fn rules(reader: &Protobuf, writer: &Protobuf) -> String {
    let findings = Protobuf::compare(reader, writer).into_iter();
    Vec::from_iter(
        findings.map(|it| if it.severity == Severity::Warning { it.rule.to_lowercase() } else { it.rule }),
    )
    .join(" ")
}

fn assert_rules(syntax: &str, cases: &[[&str; 4]]) {
    for [old, new, backward, forward] in cases {
        let others = "message A {} message B {} enum E { X = 0; }";
        let [old_schema, new_schema] =
            [old, new].map(|body| parse(&format!("syntax = '{syntax}'; message M {{ {body} }} {others}")));
        let found = [rules(&new_schema, &old_schema), rules(&old_schema, &new_schema)];
        assert_eq!(found, [*backward, *forward], "{old} to {new}");
    }
}

#[test]
fn fields_are_matched_by_number() {
    let (scalar, kind, named) =
        ("FIELD_SCALAR_KIND_CHANGED", "FIELD_KIND_CHANGED", "FIELD_NAMED_TYPE_CHANGED");
    let label = "FIELD_NUMERIC_LABEL_CHANGED";
    let entry =
        "repeated NEntry n = 1; message NEntry { option map_entry = true; bool key = 1; A value = 2; }";
    assert_rules(
        "proto3",
        &[
            ["uint64 a = 1; string b = 2;", "E c = 1; repeated bytes b = 2; A d = 3;", "", ""],
            ["sint32 a = 1; fixed64 b = 2;", "sint64 a = 1; sfixed64 b = 2;", "", ""],
            ["fixed32 a = 1;", "float a = 1;", scalar, scalar],
            ["A a = 1;", "E a = 1;", kind, kind],
            ["A a = 1;", "B a = 1;", named, named],
            ["map<bool, A> m = 1;", entry, "", ""],
            ["map<bool, B> m = 1;", entry, named, named],
            ["map<bool, A> m = 1;", "repeated A m = 1;", kind, kind],
            ["optional bool a = 1;", "repeated bool a = 1;", label, label],
            ["E a = 1;", "repeated E a = 1;", "", "list_read_as_number"],
            [
                "message N { bool a = 1; }",
                "message N { bytes a = 1; } message O {}",
                scalar,
                &format!("MESSAGE_REMOVED {scalar}"),
            ],
            ["reserved 1 to 9, 2;", "bool a = 5;", "reserved_number_used", ""],
            ["bool a = 1;", "reserved 1; bytes a = 2;", "", "reserved_number_used"],
            ["bool a = 1; bool b = 2;", "bool a = 2;", "number_changed", "number_changed"],
            ["enum F { Y = 0; Z = 1; }", "enum F { Z = 0; }", "number_changed", "number_changed"],
        ],
    );
}

#[test]
fn a_oneof_may_not_join_fields_that_a_record_has_together() {
    let (one, both) = ("oneof o { A a = 1; }", "oneof o { A a = 1; B b = 2; }");
    let removed = "ONEOF_FIELD_REMOVED";
    assert_rules(
        "proto3",
        &[
            ["A a = 1;", both, "", ""],
            [one, both, "", removed],
            ["oneof q { A a = 1; B b = 2; }", both, "", ""],
            ["optional A a = 1; B b = 2;", both, "MULTIPLE_FIELDS_MOVED_TO_ONEOF", ""],
            [&format!("{one} B b = 2;"), both, "FIELD_MOVED_TO_EXISTING_ONEOF", removed],
            [&format!("{one} oneof q {{ B b = 2; }}"), both, "oneofs_merged", removed],
        ],
    );
}

#[test]
fn required_fields_stay_and_groups_only_warn() {
    let group = |field| format!("optional group G = 1 {{ optional {field} = 1; }}");
    let scalar = "field_scalar_kind_changed";
    assert_rules(
        "proto2",
        &[
            ["", "required A a = 1;", "REQUIRED_FIELD_ADDED", "REQUIRED_FIELD_REMOVED"],
            ["optional A a = 1;", "required A a = 1;", "field_made_required", ""],
            ["", &group("bool a"), "", ""],
            [&group("bytes a"), &group("bool a"), scalar, scalar],
        ],
    );
}

#[test]
fn a_finding_names_the_field_its_types_and_the_remedy_also_in_a_reference() {
    let with = |item: &str| {
        let item = proto3(&format!("message Item {{ Item next = 1; {item} }}"));
        try_parse(&[&item, &proto3("import '0.proto'; message M { map<bool, Item> m = 1; }")], true).unwrap()
    };
    let [finding] = &Protobuf::compare(&with("string id = 2;"), &with("repeated int64 id = 2;"))[..] else {
        panic!()
    };
    assert_eq!(finding.field, "p.Item.id");
    assert_eq!(finding.reader_type.as_deref(), Some("string id = 2"));
    assert_eq!(finding.writer_type.as_deref(), Some("repeated int64 id = 2"));
    assert!(
        finding.reader_remedy.starts_with("Keep `repeated int64 id = 2`, and add a field with a new number")
    );
    assert_eq!(rules(&parse("package a;"), &parse("package b;")), "PACKAGE_CHANGED");
}

#[test]
fn many_warnings_hide_no_refusal() {
    let with = |first: usize, last: &str| {
        let fields = String::from_iter((0..200).map(|it| format!("bool a{it} = {};", first + it)));
        parse(&proto3(&format!("message M {{ {fields} {last} z = 999; }}")))
    };
    let findings = Protobuf::compare(&with(1, "bool"), &with(2, "bytes"));
    assert_eq!((findings.len(), findings[0].severity), (51, Severity::Incompatible));
}

#[test]
fn a_field_that_is_removed_and_reserved_gets_no_warning() {
    let [old, new] =
        ["message M { optional bool a = 1; }", "message M { reserved 1; }"].map(|text| source(&[text]));
    let compared = answer(Question::Compare { new, old, backward: true, forward: true });
    assert_eq!(compared, Answer::Compared { backward: Vec::new(), forward: Vec::new() });
}

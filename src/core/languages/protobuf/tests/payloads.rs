use super::*;

fn misfit(schema: &Protobuf, indexes: &[u8], payload: &[u8]) -> String {
    schema
        .shape()
        .check(indexes, payload)
        .err()
        .map(|it| format!("{}: {}", it.field, it.cause))
        .unwrap_or_default()
}

fn assert_misfits(text: &str, cases: &[(&[u8], &str)]) {
    let schema = parse(text);
    for (payload, expected) in cases {
        assert_eq!(misfit(&schema, &[0], payload), *expected, "{payload:x?}");
    }
}

#[test]
fn known_fields_have_their_types_and_unknown_ones_are_well_formed() {
    let text = "message M { int64 n = 1; string s = 2; M m = 3; repeated bool b = 4; repeated float f = 5;
        map<string, google.protobuf.Duration> d = 9; }";
    assert_misfits(
        &proto3(text),
        &[
            (b"", ""),
            (b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x12\x02\xc3\xa9\x1a\x02\x08\x01", ""),
            (b"\x20\x01\x22\x02\x01\x00\x2d1234\x2a\x0812345678", ""),
            (b"\x30\x01\x3112345678\x32\x01\xff\x33\x0d1234\x34", ""),
            (b"\x1a\x03\x12\x01\xff", "m.s: the text isn't UTF-8"),
            (b"\x0a\x01\x01", "n: the value is encoded as another type"),
            (b"\x4a\x04\x12\x02\x0a\x00", "d.value.seconds: the value is encoded as another type"),
            (b"\x22\x01\x80", "b: the bytes end within a field"),
            (b"\x2a\x03123", "f: the bytes end within a field"),
            (b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "s: the bytes end within a field"),
            (b"\x08\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01", "n: a number is longer than ten bytes"),
            (b"\x00\x00", ": a field has an impossible number"),
            (b"\x36", ": a field has an impossible wire type"),
            (b"\x33\x3c", ": a group ends that hasn't begun"),
            (b"\x33", ": the bytes end within a field"),
            (&[0x33; 100_000], ": the messages are nested more than 100 levels deep"),
        ],
    );
}

#[test]
fn proto2_has_required_fields_groups_and_unchecked_strings() {
    assert_misfits(
        "message M { required string s = 1; optional group G = 2 { required bool a = 1; required bool b = 2; } }",
        &[
            (b"\x0a\x01\xff\x13\x10\x01\x08\x01\x14", ""),
            (b"", "s: the required field is missing"),
            (b"\x0a\x00\x13\x08\x01\x08\x01\x14", "g.b: the required field is missing"),
        ],
    );
    let fields = |count| String::from_iter((1..=count).map(|it| format!("required bool a{it} = {it};")));
    let mut payload = Vec::new();
    (1..100).for_each(|number| prost::encoding::bool::encode(number, &true, &mut payload));
    assert_misfits(&format!("message M {{ {} }}", fields(99)), &[(&payload, "")]);
    assert_misfits(
        &format!("message M {{ {} }}", fields(100)),
        &[(&payload, "a100: the required field is missing")],
    );
}

#[test]
fn the_indexes_choose_the_type_with_or_without_hidden_messages() {
    let schema = parse(&proto3(
        "message A { int32 n = 1; } message B { map<bool, bool> m = 1; message C { string s = 1; } message D { bool b = 1; } }",
    ));
    let (number, text) = (&b"\x08\x01"[..], &b"\x0a\x01a"[..]);
    for (indexes, payload) in [
        (&[0][..], number),
        (&[2, 0], number),
        (&[4, 2, 0], text),
        (&[4, 2, 2], text),
        (&[4, 2, 2], number),
        (&[4, 2, 4], number),
    ] {
        assert_eq!(misfit(&schema, indexes, payload), "");
        assert_eq!(misfit(&schema, &[], &[indexes, payload].concat()), "");
    }
    assert_eq!(misfit(&schema, &[4, 2, 4], text), "b: the value is encoded as another type");
    for indexes in [&[1][..], &[2, 4], &[2], &[4, 0, 0]] {
        assert_eq!(
            misfit(&schema, indexes, number),
            ": the message indexes name no message type of the schema"
        );
    }
    assert!(misfit(&schema, &[], number).ends_with("are missing, as in records from KafkaJS"));
}

#[test]
fn the_indexes_of_javascript_skip_an_entry_that_the_text_has() {
    let schema = parse(&proto3(
        "message M { repeated MEntry m = 1; message MEntry { option map_entry = true; bool key = 1; bool value = 2; }
            message After { string s = 1; } }",
    ));
    for indexes in [[4, 0, 0], [4, 0, 2]] {
        assert_eq!(misfit(&schema, &indexes, b"\x0a\x01a"), "");
        assert_eq!(misfit(&schema, &indexes, b"\x08\x01"), "s: the value is encoded as another type");
    }
}

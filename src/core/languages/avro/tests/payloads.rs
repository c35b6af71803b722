//! Payloads against compiled shapes.

use super::*;

fn misfit(schema: &str, payload: &[u8]) -> String {
    avro(schema)
        .shape()
        .check(payload)
        .err()
        .map_or_else(String::new, |it| format!("{}: {}", it.field, it.cause))
}

#[test]
fn a_misfit_names_the_field_and_the_cause() {
    let (nulls, map) = ("{'type':'array','items':'null'}", "{'type':'map','values':'boolean'}");
    let inner = record("I", "{'name':'a','type':'null'},{'name':'b','type':'boolean'}");
    let cases: [(&str, &[u8], &str); _] = [
        ("'int'", b"\xff\xff\xff\xff\x0f", ""),
        ("'int'", b"\xff\xff\xff\xff\x1f", "v: the number is too large for an int"),
        ("'long'", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", ""),
        ("'long'", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", "v: the number has more than 64 bits"),
        ("'float'", b"123", "v: the payload ends too early"),
        ("'float'", b"12345", ": bytes follow the end of the value"),
        ("'bytes'", b"\x01", "v: a length or an index is negative"),
        ("'string'", "\x04é".as_bytes(), ""),
        ("'string'", b"\x02\xe9", "v: the text isn't UTF-8"),
        ("['null','int']", b"\x04", "v: the union has no such branch"),
        ("{'type':'enum','name':'E','symbols':['A']}", b"\x02", "v: the enum has no such symbol"),
        (&inner, b"\x02", "v.b: the boolean is neither 0 nor 1"),
        (map, b"\x01\x06\x02k\x01\x02\x00\x00\x00", ""),
        (map, b"\x01\x08\x02k\x01\x00", "v: a block of the array or map states a wrong size"),
        (nulls, b"\xfe\xff\xff\xff\x0f\x00", ""),
        (nulls, b"\x80\x80\x80\x80\x80\x80\x80\x80\x20\x00", "v: the array or map has more than 2^31 items"),
    ];
    for (of, payload, expected) in cases {
        assert_eq!(misfit(&with_field(of), payload), expected, "{of}");
    }
}

#[test]
fn the_schema_bytes_has_no_length() {
    assert_eq!(misfit("'bytes'", b"\x01abc"), "");
}

#[test]
fn the_depth_of_a_value_is_limited() {
    let list = |length| [vec![2; length], vec![0]].concat();
    assert_eq!(misfit(&with_field("['null','R']"), &list(499)), "");
    for (of, payload) in [("['null','R']", list(500)), ("'R'", Vec::new())] {
        assert!(misfit(&with_field(of), &payload).ends_with("nested more than 500 levels deep"));
    }
}

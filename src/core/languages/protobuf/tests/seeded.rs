use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringlog_base::random::Random;
use ringlog_payload::ProtobufKind;
use ringlog_seeds::Seeds;

fn pick<'a>(random: &mut Random, choices: &[&'a str]) -> &'a str {
    choices[random.below(choices.len() as u64) as usize]
}

fn random_body(random: &mut Random, is_proto3: bool, depth: u64) -> String {
    let mut body = String::new();
    for step in 0..random.below(7) {
        let number = step * 37 % 11 + 1;
        let kind =
            pick(random, &["int32", "double", "string", "bytes", "sfixed32", "E", "p.M", "google.type.Date"]);
        let label = pick(random, &["optional", "repeated", if is_proto3 { "" } else { "required" }]);
        let options = [
            "",
            "[json_name = 'a\"b', deprecated = true]",
            "[(confluent.field_meta) = { tags: ['b', 'a'] doc: 'é' params { key: 'k' value: 'v' } }]",
            "[(confluent.field_meta).tags = 'a', (confluent.field_meta).doc = 'b']",
        ];
        let rest = format!("f{number} = {number} {};", pick(random, &options));
        body += &match random.below(if depth < 3 { 9 } else { 7 }) {
            0 => format!("map<string, {kind}> {rest}"),
            1 => format!("oneof o{number} {{ {kind} {rest} bool g{number} = {}; }}", number + 20),
            2 => format!("reserved {}, {number}00 to {number}05; reserved 'r{number}';", number + 40),
            3 => format!("enum E{number} {{ A{number} = 0; B{number} = -1; reserved 5 to max; }}"),
            7 if !is_proto3 => {
                format!("{label} group G{number} = {number} {{ {} }}", random_body(random, false, depth + 1))
            }
            7 | 8 => format!("message N{number} {{ {} }}", random_body(random, is_proto3, depth + 1)),
            _ => format!("{label} {kind} {rest}"),
        };
    }
    body
}

fn random_schema(random: &mut Random) -> String {
    let syntax = pick(random, &["proto2", "proto3"]);
    let body = random_body(random, syntax == "proto3", 0);
    format!(
        "syntax = '{syntax}'; package p; import 'google/type/date.proto'; enum E {{ X = 0; }} message M {{ {body} }}"
    )
}

fn mutated(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=random.below(2) {
        let [at, from] = [(); 2].map(|()| random.below(bytes.len() as u64) as usize);
        match random.below(4) {
            0 => bytes[at] = random.next_u64() as u8,
            1 => bytes[at] = bytes[from],
            2 => bytes[at] ^= 1 << random.below(3),
            _ => bytes.insert(at, bytes[from]),
        }
    }
    bytes
}

#[test]
fn all_forms_of_a_schema_agree() {
    Seeds::new(30, 3000).run(|seed| {
        let schema = parse(&random_schema(&mut Random::new(seed)));
        for form in [Form::Stored, Form::Normalized, Form::Serialized] {
            let again = parse(&schema.print(form));
            assert_eq!(again.print(Form::Normalized), schema.print(Form::Normalized), "{form:?}");
            assert_eq!(parse(&again.print(form)).print(form), again.print(form));
            assert_eq!([Protobuf::compare(&schema, &again), Protobuf::compare(&again, &schema)], [[], []]);
        }
    });
}

#[test]
fn a_damaged_schema_is_refused_or_prints_as_a_schema() {
    let whole = parse(EVERYTHING);
    let descriptor = STANDARD.decode(whole.print(Form::Serialized)).unwrap();
    let outcomes = Seeds::new(20, 2000).run(|seed| {
        let random = &mut Random::new(seed);
        let mut accepted = 0;
        for _ in 0..5 {
            let text = String::from_utf8_lossy(&mutated(random, EVERYTHING.as_bytes())).into_owned();
            for text in [text, STANDARD.encode(mutated(random, &descriptor))] {
                let Ok(schema) = try_parse(&[&text], false) else { continue };
                let stored = schema.print(Form::Stored);
                assert_eq!(try_parse(&[&stored], false).map(|it| it.print(Form::Stored)), Ok(stored));
                drop((schema.print(Form::Normalized), schema.descriptors(), schema.shape()));
                drop((Protobuf::compare(&schema, &whole), Protobuf::compare(&whole, &schema)));
                accepted += 1;
            }
        }
        accepted
    });
    outcomes.assert_mean_above(1.0, "accepted schemas", |accepted| *accepted);
}

/// `prost` is the judge. It has the type `Type`, whose fields are of many kinds.
#[test]
fn a_damaged_payload_fits_if_a_parser_reads_it() {
    use prost::Message as _;
    use prost_types::{Field, Type};
    let built_in =
        include_str!("../built_in.proto").split("// File ").find(|it| it.starts_with("google/protobuf/type"));
    let shape = parse(built_in.unwrap().split_once('\n').unwrap().1).shape();
    let field = Field { number: -1, name: "größe".into(), packed: true, ..Field::default() };
    let payload = Type { fields: vec![field; 2], oneofs: vec!["a".into()], syntax: 1, ..Type::default() };
    let payload = payload.encode_to_vec();
    let outcomes = Seeds::new(500, 100_000).run(|seed| {
        let random = &mut Random::new(seed);
        let payload = mutated(random, &payload);
        let fits = shape.check(&[0], &payload).is_ok();
        match Type::decode(&payload[..]) {
            // Other parsers ignore the bits of a tenth byte that don't fit.
            Err(why) if why.to_string().contains("invalid varint") => {}
            // That type of `prost` has no field 7.
            Ok(_) if payload.iter().any(|byte| byte >> 3 == 7) => {}
            decoded => assert_eq!(fits, decoded.is_ok(), "{payload:x?}"),
        }
        let mut damaged = shape.clone();
        damaged.messages.truncate(1 + random.below(3) as usize);
        let message = &mut damaged.messages[0];
        message.required = random.below(3) as u16;
        let field = &mut message.fields[random.below(3) as usize];
        (field.required_bit, field.number) = (Some(random.below(2000) as u16), random.below(4) as u32);
        field.kind = ProtobufKind::Message(random.below(4) as u32);
        drop(damaged.check(&[], &[&[0], &payload[..]].concat()));
        fits
    });
    outcomes.assert_kinds(2);
}

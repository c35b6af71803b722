//! Properties of random schemas.

use super::*;
use ringlog_base::random::Random;
use ringlog_payload::{AvroField, AvroShape, AvroType};
use ringlog_seeds::Seeds;

/// Returns a type that is no union, and appends a value of it to `payload`.
fn draw(random: &mut Random, depth: u64, payload: &mut Vec<u8>) -> String {
    const SIMPLE: [(&str, &[u8]); 7] = [
        ("'null'", b""),
        ("'boolean'", b"\x01"),
        ("{'type':'int','logicalType':'date','a':1e9}", b"\x81\x01"),
        ("'double'", b"12345678"),
        ("'string'", b"\x04ab"),
        ("{'type':'fixed','name':'a.F','size':2,'aliases':['H','b.G']}", b"12"),
        ("{'type':'enum','name':'E','symbols':['A','B'],'doc':'\\n'}", b"\x02"),
    ];
    if depth == 0 || random.chance(30) {
        let (text, value) = SIMPLE[random.below(7) as usize];
        payload.extend(value);
        return text.to_owned();
    }
    if random.chance(30) {
        let (start, keys) = if random.chance(50) {
            (&b"\x02"[..], "'array','items'")
        } else {
            (&b"\x02\x02k"[..], "'map','values'")
        };
        payload.extend(start);
        let of = draw(random, depth - 1, payload);
        payload.push(0);
        return format!("{{'type':{keys}:{of}}}");
    }
    let name = format!("{}R{}", ["a.", "b.c."][random.below(2) as usize], random.next_u64());
    let mut fields = Vec::new();
    for nth in 0..random.below(5) {
        let is_union = random.chance(30);
        payload.extend(is_union.then_some(2));
        let of = draw(random, depth - 1, payload);
        let of = if is_union { format!("['{name}',{of}]") } else { of };
        fields.push(format!("{{'type':{of},'name':'f{nth}'}}"));
    }
    record(&name, &fields.join(","))
}

fn mutated(bytes: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = [bytes, b" "].concat();
    let [at, from] = [(); 2].map(|()| random.below(bytes.len() as u64) as usize);
    match random.below(3) {
        0 => bytes[at] = random.next_u64() as u8,
        1 => bytes[at] = bytes[from],
        _ => drop(bytes.drain(at.min(from)..at.max(from))),
    }
    bytes
}

#[test]
fn a_schema_survives_printing_and_reads_its_own_values() {
    Seeds::new(100, 10_000).run(|seed| {
        let (mut random, mut payload) = (Random::new(seed), Vec::new());
        let schema = avro(&draw(&mut random, 4, &mut payload));
        for form in [Form::Stored, Form::Normalized, Form::Likeness] {
            let again = avro(&schema.print(form));
            assert_eq!(again.print(form), schema.print(form));
            assert_eq!([Avro::compare(&schema, &again), Avro::compare(&again, &schema)], [[], []]);
        }
        let shape = schema.shape();
        assert_eq!(shape.check(&payload), Ok(()));
        assert!((0..payload.len()).all(|end| shape.check(&payload[..end]).is_err()));
    });
}

#[test]
fn mutated_texts_and_payloads_cause_no_panic() {
    let outcomes = Seeds::new(40, 4000).run(|seed| {
        let (mut random, mut payload) = (Random::new(seed), Vec::new());
        let text = draw(&mut random, 3, &mut payload);
        let (schema, mut accepted) = (avro(&text), 0);
        for _ in 0..50 {
            _ = schema.shape().check(&mutated(&payload, &mut random));
            if let Ok(other) =
                parse(&[&String::from_utf8_lossy(&mutated(text.as_bytes(), &mut random))], false)
            {
                _ = (
                    Avro::compare(&other, &schema),
                    other.print(Form::Normalized),
                    other.shape().check(&payload),
                );
                accepted += 1;
            }
        }
        accepted
    });
    outcomes.assert_mean_above(2.0, "mutated schemas were accepted", |it| *it);
}

#[test]
fn a_damaged_shape_causes_no_panic() {
    Seeds::new(300, 30_000).run(|seed| {
        let mut random = Random::new(seed);
        let mut below = |bound| random.below(bound) as usize;
        let mut types = Vec::new();
        for _ in 0..6 {
            let field = AvroField { name: "f".into(), of: below(7) };
            types.push(match below(6) {
                0 => AvroType::Fixed([0, 1, usize::MAX][below(3)]),
                1 => AvroType::Array(below(7)),
                2 => AvroType::Union(vec![below(7), below(7)]),
                3 => AvroType::Wrapper { field, core: below(7) },
                _ => AvroType::Record(vec![field; below(4)]),
            });
        }
        let payload: Vec<_> = (0..below(100)).map(|_| [0, 2, 2, 0xfe][below(4)]).collect();
        let misfit = AvroShape { types, root: below(7) }.check(&payload).err();
        assert!(misfit.is_none_or(|it| it.field.len() < 100));
    });
}

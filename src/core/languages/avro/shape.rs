//! Compiles a schema into the table by which a broker checks payloads.

use super::model::{Id, Kind, Schema, clipped};
use ringlog_payload::{AvroField, AvroShape, AvroType};

const EMPTY: AvroType = AvroType::Fixed(0);

pub(super) fn shape(schema: &Schema) -> AvroShape {
    let mut types: Vec<_> = schema.types.iter().map(|it| plain(&it.kind)).collect();
    // A record is compiled after the records in its fields. One that contains itself sees its unfinished entry, which is
    // harmless because no payload can fit it.
    let mut is_begun = vec![false; types.len()];
    let mut stack: Vec<_> = (0..types.len()).map(|id| (id, false)).collect();
    while let Some((id, is_ready)) = stack.pop() {
        if is_ready {
            types[id] = record(schema, &types, id);
        } else if !is_begun[id] && matches!(schema.types[id].kind, Kind::Record { .. }) {
            is_begun[id] = true;
            stack.push((id, true));
            stack.extend(schema.fields(id).iter().map(|field| (field.of, false)));
        }
    }
    AvroShape { types, root: schema.root }
}

fn plain(kind: &Kind) -> AvroType {
    match kind {
        Kind::Primitive("boolean") => AvroType::Boolean,
        Kind::Primitive("int") => AvroType::Int,
        Kind::Primitive("long") => AvroType::Long,
        Kind::Primitive("float") => AvroType::Fixed(4),
        Kind::Primitive("double") => AvroType::Fixed(8),
        Kind::Primitive("bytes") => AvroType::Bytes,
        Kind::Primitive("string") => AvroType::String,
        Kind::Primitive(_) | Kind::Undefined => EMPTY,
        Kind::Fixed(size) => AvroType::Fixed(*size as usize),
        Kind::Enum { symbols, .. } => AvroType::Enum(symbols.len()),
        Kind::Array(of) => AvroType::Array(*of),
        Kind::Map(of) => AvroType::Map(*of),
        Kind::Union(branches) => AvroType::Union(branches.clone()),
        Kind::Record { .. } => AvroType::Record(Vec::new()),
    }
}

fn record(schema: &Schema, types: &[AvroType], id: Id) -> AvroType {
    let fields = schema.fields(id).iter().filter(|it| types[it.of] != EMPTY);
    let fields: Vec<_> =
        fields.map(|it| AvroField { name: clipped(schema.text(it.name)), of: it.of }).collect();
    match fields.as_slice() {
        [] => EMPTY,
        [field] => {
            let core = if let AvroType::Wrapper { core, .. } = types[field.of] { core } else { field.of };
            AvroType::Wrapper { field: field.clone(), core }
        }
        _ => AvroType::Record(fields),
    }
}

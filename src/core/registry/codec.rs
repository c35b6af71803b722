//! The layouts of edits and proposals (`ringlog_wire::layout`). Edits are stored, so their fields are never reordered or
//! removed.

use crate::*;
use bytes::Bytes;
use ringlog_wire::layout::{Codec, Decoded, Format};
use ringlog_wire::{DecodeError, Reader, Writer, enums, structs, values};
use std::sync::Arc;

struct Stored;

impl Format for Stored {
    type Code = i8;
    const DETACHES: bool = true;

    /// Memory grows with the bytes that are present, never with the claimed length.
    fn list<T: 'static>(r: &mut Reader, get: fn(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
        (0..r.array_len(true)?.ok_or(DecodeError::Length)?).map(|_| get(r)).collect()
    }
}

impl Edit {
    pub fn encode(&self, w: &mut Writer) {
        Stored::put(w, self);
    }

    /// # Errors
    /// The bytes are malformed, or have a code that this build doesn't know.
    pub fn decode(r: &mut Reader) -> Decoded<Self> {
        Stored::get(r)
    }
}

#[must_use]
pub fn encode_edits(edits: &[Edit]) -> Bytes {
    let mut w = Writer::new();
    w.list(edits, Stored::put);
    w.into_pieces().concat().into()
}

/// # Errors
/// The bytes are malformed, or have a code that this build doesn't know.
pub fn decode_edits(bytes: Bytes) -> Decoded<Vec<Edit>> {
    Stored::get(&mut Reader::new(bytes))
}

impl Proposal {
    pub fn encode(&self, w: &mut Writer) {
        Stored::put(w, self);
    }

    /// # Errors
    /// The bytes are malformed, or have a code that this build doesn't know.
    pub fn decode(r: &mut Reader) -> Decoded<Self> {
        Stored::get(r)
    }
}

enums! {
    Stored;
    Edit {
        1 Schema { key, schema },
        2 Retire { key, guid },
        3 Version { subject, version },
        4 RemoveVersion { subject, number },
        5 Config { scope, config },
        6 Mode { scope, mode },
        7 IdFloor(id),
    }
    Step {
        1 Add { subject, number, id, schema, is_deleted },
        2 SoftDelete { subject, number },
        3 Remove { subject, number },
        4 SetConfig { scope, config },
        5 SetMode { scope, mode },
        7 RaiseIdFloor(id),
        8 Displace { subject, version, above },
    }
    SchemaType { 1 Avro, 2 Protobuf, 3 Json, }
    Mode { 1 ReadWrite, 2 ReadOnly, 3 ReadOnlyOverride, 4 Import, }
}

structs! {
    Stored;
    Proposal { expected, steps, memory_bytes_max: Size }
    SchemaKey { context, id }
    Version { number, id, is_deleted }
    Reference { name: Long, subject, version }
    Schema { schema_type, text: Long, references, metadata: Long, rule_set: Long, guid, likeness }
}

/// A text that may be longer than a Kafka string.
struct Long;
struct Size;

values! {
    Stored;
    Guid: |w, it| w.uuid(&it.0), |r| r.uuid().map(Guid);
    crate::Context: |w, it| put_text(w, it), |r| get_text(r);
    Name: |w, it| put_text(w, it), |r| get_text(r);
    String as Long: |w, it| put_text(w, it), |r| get_text(r);
    usize as Size: |w, it| w.i64(i64::try_from(*it).unwrap_or(i64::MAX)), |r| usize::try_from(r.i64()?).map_err(|_| DecodeError::Value);
    Arc<Schema>: |w, it| Stored::put(w, &**it), |r| Stored::get(r).map(Arc::<Schema>::new);
}

fn put_text(w: &mut Writer, text: &str) {
    w.nullable_bytes(Some(text.as_bytes()), true);
}

fn get_text<T: for<'a> From<&'a str>>(r: &mut Reader) -> Decoded<T> {
    str::from_utf8(&r.bytes(true)?).map(T::from).map_err(|_| DecodeError::Value)
}

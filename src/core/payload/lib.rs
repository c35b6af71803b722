//! Checks keys and values against their schemas, without building values. `ringlog-languages` compiles a schema into a
//! *shape*, a table of types, in the confined process. The broker only walks a payload along that table.

mod avro;
mod checker;
mod frame;
mod protobuf;

pub use avro::{AvroField, AvroShape, AvroType};
pub use checker::{PayloadChecker, Shape};
pub use frame::{Framed, RecordPart, SchemaId};
pub use protobuf::{ProtobufField, ProtobufKind, ProtobufMessage, ProtobufNested, ProtobufShape};

/// Why a payload doesn't fit its schema.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Misfit {
    /// The names of the fields that lead to the fault, joined by dots. It is empty for the payload as a whole.
    pub field: String,
    /// A part of a sentence, such as "the text isn't UTF-8". It quotes nothing from the payload.
    pub cause: String,
}

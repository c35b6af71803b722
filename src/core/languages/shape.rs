//! Compiles a schema into the shape against which a broker checks payloads.

use crate::avro::Avro;
use crate::protobuf::Protobuf;
use crate::{Language, Source};
use ringlog_payload::Shape;
use ringlog_registry::SchemaType;

#[must_use]
pub fn shape_of(source: &Source) -> Shape {
    let shape = match source.schema_type {
        SchemaType::Avro => Avro::parse(source, false).map(|it| Shape::Avro(it.shape())),
        SchemaType::Protobuf => Protobuf::parse(source, false).map(|it| Shape::Protobuf(it.shape())),
        SchemaType::Json => Ok(Shape::Json),
    };
    shape.unwrap_or_else(Shape::Unusable)
}

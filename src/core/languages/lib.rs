//! Parses, prints and compares schemas in Avro, Protobuf and JSON Schema, with the results of Confluent's registry. Schemas are
//! untrusted, so a broker runs this code only in its confined child process.

mod avro;
mod json;
mod language;
mod protobuf;
mod question;
mod shape;
mod tree;

pub use avro::Avro;
pub use json::JsonSchema;
pub use language::{Finding, Form, Language, Severity, Source};
pub use protobuf::Protobuf;
pub use question::{Answer, Question, answer};
pub use ringlog_registry::{REFERENCES_MAX, SCHEMA_BYTES_MAX};
pub use shape::shape_of;

/// A schema that is nested more deeply is refused.
pub const DEPTH_MAX: usize = 100;

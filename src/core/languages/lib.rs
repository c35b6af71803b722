//! Parses, prints and compares schemas in Avro, Protobuf and JSON Schema, with the results of Confluent's registry. Schemas are
//! untrusted, so a broker runs this code only in its confined child process.

mod language;
mod question;

pub use language::{Finding, Form, Language, Severity, Source};
pub use question::{Answer, Question};

/// The limits of a schema. Past one of them it is refused.
pub const SCHEMA_BYTES_MAX: usize = 2 << 20;
pub const DEPTH_MAX: usize = 100;
pub const REFERENCES_MAX: usize = 200;

//! Decodes keys and values that Confluent's serializers have written, with a schema registry: Avro, Protobuf and JSON
//! Schema become JSON (`docs/guide/console.md`, `docs/internals/design/tools.md`).
//!
//! Records and schemas are untrusted, and the console runs in the broker. So the libraries that parse them run only in
//! a child process with limits on memory and time. The calling process reads just the schema's ID and the registry's
//! responses.
//!
//! | file | content |
//! |---|---|
//! | `frame` | the ID of the schema in a key, a value or a header |
//! | `registry` | which requests go to the registry, and the cache of its responses |
//! | `http` | makes these requests |
//! | `process` | starts the child process, and asks it |
//! | `child` | the child process |
//! | `avro`, `protobuf` | decode a payload, in the child process |
#![expect(
    clippy::disallowed_methods,
    reason = "no shard runs on the threads and in the process that decode records"
)]

#[cfg(feature = "schemas")]
mod avro;
mod child;
mod frame;
mod http;
mod process;
#[cfg(feature = "schemas")]
mod protobuf;
mod registry;
#[cfg(test)]
mod tests;

pub use child::run_decoder;
pub use frame::{Framed, RecordPart, SchemaId};
pub use process::DECODER_ARGUMENT;
pub use registry::SchemaType;

use http::HttpServers;
use process::{DecoderProcess, Launcher};
use registry::{Registry, Servers};
use ringlog_conf::SchemaRegistrySettings;
use std::time::Instant;

/// What a build without the feature `schemas` tells its user.
pub const WITHOUT_SCHEMAS: &str =
    "this build can't decode Avro and Protobuf; build it with `--features schemas`";

/// The largest key or value that is decoded.
pub const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// The longest JSON text that a key or value may become.
const JSON_BYTES_MAX: usize = 16 << 20;

/// The most memory that decoding takes: the child process, a request to it, its response, and the cache of schemas.
pub const DECODING_BYTES_MAX: usize =
    process::DECODER_BYTES_MAX + PAYLOAD_BYTES_MAX + JSON_BYTES_MAX + registry::CACHE_BYTES_MAX;

/// What a key or value means. It has a JSON text, a note, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// `None` if the schema is unknown.
    pub schema_type: Option<SchemaType>,
    /// One line of JSON.
    pub json: Option<String>,
    /// A sentence that says why there is no JSON, or what the JSON lacks.
    pub note: Option<String>,
}

impl Reading {
    fn failed(schema_type: Option<SchemaType>, note: String) -> Self {
        Reading { schema_type, json: None, note: Some(note) }
    }

    /// The reading of a payload above `PAYLOAD_BYTES_MAX`.
    #[must_use]
    pub fn too_large() -> Self {
        Reading::failed(None, format!("Only up to {} MiB are decoded.", PAYLOAD_BYTES_MAX >> 20))
    }
}

/// A schema registry, with a cache of its schemas.
pub struct SchemaRegistry {
    registry: Registry,
    servers: Box<dyn Servers>,
    launcher: Launcher,
}

impl SchemaRegistry {
    /// Makes no request yet.
    #[must_use]
    pub fn new(settings: SchemaRegistrySettings) -> Self {
        let servers = Box::new(HttpServers::new(settings));
        SchemaRegistry { registry: Registry::default(), servers, launcher: Launcher::own_program() }
    }

    #[must_use]
    pub fn decoder(&mut self) -> RecordDecoder<'_> {
        self.servers.disconnect();
        RecordDecoder { source: self, deadline: None, process: None }
    }
}

/// Decodes keys and values. Its child process starts with the first known schema, and ends when the decoder is dropped.
pub struct RecordDecoder<'a> {
    source: &'a mut SchemaRegistry,
    deadline: Option<Instant>,
    process: Option<DecoderProcess>,
}

impl RecordDecoder<'_> {
    /// After this time, the decoder begins neither a request nor a record.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Blocks until the registry and the child process have answered, or have missed their time limits.
    pub fn decode(&mut self, framed: &Framed<'_>) -> Reading {
        if framed.size() > PAYLOAD_BYTES_MAX {
            return Reading::too_large();
        }
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Reading::failed(None, registry::TOO_LATE.to_owned());
        }
        self.process.take_if(|process| process.is_spent());
        let (process, schema_type) = match self.process_with(framed.id) {
            Ok(loaded) => loaded,
            Err(reading) => return reading,
        };
        match process.decode(framed) {
            Ok((json, note)) => Reading { schema_type: Some(schema_type), json, note },
            Err(note) => Reading::failed(Some(schema_type), note),
        }
    }

    /// Returns the child process when it has the schema.
    fn process_with(&mut self, id: SchemaId) -> Result<(&mut DecoderProcess, SchemaType), Reading> {
        let SchemaRegistry { registry, servers, launcher } = &mut *self.source;
        let loaded = self.process.as_ref().and_then(|process| process.type_of(id));
        let schema_type = match loaded {
            Some(schema_type) => schema_type,
            None => {
                let schema = registry.schema(id, &mut **servers, self.deadline);
                let schema = schema.map_err(|note| Reading::failed(None, note))?;
                let failed = |note| Reading::failed(Some(schema.schema_type), note);
                let process = match &mut self.process {
                    Some(process) => process,
                    none => none.insert(launcher.start().map_err(failed)?),
                };
                if let Err(note) = process.load(id, &schema) {
                    // Otherwise each record with this schema would cost a process, and the time until it fails.
                    registry.refuse(id, note.clone(), servers.now());
                    return Err(failed(note));
                }
                schema.schema_type
            }
        };
        Ok((self.process.as_mut().expect("a process has the schema"), schema_type))
    }
}

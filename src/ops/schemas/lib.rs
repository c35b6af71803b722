//! Decodes keys and values that Confluent's serializers have written, with a schema registry: Avro, Protobuf and JSON
//! Schema become JSON (`docs/guide/console.md`, `docs/internals/design/tools.md`).
//!
//! Records and schemas are untrusted, and the console runs in the broker. So the libraries that parse them run only in
//! a child process with limits on memory and time. The calling process reads just the schema's ID and the registry's
//! responses. The cluster's own registry has its schemas parsed in the same child.
//!
//! | file | content |
//! |---|---|
//! | `registry` | which requests go to the registry, and the cache of its responses |
//! | `client` | the requests of the commands that manage a registry |
//! | `http` | makes the requests of both |
//! | `text` | a schema as people read it, and the difference between two |
//! | `encoder` | turns JSON into keys and values |
//! | `own` | schemas from the cluster's own registry |
//! | `task` | what the child process can be asked |
//! | `process` | starts the child process, and asks it |
//! | `child` | the child process |
//! | `avro`, `protobuf` | decode a payload, in the child process |
//! | `avro_input`, `protobuf_input` | encode one, in the child process |
//! | `checker` | serves topics that demand valid records |
//! | `json` | checks JSON payloads, in the child process |
#![expect(
    clippy::disallowed_methods,
    reason = "no shard runs on the threads and in the process that decode records"
)]

#[cfg(feature = "schemas")]
mod avro;
#[cfg(feature = "schemas")]
mod avro_input;
mod checker;
mod child;
mod client;
mod encoder;
mod http;
#[cfg(test)]
#[cfg(feature = "schemas")]
mod input_tests;
#[cfg(feature = "schemas")]
mod json;
mod own;
mod process;
#[cfg(feature = "schemas")]
mod protobuf;
#[cfg(feature = "schemas")]
mod protobuf_input;
mod registry;
mod task;
#[cfg(test)]
mod tests;
mod text;

pub use checker::ConfinedChecker;
pub use child::run_decoder;
pub use client::{Api, Refusal, RegistryClient, in_path};
pub use encoder::{Encoding, MessageType, RecordEncoder};
pub use http::{BrokerLogin, RegistryAccess};
pub use process::{DECODER_ARGUMENT, Parser, SharedParser};
pub use ringlog_payload::{Framed, RecordPart, SchemaId};
pub use ringlog_registry::SchemaType;
pub use task::{Job, PackedSource, Reply, Task};
pub use text::{described, difference, readable};

use http::{DECODING_LIMITS, HttpServers};
use own::OwnSchemas;
use registry::{Registry, Servers};
use ringlog_base::SortedMap;
use ringlog_base::limits::PARSER_BYTES_MAX;
use ringlog_conf::SchemaRegistrySettings;
use ringlog_registry::Name;
use std::sync::Arc;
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
    PARSER_BYTES_MAX + PAYLOAD_BYTES_MAX + JSON_BYTES_MAX + registry::CACHE_BYTES_MAX;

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

/// A decoder forgets its schemas when it has this many, or this many bytes of them.
const PREPARED_MAX: usize = 200;
const PREPARED_BYTES_MAX: usize = 4 << 20;

/// The source of the schemas with which records are decoded.
pub struct SchemaRegistry {
    origin: Origin,
    parser: ParserAccess,
}

enum Origin {
    /// A registry that is asked over HTTP, with a cache of its schemas.
    Servers(Registry, Box<dyn Servers>),
    /// The cluster's own registry. Each call of `for_reader` takes its newest state.
    Own(NewestRegistry, OwnSchemas),
}

/// Gives the registry, and a topic's `schema.subject.prefix`.
type NewestRegistry = Box<dyn Fn(&str) -> (ringlog_registry::Registry, Option<Name>) + Send>;

enum ParserAccess {
    Own(Parser),
    Shared(SharedParser),
}

impl ParserAccess {
    fn ask(&mut self, job: Job) -> Result<Reply, String> {
        match self {
            ParserAccess::Own(parser) => parser.ask(&job),
            ParserAccess::Shared(parser) => parser.ask(job),
        }
    }
}

impl Origin {
    fn servers(access: impl Into<RegistryAccess>) -> Self {
        Origin::Servers(Registry::default(), Box::new(HttpServers::new(access.into(), DECODING_LIMITS)))
    }
}

impl SchemaRegistry {
    /// Makes no request yet.
    #[must_use]
    pub fn new(access: RegistryAccess) -> Self {
        SchemaRegistry { origin: Origin::servers(access), parser: ParserAccess::Own(Parser::default()) }
    }

    /// The registry of a broker's console: the one that the settings name, or else the cluster's own.
    #[must_use]
    pub fn in_broker(
        settings: Option<SchemaRegistrySettings>,
        own: NewestRegistry,
        parser: SharedParser,
    ) -> Self {
        let none = OwnSchemas {
            registry: Default::default(),
            topic: String::new(),
            prefix: None,
            may_describe: Box::new(|_| false),
        };
        let origin = settings.map_or(Origin::Own(own, none), Origin::servers);
        SchemaRegistry { origin, parser: ParserAccess::Shared(parser) }
    }

    /// Prepares to decode a topic for a user who may describe some topics. `None` if the cluster has no schemas, so that a
    /// value which only looks as if it had an ID gets no note.
    pub fn for_reader(
        &mut self,
        topic: &str,
        may_describe: Box<dyn Fn(&str) -> bool + Send>,
    ) -> Option<&mut Self> {
        if let Origin::Own(newest, schemas) = &mut self.origin {
            let (registry, prefix) = newest(topic);
            *schemas = OwnSchemas { registry, topic: topic.to_owned(), prefix, may_describe };
            if schemas.registry.is_empty() {
                return None;
            }
        }
        Some(self)
    }

    #[must_use]
    pub fn decoder(&mut self) -> RecordDecoder<'_> {
        if let Origin::Servers(_, servers) = &mut self.origin {
            servers.disconnect();
        }
        RecordDecoder {
            source: self,
            deadline: None,
            subject: "".into(),
            prepared: SortedMap::new(),
            prepared_bytes: 0,
        }
    }
}

/// Decodes keys and values. The child process starts with the first known schema.
pub struct RecordDecoder<'a> {
    source: &'a mut SchemaRegistry,
    deadline: Option<Instant>,
    /// The schemas that the child has parsed, or the notes about its failures. Otherwise each record with a bad schema would
    /// cost a process, and the time until that fails.
    prepared: SortedMap<(Name, SchemaId), Prepared>,
    subject: Name,
    prepared_bytes: usize,
}

type Prepared = (SchemaType, Result<Arc<PackedSource>, String>);

impl RecordDecoder<'_> {
    /// After this time, the decoder begins neither a request nor a record.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// The subject by which a registry that is asked over HTTP chooses the context of the next IDs.
    pub fn set_subject(&mut self, subject: &Name) {
        self.subject = subject.clone();
    }

    /// Blocks until the registry and the child process have answered, or have missed their time limits.
    pub fn decode(&mut self, framed: &Framed<'_>) -> Reading {
        if framed.size() > PAYLOAD_BYTES_MAX {
            return Reading::too_large();
        }
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Reading::failed(None, registry::TOO_LATE.to_owned());
        }
        let (schema_type, source) = match self.prepare(framed.id) {
            Ok(prepared) => prepared,
            Err(note) => return Reading::failed(None, note),
        };
        let task = Task::Decode { indexes: framed.indexes.to_vec() };
        let job = |source| Job::new(&task, Some(source), framed.payload.to_vec());
        match source.and_then(|source| self.source.parser.ask(job(source))) {
            Ok(Reply { bytes, note }) => {
                let json = String::from_utf8(bytes).ok().filter(|json| !json.is_empty());
                Reading { schema_type: Some(schema_type), json, note }
            }
            Err(note) => Reading::failed(Some(schema_type), note),
        }
    }

    /// Gets a schema, and has the child process parse it.
    fn prepare(&mut self, id: SchemaId) -> Result<Prepared, String> {
        let key = (self.subject.clone(), id);
        if let Some(prepared) = self.prepared.get(&key) {
            return Ok(prepared.clone());
        }
        let SchemaRegistry { origin, parser } = &mut *self.source;
        let schema = match origin {
            Origin::Servers(registry, servers) => {
                registry.schema((&key.0, id), &mut **servers, self.deadline)?
            }
            Origin::Own(_, schemas) => schemas.schema(id)?,
        };
        let source = PackedSource::new(&schema);
        if self.prepared.len() >= PREPARED_MAX || self.prepared_bytes >= PREPARED_BYTES_MAX {
            (self.prepared, self.prepared_bytes) = Default::default();
        }
        self.prepared_bytes += source.json.len();
        let reply = parser.ask(Job::new(&Task::PrepareDecoding, Some(source.clone()), Vec::new()));
        let source = reply.and_then(|reply| reply.note.map_or(Ok(source), Err));
        let prepared = (schema.schema_type, source);
        match (&prepared.1, origin) {
            // The registry's cache forgets a failure after a while, which matters to a decoder that runs for days.
            (Err(note), Origin::Servers(registry, servers)) => {
                registry.refuse((&key.0, id), note.clone(), servers.now())
            }
            _ => drop(self.prepared.insert(key, prepared.clone())),
        }
        Ok(prepared)
    }
}

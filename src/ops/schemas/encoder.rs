//! Turns JSON into keys and values in Confluent's wire format.

use crate::client::in_path;
use crate::http::{DECODING_LIMITS, HttpServers, RegistryAccess};
use crate::process::Parser;
use crate::registry::{Registry, path_of};
use crate::task::{Job, PackedSource, Reply, Task};
use crate::{Framed, PAYLOAD_BYTES_MAX, SchemaId};
use ringlog_base::SortedMap;
use ringlog_registry::Name;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One of the message types in a Protobuf schema.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum MessageType {
    Name(String),
    /// The position of the type in the file, and in each enclosing type.
    Indexes(Vec<usize>),
}

impl MessageType {
    /// The type that a Protobuf record names, unless it is the first of its file.
    #[must_use]
    pub fn of(framed: &Framed<'_>) -> Option<Self> {
        let mut bytes: &[u8] = if framed.indexes.is_empty() { &framed.payload } else { &framed.indexes };
        read_indexes(&mut bytes).filter(|it| *it != [0]).map(MessageType::Indexes)
    }
}

/// Reads Protobuf's message indexes, which follow their number. No indexes mean the first type of the file.
fn read_indexes(bytes: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || {
        let (digits, rest) = bytes.split_at(bytes.iter().take(5).position(|it| *it < 0x80)? + 1);
        *bytes = rest;
        let number = digits.iter().rfold(0, |number, it| number << 7 | usize::from(it & 0x7f));
        // The numbers are zigzag encoded, so an odd one is negative.
        (number % 2 == 0).then_some(number / 2)
    };
    match next()? {
        0 => Some(vec![0]),
        count => (0..count).map(|_| next()).collect(),
    }
}

/// A schema that is ready for records.
#[derive(Clone)]
pub struct Encoding {
    id: SchemaId,
    source: Arc<PackedSource>,
}

pub struct RecordEncoder {
    registry: Registry,
    servers: HttpServers,
    parser: Parser,
    by_id: SortedMap<(Name, SchemaId), Encoding>,
}

impl RecordEncoder {
    /// Makes no request yet.
    #[must_use]
    pub fn new(access: RegistryAccess) -> Self {
        let servers = HttpServers::new(access, DECODING_LIMITS);
        RecordEncoder {
            registry: Registry::default(),
            servers,
            parser: Parser::default(),
            by_id: SortedMap::new(),
        }
    }

    /// The registry chooses the context of the ID by `subject`.
    ///
    /// # Errors
    /// A sentence that says why there is no such schema.
    pub fn by_id(&mut self, subject: &Name, id: SchemaId) -> Result<Encoding, String> {
        let key = (subject.clone(), id);
        if !self.by_id.contains_key(&key) {
            let (_, source) =
                self.registry.with_references(&path_of(subject, id), subject, &mut self.servers)?;
            self.by_id.insert(key.clone(), Encoding { id, source: PackedSource::new(&source) });
        }
        Ok(self.by_id[&key].clone())
    }

    /// The latest version of a subject.
    ///
    /// # Errors
    /// A sentence that says why there is none.
    pub fn by_subject(&mut self, subject: &str) -> Result<Encoding, String> {
        let path = format!("/subjects/{}/versions/latest", in_path(subject)?);
        let (id, source) = self.registry.with_references(&path, subject, &mut self.servers)?;
        let id = SchemaId::Number(id.ok_or("The schema registry names no ID.")?);
        Ok(Encoding { id, source: PackedSource::new(&source) })
    }

    /// Returns a key or a value. Unless a header has them, it begins with the schema's ID and the message indexes.
    ///
    /// # Errors
    /// A sentence that names the field that doesn't fit.
    pub fn encode(
        &mut self,
        schema: &Encoding,
        message: Option<MessageType>,
        json: &str,
        has_header: bool,
    ) -> Result<Vec<u8>, String> {
        let prefix = match schema.id {
            _ if has_header => Vec::new(),
            SchemaId::Number(id) => [&[0][..], &id.to_be_bytes()].concat(),
            SchemaId::Guid(_) => return Err("Only a header can name a schema by its GUID.".to_owned()),
        };
        if json.len() > PAYLOAD_BYTES_MAX {
            return Err(format!("Only up to {} MiB are encoded.", PAYLOAD_BYTES_MAX >> 20));
        }
        let task = Task::Encode { message, with_indexes: !has_header };
        match self.parser.ask(&Job::new(&task, Some(schema.source.clone()), json.into()))? {
            Reply { note: Some(note), .. } => Err(note),
            Reply { bytes, .. } => Ok([prefix, bytes].concat()),
        }
    }
}

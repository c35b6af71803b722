//! The child process that parses schemas and records. It may crash or hang on bad input: `process` then replaces it.

use crate::JSON_BYTES_MAX;
use crate::encoder::MessageType;
use crate::process::{receive, send};
use crate::task::{Reply, Task};
#[cfg(feature = "schemas")]
use crate::{avro::AvroSchema, json::JsonValidator, protobuf::ProtobufSchema};
use ringlog_base::SortedMap;
use ringlog_base::limits::PARSER_BYTES_MAX;
use ringlog_languages::Source;
use ringlog_payload::{Misfit, Shape};
use ringlog_registry::SchemaType;
use serde::de::IgnoredAny;
use std::cell::OnceCell;
use std::io::{self, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

/// The errors of the libraries may quote whole schemas and values.
const NOTE_BYTES_MAX: usize = 400;

/// Answers the requests of the parent process until that closes the socket.
///
/// # Errors
/// Why the process ends.
pub fn run_decoder() -> io::Result<()> {
    ringlog_rt::confine_process(c"ringlog-decoder", PARSER_BYTES_MAX as u64)?;
    let mut socket = BufReader::new(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?));
    let mut schemas = SortedMap::new();
    loop {
        let [task, number, source, payload] = receive(&mut socket)?;
        if !source.is_empty() {
            schemas.insert(number.clone(), Known::new(serde_json::from_slice(&source)?));
        }
        let outcome = perform(serde_json::from_slice(&task)?, schemas.get(&number), &payload);
        let Reply { bytes, note } =
            outcome.unwrap_or_else(|note| Reply { bytes: Vec::new(), note: Some(note) });
        let note = note.map(|note| {
            format!("{}.", note[..note.floor_char_boundary(NOTE_BYTES_MAX)].trim_end_matches('.'))
        });
        send(socket.get_mut(), &[&bytes, note.unwrap_or_default().as_bytes()])?;
    }
}

/// An error becomes the note of a reply without bytes.
fn perform(task: Task, schema: Option<&Known>, payload: &[u8]) -> Result<Reply, String> {
    let schema = || schema.ok_or("The task needs a schema");
    match task {
        Task::Language(question) => json_reply(&ringlog_languages::answer(question)),
        Task::Shape => match ringlog_languages::shape_of(&schema()?.source) {
            Shape::Json => schema()?.check_json(&[]).and_then(|_| json_reply(&Shape::Json)),
            shape => json_reply(&shape),
        },
        Task::CheckJson => json_reply(&schema()?.check_json(payload)?),
        Task::PrepareDecoding => schema()?.parsed().map(|_| Reply::default()),
        Task::Encode { message, with_indexes } => {
            Ok(Reply { bytes: schema()?.encode(message, payload, with_indexes)?, note: None })
        }
        Task::Decode { indexes } => {
            let mut json = JsonText::default();
            let note = schema()?.parsed()?.decode(&indexes, payload, &mut json);
            let note = note.map_err(|why| format!("The bytes can't be read with the schema: {why}"))?;
            Ok(Reply { bytes: json.0, note })
        }
    }
}

fn json_reply(value: &impl serde::Serialize) -> Result<Reply, String> {
    let mut json = JsonText::default();
    serde_json::to_writer(&mut json, value).map_err(|why| format!("The schemas are too large: {why}"))?;
    Ok(Reply { bytes: json.0, note: None })
}

/// A schema that the parent has sent, and what tasks have made of it.
struct Known {
    source: Source,
    parsed: OnceCell<Result<Parsed, String>>,
    #[cfg(feature = "schemas")]
    validator: OnceCell<Result<JsonValidator, String>>,
}

impl Known {
    fn new(source: Source) -> Self {
        Known {
            source,
            parsed: OnceCell::new(),
            #[cfg(feature = "schemas")]
            validator: OnceCell::new(),
        }
    }

    #[cfg(feature = "schemas")]
    fn check_json(&self, payloads: &[u8]) -> Result<Vec<(usize, Misfit)>, String> {
        let compile = || JsonValidator::new(&self.source.files).map_err(|why| why.to_string());
        Ok(self.validator.get_or_init(compile).as_ref()?.check_all(payloads))
    }

    #[cfg(not(feature = "schemas"))]
    fn check_json(&self, _: &[u8]) -> Result<Vec<(usize, Misfit)>, String> {
        Err("this broker can't check JSON payloads; build it with `--features schemas`, or only check IDs"
            .to_owned())
    }

    #[cfg(feature = "schemas")]
    fn encode(
        &self,
        message: Option<MessageType>,
        json: &[u8],
        with_indexes: bool,
    ) -> Result<Vec<u8>, String> {
        let encoded = match self.parsed()? {
            Parsed::Protobuf(schema) => schema.encode(message, json, with_indexes),
            _ if message.is_some() => return Err("only a Protobuf schema has messages".to_owned()),
            Parsed::Avro(schema) => schema.encode(json),
            Parsed::Json => {
                let mut payloads = Vec::new();
                send(&mut payloads, &[json]).expect("a vector takes all bytes");
                self.check_json(&payloads)?.pop().map_or_else(|| Ok(json.to_vec()), |(_, misfit)| Err(misfit))
            }
        };
        encoded.map_err(
            |Misfit { field, cause }| {
                if field.is_empty() { cause } else { format!("field {field}: {cause}") }
            },
        )
    }

    #[cfg(not(feature = "schemas"))]
    fn encode(&self, _: Option<MessageType>, _: &[u8], _: bool) -> Result<Vec<u8>, String> {
        Err("this build can't encode records; build it with `--features schemas`".to_owned())
    }

    fn parsed(&self) -> Result<&Parsed, String> {
        let parse = || Parsed::new(&self.source).map_err(|why| format!("The schema can't be used: {why}"));
        self.parsed.get_or_init(parse).as_ref().map_err(String::clone)
    }
}

/// A JSON text that refuses to grow beyond `JSON_BYTES_MAX`.
#[derive(Default)]
pub(crate) struct JsonText(pub(crate) Vec<u8>);

impl Write for JsonText {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > JSON_BYTES_MAX {
            return Err(io::Error::other(format!(
                "they make more than {} MiB of JSON",
                JSON_BYTES_MAX >> 20
            )));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

enum Parsed {
    #[cfg(feature = "schemas")]
    Avro(Box<AvroSchema>),
    #[cfg(feature = "schemas")]
    Protobuf(ProtobufSchema),
    Json,
}

/// Why a schema or a payload can't be used, as a part of a sentence.
pub(crate) type Failure = Box<dyn std::error::Error>;

impl Parsed {
    fn new(schema: &Source) -> Result<Self, Failure> {
        Ok(match schema.schema_type {
            #[cfg(feature = "schemas")]
            SchemaType::Avro => Parsed::Avro(Box::new(AvroSchema::new(&schema.files)?)),
            #[cfg(feature = "schemas")]
            SchemaType::Protobuf => Parsed::Protobuf(ProtobufSchema::new(&schema.files)?),
            #[cfg(not(feature = "schemas"))]
            SchemaType::Avro | SchemaType::Protobuf => return Err(crate::WITHOUT_SCHEMAS.into()),
            SchemaType::Json => Parsed::Json,
        })
    }

    /// Returns a note if the JSON lacks something.
    #[cfg_attr(not(feature = "schemas"), expect(unused_variables, reason = "only Protobuf has indexes"))]
    fn decode(&self, indexes: &[u8], payload: &[u8], json: &mut JsonText) -> Result<Option<String>, Failure> {
        match self {
            #[cfg(feature = "schemas")]
            Parsed::Avro(schema) => schema.decode(payload, json).map(|()| None),
            #[cfg(feature = "schemas")]
            Parsed::Protobuf(schema) => schema.decode(indexes, payload, json),
            Parsed::Json => {
                let text = std::str::from_utf8(payload)?;
                serde_json::from_str::<IgnoredAny>(text)?;
                // The text is kept, so that numbers keep all digits. JSON has line breaks only between its tokens.
                text.split(['\n', '\r']).try_for_each(|line| json.write_all(line.trim_ascii().as_bytes()))?;
                Ok(None)
            }
        }
    }
}

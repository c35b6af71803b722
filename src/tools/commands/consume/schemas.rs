//! Decodes the keys and values that have a schema in a registry.

use crate::session::Session;
use ringlog_admin::settings::{self, Resource};
use ringlog_base::escape::printable;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_lines::{Decoding, Decodings, RecordFormat};
use ringlog_schemas::{Framed, MessageType, RecordDecoder, RecordPart, SchemaType};
use ringlog_wire::batch::RecordView;

/// Each note is printed once, and only this many are: a topic may have millions of records that can't be decoded.
const NOTES_MAX: usize = 20;

pub(super) struct Schemas<'a> {
    /// `None` without a registry.
    decoder: Option<RecordDecoder<'a>>,
    /// The topics' `schema.subject.prefix`, which may name a context.
    prefixes: SortedMap<String, String>,
    printed_notes: SortedSet<String>,
}

impl<'a> Schemas<'a> {
    pub(super) fn new(decoder: Option<RecordDecoder<'a>>) -> Self {
        Schemas { decoder, prefixes: SortedMap::new(), printed_notes: SortedSet::new() }
    }

    /// A user without DescribeConfigs on the topic gets the context of the registry's URL.
    pub(super) async fn learn_context(
        &mut self,
        session: &mut Session,
        topic: &str,
    ) -> Result<(), ClientError> {
        if self.has_registry() {
            let (resource, name) = (Resource::Topic(topic.to_owned()), ringlog_conf::topic::SCHEMA_KEYS[2]);
            let found = session.run(settings::describe(&resource, Some(&[name]), false).catching()).await?;
            let prefix = found.into_iter().flatten().find(|it| it.name == name).and_then(|it| it.value);
            self.prefixes.extend(prefix.map(|it| (topic.to_owned(), it.to_string())));
        }
        Ok(())
    }

    pub(super) fn has_registry(&self) -> bool {
        self.decoder.is_some()
    }

    /// Decodes those parts of a record that the format shows, and prints new notes on standard error.
    pub(super) fn read(
        &mut self,
        (topic, partition): (&str, i32),
        record: &RecordView<'_>,
        format: &RecordFormat,
    ) -> Decodings {
        let Some(decoder) = &mut self.decoder else { return Decodings::default() };
        decoder.set_context_of(self.prefixes.get(topic).map_or("", String::as_str));
        let [shows_key, shows_value] = format.shows();
        let mut read = |part, name: &str, bytes: Option<&[u8]>| {
            let framed = Framed::find(part, bytes?, record.headers)?;
            let (id, reading, printed) = (framed.id, decoder.decode(&framed), &mut self.printed_notes);
            if let Some(note) = &reading.note
                && printed.len() < NOTES_MAX
                && printed.insert(note.clone())
            {
                let place = format!("{}-{partition} at offset {}", printable(topic), record.offset);
                let raw = if reading.json.is_none() { ", printed as it is" } else { "" };
                let last = if printed.len() == NOTES_MAX { " Further notes are left out." } else { "" };
                eprintln!("ringlog: {place}: {name} with schema ID {id}{raw}: {}{last}", printable(note));
            }
            let message = if reading.schema_type == Some(SchemaType::Protobuf) {
                MessageType::of(&framed)
            } else {
                None
            };
            let message = message.map(|it| serde_json::json!(it));
            Some(Decoding { schema_id: id.into(), message, json: reading.json, note: reading.note })
        };
        Decodings {
            key: read(RecordPart::Key, "key", record.key.filter(|_| shows_key)),
            value: read(RecordPart::Value, "value", record.value.filter(|_| shows_value)),
        }
    }
}

//! Decodes the keys and values that have a schema in a registry.

use ringlog_base::escape::printable;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_lines::{Decoding, Decodings, RecordFormat};
use ringlog_registry::{Name, subjects_of};
use ringlog_schemas::{Framed, MessageType, RecordDecoder, RecordPart, SchemaType};
use ringlog_wire::batch::RecordView;

/// Each note is printed once, and only this many are: a topic may have millions of records that can't be decoded.
const NOTES_MAX: usize = 20;

pub(super) struct Schemas<'a> {
    /// `None` without a registry.
    decoder: Option<RecordDecoder<'a>>,
    /// The subjects of each topic's keys and values.
    subjects: SortedMap<String, [Name; 2]>,
    printed_notes: SortedSet<String>,
}

impl<'a> Schemas<'a> {
    pub(super) fn new(decoder: Option<RecordDecoder<'a>>, topics: &[String]) -> Self {
        let subjects = topics.iter().map(|it| (it.clone(), subjects_of(it))).collect();
        Schemas { decoder, subjects, printed_notes: SortedSet::new() }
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
        let [shows_key, shows_value] = format.shows();
        let mut read = |part, name: &str, bytes: Option<&[u8]>| {
            let framed = Framed::find(part, bytes?, record.headers)?;
            decoder.set_subject(&self.subjects[topic][part as usize]);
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

//! Decodes the keys and values that have a schema in a registry.

use ringlog_base::SortedSet;
use ringlog_base::escape::printable;
use ringlog_schemas::{Framed, Reading, RecordDecoder, RecordPart, SchemaId};
use ringlog_wire::batch::RecordView;

/// Each note is printed once, and only this many are: a topic may have millions of records that can't be decoded.
const NOTES_MAX: usize = 20;

/// The readings of a record's key and value, if these begin like those of Confluent's serializers.
#[derive(Debug, Default)]
pub(crate) struct Readings {
    pub(crate) key: Option<(SchemaId, Reading)>,
    pub(crate) value: Option<(SchemaId, Reading)>,
}

pub(super) struct Schemas<'a> {
    /// `None` without a registry.
    decoder: Option<RecordDecoder<'a>>,
    printed_notes: SortedSet<String>,
}

impl<'a> Schemas<'a> {
    pub(super) fn new(decoder: Option<RecordDecoder<'a>>) -> Self {
        Schemas { decoder, printed_notes: SortedSet::new() }
    }

    /// Decodes those parts of a record that `is_printed` chooses, and prints new notes on standard error.
    pub(super) fn read(
        &mut self,
        (topic, partition): (&str, i32),
        record: &RecordView<'_>,
        is_printed: impl Fn(RecordPart) -> bool,
    ) -> Readings {
        let Some(decoder) = &mut self.decoder else { return Readings::default() };
        let mut read = |part, name: &str, bytes: Option<&[u8]>| {
            let framed = Framed::find(part, bytes.filter(|_| is_printed(part))?, record.headers)?;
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
            Some((id, reading))
        };
        Readings {
            key: read(RecordPart::Key, "key", record.key),
            value: read(RecordPart::Value, "value", record.value),
        }
    }
}

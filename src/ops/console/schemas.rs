//! Keys and values with a schema, as the console shows and searches them.

use super::batches::{ANSWER_BYTES_MAX, Decoded, Message, SHOWN_BYTES_MAX};
use ringlog_schemas::{Framed, PAYLOAD_BYTES_MAX, Reading, RecordDecoder, RecordPart};
use ringlog_wire::batch::RecordView;
use serde_json::Value;

/// Decoding a small record takes as long as searching this many bytes.
const DECODING_COST_BYTES: usize = 2048;

/// A key or value that is decoded only if its message gets into the answer. Most messages that are read don't.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pending {
    part: RecordPart,
    /// `None` if it is too large.
    framed: Option<Framed<'static>>,
}

impl Pending {
    pub(crate) fn of(record: &RecordView<'_>) -> Vec<Self> {
        let pending = |part| {
            let framed = framed(record, part)?;
            let fits = record.cut.is_none() && framed.size() <= PAYLOAD_BYTES_MAX;
            Some(Pending { part, framed: fits.then(|| framed.into_owned()) })
        };
        [RecordPart::Key, RecordPart::Value].into_iter().filter_map(pending).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.framed.as_ref().map_or(0, Framed::size)
    }
}

pub(crate) fn framed<'a>(record: &RecordView<'a>, part: RecordPart) -> Option<Framed<'a>> {
    let bytes = if part == RecordPart::Key { record.key } else { record.value };
    Framed::find(part, bytes?, record.headers)
}

/// Whether the JSON of a key or value has a text. Adds the effort to `decoded`.
pub(crate) fn contains(
    decoder: &mut RecordDecoder<'_>,
    record: &RecordView<'_>,
    part: RecordPart,
    text: &str,
    decoded: &mut Decoded,
) -> bool {
    let Some(framed) = framed(record, part) else { return false };
    let json = record.cut.is_none().then(|| decoder.decode(&framed).json).flatten();
    decoded.has_undecoded |= json.is_none();
    decoded.scanned_bytes += json.as_ref().map_or(0, |json| DECODING_COST_BYTES + json.len());
    json.is_some_and(|json| json.contains(text))
}

/// Adds to the messages what their schemas make of them. The texts share a limit, because a few bytes may become a long
/// one.
pub(crate) fn decode_pending(mut decoder: RecordDecoder<'_>, messages: &mut [Message]) {
    let count: usize = messages.iter().map(|message| message.pending.len()).sum();
    let bytes_max = (ANSWER_BYTES_MAX / 2 / count.max(1)).min(4 * SHOWN_BYTES_MAX);
    for message in messages {
        for Pending { part, framed } in std::mem::take(&mut message.pending) {
            let reading = framed.map_or_else(Reading::too_large, |framed| decoder.decode(&framed));
            let name = if part == RecordPart::Key { "key" } else { "value" };
            show(reading, bytes_max, &mut message.json[name]);
        }
    }
}

/// Without JSON, `decoded` becomes null, so that the page shows all bytes: the first five may be no schema's ID.
fn show(Reading { schema_type, json, note }: Reading, bytes_max: usize, part: &mut Value) {
    part["decoded"] = json.as_deref().map(|json| &json[..json.floor_char_boundary(bytes_max)]).into();
    part["decoded_bytes"] = json.map(|json| json.len()).into();
    part["schema_type"] = schema_type.map(|it| it.name()).into();
    part["note"] = note.into();
}

//! Encodes the keys and values that have a schema. Each line is rewritten as `consume --json --raw` would print its record.

use super::{Input, Produce};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringlog_base::SortedMap;
use ringlog_registry::{Guid, Name, subjects_of};
use ringlog_schemas::{Encoding, MessageType, RecordEncoder, SchemaId};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value, from_str, json};

const PARTS: [&str; 2] = ["key", "value"];

/// The fields of an object, each as its JSON text, so that numbers keep their digits.
type Fields = SortedMap<String, String>;

pub(super) struct Schemas<'a> {
    flags: &'a Produce,
    encoder: RecordEncoder,
    /// The subjects of the topic's keys and values.
    subjects: [Name; 2],
    /// The schemas that the flags name for keys and for values.
    named: [Option<Encoding>; 2],
    /// The number of lines so far.
    lines: u64,
}

impl<'a> Schemas<'a> {
    /// `None` if no line can have a schema.
    pub(super) fn new(flags: &'a Produce) -> Result<Option<Self>, String> {
        let names = [&flags.key_schema, &flags.value_schema];
        let access = match flags.input {
            _ if names.iter().any(|it| it.is_some()) => Some(flags.registry.required()?),
            Input::Json => flags.registry.access()?,
            Input::Text => None,
        };
        let Some(mut encoder) = access.map(RecordEncoder::new) else { return Ok(None) };
        let subjects = subjects_of(&flags.topic);
        let mut find = |part: usize, name: &String| {
            let found = match name.parse() {
                Ok(id) => encoder.by_id(&subjects[part], SchemaId::Number(id)),
                Err(_) => encoder.by_subject(name),
            };
            found.map_err(|why| format!("{name}: {why}"))
        };
        let [key, value] = [0, 1].map(|part| names[part].as_ref().map(|name| find(part, name)).transpose());
        Ok(Some(Schemas { flags, encoder, subjects, named: [key?, value?], lines: 0 }))
    }

    /// Returns the lines up to the first that doesn't fit, and what is wrong with that. `None` if no line has a schema.
    pub(super) fn rewrite(&mut self, lines: &[u8]) -> Option<(Vec<u8>, Option<String>)> {
        let has = |text: &[u8]| memchr::memmem::find(lines, text).is_some();
        if self.named.iter().all(Option::is_none) && !has(b"_schema_id\"") && !has(b"_note\"") {
            self.lines += memchr::memchr_iter(b'\n', lines).count() as u64;
            return None;
        }
        let mut out = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            self.lines += 1;
            let line = std::str::from_utf8(line).map_err(|_| "isn't UTF-8".to_owned());
            match line.and_then(|line| self.line(line.lines().next().unwrap_or_default())) {
                Ok(line) => out.extend(line.bytes().chain([b'\n'])),
                Err(why) => {
                    return Some((out, Some(format!("line {} {why}; it wasn't written", self.lines))));
                }
            }
        }
        Some((out, None))
    }

    fn line(&mut self, line: &str) -> Result<String, String> {
        if line.trim().is_empty() {
            return Ok(String::new());
        }
        let mut fields = match self.flags.input {
            Input::Json => fields_of(line).map_err(|why| format!("isn't a JSON object ({why})"))?,
            Input::Text => self.split(line)?,
        };
        (0..PARTS.len()).try_for_each(|part| self.encode(&mut fields, part))?;
        let fields = Vec::from_iter(fields.iter().map(|(name, text)| format!("{}:{text}", json!(name))));
        Ok(format!("{{{}}}", fields.join(",")))
    }

    fn split(&self, line: &str) -> Result<Fields, String> {
        let parts = match &self.flags.separator {
            Some(separator) => {
                let (key, value) =
                    line.split_once(separator).ok_or_else(|| format!("has no separator {separator:?}"))?;
                [Some(key), Some(value)]
            }
            None => [None, Some(line)],
        };
        let mut fields = Fields::new();
        for ((name, text), schema) in PARTS.into_iter().zip(parts).zip(&self.named) {
            let text = match text.filter(|it| self.flags.null.as_deref() != Some(it)) {
                Some(text) if schema.is_some() => {
                    from_str::<IgnoredAny>(text)
                        .map_err(|why| format!("has a {name} that isn't JSON ({why})"))?;
                    // Only --null makes a null key or value. JSON's null is one of the schema's values.
                    fields.insert(format!("{name}_schema_id"), "0".to_owned());
                    text.trim().to_owned()
                }
                other => json!(other).to_string(),
            };
            fields.insert(name.to_owned(), text);
        }
        Ok(fields)
    }

    /// Replaces the key or the value by its bytes. The schema of a flag wins over that of the line.
    fn encode(&mut self, fields: &mut Fields, part: usize) -> Result<(), String> {
        let name = PARTS[part];
        let [id, note, message] =
            ["schema_id", "note", "message"].map(|it| fields.remove(&format!("{name}_{it}")));
        let Some(text) = fields.get(name).cloned() else { return Ok(()) };
        let schema = match (&self.named[part], id, note) {
            (_, Some(_), Some(_)) => {
                return Err(format!("has only a part of its {name}; to copy records, use `consume --raw`"));
            }
            // These bytes couldn't be decoded, and so were printed as they are.
            (_, None, Some(_)) | (None, None, None) => return Ok(()),
            (Some(_), None, None) if text == "null" => return Ok(()),
            (Some(schema), ..) => schema.clone(),
            (None, Some(id), None) => {
                let guid = || {
                    Some(SchemaId::Guid(u128::from_be_bytes(
                        from_str::<String>(&id).ok()?.parse::<Guid>().ok()?.0,
                    )))
                };
                let id = id
                    .parse()
                    .ok()
                    .map(SchemaId::Number)
                    .or_else(guid)
                    .ok_or_else(|| format!("has a wrong {name}_schema_id"))?;
                self.encoder
                    .by_id(&self.subjects[part], id)
                    .map_err(|why| format!("needs the schema {id}: {}", why.trim_end_matches('.')))?
            }
        };
        let mut headers: Vec<Value> =
            fields.get("headers").and_then(|it| from_str(it).ok()).unwrap_or_default();
        let is_id = |header: &Value| header["name"] == format!("__{name}_schema_id");
        if self.named[part].is_some() && headers.iter().any(is_id) {
            // Readers would take the header's schema.
            headers.retain(|it| !is_id(it));
            fields.insert("headers".to_owned(), json!(headers).to_string());
        }
        let message = match [&self.flags.key_message, &self.flags.value_message][part] {
            Some(name) => Some(MessageType::Name(name.clone())),
            None => message
                .map(|it| from_str(&it))
                .transpose()
                .map_err(|_| format!("has a wrong {name}_message"))?,
        };
        let bytes = self.encoder.encode(&schema, message, &text, headers.iter().any(is_id));
        let bytes = bytes
            .map_err(|why| format!("has a {name} that can't be encoded: {}", why.trim_end_matches('.')))?;
        fields.insert(name.to_owned(), json!({ "base64": STANDARD.encode(bytes) }).to_string());
        Ok(())
    }
}

fn fields_of(line: &str) -> Result<Fields, serde_json::Error> {
    from_str::<SortedMap<String, IgnoredAny>>(line)?;
    // So the line is names and values, each after one mark.
    let (mut rest, mut texts) = (line.trim(), Vec::new());
    while !rest.starts_with('}') && !rest[1..].trim_start().starts_with('}') {
        let mut values = Deserializer::from_str(&rest[1..]).into_iter::<IgnoredAny>();
        values.next().transpose()?;
        let (text, later) = rest[1..].split_at(values.byte_offset());
        texts.push(text.trim());
        rest = later.trim_start();
    }
    texts.chunks_exact(2).map(|pair| Ok((from_str(pair[0])?, pair[1].to_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_of_a_line_keep_their_texts() {
        let fields = fields_of(r#" { "v\u0061lue" : {"z":1.10,"a":"}"} ,"key":null,"n":1e3} "#).unwrap();
        assert_eq!(json!(fields), json!({ "value": r#"{"z":1.10,"a":"}"}"#, "key": "null", "n": "1e3" }));
        assert!(
            fields_of("{ }").unwrap().is_empty()
                && fields_of("[1]").is_err()
                && fields_of("{\"a\":1").is_err()
        );
    }
}

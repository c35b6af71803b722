//! The body of a request, and the schema in it.

use crate::contract::{self, Contract};
use crate::outcome::{Code, Decided};
use ringlog_registry::{REFERENCES_MAX, Reference, Schema, SchemaType};
use serde_json::Value;
use std::cell::OnceCell;

/// The largest schema fits, even if JSON's escapes make it several times longer.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// A tree can take a hundred times the memory of its text.
const VALUES_MAX: usize = 100_000;

/// It is parsed once, and only after the user's rights have been checked.
pub(crate) struct Body {
    bytes: Vec<u8>,
    object: OnceCell<Result<Value, (Code, String)>>,
}

impl Body {
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        Body { bytes, object: OnceCell::new() }
    }

    pub(crate) fn object(&self) -> Decided<&Value> {
        self.object.get_or_init(|| parse(&self.bytes)).as_ref().map_err(|(code, why)| code.stop(why))
    }
}

fn parse(bytes: &[u8]) -> Result<Value, (Code, String)> {
    if bytes.len() > BODY_BYTES_MAX || (bytes.len() > VALUES_MAX && count_values(bytes) > VALUES_MAX) {
        let mib = BODY_BYTES_MAX >> 20;
        return Err((
            Code::BodyTooLarge,
            format!("A body may have at most {mib} MiB and {VALUES_MAX} values."),
        ));
    }
    match serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)) {
        Ok(object @ Value::Object(_)) => Ok(object),
        Ok(_) => Err((Code::Malformed, "The body must be a JSON object.".to_owned())),
        Err(error) => Err((Code::Malformed, format!("The body isn't JSON: {error}."))),
    }
}

fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_text = false;
    let mut at = 0;
    while at < json.len() {
        match json[at] {
            b'\\' => at += 1,
            b'"' => is_in_text = !is_in_text,
            b',' | b'[' | b'{' if !is_in_text => count += 1,
            _ => {}
        }
        at += 1;
    }
    count
}

/// A schema as a client has sent it.
pub(crate) struct Sent {
    /// It has only its type, its references and its text, which may be empty.
    pub(crate) schema: Schema,
    pub(crate) contract: Contract,
    pub(crate) id: Option<i32>,
    /// 0 is any version, and -1 is the latest or else the next one.
    pub(crate) number: i32,
}

impl Sent {
    pub(crate) fn parse(object: &Value) -> Result<Self, String> {
        let schema_type = match text(object, "schemaType")?.to_ascii_uppercase().as_str() {
            "" | "AVRO" => SchemaType::Avro,
            "PROTOBUF" => SchemaType::Protobuf,
            "JSON" => SchemaType::Json,
            _ => return Err("The schemaType must be AVRO, PROTOBUF or JSON.".to_owned()),
        };
        for key in ["schemaTagsToAdd", "schemaTagsToRemove"] {
            if !list(object, key)?.is_empty() {
                return Err(format!(
                    "This registry has no {key}. Write the tags into the schema or its metadata."
                ));
            }
        }
        let references = list(object, "references")?;
        if references.len() > REFERENCES_MAX {
            return Err(format!("A schema may refer to at most {REFERENCES_MAX} others."));
        }
        let references = references.iter().map(reference).collect::<Result<_, _>>()?;
        let schema =
            Schema { schema_type, text: text(object, "schema")?.to_owned(), references, ..Schema::default() };
        Ok(Sent {
            schema,
            contract: Contract {
                metadata: contract::metadata(&object["metadata"])?,
                rule_set: contract::rule_set(&object["ruleSet"])?,
            },
            id: number(object, "id")?.filter(|id| *id >= 0),
            number: number(object, "version")?.unwrap_or(0),
        })
    }
}

fn reference(object: &Value) -> Result<Reference, String> {
    match (text(object, "name")?, text(object, "subject")?, number(object, "version")?) {
        ("", ..) | (_, "", _) | (.., None) => {
            Err("A reference needs a name, a subject and a version.".to_owned())
        }
        (name, subject, Some(version)) => {
            Ok(Reference { name: name.to_owned(), subject: subject.into(), version })
        }
    }
}

/// A missing text is empty.
pub(crate) fn text<'a>(object: &'a Value, key: &str) -> Result<&'a str, String> {
    match &object[key] {
        Value::Null => Ok(""),
        value => value.as_str().ok_or_else(|| format!("The value of {key} must be a string.")),
    }
}

/// A missing list is empty.
pub(crate) fn list<'a>(object: &'a Value, key: &str) -> Result<&'a [Value], String> {
    match &object[key] {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(format!("The value of {key} must be an array.")),
    }
}

/// Scripts also write numbers in quotes.
pub(crate) fn number(object: &Value, key: &str) -> Result<Option<i32>, String> {
    let number = match &object[key] {
        Value::Null => return Ok(None),
        Value::String(digits) => digits.parse().ok(),
        value => value.as_i64().and_then(|number| i32::try_from(number).ok()),
    };
    number.map(Some).ok_or_else(|| format!("The value of {key} must be a whole number of 32 bits."))
}

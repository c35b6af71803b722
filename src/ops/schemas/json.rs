//! Checks JSON payloads against their schema, in the child process.

use crate::PAYLOAD_BYTES_MAX;
use crate::child::Failure;
use crate::process::receive;
use jsonschema::{Draft, Retrieve, Uri, Validator};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use ringlog_payload::Misfit;
use serde_json::{Value, json};

/// The errors of the library may quote a whole schema, and a path has the payload's keys.
const TEXT_BYTES_MAX: usize = 200;

/// The name of the schema's own file. The library gets only a reference to it. Otherwise it would demand all that the draft's
/// meta-schema does, such as an array for `examples`, which registries don't.
const OWN_FILE: &str = "ringlog-schema";

/// What people write into `$ref` and `$id`, although a URI can't have it.
const NOT_IN_URI: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b']')
    .add(b'^')
    .add(b'{')
    .add(b'|')
    .add(b'}');

pub(crate) struct JsonValidator(Validator);

/// The names and texts of a schema and of all that it refers to. Nothing else can be retrieved.
struct References(Vec<(String, String)>);

impl Retrieve for References {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        // The library has resolved a relative name against the `$id` of the schema that has it.
        let uri = percent_decode_str(uri.as_str()).decode_utf8_lossy();
        let is_meant = |name: &str| {
            let name = name.trim_start_matches(['.', '/']).trim_end_matches('#');
            uri.strip_suffix(name).is_some_and(|base| base.is_empty() || base.ends_with('/'))
        };
        let found = self.0.iter().filter(|(name, _)| is_meant(name)).max_by_key(|(name, _)| name.len());
        let mut schema = serde_json::from_str(&found.ok_or("it isn't among the schema's references")?.1)?;
        respell(&mut schema);
        Ok(schema)
    }
}

/// Rewrites what the registry and the clients accept, but the library doesn't.
fn respell(schema: &mut Value) {
    if Draft::Draft7.detect(schema) == Draft::Unknown {
        schema.as_object_mut().and_then(|it| it.remove("$schema"));
    }
    let object = match schema {
        Value::Array(schemas) => return schemas.iter_mut().for_each(respell),
        Value::Object(object) => object,
        _ => return,
    };
    for (keyword, value) in object {
        match (keyword.as_str(), value) {
            ("const" | "enum" | "default" | "examples", _) => {}
            ("$ref" | "$id" | "id", Value::String(uri)) => {
                *uri = utf8_percent_encode(uri, NOT_IN_URI).to_string()
            }
            ("pattern", Value::String(pattern)) => *pattern = with_escaped_hyphens(pattern),
            ("patternProperties", Value::Object(schemas)) => {
                schemas.values_mut().for_each(respell);
                let patterns = std::mem::take(schemas).into_iter();
                *schemas = patterns.map(|(pattern, it)| (with_escaped_hyphens(&pattern), it)).collect();
            }
            (
                "properties" | "definitions" | "$defs" | "dependencies" | "dependentSchemas",
                Value::Object(schemas),
            ) => {
                schemas.values_mut().for_each(respell);
            }
            (_, value) => respell(value),
        }
    }
}

/// For Java and JavaScript the hyphen in `[\w-.]` is no range. Outside of brackets, its escape changes nothing.
fn with_escaped_hyphens(pattern: &str) -> String {
    let mut out = String::new();
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        out.push(character);
        if character == '\\'
            && let Some(escaped) = characters.next()
        {
            out.push(escaped);
            if "wdsWDS".contains(escaped) && characters.next_if_eq(&'-').is_some() {
                out.push_str("\\x2D");
            }
        }
    }
    out
}

impl JsonValidator {
    pub(crate) fn new(files: &[(String, String)]) -> Result<Self, Failure> {
        let ((_, text), references) = files.split_last().ok_or("it has no text")?;
        let draft = match Draft::Draft7.detect(&serde_json::from_str(text)?) {
            Draft::Unknown => Draft::Draft7,
            draft => draft,
        };
        // The validators of the clients disagree about formats, and ignore the encodings of texts.
        let options = jsonschema::options()
            .with_draft(draft)
            .should_validate_formats(false)
            .without_content_media_type_support("application/json")
            .without_content_encoding_support("base64");
        let files = References([references, &[(OWN_FILE.to_owned(), text.clone())]].concat());
        Ok(JsonValidator(options.with_retriever(files).build(&json!({ "$ref": OWN_FILE }))?))
    }

    /// The payloads of a message that don't fit, by their positions.
    pub(crate) fn check_all(&self, mut message: &[u8]) -> Vec<(usize, Misfit)> {
        let payloads = std::iter::from_fn(|| receive(&mut message).ok());
        payloads.enumerate().filter_map(|(at, [payload])| Some((at, self.check(&payload).err()?))).collect()
    }

    fn check(&self, payload: &[u8]) -> Result<(), Misfit> {
        let misfit = |field: &str, cause: &str| {
            let [field, cause] =
                [field, cause].map(|it| it[..it.floor_char_boundary(TEXT_BYTES_MAX)].to_owned());
            Misfit { field, cause }
        };
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(misfit(
                "",
                &format!("only up to {} MiB of JSON are checked", PAYLOAD_BYTES_MAX >> 20),
            ));
        }
        let value =
            serde_json::from_slice(payload).map_err(|why| misfit("", &format!("it isn't JSON: {why}")))?;
        self.0.validate(&value).map_err(|error| {
            let field = error.instance_path().as_str().trim_start_matches('/').replace('/', ".");
            misfit(&field, &error.masked().to_string())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schema(files: &[(&str, &str)]) -> Result<JsonValidator, String> {
        let files = Vec::from_iter(files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())));
        JsonValidator::new(&files).map_err(|why| why.to_string())
    }

    #[test]
    fn the_draft_is_7_unless_the_schema_names_another_and_formats_are_ignored() {
        let fits = |text, payload: &str| schema(&[("", text)]).unwrap().check(payload.as_bytes()).is_ok();
        assert!(fits(r#"{"prefixItems":[{"type":"string"}]}"#, "[1]"));
        assert!(!fits(r#"{"items":[{"type":"string"}]}"#, "[1]"));
        for text in [
            r#"{"$schema":"https://json-schema.org/draft/2020-12/schema","prefixItems":[{"type":"string"}]}"#,
            r#"{"$schema":"http://json-schema.org/draft/2020-12/schema#","prefixItems":[{"type":"string"}]}"#,
        ] {
            assert!(!fits(text, "[1]"), "{text}");
        }
        assert!(fits(r#"{"format":"date","contentEncoding":"base64"}"#, r#""not now""#));
    }

    #[test]
    fn a_schema_that_the_registry_accepts_can_be_used() {
        for text in [
            r#"{"$schema":"https://example.com/mine","type":"string"}"#,
            r#"{"$schema":"http://json-schema.org/draft-04/schema#","type":"string","required":[]}"#,
            r##"{"$schema":"https://json-schema.org/draft/2020-12/schema","$id":"#/a","type":"string"}"##,
            r#"{"type":["string","string"],"examples":"x","required":["a","a"],"definitions":{"a":{"type":"int"}}}"#,
            r##"{"$id":"An Order","allOf":[{"$ref":"#/$defs/Map<ä, B>"}],"$defs":{"Map<ä, B>":{"type":"string"}}}"##,
            r##"{"$id":"https://example.com/a","not":{"$ref":"https://example.com/a#/$defs/n"},"$defs":{"n":{"const":1}}}"##,
            r##"{"$id":"urn:a","not":{"$ref":"#n"},"definitions":{"n":{"$id":"#n","const":1}}}"##,
            r##"{"$ref":"#/definitions/s","definitions":{"s":{"type":"string","items":{"$ref":"#"}}}}"##,
            r#"{"type":"string","pattern":"^[\\w-\\.]+$","patternProperties":{"[\\d-x]":{}}}"#,
        ] {
            let schema = schema(&[("", text)]).unwrap_or_else(|why| panic!("{text}: {why}"));
            assert_eq!([&br#""a-b""#[..], b"1"].map(|it| schema.check(it).is_ok()), [true, false], "{text}");
        }
    }

    #[test]
    fn references_come_only_from_the_registry() {
        let text =
            r#"{"$id":"https://example.com/a/order.json","properties":{"price":{"$ref":"money.json"}}}"#;
        let money = ("money.json", r#"{"properties":{"cents":{"type":"integer"}}}"#);
        let mut message = Vec::new();
        let payloads: [&[u8]; 3] = [br#"{"price":{"cents":1}}"#, br#"{"price":{"cents":"secret"}}"#, b"{"];
        crate::process::send(&mut message, &payloads).unwrap();
        let misfits = schema(&[("y.json", "false"), money, ("", text)]).unwrap().check_all(&message);
        let cause = r#"value is not of type "integer""#.to_owned();
        assert_eq!(misfits[0], (1, Misfit { field: "price.cents".to_owned(), cause }));
        assert!(misfits.len() == 2 && misfits[1].1.cause.starts_with("it isn't JSON"), "{misfits:?}");
        assert!(
            schema(&[money, ("", r#"{"$ref":"money.json#/properties/cents"}"#)])
                .unwrap()
                .check(b"1.5")
                .is_err()
        );
        let missing = schema(&[("", text)]).err().unwrap();
        assert!(missing.contains("it isn't among the schema's references"), "{missing}");
    }
}

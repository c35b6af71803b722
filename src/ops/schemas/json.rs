//! Checks JSON payloads against their schema, in the child process.

use crate::PAYLOAD_BYTES_MAX;
use crate::child::Failure;
use crate::process::receive;
use jsonschema::{Draft, Retrieve, Uri, Validator};
use percent_encoding::percent_decode_str;
use ringlog_payload::Misfit;
use serde_json::Value;

/// The errors of the library may quote a whole schema, and a path has the payload's keys.
const TEXT_BYTES_MAX: usize = 200;

pub(crate) struct JsonValidator(Validator);

/// The names and texts that a schema refers to. Nothing else can be retrieved.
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
        Ok(serde_json::from_str(&found.ok_or("it isn't among the schema's references")?.1)?)
    }
}

impl JsonValidator {
    pub(crate) fn new(files: &[(String, String)]) -> Result<Self, Failure> {
        let ((_, text), references) = files.split_last().ok_or("it has no text")?;
        let schema = serde_json::from_str(text)?;
        let draft = match Draft::Draft7.detect(&schema) {
            Draft::Unknown => Draft::Draft7,
            draft => draft,
        };
        // The validators of the clients disagree about formats, and ignore the encodings of texts.
        let options = jsonschema::options()
            .with_draft(draft)
            .should_validate_formats(false)
            .without_content_media_type_support("application/json")
            .without_content_encoding_support("base64");
        Ok(JsonValidator(options.with_retriever(References(references.to_vec())).build(&schema)?))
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

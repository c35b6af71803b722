//! How an attempt at a request ends.

use crate::inquiry::Inquiries;
use crate::protocol::Response;
use ringlog_registry::{Guid, Proposal, Registry, Schema, SchemaType, Version};
use serde_json::{Value, json};

pub(crate) type Decided<T> = Result<T, Stop>;

pub(crate) enum Outcome {
    Respond(Response),
    Propose(Change),
}

pub(crate) struct Change {
    pub(crate) proposal: Proposal,
    /// The error if the controller finds a conflict.
    pub(crate) conflict: Code,
    pub(crate) audit: (&'static str, String, Value),
    pub(crate) report: Report,
}

/// Makes the answer from the state after a change, and may add to the audit's details. It gives `None` if another change has
/// undone this one already.
pub(crate) type Report = Box<dyn FnOnce(&Registry, &mut Value) -> Option<String> + Send>;

/// Why an attempt ends early.
pub(crate) enum Stop {
    Fail(Response),
    CatchUp,
    /// Catch up and decide again. If the broker can't, this response will do.
    Confirm(Response),
    Ask(Box<Inquiries>),
}

/// Confluent's error codes. The first three digits are the status.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Code {
    Malformed = 400,
    NoRoute = 404,
    BodyTooLarge = 413,
    Denied = 40301,
    NoSubject = 40401,
    NoVersion = 40402,
    NoSchema = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoConfig = 40408,
    NoMode = 40409,
    Incompatible = 40901,
    BadSchema = 42201,
    BadVersion = 42202,
    BadConfig = 42203,
    BadMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    BadSubject = 42208,
    TooLarge = 42209,
    ContextNotEmpty = 42211,
    Unavailable = 50301,
}

impl Code {
    pub(crate) fn response(self, message: &str) -> Response {
        let code = self as u16;
        let body = json!({"error_code": code, "message": message}).to_string();
        Response { status: if code > 999 { code / 100 } else { code }, body, audit: None }
    }

    pub(crate) fn stop(self, message: impl AsRef<str>) -> Stop {
        Stop::Fail(self.response(message.as_ref()))
    }
}

impl Outcome {
    pub(crate) fn ok(body: String) -> Self {
        Outcome::Respond(Response { status: 200, body, audit: None })
    }
}

/// A JSON object that is written without a tree, because reading a schema is the hot path.
#[derive(Default)]
pub(crate) struct Object(String);

impl Object {
    /// `json` is the value's JSON. An empty one is left out.
    pub(crate) fn with(mut self, key: &str, json: &str) -> Self {
        if !json.is_empty() {
            self.0.push_str(if self.0.is_empty() { "{\"" } else { ",\"" });
            self.0.push_str(key);
            self.0.push_str("\":");
            self.0.push_str(json);
        }
        self
    }

    pub(crate) fn with_version(self, subject: &str, version: Version) -> Self {
        self.with("subject", &json_string(subject))
            .with("version", &version.number.to_string())
            .with("id", &version.id.to_string())
            .with("deleted", if version.is_deleted { "true" } else { "false" })
    }

    pub(crate) fn with_guid(self, guid: Guid) -> Self {
        self.with("guid", &format!("\"{guid}\""))
    }

    /// `text` is the schema's text in the format that the client wants.
    pub(crate) fn with_schema(mut self, schema: &Schema, text: &str) -> Self {
        let schema_type = match schema.schema_type {
            SchemaType::Avro => "\"AVRO\"",
            SchemaType::Protobuf => "\"PROTOBUF\"",
            SchemaType::Json => "\"JSON\"",
        };
        if !schema.references.is_empty() {
            let references = schema.references.iter().map(|it| {
                let object = Object::default().with("name", &json_string(&it.name));
                object
                    .with("subject", &json_string(&it.subject))
                    .with("version", &it.version.to_string())
                    .end()
            });
            self = self.with("references", &array(references.collect()));
        }
        self.with_guid(schema.guid)
            .with("schemaType", schema_type)
            .with("metadata", &schema.metadata)
            .with("ruleSet", &schema.rule_set)
            .with("schema", &json_string(text))
    }

    /// An empty list is left out.
    pub(crate) fn with_texts(self, key: &str, texts: &[String]) -> Self {
        if texts.is_empty() { self } else { self.with(key, &Value::from(texts).to_string()) }
    }

    pub(crate) fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

pub(crate) fn array(items: Vec<String>) -> String {
    format!("[{}]", items.join(","))
}

/// The quick start doesn't optimize this package. `to_string` would compile the loop over the bytes here, while `format!` and
/// `Value` bring their own optimized code.
pub(crate) fn json_string(text: &str) -> String {
    format!("{}", Value::from(text))
}

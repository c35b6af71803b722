//! What the three languages have in common.

pub use ringlog_registry::Source;
use serde::{Deserialize, Serialize};

/// The ways to print a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// What the registry keeps. Its hash is the GUID, so it must equal Confluent's text byte for byte.
    Stored,
    /// The same with `normalize=true`.
    Normalized,
    /// A text that is equal for two schemas if a lookup of one finds the other. Its hash is stored, so it must never change.
    Likeness,
    /// The likeness of an imported schema. It also leaves out what Karapace changes when it stores a text.
    Imported,
    /// `format=resolved`: Avro with its references inlined. For other languages it is `Stored`.
    Resolved,
    /// `format=serialized`: Protobuf's descriptor in base64. For other languages it is `Stored`.
    Serialized,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Severity {
    Incompatible,
    /// Incompatible unless `compatibilityPolicy` is `LENIENT`.
    IncompatibleIfStrict,
    /// Confluent's registry accepts the change, although it breaks or falsifies records.
    Warning,
}

/// A reason why the reader's schema may fail on what the writer's schema allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    /// Confluent's name for the rule, if it has one.
    pub rule: String,
    /// The path to the field, such as `Order.items.price`.
    pub field: String,
    /// The field's type in each schema, in a few words; `None` if that schema lacks the field.
    pub reader_type: Option<String>,
    pub writer_type: Option<String>,
    /// A sentence about what would break.
    pub cause: String,
    /// Sentences with the change of the new schema that would pass: if it is the reader's, and if it is the writer's.
    pub reader_remedy: String,
    /// Empty for a warning that holds only if the new schema is the reader's.
    pub writer_remedy: String,
}

pub trait Language: Sized {
    /// Parses a schema. Only a new one must keep the rules that stored or imported schemas may break.
    ///
    /// # Errors
    /// A sentence that names the place and the cause.
    fn parse(source: &Source, is_new: bool) -> Result<Self, String>;

    fn print(&self, form: Form) -> String;

    /// For the level BACKWARD the reader's schema is the new one, and for FORWARD the old one.
    fn compare(reader: &Self, writer: &Self) -> Vec<Finding>;
}

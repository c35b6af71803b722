//! What an ID stands for.

use crate::names::Name;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// The REST API leaves this type out.
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl SchemaType {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "Avro",
            SchemaType::Protobuf => "Protobuf",
            SchemaType::Json => "JSON Schema",
        }
    }
}

/// An MD5 hash, which is written like a UUID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Guid(pub [u8; 16]);

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

impl FromStr for Guid {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(&text.replace('-', ""), 16).map(|number| Guid(number.to_be_bytes()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// How the text refers to the other schema: a type's full name, a file's name or a URL.
    pub name: String,
    /// As the client wrote it. Without a context, it means that of the schema that refers to it.
    pub subject: Name,
    pub version: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schema {
    pub schema_type: SchemaType,
    pub text: String,
    pub references: Vec<Reference>,
    /// The JSON of the API's `metadata` and `ruleSet`, or nothing.
    pub metadata: String,
    pub rule_set: String,
    /// The hash of all the above but the type.
    pub guid: Guid,
    /// A hash of the text in a form that is equal for the schemas that a lookup takes for one. So a lookup parses no stored text.
    pub likeness: Guid,
}

impl Schema {
    /// Anybody can make two texts with one MD5 hash, so equal GUIDs prove nothing.
    #[must_use]
    pub fn means_the_same(&self, other: &Schema) -> bool {
        self.schema_type == other.schema_type
            && self.text == other.text
            && self.references == other.references
            && self.metadata == other.metadata
            && self.rule_set == other.rule_set
    }

    /// The bytes of all its texts.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let references: usize = self.references.iter().map(|it| it.name.len() + it.subject.len()).sum();
        self.text.len() + self.metadata.len() + self.rule_set.len() + references
    }
}

//! Gathers the texts that a parser needs for a schema.

use crate::names::{SchemaKey, qualify};
use crate::schema::{Reference, Schema, SchemaType};
use crate::state::Registry;
use serde::{Deserialize, Serialize};

/// The limits of a schema together with all that it refers to. Past one of them it is refused.
pub const SCHEMA_BYTES_MAX: usize = 2 << 20;
pub const REFERENCES_MAX: usize = 200;

/// A schema with all that it refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub schema_type: SchemaType,
    /// Names and texts. Each text follows those that it refers to, so the schema itself is the last. It has no name.
    pub files: Vec<(String, String)>,
}

impl Registry {
    /// # Errors
    /// A sentence that names the missing schema or reference, or the limit.
    pub fn source_of(&self, key: &SchemaKey) -> Result<Source, String> {
        let schema = self.schema(key).ok_or_else(|| format!("No schema has the ID {}.", key.id))?;
        self.source_in(&key.context, schema)
    }

    /// The source of a schema that need not be stored.
    ///
    /// # Errors
    /// A sentence that names the missing reference, or the limit.
    pub fn source_in(&self, context: &str, schema: &Schema) -> Result<Source, String> {
        let mut gathering = Gathering { registry: self, names: Vec::new(), files: Vec::new(), bytes: 0 };
        gathering.add("", context, schema)?;
        Ok(Source { schema_type: schema.schema_type, files: gathering.files })
    }

    /// The ID behind a reference of a schema in `context`. The version may be soft-deleted.
    #[must_use]
    pub fn referred(&self, context: &str, reference: &Reference) -> Option<SchemaKey> {
        let subject = qualify(context, &reference.subject);
        self.version(&subject, reference.version).map(|version| SchemaKey::of(&subject, version.id))
    }
}

struct Gathering<'a> {
    registry: &'a Registry,
    /// The first reference with a name decides what it means. That also ends the cycles that an import may bring.
    names: Vec<&'a str>,
    files: Vec<(String, String)>,
    bytes: usize,
}

impl<'a> Gathering<'a> {
    fn add(&mut self, name: &str, context: &str, schema: &'a Schema) -> Result<(), String> {
        self.bytes += name.len() + schema.text.len();
        if self.bytes > SCHEMA_BYTES_MAX {
            let mib = SCHEMA_BYTES_MAX >> 20;
            return Err(format!("A schema may have at most {mib} MiB, with all that it refers to."));
        }
        for reference @ Reference { name, subject, version } in &schema.references {
            if self.names.contains(&name.as_str()) {
                continue;
            }
            if self.names.len() == REFERENCES_MAX {
                return Err(format!(
                    "A schema may refer to at most {REFERENCES_MAX} others, directly or not."
                ));
            }
            self.names.push(name);
            let key = self.registry.referred(context, reference);
            let Some((other, key)) = key.and_then(|key| Some((self.registry.schema(&key)?, key))) else {
                return Err(format!(
                    "The reference {name} needs version {version} of {subject}, which doesn't exist."
                ));
            };
            if other.schema_type != schema.schema_type {
                let [found, wanted] = [other.schema_type, schema.schema_type].map(SchemaType::name);
                return Err(format!("The reference {name} leads to a schema in {found}, not in {wanted}."));
            }
            self.add(name, &key.context, other)?;
        }
        self.files.push((name.to_owned(), schema.text.clone()));
        Ok(())
    }
}

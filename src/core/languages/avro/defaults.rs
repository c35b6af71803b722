//! The default values of fields.

use super::model::{Field, Id, Kind, Schema, clipped};
use super::numbers;
use crate::tree::Tree;

/// Checks the defaults of a new schema.
pub(super) struct Checker<'a> {
    schema: &'a Schema,
    /// A value is tried on each branch of a union, which can take exponential time if unions are nested.
    steps_left: usize,
}

impl<'a> Checker<'a> {
    pub(super) fn new(schema: &'a Schema) -> Self {
        Checker { schema, steps_left: 100_000 + 2 * schema.bytes }
    }

    pub(super) fn check(&mut self, field: &Field) -> Result<(), String> {
        let Some(default) = &field.default else { return Ok(()) };
        if self.fits(field.of, default) {
            return Ok(());
        }
        if self.steps_left == 0 {
            return Err("the default has too many branches of unions to try; make it simpler".into());
        }
        let hint = if *default == Tree::Null { "; to allow null, use a union with \"null\"" } else { "" };
        let of = self.schema.describe(field.of);
        Err(format!("the default {} doesn't fit the type {of}{hint}", clipped(&default.to_string())))
    }

    fn spend(&mut self, steps: usize) -> bool {
        self.steps_left = self.steps_left.saturating_sub(steps);
        self.steps_left > 0
    }

    /// Java looks neither at the symbol of an enum nor at the size of a fixed value.
    fn fits(&mut self, id: Id, value: &Tree) -> bool {
        if !self.spend(if let Tree::Number(digits) = value { digits.len() } else { 1 }) {
            return false;
        }
        let schema = self.schema;
        match (&schema.types[id].kind, value) {
            (Kind::Union(branches), _) => branches.iter().any(|it| self.fits(*it, value)),
            (Kind::Primitive("null"), Tree::Null)
            | (Kind::Primitive("boolean"), Tree::Bool(_))
            | (Kind::Primitive("float" | "double"), Tree::Number(_))
            | (Kind::Primitive("string" | "bytes") | Kind::Enum { .. } | Kind::Fixed(_), Tree::Text(_)) => {
                true
            }
            (Kind::Primitive("int"), Tree::Number(digits)) => digits.parse::<i32>().is_ok(),
            (Kind::Primitive("long"), Tree::Number(digits)) => digits.parse::<i64>().is_ok(),
            (Kind::Array(of), Tree::Array(items)) => items.iter().all(|it| self.fits(*of, it)),
            (Kind::Map(of), Tree::Object(entries)) => entries.iter().all(|(_, it)| self.fits(*of, it)),
            (Kind::Record { required, .. }, Tree::Object(entries)) => {
                let mut missing = *required;
                let all_fit = entries.iter().all(|(key, value)| {
                    self.spend(key.len() + 4)
                        && schema.field(id, key).is_none_or(|field| {
                            missing -= usize::from(field.default.is_none());
                            self.fits(field.of, value)
                        })
                });
                all_fit && missing == 0
            }
            _ => false,
        }
    }
}

/// Confluent's normalization converts a default to a Java value and back. It tries only the first branch of a union, and
/// drops a number or a text that doesn't fit there. The GUID depends on that, so it is done here too.
pub(super) fn normalized(schema: &Schema, id: Id, value: &Tree) -> Option<Tree> {
    let inner = |of: Option<Id>, value: &Tree| {
        of.and_then(|of| normalized(schema, of, value)).unwrap_or_else(|| value.clone())
    };
    match (&schema.types[id].kind, value) {
        (Kind::Union(branches), _) => normalized(schema, *branches.first()?, value),
        (Kind::Primitive(keyword @ ("float" | "double")), Tree::Number(digits)) => {
            let print = if *keyword == "float" { numbers::float } else { numbers::double };
            Some(Tree::Number(digits.parse().map_or_else(|_| digits.clone(), print)))
        }
        (Kind::Primitive("int" | "long"), Tree::Number(digits)) if numbers::is_integer(digits) => {
            Some(value.clone())
        }
        (Kind::Primitive("string") | Kind::Enum { .. }, Tree::Text(_)) => Some(value.clone()),
        (Kind::Primitive("bytes") | Kind::Fixed(_), Tree::Text(text)) => {
            Some(Tree::Text(text.replace(|it| it > '\u{ff}', "?")))
        }
        (_, Tree::Number(_) | Tree::Text(_)) => None,
        (Kind::Array(of), Tree::Array(items)) => {
            Some(Tree::Array(items.iter().map(|it| inner(Some(*of), it)).collect()))
        }
        (kind, Tree::Object(entries)) => {
            let of = |key| {
                if let Kind::Map(of) = kind { Some(*of) } else { schema.field(id, key).map(|it| it.of) }
            };
            Some(Tree::Object(entries.iter().map(|(key, it)| (key.clone(), inner(of(key), it))).collect()))
        }
        _ => Some(value.clone()),
    }
}

//! Prints a schema as Java does: with the keys in a fixed order, and each named type defined at its first use.

use super::defaults;
use super::model::{Field, Id, Kind, NO_NAMESPACE, Name, PRIMITIVES, Properties, Schema, Word};
use crate::Form;
use crate::tree::{Quoted, Tree};
use ringlog_base::Order;
use std::fmt::{Display, Write};

enum Piece {
    Text(String),
    /// A type, and the namespace around it.
    Type(Id, Word),
}

pub(super) fn print(schema: &Schema, form: Form) -> String {
    let form = if form == Form::Imported { Form::Likeness } else { form };
    let is_sorted = matches!(form, Form::Normalized | Form::Likeness);
    let mut printer = Printer { schema, form, is_sorted, text: String::new(), pieces: Vec::new() };
    let mut is_defined = vec![false; schema.types.len()];
    if !matches!(form, Form::Resolved | Form::Likeness) {
        // Confluent knows only a reference's outermost type by name, and repeats the definitions of the others.
        schema.referenced.iter().for_each(|id| is_defined[*id] = true);
    }
    let (mut printed, mut stack) = (String::new(), vec![Piece::Type(schema.root, NO_NAMESPACE)]);
    while let Some(piece) = stack.pop() {
        match piece {
            Piece::Text(text) => printed.push_str(&text),
            Piece::Type(id, space) => match schema.types[id].name {
                Some(name) if is_defined[id] => {
                    _ = write!(printed, "{}", Quoted(&printer.relative(name, space)))
                }
                _ => {
                    is_defined[id] = true;
                    printer.definition(id, space);
                    stack.push(Piece::Text(std::mem::take(&mut printer.text)));
                    stack.extend(printer.pieces.drain(..).rev());
                }
            },
        }
    }
    printed
}

/// Prints one type at a time, and leaves gaps for the types in it.
struct Printer<'a> {
    schema: &'a Schema,
    form: Form,
    is_sorted: bool,
    pieces: Vec<Piece>,
    /// What follows the last piece.
    text: String,
}

impl Printer<'_> {
    fn relative(&self, name: Name, space: Word) -> String {
        let short = self.schema.text(name.short);
        let is_keyword = PRIMITIVES.contains(&short)
            || matches!(short, "record" | "enum" | "array" | "map" | "union" | "fixed");
        if name.space == space && !is_keyword { short.to_owned() } else { self.schema.full_name(name) }
    }

    fn gap(&mut self, before: &str, id: Id, space: Word) {
        self.text.push_str(before);
        self.pieces.push(Piece::Text(std::mem::take(&mut self.text)));
        self.pieces.push(Piece::Type(id, space));
    }

    fn entry(&mut self, key: &str, value: &dyn Display) {
        _ = write!(self.text, ",{}:{value}", Quoted(key));
    }

    fn definition(&mut self, id: Id, outer: Word) {
        let schema = self.schema;
        let it = &schema.types[id];
        let keyword = match &it.kind {
            Kind::Primitive(keyword) if it.properties.is_empty() => {
                self.text.extend(["\"", keyword, "\""]);
                return;
            }
            Kind::Union(branches) => {
                self.text.push('[');
                for (place, branch) in branches.iter().enumerate() {
                    self.gap(if place > 0 { "," } else { "" }, *branch, outer);
                }
                self.text.push(']');
                return;
            }
            Kind::Record { is_error: true, .. } if self.form != Form::Likeness => "error",
            kind => kind.keyword(),
        };
        self.text.extend(["{\"type\":\"", keyword, "\""]);
        let space = it.name.map_or(outer, |name| name.space);
        if let Some(name) = it.name {
            self.entry("name", &Quoted(schema.text(name.short)));
        }
        if space != outer {
            self.entry("namespace", &Quoted(schema.text(space)));
        }
        if let Some(doc) = it.doc.as_ref().filter(|doc| !doc.is_empty() || self.form != Form::Normalized) {
            self.entry("doc", &Quoted(doc));
        }
        self.contents(&it.kind, space);
        self.properties(&it.properties, if self.form == Form::Normalized { it.leading_keys() } else { &[] });
        self.aliases(&it.aliases, space);
        self.text.push('}');
    }

    fn contents(&mut self, kind: &Kind, space: Word) {
        match kind {
            Kind::Array(of) => self.gap(",\"items\":", *of, space),
            Kind::Map(of) => self.gap(",\"values\":", *of, space),
            Kind::Fixed(size) => self.entry("size", size),
            Kind::Enum { symbols, default } => {
                self.entry("symbols", &self.words(symbols));
                if let Some(default) = default {
                    self.entry("default", &Quoted(self.schema.text(*default)));
                }
            }
            Kind::Record { fields, .. } => {
                self.text.push_str(",\"fields\":[");
                for (place, field) in fields.iter().enumerate() {
                    self.text.push_str(if place > 0 { "," } else { "" });
                    self.field(field, space);
                }
                self.text.push(']');
            }
            Kind::Undefined | Kind::Primitive(_) | Kind::Union(_) => {}
        }
    }

    fn field(&mut self, field: &Field, space: Word) {
        let schema = self.schema;
        _ = write!(self.text, "{{\"name\":{}", Quoted(schema.text(field.name)));
        self.gap(",\"type\":", field.of, space);
        if let Some(doc) = &field.doc {
            self.entry("doc", &Quoted(doc));
        }
        let default = field.default.as_ref().and_then(|value| match self.form {
            Form::Normalized => defaults::normalized(schema, field.of, value).map(Tree::sorted),
            Form::Likeness => Some(value.clone().sorted()),
            _ => Some(value.clone()),
        });
        if let Some(default) = default {
            self.entry("default", &default);
        }
        if field.order != "ascending" {
            self.entry("order", &Quoted(field.order));
        }
        if !field.aliases.is_empty() {
            let mut aliases = field.aliases.clone();
            if self.is_sorted {
                aliases.order_by_key(|it| schema.text(*it));
            }
            self.entry("aliases", &self.words(&aliases));
        }
        self.properties(&field.properties, &[]);
        self.text.push('}');
    }

    fn words(&self, words: &[Word]) -> Tree {
        Tree::Array(words.iter().map(|it| Tree::Text(self.schema.text(*it).to_owned())).collect())
    }

    fn properties(&mut self, properties: &Properties, leading: &[&str]) {
        let object = Tree::Object(properties.clone());
        if let Tree::Object(mut entries) = if self.is_sorted { object.sorted() } else { object } {
            entries.order_by_key(|(key, _)| leading.iter().position(|it| it == key).unwrap_or(leading.len()));
            entries.iter().for_each(|(key, value)| self.entry(key, value));
        }
    }

    fn aliases(&mut self, aliases: &[Name], space: Word) {
        if aliases.is_empty() {
            return;
        }
        let (schema, mut aliases) = (self.schema, aliases.to_vec());
        if self.is_sorted {
            // By their full names, which aren't built because a long namespace would be repeated in each.
            let bytes = |it: &Name| {
                let dot = if it.space == NO_NAMESPACE { "" } else { "." };
                [schema.text(it.space), dot, schema.text(it.short)].into_iter().flat_map(str::bytes)
            };
            aliases.order_by(|one, other| {
                if one.space == other.space {
                    schema.text(one.short).cmp(schema.text(other.short))
                } else {
                    bytes(one).cmp(bytes(other))
                }
            });
        }
        let texts = aliases.iter().map(|it| Tree::Text(self.relative(*it, space))).collect();
        self.entry("aliases", &Tree::Array(texts));
    }
}

//! Builds the table of types from JSON texts.

use super::defaults::Checker;
use super::model::{
    Field, Id, Kind, NO_NAMESPACE, Name, PRIMITIVES, Properties, Schema, Type, Word, clipped,
};
use super::{numbers, print::print};
use crate::tree::Tree;
use crate::{DEPTH_MAX, Form};
use ringlog_base::{LookupMap, Seen};

/// These keys are never properties, and are dropped where they mean nothing.
const TYPE_KEYS: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_KEYS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];
const ORDERS: [&str; 3] = ["ascending", "descending", "ignore"];

/// The short name of a type, and perhaps the name of one of its fields.
type Place = Option<(Word, Option<Word>)>;

pub(super) fn parse(files: &[(String, String)], is_new: bool) -> Result<Schema, String> {
    let ((_, text), references) = files.split_last().ok_or("the schema has no text")?;
    let mut parser = Parser::default();
    parser.word("");
    parser.schema.bytes = files.iter().map(|(_, text)| text.len()).sum();
    parser.schema.types.extend(PRIMITIVES.map(|it| Type { kind: Kind::Primitive(it), ..Type::default() }));
    for (name, text) in references {
        let root =
            parser.file(text).map_err(|cause| format!("in the reference {}: {cause}", clipped(name)))?;
        parser.schema.referenced.push(root);
    }
    parser.is_new = is_new;
    parser.schema.root = parser.file(text)?;
    // The stored text defines each type at its first use, so it may be deeper than the given one.
    let may_deepen = !references.is_empty() || !parser.early_uses.is_empty();
    if may_deepen && Tree::parse(&print(&parser.schema, Form::Stored), false).is_err() {
        return Err(format!(
            "with each type defined at its first use, it is more than {DEPTH_MAX} levels deep"
        ));
    }
    Ok(parser.schema)
}

#[derive(Default)]
struct Parser {
    schema: Schema,
    is_new: bool,
    /// Each name's type, and whether its definition has begun.
    named: LookupMap<Name, (Id, bool)>,
    /// The names that this file uses before it defines them.
    early_uses: Vec<(Id, Name, Place)>,
    /// After an error it is the place of the fault.
    place: Place,
}

impl Parser {
    fn file(&mut self, text: &str) -> Result<Id, String> {
        let mut tree = Tree::parse(text, true)?;
        tree.rewrite_numbers(numbers::number);
        self.early_uses.clear();
        let first = self.schema.types.len();
        let root = self.any_type(&tree, NO_NAMESPACE).map_err(|cause| self.at(self.place, &cause))?;
        let schema = &self.schema;
        if let Some((_, name, place)) =
            self.early_uses.iter().find(|it| matches!(schema.types[it.0].kind, Kind::Undefined))
        {
            let name = clipped(&schema.full_name(*name));
            return Err(
                self.at(*place, &format!("the type {name:?} is unknown; define it, or add a reference"))
            );
        }
        if self.is_new {
            let mut checker = Checker::new(schema);
            for (id, record) in schema.types.iter().enumerate().skip(first) {
                for field in schema.fields(id) {
                    let place = record.name.map(|it| (it.short, Some(field.name)));
                    checker.check(field).map_err(|cause| self.at(place, &cause))?;
                }
            }
        }
        Ok(root)
    }

    fn at(&self, place: Place, cause: &str) -> String {
        let text = |word| clipped(self.schema.text(word));
        match place {
            Some((record, Some(field))) => format!("in the field {}.{}: {cause}", text(record), text(field)),
            Some((name, None)) => format!("in the type {}: {cause}", text(name)),
            None => cause.to_owned(),
        }
    }

    fn word(&mut self, text: &str) -> Word {
        self.schema.known_words.get(text).copied().unwrap_or_else(|| {
            let word = Word(self.schema.words.len());
            self.schema.words.push(text.to_owned());
            self.schema.known_words.insert(text.to_owned(), word);
            word
        })
    }

    fn add(&mut self, it: Type) -> Id {
        self.schema.types.push(it);
        self.schema.types.len() - 1
    }

    /// A name with dots brings its own namespace.
    fn name(&mut self, text: &str, space: Word) -> Name {
        match text.rsplit_once('.') {
            Some((space, short)) => Name { space: self.word(space), short: self.word(short) },
            None => Name { space, short: self.word(text) },
        }
    }

    fn check_name(&self, text: &str) -> Result<(), String> {
        let is_valid = text.starts_with(|it: char| !it.is_ascii_digit())
            && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
        if is_valid || !self.is_new {
            return Ok(());
        }
        Err(format!(
            "{:?} is no valid name: use only A-Z, a-z, 0-9 and _, and no digit at the start",
            clipped(text)
        ))
    }

    fn any_type(&mut self, tree: &Tree, space: Word) -> Result<Id, String> {
        let keyword = match tree {
            Tree::Text(name) => return Ok(self.find(name, space)),
            Tree::Array(branches) => return self.union(branches, space),
            Tree::Object(_) => text(tree, "type")?,
            _ => return Err(format!("{tree} is no type: use a name in quotes, an object or an array")),
        };
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => return self.definition(tree, keyword, space),
            "array" => Kind::Array(self.any_type(required(tree, "items")?, space)?),
            "map" => Kind::Map(self.any_type(required(tree, "values")?, space)?),
            _ => match PRIMITIVES.iter().find(|it| **it == keyword) {
                Some(keyword) => Kind::Primitive(keyword),
                None => return Ok(self.find(keyword, space)),
            },
        };
        Ok(self.add(Type { kind, properties: properties(tree, &TYPE_KEYS), ..Type::default() }))
    }

    fn find(&mut self, text: &str, space: Word) -> Id {
        if let Some(id) = PRIMITIVES.iter().position(|it| *it == text) {
            return id;
        }
        // Like Java, it knows no `.Name`, which couldn't be printed so that it keeps its meaning.
        let name = if text.starts_with('.') {
            Name { space: NO_NAMESPACE, short: self.word(text) }
        } else {
            self.name(text, space)
        };
        let known = self.named.get(&name).or_else(|| {
            if text.contains('.') { None } else { self.named.get(&Name { space: NO_NAMESPACE, ..name }) }
        });
        known.map(|(id, _)| *id).unwrap_or_else(|| {
            let id = self.add(Type { name: Some(name), ..Type::default() });
            self.named.insert(name, (id, false));
            self.early_uses.push((id, name, self.place));
            id
        })
    }

    fn union(&mut self, trees: &[Tree], space: Word) -> Result<Id, String> {
        let (mut branches, mut seen) = (Vec::new(), Seen::with_capacity(trees.len()));
        for tree in trees {
            if let Tree::Array(_) = tree {
                return Err("a union can't be a branch of a union; merge their branches".into());
            }
            let id = self.any_type(tree, space)?;
            let branch = &self.schema.types[id];
            if !seen.is_first(branch.name.ok_or(branch.kind.keyword())) {
                let name = branch.name.map_or(branch.kind.keyword(), |it| self.schema.text(it.short));
                return Err(format!("the union has two branches of the type {}", clipped(name)));
            }
            branches.push(id);
        }
        Ok(self.add(Type { kind: Kind::Union(branches), ..Type::default() }))
    }

    fn defined_name(&mut self, tree: &Tree, outer: Word) -> Result<Name, String> {
        let space = tree.get("namespace").and_then(Tree::as_text).map_or(outer, |it| self.word(it));
        let name = self.name(text(tree, "name")?, space);
        self.place = Some((name.short, None));
        let short = self.schema.text(name.short);
        self.check_name(short)?;
        if name.space == NO_NAMESPACE && PRIMITIVES.contains(&short) {
            return Err("the name belongs to a primitive type".into());
        }
        if name.space != NO_NAMESPACE && name.space != outer {
            self.schema.text(name.space).split('.').try_for_each(|part| self.check_name(part))?;
        }
        Ok(name)
    }

    fn definition(&mut self, tree: &Tree, keyword: &str, outer: Word) -> Result<Id, String> {
        let outer_place = self.place;
        let name = self.defined_name(tree, outer)?;
        let known = self.named.get(&name).copied();
        let id = match known {
            Some((id, false)) => id,
            _ => self.add(Type { name: Some(name), ..Type::default() }),
        };
        let first = known.map_or(id, |(first, _)| first);
        self.named.insert(name, (first, true));
        let mut properties = properties(tree, &TYPE_KEYS);
        let kind = match keyword {
            "enum" => {
                properties.retain(|(key, _)| key != "default");
                self.symbols(tree, id)?
            }
            "fixed" => Kind::Fixed(size(tree)?),
            _ => self.record(tree, id, name, keyword == "error")?,
        };
        let (mut aliases, mut seen) = (Vec::new(), Seen::with_capacity(0));
        for text in texts(tree, "aliases")? {
            // Java prints `.Old` as `Old`, so in the stored text such an alias is in the type's namespace.
            let alias = self.name(text.trim_start_matches('.'), name.space);
            self.check_name(self.schema.text(alias.short))?;
            if seen.is_first(alias) {
                aliases.push(alias);
            }
        }
        self.schema.types[id] = Type { kind, name: Some(name), doc: doc(tree), aliases, properties };
        if id != first && !is_same(&self.schema, first, id) {
            return Err("the type is defined twice, in different ways; use its name, or rename one".into());
        }
        self.place = outer_place;
        Ok(first)
    }

    /// Gives a field or a symbol its place.
    fn member(&mut self, owner: Id, text: &str, place: usize) -> Result<Word, String> {
        self.check_name(text)?;
        let word = self.word(text);
        if self.schema.places.get(&(owner, word)).is_some() {
            return Err(format!("the name {:?} is used twice", clipped(text)));
        }
        self.schema.places.insert((owner, word), place);
        Ok(word)
    }

    fn symbols(&mut self, tree: &Tree, id: Id) -> Result<Kind, String> {
        required(tree, "symbols")?;
        let mut symbols = Vec::new();
        for text in texts(tree, "symbols")? {
            symbols.push(self.member(id, text, symbols.len())?);
        }
        let default = tree.get("default").and_then(Tree::as_text).map(|it| self.word(it));
        if default.is_some_and(|it| !symbols.contains(&it)) {
            return Err("the default isn't one of the symbols".into());
        }
        Ok(Kind::Enum { symbols, default })
    }

    fn record(&mut self, tree: &Tree, id: Id, record: Name, is_error: bool) -> Result<Kind, String> {
        let Tree::Array(trees) = required(tree, "fields")? else {
            return Err("\"fields\" must be an array".into());
        };
        let mut fields = Vec::new();
        for tree in trees {
            let name = self.member(id, text(tree, "name")?, fields.len())?;
            self.place = Some((record.short, Some(name)));
            fields.push(self.field(tree, name, record.space)?);
            self.place = Some((record.short, None));
        }
        Ok(Kind::Record {
            required: fields.iter().filter(|it| it.default.is_none()).count(),
            fields,
            is_error,
        })
    }

    fn field(&mut self, tree: &Tree, name: Word, space: Word) -> Result<Field, String> {
        let of = self.any_type(required(tree, "type")?, space)?;
        let default = match (tree.get("default"), &self.schema.types[of].kind) {
            (Some(Tree::Text(text)), Kind::Primitive("float" | "double")) => {
                Some(numbers::from_text(text).map_or_else(|| Tree::Text(text.clone()), Tree::Number))
            }
            (default, _) => default.cloned(),
        };
        let order = tree.get("order").map_or(Some(ORDERS[0]), |order| {
            ORDERS.into_iter().find(|it| order.as_text().is_some_and(|order| order.eq_ignore_ascii_case(it)))
        });
        let order = order.ok_or("\"order\" must be ascending, descending or ignore")?;
        let mut aliases: Vec<_> = texts(tree, "aliases")?.into_iter().map(|it| self.word(it)).collect();
        let mut seen = Seen::with_capacity(aliases.len());
        aliases.retain(|it| seen.is_first(*it));
        Ok(Field {
            name,
            of,
            doc: doc(tree),
            default,
            order,
            aliases,
            properties: properties(tree, &FIELD_KEYS),
        })
    }
}

/// Whether a definition only repeats an earlier one. As in Java, docs and aliases don't count.
fn is_same(schema: &Schema, one: Id, other: Id) -> bool {
    let inner = |one: Id, other: Id| {
        one == other
            || [one, other].iter().all(|it| schema.types[*it].name.is_none()) && is_same(schema, one, other)
    };
    let sorted = |properties: &Properties| Tree::Object(properties.clone()).sorted();
    let same_field = |(one, other): (&Field, &Field)| {
        let key =
            |it: &Field| (it.name, it.order, it.default.clone().map(Tree::sorted), sorted(&it.properties));
        key(one) == key(other) && inner(one.of, other.of)
    };
    let (one, other) = (&schema.types[one], &schema.types[other]);
    let is_same_kind = match (&one.kind, &other.kind) {
        (Kind::Primitive(one), Kind::Primitive(other)) => one == other,
        (Kind::Fixed(one), Kind::Fixed(other)) => one == other,
        (Kind::Enum { symbols: one, .. }, Kind::Enum { symbols: other, .. }) => one == other,
        (Kind::Array(one), Kind::Array(other)) | (Kind::Map(one), Kind::Map(other)) => inner(*one, *other),
        (Kind::Union(one), Kind::Union(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| inner(*one, *other))
        }
        (Kind::Record { fields: one, .. }, Kind::Record { fields: other, .. }) => {
            one.len() == other.len() && one.iter().zip(other).all(same_field)
        }
        _ => false,
    };
    is_same_kind && sorted(&one.properties) == sorted(&other.properties)
}

fn required<'a>(tree: &'a Tree, key: &str) -> Result<&'a Tree, String> {
    tree.get(key).ok_or_else(|| format!("the key {key:?} is missing in {}", clipped(&tree.to_string())))
}

fn text<'a>(tree: &'a Tree, key: &str) -> Result<&'a str, String> {
    let text = required(tree, key)?.as_text();
    text.ok_or_else(|| format!("{key:?} must be a string in {}", clipped(&tree.to_string())))
}

fn texts<'a>(tree: &'a Tree, key: &str) -> Result<Vec<&'a str>, String> {
    let texts = match tree.get(key) {
        None => Some(Vec::new()),
        Some(Tree::Array(items)) => items.iter().map(Tree::as_text).collect(),
        Some(_) => None,
    };
    texts.ok_or_else(|| format!("{key:?} must be an array of strings"))
}

fn size(tree: &Tree) -> Result<u32, String> {
    const JAVA_ARRAY_MAX: u32 = i32::MAX as u32 - 8;
    match required(tree, "size")?.to_string().parse() {
        Ok(size @ ..=JAVA_ARRAY_MAX) => Ok(size),
        _ => Err(format!("\"size\" must be a whole number from 0 to {JAVA_ARRAY_MAX}")),
    }
}

fn doc(tree: &Tree) -> Option<String> {
    tree.get("doc")?.as_text().map(str::to_owned)
}

fn properties(tree: &Tree, reserved: &[&str]) -> Properties {
    let Tree::Object(entries) = tree else { return Vec::new() };
    entries.iter().filter(|(key, _)| !reserved.contains(&key.as_str())).cloned().collect()
}

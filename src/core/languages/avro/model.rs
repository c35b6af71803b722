//! A parsed schema: a table of types that refer to each other by their places in it.

use crate::tree::Tree;
use ringlog_base::LookupMap;

/// A place in `Schema::types`.
pub(super) type Id = usize;

/// A place in `Schema::words`. Each name is kept once, so that a long one costs nothing where it is inherited or compared.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Word(pub(super) usize);

pub(super) const NO_NAMESPACE: Word = Word(0);

/// Without properties, they are the first types of every table.
pub(super) const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Name {
    pub(super) space: Word,
    pub(super) short: Word,
}

/// The keys that mean nothing to Avro's encoding, such as `logicalType`.
pub(super) type Properties = Vec<(String, Tree)>;

#[derive(Default)]
pub(super) struct Schema {
    pub(super) types: Vec<Type>,
    pub(super) root: Id,
    /// The roots of the referenced schemas.
    pub(super) referenced: Vec<Id>,
    pub(super) words: Vec<String>,
    pub(super) known_words: LookupMap<String, Word>,
    /// Where a field is in its record, or a symbol in its enum.
    pub(super) places: LookupMap<(Id, Word), usize>,
    /// The size of all texts. Budgets of work grow with it.
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// Only records, enums and fixed types have a name, a doc and aliases.
    pub(super) name: Option<Name>,
    pub(super) doc: Option<String>,
    pub(super) aliases: Vec<Name>,
    pub(super) properties: Properties,
}

#[derive(Default)]
pub(super) enum Kind {
    /// A name that was used before the end of its definition. No parsed schema has one.
    #[default]
    Undefined,
    Primitive(&'static str),
    Array(Id),
    Map(Id),
    Union(Vec<Id>),
    Fixed(u32),
    Enum {
        symbols: Vec<Word>,
        default: Option<Word>,
    },
    Record {
        fields: Vec<Field>,
        /// The number of fields without a default.
        required: usize,
        is_error: bool,
    },
}

pub(super) struct Field {
    pub(super) name: Word,
    pub(super) of: Id,
    pub(super) doc: Option<String>,
    pub(super) default: Option<Tree>,
    pub(super) order: &'static str,
    pub(super) aliases: Vec<Word>,
    pub(super) properties: Properties,
}

impl Kind {
    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Kind::Undefined => "undefined",
            Kind::Primitive(keyword) => keyword,
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Fixed(_) => "fixed",
            Kind::Enum { .. } => "enum",
            Kind::Record { .. } => "record",
        }
    }
}

impl Schema {
    pub(super) fn text(&self, word: Word) -> &str {
        &self.words[word.0]
    }

    pub(super) fn full_name(&self, name: Name) -> String {
        let dot = if name.space == NO_NAMESPACE { "" } else { "." };
        [self.text(name.space), dot, self.text(name.short)].concat()
    }

    /// Empty for all but records.
    pub(super) fn fields(&self, id: Id) -> &[Field] {
        if let Kind::Record { fields, .. } = &self.types[id].kind { fields } else { &[] }
    }

    pub(super) fn field(&self, record: Id, name: &str) -> Option<&Field> {
        self.fields(record).get(*self.places.get(&(record, *self.known_words.get(name)?))?)
    }

    /// A type in a few words, for messages.
    pub(super) fn describe(&self, id: Id) -> String {
        self.describe_within(id, 3)
    }

    fn describe_within(&self, id: Id, levels: usize) -> String {
        const BRANCHES_MAX: usize = 5;
        let it = &self.types[id];
        let (keyword, inner) = (it.kind.keyword(), |id| self.describe_within(id, levels - 1));
        let name = it.name.map(|name| clipped(self.text(name.short)));
        let plain = match (&it.kind, name) {
            (Kind::Fixed(size), Some(name)) => format!("fixed {name} of {size} bytes"),
            (_, Some(name)) => format!("{keyword} {name}"),
            (Kind::Array(of) | Kind::Map(of), _) if levels > 0 => format!("{keyword} of {}", inner(*of)),
            (Kind::Union(branches), _) if levels > 0 => {
                let shown: Vec<_> = branches.iter().copied().take(BRANCHES_MAX).map(inner).collect();
                format!("[{}{}]", shown.join(", "), if branches.len() > BRANCHES_MAX { ", …" } else { "" })
            }
            _ => keyword.to_owned(),
        };
        match it.logical() {
            Some((logical, Some(scale))) => format!("{plain} ({logical} with scale {scale})"),
            Some((logical, None)) => format!("{plain} ({logical})"),
            None => plain,
        }
    }
}

/// Shortens a user's text for a message.
pub(super) fn clipped(text: &str) -> String {
    text.char_indices().nth(200).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

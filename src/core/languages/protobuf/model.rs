//! A file as it was written, without comments and layout.

use super::NAME_BYTES_MAX;
use prost_types::field_descriptor_proto::{Label, Type};
use ringlog_base::Order as _;
use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

pub(super) const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

pub(super) struct File {
    pub(super) name: Arc<str>,
    pub(super) syntax: Option<String>,
    pub(super) imports: Vec<(Import, String)>,
    /// The imports that exist, and the files whose types are used without an import.
    pub(super) dependencies: Vec<(Import, String)>,
    /// What stands outside of all messages. Its name is the package.
    pub(super) top: Arc<Definition>,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Import {
    Plain,
    Public,
    Weak,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Message,
    Enum,
    Group,
    /// The hidden message of a field that is written with `map<>`.
    HiddenEntry,
    /// A message with the option `map_entry`, which is how a descriptor has a map.
    WrittenEntry,
}

/// A message or an enum.
#[derive(Default)]
pub(super) struct Definition {
    pub(super) role: Role,
    pub(super) name: String,
    /// Begins with a dot.
    pub(super) full_name: String,
    pub(super) is_proto3: bool,
    pub(super) options: Vec<Setting>,
    /// For an enum, these are its values.
    pub(super) fields: Fields,
    pub(super) oneofs: Vec<(String, Vec<Setting>)>,
    /// One entry for each statement.
    pub(super) reserved: Vec<Vec<Span>>,
    pub(super) extension_ranges: Vec<(Vec<Span>, Vec<Setting>)>,
    pub(super) extends: Vec<(Name, Vec<Arc<Field>>)>,
    /// The messages, and then the enums.
    pub(super) nested: Vec<Arc<Definition>>,
}

impl Definition {
    /// What stands outside of all messages.
    pub(super) fn top(package: &str, is_proto3: bool) -> Result<Self, String> {
        let outside = Definition { is_proto3, ..Definition::default() };
        if package.is_empty() { Ok(outside) } else { outside.inner(Role::Message, package) }
    }

    /// An empty definition in the scope of this one.
    pub(super) fn inner(&self, role: Role, name: &str) -> Result<Self, String> {
        let full_name = [&self.full_name, name].join(".");
        if full_name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "The name {:.60}... is longer than {NAME_BYTES_MAX} bytes.",
                &full_name[1..]
            ));
        }
        let is_proto3 = self.is_proto3;
        Ok(Definition { role, name: name.to_owned(), full_name, is_proto3, ..Definition::default() })
    }

    pub(super) fn shown_name(&self) -> &str {
        self.full_name.trim_start_matches('.')
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.nested.iter().filter(|it| it.role != Role::Enum)
    }

    /// The messages at every depth.
    pub(super) fn all_messages(&self) -> Vec<&Arc<Definition>> {
        let mut all = Vec::from_iter(self.messages());
        let mut next = 0;
        while let Some(&message) = all.get(next) {
            all.extend(message.messages());
            next += 1;
        }
        all
    }

    pub(super) fn is_entry(&self) -> bool {
        matches!(self.role, Role::HiddenEntry | Role::WrittenEntry)
    }

    /// Whether the text has the keyword `message` for it.
    pub(super) fn is_written_message(&self) -> bool {
        matches!(self.role, Role::Message | Role::WrittenEntry)
    }

    pub(super) fn oneof_of(&self, field: &Field) -> Option<&str> {
        self.oneofs.get(field.oneof?).map(|(name, _)| name.as_str())
    }
}

#[derive(Default)]
pub(super) struct Fields {
    pub(super) list: Box<[Arc<Field>]>,
    /// Both have the position of the first field with each key, in the order of the keys.
    by_name: Box<[usize]>,
    pub(super) by_number: Box<[usize]>,
}

impl Fields {
    pub(super) fn new(list: Vec<Arc<Field>>) -> Self {
        let index = |compare: fn(&Field, &Field) -> Ordering| {
            let mut positions = Vec::from_iter(0..list.len());
            positions.order_by(|one, other| compare(&list[*one], &list[*other]));
            positions.dedup_by(|one, other| compare(&list[*one], &list[*other]).is_eq());
            positions.into()
        };
        Fields {
            by_name: index(|one, other| one.name.cmp(&other.name)),
            by_number: index(|one, other| one.number.cmp(&other.number)),
            list: list.into(),
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<&Field> {
        let found = self.by_name.binary_search_by(|it| self.list[*it].name.as_str().cmp(name)).ok()?;
        Some(&self.list[self.by_name[found]])
    }

    pub(super) fn position(&self, number: i32) -> Option<usize> {
        Some(self.by_number[self.by_number.binary_search_by(|it| self.list[*it].number.cmp(&number)).ok()?])
    }

    pub(super) fn numbered(&self, number: i32) -> Option<&Field> {
        Some(&self.list[self.position(number)?])
    }

    /// The first field that has the name of an earlier one, and the first that has the number of one.
    pub(super) fn repetitions(&self) -> [Option<&Field>; 2] {
        [&self.by_name, &self.by_number].map(|index| {
            let mut is_first = vec![false; self.list.len()];
            index.iter().for_each(|position| is_first[*position] = true);
            Some(&*self.list[is_first.iter().position(|it| !it)?])
        })
    }
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) number: i32,
    /// As it is written, but a map is repeated.
    pub(super) label: Option<Label>,
    pub(super) kind: Kind,
    pub(super) oneof: Option<usize>,
    /// As a descriptor has it. The options have it too, and also `json_name`.
    pub(super) default: Option<String>,
    pub(super) options: Vec<Setting>,
}

impl Field {
    pub(super) fn new(name: &str, number: i32, label: Option<Label>, kind: Kind) -> Self {
        Field { name: name.to_owned(), number, label, kind, oneof: None, default: None, options: Vec::new() }
    }

    /// A value of an enum.
    pub(super) fn constant(name: &str, number: i32, options: Vec<Setting>) -> Self {
        Field { options, ..Field::new(name, number, None, Kind::Scalar(Type::Int32)) }
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }

    pub(super) fn is_required(&self) -> bool {
        self.label == Some(Label::Required)
    }
}

pub(super) enum Kind {
    Scalar(Type),
    Named(Name),
    Group(Arc<Definition>),
}

/// The use of a type or an extension.
pub(super) struct Name {
    pub(super) written: String,
    /// Linking sets it, unless nothing has that name.
    pub(super) full: OnceLock<String>,
}

impl Name {
    pub(super) fn new(written: &str) -> Self {
        Name { written: written.to_owned(), full: OnceLock::new() }
    }

    pub(super) fn qualified(&self) -> &str {
        self.full.get().unwrap_or(&self.written)
    }
}

/// A part of `reserved` or `extensions`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Span {
    /// The first and the last.
    Numbers(i32, i32),
    Name(String),
}

/// The numbers of some spans, for a search in logarithmic time.
pub(super) struct NumberSet(Vec<(i32, i32)>);

impl NumberSet {
    pub(super) fn new<'a>(spans: impl Iterator<Item = &'a Span>) -> Self {
        let numbers = |span: &Span| match *span {
            Span::Numbers(first, last) => Some((first, last)),
            Span::Name(_) => None,
        };
        let mut ranges = Vec::from_iter(spans.filter_map(numbers));
        ranges.order();
        for next in 1..ranges.len() {
            ranges[next].1 = ranges[next].1.max(ranges[next - 1].1);
        }
        NumberSet(ranges)
    }

    pub(super) fn contains(&self, number: i32) -> bool {
        self.0[..self.0.partition_point(|it| it.0 <= number)].last().is_some_and(|it| number <= it.1)
    }
}

pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Vec<Setting>,
    pub(super) methods: Vec<Method>,
}

pub(super) struct Method {
    pub(super) name: String,
    /// The request's and the response's type, and whether it is a stream.
    pub(super) messages: [(Name, bool); 2],
    pub(super) options: Vec<Setting>,
}

/// An option with its value.
pub(super) struct Setting {
    pub(super) name: Name,
    pub(super) is_extension: bool,
    /// What follows the name in `(a).b.(c) = 1`. Extensions keep their parentheses.
    pub(super) path: Vec<String>,
    pub(super) value: Value,
}

impl Setting {
    pub(super) fn standard(name: &str, value: Value) -> Self {
        Setting { name: Name::new(name), is_extension: false, path: Vec::new(), value }
    }

    pub(super) fn find<'a>(options: &'a [Setting], name: &str) -> Option<&'a Value> {
        options.iter().find(|it| !it.is_extension && it.name.written == name).map(|it| &it.value)
    }

    pub(super) fn is_true(options: &[Setting], name: &str) -> bool {
        matches!(Setting::find(options, name), Some(Value::Word(word)) if word == "true")
    }
}

#[derive(Clone)]
pub(super) enum Value {
    /// A number as it is written, `true`, `false`, or a value of an enum.
    Word(String),
    Text(Vec<u8>),
    /// The keys of extensions are in square brackets.
    Map(Vec<(String, Value)>),
    List(Vec<Value>),
}

/// The keyword of a scalar type or a label.
pub(super) fn keyword(constant: &str) -> String {
    constant.split_once('_').map_or(constant, |(_, keyword)| keyword).to_ascii_lowercase()
}

//! Confluent's rules of compatibility: messages are matched by name, and fields by number.

use super::Protobuf;
use super::faults::*;
use super::model::{Definition, Field, Kind, NumberSet, Role, keyword};
use super::symbols::Symbols;
use crate::Finding;
use crate::Severity::{self, Incompatible, Warning};
use prost_types::field_descriptor_proto::Type;
use ringlog_base::{SortedMap, SortedSet};

/// For each severity.
const FINDINGS_MAX: usize = 50;

/// The reader's and the writer's.
type Both<T> = [T; 2];

struct Comparison<'a> {
    symbols: Both<&'a Symbols>,
    /// Confluent doesn't look into groups, so each pair has the severity that its faults get.
    pending: Vec<(Both<&'a Definition>, Severity)>,
    /// By the writer's name.
    seen: SortedSet<(&'a str, bool)>,
    current: Both<&'a Definition>,
    severity: Severity,
    refusals: Vec<Finding>,
    warnings: Vec<Finding>,
}

pub(super) fn findings(reader: &Protobuf, writer: &Protobuf) -> Vec<Finding> {
    let tops = [&*reader.file.top, &*writer.file.top];
    let mut comparison = Comparison {
        symbols: [&reader.symbols, &writer.symbols],
        pending: Vec::new(),
        seen: SortedSet::new(),
        current: tops,
        severity: Incompatible,
        refusals: Vec::new(),
        warnings: Vec::new(),
    };
    if tops[0].name != tops[1].name {
        let statement = |top: &Definition| match top.name.as_str() {
            "" => "no package".to_owned(),
            name => format!("package {name}"),
        };
        return vec![Finding {
            severity: Incompatible,
            rule: "PACKAGE_CHANGED".to_owned(),
            field: "package".to_owned(),
            reader_type: Some(statement(tops[0])),
            writer_type: Some(statement(tops[1])),
            cause: "Another package gives every message another name.".to_owned(),
            reader_remedy: format!("Go back to {}.", statement(tops[1])),
            writer_remedy: format!("Go back to {}.", statement(tops[0])),
        }];
    }
    comparison.nested_types();
    let mut next = 0;
    while let Some(&(pair, severity)) = comparison.pending.get(next) {
        (comparison.current, comparison.severity) = (pair, severity);
        comparison.definitions();
        next += 1;
    }
    [comparison.refusals, comparison.warnings].concat()
}

/// What the bytes of a field mean. Types with the same encoding may replace each other.
#[derive(Clone, Copy)]
enum Encoding<'a> {
    Scalar(Type),
    Map(&'a Definition),
    Message(&'a Definition),
    Group(&'a Definition),
    Unknown,
}

fn encoding<'a>(symbols: &'a Symbols, field: &'a Field) -> Encoding<'a> {
    match (&field.kind, symbols.type_of(field)) {
        (Kind::Scalar(scalar), _) => Encoding::Scalar(match scalar {
            Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool => Type::Int32,
            Type::Sint64 => Type::Sint32,
            Type::Sfixed32 => Type::Fixed32,
            Type::Sfixed64 => Type::Fixed64,
            Type::String => Type::Bytes,
            other => *other,
        }),
        (Kind::Group(body), _) => Encoding::Group(body),
        (_, Some(definition)) if definition.role == Role::Enum => Encoding::Scalar(Type::Int32),
        (_, Some(definition)) if definition.is_entry() => Encoding::Map(definition),
        (_, Some(definition)) => Encoding::Message(definition),
        (_, None) => Encoding::Unknown,
    }
}

fn type_name(field: &Field) -> String {
    match &field.kind {
        Kind::Scalar(scalar) => keyword(scalar.as_str_name()),
        Kind::Named(name) => name.qualified().trim_start_matches('.').to_owned(),
        Kind::Group(body) => format!("group {}", body.name),
    }
}

/// A field as its declaration, such as `repeated int32 sizes = 2 in the oneof choice`.
fn declaration(symbols: &Symbols, outer: &Definition, field: &Field) -> String {
    let label = field.label.map(|it| keyword(it.as_str_name()) + " ").unwrap_or_default();
    let kind = match encoding(symbols, field) {
        _ if outer.role == Role::Enum => String::new(),
        Encoding::Map(entry) => {
            let [key, value] = [1, 2].map(|it| entry.fields.numbered(it).map(type_name).unwrap_or_default());
            format!("map<{key}, {value}> ")
        }
        _ => format!("{label}{} ", type_name(field)),
    };
    let oneof = outer.oneof_of(field).map(|name| format!(" in the oneof {name}")).unwrap_or_default();
    format!("{kind}{} = {}{oneof}", field.name, field.number)
}

impl<'a> Comparison<'a> {
    fn visit(&mut self, pair: Both<&'a Definition>, severity: Severity) {
        if self.seen.insert((&pair[1].full_name, severity == Warning)) {
            self.pending.push((pair, severity));
        }
    }

    /// The list for another finding, unless it is full.
    fn list(&mut self, severity: Severity) -> Option<&mut Vec<Finding>> {
        let list = if severity == Warning { &mut self.warnings } else { &mut self.refusals };
        (list.len() < FINDINGS_MAX).then_some(list)
    }

    fn report(&mut self, fault: &Fault, fields: Both<Option<&Field>>) {
        let is_group = fields.iter().flatten().any(|it| matches!(it.kind, Kind::Group(_)));
        let severity = if fault.severity == Warning || is_group { Warning } else { self.severity };
        let Comparison { symbols, current, .. } = *self;
        let Some(list) = self.list(severity) else { return };
        let [reader_type, writer_type] =
            [0, 1].map(|side| fields[side].map(|field| declaration(symbols[side], current[side], field)));
        let name = fields[0].or(fields[1]).map_or("", |it| &it.name);
        list.push(Finding {
            severity,
            rule: fault.rule.to_owned(),
            field: format!("{}.{name}", current[1].shown_name()),
            cause: fault.cause.to_owned(),
            reader_remedy: fault.remedies[0].replace("{}", writer_type.as_deref().unwrap_or_default()),
            writer_remedy: fault.remedies[1].replace("{}", reader_type.as_deref().unwrap_or_default()),
            reader_type,
            writer_type,
        });
    }

    fn nested_types(&mut self) {
        let [reader, writer] = self.current;
        let known = SortedMap::from_iter(reader.nested.iter().map(|it| (&it.name, &**it)));
        for written in writer.nested.iter().filter(|it| matches!(it.role, Role::Message | Role::Enum)) {
            let found = known.get(&written.name).copied();
            if let Some(read) = found.filter(|it| (it.role == Role::Enum) == (written.role == Role::Enum)) {
                self.visit([read, written], self.severity);
            } else if written.role == Role::Message {
                let (severity, name) = (self.severity, written.shown_name());
                let Some(list) = self.list(severity) else { continue };
                list.push(Finding {
                    severity,
                    rule: "MESSAGE_REMOVED".to_owned(),
                    field: name.to_owned(),
                    reader_type: found.map(|_| "enum".to_owned()),
                    writer_type: Some("message".to_owned()),
                    cause: "A record may have this message type, which the reader's file lacks.".to_owned(),
                    reader_remedy: format!("Keep the message {name} in this file, under that name."),
                    writer_remedy: format!(
                        "Define {name} in a file of its own, and import that as a reference."
                    ),
                });
            }
        }
    }

    fn definitions(&mut self) {
        let [reader, writer] = self.current;
        let reserved = self.current.map(|it| NumberSet::new(it.reserved.iter().flatten()));
        for read in &reader.fields.list {
            let written = writer.fields.numbered(read.number);
            // Whoever reserves the old number has given up its values on purpose.
            if let Some(namesake) = writer.fields.named(&read.name)
                && namesake.number != read.number
                && !reserved[0].contains(namesake.number)
                && !reserved[1].contains(read.number)
            {
                self.report(&NUMBER_CHANGED, [Some(read), Some(namesake)]);
            }
            match written {
                Some(written) if reader.role != Role::Enum => self.fields([read, written]),
                Some(_) => {}
                None if read.is_required() => self.report(&REQUIRED_ADDED, [Some(read), None]),
                None if reserved[1].contains(read.number) => {
                    self.report(&RESERVED_REUSED, [Some(read), None])
                }
                None => {}
            }
        }
        for written in writer.fields.list.iter().filter(|it| it.is_required()) {
            if reader.fields.numbered(written.number).is_none() {
                self.report(&REQUIRED_REMOVED, [None, Some(written)]);
            }
        }
        self.oneofs();
        self.nested_types();
    }

    fn fields(&mut self, pair: Both<&'a Field>) {
        let [read, written] = pair;
        let is_number =
            matches!(encoding(self.symbols[1], written), Encoding::Scalar(it) if it != Type::Bytes);
        let fault = if let Some(fault) = self.types(pair) {
            fault
        } else if is_number && read.label.is_some() && written.label.is_some() && read.label != written.label
        {
            &LABEL_CHANGED
        } else if is_number && written.is_repeated() && !read.is_repeated() {
            &LIST_SKIPPED
        } else if read.is_required() && !written.is_required() {
            &MADE_REQUIRED
        } else {
            return;
        };
        self.report(fault, pair.map(Some));
    }

    fn types(&mut self, pair: Both<&'a Field>) -> Option<&'static Fault> {
        if let [Some(read), Some(written)] = [0, 1].map(|side| self.symbols[side].type_of(pair[side]))
            && read.full_name == written.full_name
            && read.role == written.role
            && matches!(read.role, Role::Message | Role::Enum)
            && !self.symbols.iter().any(|it| it.is_built_in(&read.full_name))
        {
            self.visit([read, written], self.severity);
        }
        match [0, 1].map(|side| encoding(self.symbols[side], pair[side])) {
            [Encoding::Scalar(read), Encoding::Scalar(written)] => {
                (read != written).then_some(&SCALAR_CHANGED)
            }
            [Encoding::Message(read), Encoding::Message(written)] => {
                (read.full_name != written.full_name).then_some(&MESSAGE_CHANGED)
            }
            [Encoding::Map(read), Encoding::Map(written)] => [1, 2].into_iter().find_map(|number| {
                let pair = [read.fields.numbered(number)?, written.fields.numbered(number)?];
                // An imported schema may have an entry whose value is the entry itself.
                if matches!(encoding(self.symbols[0], pair[0]), Encoding::Map(_)) {
                    None
                } else {
                    self.types(pair)
                }
            }),
            // Karapace stores a descriptor's entries without their option.
            [Encoding::Map(read), Encoding::Message(written)]
            | [Encoding::Message(read), Encoding::Map(written)]
                if read.full_name == written.full_name
                    && [read.role, written.role].contains(&Role::WrittenEntry) =>
            {
                self.visit([read, written], self.severity);
                None
            }
            [Encoding::Group(read), Encoding::Group(written)] => {
                self.visit([read, written], Warning);
                None
            }
            [Encoding::Unknown, _] | [_, Encoding::Unknown] => None,
            _ => Some(&KIND_CHANGED),
        }
    }

    fn oneofs(&mut self) {
        let [reader, writer] = self.current;
        let mut members: SortedMap<&str, Vec<Both<&Field>>> = SortedMap::new();
        for read in &reader.fields.list {
            if let Some(name) = reader.oneof_of(read) {
                members
                    .entry(name)
                    .or_default()
                    .extend(writer.fields.numbered(read.number).map(|it| [&**read, it]));
            }
        }
        for written in &writer.fields.list {
            let read = reader.fields.numbered(written.number);
            if let Some(name) = writer.oneof_of(written)
                && members.contains_key(name)
                && read.and_then(|it| reader.oneof_of(it)) != Some(name)
            {
                self.report(&LEFT_ONEOF, [read, Some(written)]);
            }
        }
        for pairs in members.values() {
            let moved = Vec::from_iter(pairs.iter().filter(|[_, written]| written.oneof.is_none()));
            let (fault, pair) = match moved[..] {
                [_, second, ..] => (&MOVED_TOGETHER, second),
                [only] if pairs.len() > 1 => (&JOINED_ONEOF, only),
                _ => match pairs.iter().find(|[_, written]| written.oneof != pairs[0][1].oneof) {
                    Some(pair) => (&ONEOFS_MERGED, pair),
                    None => continue,
                },
            };
            self.report(fault, pair.map(Some));
        }
    }
}

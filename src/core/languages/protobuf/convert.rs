//! Builds the model from what `protox_parse` or `prost` has read.

use super::NAME_BYTES_MAX;
use super::model::{
    Definition, Field, Fields, File, Import, Kind, Method, Name, Role, Service, Setting, Span, Value,
};
use super::option_bytes::OptionDecoder;
use super::origin::{Origin, Text};
use super::symbols::Symbols;
use super::tokens::{Tokens, check_limits, fault_at, unescape};
use super::wire::{Place, number, split};
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};
use ringlog_base::{Order as _, SortedMap, SortedSet};
use std::sync::Arc;

const NO_EDITIONS: &str = "Only proto2 and proto3 are supported, and no editions.";

pub(super) fn from_text(name: &str, text: &str) -> Result<File, String> {
    if Tokens::new(text).peek() == "edition" {
        return Err(NO_EDITIONS.to_owned());
    }
    let statement_ends = check_limits(text)?;
    // Unoptimized, the parser's lexer takes a stack frame for each character beyond ASCII. So strings come from the origin.
    let ascii =
        String::from_iter(text.bytes().map(|byte| if byte.is_ascii() { char::from(byte) } else { '~' }));
    let parsed = protox_parse::parse(name, &ascii)
        .map_err(|why| fault_at(text, why.span().unwrap_or_default().start, &why.to_string()))?;
    let line_starts = [0].into_iter().chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
    let locations = parsed.source_code_info.as_ref().map_or(&[][..], |it| &it.location);
    file(
        name,
        &parsed,
        &Origin::Text { text: &Text { text, line_starts, statement_ends }, locations, steps: 0 },
    )
}

pub(super) fn from_descriptor(name: &str, bytes: &[u8], symbols: &Symbols) -> Result<File, String> {
    let parsed = FileDescriptorProto::decode(bytes)
        .map_err(|_| "The schema is base64, but no Protobuf descriptor, or one that is nested too deeply.")?;
    file(name, &parsed, &Origin::Descriptor { fields: split(bytes), decoder: &OptionDecoder::new(symbols) })
}

fn file(name: &str, parsed: &FileDescriptorProto, origin: &Origin) -> Result<File, String> {
    let syntax = match parsed.syntax() {
        "" if origin.step(number::FILE_SYNTAX).written().is_some() => Some("proto2"),
        "" => None,
        syntax @ ("proto2" | "proto3") => Some(syntax),
        _ => return Err(NO_EDITIONS.to_owned()),
    };
    let mut imports = Vec::new();
    for (index, name) in parsed.dependency.iter().enumerate() {
        imports.push((
            Import::Plain,
            origin.child(number::FILE_IMPORT, index).string().unwrap_or_else(|| name.clone()),
        ));
    }
    for (import, indexes) in
        [(Import::Public, &parsed.public_dependency), (Import::Weak, &parsed.weak_dependency)]
    {
        for index in indexes {
            imports.get_mut(*index as usize).ok_or("The descriptor marks an import that it lacks.")?.0 =
                import;
        }
    }
    let outside = Definition { is_proto3: syntax == Some("proto3"), ..Definition::default() };
    let mut top = if parsed.package().is_empty() { outside } else { within(&outside, parsed.package())? };
    top.options = origin.options(Place::FILE, 0)?;
    let messages =
        each(&parsed.message_type, origin, number::FILE_MESSAGE, |it, at| message(it, at, &top, 1))?;
    let enums = each(&parsed.enum_type, origin, number::FILE_ENUM, |it, at| enumeration(it, at, &top, 1))?;
    let mut groups = nest(&mut top, messages, enums, parsed.extension.iter());
    add_extends(&mut top, &parsed.extension, (origin, number::FILE_EXTENSION), &mut groups, 1)?;
    Ok(File {
        name: name.into(),
        syntax: syntax.map(str::to_owned),
        imports,
        dependencies: Vec::new(),
        top: Arc::new(top),
        services: each(&parsed.service, origin, number::FILE_SERVICE, service)?,
    })
}

/// Converts the elements of a repeated field.
fn each<P, T>(
    parts: &[P],
    origin: &Origin,
    number: i32,
    mut convert: impl FnMut(&P, &Origin) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let mut converted = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        converted.push(convert(part, &origin.child(number, index))?);
    }
    Ok(converted)
}

fn within(outer: &Definition, name: &str) -> Result<Definition, String> {
    let full_name = format!("{}.{name}", outer.full_name);
    if full_name.len() > NAME_BYTES_MAX {
        return Err(format!("The name {:.60}... is longer than {NAME_BYTES_MAX} bytes.", &full_name[1..]));
    }
    Ok(Definition { name: name.to_owned(), full_name, is_proto3: outer.is_proto3, ..Definition::default() })
}

fn message(
    parsed: &DescriptorProto,
    origin: &Origin,
    outer: &Definition,
    depth: usize,
) -> Result<Definition, String> {
    let mut this = within(outer, parsed.name())?;
    this.options = origin.options(Place::MESSAGE, depth)?;
    let messages = each(&parsed.nested_type, origin, number::MESSAGE_NESTED, |it, at| {
        message(it, at, &this, depth + 1)
    })?;
    let enums = each(&parsed.enum_type, origin, number::MESSAGE_ENUM, |it, at| {
        enumeration(it, at, &this, depth + 1)
    })?;
    let mut groups = nest(&mut this, messages, enums, parsed.field.iter().chain(&parsed.extension));
    for field in
        each(&parsed.field, origin, number::MEMBER, |it, at| field(it, at, &this, &mut groups, depth))?
    {
        this.fields.push(field);
    }
    add_extends(&mut this, &parsed.extension, (origin, number::MESSAGE_EXTENSION), &mut groups, depth + 1)?;
    this.oneofs = each(&parsed.oneof_decl, origin, number::MESSAGE_ONEOF, |it, at| {
        Ok((it.name().to_owned(), at.options(Place::ONEOF, depth + 1)?))
    })?;
    if this.fields.list.iter().any(|it| it.oneof.is_some() && this.oneof_of(it).is_none()) {
        return Err(format!("A field of {} is in a oneof that doesn't exist.", this.shown_name()));
    }
    let ranges = parsed.reserved_range.iter().map(|it| Span::Numbers(it.start(), it.end().saturating_sub(1)));
    this.reserved = reserved(ranges.collect(), &parsed.reserved_name, origin, number::MESSAGE_RESERVED_RANGE);
    let mut statement = None;
    for (index, range) in parsed.extension_range.iter().enumerate() {
        let at = origin.child(number::MESSAGE_EXTENSION_RANGE, index);
        let span = Span::Numbers(range.start(), range.end().saturating_sub(1));
        match this.extension_ranges.last_mut() {
            Some((spans, _)) if statement.is_some() && statement == at.statement() => spans.push(span),
            _ => this.extension_ranges.push((vec![span], at.options(Place::RANGE, depth)?)),
        }
        statement = at.statement();
    }
    if Setting::is_true(&this.options, "map_entry") {
        if depth > 1 && can_be_entry(&this) {
            this.role = Role::WrittenEntry;
        }
    } else if matches!(origin, Origin::Text { .. })
        && parsed.options.as_ref().is_some_and(|it| it.map_entry())
    {
        this.role = Role::HiddenEntry;
    }
    Ok(this)
}

/// Whether `map<>` can stand for the message.
fn can_be_entry(message: &Definition) -> bool {
    let (Some(key), Some(value)) = (message.fields.numbered(1), message.fields.numbered(2)) else {
        return false;
    };
    matches!(key.kind, Kind::Scalar(key) if ![Type::Float, Type::Double, Type::Bytes].contains(&key))
        && !key.is_repeated()
        && !value.is_repeated()
        && message.fields.list.len() == 2
        && message.nested.is_empty()
        && message.extends.is_empty()
}

/// The messages that are the bodies of groups, by name.
type Groups = SortedMap<String, Arc<Definition>>;

fn group_name(field: &FieldDescriptorProto) -> Option<&str> {
    if field.r#type == Some(Type::Group.into()) { field.type_name().rsplit('.').next() } else { None }
}

fn nest<'a>(
    outer: &mut Definition,
    messages: Vec<Definition>,
    enums: Vec<Definition>,
    fields: impl Iterator<Item = &'a FieldDescriptorProto>,
) -> Groups {
    let names = SortedSet::from_iter(fields.filter_map(group_name));
    let mut groups = Groups::new();
    for mut message in messages {
        if names.contains(message.name.as_str()) {
            message.role = Role::Group;
        }
        let message = Arc::new(message);
        if message.role == Role::Group {
            groups.insert(message.name.clone(), message.clone());
        }
        outer.nested.push(message);
    }
    outer.nested.extend(enums.into_iter().map(Arc::new));
    groups
}

fn field(
    parsed: &FieldDescriptorProto,
    origin: &Origin,
    outer: &Definition,
    groups: &mut Groups,
    depth: usize,
) -> Result<Field, String> {
    let lacks_type = || format!("The field {:.60} in {} lacks its type.", parsed.name(), outer.shown_name());
    let kind = match (group_name(parsed), parsed.r#type.map(Type::try_from)) {
        (Some(name), _) => Kind::Group(groups.remove(name).ok_or_else(lacks_type)?),
        _ if !parsed.type_name().is_empty() => Kind::Named(Name::new(parsed.type_name())),
        (_, Some(Ok(scalar))) if scalar != Type::Message && scalar != Type::Enum => Kind::Scalar(scalar),
        _ => return Err(lacks_type()),
    };
    let oneof = if parsed.proto3_optional() { None } else { parsed.oneof_index.map(|it| it as usize) };
    let is_implied = parsed.label() == Label::Optional && outer.is_proto3 && !parsed.proto3_optional();
    let mut options = origin.options(Place::FIELD, depth + usize::from(oneof.is_some()))?;
    let mut default = parsed.default_value.clone();
    if let Some(default) = &mut default {
        let value = origin.step(number::FIELD_DEFAULT).value().unwrap_or_else(|| match kind {
            Kind::Scalar(Type::String) => Value::Text(default.clone().into()),
            Kind::Scalar(Type::Bytes) => Value::Text(unescape(default.as_bytes()).unwrap_or_default()),
            _ => Value::Word(default.clone()),
        });
        match (&kind, &value) {
            (Kind::Scalar(Type::Bytes), Value::Text(bytes)) => {
                *default = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
            }
            (_, Value::Text(bytes)) => *default = String::from_utf8_lossy(bytes).into_owned(),
            _ => {}
        }
        options.push(Setting::standard("default", value));
    }
    let json_name = match origin {
        Origin::Text { .. } => origin.step(number::FIELD_JSON_NAME).string(),
        Origin::Descriptor { .. } => parsed.json_name.clone(),
    };
    options.extend(json_name.map(|name| Setting::standard("json_name", Value::Text(name.into()))));
    Ok(Field {
        name: parsed.name().to_owned(),
        number: parsed.number(),
        label: (!is_implied && oneof.is_none()).then(|| parsed.label()),
        kind,
        oneof,
        default,
        options,
    })
}

fn add_extends(
    outer: &mut Definition,
    fields: &[FieldDescriptorProto],
    (origin, number): (&Origin, i32),
    groups: &mut Groups,
    depth: usize,
) -> Result<(), String> {
    let mut block = None;
    for (index, parsed) in fields.iter().enumerate() {
        let at = origin.child(number, index);
        let field = Arc::new(field(parsed, &at, outer, groups, depth)?);
        let own_block = Some((parsed.extendee(), at.step(number::FIELD_EXTENDEE).written().map(|it| it.0)));
        match outer.extends.last_mut() {
            Some((_, fields)) if block == own_block => fields.push(field),
            _ => outer.extends.push((Name::new(parsed.extendee()), vec![field])),
        }
        block = own_block;
    }
    Ok(())
}

/// Groups the ranges and names by their statements. In a descriptor each has one of its own.
fn reserved(ranges: Vec<Span>, names: &[String], origin: &Origin, number: i32) -> Vec<Vec<Span>> {
    let mut spans = Vec::new();
    for (number, list) in [(number, ranges), (number + 1, names.iter().cloned().map(Span::Name).collect())] {
        for (index, span) in list.into_iter().enumerate() {
            spans.push((origin.child(number, index).statement().unwrap_or(spans.len()), span));
        }
    }
    spans.order_by_key(|(statement, _)| *statement);
    let statements = spans.chunk_by(|left, right| left.0 == right.0);
    statements.map(|spans| spans.iter().map(|(_, span)| span.clone()).collect()).collect()
}

fn enumeration(
    parsed: &EnumDescriptorProto,
    origin: &Origin,
    outer: &Definition,
    depth: usize,
) -> Result<Definition, String> {
    let mut fields = Fields::default();
    for (index, value) in parsed.value.iter().enumerate() {
        fields.push(Field {
            name: value.name().to_owned(),
            number: value.number(),
            label: None,
            kind: Kind::Scalar(Type::Int32),
            oneof: None,
            default: None,
            options: origin.child(number::MEMBER, index).options(Place::VALUE, depth)?,
        });
    }
    let ranges = parsed.reserved_range.iter().map(|it| Span::Numbers(it.start(), it.end()));
    Ok(Definition {
        role: Role::Enum,
        options: origin.options(Place::ENUM, depth)?,
        fields,
        reserved: reserved(ranges.collect(), &parsed.reserved_name, origin, number::ENUM_RESERVED_RANGE),
        ..within(outer, parsed.name())?
    })
}

fn service(parsed: &ServiceDescriptorProto, origin: &Origin) -> Result<Service, String> {
    let methods = each(&parsed.method, origin, number::MEMBER, |method, at| {
        let messages = [
            (Name::new(method.input_type()), method.client_streaming()),
            (Name::new(method.output_type()), method.server_streaming()),
        ];
        Ok(Method { name: method.name().to_owned(), messages, options: at.options(Place::METHOD, 2)? })
    })?;
    Ok(Service { name: parsed.name().to_owned(), options: origin.options(Place::SERVICE, 1)?, methods })
}

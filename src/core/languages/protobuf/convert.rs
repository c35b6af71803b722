//! Builds the model from a descriptor, as far as its text needs it.

use super::NO_EDITIONS;
use super::model::{
    Definition, Field, Fields, File, Import, Kind, Method, Name, Role, Service, Setting, Span, Value,
};
use super::option_bytes::OptionDecoder;
use super::symbols::Symbols;
use super::tokens::unescape;
use super::wire::{Place, number, split};
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};
use ringlog_base::{SortedMap, SortedSet};
use std::sync::Arc;

/// The bytes of a part of a descriptor. They have the extensions of its options, which `prost_types` drops.
#[derive(Clone, Copy)]
struct Raw<'a> {
    bytes: &'a [u8],
    decoder: &'a OptionDecoder<'a>,
}

impl Raw<'_> {
    /// Converts the elements of a repeated field.
    fn each<P, T>(
        self,
        parts: &[P],
        number: i32,
        mut convert: impl FnMut(&P, Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let raw = if parts.is_empty() { None } else { split(self.bytes).remove(&number) };
        let both = parts.iter().zip(raw.unwrap_or_default());
        both.map(|(part, bytes)| convert(part, Raw { bytes, ..self })).collect()
    }

    /// `parsed` is what `prost_types` has kept of them.
    fn options<T>(self, place: Place, parsed: Option<T>) -> Result<Vec<Setting>, String> {
        match parsed.and_then(|_| split(self.bytes).remove(&place.number)) {
            Some(parts) => self.decoder.settings(place, &parts.concat()),
            None => Ok(Vec::new()),
        }
    }
}

pub(super) fn from_descriptor(name: &str, bytes: &[u8], symbols: &Symbols) -> Result<File, String> {
    let parsed = FileDescriptorProto::decode(bytes)
        .map_err(|_| "The schema is base64, but no Protobuf descriptor, or one that is nested too deeply.")?;
    let raw = Raw { bytes, decoder: &OptionDecoder::new(symbols) };
    let syntax = match parsed.syntax() {
        "" => None,
        syntax @ ("proto2" | "proto3") => Some(syntax),
        _ => return Err(NO_EDITIONS.to_owned()),
    };
    let mut imports = Vec::from_iter(parsed.dependency.iter().map(|name| (Import::Plain, name.clone())));
    for (import, indexes) in
        [(Import::Public, &parsed.public_dependency), (Import::Weak, &parsed.weak_dependency)]
    {
        for index in indexes {
            imports.get_mut(*index as usize).ok_or("The descriptor marks an import that it lacks.")?.0 =
                import;
        }
    }
    let mut top = Definition::top(parsed.package(), syntax == Some("proto3"))?;
    top.options = raw.options(Place::FILE, parsed.options.as_ref())?;
    let messages = raw.each(&parsed.message_type, number::FILE_MESSAGE, |it, raw| message(it, raw, &top))?;
    let enums = raw.each(&parsed.enum_type, number::FILE_ENUM, |it, raw| enumeration(it, raw, &top))?;
    let mut groups = nest(&mut top, messages, enums, parsed.extension.iter());
    add_extends(&mut top, &parsed.extension, (raw, number::FILE_EXTENSION), &mut groups)?;
    Ok(File {
        name: name.into(),
        syntax: syntax.map(str::to_owned),
        imports,
        dependencies: Vec::new(),
        top: Arc::new(top),
        services: raw.each(&parsed.service, number::FILE_SERVICE, service)?,
    })
}

fn message(parsed: &DescriptorProto, raw: Raw, outer: &Definition) -> Result<Definition, String> {
    let mut this = outer.inner(Role::Message, parsed.name())?;
    this.options = raw.options(Place::MESSAGE, parsed.options.as_ref())?;
    let messages =
        raw.each(&parsed.nested_type, number::MESSAGE_NESTED, |it, raw| message(it, raw, &this))?;
    let enums = raw.each(&parsed.enum_type, number::MESSAGE_ENUM, |it, raw| enumeration(it, raw, &this))?;
    let mut groups = nest(&mut this, messages, enums, parsed.field.iter().chain(&parsed.extension));
    this.fields =
        Fields::new(raw.each(&parsed.field, number::MEMBER, |it, raw| field(it, raw, &this, &mut groups))?);
    add_extends(&mut this, &parsed.extension, (raw, number::MESSAGE_EXTENSION), &mut groups)?;
    this.oneofs = raw.each(&parsed.oneof_decl, number::MESSAGE_ONEOF, |it, raw| {
        Ok((it.name().to_owned(), raw.options(Place::ONEOF, it.options.as_ref())?))
    })?;
    if this.fields.list.iter().any(|it| it.oneof.is_some() && this.oneof_of(it).is_none()) {
        return Err(format!("A field of {} is in a oneof that doesn't exist.", this.shown_name()));
    }
    let span = |start, end: i32| Span::Numbers(start, end.saturating_sub(1));
    let ranges = parsed.reserved_range.iter().map(|it| span(it.start(), it.end()));
    this.reserved = reserved(ranges, &parsed.reserved_name);
    this.extension_ranges =
        raw.each(&parsed.extension_range, number::MESSAGE_EXTENSION_RANGE, |it, raw| {
            Ok((vec![span(it.start(), it.end())], raw.options(Place::RANGE, it.options.as_ref())?))
        })?;
    Ok(this)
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
    raw: Raw,
    outer: &Definition,
    groups: &mut Groups,
) -> Result<Arc<Field>, String> {
    let lacks_type = || format!("The field {:.60} in {} lacks its type.", parsed.name(), outer.shown_name());
    let kind = match (group_name(parsed), parsed.r#type.map(Type::try_from)) {
        (Some(name), _) => Kind::Group(groups.remove(name).ok_or_else(lacks_type)?),
        _ if !parsed.type_name().is_empty() => Kind::Named(Name::new(parsed.type_name())),
        (_, Some(Ok(scalar))) if scalar != Type::Message && scalar != Type::Enum => Kind::Scalar(scalar),
        _ => return Err(lacks_type()),
    };
    let oneof = if parsed.proto3_optional() { None } else { parsed.oneof_index.map(|it| it as usize) };
    let is_implied = parsed.label() == Label::Optional && outer.is_proto3 && !parsed.proto3_optional();
    let label = (!is_implied && oneof.is_none()).then(|| parsed.label());
    let mut options = raw.options(Place::FIELD, parsed.options.as_ref())?;
    if let Some(default) = &parsed.default_value {
        let value = match kind {
            Kind::Scalar(Type::String) => Value::Text(default.clone().into()),
            Kind::Scalar(Type::Bytes) => Value::Text(unescape(default.as_bytes()).unwrap_or_default()),
            _ => Value::Word(default.clone()),
        };
        options.push(Setting::standard("default", value));
    }
    if let Some(name) = &parsed.json_name {
        options.push(Setting::standard("json_name", Value::Text(name.clone().into())));
    }
    options.shrink_to_fit();
    Ok(Arc::new(Field { oneof, options, ..Field::new(parsed.name(), parsed.number(), label, kind) }))
}

fn add_extends(
    outer: &mut Definition,
    parsed: &[FieldDescriptorProto],
    (raw, number): (Raw, i32),
    groups: &mut Groups,
) -> Result<(), String> {
    let fields = raw.each(parsed, number, |it, raw| field(it, raw, outer, groups))?;
    for (extended, field) in parsed.iter().map(FieldDescriptorProto::extendee).zip(fields) {
        match outer.extends.last_mut() {
            Some((name, fields)) if name.written == extended => fields.push(field),
            _ => outer.extends.push((Name::new(extended), vec![field])),
        }
    }
    Ok(())
}

/// Each range and each name gets a statement of its own.
fn reserved(ranges: impl Iterator<Item = Span>, names: &[String]) -> Vec<Vec<Span>> {
    ranges.chain(names.iter().cloned().map(Span::Name)).map(|span| vec![span]).collect()
}

fn enumeration(parsed: &EnumDescriptorProto, raw: Raw, outer: &Definition) -> Result<Definition, String> {
    let values = raw.each(&parsed.value, number::MEMBER, |it, raw| {
        Ok(Arc::new(Field::constant(it.name(), it.number(), raw.options(Place::VALUE, it.options.as_ref())?)))
    })?;
    let ranges = parsed.reserved_range.iter().map(|it| Span::Numbers(it.start(), it.end()));
    Ok(Definition {
        options: raw.options(Place::ENUM, parsed.options.as_ref())?,
        fields: Fields::new(values),
        reserved: reserved(ranges, &parsed.reserved_name),
        ..outer.inner(Role::Enum, parsed.name())?
    })
}

fn service(parsed: &ServiceDescriptorProto, raw: Raw) -> Result<Service, String> {
    let methods = raw.each(&parsed.method, number::MEMBER, |method, raw| {
        let messages = [
            (Name::new(method.input_type()), method.client_streaming()),
            (Name::new(method.output_type()), method.server_streaming()),
        ];
        let options = raw.options(Place::METHOD, method.options.as_ref())?;
        Ok(Method { name: method.name().to_owned(), messages, options })
    })?;
    let options = raw.options(Place::SERVICE, parsed.options.as_ref())?;
    Ok(Service { name: parsed.name().to_owned(), options, methods })
}

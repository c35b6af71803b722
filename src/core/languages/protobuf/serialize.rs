//! The descriptor of a file. Clients load it with their Protobuf library, so all names are qualified, all fields have their
//! type, and the imports are those that exist and are needed. The plain numbers are those of `descriptor.proto`.

use super::model::{Definition, Field, File, Import, Kind, Role, Service, Setting, Span, Value};
use super::option_bytes::encode_options;
use super::symbols::Symbols;
use super::wire::{Place, Writer, number};
use prost_types::field_descriptor_proto::{Label, Type};
use ringlog_base::SortedSet;

pub(super) fn descriptor(file: &File, symbols: &Symbols) -> Vec<u8> {
    let mut out = named(&file.name);
    if !file.top.name.is_empty() {
        out.text(2, &file.top.name);
    }
    for (index, (import, name)) in (0..).zip(&file.dependencies) {
        out.text(number::FILE_IMPORT, name);
        match import {
            Import::Plain => {}
            Import::Public => out.number(10, index),
            Import::Weak => out.number(11, index),
        }
    }
    members(&mut out, symbols, &file.top, [number::FILE_MESSAGE, number::FILE_ENUM, number::FILE_EXTENSION]);
    for it in &file.services {
        out.bytes(number::FILE_SERVICE, &service(symbols, it).0);
    }
    options(&mut out, symbols, Place::FILE, &file.top.options);
    if let Some(syntax) = &file.syntax {
        out.text(number::FILE_SYNTAX, syntax);
    }
    out.0
}

fn named(name: &str) -> Writer {
    let mut out = Writer::default();
    out.text(1, name);
    out
}

fn options(out: &mut Writer, symbols: &Symbols, place: Place, settings: &[Setting]) {
    let bytes = if settings.is_empty() { Vec::new() } else { encode_options(symbols, place, settings) };
    if !bytes.is_empty() {
        out.bytes(place.number, &bytes);
    }
}

fn members(out: &mut Writer, symbols: &Symbols, outer: &Definition, [messages, enums, extensions]: [i32; 3]) {
    // As in Confluent's descriptors, the hidden messages of maps and groups come last, so that indexes count like the text.
    let (first, last): (Vec<_>, Vec<_>) = outer.nested.iter().partition(|it| it.is_written_message());
    for definition in first.into_iter().chain(last) {
        if definition.role == Role::Enum {
            out.bytes(enums, &enumeration(symbols, definition).0);
        } else {
            out.bytes(messages, &message(symbols, definition).0);
        }
    }
    for (name, fields) in &outer.extends {
        let Some(extended) = name.full.get() else { continue };
        for extension in fields {
            let mut extension = field(symbols, outer, extension);
            extension.text(number::FIELD_EXTENDEE, extended);
            out.bytes(extensions, &extension.0);
        }
    }
}

fn message(symbols: &Symbols, this: &Definition) -> Writer {
    let mut out = named(&this.name);
    let mut oneof_names = SortedSet::new();
    for (name, settings) in &this.oneofs {
        let mut oneof = named(name);
        options(&mut oneof, symbols, Place::ONEOF, settings);
        out.bytes(number::MESSAGE_ONEOF, &oneof.0);
        oneof_names.insert(name.clone());
    }
    let mut next_oneof = this.oneofs.len();
    for it in &this.fields.list {
        let mut encoded = field(symbols, this, it);
        let mut oneof = it.oneof;
        if this.is_proto3 && it.label == Some(Label::Optional) {
            let mut name = format!("_{}", it.name.trim_start_matches('_'));
            while this.fields.named(&name).is_some() || !oneof_names.insert(name.clone()) {
                name += &format!("_{}", it.number);
            }
            out.bytes(number::MESSAGE_ONEOF, &named(&name).0);
            oneof = Some(next_oneof);
            next_oneof += 1;
        }
        if let Some(index) = oneof {
            encoded.number(9, index as i64);
        }
        out.bytes(number::MEMBER, &encoded.0);
    }
    members(
        &mut out,
        symbols,
        this,
        [number::MESSAGE_NESTED, number::MESSAGE_ENUM, number::MESSAGE_EXTENSION],
    );
    for (spans, settings) in &this.extension_ranges {
        for span in spans {
            let Span::Numbers(first, last) = *span else { continue };
            let mut encoded = range(first, i64::from(last) + 1);
            options(&mut encoded, symbols, Place::RANGE, settings);
            out.bytes(number::MESSAGE_EXTENSION_RANGE, &encoded.0);
        }
    }
    if this.role == Role::HiddenEntry {
        options(
            &mut out,
            symbols,
            Place::MESSAGE,
            &[Setting::standard("map_entry", Value::Word("true".into()))],
        );
    }
    options(&mut out, symbols, Place::MESSAGE, &this.options);
    reserved(&mut out, this, number::MESSAGE_RESERVED_RANGE);
    out
}

fn field(symbols: &Symbols, outer: &Definition, this: &Field) -> Writer {
    let mut out = named(&this.name);
    out.number(3, this.number);
    out.number(4, this.label.unwrap_or(Label::Optional) as i32);
    let (kind, type_name) = match &this.kind {
        Kind::Scalar(scalar) => (*scalar, None),
        Kind::Group(body) => (Type::Group, Some(body.full_name.as_str())),
        Kind::Named(name) => {
            let is_enum = symbols.type_of(this).is_some_and(|it| it.role == Role::Enum);
            (if is_enum { Type::Enum } else { Type::Message }, Some(name.qualified()))
        }
    };
    out.number(5, kind as i32);
    if let Some(name) = type_name {
        out.text(6, name);
    }
    if let Some(default) = &this.default {
        out.text(number::FIELD_DEFAULT, default);
    }
    options(&mut out, symbols, Place::FIELD, &this.options);
    if let Some(Value::Text(name)) = Setting::find(&this.options, "json_name") {
        out.bytes(number::FIELD_JSON_NAME, name);
    }
    if outer.is_proto3 && this.label == Some(Label::Optional) {
        out.number(17, true);
    }
    out
}

fn range(first: i32, end: i64) -> Writer {
    let mut out = Writer::default();
    out.number(1, first);
    out.number(2, end);
    out
}

fn reserved(out: &mut Writer, this: &Definition, number: i32) {
    // Only the ranges of an enum include their end.
    let beyond = i64::from(this.role != Role::Enum);
    for span in this.reserved.iter().flatten() {
        match span {
            Span::Numbers(first, last) => out.bytes(number, &range(*first, i64::from(*last) + beyond).0),
            Span::Name(name) => out.text(number + 1, name),
        }
    }
}

fn enumeration(symbols: &Symbols, this: &Definition) -> Writer {
    let mut out = named(&this.name);
    for value in &this.fields.list {
        let mut encoded = named(&value.name);
        encoded.number(2, value.number);
        options(&mut encoded, symbols, Place::VALUE, &value.options);
        out.bytes(number::MEMBER, &encoded.0);
    }
    options(&mut out, symbols, Place::ENUM, &this.options);
    reserved(&mut out, this, number::ENUM_RESERVED_RANGE);
    out
}

fn service(symbols: &Symbols, this: &Service) -> Writer {
    let mut out = named(&this.name);
    for method in
        this.methods.iter().filter(|it| it.messages.iter().all(|(name, _)| name.full.get().is_some()))
    {
        let mut encoded = named(&method.name);
        for ((name, is_stream), [type_number, stream_number]) in method.messages.iter().zip([[2, 5], [3, 6]])
        {
            encoded.text(type_number, name.qualified());
            if *is_stream {
                encoded.number(stream_number, true);
            }
        }
        options(&mut encoded, symbols, Place::METHOD, &method.options);
        out.bytes(number::MEMBER, &encoded.0);
    }
    options(&mut out, symbols, Place::SERVICE, &this.options);
    out
}

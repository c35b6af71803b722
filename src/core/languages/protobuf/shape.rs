//! Compiles the table along which a broker walks payloads.

use super::model::{Definition, Field, File, Kind, Role};
use super::symbols::Symbols;
use prost_types::field_descriptor_proto::Type;
use ringlog_base::SortedMap;
use ringlog_payload::{ProtobufField, ProtobufKind, ProtobufMessage, ProtobufNested, ProtobufShape};

struct Compiler<'a> {
    symbols: &'a Symbols,
    /// The file's own messages, and then those that they use.
    messages: Vec<&'a Definition>,
    positions: SortedMap<&'a str, u32>,
}

pub(super) fn compile(file: &File, symbols: &Symbols) -> ProtobufShape {
    let messages = Vec::from_iter(file.top.all_messages().into_iter().map(|it| &**it));
    let positions = messages.iter().map(|it| it.full_name.as_str()).zip(0..).collect();
    let mut compiler = Compiler { symbols, messages, positions };
    let mut shape = ProtobufShape { top: compiler.nested(&file.top), messages: Vec::new() };
    while let Some(&message) = compiler.messages.get(shape.messages.len()) {
        shape.messages.push(compiler.message(message));
    }
    shape
}

impl<'a> Compiler<'a> {
    fn position(&mut self, message: &'a Definition) -> u32 {
        *self.positions.entry(&message.full_name).or_insert_with(|| {
            self.messages.push(message);
            self.messages.len() as u32 - 1
        })
    }

    fn nested(&mut self, outer: &'a Definition) -> ProtobufNested {
        let mut nested = ProtobufNested::default();
        for message in outer.messages() {
            let position = (!message.is_entry()).then(|| self.position(message));
            nested.compiled.push(position);
            if message.is_written_message() {
                nested.written.push(position);
            }
            if position.is_some() {
                nested.without_entries.push(position);
            }
        }
        nested
    }

    fn message(&mut self, message: &'a Definition) -> ProtobufMessage {
        let mut fields = Vec::new();
        let mut required = 0;
        for field in message.fields.by_number.iter().map(|position| &message.fields.list[*position]) {
            let Some(kind) = self.kind(message, field) else { continue };
            let is_required = field.is_required() && usize::from(required) < ProtobufShape::REQUIRED_MAX;
            fields.push(ProtobufField {
                number: field.number.cast_unsigned(),
                kind,
                is_repeated: field.is_repeated(),
                required_bit: is_required.then_some(required),
                name: field.name.as_str().into(),
            });
            required += u16::from(is_required);
        }
        ProtobufMessage { fields, required, nested: self.nested(message) }
    }

    fn kind(&mut self, message: &Definition, field: &'a Field) -> Option<ProtobufKind> {
        Some(match field.kind {
            Kind::Scalar(Type::Fixed32 | Type::Sfixed32 | Type::Float) => ProtobufKind::Fixed32,
            Kind::Scalar(Type::Fixed64 | Type::Sfixed64 | Type::Double) => ProtobufKind::Fixed64,
            // Parsers check UTF-8 only in proto3.
            Kind::Scalar(Type::String) if message.is_proto3 => ProtobufKind::Text,
            Kind::Scalar(Type::String | Type::Bytes) => ProtobufKind::Bytes,
            Kind::Scalar(_) => ProtobufKind::Varint,
            Kind::Group(ref body) => ProtobufKind::Group(self.position(body)),
            Kind::Named(_) => match self.symbols.type_of(field)? {
                definition if definition.role == Role::Enum => ProtobufKind::Varint,
                definition => ProtobufKind::Message(self.position(definition)),
            },
        })
    }
}

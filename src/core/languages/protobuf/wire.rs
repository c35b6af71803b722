//! Descriptors as raw fields. The types of `prost_types` drop the extensions of options, such as `confluent.field_meta`.

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};
use ringlog_base::SortedMap;

/// The values of a message by field number. A value has no length, and a group has no end.
pub(super) type RawFields<'a> = SortedMap<i32, Vec<&'a [u8]>>;

/// Stops at the first malformed field.
pub(super) fn split(mut bytes: &[u8]) -> RawFields<'_> {
    let mut fields = RawFields::new();
    while let Ok((number, wire_type)) = decode_key(&mut bytes) {
        let start = bytes;
        if skip_field(wire_type, number, &mut bytes, DecodeContext::default()).is_err() {
            break;
        }
        let mut value = &start[..start.len() - bytes.len()];
        if wire_type != WireType::LengthDelimited || decode_varint(&mut value).is_ok() {
            fields.entry(number.cast_signed()).or_default().push(value);
        }
    }
    fields
}

#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn key(&mut self, number: i32, wire_type: WireType) -> &mut Vec<u8> {
        encode_key(number.cast_unsigned(), wire_type, &mut self.0);
        &mut self.0
    }

    pub(super) fn number(&mut self, number: i32, value: impl Into<i64>) {
        encode_varint(value.into().cast_unsigned(), self.key(number, WireType::Varint));
    }

    pub(super) fn bytes(&mut self, number: i32, value: &[u8]) {
        encode_varint(value.len() as u64, self.key(number, WireType::LengthDelimited));
        self.0.extend_from_slice(value);
    }

    pub(super) fn text(&mut self, number: i32, value: &str) {
        self.bytes(number, value.as_bytes());
    }
}

/// The field numbers of `descriptor.proto` that need a name.
pub(super) mod number {
    pub(crate) const FILE_IMPORT: i32 = 3;
    pub(crate) const FILE_MESSAGE: i32 = 4;
    pub(crate) const FILE_ENUM: i32 = 5;
    pub(crate) const FILE_SERVICE: i32 = 6;
    pub(crate) const FILE_EXTENSION: i32 = 7;
    pub(crate) const FILE_SYNTAX: i32 = 12;
    /// Also the values of an enum, and the methods of a service.
    pub(crate) const MEMBER: i32 = 2;
    pub(crate) const MESSAGE_NESTED: i32 = 3;
    pub(crate) const MESSAGE_ENUM: i32 = 4;
    pub(crate) const MESSAGE_EXTENSION_RANGE: i32 = 5;
    pub(crate) const MESSAGE_EXTENSION: i32 = 6;
    pub(crate) const MESSAGE_ONEOF: i32 = 8;
    /// The reserved names have the next number.
    pub(crate) const MESSAGE_RESERVED_RANGE: i32 = 9;
    pub(crate) const ENUM_RESERVED_RANGE: i32 = 4;
    pub(crate) const FIELD_EXTENDEE: i32 = 2;
    pub(crate) const FIELD_DEFAULT: i32 = 7;
    pub(crate) const FIELD_JSON_NAME: i32 = 10;
}

/// The number of the `options` field in one kind of descriptor, and the message type of that field.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) number: i32,
    pub(super) options_type: &'static str,
}

impl Place {
    pub(super) const FILE: Place = Place { number: 8, options_type: ".google.protobuf.FileOptions" };
    pub(super) const MESSAGE: Place = Place { number: 7, options_type: ".google.protobuf.MessageOptions" };
    pub(super) const FIELD: Place = Place { number: 8, options_type: ".google.protobuf.FieldOptions" };
    pub(super) const ONEOF: Place = Place { number: 2, options_type: ".google.protobuf.OneofOptions" };
    pub(super) const RANGE: Place =
        Place { number: 3, options_type: ".google.protobuf.ExtensionRangeOptions" };
    pub(super) const ENUM: Place = Place { number: 3, options_type: ".google.protobuf.EnumOptions" };
    pub(super) const VALUE: Place = Place { number: 3, options_type: ".google.protobuf.EnumValueOptions" };
    pub(super) const SERVICE: Place = Place { number: 3, options_type: ".google.protobuf.ServiceOptions" };
    pub(super) const METHOD: Place = Place { number: 4, options_type: ".google.protobuf.MethodOptions" };
}

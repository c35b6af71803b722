//! Options in descriptors. Standard options, Confluent's and custom ones are all coded by their definitions. One that has no
//! definition, or whose value doesn't fit it, has no form in a descriptor and is left out.

use super::model::{Definition, Field, Kind, Role, Setting, Value};
use super::options::{as_entries, elements, field_of, float, integer};
use super::symbols::Symbols;
use super::wire::{Place, Writer, split};
use crate::{DEPTH_MAX, SCHEMA_BYTES_MAX};
use prost::bytes::Buf as _;
use prost::encoding::{WireType, decode_varint};
use prost_types::field_descriptor_proto::Type;
use ringlog_base::Order as _;
use std::cell::Cell;

pub(super) struct OptionDecoder<'a> {
    symbols: &'a Symbols,
    /// One byte can stand for a long name.
    name_bytes: Cell<usize>,
}

impl<'a> OptionDecoder<'a> {
    pub(super) fn new(symbols: &'a Symbols) -> Self {
        OptionDecoder { symbols, name_bytes: Cell::new(0) }
    }

    pub(super) fn settings(&self, place: Place, bytes: &[u8]) -> Result<Vec<Setting>, String> {
        let mut settings = Vec::new();
        let Some(message) = self.symbols.definition(place.options_type) else { return Ok(settings) };
        for (key, value) in self.entries(message, bytes, 0)? {
            for value in elements(value) {
                self.count(&key)?;
                let setting = Setting::standard(key.trim_matches(['[', ']']), value);
                settings.push(Setting { is_extension: key.starts_with('['), ..setting });
            }
        }
        Ok(settings)
    }

    fn count(&self, name: &str) -> Result<(), String> {
        self.name_bytes.update(|bytes| bytes + name.len());
        if self.name_bytes.get() > 2 * SCHEMA_BYTES_MAX {
            return Err("The descriptor's options are too large.".to_owned());
        }
        Ok(())
    }

    /// The fields in the order of their definition, and then the extensions.
    fn entries(
        &self,
        message: &Definition,
        bytes: &[u8],
        depth: usize,
    ) -> Result<Vec<(String, Value)>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("An option is nested more than {DEPTH_MAX} levels deep."));
        }
        let mut entries = Vec::new();
        for (number, parts) in split(bytes) {
            let (key, field) = if let Some(field) = message.fields.numbered(number) {
                (field.name.clone(), field)
            } else if let Some((name, field)) = self.symbols.numbered_extension(&message.full_name, number) {
                (format!("[{}]", &name[1..]), field)
            } else {
                continue;
            };
            self.count(&key)?;
            let mut values = self.values(field, &parts, depth)?;
            let value = if field.is_repeated() { Some(Value::List(values)) } else { values.pop() };
            let position = message.fields.position(number).unwrap_or(usize::MAX);
            entries.extend(value.map(|value| ((position, number), (key, value))));
        }
        entries.order_by_key(|(position, _)| *position);
        Ok(entries.into_iter().map(|(_, entry)| entry).collect())
    }

    fn values(&self, field: &Field, parts: &[&[u8]], depth: usize) -> Result<Vec<Value>, String> {
        let definition = self.symbols.type_of(field);
        let scalar = match (&field.kind, definition) {
            (Kind::Scalar(Type::String | Type::Bytes), _) => {
                return Ok(parts.iter().map(|bytes| Value::Text(bytes.to_vec())).collect());
            }
            (Kind::Scalar(scalar), _) => *scalar,
            (_, None) => return Ok(Vec::new()),
            (_, Some(definition)) if definition.role == Role::Enum => Type::Int32,
            (_, Some(message)) => {
                let map = |bytes: &[u8]| self.entries(message, bytes, depth + 1).map(Value::Map);
                if field.is_repeated() {
                    return parts.iter().map(|bytes| map(bytes)).collect();
                }
                return Ok(vec![map(&parts.concat())?]);
            }
        };
        let mut values = Vec::new();
        // Packed numbers are the same bytes as unpacked ones without their keys.
        for mut bytes in parts.iter().copied() {
            while let Some(number) = decode_number(scalar, &mut bytes) {
                let constant = definition.and_then(|it| it.fields.numbered(number.parse().ok()?));
                let word = constant.map_or(number, |it| it.name.clone());
                self.count(&word)?;
                values.push(Value::Word(word));
            }
        }
        Ok(values)
    }
}

fn decode_number(scalar: Type, bytes: &mut &[u8]) -> Option<String> {
    Some(match scalar {
        Type::Float => format!("{:?}", bytes.try_get_f32_le().ok()?).to_ascii_lowercase(),
        Type::Double => format!("{:?}", bytes.try_get_f64_le().ok()?).to_ascii_lowercase(),
        Type::Fixed32 => bytes.try_get_u32_le().ok()?.to_string(),
        Type::Sfixed32 => bytes.try_get_i32_le().ok()?.to_string(),
        Type::Fixed64 => bytes.try_get_u64_le().ok()?.to_string(),
        Type::Sfixed64 => bytes.try_get_i64_le().ok()?.to_string(),
        Type::Bool => (decode_varint(bytes).ok()? != 0).to_string(),
        Type::Uint32 | Type::Uint64 => decode_varint(bytes).ok()?.to_string(),
        Type::Sint32 | Type::Sint64 => {
            let zigzag = decode_varint(bytes).ok()?;
            ((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed()).to_string()
        }
        _ => decode_varint(bytes).ok()?.cast_signed().to_string(),
    })
}

pub(super) fn encode_options(symbols: &Symbols, place: Place, options: &[Setting]) -> Vec<u8> {
    let message = symbols.definition(place.options_type);
    message.map(|message| encode_entries(symbols, message, as_entries(options))).unwrap_or_default()
}

fn encode_entries(symbols: &Symbols, message: &Definition, entries: Vec<(String, Value)>) -> Vec<u8> {
    let mut out = Writer::default();
    for (key, value) in entries {
        let Some(field) = field_of(symbols, message, &key) else { continue };
        for value in elements(value) {
            match (&field.kind, symbols.type_of(field), value) {
                (Kind::Scalar(Type::String), _, Value::Text(bytes)) if str::from_utf8(&bytes).is_err() => {}
                (Kind::Scalar(Type::String | Type::Bytes), _, Value::Text(bytes)) => {
                    out.bytes(field.number, &bytes)
                }
                (Kind::Scalar(scalar), _, Value::Word(word)) => {
                    encode_number(&mut out, field.number, *scalar, &word);
                }
                (_, Some(constants), Value::Word(word)) if constants.role == Role::Enum => {
                    let word = constants.fields.named(&word).map_or(word, |it| it.number.to_string());
                    encode_number(&mut out, field.number, Type::Int32, &word);
                }
                (Kind::Named(_), Some(inner), Value::Map(entries)) if inner.role != Role::Enum => {
                    out.bytes(field.number, &encode_entries(symbols, inner, entries));
                }
                (Kind::Group(inner), _, Value::Map(entries)) => {
                    out.key(field.number, WireType::StartGroup)
                        .extend(encode_entries(symbols, inner, entries));
                    out.key(field.number, WireType::EndGroup);
                }
                _ => {}
            }
        }
    }
    out.0
}

fn encode_number(out: &mut Writer, number: i32, scalar: Type, word: &str) {
    let whole = integer(word).map(|it| it as i64);
    match (scalar, whole, float(word)) {
        (Type::Float, _, Some(it)) => {
            out.key(number, WireType::ThirtyTwoBit).extend((it as f32).to_le_bytes())
        }
        (Type::Double, _, Some(it)) => out.key(number, WireType::SixtyFourBit).extend(it.to_le_bytes()),
        (Type::Fixed32 | Type::Sfixed32, Some(it), _) => {
            out.key(number, WireType::ThirtyTwoBit).extend((it as i32).to_le_bytes());
        }
        (Type::Fixed64 | Type::Sfixed64, Some(it), _) => {
            out.key(number, WireType::SixtyFourBit).extend(it.to_le_bytes());
        }
        (Type::Sint32 | Type::Sint64, Some(it), _) => out.number(number, (it << 1) ^ (it >> 63)),
        (Type::Bool, ..) => out.number(number, ["true", "True", "t", "1"].contains(&word)),
        (Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64, Some(it), _) => out.number(number, it),
        _ => {}
    }
}

//! Protobuf. A payload fits if a consumer's parser would read all that the schema knows of it.

use crate::Misfit;
use serde::{Deserialize, Serialize};

/// The default limit of the parsers for Java, C++ and Python.
const DEPTH_MAX: usize = 100;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtobufShape {
    pub top: ProtobufNested,
    pub messages: Vec<ProtobufMessage>,
}

/// The positions in `ProtobufShape::messages` that a message index chooses from. A map's entry is `None`, because no record has
/// that type. Serializers count in one of three ways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtobufNested {
    /// Only the messages of the text, as in Java.
    pub written: Vec<Option<u32>>,
    /// With the hidden messages of maps and groups, as in Python and Go.
    pub compiled: Vec<Option<u32>>,
    /// With groups, but without the entries of maps even if the text has them, as in JavaScript.
    pub without_entries: Vec<Option<u32>>,
}

type Counting = fn(&ProtobufNested) -> &Vec<Option<u32>>;

const COUNTINGS: [Counting; 3] = [|it| &it.written, |it| &it.compiled, |it| &it.without_entries];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtobufMessage {
    /// Sorted by number.
    pub fields: Vec<ProtobufField>,
    /// How many fields are required.
    pub required: u16,
    pub nested: ProtobufNested,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtobufField {
    pub number: u32,
    pub kind: ProtobufKind,
    pub is_repeated: bool,
    /// The field's position among the required ones.
    pub required_bit: Option<u16>,
    pub name: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProtobufKind {
    Varint,
    Fixed32,
    Fixed64,
    Bytes,
    /// Must be UTF-8.
    Text,
    Message(u32),
    Group(u32),
}

/// The type of an unknown group.
static UNKNOWN: ProtobufMessage = ProtobufMessage {
    fields: Vec::new(),
    required: 0,
    nested: ProtobufNested { written: Vec::new(), compiled: Vec::new(), without_entries: Vec::new() },
};

impl ProtobufShape {
    /// How many required fields a message may have.
    pub const REQUIRED_MAX: usize = 1024;

    /// If `indexes` is empty, the message indexes begin the payload.
    ///
    /// # Errors
    /// The first fault. A payload without indexes, as KafkaJS writes it, doesn't fit: no deserializer of Confluent's reads it.
    pub fn check(&self, indexes: &[u8], payload: &[u8]) -> Result<(), Misfit> {
        let fits = |(position, body)| Walk { shape: self, trail: None }.record(position, body).is_ok();
        if self.candidates(indexes, payload).any(fits) {
            return Ok(());
        }
        let is_bare = indexes.is_empty() && self.candidates(&[0], payload).any(fits);
        let mut walk = Walk { shape: self, trail: Some(Vec::new()) };
        let cause = match self.candidates(indexes, payload).next() {
            _ if is_bare => {
                "the message indexes after the schema's ID are missing, as in records from KafkaJS"
            }
            Some((position, body)) => walk.record(position, body).err().unwrap_or_default(),
            None => "the message indexes name no message type of the schema",
        };
        let names = Vec::from_iter(walk.trail.into_iter().flatten().rev());
        Err(Misfit { field: names.join("."), cause: cause.to_owned() })
    }

    /// The types that the message indexes may name, each once and with the message's bytes. They are positions in `messages`.
    #[inline]
    pub fn candidates<'a>(&self, indexes: &[u8], payload: &'a [u8]) -> impl Iterator<Item = (u32, &'a [u8])> {
        let mut found = [None; COUNTINGS.len()];
        (0..COUNTINGS.len()).filter_map(move |way| {
            let (position, body) = self.follow(COUNTINGS[way], indexes, payload)?;
            found[way] = Some(position);
            (!found[..way].contains(&Some(position))).then_some((position, body))
        })
    }

    /// Reads the number of indexes, and then the position of the type in the file and in each enclosing type. No indexes mean
    /// the first type of the file.
    fn follow<'a>(&self, choices: Counting, indexes: &[u8], payload: &'a [u8]) -> Option<(u32, &'a [u8])> {
        let mut bytes = if indexes.is_empty() { payload } else { indexes };
        // The numbers are zigzag encoded, so an odd one is negative.
        let mut next =
            || varint(&mut bytes).ok().filter(|it| it % 2 == 0).and_then(|it| usize::try_from(it / 2).ok());
        let count = next()?;
        let mut position = (*choices(&self.top).get(if count == 0 { 0 } else { next()? })?)?;
        for _ in 1..count {
            position = (*choices(&self.messages.get(position as usize)?.nested).get(next()?)?)?;
        }
        Some((position, if indexes.is_empty() { &payload[payload.len() - bytes.len()..] } else { payload }))
    }
}

/// The cause of a misfit.
type Fault = &'static str;

const CUT_SHORT: Fault = "the bytes end within a field";

struct Walk<'a> {
    shape: &'a ProtobufShape,
    /// The names of the fields around the fault, from the inside. Only the walk that explains a misfit collects them.
    trail: Option<Vec<&'a str>>,
}

impl<'a> Walk<'a> {
    fn record(&mut self, position: u32, mut bytes: &[u8]) -> Result<(), Fault> {
        self.message(self.type_at(position)?, &mut bytes, None, 0)
    }

    fn type_at(&self, position: u32) -> Result<&'a ProtobufMessage, Fault> {
        self.shape.messages.get(position as usize).ok_or("the schema lacks a message type")
    }

    #[cold]
    fn blame(&mut self, field: &'a ProtobufField, fault: Fault) -> Fault {
        if let Some(trail) = &mut self.trail {
            trail.push(&field.name);
        }
        fault
    }

    /// Reads a message to the end of the bytes, or a group to its end tag.
    fn message(
        &mut self,
        message: &'a ProtobufMessage,
        bytes: &mut &[u8],
        group: Option<u64>,
        depth: usize,
    ) -> Result<(), Fault> {
        if depth > DEPTH_MAX {
            return Err("the messages are nested more than 100 levels deep");
        }
        let mut present = [0u64; ProtobufShape::REQUIRED_MAX / 64];
        let mut required = 0;
        while !bytes.is_empty() || group.is_some() {
            let key = varint(bytes)?;
            let (number, wire_type) = (key >> 3, key & 7);
            if !(1..1 << 29).contains(&number) {
                return Err("a field has an impossible number");
            }
            if wire_type == GROUP_END {
                if group == Some(number) {
                    break;
                }
                return Err("a group ends that hasn't begun");
            }
            let Some(field) = message.field(number as u32) else {
                self.unknown(key, bytes, depth)?;
                continue;
            };
            self.value(field, wire_type, bytes, depth).map_err(|fault| self.blame(field, fault))?;
            if let Some(bit) = field.required_bit
                && let Some(word) = present.get_mut(usize::from(bit / 64))
            {
                required += u16::from(*word & 1 << (bit % 64) == 0);
                *word |= 1 << (bit % 64);
            }
        }
        if required < message.required {
            let is_missing =
                |bit: u16| present.get(usize::from(bit / 64)).is_some_and(|it| it & 1 << (bit % 64) == 0);
            let missing = message.fields.iter().find(|it| it.required_bit.is_some_and(is_missing));
            let fault = "the required field is missing";
            return Err(missing.map_or(fault, |field| self.blame(field, fault)));
        }
        Ok(())
    }

    #[inline(always)]
    fn value(
        &mut self,
        field: &ProtobufField,
        wire_type: u64,
        bytes: &mut &[u8],
        depth: usize,
    ) -> Result<(), Fault> {
        match (field.kind, wire_type) {
            (ProtobufKind::Varint, VARINT) => varint(bytes).map(drop),
            (ProtobufKind::Fixed32, FIXED_32) => take(bytes, 4).map(drop),
            (ProtobufKind::Fixed64, FIXED_64) => take(bytes, 8).map(drop),
            (ProtobufKind::Bytes, DELIMITED) => delimited(bytes).map(drop),
            (ProtobufKind::Text, DELIMITED) => {
                let text = delimited(bytes)?;
                if text.is_ascii() || simdutf8::basic::from_utf8(text).is_ok() {
                    Ok(())
                } else {
                    Err("the text isn't UTF-8")
                }
            }
            (ProtobufKind::Message(position), DELIMITED) => {
                self.message(self.type_at(position)?, &mut delimited(bytes)?, None, depth + 1)
            }
            (ProtobufKind::Group(position), GROUP_START) => {
                self.message(self.type_at(position)?, bytes, Some(field.number.into()), depth + 1)
            }
            (ProtobufKind::Varint, DELIMITED) if field.is_repeated => {
                let mut packed = delimited(bytes)?;
                while !packed.is_empty() {
                    varint(&mut packed)?;
                }
                Ok(())
            }
            (ProtobufKind::Fixed32 | ProtobufKind::Fixed64, DELIMITED) if field.is_repeated => {
                let width = if field.kind == ProtobufKind::Fixed32 { 4 } else { 8 };
                if delimited(bytes)?.len() % width == 0 { Ok(()) } else { Err(CUT_SHORT) }
            }
            // Some parsers fail here. The others skip the field, so that the consumer silently gets its default.
            _ => Err("the value is encoded as another type"),
        }
    }

    fn unknown(&mut self, key: u64, bytes: &mut &[u8], depth: usize) -> Result<(), Fault> {
        match key & 7 {
            VARINT => varint(bytes).map(drop),
            FIXED_64 => take(bytes, 8).map(drop),
            DELIMITED => delimited(bytes).map(drop),
            GROUP_START => self.message(&UNKNOWN, bytes, Some(key >> 3), depth + 1),
            FIXED_32 => take(bytes, 4).map(drop),
            _ => Err("a field has an impossible wire type"),
        }
    }
}

impl ProtobufMessage {
    #[inline]
    fn field(&self, number: u32) -> Option<&ProtobufField> {
        // Most messages number their fields from 1 without a gap.
        let guess = self.fields.get(number as usize - 1).filter(|it| it.number == number);
        guess.or_else(|| self.fields.get(self.fields.binary_search_by_key(&number, |it| it.number).ok()?))
    }
}

#[inline]
fn varint(bytes: &mut &[u8]) -> Result<u64, Fault> {
    if let [first @ ..0x80, ref rest @ ..] = **bytes {
        *bytes = rest;
        return Ok(first.into());
    }
    let mut value = 0;
    for (index, byte) in bytes.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            *bytes = &bytes[index + 1..];
            return Ok(value);
        }
    }
    Err(if bytes.len() < 10 { CUT_SHORT } else { "a number is longer than ten bytes" })
}

#[inline]
fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Result<&'a [u8], Fault> {
    bytes.split_off(..count).ok_or(CUT_SHORT)
}

#[inline]
fn delimited<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let length = varint(bytes)?;
    take(bytes, usize::try_from(length).map_err(|_| CUT_SHORT)?)
}

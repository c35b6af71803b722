//! Random values of messages, and a schema-driven encoder that serves as the reference for the generated encoder.

use super::schema::{FieldSchema, FieldType, MessageSchema};
use ringlog_base::Order;
use ringlog_base::random::Random;

/// A value. Numbers are stored as their bytes on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Fixed(Vec<u8>),
    Sized(Option<Vec<u8>>),
    Array(Option<Vec<Value>>),
    Struct(Option<Vec<Value>>),
}

/// The value of a field in versions that lack it.
fn default_of(field: &FieldSchema) -> Value {
    let text = field.default.as_deref();
    let null = text == Some("null");
    if field.array {
        return Value::Array((!null).then(Vec::new));
    }
    match &field.kind {
        FieldType::Fixed(bytes) => Value::Fixed(number(text.unwrap_or("0"), *bytes)),
        FieldType::Bool => {
            Value::Fixed(vec![u8::from(text.is_some_and(|text| text.eq_ignore_ascii_case("true")))])
        }
        FieldType::Float => Value::Fixed(vec![0; 8]),
        FieldType::Text | FieldType::Bytes => {
            Value::Sized((!null).then(|| text.unwrap_or_default().as_bytes().to_vec()))
        }
        FieldType::Records => Value::Sized(None),
        FieldType::Struct(fields) => Value::Struct((!null).then(|| fields.iter().map(default_of).collect())),
    }
}

fn number(text: &str, bytes: usize) -> Vec<u8> {
    let value = match text.strip_prefix("0x") {
        Some(digits) => i128::from_str_radix(digits, 16),
        None => text.parse(),
    };
    let wide = value.expect("a default is a number").to_be_bytes();
    wide[wide.len() - bytes..].to_vec()
}

/// Draws random values for the fields of a message in one version.
pub(crate) fn draw(message: &MessageSchema, version: i16, random: &mut Random) -> Vec<Value> {
    message.fields.iter().map(|field| draw_field(field, version, random, 0)).collect()
}

fn draw_field(field: &FieldSchema, version: i16, random: &mut Random, depth: u64) -> Value {
    let tagged = field.tag.as_ref().is_some_and(|(_, tagged)| tagged.contains(&version));
    if !field.versions.contains(&version) || tagged && random.chance(30) {
        return default_of(field);
    }
    let null = field.nullable.contains(&version) && random.chance(25);
    if field.array {
        let count = if depth < 2 { random.below(4) } else { random.below(3) };
        let mut list = || (0..count).map(|_| draw_one(&field.kind, version, random, depth + 1)).collect();
        return Value::Array((!null).then(&mut list));
    }
    match draw_one(&field.kind, version, random, depth + 1) {
        Value::Sized(_) if null => Value::Sized(None),
        Value::Struct(_) if null => Value::Struct(None),
        value => value,
    }
}

fn draw_one(kind: &FieldType, version: i16, random: &mut Random, depth: u64) -> Value {
    match kind {
        FieldType::Fixed(bytes) => Value::Fixed(draw_number(*bytes, random)),
        FieldType::Bool => Value::Fixed(vec![u8::from(random.chance(50))]),
        FieldType::Float => Value::Fixed((draw_small(random) / 8.0).to_be_bytes().to_vec()),
        FieldType::Text => {
            let characters = ['a', 'Z', '7', '-', '\0', 'é', '€', '😀'];
            let draw =
                |random: &mut Random| characters[usize::try_from(random.below(8)).expect("it is small")];
            let text: String = (0..draw_length(random)).map(|_| draw(random)).collect();
            Value::Sized(Some(text.into_bytes()))
        }
        FieldType::Bytes | FieldType::Records => {
            let bytes = (0..draw_length(random)).map(|_| random.next_u64().to_be_bytes()[0]);
            Value::Sized(Some(bytes.collect()))
        }
        FieldType::Struct(fields) => Value::Struct(Some(
            fields.iter().map(|field| draw_field(field, version, random, depth)).collect(),
        )),
    }
}

fn draw_number(bytes: usize, random: &mut Random) -> Vec<u8> {
    let (head, rest) = match random.below(6) {
        0 => (0, 0),
        1 => (0xff, 0xff),
        2 => (0x7f, 0xff),
        3 => (0x80, 0),
        _ => return (0..bytes).map(|_| random.next_u64().to_be_bytes()[0]).collect(),
    };
    let mut out = vec![rest; bytes];
    out[0] = head;
    out
}

fn draw_small(random: &mut Random) -> f64 {
    f64::from(i16::from_be_bytes([random.next_u64().to_be_bytes()[0], random.next_u64().to_be_bytes()[0]]))
}

/// Draws a length: mostly short, sometimes near or above the largest compact length that fits into one byte.
fn draw_length(random: &mut Random) -> u64 {
    match random.below(20) {
        0..=3 => 0,
        4 => 126 + random.below(4),
        5 => 300,
        _ => 1 + random.below(9),
    }
}

/// The error for a field value that the message version can't represent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotInVersion;

/// Deliberate deviations from a correct encoding.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deviation {
    /// Adds an unknown tagged field wherever tagged fields are possible.
    pub(crate) unknown_tag: bool,
    /// Writes null in the Nth place where null is forbidden, counted from 0.
    pub(crate) null_at: Option<usize>,
}

struct Encoder {
    version: i16,
    flexible: bool,
    deviation: Deviation,
    /// The number of places so far where null is encodable but forbidden.
    places: usize,
    out: Vec<u8>,
}

/// Encodes a message as Kafka does. Also returns the number of places where a null could be encoded, but is forbidden.
pub(crate) fn encode(
    message: &MessageSchema,
    values: &[Value],
    version: i16,
    deviation: Deviation,
) -> Result<(Vec<u8>, usize), NotInVersion> {
    let flexible = message.flexible.contains(&version);
    let mut encoder = Encoder { version, flexible, deviation, places: 0, out: Vec::new() };
    encoder.structure(&message.fields, values)?;
    Ok((encoder.out, encoder.places))
}

impl Encoder {
    fn structure(&mut self, fields: &[FieldSchema], values: &[Value]) -> Result<(), NotInVersion> {
        let mut tagged = Vec::new();
        for (field, value) in fields.iter().zip(values) {
            let is_default = *value == default_of(field);
            let tag = field.tag.as_ref().filter(|(_, versions)| versions.contains(&self.version));
            match tag {
                _ if !field.versions.contains(&self.version) => {
                    if !field.ignorable && !is_default {
                        return Err(NotInVersion);
                    }
                }
                Some(_) if is_default => {}
                Some((tag, _)) => tagged.push((*tag, field, value)),
                None => self.field(field, value)?,
            }
        }
        if self.flexible { self.tagged(tagged) } else { Ok(()) }
    }

    fn tagged(&mut self, mut tagged: Vec<(u32, &FieldSchema, &Value)>) -> Result<(), NotInVersion> {
        tagged.order_by_key(|(tag, ..)| *tag);
        self.varint(tagged.len() + usize::from(self.deviation.unknown_tag));
        for (tag, field, value) in tagged {
            self.varint(usize::try_from(tag).expect("it is small"));
            let before = std::mem::take(&mut self.out);
            self.field(field, value)?;
            let inner = std::mem::replace(&mut self.out, before);
            self.varint(inner.len());
            self.out.extend(inner);
        }
        if self.deviation.unknown_tag {
            self.out.extend([0xc0, 0x3e, 3, 1, 2, 3]);
        }
        Ok(())
    }

    fn field(&mut self, field: &FieldSchema, value: &Value) -> Result<(), NotInVersion> {
        let nullable = field.nullable.contains(&self.version);
        let compact = self.flexible && !field.inflexible;
        let text = matches!(field.kind, FieldType::Text);
        match value {
            Value::Fixed(bytes) => self.out.extend(bytes),
            Value::Sized(bytes) => self.sized(bytes.as_deref(), text, compact, nullable)?,
            Value::Array(list) => {
                let present = self.length(list.as_ref().map(Vec::len), false, compact, nullable)?;
                for one in list.iter().flatten().filter(|_| present) {
                    self.element(&field.kind, one)?;
                }
            }
            Value::Struct(None) if nullable => self.out.push(0xff),
            Value::Struct(None) => return Err(NotInVersion),
            Value::Struct(Some(_)) => {
                self.out.extend(nullable.then_some(1));
                self.element(&field.kind, value)?;
            }
        }
        Ok(())
    }

    fn element(&mut self, kind: &FieldType, value: &Value) -> Result<(), NotInVersion> {
        match (kind, value) {
            (FieldType::Struct(fields), Value::Struct(Some(values))) => self.structure(fields, values),
            (_, Value::Fixed(bytes)) => {
                self.out.extend(bytes);
                Ok(())
            }
            (_, Value::Sized(bytes)) => {
                self.sized(bytes.as_deref(), matches!(kind, FieldType::Text), self.flexible, false)
            }
            _ => panic!("an element is a struct, a number or sized"),
        }
    }

    fn sized(
        &mut self,
        bytes: Option<&[u8]>,
        text: bool,
        compact: bool,
        nullable: bool,
    ) -> Result<(), NotInVersion> {
        let present = self.length(bytes.map(<[u8]>::len), text, compact, nullable)?;
        self.out.extend(bytes.unwrap_or_default().iter().filter(|_| present));
        Ok(())
    }

    /// Writes a length. Returns false if the deviation replaced it with null.
    fn length(
        &mut self,
        length: Option<usize>,
        short: bool,
        compact: bool,
        nullable: bool,
    ) -> Result<bool, NotInVersion> {
        let mut length = length;
        if !nullable {
            let Some(_) = length else { return Err(NotInVersion) };
            if self.deviation.null_at == Some(self.places) {
                length = None;
            }
            self.places += 1;
        }
        match length {
            _ if compact => self.varint(length.map_or(0, |length| length + 1)),
            _ if short => {
                self.out.extend(length.map_or(-1, |n| i16::try_from(n).expect("it is small")).to_be_bytes())
            }
            _ => self.out.extend(length.map_or(-1, |n| i32::try_from(n).expect("it is small")).to_be_bytes()),
        }
        Ok(length.is_some())
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 128 {
            self.out.push(u8::try_from(value % 128 + 128).expect("it is small"));
            value /= 128;
        }
        self.out.push(u8::try_from(value).expect("it is small"));
    }
}

/// The smallest message in which the Nth array that exists in the version has `count` elements of minimal size. Returns
/// `None` if there are fewer arrays.
pub(crate) fn with_long_array(
    message: &MessageSchema,
    version: i16,
    nth: usize,
    count: usize,
) -> Option<Vec<Value>> {
    let mut builder = LongArrayBuilder { version, arrays_before: Some(nth), count };
    let values = builder.structure(&message.fields);
    builder.arrays_before.is_none().then_some(values)
}

struct LongArrayBuilder {
    version: i16,
    /// The number of arrays to skip before the array to fill; `None` once that array is filled.
    arrays_before: Option<usize>,
    count: usize,
}

impl LongArrayBuilder {
    fn structure(&mut self, fields: &[FieldSchema]) -> Vec<Value> {
        fields.iter().map(|field| self.field(field)).collect()
    }

    fn field(&mut self, field: &FieldSchema) -> Value {
        if !field.versions.contains(&self.version) {
            return default_of(field);
        }
        if !field.array {
            return self.least(&field.kind);
        }
        let is_long = self.arrays_before == Some(0);
        self.arrays_before = self.arrays_before.and_then(|arrays_before| arrays_before.checked_sub(1));
        let was_before = self.arrays_before.is_some();
        let one = self.least(&field.kind);
        let contains_it = was_before && self.arrays_before.is_none();
        let count = if is_long { self.count } else { usize::from(contains_it) };
        Value::Array(Some(vec![one; count]))
    }

    /// The value with the shortest encoding.
    fn least(&mut self, kind: &FieldType) -> Value {
        match kind {
            FieldType::Fixed(bytes) => Value::Fixed(vec![0; *bytes]),
            FieldType::Bool => Value::Fixed(vec![0]),
            FieldType::Float => Value::Fixed(vec![0; 8]),
            FieldType::Text | FieldType::Bytes | FieldType::Records => Value::Sized(Some(Vec::new())),
            FieldType::Struct(fields) => Value::Struct(Some(self.structure(fields))),
        }
    }
}

//! Writes Avro from the JSON that `avro` makes. Fields with a default may be left out, times may be numbers, and a union's value
//! may be wrapped as in Avro's own JSON encoding.

use crate::avro::{
    AvroSchema, DAY_SECONDS, DEFAULT_KEY, MICROS, MILLIS, NANOS, NO_NAMESPACE, PLAIN_SCALE_MAX,
};
use apache_avro::schema::{
    DecimalSchema, InnerDecimalSchema, NamesRef, RecordSchema, SchemaKind, UuidSchema,
};
use apache_avro::{BigDecimal, Schema, Uuid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::prost_types::Timestamp;
use ringlog_base::Order as _;
use ringlog_payload::Misfit;
use serde_json::{Map, Value as Json};
use std::cell::Cell;

/// Defaults may refer to their own record.
const DEPTH_MAX: usize = 300;

/// Defaults inside of defaults, and trying the branches of nested unions, could take exponential time. So the number of values
/// that are tried is limited to this, and `STEPS_PER_BYTE` more for each byte of the JSON.
const STEPS_MIN: usize = 100_000;
const STEPS_PER_BYTE: usize = 32;

#[derive(Clone, Copy)]
struct Writer<'a> {
    names: &'a NamesRef<'a>,
    /// In a default, each character of a text is a byte.
    is_default: bool,
    depth: usize,
    steps_left: &'a Cell<usize>,
}

impl AvroSchema {
    pub(crate) fn encode(&self, json: &[u8]) -> Result<Vec<u8>, Misfit> {
        let steps_left = &Cell::new(STEPS_MIN + STEPS_PER_BYTE * json.len());
        let json = &serde_json::from_slice(json).map_err(|why| misfit(&why.to_string()))?;
        let writer = Writer { names: self.resolved.get_names(), is_default: false, depth: 0, steps_left };
        let written = match self.root {
            // Confluent's serializers write these without a length.
            Schema::Bytes => writer.bytes(json).ok_or_else(|| expected(self.root)),
            _ => writer.value(self.root, json),
        };
        if steps_left.get() == 0 {
            return Err(misfit(
                "too many defaults or branches have to be tried; name the types of its unions",
            ));
        }
        written
    }
}

/// Whether `encode` takes this branch of a union if the JSON doesn't name it.
pub(crate) fn is_implied(names: &NamesRef, branches: &[Schema], branch: usize, json: &Json) -> bool {
    let writer = Writer { names, is_default: false, depth: 0, steps_left: &Cell::new(0) };
    match writer.candidates(branches, json)[..] {
        _ if writer.named_branch(branches, json).is_some() => false,
        [(Rank::Record, _), (Rank::Record, _), ..] | [] => false,
        [(_, first), ..] => first == branch,
    }
}

/// How well a branch of a union suits some JSON, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// A record with just these fields.
    Record,
    /// Another type whose value would be printed as this JSON.
    Printed,
    Accepted,
}

pub(crate) fn misfit(cause: &str) -> Misfit {
    Misfit { field: String::new(), cause: cause.to_owned() }
}

fn within(name: impl ToString, Misfit { field, cause }: Misfit) -> Misfit {
    Misfit {
        field: if field.is_empty() { name.to_string() } else { format!("{}.{field}", name.to_string()) },
        cause,
    }
}

/// The name of a union's branch in Avro's own JSON encoding, which knows no logical types.
pub(crate) fn branch_name(schema: &Schema) -> String {
    match schema {
        Schema::Date | Schema::TimeMillis => "int".to_owned(),
        Schema::TimeMicros
        | Schema::TimestampMillis
        | Schema::TimestampMicros
        | Schema::TimestampNanos
        | Schema::LocalTimestampMillis
        | Schema::LocalTimestampMicros
        | Schema::LocalTimestampNanos => "long".to_owned(),
        Schema::Decimal(_) | Schema::BigDecimal | Schema::Uuid(_) if schema.name().is_none() => {
            "bytes".to_owned()
        }
        _ => type_name(schema),
    }
}

fn type_name(schema: &Schema) -> String {
    match schema.name() {
        Some(name) if name.namespace() == Some(NO_NAMESPACE) => name.name().to_owned(),
        Some(name) => name.fullname(None),
        None => format!("{:?}", SchemaKind::from(schema)).to_lowercase(),
    }
}

fn expected(schema: &Schema) -> Misfit {
    let what = match schema {
        Schema::Bytes => "base64".to_owned(),
        Schema::Fixed(fixed) => format!("{} bytes in base64", fixed.size),
        Schema::Enum(it) => format!("one of {}", it.symbols.join(", ")),
        Schema::Decimal(it) => {
            format!("a text with at most {} digits, {} of them after the point", it.precision, it.scale)
        }
        Schema::Union(it) => {
            format!("of a type in [{}]", Vec::from_iter(it.variants().iter().map(type_name)).join(", "))
        }
        _ => format!("of the type {}", type_name(schema)),
    };
    misfit(&format!("it must be {what}"))
}

pub(crate) fn long(number: i64) -> Vec<u8> {
    let mut out = Vec::new();
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), &mut out);
    out
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&long(bytes.len() as i64), bytes].concat()
}

impl<'a> Writer<'a> {
    fn resolved(self, schema: &'a Schema) -> &'a Schema {
        if let Schema::Ref { name } = schema { self.names.get(name).map_or(schema, |it| it) } else { schema }
    }

    fn value(mut self, schema: &'a Schema, json: &Json) -> Result<Vec<u8>, Misfit> {
        self.depth += 1;
        self.steps_left.update(|it| it.saturating_sub(1));
        let block = |count: usize, items: Vec<Vec<u8>>| {
            if count == 0 { vec![0] } else { [long(count as i64), items.concat(), vec![0]].concat() }
        };
        match (self.resolved(schema), json) {
            _ if self.depth > DEPTH_MAX || self.steps_left.get() == 0 => {
                Err(misfit("it is nested too deeply"))
            }
            (Schema::Record(record), Json::Object(object)) => self.record(record, object),
            (Schema::Array(array), Json::Array(items)) => {
                let all = items
                    .iter()
                    .enumerate()
                    .map(|(at, it)| self.value(&array.items, it).map_err(|why| within(at, why)));
                Ok(block(items.len(), all.collect::<Result<_, _>>()?))
            }
            (Schema::Map(map), Json::Object(object)) => {
                let entry = |(key, it): (&String, _)| {
                    Ok([sized(key.as_bytes()), self.value(&map.types, it).map_err(|why| within(key, why))?]
                        .concat())
                };
                Ok(block(object.len(), object.iter().map(entry).collect::<Result<_, _>>()?))
            }
            (schema @ Schema::Union(union), _) => {
                self.union(union.variants(), json).unwrap_or_else(|| Err(expected(schema)))
            }
            (schema, _) => self.scalar(schema, json).ok_or_else(|| expected(schema)),
        }
    }

    fn record(self, record: &'a RecordSchema, object: &Map<String, Json>) -> Result<Vec<u8>, Misfit> {
        if let Some(name) = object.keys().find(|name| !record.lookup.contains_key(*name)) {
            return Err(within(name, misfit("the schema has no such field")));
        }
        let mut out = Vec::new();
        for field in &record.fields {
            let written = match (object.get(&field.name), field.custom_attributes.get(DEFAULT_KEY)) {
                (Some(json), _) => self.value(&field.schema, json),
                (None, Some(default)) => Writer { is_default: true, ..self }.value(&field.schema, default),
                (None, None) => Err(misfit("it is missing, and has no default")),
            };
            out.extend(written.map_err(|why| within(&field.name, why))?);
        }
        Ok(out)
    }

    /// Takes the branch that the JSON names, or else the first candidate that fits. `None` if no branch comes close.
    fn union(self, branches: &'a [Schema], json: &Json) -> Option<Result<Vec<u8>, Misfit>> {
        let write =
            |index: usize, json| Ok([long(index as i64), self.value(&branches[index], json)?].concat());
        if let Some((index, inner)) = self.named_branch(branches, json) {
            return Some(write(index, inner));
        }
        let candidates = self.candidates(branches, json);
        let mut misfits: Vec<Misfit> = Vec::new();
        for (nth, &(rank, index)) in candidates.iter().enumerate() {
            let bytes = match write(index, json) {
                Ok(bytes) => bytes,
                Err(why) => {
                    misfits.push(why);
                    continue;
                }
            };
            let is_record = |index: usize| matches!(self.resolved(&branches[index]), Schema::Record(_));
            if !self.is_default
                && is_record(index)
                && let Some(&(_, other)) = candidates[nth + 1..]
                    .iter()
                    .find(|it| it.0 == rank && is_record(it.1) && write(it.1, json).is_ok())
            {
                let [one, other] = [index, other].map(|it| type_name(&branches[it]));
                let cause = format!("it fits {one} and {other}; write {{\"{one}\": ...}} to choose");
                return Some(Err(misfit(&cause)));
            }
            return Some(Ok(bytes));
        }
        // A value that may only be null or of one type gets that type's explanation.
        let mut others = (0..branches.len()).filter(|it| branches[*it] != Schema::Null);
        if let (true, Some(only), None) = (misfits.is_empty(), others.next(), others.next()) {
            return Some(write(only, json));
        }
        misfits.into_iter().rev().max_by_key(|it| it.field.matches('.').count()).map(Err)
    }

    /// Reads `{"type": value}`.
    fn named_branch<'j>(self, branches: &[Schema], json: &'j Json) -> Option<(usize, &'j Json)> {
        let (name, inner) = json.as_object().filter(|it| it.len() == 1 && !self.is_default)?.iter().next()?;
        Some((branches.iter().position(|it| branch_name(it) == *name)?, inner))
    }

    /// The branches that may fit, the best first. A default belongs to the first that fits.
    fn candidates(self, branches: &'a [Schema], json: &Json) -> Vec<(Rank, usize)> {
        let rank = |schema| match (self.resolved(schema), json) {
            (Schema::Record(record), Json::Object(object)) => {
                let is_exact = object.len() == record.fields.len()
                    && object.keys().all(|it| record.lookup.contains_key(it));
                Some(if is_exact { Rank::Record } else { Rank::Accepted })
            }
            (Schema::Map(_), Json::Object(_)) | (Schema::Array(_), Json::Array(_)) => Some(Rank::Printed),
            (schema, _) => {
                self.scalar(schema, json)?;
                Some(if is_printed_as(schema, json) { Rank::Printed } else { Rank::Accepted })
            }
        };
        let mut found =
            Vec::from_iter(branches.iter().enumerate().filter_map(|(at, it)| Some((rank(it)?, at))));
        if !self.is_default {
            found.order();
        }
        found
    }

    fn bytes(self, json: &Json) -> Option<Vec<u8>> {
        let text = json.as_str()?;
        if self.is_default {
            text.chars().map(|it| u8::try_from(it).ok()).collect()
        } else {
            STANDARD.decode(text).ok()
        }
    }

    fn scalar(self, schema: &Schema, json: &Json) -> Option<Vec<u8>> {
        let int = |number: i64| i32::try_from(number).ok().map(|_| long(number));
        let time = |before, after, per_second| {
            json.as_i64().or_else(|| count(&format!("{before}{}{after}", json.as_str()?), per_second))
        };
        let uuid = || Some(Uuid::parse_str(json.as_str()?).ok()?.as_bytes().to_vec());
        match schema {
            Schema::Null => json.as_null().map(|()| Vec::new()),
            Schema::Boolean => Some(vec![json.as_bool()?.into()]),
            Schema::Int => int(json.as_i64()?),
            Schema::Long => json.as_i64().map(long),
            Schema::Float => Some(float(json)?.to_le_bytes().into()),
            Schema::Double => Some(double(json)?.to_le_bytes().into()),
            Schema::String | Schema::Uuid(UuidSchema::String) => Some(sized(json.as_str()?.as_bytes())),
            Schema::Bytes => Some(sized(&self.bytes(json)?)),
            Schema::Fixed(fixed) => self.bytes(json).filter(|it| it.len() == fixed.size),
            Schema::Enum(it) => Some(long(it.symbols.iter().position(|symbol| json == symbol)? as i64)),
            Schema::Decimal(DecimalSchema { inner: InnerDecimalSchema::Fixed(fixed), .. })
            | Schema::Uuid(UuidSchema::Fixed(fixed))
            | Schema::Duration(fixed)
                if self.is_default =>
            {
                self.bytes(json).filter(|it| it.len() == fixed.size)
            }
            Schema::Decimal(_) | Schema::BigDecimal | Schema::Uuid(_) if self.is_default => {
                Some(sized(&self.bytes(json)?))
            }
            Schema::Decimal(schema) => decimal(schema, &big_decimal(json)?),
            Schema::BigDecimal => {
                let (digits, scale) = big_decimal(json)?.into_bigint_and_exponent();
                Some(sized(&[sized(&digits.to_signed_bytes_be()), long(scale)].concat()))
            }
            Schema::Uuid(UuidSchema::Bytes) => Some(sized(&uuid()?)),
            Schema::Uuid(UuidSchema::Fixed(_)) => uuid(),
            Schema::Date => int(json.as_i64().or_else(|| Some(time("", "T00:00:00Z", 1)? / DAY_SECONDS))?),
            Schema::TimeMillis => int(time("1970-01-01T", "Z", MILLIS)?),
            Schema::TimeMicros => time("1970-01-01T", "Z", MICROS).map(long),
            Schema::TimestampMillis => time("", "", MILLIS).map(long),
            Schema::TimestampMicros => time("", "", MICROS).map(long),
            Schema::TimestampNanos => time("", "", NANOS).map(long),
            Schema::LocalTimestampMillis => time("", "Z", MILLIS).map(long),
            Schema::LocalTimestampMicros => time("", "Z", MICROS).map(long),
            Schema::LocalTimestampNanos => time("", "Z", NANOS).map(long),
            Schema::Duration(_) => {
                let part = |name: &str| Some(u32::try_from(json[name].as_u64()?).ok()?.to_le_bytes());
                let parts = [part("months")?, part("days")?, part("millis")?];
                (json.as_object()?.len() == parts.len()).then(|| parts.concat())
            }
            Schema::Record(_) | Schema::Array(_) | Schema::Map(_) | Schema::Union(_) | Schema::Ref { .. } => {
                None
            }
        }
    }
}

/// Whether a value that fits this scalar type would be printed as the same JSON.
fn is_printed_as(schema: &Schema, json: &Json) -> bool {
    match schema {
        Schema::Float => {
            json.is_f64() && float(json).and_then(|it| it.to_string().parse().ok()) == json.as_f64()
        }
        Schema::Int | Schema::Long => true,
        Schema::Double => !json.is_i64(),
        _ => !json.is_number(),
    }
}

fn double(json: &Json) -> Option<f64> {
    json.as_f64()
        .or_else(|| json.as_str().filter(|it| ["NaN", "Infinity", "-Infinity"].contains(it))?.parse().ok())
}

fn float(json: &Json) -> Option<f32> {
    // Going by the digits avoids a second rounding.
    let number = double(json)?;
    number.to_string().parse().ok().filter(|it: &f32| it.is_finite() == number.is_finite())
}

/// The time since 1970, unless the text is more exact than the unit.
fn count(text: &str, per_second: i64) -> Option<i64> {
    let (Timestamp { seconds, nanos }, unit) = (text.parse().ok()?, i128::from(NANOS / per_second));
    let nanos = i128::from(seconds) * i128::from(NANOS) + i128::from(nanos);
    if nanos % unit == 0 { (nanos / unit).try_into().ok() } else { None }
}

/// A number of JSON keeps only 15 digits for sure, so a longer one must be a text.
fn big_decimal(json: &Json) -> Option<BigDecimal> {
    match json {
        Json::Number(number) => {
            number.to_string().parse().ok().filter(|it: &BigDecimal| !number.is_f64() || it.digits() <= 15)
        }
        _ => json.as_str()?.parse().ok(),
    }
}

/// `None` if the number would be rounded, or is too large.
fn decimal(schema: &DecimalSchema, number: &BigDecimal) -> Option<Vec<u8>> {
    let (scale, precision) = (i64::try_from(schema.scale).ok()?, schema.precision.get() as u64);
    if scale.abs_diff(number.fractional_digit_count()) > precision + PLAIN_SCALE_MAX {
        return None;
    }
    let scaled = Some(number.with_scale(scale)).filter(|it| it == number && it.digits() <= precision)?;
    let bytes = scaled.into_bigint_and_exponent().0.to_signed_bytes_be();
    let InnerDecimalSchema::Fixed(fixed) = &schema.inner else { return Some(sized(&bytes)) };
    let sign = if bytes[0] < 0x80 { 0 } else { 0xff };
    Some([vec![sign; fixed.size.checked_sub(bytes.len())?], bytes].concat())
}

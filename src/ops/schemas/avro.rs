//! Avro as JSON for people. Unlike in Avro's own JSON encoding, bytes are base64, logical types are texts such as `"19.99"`
//! and `"2026-01-31"`, and a union names its branch only if its value alone would be taken for another one.

use crate::avro_input::{branch_name, is_implied};
use crate::child::{Failure, JsonText};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::{AvroResult, BigDecimal, Schema, validator};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost_types::Timestamp;
use ringlog_base::limits::PARSER_BYTES_MAX;
use ringlog_base::{SortedMap, SortedSet};
use serde::ser::{Error as _, SerializeMap};
use serde::{Serialize, Serializer};
use serde_json::{Value as Json, json};

/// The library counts a union, a name and a record as one level each. Its default would end a list at ten nodes.
const DEPTH_MAX: usize = 128;

/// A decimal with a larger scale is written with an exponent.
pub(crate) const PLAIN_SCALE_MAX: u64 = 100;

pub(crate) const DAY_SECONDS: i64 = 86_400;
pub(crate) const MILLIS: i64 = 1000;
pub(crate) const MICROS: i64 = 1_000_000;
pub(crate) const NANOS: i64 = 1_000_000_000;

/// A field keeps its default under this key, where the library doesn't check it.
pub(crate) const DEFAULT_KEY: &str = "ringlog.default";

/// Stands in for the empty namespace, to whose types the library can't refer from within another one.
pub(crate) const NO_NAMESPACE: &str = "(none)";

pub(crate) struct AvroSchema {
    pub(crate) root: &'static Schema,
    pub(crate) resolved: ResolvedSchema<'static>,
    reader: GenericDatumReader<'static>,
}

impl AvroSchema {
    /// The files become the fields of one record, so that each can use all names of the earlier ones. The library's own
    /// way parses them in a random order, and may not find a type that is defined inside of another.
    pub(crate) fn new(files: &[(String, String)]) -> Result<Self, Failure> {
        apache_avro::util::max_allocation_bytes(PARSER_BYTES_MAX / 2);
        apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
        AnyName::allow();
        let (mut fields, mut defined) = (Vec::new(), SortedSet::new());
        for (nth, (_, text)) in files.iter().enumerate() {
            let mut schema = serde_json::from_str(text)?;
            simplify(&mut schema, NO_NAMESPACE, &mut defined);
            fields.push(json!({ "name": format!("file{nth}"), "type": schema }));
        }
        let all =
            json!({ "type": "record", "name": "RinglogFiles", "namespace": NO_NAMESPACE, "fields": fields });
        // The reader borrows the schema, and this process keeps both until it ends.
        let all: &Schema = Box::leak(Box::new(Schema::parse_str(&all.to_string())?));
        let Schema::Record(record) = all else { return Err("it isn't a record".into()) };
        let (root, resolved) =
            (&record.fields.last().ok_or("it is empty")?.schema, ResolvedSchema::new(all)?);
        let reader = GenericDatumReader::builder(root).resolved_writer_schemata(resolved.clone()).build()?;
        Ok(AvroSchema { root, resolved, reader })
    }

    pub(crate) fn decode(&self, mut payload: &[u8], json: &mut JsonText) -> Result<(), Failure> {
        let value = match self.root {
            // Confluent's serializers write these without a length.
            Schema::Bytes => Value::Bytes(std::mem::take(&mut payload).to_vec()),
            _ => self.reader.read_value(&mut payload)?,
        };
        // Avro has no tags, so this is the best sign that the bytes only happen to begin like a schema's ID.
        if !payload.is_empty() {
            return Err("some are left over".into());
        }
        Ok(serde_json::to_writer(
            json,
            &Typed { value: &value, schema: self.root, names: self.resolved.get_names() },
        )?)
    }
}

/// Accepts the names that Avro's specification forbids. Many writers don't check them: connectors, for example, make
/// namespaces of host names with hyphens.
struct AnyName;

impl AnyName {
    /// The library keeps the first validators of a process, and refuses later ones.
    fn allow() {
        let _ = validator::set_schema_name_validator(Box::new(AnyName));
        let _ = validator::set_schema_namespace_validator(Box::new(AnyName));
        let _ = validator::set_record_field_name_validator(Box::new(AnyName));
        let _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
    }
}

impl validator::SchemaNameValidator for AnyName {
    /// Returns where the name begins, after its namespace.
    fn validate(&self, full_name: &str) -> AvroResult<usize> {
        Ok(full_name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Removes what the library may reject although registries accept it, and what reading doesn't need: defaults, aliases,
/// and further definitions of a name.
fn simplify(schema: &mut Json, namespace: &str, defined: &mut SortedSet<String>) {
    let object = match schema {
        Json::Array(variants) => return variants.iter_mut().for_each(|it| simplify(it, namespace, defined)),
        Json::Object(object) => object,
        // Like Java, a name that its namespace lacks means a type without a namespace.
        Json::String(name)
            if defined.contains(&format!("{NO_NAMESPACE}.{name}"))
                && !defined.contains(&format!("{namespace}.{name}")) =>
        {
            return *name = format!("{NO_NAMESPACE}.{name}");
        }
        _ => return,
    };
    if let Some(keyword) = object.get_mut("type").filter(|it| *it == "error") {
        *keyword = "record".into();
    }
    let text = |key: &str| object.get(key).and_then(Json::as_str);
    let mut namespace = namespace.to_owned();
    if let (Some("record" | "enum" | "fixed"), Some(name)) = (text("type"), text("name")) {
        let (space, name) = name.rsplit_once('.').unwrap_or((text("namespace").unwrap_or(&namespace), name));
        let space = if space.is_empty() { NO_NAMESPACE } else { space };
        let full_name = format!("{space}.{name}");
        namespace = space.to_owned();
        if !defined.insert(full_name.clone()) {
            return *schema = full_name.into();
        }
        object.remove("namespace");
        object.insert("name".to_owned(), full_name.into());
    }
    // The library would reject the whole record for a text that isn't a UUID.
    if object.get("type").is_some_and(|it| it == "string") {
        object.remove("logicalType");
    }
    object.retain(|key, _| !["default", "aliases", "doc"].contains(&key.as_str()));
    for field in object.get_mut("fields").and_then(Json::as_array_mut).into_iter().flatten() {
        let Some(field) = field.as_object_mut() else { continue };
        let default = field.remove("default");
        field.retain(|key, _| key == "name" || key == "type");
        field.extend(default.map(|it| (DEFAULT_KEY.to_owned(), it)));
        field.get_mut("type").into_iter().for_each(|it| simplify(it, &namespace, defined));
    }
    for key in ["type", "items", "values"] {
        object.get_mut(key).into_iter().for_each(|it| simplify(it, &namespace, defined));
    }
}

/// A value with its schema, which has the scales of its decimals.
struct Typed<'a> {
    value: &'a Value,
    schema: &'a Schema,
    names: &'a NamesRef<'a>,
}

impl Typed<'_> {
    /// The JSON with zeros for the values of its members, so that an object that may pass for a duration does.
    fn outline(&self) -> serde_json::Result<Json> {
        Ok(match self.value {
            Value::Record(fields) => fields.iter().map(|(name, _)| (name, 0)).collect(),
            Value::Map(entries) => entries.keys().map(|key| (key, 0)).collect(),
            Value::Array(_) => Json::Array(Vec::new()),
            _ => serde_json::from_str(&serde_json::to_string(self)?)?,
        })
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let typed = |value, schema| Typed { value, schema, names: self.names };
        let mismatch = || S::Error::custom("a value has another type than its schema");
        match (self.value, self.schema) {
            (value, Schema::Ref { name }) => {
                typed(value, self.names.get(name).ok_or_else(mismatch)?).serialize(out)
            }
            (Value::Union(index, value), Schema::Union(union)) => {
                let (branches, index) = (union.variants(), *index as usize);
                let inner = typed(value, branches.get(index).ok_or_else(mismatch)?);
                let is_optional = matches!(branches, [_] | [Schema::Null, _] | [_, Schema::Null]);
                if is_optional && !matches!(**value, Value::Record(_) | Value::Map(_))
                    || is_implied(self.names, branches, index, &inner.outline().map_err(S::Error::custom)?)
                {
                    return inner.serialize(out);
                }
                out.collect_map([(branch_name(inner.schema), inner)])
            }
            (Value::Record(values), Schema::Record(record)) => {
                let mut map = out.serialize_map(None)?;
                for ((name, value), field) in values.iter().zip(&record.fields) {
                    map.serialize_entry(name, &typed(value, &field.schema))?;
                }
                map.end()
            }
            (Value::Array(values), Schema::Array(array)) => {
                out.collect_seq(values.iter().map(|value| typed(value, &array.items)))
            }
            (Value::Map(values), Schema::Map(map)) => {
                let sorted: SortedMap<_, _> = values.iter().collect();
                out.collect_map(sorted.into_iter().map(|(key, value)| (key, typed(value, &map.types))))
            }
            (Value::Decimal(digits), Schema::Decimal(decimal)) => {
                let scale = i64::try_from(decimal.scale).map_err(S::Error::custom)?;
                out.serialize_str(&decimal_text(&BigDecimal::new(digits.clone().into(), scale)))
            }
            // As an `f64`, 0.1 would get eight more digits.
            (Value::Float(number), _) if number.is_finite() => out.serialize_f32(*number),
            (Value::String(text), _) => out.serialize_str(text),
            (value, _) => scalar(value).ok_or_else(mismatch)?.serialize(out),
        }
    }
}

fn scalar(value: &Value) -> Option<Json> {
    Some(match value {
        Value::Null => Json::Null,
        Value::Boolean(truth) => (*truth).into(),
        Value::Int(number) => (*number).into(),
        Value::Long(number) => (*number).into(),
        Value::Float(number) => double((*number).into()),
        Value::Double(number) => double(*number),
        Value::Bytes(bytes) | Value::Fixed(_, bytes) => STANDARD.encode(bytes).into(),
        Value::Enum(_, symbol) => symbol.as_str().into(),
        Value::Uuid(uuid) => uuid.to_string().into(),
        Value::BigDecimal(number) => decimal_text(number).into(),
        Value::Date(days) => {
            let text = time_text(i64::from(*days) * DAY_SECONDS, 1);
            text.map_or((*days).into(), |text| text[.."2026-01-31".len()].into())
        }
        Value::TimeMillis(count) => time_of_day((*count).into(), MILLIS),
        Value::TimeMicros(count) => time_of_day(*count, MICROS),
        Value::TimestampMillis(count) => timestamp(*count, MILLIS, "Z"),
        Value::TimestampMicros(count) => timestamp(*count, MICROS, "Z"),
        Value::TimestampNanos(count) => timestamp(*count, NANOS, "Z"),
        Value::LocalTimestampMillis(count) => timestamp(*count, MILLIS, ""),
        Value::LocalTimestampMicros(count) => timestamp(*count, MICROS, ""),
        Value::LocalTimestampNanos(count) => timestamp(*count, NANOS, ""),
        Value::Duration(it) => {
            json!({ "months": u32::from(it.months()), "days": u32::from(it.days()), "millis": u32::from(it.millis()) })
        }
        _ => return None,
    })
}

/// JSON has only finite numbers. The others get the names that they have in Protobuf's JSON.
fn double(number: f64) -> Json {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ => number.into(),
    }
}

fn decimal_text(number: &BigDecimal) -> String {
    let is_plain = number.fractional_digit_count().unsigned_abs() <= PLAIN_SCALE_MAX;
    if is_plain { number.to_plain_string() } else { number.to_scientific_notation() }
}

/// A time since 1970 as in RFC 3339, without a zone. `None` outside of the years 1 to 9999.
fn time_text(count: i64, per_second: i64) -> Option<String> {
    let nanos = i32::try_from(count.rem_euclid(per_second) * (1_000_000_000 / per_second)).ok()?;
    let seconds = count.div_euclid(per_second);
    let text = || Timestamp { seconds, nanos }.to_string().trim_end_matches('Z').to_owned();
    (-62_135_596_800..253_402_300_800).contains(&seconds).then(text)
}

fn timestamp(count: i64, per_second: i64, zone: &str) -> Json {
    time_text(count, per_second).map_or(count.into(), |text| (text + zone).into())
}

fn time_of_day(count: i64, per_second: i64) -> Json {
    let text = time_text(count, per_second).filter(|_| (0..DAY_SECONDS * per_second).contains(&count));
    text.map_or(count.into(), |text| text["1970-01-01T".len()..].into())
}

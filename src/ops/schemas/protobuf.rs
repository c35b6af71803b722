//! Protobuf as its standard JSON, but with the field names of the schema, and with the fields that have their default.

use crate::child::{Failure, JsonText};
use crate::encoder::read_indexes;
use prost_reflect::prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, SerializeOptions,
    Value,
};
use ringlog_base::SortedSet;
use ringlog_languages::{Language as _, Protobuf, Source};
use ringlog_registry::SchemaType;

/// Stands in for the content of an `Any` whose type the schema doesn't have, which would otherwise fail the record.
pub(crate) const UNKNOWN_TYPE: &str = "ringlog.UnknownType";
const UNKNOWN_TYPE_FILE: &str =
    "syntax = 'proto3'; package ringlog; message UnknownType { string type_url = 1; bytes value = 2; }";

/// Limits the recursion of `prepare`.
const DEPTH_MAX: usize = 100;

pub(crate) struct ProtobufSchema(pub(crate) FileDescriptor);

impl ProtobufSchema {
    pub(crate) fn new(files: &[(String, String)]) -> Result<Self, Failure> {
        let files = [&[(UNKNOWN_TYPE.to_owned(), UNKNOWN_TYPE_FILE.to_owned())], files].concat();
        let schema = Protobuf::parse(&Source { schema_type: SchemaType::Protobuf, files }, false)?;
        // The library has the files of `google/protobuf` already.
        let mut pool = DescriptorPool::global();
        for (name, descriptor) in schema.descriptors() {
            if pool.get_file_by_name(name).is_none() {
                pool.decode_file_descriptor_proto(&descriptor[..])?;
            }
        }
        Ok(ProtobufSchema(pool.get_file_by_name(Protobuf::OWN_FILE).ok_or("it is empty")?))
    }

    /// Returns a note if the message has fields that the schema lacks.
    pub(crate) fn decode<'a>(
        &self,
        mut indexes: &'a [u8],
        mut payload: &'a [u8],
        json: &mut JsonText,
    ) -> Result<Option<String>, Failure> {
        let indexes = read_indexes(if indexes.is_empty() { &mut payload } else { &mut indexes });
        let descriptor =
            indexes.and_then(|it| self.message_type(&it)).ok_or("they name no message type of it")?;
        let mut message = DynamicMessage::decode(descriptor, payload)?;
        // Many byte strings are valid Protobuf, so this is the best sign that the bytes are something else.
        if message.unknown_fields().next().is_some() && message.fields().next().is_none() {
            return Err(format!("they have no field of {}", message.descriptor().full_name()).into());
        }
        let mut unknown = SortedSet::new();
        prepare(&mut message, 0, &mut unknown)?;
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
        message.serialize_with_options(&mut serde_json::Serializer::new(json), &options)?;
        let unknown: Vec<String> = unknown.into_iter().collect();
        Ok((!unknown.is_empty())
            .then(|| format!("The schema lacks fields, which aren't shown: {}", unknown.join(", "))))
    }

    pub(crate) fn message_type(&self, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        nested.iter().try_fold(self.0.messages().nth(*first)?, |outer, index| nested_type(&outer, *index))
    }
}

/// A map field has a hidden nested type. Serializers that go by the compiled schema count it, and those that go by the
/// text don't. A record never has that type.
fn nested_type(outer: &MessageDescriptor, index: usize) -> Option<MessageDescriptor> {
    let counted = outer.child_messages().nth(index).filter(|it| !it.is_map_entry());
    counted.or_else(|| outer.child_messages().filter(|it| !it.is_map_entry()).nth(index))
}

/// Collects the fields that the schema lacks, and gives each `Any` a type that can be written as JSON.
fn prepare(
    message: &mut DynamicMessage,
    depth: usize,
    unknown: &mut SortedSet<String>,
) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(format!("they are nested more than {DEPTH_MAX} levels deep").into());
    }
    let descriptor = message.descriptor();
    unknown
        .extend(message.unknown_fields().map(|it| format!("{} of {}", it.number(), descriptor.full_name())));
    if descriptor.full_name() == "google.protobuf.Any" {
        let mut any: prost_reflect::prost_types::Any = message.transcode_to()?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        if let Some(content) = descriptor.parent_pool().get_message_by_name(name) {
            let mut content = DynamicMessage::decode(content, &any.value[..])?;
            prepare(&mut content, depth + 1, unknown)?;
            (any.type_url, any.value) = (format!("type.googleapis.com/{name}"), content.encode_to_vec());
        } else {
            (any.type_url, any.value) = (format!("type.googleapis.com/{UNKNOWN_TYPE}"), any.encode_to_vec());
        }
        message.clear();
        return Ok(message.transcode_from(&any)?);
    }
    nested_messages(message).try_for_each(|nested| prepare(nested, depth + 1, unknown))
}

pub(crate) fn nested_messages(message: &mut DynamicMessage) -> impl Iterator<Item = &mut DynamicMessage> {
    let values = message.fields_mut().flat_map(|(_, value)| match value {
        Value::List(values) => values.iter_mut().filter(|it| it.as_message().is_some()).collect(),
        Value::Map(values) => values.values_mut().collect(),
        value => vec![value],
    });
    values.filter_map(Value::as_message_mut)
}
